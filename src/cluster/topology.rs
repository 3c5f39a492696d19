//! The topology: nodes, which of them own which vnode, and which vnodes are moving, at an epoch. An immutable value, replaced whole.
//!
//! A change is a decision: it is made for one epoch and gives the next, or is refused because another change came
//! first (compare and set). It only marks vnodes as moving. Each of them has then two groups of replicas (`quorum`), until it is told
//! that its pending owners have taken over (rule M2): `MoveDone` flips it. When the last has flipped, who joined is a member and who
//! leaves is gone. One change is under way at a time; `Cancel` gives up what has not flipped, and leaves a topology as sound as any.
//!
//! Rule M1's "coordinators of an older epoch are refused" is asked a vnode: a coordinator whose epoch saw this vnode's last change has
//! the right replicas, whatever else moved since. So a flip disturbs the requests of one vnode, not of all.
//!
//! **Replication factors.** Namespaces may have different numbers of replicas, each the first so many of a vnode's owners, so a move
//! concerns each of these numbers on its own. Which of them there are is part of the topology: a number is decided, while nothing moves,
//! before the first namespace with it is made, so that nobody who moves a vnode can overlook one.
//!
//! **Founding.** At epoch 1 nobody votes yet. Epoch 2 is the same topology, and it takes the yes of every founder, durable (`decide`). So
//! from epoch 2 on a founder that knows nothing of its yes has lost its disk, whoever it can ask, and may not vote (M3).

mod around;
pub mod codec;
pub mod decide;
#[cfg(test)]
mod decide_tests;
pub mod founding;
mod group_sizes;
pub(crate) mod lost;
pub mod majorities;
pub mod plan;
pub mod racks;
#[cfg(test)]
mod remedy_tests;
mod renewal;
pub mod settings;
pub mod takeover;
#[cfg(test)]
mod tests;
pub mod words;

use super::placement::{NOBODY, Owners, Seat, UNOWNED, place};
use super::quorum::Replicas;
use crate::topology::lost::era;
use ringkv_base::limits::{
    ADDRESS_BYTES_MAX, CLUSTER_VERSION, CORES_MAX, NODES_MAX, PEER_VERSION_MIN, RACK_BYTES_MAX, RF_CHANGING, RF_DEFAULT, RF_MAX, RFS,
    VNODES_MAX, WEIGHT_MAX, cluster_version,
};
use ringkv_base::record::NamespaceId;
use settings::{Resize, Settings, Work};

pub use around::Outage;

/// The replication factors of a topology, a bit each; that of namespaces that say nothing is always among them.
pub(super) const FACTORS_DEFAULT: u8 = 1 << RF_DEFAULT;

/// That of the founders' list.
pub const FOUNDING_EPOCH: u64 = 1;

/// What a node says of itself when it joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    pub id: u64,
    /// Where clients and peers find it, host:port.
    pub native: String,
    /// Where gossip finds it, host:port.
    pub gossip: String,
    pub cores: u16,
    /// Its capacity against the others'; 0 holds nothing. A node's core count unless its operator says otherwise.
    pub weight: u32,
    /// Nodes that fail together.
    pub rack: String,
}

/// Where a node is on its way through the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum NodeState {
    /// Owns nothing yet but what has moved to it.
    Joining = 0,
    Member = 1,
    /// Will be gone when what it owns has moved.
    Leaving = 2,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub spec: NodeSpec,
    pub state: NodeState,
    /// Whose tokens it has: its own id, or that of the node whose place it took.
    pub(crate) token_id: u64,
}

/// What counts of a node when vnodes are placed; None: as it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seating {
    pub node: u64,
    pub weight: Option<u32>,
    pub rack: Option<String>,
}

/// What may happen to a topology.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Join(NodeSpec),
    Leave {
        node: u64,
    },
    JoinAll(Vec<NodeSpec>),
    LeaveAll(Vec<u64>),
    /// A change that moves vnodes, placed so that it waits for no node that is down (`around`).
    Around(Outage, Box<Change>),
    /// Another number of replicas for a namespace (`settings`), and the namespaces that are known to be removed.
    Copies(Resize, Vec<NamespaceId>),
    /// In MiB a second; `None` is the default. Nothing moves.
    Rate(Work, Option<u64>),
    /// `new` takes the tokens of `dead` and all that it owned.
    Replace {
        dead: u64,
        new: NodeSpec,
    },
    Weight {
        node: u64,
        weight: u32,
    },
    /// The node may lack what it has acknowledged. It owns nothing any more, and takes all of it over again (`renewal`).
    Renew {
        node: u64,
        /// It may have voted without that. Its Raft groups are then founded anew.
        has_voted: bool,
    },
    /// Other racks, or other weights of several nodes, at once.
    Seat(Vec<Seating>),
    /// The pending owners of these vnodes have taken over (M2).
    MoveDone {
        vnodes: Vec<u32>,
    },
    /// The node is reached elsewhere, or has another number of cores. Nothing moves.
    Relocate {
        node: u64,
        native: String,
        gossip: String,
        cores: u16,
    },
    /// All founders are there: from here on they vote.
    Found,
    /// There may be namespaces with so many replicas from here on.
    Factor {
        rf: usize,
    },
    /// The Raft groups of databases and strict namespaces get so many replicas (`group_sizes`).
    GroupSize {
        replicas: usize,
    },
    /// Places all vnodes by the present rules. A good placement stays as it is.
    Rebalance,
    /// Every node knows this version: what needs it is written and said from now on.
    Raise {
        version: u16,
    },
    /// What has not moved stays where it is: who was to leave remains, and who joined remains with what it has got. A new weight stays, and
    /// counts from the next change on.
    Cancel,
    /// The same, but the joining node remains even without a vnode.
    CancelKeepingNewcomer,
}

impl Change {
    /// The nodes that it lets in.
    pub fn newcomers(&self) -> &[NodeSpec] {
        match self {
            Change::Join(spec) | Change::Replace { new: spec, .. } => std::slice::from_ref(spec),
            Change::JoinAll(specs) => specs,
            _ => &[],
        }
    }

    /// The same change around an outage, if it places vnodes.
    pub fn around(self, outage: Outage) -> Change {
        let places =
            matches!(self, Change::Leave { .. } | Change::LeaveAll(_) | Change::Weight { .. } | Change::Seat(_) | Change::Rebalance);
        if (places || !self.newcomers().is_empty()) && !outage.down.is_empty() { Change::Around(outage, Box::new(self)) } else { self }
    }
}

/// A change with what its author believes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    pub cluster: u64,
    pub vnodes: u32,
    /// The epoch that it changes.
    pub epoch: u64,
    pub change: Change,
}

/// Why a change does not happen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    Cluster {
        ours: u64,
        theirs: u64,
    },
    Vnodes {
        ours: u32,
        theirs: u32,
    },
    Epoch {
        ours: u64,
        theirs: u64,
    },
    MovePending {
        vnodes: usize,
    },
    /// A version only rises, to one that this program knows.
    Version {
        ours: u16,
        asked: u16,
    },
    /// Only what is at its first epoch can be founded.
    Founded,
    /// Only what is founded can have other namespaces than those it began with.
    NotFounded,
    /// There are such namespaces already, or cannot be.
    Factor {
        rf: usize,
    },
    GroupSize {
        why: &'static str,
    },
    NothingPending,
    NotMoving {
        vnode: u32,
    },
    NodeIdTaken {
        id: u64,
    },
    /// The low 16 bits of an id are its writer number, by which versions are told apart.
    WriterTaken {
        id: u64,
        by: u64,
    },
    AddressTaken {
        address: String,
    },
    UnknownNode {
        id: u64,
    },
    NobodyLeft,
    /// A majority of everything is left: a change that is decided as usual loses nothing.
    NotNeeded,
    /// One owner would be left of several: it may lack what the others have, and nobody brings it.
    OneLeft,
    /// The other nodes are too few for the copies.
    TakerDown {
        node: u64,
    },
    OnlyCopyDown {
        node: u64,
    },
    /// The other owners of a vnode are not sure to have all that this node has acknowledged.
    TooFewCopies {
        id: u64,
    },
    TooManyNodes,
    Node {
        why: &'static str,
    },
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Refused::Cluster { ours, theirs } => write!(f, "this is cluster {ours:016x}, not {theirs:016x}"),
            Refused::Vnodes { ours, theirs } => write!(f, "the cluster has {ours} vnodes, not {theirs}, and keeps them for its life"),
            Refused::Epoch { ours, theirs } => write!(f, "the change was made for epoch {theirs}, but the topology is at epoch {ours}"),
            Refused::MovePending { vnodes } => write!(f, "{vnodes} vnodes are still moving; wait for them, or cancel that change"),
            Refused::Version { ours, asked } => write!(f, "the cluster is at version {ours}, and {asked} cannot follow it"),
            Refused::Founded => f.write_str("the cluster has been founded before"),
            Refused::NotFounded => f.write_str("the cluster waits until all its founders have been there once"),
            Refused::Factor { rf } => write!(f, "namespaces of {rf} replicas need no decision, or are none"),
            Refused::NothingPending => f.write_str("no change is under way"),
            Refused::NotMoving { vnode } => write!(f, "vnode {vnode} is not moving"),
            Refused::NodeIdTaken { id } => write!(f, "node id {id} is taken"),
            Refused::WriterTaken { id, by } => write!(f, "the low 16 bits of node id {id} are those of node {by}; give it another id"),
            Refused::AddressTaken { address } => write!(f, "address {address} belongs to another node"),
            Refused::UnknownNode { id } => write!(f, "there is no node {id}"),
            Refused::OneLeft => f.write_str(
                "one node alone would be left with data that several hold, and it may lack some of it; replace the node instead",
            ),
            Refused::NotNeeded => f.write_str(
                "the other nodes have a majority of everything, so nothing has to be lost: replace the node, or let it leave, instead",
            ),
            Refused::NobodyLeft => f.write_str("no node would be left to hold the data"),
            Refused::TakerDown { node } => {
                write!(f, "node {node} is down, and would get data: start it, replace it, or let it leave first")
            }
            Refused::OnlyCopyDown { node } => write!(
                f,
                "node {node} is down, and has the only copy of keys in namespaces of 1 replica: start it, replace it, or remove those \
                 namespaces first"
            ),
            Refused::TooFewCopies { id } => write!(f, "some vnodes of node {id} have neither three nor five owners"),
            Refused::TooManyNodes => write!(f, "a cluster has at most {NODES_MAX} nodes"),
            Refused::Node { why } | Refused::GroupSize { why } => f.write_str(why),
        }
    }
}

impl std::error::Error for Refused {}

/// How a coordinator's epoch stands to a vnode (rule M1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It knows the vnode's replicas.
    Knows,
    /// It missed a change of this vnode: refused, and told of the newer topology.
    Stale,
    /// It knows more than we do: we have to learn first.
    Ahead,
}

/// See the head of this file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// Of all that nodes keep and say (`limits::CLUSTER_VERSION`): as new as the oldest node allows.
    pub(super) version: u16,
    pub(super) cluster: u64,
    pub(super) epoch: u64,
    pub(super) nodes: Vec<Node>,
    /// Of each vnode, as indexes into `nodes`.
    pub(super) owners: Vec<Owners>,
    /// Of each vnode the epoch that changed its owners or pending owners last.
    pub(super) since: Vec<u64>,
    /// Vnodes that move, in order, and who will own them.
    pub(super) pending: Vec<(u32, Owners)>,
    /// The replication factors that namespaces may have, a bit each.
    pub(super) factors: u8,
    /// For each vnode: how many of its owners have its Raft group.
    group_sizes: Vec<u8>,
    /// Set while the groups change their size. A vnode gets this one when it flips.
    next_group_size: Option<u8>,
    /// Vnodes that have lost some of their first three owners, in order, each with the number that is left. The owners behind those have
    /// only the data with five replicas, until the vnode flips (`lost`).
    partial: Vec<(u32, u8)>,
    settings: Settings,
}

impl Topology {
    /// The first topology of a cluster, epoch 1: nobody has data yet, so nothing moves. All founders must have the same version.
    pub fn found(cluster: u64, vnodes: u32, mut specs: Vec<NodeSpec>) -> Result<Topology, Refused> {
        if !vnodes.is_power_of_two() || !(2..=VNODES_MAX).contains(&vnodes) {
            return Err(Refused::Node { why: "vnodes are a power of two from 2 to 16384" });
        }
        specs.sort_by_key(|spec| spec.id);
        let since = vec![FOUNDING_EPOCH; vnodes as usize];
        let mut topology = Topology { version: CLUSTER_VERSION, epoch: FOUNDING_EPOCH, since, ..Topology::unknown(cluster, vnodes) };
        for spec in specs {
            topology.admit(&spec, None)?;
            let token_id = spec.id;
            topology.nodes.push(Node { spec, state: NodeState::Member, token_id });
        }
        topology.owners = place(&topology.seats()?, &topology.owners);
        Ok(topology)
    }

    /// The same, for a node whose namespaces have these numbers of replicas already.
    pub fn with_factors(self, factors: impl Iterator<Item = usize>) -> Topology {
        let factors = factors.filter(|rf| RFS.contains(rf)).fold(self.factors, |all, rf| all | 1 << rf);
        Topology { factors, ..self }
    }

    /// Of a node whose folder says which cluster it is of, until what is stored there is read: epoch 0, without nodes. It is in no use.
    pub fn unknown(cluster: u64, vnodes: u32) -> Topology {
        let owners = vec![UNOWNED; vnodes as usize];
        let (version, since) = (PEER_VERSION_MIN, vec![0; vnodes as usize]);
        Topology {
            version,
            cluster,
            epoch: 0,
            nodes: Vec::new(),
            owners,
            since,
            pending: Vec::new(),
            factors: FACTORS_DEFAULT,
            group_sizes: vec![RF_DEFAULT as u8; vnodes as usize],
            next_group_size: None,
            partial: Vec::new(),
            settings: Settings::default(),
        }
    }

    /// All founders have said yes to it: it votes. Before that there is nothing that could be lost.
    pub fn is_founded(&self) -> bool {
        self.epoch > FOUNDING_EPOCH
    }

    /// What follows the founders' list when all of them are there.
    pub(crate) fn founded(&self) -> Result<Topology, Refused> {
        let Topology { cluster, epoch, .. } = *self;
        self.apply(&Proposal { cluster, vnodes: self.vnodes(), epoch, change: Change::Found })
    }

    /// Whether the next decision may be for `next`, as far as can be told without knowing the change. What founds a cluster is the same
    /// whoever proposes it, except for its name.
    pub fn may_precede(&self, next: &Topology) -> bool {
        let follows = (next.cluster, next.vnodes(), next.epoch) == (self.cluster, self.vnodes(), self.epoch + 1);
        follows && (self.is_founded() || self.founded().is_ok_and(|founded| founded.named(next.settings.founding) == *next))
    }

    /// Whether `me`, which comes from this topology to a newer one, has been there before and forgotten it, so that what it once
    /// acknowledged may be gone (M3): a founder that knows nothing of its yes to the founding (`said_yes`), or the owner of a vnode that
    /// it neither owned nor has taken over (`has_taken`: a vnode, and since when it moved). Nobody comes to a vnode but by that, or by a
    /// replication factor that is new, and with it what there is of that; or because nodes were given up (`lost`), and who is left owns
    /// it.
    pub fn has_forgotten(&self, newer: &Topology, me: u64, said_yes: bool, has_taken: impl Fn(u32, u64) -> bool) -> bool {
        // An only node decides who joins, and stores that before anybody hears of it. On an empty disk it has founded the cluster again.
        let is_mine = |node: &Node| node.spec.id == me;
        if self.is_founded() && self.nodes.iter().all(is_mine) && !newer.nodes.iter().all(is_mine) {
            return !said_yes || newer.epoch != self.epoch + 1;
        }
        if self.is_founded() && era(newer.epoch) > era(self.epoch) {
            return false;
        }
        let founded_it = !self.is_founded() && newer.is_founded() && self.index_of(me).is_some();
        let is_me = |index: u16| self.nodes[usize::from(index)].spec.id == me;
        let has = |vnode, rf| {
            let replicas = self.replicas(vnode, rf);
            let is_coming = || replicas.everybody().any(is_me) && has_taken(vnode, self.epoch_of(vnode));
            replicas.owners.iter().copied().any(is_me) || is_coming()
        };
        let had_part = |vnode, rf| self.epoch > 0 && vnode < self.vnodes() && has(vnode, rf);
        // The first owner is one of the first three. It changes without a move when a node is renewed.
        let factors = if self.epoch > 0 { self } else { newer }.factors().filter(|rf| *rf > 1);
        let is_strange = |vnode: u32| factors.clone().any(|rf| newer.owns(me, vnode, rf) && !had_part(vnode, rf));
        (founded_it && !said_yes) || (0..newer.vnodes()).any(is_strange)
    }

    /// How many replicas namespaces may have, in order.
    pub fn factors(&self) -> impl Iterator<Item = usize> + Clone + use<> {
        let factors = self.factors;
        RFS.into_iter().filter(move |rf| factors & 1 << rf != 0)
    }

    fn largest_factor(&self) -> usize {
        self.factors().max().unwrap_or(RF_DEFAULT)
    }

    pub fn has_factor(&self, rf: usize) -> bool {
        self.factors().any(|known| known == rf)
    }

    /// What may be kept and said: no node needs less.
    pub fn version(&self) -> u16 {
        self.version
    }

    pub fn cluster(&self) -> u64 {
        self.cluster
    }

    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    pub fn vnodes(&self) -> u32 {
        self.owners.len() as u32
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Nodes that have a say: who leaves still has, who joins has none yet.
    pub fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.state != NodeState::Joining)
    }

    /// The node's index, by which owners are named; it may change with any epoch.
    pub fn index_of(&self, id: u64) -> Option<u16> {
        self.nodes.iter().position(|node| node.spec.id == id).map(|index| index as u16)
    }

    /// Weight and rack of a node, if it is there.
    pub fn seat_of(&self, node: u64) -> Option<(u32, &str)> {
        self.index_of(node).map(|index| &self.nodes[usize::from(index)].spec).map(|spec| (spec.weight, spec.rack.as_str()))
    }

    /// The node owns a copy of a vnode, for a namespace with `rf` replicas, and has no other owner to wait for.
    pub fn owns(&self, node: u64, vnode: u32, rf: usize) -> bool {
        self.replicas(vnode, rf).owners.iter().any(|&index| self.nodes[usize::from(index)].spec.id == node)
    }

    /// The vnodes that move, in order.
    pub fn moving(&self) -> impl ExactSizeIterator<Item = u32> + '_ {
        self.pending.iter().map(|(vnode, _)| *vnode)
    }

    /// The replicas of a vnode for a namespace with `rf` replicas. The pending ones are there where the move changes who they are; a move
    /// that changes only their order, or only owners beyond `rf`, does not concern this namespace.
    pub fn replicas(&self, vnode: u32, rf: usize) -> Replicas<'_> {
        let (from, to) = self.resize().filter(|_| rf == RF_CHANGING).map_or((rf, rf), |it| (it.from.into(), it.to.into()));
        let owners = self.owners_for(vnode, from);
        let pending = self.pending_of(vnode).map(|pending| prefix(pending, to));
        let is_other = |pending: &&[u16]| pending.len() != owners.len() || pending.iter().any(|node| !owners.contains(node));
        Replicas { owners, pending: pending.filter(is_other) }
    }

    /// The owners that have a vnode's data with `rf` replicas.
    fn owners_for(&self, vnode: u32, rf: usize) -> &[u16] {
        let left = if rf <= RF_DEFAULT { self.partial_of(vnode) } else { None };
        prefix(&self.owners[vnode as usize], left.map_or(rf, |left| left.min(rf)))
    }

    fn partial_of(&self, vnode: u32) -> Option<usize> {
        let at = self.partial.binary_search_by_key(&vnode, |(vnode, _)| *vnode).ok()?;
        Some(self.partial[at].1.into())
    }

    /// The share of the vnodes for which this holds, from 0 to 1.
    pub fn share_of_vnodes(&self, rf: usize, holds: impl Fn(Replicas<'_>) -> bool) -> f64 {
        (0..self.vnodes()).filter(|vnode| holds(self.replicas(*vnode, rf))).count() as f64 / f64::from(self.vnodes())
    }

    /// Who will own a vnode when everything has moved; its owners where it does not move.
    pub(crate) fn destination(&self, vnode: u32) -> &[u16] {
        prefix(self.pending_of(vnode).unwrap_or(&self.owners[vnode as usize]), RF_MAX)
    }

    fn pending_of(&self, vnode: u32) -> Option<&Owners> {
        if self.pending.is_empty() {
            return None;
        }
        let at = self.pending.binary_search_by_key(&vnode, |(vnode, _)| *vnode).ok()?;
        Some(&self.pending[at].1)
    }

    /// The epoch that changed a vnode's owners or pending owners last.
    pub fn epoch_of(&self, vnode: u32) -> u64 {
        self.since[vnode as usize]
    }

    /// Whether a coordinator of `epoch` may be served on a vnode (M1).
    pub(crate) fn standing(&self, vnode: u32, epoch: u64) -> Standing {
        match epoch {
            epoch if epoch > self.epoch => Standing::Ahead,
            epoch if epoch < self.epoch && epoch < self.since[vnode as usize] => Standing::Stale,
            _ => Standing::Knows,
        }
    }

    /// The topology after a change, at the next epoch.
    pub fn apply(&self, proposal: &Proposal) -> Result<Topology, Refused> {
        self.check_author(proposal)?;
        let mut next = self.clone();
        next.epoch += 1;
        let (outage, change) = match &proposal.change {
            Change::Around(outage, change) => (Some(outage), &**change),
            change => (None, change),
        };
        match change {
            Change::Around(..) => return Err(Refused::Node { why: "a change has one outage" }),
            Change::Rate(work, mib) => next.set_rate(*work, *mib),
            Change::MoveDone { vnodes } => next.flip(vnodes).and_then(|()| next.end_resize())?,
            Change::Raise { version } => next.raise(*version)?,
            Change::Relocate { node, native, gossip, cores } => next.relocate(*node, (native, gossip), *cores)?,
            Change::Renew { node, has_voted } => next.renew(*node, *has_voted)?,
            Change::Found if self.is_founded() => return Err(Refused::Founded),
            Change::Found => {}
            Change::Cancel | Change::CancelKeepingNewcomer if self.pending.is_empty() => return Err(Refused::NothingPending),
            Change::Cancel => next.cancel(false),
            Change::CancelKeepingNewcomer => next.cancel(true),
            _ if !self.pending.is_empty() => return Err(Refused::MovePending { vnodes: self.pending.len() }),
            Change::Factor { .. } if !self.is_founded() => return Err(Refused::NotFounded),
            Change::Factor { rf } if !RFS.contains(rf) || self.has_factor(*rf) => return Err(Refused::Factor { rf: *rf }),
            Change::Factor { rf } => next.add_factor(*rf)?,
            Change::GroupSize { replicas } => next.resize_groups(*replicas)?,
            Change::Rebalance => next.move_towards(&self.owners)?,
            Change::Copies(resize, removed) => next.begin_resize(*resize, removed)?,
            Change::Join(_) | Change::JoinAll(_) => next.join(change.newcomers())?,
            Change::Leave { node } => next.leave(&[*node])?,
            Change::LeaveAll(nodes) => next.leave(nodes)?,
            Change::Replace { dead, new } => next.replace(*dead, new)?,
            Change::Weight { node, weight } => {
                next.seat(&[Seating { node: *node, weight: Some(*weight), rack: None }])?;
            }
            Change::Seat(seatings) => next.seat(seatings)?,
        }
        if let Some(outage) = outage {
            next.go_around(self, outage)?;
        }
        next.settle();
        debug_assert_eq!(next.is_sound(), Ok(()));
        Ok(next)
    }

    fn check_author(&self, proposal: &Proposal) -> Result<(), Refused> {
        if proposal.cluster != self.cluster {
            return Err(Refused::Cluster { ours: self.cluster, theirs: proposal.cluster });
        }
        if proposal.vnodes != self.vnodes() {
            return Err(Refused::Vnodes { ours: self.vnodes(), theirs: proposal.vnodes });
        }
        if proposal.epoch != self.epoch {
            return Err(Refused::Epoch { ours: self.epoch, theirs: proposal.epoch });
        }
        Ok(())
    }

    fn raise(&mut self, version: u16) -> Result<(), Refused> {
        if version <= self.version || version > cluster_version() {
            return Err(Refused::Version { ours: self.version, asked: version });
        }
        self.version = version;
        Ok(())
    }

    /// Owners behind the largest factor have no data. So if they lie in the wrong racks, they change without a move.
    fn add_factor(&mut self, rf: usize) -> Result<(), Refused> {
        let used = self.largest_factor();
        if rf > used && self.uneven_vnodes(rf) > 0 {
            let placed = place(&self.seats()?, &self.owners);
            for (owners, placed) in self.owners.iter_mut().zip(placed).filter(|(owners, placed)| owners[..used] == placed[..used]) {
                *owners = placed;
            }
        }
        self.factors |= 1 << rf;
        Ok(())
    }

    fn join(&mut self, specs: &[NodeSpec]) -> Result<(), Refused> {
        for spec in specs {
            self.admit(spec, None)?;
            self.nodes.push(Node { spec: spec.clone(), state: NodeState::Joining, token_id: spec.id });
        }
        let owners = self.owners.clone();
        self.move_towards(&owners)
    }

    fn leave(&mut self, ids: &[u64]) -> Result<(), Refused> {
        for id in ids {
            let leaver = self.find(*id)?;
            self.nodes[usize::from(leaver)].state = NodeState::Leaving;
        }
        let owners = self.owners.clone();
        self.move_towards(&owners)
    }

    fn replace(&mut self, dead: u64, spec: &NodeSpec) -> Result<(), Refused> {
        let dead = self.find(dead)?;
        self.admit(spec, Some(dead))?;
        let new = self.nodes.len() as u16;
        let token_id = self.nodes[usize::from(dead)].token_id;
        self.nodes[usize::from(dead)].state = NodeState::Leaving;
        self.nodes.push(Node { spec: spec.clone(), state: NodeState::Joining, token_id });
        let mut owners = self.owners.clone();
        owners.iter_mut().flatten().filter(|owner| **owner == dead).for_each(|owner| *owner = new);
        self.move_towards(&owners)
    }

    fn seat(&mut self, seatings: &[Seating]) -> Result<(), Refused> {
        for Seating { node, weight, rack } in seatings {
            let node = self.find(*node)?;
            let spec = &mut self.nodes[usize::from(node)].spec;
            spec.weight = weight.unwrap_or(spec.weight);
            spec.rack = rack.clone().unwrap_or_else(|| std::mem::take(&mut spec.rack));
            check_spec(spec)?;
        }
        let owners = self.owners.clone();
        self.move_towards(&owners)
    }

    /// Another node may still be known at that address: ids tell nodes apart, and that one will say where it is now.
    fn relocate(&mut self, id: u64, (native, gossip): (&str, &str), cores: u16) -> Result<(), Refused> {
        let node = self.find(id)?;
        let spec = &mut self.nodes[usize::from(node)].spec;
        *spec = NodeSpec { native: native.to_owned(), gossip: gossip.to_owned(), cores, ..spec.clone() };
        check_spec(spec)
    }

    /// Places anew, from `owners`, and marks what is then elsewhere as moving.
    fn move_towards(&mut self, owners: &[Owners]) -> Result<(), Refused> {
        let placed = place(&self.seats()?, owners);
        let held = |list: &Owners| prefix(list, RF_MAX).len();
        if placed.iter().zip(&self.owners).any(|(after, before)| held(after) == 1 && held(before) > 1) {
            return Err(Refused::OneLeft);
        }
        let is_resized = |vnode: u32| self.group_size(vnode) != self.coming_group_size(vnode) || self.partial_of(vnode).is_some();
        let moves = (0u32..).zip(placed).filter(|(vnode, list)| *list != self.owners[*vnode as usize] || is_resized(*vnode));
        self.pending = moves.collect();
        for (vnode, _) in &self.pending {
            self.since[*vnode as usize] = self.epoch;
        }
        Ok(())
    }

    fn flip(&mut self, vnodes: &[u32]) -> Result<(), Refused> {
        let mut done = vnodes.to_vec();
        done.sort_unstable();
        let twice = done.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0]);
        let stays = done.iter().copied().find(|vnode| self.pending_of(*vnode).is_none());
        if let Some(vnode) = twice.or(stays) {
            return Err(Refused::NotMoving { vnode });
        }
        self.partial.retain(|(vnode, _)| done.binary_search(vnode).is_err());
        for (vnode, list) in self.pending.extract_if(.., |(vnode, _)| done.binary_search(vnode).is_ok()) {
            self.owners[vnode as usize] = list;
            if let Some(size) = self.next_group_size {
                self.group_sizes[vnode as usize] = size;
            }
            self.since[vnode as usize] = self.epoch;
        }
        self.settings.fork.take_if(|_| self.pending.is_empty());
        Ok(())
    }

    fn cancel(&mut self, keeps_newcomer: bool) {
        for (vnode, _) in std::mem::take(&mut self.pending) {
            self.since[vnode as usize] = self.epoch;
        }
        // Who was to leave stays, with what it has. Who was to join and has something is a member.
        let owning = self.owning();
        for (node, owns) in self.nodes.iter_mut().zip(owning) {
            node.state = match node.state {
                NodeState::Joining if !owns && !keeps_newcomer => NodeState::Leaving,
                _ => NodeState::Member,
            };
        }
    }

    /// Where nothing moves any more: who joined is a member, and who left is gone.
    fn settle(&mut self) {
        if !self.pending.is_empty() {
            return;
        }
        self.next_group_size = None;
        self.settings.resize = None;
        let (mut renamed, mut kept) = (Vec::with_capacity(self.nodes.len()), 0);
        for node in &mut self.nodes {
            let is_gone = node.state == NodeState::Leaving;
            renamed.push(if is_gone { NOBODY } else { kept });
            kept += u16::from(!is_gone);
            if node.state == NodeState::Joining {
                node.state = NodeState::Member;
            }
        }
        if usize::from(kept) == self.nodes.len() {
            return;
        }
        self.nodes.retain(|node| node.state != NodeState::Leaving);
        for owner in self.owners.iter_mut().flatten().filter(|owner| **owner != NOBODY) {
            *owner = renamed[usize::from(*owner)];
        }
    }

    /// What placement knows of the nodes; refused if nobody could hold anything.
    pub(super) fn seats(&self) -> Result<Vec<Seat>, Refused> {
        let rack = |name: &str| self.nodes.iter().position(|node| node.spec.rack == name).unwrap_or_default() as u32;
        let seat = |node: &Node| Seat {
            id: node.token_id,
            cores: node.spec.cores,
            weight: if node.state == NodeState::Leaving { 0 } else { node.spec.weight },
            rack: rack(&node.spec.rack),
        };
        let seats: Vec<Seat> = self.nodes.iter().map(seat).collect();
        if seats.iter().any(|seat| seat.weight > 0) { Ok(seats) } else { Err(Refused::NobodyLeft) }
    }

    fn owning(&self) -> Vec<bool> {
        let mut owning = vec![false; self.nodes.len()];
        self.owners.iter().flatten().filter(|owner| **owner != NOBODY).for_each(|owner| owning[usize::from(*owner)] = true);
        owning
    }

    fn find(&self, id: u64) -> Result<u16, Refused> {
        self.index_of(id).ok_or(Refused::UnknownNode { id })
    }

    /// Whether a node may come in. It may have the address of the node whose place it takes.
    fn admit(&self, spec: &NodeSpec, dead: Option<u16>) -> Result<(), Refused> {
        check_spec(spec)?;
        if self.nodes.len() >= NODES_MAX {
            return Err(Refused::TooManyNodes);
        }
        for (index, node) in (0u16..).zip(&self.nodes) {
            if node.spec.id == spec.id {
                return Err(Refused::NodeIdTaken { id: spec.id });
            }
            if node.spec.id as u16 == spec.id as u16 {
                return Err(Refused::WriterTaken { id: spec.id, by: node.spec.id });
            }
            if Some(index) == dead {
                continue;
            }
            let theirs = [&node.spec.native, &node.spec.gossip];
            if let Some(address) = [&spec.native, &spec.gossip].into_iter().find(|address| theirs.contains(address)) {
                return Err(Refused::AddressTaken { address: address.clone() });
            }
        }
        Ok(())
    }

    /// What holds of every topology, decoded ones included; the first rule that does not.
    pub(super) fn is_sound(&self) -> Result<(), &'static str> {
        let vnodes = self.owners.len();
        if !vnodes.is_power_of_two() || !(2..=VNODES_MAX as usize).contains(&vnodes) || self.since.len() != vnodes {
            return Err("not a number of vnodes");
        }
        if self.epoch == 0 || self.since.iter().any(|since| *since == 0 || *since > self.epoch) {
            return Err("not an epoch");
        }
        if self.nodes.is_empty() || self.nodes.len() > NODES_MAX {
            return Err("not a number of nodes");
        }
        if self.nodes.iter().any(|node| check_spec(&node.spec).is_err()) {
            return Err("not a node");
        }
        let mut ids: Vec<u64> = self.nodes.iter().map(|node| node.spec.id).collect();
        ids.sort_unstable();
        if ids.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err("two nodes of one id");
        }
        if self.pending.is_empty() && self.nodes.iter().any(|node| node.state != NodeState::Member) {
            return Err("a node is on its way, but nothing moves");
        }
        if self.pending.windows(2).any(|pair| pair[0].0 >= pair[1].0)
            || self.pending.last().is_some_and(|(vnode, _)| *vnode as usize >= vnodes)
        {
            return Err("moves out of order");
        }
        if RFS.iter().fold(self.factors, |left, rf| left & !(1 << rf)) != 0 || !self.has_factor(RF_DEFAULT) {
            return Err("not a replication factor");
        }
        if !self.has_sound_group_sizes() {
            return Err("not a size of groups");
        }
        let lists = self.owners.iter().chain(self.pending.iter().map(|(_, list)| list));
        if lists.into_iter().any(|list| !is_list(list, self.nodes.len())) {
            return Err("not a preference list");
        }
        if !self.has_sound_settings() {
            return Err("not a setting");
        }
        if !self.has_sound_partial_owners() {
            return Err("not a number of owners that are left");
        }
        Ok(())
    }
}

/// The first `rf` owners of a list.
fn prefix(list: &Owners, rf: usize) -> &[u16] {
    let owned = list.iter().position(|owner| *owner == NOBODY).unwrap_or(RF_MAX);
    &list[..owned.min(rf)]
}

/// One owner or more, distinct, and then nobody.
fn is_list(list: &Owners, nodes: usize) -> bool {
    let owners = prefix(list, RF_MAX);
    let distinct = (1..owners.len()).all(|at| !owners[..at].contains(&owners[at]));
    !owners.is_empty()
        && distinct
        && owners.iter().all(|owner| usize::from(*owner) < nodes)
        && list[owners.len()..].iter().all(|o| *o == NOBODY)
}

fn check_spec(spec: &NodeSpec) -> Result<(), Refused> {
    let refuse = |why| Err(Refused::Node { why });
    let is_address = |address: &str| !address.is_empty() && address.len() <= ADDRESS_BYTES_MAX;
    match spec {
        spec if spec.cores == 0 || usize::from(spec.cores) > CORES_MAX => refuse("a node has 1 to 256 cores"),
        spec if spec.weight > WEIGHT_MAX => refuse("a node's weight is at most 65536"),
        spec if spec.rack.len() > RACK_BYTES_MAX => refuse("the name of a rack has at most 31 bytes"),
        spec if !is_address(&spec.native) || !is_address(&spec.gossip) => refuse("an address has 1 to 261 bytes"),
        _ => Ok(()),
    }
}
