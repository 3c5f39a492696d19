//! Lines between leaders, and recovery when a line or a leader is lost.
//!
//! A *line* joins a coordinator's leader to a host's leader, and keeps the order of messages. [`LockEpochs`] is the coordinator's end;
//! [`Guests`] has the host's ends. On a lone node, "decided" means on disk, and a term is one start.
//!
//! - **A host answers** only when all that it shows is decided, it has its lease, and its log names the coordinator as a *guest*. Locks
//!   are in memory, so that entry tells the next leader who may rely on them.
//! - **A new line settles the old one.** The coordinator restarts its unlogged commands of the old line, and logs a [`Fence`]. When that
//!   is decided, it sends its whole outbox. The host stores the rows, and then frees the coordinator's locks. Hosts refuse older lines;
//!   coordinators refuse older terms.
//! - **A new leader serves** only after all its guests have settled. It opens its own lines and stores rows without waiting for that.
//!
//! A new leader builds both types from its log, once all that it has inherited is decided.

use crate::PartitionId;
use crate::locks::Locks;
use crate::outbox::{Inbox, Outbox};
use crate::plant::{Plant, Planted};
use std::collections::BTreeMap;

/// Names a line among those from one coordinator to one host. A later line is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineId {
    /// The coordinator's term.
    pub term: u64,
    pub number: u64,
}

/// The last line that a coordinator has opened to a host. It stays in the coordinator's log, also after the line is closed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fence {
    pub line: LineId,
    pub host_term: u64,
}

/// What a coordinator must send next.
#[derive(Debug, PartialEq, Eq)]
pub enum Due<'a, R> {
    /// The first message of a line, for [`Guests::open`].
    Open(Fence),
    /// A row and its number.
    Row(u64, &'a R),
    /// All rows of older lines were sent; for [`Guests::settle`].
    Settle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Closed,
    Wanted,
    /// The fence is logged at this position.
    Fencing(u64),
    Settling,
    Open,
}

/// A coordinator's end of its lines to one host. Each line is an epoch: its locks end with it.
///
/// When `wants` says so, call `open` and log the fence. Send whatever `next_due` gives. Commands ask for locks while `current` names a
/// line, and check `keeps_locks_of` before they commit. The line ends with `broke`, `close` or the next `open`.
#[derive(Debug)]
pub struct LockEpochs<R> {
    /// The caller pushes, acknowledges and pops rows here, but takes due ones from [`LockEpochs::next_due`].
    pub outbox: Outbox<R>,
    term: u64,
    fence: Fence,
    phase: Phase,
    pub(crate) planted: Plant,
}

impl<R> LockEpochs<R> {
    /// The end of a new leader in `term`, with the fence and rows of its log. If there was a line before, a new one is wanted at once:
    /// the host may hold locks of the last leader.
    pub fn new(term: u64, fence: Option<Fence>, outbox: Outbox<R>) -> LockEpochs<R> {
        assert!(fence.is_none_or(|fence| fence.line.term <= term), "the term fell");
        let phase = if fence.is_some() || !outbox.is_empty() { Phase::Wanted } else { Phase::Closed };
        LockEpochs { outbox, term, fence: fence.unwrap_or_default(), phase, planted: Plant::default() }
    }

    /// Asks for a line, because a command needs one or the host has called. See [`Guests::missing`].
    pub fn want(&mut self) {
        if self.phase == Phase::Closed {
            self.phase = Phase::Wanted;
        }
    }

    /// Whether a line should be opened to the host's leader of this term.
    pub fn wants(&self, host_term: u64) -> bool {
        match self.phase {
            Phase::Closed => false,
            Phase::Wanted => host_term >= self.fence.host_term || self.planted.has(Planted::NoFence),
            _ => host_term > self.fence.host_term,
        }
    }

    /// Begins a new line. The caller logs the fence at `position`.
    ///
    /// # Panics
    /// Unless [`LockEpochs::wants`] is true.
    pub fn open(&mut self, host_term: u64, position: u64) -> Fence {
        assert!(self.wants(host_term), "no line to term {host_term} is wanted");
        self.fence = Fence { line: LineId { term: self.term, number: self.fence.line.number + 1 }, host_term };
        self.phase = Phase::Fencing(position);
        self.outbox.rewind();
        self.fence
    }

    /// The next message to send, given how far the log is decided.
    pub fn next_due(&mut self, decided: u64) -> Option<Due<'_, R>> {
        match self.phase {
            Phase::Fencing(position) if position <= decided || self.planted.has(Planted::SettlesEarly) => {
                self.phase = Phase::Settling;
                Some(Due::Open(self.fence))
            }
            Phase::Closed | Phase::Wanted | Phase::Fencing(_) => None,
            Phase::Settling | Phase::Open => {
                let decided = if self.planted.has(Planted::DeliversUndecided) { u64::MAX } else { decided };
                if let Some((number, row)) = self.outbox.next_due(decided) {
                    return Some(Due::Row(number, row));
                }
                (std::mem::replace(&mut self.phase, Phase::Open) == Phase::Settling).then_some(Due::Settle)
            }
        }
    }

    /// The line over which commands may ask for locks and release them.
    pub fn current(&self) -> Option<LineId> {
        (self.phase == Phase::Open).then_some(self.fence.line)
    }

    /// Whether locks that were granted over `line` still hold. If not, the command begins anew. Nothing may come between this check and
    /// the logging of the commit.
    pub fn keeps_locks_of(&self, line: LineId) -> bool {
        (line == self.fence.line && self.phase != Phase::Closed) || self.planted.has(Planted::KeepsRunning)
    }

    /// Notes that a line was lost or refused. A new one is wanted even without work, because the host may hold locks.
    pub fn broke(&mut self, line: LineId) {
        if line == self.fence.line && self.phase != Phase::Closed {
            self.phase = Phase::Wanted;
        }
    }

    /// Closes an open line if the outbox is empty. Call it only while no command uses the line. If it returns true, the caller sends a
    /// last message, for [`Guests::close`].
    pub fn close(&mut self) -> bool {
        let is_idle = self.phase == Phase::Open && self.outbox.is_empty();
        if is_idle {
            self.phase = Phase::Closed;
        }
        is_idle
    }
}

/// What a host's log has about one coordinator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GuestRecord {
    /// The highest row number that was stored. It stays after a close: the coordinator's next leader may send old rows again.
    pub mark: u64,
    /// Whether the coordinator may rely on locks of this host.
    pub is_guest: bool,
}

/// How far a leader's log is decided, and whether it has its lease.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    pub decided: u64,
    pub has_lease: bool,
}

#[derive(Debug)]
struct Guest {
    inbox: Inbox,
    /// The newest line that was opened in this term.
    line: Option<LineId>,
    is_connected: bool,
    /// The position at which the log names the coordinator as a guest.
    named_at: Option<u64>,
    /// Whether it may still rely on locks of an earlier leader.
    is_unsettled: bool,
}

impl Guest {
    fn new(GuestRecord { mark, is_guest }: GuestRecord) -> Guest {
        Guest { inbox: Inbox::new(mark), line: None, is_connected: false, named_at: is_guest.then_some(0), is_unsettled: is_guest }
    }
}

/// A host's ends of the lines from all coordinators.
///
/// A line begins with `open`. Every later message must pass `accepts`; the methods for messages panic for an unknown coordinator. Rows
/// pass `is_new`, `stored` and `acknowledgement`. After `settle` come requests, which are locked when `is_serving` and answered when
/// `may_answer`. A waiting request must not hold up the messages behind it. The line ends with `broke`, `close` or the next `open`.
#[derive(Debug)]
pub struct Guests {
    term: u64,
    guests: BTreeMap<PartitionId, Guest>,
    unsettled: usize,
    pub(crate) planted: Plant,
}

impl Guests {
    /// The ends of a new leader in `term`, with the records of its log.
    pub fn new(term: u64, records: impl IntoIterator<Item = (PartitionId, GuestRecord)>) -> Guests {
        let guests: BTreeMap<_, _> = records.into_iter().map(|(coordinator, record)| (coordinator, Guest::new(record))).collect();
        let unsettled = guests.values().filter(|guest| guest.is_unsettled).count();
        Guests { term, guests, unsettled, planted: Plant::default() }
    }

    /// Whether the partition may run commands, grant locks, expire and evict.
    #[inline]
    pub fn is_serving(&self) -> bool {
        self.unsettled == 0 || self.planted.has(Planted::ServesUnsettled)
    }

    /// Guests without a line. The host must call them until they open one. A coordinator that has closed its line does not come back
    /// by itself, and its last messages or the removal of its entry may have been lost.
    pub fn missing(&self) -> impl Iterator<Item = PartitionId> {
        self.guests.iter().filter(|(_, guest)| guest.named_at.is_some() && !guest.is_connected).map(|(coordinator, _)| *coordinator)
    }

    /// Takes a line, unless it is older than a known one or meant for another term. If it returns true, the caller drops the
    /// coordinator's unanswered requests. Their locks stay.
    pub fn open(&mut self, coordinator: PartitionId, fence: Fence) -> bool {
        let guest = self.guests.entry(coordinator).or_insert_with(|| Guest::new(GuestRecord::default()));
        let is_taken = fence.host_term == self.term && (Some(fence.line) > guest.line || self.planted.has(Planted::OldLineTaken));
        if is_taken {
            guest.line = Some(fence.line);
            guest.is_connected = true;
        }
        is_taken
    }

    /// The line over which answers and acknowledgements go.
    pub fn current(&self, coordinator: PartitionId) -> Option<LineId> {
        self.guests.get(&coordinator).filter(|guest| guest.is_connected)?.line
    }

    /// Whether a message of this line counts. Others are dropped.
    pub fn accepts(&self, coordinator: PartitionId, line: LineId) -> bool {
        self.current(coordinator) == Some(line)
    }

    /// See [`Inbox::is_new`].
    pub fn is_new(&self, coordinator: PartitionId, number: u64) -> bool {
        self.guests[&coordinator].inbox.is_new(number) || self.planted.has(Planted::NoMark)
    }

    /// See [`Inbox::stored`].
    pub fn stored(&mut self, coordinator: PartitionId, number: u64, position: u64) {
        let position = if self.planted.has(Planted::AcknowledgesEarly) { 0 } else { position };
        self.guest(coordinator).inbox.stored(number, position);
    }

    /// See [`Inbox::acknowledgement`].
    pub fn acknowledgement(&mut self, coordinator: PartitionId, decided: u64) -> Option<u64> {
        self.guests.get_mut(&coordinator)?.inbox.acknowledgement(decided)
    }

    /// Frees the locks of the coordinator's older lines in the partition's `tables`. All earlier rows of the line must be stored. If it
    /// returns true, the caller logs at `position` that the coordinator is a guest.
    pub fn settle<'a>(&mut self, coordinator: PartitionId, position: u64, tables: impl IntoIterator<Item = &'a mut Locks>) -> bool {
        for locks in tables {
            locks.release_coordinator(coordinator);
        }
        let guest = self.guest(coordinator);
        let is_new = guest.named_at.is_none();
        guest.named_at.get_or_insert(position);
        if std::mem::take(&mut guest.is_unsettled) {
            self.unsettled -= 1;
        }
        is_new
    }

    /// Whether a granted request may be answered. `shown` is at or after the last change of its keys, deletions included.
    ///
    /// That holds also for keys that the command only overwrites. Otherwise a new leader could get rows for one key from two
    /// coordinators, and would not know their order.
    pub fn may_answer(&self, coordinator: PartitionId, shown: u64, progress: Progress) -> bool {
        let is_named = self.guests[&coordinator].named_at.is_some_and(|position| position <= progress.decided);
        progress.has_lease
            && (shown <= progress.decided || self.planted.has(Planted::ShowsUndecided))
            && (is_named || self.planted.has(Planted::GuestNotLogged))
    }

    /// Notes that a line was lost. Its locks stay until the next line settles: their commands may have committed.
    pub fn broke(&mut self, coordinator: PartitionId, line: LineId) {
        if self.accepts(coordinator, line) {
            self.guest(coordinator).is_connected = false;
        }
    }

    /// Ends an idle line in order. The caller logs that the coordinator is no longer a guest.
    pub fn close(&mut self, coordinator: PartitionId) {
        let guest = self.guest(coordinator);
        debug_assert!(!guest.is_unsettled, "a line closes before it has settled");
        guest.is_connected = false;
        guest.named_at = None;
    }

    fn guest(&mut self, coordinator: PartitionId) -> &mut Guest {
        self.guests.get_mut(&coordinator).expect("the coordinator has opened a line")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_line_sends_its_outbox_before_it_settles() {
        let mut line = LockEpochs::new(2, Some(Fence { line: LineId { term: 1, number: 1 }, host_term: 5 }), Outbox::default());
        line.outbox.push(40, 0, 1, 'a');
        assert!(!line.wants(4));
        let fence = line.open(5, 9);
        assert_eq!(line.next_due(8), None);
        assert_eq!(line.next_due(9), Some(Due::Open(fence)));
        assert_eq!(line.next_due(9), Some(Due::Row(40, &'a')));
        assert_eq!(line.current(), None);
        assert_eq!(line.next_due(9), Some(Due::Settle));
        assert_eq!(line.current(), Some(fence.line));
        assert!(!line.close());
    }

    #[test]
    fn a_host_needs_a_line_for_its_own_term_and_its_lease() {
        let mut guests = Guests::new(5, [(1, GuestRecord { mark: 40, is_guest: true })]);
        let line = LineId { term: 1, number: 1 };
        assert_eq!([4, 6, 5, 5].map(|host_term| guests.open(1, Fence { line, host_term })), [false, false, true, false]);
        assert!(!guests.is_serving());
        assert!(!guests.settle(1, 3, []), "the log names the guest already");
        assert!(guests.is_serving());
        assert_eq!([false, true].map(|has_lease| guests.may_answer(1, 2, Progress { decided: 2, has_lease })), [false, true]);
    }
}
