//! Sets the figures of two runs side by side. It reads only their summaries, so results of all releases can be compared.

use crate::plan::KINDS;
use serde_json::Value;
use std::fmt::Write as _;

/// The label of a figure, and its JSON pointer.
const OF_A_RUN: [(&str, &str); 8] = [
    ("rate wanted /s", "/rate_wanted"),
    ("rate reached /s", "/rate_reached"),
    ("seconds", "/seconds"),
    ("availability %", "/availability_percent"),
    ("wrong", "/wrong"),
    ("lost", "/lost"),
    ("lateness p99 µs", "/lateness/p99_us"),
    ("generator CPU ns", "/cpu_ns_a_request"),
];
const OF_A_KIND: [(&str, &str); 7] = [
    ("count", "count"),
    ("errors", "errors"),
    ("p50 µs", "p50_us"),
    ("p90 µs", "p90_us"),
    ("p99 µs", "p99_us"),
    ("p99.9 µs", "p999_us"),
    ("max µs", "max_us"),
];

pub fn table(old: &Value, new: &Value) -> String {
    let row = |label: &str, [old, new]: [&str; 2], change: &str| format!("{label:<18}{old:>15}{new:>15}{change:>12}").trim_end().to_owned();
    let mut out = row("", ["old", "new"], "change") + "\n";
    let of_kinds = KINDS.iter().flat_map(|kind| OF_A_KIND.map(|(label, name)| (format!("{kind} {label}"), format!("/ops/{kind}/{name}"))));
    for (label, pointer) in OF_A_RUN.map(|(label, pointer)| (label.to_owned(), pointer.to_owned())).into_iter().chain(of_kinds) {
        let figures = [old, new].map(|run| run.pointer(&pointer).and_then(Value::as_f64));
        let change = match figures {
            [None, None] => continue,
            [Some(old), Some(new)] if old > 0.0 => format!("{:+.1} %", (new / old - 1.0) * 100.0),
            _ => String::new(),
        };
        let rounded = |figure: f64| if label.ends_with('%') { figure } else { (figure * 10.0).round() / 10.0 };
        let [old, new] = figures.map(|figure| figure.map_or("-".to_owned(), |figure| rounded(figure).to_string()));
        let _ = writeln!(out, "{}", row(&label, [&old, &new], &change));
    }
    let _ = writeln!(out, "{}", row("verdict", [old, new].map(|run| run["verdict"]["result"].as_str().unwrap_or("-")), ""));
    for name in ["phase", "workload", "server"] {
        if let (Some(old), Some(new)) = (old[name].as_str(), new[name].as_str())
            && old != new
        {
            let _ = writeln!(out, "note      the {name} differs\n  old     {old}\n  new     {new}");
        }
    }
    for (name, run) in [("old", old), ("new", new)] {
        for warning in ["generator_limit", "died"].iter().filter_map(|field| run[field].as_str()) {
            let _ = writeln!(out, "warning   {name} run: {warning}");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn changes_and_differing_workloads_are_shown() {
        let old = json!({"workload": "a", "ops": {"get": {"p99_us": 200, "errors": 0}}});
        let new = json!({"workload": "b", "generator_limit": "late", "ops": {"get": {"p99_us": 250, "errors": 3}, "put": {"count": 1}}});
        let table = super::table(&old, &new).split_whitespace().collect::<Vec<_>>().join(" ");
        for piece in ["get errors 0 3 get p99 µs 200 250 +25.0 % put count - 1", "the workload differs", "new run: late"] {
            assert!(table.contains(piece), "{table}");
        }
    }
}
