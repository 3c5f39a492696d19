//! Notes when a client of this node learns of data that the node's replicas may not have yet: by an invalidation, a message, or a leader's
//! reply to a read. Those replicas catch up before they answer the next read after READONLY.

use ringkv_cluster::groups::{FIRST, group_of};
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_peers::routing::RoutingTable;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_spread::map::KeyMap;
use ringkv_wire::resp::Args;
use std::rc::Rc;

/// It has the first group's watcher at a node of a cluster. Elsewhere it does nothing.
pub(crate) struct Exposure(pub Option<Rc<LeaderWatcher>>);

/// Counts for the group of a key, or for all groups of a database.
fn count(first: &Rc<LeaderWatcher>, map: Option<&KeyMap>, key: Option<&[u8]>) {
    match (map, key) {
        (None, _) => first.count_exposure(FIRST),
        (Some(map), Some(key)) if !map.is_moving() => first.count_exposure(group_of(map.owner(key))),
        (Some(map), _) => {
            for group in RoutingTable::groups_of(map) {
                first.count_exposure(group);
            }
        }
    }
}

impl Exposure {
    /// A key has changed in some database. None: any key may have.
    pub(crate) fn of_change(&self, key: Option<&[u8]>) {
        let Some(first) = &self.0 else { return };
        count(first, None, key);
        for (_, map) in first.routing().iter().flat_map(|routing| &routing.maps) {
            count(first, Some(map), key);
        }
    }

    /// A keyspace notification always counts. Any other message counts if a subscriber takes this node for a replica.
    pub(crate) fn of_message(&self, channel: &[u8], text: &[u8], is_at_replica: bool) {
        if channel.starts_with(b"__keyspace@") {
            self.of_change(channel.splitn(2, |byte| *byte == b':').nth(1));
        } else if channel.starts_with(b"__keyevent@") {
            self.of_change(Some(text));
        } else if is_at_replica {
            self.of_change(None);
        }
    }

    /// A leader has answered a command in the place of a replica. Writes do not count.
    pub(crate) fn of_reply(&self, database: u8, row: &CommandSpec, args: Args<'_>) {
        let Some(first) = self.0.as_ref().filter(|_| row.has_flag(Flag::ReadOnly) || matches!(row.how, How::Eval)) else { return };
        let (routing, mut has_keys) = (first.routing(), false);
        let map = routing.as_ref().and_then(|routing| routing.map(database));
        // A script may read keys that it does not name.
        if !matches!(row.how, How::Eval) {
            row.for_each_key(args, |key| {
                has_keys = true;
                count(first, map, Some(key));
            });
        }
        if !has_keys {
            count(first, map, None);
        }
    }
}
