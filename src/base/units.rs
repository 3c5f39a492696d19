//! Figures as people read them.

/// With a mark at each thousand.
pub fn whole(value: f64) -> String {
    let digits = format!("{value:.0}");
    let parts: Vec<&str> = digits.as_bytes().rchunks(3).rev().map(|part| std::str::from_utf8(part).unwrap_or_default()).collect();
    parts.join(",")
}

pub fn bytes(value: f64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB"];
    let at = (0..units.len() - 1).find(|at| value < 1024f64.powi(*at as i32 + 1)).unwrap_or(units.len() - 1);
    let value = value / 1024f64.powi(at as i32);
    if value < 10.0 && at > 0 { format!("{value:.1} {}", units[at]) } else { format!("{value:.0} {}", units[at]) }
}
