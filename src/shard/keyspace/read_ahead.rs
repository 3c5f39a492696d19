//! Reads the next leaves of a long queue from the disk while its clients take the items of the last one.

use super::kept::Name;
use super::partition::Partition;
use crate::command::db::Space;
use crate::io::Class;
use crate::limits::ELEMENT_BYTES_MAX;
use std::rc::Rc;

/// Leaves that a partition reads ahead at a time.
const READS_MAX: usize = 64;

impl Partition {
    /// `ids`: the nearest first. Nothing depends on it: a command that needs a leaf reads it, and tells of a disk that fails.
    pub(super) fn read_ahead(self: &Rc<Partition>, ids: &[u64]) {
        // Those between were asked for earlier.
        if ids.first().into_iter().chain(ids.last()).all(|id| self.has_node_in_memory(*id)) {
            return;
        }
        for &id in ids {
            let mut reading = self.reading.borrow_mut();
            if reading.len() >= READS_MAX || reading.contains(&id) || self.has_node_in_memory(id) {
                continue;
            }
            reading.push(id);
            let partition = self.clone();
            drop(self.io().spawn(Class::Foreground, async move {
                let _permit = partition.shared.common.admit.read(ELEMENT_BYTES_MAX).await;
                // The engine's cache keeps it.
                let _ = partition.engine().read(partition.key(Space::Nodes, &id.to_be_bytes())).await;
                partition.reading.borrow_mut().retain(|other| *other != id);
            }));
        }
    }

    fn has_node_in_memory(&self, id: u64) -> bool {
        self.shared.kept.borrow().node(Name::node(self.volume, id)).is_some()
            || self.engine().peek(self.key(Space::Nodes, &id.to_be_bytes()), |_, _| ()).is_ok()
    }
}
