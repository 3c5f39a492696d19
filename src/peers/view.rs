//! The partitions of a cluster as one node sees them. The page, the metrics, and `ringkv cluster status`, `partitions`, `databases` and
//! `can-stop` all take their facts from this view. `LeaderWatcher::view` makes it.

use ringkv_base::limits::DATABASES;
use ringkv_base::units::{bytes, whole};
use ringkv_cluster::groups::GroupId;
use ringkv_wire::relay::Status;

/// A sentence about many partitions names only so many.
const NAMED_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaView {
    pub node: u64,
    /// What it does, as the end of a sentence about it.
    pub state: String,
    pub is_well: bool,
    /// None: it does not answer.
    pub status: Option<Status>,
    /// None: it leads, or the leader has not said.
    pub lag_entries: Option<u64>,
    /// Set while the leader sends it a copy.
    pub copied_percent: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionView {
    pub group: GroupId,
    pub leader: Option<u64>,
    pub replicas: Vec<ReplicaView>,
    /// It is the first group, or a map names it.
    pub is_in_use: bool,
    /// Its replicas go to other nodes.
    pub is_moving: bool,
    /// Why this node cannot serve its keys. An election does not count.
    pub trouble: Option<String>,
    /// What its last leader has said: see `Summary`.
    pub keys: Option<u64>,
    pub bytes: u64,
    pub load: u64,
}

/// A database or strict namespace that is spread.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SpreadView {
    pub number: u8,
    pub partitions: usize,
    /// Set while its keys move.
    pub moved_percent: Option<f64>,
    /// Its partitions do not fit the nodes, so the leader will begin a move. Only status commands compute this.
    pub is_move_due: bool,
}

/// A namespace that is not strict.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NamespaceView {
    pub name: String,
    /// Of the whole cluster, estimated from this node's share. None: it has no share, or has not counted it.
    pub keys: Option<u64>,
    /// The share of its vnodes of which this node hears too few replicas, from 0 to 1.
    pub down_share: f64,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct DatabasesView {
    /// The first group comes first. A single node has none.
    pub partitions: Vec<PartitionView>,
    pub spread: Vec<SpreadView>,
    /// See `Summary::keys`. None: no leader has said yet.
    pub keys: Option<Vec<(u8, Option<u64>)>>,
    /// `keys` come from the present leaders.
    pub is_current: bool,
    /// Core 0's health check adds these while a node or a partition is down.
    pub namespaces: Vec<NamespaceView>,
    /// Nodes that answer refuse some keys, for damage or for their disks.
    pub has_refused_keys: bool,
}

impl PartitionView {
    pub const HEADS: &[&str] = &["partition", "leader", "replicas", "lag", "keys", "size", "keys used a second", "state"];

    pub fn is_well(&self) -> bool {
        self.leader.is_some() && self.trouble.is_none() && self.replicas.iter().all(|replica| replica.is_well)
    }

    /// The lag of the replica that is furthest behind.
    pub fn lag_entries(&self) -> Option<u64> {
        self.replicas.iter().filter_map(|replica| replica.lag_entries).max()
    }

    pub fn state(&self) -> String {
        let own = match self {
            PartitionView { is_in_use: false, .. } => Some("not in use"),
            PartitionView { trouble: Some(_), .. } => Some("down"),
            PartitionView { leader: None, .. } => Some("elects a leader"),
            PartitionView { is_moving: true, .. } => Some("moves to other nodes"),
            _ if !self.is_well() => Some("served"),
            _ => None,
        };
        let of_replicas = self.replicas.iter().filter(|it| !it.is_well).map(|it| format!("node {} {}", it.node, it.state));
        let all: Vec<String> = own.map(str::to_owned).into_iter().chain(of_replicas).collect();
        if all.is_empty() { "ok".to_owned() } else { all.join("; ") }
    }

    /// A text for each of the `HEADS`.
    pub fn cells(&self) -> [String; 8] {
        let count = |count: Option<u64>| count.map_or_else(|| "-".to_owned(), |count| whole(count as f64));
        [
            self.group.to_string(),
            self.leader.map_or_else(|| "-".to_owned(), |node| node.to_string()),
            self.replicas.iter().map(|replica| replica.node.to_string()).collect::<Vec<_>>().join(","),
            count(self.lag_entries()),
            count(self.keys),
            bytes(self.bytes as f64),
            count(self.leader.map(|_| self.load)),
            self.state(),
        ]
    }
}

fn named<'a>(partitions: impl Iterator<Item = &'a PartitionView>) -> String {
    let all: Vec<String> = partitions.map(|partition| partition.group.to_string()).collect();
    let more = if all.len() > NAMED_MAX { format!(" and {} more", all.len() - NAMED_MAX) } else { String::new() };
    all[..all.len().min(NAMED_MAX)].join(", ") + &more
}

impl DatabasesView {
    /// The leader of the first group.
    pub fn leader(&self) -> Option<u64> {
        self.partitions.first()?.leader
    }

    pub fn in_use(&self) -> impl Iterator<Item = &PartitionView> {
        self.partitions.iter().filter(|partition| partition.is_in_use)
    }

    pub fn down(&self) -> impl Iterator<Item = &PartitionView> {
        self.in_use().filter(|partition| partition.trouble.is_some())
    }

    pub fn replicas_on(&self, node: u64) -> impl Iterator<Item = (&PartitionView, &ReplicaView)> {
        self.in_use().filter_map(move |partition| Some((partition, partition.replicas.iter().find(|replica| replica.node == node)?)))
    }

    /// The share of all keys that are down, from 0 to 1.
    pub fn down_share(&self) -> f64 {
        let (in_partitions, in_namespaces) = self.down_shares();
        // How many keys are refused is not always known.
        (in_partitions + in_namespaces).max(if self.has_refused_keys { 0.001 } else { 0.0 })
    }

    /// Of all keys, the shares that are down in partitions and in namespaces. One whose keys are not known counts as an average one.
    fn down_shares(&self) -> (f64, f64) {
        let known = self.in_use().map(|it| it.keys).chain(self.namespaces.iter().map(|it| it.keys)).flatten();
        let (sum, count) = known.fold((0.0, 0.0), |(sum, count), keys| (sum + keys as f64, count + 1.0));
        // Without any keys, all count alike.
        let weight = |keys: Option<u64>| if sum == 0.0 { 1.0 } else { keys.map_or(sum / count, |keys| keys as f64) };
        let (mut all, mut in_partitions, mut in_namespaces) = (0.0, 0.0, 0.0);
        for partition in self.in_use() {
            all += weight(partition.keys);
            in_partitions += if partition.trouble.is_some() { weight(partition.keys) } else { 0.0 };
        }
        for namespace in &self.namespaces {
            all += weight(namespace.keys);
            in_namespaces += weight(namespace.keys) * namespace.down_share;
        }
        (in_partitions / f64::max(all, 1.0), in_namespaces / f64::max(all, 1.0))
    }

    /// A sentence for each namespace with keys that are down.
    pub fn namespace_outages(&self) -> impl Iterator<Item = String> {
        self.namespaces.iter().filter(|it| it.down_share > 0.0 && it.keys != Some(0)).map(|it| {
            format!(
                "about {:.0} % of the keys of namespace {} have too few replicas that answer",
                (100.0 * it.down_share).max(1.0),
                it.name
            )
        })
    }

    /// One sentence about all partitions that are down.
    pub fn outage(&self) -> Option<String> {
        let why = self.down().next()?.trouble.as_deref()?;
        let (down, all, percent) = (self.down().count(), self.in_use().count(), 100.0 * self.down_shares().0);
        Some(format!("{down} of {all} partitions are down ({}), with about {percent:.0} % of the keys: {why}", named(self.down())))
    }

    /// Whether this node can serve all keys. An election does not count.
    pub fn serves_all(&self) -> bool {
        !self.has_refused_keys && self.down().next().is_none() && self.namespace_outages().next().is_none()
    }

    /// How many partitions are served, and how many of these lack a replica.
    pub fn summary(&self) -> String {
        let (all, well) = (self.in_use().count(), self.in_use().filter(|partition| partition.is_well()).count());
        let served = all - self.down().count();
        match served - well {
            0 if served == all => format!("{all} of {all} partitions have a leader, and their replicas answer"),
            0 => format!("{served} of {all} partitions are served"),
            weak => format!("{served} of {all} partitions are served, {weak} of them with less redundancy"),
        }
    }

    /// A sentence for each database whose keys move between partitions, or are about to. `name_of` gives the name of a strict namespace.
    pub fn key_moves(&self, name_of: impl Fn(u8) -> Option<String>) -> Vec<String> {
        let mut all = Vec::new();
        for &SpreadView { number, moved_percent, is_move_due, .. } in &self.spread {
            let state = match moved_percent {
                Some(percent) => format!("are moving: {percent:.0} % done"),
                None if is_move_due => "wait to move, since the nodes have changed".to_owned(),
                None => continue,
            };
            let name = if number < DATABASES {
                format!("database {number}")
            } else {
                format!("namespace {}", name_of(number).unwrap_or_default())
            };
            all.push(format!("the keys of {name} {state}"));
        }
        all
    }

    /// The same, and a sentence for each move or copy of a replica.
    pub fn moves(&self, name_of: impl Fn(u8) -> Option<String>) -> Vec<String> {
        let mut all = self.key_moves(name_of);
        let moving = || self.in_use().filter(|partition| partition.is_moving);
        if moving().next().is_some() {
            all.push(format!("{} partitions have still to reach their new nodes: {}", moving().count(), named(moving())));
        }
        for partition in &self.partitions {
            let copies = partition.replicas.iter().filter_map(|replica| Some((replica.node, replica.copied_percent?)));
            all.extend(
                copies.map(|(node, percent)| format!("partition {} is being copied to node {node}: {percent} % done", partition.group)),
            );
        }
        all
    }

    /// The partitions as a table of text.
    pub fn table(&self) -> String {
        let heads = PartitionView::HEADS.iter().map(|head| (*head).to_owned()).collect();
        let rows: Vec<Vec<String>> = std::iter::once(heads).chain(self.partitions.iter().map(|it| it.cells().into())).collect();
        let widths: Vec<usize> = (0..rows[0].len()).map(|at| rows.iter().map(|row| row[at].len()).max().unwrap_or(0)).collect();
        let line = |row: &Vec<String>| row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}  ")).collect::<String>();
        rows.iter().map(|row| line(row).trim_end().to_owned() + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_one_sentence_with_the_share_of_the_keys() {
        let partition = |group| PartitionView {
            group,
            is_in_use: true,
            keys: Some(10),
            trouble: (group >= 288).then(|| "why".to_owned()),
            ..PartitionView::default()
        };
        let mut view = DatabasesView { partitions: (0..320).map(partition).collect(), ..DatabasesView::default() };
        view.partitions[0].keys = Some(3_210);
        let said = "32 of 320 partitions are down (288, 289, 290, 291, 292, 293, 294, 295 and 24 more), with about 5 % of the keys: why";
        assert_eq!(view.outage().as_deref(), Some(said));
        view.partitions[0].keys = None;
        assert_eq!(view.down_share(), 0.1);
    }

    #[test]
    fn the_share_counts_the_keys_of_namespaces() {
        let namespace = |keys, down_share| NamespaceView { name: "n".to_owned(), keys: Some(keys), down_share };
        let mut view = DatabasesView {
            partitions: vec![PartitionView { is_in_use: true, keys: Some(250), ..PartitionView::default() }],
            namespaces: vec![namespace(500, 0.25), namespace(250, 0.0), namespace(0, 1.0)],
            ..DatabasesView::default()
        };
        assert_eq!((view.down_share(), view.namespace_outages().count()), (0.125, 1));
        view.partitions[0].trouble = Some("why".to_owned());
        assert_eq!(view.down_share(), 0.375);
        assert!(view.outage().is_some_and(|said| said.contains("about 25 % of the keys")));
    }
}
