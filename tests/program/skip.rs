//! A test that cannot run on this machine must not pass silently.

use std::io::Write;

/// Says that the calling test is skipped, and why. `scripts/check.py` counts these lines, and fails on them in CI.
pub fn skip(why: &str) {
    let thread = std::thread::current();
    // The test harness hides what `eprintln!` prints in a test that passes.
    let line = format!("\nSKIPPED {}: {why}\n", thread.name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).expect("standard error takes a line");
}
