//! Clients that send gets and puts, and never retry. A key always has the same value, so each answer can be checked.

use crate::checks::final_look::Quiet;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::clients::{greeting, run_client};
use crate::cluster::STUCK;
use ringkv_base::prng::Prng;
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use ringkv_client::ClientError;
use ringkv_client::core::{Core, Event};
use ringkv_io::executor::signal::{Either, all, either};
use ringkv_io::sim::World;
use ringkv_io::{Io, Socket, SocketAddr};
use ringkv_wire::command::{CORE_ANY, Command, Condition, ErrorCode, Put, Reply, WriteOptions};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

pub(super) const CONNECTIONS: usize = 12;
const DEADLINE: Duration = Duration::from_millis(400);
const TICK: Duration = Duration::from_millis(2);
/// What each connection has in flight in a closed loop.
const PIPELINE: usize = 16;
/// They are larger than a node's caches. The keys from here on are those of large values, which are only put.
const KEYS: u32 = 500;
const VALUE_BYTES: usize = 1024;
const LARGE_KEYS: u64 = 8;

#[derive(Clone, Copy)]
pub(super) enum Pace {
    Closed,
    /// Requests a second, of all connections.
    Open(f64),
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    time: Duration,
    pub offered: u64,
    pub in_time: u64,
    pub written: u64,
    pub refused: u64,
    /// Requests that a node took, and could not finish.
    failed: u64,
}

impl Tally {
    /// The answers in time, a second.
    pub(super) fn rate(&self) -> f64 {
        self.in_time as f64 / self.time.as_secs_f64()
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Get,
    Stamp,
    Put(Option<Version>),
}

#[derive(Clone, Copy, Debug)]
struct Request {
    step: Step,
    key: u32,
    bytes: usize,
    deadline: Mono,
}

fn value_of(key: u32, bytes: usize) -> Vec<u8> {
    key.to_le_bytes().repeat(bytes / 4)
}

fn put<'a>(key: &'a [u8], value: &'a [u8], version: Option<Version>) -> Command<'a> {
    Command::Put(Put { key, value, ttl_ms: 0, condition: Condition::Always, write: WriteOptions { version, announce: false } })
}

pub(super) struct Load {
    nodes: Vec<SocketAddr>,
    gets_per_put: u64,
    prng: Prng,
}

impl Load {
    pub(super) fn new(nodes: Vec<SocketAddr>, mut prng: Prng) -> Load {
        Load { nodes, gets_per_put: [10, 10, 1, 0][prng.below(4) as usize], prng }
    }

    pub(super) fn fill(&self, world: &World) -> Result<(), String> {
        let first = self.nodes[0];
        let fill = move |io| async move {
            let mut quiet = Quiet::open(io, first).await?;
            for (key, value) in (0..KEYS).map(|key| (key.to_le_bytes(), value_of(key, VALUE_BYTES))) {
                quiet.insist(FIRST_NAMESPACE, || put(&key, &value, None)).await?;
            }
            Ok(())
        };
        run_client(world, STUCK, fill).ok_or("the fill does not end")?
    }

    /// Sends requests for so long, and waits until their deadlines. With `large_bytes`, all puts have that size.
    pub(super) fn offer(&mut self, world: &World, pace: Pace, time: Duration, large_bytes: Option<usize>) -> Result<Tally, String> {
        let (tally, gets_per_put) = (Rc::new(RefCell::new(Tally { time, ..Tally::default() })), self.gets_per_put);
        let clients = Vec::from_iter(self.nodes.iter().cycle().take(CONNECTIONS).map(|&node| (node, tally.clone(), self.prng.fork())));
        let talk = move |io: Io, (node, tally, prng)| async move {
            let socket = io.connect(node).await.map_err(|error| error.to_string())?;
            let client = Client { io, socket, core: RefCell::new(Core::new(usize::MAX)), open: RefCell::default(), gets_per_put, tally };
            let ended = client.io.within(time + DEADLINE, either(client.send(pace, time, large_bytes, prng), client.receive())).await;
            client.io.close(&client.socket);
            ended.map_or(Ok(()), |(Either::One(ended) | Either::Other(ended))| ended)
        };
        let ends = run_client(world, time + STUCK, move |io| all(clients.into_iter().map(|client| talk(io.clone(), client)).collect()));
        ends.ok_or("the load does not end")?.into_iter().collect::<Result<(), String>>()?;
        Ok(tally.take())
    }
}

struct Client {
    io: Io,
    socket: Socket,
    core: RefCell<Core>,
    open: RefCell<BTreeMap<u64, Request>>,
    gets_per_put: u64,
    tally: Rc<RefCell<Tally>>,
}

impl Client {
    /// A request whose deadline has passed is not sent.
    fn submit(&self, request: Request) {
        let (now, key) = (self.io.now(), request.key.to_le_bytes());
        let value = if let Step::Put(_) = request.step { value_of(request.key, request.bytes) } else { Vec::new() };
        let command = match request.step {
            _ if now >= request.deadline => return,
            Step::Get => Command::Get { key: &key },
            Step::Stamp => Command::Stamp { keys: vec![&key[..]].into() },
            Step::Put(version) => put(&key, &value, version),
        };
        let id = self.core.borrow_mut().submit(now, request.deadline, FIRST_NAMESPACE, command).expect("a valid request");
        self.open.borrow_mut().insert(id, request);
    }

    /// It returns only with an error.
    async fn send(&self, pace: Pace, time: Duration, large_bytes: Option<usize>, mut prng: Prng) -> Result<(), String> {
        let (began, mut count) = (self.io.now(), 0);
        self.core.borrow_mut().submit(began, began.plus(STUCK), 0, greeting(CORE_ANY, "")).expect("a valid request");
        loop {
            let planned = |count: u32| match pace {
                Pace::Closed => (self.open.borrow().len() < PIPELINE).then(|| self.io.now()),
                Pace::Open(rate) => Some(began.plus(Duration::from_secs_f64(CONNECTIONS as f64 / rate) * count)),
            };
            while let Some(at) = planned(count).filter(|at| *at <= self.io.now() && at.since(began) < time) {
                let step = [Step::Stamp, Step::Put(None)].get(prng.below(2 + 2 * self.gets_per_put) as usize).copied().unwrap_or(Step::Get);
                let (key, bytes) = match large_bytes.filter(|_| !matches!(step, Step::Get)) {
                    Some(bytes) => (KEYS + prng.below(LARGE_KEYS) as u32, bytes),
                    None => (prng.below(KEYS.into()) as u32, VALUE_BYTES),
                };
                self.submit(Request { step, key, bytes, deadline: at.plus(DEADLINE) });
                self.tally.borrow_mut().offered += 1;
                count += 1;
            }
            let bytes = self.core.borrow().output().to_vec();
            self.core.borrow_mut().mark_sent(bytes.len());
            if !bytes.is_empty() {
                self.io.send(&self.socket, bytes).await.map_err(|error| error.to_string())?;
            }
            self.io.sleep(TICK).await;
        }
    }

    /// It returns only with an error.
    async fn receive(&self) -> Result<(), String> {
        loop {
            let chunk = self.io.receive_chunk(&self.socket).await.ok().flatten().ok_or("a client was disconnected")?;
            let mut next = Vec::new();
            self.core.borrow_mut().receive(&chunk, |event| next.push(self.judge(event))).map_err(|error| error.to_string())?;
            for request in next {
                request?.into_iter().for_each(|request| self.submit(request));
            }
        }
    }

    /// Counts an answer. Returns the request that follows it.
    fn judge(&self, event: Event<'_>) -> Result<Option<Request>, String> {
        let Some(request) = self.open.borrow_mut().remove(&event.id) else { return Ok(None) };
        let (tally, is_in_time) = (&mut *self.tally.borrow_mut(), self.io.now() <= request.deadline);
        match (request.step, event.outcome) {
            (Step::Get, Ok(Reply::Value(got))) if *got.value == value_of(request.key, request.bytes) => {
                tally.in_time += u64::from(is_in_time)
            }
            (Step::Stamp, Ok(Reply::Done { version })) => return Ok(Some(Request { step: Step::Put(Some(version)), ..request })),
            (Step::Put(_), Ok(Reply::Done { .. })) => {
                (tally.in_time, tally.written) = (tally.in_time + u64::from(is_in_time), tally.written + 1)
            }
            (_, Err(ClientError::Failed { code: ErrorCode::Overloaded, .. })) => tally.refused += 1,
            (_, Err(ClientError::Failed { code: ErrorCode::DeadlinePassed, .. } | ClientError::Unavailable { .. })) => tally.failed += 1,
            (Step::Put(_), Err(ClientError::Unknown { .. })) => tally.failed += 1,
            (_, other) => return Err(format!("{request:?} got {:.200}", format!("{other:?}"))),
        }
        Ok(None)
    }
}
