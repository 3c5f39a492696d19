//! The health of the replicas' disks. Each replica judges its own disk, and tells the others in its pulses (`lines`).
//!
//! A leader whose disk hangs or is nearly full hands over, but only if the others can go on without it. So leadership stays where it is if
//! all disks are sick alike. A disk that has been sick stays *doubtful* for a while, so leadership does not return to it at once.

use super::Replica;
use crate::Ended;
use crate::folder::START;
use ringkv_base::limits::DISK_WAIT_MS_MAX;
use ringkv_base::time::Mono;
use ringkv_cluster::raft::message::NodeId;
use ringkv_io::driver::op::OpenHow;
use ringkv_wire::relay::Disk;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const HUNG: Duration = Duration::from_millis(DISK_WAIT_MS_MAX);
/// Below `HUNG`, so that a leader knows in time if the disks of its followers have stopped together with its own.
const SLOW: Duration = Duration::from_millis(DISK_WAIT_MS_MAX / 2);
/// A leader whose disk has hung for this long accepts a successor with a doubtful disk.
const URGENT: Duration = Duration::from_secs(4);
/// Writers wait this long for disks that hang at most replicas. Then clients are refused.
const STUCK: Duration = Duration::from_secs(10);
/// How long a disk stays doubtful after it was sick, and after its replica has resigned because of it.
const DOUBTFUL: Duration = Duration::from_secs(10);
const DOUBTFUL_AFTER_RESIGNING: Duration = Duration::from_secs(60);
const SPACE_CHECK_EVERY: Duration = Duration::from_secs(1);
/// A disk is doubtful without free space for a log segment and this many memtables.
const SPARE_MEMTABLES: usize = 4;

pub(super) struct DiskWatch {
    doubtful_until: Cell<Mono>,
    has_little_space: Cell<bool>,
    /// Since when the node is known to hold its logs.
    held_since: Cell<Option<ringkv_base::time::Mono>>,
    /// Any engine of the node had found the disk full at the last tick.
    is_node_full: Cell<bool>,
    /// The state at the last tick.
    last: Cell<Disk>,
    /// The replica resigns because of its disk.
    pub has_given_up: Cell<bool>,
}

impl DiskWatch {
    pub(super) fn new(now: Mono, last_life: Ended) -> DiskWatch {
        let doubtful_until = if last_life == Ended::Sick { now.plus(DOUBTFUL_AFTER_RESIGNING) } else { now };
        let (has_little_space, last, has_given_up) = Default::default();
        DiskWatch {
            doubtful_until: Cell::new(doubtful_until),
            has_little_space,
            is_node_full: Cell::new(false),
            last,
            has_given_up,
            held_since: Cell::new(None),
        }
    }
}

impl Replica {
    /// Whether this replica itself has found the disk full.
    pub(crate) fn lacks_room(&self) -> bool {
        self.engine().is_disk_full() || self.log.is_disk_full()
    }

    fn is_disk_full(&self) -> bool {
        self.lacks_room() || self.watch.is_node_full.get()
    }

    /// With less free space the disk is doubtful.
    pub(crate) fn spare_bytes(&self) -> u64 {
        (self.setup.plan.engine.wal_segment_bytes + SPARE_MEMTABLES * self.engine().memtable_bytes()) as u64
    }

    /// The state of this replica's disk.
    pub(crate) fn disk(&self) -> Disk {
        let wait = self.disk_wait();
        if wait >= STUCK {
            Disk::Stuck
        } else if wait >= SLOW {
            Disk::Slow
        } else if self.is_disk_full() {
            Disk::Full
        } else if self.watch.has_little_space.get() || self.io.now() < self.watch.doubtful_until.get() {
            Disk::Doubtful
        } else {
            Disk::Well
        }
    }

    /// The state of any replica's disk, as far as this one knows.
    pub(super) fn disk_of(&self, node: NodeId) -> Disk {
        if node == self.me { self.disk() } else { self.lines.disk(node) }
    }

    /// Whether this replica has resigned because of its disk.
    pub(crate) fn has_given_up(&self) -> bool {
        self.watch.has_given_up.get()
    }

    /// Called at each tick.
    pub(super) fn watch_disk(&self, now: Mono) {
        self.watch.is_node_full.set(self.setup.resources.is_disk_full());
        if self.is_disk_full() && self.backlog.file_bytes() > 0 {
            self.give_up_backlog();
        }
        if self.disk_wait() >= HUNG || self.is_disk_full() {
            self.watch.doubtful_until.update(|until| until.max(now.plus(DOUBTFUL)));
        }
        let disk = self.disk();
        if self.watch.last.replace(disk) != disk {
            self.changed.raise();
        }
        let is_full = self.is_disk_full() || !self.members().agree(|node| self.disk_of(node) != Disk::Full);
        self.engine().set_replicas_full(self.is_serving.get() && is_full);
    }

    /// How long a write has waited. A log that the node holds begins none, and waits all the same.
    fn disk_wait(&self) -> Duration {
        let now = self.io.now();
        self.watch.held_since.update(|since| self.io.are_logs_held().then(|| since.unwrap_or(now)));
        self.io.disk_wait().max(self.watch.held_since.get().map_or(Duration::ZERO, |since| now.since(since)))
    }

    /// At the leader: what is wrong with its disk, if the followers for which `is_there` holds would do better without it.
    pub(super) fn disk_reason_to_resign(&self, is_there: impl Fn(NodeId) -> bool) -> Option<&'static str> {
        let wait = self.disk_wait();
        let troubles = [(wait >= HUNG, "hangs"), (self.is_disk_full(), "is full"), (self.watch.has_little_space.get(), "is nearly full")];
        let (_, trouble) = troubles.into_iter().find(|(holds, _)| *holds)?;
        let worst = if wait >= URGENT { Disk::Doubtful } else { Disk::Well };
        let can_take_over = |node| node != self.me && is_there(node) && self.lines.is_up(node) && self.disk_of(node) <= worst;
        self.members().agree(can_take_over).then_some(trouble)
    }

    /// Checks the free space now and then. An idle replica would not notice otherwise that its disk is full.
    pub(crate) async fn keep_checking_space(self: Rc<Replica>) {
        let plan = &self.setup.plan;
        let Ok(file) = self.io.open(&plan.data.join(START), OpenHow::Read).await else { return };
        while !self.is_over() {
            self.watch.has_little_space.set(self.io.free_bytes(&file).await.is_ok_and(|free| free < self.spare_bytes()));
            self.io.tick(SPACE_CHECK_EVERY).await;
        }
    }
}
