//! A database of a cluster as clients of Redis Cluster see it: slots, and a master for each.
//!
//! A slot belongs to the group that would have its keys if all of them were spread. Its master is that group's leader. This only guides
//! clients, since any node serves any key.

use super::announce::Contacts;
use super::watcher::LeaderWatcher;
use ringkv_base::checksum::{hash64, hash64_seeded};
use ringkv_base::record::slot_of;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_spread::map::{KeyMap, Layout};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long a thread waits to hear of a group's leader. It begins to watch a group when it first needs it.
const NEWS_MAX: Duration = Duration::from_millis(300);

/// A cursor has the upper 37 bits of a place, and then 16 bits that stand for the share.
const GRAIN_BITS: u32 = 13;
const TAG_BITS: u32 = 16;
/// The tags of scans that show the keys of all slots: since a change of the masters, or from their first page on.
const OVERTAKEN: u16 = 0;
const WHOLE: u16 = 1;
/// A client goes from one master's last page to the next master within this time.
const NEXT_MASTER_WITHIN: Duration = Duration::from_secs(5);

/// The group of a slot.
pub fn group_of_slot(layout: &Layout, slot: u16) -> GroupId {
    group_of(layout.partition_of_slot(slot))
}

/// A group's leader, if it answers in time and clients can reach it.
pub fn reachable_leader(watcher: &LeaderWatcher, contacts: &Contacts) -> Option<u64> {
    watcher.leader().map(|leader| leader.node).filter(|node| watcher.hears(*node) && contacts.nodes.contains_key(node))
}

/// Stands for a node's replica port where a node's id is expected. It is its own inverse.
pub fn replica_id(node: u64) -> u64 {
    !node
}

/// The masters of one database, as one thread knows them now.
pub struct Masters {
    pub contacts: Arc<Contacts>,
    layout: Layout,
    of_group: BTreeMap<GroupId, u64>,
    owners: BTreeMap<GroupId, Vec<u64>>,
}

impl Masters {
    /// `first` is the first group's watcher. None: this thread has not heard that group's leader yet.
    pub async fn of(first: &Rc<LeaderWatcher>, database: u8) -> Option<Masters> {
        if first.routing().is_none() {
            first.io.within(NEWS_MAX, first.find()).await;
        }
        let map = first.routing()?.map(database).cloned().unwrap_or_else(|| KeyMap::plain(FIRST));
        let watchers: Vec<Rc<LeaderWatcher>> = map.partitions().into_iter().map(|partition| first.of(group_of(partition))).collect();
        let news = async {
            for watcher in &watchers {
                watcher.find().await;
            }
        };
        first.io.within(NEWS_MAX, news).await;
        let contacts = first.nodes.contacts()?;
        let of_group = watchers.iter().map(|watcher| Some((watcher.group(), master_of(watcher, &contacts)?))).collect::<Option<_>>()?;
        let owners = watchers.iter().filter_map(|watcher| Some((watcher.group(), watcher.nodes.placement()?.owners.clone()))).collect();
        Some(Masters { contacts, owners, layout: map.target().clone(), of_group })
    }

    pub fn of_slot(&self, slot: u16) -> u64 {
        self.of_group[&group_of_slot(&self.layout, slot)]
    }

    /// The nodes that have replicas of a slot.
    pub fn owners_of_slot(&self, slot: u16) -> &[u64] {
        self.owners.get(&group_of_slot(&self.layout, slot)).map_or(&[], |owners| owners)
    }

    fn follows(&self, node: u64, group: GroupId) -> bool {
        self.of_group[&group] != node && self.owners.get(&group).is_some_and(|owners| owners.contains(&node))
    }

    pub fn groups_of(&self, master: u64) -> Vec<GroupId> {
        self.of_group.iter().filter(|(_, node)| **node == master).map(|(group, _)| *group).collect()
    }

    /// The part of a master's groups that a node follows, rounded down. None: that master has no slots.
    pub fn followed_percent(&self, node: u64, master: u64) -> Option<usize> {
        let groups = self.groups_of(master);
        (100 * groups.iter().filter(|group| self.follows(node, **group)).count()).checked_div(groups.len())
    }

    /// A replica of Redis has one master. A node names the one that it follows most. Among equals it takes the next lower id, in a
    /// circle, so that the masters get different replicas.
    pub fn master_of_replica(&self, node: u64) -> u64 {
        let rank = |master: &u64| (self.followed_percent(node, *master), master.wrapping_sub(node));
        BTreeSet::from_iter(self.of_group.values().copied()).into_iter().max_by_key(rank).unwrap_or(node)
    }

    /// The slots of a master, or of a `replica_id`. A replica has those that it follows, and all of the master that it names.
    pub fn share_of(self, id: u64) -> SlotShare {
        let replica = Some(replica_id(id)).filter(|node| self.contacts.nodes.contains_key(node) && !self.contacts.nodes.contains_key(&id));
        let master = replica.map_or(id, |node| self.master_of_replica(node));
        let is_shown = |group: &GroupId| self.of_group[group] == master || replica.is_some_and(|node| self.follows(node, *group));
        let groups = self.of_group.keys().copied().filter(is_shown).collect();
        let numbers = self.layout.partitions().iter().map(|partition| u64::from(*partition)).chain(self.of_group.values().copied());
        let masters = hash64(&numbers.flat_map(u64::to_le_bytes).collect::<Vec<u8>>());
        SlotShare { layout: self.layout, groups, masters, is_unsettled: false }
    }
}

/// A group without a leader gets an owner that answers, or any node that runs. That node holds commands until the election is over.
/// A node without a majority names a silent owner instead. If it is the one that is cut off, its clients get to the nodes that work.
fn master_of(watcher: &LeaderWatcher, contacts: &Contacts) -> Option<u64> {
    let owners = watcher.nodes.placement().map(|placement| placement.owners.clone()).unwrap_or_default();
    let owner = || owners.iter().copied().find(|node| watcher.hears(*node) && contacts.nodes.contains_key(node));
    let any = || contacts.nodes.iter().min_by_key(|(_, contact)| !contact.is_alive).map(|(node, _)| *node);
    let silent = || owners.iter().copied().find(|node| !contacts.has_majority && contacts.nodes.get(node).is_some_and(|it| !it.is_alive));
    reachable_leader(watcher, contacts).or_else(silent).or_else(owner).or_else(any)
}

/// The slots of one master. Clients ask every master for its keys, and add up the answers.
pub struct SlotShare {
    layout: Layout,
    pub groups: Vec<GroupId>,
    /// A hash of which master has which slots.
    masters: u64,
    /// A new scan shows the keys of all slots: see `RecentScans`.
    is_unsettled: bool,
}

/// Many clients scan the masters one after another. If slots move meanwhile to a master that such a client has passed or does not know,
/// its next master must show all keys. One leader runs the scans of all masters, so it sees when one of them was overtaken by a change.
#[derive(Default)]
pub struct RecentScans {
    /// The masters at the last page, and its time.
    last: Option<(u64, Mono)>,
    overtaken_at: Option<Mono>,
}

impl RecentScans {
    /// Call it before each page.
    pub fn note(&mut self, share: &mut SlotShare, cursor: u64, now: Mono) {
        let is_recent = |at: Mono| now.since(at) <= NEXT_MASTER_WITHIN;
        let has_changed = self.last.replace((share.masters, now)).is_some_and(|(masters, at)| masters != share.masters && is_recent(at));
        if has_changed || share.resume(cursor).tag == OVERTAKEN {
            self.overtaken_at = Some(now);
        }
        share.is_unsettled = self.overtaken_at.is_some_and(is_recent);
    }
}

/// Where a scan of one master goes on.
#[derive(Debug, PartialEq, Eq)]
pub struct Resumed {
    pub place: u64,
    pub tag: u16,
}

impl Resumed {
    /// Whether it shows only the keys of its master.
    pub fn is_filtered(&self) -> bool {
        self.tag > WHOLE
    }
}

impl SlotShare {
    /// A page of a scan ends at a multiple of this.
    pub const GRAIN: u64 = 1 << GRAIN_BITS;

    pub fn has_key(&self, key: &[u8]) -> bool {
        self.groups.contains(&group_of_slot(&self.layout, slot_of(key)))
    }

    fn tag(&self) -> u16 {
        (hash64_seeded(&self.groups.iter().flat_map(|group| group.to_le_bytes()).collect::<Vec<u8>>(), self.masters) as u16).max(WHOLE + 1)
    }

    pub fn resume(&self, cursor: u64) -> Resumed {
        let tag = match cursor {
            0 if self.is_unsettled => WHOLE,
            0 => self.tag(),
            _ if [WHOLE, self.tag()].contains(&(cursor as u16)) => cursor as u16,
            _ => OVERTAKEN,
        };
        Resumed { place: cursor >> TAG_BITS << GRAIN_BITS, tag }
    }

    pub fn cursor(&self, Resumed { place, tag }: Resumed) -> u64 {
        debug_assert!(place > 0 && place.is_multiple_of(SlotShare::GRAIN));
        place >> GRAIN_BITS << TAG_BITS | u64::from(tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_spread::map::{Kind, PLACES, Rule};

    fn share(groups: &[GroupId]) -> SlotShare {
        let layout = Layout::plain(0).with_rule(Rule { kind: Kind::Spread, prefix: Vec::new() }, vec![300, 301]).expect("it is sound");
        SlotShare { layout, groups: groups.to_vec(), masters: 1, is_unsettled: false }
    }

    /// Nodes 1 to 5. The first owner of each group leads it.
    fn masters(owners: &[(GroupId, [u64; 3])]) -> Masters {
        let contact = crate::announce::Contact { host: String::new(), port: 1, replica_port: 2, is_alive: true };
        Masters {
            contacts: Arc::new(Contacts { nodes: (1..=5).map(|node| (node, contact.clone())).collect(), ..Contacts::default() }),
            layout: share(&[]).layout,
            of_group: owners.iter().map(|(group, nodes)| (*group, nodes[0])).collect(),
            owners: owners.iter().map(|(group, nodes)| (*group, nodes.to_vec())).collect(),
        }
    }

    #[test]
    fn a_replica_names_one_master_and_scans_all_slots_that_it_is_listed_for() {
        let even = [(0, [1, 2, 3]), (300, [2, 3, 1]), (301, [3, 1, 2])];
        assert_eq!([1, 2, 3].map(|node| masters(&even).master_of_replica(node)), [3, 1, 2]);
        assert_eq!(masters(&even).share_of(replica_id(1)).groups, [300, 301]);
        assert_eq!(masters(&even).share_of(1).groups, [0]);
        let sparse = [(0, [1, 2, 3]), (300, [1, 4, 5]), (301, [2, 3, 4])];
        assert_eq!([4, 5].map(|node| masters(&sparse).master_of_replica(node)), [2, 1]);
        assert_eq!([4, 5].map(|node| masters(&sparse).share_of(replica_id(node)).groups), [[300, 301], [0, 300]]);
    }

    #[test]
    fn each_key_is_in_one_share_by_its_slot_alone() {
        let shares = [share(&[0, 301]), share(&[300]), share(&[])];
        let holders = |key: &str| shares.iter().map(|share| share.has_key(key.as_bytes())).collect::<Vec<_>>();
        for number in 0..100 {
            assert_eq!(holders(&format!("{number}")).iter().filter(|has| **has).count(), 1);
            assert_eq!(holders(&format!("rq:{{{number}}}")), holders(&format!("{number}")));
        }
    }

    #[test]
    fn a_cursor_fits_53_bits_and_shows_all_keys_once_the_share_has_changed() {
        let (before, after, place) = (share(&[0, 301]), share(&[0]), PLACES - SlotShare::GRAIN);
        assert_eq!(before.resume(0), Resumed { place: 0, tag: before.tag() });
        let cursor = before.cursor(Resumed { place, tag: before.tag() });
        assert!(cursor < 1 << 53);
        assert_eq!(before.resume(cursor), Resumed { place, tag: before.tag() });
        assert_eq!(after.resume(cursor), Resumed { place, tag: OVERTAKEN });
        assert!(!before.resume(after.cursor(after.resume(cursor))).is_filtered());
    }

    #[test]
    fn the_master_behind_an_overtaken_scan_shows_all_keys_and_later_ones_do_not() {
        let mut recent = RecentScans::default();
        // Returns whether the page was filtered, and the next cursor.
        let mut page = |masters: u64, cursor: u64, second: u64| {
            let mut share = SlotShare { masters, ..share(&[300]) };
            recent.note(&mut share, cursor, Mono(0).plus(Duration::from_secs(second)));
            let resumed = share.resume(cursor);
            (resumed.is_filtered(), share.cursor(Resumed { place: SlotShare::GRAIN, ..resumed }))
        };
        let first = page(1, 0, 0);
        let overtaken = page(2, first.1, 60);
        let last = page(2, overtaken.1, 120);
        let next = page(2, 0, 121);
        assert_eq!(
            [first, overtaken, last, next, page(2, next.1, 130), page(2, 0, 131)].map(|it| it.0),
            [true, false, false, false, false, true]
        );
        assert!(!page(3, 0, 132).0, "a change between two masters");
        assert!(page(4, 0, 200).0, "a change without a scan");
    }
}
