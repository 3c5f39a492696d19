//! Keeps the order of requests when their namespace is emptied.
//!
//! A request that the emptying cuts short begins again under the new id. Later requests must not overtake it, because the commands of a
//! pipeline keep their order. So a request waits while an older one is still listed under a former id.

use ringkv_base::record::NamespaceId;
use ringkv_io::executor::signal::Signal;
use ringkv_runtime::Common;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

/// An older request may hang at a silent node. It loses its place after this long.
const OLDER_MAX: Duration = Duration::from_millis(500);

/// The requests of one core, each with its namespace and its serial number.
#[derive(Default)]
pub(super) struct UnderWay {
    requests: RefCell<BTreeSet<(NamespaceId, u64)>>,
    next_serial: Cell<u64>,
    changed: Signal,
}

/// Lists a request until it is dropped.
pub(super) struct Listed<'a> {
    all: &'a UnderWay,
    namespace: NamespaceId,
    serial: u64,
}

impl UnderWay {
    pub(super) fn list(&self, namespace: NamespaceId) -> Listed<'_> {
        let serial = self.next_serial.replace(self.next_serial.get() + 1);
        self.requests.borrow_mut().insert((namespace, serial));
        Listed { all: self, namespace, serial }
    }
}

impl Listed<'_> {
    /// Waits for the older requests under former ids, and returns the present id of the namespace.
    pub(super) async fn await_turn(&mut self, common: &Common) -> NamespaceId {
        let (all, namespace, serial) = (self.all, self.namespace, self.serial);
        let present = || common.successor(namespace).unwrap_or(namespace);
        let of_older = || common.find_former_id(present(), |id| all.requests.borrow().range((*id, 0)..(*id, serial)).next().is_some());
        if let Some(former) = of_older() {
            // Later requests wait for this one too.
            self.move_to(former);
            if Box::pin(common.io.within(OLDER_MAX, all.changed.until(|| of_older().is_none()))).await.is_none() {
                all.requests.borrow_mut().retain(|(id, other)| *other >= serial || common.successor(*id) != Some(present()));
            }
        }
        self.move_to(present());
        self.namespace
    }

    fn move_to(&mut self, namespace: NamespaceId) {
        if namespace != self.namespace {
            self.unlist();
            self.namespace = namespace;
            self.all.requests.borrow_mut().insert((namespace, self.serial));
        }
    }

    fn unlist(&self) {
        self.all.requests.borrow_mut().remove(&(self.namespace, self.serial));
        self.all.changed.raise();
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.unlist();
    }
}
