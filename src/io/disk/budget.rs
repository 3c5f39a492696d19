//! One budget for the background work on a node's disk. All cores share it.
//!
//! Gets and log writes never ask it. Each background read or write takes a `Permit` for its bytes, and gives it back when the disk has
//! finished. So the bytes ahead of a get are bounded, however many cores compact. The bound is on bytes in flight and not on a rate, so
//! the disk's speed need not be known. Permits of one urgency are granted in the order of asking.

use crate::driver::op::Op;
use crate::executor::OpFuture;
use crate::{Buf, File, Io, read_bytes, written_buffer};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A waiter looks again after this time. The pause doubles while the disk finishes nothing.
const PAUSE_MIN: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// How much other background work an operation may join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// The work has time.
    Paced,
    /// Writes would soon have to wait for the work, or its core has no clients.
    Hurried,
}

impl Urgency {
    /// An operation begins while fewer bytes than this are ahead of it. A disk of 1 GB/s needs 0.25 ms for the smaller bound.
    pub const fn ahead_bytes_max(self) -> u64 {
        match self {
            Urgency::Paced => 256 << 10,
            Urgency::Hurried => 4 << 20,
        }
    }
}

/// Both count bytes from the start.
#[derive(Default)]
pub(crate) struct DiskBudget {
    asked: AtomicU64,
    finished: AtomicU64,
}

impl DiskBudget {
    fn ahead_of(&self, position: u64) -> u64 {
        position.saturating_sub(self.finished.load(Ordering::Relaxed))
    }
}

/// Allows one background operation. Use it at once, because others wait behind it.
pub struct Permit {
    budget: Arc<DiskBudget>,
    bytes: u64,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.finished.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

impl Io {
    /// Waits until the disk may take a background operation of this size.
    pub async fn permit(&self, bytes: u64, urgency: Urgency) -> Permit {
        let budget = &self.inner.wakers.disk;
        let position = budget.asked.fetch_add(bytes, Ordering::Relaxed);
        let permit = Permit { budget: budget.clone(), bytes };
        let (mut ahead, mut pause) = (budget.ahead_of(position), PAUSE_MIN);
        while ahead >= urgency.ahead_bytes_max() && !self.is_shutting_down() {
            self.sleep(pause).await;
            let before = std::mem::replace(&mut ahead, budget.ahead_of(position));
            pause = if ahead < before { PAUSE_MIN } else { PAUSE_MAX.min(2 * pause) };
        }
        permit
    }

    /// Like `permit`, but returns `None` instead of waiting.
    pub fn try_permit(&self, bytes: u64, urgency: Urgency) -> Option<Permit> {
        let budget = &self.inner.wakers.disk;
        let join = |position| (budget.ahead_of(position) < urgency.ahead_bytes_max()).then_some(position + bytes);
        budget.asked.try_update(Ordering::Relaxed, Ordering::Relaxed, join).ok()?;
        Some(Permit { budget: budget.clone(), bytes })
    }

    /// Like `read_into`, but the read begins before its future is polled.
    pub fn begin_read(
        &self,
        file: &File,
        offset: u64,
        buf: Buf,
        permit: Option<Permit>,
    ) -> impl Future<Output = io::Result<(Buf, usize)>> + use<> {
        let read = OpFuture::new(self, Op::Read { file: file.handle.fd, offset, buf }, Some(&file.handle)).holding(permit);
        async move { read_bytes(read.await?) }
    }

    /// Like `write` without a sync, but the write begins before its future is polled.
    pub fn begin_write(&self, file: &File, offset: u64, buf: Buf, permit: Permit) -> impl Future<Output = io::Result<Buf>> + use<> {
        let write = OpFuture::new(self, Op::Write { file: file.handle.fd, offset, buf, sync: false }, Some(&file.handle));
        let write = write.holding(Some(permit));
        async move { written_buffer(write.await?) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::op::OpenHow;
    use crate::executor::wakers::Wakers;
    use crate::sim::{Faults, World};
    use std::cell::Cell;
    use std::path::Path;
    use std::rc::Rc;

    const STEP_BYTES: u64 = 64 << 10;

    /// Sixteen cores write to one disk. Returns the most bytes in flight, and the steps of the slowest core when the first one is done.
    fn write_on_all_cores(urgency: Urgency) -> (u64, u32) {
        let (world, wakers) = (World::new(1), Wakers::new(16));
        let machine = world.add_machine(Faults { write_us: 500, ..Faults::default() });
        let counts = Rc::<(Cell<u64>, Cell<u64>, [Cell<u32>; 16])>::default();
        for core in 0..16 {
            let counts = counts.clone();
            drop(world.start(machine, core, &wakers, move |io| async move {
                let (file, (flying, most, steps)) = (io.open(Path::new(&format!("/{core}")), OpenHow::Create).await.unwrap(), &*counts);
                loop {
                    let permit = io.permit(STEP_BYTES, urgency).await;
                    flying.update(|bytes| bytes + STEP_BYTES);
                    most.update(|most| most.max(flying.get()));
                    io.begin_write(&file, 0, io.buf(STEP_BYTES as usize), permit).await.unwrap();
                    flying.update(|bytes| bytes - STEP_BYTES);
                    steps[core].update(|steps| steps + 1);
                }
            }));
        }
        world.run_until(Duration::from_secs(9), || counts.2.iter().any(|steps| steps.get() == 20));
        (counts.1.get(), counts.2.iter().map(Cell::get).min().unwrap())
    }

    #[test]
    fn sixteen_cores_keep_one_bound_and_take_turns() {
        let (most, slowest) = write_on_all_cores(Urgency::Paced);
        assert_eq!(most, Urgency::Paced.ahead_bytes_max());
        assert!(slowest >= 15, "{slowest} of 20 steps");
        assert_eq!(write_on_all_cores(Urgency::Hurried).0, 16 * STEP_BYTES);
    }

    #[test]
    fn a_permit_comes_back_if_its_operation_is_not_polled_or_its_waiter_leaves() {
        let world = World::new(1);
        world.run_task(world.add_machine(Faults::default()), Duration::from_secs(9), |io| async move {
            let (file, all) = (io.open(Path::new("/file"), OpenHow::Create).await.unwrap(), Urgency::Paced.ahead_bytes_max());
            let permit = io.permit(all, Urgency::Paced).await;
            assert!(io.within(PAUSE_MAX, io.permit(all, Urgency::Paced)).await.is_none());
            let _unpolled = io.begin_write(&file, 0, io.buf(all as usize), permit);
            assert!(io.try_permit(1, Urgency::Paced).is_none());
            io.sleep(PAUSE_MAX).await;
            assert!(io.try_permit(1, Urgency::Paced).is_some());
        });
    }
}
