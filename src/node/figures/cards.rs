//! The page's figures of the last minutes, each with its chart.

use super::{SAMPLES, Sample, count, slowest, time};
use ringkv_base::metrics::Report;
use ringkv_base::units::{bytes, whole};
use ringkv_control::overview::Card;

pub(super) fn cards(samples: &[Sample], report: &Report, memory_bytes: u64, keys: f64) -> Vec<Card> {
    // Of each time between two samples; the newest is on the right, wherever the line begins.
    let line = |value: &dyn Fn(&Sample, &Sample) -> Option<f64>| {
        let known = samples.windows(2).map(|pair| value(&pair[0], &pair[1]));
        let missing = SAMPLES.saturating_sub(samples.len().saturating_sub(1));
        std::iter::repeat_n(None, missing).chain(known).collect::<Vec<Option<f64>>>()
    };
    let rate = |of: fn(&Sample) -> f64| line(&|a, b| Some((of(b) - of(a)).max(0.0) / b.at.since(a.at).as_secs_f64().max(0.001)));
    let card = |name, points: Vec<Option<f64>>, show: fn(f64) -> String, note: String| {
        let value = points.last().copied().flatten().map_or_else(|| "–".to_owned(), show);
        Card { name, value, note, share: None, points, unit: show }
    };
    let highest = |points: &[Option<f64>], show: fn(f64) -> String| {
        let highest = points.iter().flatten().copied().reduce(f64::max);
        highest.map_or_else(String::new, |value| format!("highest {}", show(value)))
    };
    let (requests, errors) = (rate(|sample| sample.requests), rate(|sample| sample.errors));
    let slow = line(&|a, b| slowest(&b.times.since(&a.times), b.longest));
    let hits = line(&|a, b| {
        let reads = b.reads - a.reads;
        (reads > 0.0).then(|| 100.0 * (1.0 - (b.misses - a.misses) / reads).clamp(0.0, 1.0))
    });
    let (memory, free) = (report.total("memory_resident_bytes"), report.total("disk_free_bytes"));
    let used = report.total("disk_used_bytes");
    let tables = report.total("table_bytes") + report.total("databases_table_bytes");
    let (size, limit) = (report.total("disk_size_bytes").max(1.0), memory_bytes as f64);
    let percent = |value: f64| format!("{value:.0} %");
    vec![
        Card {
            name: "Clients",
            value: whole(report.total("clients")),
            note: "connected to this node".to_owned(),
            share: None,
            points: line(&|_, b| Some(b.clients)),
            unit: count,
        },
        card("Requests a second", requests.clone(), count, highest(&requests, count)),
        card("Latency, p99", slow.clone(), time, highest(&slow, time)),
        card("Errors a second", errors.clone(), count, highest(&errors, count)),
        card("Reads from memory", hits, percent, "the others read the disk".to_owned()),
        Card {
            name: "Keys",
            value: whole(keys),
            note: "on this node".to_owned(),
            share: None,
            points: line(&|_, b| Some(b.keys)),
            unit: count,
        },
        Card {
            name: "Memory",
            value: bytes(memory),
            note: format!("of {}", bytes(limit)),
            share: Some((memory / limit).min(1.0)),
            points: line(&|_, b| Some(b.memory)),
            unit: bytes,
        },
        Card {
            name: "Disk used by ringkv",
            value: if used > 0.0 { bytes(used) } else { "–".to_owned() },
            note: format!("tables {}; {} of {} free", bytes(tables), bytes(free), bytes(size)),
            share: Some(1.0 - free / size),
            points: line(&|_, b| Some(b.used)),
            unit: bytes,
        },
    ]
}
