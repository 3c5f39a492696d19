//! A report as JSON. Scripts of earlier releases rely on its names and on how it spells numbers.

use super::{OpTally, Point, Report};
use crate::availability::{Availability, SLOT_NS};
use crate::search::Search;
use crate::verdict::{Verdict, bounded_by};
use std::fmt::Write as _;

impl Report {
    /// For scripts.
    pub fn json(&self) -> String {
        let tally = &self.tally;
        let mut out = String::from("{\n");
        let wanted = self.rate_wanted.map_or("null".to_owned(), number);
        let _ = writeln!(out, "  \"phase\": {},\n  \"rate_wanted\": {wanted},", quoted(self.phase));
        let _ = writeln!(out, "  \"rate_reached\": {},\n  \"seconds\": {},", number(self.rate_reached()), number(self.seconds));
        let counts = [
            ("resumed", self.resumed),
            ("started_unix_ms", self.started_unix_ms),
            ("conns", self.conns as u64),
            ("threads", self.threads as u64),
            ("server_cores", self.server_cores as u64),
        ];
        for (name, count) in tally.sums().chain(counts) {
            let _ = writeln!(out, "  \"{name}\": {count},");
        }
        let late = &tally.lateness;
        let _ = writeln!(
            out,
            "  \"lateness\": {{\"p50_us\": {}, \"p99_us\": {}, \"max_us\": {}, \"histogram\": {}}},\n  \"busy\": {},",
            number(late.quantile_us(0.5)),
            number(late.quantile_us(0.99)),
            number(late.max_us()),
            quoted(&late.pack().encode()),
            number(tally.busy_max)
        );
        let _ = writeln!(out, "  \"longest_gap_ms\": {},", number(tally.longest_gap_ns as f64 / 1e6));
        let _ = writeln!(out, "  \"generator_limit\": {},", self.generator_limit().map_or("null".to_owned(), |text| quoted(&text)));
        let cpu = self.cpu_ns_a_request().map_or("null".to_owned(), number);
        let _ = writeln!(out, "  \"cpu_ns_a_request\": {cpu},");
        let _ = writeln!(out, "  \"target\": {},\n  \"server\": {},", quoted(&self.target), quoted(&self.server));
        let _ = writeln!(out, "  \"find\": {},", self.search.as_ref().map_or("null".to_owned(), search_json));
        let course: Vec<String> = self.course.iter().map(point_json).collect();
        let _ = writeln!(out, "  \"course\": [{}],", course.join(", "));
        let _ = writeln!(out, "  \"availability\": {},", availability_json(&tally.availability));
        let _ = writeln!(out, "  \"died\": {},", self.died.as_ref().map_or("null".to_owned(), |text| quoted(text)));
        let errors: Vec<String> = tally.errors.iter().map(|(kind, count)| format!("{}: {count}", quoted(kind))).collect();
        let _ = writeln!(out, "  \"errors\": {{{}}},", errors.join(", "));
        let findings: Vec<String> = tally.findings.iter().map(|(kind, count)| format!("{}: {count}", quoted(kind))).collect();
        let _ = writeln!(out, "  \"findings\": {{{}}},", findings.join(", "));
        for (name, value) in self.json_of_verdict() {
            let _ = writeln!(out, "  \"{name}\": {value},");
        }
        let ops = tally.kinds();
        let ops: Vec<String> = ops.map(|(kind, op)| format!("    {}: {{{}}}", quoted(kind), op_json(op))).collect();
        let _ = writeln!(out, "  \"ops\": {{\n{}\n  }}\n}}", ops.join(",\n"));
        out
    }

    /// The verdict, and what a merge needs to give one.
    fn json_of_verdict(&self) -> [(&'static str, String); 13] {
        let nodes = self.tally.nodes.iter().map(|(address, node)| {
            format!("{{\"address\": {}, {}, \"histogram\": \"{}\"}}", quoted(address), op_json(node), node.latencies.pack().encode())
        });
        [
            ("verdict", to_json(&Verdict::of(self))),
            ("bounded_by", quoted(&bounded_by(self))),
            ("warnings", to_json(&self.warnings())),
            ("availability_percent", self.availability_percent().to_string()),
            ("warmup_s", number(self.warmup_s)),
            ("is_cluster", self.is_cluster.to_string()),
            ("workload", quoted(&self.workload)),
            ("premises", to_json(&self.premises)),
            ("settings", to_json(&self.settings)),
            ("generators", to_json(&self.generators)),
            ("nodes", format!("[{}]", nodes.collect::<Vec<_>>().join(", "))),
            ("interval_log", quoted(&self.log.text(self.started_unix_ms))),
            ("outage", self.outage.as_ref().map_or("null".to_owned(), |outage| outage.json())),
        ]
    }
}

/// A slot has `at_s` and what is not 0 of the rest; `bad_s` is from when to when it was bad.
fn availability_json(availability: &Availability) -> String {
    let slots = availability.slots.iter().enumerate().map(|(at, slot)| {
        let mut out = format!("{{\"at_s\": {:.1}, \"answered\": {}", at as f64 * SLOT_NS as f64 / 1e9, slot.answered);
        for (name, count) in [("slow", slot.slow), ("wrong", slot.wrong), ("lost", slot.lost)] {
            if count > 0 {
                let _ = write!(out, ", \"{name}\": {count}");
            }
        }
        let _ = write!(out, ", \"longest_ms\": {}", number(slot.longest_ns as f64 / 1e6));
        if !slot.errors.is_empty() {
            let errors: Vec<String> = slot.errors.iter().map(|(kind, count)| format!("{}: {count}", quoted(kind))).collect();
            let _ = write!(out, ", \"errors\": {{{}}}", errors.join(", "));
        }
        if let Some((from, until)) = slot.bad_ns {
            let _ = write!(out, ", \"bad_s\": [{}, {}]", number(from as f64 / 1e9), number(until as f64 / 1e9));
        }
        out.push('}');
        out
    });
    let slots: Vec<String> = slots.collect();
    format!("{{\"slot_ms\": {}, \"slots\": [{}]}}", SLOT_NS / 1_000_000, slots.join(", "))
}

fn op_json(op: &OpTally) -> String {
    let mut out = format!("\"count\": {}, \"errors\": {}", op.latencies.count(), op.errors);
    for (name, share) in [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p999", 0.999), ("p9999", 0.9999)] {
        let _ = write!(out, ", \"{name}_us\": {}", number(op.latencies.quantile_us(share)));
    }
    let _ = write!(out, ", \"max_us\": {}", number(op.latencies.max_us()));
    out
}

fn point_json(point: &Point) -> String {
    format!(
        "{{\"at_s\": {}, \"rate\": {}, \"errors\": {}, \"p50_us\": {}, \"p99_us\": {}, \"p999_us\": {}, \"max_us\": {}}}",
        number(point.at_s),
        number(point.rate),
        point.errors,
        number(point.p50_us),
        number(point.p99_us),
        number(point.p999_us),
        number(point.max_us)
    )
}

fn search_json(search: &Search) -> String {
    let steps = search.steps.iter().map(|step| {
        format!(
            "{{\"rate_wanted\": {}, \"rate_reached\": {}, \"p99_us\": {}, \"lateness_p99_us\": {}, \"verdict\": {}}}",
            number(step.rate_wanted),
            number(step.rate_reached),
            number(step.p99_us),
            number(step.lateness_p99_us),
            quoted(step.verdict.words())
        )
    });
    let steps: Vec<String> = steps.collect();
    let rate = search.found().map_or("null".to_owned(), number);
    let limit = search.limit().map_or("null".to_owned(), |limit| quoted(limit.words()));
    format!("{{\"p99_us\": {}, \"rate\": {rate}, \"limit\": {limit}, \"steps\": [{}]}}", number(search.bound_us), steps.join(", "))
}

fn number(value: f64) -> String {
    if value.is_finite() { format!("{value:.3}") } else { "null".into() }
}

fn quoted(text: &str) -> String {
    to_json(&text)
}

fn to_json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("all keys are strings")
}
