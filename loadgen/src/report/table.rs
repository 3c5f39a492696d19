//! A report as text. The first word of a line says what it is about.

use super::Report;
use crate::evidence::{EQUIPMENT_HEADS, HEADS};
use crate::verdict::{Verdict, bounded_by};
use std::fmt::Write as _;

/// Troubles that the table tells one by one.
const TROUBLES_SHOWN_MAX: usize = 8;

impl Report {
    /// For people.
    pub fn table(&self) -> String {
        if self.resumed > 0 && self.tally.planned() == 0 && self.died.is_none() {
            return format!("fill      already complete: {} keys\n", self.resumed);
        }
        let mut out = String::new();
        let _ = writeln!(
            out,
            "{:<5}{:>12}{:>9}{:>11}{:>11}{:>11}{:>11}{:>11}{:>11}  µs",
            self.phase, "count", "errors", "p50", "p90", "p99", "p99.9", "p99.99", "max"
        );
        for (kind, op) in self.tally.kinds() {
            let _ = write!(out, "{:<5}{:>12}{:>9}", kind, op.latencies.count(), op.errors);
            for share in [0.5, 0.9, 0.99, 0.999, 0.9999] {
                let _ = write!(out, "{:>11.1}", op.latencies.quantile_us(share));
            }
            let _ = writeln!(out, "{:>11.1}", op.latencies.max_us());
        }
        let reached = self.rate_reached();
        let _ = match self.rate_wanted {
            Some(wanted) => writeln!(out, "rate      wanted {wanted:.0}/s, reached {reached:.0}/s"),
            None => writeln!(out, "rate      reached {reached:.0}/s (closed loop)"),
        };
        let _ = writeln!(
            out,
            "over      {:.1} s, {} connections, {} generator threads, {} server cores ({})",
            self.seconds, self.conns, self.threads, self.server_cores, self.server
        );
        self.table_rest(&mut out);
        self.table_search(&mut out);
        if let Some(outage) = &self.outage {
            for line in outage.table().lines().filter(|line| !line.starts_with("bound ") && !line.starts_with("verdict ")) {
                let _ = writeln!(out, "outage    {line}");
            }
        }
        self.table_verdict(&mut out);
        out
    }

    fn table_nodes(&self, out: &mut String) {
        let width = self.tally.nodes.keys().map(String::len).max().unwrap_or(0);
        for (address, node) in self.tally.nodes.iter().filter(|_| self.is_cluster && self.phase != "check") {
            let (requests, errors, [p50, p99]) = (node.requests(), node.errors, [0.5, 0.99].map(|share| node.latencies.quantile_us(share)));
            let _ =
                writeln!(out, "node      {address:<width$} {requests:>10} requests {errors:>7} errors  p50 {p50:>9.1}  p99 {p99:>9.1} µs");
        }
        for generator in self.generators.iter().filter(|generator| self.is_merged || generator.share.count > 1) {
            let (name, rate, late_us) = (generator.name(), generator.rate_reached, generator.lateness_p99_us);
            let _ =
                writeln!(out, "share     {name}: {rate:.0}/s, lateness p99 {late_us:.1} µs, busy {:.0} %", generator.saturation * 100.0);
        }
        if self.resumed > 0 {
            let _ = writeln!(out, "resumed   after {} keys", self.resumed);
        }
    }

    fn table_evidence(&self, out: &mut String) {
        if self.phase == "load" && !self.seeds().is_empty() {
            let _ = writeln!(out, "seed      {}", self.seeds());
        }
        let Some(evidence) = self.evidence().filter(|it| it.has_figures()) else { return };
        let _ = writeln!(out, "terms     {}", evidence.terms);
        for (word, columns) in [("server", 1..EQUIPMENT_HEADS), ("work", EQUIPMENT_HEADS..HEADS.len())] {
            for cells in evidence.nodes.iter().map(|node| node.cells()) {
                let named = Vec::from_iter(columns.clone().map(|at| format!("{} {}", HEADS[at], cells[at])));
                let _ = writeln!(out, "{word:<9} {}: {}", cells[0], named.join("; "));
            }
        }
    }

    fn table_verdict(&self, out: &mut String) {
        if self.phase == "load" && self.search.is_none() {
            let _ = writeln!(out, "limit     {}", bounded_by(self));
        }
        let verdict = Verdict::of(self);
        for check in &verdict.checks {
            let _ = writeln!(out, "bound     {:<10} {}: {}; wanted: {}", check.result.words(), check.name, check.measured, check.bound);
        }
        if let Some(result) = verdict.result {
            let _ = writeln!(out, "verdict   {}{}", result.words(), verdict.reason().map_or(String::new(), |reason| format!(": {reason}")));
        }
    }

    fn table_search(&self, out: &mut String) {
        let Some(search) = &self.search else { return };
        for step in &search.steps {
            let _ = writeln!(
                out,
                "step      {:>9.0}/s reached {:>9.0}/s  p99 {:>9.1} µs  lateness p99 {:>8.1} µs  {}",
                step.rate_wanted,
                step.rate_reached,
                step.p99_us,
                step.lateness_p99_us,
                step.verdict.words()
            );
        }
        let limit = search.limit().map_or(String::new(), |limit| format!("; above: {}", limit.words()));
        let _ = match search.found() {
            Some(rate) => writeln!(out, "found     {rate:.0}/s holds p99 <= {:.0} µs{limit}", search.bound_us),
            None => writeln!(out, "found     no rate that holds p99 <= {:.0} µs{limit}", search.bound_us),
        };
    }

    fn table_rest(&self, out: &mut String) {
        let tally = &self.tally;
        let late = &tally.lateness;
        let _ = writeln!(
            out,
            "lateness  p50 {:.1}, p99 {:.1}, max {:.1} µs; generator busy {:.0} %{}",
            late.quantile_us(0.5),
            late.quantile_us(0.99),
            late.max_us(),
            tally.busy_max * 100.0,
            self.cpu_ns_a_request().map_or(String::new(), |ns| format!(", {ns:.0} ns a request"))
        );
        let _ = writeln!(out, "gap       {:.1} ms without an answer at the longest", tally.longest_gap_ns as f64 / 1e6);
        for (kind, count) in &tally.errors {
            let _ = writeln!(out, "error     {kind}: {count}");
        }
        for (name, count) in tally.counts() {
            if count > 0 {
                let _ = writeln!(out, "{name:<9} {count}");
            }
        }
        self.table_nodes(out);
        self.table_evidence(out);
        self.table_troubles(out);
        if tally.checked + tally.wrong + tally.lost > 0 {
            let _ = writeln!(out, "check     {} answers judged, {} wrong, {} lost", tally.checked, tally.wrong, tally.lost);
        }
        for (finding, count) in &tally.findings {
            let _ = writeln!(out, "finding   {finding}: {count}");
        }
        for warning in self.warnings() {
            let _ = writeln!(out, "warning   {warning}");
        }
        if let Some(died) = &self.died {
            let _ = writeln!(out, "ended     {died}");
        }
    }

    /// What a caller noticed of the servers' troubles.
    fn table_troubles(&self, out: &mut String) {
        let troubles = self.tally.availability.troubles();
        for trouble in troubles.iter().take(TROUBLES_SHOWN_MAX) {
            let (from_s, ms) = (trouble.from_ns as f64 / 1e9, (trouble.until_ns - trouble.from_ns) as f64 / 1e6);
            let (errors, slow) = (trouble.errors, trouble.slow);
            let _ = writeln!(out, "trouble   {ms:.0} ms from {from_s:.2} s: {errors} errors, {slow} answers over 100 ms");
        }
        if troubles.len() > TROUBLES_SHOWN_MAX {
            let _ = writeln!(out, "trouble   and {} times more", troubles.len() - TROUBLES_SHOWN_MAX);
        }
    }
}
