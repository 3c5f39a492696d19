//! The role of a cluster, its history, and the orders that change them (F6 and F10).
//!
//! The first host logs each new state, and sends it to all others. Once all have it, the first host *settles* it with their highest clock.
//! Each order can be repeated.

use crate::anchor::Anchor;
use crate::id::{Id, Stamp};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::time::{HLC_COUNTER_BITS, WallMs};
use std::fmt;

pub const KEEP_MS_DEFAULT: u64 = 24 * 3600 * 1000;
const FORMAT: u64 = 1;
/// The upper half of an alias: "copy".
const ALIAS: u64 = 0x636f_7079;

/// A history that no source has. A restore or a rehearsal mirrors one, so nobody takes its cluster for a mirror or an heir of the source.
pub fn alias(random: u64) -> u64 {
    ALIAS << 32 | u64::from(random as u32)
}

pub fn is_alias(history: u64) -> bool {
    history >> 32 == ALIAS
}

/// A follower reports this archive to the mirror if the source has any. After a promotion it raises the alert, until a real one reports.
pub const MISSING_ARCHIVE: &str = "(none_since_the_promotion)";

/// What tools store in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// The `Plan` of an unfinished restore.
    Restore,
    /// The addresses of the cluster from which this one was last to take over.
    Former,
    /// The users that are copies of the other region's.
    Users,
}

impl Note {
    pub fn name(self) -> &'static str {
        ["restore", "former", "users"][self as usize]
    }

    pub fn parse(word: &[u8]) -> Option<Note> {
        [Note::Restore, Note::Former, Note::Users].into_iter().find(|note| word.eq_ignore_ascii_case(note.name().as_bytes()))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Off,
    /// It takes writes, and records them.
    Source,
    /// A source that takes no more writes.
    Fenced,
    /// A mirror that takes its base.
    Loading,
    Mirror,
}

impl Role {
    const ALL: [Role; 5] = [Role::Off, Role::Source, Role::Fenced, Role::Loading, Role::Mirror];

    pub fn name(self) -> &'static str {
        ["off", "source", "fenced", "loading", "mirror"][self as usize]
    }

    #[inline]
    pub fn takes_writes(self) -> bool {
        matches!(self, Role::Off | Role::Source)
    }
}

/// A position in a history. History 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Point {
    pub history: u64,
    pub id: Id,
}

/// What every host logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// It rises with each change. 0: the feed was never used.
    pub epoch: u64,
    pub role: Role,
    /// Some host may still have the previous role.
    pub is_pending: bool,
    /// The random id of its own feed, or 0. A former source keeps it, so that readers get its last changes.
    pub history: u64,
    /// That feed has the changes above this stamp.
    pub since: Stamp,
    /// Rows up to this stamp may be gone with their groups (F5).
    pub floor: Stamp,
    /// If it is not 0, no change follows this stamp.
    pub until: Stamp,
    /// After a promotion: the point of another history that has the data of `since`. Its id is 0-0 if a window was given up.
    pub parent: Point,
    /// Where a mirror has begun.
    pub base: Point,
    /// The history that a mirror begins when it is promoted. So this names a mirror. A fenced source has that of its heir.
    pub successor: u64,
    pub keep_ms: u64,
    /// 0 means a tenth of the disk.
    pub keep_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// On a mirror it only sets the limits.
    On {
        keep_ms: Option<u64>,
        keep_bytes: Option<u64>,
    },
    Off,
    /// Stop taking writes, in favour of one mirror.
    Fence {
        history: u64,
        successor: u64,
    },
    /// Become a mirror that takes a base of this point. Unless it `replaces` the data, there must be none.
    Load {
        base: Point,
        replaces: bool,
    },
    /// The base is complete.
    Loaded {
        successor: u64,
    },
    /// For a fenced source or a mirror that stands at `at`: mirror another history, which has the same data at `base`.
    Follow {
        at: Point,
        base: Point,
    },
    /// Take writes, in a new history. If it `is_forced`, a window that cannot be replayed is given up.
    Promote {
        successor: u64,
        is_forced: bool,
    },
    /// Some host has lost data, so its history has a gap.
    Break,
    /// Tells a mirror that stands at `at` its last change. One that is loading moves there. This order and the next two keep the state.
    Anchor {
        successor: u64,
        at: Id,
        anchor: Anchor,
    },
    /// The history `successor` gets the archives of its parent.
    Inherit {
        successor: u64,
    },
    /// For a short time, the mirror replays nothing behind `upto`.
    Hold {
        successor: u64,
        upto: Id,
    },
}

/// What the first host has found out for an order.
#[derive(Clone, Copy, Debug, Default)]
pub struct Facts {
    pub random: u64,
    /// The highest clock of all hosts.
    pub clock: Stamp,
    /// How far a mirror has replayed.
    pub position: Id,
    /// A mirror has replayed a part of its last window only.
    pub is_torn: bool,
    pub has_data: bool,
}

/// Its text is the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    Off,
    /// Changes up to here may be gone.
    Trimmed(Id),
    /// This is not the last change before the reader's position.
    Forked(Id),
    /// The history has no change behind this position.
    Ended(Id),
    /// The cluster has this history instead.
    History(u64),
    Role(Role),
    /// The mirror stands here instead.
    Position(Id),
    OtherMirror,
    HasData,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Off => write!(f, "NOFEED the change feed is off; see `ringkv feed on`"),
            Refusal::Trimmed(id) => write!(f, "FEEDGAP the feed does not reach back that far; it begins after {id}"),
            Refusal::Forked(id) => {
                write!(
                    f,
                    "FEEDFORK this feed does not continue the change {id}: the cluster was set back, or another cluster made that change"
                )
            }
            Refusal::Ended(id) => write!(f, "FEEDENDED this cluster takes no writes any more; its feed ends at {id}"),
            Refusal::History(history) => write!(f, "FEEDHISTORY this cluster has another history: {history:016x}"),
            Refusal::Role(role) => write!(f, "FEEDROLE that is not possible while the role of this cluster is {}", role.name()),
            Refusal::Position(id) => write!(f, "FEEDPOSITION this cluster stands at {id}"),
            Refusal::OtherMirror => write!(f, "FEEDROLE another mirror or another run has come first"),
            Refusal::HasData => write!(f, "NOTEMPTY the databases and strict namespaces of this cluster must be empty"),
        }
    }
}

impl State {
    /// Whether it comes from a restore or a rehearsal.
    pub fn is_copy(&self) -> bool {
        is_alias(self.parent.history)
    }

    /// The point whose data a fenced source or a mirror has.
    pub fn point(&self, position: Id) -> Point {
        match self.role {
            Role::Fenced => Point { history: self.history, id: Id::end_of(self.until) },
            _ => Point { history: self.base.history, id: position },
        }
    }

    /// The state after an order, or `None` if nothing changes.
    pub fn after(&self, order: Order, facts: Facts) -> Result<Option<State>, Refusal> {
        assert!(!self.is_pending, "one change follows the other");
        let next = self.changed(order, facts)?;
        Ok((next != *self).then_some(State { epoch: self.epoch + 1, is_pending: true, ..next }))
    }

    fn changed(&self, order: Order, facts: Facts) -> Result<State, Refusal> {
        let keep_ms = if self.keep_ms == 0 { KEEP_MS_DEFAULT } else { self.keep_ms };
        let (blank, drawn) = (State { epoch: self.epoch, keep_ms, keep_bytes: self.keep_bytes, ..State::default() }, facts.random.max(1));
        let (source, point) = (State { role: Role::Source, history: drawn, ..blank }, self.point(facts.position));
        Ok(match (order, self.role) {
            (Order::On { keep_ms: None, keep_bytes: None }, role) if !role.takes_writes() => return Err(Refusal::Role(role)),
            (Order::On { keep_ms: ms, keep_bytes }, role) => State {
                keep_ms: ms.unwrap_or(keep_ms),
                keep_bytes: keep_bytes.unwrap_or(self.keep_bytes),
                ..if role == Role::Off { source } else { *self }
            },
            (Order::Off | Order::Break, Role::Off) => *self,
            (Order::Off, Role::Source | Role::Loading) => blank,
            (Order::Break, Role::Source) => source,
            (Order::Break, Role::Fenced) => State { role: Role::Fenced, successor: self.successor, ..source },
            (Order::Break, role) => State { role, base: Point { history: drawn, id: facts.position }, successor: !drawn | 1, ..blank },
            (Order::Fence { history, .. }, Role::Source | Role::Fenced) if history != self.history => {
                return Err(Refusal::History(self.history));
            }
            (Order::Fence { successor, .. }, Role::Source) => State { role: Role::Fenced, successor, ..*self },
            (Order::Load { replaces: false, .. }, role) if facts.has_data && role != Role::Loading => return Err(Refusal::HasData),
            (Order::Load { base, .. }, role) if role != Role::Source || !facts.has_data && base.history != self.history => {
                State { role: Role::Loading, base, successor: drawn, ..blank }
            }
            (Order::Fence { successor, .. }, Role::Fenced)
            | (Order::Loaded { successor } | Order::Anchor { successor, .. }, Role::Loading | Role::Mirror)
            | (Order::Promote { successor, .. }, Role::Fenced | Role::Mirror)
            | (Order::Inherit { successor } | Order::Hold { successor, .. }, Role::Source | Role::Mirror)
                if successor != self.successor =>
            {
                return Err(Refusal::OtherMirror);
            }
            (Order::Fence { .. }, Role::Fenced) => *self,
            (Order::Anchor { at, .. }, role) if at < point.id || at > point.id && role != Role::Loading => {
                return Err(Refusal::Position(point.id));
            }
            (Order::Anchor { .. }, Role::Loading | Role::Mirror) | (Order::Hold { .. }, Role::Mirror) => *self,
            (Order::Inherit { successor: 1.. }, Role::Source | Role::Mirror) => *self,
            (Order::Loaded { .. }, Role::Loading | Role::Mirror) => State { role: Role::Mirror, ..*self },
            (Order::Follow { base, .. }, Role::Mirror) if base == self.base => *self,
            (Order::Follow { at, .. }, Role::Fenced | Role::Mirror) if at != point => return Err(Refusal::Position(point.id)),
            (Order::Follow { base, .. }, Role::Fenced | Role::Mirror) => State { role: Role::Mirror, base, successor: drawn, ..*self },
            (Order::Promote { successor, .. }, Role::Source) if successor == self.history || successor == self.successor => *self,
            (Order::Promote { successor, .. }, role @ (Role::Fenced | Role::Mirror)) => State {
                // The heir of a fenced source may have begun its history, too.
                history: if role == Role::Mirror { successor } else { drawn },
                since: facts.clock.max(point.id.stamp),
                parent: if facts.is_torn { Point { id: Id::default(), ..point } } else { point },
                successor,
                ..source
            },
            (_, role) => return Err(Refusal::Role(role)),
        })
    }

    /// All hosts have this state, and `clock` is the highest of their clocks since then.
    #[must_use]
    pub fn settled(&self, clock: Stamp) -> State {
        let or_clock = |stamp: Stamp, is_due: bool| if stamp == 0 && is_due { clock } else { stamp };
        let (since, until) = (or_clock(self.since, self.history != 0), or_clock(self.until, self.role == Role::Fenced));
        State { epoch: self.epoch + 1, is_pending: false, since, until, ..*self }
    }

    /// Whether the changes behind a position can be read, as far as the state tells. History 0 stands for the present one.
    pub fn check_read(&self, Point { history, id }: Point) -> Result<(), Refusal> {
        let first = Id::end_of(self.since.max(self.floor));
        match () {
            () if self.history == 0 && self.role != Role::Off => Err(Refusal::Role(self.role)),
            () if self.history == 0 || self.since == 0 => Err(Refusal::Off),
            () if history != 0 && history != self.history => Err(Refusal::History(self.history)),
            // This consumer has gone on at the heir.
            () if history == 0 && self.role == Role::Mirror && id.stamp > self.until => Err(Refusal::Role(self.role)),
            () if id < first => Err(Refusal::Trimmed(first)),
            () => Ok(()),
        }
    }

    /// Rows up to this stamp are not needed any more.
    pub fn outdated_upto(&self, now_ms: WallMs) -> Stamp {
        if self.history == 0 { Stamp::MAX } else { self.since.max(now_ms.saturating_sub(self.keep_ms) << HLC_COUNTER_BITS) }
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        let State { epoch, role, is_pending, history, since, floor, until, parent, base, successor, keep_ms, keep_bytes } = *self;
        for number in [FORMAT, epoch, role as u64, is_pending.into(), history, since, floor, until, successor, keep_ms, keep_bytes] {
            put_varint(out, number);
        }
        for Point { history, id } in [parent, base] {
            put_varint(out, history);
            id.put(out);
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<State, Malformed> {
        let mut numbers = [0; 11];
        for number in &mut numbers {
            *number = reader.varint()?;
        }
        let [FORMAT, epoch, role @ 0..5, pending, history, since, floor, until, successor, keep_ms, keep_bytes] = numbers else {
            return Err(Malformed("a feed of a later release"));
        };
        let mut point = || Ok(Point { history: reader.varint()?, id: Id::read(reader)? });
        let (role, is_pending, parent, base) = (Role::ALL[role as usize], pending != 0, point()?, point()?);
        Ok(State { epoch, role, is_pending, history, since, floor, until, parent, base, successor, keep_ms, keep_bytes })
    }
}

/// What the first host tells tools.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub state: State,
    /// A reader can begin here. The feed may have later changes.
    pub first: Id,
    /// All writes that were acknowledged before the request lie at or below this position.
    pub last: Id,
    /// How far a mirror has decided to replay. Its next page begins there.
    pub position: Id,
    /// Of all rows that are kept, without copies on replicas.
    pub bytes: u64,
    pub now_ms: WallMs,
    /// The first host draws it at each start.
    pub run: u64,
    /// The last change that a mirror has replayed. A promoted one keeps it.
    pub anchor: Anchor,
    /// See `Order::Inherit`.
    pub is_heir: bool,
}

impl Status {
    /// Where a consumer goes on that has read the parent history up to `id`. None: it lacks changes of that history, or has others.
    pub fn resume(&self, id: Id) -> Option<Id> {
        let (state, since) = (&self.state, Id::end_of(self.state.since));
        let is_whole = !state.is_copy() && self.first == since && id <= state.parent.id;
        // The anchor of a mirror belongs to the history that it follows.
        let has_anchor = self.anchor.is_known() && state.role != Role::Mirror;
        let is_at_anchor = [self.anchor.id, Id::end_of(self.anchor.id.stamp)].contains(&id);
        (is_whole && (id == state.parent.id || has_anchor && is_at_anchor)).then_some(since)
    }

    /// Whether the former source may have the changes between `id` and this history.
    pub fn has_former_at(&self, id: Id) -> bool {
        id < self.state.parent.id && self.resume(self.state.parent.id).is_some()
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.state.put(&mut out);
        [self.first, self.last, self.position].into_iter().for_each(|id| id.put(&mut out));
        [self.bytes, self.now_ms, self.run, self.is_heir.into()].into_iter().for_each(|number| put_varint(&mut out, number));
        self.anchor.put(&mut out);
        out
    }

    /// Later releases may append fields.
    pub fn decode(bytes: &[u8]) -> Result<Status, Malformed> {
        let reader = &mut Reader::new(bytes);
        let (state, first, last, position) = (State::read(reader)?, Id::read(reader)?, Id::read(reader)?, Id::read(reader)?);
        let (bytes, now_ms, run, is_heir) = (reader.varint()?, reader.varint()?, reader.varint()?, reader.varint()? != 0);
        Ok(Status { state, first, last, position, bytes, now_ms, run, is_heir, anchor: Anchor::read(reader)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ON: Order = Order::On { keep_ms: None, keep_bytes: None };

    /// Carries an order out, and checks that repeating it changes nothing.
    fn obey(state: &mut State, order: Order, clock: Stamp, position: Id) {
        let facts = Facts { random: 1000 + clock, clock, position, ..Facts::default() };
        *state = state.after(order, facts).unwrap().unwrap().settled(clock);
        assert_eq!(state.after(order, facts), Ok(None));
        let status = Status { state: *state, position, ..Status::default() };
        assert_eq!(Status::decode(&status.encode()), Ok(status));
    }

    #[test]
    fn a_switch_has_one_heir_and_the_old_feed_stays_readable() {
        let (mut east, mut west, none) = (State::default(), State::default(), Id::default());
        obey(&mut east, ON, 10, none);
        let (history, base) = (east.history, Point { history: east.history, id: Id::end_of(12) });
        obey(&mut west, Order::Load { base, replaces: false }, 3, none);
        let (successor, facts) = (west.successor, Facts::default());
        let promote = Order::Promote { successor, is_forced: false };
        assert_eq!(west.after(promote, facts), Err(Refusal::Role(Role::Loading)));
        obey(&mut west, Order::Loaded { successor }, 4, none);
        assert_eq!([ON, Order::Off].map(|order| west.after(order, facts)), [Err(Refusal::Role(Role::Mirror)); 2]);
        obey(&mut east, Order::Fence { history, successor }, 20, none);
        assert_eq!(east.after(Order::Fence { history, successor: 1 }, facts), Err(Refusal::OtherMirror));
        obey(&mut west, promote, 5, Id::end_of(20));
        assert_eq!((west.since, west.check_read(base)), (20, Err(Refusal::History(successor))));
        let next = Point { history: successor, id: Id::end_of(20) };
        assert_eq!(east.after(Order::Follow { at: base, base: next }, facts), Err(Refusal::Position(next.id)));
        obey(&mut east, Order::Follow { at: west.parent, base: next }, 30, none);
        assert_eq!((east.role, east.until, east.check_read(base)), (Role::Mirror, 20, Ok(())));
    }

    #[test]
    fn an_heir_takes_only_the_last_ids_of_its_parent() {
        let (last, parent) = (Id { stamp: 5, host: 1, index: 1 }, Point { history: 7, id: Id::end_of(9) });
        let state = State { role: Role::Source, history: 8, since: 12, parent, ..State::default() };
        let status = Status { state, first: Id::end_of(12), anchor: Anchor::at(last), ..Status::default() };
        assert_eq!([last, Id::end_of(5), parent.id].map(|id| status.resume(id)), [Some(status.first); 3]);
        // The last two come from a copy of the parent that went another way.
        assert_eq!([last.previous(), Id::end_of(7), Id::end_of(10)].map(|id| status.resume(id)), [None; 3]);
    }

    #[test]
    fn a_new_history_raises_the_floor_and_a_source_is_never_overwritten() {
        let mut state = State::default();
        obey(&mut state, ON, 10, Id::default());
        let (reader, facts) = (Point { history: 0, id: Id::end_of(15) }, Facts { has_data: true, ..Facts::default() });
        assert_eq!(state.check_read(reader), Ok(()));
        let loads = [false, true].map(|replaces| state.after(Order::Load { base: reader, replaces }, facts));
        assert_eq!(loads, [Err(Refusal::HasData), Err(Refusal::Role(Role::Source))]);
        let broken = state.after(Order::Break, facts).unwrap().unwrap();
        assert_eq!(broken.check_read(reader), Err(Refusal::Off));
        assert_eq!(broken.settled(20).check_read(reader), Err(Refusal::Trimmed(Id::end_of(20))));
    }
}
