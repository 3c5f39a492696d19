//! The page's tables of nodes and databases.

use super::cluster::NodeRow;
use super::{count, percent, slowest, time, whole};
use ringkv_control::overview::{Cell, Table};
use ringkv_peers::view::DatabasesView;

/// A node that is alone has no such table.
pub(super) fn nodes(nodes: &[NodeRow], databases: &DatabasesView) -> Table {
    let row = |NodeRow { node, is_me, address, rack, state, is_up, vitals, .. }: &NodeRow| {
        let replicas: Vec<_> = databases.replicas_on(*node).collect();
        let led = replicas.iter().filter(|(partition, _)| partition.leader == Some(*node)).count();
        let role = match (&replicas[..], replicas.iter().find(|(_, replica)| !replica.is_well)) {
            ([], _) => Cell::dim("has no replica"),
            (_, Some((_, replica))) => Cell::judged(&replica.state, false),
            ([(_, replica)], _) if databases.spread.is_empty() => Cell::judged(&replica.state, true),
            _ => Cell::judged(format!("leads {led} of its {} partitions", replicas.len()), true),
        };
        let lag = match replicas.iter().filter_map(|(_, replica)| replica.lag_entries).max() {
            None if replicas.len() > led => Cell::dim("unknown"),
            None => Cell::dim("–"),
            Some(0) => Cell::plain("none"),
            Some(1) => Cell::plain("1 entry"),
            Some(entries) => Cell::plain(format!("{} entries", whole(entries as f64))),
        };
        let (load, known) = (vitals.load.as_ref(), |text: Option<String>| text.map_or_else(|| Cell::dim("–"), Cell::plain));
        vec![
            Cell::plain(if *is_me { format!("{node} (this one)") } else { node.to_string() }),
            known((!rack.is_empty()).then(|| rack.clone())),
            Cell::plain(address),
            Cell::judged(state, *is_up && vitals.ailment.is_none()),
            known(load.map(|load| count(load.requests_per_s))),
            known(load.and_then(|load| slowest(&load.latencies, load.longest_s)).map(time)),
            known(load.map(|load| percent(load.busy))),
            role,
            lag,
        ]
    };
    let note = match databases.leader() {
        _ if nodes.is_empty() || !databases.spread.is_empty() => String::new(),
        Some(leader) => format!("Node {leader} leads the Redis databases. The other nodes pass their clients' commands on to it."),
        None => "This node knows no leader of the Redis databases.".to_owned(),
    };
    let heads = &["node", "rack", "address", "state", "requests/s", "p99", "busy", "Redis databases", "lag"];
    Table { title: "Nodes", note, heads, rows: nodes.iter().map(row).collect() }
}

pub(super) fn databases(databases: &DatabasesView) -> Table {
    let mut in_use: Vec<_> = databases.keys.iter().flatten().filter(|(_, keys)| *keys != Some(0)).collect();
    in_use.sort_unstable();
    let note = match &databases.keys {
        None if databases.leader().is_some() => "The leader runs an earlier version. Its own page shows the keys.",
        None => "The keys are shown once there is a leader.",
        Some(_) if !databases.is_current => "These counts are from the last leader.",
        Some(_) if in_use.is_empty() => "All databases are empty.",
        Some(_) => "",
    };
    let row = |(number, keys): &(u8, Option<u64>)| vec![Cell::plain(format!("database {number}")), keys_cell(keys.map(|keys| keys as f64))];
    Table { title: "Redis databases", note: note.to_owned(), heads: &["name", "keys"], rows: in_use.into_iter().map(row).collect() }
}

pub(super) fn keys_cell(keys: Option<f64>) -> Cell {
    keys.map_or_else(|| Cell::dim("not counted yet"), |keys| Cell::plain(whole(keys)))
}
