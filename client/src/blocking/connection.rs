//! One connection of the blocking client: what is queued on it, what its server has said, and when it counts as lost.
//!
//! `wait` serves a single request and sleeps in the socket. `exchange` looks after several connections in turn, so it never sleeps for
//! long: it sends what the socket takes and reads what is there.

use super::mono;
use crate::answer::{Answer, ClientError, ServerInfo};
use crate::core::{Core, Event, NEWS};
use crate::request::{self, ClientConfig, IN_FLIGHT_MAX, Outcome, READ_BYTES, UNEXPECTED, gone};
use crate::secure::bare;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::time::Mono;
use ringkv_tls::pipe::Secured;
use ringkv_wire::command::CORE_ANY;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

/// A send that is stuck this long looks whether the server waits for us to read.
const STUCK: Duration = Duration::from_millis(20);
/// A connection on which nothing came for so long is looked at before it is used: the server may have ended it.
const QUIET: Duration = Duration::from_millis(500);
/// Reads of one `exchange`, so that a long answer does not keep the other connections waiting.
const READS_MAX: usize = 16;

/// What a server has said.
pub(super) struct Said {
    /// Parts of answers, and answers that nobody has fetched.
    answers: Map<u64, Outcome>,
    finished: Vec<u64>,
    /// Of the topology, unasked.
    pub(super) news: Option<Box<ServerInfo>>,
}

/// One open connection.
pub(super) struct Connection {
    stream: Secured<TcpStream>,
    pub(super) core: Core,
    pub(super) said: Said,
    /// The node and its core at the other end.
    pub(super) end: (u64, u16),
    buffer: Vec<u8>,
    start: Instant,
    /// How long a server may be silent that owes answers, or take nothing in.
    patience: Duration,
    read_timeout: Duration,
    last_received: Mono,
    /// Since when the socket has taken no output.
    stuck_since: Option<Mono>,
    /// When it was seen last that the server has not ended it.
    looked: Mono,
    /// Everything in flight was ended; nothing more can be sent.
    pub(super) lost: bool,
}

fn is_timeout(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

impl Connection {
    /// Connects and says hello to `core`, or where it is gone, to any.
    pub(super) fn open(address: &str, core: u16, config: &ClientConfig, start: Instant) -> Result<(Connection, ServerInfo), ClientError> {
        match Connection::open_to(address, core, config, start) {
            Err(refused) if request::has_no_such_core(core, &refused) => Connection::open_to(address, CORE_ANY, config, start),
            outcome => outcome,
        }
    }

    fn open_to(address: &str, core: u16, config: &ClientConfig, start: Instant) -> Result<(Connection, ServerInfo), ClientError> {
        let mut error = gone("the address names no host");
        for target in bare(address).to_socket_addrs().map_err(gone)? {
            match TcpStream::connect_timeout(&target, config.connect_timeout) {
                Ok(stream) => return Connection::hello(stream, address, core, config, start),
                Err(why) => error = gone(format!("{target}: {why}")),
            }
        }
        Err(error)
    }

    fn hello(
        stream: TcpStream,
        address: &str,
        core: u16,
        config: &ClientConfig,
        start: Instant,
    ) -> Result<(Connection, ServerInfo), ClientError> {
        stream.set_nodelay(true).map_err(gone)?;
        stream.set_read_timeout(Some(config.connect_timeout)).map_err(gone)?;
        let stream = config.pipe(address).and_then(|pipe| Secured::new(stream, pipe)).map_err(gone)?;
        stream.set_write_timeout(Some(STUCK)).map_err(gone)?;
        stream.set_read_timeout(Some(config.request_timeout)).map_err(gone)?;
        let mut protocol = Core::new(IN_FLIGHT_MAX);
        protocol.set_levels(config.levels);
        let now = mono(start);
        let mut connection = Connection {
            stream,
            core: protocol,
            said: Said { answers: Map::with_hasher(Seeded(0)), finished: Vec::new(), news: None },
            end: (0, 0),
            buffer: vec![0; READ_BYTES],
            start,
            patience: config.request_timeout,
            read_timeout: config.request_timeout,
            last_received: now,
            stuck_since: None,
            looked: Mono::default(),
            lost: false,
        };
        let id = connection.core.submit(now, now.plus(config.connect_timeout), 0, config.hello(core))?;
        let server = ServerInfo::of_hello(connection.wait(id)?)?;
        connection.end = (server.node_id, server.core);
        Ok((connection, server))
    }

    /// Sends and reads until `id` is answered, one way or the other.
    pub(super) fn wait(&mut self, id: u64) -> Outcome {
        loop {
            if let Some(outcome) = self.said.take(id) {
                return outcome;
            }
            self.turn(self.patience);
        }
    }

    /// Sends what waits, then reads once, sleeping for at most about `nap`.
    pub(super) fn turn(&mut self, nap: Duration) {
        if let Err(why) = self.try_turn(nap) {
            self.lose(&why.to_string());
        }
    }

    fn try_turn(&mut self, nap: Duration) -> Result<(), ClientError> {
        let is_stuck = !self.send()?;
        let now = mono(self.start);
        let left = self.core.next_deadline().map_or(nap, |deadline| deadline.since(now)).min(nap);
        // Where the server takes nothing in, it may be waiting for us to read.
        let bytes = self.read(if is_stuck { Duration::ZERO } else { left })?;
        // After a full buffer more is waiting, perhaps the very answers whose deadline is over.
        if bytes < self.buffer.len() { self.expire() } else { Ok(()) }
    }

    /// Sends what the socket takes and reads what is there, without sleeping. Whether anything was read.
    pub(super) fn exchange(&mut self) -> bool {
        let exchanged = self.stream.set_nonblocking(true).map_err(gone).and_then(|()| self.try_exchange());
        let exchanged = exchanged.and_then(|has_read| self.stream.set_nonblocking(false).map_err(gone).map(|()| has_read));
        exchanged.unwrap_or_else(|why| {
            self.lose(&why.to_string());
            false
        })
    }

    fn try_exchange(&mut self) -> Result<bool, ClientError> {
        self.send()?;
        for reads in 0..READS_MAX {
            if self.read_once()? == 0 {
                self.expire()?;
                return Ok(reads > 0);
            }
        }
        Ok(true)
    }

    /// Gives up what is past its deadline. Call it when there is nothing to read.
    fn expire(&mut self) -> Result<(), ClientError> {
        let (now, mut expired) = (mono(self.start), false);
        self.core.expire(now, |event| {
            expired = true;
            self.said.keep(event);
        });
        if expired && now.since(self.last_received) >= self.patience {
            return Err(gone("the server is silent"));
        }
        Ok(())
    }

    /// Sends output until the socket takes no more; whether all has left.
    fn send(&mut self) -> Result<bool, ClientError> {
        loop {
            let is_all_taken = self.core.output().is_empty();
            match if is_all_taken { self.stream.flush().map(|()| 0) } else { self.stream.write(self.core.output()) } {
                Ok(_) if is_all_taken => {
                    self.stuck_since = None;
                    return Ok(true);
                }
                Ok(0) => return Err(gone("the server closed the connection")),
                Ok(bytes) => {
                    self.core.mark_sent(bytes);
                    self.stuck_since = None;
                }
                Err(error) if is_timeout(error.kind()) => {
                    let now = mono(self.start);
                    if now.since(*self.stuck_since.get_or_insert(now)) > self.patience {
                        return Err(gone("the server takes nothing in"));
                    }
                    return Ok(false);
                }
                Err(error) => return Err(gone(error)),
            }
        }
    }

    /// Waits for bytes, at most about `patience`; how many came.
    fn read(&mut self, patience: Duration) -> Result<usize, ClientError> {
        // Setting the timeout is a system call: a little longer than needed is as good.
        let wanted = patience.max(Duration::from_millis(1));
        if wanted > self.read_timeout || wanted < self.read_timeout.mul_f64(0.9) {
            self.stream.set_read_timeout(Some(wanted)).map_err(gone)?;
            self.read_timeout = wanted;
        }
        self.read_once()
    }

    fn read_once(&mut self) -> Result<usize, ClientError> {
        match self.stream.read(&mut self.buffer) {
            Ok(0) => Err(gone("the server closed the connection")),
            Ok(bytes) => {
                self.last_received = mono(self.start);
                self.core.receive(&self.buffer[..bytes], |event| self.said.keep(event))?;
                Ok(bytes)
            }
            Err(error) if is_timeout(error.kind()) => Ok(0),
            Err(error) => Err(gone(error)),
        }
    }

    /// The server has ended it while nothing was asked. A write that is sent on it would have an unknown outcome, though nobody hears it.
    /// What the server said before that, such as news of its cluster, is taken in.
    pub(super) fn is_over(&mut self) -> bool {
        let now = mono(self.start);
        if now.since(self.last_received.max(self.looked)) < QUIET {
            return false;
        }
        self.looked = now;
        self.exchange();
        self.lost
    }

    /// Ends everything in flight.
    fn lose(&mut self, why: &str) {
        self.lost = true;
        _ = self.stream.shutdown(std::net::Shutdown::Both);
        self.core.disconnect(why, |event| self.said.keep(event));
    }
}

impl Said {
    /// Keeps an event's answer until it is fetched.
    fn keep(&mut self, event: Event<'_>) {
        match event.outcome {
            Ok(reply) => {
                let answer = Answer::of(&reply);
                if event.id == NEWS {
                    if let Some(news) = answer.and_then(|answer| ServerInfo::of_hello(answer).ok()) {
                        self.news = Some(Box::new(news));
                    }
                    return;
                }
                if let Some(answer) = answer {
                    match self.answers.get_mut(&event.id) {
                        Some(Ok(all)) => all.extend(answer),
                        _ => _ = self.answers.insert(event.id, Ok(answer)),
                    }
                }
            }
            Err(error) => _ = self.answers.insert(event.id, Err(error)),
        }
        if event.last {
            self.finished.push(event.id);
        }
    }

    /// The outcome of a finished request.
    fn take(&mut self, id: u64) -> Option<Outcome> {
        let at = self.finished.iter().position(|&other| other == id)?;
        self.finished.swap_remove(at);
        Some(self.answers.remove(&id).unwrap_or(Err(UNEXPECTED)))
    }

    /// All requests that have finished since the last call.
    pub(super) fn take_finished(&mut self) -> impl Iterator<Item = (u64, Outcome)> + '_ {
        let Said { answers, finished, .. } = self;
        finished.drain(..).map(|id| (id, answers.remove(&id).unwrap_or(Err(UNEXPECTED))))
    }
}
