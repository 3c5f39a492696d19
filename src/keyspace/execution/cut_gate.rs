//! A cut needs a moment at which no long command runs. While it waits for the running ones, new ones wait at this gate. They hold no locks
//! there, so short commands go on.

use crate::execution::queue::WaitQueue;
use ringkv_io::Io;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// A command without a script waits no longer. The cut may be waiting for a script that never ends.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The gate of one core or group.
#[derive(Default)]
pub struct CutGate {
    cuts: Cell<usize>,
    commands: WaitQueue,
}

/// Keeps the gate closed until it is dropped.
pub(crate) struct Closed(Rc<CutGate>);

impl CutGate {
    pub(crate) fn close(self: &Rc<CutGate>) -> Closed {
        self.cuts.update(|cuts| cuts + 1);
        Closed(self.clone())
    }

    pub fn is_open(&self) -> bool {
        self.cuts.get() == 0
    }

    /// Waits until the gate is open. Returns true if the command has waited for `WAIT_MAX` instead, and ignores the gate from now on.
    pub async fn wait(&self, io: &Io, has_script: bool) -> bool {
        let opened = self.commands.until(|| self.is_open());
        if has_script || self.is_open() {
            opened.await;
            return false;
        }
        io.within(WAIT_MAX, opened).await.is_none()
    }
}

impl Drop for Closed {
    fn drop(&mut self) {
        self.0.cuts.update(|cuts| cuts - 1);
        self.0.commands.wake_all();
    }
}
