//! Changes that the whole node makes, one at a time.

use ringkv_io::executor::signal::Signal;
use ringkv_keyspace::execution::turns::Alone;
use std::cell::{Cell, RefCell};

/// One change at a time: of the libraries, or of the databases by SWAPDB.
#[derive(Default)]
pub(crate) struct Changes {
    is_changing: Cell<bool>,
    done: Signal,
}

pub(crate) struct Change<'a>(&'a Changes);

impl Changes {
    pub(crate) async fn turn(&self) -> Change<'_> {
        self.done.until(|| !self.is_changing.get()).await;
        self.is_changing.set(true);
        Change(self)
    }
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        self.0.is_changing.set(false);
        self.0.done.raise();
    }
}

/// What a core knows of swaps.
#[derive(Default)]
pub(crate) struct Swaps {
    /// One swap at a time, on core 0.
    pub turns: Changes,
    /// Volumes of this core that are being swapped.
    pub held: RefCell<Vec<Alone>>,
    pub over: Signal,
}
