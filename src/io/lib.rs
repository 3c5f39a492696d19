//! Files, sockets, clocks, randomness and tasks. No other crate of the server names io_uring, libc, or `std::{fs, net, thread, time}`, so
//! the simulator can replace them all. This crate is internal to ringkv and has no stable API.
//!
//! The main types, in the order in which a core needs them:
//!
//! 1. [`driver::Driver`] carries out operations: with io_uring, with epoll and file threads, or in a simulated [`sim::World`].
//! 2. [`executor::Executor`] owns a driver, and runs the tasks of one thread until the main one ends.
//! 3. [`Io`] is the handle that tasks use. It spawns a [`Task`] of a [`Class`], sleeps, and opens a [`File`] or a [`Socket`].
//!
//! [`host`] has blocking calls for code that runs outside an executor.

pub mod disk;
pub mod driver;
pub mod executor;
pub mod host;
pub mod memory;
pub mod net;
#[cfg(debug_assertions)]
pub mod sim;

use driver::op::{Done, Entry, Fd, Op, OpenHow};
use driver::stream::{Arrivals, Found};
use executor::{Inbox, Inner, OpFuture, Sleep, Syncing};
use memory::buffer::Buf;
use ringkv_base::time::{Mono, WallMs};
use ringkv_tls::session::Session;
use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

/// How long an operation on a path waits for a free descriptor, and its pause between two tries.
const DESCRIPTOR_WAIT_MAX: Duration = Duration::from_secs(10);
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(2);

pub use executor::alarm::Alarm;
pub use executor::race::within;
pub use executor::tasks::Task;
pub use memory::buffer::Chunk;
pub use std::net::{IpAddr, SocketAddr};

/// A future behind a pointer. An `async fn` is compiled again in each crate that awaits it, with all that it awaits. So a large one that
/// other crates call returns this instead, unless it runs for each request.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// What a task is for: decides its share of the core. Within a class tasks run in FIFO order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Class {
    /// Elections and leases depend on it. It does not queue behind clients.
    Control,
    /// A read that memory could not answer, a connection that only reads, or a link of quorum requests. It does not queue behind a burst of
    /// new requests.
    Read,
    /// Somebody waits for an answer.
    Foreground,
    /// Another replica waits.
    Replication,
    /// Compaction, scans, expiry: nobody waits, but it must not starve.
    Background,
}

/// The handle to one core's executor and driver. Cheap to clone; belongs to one thread.
#[derive(Clone)]
pub struct Io {
    inner: Rc<Inner>,
    scope: Rc<executor::scope::Scope>,
}

/// An open file. Cheap to clone; closed when the last clone is dropped and its operations have ended.
#[derive(Clone, Debug)]
pub struct File {
    handle: Rc<FileHandle>,
}

/// A TCP connection. Cheap to clone; closed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Socket {
    handle: Rc<SocketHandle>,
}

/// A listener, of TCP or of a Unix socket.
pub struct Listener {
    io: Io,
    arrivals: Rc<Arrivals<(Fd, SocketAddr)>>,
    address: SocketAddr,
}

struct FileHandle {
    io: Io,
    fd: Fd,
}

struct SocketHandle {
    io: Io,
    arrivals: Rc<Arrivals<Chunk>>,
    tls: RefCell<Option<Box<Session>>>,
    /// Set if it has no descriptor.
    carrier: Option<Rc<dyn net::carried::Carrier>>,
}

/// A connection on its way to another core.
#[derive(Debug)]
pub struct Parcel(driver::op::Parcel, Option<Box<Session>>);

impl std::fmt::Debug for FileHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "file {}", self.fd.0)
    }
}

impl std::fmt::Debug for SocketHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "socket {}", self.arrivals.fd.0)
    }
}

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "listener at {}", self.address)
    }
}

/// Is told how a send ended (`Io::send_to`): the vector comes back, emptied.
pub trait OnSent {
    fn sent(self: Rc<Self>, outcome: io::Result<Vec<u8>>);

    /// Whether any work waits for the end of the send. If not, a core that goes to sleep may tell of it only when it wakes.
    fn is_awaited(&self) -> bool {
        true
    }
}

impl Drop for FileHandle {
    fn drop(&mut self) {
        self.io.inner.forget(Op::Close { fd: self.fd });
    }
}

impl Drop for SocketHandle {
    fn drop(&mut self) {
        self.close();
    }
}

impl SocketHandle {
    fn close(&self) {
        if self.arrivals.close().is_some() {
            if let Some(carrier) = &self.carrier {
                return carrier.close();
            }
            if let Some(mut session) = self.tls.take() {
                let mut bytes = Vec::new();
                session.end();
                if session.seal(b"", &mut bytes).is_ok() {
                    self.io.inner.send_last(self.arrivals.fd, bytes);
                }
            }
            self.io.inner.forget(Op::Close { fd: self.arrivals.fd });
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let untaken = self.arrivals.close().into_iter().flatten();
        untaken.for_each(|(fd, _)| self.io.inner.forget(Op::Close { fd }));
        self.io.inner.forget(Op::Close { fd: self.arrivals.fd });
    }
}

impl Io {
    /// Monotonic time, read once a turn and after each slice.
    #[inline]
    pub fn now(&self) -> Mono {
        self.inner.now.get()
    }
    /// Reads the clock: where a time within one turn counts. `now` is the same from here on.
    pub fn read_clock(&self) -> Mono {
        self.inner.read_clock()
    }
    /// The time that this core has spent on a CPU. It costs a system call.
    pub fn cpu_time(&self) -> Duration {
        self.inner.driver.borrow().cpu_time()
    }
    /// Wall time in ms since 1970, read at most once for each reading of `now`: never before what this turn received was sent.
    #[inline]
    pub fn wall_ms(&self) -> WallMs {
        let (least, most) = self.scope.wall_bounds.get();
        self.inner.wall_ms().min(most).max(least)
    }

    /// Keeps `wall_ms` within these bounds from now on: for replicas that judge deadlines by their group's clock.
    pub fn bound_wall(&self, least: WallMs, most: WallMs) {
        self.scope.wall_bounds.set((least, most));
    }

    /// As `wall_ms`, without those bounds.
    pub fn host_wall_ms(&self) -> WallMs {
        self.inner.wall_ms()
    }
    /// Random bits; from the seed in a simulated world.
    pub fn random_u64(&self) -> u64 {
        self.inner.driver.borrow_mut().random_u64()
    }
    /// The bug of type `B` that a simulation has planted (`sim::World::plant`). Always `None` on io_uring and epoll.
    ///
    /// This is the only source of planted bugs, so a serving node cannot have one. Components ask once, when they open.
    #[cfg(debug_assertions)]
    pub fn planted<B: Copy + 'static>(&self) -> Option<B> {
        self.inner.driver.borrow().planted()
    }
    /// A release build has no planted bugs. This constant lets the compiler drop their code.
    #[cfg(not(debug_assertions))]
    #[inline(always)]
    pub fn planted<B: Copy + 'static>(&self) -> Option<B> {
        None
    }
    /// This core's number among the node's shards.
    pub fn core(&self) -> usize {
        self.inner.core
    }

    /// Runs a future as a task of its own on this core. After `shutdown` it is dropped.
    pub fn spawn<T: 'static>(&self, class: Class, future: impl Future<Output = T> + 'static) -> Task<T> {
        if self.is_shutting_down() {
            return Task::never();
        }
        self.inner.tasks.spawn(self.scope.id, class, future)
    }
    /// Moves the calling task to another class, for the wakes that follow this poll.
    #[inline]
    pub fn set_class(&self, class: Class) {
        self.inner.tasks.new_class.set(Some(class));
    }
    /// Waits at least so long; ends at once after `shutdown`.
    pub async fn sleep(&self, pause: Duration) {
        Sleep::new(&self.inner, self.now().plus(pause)).await;
    }
    /// Waits for the next multiple of `period`. Periodic tasks use this, so that an idle core wakes once for all of them.
    pub async fn tick(&self, period: Duration) {
        Sleep::new(&self.inner, Mono((self.now().0 + 1).next_multiple_of(period.as_nanos().max(1) as u64))).await;
    }
    /// Waits until `now` is at least `at`; ends at once after `shutdown`.
    pub async fn sleep_until(&self, at: Mono) {
        Sleep::new(&self.inner, at).await;
    }
    /// The future's result, or `None` if it has none `limit` after this call; it is dropped then.
    #[inline]
    pub fn within<T>(&self, limit: Duration, future: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
        within(self, self.now().plus(limit), future)
    }
    /// Lets the others of its class run first, and the other classes have their shares.
    pub async fn yield_now(&self) {
        executor::tasks::YieldNow::default().await;
    }
    /// The lengths of this core's turns that did some work, in seconds.
    pub fn turn_times(&self) -> ringkv_base::metrics::Buckets {
        self.inner.turn_times.buckets()
    }
    /// This task has run for `SLICE_US`: time to `yield_now`.
    pub fn slice_is_over(&self) -> bool {
        self.inner.slice_is_over()
    }
    /// Ends `run` of the executor: no new tasks; everything in flight is cancelled and drained.
    pub fn shutdown(&self) {
        self.inner.stopping.set(true);
    }
    /// `shutdown` was called, or the executor or the scope is gone: operations fail from now on.
    pub fn is_shutting_down(&self) -> bool {
        self.inner.is_stopping() || self.scope.has_ended.get()
    }

    /// Another core's executor turns soon (no system call when it is awake). The message must have been published before.
    pub fn wake(&self, core: usize) {
        if self.inner.wakers.must_ring(core) {
            self.inner.ring(core);
        }
    }
    /// `pending` is asked every turn and again before parking (a Dekker pair with `wake`); when it says true, `inbox()` completes.
    pub fn set_inbox(&self, pending: Box<dyn Fn() -> bool>) {
        self.inner.set_inbox(pending);
    }
    /// `end` is called at the end of every turn, behind the last task: for what all tasks of a turn do together. It is told whether there
    /// was anything to do in this turn, and says whether it wants another one at once.
    pub fn set_turn_end(&self, end: Box<dyn Fn(bool) -> bool>) {
        drop(self.scope.turn_end.replace(Some(Rc::from(end))));
    }
    /// Waits until the inbox's `pending` says true.
    pub async fn inbox(&self) {
        Inbox { inner: self.inner.clone() }.await;
    }

    /// A zeroed, aligned buffer of `bytes` (rounded up to `BLOCK_BYTES`), from this core's pool.
    pub fn buf(&self, bytes: usize) -> Buf {
        let mut buf = self.buf_to_fill(bytes);
        buf.fill(0);
        buf
    }
    /// The same without zeroing, for who overwrites all of it: it holds what its last user left.
    pub fn buf_to_fill(&self, bytes: usize) -> Buf {
        Buf::stale(&self.inner.pool, bytes)
    }

    /// How long this scope's oldest unfinished write to the disk has been waiting; zero if there is none.
    pub fn disk_wait(&self) -> Duration {
        self.inner.oldest_write(&self.scope).map_or(Duration::ZERO, |began| self.now().since(began))
    }

    async fn perform(&self, op: Op) -> io::Result<Done> {
        OpFuture::new(self, op, None).await
    }
    async fn on_file(&self, file: &File, op: impl FnOnce(Fd) -> Op) -> io::Result<Done> {
        OpFuture::new(self, op(file.handle.fd), Some(&file.handle)).await
    }
    /// The same for an operation on this path, which the error names where an operator can mend it.
    /// A burst of connections can take all descriptors until they are refused. That must not stop a core, so the operation waits for one.
    async fn perform_at(&self, path: &Path, op: impl Fn() -> Op) -> io::Result<Done> {
        let until = self.now().plus(DESCRIPTOR_WAIT_MAX);
        loop {
            match self.perform(op()).await {
                Err(error) if disk::trouble::is_out_of_files(&error) && self.now() < until => self.sleep(DESCRIPTOR_PAUSE).await,
                Err(error) if disk::trouble::is_of_the_host(&error) => return Err(disk::trouble::at(path, error)),
                done => return done,
            }
        }
    }
    async fn unit_at(&self, path: &Path, op: impl Fn() -> Op) -> io::Result<()> {
        self.perform_at(path, op).await.map(|_| ())
    }
    fn socket(&self, fd: Fd) -> Socket {
        Socket {
            handle: Rc::new(SocketHandle {
                io: self.clone(),
                tls: RefCell::default(),
                carrier: None,
                arrivals: Rc::new(Arrivals::new(fd, &self.inner.unread)),
            }),
        }
    }

    /// Opens a file, O_DIRECT where the file system allows it.
    pub async fn open(&self, path: &Path, how: OpenHow) -> io::Result<File> {
        match self.perform_at(path, || Op::Open { path: path.into(), how }).await? {
            Done::Opened(fd) => Ok(File { handle: Rc::new(FileHandle { io: self.clone(), fd }) }),
            other => unexpected(&other),
        }
    }
    /// `bytes` at `offset`, both multiples of `BLOCK_BYTES`; shorter only at the end of the file (then rounded up to blocks, with
    /// zeros after the end).
    pub async fn read(&self, file: &File, offset: u64, bytes: usize) -> io::Result<Buf> {
        self.read_into(file, offset, self.buf_to_fill(bytes)).await.map(|(buf, _)| buf)
    }
    /// Fills `buf`, which need not be zeroed, from `offset`. Also says how many bytes of it are the file's: fewer than asked for
    /// only at the end of the file; the buffer is then cut to blocks, with zeros after the end.
    pub async fn read_into(&self, file: &File, offset: u64, buf: Buf) -> io::Result<(Buf, usize)> {
        assert!(offset.is_multiple_of(ringkv_base::limits::BLOCK_BYTES as u64), "offset {offset} is not of whole blocks");
        read_bytes(self.on_file(file, |fd| Op::Read { file: fd, offset, buf }).await?)
    }
    /// Writes all of `buf`; with `sync` durable when it returns (O_DSYNC; the length too if the file grew).
    pub async fn write(&self, file: &File, offset: u64, buf: Buf, sync: bool) -> io::Result<Buf> {
        assert!(offset.is_multiple_of(ringkv_base::limits::BLOCK_BYTES as u64), "offset {offset} is not of whole blocks");
        let _syncing = sync.then(|| Syncing::begin(&self.inner));
        written_buffer(self.on_file(file, |fd| Op::Write { file: fd, offset, buf, sync }).await?)
    }
    /// All writes to the file that had returned before are durable, its length too.
    pub async fn sync(&self, file: &File) -> io::Result<()> {
        let _syncing = Syncing::begin(&self.inner);
        self.on_file(file, |fd| Op::Sync { file: fd }).await.map(|_| ())
    }
    /// The file's length in bytes.
    pub async fn size(&self, file: &File) -> io::Result<u64> {
        match self.on_file(file, |fd| Op::Size { file: fd }).await? {
            Done::Size(bytes) => Ok(bytes),
            other => unexpected(&other),
        }
    }
    /// Bytes that are free on the file's disk. A quota may allow less; a file system that does not say has no end.
    pub async fn free_bytes(&self, file: &File) -> io::Result<u64> {
        match self.on_file(file, |fd| Op::Free { file: fd }).await? {
            Done::Size(bytes) => Ok(bytes),
            other => unexpected(&other),
        }
    }
    /// Sets the file's length in bytes; what is added reads as zeros.
    pub async fn resize(&self, file: &File, bytes: u64) -> io::Result<()> {
        self.on_file(file, |fd| Op::Resize { file: fd, bytes }).await.map(|_| ())
    }
    /// Makes the file at least `bytes` long and takes the room for all of it at once, without writing it. After an error (`StorageFull`, or
    /// `Unsupported` where the file system has no such call) it may hold a part.
    pub async fn allocate(&self, file: &File, bytes: u64) -> io::Result<()> {
        self.on_file(file, |fd| Op::Allocate { file: fd, bytes }).await.map(|_| ())
    }
    /// Gives a range's blocks back; it reads as zeros, and the length stays. `Unsupported` where the file system cannot.
    pub async fn punch(&self, file: &File, offset: u64, bytes: u64) -> io::Result<()> {
        self.on_file(file, |fd| Op::Punch { file: fd, offset, bytes }).await.map(|_| ())
    }
    /// Renames, over an existing file too. Durable with `sync_dir` of both folders.
    pub async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.unit_at(to, || Op::Rename { from: from.into(), to: to.into() }).await
    }
    /// Gives a file another name; fails if it is taken. Durable with `sync_dir`.
    pub async fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.unit_at(to, || Op::Link { from: from.into(), to: to.into() }).await
    }
    /// Removes a file without blocking the core: a large one is truncated in steps first, if no other name holds it. Who still has it
    /// open may find it empty.
    pub async fn remove(&self, path: &Path) -> io::Result<()> {
        self.remove_in_steps(path, driver::files::TRUNCATE_STEP_BYTES).await
    }
    /// The same, but nobody waits for it or learns of an error.
    pub fn remove_later(&self, path: &Path) {
        self.inner.forget(Op::Unlink { path: path.into(), step_bytes: driver::files::TRUNCATE_STEP_BYTES });
    }
    /// Like `remove`, with steps of this size. A crash may leave a shortened file.
    pub async fn remove_in_steps(&self, path: &Path, step_bytes: u64) -> io::Result<()> {
        assert!(step_bytes > 0);
        self.unit_at(path, || Op::Unlink { path: path.into(), step_bytes }).await
    }
    /// Makes a folder; no error if it is there.
    pub async fn make_dir(&self, path: &Path) -> io::Result<()> {
        self.unit_at(path, || Op::MakeDir { path: path.into() }).await
    }
    /// As `make_dir`, and the folder's name is durable.
    pub async fn make_durable_dir(&self, path: &Path) -> io::Result<()> {
        self.make_dir(path).await?;
        self.sync_dir(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))).await
    }

    /// Removes an empty folder.
    pub async fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.unit_at(path, || Op::RemoveDir { path: path.into() }).await
    }
    /// The folder's names are durable.
    pub async fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.unit_at(path, || Op::SyncDir { path: path.into() }).await
    }
    /// Entries in order of names. Blocks the core, so only for a start or a copy.
    pub async fn list(&self, path: &Path) -> io::Result<Vec<Entry>> {
        match self.perform_at(path, || Op::List { path: path.into() }).await? {
            Done::Entries(entries) => Ok(entries),
            other => unexpected(&other),
        }
    }

    /// Listens for connections, port 0 draws one. `AddrInUse` if the port is taken.
    pub async fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        self.listener(Op::Listen { address }).await
    }
    /// Listens on a Unix socket. `AddrInUse` if another process listens there. Clients have the address `UNIX_ADDRESS`.
    pub async fn listen_unix(&self, socket: &net::unix::UnixSocket) -> io::Result<Listener> {
        self.listener(Op::ListenUnix { socket: socket.clone() }).await
    }
    async fn listener(&self, op: Op) -> io::Result<Listener> {
        match self.perform(op).await? {
            Done::Bound(fd, address) => {
                Ok(Listener { io: self.clone(), arrivals: Rc::new(Arrivals::new(fd, &self.inner.unread)), address })
            }
            other => unexpected(&other),
        }
    }
    /// The next connection. An error (no descriptor left, say) concerns one connection; the listener goes on.
    /// Where none is left the error comes at once each time: wait a little before the next.
    pub async fn accept(&self, listener: &Listener) -> io::Result<(Socket, SocketAddr)> {
        let found = poll_fn(|context| {
            if self.inner.is_stopping() {
                return Poll::Ready(Err(executor::shut_down()));
            }
            let found = listener.arrivals.take_one(context.waker());
            self.inner.arm_accept(&listener.arrivals);
            match found {
                Found::Taken(accepted) => Poll::Ready(Ok(accepted)),
                Found::End => Poll::Ready(Err(driver::op::cancelled())),
                Found::Failed(error) => Poll::Ready(Err(error)),
                Found::Nothing => Poll::Pending,
            }
        });
        found.await.map(|(fd, address)| (self.socket(fd), address))
    }
    /// Connects; dropped early, the attempt is cancelled.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<Socket> {
        match self.perform(Op::Connect { address }).await? {
            Done::Opened(fd) => Ok(self.socket(fd)),
            other => unexpected(&other),
        }
    }
    /// The next bytes of the stream: at least one chunk, all that have come. An empty list is the end. Backpressure: when the
    /// reader does not come back, receiving is cancelled at a bound and re-armed when it does. One reader at a time.
    pub async fn receive(&self, socket: &Socket) -> io::Result<Vec<Chunk>> {
        if socket.handle.tls.borrow().is_some() || socket.is_carried() {
            return Ok(self.receive_chunk(socket).await?.into_iter().collect());
        }
        let arrivals = &socket.handle.arrivals;
        poll_fn(|context| {
            let found = arrivals.take_all(context.waker());
            self.inner.arm_receive(arrivals);
            match found {
                Found::Taken(items) => Poll::Ready(Ok(items.into())),
                Found::End => Poll::Ready(Ok(Vec::new())),
                Found::Failed(error) => Poll::Ready(Err(error)),
                Found::Nothing if self.inner.is_stopping() => Poll::Ready(Err(executor::shut_down())),
                Found::Nothing => Poll::Pending,
            }
        })
        .await
    }
    /// The next chunk of the stream alone; `None` is the end. Otherwise as `receive`.
    pub async fn receive_chunk(&self, socket: &Socket) -> io::Result<Option<Chunk>> {
        let arrivals = &socket.handle.arrivals;
        poll_fn(|context| {
            loop {
                let found = arrivals.take_one(context.waker());
                if arrivals.is_empty() {
                    self.inner.arm_receive(arrivals);
                }
                return match found {
                    Found::Taken(chunk) if socket.handle.tls.borrow().is_none() => {
                        if let Some(carrier) = &socket.handle.carrier {
                            carrier.took(chunk.len());
                        }
                        Poll::Ready(Ok(Some(chunk)))
                    }
                    Found::Taken(chunk) => match socket.open(chunk) {
                        Ok(Some(plain)) if plain.is_empty() => continue,
                        opened => Poll::Ready(opened),
                    },
                    Found::End => Poll::Ready(Ok(None)),
                    Found::Nothing if socket.has_close_notify() => Poll::Ready(Ok(None)),
                    Found::Failed(error) => Poll::Ready(Err(error)),
                    Found::Nothing if self.inner.is_stopping() => Poll::Ready(Err(executor::shut_down())),
                    Found::Nothing => Poll::Pending,
                };
            }
        })
        .await
    }
    /// The stream has ended or failed, or was closed here, as far as is known. What has come before can still be received.
    pub fn has_ended(&self, socket: &Socket) -> bool {
        socket.handle.arrivals.has_ended() || socket.has_close_notify()
    }
    /// Waits for that, and takes nothing. More than a socket may hold unread hides the end.
    pub async fn ended(&self, socket: &Socket) {
        let arrivals = &socket.handle.arrivals;
        let is_over = || self.inner.is_stopping() || socket.has_close_notify();
        poll_fn(|context| if is_over() { Poll::Ready(()) } else { arrivals.poll_ended(context.waker()) }).await;
    }
    /// Sends all of `bytes`; gives the vector back, emptied. Sends of one socket go out in the order in which they were first polled;
    /// one that is dropped runs on.
    pub async fn send(&self, socket: &Socket, bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if socket.handle.arrivals.is_closed() {
            return Err(closed_here());
        }
        if let Some(carrier) = &socket.handle.carrier {
            return net::carried::send(&**carrier, bytes).await;
        }
        self.perform(Op::Send { socket: socket.handle.arrivals.fd, bytes: socket.seal(bytes)? }).await.map(sent_bytes)
    }
    /// The same without a task that waits: `sink` is told in the turn in which it ends, or at once where it cannot begin.
    pub fn send_to(&self, socket: &Socket, bytes: Vec<u8>, sink: Rc<dyn OnSent>) {
        if socket.handle.arrivals.is_closed() {
            return sink.sent(Err(closed_here()));
        }
        if let Some(carrier) = &socket.handle.carrier {
            return carrier.send(bytes, sink);
        }
        match socket.seal(bytes) {
            Ok(bytes) => self.inner.send_to(&self.scope, socket.handle.arrivals.fd, bytes, sink),
            failed => sink.sent(failed),
        }
    }
    /// Takes a connection out of this core, for `attach` on another: with what was received and not taken. Nothing may be in flight on
    /// it but a receive. After an error, or if the future is dropped, the connection is closed.
    pub async fn detach(&self, socket: Socket) -> io::Result<(Parcel, Vec<u8>)> {
        if socket.is_carried() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let arrivals = socket.handle.arrivals.clone();
        if let Some(receiving) = arrivals.pause() {
            self.inner.driver.borrow_mut().cancel(receiving);
        }
        poll_fn(|context| arrivals.poll_idle(context.waker())).await;
        // From here on the descriptor belongs to the operation, and the handle closes nothing.
        let chunks = arrivals.close().ok_or_else(closed_here)?;
        let done = self.perform(Op::Detach { socket: arrivals.fd }).await?;
        let mut unread = Vec::new();
        for chunk in chunks {
            unread.extend_from_slice(socket.open(chunk)?.as_deref().unwrap_or_default());
        }
        match done {
            Done::Detached(parcel) => Ok((Parcel(parcel, socket.handle.tls.take()), unread)),
            other => unexpected(&other),
        }
    }
    /// Takes in a connection that another core of this node has detached.
    pub async fn attach(&self, Parcel(parcel, tls): Parcel) -> io::Result<Socket> {
        match self.perform(Op::Attach { parcel }).await? {
            Done::Opened(fd) => {
                let socket = self.socket(fd);
                socket.handle.tls.replace(tls);
                Ok(socket)
            }
            other => unexpected(&other),
        }
    }
    /// Both directions end now. Sends that fit into the socket's buffer still leave, and so does `close_notify`; other operations fail.
    pub fn close(&self, socket: &Socket) {
        socket.handle.close();
    }
}

fn closed_here() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "closed on this side")
}

/// The result of `Io::read_into`.
#[inline]
fn read_bytes(done: Done) -> io::Result<(Buf, usize)> {
    let Done::Read(mut buf, bytes) = done else { return unexpected(&done) };
    buf.truncate(bytes.next_multiple_of(ringkv_base::limits::BLOCK_BYTES));
    buf[bytes..].fill(0);
    Ok((buf, bytes))
}

#[inline]
fn written_buffer(done: Done) -> io::Result<Buf> {
    if let Done::Wrote(buf) = done { Ok(buf) } else { unexpected(&done) }
}

/// The vector of a send, emptied for reuse.
fn sent_bytes(done: Done) -> Vec<u8> {
    let Done::Sent(mut bytes) = done else { panic!("a send gave {done:?}") };
    bytes.clear();
    bytes
}

fn unexpected<T>(done: &Done) -> io::Result<T> {
    panic!("the driver answered another question: {done:?}")
}

impl Listener {
    /// Where it listens (the port that was drawn for port 0).
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}
