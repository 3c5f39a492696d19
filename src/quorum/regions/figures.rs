//! The metrics of sinks.

use super::sinks::Sinks;
use ringkv_base::metrics::{Meaning, Report, gauge, peak};
use ringkv_regions::accord::Told;
use ringkv_regions::ties::SinkKind;

static LAG: Meaning = peak("sink_lag_seconds", "The sink has every write that a quorum acknowledged before this long ago.");
static UNRESOLVED: Meaning = peak("sink_unresolved", "1 while the lag of a sink is not known: no tool reads for it, or scans go on.");
static OWED: Meaning = gauge("sink_owed_bytes", "Cells that this node has stored since its start, and the sink has not confirmed.");
static TOMBSTONES: Meaning =
    gauge("sink_waiting_tombstones", "Deletes among the cells of scans. They stay on disk until the sink has them.");
static SCANS: Meaning = gauge("sink_scans", "Vnodes that this node has yet to scan for the sink.");

impl Sinks {
    pub fn report(&self, report: &mut Report) {
        let table = self.namespaces();
        for (row, ties) in table.rows().iter().filter_map(|row| Some((row, row.ties.as_ref()?))) {
            for sink in &ties.sinks {
                let labels = [("namespace", row.name.as_str()), ("kind", sink.kind.name()), ("sink", &sink.name)];
                let owed = self.backlog.borrow().owed(row.id, sink.id);
                let resolved_ms = self.resolved.borrow().get(&(row.id, sink.id)).map_or(0, Told::of_all);
                report.count(&UNRESOLVED, &labels, u64::from(resolved_ms == 0));
                if sink.kind == SinkKind::Loader {
                    continue;
                }
                if resolved_ms > 0 {
                    report.number(&LAG, &labels, self.clock.now_ms().saturating_sub(resolved_ms) as f64 / 1e3);
                }
                report.count(&OWED, &labels, owed.bytes);
                report.count(&TOMBSTONES, &labels, owed.tombstones);
                report.count(&SCANS, &labels, owed.scans);
            }
        }
    }
}
