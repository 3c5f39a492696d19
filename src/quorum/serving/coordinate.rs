//! Runs the requests that this shard coordinates. `ringkv_cluster::coordinator` has their state machines; this module does their I/O.
//!
//! Each request in flight has a slot. Events go to its state machine: an answer, a broken link, a tick or a new topology. The resulting
//! effects are carried out at once. A message for another node is written to a link and leaves at the end of the turn. An effect for this
//! node's own replica goes to `replicate`, and its result comes back as an event. An answered put keeps its slot until every replica has
//! answered or its deadline has passed, unless memory is short.
//!
//! A frame's id holds slot, generation and attempt, so a late answer is recognized and dropped. All requests for clocks (P1, first round)
//! of one turn share one frame per link.

use crate::cluster::Cluster;
use crate::regions::receive;
use crate::serving::large::{self, WAIT_MAX};
use crate::serving::replicate::AsAsked;
use crate::serving::requests::{
    ASK_BIT, ATTEMPT_MASK, Answered, AsRead, Asked, Asker, Asking, Begin, BeginPut, CLOCK_BIT, Detail, HINT_BIT, Machine, NOBODY,
    RUNNING_MAX, Requests, Running, Shared, Stored, Then, What, frame_id, request_of_frame,
};
use crate::store::{Incoming, key_at};
use ringkv_base::limits::{CHUNK_BYTES, CONNECTION_OUT_BYTES_FREE, CORE_REQUESTS_MAX, LARGE_VALUE_BYTES};
use ringkv_base::record::{Body, Kind, Record};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::get::{Get, GetStart};
use ringkv_cluster::coordinator::put::{Put, PutStart};
use ringkv_cluster::coordinator::{Effect, From, Outcome, Turn};
use ringkv_cluster::topology::Topology;
use ringkv_io::{Class, within};
use ringkv_peers::links::{At, Link, SharedValue};
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::admit::WAITING_BYTES;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::{Origin, RequestId, Ticket};
use ringkv_wire::peer::{Head, Message, Place, Refusal, Road, encode, encode_around_value};
use ringkv_wire::peer_moves::MoveMessage;
use ringkv_wire::peer_repair::RepairMessage;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The requests in flight are checked for hedges, retries and deadlines at most this often.
const TICK_MIN: Duration = Duration::from_micros(200);
/// A put ends this long after its namespace was emptied. A client has few retries, and would spend them at once on nodes that are about
/// to learn the same.
const EMPTIED_GRACE: Duration = Duration::from_millis(200);
/// How many tasks of one core may wait in `ask_by`.
const ASKS_MAX: usize = RUNNING_MAX;

impl Requests {
    /// `room` is for the value, if an earlier try has found its size.
    pub(crate) fn begin_get(&self, cluster: &Rc<Cluster>, what: &Begin<'_>, then: Then, room: Option<Lease>) {
        if self.running.get() >= RUNNING_MAX {
            return refuse(cluster, then, Outcome::Overloaded);
        }
        let what = &Begin { namespace: cluster.successor(what.namespace).unwrap_or(what.namespace), ..*what };
        let roster = cluster.ring.roster(what.namespace, what.token);
        let value_bytes = room.as_ref().map_or(0, |room| room.bytes() as u32);
        let start = GetStart { roster, levels: what.levels.local(), deadline: what.deadline, value_bytes, planted: cluster.planted };
        let mut out = self.spare.take();
        let bytes = what.key.to_vec();
        let mut running = cluster.turn(&mut out, |turn| what.running(Machine::Get(Get::start(turn, start)), What::Tombstone, bytes, then));
        running.gathered = room;
        self.begin(cluster, running, None, out);
    }

    pub(crate) fn begin_put(&self, cluster: &Rc<Cluster>, what: &Begin<'_>, put: BeginPut<'_>, then: Then) {
        if self.running.get() >= RUNNING_MAX {
            return refuse(cluster, then, Outcome::Overloaded);
        }
        if cluster.successor(what.namespace).is_some() && !put.stamp_only {
            return refuse(cluster, then, put.version.map_or(Outcome::Emptied, |version| Outcome::Unknown { version, why: None }));
        }
        let start = PutStart {
            roster: cluster.ring.roster(what.namespace, what.token),
            levels: what.levels.local(),
            version: put.version,
            writer: cluster.me as u16,
            region: cluster.sinks.region(what.namespace),
            deadline: what.deadline,
            stamp_only: put.stamp_only,
            planted: cluster.planted,
        };
        let (value, stored): (&[u8], _) = match put.stored {
            Stored::Value { bytes, ttl_ms } => (bytes, What::Value { ttl_ms }),
            Stored::Tombstone => (b"", What::Tombstone),
            Stored::Share { element, bytes } => (bytes, What::Share { element_len: element.len() }),
            Stored::Deadline { ttl_ms, of, bytes } => (bytes, What::Deadline { ttl_ms, of }),
        };
        let element = if let Stored::Share { element, .. } = put.stored { element } else { b"" };
        let is_shared = value.len() > CHUNK_BYTES && !matches!(stored, What::Share { .. });
        let bytes = [what.key, element, if is_shared { b"" } else { value }].concat();
        let mut out = self.spare.take();
        let mut running = cluster.turn(&mut out, |turn| what.running(Machine::Put(Put::start(turn, start)), stored, bytes, then));
        running.shared = is_shared.then(|| Box::new(Shared { value: SharedValue::new(value, put.buffer), deferred: None }));
        running.gathered = put.room;
        self.begin(cluster, running, put.arrived, out);
    }

    fn begin(&self, cluster: &Rc<Cluster>, mut running: Box<Running>, arrived: Option<(Mono, usize)>, out: Vec<Effect>) {
        let id = self.take_slot();
        let ahead = if running.is_write() { self.writes.replace(self.writes.get() + 1) } else { cluster.admit.waiting() };
        running.began = arrived.unwrap_or((cluster.io.now(), ahead));
        self.running.set(self.running.get() + 1);
        assert!(self.running.get() + self.free.borrow().len() == self.slots.borrow().len(), "a slot is free or has a request");
        self.carry_out(cluster, id, running, out);
        while self.lingering.borrow().len() > if cluster.admit.may_owe(0) { CORE_REQUESTS_MAX / 2 } else { 1 } {
            let Some(oldest) = self.lingering.borrow_mut().pop_front() else { break };
            self.with_put(cluster, oldest, |put, turn| put.let_go(turn));
        }
    }

    /// Passes an event to a request, if it is still in flight, and carries out the effects.
    fn drive(&self, cluster: &Rc<Cluster>, id: RequestId, event: impl FnOnce(&mut Machine, &mut Turn<'_>)) {
        let Some(mut running) = self.take(id) else { return };
        let mut out = self.spare.take();
        cluster.turn(&mut out, |turn| event(&mut running.machine, turn));
        self.carry_out(cluster, id, running, out);
    }

    pub(crate) fn with_put(&self, cluster: &Rc<Cluster>, id: RequestId, event: impl FnOnce(&mut Put, &mut Turn<'_>)) {
        self.drive(cluster, id, |machine, turn| {
            if let Machine::Put(put) = machine {
                event(put, turn);
            }
        });
    }

    /// Carries out the effects, and those that they cause. Then puts the request back into its slot, or frees the slot if it is over.
    fn carry_out(&self, cluster: &Rc<Cluster>, id: RequestId, mut running: Box<Running>, mut out: Vec<Effect>) {
        let mut at = 0;
        while let Some(&effect) = out.get(at) {
            at += 1;
            self.perform(cluster, id, &mut running, effect, &mut out);
        }
        out.clear();
        self.spare.replace(out);
        if running.shared.is_some() {
            self.answer_if_due(cluster, id, &mut running);
        }
        if running.is_over() {
            assert!(matches!(running.then, Then::Nothing), "a request is answered before it ends");
            self.running.set(self.running.get() - 1);
            if running.owed_bytes > 0 {
                cluster.admit.count_owed(-running.owed_bytes.cast_signed());
            }
            let mut slots = self.slots.borrow_mut();
            let slot = &mut slots[id.slot as usize];
            assert!(slot.generation == id.generation, "a slot is freed once");
            slot.generation = slot.generation.wrapping_add(1);
            self.wakes.borrow_mut().remove(id.slot);
            self.free.borrow_mut().push(id.slot);
            let mut lingering = self.lingering.borrow_mut();
            while lingering.front().is_some_and(|id| slots[id.slot as usize].generation != id.generation) {
                lingering.pop_front();
            }
            if self.running.get() == 0 {
                self.alarm.cancel();
            }
        } else {
            let wake = running.next_wake();
            self.wakes.borrow_mut().set(id.slot, wake);
            if self.running.get() == 1 {
                self.alarm.set(wake)
            } else {
                self.alarm.set_no_later(wake)
            }
            let other = self.slots.borrow_mut()[id.slot as usize].running.replace(running);
            assert!(other.is_none(), "a slot has one request");
        }
    }

    #[inline(always)]
    fn perform(&self, cluster: &Rc<Cluster>, id: RequestId, running: &mut Running, effect: Effect, out: &mut Vec<Effect>) {
        match effect {
            Effect::AskClock { to } if is_here(cluster, running, to) => {
                let hlc = cluster.engine.with_clock(|clock| {
                    clock.look(cluster.now_ms());
                    clock.last()
                });
                self.put_event(cluster, running, out, |put, turn, from| put.on_clock(turn, from, hlc));
            }
            Effect::AskClock { to } => self.ask_clock(cluster, id, running, to, out),
            Effect::Store { to, road } if is_here(cluster, running, to) => match running.shared_bytes() {
                ..=LARGE_VALUE_BYTES => self.store_here(cluster, id, running, road, out),
                bytes => store_in_turn(cluster, (id, running.attempt()), road, bytes),
            },
            Effect::Store { to, road } => {
                let Some(cell) = running.cell() else { return };
                let message = Message::Store { place: running.place(), road, cell };
                if !self.tell(cluster, running, to, frame_id(id, running.attempt()), &message) {
                    self.gone(cluster, running, to, out);
                }
            }
            Effect::Read { to, full } if is_here(cluster, running, to) => self.read_here(cluster, id, running, full, out),
            Effect::Read { to, full } => {
                let message =
                    Message::Read { place: running.place(), full, small_only: running.takes_small_only(), now_ms: cluster.now_ms() };
                cluster.detector.borrow_mut().asked(cluster.io.now(), to);
                if !self.tell(cluster, running, to, frame_id(id, running.attempt()), &message) {
                    self.gone(cluster, running, to, out);
                }
            }
            Effect::Stamped { version } => {
                if let Then::Reply { ticket, told: Detail::Written { announce: true }, .. } = &running.then {
                    cluster.announce(ticket, version);
                }
            }
            Effect::Answer(outcome) if defers(cluster, running, outcome) => {}
            Effect::Answer(outcome) => self.answer(cluster, id, running, outcome),
            Effect::Hint { to } => {
                // A large hint would take several copies of its value. A comparison brings that.
                if let Some(cell) = running.cell().filter(|_| to != cluster.me && running.shared_bytes() <= LARGE_VALUE_BYTES) {
                    cluster.handoff.keep(cluster, to, &running.place(), &cell);
                }
            }
            Effect::Repair { to } if is_here(cluster, running, to) => {
                if let Some(cell) = running.cell() {
                    let head = cluster.head(cluster.io.now(), Some(running.deadline));
                    let incoming = Incoming { head, place: &running.place(), token: running.token, road: Road::Copy, cell: &cell };
                    let _ = cluster.replicate_store(&incoming, || (Ticket { origin: Origin::Nobody, id: 0 }, running.deadline));
                }
            }
            Effect::Repair { to } => {
                if let Some(cell) = running.cell() {
                    let message = Message::Store { place: running.place(), road: Road::Copy, cell };
                    self.tell(cluster, running, to, NOBODY, &message);
                }
            }
            Effect::Answered { node, took } => cluster.detector.borrow_mut().answered(cluster.io.now(), node, took),
            Effect::GaveUp { node, waited } => cluster.detector.borrow_mut().gave_up(cluster.io.now(), node, waited),
            Effect::Skewed { node, ahead_ms } => {
                cluster.notice(node, "clock", || {
                    format!("versions of this node and of node {node} are {ahead_ms} ms apart: the clock of one of them is wrong, or was")
                });
            }
            Effect::RaiseCeiling => raise_ceiling_for(cluster, id),
            Effect::Correct { node } => {
                self.tell(cluster, running, node, NOBODY, &Message::Correct);
            }
            Effect::FetchTopology { node, .. } => cluster.fetch_topology(node),
        }
    }

    /// Sends a message of a request. Returns false if the node is unreachable.
    fn tell(&self, cluster: &Rc<Cluster>, running: &Running, to: u64, frame: u64, message: &Message<'_>) -> bool {
        let Some(core) = cluster.ring.core_at(to, running.token) else { return false };
        let Ok(link) = cluster.link(At { node: to, core }) else { return false };
        let head = Head { epoch: running.epoch(), ..cluster.head(cluster.io.now(), Some(running.deadline)) };
        match message {
            Message::Store { place, road, cell } if let Some(value) = running.shared_value() => {
                link.write_around(value, |out| encode_around_value(out, frame, head, (place, *road, cell)));
            }
            _ => cluster.say(&link, frame, head, message),
        }
        cluster.links.mark_used(&link);
        true
    }

    fn ask_clock(&self, cluster: &Rc<Cluster>, id: RequestId, running: &mut Running, to: u64, out: &mut Vec<Effect>) {
        let asker = Asker { id, attempt: running.attempt(), since: cluster.io.now() };
        let link = cluster.ring.core_at(to, running.token).and_then(|core| cluster.link(At { node: to, core }).ok());
        match link.map(|link| self.clocks.borrow_mut().ask(u64::from(link.index), asker)) {
            Some(Ok(())) => {
                cluster.detector.borrow_mut().asked(asker.since, to);
                self.asked.set(true);
            }
            _ => self.gone(cluster, running, to, out),
        }
    }

    fn gone(&self, cluster: &Rc<Cluster>, running: &mut Running, node: u64, out: &mut Vec<Effect>) {
        cluster.turn(out, |turn| match &mut running.machine {
            Machine::Put(put) => put.on_gone(turn, node),
            Machine::Get(get) => get.on_gone(turn, node),
        });
    }

    fn put_event(
        &self,
        cluster: &Rc<Cluster>,
        running: &mut Running,
        out: &mut Vec<Effect>,
        event: impl FnOnce(&mut Put, &mut Turn<'_>, From),
    ) {
        let from = From { node: cluster.me, epoch: cluster.epoch(), attempt: running.attempt() };
        if let Machine::Put(put) = &mut running.machine {
            cluster.turn(out, |turn| event(put, turn, from));
        }
    }

    /// Stores the record in this core's own replica.
    fn store_here(&self, cluster: &Rc<Cluster>, id: RequestId, running: &mut Running, road: Road, out: &mut Vec<Effect>) {
        let Some(cell) = running.cell() else { return };
        let head = Head { epoch: running.epoch(), ..cluster.head(cluster.io.now(), Some(running.deadline)) };
        let attempt = running.attempt();
        let deadline = running.deadline;
        let incoming = Incoming { head, place: &running.place(), token: running.token, road, cell: &cell };
        let later = || (Ticket { origin: Origin::Local(id), id: u64::from(attempt) }, deadline);
        let Some((message, receipt)) = cluster.replicate_store(&incoming, later) else { return };
        if !receipt.is_fulfilled(&cluster.engine) {
            return cluster.hold_local(id, attempt, running.deadline, receipt, &message);
        }
        let from = From { node: cluster.me, epoch: cluster.epoch(), attempt };
        cluster.turn(out, |turn| on_message(&mut running.machine, turn, from, &message));
    }

    fn read_here(&self, cluster: &Rc<Cluster>, id: RequestId, running: &mut Running, full: bool, out: &mut Vec<Effect>) {
        let head = Head { epoch: running.epoch(), ..cluster.head(cluster.io.now(), Some(running.deadline)) };
        let attempt = running.attempt();
        let from = From { node: cluster.me, epoch: cluster.epoch(), attempt };
        let place = Place { namespace: running.namespace, key: &running.bytes[..running.key_len], kind: Kind::Head, element: b"" };
        let key = key_at(&place, running.token);
        if let Err(why) = cluster.store.may_read(head, key) {
            return cluster.turn(out, |turn| on_message(&mut running.machine, turn, from, &Message::Refused { why }));
        }
        let deadline = running.deadline;
        let durability = cluster.namespace_durability(running.namespace).unwrap_or_default();
        let now_ms = cluster.now_ms();
        let (machine, then, gathered) = (&mut running.machine, &running.then, &mut running.gathered);
        let peeked = cluster.store.peek(key, full, |cell, settled| {
            if full && matches!(cell, Some(Record { body: Body::Chunked { .. }, .. })) {
                return false;
            }
            if let Some(Record { body: Body::Bytes(value), .. }) = cell.filter(|_| full)
                && !has_room(cluster, (then, gathered), value.len())
            {
                // `hear` decides what becomes of the get.
                return false;
            }
            let cell = ringkv_cluster::replica::Replica::shown(cell.copied(), now_ms, || cluster.store.absent(&place));
            let receipt = ringkv_runtime::answers::shown_after(durability, settled);
            let message = ringkv_cluster::replica::Replica::read_answer(full, cell, now_ms);
            if !receipt.is_fulfilled(&cluster.engine) {
                cluster.hold_local(id, attempt, deadline, receipt, &message);
            } else {
                cluster.turn(out, |turn| on_message(machine, turn, from, &message));
            }
            true
        });
        if peeked != Some(true) {
            let key = running.bytes[..running.key_len].to_vec();
            // A slow disk of its own is hedged like a slow peer.
            cluster.detector.borrow_mut().asked(cluster.io.now(), cluster.me);
            cluster.read_later(id, attempt, running.namespace, key, AsAsked::new(full, running.takes_small_only(), now_ms), deadline);
        }
    }

    #[inline]
    fn learn_from(&self, cluster: &Cluster, running: &Running) {
        self.writes.update(|writes| writes - usize::from(running.is_write()));
        cluster.learn(if running.is_write() { &self.writing } else { &self.reading }, running.began, running.deadline, running.nodes());
    }

    #[cold]
    fn answer_if_due(&self, cluster: &Rc<Cluster>, id: RequestId, running: &mut Running) {
        let is_over = running.is_over();
        let due = running.shared.as_mut().and_then(|shared| shared.deferred.take_if(|(_, until)| is_over || cluster.io.now() >= *until));
        if let Some((outcome, _)) = due {
            self.answer(cluster, id, running, outcome);
        }
    }

    /// Gives the outcome to the client or to the waiting task.
    fn answer(&self, cluster: &Rc<Cluster>, id: RequestId, running: &mut Running, outcome: Outcome) {
        self.learn_from(cluster, running);
        let is_write = running.is_write();
        match (std::mem::replace(&mut running.then, Then::Nothing), &running.machine) {
            (Then::Nothing, _) => {}
            (Then::Wake(waiting), machine) => {
                if let (Outcome::Read, Machine::Get(get)) = (outcome, machine) {
                    *waiting.cell.borrow_mut() = get.owned_cell().cloned();
                    waiting.gathered.set(running.gathered.take());
                }
                waiting.end(outcome);
            }
            (Then::Reply { ticket, told, held }, Machine::Get(get)) if matches!(outcome, Outcome::Read | Outcome::TooLarge { .. }) => {
                let asked = AsRead { told, levels: running.levels, namespace: running.namespace, deadline: running.deadline };
                let key = &running.bytes[..running.key_len];
                match outcome {
                    Outcome::TooLarge { bytes } => cluster.repeat_get(ticket, asked, key, bytes),
                    _ => cluster.show_gathered((ticket, held), asked, key, get.cell()),
                }
            }
            (Then::Reply { ticket, held, .. }, _) => {
                if is_write {
                    ticket.note_write(running.token, Receipt::of_all(&cluster.engine));
                }
                drop((held, running.gathered.take()));
                match outcome {
                    Outcome::Done { version } if cluster.awaits_regions(running.levels.write) => {
                        receive::answer_after_regions(cluster, ticket, (running.namespace, running.token), version, running.deadline);
                    }
                    _ => {
                        cluster.admit.end();
                        cluster.answer_outcome(&ticket, outcome);
                    }
                }
            }
        }
        if matches!(running.machine, Machine::Put(_)) && !running.is_over() {
            self.lingering.borrow_mut().push_back(id);
            running.owed_bytes = WAITING_BYTES + running.bytes.len() + running.shared_bytes();
            cluster.admit.count_owed(running.owed_bytes.cast_signed());
        }
    }

    /// At the end of the turn, sends the collected requests for clocks.
    pub fn flush(&self, cluster: &Cluster) {
        if !self.asked.replace(false) {
            return;
        }
        let head = cluster.head(cluster.io.now(), None);
        self.clocks.borrow_mut().flush(|index, turn| {
            if let Some(link) = cluster.links.by_index(index as u32) {
                // A deadline of zero would mean that no answer is wanted.
                cluster.say(&link, CLOCK_BIT | turn, Head { deadline_ms: 1, ..head }, &Message::AskClock);
            }
        });
    }

    /// Sends a request to a core of another node, and waits for the answer's frame. Returns `None` if none arrives in time.
    pub async fn ask(&self, cluster: &Rc<Cluster>, at: At, message: &Message<'_>, deadline: Mono) -> Option<Vec<u8>> {
        let say = |link: &Rc<Link>, id, head| cluster.say(link, id, head, message);
        match self.ask_by(cluster, at, deadline, say).await? {
            Answered::Frame(bytes) => Some(bytes),
            Answered::Repair(..) | Answered::Move(_) => None,
        }
    }

    /// The same for a repair message. A refusal also gives `None`.
    pub(crate) async fn ask_repair(
        &self,
        cluster: &Rc<Cluster>,
        at: At,
        message: &RepairMessage,
        deadline: Mono,
    ) -> Option<(Head, RepairMessage)> {
        let say = |link: &Rc<Link>, id, head| cluster.say_repair(link, id, head, message);
        match self.ask_by(cluster, at, deadline, say).await? {
            Answered::Repair(head, message) => Some((head, message)),
            Answered::Frame(_) | Answered::Move(_) => None,
        }
    }

    /// The same for a message about moving vnodes.
    pub(crate) async fn ask_move(&self, cluster: &Rc<Cluster>, at: At, message: &MoveMessage, deadline: Mono) -> Option<MoveMessage> {
        let say = |link: &Rc<Link>, id, head| cluster.say_move(link, id, head, message);
        match self.ask_by(cluster, at, deadline, say).await? {
            Answered::Move(message) => Some(message),
            Answered::Frame(_) | Answered::Repair(..) => None,
        }
    }

    async fn ask_by(&self, cluster: &Rc<Cluster>, at: At, deadline: Mono, say: impl FnOnce(&Rc<Link>, u64, Head)) -> Option<Answered> {
        let link = cluster.link(at).ok()?;
        let asked = Rc::new(Asked::default());
        let id = {
            let mut asks = self.asks.borrow_mut();
            if asks.waiting.len() >= ASKS_MAX {
                return None;
            }
            asks.next += 1;
            let id = ASK_BIT | asks.next;
            let other = asks.waiting.insert(id, (link.index, asked.clone()));
            assert!(other.is_none(), "each question has its own id");
            id
        };
        let _asking = Asking(&self.asks, id);
        say(&link, id, cluster.head(cluster.io.now(), Some(deadline)));
        let answer = within(
            &cluster.io,
            deadline,
            asked.done.until(|| {
                let answer = asked.answer.take();
                let is_there = answer.is_some();
                asked.answer.set(answer);
                is_there
            }),
        );
        answer.await.and_then(|()| asked.answer.take().flatten())
    }

    /// Handles an answer that arrived over a link.
    pub(crate) fn on_answer(&self, cluster: &Rc<Cluster>, link: &Rc<Link>, frame: u64, head: Head, message: &Message<'_>) {
        let node = link.at.node;
        if let Message::Topology { bytes } = message {
            return cluster.on_topology_bytes(bytes);
        }
        if *message == Message::FetchTopology {
            return cluster.give_topology(node);
        }
        if frame & CLOCK_BIT != 0 {
            let mut askers = Vec::new();
            self.clocks.borrow_mut().answered(u64::from(link.index), frame & !CLOCK_BIT, |asker| askers.push(asker));
            for Asker { id, attempt, since } in askers {
                cluster.detector.borrow_mut().answered(cluster.io.now(), node, cluster.io.now().since(since));
                let from = From { node, epoch: head.epoch, attempt };
                self.drive(cluster, id, |machine, turn| on_message(machine, turn, from, message));
            }
            return;
        }
        if frame & ASK_BIT != 0 {
            let mut bytes = Vec::new();
            encode(&mut bytes, 0, head, message);
            return self.on_asked(frame, Answered::Frame(bytes));
        }
        if frame & HINT_BIT != 0 {
            return cluster.handoff.on_answer(cluster.io.now(), link, frame & !HINT_BIT, message);
        }
        let (id, attempt) = request_of_frame(frame);
        self.on_own(cluster, id, From { node, epoch: head.epoch, attempt }, message);
    }

    /// Handles the answer to a repair message.
    pub(crate) fn on_repair_answer(&self, frame: u64, head: Head, message: RepairMessage) {
        self.on_asked(frame, Answered::Repair(head, message));
    }

    /// Handles the answer to a message about moving vnodes.
    pub(crate) fn on_move_answer(&self, cluster: &Rc<Cluster>, link: &Link, frame: u64, head: Head, message: MoveMessage) {
        if head.epoch > cluster.epoch() {
            cluster.fetch_topology(link.at.node);
        }
        self.on_asked(frame, Answered::Move(message));
    }

    /// Gives an answer to the task that asked, if it still waits.
    fn on_asked(&self, frame: u64, answer: Answered) {
        let mut asks = self.asks.borrow_mut();
        if let Some((_, asked)) = asks.waiting.remove(&frame) {
            asked.answer.set(Some(Some(answer)));
            asked.done.raise();
        }
    }

    fn on_own(&self, cluster: &Rc<Cluster>, id: RequestId, from: From, message: &Message<'_>) {
        let Some(mut running) = self.take(id) else { return };
        let mut out = self.spare.take();
        hear(cluster, &mut running, from, message, &mut out);
        self.carry_out(cluster, id, running, out);
    }

    /// Handles a delayed answer of this core's own replica, which waited for the log or for a disk read.
    pub(crate) fn on_local(&self, cluster: &Rc<Cluster>, id: RequestId, attempt: u32, message: &Message<'_>) {
        let from = From { node: cluster.me, epoch: cluster.epoch(), attempt };
        self.on_own(cluster, id, from, message);
    }

    /// Tells all that wait for an answer over a broken link that none will come.
    pub(crate) fn on_broken_link(&self, cluster: &Rc<Cluster>, link: &Link) {
        cluster.handoff.lost(cluster.io.now(), link.at.node);
        self.clocks.borrow_mut().gone(u64::from(link.index));
        for (_, (_, asked)) in self.asks.borrow_mut().waiting.extract_if(.., |_, (index, _)| *index == link.index) {
            asked.answer.set(Some(None));
            asked.done.raise();
        }
        let At { node, core } = link.at;
        self.tell_gone(cluster, node, |running| running.nodes().contains(&node) && cluster.ring.core_at(node, running.token) == Some(core));
    }

    /// Tells all requests that wait for a node that it will not answer.
    pub(crate) fn on_gone(&self, cluster: &Rc<Cluster>, node: u64) {
        self.tell_gone(cluster, node, |running| running.nodes().contains(&node));
    }

    fn tell_gone(&self, cluster: &Rc<Cluster>, node: u64, is_it: impl Fn(&Running) -> bool) {
        for id in self.ids(is_it) {
            self.drive(cluster, id, |machine, turn| match machine {
                Machine::Put(put) => put.on_gone(turn, node),
                Machine::Get(get) => get.on_gone(turn, node),
            });
        }
    }

    /// Passes a newer topology to all requests in flight.
    pub(crate) fn on_topology(&self, cluster: &Rc<Cluster>, topology: &Arc<Topology>) {
        for id in self.ids(|_| true) {
            self.drive(cluster, id, |machine, turn| match machine {
                Machine::Put(put) => put.on_topology(turn, topology),
                Machine::Get(get) => get.on_topology(turn, topology),
            });
        }
    }

    /// Ends the requests of namespaces that were just emptied. A get begins again in another slot, so no answer under the old id counts.
    pub(crate) fn on_emptied(&self, cluster: &Rc<Cluster>) {
        for id in self.ids(|running| cluster.successor(running.namespace).is_some()) {
            let Some(mut running) = self.take(id) else { continue };
            let (mut out, mut then) = (self.spare.take(), Then::Nothing);
            match &mut running.machine {
                Machine::Put(put) => {
                    // The command of a share begins again on this node.
                    let grace = if let What::Share { .. } = running.stored { Duration::ZERO } else { EMPTIED_GRACE };
                    cluster.turn(&mut out, |turn| put.on_emptied(turn, grace));
                }
                Machine::Get(get) => {
                    std::mem::swap(&mut then, &mut running.then);
                    cluster.turn(&mut out, |turn| get.on_emptied(turn));
                }
            }
            let (key, &Running { namespace, token, levels, deadline, .. }) = (running.bytes[..running.key_len].to_vec(), &*running);
            self.carry_out(cluster, id, running, out);
            if !matches!(then, Then::Nothing) {
                self.begin_get(cluster, &Begin { namespace, token, key: &key, levels, deadline }, then, None);
            }
        }
    }

    fn ids(&self, is_it: impl Fn(&Running) -> bool) -> Vec<RequestId> {
        let slots = self.slots.borrow();
        let running = (0u32..).zip(slots.iter()).filter(|(_, slot)| slot.running.as_deref().is_some_and(&is_it));
        running.map(|(number, slot)| RequestId { slot: number, generation: slot.generation }).collect()
    }

    /// Calls `on_tick` of each request whose wake time has come. Runs until the shard stops.
    pub(crate) async fn keep_time(&self, cluster: &Rc<Cluster>) {
        while !cluster.io.is_shutting_down() {
            self.alarm.rung().await;
            let now = cluster.io.now();
            let due = self.wakes.borrow().due(now);
            for slot in due {
                let id = RequestId { slot, generation: self.slots.borrow()[slot as usize].generation };
                self.drive(cluster, id, |machine, turn| match machine {
                    Machine::Put(put) => put.on_tick(turn),
                    Machine::Get(get) => get.on_tick(turn),
                });
            }
            match self.wakes.borrow().earliest().filter(|wake| wake.0 < u64::MAX) {
                Some(wake) => self.alarm.set(now.plus(TICK_MIN).max(wake)),
                None => self.alarm.cancel(),
            }
        }
    }
}

/// Lets a put's answer wait for its last replicas, if the core has no room to owe its large value. Its client pays for that meanwhile.
#[inline]
fn defers(cluster: &Cluster, running: &mut Running, outcome: Outcome) -> bool {
    let is_too_large = |bytes: usize| bytes > LARGE_VALUE_BYTES && !cluster.admit.may_owe(bytes);
    let shared = running.shared.as_mut().filter(|shared| matches!(outcome, Outcome::Done { .. }) && is_too_large(shared.value.len()));
    let Some(shared) = shared else { return false };
    shared.deferred = Some((outcome, cluster.half_way_to(running.deadline).min(cluster.io.now().plus(WAIT_MAX))));
    true
}

/// Stores a large value in this core's own replica, when its turn has come.
fn store_in_turn(cluster: &Rc<Cluster>, (id, attempt): (RequestId, u32), road: Road, bytes: usize) {
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Read, async move {
        let requests = &ours.requests;
        let Some(turn) = large::Turn::take(&ours, bytes).await else {
            return requests.on_local(&ours, id, attempt, &Message::Refused { why: Refusal::Overloaded });
        };
        let Some(mut running) = requests.take(id) else { return };
        let mut out = requests.spare.take();
        if running.attempt() == attempt {
            requests.store_here(&ours, id, &mut running, road, &mut out);
        }
        requests.carry_out(&ours, id, running, out);
        turn.end(&ours);
    }));
}

/// The ceiling is to lie above what a put is stamped with.
fn raise_ceiling_for(cluster: &Rc<Cluster>, put: RequestId) {
    let ours = cluster.clone();
    drop(cluster.io.spawn(Class::Foreground, async move {
        // If the disk fails, the put ends at its deadline.
        if ours.clock.raise_ceiling().await.is_ok() {
            ours.requests.with_put(&ours, put, |put, turn| put.on_ceiling(turn));
        }
    }));
}

/// Whether this core is itself the replica. Another core of this node is reached over a link, like any remote core.
fn is_here(cluster: &Cluster, running: &Running, to: u64) -> bool {
    to == cluster.me && cluster.owner(running.token) == cluster.core()
}

/// Whether a get may keep a value of this length. It reserves the memory.
#[inline]
fn has_room(cluster: &Cluster, (then, gathered): (&Then, &mut Option<Lease>), bytes: usize) -> bool {
    let is_covered = || matches!(then, Then::Reply { ticket, held, .. } if bytes <= held.covered(ticket));
    if bytes <= CONNECTION_OUT_BYTES_FREE || is_covered() || gathered.as_ref().is_some_and(|lease| bytes <= lease.bytes()) {
        return true;
    }
    *gathered = None;
    *gathered = cluster.admit.account.holder(Stage::Load).try_reserve(bytes);
    gathered.is_some()
}

/// Passes a replica's reply to its request. A value without room counts as a refusal, and the get begins again when it has room.
#[inline]
fn hear(cluster: &Rc<Cluster>, running: &mut Running, from: From, message: &Message<'_>, out: &mut Vec<Effect>) {
    let bytes = if let Message::ReadFull { cell: Ok(Record { body: Body::Bytes(value), .. }) } = message { value.len() } else { 0 };
    let refused = Message::Refused { why: Refusal::TooLarge { bytes: bytes as u64 } };
    let message = if has_room(cluster, (&running.then, &mut running.gathered), bytes) { message } else { &refused };
    cluster.turn(out, |turn| on_message(&mut running.machine, turn, from, message));
}

/// Ends a request that has not begun.
fn refuse(cluster: &Cluster, then: Then, outcome: Outcome) {
    match then {
        Then::Nothing => {}
        Then::Wake(waiting) => waiting.end(outcome),
        Then::Reply { ticket, .. } => {
            cluster.admit.end();
            cluster.answer_outcome(&ticket, outcome);
        }
    }
}

/// Passes a replica's answer, local or remote, to the state machine.
fn on_message(machine: &mut Machine, turn: &mut Turn<'_>, from: From, message: &Message<'_>) {
    // A frame's id has the low bits of the attempt.
    let attempt = match machine {
        Machine::Put(put) => put.attempt(),
        Machine::Get(get) => get.attempt(),
    };
    let from = if from.attempt == attempt & ATTEMPT_MASK { From { attempt, ..from } } else { from };
    match (machine, message) {
        (Machine::Put(put), Message::Clock { hlc }) => put.on_clock(turn, from, *hlc),
        (Machine::Put(put), Message::Stored { holds }) => put.on_stored(turn, from, *holds),
        (Machine::Put(put), Message::Refused { why }) => put.on_refused(turn, from, *why),
        (Machine::Get(get), Message::ReadFull { cell }) => get.on_full(turn, from, *cell),
        (Machine::Get(get), Message::ReadDigest { digest }) => get.on_digest(turn, from, *digest),
        (Machine::Get(get), Message::Stored { .. }) => get.on_stored(turn, from),
        (Machine::Get(get), Message::Refused { why }) => get.on_refused(turn, from, *why),
        // This kind of answer does not fit the request, so it is ignored.
        _ => {}
    }
}
