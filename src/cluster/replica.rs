//! The rules by which a replica accepts or refuses the requests of coordinators.
//!
//! Each request is first checked without storage (`on_store`, `on_read`): whether the coordinator knows the vnode's current replicas (M1),
//! whether this node is one of them and may vote (M3), and whether the version is plausible. A request that passes goes to storage. Its
//! answer waits until the data that it reports is durable. That holds for reads too, and for a write that was already there. So no answer
//! shows data that a power loss could undo.
//!
//! The fence of rule G1 is passed in, because the caller keeps the floors. It applies to every `Road`.

use super::coordinator::Planted;
use super::topology::{Standing, Topology};
use ringkv_base::limits::VERSION_AHEAD_MS_MAX;
use ringkv_base::record::{Body, Record, Token, Version, vnode_of};
use ringkv_base::time::{HybridClock, WallMs};
use ringkv_wire::peer::{Digest, Head, Holds, Message, Refusal, Road};

/// A position in the node's log. A record is durable once the log is durable up to its position. 0 is always durable.
pub(crate) type Seq = u64;

/// Whether the fence lets a record through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fence {
    Open,
    /// Refused, unless the replica holds this version or a newer one (G1).
    UnlessHeld,
}

/// The versions that memory holds for a record's place, and the sequence at which they are durable. If memory holds none, the disk is not
/// read: the record is stored anyway, and a later read or compaction keeps the newer version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    pub version: Version,
    pub expiry: Version,
    /// Whether it is a tombstone, left by a delete or by an expired value.
    pub is_gone: bool,
    pub seq: Seq,
}

impl Held {
    /// Combines what two sources know, such as memory and disk.
    pub fn join(self, other: Held) -> Held {
        // At equal versions, a value wins over the tombstone that its expiry left.
        let newest = if (self.version, !self.is_gone) >= (other.version, !other.is_gone) { self } else { other };
        Held { expiry: self.expiry.max(other.expiry), seq: self.seq.max(other.seq), ..newest }
    }

    /// Whether storing the record would add nothing. The tombstone of an expired value does not stand for the value itself.
    fn has(&self, cell: &Record<'_>) -> bool {
        let lacks_value = self.is_gone && self.version == cell.version && !matches!(cell.body, Body::Tombstone | Body::Silent);
        self.version >= cell.version && self.expiry >= cell.expiry.version && !lacks_value
    }
}

/// The digest of a record, or of an absent key's floor (V1). It has the versions, the deadline and whether there is a value. One version
/// is one value, so the value itself is not needed.
#[inline]
pub fn digest_of(cell: Result<Record<'_>, Version>) -> Digest {
    match cell {
        Err(floor) => Digest { present: false, version: floor, expiry: floor, hash: 0 },
        Ok(Record { version, body, expiry }) => {
            let hash = expiry.deadline_ms.rotate_left(1) ^ u64::from(matches!(body, Body::Tombstone | Body::Silent));
            Digest { present: true, version, expiry: expiry.version, hash }
        }
    }
}

/// What the replica does with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    /// Append it to the log, and answer `Stored` once it is durable.
    Append,
    /// The replica holds this version or a newer one. Answer once the log is durable up to `seq`.
    AnswerWhenDurable {
        seq: Seq,
        holds: Holds,
    },
    Refuse {
        why: Refusal,
    },
}

/// A side effect of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The coordinator has a newer topology. Fetch it.
    FetchTopology { epoch: u64 },
    /// The request's version is too far ahead of this node's clock. Report that.
    Skewed { ahead_ms: u64 },
}

/// One core in its role as a replica. It is built anew for each request.
pub struct Replica<'a> {
    pub me: u64,
    pub topology: &'a Topology,
    /// The replication factor of the namespace.
    pub rf: usize,
    /// Whether the core still has all that it has acknowledged (M3): in the request's vnode, or for `on_ask_clock` in all its vnodes.
    pub votes: bool,
    pub clock: &'a mut HybridClock,
    pub now_ms: WallMs,
    pub planted: Option<Planted>,
}

impl Replica<'_> {
    /// Answers with the core's clock (P1, first round). The request names no vnode, so no epoch is refused; the coordinator checks the
    /// answer's epoch. The clock is at or above every version that the core has stored: `on_store` advances it, and after a restart it
    /// starts above the log's newest version.
    pub fn on_ask_clock(&mut self, head: Head) -> (Message<'static>, Option<Side>) {
        self.clock.look(self.now_ms);
        let answer = if self.votes { Message::Clock { hlc: self.clock.last() } } else { Message::Refused { why: Refusal::NotVoting } };
        (answer, self.learns(head.epoch))
    }

    /// A peer says that this node is behind.
    #[cfg(test)]
    pub(crate) fn on_correct(&self, head: Head) -> Option<Side> {
        self.learns(head.epoch)
    }

    /// Checks a request to store a record, whichever `Road` it came by (P2, M1, G1).
    pub fn on_store(
        &mut self,
        head: Head,
        token: Token,
        road: Road,
        cell: &Record<'_>,
        held: Option<Held>,
        fence: Fence,
    ) -> (Act, Option<Side>) {
        let refuse = |why, side| (Act::Refuse { why }, side);
        if let Err(why) = self.serves(head, token) {
            return refuse(why, self.learns(head.epoch));
        }
        let newest = cell.newest();
        self.clock.look(self.now_ms);
        // A record on any other road is already stored somewhere, so it is accepted whatever its version. Otherwise no read of the key
        // could finish.
        if road == Road::Put && !self.clock.may_have_given(newest, VERSION_AHEAD_MS_MAX) {
            let ahead_ms = newest.begun_ms().saturating_sub(self.now_ms);
            return refuse(Refusal::ClockAhead { ms: ahead_ms }, Some(Side::Skewed { ahead_ms }));
        }
        match held.filter(|held| held.has(cell)) {
            Some(held) => {
                let same = held.version == cell.version && held.expiry == cell.expiry.version;
                let seq = if Planted::AckBeforeSync.is_in(self.planted) { 0 } else { held.seq };
                (Act::AnswerWhenDurable { seq, holds: if same { Holds::Same } else { Holds::Newer } }, None)
            }
            None if fence == Fence::UnlessHeld => refuse(Refusal::Fenced, None),
            None => {
                self.clock.observe(newest.hlc());
                (Act::Append, None)
            }
        }
    }

    /// Checks whether a read may go to storage.
    #[inline]
    pub fn on_read(&self, head: Head, token: Token) -> (Result<(), Refusal>, Option<Side>) {
        (self.serves(head, token), self.learns(head.epoch))
    }

    /// Builds the answer to a read from a record, or from the floor if the key is absent. Send it once what was read is durable. A value
    /// that has expired by the coordinator's clock is left out, whether or not this replica has reclaimed it.
    #[inline]
    pub fn read_answer<'c>(full: bool, cell: Result<Record<'c>, Version>, now_ms: WallMs) -> Message<'c> {
        let cell = cell.map(|cell| if cell.is_expired(now_ms) { cell.remnant() } else { cell });
        if full { Message::ReadFull { cell } } else { Message::ReadDigest { digest: digest_of(cell) } }
    }

    /// What a replica reports for a place. A tombstone or expired value at or below the floor is reported as absent (G4). So replicas agree
    /// whether or not compaction has dropped it. `absent` gives the floor.
    pub fn shown(cell: Option<Record<'_>>, now_ms: WallMs, absent: impl FnOnce() -> Version) -> Result<Record<'_>, Version> {
        match cell {
            Some(cell) if cell.is_live(now_ms) => Ok(cell),
            cell => {
                let floor = absent();
                cell.filter(|cell| cell.newest() > floor).ok_or(floor)
            }
        }
    }

    fn serves(&self, head: Head, token: Token) -> Result<(), Refusal> {
        let epoch = self.topology.epoch();
        let vnode = vnode_of(token, self.topology.vnodes());
        match self.topology.standing(vnode, head.epoch) {
            Standing::Stale if !Planted::OldEpochObeyed.is_in(self.planted) => return Err(Refusal::EpochOld { epoch }),
            Standing::Ahead => return Err(Refusal::Behind { epoch }),
            _ => {}
        }
        let nodes = self.topology.nodes();
        let is_mine = self.topology.replicas(vnode, self.rf).everybody().any(|index| nodes[usize::from(index)].spec.id == self.me);
        if head.deadline_ms == 0 {
            return Err(Refusal::DeadlinePassed);
        }
        if !is_mine && !Planted::OldEpochObeyed.is_in(self.planted) {
            return Err(Refusal::NotReplica);
        }
        if !self.votes {
            return Err(Refusal::NotVoting);
        }
        Ok(())
    }

    fn learns(&self, epoch: u64) -> Option<Side> {
        (epoch > self.topology.epoch()).then_some(Side::FetchTopology { epoch })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_known_of_a_place_from_disk_and_memory_is_known_together() {
        let held = |version: u64, expiry: u64, is_gone, seq| Held {
            version: Version::put(version, 1),
            expiry: Version::put(expiry, 1),
            is_gone,
            seq,
        };
        let both = [held(5, 9, true, 3), held(5, 7, false, 8)];
        for joined in [both[0].join(both[1]), both[1].join(both[0])] {
            assert_eq!(joined, held(5, 9, false, 8), "the value is here, and the newest deadline");
        }
        assert_eq!(held(6, 6, true, 0).join(held(5, 8, false, 2)), held(6, 8, true, 2));
    }

    #[test]
    fn the_dead_below_the_floor_are_shown_as_absent() {
        let (old, floor, new) = (Version::put(4, 1), Version::put(5, 0), Version::put(6, 1));
        let shown = |cell| Replica::shown(Some(cell), 100, || floor);
        let expired = Record::value(old, b"v").with_deadline(100);
        assert_eq!(Replica::shown(None, 100, || floor), Err(floor));
        assert_eq!((shown(Record::tombstone(old)), shown(expired), shown(Record::expire(old, 0))), (Err(floor), Err(floor), Err(floor)));
        for cell in [Record::value(old, b"v"), Record::tombstone(new), Record { expiry: Record::expire(new, 100).expiry, ..expired }] {
            assert_eq!(shown(cell), Ok(cell));
        }
    }
}
