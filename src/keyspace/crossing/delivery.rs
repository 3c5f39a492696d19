//! Rule X5: durable outbox rows go to their hosts in order. A host stores each once, and acknowledges it when that is durable.

use super::Crossing;
use super::host::empty;
use super::messages::{Delivery, Message, Pair};
use super::share::{Prepared, Share, has_parcels};
use crate::shared::BEHIND_PAUSE;
use ringkv_base::record::Version;
use ringkv_base::time::Mono;
use ringkv_engine::{EngineError, Planted, Seq};
use ringkv_io::Class;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::PartitionId;
use ringkv_spread::outbox::{Inbox, Outbox};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// The bounds on the outboxes of one core. Further commits wait.
const ROWS_MAX: usize = 16 * 1024;
const BYTES_MAX: usize = 32 << 20;
/// How long a commit waits for room in the outboxes, and a start for their delivery.
const PATIENCE: Duration = Duration::from_secs(60);
/// In a cluster, the deletion of a row waits this long for the next commit. By itself it would cost a flush of three disks.
const DELETED_AFTER: Duration = Duration::from_millis(20);
const OUTBOX_FULL: &str = "TRYAGAIN the outbox for other partitions is full: one of them does not store its writes. Nothing has happened";

/// The number in the key of an outbox row. Slots are used again, so most rows are overwritten before they reach a table.
pub(super) type Slot = u32;

pub(super) struct Posted {
    pub delivery: Delivery,
    slots: Vec<Slot>,
}

struct Incoming {
    inbox: Inbox,
    /// A task stores the first row.
    rows: VecDeque<Delivery>,
}

/// The outboxes and inboxes of a core's partitions.
#[derive(Default)]
pub(super) struct Lines {
    /// Those for other groups are in their links.
    outboxes: RefCell<BTreeMap<Pair, Outbox<Posted>>>,
    inboxes: RefCell<BTreeMap<Pair, Incoming>>,
    /// The rows in the log, with their bytes. They are in an outbox, or acknowledged and not yet deleted.
    rows: Cell<usize>,
    bytes: Cell<usize>,
    acknowledged: RefCell<Vec<Posted>>,
    /// When those are deleted at the latest.
    delete_at: Cell<Option<Mono>>,
    /// The lines whose row in parcels is partly stored.
    pub partial: RefCell<BTreeSet<Pair>>,
    free: RefCell<Vec<Slot>>,
    slots_end: Cell<Slot>,
    /// `keep_posting` runs, and waits for `has_work`.
    is_running: Cell<bool>,
    has_work: Signal,
    emptier: Signal,
}

impl Lines {
    pub(super) fn has_room(&self) -> bool {
        self.rows.get() < ROWS_MAX && self.bytes.get() < BYTES_MAX
    }

    pub(super) fn take_slot(&self) -> Slot {
        self.free.borrow_mut().pop().unwrap_or_else(|| self.slots_end.replace(self.slots_end.get() + 1))
    }

    pub(super) fn free_slots(&self, slots: Vec<Slot>) {
        self.free.borrow_mut().extend(slots);
    }

    /// Forgets a row that was deleted. New rows lie in the partition `here`, so only its slots are used again. After a start with fewer
    /// cores, rows of other partitions may have the same slots, and a slot that is free twice would let one row overwrite another.
    fn forget(&self, Posted { delivery, slots }: Posted, here: PartitionId) {
        self.rows.update(|rows| rows - 1);
        self.bytes.update(|bytes| bytes - delivery.bytes.len());
        if delivery.line.coordinator == here {
            self.free_slots(slots);
        }
    }

    /// Adds a row that the log has at `seq` to an outbox.
    pub(super) fn add_to(&self, outbox: &mut Outbox<Posted>, delivery: Delivery, slots: Vec<Slot>, seq: Seq) {
        self.rows.update(|rows| rows + 1);
        self.bytes.update(|bytes| bytes + delivery.bytes.len());
        outbox.push(delivery.number, seq, delivery.bytes.len(), Posted { delivery, slots });
    }

    /// The same for a host that is no other group.
    pub(super) fn add(&self, delivery: Delivery, slots: Vec<Slot>, seq: Seq) {
        self.add_to(self.outboxes.borrow_mut().entry(delivery.line).or_default(), delivery, slots, seq);
    }

    /// Has pieces deleted that were logged ahead, and that no row lists.
    pub(super) fn discard(&self, coordinator: PartitionId, slots: Vec<Slot>) {
        let delivery = Delivery { line: Pair { coordinator, host: coordinator }, number: 0, owner: None, by: 0, bytes: Vec::new().into() };
        self.rows.update(|rows| rows + 1);
        self.acknowledged.borrow_mut().push(Posted { delivery, slots });
    }

    /// Waits until a host that is no other group has acknowledged all rows of a line.
    pub(super) async fn wait_for_outbox(&self, line: Pair) {
        self.emptier.until(|| self.outboxes.borrow().get(&line).is_none_or(Outbox::is_empty)).await;
    }

    /// Whether such a row has not been acknowledged.
    pub(super) fn has_own_rows(&self) -> bool {
        self.outboxes.borrow().values().any(|outbox| !outbox.is_empty())
    }

    /// Called at a start with the slots of the rows in the log.
    pub(super) fn set_taken(&self, taken: &BTreeSet<Slot>) {
        self.slots_end.set(taken.last().map_or(0, |last| last + 1));
        self.free.replace((0..self.slots_end.get().min(4 * ROWS_MAX as Slot)).filter(|slot| !taken.contains(slot)).collect());
    }

    pub(super) fn set_mark(&self, line: Pair, mark: u64) {
        self.inboxes.borrow_mut().insert(line, Incoming { inbox: Inbox::new(mark), rows: VecDeque::new() });
    }
}

impl Crossing {
    /// The rows in this core's outboxes.
    pub fn outbox_rows(&self) -> usize {
        self.lines.rows.get()
    }

    /// Called when more of the log is durable, or with the reason why it has stopped.
    pub fn on_durable(self: &Rc<Crossing>, failure: Option<&str>) {
        self.groups.iter().for_each(|groups| groups.on_durable());
        match failure {
            Some(_) if self.groups.is_some() => {}
            Some(why) if self.outbox_rows() > 0 => {
                (0..self.common.node.cores).for_each(|core| self.tell(core, Message::Failed(why.to_owned())))
            }
            _ => self.lines.has_work.raise(),
        }
    }

    pub(super) fn post(self: &Rc<Crossing>, delivery: Delivery, slots: Vec<Slot>, seq: Seq) {
        let is_early = self.common.io.planted() == Some(Planted::DeliversEarly);
        let seq = if is_early { 0 } else { seq };
        match self.other_group(delivery.line.host) {
            Some(group) => self.lines.add_to(&mut self.link(group).line.borrow_mut().outbox, delivery, slots, seq),
            None => self.lines.add(delivery, slots, seq),
        }
        if is_early || !self.lines.is_running.get() {
            self.wake_lines();
        }
    }

    /// The group that has a partition, unless this is a single node or that group.
    pub(super) fn other_group(&self, partition: PartitionId) -> Option<u16> {
        (self.groups.is_some() && !self.databases.is_here(partition)).then(|| self.databases.core_of_partition(partition))
    }

    /// The inbox for the rows of a line. Another group has one outbox for all partitions of this one.
    pub(super) fn inbox_of(&self, line: Pair) -> Pair {
        if self.other_group(line.coordinator).is_some() { Pair { host: self.databases.here(), ..line } } else { line }
    }

    /// Waits until all rows that another group has sent are stored.
    pub(super) async fn wait_for_rows(&self, coordinator: PartitionId) {
        let line = Pair { coordinator, host: self.databases.here() };
        self.lines.emptier.until(|| self.lines.inboxes.borrow().get(&line).is_none_or(|incoming| incoming.rows.is_empty())).await;
    }

    pub(super) fn wake_lines(self: &Rc<Crossing>) {
        if !self.lines.is_running.replace(true) {
            drop(self.common.io.spawn(Class::Foreground, self.clone().keep_posting()));
        }
        self.lines.has_work.raise();
    }

    /// Sends the rows and acknowledgements that have become durable, and deletes acknowledged rows.
    async fn keep_posting(self: Rc<Crossing>) {
        let (lines, io, mut messages) = (&self.lines, &self.common.io, Vec::new());
        while !self.common.io.is_shutting_down() {
            let (woken, durable) = (lines.has_work.wait(), self.common.engine.synced());
            for (line, outbox) in lines.outboxes.borrow_mut().iter_mut() {
                while let Some((_, row)) = outbox.next_due(durable) {
                    messages.push((line.host, Message::Deliver(row.delivery.clone())));
                }
                lines.acknowledged.borrow_mut().extend(std::iter::from_fn(|| outbox.pop_acknowledged()).map(|(_, row)| row));
            }
            if let Some(groups) = &self.groups {
                groups.for_each_link(|link| {
                    lines
                        .acknowledged
                        .borrow_mut()
                        .extend(std::iter::from_fn(|| link.line.borrow_mut().outbox.pop_acknowledged()).map(|(_, row)| row))
                });
                groups.changed.raise();
            }
            for (line, incoming) in lines.inboxes.borrow_mut().iter_mut() {
                messages.extend(
                    incoming.inbox.acknowledgement(durable).map(|number| (line.coordinator, Message::Acknowledge { line: *line, number })),
                );
            }
            messages.drain(..).for_each(|(partition, message)| self.tell(self.databases.core_of_partition(partition), message));
            if self.groups.is_none() || !lines.has_room() || lines.delete_at.get().is_some_and(|at| at <= io.now()) {
                self.delete_acknowledged();
            }
            if lines.acknowledged.borrow().is_empty() {
                woken.await;
            } else {
                let at = lines.delete_at.get().unwrap_or(io.now().plus(DELETED_AFTER));
                lines.delete_at.set(Some(at));
                race(woken, io.sleep_until(at)).await;
            }
        }
    }

    /// The rows stay in the list if the log does not take their deletion now.
    pub(super) fn delete_acknowledged(&self) {
        const AT_ONCE: usize = 1024;
        let rows = &mut *self.lines.acknowledged.borrow_mut();
        self.lines.delete_at.set(None);
        while !rows.is_empty() {
            let first = rows.len().saturating_sub(AT_ONCE);
            let deleted = self.write(&[], false, |batch, version| {
                rows[first..].iter().for_each(|row| self.delete_row(batch, row.delivery.line, &row.slots, version));
            });
            if deleted.is_err() {
                return;
            }
            for row in rows.drain(first..) {
                self.lines.forget(row, self.databases.here());
            }
            self.lines.emptier.raise();
        }
    }

    pub(super) fn take_acknowledgement(&self, line: Pair, number: u64) {
        self.lines.outboxes.borrow_mut().get_mut(&line).expect("the row came from there").acknowledge(number);
        self.lines.has_work.raise();
    }

    pub(super) fn take_delivery(self: &Rc<Crossing>, delivery: Delivery) {
        let (line, mut inboxes) = (self.inbox_of(delivery.line), self.lines.inboxes.borrow_mut());
        let incoming = inboxes.entry(line).or_insert_with(|| Incoming { inbox: Inbox::new(0), rows: VecDeque::new() });
        incoming.rows.push_back(delivery);
        if incoming.rows.len() == 1 {
            drop(self.common.io.spawn(Class::Foreground, self.clone().work_off(line)));
        }
    }

    fn incoming<R>(&self, line: Pair, look: impl FnOnce(&mut Incoming) -> R) -> R {
        look(self.lines.inboxes.borrow_mut().get_mut(&line).expect("a row has come"))
    }

    async fn work_off(self: Rc<Crossing>, line: Pair) {
        while let Some(delivery) = self.incoming(line, |incoming| incoming.rows.front().cloned()) {
            if self.common.io.slice_is_over() {
                self.common.io.yield_now().await;
            }
            let is_new = self.incoming(line, |incoming| incoming.inbox.is_new(delivery.number));
            match if is_new || self.common.io.planted() == Some(Planted::DeliversTwice) { self.apply(&delivery).await } else { Ok(()) } {
                Ok(()) => self.incoming(line, |incoming| {
                    incoming.inbox.stored(delivery.number, self.common.engine.last());
                    incoming.rows.pop_front();
                }),
                Err(_) if self.common.is_ending() => return,
                // This leader hands over, and the next one gets the row again.
                Err(error) if error.is_damage() && self.common.engine.has_journal() && self.common.engine.has_damage() => {
                    self.common.io.sleep(BEHIND_PAUSE).await;
                }
                Err(error @ (EngineError::Stopped(_) | EngineError::Corrupt { .. } | EngineError::Lost(_) | EngineError::TooLarge)) => {
                    // The row stays in its outbox for the next start.
                    let why = format!("the writes of another partition cannot be stored: {error}");
                    self.common.engine.give_up(&why);
                    self.databases.all().for_each(|database| database.turns.fail(&why));
                    return self.fail_visits(line.coordinator, &why);
                }
                Err(_) => self.common.io.sleep(BEHIND_PAUSE).await,
            }
        }
        self.lines.emptier.raise();
        self.wake_lines();
    }

    /// Stores a row's writes together with its number, and frees its locks. Emptying is repeated until the number is stored.
    async fn apply(&self, delivery: &Delivery) -> Result<(), EngineError> {
        let engine = &self.common.engine;
        engine.observe(Version::put(delivery.number, 0));
        if has_parcels(&delivery.bytes) {
            return Box::pin(self.apply_parcels(delivery)).await;
        }
        let shares =
            Share::decode_all(delivery.line.host, &delivery.bytes).map_err(|what| EngineError::corrupt("an outbox row", 0, what))?;
        for share in shares.iter().filter(|share| share.is_emptied) {
            Box::pin(empty(self.databases.part(share.part))).await?;
        }
        let shares = self.prepare(shares);
        let (seq, version) = self.write(&shares, true, |batch, version| {
            self.put_mark(batch, delivery, version);
            if engine.refuses_data() {
                batch.admit_like_deletes();
            }
        })?;
        self.end_delivery(delivery, &shares, seq);
        self.stored(&shares, (seq, version), delivery.by, Receipt::FULFILLED);
        Ok(())
    }

    /// Frees the locks of a row whose number the log has at `seq`.
    pub(super) fn end_delivery(&self, delivery: &Delivery, shares: &[Prepared], seq: Seq) {
        self.databases.shared.exposed.set(Receipt::of(seq));
        if let Some(owner) = delivery.owner {
            shares.iter().for_each(|(share, _)| self.end_visit(owner, share.part));
        }
    }

    /// The error is the reply for the client.
    pub(super) async fn wait_for_lines(&self) -> Result<(), String> {
        let room = self.lines.emptier.until(|| self.lines.has_room());
        self.common.io.within(PATIENCE, room).await.ok_or_else(|| OUTBOX_FULL.to_owned())
    }

    pub(super) async fn deliver_all(self: &Rc<Crossing>) -> Result<(), EngineError> {
        if self.outbox_rows() > 0 {
            self.wake_lines();
        }
        let delivered = self.lines.emptier.until(|| self.outbox_rows() == 0);
        let why = || EngineError::Stopped("a core does not store the writes of other partitions; its disk may be full".to_owned());
        self.common.io.within(PATIENCE, delivered).await.ok_or_else(why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_slot_is_given_out_twice_after_a_start_with_fewer_cores() {
        let lines = Lines::default();
        lines.set_taken(&BTreeSet::from([0, 2]));
        for coordinator in 0..3 {
            lines.discard(coordinator, vec![0, 2]);
        }
        for row in lines.acknowledged.take() {
            lines.forget(row, 0);
        }
        assert_eq!((0..8).map(|_| lines.take_slot()).collect::<BTreeSet<_>>(), (0..8).collect());
    }
}
