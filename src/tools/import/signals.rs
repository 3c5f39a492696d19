//! Counts SIGINT and SIGTERM for all threads of an import. The first asks for an orderly end, and the second for one at once.

use ringkv_base::time::Mono;
use ringkv_io::host;
use ringkv_io::net::dial::IsOver;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Signals within this time count as one. `timeout` and some shells send two.
const SAME_SIGNAL: Duration = Duration::from_millis(500);

/// How many have come, and when the last one did.
#[derive(Clone)]
pub(super) struct Signals(Arc<Mutex<(u32, Mono)>>);

impl Signals {
    /// Call it before any thread starts.
    pub(super) fn catch() -> Result<Signals, String> {
        host::block_signals().map_err(|error| format!("signals: {error}"))?;
        Ok(Signals(Arc::new(Mutex::new((0, host::mono())))))
    }

    pub(super) fn count(&self) -> u32 {
        let (count, last) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if host::wait_for_signal(Some(Duration::ZERO)).is_some() && (*count == 0 || host::mono().since(*last) > SAME_SIGNAL) {
            (*count, *last) = (*count + 1, host::mono());
        }
        *count
    }

    /// Has the effect of a first signal.
    pub(super) fn ask_for_end(&self) {
        let (count, last) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if *count == 0 {
            (*count, *last) = (1, host::mono());
        }
    }

    /// Ends the waiting of a connection after so many signals.
    pub(super) fn after(&self, count: u32) -> IsOver {
        let signals = self.clone();
        Rc::new(move || signals.count() >= count)
    }
}
