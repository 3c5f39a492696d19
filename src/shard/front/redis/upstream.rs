//! One client's way to the leader of a cluster's databases, through changes of the leader.
//!
//! What the client says goes there in rounds (`wire::relay`), and is kept until its round has ended. A new leader is sent the open round
//! again. It knows from its log what the round has written so far (`front::redis::relayed`), so nothing is carried out twice. Where that
//! cannot be known, the client's connection ends, as when a Redis server is lost.
//!
//! The log does not have the requests behind the round's last write. They run again, and may be answered differently. So answers are held
//! back here until the round ends, or until the leader sends a *mark*. If the client has got answers that the log lacks, the round is cut
//! at the last mark, and its rest becomes the next round. The mark of a blocked command also has its timeout and the ids that `$` meant.
//!
//! A round may itself be what ends leaders. So it is not sent to a third one, and the connection ends then too.

use ringkv_base::limits::{REDIS_REQUEST_BYTES_MAX, ROUND_BYTES_MAX, ROUND_NOTE_MS};
use ringkv_base::time::{Mono, WallMs};
use ringkv_io::signal::{Either, either};
use ringkv_peers::stream::Stream;
use ringkv_peers::watcher::{Leader, LeaderWatcher};
use ringkv_runtime::conn::move_behind;
use ringkv_runtime::flow::budget::{Budget, Reservation};
use ringkv_wire::relay::{Introduction, Mark, Purpose, Reply, SessionState, Wait};
use ringkv_wire::resp::{Answer, RequestReader};
use std::rc::Rc;
use std::time::Duration;

/// A round is not repeated if its beginning and its last mark are older: a later note may expire meanwhile.
const REPEATED_AGE_MAX: Duration = Duration::from_millis(ROUND_NOTE_MS * 4 / 5);
/// At most this many bytes of answers are held back. More are passed on, and until the next mark the client cannot outlive its leader.
const HELD_BYTES_MAX: usize = 1 << 20;
/// How long leaders may turn a client away, and the pause between two attempts.
const CONNECT_MAX: Duration = Duration::from_secs(20);
const CONNECT_PAUSE: Duration = Duration::from_millis(20);

/// A request under which this many leaders were lost is not tried again.
pub(crate) const LOST_LEADERS_MAX: usize = 2;

/// What came from the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The round goes on.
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
    /// There is no leader; `LeaderWatcher::trouble` says why.
    NoLeader,
    /// The connection cannot be taken up again.
    Ended,
}

/// The round that is open.
#[derive(Default)]
struct Round {
    since: Mono,
    /// Bytes of its answers that the client has got, and that came from the present leader.
    delivered: usize,
    received: usize,
    /// Answers that came and are not delivered yet.
    held: Vec<u8>,
    /// Answers are delivered as they come, until the next mark.
    is_passing: bool,
    /// The last mark, if the client has got exactly the answers before it.
    mark: Option<Mark>,
    /// When the request behind that mark times out.
    waits_until: Option<Mono>,
    /// The present leader has been sent the round, and has not said that it only waits for other clients.
    is_at_work: bool,
    /// Leaders that were lost while they were at work on it.
    lost_leaders: usize,
}

impl Round {
    /// Takes answers of the present leader. Those that the client got from an earlier one are dropped.
    fn take(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        let repeated = self.delivered.saturating_sub(self.received).min(bytes.len());
        self.received += bytes.len();
        self.held.extend_from_slice(&bytes[repeated..]);
        self.is_passing |= self.held.len() > HELD_BYTES_MAX;
        if self.is_passing {
            self.deliver(out);
        }
    }

    fn deliver(&mut self, out: &mut Vec<u8>) {
        if !self.held.is_empty() {
            self.delivered += self.held.len();
            self.mark = None;
            move_behind(out, &mut self.held);
        }
    }

    /// Call `deliver` first.
    fn take_mark(&mut self, mut mark: Mark, now: Mono) {
        // A subscriber gets messages at any time, and no mark follows them.
        self.is_passing = mark.state.is_bound;
        self.is_at_work = mark.wait.is_none();
        match &mark.wait {
            Some(wait) => {
                self.lost_leaders = 0;
                self.waits_until = wait.left_ms.map(|ms| now.plus(Duration::from_millis(ms)));
            }
            // A new leader may mark the place before the request has blocked again.
            None => mark.wait = self.mark.take().filter(|last| last.unfinished == mark.unfinished).and_then(|last| last.wait),
        }
        self.mark = Some(mark).filter(|mark| !mark.state.is_bound && self.received == self.delivered);
    }

    /// The request that waits, with the time that it has left.
    fn wait(&self, now: Mono) -> Option<Wait> {
        let left_ms = self.waits_until.map(|until| until.since(now).as_nanos().div_ceil(1_000_000) as u64);
        Some(Wait { left_ms, ..self.mark.as_ref()?.wait.clone()? })
    }

    /// Whether a note of what is not delivered yet would still be there. Notes expire by the wall clock, so a mark is dated by it.
    fn is_young(&self, now: Mono, now_ms: WallMs) -> bool {
        let is_recent = |mark: &Mark| Duration::from_millis(now_ms.saturating_sub(mark.at_ms)) < REPEATED_AGE_MAX;
        now.since(self.since) < REPEATED_AGE_MAX || self.mark.as_ref().is_some_and(is_recent)
    }
}

/// See the module. Call `connect`; then `send`, and `receive` until `Event::End`, again and again.
pub struct Upstream {
    watcher: Rc<LeaderWatcher>,
    client: Introduction,
    line: Option<Stream>,
    /// The term in which the client was last served.
    term: u64,
    /// What the client has sent from the beginning of the round's first request on.
    said: Vec<u8>,
    /// The beginning of that request was too long to keep.
    has_gap: bool,
    /// Keeping more than `ROUND_BYTES_MAX` of it takes a part of this budget.
    budget: Option<Rc<Budget>>,
    reservation: Option<Reservation>,
    round: Option<Round>,
}

fn is_over(watcher: &LeaderWatcher, term: u64) -> bool {
    watcher.leader().map_or_else(|| watcher.is_down(), |leader| leader.term > term)
}

/// The future's result, unless a leader of a later term comes first, or the databases are down.
async fn in_term<T>(watcher: &LeaderWatcher, term: u64, future: impl Future<Output = Option<T>>) -> Option<T> {
    match either(future, watcher.changed.until(|| is_over(watcher, term))).await {
        Either::One(result) => result,
        Either::Other(()) => None,
    }
}

impl Upstream {
    /// The client's id is drawn here.
    pub fn new(watcher: &Rc<LeaderWatcher>, client: Introduction) -> Upstream {
        let id = u128::from(watcher.io.random_u64()) << 64 | u128::from(watcher.io.random_u64());
        let client = Introduction { id, reads_marks: true, ..client };
        Upstream {
            watcher: watcher.clone(),
            client,
            line: None,
            term: 0,
            said: Vec::new(),
            has_gap: false,
            budget: None,
            reservation: None,
            round: None,
        }
    }

    /// Lets a large request that is still arriving outlive its leader, as far as the budget lasts.
    pub(crate) fn with_budget(self, budget: &Rc<Budget>) -> Upstream {
        Upstream { budget: Some(budget.clone()), ..self }
    }

    /// The same client at the leader of another group, with the beginning of a request that it has sent here. Only while no round is
    /// open.
    pub(crate) fn moved_to(&mut self, watcher: &Rc<LeaderWatcher>) -> Vec<u8> {
        debug_assert!(!self.is_busy() && !self.has_gap);
        let moved = Upstream { budget: self.budget.take(), ..Upstream::new(watcher, Introduction { round: 0, ..self.client.clone() }) };
        std::mem::replace(self, moved).said
    }

    pub(crate) fn watcher(&self) -> &Rc<LeaderWatcher> {
        &self.watcher
    }

    /// As of the last round.
    pub(crate) fn state(&self) -> &SessionState {
        &self.client.state
    }

    /// How many bytes of an incomplete request the leader has.
    pub(crate) fn unfinished(&self) -> usize {
        if self.has_gap { usize::MAX } else { self.said.len() }
    }

    pub(crate) fn user(&self) -> ringkv_acl::UserId {
        self.client.state.user
    }

    /// Whether the session's group is to end, and the session loses nothing by moving now.
    pub(crate) fn must_leave(&self) -> bool {
        self.watcher.is_ending() && self.is_at_rest()
    }

    fn is_at_rest(&self) -> bool {
        let state = &self.client.state;
        !(self.is_busy() || state.is_bound || state.is_in_multi || state.watches) && self.unfinished() == 0
    }

    /// Whether a round is open.
    pub(crate) fn is_busy(&self) -> bool {
        self.round.is_some()
    }

    /// Whether the leader has said that the request waits, and sends answers all the same, as for an export.
    pub(crate) fn is_streaming(&self) -> bool {
        !self.client.state.is_bound && self.round.as_ref().is_some_and(|round| round.is_passing && !round.is_at_work)
    }

    /// The client's state and its requests that have not run, if the leader has given it back.
    pub(crate) fn given_back(&self) -> Option<(&SessionState, &[u8])> {
        (self.client.state.goes_home && !self.has_gap).then_some((&self.client.state, &self.said))
    }

    /// Whether the connection is open, and leads to the present leader.
    pub(crate) fn is_current(&self) -> bool {
        let is_open = self.line.as_ref().is_some_and(|line| !self.watcher.io.has_ended(&line.socket));
        is_open && self.watcher.leader().is_some_and(|leader| leader.term == self.term)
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
        self.rewrite_waiting_request();
        let watcher = self.watcher.clone();
        let (io, until) = (&watcher.io, watcher.io.now().plus(CONNECT_MAX));
        while let Some(leader) = watcher.find().await.filter(|_| io.now() < until && watcher.nodes.why_refused().is_none()) {
            let introduced = io.within(CONNECT_MAX, in_term(&watcher, leader.term, self.introduce(leader))).await;
            if let Some(welcomed) = introduced.flatten() {
                self.line = Some(welcomed?);
                return Ok(());
            }
            either(watcher.changed.wait(), io.sleep(CONNECT_PAUSE)).await;
        }
        Err(Stranded::NoLeader)
    }

    /// Replaces the request behind the last mark by the mark's words, if it has any. So a leader of any version gets the ids for `$`.
    fn rewrite_waiting_request(&mut self) -> Option<()> {
        let mark = self.round.as_mut()?.mark.as_mut()?;
        let words = std::mem::take(&mut mark.wait.as_mut().filter(|wait| !wait.words.is_empty())?.words);
        let from = self.said.len().checked_sub(usize::try_from(mark.unfinished).ok()?)?;
        let mut reader = RequestReader::new(REDIS_REQUEST_BYTES_MAX);
        reader.feed(&self.said[from..]);
        reader.next_request().ok()??;
        self.said.truncate(from);
        let mut request = Answer { out: &mut self.said, is_resp3: false };
        request.array(words.len());
        words.iter().for_each(|word| request.bulk(word));
        self.said.extend_from_slice(reader.rest());
        mark.unfinished = (self.said.len() - from) as u64;
        Some(())
    }

    /// None: that node does not lead.
    async fn introduce(&mut self, leader: Leader) -> Option<Result<Stream, Stranded>> {
        let io = self.watcher.io.clone();
        loop {
            let wait = self.round.as_ref().and_then(|round| round.wait(io.now()));
            let purpose = Purpose::Client(Introduction { is_repeated: self.is_busy(), wait, ..self.client.clone() });
            let mut line = self.watcher.nodes.open(leader.node, &purpose).await.ok()?;
            let Ok(Reply::Welcome { term, kept }) = Reply::read(line.receive().await?) else { return Some(Err(Stranded::Ended)) };
            // The same leader may still be at work on the round, or has ended the connection on purpose.
            if term <= self.term || self.round.as_ref().is_some_and(|round| !round.is_young(io.now(), io.wall_ms())) {
                return Some(Err(Stranded::Ended));
            }
            if self.round.as_ref().is_none_or(|round| round.delivered as u64 <= kept) {
                self.term = term;
                return Some(Ok(line));
            }
            // Answers beyond those that were kept could be different the second time.
            if self.cut_at_mark().is_none() {
                return Some(Err(Stranded::Ended));
            }
        }
    }

    /// Makes the requests behind the last mark the next round. Only if the log has no write of theirs. None: there is no mark.
    fn cut_at_mark(&mut self) -> Option<()> {
        let round = self.round.as_mut()?;
        let mark = round.mark.as_mut()?;
        self.said.drain(..self.said.len().checked_sub(usize::try_from(mark.unfinished).ok()?)?);
        self.client.state = mark.state.clone();
        self.client.round += 1;
        if let Some(wait) = &mut mark.wait {
            wait.request = 0;
        }
        round.since = self.watcher.io.now();
        round.delivered = 0;
        Some(())
    }

    /// Sends a new leader what the last one has not answered.
    pub async fn repeat(&mut self) {
        if self.is_busy() || !self.said.is_empty() {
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
        let round = self.round.get_or_insert_with(|| Round { since: self.watcher.io.now(), ..Round::default() });
        round.received = 0;
        round.held.clear();
        round.is_passing = self.client.state.is_bound;
        round.is_at_work = self.line.is_some();
        let Some(line) = &self.line else { return };
        if in_term(&self.watcher, self.term, line.send(|out| out.extend_from_slice(&self.said[from..]))).await.is_none() {
            self.line = None;
        }
    }

    /// Keeps the last `unfinished` bytes of what the client has said.
    fn end_round(&mut self, unfinished: usize, state: SessionState) {
        self.reservation = None;
        self.has_gap = unfinished > self.said.len();
        if unfinished > ROUND_BYTES_MAX && !self.has_gap && !state.goes_home {
            self.reservation = self.budget.as_ref().and_then(|budget| budget.try_take(unfinished));
            self.has_gap = self.reservation.is_none();
        }
        self.said.drain(..self.said.len() - if self.has_gap { 0 } else { unfinished });
        if self.reservation.is_none() {
            self.said.shrink_to(ROUND_BYTES_MAX / 16);
        }
        self.round = None;
        self.client.state = state;
        self.client.round += 1;
    }

    /// The next event. Any event may append answers to `out`. Nothing is lost if this is dropped early.
    pub async fn receive(&mut self, out: &mut Vec<u8>) -> Event {
        let (watcher, is_at_rest) = (&self.watcher, self.is_at_rest());
        let Some(line) = &mut self.line else { return Event::Lost };
        let must_leave = || is_at_rest && watcher.is_ending();
        let reply = match either(line.receive(), watcher.changed.until(|| is_over(watcher, self.term) || must_leave())).await {
            Either::One(Some(frame)) => Reply::read(frame),
            Either::Other(()) if must_leave() => return Event::Answers,
            _ => return Event::Lost,
        };
        if let Some(round) = &mut self.round
            && !matches!(reply, Ok(Reply::Answers(_)))
        {
            round.deliver(out);
        }
        match reply {
            Ok(Reply::Answers(bytes)) => {
                match &mut self.round {
                    Some(round) => round.take(bytes, out),
                    None => out.extend_from_slice(bytes),
                }
                Event::Answers
            }
            Ok(Reply::Mark(mark)) => {
                if let Some(round) = &mut self.round {
                    round.take_mark(mark, self.watcher.io.now());
                }
                Event::Answers
            }
            Ok(Reply::End { unfinished, state }) => {
                self.end_round(usize::try_from(unfinished).unwrap_or(usize::MAX), state);
                Event::End
            }
            Ok(Reply::Waits) => {
                if let Some(round) = &mut self.round {
                    round.is_at_work = false;
                    // An older leader sends no mark, and the client may be a subscriber by now.
                    round.is_passing = true;
                }
                Event::Waits
            }
            Ok(Reply::ShutDown) => Event::ShutDown,
            Ok(Reply::Bye | Reply::Welcome { .. }) | Err(_) => Event::Bye,
        }
    }
}
