//! Damage, scrub and repair in the metrics and on the page.

use super::sentence;
use ringkv_base::metrics::{Meaning, Report, counter, gauge};
use ringkv_control::overview::Trouble;
use ringkv_runtime::upkeep::{catching_up, comparisons_left};
use ringkv_runtime::vitals::Vitals;
use std::collections::BTreeMap;

static DAMAGED: Meaning = counter("damaged_tables_total", "Tables that were rewritten because of damage.");
static LOST: Meaning = gauge("lost_ranges", "Ranges of keys that this node has lost to damage, and does not serve.");
static BEHIND: Meaning = gauge("repair_comparisons_left", "Comparisons of replicas until this node has caught up after it was away.");
static OLDEST: Meaning = gauge("repair_oldest_seconds", "The longest time for which this node has not compared a vnode with a replica.");

pub(super) fn report(me: u64, all: &BTreeMap<u64, Vitals>, report: &mut Report) {
    let Some(own) = all.get(&me).and_then(|own| own.upkeep.as_ref()) else { return };
    report.count(&DAMAGED, &[], own.damaged_tables);
    report.count(&LOST, &[], own.lost_ranges);
    report.count(&BEHIND, &[], comparisons_left(me, all).unwrap_or(0));
    report.count(&OLDEST, &[], own.arrears.oldest.as_secs());
}

pub(super) fn troubles(me: u64, all: &BTreeMap<u64, Vitals>) -> impl Iterator<Item = Trouble> + '_ {
    let who = move |node: u64| if node == me { "this node".to_owned() } else { format!("node {node}") };
    let damage = all.iter().filter_map(move |(node, vitals)| vitals.upkeep.as_ref()?.damage(&who(*node)));
    damage.map(|(what, next)| Trouble { what: sentence(&what), remedy: sentence(next) })
}

/// Work under way that needs no operator.
pub(super) fn progress(all: &BTreeMap<u64, Vitals>) -> impl Iterator<Item = String> + '_ {
    let least = all.values().filter_map(|vitals| vitals.upkeep.as_ref()?.scrub_percent).min();
    catching_up(all).chain(least.map(|percent| format!("the scrub has read {percent} % of the tables")))
}
