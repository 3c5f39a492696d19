//! One leader of a partition: it drives both ends of its lines, and serves requests for locks.

use super::history::{Answer, keys_in};
use super::log::{Change, Log, Row, State};
use super::world::{Context, Wire};
use super::{Bug, Key, PARTITIONS, Value, Violation};
use crate::PartitionId;
use crate::line::{Due, Fence, Guests, LineId, LockEpochs, Progress};
use crate::locks::{Claim, Locks, Mode, Owner, Verdict};
use crate::map::KeyMap;
use crate::outbox::Outbox;

pub(super) struct Request {
    pub(super) owner: Owner,
    pub(super) keys: Vec<Key>,
    pub(super) claim: Claim,
    pub(super) is_patient: bool,
    /// X8: the host frees the locks as soon as it has read.
    pub(super) is_last: bool,
}

pub(super) enum Reply {
    /// `shown` is the position of the last change of these keys.
    Granted {
        values: Answer,
        shown: u64,
        /// Set for an exclusive range.
        map: Option<KeyMap>,
    },
    Die,
    NotOwner(KeyMap),
}

pub(super) enum ToHost {
    Open(Fence),
    Row(u64, Row),
    Settle,
    Ask(Request),
    Release(Owner),
    Close,
}

pub(super) enum ToCoordinator {
    Reply(Owner, Reply),
    Acknowledged(u64),
}

struct Pending {
    request: Request,
    /// `Locks::changes` when the request was last told to wait.
    waits_since: Option<u64>,
    reply: Option<Reply>,
}

pub(super) struct Leader {
    pub(super) partition: usize,
    pub(super) term: u64,
    pub(super) is_deposed: bool,
    pub(super) log: Log,
    pub(super) locks: Locks,
    pub(super) guests: Guests,
    pub(super) lines: [LockEpochs<Row>; PARTITIONS],
    /// Replies that its own commands have not taken yet, each with its host.
    pub(super) replies: Vec<(usize, Owner, Reply)>,
    pending: Vec<Pending>,
    /// The maps in those replies, merged.
    pub(super) heard: KeyMap,
}

impl Leader {
    pub(super) fn new(partition: usize, term: u64, mut state: State, context: &Context) -> Leader {
        let planted = if let Some(Bug::LockEpochs(planted)) = context.bug { Some(planted) } else { None };
        if context.has(Bug::ForgetsRowNumber) {
            state.last_row_number = state.rows.iter().flat_map(|rows| rows.keys().copied()).max().unwrap_or(0);
        }
        let mut guests = Guests::new(term, (0..).zip(state.guests));
        guests.planted.bug = planted;
        let lines = std::array::from_fn(|host| {
            let mut outbox = Outbox::default();
            for (number, row) in &state.rows[host] {
                outbox.push(*number, 0, row.writes.len(), row.clone());
            }
            let mut line = LockEpochs::new(term, state.fences[host], outbox);
            line.planted.bug = planted;
            line
        });
        let locks = Locks::new(context.now, 100);
        Leader {
            partition,
            term,
            is_deposed: false,
            log: Log::new(state),
            locks,
            guests,
            lines,
            replies: Vec::new(),
            pending: Vec::new(),
            heard: KeyMap::plain(0),
        }
    }

    /// The map that it routes by.
    pub(super) fn map(&self) -> KeyMap {
        self.heard.merged(&self.log.state.map)
    }

    pub(super) fn progress(&self, context: &Context) -> Progress {
        Progress { decided: self.log.decided, has_lease: !self.is_deposed || !context.leases_end }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.guests.is_serving()
            && self.locks.is_empty()
            && self.pending.is_empty()
            && self.log.decided == self.log.last()
            && self.log.state.rows.iter().all(|rows| rows.is_empty())
            && self.lines.iter().all(|line| line.outbox.is_empty() && line.outbox.bytes() == 0)
    }

    /// Opens a line to this leader of the host if one is wanted, and sends what is due in both roles.
    pub(super) fn tend(&mut self, host: usize, host_term: u64, context: &mut Context) {
        if self.lines[host].wants(host_term) {
            let fence = self.lines[host].open(host_term, self.log.last() + 1);
            self.log.append(vec![Change::Fence { host, fence }]);
            context.connect(Wire::new(self.partition, host, fence));
        }
        while let Some(due) = self.lines[host].next_due(self.log.decided) {
            let message = match due {
                Due::Open(fence) => ToHost::Open(fence),
                Due::Row(number, row) => ToHost::Row(number, row.clone()),
                Due::Settle => ToHost::Settle,
            };
            self.send(host, message, context);
        }
        if let Some(number) = self.guests.acknowledgement(host as PartitionId, self.log.decided) {
            self.send_back(host, ToCoordinator::Acknowledged(number), context);
        }
    }

    pub(super) fn send(&mut self, host: usize, message: ToHost, context: &mut Context) {
        if host == self.partition {
            self.handle(host, message, context);
        } else if let Some(wire) = context.wire(self.partition, host, self.log.state.fences[host].map(|fence| fence.line)) {
            wire.to_host.push_back(message);
        }
    }

    fn send_back(&mut self, coordinator: usize, message: ToCoordinator, context: &mut Context) {
        if coordinator == self.partition {
            self.hear_host(coordinator, message);
        } else if let Some(wire) = context.wire(coordinator, self.partition, self.guests.current(coordinator as PartitionId)) {
            wire.to_coordinator.push_back(message);
        }
    }

    pub(super) fn hear_host(&mut self, host: usize, message: ToCoordinator) {
        match message {
            ToCoordinator::Reply(owner, reply) => self.replies.push((host, owner, reply)),
            ToCoordinator::Acknowledged(number) => {
                self.lines[host].outbox.acknowledge(number);
                while let Some((number, _)) = self.lines[host].outbox.pop_acknowledged() {
                    self.log.append(vec![Change::Delivered { host, number }]);
                }
            }
        }
    }

    pub(super) fn hear_coordinator(&mut self, coordinator: usize, line: LineId, message: ToHost, context: &mut Context) {
        let is_accepted = match message {
            ToHost::Open(fence) => self.guests.open(coordinator as PartitionId, fence),
            _ => self.guests.accepts(coordinator as PartitionId, line),
        };
        if is_accepted { self.handle(coordinator, message, context) } else { context.count("late message") }
    }

    fn handle(&mut self, coordinator: usize, message: ToHost, context: &mut Context) {
        let id = coordinator as PartitionId;
        match message {
            ToHost::Open(_) => self.pending.retain(|pending| pending.request.owner.coordinator != id),
            ToHost::Row(number, Row { owner, mut writes }) => {
                if self.guests.is_new(id, number) {
                    writes.push(Change::Mark { coordinator, number });
                    self.log.append(writes);
                } else {
                    context.count("repeated row");
                }
                self.guests.stored(id, number, self.log.last());
                self.locks.release(owner);
            }
            ToHost::Settle => {
                if self.guests.settle(id, self.log.last() + 1, [&mut self.locks]) {
                    self.log.append(vec![Change::Guest { coordinator, is_guest: true }]);
                }
            }
            ToHost::Ask(request) => self.pending.push(Pending { request, waits_since: None, reply: None }),
            ToHost::Release(owner) => {
                self.pending.retain(|pending| pending.request.owner != owner);
                self.locks.release(owner);
            }
            ToHost::Close => {
                self.guests.close(id);
                self.log.append(vec![Change::Guest { coordinator, is_guest: false }]);
            }
        }
    }

    pub(super) fn lose_coordinator(&mut self, coordinator: PartitionId, line: LineId, context: &Context) {
        if context.has(Bug::UnlocksAtBreak) && self.guests.accepts(coordinator, line) {
            self.locks.release_coordinator(coordinator);
        }
        self.guests.broke(coordinator, line);
    }

    /// Works on one request.
    pub(super) fn serve(&mut self, context: &mut Context) {
        if self.pending.is_empty() || !self.guests.is_serving() {
            return;
        }
        let mut pending = self.pending.swap_remove(context.index(self.pending.len()));
        if pending.reply.is_none() && pending.waits_since != Some(self.locks.changes()) {
            pending.reply = self.lock(&pending, context);
            pending.waits_since = Some(self.locks.changes());
        }
        let owner = pending.request.owner;
        let coordinator = usize::from(owner.coordinator);
        let reply = pending.reply.take_if(|reply| match reply {
            Reply::Granted { shown, .. } if coordinator != self.partition => {
                self.guests.may_answer(owner.coordinator, *shown, self.progress(context))
            }
            _ => true,
        });
        match reply {
            Some(reply) => self.send_back(coordinator, ToCoordinator::Reply(owner, reply), context),
            None => self.pending.push(pending),
        }
    }

    fn lock(&mut self, Pending { request, waits_since, .. }: &Pending, context: &mut Context) -> Option<Reply> {
        let owns_all = request.keys.iter().all(|key| self.log.state.owner(*key) == self.partition);
        if context.has(Bug::ChecksOwnerEarly) && waits_since.is_none() && !owns_all {
            return Some(Reply::NotOwner(self.log.decided_state.map.clone()));
        }
        let (event, reply) = match self.locks.acquire(request.owner, &request.claim, request.is_patient || context.has(Bug::AlwaysWaits)) {
            Verdict::Granted if owns_all || context.has(Bug::ChecksOwnerEarly) => ("grant", Some(self.read_all(request, context))),
            Verdict::Granted => ("not owner", Some(Reply::NotOwner(self.log.decided_state.map.clone()))),
            Verdict::Wait => ("wait", None),
            Verdict::Die => ("die", Some(Reply::Die)),
            Verdict::Full => unreachable!("the table has room for all keys"),
        };
        context.count(event);
        if request.is_last && matches!(reply, Some(Reply::Granted { .. })) {
            context.count("early unlock");
            self.locks.release(request.owner);
        }
        reply
    }

    fn read_all(&self, request: &Request, context: &mut Context) -> Reply {
        let in_range: Vec<Key> = request.claim.range.iter().flat_map(keys_in).collect();
        let stored = in_range.iter().filter(|key| self.log.state.values[**key].is_some());
        let map = (request.claim.range.is_some() && request.claim.mode == Mode::Exclusive).then(|| self.log.state.map.clone());
        Reply::Granted {
            values: request.keys.iter().chain(stored).map(|key| (*key, self.read(*key, context))).collect(),
            shown: request
                .keys
                .iter()
                .chain(&in_range)
                .map(|key| self.log.changed_at[*key])
                .chain(map.as_ref().map(|_| self.log.last()))
                .max()
                .unwrap_or(0),
            map,
        }
    }

    pub(super) fn read(&self, key: Key, context: &mut Context) -> Value {
        // A deposed leader may compute from stale replies. Nothing that it logs is ever decided.
        if self.log.state.values[key].is_none() && !self.is_deposed {
            context.violation = Some(Violation::MisplacedKey);
        }
        self.log.state.values[key].clone().unwrap_or_default()
    }
}
