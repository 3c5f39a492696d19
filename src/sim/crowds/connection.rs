//! A client's connection to the Redis, memcached or native port. Each request is queued together with the reply that it must get.

use crate::clients::greeting;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::PORT;
use crate::databases::{REDIS_PORT, encoded};
use crate::scenario::MEMCACHED_PORT;
use ringkv_client::ClientError;
use ringkv_client::core::Core;
use ringkv_io::sim::{MachineId, World};
use ringkv_io::{Io, Socket, SocketAddr};
use ringkv_wire::call::{AnswerEnds, Item};
use ringkv_wire::command::{CORE_ANY, Call, Command, Condition, ErrorCode, Put, Reply, WriteOptions};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// Longer than any run, so no native request ends by its deadline.
const NATIVE_DEADLINE: Duration = Duration::from_secs(3_600);
const CLOSED: &str = "was disconnected";
/// The pause before a refused request is repeated. It grows with the refusals in a row.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// A slow client sends or reads so many bytes, and then pauses.
const SLOW_BYTES: usize = 16 * 1024;
const SLOW_PAUSE: Duration = Duration::from_millis(40);

pub(super) type Value = Rc<[u8]>;
/// The error says what the node did wrong.
pub(crate) type Checked<T = ()> = Result<T, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    Redis,
    Memcached,
    Native,
}

/// A request at the native port, with its key and the value that it writes or must read.
enum Native {
    Hello,
    Call(String, Value),
    Put(String, Value),
    Get(String, Value),
}

/// The native protocol refuses a request when the log or the coordinator is full, and the client tries later. A put that only some replicas
/// refuse has an unknown result.
fn is_refusal(error: &ClientError) -> bool {
    matches!(error, ClientError::Failed { code: ErrorCode::Overloaded, .. } | ClientError::Unavailable { .. } | ClientError::Unknown { .. })
}

pub(super) struct Connection {
    io: Io,
    socket: Socket,
    port: Port,
    unsent: Vec<u8>,
    /// The bytes that must come next at a text port, and how many of the first part have come.
    expected: VecDeque<Value>,
    matched: usize,
    /// Bytes that came beyond those.
    unread: Vec<u8>,
    native: Core,
    /// Native replies come in any order.
    pending: BTreeMap<u64, Native>,
    refused: Vec<Native>,
    retries: u32,
    /// Requests since the caller last reset this.
    pub requests: u64,
}

pub(super) fn shown(bytes: &[u8]) -> String {
    bytes[..bytes.len().min(120)].escape_ascii().to_string()
}

impl Connection {
    pub(super) async fn open(io: &Io, node: MachineId, port: Port) -> Checked<Connection> {
        let number = match port {
            Port::Redis => REDIS_PORT,
            Port::Memcached => MEMCACHED_PORT,
            Port::Native => PORT,
        };
        let socket = io.connect(SocketAddr::new(World::ip(node), number)).await.map_err(|error| format!("cannot connect: {error}"))?;
        let (unsent, expected, matched, unread, pending, refused, retries, requests) = Default::default();
        let native = Core::new(usize::MAX);
        let mut connection =
            Connection { io: io.clone(), socket, port, unsent, expected, matched, unread, native, pending, refused, retries, requests };
        if port == Port::Native {
            connection.submit(Native::Hello);
            connection.exchange().await?;
        }
        Ok(connection)
    }

    fn submit(&mut self, request: Native) {
        let (condition, write) = (Condition::Always, WriteOptions::default());
        let command = match &request {
            Native::Hello => greeting(CORE_ANY, ""),
            Native::Put(key, value) => Command::Put(Put { key: key.as_bytes(), value, ttl_ms: 0, condition, write }),
            Native::Call(line, _) => Command::Call(Call { database: 0, words: Vec::from_iter(line.split(' ').map(str::as_bytes)).into() }),
            Native::Get(key, _) => Command::Get { key: key.as_bytes() },
        };
        let now = self.io.now();
        let id = self.native.submit(now, now.plus(NATIVE_DEADLINE), FIRST_NAMESPACE, command).expect("a valid request");
        self.pending.insert(id, request);
        self.unsent.extend_from_slice(self.native.output());
        self.native.mark_sent(self.native.output().len());
        self.requests += 1;
    }

    fn queue(&mut self, request: &[u8], reply: &str) {
        self.unsent.extend_from_slice(request);
        self.requests += 1;
        self.expect(reply);
    }

    /// Queues a Redis command. `value` is its last argument.
    pub(super) fn command(&mut self, line: &str, value: Option<&[u8]>, reply: &str) {
        self.queue(&encoded(&[line.split(' ').map(str::as_bytes).chain(value).collect()]), reply);
    }

    /// Queues a Redis command at the native port. Its reply must be this string.
    pub(super) fn call(&mut self, line: String, reply: &Value) {
        self.submit(Native::Call(line, reply.clone()));
    }

    pub(super) fn expect(&mut self, text: &str) {
        if !text.is_empty() {
            self.expected.push_back(text.as_bytes().into());
        }
    }

    pub(super) fn expect_bulk(&mut self, value: &Value) {
        self.expect(&format!("${}\r\n", value.len()));
        self.expected.push_back(value.clone());
        self.expect("\r\n");
    }

    pub(super) fn set(&mut self, key: &str, value: &[u8]) {
        match self.port {
            Port::Redis => self.command(&format!("set {key}"), Some(value), "+OK\r\n"),
            Port::Memcached => {
                self.queue(&[format!("set {key} 0 0 {}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat(), "STORED\r\n")
            }
            Port::Native => self.submit(Native::Put(key.to_owned(), value.into())),
        }
    }

    pub(super) fn get(&mut self, key: &str, value: &Value) {
        match self.port {
            Port::Redis => {
                self.command(&format!("get {key}"), None, "");
                self.expect_bulk(value);
            }
            Port::Memcached => {
                self.queue(format!("get {key}\r\n").as_bytes(), &format!("VALUE {key} 0 {}\r\n", value.len()));
                self.expected.push_back(value.clone());
                self.expect("\r\nEND\r\n");
            }
            Port::Native => self.submit(Native::Get(key.to_owned(), value.clone())),
        }
    }

    /// Sends up to so many of the queued bytes.
    pub(super) async fn send(&mut self, bytes_max: usize) -> Checked {
        let rest = self.unsent.split_off(bytes_max.min(self.unsent.len()));
        let bytes = std::mem::replace(&mut self.unsent, rest);
        self.io.send(&self.socket, bytes).await.map(drop).map_err(|_| CLOSED.to_owned())
    }

    pub(super) async fn send_slowly(&mut self) -> Checked {
        while !self.unsent.is_empty() {
            self.io.sleep(SLOW_PAUSE).await;
            self.send(SLOW_BYTES).await?;
        }
        Ok(())
    }

    pub(super) fn expects_more(&self) -> bool {
        !self.expected.is_empty() || !self.pending.is_empty()
    }

    /// Sends all that is queued, and checks all that is expected.
    pub(super) async fn exchange(&mut self) -> Checked {
        self.send(usize::MAX).await?;
        let early = std::mem::take(&mut self.unread);
        self.check_text(&early)?;
        while self.expects_more() {
            self.read().await?;
        }
        Ok(())
    }

    /// Reads and checks one chunk, and pauses in proportion to its size.
    pub(super) async fn read_slowly(&mut self) -> Checked {
        let bytes = self.read().await?;
        self.io.sleep(SLOW_PAUSE * bytes as u32 / SLOW_BYTES as u32).await;
        Ok(())
    }

    /// Sends a Redis command whose reply is not known beforehand.
    pub(super) async fn ask(&mut self, line: &str, value: Option<&[u8]>) -> Checked<Vec<u8>> {
        self.command(line, value, "");
        self.exchange().await?;
        let mut ends = AnswerEnds::default();
        while ends.next(&self.unread).is_none() {
            self.read().await?;
        }
        Ok(std::mem::take(&mut self.unread))
    }

    async fn read(&mut self) -> Checked<usize> {
        let chunk = self.io.receive_chunk(&self.socket).await.ok().flatten().ok_or(CLOSED)?;
        let checked = if self.port == Port::Native { self.check_frames(&chunk) } else { self.check_text(&chunk) };
        checked?;
        // One at a time, so that a refused pipeline does not come back as a burst. The caller's time limit goes on.
        if let Some(request) = self.refused.pop_if(|_| self.pending.is_empty()) {
            self.submit(request);
            self.retries += 1;
            self.io.sleep(RETRY_PAUSE * self.retries).await;
            self.send(usize::MAX).await?;
        }
        Ok(chunk.len())
    }

    fn check_text(&mut self, mut bytes: &[u8]) -> Checked {
        while let Some(part) = self.expected.front().filter(|_| !bytes.is_empty()) {
            let wanted = &part[self.matched..];
            let count = wanted.len().min(bytes.len());
            if bytes[..count] != wanted[..count] {
                return Err(format!("got `{}` instead of `{}`", shown(bytes), shown(wanted)));
            }
            (bytes, self.matched) = (&bytes[count..], self.matched + count);
            if self.matched == part.len() {
                self.matched = 0;
                self.expected.pop_front();
            }
        }
        self.unread.extend_from_slice(bytes);
        Ok(())
    }

    fn check_frames(&mut self, bytes: &[u8]) -> Checked {
        let mut checked = Ok(());
        let received = self.native.receive(bytes, |event| {
            let Some(request) = event.last.then(|| self.pending.remove(&event.id)).flatten() else { return };
            match (event.outcome, request) {
                (Ok(Reply::Value(got)), Native::Get(_, wanted)) if *got.value == *wanted => self.retries = 0,
                (Ok(Reply::Done { .. }), Native::Put(..)) | (Ok(Reply::HelloOk(_)), Native::Hello) => self.retries = 0,
                (Ok(Reply::Called(items)), Native::Call(_, wanted)) if items.iter().eq([&Item::Bytes(&wanted)]) => self.retries = 0,
                (Err(error), request) if is_refusal(&error) => self.refused.push(request),
                (other, _) => checked = Err(format!("got {:.200}", format!("{other:?}"))),
            }
        });
        received.map_err(|error| error.to_string()).and(checked)
    }
}
