//! The change feed, its archives and its mirrors, as the page shows them.

use super::{age, percent};
use ringkv_base::metrics::Report;
use ringkv_base::units::bytes;
use ringkv_control::overview::{Cell, Table, Trouble};
use ringkv_tls::node::date;
use std::time::Duration;

/// The limits of `scripts/alerts.yml`.
const STALLED_S_MAX: f64 = 10.0;
const LAG_S_MAX: f64 = 60.0;

/// A kind of tool that reads the feed.
struct Tool {
    kind: &'static str,
    lag_metric: &'static str,
    progress_metric: &'static str,
    remedy: &'static str,
}

const TOOLS: [Tool; 2] = [
    Tool {
        kind: "archive",
        lag_metric: "feed_archive_age_seconds",
        progress_metric: "feed_archive_progress_ratio",
        remedy: "Read the log of ringkv archive, or start it. If the archive is retired, run ringkv feed forget archive with its name.",
    },
    Tool {
        kind: "mirror",
        lag_metric: "feed_mirror_lag_seconds",
        progress_metric: "feed_mirror_progress_ratio",
        remedy: "Read the log of ringkv mirror follow, or start it. If the mirror is retired, run ringkv feed forget mirror with its name.",
    },
];

pub(super) fn span(seconds: f64) -> String {
    age(Duration::from_secs(seconds as u64))
}

pub(super) fn table(report: &Report) -> Table {
    let mut note = match report.by_label("feed_role", "role").next().map(|(role, _)| role) {
        Some("source") => "This cluster takes writes, and records them.",
        Some("fenced") => "This cluster is fenced: it takes no writes, and a mirror takes over.",
        Some("loading") => "This cluster loads the base of a mirror or a restore. It takes no writes, and its data is incomplete.",
        Some("mirror") => "This cluster is a mirror. It takes no writes.",
        _ => return Table::default(),
    }
    .to_owned();
    let (retained_s, size) = (report.total("feed_retained_seconds"), report.total("feed_bytes"));
    if retained_s > 0.0 {
        note += &format!(" Its feed reaches back {}, and has {}.", span(retained_s), bytes(size));
    }
    let mut rows = Vec::new();
    for tool in &TOOLS {
        for (name, lag_s) in report.by_label(tool.lag_metric, "name") {
            let value = |metric: &str| report.by_label(metric, "name").find(|(other, _)| *other == name).map(|(_, value)| value);
            let moment = |end: &str| value(&format!("feed_{}_{end}_timestamp_seconds", tool.kind)).map(|seconds| date(seconds as i64));
            let range = moment("oldest").zip(moment("newest")).map(|(oldest, newest)| format!("{oldest} to {newest}"));
            rows.push(vec![
                Cell::plain(tool.kind),
                Cell::code(name),
                Cell::judged(span(lag_s), lag_s <= LAG_S_MAX),
                Cell::plain(range.unwrap_or_default()),
                Cell::plain(value(tool.progress_metric).map(percent).unwrap_or_default()),
            ]);
        }
    }
    Table { title: "Change feed", note, heads: &["reader", "name", "behind by", "can restore", "base copied"], rows }
}

pub(super) fn troubles(report: &Report) -> Vec<Trouble> {
    let (mut all, stalled_s) = (Vec::new(), report.total("feed_stalled_seconds"));
    let mut add = |what: String, remedy: &str| all.push(Trouble { what, remedy: remedy.to_owned() });
    if stalled_s > STALLED_S_MAX {
        let remedy = "It needs a leader in every partition. Start the nodes that are down.";
        add(format!("The change feed has been stalled for {}.", span(stalled_s)), remedy);
    }
    for (why, _) in report.by_label("feed_mirror_stopped", "why") {
        add(format!("This mirror has stopped: {why}."), "Remove the cause, or give the mirror a new base.");
    }
    for tool in &TOOLS {
        for (name, lag_s) in report.by_label(tool.lag_metric, "name").filter(|(_, lag_s)| *lag_s > LAG_S_MAX) {
            add(format!("The {} ({name}) is {} behind.", tool.kind, span(lag_s)), tool.remedy);
        }
    }
    all
}
