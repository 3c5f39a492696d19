//! Runs a router on the caller's thread.
//!
//! A single request costs two system calls: a write, and a read that sleeps in the socket. Only a late answer or a pipeline needs the
//! poller. Name lookups, connects and TLS handshakes run on short-lived threads, so they stall no request.

use super::socket::{self, Socket};
use crate::answer::ClientError;
use crate::options::{Options, Routing};
use crate::request::{ClientConfig, Outcome, READ_BYTES, gone};
use crate::router::{Action, LinkId, PipelineRun, Router};
use mio::{Events, Poll, Token, Waker};
use ringkv_base::map::Map;
use ringkv_base::time::Mono;
use ringkv_wire::command::Command;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant, SystemTime};

/// Sockets that were not polled for this long are read before a request. A write on a closed connection would be `Unknown`.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(10);
const DIALED: Token = Token(0);
/// Reads of one socket in a turn, so that a long answer does not keep the others waiting.
const READS_MAX: usize = 4;
const EVENTS_MAX: usize = 1024;

type Dialed = (LinkId, io::Result<Socket>);

/// A seed for a router. The keys of `RandomState` survive a fork, so the process id and the time go in too.
pub(crate) fn random_seed() -> u128 {
    let half = || u128::from(RandomState::new().hash_one((std::process::id(), SystemTime::now())));
    half() << 64 | half()
}

pub(super) struct Driver {
    pub router: Router,
    pub config: Arc<ClientConfig>,
    start: Instant,
    poll: Poll,
    events: Events,
    polled_at: Mono,
    waker: Arc<Waker>,
    /// `None` while it is being connected.
    sockets: Map<LinkId, Option<Socket>>,
    /// Sockets that may have more bytes. The poller reports only changes.
    readable: Vec<LinkId>,
    dialed: (Sender<Dialed>, Receiver<Dialed>),
    buffer: Vec<u8>,
}

impl Driver {
    pub(super) fn connect(config: ClientConfig, routing: Routing) -> Result<Driver, ClientError> {
        let poll = Poll::new().map_err(gone)?;
        let mut driver = Driver {
            router: Router::new(config.clone(), routing, random_seed(), Mono(0)),
            config: Arc::new(config),
            start: Instant::now(),
            waker: Arc::new(Waker::new(poll.registry(), DIALED).map_err(gone)?),
            poll,
            events: Events::with_capacity(EVENTS_MAX),
            polled_at: Mono(0),
            sockets: Map::default(),
            readable: Vec::new(),
            dialed: channel(),
            buffer: vec![0; READ_BYTES],
        };
        loop {
            driver.act(false);
            match driver.router.status() {
                Some(status) => return status.map(|()| driver),
                None => driver.turn(true),
            }
        }
    }

    pub(super) fn now(&self) -> Mono {
        Mono(0).plus(self.start.elapsed())
    }

    /// Takes in what has happened since the last call, and returns the time.
    fn catch_up(&mut self) -> Mono {
        let now = self.now();
        if now.since(self.polled_at) < POLL_EVERY {
            return now;
        }
        self.turn(false);
        self.polled_at
    }

    pub(super) fn call(&mut self, options: &Options, command: Command<'_>) -> Outcome {
        let now = self.catch_up();
        self.router.submit(now, 0, options, command);
        loop {
            let sent = self.act(true);
            if let Some((_, outcome)) = self.router.poll_finished() {
                return outcome;
            }
            if !sent.is_some_and(|link| self.await_answer(link)) {
                self.turn(true);
            }
        }
    }

    pub(super) fn run(&mut self, options: Options, commands: Vec<Command<'_>>) -> Vec<Outcome> {
        let now = self.catch_up();
        let mut run = PipelineRun::new(&mut self.router, now, 0, options, commands);
        while !run.is_done() {
            let now = self.now();
            run.feed(&mut self.router, now);
            self.act(false);
            let mut is_idle = run.is_waiting();
            while let Some((tag, outcome)) = self.router.poll_finished() {
                run.take(tag, outcome);
                is_idle = false;
            }
            if is_idle {
                self.turn(true);
            }
        }
        run.into_results()
    }

    /// Carries out the router's actions. Returns a link if only its answer matters.
    fn act(&mut self, is_single: bool) -> Option<LinkId> {
        let mut awaited = None;
        while let Some(action) = self.router.poll_action() {
            match action {
                Action::Dial(link, address) => self.dial(link, address),
                Action::Close(link) => drop(self.sockets.remove(&link)),
                Action::Send(link) => {
                    let is_awaited = is_single && self.router.is_only_awaited(link);
                    if self.send(link, is_single) && is_awaited {
                        awaited = Some(link);
                    }
                }
            }
        }
        awaited
    }

    fn dial(&mut self, link: LinkId, address: String) {
        let (config, results, waker) = (self.config.clone(), self.dialed.0.clone(), self.waker.clone());
        let connect = move || {
            // The client may be gone by now.
            _ = results.send((link, socket::connect(link, &address, &config)));
            _ = waker.wake();
        };
        self.sockets.insert(link, None);
        if let Err(error) = std::thread::Builder::new().name("ringkv-dial".into()).spawn(connect) {
            self.lose(link, &error);
        }
    }

    fn lose(&mut self, link: LinkId, error: &io::Error) {
        self.sockets.remove(&link);
        self.router.closed(self.now(), link, &error.to_string());
    }

    /// Returns whether all output has left.
    fn send(&mut self, link: LinkId, may_block: bool) -> bool {
        let Some(Some(socket)) = self.sockets.get_mut(&link) else { return false };
        let sent = socket.send(&mut self.router, link, may_block);
        sent.and_then(|is_all| socket.set_stuck(self.poll.registry(), link, !is_all).map(|()| is_all)).unwrap_or_else(|error| {
            self.lose(link, &error);
            false
        })
    }

    /// Reads once. Returns whether the router has learned something.
    fn read(&mut self, link: LinkId, may_block: bool) -> bool {
        let Some(Some(socket)) = self.sockets.get_mut(&link) else { return false };
        match socket.read(&mut self.buffer, may_block) {
            Ok(None) => return false,
            Ok(Some(bytes)) => {
                self.router.receive(self.now(), link, &self.buffer[..bytes]);
                // With TLS, a full read gives fewer bytes than the buffer holds.
                if may_block && bytes >= self.buffer.len() / 2 {
                    self.readable.push(link);
                }
            }
            Err(error) => self.lose(link, &error),
        }
        true
    }

    fn await_answer(&mut self, link: LinkId) -> bool {
        self.readable.is_empty() && self.read(link, true)
    }

    /// Polls all sockets, then runs the timers.
    fn turn(&mut self, may_wait: bool) {
        let timeout = self.router.next_timeout().map(|at| at.since(self.now()));
        if self.poll.poll(&mut self.events, if may_wait && self.readable.is_empty() { timeout } else { Some(Duration::ZERO) }).is_err() {
            // A signal has ended the wait, perhaps after the process was stopped. The sockets are still unread.
            return self.polled_at = self.now();
        }
        self.polled_at = self.now();
        let mut links: Vec<_> = self.readable.drain(..).map(|link| (link, false)).collect();
        links.extend(self.events.iter().map(|event| (LinkId(event.token().0), event.is_readable() && !event.is_read_closed())));
        links.sort_unstable();
        links.dedup_by_key(|(link, _)| *link);
        while let Ok((link, socket)) = self.dialed.1.try_recv() {
            let Some(entry) = self.sockets.get_mut(&link) else { continue };
            match socket.and_then(|socket| socket.register(self.poll.registry(), link)) {
                Ok(socket) => *entry = Some(socket),
                Err(error) => self.lose(link, &error),
            }
            self.send(link, false);
        }
        links.into_iter().for_each(|(link, has_bytes)| self.serve(link, has_bytes));
        self.router.handle_timeout(self.polled_at);
    }

    /// `has_bytes`: a read returns at once, so the socket can stay in its mode.
    fn serve(&mut self, link: LinkId, has_bytes: bool) {
        let Some(Some(socket)) = self.sockets.get(&link) else { return };
        let is_stuck = socket.is_stuck;
        if has_bytes && socket.is_blocking {
            self.read(link, true);
        } else if (0..READS_MAX).all(|_| self.read(link, false)) {
            self.readable.push(link);
        }
        if is_stuck {
            self.send(link, false);
        }
    }
}
