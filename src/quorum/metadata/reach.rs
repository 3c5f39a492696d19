//! Where the nodes of the topology are now. A node is its id, not its address: what it says of itself over gossip goes before what the
//! topology was told when it came, so it is found at a new address, or with another number of cores, before that is decided. The topology
//! follows (`moves::keep_relocating`), for those who start later and for clients.

use ringkv_base::record::core_of;
use ringkv_cluster::liveness::registry::Members;
use ringkv_cluster::topology::Topology;
use ringkv_io::SocketAddr;

/// Where one node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Spot {
    node: u64,
    /// None: the topology has a name, and gossip has not heard of the node yet.
    native: Option<SocketAddr>,
    cores: u16,
}

/// Where all nodes of a topology are.
#[derive(Debug, Default)]
pub(crate) struct Reach {
    /// By node.
    spots: Vec<Spot>,
    /// See `is_away`. Sorted, and empty in a healthy cluster.
    away: Vec<u64>,
}

impl Reach {
    /// By what gossip says of those that are alive, and for the others by the topology. For `trusted` see `ClusterPlan`.
    pub(crate) fn new(topology: &Topology, members: &Members, trusted: Option<&[SocketAddr]>) -> Reach {
        let is_trusted = |address: &SocketAddr| trusted.is_none_or(|trusted| trusted.contains(address));
        let spot = |spec: &ringkv_cluster::topology::NodeSpec| match members.get(spec.id).filter(|member| member.state.is_live()) {
            Some(member) => {
                let native = member.profile.native.to_string().parse().ok();
                Spot { node: spec.id, native, cores: member.profile.cores }
            }
            None => Spot { node: spec.id, native: spec.native.parse().ok().filter(is_trusted), cores: spec.cores },
        };
        let mut spots: Vec<Spot> = topology.nodes().iter().map(|node| spot(&node.spec)).collect();
        spots.sort_unstable_by_key(|spot| spot.node);
        let gone = members.list().iter().filter(|member| !member.state.is_live()).map(|member| member.node);
        let mut away: Vec<u64> = spots.iter().filter(|spot| spot.native.is_none()).map(|spot| spot.node).chain(gone).collect();
        away.sort_unstable();
        Reach { spots, away }
    }

    fn get(&self, node: u64) -> Option<&Spot> {
        let at = self.spots.binary_search_by_key(&node, |spot| spot.node).ok()?;
        Some(&self.spots[at])
    }

    /// Where the node's cores take connections.
    pub(crate) fn address_of(&self, node: u64) -> Option<SocketAddr> {
        self.get(node)?.native
    }

    /// Gossip holds the node for dead or gone, or its address is not known yet.
    pub(crate) fn is_away(&self, node: u64) -> bool {
        self.away.binary_search(&node).is_ok()
    }

    /// How many cores the node has; 0: it is none of the topology's.
    pub(crate) fn cores_of(&self, node: u64) -> u16 {
        self.get(node).map_or(0, |spot| spot.cores)
    }

    /// Which core of the node has a vnode.
    pub(crate) fn core_at(&self, node: u64, vnode: u32) -> Option<u16> {
        self.get(node).map(|spot| core_of(vnode, spot.cores))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_cluster::gossip::member::{Address, Profile, Rack, State, Versions};
    use ringkv_cluster::liveness::registry::Member;
    use ringkv_cluster::topology::NodeSpec;

    fn topology() -> Topology {
        let spec = |id: u64, host: &str| NodeSpec {
            id,
            native: format!("{host}:7400"),
            gossip: format!("{host}:7490"),
            cores: 1,
            weight: 1,
            rack: String::new(),
        };
        Topology::found(7, 64, vec![spec(1, "10.0.0.1"), spec(2, "10.0.0.2"), spec(3, "three.example.net")]).expect("three nodes")
    }

    fn member(node: u64, state: State, last: u8, cores: u16) -> Member {
        let (at, versions) = (|port| Address::v4([10, 0, 9, last], port), Versions { min: 1, max: 1 });
        let (native, gossip, rack) = (at(7500), at(7590), Rack::default());
        Member {
            node,
            state,
            incarnation: 1,
            profile: Profile { native, gossip, cores, weight: 1, rack, protocol: versions, format: versions },
        }
    }

    #[test]
    fn a_node_is_where_it_says_and_else_where_the_topology_knows_it() {
        let unheard = Reach::new(&topology(), &Members::default(), None);
        assert_eq!(Reach::new(&topology(), &Members::default(), Some(&[])).address_of(1), None);
        let at = |text: &str| text.parse::<SocketAddr>().ok();
        assert_eq!([1, 2, 3, 4].map(|node| unheard.address_of(node)), [at("10.0.0.1:7400"), at("10.0.0.2:7400"), None, None]);
        assert_eq!([1, 3, 4].map(|node| unheard.is_away(node)), [false, true, false]);
        assert_eq!([1, 4].map(|node| (unheard.cores_of(node), unheard.core_at(node, 5))), [(1, Some(0)), (0, None)]);
        let members =
            [member(1, State::Alive, 1, 4), member(2, State::Dead, 2, 4), member(3, State::Suspect, 3, 2), member(9, State::Alive, 9, 1)];
        let heard = Reach::new(&topology(), &Members::new(7, 1, members), None);
        let addresses = [at("10.0.9.1:7500"), at("10.0.0.2:7400"), at("10.0.9.3:7500"), None];
        assert_eq!([1, 2, 3, 9].map(|node| heard.address_of(node)), addresses, "the dead are looked for where they were");
        assert_eq!([1, 2, 3, 9].map(|node| heard.is_away(node)), [false, true, false, false]);
        assert_eq!([1, 2, 3].map(|node| heard.cores_of(node)), [4, 1, 2]);
        assert!((0..64).all(|vnode| heard.core_at(1, vnode) == Some(core_of(vnode, 4))));
    }
}
