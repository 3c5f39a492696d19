//! `ringkv region status`: the sinks of each namespace, as one node knows them.

use super::{Region, progress_of, seconds, with_sinks};
use crate::feed::link::Failure;
use crate::local::Screen;
use ringkv_regions::ties::{Sink, SinkKind};
use ringkv_regions::words::Description;
use serde_json::{Value, json};

const HEADS: [&str; 7] = ["namespace", "kind", "number", "name", "id", "lag", "received"];

/// How far the sink is behind this region, and this region behind it, if that is known.
fn lags_ms(map: &Description, sink: &Sink) -> [Option<u64>; 2] {
    let progress = progress_of(map, sink.id);
    [progress.resolved_ms, progress.received_ms].map(|ms| (ms > 0).then(|| map.now_ms.saturating_sub(ms)))
}

fn json_of((name, map): &(String, Description)) -> Value {
    let sink = |sink: &Sink| {
        let [lag_ms, received_lag_ms] = lags_ms(map, sink);
        json!({
            "kind": sink.kind.name(), "number": (sink.kind == SinkKind::Region).then_some(sink.region), "name": sink.name,
            "id": format!("{:016x}", sink.id), "lag_ms": lag_ms, "received_lag_ms": received_lag_ms, "broken": sink.lineage != map.lineage,
        })
    };
    json!({ "name": name, "number": map.ties.own.region, "sinks": Vec::from_iter(map.ties.sinks.iter().map(sink)) })
}

fn row(namespace: &str, map: &Description, sink: &Sink) -> [String; HEADS.len()] {
    let [lag, received] = lags_ms(map, sink).map(|ms| ms.map(seconds));
    let (unknown, none) = (|| "unknown".to_owned(), || "-".to_owned());
    let (number, lag, received) = match sink.kind {
        SinkKind::Region => (sink.region.to_string(), lag.unwrap_or_else(unknown), received.map_or_else(unknown, |age| age + " ago")),
        SinkKind::Archive | SinkKind::Consumer => (none(), lag.unwrap_or_else(unknown), none()),
        SinkKind::Loader => (none(), none(), none()),
    };
    [namespace.to_owned(), sink.kind.name().to_owned(), number, sink.name.clone(), format!("{:016x}", sink.id), lag, received]
}

pub(super) fn run(own: &Region, only: Option<&str>, is_json: bool, screen: Screen) -> Result<(), Failure> {
    let all = with_sinks(&mut own.cluster.caller(), only);
    if is_json {
        let report = all.as_ref().map(|all| json!({ "namespaces": Vec::from_iter(all.iter().map(json_of)) }));
        (screen.say)(&report.map_or_else(crate::shell::failure_as_json, |report| report.to_string()));
        return all.map(drop);
    }
    let (all, mut rows) = (all?, vec![HEADS.map(str::to_owned)]);
    if all.is_empty() {
        (screen.say)("nothing is linked");
        return Ok(());
    }
    rows.extend(all.iter().flat_map(|(name, map)| map.ties.sinks.iter().map(|sink| row(name, map, sink))));
    let widths: [usize; HEADS.len()] = std::array::from_fn(|at| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0));
    for row in &rows {
        (screen.say)(String::from_iter(row.iter().zip(widths).map(|(text, width)| format!("{text:<width$}  "))).trim_end());
    }
    for (name, _) in all.iter().filter(|(_, map)| map.ties.regions().any(|sink| sink.lineage != map.lineage)) {
        (screen.warn)(&format!("{name} is not shipped: this cluster was restored or has lost data; see `ringkv region link --replace`"));
    }
    Ok(())
}
