//! The nodes of a real cluster, as core 0 has published them.

use super::announce::Contacts;
use super::bridge::{DatabasesBridge, Directory, endpoint_of};
use super::dial::{Attempt, LinkWish, Network, call};
use ringkv_cluster::groups::databases::Placement;
use ringkv_cluster::groups::{FIRST, GroupId, PlacementPlan, vnode_of};
use ringkv_io::{Boxed, Io, SocketAddr};
use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// One core's copy.
pub struct Published {
    io: Io,
    me: u64,
    bridge: Arc<DatabasesBridge>,
    /// With its `DatabasesBridge::generation`.
    directory: RefCell<(u64, Option<Arc<Directory>>)>,
    placements: RefCell<BTreeMap<GroupId, Option<Arc<Placement>>>>,
}

impl Published {
    pub fn of(io: &Io, me: u64, bridge: Arc<DatabasesBridge>) -> Rc<dyn Network> {
        Rc::new(Published { io: io.clone(), me, bridge, directory: RefCell::default(), placements: RefCell::default() })
    }

    fn directory(&self) -> Option<Ref<'_, Arc<Directory>>> {
        let generation = self.bridge.generation();
        if self.directory.borrow().0 != generation {
            self.directory.replace((generation, self.bridge.directory()));
            self.placements.take();
        }
        Ref::filter_map(self.directory.borrow(), |(_, directory)| directory.as_ref()).ok()
    }
}

impl Network for Published {
    fn me(&self) -> u64 {
        self.me
    }

    fn seats(&self) -> Option<PlacementPlan> {
        PlacementPlan::of(&self.directory()?.topology)
    }

    fn placement(&self, group: GroupId) -> Option<Arc<Placement>> {
        let topology = &self.directory()?.topology;
        let vnode = Some(vnode_of(group)).filter(|vnode| *vnode < topology.vnodes())?;
        self.placements.borrow_mut().entry(group).or_insert_with(|| Placement::of_vnode(topology, vnode).map(Arc::new)).clone()
    }

    fn why_refused(&self) -> Option<String> {
        self.directory()?.why_refused.clone()
    }

    fn contacts(&self) -> Option<Arc<Contacts>> {
        Some(self.directory()?.contacts.clone())
    }

    fn is_alive(&self, node: u64) -> bool {
        self.directory().is_some_and(|directory| !directory.doubted.contains(&node))
    }

    fn address(&self, node: u64) -> Option<SocketAddr> {
        self.directory()?.addresses.iter().find(|(id, _)| *id == node).map(|(_, address)| *address)
    }

    fn call(&self, node: u64, wish: LinkWish) -> Boxed<'_, Attempt> {
        let known = self.address(node).zip(self.directory().map(|directory| directory.caller.clone()));
        Box::pin(async move {
            let (address, caller) = known.ok_or(None)?;
            call(&self.io, &caller, address, (node, endpoint_of(FIRST)), Some(wish)).await
        })
    }
}
