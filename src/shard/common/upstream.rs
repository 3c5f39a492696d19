//! One client's way to the leader of a cluster's databases, through changes of the leader.
//!
//! What the client says goes there in rounds (`wire::relay`), and is kept until its round has ended. A new leader is sent the open round
//! again. It knows from its log what the round has done so far (`front::redis::relayed`), so nothing is carried out twice. Where that
//! cannot be known, the client's connection ends, as when a Redis server is lost.
//!
//! A round may itself be what ends leaders. So it is not sent to a third one, and the connection ends then too.

use super::gateway::{Gateway, Leader};
use super::line::Line;
use ringkv_base::limits::{ROUND_BYTES_MAX, ROUND_NOTE_MS};
use ringkv_base::time::Mono;
use ringkv_io::signal::{Either, either};
use ringkv_wire::relay::{Introduction, Purpose, Reply, SessionState};
use std::rc::Rc;
use std::time::Duration;

/// An older round is not repeated: its note may expire meanwhile.
const REPEATED_AGE_MAX: Duration = Duration::from_millis(ROUND_NOTE_MS * 4 / 5);
/// How long leaders may turn a client away, and the pause between two attempts.
const CONNECT_MAX: Duration = Duration::from_secs(20);
const CONNECT_PAUSE: Duration = Duration::from_millis(20);

/// A request under which this many leaders were lost is not tried again.
pub(crate) const LOST_LEADERS_MAX: usize = 2;

/// What came from the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Answers,
    /// The client waits for others.
    Waits,
    /// The round is over.
    End,
    ShutDown,
    /// The leader has ended the connection.
    Bye,
    /// The leader is gone: `connect` again, then `repeat`.
    Lost,
}

/// Why a client cannot go on. If a round is open, nobody knows what became of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stranded {
    /// There is no leader; `Gateway::trouble` says why.
    NoLeader,
    /// The connection cannot be taken up again.
    Ended,
}

/// The round that is open.
struct Round {
    since: Mono,
    /// Bytes of its answers that the client has got, and that came from the present leader.
    delivered: usize,
    received: usize,
    /// The present leader has been sent the round, and has not said that it only waits for other clients.
    is_at_work: bool,
    /// Leaders that were lost while they were at work on it.
    lost_leaders: usize,
}

/// See the module. Call `connect`; then `send`, and `receive` until `Event::End`, again and again.
pub struct Upstream {
    gateway: Rc<Gateway>,
    client: Introduction,
    line: Option<Line>,
    /// The term in which the client was last served.
    term: u64,
    /// What the client has sent from the beginning of the round's first request on.
    said: Vec<u8>,
    /// The beginning of that request was too long to keep.
    has_gap: bool,
    round: Option<Round>,
}

/// The future's result, unless a leader of a later term comes first, or the databases are down.
async fn in_term<T>(gateway: &Gateway, term: u64, future: impl Future<Output = Option<T>>) -> Option<T> {
    let is_over = || gateway.leader().map_or_else(|| gateway.is_down(), |leader| leader.term > term);
    match either(future, gateway.changed.until(is_over)).await {
        Either::One(result) => result,
        Either::Other(()) => None,
    }
}

impl Upstream {
    /// The client's id is drawn here.
    pub fn new(gateway: &Rc<Gateway>, client: Introduction) -> Upstream {
        let id = u128::from(gateway.io.random_u64()) << 64 | u128::from(gateway.io.random_u64());
        let client = Introduction { id, ..client };
        Upstream { gateway: gateway.clone(), client, line: None, term: 0, said: Vec::new(), has_gap: false, round: None }
    }

    pub(crate) fn user(&self) -> ringkv_acl::UserId {
        self.client.state.user
    }

    /// Whether a round is open.
    pub(crate) fn is_busy(&self) -> bool {
        self.round.is_some()
    }

    /// The client's state and its requests that have not run, if the leader has given it back.
    pub(crate) fn given_back(&self) -> Option<(&SessionState, &[u8])> {
        (self.client.state.goes_home && !self.has_gap).then_some((&self.client.state, &self.said))
    }

    /// Whether the connection is open, and leads to the present leader.
    pub(crate) fn is_current(&self) -> bool {
        let is_open = self.line.as_ref().is_some_and(|line| !self.gateway.io.has_ended(&line.socket));
        is_open && self.gateway.leader().is_some_and(|leader| leader.term == self.term)
    }

    /// Connects to the leader.
    pub async fn connect(&mut self) -> Result<(), Stranded> {
        self.line = None;
        if let Some(round) = &mut self.round {
            round.lost_leaders += usize::from(std::mem::take(&mut round.is_at_work));
        }
        let is_suspect = self.round.as_ref().is_some_and(|round| round.lost_leaders >= LOST_LEADERS_MAX);
        if self.client.state.is_bound || self.has_gap || is_suspect {
            return Err(Stranded::Ended);
        }
        let gateway = self.gateway.clone();
        let (io, until) = (&gateway.io, gateway.io.now().plus(CONNECT_MAX));
        while let Some(leader) = gateway.find().await.filter(|_| io.now() < until && gateway.nodes.why_refused().is_none()) {
            let introduced = io.within(CONNECT_MAX, in_term(&gateway, leader.term, self.introduce(leader))).await;
            if let Some(welcomed) = introduced.flatten() {
                self.line = Some(welcomed?);
                return Ok(());
            }
            either(gateway.changed.wait(), io.sleep(CONNECT_PAUSE)).await;
        }
        Err(Stranded::NoLeader)
    }

    /// None: that node does not lead.
    async fn introduce(&mut self, leader: Leader) -> Option<Result<Line, Stranded>> {
        let purpose = Purpose::Client(Introduction { is_repeated: self.is_busy(), ..self.client.clone() });
        let mut line = Line::open(&*self.gateway.nodes, leader.node, &purpose).await.ok()?;
        let Ok(Reply::Welcome { term, kept }) = Reply::read(line.receive().await?) else { return Some(Err(Stranded::Ended)) };
        // Answers beyond those that were kept could be different the second time.
        let fits = |round: &Round| round.delivered as u64 <= kept && self.gateway.io.now().since(round.since) < REPEATED_AGE_MAX;
        // The same leader may still be at work on the round, or has ended the connection on purpose.
        if term <= self.term || !self.round.as_ref().is_none_or(fits) {
            return Some(Err(Stranded::Ended));
        }
        self.term = term;
        Some(Ok(line))
    }

    /// Sends a new leader what the last one has not answered.
    pub async fn repeat(&mut self) {
        if !self.said.is_empty() {
            self.open_round(0).await;
        }
    }

    /// Begins a round. Only while none is open.
    pub async fn send(&mut self, bytes: &[u8]) {
        assert!(!self.is_busy(), "one round at a time");
        let from = self.said.len();
        self.said.extend_from_slice(bytes);
        self.open_round(from).await;
    }

    async fn open_round(&mut self, from: usize) {
        let new = Round { since: self.gateway.io.now(), delivered: 0, received: 0, is_at_work: false, lost_leaders: 0 };
        let round = self.round.get_or_insert(new);
        round.received = 0;
        round.is_at_work = self.line.is_some();
        let Some(line) = &self.line else { return };
        if in_term(&self.gateway, self.term, line.send(|out| out.extend_from_slice(&self.said[from..]))).await.is_none() {
            self.line = None;
        }
    }

    /// The next event. Answers are appended to `out`. Nothing is lost if this is dropped early.
    pub async fn receive(&mut self, out: &mut Vec<u8>) -> Event {
        let Some(line) = &mut self.line else { return Event::Lost };
        match in_term(&self.gateway, self.term, line.receive()).await.map(Reply::read) {
            None => Event::Lost,
            Some(Ok(Reply::Answers(mut bytes))) => {
                if let Some(round) = &mut self.round {
                    let repeated = (round.delivered - round.received).min(bytes.len());
                    round.received += bytes.len();
                    round.delivered = round.delivered.max(round.received);
                    bytes = &bytes[repeated..];
                }
                out.extend_from_slice(bytes);
                Event::Answers
            }
            Some(Ok(Reply::End { unfinished, state })) => {
                let kept = if state.goes_home { self.said.len() } else { self.said.len().min(ROUND_BYTES_MAX) };
                self.has_gap = unfinished > kept as u64;
                self.said.drain(..self.said.len() - if self.has_gap { 0 } else { unfinished as usize });
                self.said.shrink_to(ROUND_BYTES_MAX / 16);
                (self.round, self.client.state) = (None, state);
                self.client.round += 1;
                Event::End
            }
            Some(Ok(Reply::Waits)) => {
                if let Some(round) = &mut self.round {
                    round.is_at_work = false;
                }
                Event::Waits
            }
            Some(Ok(Reply::ShutDown)) => Event::ShutDown,
            Some(Ok(Reply::Bye | Reply::Welcome { .. }) | Err(_)) => Event::Bye,
        }
    }
}
