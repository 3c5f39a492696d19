//! Adds `EXPIRED key` to the feed of a source, for consumers. Replay ignores these entries.
//!
//! The engine reports a key shortly after its deadline. Its entry is dropped if the key is written meanwhile, so it never follows a later
//! write. Expiry itself is not logged, so a restart or a failover can lose or repeat entries.

use super::append::Entry;
use crate::database::DatabasePart;
use crate::databases::Databases;
use crate::execution::run::Attempt;
use crate::execution::watchers::Touched;
use ringkv_command::db::current::committed;
use ringkv_command::db::{Keyspace, Space};
use ringkv_command::effects::{Mode, Recorder};
use ringkv_engine::EngineError;
use ringkv_feed::change::{Found, Kind, begin_change, end_change, put_effect};
use ringkv_feed::state::Role;
use ringkv_io::executor::signal::Signal;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::Duration;

/// Beyond this, expired keys get no entry. They pile up only while locks or the log hold them back.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// What a queued key takes beside its name, with its flag among the watchers.
const KEY_BYTES: usize = 192;
/// One row has queued keys of about so many bytes.
const TAKEN_BYTES: usize = 32 << 10;
/// Keys gather for so long, so that they share rows.
const PAUSE: Duration = Duration::from_millis(10);
/// The flags of so many keys are removed from the watchers together.
const TIDIED_KEYS: usize = 4096;

struct ExpiredKey {
    /// Of its part.
    index: u16,
    key: Vec<u8>,
    touched: Touched,
}

/// The expired keys that have no entry yet.
#[derive(Default)]
pub(super) struct ExpiredKeys {
    keys: RefCell<VecDeque<ExpiredKey>>,
    bytes: Cell<usize>,
    has_grown: Signal,
}

impl ExpiredKeys {
    fn push(&self, one: ExpiredKey) {
        self.bytes.update(|bytes| bytes + KEY_BYTES + one.key.len());
        self.keys.borrow_mut().push_back(one);
    }

    /// Takes the keys for one row.
    fn take(&self) -> Vec<ExpiredKey> {
        let (mut taken, until) = (Vec::new(), self.bytes.get().saturating_sub(TAKEN_BYTES));
        while self.bytes.get() > until
            && let Some(one) = self.keys.borrow_mut().pop_front()
        {
            self.bytes.update(|bytes| bytes - KEY_BYTES - one.key.len());
            taken.push(one);
        }
        taken
    }
}

impl DatabasePart {
    /// The engine has reported a key. This does not use the engine.
    pub fn record_expiry(&self, key: &[u8]) {
        let (feed, queue) = (&self.shared.feed, &self.shared.feed.expired);
        if feed.role() == Role::Source && queue.bytes.get() < QUEUED_BYTES_MAX {
            queue.push(ExpiredKey { index: self.index, key: key.to_vec(), touched: self.watchers.watch(Space::Keys, key) });
            queue.has_grown.raise();
        }
    }

    /// Whether a key was written while the engine looked for its deadline on disk. Memory has such a write.
    fn is_alive_in_memory(&self, key: &[u8]) -> bool {
        let (attempt, mut deadline_ms) = (Attempt::new(self), None);
        let mut view = attempt.view(self, None);
        view.set_silent(true);
        view.set_window(Some(0..0));
        let is_known = committed(&mut view, key, &mut |stored| deadline_ms = stored.map(|stored| stored.deadline_ms)).is_ok();
        is_known && deadline_ms.is_some_and(|deadline_ms| deadline_ms == 0 || deadline_ms > attempt.now_ms)
    }
}

impl Databases {
    /// Runs as long as the host serves.
    pub(crate) async fn keep_recording_expiry(&self) {
        let (common, queue, mut untidied) = (&self.shared.common, &self.shared.feed.expired, 0);
        while !common.is_ending() {
            queue.has_grown.until(|| queue.bytes.get() > 0).await;
            common.io.sleep(PAUSE).await;
            let mut left = queue.keys.borrow().len();
            untidied += left;
            while left > 0 {
                let some = queue.take();
                left = left.saturating_sub(some.len());
                self.commit_expired(some);
                if common.io.slice_is_over() {
                    common.io.yield_now().await;
                }
            }
            if untidied >= TIDIED_KEYS {
                untidied = 0;
                self.all().for_each(|database| database.watchers.tidy());
            }
        }
    }

    /// Commits one row, and queues the keys again that must wait.
    fn commit_expired(&self, keys: Vec<ExpiredKey>) {
        let (feed, now_ms) = (&self.shared.feed, self.shared.common.io.wall_ms());
        let (mut recorder, mut row, mut in_row) = (Recorder::default(), Vec::new(), Vec::new());
        for one in keys.into_iter().filter(|one| feed.role() == Role::Source && !one.touched.get()) {
            let Some(database) = self.at(one.index).filter(|database| database.owns(&one.key)) else { continue };
            // The holder of a lock may have committed a write that has not arrived here.
            if !database.turns.admits(true) || database.turns.blocks(database.place(&one.key), true) {
                feed.expired.push(one);
                continue;
            }
            self.shared.aim(&mut recorder, Role::Source, database.number.get());
            if recorder.mode == Mode::Source && !database.is_alive_in_memory(&one.key) {
                let (begun, key) = (begin_change(&mut row), &one.key[..]);
                let about = (Kind::Expired, recorder.target(), now_ms);
                put_effect(&mut row, about, std::iter::once((key, Found::Missing)), [&b"EXPIRED"[..], key].into_iter());
                end_change(&mut row, begun);
                in_row.push(one);
            }
        }
        recorder.recorded.row = row;
        if matches!(feed.try_commit(&Entry::of(&recorder.recorded), |_, _| ()), Err(EngineError::Overloaded)) {
            in_row.into_iter().for_each(|one| feed.expired.push(one));
        }
    }
}
