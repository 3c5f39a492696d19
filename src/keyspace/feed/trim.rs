//! Rule F7: drops old rows, a segment at a time. `ringkv_feed::retention` decides. Writers never wait for this, or for a reader.

use super::Feed;
use ringkv_engine::EngineError;
use ringkv_engine::format::wal::VoidRecord;
use ringkv_feed::retention::{Limits, SEGMENTS, Step};
use ringkv_feed::state::Role;
use ringkv_io::executor::signal::race;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::PartitionId;
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The rows on one disk take at most 1 / this of it, unless the state has a limit.
const DISK_PART: u64 = 10;

impl Feed {
    /// Runs as long as this host serves. `hosts` says how many hosts with rows share a disk.
    pub(crate) async fn keep_trimming(&self, hosts: impl Fn() -> u64) {
        let has_rows = || self.rings.borrow().values().any(|ring| ring.bytes() > 0 || ring.erased < ring.oldest);
        while !self.common.is_ending() {
            self.changed.until(|| self.role() == Role::Source || has_rows()).await;
            race(self.common.io.tick(LOOK_EVERY), self.needs_look.until(|| self.is_look_due())).await;
            // After a failure, only the next tick tries again.
            self.look_at_bytes.set(u64::MAX);
            // A disk that fails is reported by those who ask for data.
            let _ = self.trim(hosts()).await;
        }
    }

    /// A segment must close when it is full. One that outgrows the limit is dropped whole, with the newest rows.
    pub(super) fn is_look_due(&self) -> bool {
        self.own_ring().open.bytes > self.look_at_bytes.get()
    }

    async fn trim(&self, hosts: u64) -> Result<(), EngineError> {
        let engine = &self.common.engine;
        let of_disk = engine.disk_bytes().await? / DISK_PART;
        if self.has_grown.get() {
            self.log_ring()?;
        }
        let partitions = Vec::from_iter(self.rings.borrow().keys().copied());
        for partition in partitions {
            // A full disk loses one segment at a time, because one may be enough.
            let mut is_disk_full = engine.refuses_data();
            loop {
                let (state, now_ms) = (self.state(), self.common.io.wall_ms());
                let bytes_max = if state.keep_bytes > 0 { state.keep_bytes } else { of_disk } / hosts.max(1);
                let limits = Limits { now_ms, keep_ms: state.keep_ms, outdated_upto: state.outdated_upto(now_ms), bytes_max, is_disk_full };
                let next = self.rings.borrow()[&partition].next_step(&limits);
                let Some(step) = next.filter(|step| *step != Step::Close || Rc::strong_count(&self.ahead) == 1) else {
                    // A segment that cannot close yet gets a look each time that it has grown by as much again.
                    let (open, full) = (self.own_ring().open.bytes, bytes_max / SEGMENTS);
                    self.look_at_bytes.set(if open < full { full } else { open + full });
                    break;
                };
                self.take_step(partition, step).await?;
                is_disk_full &= step != Step::Trim;
            }
        }
        Ok(())
    }

    async fn take_step(&self, partition: PartitionId, step: Step) -> Result<(), EngineError> {
        if let Step::Erase(number) = step {
            let (engine, segment) = (&self.common.engine, self.segment(partition, number));
            Receipt::of_all(engine).synced(engine).await?;
            if engine.has_journal() {
                engine.void_everywhere(VoidRecord { vnode: segment.vnode, namespaces: [segment.namespace].into() }).await?;
            } else {
                let is_meant = |namespace, _| namespace == segment.namespace;
                engine.void_vnodes(&[segment.vnode], is_meant, engine.incarnation(segment.vnode)).await?;
            }
        }
        let mut ring = self.rings.borrow()[&partition].clone();
        ring.take(step);
        self.log(|batch, version| self.put_ring(batch, partition, &ring, version))?;
        self.rings.borrow_mut().insert(partition, ring);
        Ok(())
    }
}
