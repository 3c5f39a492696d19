//! Lists what a leader's clients use most, so that its successor can load it (`ringkv_engine::store::warm`).

use crate::collections::kept::Whole;
use crate::databases::Databases;
use ringkv_command::db::Space;
use ringkv_engine::store::warm::{HotCursor, list_head};

/// Goes through the cache of collections, and then through the engine's caches.
#[derive(Default)]
pub struct HotPlaces {
    table: usize,
    cursor: HotCursor,
}

impl HotPlaces {
    /// Appends the next few places to `list`, perhaps none. Returns false at the end.
    pub fn step(&mut self, databases: &Databases, list: &mut Vec<u8>) -> bool {
        let kept = databases.shared.kept.borrow();
        if self.table < kept.tables() {
            for (database, part) in kept.used_parts(self.table).filter_map(|(index, part)| Some((databases.at(index)?, part))) {
                match part {
                    Whole::Node(id, _) => list_head(list, database.key(Space::Nodes, &id.to_be_bytes())),
                    Whole::Head(head) => list_head(list, database.key(Space::Keys, head.key)),
                }
            }
            self.table += 1;
            return true;
        }
        let tokens_of = |namespace, key: &[u8]| {
            let spaces = databases.all().flat_map(|part| [(part, Space::Keys), (part, Space::Nodes)]);
            spaces.filter(|(part, space)| part.namespace(*space) == namespace).map(|(part, space)| part.key(space, key).token).collect()
        };
        databases.shared.common.engine.list_hot(&mut self.cursor, &tokens_of, list)
    }
}
