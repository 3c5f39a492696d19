//! One command of a node at a time may build more than its core has room for (rule B7).
//!
//! A long command has a `Builder`, and calls `check` between its slices. Once it has grown large, it joins the node's queue. Only the first
//! one in the queue goes on. Any other gives up its locks and its leases, calls `wait`, and starts again. So nobody waits here with
//! something that the first one needs.
//!
//! A command is refused only if the process is about to pass the limit of its control group or its host, with the caches shrunk.

use crate::Common;
use ringkv_base::metrics::{Meaning, Report, counter};
use ringkv_base::time::Mono;
use ringkv_io::{Io, host};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The error reply of a refused command.
pub const NO_MEMORY: &str = "OOM the command needs more memory than the node's control group or host has left. Nothing of it has happened";

/// The limit also covers socket buffers, and what a command builds between two measurements.
const MARGIN_BYTES: u64 = 16 << 20;
/// A command that has grown by less is never refused.
const SMALL_BYTES: usize = 1 << 20;
/// A measurement takes about a hundredth of this time.
const MEASURE_EVERY: Duration = Duration::from_millis(2);
/// A core cannot wake the tasks of another one, so those that wait look this often.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// The caches get so many of those pauses to shrink, before a command is refused.
const SHRINK_LOOKS: usize = 30;

static OVERDRAFTS: Meaning = counter("memory_overdrafts_total", "Commands that built more than their core had room for, one at a time.");
static REFUSALS: Meaning = counter("memory_refusals_total", "Commands refused at the memory limit of the control group or the host.");

/// The memory of a real process.
pub struct Gauge {
    /// With full caches and ordinary work, the process has up to this much.
    pub usual_bytes: u64,
    /// Above this, the kernel kills the process.
    pub limit_bytes: u64,
    pub resident: Box<dyn Fn() -> u64 + Send + Sync>,
}

/// See the module. A simulated node has no gauge.
#[derive(Default)]
pub struct Overdraft {
    gauge: Option<Gauge>,
    /// The numbers of the large commands, oldest first.
    queue: Mutex<VecDeque<u64>>,
    overdrafts: AtomicU64,
    refusals: AtomicU64,
    /// What the caches of all cores must give up, so that the process stays within its bound. The main thread measures it.
    pub owed_bytes: AtomicU64,
}

impl std::fmt::Debug for Overdraft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Overdraft").field("queue", &self.queue).finish_non_exhaustive()
    }
}

impl Overdraft {
    pub fn new(gauge: Gauge) -> Overdraft {
        Overdraft { gauge: Some(gauge), ..Overdraft::default() }
    }

    fn queue(&self) -> MutexGuard<'_, VecDeque<u64>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the process may grow by `bytes`. If it may not, this core's caches shrink first. False counts as a refusal.
    pub async fn admits(&self, io: &Io, bytes: usize) -> bool {
        let Some(gauge) = &self.gauge else { return true };
        for _ in 0..SHRINK_LOOKS {
            if gauge.has_room((gauge.resident)(), bytes) {
                return true;
            }
            io.expect_value(gauge.usual_bytes as usize);
            io.sleep(LOOK_EVERY).await;
            host::give_memory_back();
        }
        self.refusals.fetch_add(1, Relaxed);
        false
    }

    /// How many commands have overdrawn, and how many were refused.
    pub fn counts(&self) -> (u64, u64) {
        (self.overdrafts.load(Relaxed), self.refusals.load(Relaxed))
    }

    pub fn report(&self, report: &mut Report) {
        let (overdrafts, refusals) = self.counts();
        report.count(&OVERDRAFTS, &[], overdrafts);
        report.count(&REFUSALS, &[], refusals);
    }
}

impl Gauge {
    fn has_room(&self, resident: u64, bytes: usize) -> bool {
        resident + bytes as u64 + MARGIN_BYTES <= self.limit_bytes
    }
}

/// What a command does after `Builder::check`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    GoOn,
    /// Another command has the overdraft.
    Wait,
    /// It fails with `NO_MEMORY`.
    Refuse,
}

/// One long command, over all of its runs. Dropping it ends its overdraft.
pub struct Builder {
    overdraft: Arc<Overdraft>,
    io: Io,
    /// It builds so much without the overdraft.
    free_bytes: usize,
    /// Its number in the queue.
    number: Option<u64>,
    /// The least that the process has had in this run. The allocator measures only large pieces, so the process's growth counts, too.
    least_resident: u64,
    measured: Mono,
}

impl Builder {
    pub fn new(common: &Common) -> Builder {
        Builder::of(&common.node.redis().overdraft, &common.io, common.admit.account.command_bytes())
    }

    fn of(overdraft: &Arc<Overdraft>, io: &Io, free_bytes: usize) -> Builder {
        Builder { overdraft: overdraft.clone(), io: io.clone(), free_bytes, number: None, least_resident: u64::MAX, measured: io.now() }
    }

    /// The command holds `built_bytes`. Its commit is about to add `due_bytes`, or that is 0.
    pub async fn check(&mut self, built_bytes: usize, due_bytes: usize) -> Verdict {
        let (mut is_large, mut is_tight) = (built_bytes > self.free_bytes, false);
        if let Some(gauge) = &self.overdraft.gauge
            && (due_bytes > SMALL_BYTES || self.io.read_clock().since(self.measured) >= MEASURE_EVERY)
        {
            let resident = (gauge.resident)();
            (self.measured, self.least_resident) = (self.io.read_clock(), self.least_resident.min(resident));
            let grown = (resident - self.least_resident) as usize;
            is_tight = built_bytes.max(grown) > SMALL_BYTES && !gauge.has_room(resident, due_bytes);
            // Near the limit it waits behind other large commands, whose memory it may then have.
            is_large |= is_tight || grown > self.free_bytes && resident > gauge.usual_bytes;
        }
        if is_large && self.number.is_none() {
            let number = self.overdraft.overdrafts.fetch_add(1, Relaxed);
            self.overdraft.queue().push_back(number);
            self.number = Some(number);
        }
        if self.is_behind() {
            Verdict::Wait
        } else if is_tight && !Box::pin(self.overdraft.admits(&self.io, due_bytes)).await {
            Verdict::Refuse
        } else {
            Verdict::GoOn
        }
    }

    /// Whether it must `wait`.
    pub fn is_behind(&self) -> bool {
        self.number.is_some_and(|number| self.overdraft.queue().front() != Some(&number))
    }

    /// Waits for its turn. The caller holds no lock, and no lease of the stages `Fetch` or `Build`.
    pub async fn wait(&mut self) {
        while self.is_behind() {
            self.io.sleep(LOOK_EVERY).await;
        }
        self.least_resident = u64::MAX;
    }
}

impl Drop for Builder {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.overdraft.queue().retain(|other| *other != number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_io::sim::{Faults, World};

    const MIB: usize = 1 << 20;

    /// Runs a test with a process of 100 MiB, whose resident memory it sets in MiB. The limit is 200.
    fn with_process(test: impl AsyncFnOnce(Io, Arc<Overdraft>, Arc<AtomicU64>) + 'static) {
        let (world, resident) = (World::new(1), Arc::new(AtomicU64::new(100)));
        let seen = resident.clone();
        let gauge = Gauge { usual_bytes: 120 << 20, limit_bytes: 200 << 20, resident: Box::new(move || seen.load(Relaxed) << 20) };
        let overdraft = Arc::new(Overdraft::new(gauge));
        world.run_task(world.add_machine(Faults::default()), Duration::from_secs(60), |io| test(io, overdraft, resident));
    }

    async fn next_check(io: &Io, builder: &mut Builder, built_mib: usize, due_mib: usize) -> Verdict {
        io.sleep(MEASURE_EVERY).await;
        builder.check(built_mib * MIB, due_mib * MIB).await
    }

    #[test]
    fn large_commands_go_on_one_at_a_time_and_small_ones_at_once() {
        with_process(async |io, overdraft, _| {
            let [mut first, mut gone, mut last, mut small] = [(); 4].map(|()| Builder::of(&overdraft, &io, 10 * MIB));
            assert_eq!(next_check(&io, &mut first, 11, 0).await, Verdict::GoOn);
            assert_eq!(next_check(&io, &mut gone, 11, 0).await, Verdict::Wait);
            assert_eq!(next_check(&io, &mut last, 11, 0).await, Verdict::Wait);
            assert_eq!(next_check(&io, &mut small, 10, 10).await, Verdict::GoOn);
            drop(gone);
            assert!(last.is_behind());
            drop(first);
            last.wait().await;
            assert_eq!((next_check(&io, &mut last, 50, 0).await, overdraft.counts()), (Verdict::GoOn, (3, 0)));
        });
    }

    #[test]
    fn small_pieces_count_by_the_growth_of_the_process() {
        with_process(async |io, overdraft, resident| {
            let mut script = Builder::of(&overdraft, &io, 10 * MIB);
            for (mib, overdrafts) in [(100, 0), (119, 0), (121, 1)] {
                resident.store(mib, Relaxed);
                assert_eq!((next_check(&io, &mut script, 0, 0).await, overdraft.counts()), (Verdict::GoOn, (overdrafts, 0)));
            }
        });
    }

    #[test]
    fn only_a_command_that_would_pass_the_limit_is_refused_and_only_after_the_caches_have_shrunk() {
        with_process(async |io, overdraft, resident| {
            let new = || Builder::of(&overdraft, &io, 10 * MIB);
            assert_eq!(next_check(&io, &mut new(), 84, 84).await, Verdict::GoOn);
            assert_eq!(io.large_excess_bytes(), 0);
            assert_eq!(next_check(&io, &mut new(), 85, 85).await, Verdict::Refuse);
            assert!(io.large_excess_bytes() > 100 * MIB);
            resident.store(190, Relaxed);
            assert_eq!(next_check(&io, &mut new(), 1, 0).await, Verdict::GoOn);
            let (timer, caches) = (io.clone(), resident.clone());
            drop(io.spawn(ringkv_io::Class::Control, async move {
                timer.sleep(5 * LOOK_EVERY).await;
                caches.store(150, Relaxed);
            }));
            assert_eq!((next_check(&io, &mut new(), 30, 30).await, overdraft.counts().1), (Verdict::GoOn, 1));
        });
    }
}
