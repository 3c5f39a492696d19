//! One core's view of the ring: the topology, the members that gossip knows, and from both who owns a key and where that node is.
//!
//! The topology is a value that is replaced whole. Core 0 makes each one durable before any core uses it.

use crate::metadata::reach::Reach;
use ringkv_base::checksum::checksum;
use ringkv_base::limits::{PEER_VERSION_MIN, RF_DEFAULT, cluster_version};
use ringkv_base::record::{NamespaceId, Token, vnode_of};
use ringkv_cluster::coordinator::Roster;
use ringkv_cluster::gossip::member::Profile;
use ringkv_cluster::liveness::registry::{Member, MemberRegistry, Members};
use ringkv_cluster::topology::codec as topology_codec;
use ringkv_cluster::topology::{Change, NodeSpec, Seating, Topology};
use ringkv_io::SocketAddr;
use ringkv_peers::links::At;
use ringkv_runtime::Common;
use ringkv_runtime::namespaces::{Namespace, NamespaceTable};
use ringkv_runtime::plan::ClusterPlan;
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// `replace`, `set_factors` and `take_members` change it. All other methods only look.
pub struct Ring {
    common: Rc<Common>,
    me: u64,
    /// How often the cluster was restored.
    restores: u16,
    topology: RefCell<Arc<Topology>>,
    /// How many replicas each namespace was created with, unless that is the default. Sorted.
    factors: RefCell<Vec<(NamespaceId, u8)>>,
    registry: Option<Arc<MemberRegistry>>,
    /// As gossip said last.
    members: RefCell<Arc<Members>>,
    seen_members: Cell<u64>,
    /// Where the topology's nodes are, by both.
    reach: RefCell<Reach>,
    /// See `ClusterPlan`.
    trusted: Option<Vec<SocketAddr>>,
    /// A peer knows of this epoch, and this core does not.
    pub(crate) wanted_epoch: Cell<u64>,
}

impl Ring {
    pub(crate) fn new(common: &Rc<Common>, plan: &ClusterPlan, topology: Arc<Topology>) -> Ring {
        common.epoch.set(topology.epoch());
        Ring {
            common: common.clone(),
            me: plan.node,
            restores: plan.key.restores(),
            reach: RefCell::new(Reach::new(&topology, &Members::default(), plan.trusted.as_deref())),
            topology: RefCell::new(topology),
            factors: RefCell::default(),
            registry: plan.registry.clone(),
            members: RefCell::default(),
            seen_members: Cell::new(0),
            trusted: plan.trusted.clone(),
            wanted_epoch: Cell::new(0),
        }
    }

    pub(crate) fn me(&self) -> u64 {
        self.me
    }

    pub(crate) fn topology(&self) -> Arc<Topology> {
        self.topology.borrow().clone()
    }

    /// Takes in what gossip has said since the last call. Returns the members from before and from now, unless they are the same.
    pub(crate) fn take_members(&self) -> Option<(Arc<Members>, Arc<Members>)> {
        let registry = self.registry.as_ref()?;
        let generation = registry.generation();
        if self.seen_members.replace(generation) == generation {
            return None;
        }
        let members = registry.get();
        let before = self.members.replace(members.clone());
        self.find_all();
        Some((before, members))
    }

    /// Whether gossip holds the node for live. `None`: it knows nothing of it.
    pub(crate) fn is_live(&self, node: u64) -> Option<bool> {
        self.members.borrow().get(node).map(|member| member.state.is_live())
    }

    /// Gossip holds the node for dead, or its address is not known.
    pub(crate) fn is_away(&self, node: u64) -> bool {
        self.reach.borrow().is_away(node)
    }

    /// Follows a change of the namespaces, and returns the ids of both tables. One that was just removed keeps its factor, for the work
    /// that is under way.
    pub(crate) fn set_factors(&self, before: &NamespaceTable, table: &NamespaceTable) -> Vec<NamespaceId> {
        let all = BTreeMap::from_iter(before.rows().iter().chain(table.rows()).map(|row| (row.id, row.replicas)));
        *self.factors.borrow_mut() = all.iter().map(|(id, rf)| (*id, *rf)).filter(|(_, rf)| usize::from(*rf) != RF_DEFAULT).collect();
        all.into_keys().collect()
    }

    /// Takes a newer topology into use; false: it is not newer.
    pub(crate) fn replace(&self, topology: &Arc<Topology>) -> bool {
        let is_newer = topology.epoch() > self.common.epoch.get();
        if is_newer {
            *self.topology.borrow_mut() = topology.clone();
            self.common.epoch.set(topology.epoch());
            if self.common.core() == 0 {
                self.common.node.set_version(topology.version());
            }
            self.find_all();
            self.tell_gossip();
        }
        is_newer
    }

    /// Where everybody is, whenever the topology or the members have changed.
    fn find_all(&self) {
        *self.reach.borrow_mut() = Reach::new(&self.topology.borrow(), &self.members.borrow(), self.trusted.as_deref());
    }

    /// Gossip spreads that this node has the topology, and looks for nodes where that has them.
    fn tell_gossip(&self) {
        if let Some(registry) = &self.registry {
            let (topology, mut bytes) = (self.topology(), Vec::new());
            topology_codec::encode(&topology, &mut bytes);
            registry.set_topology(topology.epoch(), checksum(&bytes));
            registry.set_nodes(topology.nodes().iter().map(|node| node.spec.id).collect());
            let others = topology.nodes().iter().filter(|node| node.spec.id != self.me && !self.is_restored());
            registry.set_homes(others.map(|node| node.spec.gossip.clone()).collect());
        }
    }

    pub fn node_count(&self) -> usize {
        self.topology.borrow().nodes().len()
    }

    /// For requests: `topology` changes a reference count that all cores share.
    pub(crate) fn borrow_topology(&self) -> Ref<'_, Topology> {
        Ref::map(self.topology.borrow(), Arc::as_ref)
    }

    /// Whether the cluster was started from the files of another. Its topology may then have the addresses of that one.
    pub fn is_restored(&self) -> bool {
        self.restores > 0
    }

    /// Gossip has heard of it.
    pub(crate) fn is_known_to_gossip(&self, node: u64) -> bool {
        self.members.borrow().get(node).is_some()
    }

    /// There is gossip, and it knows nothing of the node.
    pub(crate) fn is_unheard_of(&self, node: u64) -> bool {
        self.registry.is_some() && !self.is_known_to_gossip(node)
    }

    /// The newest version that all of these nodes know, as gossip says; the oldest there is where one is not known to it.
    pub fn version_of_all(&self, nodes: impl IntoIterator<Item = u64>) -> u16 {
        self.members.borrow().version_of_all(nodes).map_or(PEER_VERSION_MIN, |version| version.min(cluster_version()))
    }

    /// The live nodes that gossip knows.
    pub(crate) fn known_specs(&self) -> Vec<NodeSpec> {
        let spec = |member: &Member| {
            let Profile { native, gossip, cores, weight, rack, .. } = &member.profile;
            let (native, gossip, rack) = (native.to_string(), gossip.to_string(), rack.as_str().to_owned());
            NodeSpec { id: member.node, native, gossip, cores: *cores, weight: *weight, rack }
        };
        self.members.borrow().list().iter().filter(|member| member.state.is_live()).map(spec).collect()
    }

    /// What has changed of this node's addresses and cores since the topology was told; None: nothing, or it is no member.
    pub(crate) fn relocation(&self, topology: &Topology) -> Option<Change> {
        let spec = &topology.nodes()[usize::from(topology.index_of(self.me)?)].spec;
        let Profile { native, gossip, cores, .. } = self.members.borrow().get(self.me)?.profile;
        let [native, gossip] = [native, gossip].map(|address| address.to_string().parse::<SocketAddr>().ok());
        // The same address may be spelled in several ways.
        let is_same = (spec.native.parse().ok(), spec.gossip.parse().ok(), spec.cores) == (native, gossip, cores);
        let (native, gossip) = (native?.to_string(), gossip?.to_string());
        (!is_same).then_some(Change::Relocate { node: self.me, native, gossip, cores })
    }

    /// Racks and weights that live nodes say of themselves and the topology does not have; `of`: whose.
    pub(crate) fn seatings(&self, topology: &Topology, of: impl Fn(u64) -> bool) -> Vec<Seating> {
        let said = self.known_specs().into_iter().filter(|spec| of(spec.id));
        let differing = said.filter_map(|NodeSpec { id, weight, rack, .. }| {
            let known = &topology.nodes()[usize::from(topology.index_of(id)?)].spec;
            let (weight, rack) = (Some(weight).filter(|said| *said != known.weight), Some(rack).filter(|said| *said != known.rack));
            (weight.is_some() || rack.is_some()).then_some(Seating { node: id, weight, rack })
        });
        differing.collect()
    }

    pub(crate) fn created_rf(&self, namespace: NamespaceId) -> usize {
        let factors = self.factors.borrow();
        factors.binary_search_by_key(&namespace, |(id, _)| *id).map_or(RF_DEFAULT, |at| factors[at].1.into())
    }

    /// The replication factor of a namespace, for `Topology::replicas`. It is no count while that changes.
    pub fn rf(&self, namespace: NamespaceId) -> usize {
        self.rf_in(&self.topology.borrow(), namespace)
    }

    pub(crate) fn rf_in(&self, topology: &Topology, namespace: NamespaceId) -> usize {
        topology.factor_of(namespace, self.created_rf(namespace))
    }

    /// How many replicas a namespace has now, unless it is strict.
    pub fn copies(&self, row: &Namespace) -> u8 {
        self.topology.borrow().copies_of(row.id, row.replicas.into()) as u8
    }

    pub(crate) fn has_singles(&self) -> bool {
        self.common.namespaces().rows().iter().any(|row| self.copies(row) == 1)
    }

    /// The replicas of a key's vnode.
    pub fn roster(&self, namespace: NamespaceId, token: Token) -> Roster {
        let topology = self.topology.borrow();
        Roster::of_namespace(&topology, vnode_of(token, topology.vnodes()), namespace, self.created_rf(namespace))
    }

    /// The node owns a copy of the vnode, and has no other owner to wait for.
    pub fn is_owner(&self, namespace: NamespaceId, vnode: u32) -> bool {
        self.topology.borrow().owns(self.me, vnode, self.rf(namespace))
    }

    /// Whether this node owns the vnode and may answer for it. A founder that has lost its disk knows of no founding (M3).
    pub(crate) fn has_copy(&self, namespace: NamespaceId, vnode: u32) -> bool {
        self.borrow_topology().is_founded() && self.is_owner(namespace, vnode)
    }

    /// Which core of `node` owns the vnode of a token.
    pub(crate) fn core_at(&self, node: u64, token: Token) -> Option<u16> {
        self.core_of_vnode(node, vnode_of(token, self.topology.borrow().vnodes()))
    }

    /// Which core of `node` has a vnode.
    pub fn core_of_vnode(&self, node: u64, vnode: u32) -> Option<u16> {
        self.reach.borrow().core_at(node, vnode)
    }

    /// How many cores a node has.
    pub(crate) fn cores_of(&self, node: u64) -> u16 {
        self.reach.borrow().cores_of(node)
    }

    /// Where a node's cores are reached.
    pub fn address_of(&self, node: u64) -> Option<SocketAddr> {
        self.reach.borrow().address_of(node)
    }

    /// There is such a core, and a way to it.
    pub(crate) fn has_place(&self, at: At) -> bool {
        self.address_of(at.node).is_some() && at.core < self.cores_of(at.node)
    }

    /// All replicas of a vnode, pending owners included, by rising id.
    pub(crate) fn party(&self, namespace: NamespaceId, vnode: u32) -> Vec<u64> {
        let topology = self.topology();
        let everybody = topology.replicas(vnode, self.rf(namespace));
        let mut nodes: Vec<u64> = everybody.everybody().map(|index| topology.nodes()[usize::from(index)].spec.id).collect();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }

    /// It changes when the cluster may have lost acknowledged writes: by a restore from files, or by `cluster lost`.
    pub fn lineage(&self) -> u64 {
        u64::from(self.restores) << 32 ^ self.borrow_topology().era()
    }
}
