//! A test that cannot run on this machine must not pass silently.

use std::io::Write;

/// Says that the calling test is skipped, and why. With `CI=true`, the test fails instead.
pub(crate) fn skip(why: &str) {
    assert!(!std::env::var("CI").is_ok_and(|ci| ci == "true"), "CI skips no test: {why}");
    say_skipped(why);
}

/// The same for a reason that no installation can remove. CI goes on, too.
pub(crate) fn say_skipped(why: &str) {
    let thread = std::thread::current();
    // The test harness hides what `eprintln!` prints in a test that passes.
    let line = format!("\nSKIPPED {}: {why}\n", thread.name().unwrap_or("a test"));
    std::io::stderr().write_all(line.as_bytes()).expect("standard error takes a line");
    // nextest hides that too, so `scripts/check.sh` collects the lines in a file.
    if let Some(path) = std::env::var_os("RINGKV_SKIPPED") {
        std::fs::File::options().append(true).open(path).and_then(|mut file| file.write_all(line.as_bytes())).expect("the file takes it");
    }
}

/// Skips the rest of a test if a program is not installed.
macro_rules! needs {
    ($program:expr) => {
        if !std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|folder| folder.join($program).is_file()) {
            return crate::skip::skip(&format!("{} is not installed", $program));
        }
    };
}
