//! How a cluster begins: each founder is started with the same list of all founders, and what they were told names the cluster.
//!
//! The same list can found a cluster twice, as after its founders were wiped. So the decision that founds it draws a name (rule I5).

use super::Topology;
use crate::gossip::CLUSTER_UNKNOWN;
use crate::gossip::member::Address;
use ringkv_base::checksum::hash64;
use ringkv_base::limits::STANDING_VERSION;

/// One of the nodes that a cluster begins with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Founder {
    /// Not 0.
    pub node: u64,
    /// Where clients and peers connect.
    pub native: Address,
}

impl Founder {
    /// One that is listed by a name, which may lead elsewhere before all founders have started: the name itself counts.
    pub fn named(node: u64, host: &str, port: u16) -> Founder {
        let [first, second] = ["ringkv name 1 ", "ringkv name 2 "].map(|salt| hash64(format!("{salt}{host}").as_bytes()).to_le_bytes());
        let mut ip = [0; 16];
        ip[..8].copy_from_slice(&first);
        ip[8..].copy_from_slice(&second);
        Founder { node, native: Address { ip, port } }
    }
}

/// The id of the cluster that these found, each with so many cores: the same for whoever is told the same, in whatever order. Founders that
/// were told different things are of different clusters, and gossip refuses them with a sentence.
pub fn founding_id(founders: &[Founder], vnodes: u32, cores: u16) -> u64 {
    let mut sorted = founders.to_vec();
    sorted.sort_unstable();
    let mut bytes = b"ringkv founders 1".to_vec();
    bytes.extend_from_slice(&vnodes.to_le_bytes());
    bytes.extend_from_slice(&cores.to_le_bytes());
    for Founder { node, native } in &sorted {
        bytes.extend_from_slice(&node.to_le_bytes());
        bytes.extend_from_slice(&native.ip);
        bytes.extend_from_slice(&native.port.to_le_bytes());
    }
    match hash64(&bytes) {
        CLUSTER_UNKNOWN => !CLUSTER_UNKNOWN,
        id => id,
    }
}

/// Whether two results of `Topology::founding` are of different clusters.
pub fn differ(ours: u64, theirs: u64) -> bool {
    ours != theirs && ours != 0 && theirs != 0
}

impl Topology {
    /// The name of the cluster's founding. It is 0 until then, and 1 for all that older releases have founded.
    pub fn founding(&self) -> u64 {
        if self.is_founded() { self.settings.founding.max(1) } else { 0 }
    }

    /// Whether this node is the only one of the cluster.
    pub fn has_only(&self, node: u64) -> bool {
        matches!(self.nodes(), [only] if only.spec.id == node)
    }

    /// For the topology that founds a cluster. `name` is a random number.
    #[must_use]
    pub fn named(mut self, name: u64) -> Topology {
        self.settings.founding = if self.version >= STANDING_VERSION { name } else { 0 };
        self
    }

    /// False if this topology certainly does not come from an older one: it lacks a change of some vnode's owners.
    pub fn may_come_from(&self, older: &Topology) -> bool {
        !differ(self.founding(), older.founding()) && self.since.iter().zip(&older.since).all(|(now, before)| now >= before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{Change, NodeSpec, Proposal, codec};

    #[test]
    fn two_foundings_of_one_list_differ_and_so_does_a_history_without_a_join() {
        let spec = |id| NodeSpec { id, native: format!("n:{id}"), gossip: format!("g:{id}"), cores: 1, weight: 1, rack: String::new() };
        let after = |before: &Topology, change| before.apply(&Proposal { cluster: 7, vnodes: 16, epoch: before.epoch(), change }).unwrap();
        let list = Topology::found(7, 16, vec![spec(1)]).unwrap();
        let [old, first, second] = [0, 5, u64::MAX].map(|name| list.founded().unwrap().named(name));
        for founded in [&old, &first, &second] {
            let mut bytes = Vec::new();
            codec::encode(founded, &mut bytes);
            assert!(codec::decode(&bytes).unwrap() == *founded && list.may_precede(founded) && founded.may_come_from(&list));
        }
        assert!(!second.may_come_from(&first) && !old.may_come_from(&first) && !first.may_come_from(&old));
        let joined = after(&first, Change::Join(spec(2)));
        let alone = (2..6).fold(first.clone(), |before, weight| after(&before, Change::Weight { node: 1, weight }));
        assert!(joined.may_come_from(&first) && alone.may_come_from(&first) && !alone.may_come_from(&joined));
    }

    fn founder(node: u64, last: u8, port: u16) -> Founder {
        Founder { node, native: Address::v4([10, 0, 0, last], port) }
    }

    #[test]
    fn the_same_list_in_any_order_is_the_same_cluster() {
        let [a, b, c] = [founder(1, 1, 7400), founder(2, 2, 7400), founder(3, 3, 7400)];
        let id = founding_id(&[a, b, c], 4096, 4);
        assert!([[a, c, b], [c, b, a], [b, c, a]].iter().all(|list| founding_id(list, 4096, 4) == id));
    }

    #[test]
    fn whatever_differs_makes_another_cluster() {
        let list = |port| [founder(1, 1, 7400), founder(2, 2, port)];
        let ids = [
            founding_id(&list(7400), 4096, 4),
            founding_id(&list(7401), 4096, 4),
            founding_id(&list(7400), 1024, 4),
            founding_id(&list(7400), 4096, 8),
            founding_id(&list(7400)[..1], 4096, 4),
            founding_id(&[founder(1, 1, 7400), founder(3, 2, 7400)], 4096, 4),
            founding_id(&[founder(1, 2, 7400), founder(2, 1, 7400)], 4096, 4),
            founding_id(&[founder(1, 1, 7400), Founder::named(2, "db2", 7400)], 4096, 4),
            founding_id(&[founder(1, 1, 7400), Founder::named(2, "db3", 7400)], 4096, 4),
        ];
        assert!(ids.iter().enumerate().all(|(at, id)| *id != CLUSTER_UNKNOWN && !ids[..at].contains(id)));
    }

    /// It is in the header of every file of a founder, so it must not change with the program.
    #[test]
    fn the_id_stays_what_it_is() {
        assert_eq!(founding_id(&[founder(1, 1, 7400), founder(2, 2, 7400)], 4096, 4), 0xEB74_290B_7113_C189);
    }
}
