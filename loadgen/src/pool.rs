//! The clients of one thread, with their sockets and timers. Times are nanoseconds from the start of the phase.

use crate::dialer::Dialer;
use crate::poll::{Poll, Ready};
use crate::protocol::{Client, Ending, Greeted, Server, Stream, Target};
use crate::report::Tally;
use ringkv::base::map::Map;
use ringkv::client::router::{Action, LinkId, Mono};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

const READ_BYTES: usize = 256 * 1024;
/// A socket's token has its client in these low bits, and its link above them.
const CLIENT_BITS: u32 = 16;
const DIALER: usize = usize::MAX;
/// The least time between two looks at the timers of all clients.
const SWEEP_GAP: Duration = Duration::from_millis(1);
/// A connection that owes an answer for this long has fallen silent.
const SILENCE: Duration = Duration::from_secs(1);
const NEVER: Mono = Mono(u64::MAX);

/// Takes the end of each request: its client, its id, its node, and the time.
pub trait Sink: FnMut(usize, u64, usize, Ending<'_>, u64) {}
impl<F: FnMut(usize, u64, usize, Ending<'_>, u64)> Sink for F {}

struct Socket {
    stream: Stream,
    /// The kernel did not take all output, so the poll watches for room.
    is_blocked: bool,
    has_answered: bool,
    /// When it was first written to since bytes last came.
    asked_at: Mono,
}

impl Socket {
    fn is_silent(&self, now: Mono) -> bool {
        now >= self.asked_at.plus(SILENCE)
    }
}

struct Member<C> {
    client: C,
    is_listed: bool,
    /// When a connection last gave it room again.
    revived_ns: u64,
}

/// What has become of the connections on which a server has answered.
#[derive(Default)]
pub struct Connections {
    pub open: usize,
    /// Those that have ended and were not made again.
    pub missing: usize,
    reconnects: u64,
    /// Connections that have ended or fallen silent, and dials that have failed.
    disconnects: u64,
    /// Why one has broken. The worker takes it.
    pub broken: Option<String>,
}

impl Connections {
    fn note_opened(&mut self) {
        self.open += 1;
        self.reconnects += u64::from(self.missing > 0);
        self.missing = self.missing.saturating_sub(1);
    }
}

/// Call `connect` for each client, then `begin`. In each turn, `flush` all clients of `take_listed`, and then `wait`.
pub struct Pool<C> {
    members: Vec<Member<C>>,
    /// By token. None: it is being dialed.
    sockets: Map<usize, Option<Socket>>,
    pub connections: Connections,
    /// Clients that may have room, or something to send.
    listed: Vec<usize>,
    poll: Poll,
    dialer: Dialer,
    ready: Vec<Ready>,
    chunk: Vec<u8>,
    start: Instant,
    /// The clock of the clients at `start`. It has run since they began to connect.
    offset_ns: u64,
    wake_at: Mono,
    swept_at: Mono,
}

fn token_of(at: usize, link: LinkId) -> usize {
    link.0 << CLIENT_BITS | at
}

fn split(token: usize) -> (usize, LinkId) {
    (token & ((1 << CLIENT_BITS) - 1), LinkId(token >> CLIENT_BITS))
}

impl<C: Client> Pool<C> {
    pub fn new(target: &Target, credential: &[u8]) -> io::Result<Pool<C>> {
        let (poll, dialer) = (Poll::new()?, Dialer::new(target, credential)?);
        poll.add(dialer.as_raw_fd(), DIALER)?;
        Ok(Pool {
            members: Vec::new(),
            sockets: Map::default(),
            connections: Connections::default(),
            listed: Vec::new(),
            poll,
            dialer,
            ready: Vec::new(),
            chunk: vec![0; READ_BYTES],
            start: Instant::now(),
            offset_ns: 0,
            wake_at: NEVER,
            swept_at: Mono(0),
        })
    }

    /// Adds a client, and waits until it has reached the server.
    pub fn connect(&mut self, new: impl FnOnce(Mono) -> C) -> io::Result<Server> {
        let (at, sink) = (self.members.len(), &mut |_, _, _, _: Ending<'_>, _| ());
        assert!(at >> CLIENT_BITS == 0, "the options allow no more clients");
        self.members.push(Member { client: new(self.clock(self.now_ns())), is_listed: false, revived_ns: 0 });
        self.list(at);
        loop {
            for listed in self.take_listed(Vec::new()) {
                self.flush(listed, self.now_ns(), sink);
            }
            match self.members[at].client.server() {
                Some(server) => return server.map_err(io::Error::other),
                None => self.wait(self.now_ns(), u64::from(u32::MAX), sink)?,
            };
        }
    }

    /// The phase began at this instant.
    pub fn begin(&mut self, start: Instant) {
        self.offset_ns = start.duration_since(std::mem::replace(&mut self.start, start)).as_nanos() as u64;
        self.connections.disconnects = 0;
        for at in 0..self.members.len() {
            self.members[at].revived_ns = 0;
            self.list(at);
        }
    }

    pub fn now_ns(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// A time by the clock of the clients.
    pub fn clock(&self, now_ns: u64) -> Mono {
        Mono(self.offset_ns + now_ns)
    }

    pub fn client(&mut self, at: usize) -> &mut C {
        &mut self.members[at].client
    }

    /// When a client last got a connection that it could not do without.
    pub fn revived_ns(&self, at: usize) -> u64 {
        self.members[at].revived_ns
    }

    pub fn list(&mut self, at: usize) {
        if !std::mem::replace(&mut self.members[at].is_listed, true) {
            self.listed.push(at);
        }
    }

    /// `empty` is the buffer for the next list.
    pub fn take_listed(&mut self, empty: Vec<usize>) -> Vec<usize> {
        std::mem::replace(&mut self.listed, empty)
    }

    /// Carries out what a client asks for.
    pub fn flush(&mut self, at: usize, now_ns: u64, sink: &mut impl Sink) {
        self.members[at].is_listed = false;
        while let Some(action) = self.client(at).poll_action() {
            match action {
                Action::Send(link) => self.send(token_of(at, link), now_ns),
                Action::Close(link) => _ = self.close(token_of(at, link)),
                Action::Dial(link, address) => {
                    self.sockets.insert(token_of(at, link), None);
                    self.dialer.dial(token_of(at, link), address);
                }
            }
        }
        self.take_ended(at, now_ns, sink);
        self.wake_at = self.wake_at.min(self.members[at].client.next_timeout().unwrap_or(NEVER));
    }

    /// Waits for the sockets and reads them, then runs the timers. Returns whether any socket was ready.
    pub fn wait(&mut self, now_ns: u64, wait_ns: u64, sink: &mut impl Sink) -> io::Result<bool> {
        let (mut ready, now) = (std::mem::take(&mut self.ready), self.clock(now_ns));
        let sweep_at = self.wake_at.max(self.swept_at.plus(SWEEP_GAP));
        ready.clear();
        self.poll.wait(wait_ns.min(sweep_at.0.saturating_sub(now.0)), &mut ready)?;
        for &Ready { token, readable, writable } in &ready {
            if token == DIALER {
                self.dialer.take_results().into_iter().for_each(|(token, result)| self.dialed(token, result));
                continue;
            }
            if readable {
                self.read(token, sink);
            }
            if writable {
                self.send(token, self.now_ns());
            }
            self.list(split(token).0);
        }
        self.ready = ready;
        // All that had come by `now` is read. A later time would take a pause of this thread for silence.
        if now >= sweep_at {
            self.sweep(now, sink);
        }
        Ok(!self.ready.is_empty())
    }

    pub fn count(&self, tally: &mut Tally) {
        tally.reconnects += self.connections.reconnects;
        let now = self.clock(self.now_ns());
        tally.disconnects += self.connections.disconnects + self.sockets.values().flatten().filter(|it| it.is_silent(now)).count() as u64;
        self.members.iter().for_each(|member| member.client.count(tally));
    }

    fn sweep(&mut self, now: Mono, sink: &mut impl Sink) {
        (self.wake_at, self.swept_at) = (NEVER, now);
        for at in 0..self.members.len() {
            let due = self.client(at).next_timeout().unwrap_or(NEVER);
            if due <= now {
                self.client(at).handle_timeout(now);
                self.take_ended(at, self.now_ns(), sink);
                self.list(at);
            } else {
                self.wake_at = self.wake_at.min(due);
            }
        }
    }

    fn take_ended(&mut self, at: usize, now_ns: u64, sink: &mut impl Sink) {
        let mut has_ended = false;
        self.client(at).take_ended(|id, node, ending| {
            has_ended = true;
            sink(at, id, node, ending, now_ns);
        });
        if has_ended {
            self.list(at);
        }
    }

    fn dialed(&mut self, token: usize, result: io::Result<Greeted>) {
        let Some(entry) = self.sockets.get_mut(&token) else { return };
        let (at, link) = split(token);
        match result.and_then(|greeted| self.poll.add(greeted.stream.as_raw_fd(), token).map(|()| greeted)) {
            Ok(Greeted { stream, server }) => {
                *entry = Some(Socket { stream, is_blocked: false, has_answered: server.is_some(), asked_at: NEVER });
                if let Some(server) = server {
                    self.connections.note_opened();
                    if !self.client(at).has_room() {
                        self.members[at].revived_ns = self.now_ns();
                    }
                    let now = self.clock(self.now_ns());
                    self.client(at).greeted(now, link, server);
                }
                self.send(token, self.now_ns());
            }
            Err(error) => self.lose(token, &error.to_string()),
        }
        self.list(at);
    }

    fn send(&mut self, token: usize, now_ns: u64) {
        let now = self.clock(now_ns);
        let Some(Some(socket)) = self.sockets.get_mut(&token) else { return };
        let (at, link) = split(token);
        if !self.members[at].client.output(link).is_empty() {
            socket.asked_at = socket.asked_at.min(now);
        }
        let is_blocked = match write_all(&mut socket.stream, &mut self.members[at].client, link) {
            Ok(()) => false,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => true,
            Err(error) => return self.lose(token, &error.to_string()),
        };
        if std::mem::replace(&mut socket.is_blocked, is_blocked) != is_blocked
            && let Err(error) = self.poll.watch_writes(socket.stream.as_raw_fd(), token, is_blocked)
        {
            self.lose(token, &error.to_string());
        }
    }

    /// Reads all that is there.
    fn read(&mut self, token: usize, sink: &mut impl Sink) {
        let (at, link) = split(token);
        while let Some(Some(socket)) = self.sockets.get_mut(&token) {
            let len = match socket.stream.read(&mut self.chunk) {
                Ok(0) => return self.lose(token, "the server closed it"),
                Ok(len) => len,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return self.lose(token, &error.to_string()),
            };
            if !std::mem::replace(&mut socket.has_answered, true) {
                self.connections.note_opened();
            }
            let now_ns = self.start.elapsed().as_nanos() as u64;
            let now = Mono(self.offset_ns + now_ns);
            self.connections.disconnects += u64::from(socket.is_silent(now));
            socket.asked_at = NEVER;
            if let Err(why) =
                self.members[at].client.receive(now, link, &self.chunk[..len], |id, node, ending| sink(at, id, node, ending, now_ns))
            {
                return self.lose(token, &why);
            }
            if len < self.chunk.len() {
                return;
            }
        }
    }

    /// Returns whether the server had answered on it.
    fn close(&mut self, token: usize) -> bool {
        self.dialer.cancel(token);
        let socket = self.sockets.remove(&token).flatten();
        let was_silent = socket.as_ref().is_some_and(|socket| socket.is_silent(self.clock(self.now_ns())));
        let was_open = socket.is_some_and(|socket| socket.has_answered);
        self.connections.open -= usize::from(was_open);
        self.connections.missing += usize::from(was_open);
        self.connections.disconnects += u64::from(was_open || was_silent);
        was_open
    }

    fn lose(&mut self, token: usize, why: &str) {
        let ((at, link), now) = (split(token), self.clock(self.now_ns()));
        if self.close(token) {
            self.connections.broken = Some(why.to_owned());
        } else {
            self.connections.disconnects += 1;
        }
        self.client(at).closed(now, link, why);
    }
}

fn write_all(stream: &mut Stream, client: &mut impl Client, link: LinkId) -> io::Result<()> {
    while let output @ [_, ..] = client.output(link) {
        match stream.write(output)? {
            0 => return Err(ErrorKind::WriteZero.into()),
            bytes => client.mark_sent(link, bytes),
        }
    }
    stream.flush()
}
