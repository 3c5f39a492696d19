//! Spreads the commit index of an idle group. In a busy one, each entry carries it to the followers and into the log.

use super::Replica;
use ringkv_cluster::raft::codec::put_record;
use ringkv_io::signal::{Signal, race};
use ringkv_wire::relay::Disk;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// A commit waits this long for the next entry, which would save it a message.
const ANNOUNCE_AFTER: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct Commits {
    /// The highest commit index in the log.
    pub logged: Cell<u64>,
    /// A client waits until followers know the commits up to here.
    awaited: Cell<u64>,
    /// Raised at the leader when the commit index or `awaited` rises.
    pub changed: Signal,
}

impl Replica {
    /// At the leader: tells the followers of commits.
    pub(crate) async fn keep_announcing_commits(self: Rc<Replica>) {
        let Commits { awaited, changed, .. } = &self.commits;
        let is_unannounced = |index| self.state.borrow().group.has_unannounced_commit(index);
        while !self.is_over() && !self.io.is_shutting_down() {
            changed.until(|| is_unannounced(u64::MAX)).await;
            let commit = self.commit();
            race(changed.until(|| is_unannounced(awaited.get())), self.io.sleep(ANNOUNCE_AFTER)).await;
            self.drive(|group, out| group.announce_commit(commit.max(awaited.get()), out));
        }
    }

    /// The commits up to `index` are announced without delay.
    pub(super) fn hurry_announcement(&self, index: u64) {
        self.commits.awaited.update(|awaited| awaited.max(index));
        self.commits.changed.raise();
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
