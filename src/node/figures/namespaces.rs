//! The page's table of namespaces: what each one is, how large it is, and how this node's clients use it.

use super::tables::keys_cell;
use super::{Sample, count, time};
use ringkv_base::metrics::Report;
use ringkv_base::time::Mono;
use ringkv_base::units::bytes;
use ringkv_control::overview::{Cell, Table};
use ringkv_runtime::usage::{DATABASES_LABEL, NAMED_MAX, OTHERS_LABEL, Usage};
use std::collections::BTreeMap;

/// Only the samples of the last minute keep their figures by namespace.
pub(super) const SAMPLES_WITH_USAGE: usize = 13;
const HEADS: &[&str] =
    &["name", "kind", "keys on this node", "replicas", "default TTL", "size on this node", "size limit", "requests/s", "errors/s", "p99"];

/// `usage` is of `now`, and `samples` are earlier.
pub(super) fn table(report: &Report, (now, usage): (Mono, &BTreeMap<String, Usage>), samples: &[Sample], is_in_cluster: bool) -> Table {
    let before = samples.iter().find(|sample| !sample.usage.is_empty());
    let load = |label: &str| match usage.get(label).zip(before) {
        Some((usage, before)) => load_cells(usage, before.usage.get(label), now.since(before.at).as_secs_f64().max(1.0)),
        None => ["–"; 3].map(Cell::dim),
    };
    let values =
        |metric, namespace| report.by_label(metric, "namespace").filter(move |(name, _)| *name == namespace).map(|(_, value)| value);
    let sum = |metric, namespace| values(metric, namespace).reduce(|sum, value| sum + value);
    let size = |size: Option<f64>, instead| size.map_or_else(|| Cell::dim(instead), |size| Cell::plain(bytes(size)));
    let label = |label| report.by_label("namespace_info", label).map(|(text, _)| text);
    let mut rows = Vec::new();
    for (((name, kind), replicas), database) in label("namespace").zip(label("kind")).zip(label("replicas")).zip(label("database")) {
        let ttl = sum("namespace_default_ttl_seconds", name).filter(|seconds| *seconds > 0.0);
        let shown_as = if database.is_empty() { String::new() } else { format!(", as Redis database {database}") };
        let facts = [
            Cell::plain(name),
            Cell::plain(format!("{kind}: {}{shown_as}", meaning_of(kind))),
            keys_cell(sum("keys", name)),
            Cell::plain(if is_in_cluster { replicas } else { "1" }),
            ttl.map_or_else(|| Cell::dim("none"), |seconds| Cell::plain(format!("{seconds} s"))),
            size(sum("namespace_bytes", name), "–"),
            size(values("namespace_max_bytes", name).reduce(f64::max), "none"),
        ];
        rows.push(facts.into_iter().chain(load(name)).collect());
    }
    let others = format!("namespaces after the first {NAMED_MAX} in use, and unknown ones");
    for (label, what) in [(DATABASES_LABEL, "all Redis databases"), (OTHERS_LABEL, &others)] {
        if usage.get(label).is_some_and(|usage| usage.requests > 0) {
            rows.push([Cell::plain(label), Cell::plain(what)].into_iter().chain(["–"; 5].map(Cell::dim)).chain(load(label)).collect());
        }
    }
    Table { title: "Namespaces", note: "Rates and p99 cover this node's own clients in the last minute.".to_owned(), heads: HEADS, rows }
}

/// Requests and errors a second, and the p99.
fn load_cells(now: &Usage, before: Option<&Usage>, seconds: f64) -> [Cell; 3] {
    // A namespace that was removed and created again has begun at 0.
    let before = before.filter(|before| before.requests <= now.requests).cloned().unwrap_or_default();
    let rate = |now: u64, before: u64| Cell::plain(count(now.saturating_sub(before) as f64 / seconds));
    let p99 = now.times.since(&before.times).quantile(0.99).map_or_else(|| Cell::dim("–"), |seconds| Cell::plain(time(seconds)));
    [rate(now.requests, before.requests), rate(now.errors, before.errors), p99]
}

/// `kind` is a policy as `ringkv ns create` takes it.
fn meaning_of(kind: &str) -> &'static str {
    match kind {
        "newest" => "the last write wins",
        "siblings" => "concurrent values are all kept",
        "crdt" => "counters, lists, sets and hashes merge",
        "strict" => "linearizable",
        _ => "a function merges concurrent values",
    }
}
