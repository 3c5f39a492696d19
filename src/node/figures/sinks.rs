//! The regions, archives and consumers of quorum namespaces, as the page shows them.

use super::feed::span;
use ringkv_base::metrics::Report;
use ringkv_base::units::bytes;
use ringkv_control::overview::{Cell, Table, Trouble};
use std::collections::BTreeMap;

const LAG_S_MAX: f64 = 60.0;
const REMEDY: &str = "Start `ringkv region ship`, the archiver or the consumer, or read its log. Deleted keys stay on disk meanwhile. \
                      If the sink is gone for good, run `ringkv region unlink`.";

/// One sink, over all cores of this node.
#[derive(Default)]
struct Row {
    /// `None` until all cores know it.
    lag_s: Option<f64>,
    owed_bytes: f64,
    tombstones: f64,
    scans: f64,
}

/// By namespace, kind and name.
fn rows(report: &Report) -> BTreeMap<[&str; 3], Row> {
    let mut rows = BTreeMap::<_, Row>::new();
    let mut add = |metric: &str, add: fn(&mut Row, f64)| {
        let [namespaces, kinds, names] = ["namespace", "kind", "sink"].map(|label| report.by_label(metric, label));
        for (((namespace, value), (kind, _)), (name, _)) in namespaces.zip(kinds).zip(names) {
            add(rows.entry([namespace, kind, name]).or_default(), value);
        }
    };
    add("sink_lag_seconds", |row, lag_s| row.lag_s = Some(row.lag_s.unwrap_or(0.0).max(lag_s)));
    add("sink_unresolved", |row, is_unresolved| row.lag_s = row.lag_s.filter(|_| is_unresolved == 0.0));
    add("sink_owed_bytes", |row, bytes| row.owed_bytes += bytes);
    add("sink_waiting_tombstones", |row, count| row.tombstones += count);
    add("sink_scans", |row, count| row.scans += count);
    rows
}

pub(super) fn table(report: &Report) -> Table {
    let row = |([namespace, kind, name], row): ([&str; 3], Row)| {
        let lag = row.lag_s.map_or_else(|| Cell::dim("not known"), |lag_s| Cell::judged(span(lag_s), lag_s <= LAG_S_MAX));
        let counts = [bytes(row.owed_bytes), row.tombstones.to_string(), row.scans.to_string()].map(Cell::plain);
        [Cell::code(namespace), Cell::plain(kind), Cell::code(name), lag].into_iter().chain(counts).collect()
    };
    let heads = &["namespace", "sink", "name", "behind by", "this node owes", "deletes that wait", "vnodes to scan"];
    Table { title: "Regions and histories", note: String::new(), heads, rows: rows(report).into_iter().map(row).collect() }
}

pub(super) fn troubles(report: &Report) -> Vec<Trouble> {
    let trouble = |([namespace, kind, name], row): ([&str; 3], Row)| {
        let what = match row.lag_s {
            None if kind == "restore" => format!("A restore of the namespace {namespace} has not ended."),
            None => format!("The {kind} {name} has not caught up with the namespace {namespace}."),
            Some(lag_s) if lag_s > LAG_S_MAX => format!("The {kind} {name} is {} behind the namespace {namespace}.", span(lag_s)),
            Some(_) => return None,
        };
        let remedy = if kind == "restore" { "Wait for it, or run it again." } else { REMEDY };
        Some(Trouble { what, remedy: remedy.to_owned() })
    };
    rows(report).into_iter().filter_map(trouble).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::metrics::{Meaning, gauge};

    #[test]
    fn a_sink_is_as_far_behind_as_its_slowest_core_and_unknown_while_one_does_not_know() {
        static LAG: Meaning = gauge("sink_lag_seconds", "");
        static UNRESOLVED: Meaning = gauge("sink_unresolved", "");
        let mut report = Report::new();
        for (meaning, name, value) in
            [(&LAG, "west", 90), (&LAG, "west", 1), (&LAG, "east", 1), (&LAG, "north", 1), (&UNRESOLVED, "east", 1)]
        {
            report.count(meaning, &[("namespace", "carts"), ("kind", "region"), ("sink", name)], value);
        }
        let said = Vec::from_iter(troubles(&report).into_iter().map(|trouble| trouble.what));
        let behind = format!("The region west is {} behind the namespace carts.", span(90.0));
        assert_eq!(said, ["The region east has not caught up with the namespace carts.", &behind]);
        assert_eq!(table(&report).rows.len(), 3);
    }
}
