//! What tools share that run for a long time. They keep no state, so a signal can end them at any moment.

use super::link::Failure;
use crate::local::Screen;
use ringkv_config::exit;
use ringkv_io::host;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The pause before a cluster is asked again that has not answered.
pub(crate) const RETRY_AFTER: Duration = Duration::from_secs(1);

pub(crate) fn exit_code(screen: Screen, outcome: Result<(), Failure>) -> i32 {
    outcome.inspect_err(|why| (screen.warn)(&why.to_string())).map_or(exit::FAILED, |()| exit::CLEAN)
}

/// Returns the exit code of `work`, or earlier at SIGINT or SIGTERM. A signal is the clean end, unless the work `has_end` of its own.
pub(crate) fn until_signal(screen: Screen, has_end: bool, work: impl FnOnce() -> i32 + Send + 'static) -> i32 {
    if has_end {
        return work();
    }
    let thread = match host::block_signals().and_then(|()| host::spawn_thread("work", work)) {
        Ok(thread) => thread,
        Err(error) => return exit_code(screen, Err(Failure::Refused(format!("no thread can be started: {error}")))),
    };
    while !thread.is_finished() {
        if host::wait_for_signal(Some(LOOK_EVERY)).is_some() {
            return exit::CLEAN;
        }
    }
    thread.join().unwrap_or(exit::FAILED)
}

/// Prints a line unless it is the same as the last one.
#[derive(Default)]
pub(crate) struct News(String);

impl News {
    pub(crate) fn print(&mut self, print: fn(&str), line: &str) {
        if self.0 != line {
            print(line);
            line.clone_into(&mut self.0);
        }
    }
}
