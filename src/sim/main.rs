//! The simulator's program. `cargo sim` builds it with the profile `sim`, and runs it.

use std::io::Write;

#[cfg(debug_assertions)]
fn main() {
    use clap::Parser;
    use ringkv_io::memory::allocator::BySize;

    #[global_allocator]
    static ALLOCATOR: BySize = BySize;

    let mut print = |line: &str| {
        if writeln!(std::io::stdout(), "{line}").is_err() {
            std::process::exit(ringkv_config::exit::FAILED);
        }
    };
    std::process::exit(ringkv_sim::run(&ringkv_sim::SimRun::parse(), &mut print));
}

// A release build has no simulator, and cargo would report these as unused.
#[cfg(not(debug_assertions))]
use {ringkv_client as _, ringkv_control as _, ringkv_databases as _};

#[cfg(not(debug_assertions))]
fn main() {
    let _ = writeln!(std::io::stderr(), "a release build has no simulator; run `cargo sim`");
    std::process::exit(ringkv_config::exit::CONFIG);
}
