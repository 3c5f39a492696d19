//! The messages and durable writes of a quorum of two, without its data and its decisions.
//!
//! A get asks one replica. A put asks one for its clock, sends its record to all, and waits for two durable copies.
//! The messages of a turn share one send, and the records that come during a write share the next one.

use ringkv::base::limits::BLOCK_BYTES;
use ringkv::io::driver::op::OpenHow;
use ringkv::io::executor::signal::Signal;
use ringkv::io::{Class, File, Io, Socket};
use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// A coordinator begins with this, and the replica echoes it.
pub(crate) const HELLO: &[u8] = b"replica?";
/// A message is one of these marks, and zeros up to this length. An answer has the mark of its question. A value follows its
/// `STORE` as messages without a mark.
const ASK: u8 = b'a';
const STORE: u8 = b's';
const MESSAGE_BYTES: usize = 96;
/// What a record takes in the log beside its value.
const RECORD_HEAD_BYTES: usize = 60;
/// The servers start one after the other, so each waits a while for its replicas.
const CONNECT_TRIES: u32 = 500;
const CONNECT_PAUSE: Duration = Duration::from_millis(20);
const LOG_BYTES: usize = 16 << 20;

/// Runs a task. Without it requests would wait for ever, so its failure ends the program.
pub(crate) fn spawn(io: &Io, task: impl Future<Output = io::Result<()>> + 'static) {
    drop(io.spawn(Class::Foreground, async move { task.await.expect("the disk and the links work") }));
}

/// Counts operations that end in the order in which they began.
#[derive(Default)]
struct Progress {
    begun: Cell<usize>,
    ended: Cell<usize>,
}

impl Progress {
    /// Returns a test of whether these operations have ended.
    fn begin(&self, count: usize) -> impl Fn() -> bool {
        let last = self.begun.get() + count;
        self.begun.set(last);
        move || self.ended.get() >= last
    }
}

/// A zero-filled file that is written round and round.
pub(crate) struct Log {
    value_bytes: usize,
    records: Progress,
    has_work: Signal,
    /// Raised when a copy has become durable, here or at a replica.
    stored: Rc<Signal>,
}

impl Log {
    pub(crate) async fn create(io: &Io, path: &Path, value_bytes: usize) -> io::Result<Rc<Log>> {
        let file = io.open(path, OpenHow::Create).await?;
        io.write(&file, 0, io.buf(LOG_BYTES), true).await?;
        let log = Rc::new(Log { value_bytes, records: Progress::default(), has_work: Signal::new(), stored: Rc::default() });
        spawn(io, log.clone().write_groups(io.clone(), file));
        Ok(log)
    }

    fn append(&self, records: usize) -> impl Fn() -> bool {
        self.has_work.raise();
        self.records.begin(records)
    }

    /// Appends three blocks in each period.
    pub(crate) async fn keep_busy(self: Rc<Log>, io: Io, period: Duration) {
        while !io.is_shutting_down() {
            io.tick(period).await;
            drop(self.append(3 * BLOCK_BYTES / (RECORD_HEAD_BYTES + self.value_bytes)));
        }
    }

    async fn write_groups(self: Rc<Log>, io: Io, file: File) -> io::Result<()> {
        let Progress { begun, ended } = &self.records;
        let mut offset = 0;
        loop {
            self.has_work.until(|| begun > ended).await;
            let last = begun.get();
            let bytes = ((last - ended.get()) * (RECORD_HEAD_BYTES + self.value_bytes)).next_multiple_of(BLOCK_BYTES);
            io.write(&file, offset as u64, io.buf_to_fill(bytes), true).await?;
            offset = (offset + bytes) % LOG_BYTES;
            ended.set(last);
            self.stored.raise();
        }
    }
}

/// One end of a connection between two servers.
#[derive(Default)]
struct Link {
    out: RefCell<Vec<u8>>,
    has_work: Signal,
    asks: Progress,
    stores: Progress,
}

impl Link {
    fn open(io: &Io, socket: &Socket) -> Rc<Link> {
        let link = Rc::<Link>::default();
        spawn(io, link.clone().send_all(io.clone(), socket.clone()));
        link
    }

    /// Queues messages, and returns a test of whether they are answered.
    fn say(&self, mark: u8, count: usize) -> impl Fn() -> bool {
        let mut message = [0; MESSAGE_BYTES];
        message[0] = mark;
        (0..count).for_each(|_| self.out.borrow_mut().extend_from_slice(&message));
        self.has_work.raise();
        if mark == ASK { &self.asks } else { &self.stores }.begin(count)
    }

    async fn send_all(self: Rc<Link>, io: Io, socket: Socket) -> io::Result<()> {
        let mut spare = Vec::new();
        loop {
            self.has_work.until(|| !self.out.borrow().is_empty()).await;
            spare = io.send(&socket, self.out.replace(spare)).await?;
        }
    }
}

/// Tells how many messages with `ASK` and with `STORE` each chunk has.
async fn receive_all(io: Io, socket: Socket, tell: impl Fn(usize, usize)) -> io::Result<()> {
    let mut received = 0usize;
    while let Some(chunk) = io.receive_chunk(&socket).await? {
        let marks = chunk.iter().skip(received.next_multiple_of(MESSAGE_BYTES) - received).step_by(MESSAGE_BYTES);
        let asks = marks.clone().filter(|mark| **mark == ASK).count();
        tell(asks, marks.filter(|mark| **mark == STORE).count());
        received += chunk.len();
    }
    Ok(())
}

/// A server's log and its replicas. It may have neither.
pub(crate) struct Quorum {
    io: Io,
    log: Option<Rc<Log>>,
    links: OnceCell<Vec<Rc<Link>>>,
    answered: Rc<Signal>,
    stored: Rc<Signal>,
}

impl Quorum {
    pub(crate) fn new(io: &Io, log: Option<Rc<Log>>) -> Quorum {
        let stored = log.as_ref().map(|log| log.stored.clone()).unwrap_or_default();
        Quorum { io: io.clone(), log, links: OnceCell::new(), answered: Rc::default(), stored }
    }

    async fn links(&self) -> &[Rc<Link>] {
        self.answered.until(|| self.links.get().is_some()).await;
        self.links.get().expect("just seen")
    }

    async fn dial(&self, port: u16) -> io::Result<Socket> {
        for _ in 0..CONNECT_TRIES {
            match self.io.connect(([127, 0, 0, 1], port).into()).await {
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => self.io.sleep(CONNECT_PAUSE).await,
                other => return other,
            }
        }
        Err(io::ErrorKind::ConnectionRefused.into())
    }

    /// Requests wait until this has ended.
    pub(crate) async fn connect(&self, ports: &[u16]) -> io::Result<()> {
        let (io, mut links) = (&self.io, Vec::new());
        for port in ports {
            let socket = self.dial(*port).await?;
            io.send(&socket, HELLO.to_vec()).await?;
            io.receive_chunk(&socket).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
            let link = Link::open(io, &socket);
            links.push(link.clone());
            let (answered, stored) = (self.answered.clone(), self.stored.clone());
            let count_answers = move |asks, stores| {
                for (count, progress, signal) in [(asks, &link.asks, &answered), (stores, &link.stores, &stored)] {
                    if count > 0 {
                        progress.ended.update(|ended| ended + count);
                        signal.raise();
                    }
                }
            };
            spawn(io, receive_all(io.clone(), socket, count_answers));
        }
        self.links.get_or_init(|| links);
        self.answered.raise();
        Ok(())
    }

    pub(crate) async fn get(&self, count: usize) {
        if let Some(link) = self.links().await.first() {
            self.answered.until(link.say(ASK, count)).await;
        }
    }

    pub(crate) async fn put(&self, count: usize) {
        let Some(log) = &self.log else { return };
        self.get(1).await;
        let links = self.links().await;
        let is_durable = log.append(count);
        let copies: Vec<_> = links.iter().map(|link| link.say(STORE, count)).collect();
        let values = count * (log.value_bytes / MESSAGE_BYTES * MESSAGE_BYTES);
        links.iter().for_each(|link| link.out.borrow_mut().extend(std::iter::repeat_n(0, values)));
        let durable = || usize::from(is_durable()) + copies.iter().filter(|is_durable| is_durable()).count();
        self.stored.until(|| durable() > copies.len().min(1)).await;
    }

    /// Serves a connection that has sent `HELLO`.
    pub(crate) async fn serve_coordinator(&self, socket: Socket) -> io::Result<()> {
        let log = self.log.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        self.io.send(&socket, HELLO.to_vec()).await?;
        let link = Link::open(&self.io, &socket);
        let answer = |asks, stores| {
            drop(link.say(ASK, asks));
            if stores > 0 {
                let (log, link) = (log.clone(), link.clone());
                drop(self.io.spawn(Class::Foreground, async move {
                    log.stored.until(log.append(stores)).await;
                    drop(link.say(STORE, stores));
                }));
            }
        };
        receive_all(self.io.clone(), socket, answer).await
    }
}
