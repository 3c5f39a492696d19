//! Repair keeps trees, comparisons and sessions only for the namespaces that are in use (rule O4).
//!
//! A core begins to use a namespace when it has data of it, or when another replica asks about it. A replica that has missed all writes
//! has no data. So a core that uses a namespace compares one vnode with each core of each other owner early, and again in every round.

use crate::cluster::Cluster;
use ringkv_base::record::{NAMESPACE_DEFAULT, NamespaceId};
use ringkv_runtime::namespaces::Namespace;

impl Cluster {
    /// Every core uses these from its start, so no other replica has to tell it. A sink needs floors also where there is no data.
    pub(super) fn is_always_in_use(row: &Namespace) -> bool {
        row.id == NAMESPACE_DEFAULT || row.ties.is_some()
    }

    pub(super) fn is_in_use(&self, row: &Namespace) -> bool {
        Cluster::is_always_in_use(row) || self.engine.has_namespace(row.id) || self.repair.in_use.borrow().contains(&row.id)
    }

    /// Makes the trees and pairs of a namespace, unless it has them or is unknown.
    pub(crate) fn begin_using(&self, namespace: NamespaceId) {
        if self.repair.in_use.borrow().contains(&namespace) || self.namespaces().get(namespace).is_none() || self.is_strict(namespace) {
            return;
        }
        self.repair.in_use.borrow_mut().insert(namespace);
        self.set_repair_pairs_of(namespace..=namespace);
        self.repair.plan.borrow_mut().add_to_unseen(namespace);
    }

    /// Begins to use the namespaces that have got their first write.
    pub(super) fn use_written_namespaces(&self) {
        self.namespaces().rows().iter().filter(|row| self.engine.has_namespace(row.id)).for_each(|row| self.begin_using(row.id));
    }
}
