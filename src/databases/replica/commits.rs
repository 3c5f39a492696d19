//! Spreads the commit index of an idle group. In a busy one, each entry carries it to the followers and into the log.
//!
//! An announcement costs as many messages as an entry, and only reads at a follower need it soon. So a group with a steady flow of
//! entries announces only at its ticks, until a follower says that it serves reads.
//!
//! If no entry follows a commit within 2 ms, the leader sends a heartbeat; for `WAIT` it does so at once. After a steady flow of entries it
//! waits for up to 40 ms. An idle replica also logs the commit index, so it recovers all that it had applied.

use super::Replica;
use super::timers::TICK;
use ringkv_base::time::Mono;
use ringkv_cluster::raft::codec::put_record;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_wire::relay::Disk;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// A commit waits this long for the next entry, which would save it a message.
const ANNOUNCE_AFTER: Duration = Duration::from_millis(2);
/// The flow is steady after so many commits, each within a tick of the one before.
const STEADY_COMMITS: u32 = 16;

#[derive(Default)]
pub(super) struct Commits {
    /// The highest commit index in the log.
    pub logged: Cell<u64>,
    /// A client waits until followers know the commits up to here.
    awaited: Cell<u64>,
    /// When the leader last committed, and how often it has since the last pause of a tick.
    last_at: Cell<Mono>,
    streak: Cell<u32>,
    /// Raised at the leader when the commit index or `awaited` rises.
    advanced: Signal,
    /// Raised when an awaited commit may be unannounced.
    hurried: Signal,
}

impl Commits {
    /// At the leader: the commit index has risen above `before`.
    pub(super) fn on_commit(&self, now: Mono, before: u64) {
        let is_close = now.since(self.last_at.replace(now)) < TICK;
        self.streak.update(|streak| if is_close { streak.saturating_add(1) } else { 0 });
        self.advanced.raise();
        if self.awaited.get() > before {
            self.hurried.raise();
        }
    }
}

impl Replica {
    /// At the leader: tells the followers of commits.
    pub(crate) async fn keep_announcing_commits(self: Rc<Replica>) {
        let Commits { awaited, streak, advanced, hurried, .. } = &self.commits;
        let is_unannounced = |index| self.state.borrow().group.has_unannounced_commit(index);
        while !self.is_over() && !self.io.is_shutting_down() {
            advanced.until(|| is_unannounced(u64::MAX)).await;
            let commit = self.commit();
            let may_wait = streak.get() >= STEADY_COMMITS && !self.lines.has_readers();
            let pause = async { if may_wait { self.io.tick(TICK).await } else { self.io.sleep(ANNOUNCE_AFTER).await } };
            race(hurried.until(|| is_unannounced(awaited.get())), pause).await;
            self.drive(|group, out| group.announce_commit(commit.max(awaited.get()), out));
        }
    }

    /// The commits up to `index` are announced without delay.
    pub(super) fn hurry_announcement(&self, index: u64) {
        self.commits.awaited.update(|awaited| awaited.max(index));
        self.commits.advanced.raise();
        self.commits.hurried.raise();
    }

    /// Logs the commit index, so that the next life applies as much without a leader. Nothing waits for that record.
    pub(super) fn log_commit(&self) {
        let commit = self.commit();
        if commit > self.commits.logged.get() && self.disk() <= Disk::Doubtful && self.log_takes(0).is_ok() {
            let mut bytes = Vec::new();
            put_record(&mut bytes, &self.state.borrow().group.commit_record());
            if self.log.append(&bytes, false).is_ok() {
                self.commits.logged.set(commit);
            }
        }
    }
}
