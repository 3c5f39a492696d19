//! What every node of a cluster must know about spread databases. The first group's leader sends it with its status (`summary`).

use super::coded::coded_struct;
use ringkv_cluster::groups::{GroupId, group_of};
use ringkv_spread::map::KeyMap;

/// It is a hint for routing: each partition checks what it owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Atlas {
    /// All groups beside the first, also those that no database uses any more.
    pub groups: Vec<GroupId>,
    /// The spread databases, by their numbers.
    pub maps: Vec<(u8, KeyMap)>,
    /// The setting `timeout`.
    pub idle_seconds: u64,
}

coded_struct!(Atlas { groups, maps, idle_seconds });

impl Atlas {
    /// None: the database is not spread.
    #[inline]
    pub fn map(&self, number: u8) -> Option<&KeyMap> {
        self.maps.iter().find(|(known, _)| *known == number).map(|(_, map)| map)
    }

    /// The groups that have keys of a spread database, each once.
    pub fn groups_of(map: &KeyMap) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = map.partitions().into_iter().map(group_of).collect();
        groups.dedup();
        groups
    }
}
