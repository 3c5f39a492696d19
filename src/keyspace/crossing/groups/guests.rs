//! A host's connections from the leaders of other groups, and the start of a new leader (rules X3, X6 and X7).
//!
//! A new leader has lost the locks of the last one. So it locks all its keys, until each coordinator that its log names as a *guest* has
//! opened a line and sent its outbox.

use super::super::messages::{Delivery, Pair, Reply, Request};
use super::super::{Answered, Crossing};
use super::cluster_down;
use super::frames::Frame;
use crate::execution::turns::{OLDEST, claim_of_all};
use crate::leading::Planted;
use crate::messages::outgoing::Outgoing;
use crate::places::Part;
use crate::upkeep;
use ringkv_base::limits::VOLUMES;
use ringkv_cluster::groups::{FIRST, GroupId, is_group};
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_io::{Class, Io};
use ringkv_peers::stream::Stream;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::PartitionId;
use ringkv_spread::line::Progress;
use ringkv_spread::locks::Owner;
use ringkv_spread::map::KeyMap;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// How often a guest without a line is called. A command that waits for its locks fails after two of these, if it has no majority.
const CALL_EVERY: Duration = Duration::from_millis(500);

/// An acknowledgement only lets the coordinator delete rows. So it leaves with the next frame, or else at a tick of this period.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_millis(20);

/// The connection from one coordinator.
pub(super) struct Visitor {
    term: u64,
    out: Outgoing,
    /// The line over it has settled, so it may ask for locks.
    has_settled: Cell<bool>,
    is_over: Cell<bool>,
    ended: Signal,
    /// The last row that is stored, and not yet acknowledged.
    stored: Cell<Option<u64>>,
    has_stored: Signal,
}

impl Visitor {
    fn send(&self, frame: &Frame) {
        if !self.is_over.get() {
            self.acknowledge();
            self.out.send(frame);
        }
    }

    fn acknowledge(&self) {
        if let Some(number) = self.stored.take() {
            self.out.send(&Frame::Acknowledge(number));
        }
    }

    async fn keep_acknowledging(&self, io: &Io) {
        loop {
            self.has_stored.until(|| self.stored.get().is_some()).await;
            io.tick(ACKNOWLEDGE_EVERY).await;
            self.acknowledge();
        }
    }
}

impl Crossing {
    /// A new leader calls this after `load`, and before it takes a client or a connection.
    pub async fn begin_leading(self: &Rc<Crossing>) -> Result<(), EngineError> {
        let groups = self.groups();
        if groups.me != FIRST {
            self.common.engine.allow_partitions().await?;
        }
        let owner = Owner { age: OLDEST, coordinator: groups.me, number: self.next_number() };
        let mut parts = Vec::new();
        if self.is_recovering() && self.common.io.planted() != Some(Planted::ServesUnsettled) {
            groups.is_gated.set(true);
            parts.extend(self.databases.all().map(|database| database.part()));
        }
        if self.is_recovering() || self.outbox_rows() > 0 {
            self.wake_lines();
        }
        for part in &parts {
            self.ask(*part, Request::Lock { owner, is_patient: true, claim: claim_of_all(true) }).await?;
        }
        groups.partners().into_iter().for_each(|group| drop(self.link(group)));
        let (crossing, io) = (self.clone(), &self.common.io);
        drop(io.spawn(Class::Foreground, self.clone().keep_calling()));
        drop(io.spawn(Class::Foreground, async move {
            let groups = crossing.groups();
            groups.changed.until(|| !crossing.is_recovering()).await;
            groups.is_gated.set(false);
            parts.into_iter().for_each(|part| crossing.end_visit(owner, part));
            if crossing.needs_recovery {
                upkeep::begin(&crossing.databases);
                crossing.begin_feed();
            }
            if groups.me == FIRST {
                (0..VOLUMES).for_each(|volume| crossing.resume_move(volume));
                crossing.keep_even().await;
            }
        }));
        Ok(())
    }

    /// Whether committed writes may still be on their way here, from a guest or from this group's own outbox.
    fn is_recovering(&self) -> bool {
        !self.groups().guests.borrow().is_serving() || self.lines.has_own_rows()
    }

    /// Calls the guests that have no line. If one has no majority, its locks stay, so nobody may wait for them.
    async fn keep_calling(self: Rc<Crossing>) {
        let groups = self.groups();
        while !self.common.is_ending() {
            let missing: Vec<GroupId> = groups.guests.borrow().missing().collect();
            for guest in missing {
                if groups.has_ended(guest) {
                    self.dismiss(guest).await;
                    continue;
                }
                let link = self.link(guest);
                link.send(&Frame::Call);
                if link.watcher.is_down() {
                    let is_stuck = |owner: &Owner| owner.coordinator == guest || groups.is_gated.get();
                    self.stall_visits(is_stuck, &cluster_down(&link.watcher));
                }
            }
            self.common.io.sleep(CALL_EVERY).await;
        }
    }

    /// Sends a message to a coordinator. It is lost if that has no connection; the next line makes up for it.
    pub(super) fn answer_guest(&self, guest: GroupId, frame: &Frame) {
        self.groups().visitors.borrow().get(&guest).inspect(|visitor| visitor.send(frame));
    }

    /// Like `answer_guest`, for the rows up to this number.
    pub(super) fn acknowledge_guest(&self, guest: GroupId, number: u64) {
        if let Some(visitor) = self.groups().visitors.borrow().get(&guest) {
            visitor.stored.update(|stored| stored.max(Some(number)));
            visitor.has_stored.raise();
        }
    }

    /// Serves the connection from another group's leader, until it ends or the next one comes.
    pub async fn take_link(self: Rc<Crossing>, from: GroupId, mut connection: Stream) {
        let groups = self.groups();
        let Some(Frame::Hello(term)) = Frame::receive(&mut connection).await else { return };
        let last = groups.visitors.borrow().get(&from).cloned();
        if !is_group(from) || from == groups.me || groups.has_ended(from) || last.as_ref().is_some_and(|last| last.term > term) {
            return;
        }
        last.inspect(|last| self.end_link(from, last));
        let (out, has_settled, is_over, ended, stored, has_stored) = Default::default();
        let visitor = Rc::new(Visitor { term, out, has_settled, is_over, ended, stored, has_stored });
        groups.visitors.borrow_mut().insert(from, visitor.clone());
        visitor.send(&Frame::Hello(groups.leading.term));
        if let Some(state) = self.feed_greeting() {
            visitor.send(&Frame::Feed(state));
        }
        let socket = connection.socket.clone();
        let receiving = async {
            while let Some(frame) = Frame::receive(&mut connection).await
                && !visitor.is_over.get()
                && self.hear_guest(from, &visitor, frame).await.is_some()
            {}
        };
        let answering = race(visitor.ended.until(|| visitor.is_over.get()), visitor.out.keep_sending(&self.common.io, &socket));
        race(race(answering, receiving), visitor.keep_acknowledging(&self.common.io)).await;
        self.end_link(from, &visitor);
    }

    /// The coordinator's locks stay until its next line settles.
    fn end_link(&self, from: GroupId, visitor: &Visitor) {
        if visitor.is_over.replace(true) {
            return;
        }
        visitor.ended.raise();
        let groups = self.groups();
        let line = groups.guests.borrow().current(from);
        line.inspect(|line| groups.guests.borrow_mut().broke(from, *line));
        groups.changed.raise();
        self.flags.unwatch_all_of(from);
    }

    /// None: the connection ends.
    async fn hear_guest(self: &Rc<Crossing>, from: GroupId, visitor: &Rc<Visitor>, frame: Frame) -> Option<()> {
        let groups = self.groups();
        let has_line = groups.guests.borrow().current(from).is_some();
        let line = |host| Pair { coordinator: from, host };
        match frame {
            Frame::Word(word) => self.databases.shared.observer()?.hear_group(&word).ok()?,
            Frame::Clock(clock) => self.feed().observe(clock),
            Frame::Feed(state) => self.hear_feed_greeting(state).ok()?,
            Frame::Call => self.link(from).want_line(),
            Frame::Unwatch(flag) => self.flags.unwatch(from, flag),
            Frame::Open(fence) => {
                // The rows of an earlier line come first, and so the queue stays within the bound of one outbox.
                self.wait_for_rows(from).await;
                (!visitor.is_over.get() && groups.guests.borrow_mut().open(from, fence)).then_some(())?;
                visitor.has_settled.set(false);
            }
            Frame::Row { host, number, owner, by, bytes } if has_line && self.has_partition(host) => {
                self.take_delivery(Delivery { line: line(host), number, owner, by, bytes });
            }
            Frame::Settle(maps) if has_line => {
                self.wait_for_rows(from).await;
                (!visitor.is_over.get()).then(|| self.settle(from, maps))?;
                visitor.has_settled.set(true);
            }
            Frame::Close if visitor.has_settled.replace(false) => {
                groups.guests.borrow_mut().close(from);
                self.store_guest(from, false);
            }
            Frame::Release { owner, part } if owner.coordinator == from => self.end_visit(owner, part),
            Frame::Request { ticket, part, swaps, request } if self.has_partition(part.partition) => {
                request.owner().is_none_or(|owner| owner.coordinator == from && visitor.has_settled.get()).then_some(())?;
                self.begin_answer(from, visitor.clone(), (ticket, part, swaps), request);
            }
            _ => return None,
        }
        Some(())
    }

    fn has_partition(&self, partition: PartitionId) -> bool {
        self.databases.is_here(partition) && u32::from(partition) < self.common.node.vnodes
    }

    /// All rows of the coordinator's older lines are stored, so the rest of its locks belong to commands that never commit.
    pub(super) fn settle(&self, from: GroupId, maps: Vec<(u8, KeyMap)>) {
        let groups = self.groups();
        self.end_visits_of(from);
        self.feeding.has_met_first.update(|has_met| has_met || from == FIRST);
        if groups.guests.borrow_mut().settle(from, self.common.engine.last() + 1, []) {
            self.store_guest(from, true);
        }
        for (volume, map) in maps.into_iter().filter(|(volume, _)| from == FIRST && *volume < VOLUMES) {
            self.repair_map(Part { partition: groups.me, volume }, map);
        }
        groups.changed.raise();
    }

    fn begin_answer(self: &Rc<Crossing>, from: GroupId, visitor: Rc<Visitor>, (ticket, part, swaps): (u64, Part, u64), request: Request) {
        // The visit must exist before a later message ends it.
        let (crossing, visit) = (self.clone(), self.visit(part, &request));
        drop(self.common.io.spawn(Class::Foreground, async move {
            let (takes_locks, builds) = (visit.is_some(), matches!(request, Request::Build { .. }));
            let mut answer = crossing.serve(from, part, visit, request).await;
            if let Ok(reply) = answer {
                answer = crossing.confirm(from, &visitor, reply, (takes_locks, builds), swaps).await;
            }
            visitor.send(&Frame::Reply { ticket, answer });
        }));
    }

    /// X3: waits until all that a reply shows is decided, this leader has its lease, and its log names the coordinator as a guest.
    async fn confirm(&self, from: GroupId, visitor: &Visitor, reply: Reply, (takes_locks, builds): (bool, bool), swaps: u64) -> Answered {
        let (groups, engine) = (self.groups(), &self.common.engine);
        let grants = matches!(reply, Reply::Values(_) | Reply::Locked { .. });
        // The sender would take this database for another one. Only those at home are swapped.
        if grants && groups.me == FIRST && swaps != self.databases.volumes().swaps() {
            return Ok(Reply::Again);
        }
        // `serve` has waited for the values.
        if builds || matches!(reply, Reply::Locked { .. } | Reply::NotOwner(_) | Reply::Page(..) | Reply::Count(_)) {
            Receipt::of_all(engine).synced(engine).await?;
        }
        let progress = || Progress { decided: engine.synced(), has_lease: engine.has_lease() };
        groups.changed.until(|| !takes_locks || visitor.is_over.get() || groups.guests.borrow().may_answer(from, 0, progress())).await;
        Ok(reply)
    }
}
