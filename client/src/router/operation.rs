//! One request of a program, from its start to its result.
//!
//! A request that certainly did nothing can always be sent again. A write that may have arrived is sent again only with a `Guard`, which
//! makes all its copies count as one.

use super::order::Company;
use super::topology::{Seat, Target, Topology, slot_of};
use super::{LinkId, NEVER, NameId, Options, Router, Ticket, after};
use crate::answer::ClientError;
use crate::core::{check_size, deadline_ms, version_of};
use crate::request::{Outcome, gone, ms};
use arrayvec::ArrayVec;
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::Mono;
use ringkv_wire::call_id::CallId;
use ringkv_wire::command::{Command, Condition, Level, LevelsAsked, Request};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::{Form, body, decode_request, encode_request};
use ringkv_wire::routes::NamespaceKind;
use ringkv_wire::transaction::{is_transaction, split};
use std::mem::offset_of;
use std::time::Duration;

/// Open tries of one operation.
const FLIGHTS_MAX: usize = 4;
/// Bounds of the buffers that are kept for later use.
const SPARE_FRAMES_MAX: usize = 1024;
const SPARE_BYTES_MAX: usize = 4096;

/// Empty buffers.
#[derive(Default)]
pub(super) struct Spares(Vec<Vec<u8>>);

impl Spares {
    #[inline]
    pub(super) fn take(&mut self) -> Vec<u8> {
        self.0.pop().unwrap_or_default()
    }

    #[inline]
    pub(super) fn put(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() <= SPARE_BYTES_MAX && self.0.len() < SPARE_FRAMES_MAX {
            buffer.clear();
            self.0.push(buffer);
        }
    }
}

/// Who gets the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    Program(u64),
    Routes,
    Commands,
    /// A waiting call that its node has yet to end.
    Cancelled,
    /// A write of the router's own.
    Nobody,
}

/// What keeps a request from counting twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Guard {
    /// It changes nothing.
    Read,
    /// All tries carry one version, once it is known.
    Version(Option<Version>),
    /// All tries carry one id, and the leader keeps the reply. The first try draws the id.
    CallId(Option<CallId>),
    None,
}

/// What the next try waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// No further try is planned.
    Answer,
    /// Its turn, in `Router::runnable` or in its lane.
    Turn,
    Connection,
    Room(LinkId),
    Backoff(Mono),
}

pub(super) struct Operation {
    pub owner: Owner,
    pub target: Target,
    /// The seat of the target to which its first try went.
    pub direct: Option<Seat>,
    pub guard: Guard,
    pub frame: Vec<u8>,
    /// The name of its namespace, and the number that `frame` has.
    pub namespace: Option<(NameId, NamespaceId)>,
    /// The request for the write's version, until it is answered. If the program has given a version, it is a get that checks it.
    pub stamp: Option<Vec<u8>>,
    layout: Layout,
    pub cost: Cost,
    pub wait: Wait,
    /// The link and the request id of each open try.
    pub flights: ArrayVec<(LinkId, u64), FLIGHTS_MAX>,
    pub failed_nodes: Vec<u64>,
    pub retries: u32,
    /// It gets no further try, and only waits for the open ones.
    pub is_spent: bool,
    pub error: Option<Box<ClientError>>,
    /// A try that has ended may have written.
    pub is_in_doubt: bool,
    /// The node that got the first try. `None`: none was sent.
    pub first_node: Option<u64>,
    pub started_at: Mono,
    /// The limit of one try, and the end of all.
    pub timeout: Duration,
    pub give_up_at: Mono,
    /// The program has set `give_up_at`, so waiting in a queue does not move it.
    pub has_deadline: bool,
    pub lane: Option<u64>,
    pub company: Company,
    #[cfg(feature = "tracing")]
    pub span: tracing::Span,
}

/// How long a healthy node takes to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cost {
    /// A small read.
    Quick,
    Slow,
    /// It waits for data, as BLPOP does.
    Blocking,
}

/// Where the fields lie that differ between tries, in bytes before the end of the frame. Zero: the field stays as it is.
#[derive(Clone, Copy, Default)]
struct Layout {
    deadline: u8,
    version: u8,
}

impl Layout {
    const CALL: Layout = Layout::of_root::<ringkv_wire::call::body::ArchivedCall>(None);

    const fn of_root<Root>(version_at: Option<usize>) -> Layout {
        let version = if let Some(at) = version_at { size_of::<Root>() - at } else { 0 };
        Layout { deadline: size_of::<Root>() as u8, version: version as u8 }
    }

    fn of(command: &Command<'_>) -> Layout {
        use body::{ArchivedDelete, ArchivedExpire, ArchivedKey, ArchivedMultiGet, ArchivedMultiPut, ArchivedPut, ArchivedScan};
        match command {
            Command::Get { .. } | Command::Ttl { .. } => Layout::of_root::<ArchivedKey>(None),
            Command::MultiGet { .. } => Layout::of_root::<ArchivedMultiGet>(None),
            Command::Scan(_) => Layout::of_root::<ArchivedScan>(None),
            Command::Put(_) => Layout::of_root::<ArchivedPut>(Some(offset_of!(ArchivedPut, version))),
            Command::Delete(_) => Layout::of_root::<ArchivedDelete>(Some(offset_of!(ArchivedDelete, version))),
            Command::MultiPut(_) => Layout::of_root::<ArchivedMultiPut>(Some(offset_of!(ArchivedMultiPut, version))),
            Command::Expire { .. } | Command::Persist { .. } => {
                Layout::of_root::<ArchivedExpire>(Some(offset_of!(ArchivedExpire, version)))
            }
            Command::Call(_) | Command::NamespaceCall { .. } | Command::Stamp { .. } | Command::Catalog { .. } => Layout::CALL,
            _ => Layout::default(),
        }
    }
}

impl Operation {
    /// Whether the current try may change data.
    pub(super) fn writes(&self) -> bool {
        self.guard != Guard::Read && self.stamp.is_none()
    }

    /// Whether it may be sent although another try may have arrived.
    pub(super) fn is_repeatable(&self) -> bool {
        !self.writes() || matches!(self.guard, Guard::Version(Some(_)) | Guard::CallId(Some(_)))
    }

    /// Whether it takes any open connection of a lone node. The router's own requests and repeated calls do.
    pub(super) fn suits_any_core(&self) -> bool {
        matches!(self.owner, Owner::Routes | Owner::Commands) || matches!(self.guard, Guard::CallId(Some(_)))
    }

    /// Whether later writes of its lane wait for it.
    pub(super) fn is_short_read(&self) -> bool {
        self.guard == Guard::Read && self.cost != Cost::Blocking
    }

    pub(super) fn learn_version(&mut self, version: Version) {
        if let Guard::Version(known) = &mut self.guard {
            *known = Some(version);
        }
    }

    /// When its wait ends at the latest. Open tries have their own timers.
    pub(super) fn due(&self) -> Mono {
        match self.wait {
            Wait::Answer => NEVER,
            Wait::Backoff(until) => until.min(self.give_up_at),
            _ => self.give_up_at,
        }
    }

    /// The error for the program. A refusal of one try says nothing about the others.
    pub(super) fn final_error(&self, last: ClientError) -> ClientError {
        match self.guard {
            _ if !self.writes() || !self.is_in_doubt && self.flights.is_empty() => last,
            Guard::Version(version) => ClientError::Unknown { version },
            _ if matches!(last, ClientError::Unknown { .. }) => last,
            _ => ClientError::Unknown { version: None },
        }
    }

    pub(super) fn request(&self) -> Option<Request<'_>> {
        let field = |at: usize| u16::from_le_bytes([self.frame[at], self.frame[at + 1]]);
        decode_request(Form { kind: field(4), flags: field(6) }, &self.frame[HEADER_BYTES..]).ok()
    }

    /// A frame that cannot be decoded stays as it is. The node refuses it.
    pub(super) fn set_namespace(&mut self, namespace: NamespaceId) {
        if let Some(request) = self.request() {
            let mut frame = Vec::new();
            encode_request(&mut frame, 0, &Request { namespace, ..request });
            self.frame.copy_from_slice(&frame);
        }
    }

    /// Whether the program has given it the version of another write, which has stored this value. Nodes would drop it as a repetition.
    pub(super) fn has_version_of(&self, stored: &crate::OwnedValue) -> bool {
        self.guard == Guard::Version(Some(stored.version))
            && !self.request().is_some_and(|request| matches!(request.command, Command::Put(put) if put.value == stored.value))
    }

    /// Appends the frame of a try.
    pub(super) fn encode(&self, out: &mut Vec<u8>, id: u64, left: Duration) {
        let (frame, layout) = match (&self.stamp, self.guard) {
            (None, _) => (&self.frame, self.layout),
            (Some(get), Guard::Version(Some(_))) => (get, Layout::of(&Command::Get { key: b"" })),
            (Some(stamp), _) => (stamp, Layout::CALL),
        };
        let start = out.len();
        out.extend_from_slice(frame);
        let end = out.len();
        out[start + 8..start + 16].copy_from_slice(&id.to_le_bytes());
        if layout.deadline > 0 {
            out[end - usize::from(layout.deadline)..][..4].copy_from_slice(&deadline_ms(left).to_le_bytes());
        }
        match self.guard {
            Guard::Version(Some(version)) if layout.version > 0 => {
                out[end - usize::from(layout.version)..][..16].copy_from_slice(&version.to_bytes())
            }
            Guard::CallId(Some(id)) => id.attach(out, start),
            _ => {}
        }
    }
}

/// The ids of writes to partitions. A leader keeps one reply for each slot, so slots are reused.
pub(super) struct CallIds {
    next_slot: u128,
    free_slots: Vec<u128>,
    sequence: u64,
    /// The cluster's wall clock in milliseconds, at a time of the driver.
    clock: Option<(u64, Mono)>,
}

impl CallIds {
    pub(super) fn new(seed: u128) -> CallIds {
        // The odd factor keeps the slots of neighbouring seeds apart.
        CallIds {
            next_slot: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835),
            free_slots: Vec::new(),
            sequence: 0,
            clock: None,
        }
    }

    fn wall_ms(&self, now: Mono) -> Option<u64> {
        self.clock.map(|(wall_ms, at)| wall_ms.saturating_add(ms(now.since(at))))
    }

    /// A node has read its clock between `asked_at` and `now`. That can be long, so the estimate moves only as far as it must.
    pub(super) fn note_clock(&mut self, wall_ms: u64, asked_at: Mono, now: Mono) {
        self.clock = Some((self.wall_ms(now).unwrap_or(0).clamp(wall_ms, wall_ms.saturating_add(ms(now.since(asked_at)))), now));
    }

    pub(super) fn draw(&mut self, partition: u16, now: Mono) -> Option<CallId> {
        let issued_ms = self.wall_ms(now)?;
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.next_slot = self.next_slot.wrapping_add(1);
            self.next_slot
        });
        self.sequence += 1;
        Some(CallId { slot, sequence: self.sequence, partition, issued_ms })
    }

    pub(super) fn release(&mut self, guard: &mut Guard) {
        if let Guard::CallId(id) = guard {
            self.free_slots.extend(id.take().map(|id| id.slot));
        }
    }
}

/// What routing needs to know of a command.
pub(super) struct Facts<'a> {
    key: Option<&'a [u8]>,
    pub only_reads: bool,
    suits_replica: bool,
    takes_call_id: bool,
    cost: Cost,
}

/// The commands of a transaction. `None` for any other call.
pub(super) fn transaction<'a, 'w>(words: &'a [&'w [u8]]) -> Option<Vec<&'a [&'w [u8]]>> {
    if is_transaction(words) { split(words).ok() } else { None }
}

pub(super) fn words_of<'a>(command: &'a Command<'_>) -> Option<&'a [&'a [u8]]> {
    match command {
        Command::Call(call) => Some(&call.words),
        Command::NamespaceCall { words } => Some(words),
        _ => None,
    }
}

impl<'a> Facts<'a> {
    pub(super) fn of(command: &'a Command<'_>, topology: &Topology) -> Facts<'a> {
        if let (Some(words), Some(table)) = (words_of(command), &topology.commands) {
            if let Some(commands) = transaction(words) {
                let key = commands.iter().find_map(|words| table.find(words)?.first_key(words));
                let only_reads = commands.iter().all(|words| table.find(words).is_some_and(|info| info.only_reads));
                return Facts { key, only_reads, suits_replica: false, takes_call_id: true, cost: Cost::Slow };
            }
            if let Some(info) = table.find(words) {
                let (key, only_reads) = (info.first_key(words), info.only_reads);
                let cost = if only_reads && key.is_some() { Cost::Quick } else { Cost::Slow };
                let cost = if info.may_block { Cost::Blocking } else { cost };
                return Facts { key, only_reads, suits_replica: info.reads_replica, takes_call_id: info.takes_call_id, cost };
            }
        }
        let (key, cost, takes_call_id) = match command {
            Command::Get { key } | Command::Ttl { key } => (Some(*key), Cost::Quick, false),
            Command::MultiGet { keys } => (keys.first().copied(), Cost::Slow, false),
            Command::MultiPut(multi) => {
                let is_one_slot = multi.items.windows(2).all(|pair| slot_of(pair[0].key) == slot_of(pair[1].key));
                (multi.items.first().map(|item| item.key), Cost::Slow, is_one_slot)
            }
            Command::Scan(_) => (None, Cost::Slow, false),
            other => (other.key(), Cost::Slow, words_of(other).is_none()),
        };
        let only_reads = !command.may_write();
        Facts { key, only_reads, suits_replica: only_reads, takes_call_id, cost }
    }

    fn target(&self, request: &Request<'_>, topology: &Topology) -> Target {
        let read = request.levels.read;
        match &request.command {
            Command::Call(call) => topology.in_database(call.database, self.key, read, self.suits_replica),
            Command::Scan(scan) => topology.vnode_target(request.namespace, scan.vnode, read),
            Command::Info | Command::Snapshot { .. } | Command::Cluster { .. } => Target::Only(topology.home),
            Command::Catalog { words } if matches!(words.first().copied(), Some(b"snapshots" | b"cut" | b"heal")) => {
                Target::Only(topology.home)
            }
            other if other.row().has_keys => topology.in_namespace(request.namespace, self.key, read, self.suits_replica),
            _ => Target::Any(topology.home),
        }
    }
}

impl Router {
    /// Opens an operation, and makes it runnable.
    pub(super) fn start(&mut self, owner: Owner, options: &Options, command: Command<'_>, lane: Option<u64>) -> Ticket {
        let has_room = self.has_room();
        let ticket = self.prepare(owner, options, command, lane);
        if let Owner::Program(_) = owner {
            self.counters.requests += 1;
            if let Err(error) = self.admit(&self.operations[&ticket], has_room) {
                self.operation(ticket).lane = None;
                self.fail(ticket, error);
                return ticket;
            }
            self.pace.note_request();
            self.refresh_if_due();
        }
        if let Some(lane) = lane {
            self.lanes.entry(lane).or_default().join(ticket);
            self.wake(self.operations[&ticket].give_up_at);
        }
        self.runnable.push_back(ticket);
        ticket
    }

    fn admit(&self, operation: &Operation, has_room: bool) -> Result<(), ClientError> {
        if self.topology.server.is_none() {
            return Err(gone("no node has answered yet"));
        }
        let id_bytes = if matches!(operation.guard, Guard::CallId(_)) { ringkv_wire::call_id::BYTES } else { 0 };
        if has_room { check_size(operation.frame.len() + id_bytes) } else { Err(ClientError::Full) }
    }

    fn prepare(&mut self, owner: Owner, options: &Options, command: Command<'_>, lane: Option<u64>) -> Ticket {
        let timeout = options.deadline.or(options.timeout).unwrap_or(self.config.request_timeout);
        let (namespace, levels) = match &command {
            Command::Call(_) => (0, options.levels),
            keyed if keyed.row().has_keys => (self.namespace_of(options), options.levels.or(self.config.levels)),
            _ => (0, LevelsAsked::default()),
        };
        let mut request = Request { deadline_ms: deadline_ms(timeout), namespace, levels, command: self.config.prepared(command) };
        let (facts, layout) = (Facts::of(&request.command, &self.topology), Layout::of(&request.command));
        let mut target = facts.target(&request, &self.topology);
        if let (Some(_), Target::Replica { partition, .. }) = (lane, target) {
            // The pipeline also writes the key, and only the leader has that write for sure.
            (target, request.levels.read) = (Target::Leader(partition), Some(Level::Quorum));
        }
        let kind = self.topology.kind(namespace);
        if kind.is_none() && namespace != 0 {
            self.topology.refresh.wanted_from.get_or_insert(self.topology.home);
        }
        let takes_ids = self.config.retries > 0 && self.topology.routes.as_ref().is_some_and(|routes| routes.takes_call_ids);
        let guard = match target {
            _ if facts.only_reads || matches!(owner, Owner::Routes | Owner::Commands) => Guard::Read,
            Target::Leader(_) if takes_ids && facts.takes_call_id => Guard::CallId(None),
            _ if layout.version > 0 && kind.is_none_or(|kind| kind == NamespaceKind::Plain) => Guard::Version(version_of(&request.command)),
            _ => Guard::None,
        };
        let (serial, frame) = (self.next_serial(), self.frame_of(&request));
        let stamp =
            if matches!(guard, Guard::Version(given) if given.is_some() || kind.is_some()) { self.stamp_for(&request) } else { None };
        let company = if lane.is_some() { Company::of(&request, target, &self.topology) } else { Company::None };
        self.bytes += frame.len();
        self.operations.insert(serial, || Operation {
            owner,
            target,
            direct: None,
            guard,
            frame,
            namespace: options.name.filter(|_| namespace != 0).map(|name| (name, namespace)),
            stamp,
            layout,
            cost: facts.cost,
            wait: Wait::Turn,
            flights: ArrayVec::new(),
            failed_nodes: Vec::new(),
            retries: 0,
            is_spent: false,
            error: None,
            is_in_doubt: false,
            first_node: None,
            started_at: self.now,
            timeout,
            give_up_at: after(self.now, options.deadline.unwrap_or_else(|| self.config.time_of_all_tries(timeout))),
            has_deadline: options.deadline.is_some(),
            lane,
            company,
            #[cfg(feature = "tracing")]
            span: tracing::debug_span!(target: "ringkv_client", "request", command = request.command.row().name, namespace),
        })
    }

    fn frame_of(&mut self, request: &Request<'_>) -> Vec<u8> {
        let mut frame = self.spare_frames.take();
        encode_request(&mut frame, 0, request);
        frame
    }

    /// The request for a write's version. A frozen node would choose the version when it wakes, above those of later writes.
    fn stamp_for(&mut self, write: &Request<'_>) -> Option<Vec<u8>> {
        if version_of(&write.command).is_some() {
            let key = write.command.key().filter(|_| matches!(write.command, Command::Put(_) | Command::Delete(_)))?;
            return Some(self.frame_of(&Request { command: Command::Get { key }, ..*write }));
        }
        if !self.routing.stamps || !self.topology.is_cluster || self.config.retries == 0 {
            return None;
        }
        let keys = match &write.command {
            Command::Put(put) if put.condition == Condition::Always => std::slice::from_ref(&put.key).into(),
            Command::Delete(delete) if delete.condition == Condition::Always => std::slice::from_ref(&delete.key).into(),
            Command::Expire { key, .. } | Command::Persist { key, .. } => std::slice::from_ref(key).into(),
            Command::MultiPut(multi) if !multi.items.is_empty() => Vec::from_iter(multi.items.iter().map(|item| item.key)).into(),
            _ => return None,
        };
        Some(self.frame_of(&Request { command: Command::Stamp { keys }, ..*write }))
    }

    /// Closes an operation. Answers to its open tries are ignored from now on.
    pub(super) fn remove(&mut self, ticket: Ticket, outcome: Option<&Outcome>) -> Option<Owner> {
        let operation = self.operations.get_mut(&ticket)?;
        self.bytes -= operation.frame.len();
        let is_unknown = matches!(outcome, None | Some(Err(ClientError::Unknown { .. })));
        // The write may still arrive, so its slot serves no other.
        if !is_unknown {
            self.call_ids.release(&mut operation.guard);
        }
        let (owner, lane, is_read) = (operation.owner, operation.lane, operation.company == Company::Reads);
        self.spare_frames.put(std::mem::take(&mut operation.frame));
        self.operations.remove(ticket);
        if let Some(lane) = lane {
            self.note_outcome(lane, outcome);
            self.leave_lane(lane, ticket, !is_read && (is_unknown || matches!(outcome, Some(Ok(_)))));
        }
        Some(owner)
    }
}
