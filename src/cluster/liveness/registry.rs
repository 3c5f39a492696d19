//! The one thing through which the control core and the shards of a node meet: who is in the cluster, and which topologies there are.
//!
//! From the control core to the shards goes a snapshot of the members, replaced whole, under a generation that a shard compares with the
//! one it knows before it takes the lock; and the name of a topology that is newer than any this node has heard of, for the shard that
//! fetches it; and what the clocks of other nodes show. From the shards to the control core goes the name of the topology that they have.
//! Nobody waits: each lock is held for the copy of a pointer or of a few words.

use crate::gossip::clocks::{Bounds, PeerClocks, Reading, majority};
use crate::gossip::member::{Profile, Record, State};
use crate::gossip::wire::Newest;
use crate::topology::words;
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_base::time::{Mono, WallMs};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What is known of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: u64,
    pub state: State,
    pub incarnation: u64,
    pub profile: Profile,
}

impl From<Record> for Member {
    fn from(record: Record) -> Member {
        let Record { node, state, incarnation, profile, .. } = record;
        Member { node, state, incarnation, profile }
    }
}

/// Who is known at one moment: this node, and all that gossip has not forgotten, the dead and the left among them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    cluster: u64,
    me: u64,
    /// By node.
    list: Vec<Member>,
}

impl Members {
    /// `me` must be one of `list`. `cluster` is `gossip::CLUSTER_UNKNOWN` while this node has not met the one that it joins.
    pub fn new(cluster: u64, me: u64, list: impl IntoIterator<Item = Member>) -> Members {
        let mut list: Vec<Member> = list.into_iter().collect();
        list.sort_unstable_by_key(|member| member.node);
        assert!(list.windows(2).all(|pair| pair[0].node < pair[1].node), "a node is known once");
        assert!(list.binary_search_by_key(&me, |member| member.node).is_ok(), "a node knows itself");
        Members { cluster, me, list }
    }

    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    /// This node.
    pub fn me(&self) -> u64 {
        self.me
    }

    /// All, this node among them, by node id.
    pub fn list(&self) -> &[Member] {
        &self.list
    }

    pub fn get(&self, node: u64) -> Option<&Member> {
        let at = self.list.binary_search_by_key(&node, |member| member.node).ok()?;
        Some(&self.list[at])
    }

    /// The newest version that all of these nodes know, by what is known of them, the dead among them; none where one of them is unknown.
    pub fn version_of_all(&self, nodes: impl IntoIterator<Item = u64>) -> Option<u16> {
        let version = |node| self.get(node).map(|member| member.profile.protocol.max.min(member.profile.format.max));
        nodes.into_iter().map(version).reduce(|one, other| Some(one?.min(other?))).flatten()
    }

    /// Alive or suspect. Nobody unknown is.
    pub fn is_live(&self, node: u64) -> bool {
        self.get(node).is_some_and(|member| member.state.is_live())
    }
}

/// A topology that is newer than any this node had heard of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewerTopology {
    pub newest: Newest,
    /// Who told. It has at least heard of it; whoever has it serves as well.
    pub from: u64,
}

/// Where gossip may find nodes that it does not hear of, as `host:port`.
#[derive(Default)]
struct Homes {
    /// By the topology.
    known: Vec<String>,
    /// By names that were looked up.
    named: Vec<String>,
    is_new: bool,
}

/// The clocks of other nodes.
#[derive(Default)]
struct Readings {
    all: Vec<Reading>,
    /// The nodes of the topology, once there is one.
    nodes: Option<Vec<u64>>,
    /// This node's own clock when another node last accepted a link of it.
    accepted: Option<Bounds>,
}

impl Readings {
    /// A single clock does not outvote this node's own if a link has confirmed that.
    fn majority(&self) -> Option<Bounds> {
        let bounds = majority(self.counted())?;
        let own = self.accepted.filter(|own| self.counted().count() == 1 && own.is_refused_by(bounds));
        Some(own.map_or(bounds, |own| Bounds { least: own.least.min(bounds.least), most: own.most.max(bounds.most) }))
    }

    /// The last readings of removed nodes must not outvote the nodes that are left.
    fn counted(&self) -> impl Iterator<Item = Reading> {
        self.all.iter().copied().filter(|reading| self.nodes.as_ref().is_none_or(|nodes| nodes.contains(&reading.node)))
    }
}

/// Where the two meet.
pub struct MemberRegistry {
    generation: AtomicU64,
    /// Counts all that the shards were woken for.
    news: AtomicU64,
    members: Mutex<Arc<Members>>,
    /// The topology that the shards have. (Epoch and hash belong together, so they are not two atomic words.)
    topology: Mutex<Newest>,
    newer: Mutex<Option<NewerTopology>>,
    homes: Mutex<Homes>,
    /// Where most other clocks stand (`majority`), for every write to look at; `least` above `most`: not known yet.
    clock_least: AtomicI64,
    clock_most: AtomicI64,
    /// Those bounds are of one clock, and nothing has confirmed this node's own.
    is_one_clock: AtomicBool,
    readings: Mutex<Readings>,
    wake: Box<dyn Fn() + Send + Sync>,
}

impl MemberRegistry {
    /// A registry on which nobody is known, this node included. `wake` is called, on the control core's thread, when there is something new
    /// for the shards; it must not block.
    pub fn new(wake: Box<dyn Fn() + Send + Sync>) -> MemberRegistry {
        MemberRegistry {
            generation: AtomicU64::new(0),
            news: AtomicU64::new(0),
            members: Mutex::default(),
            topology: Mutex::default(),
            newer: Mutex::default(),
            homes: Mutex::default(),
            clock_least: AtomicI64::new(i64::MAX),
            clock_most: AtomicI64::new(i64::MIN),
            is_one_clock: AtomicBool::new(true),
            readings: Mutex::default(),
            wake,
        }
    }

    /// Replaces the snapshot and wakes the shards, if it says anything new.
    pub fn publish(&self, members: Members) {
        let mut held = lock(&self.members);
        if **held == members {
            return;
        }
        *held = Arc::new(members);
        // Inside the lock: who sees the new generation gets what belongs to it, or what is newer.
        self.generation.fetch_add(1, Ordering::Release);
        drop(held);
        self.wake();
    }

    /// Rises with each new snapshot; 0: there was none yet.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The newest snapshot.
    pub fn get(&self) -> Arc<Members> {
        lock(&self.members).clone()
    }

    /// The shards have this topology now. An older one than was told before changes nothing.
    pub fn set_topology(&self, epoch: u64, hash: u64) {
        let mut held = lock(&self.topology);
        if epoch > held.epoch {
            *held = Newest { epoch, hash };
        }
    }

    /// The newest topology that the shards have; epoch 0: none.
    pub fn topology(&self) -> Newest {
        *lock(&self.topology)
    }

    /// There is a newer topology somewhere. One is kept, the newest; the shards are woken.
    pub fn hear_of(&self, newer: NewerTopology) {
        let mut held = lock(&self.newer);
        if held.is_some_and(|held| held.newest.epoch > newer.newest.epoch) {
            return;
        }
        *held = Some(newer);
        drop(held);
        self.wake();
    }

    /// Where the topology has the other nodes' gossip.
    pub fn set_homes(&self, known: Vec<String>) {
        let mut homes = lock(&self.homes);
        if homes.known != known {
            (homes.known, homes.is_new) = (known, true);
        }
    }

    /// Where names that the operator gave lead to now.
    pub fn set_named(&self, named: Vec<String>) {
        let mut homes = lock(&self.homes);
        if homes.named != named {
            (homes.named, homes.is_new) = (named, true);
        }
    }

    /// For gossip: all of these, if they have changed since it asked last; what the operator named first.
    pub fn take_homes(&self) -> Option<Vec<String>> {
        let mut homes = lock(&self.homes);
        std::mem::take(&mut homes.is_new).then(|| homes.named.iter().chain(&homes.known).cloned().collect())
    }

    /// The clocks of other nodes as they are known now.
    pub fn set_clocks(&self, clocks: &PeerClocks) {
        self.change_readings(|readings| readings.all = clocks.readings().collect());
    }

    /// Only the clocks of these nodes count from now on.
    pub fn set_nodes(&self, nodes: Vec<u64>) {
        self.change_readings(|readings| readings.nodes = Some(nodes));
    }

    /// Another node has accepted a link, so its clock was close to this one.
    pub fn set_accepted_clock(&self, now: Mono, wall_ms: WallMs) {
        self.change_readings(|readings| readings.accepted = Some(Bounds::of(now, wall_ms)));
    }

    fn change_readings(&self, change: impl FnOnce(&mut Readings)) {
        let readings = &mut *lock(&self.readings);
        change(readings);
        let bounds = readings.majority().unwrap_or(Bounds { least: i64::MAX, most: i64::MIN });
        // Who reads one of the two anew and the other not judges by bounds that both were true a moment ago.
        self.clock_least.store(bounds.least, Ordering::Relaxed);
        self.clock_most.store(bounds.most, Ordering::Relaxed);
        self.is_one_clock.store(readings.counted().count() < 2 && readings.accepted.is_none(), Ordering::Relaxed);
    }

    /// If `clocks` and this node's own differ, nothing tells which is right.
    #[inline]
    pub fn is_one_against_one(&self) -> bool {
        self.is_one_clock.load(Ordering::Relaxed)
    }

    /// Where most other clocks stand; None before any is known.
    #[inline]
    pub fn clocks(&self) -> Option<Bounds> {
        let bounds = Bounds { least: self.clock_least.load(Ordering::Relaxed), most: self.clock_most.load(Ordering::Relaxed) };
        (bounds.least != i64::MAX && bounds.most != i64::MIN).then_some(bounds)
    }

    /// What is wrong with this node's clock, which shows `wall_ms`.
    pub fn clock_trouble(&self, now: Mono, wall_ms: WallMs) -> Option<String> {
        let lead_ms = self.clocks()?.lead_ms(now, wall_ms);
        is_off(lead_ms).then(|| words::clock_off(lead_ms))
    }

    /// What is wrong with the clocks of this and other nodes, a sentence each. Who is wrong itself says nothing of others.
    pub fn clock_troubles(&self, now: Mono, wall_ms: WallMs) -> Vec<String> {
        if let Some(trouble) = self.clock_trouble(now, wall_ms) {
            return vec![trouble];
        }
        let readings = lock(&self.readings);
        let leads = readings.counted().map(|reading| (reading.node, -reading.bounds.lead_ms(now, wall_ms)));
        leads.filter(|(_, lead_ms)| is_off(*lead_ms)).map(|(node, lead_ms)| words::clock_of(node, lead_ms)).collect()
    }

    fn wake(&self) {
        self.news.fetch_add(1, Ordering::Release);
        (self.wake)();
    }

    /// Rises whenever there is something new for the shards.
    #[inline]
    pub fn news(&self) -> u64 {
        self.news.load(Ordering::Acquire)
    }

    /// For the shard that fetches topologies: the newest that was heard of since it asked last. It is told once: a fetch that fails is to
    /// be tried again, from `from` or from any other live member.
    pub fn take_newer(&self) -> Option<NewerTopology> {
        lock(&self.newer).take()
    }
}

impl std::fmt::Debug for MemberRegistry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MemberBoard(generation {})", self.generation())
    }
}

fn is_off(lead_ms: i64) -> bool {
    lead_ms.unsigned_abs() > CLOCK_SKEW_MS_MAX
}

/// Values are replaced whole, so a panic elsewhere leaves nothing half done.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::Now;
    use crate::gossip::member::{Address, Rack, Versions};

    fn member(node: u64, state: State) -> Member {
        let address = |port| Address::v4([10, 0, 0, node as u8], port);
        let versions = Versions { min: 1, max: 1 };
        let profile = Profile {
            native: address(7400),
            gossip: address(7490),
            cores: 1,
            weight: 1,
            rack: Rack::default(),
            protocol: versions,
            format: versions,
        };
        Member { node, state, incarnation: 1, profile }
    }

    fn registry() -> (MemberRegistry, Arc<AtomicU64>) {
        let woken = Arc::new(AtomicU64::new(0));
        let count = woken.clone();
        (MemberRegistry::new(Box::new(move || _ = count.fetch_add(1, Ordering::Relaxed))), woken)
    }

    #[test]
    fn a_snapshot_says_who_is_live() {
        let list = [member(3, State::Suspect), member(1, State::Alive), member(2, State::Dead), member(4, State::Left)];
        let members = Members::new(9, 1, list);
        assert_eq!([1, 2, 3, 4, 5].map(|node| members.is_live(node)), [true, false, true, false, false]);
        assert_eq!((members.cluster(), members.me(), members.list().len()), (9, 1, 4));
        assert_eq!(members.get(2), Some(&member(2, State::Dead)));
        assert!(!Members::default().is_live(0), "0 means no node");
    }

    #[test]
    fn a_version_is_of_all_when_the_last_that_is_known_has_it() {
        let of = |node, protocol, format| {
            let known = member(node, State::Alive);
            let versions = |max| Versions { min: 1, max };
            Member { profile: Profile { protocol: versions(protocol), format: versions(format), ..known.profile }, ..known }
        };
        let members = Members::new(9, 1, [of(1, 3, 3), of(2, 2, 3), of(3, 3, 1), of(5, 3, 2)]);
        let all = |nodes: &[u64]| members.version_of_all(nodes.iter().copied());
        assert_eq!((all(&[1]), all(&[1, 5]), all(&[5, 2]), all(&[1, 2, 3])), (Some(3), Some(2), Some(2), Some(1)));
        assert_eq!((all(&[1, 4]), all(&[4, 1]), all(&[])), (None, None, None), "who is not known may know nothing");
    }

    #[test]
    fn shards_are_woken_for_what_is_new_and_only_for_that() {
        let (registry, woken) = registry();
        assert_eq!((registry.generation(), registry.get().list().len()), (0, 0));
        let alone = || Members::new(9, 1, [member(1, State::Alive)]);
        registry.publish(alone());
        let held = registry.get();
        registry.publish(alone());
        assert_eq!((registry.generation(), woken.load(Ordering::Relaxed)), (1, 1));
        registry.publish(Members::new(9, 1, [member(1, State::Alive), member(2, State::Alive)]));
        assert_eq!((registry.generation(), woken.load(Ordering::Relaxed)), (2, 2));
        assert!(registry.get().is_live(2) && !held.is_live(2), "who holds a snapshot holds what it was");
    }

    #[test]
    fn homes_are_told_when_they_change() {
        let (registry, _) = registry();
        assert_eq!(registry.take_homes(), None);
        registry.set_homes(vec!["10.0.0.2:7490".into()]);
        registry.set_named(vec!["10.0.0.9:7490".into()]);
        assert_eq!(registry.take_homes(), Some(vec!["10.0.0.9:7490".to_owned(), "10.0.0.2:7490".to_owned()]));
        registry.set_homes(vec!["10.0.0.2:7490".into()]);
        assert_eq!(registry.take_homes(), None, "the same is no news");
        registry.set_named(Vec::new());
        assert_eq!(registry.take_homes().map(|homes| homes.len()), Some(1));
    }

    #[test]
    fn a_clock_that_is_off_is_named_by_those_that_are_right() {
        let now = |wall_ms| Now { mono: Mono(0), wall_ms };
        let said = |ours: u64, others: &[(u64, u64)]| {
            let (registry, mut clocks) = (registry().0, PeerClocks::default());
            others.iter().for_each(|(node, wall_ms)| clocks.told(now(ours), *node, *wall_ms));
            registry.set_clocks(&clocks);
            assert_eq!(
                registry.clock_trouble(Mono(0), ours).is_some(),
                registry.clock_troubles(Mono(0), ours).join("").contains("this node's clock is")
            );
            registry.clock_troubles(Mono(0), ours)
        };
        assert_eq!(said(9000, &[]), [""; 0]);
        assert_eq!(said(9000, &[(2, 9400), (3, 8600)]), [""; 0], "as clocks are");
        assert_eq!(said(9000, &[(2, 9000), (3, 17_000)]), ["the clock of node 3 is 8.0 s ahead of this node's"]);
        let ahead = "this node's clock is 8.0 s ahead of those of most other nodes: set it, as with chrony; it takes no writes until then";
        assert_eq!(said(17_000, &[(1, 9000), (2, 9000)]), [ahead]);
        let behind = "this node's clock is 8.0 s behind those of most other nodes: set it, as with chrony";
        assert_eq!(said(1000, &[(1, 9000), (2, 9000)]), [behind]);
    }

    #[test]
    fn one_wrong_clock_does_not_outvote_a_node_that_has_a_link() {
        const HOUR_MS: u64 = 3_600_000;
        let lead_ms = |others: &[u64], accepted, ours| {
            let (registry, mut clocks) = (registry().0, PeerClocks::default());
            (2..).zip(others).for_each(|(node, hours)| clocks.told(Now { mono: Mono(0), wall_ms: 0 }, node, hours * HOUR_MS));
            registry.set_clocks(&clocks);
            registry.set_accepted_clock(Mono(0), accepted * HOUR_MS);
            registry.clocks().unwrap().lead_ms(Mono(0), ours * HOUR_MS) / HOUR_MS as i64
        };
        assert_eq!([lead_ms(&[1], 5, 5), lead_ms(&[9], 5, 5)], [0, 0]);
        assert_eq!(lead_ms(&[5], 5, 7), 2, "its own clock was set since");
        assert_eq!(lead_ms(&[1, 1], 5, 5), 4, "two are a majority");
    }

    #[test]
    fn the_clocks_of_removed_nodes_do_not_count() {
        let (registry, mut clocks) = (registry().0, PeerClocks::default());
        for (node, wall_ms) in [(2, 9000), (3, 9000), (4, 60_000)] {
            clocks.told(Now { mono: Mono(0), wall_ms }, node, wall_ms);
        }
        for (nodes, troubles) in [(vec![1, 2, 3, 4], 1), (vec![1], 0), (vec![1, 4], 0), (vec![1, 2], 1)] {
            registry.set_clocks(&clocks);
            registry.set_nodes(nodes);
            assert_eq!(registry.clock_troubles(Mono(0), 60_000).len(), troubles);
        }
    }

    #[test]
    fn the_newest_topology_counts_both_ways() {
        let (registry, woken) = registry();
        for (epoch, hash) in [(5, 50), (4, 40), (5, 51)] {
            registry.set_topology(epoch, hash);
            assert_eq!(registry.topology(), Newest { epoch: 5, hash: 50 });
        }
        assert_eq!((registry.take_newer(), woken.load(Ordering::Relaxed)), (None, 0));
        let newer = |epoch| NewerTopology { newest: Newest { epoch, hash: epoch * 10 }, from: epoch };
        [6, 8, 7].into_iter().for_each(|epoch| registry.hear_of(newer(epoch)));
        assert_eq!((registry.take_newer(), registry.take_newer()), (Some(newer(8)), None));
        assert_eq!(woken.load(Ordering::Relaxed), 2);
    }
}
