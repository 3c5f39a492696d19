//! The page's table of a cluster's partitions, and their metrics.

use ringkv_base::metrics::{Meaning, Report, gauge};
use ringkv_control::overview::{Cell, Grade, ROWS_SHOWN, Table};
use ringkv_peers::view::{DatabasesView, PartitionView};
use std::cmp::Reverse;

static PARTITIONS_DOWN: Meaning = gauge("partitions_down", "Partitions of the cluster whose keys this node cannot serve.");
static PARTITION_DOWN: Meaning = gauge("partition_down", "1 for each partition whose keys this node cannot serve; 0 is the first group.");
static DOWN_SHARE: Meaning = gauge("keys_down_ratio", "The share of the keys of databases and namespaces that are down, from 0 to 1.");
static MOVING: Meaning = gauge("partitions_moving", "Partitions of the cluster that have still to reach their new nodes.");
static KEYS: Meaning = gauge("partition_keys", "At the leader: the keys of a partition.");
static BYTES: Meaning = gauge("partition_bytes", "At the leader: the size of a partition's tables and memtables.");
static LOAD: Meaning = gauge("partition_load", "At the leader: the keys of a partition that are read or written a second.");
static REPLICAS: Meaning = gauge("partition_replicas_well", "At the leader: the replicas of a partition that answer and have its data.");
static COPIED: Meaning = gauge("partition_copy_ratio", "At the leader: how far a copy for a replica is, from 0 to 1.");

/// Only its leader reports a partition, so sums over nodes are right.
pub(super) fn report(view: &DatabasesView, me: Option<u64>, report: &mut Report) {
    report.count(&PARTITIONS_DOWN, &[], view.down().count() as u64);
    report.number(&DOWN_SHARE, &[], view.down_share());
    report.count(&MOVING, &[], view.in_use().filter(|partition| partition.is_moving).count() as u64);
    for partition in view.down() {
        report.count(&PARTITION_DOWN, &[("partition", &partition.group.to_string())], 1);
    }
    for partition in view.in_use().filter(|partition| partition.leader == me) {
        let label = ("partition", &*partition.group.to_string());
        partition.keys.iter().for_each(|keys| report.count(&KEYS, &[label], *keys));
        report.count(&BYTES, &[label], partition.bytes);
        report.count(&LOAD, &[label], partition.load);
        report.count(&REPLICAS, &[label], partition.replicas.iter().filter(|replica| replica.is_well).count() as u64);
        for (node, percent) in partition.replicas.iter().filter_map(|replica| Some((replica.node, replica.copied_percent?))) {
            report.number(&COPIED, &[label, ("replica", &node.to_string())], percent as f64 / 100.0);
        }
    }
}

pub(super) fn table(view: &DatabasesView) -> Table {
    let mut all: Vec<&PartitionView> = view.in_use().collect();
    if all.is_empty() {
        return Table::default();
    }
    let mut note = view.summary() + ".";
    if all.len() > ROWS_SHOWN {
        all.sort_by_key(|partition| (partition.trouble.is_none(), partition.is_well(), Reverse(partition.load)));
        note += " Those in trouble come first, then the busiest.";
    }
    let row = |partition: &PartitionView| {
        let [cells @ .., state] = partition.cells();
        let grade = match partition.trouble {
            Some(_) => Grade::Bad,
            None if partition.is_well() => Grade::Good,
            None => Grade::Degraded,
        };
        cells.into_iter().map(Cell::plain).chain([Cell::graded(state, grade)]).collect()
    };
    Table { title: "Partitions", note, heads: PartitionView::HEADS, rows: all.into_iter().map(row).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_partitions_those_that_are_down_or_busy_come_first() {
        let partition = |group| PartitionView { group, is_in_use: true, leader: Some(1), ..PartitionView::default() };
        let mut view = DatabasesView { partitions: (0..320).map(partition).collect(), ..DatabasesView::default() };
        view.partitions[200].load = 9;
        view.partitions[300].trouble = Some(String::new());
        let table = table(&view);
        assert_eq!([0, 1, 2].map(|at| &*table.rows[at][0].text), ["300", "200", "0"]);
        assert!(table.note.starts_with("319 of 320"));
    }
}
