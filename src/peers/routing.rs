//! What every node of a cluster must know about spread databases. The first group's leader sends it with its status (`summary`).

use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_cluster::groups::{GroupId, group_of};
use ringkv_spread::map::KeyMap;

/// It is a hint for routing: each partition checks what it owns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingTable {
    /// All groups beside the first, also those that no database uses any more.
    pub groups: Vec<GroupId>,
    /// The spread databases, by their numbers.
    pub maps: Vec<(u8, KeyMap)>,
    /// The setting `timeout`.
    pub idle_seconds: u64,
    /// Those of `groups` that are to end. Sessions leave them.
    pub ending: Vec<GroupId>,
    /// The groups that have ended. This is no hint: they had no keys, and their numbers are never used again.
    pub ended: Vec<GroupId>,
    /// The settings of the Redis port, as that encodes them.
    pub settings: Vec<u8>,
    /// The change feed is on, or the cluster is a mirror.
    pub has_feed: bool,
    /// The cluster is a mirror or a fenced source.
    pub is_read_only: bool,
}

fn put_groups(out: &mut Vec<u8>, groups: &[GroupId]) {
    put_varint(out, groups.len() as u64);
    for group in groups {
        put_varint(out, u64::from(*group));
    }
}

fn read_groups(reader: &mut Reader<'_>) -> Result<Vec<GroupId>, Malformed> {
    (0..reader.varint()?).map(|_| reader.varint()?.try_into().map_err(|_| Malformed("an impossible group"))).collect()
}

impl RoutingTable {
    pub fn put(&self, out: &mut Vec<u8>) {
        put_groups(out, &self.groups);
        put_varint(out, self.maps.len() as u64);
        for (number, map) in &self.maps {
            let mut bytes = Vec::new();
            map.encode(&mut bytes);
            out.push(*number);
            put_bytes(out, &bytes);
        }
        put_varint(out, self.idle_seconds);
        put_groups(out, &self.ending);
        put_groups(out, &self.ended);
        put_bytes(out, &self.settings);
        // The table ends its message, so flags that are not set are left out.
        out.extend(self.has_feed.then_some(1));
        out.extend(self.is_read_only.then_some(1));
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<RoutingTable, Malformed> {
        let groups = read_groups(reader)?;
        let maps = (0..reader.varint()?).map(|_| Ok((reader.u8()?, KeyMap::decode(reader.bytes()?)?))).collect::<Result<_, Malformed>>()?;
        let idle_seconds = reader.varint()?;
        let (ending, ended, settings) = (read_groups(reader)?, read_groups(reader)?, reader.bytes()?.to_vec());
        let (has_feed, is_read_only) = (reader.u8() == Ok(1), reader.u8() == Ok(1));
        Ok(RoutingTable { groups, maps, idle_seconds, ending, ended, settings, has_feed, is_read_only })
    }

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
