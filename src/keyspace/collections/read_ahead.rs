//! Reads the next leaves of a long queue from the disk while its clients take the items of the last one.

use crate::collections::kept::Name;
use crate::database::DatabasePart;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_command::db::Space;
use ringkv_io::Class;
use std::rc::Rc;

/// Leaves that a database reads ahead at a time.
const READS_MAX: usize = 128;
/// It remembers up to 2 to the power of this.
const REMEMBERED_BITS: u32 = 11;

/// What a database has read ahead. Pops name most leaves several times.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    reads: usize,
    /// Nodes that were read or found in memory, each at the place of its hash. Empty until there is one.
    seen: Vec<u64>,
}

impl ReadAhead {
    /// Notes a node. False: it was seen before, or there are too many reads for now.
    fn take_up(&mut self, id: u64) -> bool {
        self.seen.resize(1 << REMEMBERED_BITS, 0);
        let place = &mut self.seen[(id.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (u64::BITS - REMEMBERED_BITS)) as usize];
        self.reads < READS_MAX && std::mem::replace(place, id) != id
    }
}

impl DatabasePart {
    /// `ids`: the nearest first. Nothing depends on it: a command that needs a leaf reads it, and tells of a disk that fails.
    pub(crate) fn read_ahead(self: &Rc<DatabasePart>, ids: &[u64]) {
        for &id in ids {
            let mut ahead = self.ahead.borrow_mut();
            if !ahead.take_up(id) || self.has_node_in_memory(id) {
                continue;
            }
            ahead.reads += 1;
            let database = self.clone();
            drop(self.io().spawn(Class::Foreground, async move {
                // Of a longer leaf this reads only the length.
                let _permit = database.shared.common.admit.read(CHUNK_BYTES).await;
                // The engine's cache keeps it.
                let _ = database.engine().read(database.key(Space::Nodes, &id.to_be_bytes())).await;
                database.ahead.borrow_mut().reads -= 1;
            }));
        }
    }

    fn has_node_in_memory(&self, id: u64) -> bool {
        self.shared.kept.borrow().node(Name::node(self.index, id)).is_some()
            || self.engine().peek(self.key(Space::Nodes, &id.to_be_bytes()), |_, _| ()).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leaf_is_taken_up_once_and_only_while_reads_are_free() {
        let (mut ahead, first) = (ReadAhead::default(), 1_700_000_000_000 << 16);
        let taken: usize = (0..1_000).map(|popped| (1..=64).filter(|next| ahead.take_up(first + popped + next)).count()).sum();
        assert_eq!(taken, 1_063);
        ahead.reads = READS_MAX;
        assert!(!ahead.take_up(7));
        ahead.reads -= 1;
        assert!(ahead.take_up(7), "it was not noted");
    }
}
