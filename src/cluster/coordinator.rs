//! The coordinator: one request against the replicas of its vnode, as a state machine. `put` and `get` hold the rules P1 to P6 of
//! docs/internals/replication.md, `clocks` gathers the first rounds of many puts.
//!
//! This module does no I/O. Events go in: an answer, a refusal, a broken link, a tick or a newer topology. Effects come out, and the
//! *driver* (the shard) carries them out. The driver keeps a put's bytes, and an effect only names their receiver. A get keeps the only
//! copy of the newest record.
//!
//! - **Epochs** (M1). A request is made for one topology, and an answer counts only for the attempt that asked for it. When a newer
//!   topology changes the vnode's replicas, a new attempt begins, with the same version if the put has one. A request for a clock (P1,
//!   first round) names no vnode, so the replica cannot check the coordinator's epoch. A clock from a newer epoch therefore counts only
//!   once the coordinator has that topology. Otherwise a coordinator that missed a change of owners could choose a version below one that
//!   the new owners have acknowledged, and its put would still succeed.
//! - **Levels.** A put and a get name R and W. If R + W > N, a put takes two rounds. The first reads the clocks of R replicas or of a
//!   majority, whichever is more, so that puts of all such levels see each other. If both R and W are at least a majority, the puts and
//!   gets of a key are linearizable. Otherwise a get may return an older value than an earlier get, if no acknowledged put has replaced it.
//! - **Time.** A request has a deadline, and tells the driver when it needs a tick. No wait lasts beyond the deadline.

pub mod admission;
pub mod clocks;
pub mod get;
pub mod put;
#[cfg(test)]
pub(crate) mod sim;
#[cfg(test)]
mod tests;

use super::quorum::{Access, Level, Need, Replicas, majority};
use super::topology::{Standing, Topology};
use ringkv_base::limits::{RF_MAX, VERSION_AHEAD_MS_MAX};
use ringkv_base::record::Version;
use ringkv_base::record::{NAMESPACE_DEFAULT, NamespaceId};
use ringkv_base::time::{HybridClock, Mono, WallMs};
use ringkv_wire::peer::{Refusal, Road};
use std::time::Duration;

/// The most replicas that one request can have: the owners, and as many pending owners.
const PARTY_MAX: usize = 2 * RF_MAX;
/// A replica that has yet to learn the topology is asked again after this time.
pub const BEHIND_RETRY: Duration = Duration::from_millis(5);
/// Another replica is asked after this time where the first one's own p99 is not known.
const HEDGE_DEFAULT: Duration = Duration::from_millis(10);
/// It is never asked sooner than this. That is about one disk read and its round trip.
const HEDGE_MIN: Duration = Duration::from_micros(400);
/// After this time it is asked in any case, even beyond the budget, so that no single replica keeps a client waiting.
const HEDGE_MAX: Duration = Duration::from_millis(100);

/// Bugs that the simulator must find. A shard takes them only from `Io::planted`, so a serving node has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A put that finds a newer version is stamped again.
    PutRestamps,
    /// A duplicate of what is there is taken for something newer, and the put stamped again.
    DupIsSuperseded,
    /// A put is stamped by the coordinator's clock alone.
    ClocksNotAsked,
    /// A get answers without having written back.
    ReadNoWriteback,
    /// A retry does not use the version it brings.
    RetryNewStamp,
    /// A hint counts as an acknowledgement.
    HintCountedToW,
    /// A replica answers before what it says is durable.
    AckBeforeSync,
    /// Replicas serve a coordinator that has missed a change of the vnode's owners.
    OldEpochObeyed,
    /// A quorum does not include the pending owners.
    PendingNotInQuorum,
    /// Background repair is off.
    RepairOff,
    /// A pending owner takes over after it has joined one old owner.
    FlipAfterOneSource,
    /// Tombstones are dropped after a comparison without a fence (`forget`).
    DropWithoutFence,
    /// The leader of a session raises the floor without asking the other replicas.
    FloorLocalOnly,
    /// A record from repair is stored regardless of fence and floor.
    RepairCopyBelowFloor,
    /// An absent key has no version in answers.
    AbsentIsVersionZero,
    /// A pending owner takes over without the marks of the old ones.
    FloorNotInherited,
    /// A founder that comes back without its disk votes.
    RestoredReplicaVotes,
    /// A silent link is kept for as long as TCP keeps it.
    SilentLinkKept,
    /// A folder that was set back to an older copy votes and serves.
    OlderFolderServes,
    /// A node's position rises only twice a second, whatever its logs take meanwhile.
    PositionLags,
    /// An only founder begins a cluster on any empty folder.
    FoundsWithoutOrder,
    /// A change may take away a live majority.
    MajorityNotAsked,
    /// When nodes are given up, the fourth and fifth owners of a vnode move up without its data.
    LostPromotesSpares,
    /// A bad block stops its core at the next merge, and nothing mends it.
    DamageStopsCore,
    /// A damaged replica waits for a dead one, whose replacement waits for the damaged one.
    MoveWaitsForDamage,
    /// A damaged replica takes what the others have left, although nobody has accepted a loss.
    MendingGuesses,
    /// These two are the engine's; see `ringkv_engine::Planted`.
    LogEndUnknown,
    BadSectorIsNoDamage,
    /// A full disk refuses the records of decisions.
    FullDiskDecidesNothing,
    /// A change moves vnodes to nodes that are down.
    PlacesOnDead,
    /// No round of repair begins until the last one has met every replica.
    RoundWaitsForDead,
    /// The status counts each node that answers as serving.
    StatusTrustsAnswers,
    /// A scan lists the keys of one replica, whatever its level.
    ScanAsksOneReplica,
    /// A digest shows what the memtables have of a key, although a table may have a newer version.
    DigestSkipsTables,
    /// An overwrite leaves the hash of its Merkle leaf as it is.
    LeafKeepsHash,
    /// These three apply to namespaces with a conflict policy; see `ringkv_conflict::edit::Planted`.
    PlainVersionVectors,
    DotUsedTwice,
    RemoveTakesUnseen,
}

ringkv_base::plantable!(pub Planted);

impl Planted {
    pub const ALL: &[Planted] = &[
        Planted::PutRestamps,
        Planted::DupIsSuperseded,
        Planted::ClocksNotAsked,
        Planted::ReadNoWriteback,
        Planted::RetryNewStamp,
        Planted::HintCountedToW,
        Planted::AckBeforeSync,
        Planted::OldEpochObeyed,
        Planted::PendingNotInQuorum,
        Planted::RepairOff,
        Planted::FlipAfterOneSource,
        Planted::DropWithoutFence,
        Planted::FloorLocalOnly,
        Planted::RepairCopyBelowFloor,
        Planted::AbsentIsVersionZero,
        Planted::FloorNotInherited,
        Planted::RestoredReplicaVotes,
        Planted::SilentLinkKept,
        Planted::OlderFolderServes,
        Planted::PositionLags,
        Planted::FoundsWithoutOrder,
        Planted::MajorityNotAsked,
        Planted::LostPromotesSpares,
        Planted::DamageStopsCore,
        Planted::MoveWaitsForDamage,
        Planted::MendingGuesses,
        Planted::LogEndUnknown,
        Planted::BadSectorIsNoDamage,
        Planted::FullDiskDecidesNothing,
        Planted::PlacesOnDead,
        Planted::RoundWaitsForDead,
        Planted::StatusTrustsAnswers,
        Planted::ScanAsksOneReplica,
        Planted::DigestSkipsTables,
        Planted::LeafKeepsHash,
    ];

    /// The bug's name in docs/internals/replication.md.
    pub fn name(self) -> &'static str {
        match self {
            Planted::PutRestamps => "put_restamps",
            Planted::DupIsSuperseded => "dup_is_superseded",
            Planted::ClocksNotAsked => "clocks_not_asked",
            Planted::ReadNoWriteback => "read_no_writeback",
            Planted::RetryNewStamp => "retry_new_stamp",
            Planted::HintCountedToW => "hint_counted_to_w",
            Planted::AckBeforeSync => "ack_before_sync",
            Planted::OldEpochObeyed => "old_epoch_served",
            Planted::PendingNotInQuorum => "pending_not_in_quorum",
            Planted::RepairOff => "repair_off",
            Planted::FlipAfterOneSource => "flip_after_one_source",
            Planted::DropWithoutFence => "drop_without_fence",
            Planted::FloorLocalOnly => "floor_local_only",
            Planted::RepairCopyBelowFloor => "repair_copy_below_floor",
            Planted::AbsentIsVersionZero => "absent_is_version_zero",
            Planted::FloorNotInherited => "floor_not_inherited",
            Planted::RestoredReplicaVotes => "restored_replica_votes",
            Planted::SilentLinkKept => "silent_link_kept",
            Planted::OlderFolderServes => "older_folder_serves",
            Planted::PositionLags => "position_lags",
            Planted::FoundsWithoutOrder => "founds_without_order",
            Planted::MajorityNotAsked => "majority_not_asked",
            Planted::LostPromotesSpares => "lost_promotes_spares",
            Planted::DamageStopsCore => "damage_stops_core",
            Planted::MoveWaitsForDamage => "move_waits_for_damage",
            Planted::MendingGuesses => "mending_guesses",
            Planted::LogEndUnknown => "log_end_unknown",
            Planted::BadSectorIsNoDamage => "bad_sector_is_no_damage",
            Planted::FullDiskDecidesNothing => "full_disk_decides_nothing",
            Planted::PlacesOnDead => "places_on_dead",
            Planted::RoundWaitsForDead => "round_waits_for_dead",
            Planted::StatusTrustsAnswers => "status_trusts_answers",
            Planted::ScanAsksOneReplica => "scan_asks_one_replica",
            Planted::DigestSkipsTables => "digest_skips_tables",
            Planted::LeafKeepsHash => "leaf_keeps_hash",
            Planted::PlainVersionVectors => "plain_version_vectors",
            Planted::DotUsedTwice => "dot_used_twice",
            Planted::RemoveTakesUnseen => "remove_takes_unseen",
        }
    }
}

/// The consistency levels of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    pub read: Level,
    pub write: Level,
}

impl Levels {
    /// What they ask of this region.
    #[inline]
    #[must_use]
    pub fn local(self) -> Levels {
        Levels { read: self.read.local(), write: self.write.local() }
    }

    /// The same level for reads and writes.
    pub fn both(level: Level) -> Levels {
        Levels { read: level, write: level }
    }
}

/// The health of nodes. A shard derives it from gossip and from its own failure detector.
pub trait View {
    fn is_alive(&self, node: u64) -> bool;
    /// The time within which 99 of 100 reads of `node` were answered; `None` while that is not known.
    fn p99(&self, node: u64) -> Option<Duration>;
    /// Sorts the nodes, fastest first.
    fn order(&self, nodes: &mut [u64]);
    /// Takes one hedged read from the budget. Returns false if that is used up.
    fn try_hedge(&self) -> bool;
}

/// The context of one event, and the list that receives its effects.
pub struct Turn<'a> {
    pub now: Mono,
    pub now_ms: WallMs,
    /// The hybrid logical clock of the coordinating core.
    pub clock: &'a mut HybridClock,
    /// After a restart the clock starts above this value, so every new version must be below it.
    pub ceiling: u64,
    pub view: &'a dyn View,
    pub out: &'a mut Vec<Effect>,
}

impl Turn<'_> {
    /// When an answer is late that `node` is asked for now.
    fn late_at(&self, node: u64) -> Mono {
        self.now.plus(self.view.p99(node).unwrap_or(HEDGE_DEFAULT).clamp(HEDGE_MIN, HEDGE_MAX))
    }
}

/// The sender of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct From {
    pub node: u64,
    /// The epoch of the sender's topology.
    pub epoch: u64,
    /// The request's attempt that asked (`Put::attempt`, `Get::attempt`). The driver keeps it with the id of the frame.
    pub attempt: u32,
}

/// An action for the driver to carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Ask `to` for its clock. Such requests of one turn are sent together (`clocks`).
    AskClock { to: u64 },
    /// Send `to` a record: for a put the client's, with `Put::version`; for a get `Get::cell`.
    Store { to: u64, road: Road },
    /// Ask `to` for the cell or for its digest.
    Read { to: u64, full: bool },
    /// The put has its version. Clients may ask to be told it before the answer.
    Stamped { version: Version },
    /// Answer the client. This comes at most once for each request.
    Answer(Outcome),
    /// Keep a hint for a replica that has not acknowledged the put.
    Hint { to: u64 },
    /// Read repair: `to` is stale, so send it the get's record in the background.
    Repair { to: u64 },
    /// For the detector: a read was answered.
    Answered { node: u64, took: Duration },
    /// For the detector: the request has stopped waiting for this read.
    GaveUp { node: u64, waited: Duration },
    /// Report that the hybrid clocks of `node` and of this node are too far apart.
    Skewed { node: u64, ahead_ms: u64 },
    /// The put's version would be above `Turn::ceiling`. Raise the ceiling, then call `Put::on_ceiling`.
    RaiseCeiling,
    /// `node` has an older topology: tell it so.
    Correct { node: u64 },
    /// `node` has a newer topology, of this epoch: get it.
    FetchTopology { node: u64, epoch: u64 },
}

/// How a request ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// W replicas hold this version, or a newer one.
    Done { version: Version },
    /// The put was sent under this version and may take effect, now, later or never. A retry carries the version.
    Unknown { version: Version, why: Option<Refusal> },
    /// A put with `stamp_only` has found its version. Nothing was stored.
    Stamped { version: Version },
    /// The coordinating core is overloaded. Only the driver produces this outcome.
    Overloaded,
    /// The namespace was emptied before the request had stored anything. It may be repeated.
    Emptied,
    /// `Get::cell` is the answer.
    Read,
    /// The get had no room for a value of this size. It may be repeated with room.
    TooLarge { bytes: usize },
    /// Too few replicas are reachable for the level. A put has sent nothing to be stored. `version` is set if the put had one.
    Unavailable { need: u16, alive: u16, version: Option<Version> },
    /// So many replicas have lost the key to damage that the others cannot meet the level, even when all are up. `node` is one of them.
    Damaged { node: u64 },
    /// The deadline passed before anything was sent to be stored.
    DeadlinePassed,
    /// A retry carries a version that this cluster cannot have issued.
    BadVersion { ahead_ms: u64 },
}

/// Replicas that cannot answer until they have caught up. They are all asked again together, after `BEHIND_RETRY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Behind {
    who: Set,
    retry_at: Mono,
}

impl Behind {
    fn add(&mut self, now: Mono, at: usize) {
        if self.who.is_empty() {
            self.retry_at = now.plus(BEHIND_RETRY);
        }
        self.who.add(at);
    }

    fn remove(&mut self, at: usize) {
        self.who.remove(at);
    }

    /// When the next retry is due.
    fn next(&self) -> Option<Mono> {
        (!self.who.is_empty()).then_some(self.retry_at)
    }

    /// Removes and returns the replicas whose retry is due.
    fn due(&mut self, now: Mono) -> Set {
        let is_due = self.next().is_some_and(|at| now >= at);
        if is_due { std::mem::take(&mut self.who) } else { Set::default() }
    }
}

/// A set of a roster's nodes, with one bit for each position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Set(u16);

impl Set {
    fn first(count: usize) -> Set {
        Set((1 << count) - 1)
    }

    fn has(self, at: usize) -> bool {
        self.0 >> at & 1 == 1
    }

    fn add(&mut self, at: usize) {
        self.0 |= 1 << at;
    }

    fn remove(&mut self, at: usize) {
        self.0 &= !(1 << at);
    }

    fn and(self, other: Set) -> Set {
        Set(self.0 & other.0)
    }

    fn or(self, other: Set) -> Set {
        Set(self.0 | other.0)
    }

    fn without(self, other: Set) -> Set {
        Set(self.0 & !other.0)
    }

    fn len(self) -> usize {
        // Baseline x86-64 has no instruction for this, and a request counts dozens of sets.
        static LENS: [u8; 1 << PARTY_MAX] = {
            let (mut lens, mut bits) = ([0; 1 << PARTY_MAX], 0);
            while bits < lens.len() {
                lens[bits] = bits.count_ones() as u8;
                bits += 1;
            }
            lens
        };
        usize::from(LENS[usize::from(self.0) % LENS.len()])
    }

    fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn filter(self, keep: impl Fn(usize) -> bool) -> Set {
        let mut kept = Set::default();
        self.iter().filter(|at| keep(*at)).for_each(|at| kept.add(at));
        kept
    }

    fn iter(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let at = (!self.is_empty()).then(|| self.0.trailing_zeros() as usize)?;
            self.remove(at);
            Some(at)
        })
    }
}

const _: () = assert!(PARTY_MAX <= 16, "a set has a bit a node");

/// The replicas of one vnode and namespace, by node id, at an epoch. Owners first, in the order of the preference list.
#[derive(Clone, Copy, Debug)]
pub struct Roster {
    epoch: u64,
    vnode: u32,
    namespace: NamespaceId,
    /// As the namespace was created.
    rf: usize,
    nodes: [u64; PARTY_MAX],
    len: usize,
    owners: Set,
    /// Empty while no move is pending.
    pending: Set,
}

impl Roster {
    pub fn new(topology: &Topology, vnode: u32, rf: usize) -> Roster {
        Roster::of_namespace(topology, vnode, NAMESPACE_DEFAULT, rf)
    }

    /// For a namespace that was created with `rf` replicas.
    pub fn of_namespace(topology: &Topology, vnode: u32, namespace: NamespaceId, rf: usize) -> Roster {
        let replicas = topology.replicas(vnode, topology.factor_of(namespace, rf));
        let mut roster = Roster {
            epoch: topology.epoch(),
            vnode,
            namespace,
            rf,
            nodes: [0; PARTY_MAX],
            len: 0,
            owners: Set::default(),
            pending: Set::default(),
        };
        roster.owners = Set::first(replicas.owners.len());
        replicas.everybody().for_each(|index| {
            roster.nodes[roster.len] = topology.nodes()[usize::from(index)].spec.id;
            if replicas.pending.is_some_and(|pending| pending.contains(&index)) {
                roster.pending.add(roster.len);
            }
            roster.len += 1;
        });
        roster
    }

    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    pub fn nodes(&self) -> &[u64] {
        &self.nodes[..self.len]
    }

    /// The current owners, which have all of the vnode's data.
    pub fn owners(&self) -> &[u64] {
        &self.nodes[..self.owners.len()]
    }

    /// How many owners a read needs.
    pub fn readers(&self, level: Level) -> usize {
        self.need(level, Access::Read, None).owners
    }

    /// Why a read fails, if too few replicas are usable. `damaged` have refused it with `Refusal::Damaged`.
    pub fn lacks_readers(&self, level: Level, is_usable: impl Fn(u64) -> bool, damaged: &[u64]) -> Option<Outcome> {
        let need = Need { pending: 0, ..self.need(level, Access::Read, None) };
        let among = |is_in: &dyn Fn(u64) -> bool| self.everybody().filter(|at| is_in(self.nodes[at]));
        self.shortage(need, among(&is_usable), among(&|node| damaged.contains(&node)))
    }

    /// The outcome of a read, if `possible` cannot meet `need`.
    fn shortage(&self, need: Need, possible: Set, damaged: Set) -> Option<Outcome> {
        let (needed, alive) = self.lacks(need, possible)?;
        Some(match damaged.iter().next().filter(|_| self.lacks(need, self.everybody().without(damaged)).is_some()) {
            Some(at) => Outcome::Damaged { node: self.nodes[at] },
            None => Outcome::Unavailable { need: needed, alive, version: None },
        })
    }

    /// If too few replicas are alive for a write, returns how many are needed and how many are alive.
    pub fn lacks_writers(&self, level: Level, is_alive: impl Fn(u64) -> bool) -> Option<(u16, u16)> {
        self.lacks(self.need(level, Access::Write, None), self.everybody().filter(|at| is_alive(self.nodes[at])))
    }

    /// Adopts a newer topology. Returns whether the vnode's replicas have changed.
    fn renew(&mut self, topology: &Topology) -> bool {
        let knows = topology.standing(self.vnode, self.epoch) == Standing::Knows;
        if knows {
            self.epoch = self.epoch.max(topology.epoch());
        } else if topology.epoch() > self.epoch {
            *self = Roster::of_namespace(topology, self.vnode, self.namespace, self.rf);
            return true;
        }
        false
    }

    fn everybody(&self) -> Set {
        Set::first(self.len)
    }

    fn position(&self, node: u64) -> Option<usize> {
        self.nodes().iter().position(|known| *known == node)
    }

    fn alive(&self, view: &dyn View) -> Set {
        self.everybody().filter(|at| view.is_alive(self.nodes[at]))
    }

    fn need(&self, level: Level, access: Access, planted: Option<Planted>) -> Need {
        const ANY: [u16; PARTY_MAX] = [0; PARTY_MAX];
        let pending = if Planted::PendingNotInQuorum.is_in(planted) { 0 } else { self.pending.len() };
        let group = (pending > 0).then(|| &ANY[..pending]);
        Replicas { owners: &ANY[..self.owners.len()], pending: group }.need(level, access)
    }

    /// How many clocks the first round of a put needs. It needs none if R + W ≤ N: the coordinator's own clock then gives the version.
    fn need_clocks(&self, levels: Levels, planted: Option<Planted>) -> Need {
        let need = |level| self.need(level, Access::Write, planted);
        let (read, write) = (need(levels.read), need(levels.write));
        if Planted::ClocksNotAsked.is_in(planted) || read.owners + write.owners <= self.owners.len() {
            return Need::default();
        }
        let pending = if write.pending == 0 { 0 } else { read.pending.max(majority(self.pending.len())) };
        Need { owners: read.owners.max(majority(self.owners.len())), pending }
    }

    fn is_met(&self, need: Need, answers: Set) -> bool {
        need.is_met(answers.and(self.owners).len(), answers.and(self.pending).len())
    }

    /// If `possible` cannot meet `need`, returns how many are needed and how many there are, among the owners or the pending owners.
    fn lacks(&self, need: Need, possible: Set) -> Option<(u16, u16)> {
        let (owners, pending) = (possible.and(self.owners).len(), possible.and(self.pending).len());
        match need {
            need if owners < need.owners => Some((need.owners as u16, owners as u16)),
            need if pending < need.pending => Some((need.pending as u16, pending as u16)),
            _ => None,
        }
    }
}

/// Fetches the topology if an answer has a newer epoch. An older epoch needs nothing: a replica that served the request is behind only on
/// other vnodes, and gossip updates it.
fn look_at_epoch(turn: &mut Turn<'_>, roster: &Roster, from: From, planted: Option<Planted>) {
    if from.epoch > roster.epoch && !Planted::OldEpochObeyed.is_in(planted) {
        turn.out.push(Effect::FetchTopology { node: from.node, epoch: from.epoch });
    }
}

/// How far a version is ahead of the wall clock, if it is too far ahead for any correct clock to have issued it.
fn ahead_ms(turn: &mut Turn<'_>, version: Version) -> Option<u64> {
    turn.clock.look(turn.now_ms);
    let ahead = version.begun_ms().saturating_sub(turn.now_ms);
    (!turn.clock.may_have_given(version, VERSION_AHEAD_MS_MAX)).then_some(ahead)
}
