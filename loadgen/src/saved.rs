//! Reads the JSON of a run back, as far as a merge needs it.

use crate::availability::{Availability, Slot};
use crate::histogram::Latencies;
use crate::plan::KINDS;
use crate::report::{OpTally, Report, Tally};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// A larger number is damage. Sums of smaller ones do not overflow.
const NUMBER_MAX: f64 = 1e17;

#[derive(Deserialize)]
struct SavedNode {
    address: String,
    errors: u64,
    histogram: Latencies,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SavedSlot {
    answered: u64,
    slow: u64,
    wrong: u64,
    lost: u64,
    longest_ms: f64,
    errors: BTreeMap<String, u64>,
    bad_s: Option<(f64, f64)>,
}

impl From<SavedSlot> for Slot {
    fn from(SavedSlot { answered, slow, wrong, lost, longest_ms, errors, bad_s }: SavedSlot) -> Slot {
        let bad_ns = bad_s.map(|(from, until)| ((from * 1e9) as u64, (until.max(from) * 1e9) as u64));
        Slot { answered, slow, errors, wrong, lost, longest_ns: (longest_ms * 1e6) as u64, bad_ns }
    }
}

/// The result of any release.
///
/// # Errors
/// A sentence that names the file.
pub fn read_json(path: &Path) -> Result<Value, String> {
    read_with(path, parse_json)
}

/// # Errors
/// A sentence that names the file.
pub fn read(path: &Path) -> Result<Report, String> {
    read_with(path, parse)
}

fn read_with<T>(path: &Path, parse: fn(&str) -> Result<T, String>) -> Result<T, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    text.and_then(|text| parse(&text)).map_err(|why| format!("{}: {why}", path.display()))
}

fn parse_json(text: &str) -> Result<Value, String> {
    const FOREIGN: &str = "this is not a whole result of `loadgen --json`";
    let json: Value = serde_json::from_str(text.trim_start_matches('\u{FEFF}')).map_err(|error| format!("{FOREIGN}: {error}"))?;
    if json["ops"].is_object() && is_in_range(&json) { Ok(json) } else { Err(FOREIGN.into()) }
}

fn is_in_range(json: &Value) -> bool {
    match json {
        Value::Number(number) => number.as_f64().is_some_and(|number| (0.0..NUMBER_MAX).contains(&number)),
        Value::Array(items) => items.iter().all(is_in_range),
        Value::Object(fields) => fields.values().all(is_in_range),
        _ => true,
    }
}

fn field<T: DeserializeOwned>(json: &Value, name: &str) -> Result<T, String> {
    T::deserialize(&json[name]).map_err(|error| format!("{name}: {error}"))
}

pub(crate) fn parse(text: &str) -> Result<Report, String> {
    let json = &parse_json(text)?;
    if json["interval_log"].is_null() {
        return Err("it has no interval log; results have one from release 0.1.12 on".into());
    }
    if !json["outage"].is_null() {
        return Err("it was merged with --outage; name the generators' own files".into());
    }
    let mut report = Report {
        phase: ["fill", "load", "check"].into_iter().find(|phase| json["phase"] == *phase).ok_or("its phase is unknown")?,
        tally: tally(json)?,
        rate_wanted: field(json, "rate_wanted")?,
        seconds: field(json, "seconds")?,
        conns: field(json, "conns")?,
        threads: field(json, "threads")?,
        server_cores: field(json, "server_cores")?,
        target: field(json, "target")?,
        is_cluster: field(json, "is_cluster")?,
        server: field(json, "server")?,
        spun: json["cpu_ns_a_request"].is_null(),
        warmup_s: field(json, "warmup_s")?,
        started_unix_ms: field(json, "started_unix_ms")?,
        died: field(json, "died")?,
        log: field(json, "interval_log")?,
        generators: field(json, "generators")?,
        workload: field(json, "workload")?,
        premises: field::<Option<_>>(json, "premises")?.unwrap_or_default(),
        settings: field(json, "settings")?,
        ..Report::default()
    };
    for (index, kind) in KINDS.into_iter().enumerate() {
        let (count, latencies) = (|name: &str| json["ops"][kind][name].as_u64().unwrap_or(0), report.log.total(index));
        if latencies.count() != count("count") {
            return Err(format!("its interval log does not have all {kind} requests"));
        }
        report.tally.ops[index] = OpTally { latencies, errors: count("errors") };
    }
    if report.generators.is_empty() { Err("it names no generator".into()) } else { Ok(report) }
}

fn tally(json: &Value) -> Result<Tally, String> {
    let (nodes, slots): (Vec<SavedNode>, Vec<SavedSlot>) = (field(json, "nodes")?, field(&json["availability"], "slots")?);
    let mut tally = Tally {
        nodes: nodes.into_iter().map(|node| (node.address, OpTally { latencies: node.histogram, errors: node.errors })).collect(),
        errors: field(json, "errors")?,
        findings: field(json, "findings")?,
        longest_gap_ns: (field::<f64>(json, "longest_gap_ms")? * 1e6) as u64,
        availability: Availability { slots: slots.into_iter().map(Slot::from).collect() },
        lateness: field(&json["lateness"], "histogram")?,
        busy_max: field(json, "busy")?,
        ..Tally::default()
    };
    for (name, sum) in tally.sums_mut() {
        let is_later = ["too_short", "swept"].contains(&name) && json["premises"].is_null();
        *sum = if is_later { 0 } else { field(json, name)? };
    }
    Ok(tally)
}
