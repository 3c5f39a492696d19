//! Commits that are too large for one log record. They go through the outbox, also to the coordinator's own partitions.
//!
//! 1. The coordinator cuts each share into *parcels*, which fit a record. The parcels for one host make one outbox row.
//! 2. It logs the row's bytes ahead, a piece in each record. These pieces mean nothing yet, and a start deletes them.
//! 3. The commit is one record, as always (X4). In the place of each row's bytes it has the list of their pieces.
//! 4. The host stores one parcel after the other, and the row's number last. It keeps the locks until then, and after a crash it begins
//!    again (X5). A follower declines reads while a row is partly stored.
//!
//! So the rules stay as they are, and no record is larger than a few MiB.

use super::Crossing;
use super::delivery::Slot;
use super::host::empty;
use super::messages::{Delivery, Pair};
use super::share::Share;
use super::transaction::Stop;
use crate::parts::Committed;
use crate::places::Part;
use ringkv_base::codec::Reader;
use ringkv_base::record::Version;
use ringkv_command::db::Writes;
use ringkv_engine::{Admission, Batch, EngineError};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::locks::Owner;
use ringkv_wire::command::Durability;
use std::rc::Rc;

/// A host has a row's bytes in its log and in its tables for a while.
const STORED_TIMES: u64 = 2;
/// The allocator may keep so much of the values that went into a row. The row's copies cannot use that memory.
const FREED_BYTES_MAX: usize = 8 << 20;

/// The pieces that were logged ahead, for each row of a commit. Dropping it deletes those that no commit has taken.
pub(super) struct Ahead {
    crossing: Rc<Crossing>,
    pub slots: Vec<Vec<Slot>>,
}

impl Drop for Ahead {
    fn drop(&mut self) {
        let slots = self.slots.concat();
        if !slots.is_empty() {
            self.crossing.lines.discard(self.crossing.databases.here(), slots);
            self.crossing.wake_lines();
        }
    }
}

impl Crossing {
    /// See `Parts::commit_in_parcels`.
    pub(super) async fn commit_in_parcels(self: &Rc<Crossing>, part: Part, writes: &mut Writes) -> Result<Committed, Stop> {
        let share = Share::of_writes(part, writes);
        let admission = Share::admission(std::slice::from_ref(&share), writes.only_removes);
        let terms = self.terms_of(writes.recorded(), 0, admission, Durability::Sync).await?;
        self.allow_partitions().await?;
        let line = Pair { coordinator: self.databases.here(), host: part.partition };
        let rows = [self.row_in_parcels(line, (None, 0), vec![share]).await];
        let mut ahead = self.log_ahead(&rows, admission).await?;
        let (seq, _) = self.log_when_possible(&[], (&rows, &mut ahead.slots), &terms, &|| Ok(())).await?;
        drop(rows);
        // No reader may see the old values from here on, or a part of the new ones.
        let (alone, crossing) = (self.databases.part(part).turns.interrupt(), self.clone());
        let storing = Box::pin(async move {
            crossing.lines.wait_for_outbox(line).await;
            drop(alone);
        });
        Ok(Committed { receipt: Receipt::of(seq), storing: Some(storing) })
    }

    /// The outbox row for shares of one partition.
    pub(super) async fn row_in_parcels(&self, line: Pair, (owner, by): (Option<Owner>, u64), shares: Vec<Share>) -> Delivery {
        let mut bytes = Vec::with_capacity(shares.iter().map(Share::record_bytes).sum());
        for parcel in shares.into_iter().flat_map(|share| share.into_parcels(self.databases.shared.parcel_bytes())) {
            parcel.encode(&mut bytes);
            self.common.io.yield_now().await;
        }
        if bytes.len() > FREED_BYTES_MAX {
            ringkv_io::host::give_memory_back();
        }
        Delivery { line, number: 0, owner, by, bytes: bytes.into() }
    }

    pub(super) async fn log_ahead(self: &Rc<Crossing>, rows: &[Delivery], admission: Admission) -> Result<Ahead, EngineError> {
        let (shared, mut ahead) = (&self.databases.shared, Ahead { crossing: self.clone(), slots: vec![Vec::new(); rows.len()] });
        for (row, slots) in rows.iter().zip(&mut ahead.slots) {
            for piece in row.bytes.chunks(shared.parcel_bytes()) {
                let slot = self.lines.take_slot();
                slots.push(slot);
                let put = |batch: &mut Batch, version| {
                    self.put_piece_ahead(batch, (row.line, slot), piece, version);
                    batch.admit_as(admission);
                };
                shared.write_paced(|| self.write(&[], true, put)).await?;
            }
        }
        // Behind the commit nothing can be refused, and the keys stay locked until the rows are stored.
        if admission != Admission::Always {
            self.common.engine.check_room_for(STORED_TIMES * rows.iter().map(|row| row.bytes.len() as u64).sum::<u64>()).await?;
        }
        Ok(ahead)
    }

    /// Like `apply`, for a row in parcels.
    pub(super) async fn apply_parcels(&self, delivery: &Delivery) -> Result<(), EngineError> {
        let (shared, line) = (&self.databases.shared, delivery.line);
        // A delivery cannot be refused.
        let admit = |batch: &mut Batch| {
            if matches!(self.common.engine.may_grow(), Err(EngineError::DiskFull)) {
                batch.admit_like_deletes();
            }
        };
        let note = |batch: &mut Batch, version: Version, is_partial: bool| {
            self.put_partial(batch, line, is_partial, version);
            admit(batch);
        };
        self.lines.partial.borrow_mut().insert(line);
        shared.write_paced(|| self.write(&[], true, |batch, version| note(batch, version, true))).await?;
        let (mut reader, mut stored) = (Reader::new(&delivery.bytes), Vec::new());
        while !reader.is_empty() {
            let mut parcel = Share::decode(line.host, &mut reader).map_err(|what| EngineError::corrupt("an outbox row", 0, what))?;
            let database = self.databases.part(parcel.part);
            if parcel.is_emptied {
                Box::pin(empty(database)).await?;
            }
            if let Some((id, node)) = parcel.take_node_above(shared.parcel_bytes()) {
                database.store_long_node(id, &node, &admit).await?;
            }
            let mut prepared = self.prepare(vec![parcel]);
            if !prepared[0].1.is_empty() {
                let store = || {
                    let (seq, version) = self.write(&prepared, true, |batch, _| admit(batch))?;
                    database.stored_share(&prepared[0].1, version, seq);
                    Ok(())
                };
                shared.write_paced(store).await?;
            }
            prepared[0].1.drop_values();
            stored.append(&mut prepared);
        }
        let finish = || {
            let (seq, _) = self.write(&[], true, |batch, version| {
                self.put_mark(batch, delivery, version);
                note(batch, version, false);
            })?;
            self.lines.partial.borrow_mut().remove(&line);
            self.end_delivery(delivery, &stored, seq);
            self.tell_delivered(&stored, delivery.by, Receipt::FULFILLED);
            Ok(())
        };
        shared.write_when_possible(finish).await
    }
}
