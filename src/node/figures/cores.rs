//! The page's tables of how busy each core is, and of spread databases.

use super::{Sample, whole};
use ringkv_base::metrics::Report;
use ringkv_control::overview::{Cell, Table};
use std::collections::BTreeMap;

/// Shares of a core's time: from this on it is full, and up to this idle.
const FULL: f64 = 0.8;
const IDLE: f64 = 0.2;

/// The seconds that each core has worked so far.
pub(super) fn busy_seconds(report: &Report) -> Vec<f64> {
    report.by_label("busy_seconds_total", "core").filter(|(core, _)| core.parse::<u16>().is_ok()).map(|(_, seconds)| seconds).collect()
}

/// `can_spread`: the node is no member of a cluster.
pub(super) fn table(samples: &[Sample], report: &Report, can_spread: bool) -> Table {
    let [.., before, last] = samples else { return Table::default() };
    let shares = last.busy_since(before);
    let on = |core: usize| {
        let databases = report.by_label("redis_keys", "core").zip(report.by_label("redis_keys", "database"));
        databases.filter(move |((of, keys), _)| of.parse() == Ok(core) && *keys > 0.0).map(|(_, database)| database)
    };
    let is_spread = |number: &str| report.by_label("database_partitions", "database").any(|(spread, _)| spread == number);
    let advice = only_full(&shares).filter(|_| can_spread).and_then(|core| {
        let (number, _) = on(core).filter(|(number, _)| !is_spread(number)).max_by(|one, other| one.1.total_cmp(&other.1))?;
        Some(format!(
            "Core {core} is full and the others are idle. To use all cores for database {number}, run: ringkv database spread {number}"
        ))
    });
    let row = |(core, share): (usize, &f64)| {
        let databases: Vec<&str> = on(core).map(|(number, _)| number).collect();
        vec![Cell::plain(core.to_string()), Cell::plain(format!("{:.0} %", 100.0 * share)), Cell::plain(databases.join(", "))]
    };
    Table {
        title: "Cores",
        note: advice.unwrap_or_default(),
        heads: &["core", "busy", "Redis databases"],
        rows: shares.iter().enumerate().map(row).collect(),
    }
}

/// The core that is full while all others are idle.
fn only_full(shares: &[f64]) -> Option<usize> {
    let is_alone = shares.len() > 1 && shares.iter().filter(|share| **share > IDLE).count() == 1;
    shares.iter().position(|share| *share >= FULL).filter(|_| is_alone)
}

pub(super) fn spread(report: &Report) -> Table {
    let mut note = String::new();
    for (number, partitions) in report.by_label("database_partitions", "database") {
        note += &match report.by_label("database_move_ratio", "database").find(|(moving, _)| *moving == number) {
            Some((_, ratio)) => format!("The keys of database {number} are moving: {:.0} % done. ", 100.0 * ratio),
            None => format!("Database {number} is spread over {partitions} partitions. "),
        };
    }
    let mut sums = BTreeMap::<&str, f64>::new();
    for (number, count) in report.by_label("crossing_commands_total", "database").filter(|_| !note.is_empty()) {
        *sums.entry(number).or_default() += count;
    }
    let row = |(number, commands): (&str, f64)| {
        let is_suggested = report.by_label("together_suggested", "database").any(|(suggested, _)| suggested == number);
        let advice = if is_suggested { Cell::plain(format!("see ringkv database show {number}")) } else { Cell::dim("–") };
        vec![Cell::plain(number), Cell::plain(whole(commands)), advice]
    };
    let rows = sums.into_iter().map(row).collect();
    Table { title: "Spread databases", note, heads: &["database", "commands over several partitions", "suggested rule"], rows }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::metrics::{Meaning, gauge};
    use ringkv_base::time::Mono;

    #[test]
    fn spreading_is_suggested_for_the_largest_database_of_the_only_busy_core() {
        static KEYS: Meaning = gauge("redis_keys", "");
        let mut report = Report::new();
        [("0", "0", 900), ("1", "1", 5), ("1", "3", 70)]
            .iter()
            .for_each(|(core, number, keys)| report.count(&KEYS, &[("core", core), ("database", number)], *keys));
        let note = |busy: [f64; 2], can_spread| {
            let samples = [
                Sample { busy: vec![0.0; 2], ..Sample::default() },
                Sample { at: Mono(5_000_000_000), busy: busy.into(), ..Sample::default() },
            ];
            table(&samples, &report, can_spread).note
        };
        assert!(note([0.1, 4.9], true).ends_with("ringkv database spread 3"));
        assert_eq!([note([3.0, 4.9], true), note([0.1, 2.0], true), note([0.1, 4.9], false)], ["", "", ""]);
    }
}
