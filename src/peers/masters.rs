//! A database of a cluster as clients of Redis Cluster see it: slots, and a master for each.
//!
//! A slot belongs to the group that would have its keys if all of them were spread. Its master is that group's leader. This only guides
//! clients, since any node serves any key.

use super::announce::Contacts;
use super::watcher::LeaderWatcher;
use ringkv_base::checksum::hash64;
use ringkv_base::record::slot_of;
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_spread::map::{KeyMap, Layout};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long a thread waits to hear of a group's leader. It begins to watch a group when it first needs it.
const NEWS_MAX: Duration = Duration::from_millis(300);

/// A cursor has the upper 37 bits of a place, and then 16 bits that stand for the share.
const GRAIN_BITS: u32 = 13;
const TAG_BITS: u32 = 16;
/// The tag of a scan that shows the keys of all slots.
const UNFILTERED: u16 = 0;

/// The group of a slot.
pub fn group_of_slot(layout: &Layout, slot: u16) -> GroupId {
    group_of(layout.partition_of_slot(slot))
}

/// A group's leader, if it answers in time and clients can reach it.
pub fn reachable_leader(watcher: &LeaderWatcher, contacts: &Contacts) -> Option<u64> {
    watcher.leader().map(|leader| leader.node).filter(|node| watcher.hears(*node) && contacts.nodes.contains_key(node))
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

    pub fn share_of(self, node: u64) -> SlotShare {
        let groups = self.of_group.iter().filter(|(_, master)| **master == node).map(|(group, _)| *group).collect();
        SlotShare { layout: self.layout, groups }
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
}

/// Where a scan of one master goes on.
#[derive(Debug, PartialEq, Eq)]
pub struct Resumed {
    pub place: u64,
    /// False: the master's slots have changed since the scan began. It shows all keys from now on, so it misses none of its old slots.
    pub is_filtered: bool,
}

impl SlotShare {
    /// A page of a scan ends at a multiple of this.
    pub const GRAIN: u64 = 1 << GRAIN_BITS;

    pub fn has_key(&self, key: &[u8]) -> bool {
        self.groups.contains(&group_of_slot(&self.layout, slot_of(key)))
    }

    fn tag(&self) -> u16 {
        let numbers = self.layout.partitions().iter().chain(&self.groups);
        (hash64(&numbers.flat_map(|number| number.to_le_bytes()).collect::<Vec<u8>>()) as u16).max(UNFILTERED + 1)
    }

    pub fn resume(&self, cursor: u64) -> Resumed {
        Resumed { place: cursor >> TAG_BITS << GRAIN_BITS, is_filtered: cursor == 0 || cursor as u16 == self.tag() }
    }

    pub fn cursor(&self, Resumed { place, is_filtered }: Resumed) -> u64 {
        debug_assert!(place > 0 && place.is_multiple_of(SlotShare::GRAIN));
        place >> GRAIN_BITS << TAG_BITS | u64::from(if is_filtered { self.tag() } else { UNFILTERED })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_spread::map::{Kind, PLACES, Rule};

    fn share(groups: &[GroupId]) -> SlotShare {
        let layout = Layout::plain(0).with_rule(Rule { kind: Kind::Spread, prefix: Vec::new() }, vec![300, 301]).expect("it is sound");
        SlotShare { layout, groups: groups.to_vec() }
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
        assert_eq!(before.resume(0), Resumed { place: 0, is_filtered: true });
        let cursor = before.cursor(Resumed { place, is_filtered: true });
        assert!(cursor < 1 << 53);
        assert_eq!(before.resume(cursor), Resumed { place, is_filtered: true });
        assert_eq!(after.resume(cursor), Resumed { place, is_filtered: false });
        assert!(!before.resume(after.cursor(after.resume(cursor))).is_filtered);
    }
}
