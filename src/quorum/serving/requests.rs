//! The requests that a core coordinates, as it keeps them. `coordinate` drives them.

use super::wakes::Wakes;
use ringkv_base::limits::{CHUNK_BYTES, CORE_REQUESTS_MAX, LARGE_VALUE_BYTES};
use ringkv_base::record::{Expiry, Kind, NamespaceId, Record, Token, Version};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::admission::Admission;
use ringkv_cluster::coordinator::clocks::Clocks;
use ringkv_cluster::coordinator::get::Get;
use ringkv_cluster::coordinator::put::Put;
use ringkv_cluster::coordinator::{Effect, Levels, Outcome};
use ringkv_io::executor::signal::Signal;
use ringkv_io::{Alarm, Io};
use ringkv_peers::links::SharedValue;
use ringkv_runtime::conn::{Kept, Promise};
use ringkv_runtime::flow::account::Lease;
use ringkv_runtime::ticket::{Origin, RequestId, Ticket};
use ringkv_wire::peer::{Head, OwnedCell, Place};
use ringkv_wire::peer_moves::MoveMessage;
use ringkv_wire::peer_repair::RepairMessage;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

/// The frame asks for a clock; below, the question's number.
pub(crate) const CLOCK_BIT: u64 = 1 << 63;
const SLOT_BITS: u32 = 24;
const GENERATION_BITS: u32 = 32;
pub(crate) const ATTEMPT_MASK: u32 = 0x1F;
/// A hint; below, its number.
pub(crate) const HINT_BIT: u64 = 1 << 61;
/// A task asked; below, its number.
pub(crate) const ASK_BIT: u64 = 1 << 62;
/// Nobody waits for the answer.
pub(crate) const NOBODY: u64 = HINT_BIT - 1;
/// Requests in flight, answered puts that linger among them: what clients may have waiting, and as many that a request of many keys is
/// taken apart into.
pub(crate) const RUNNING_MAX: usize = 4 * CORE_REQUESTS_MAX;
const _: () = assert!(RUNNING_MAX < 1 << SLOT_BITS);

/// The id of a frame with a hint.
pub(crate) fn hint_frame(number: u64) -> u64 {
    HINT_BIT | number & (HINT_BIT - 1)
}

/// The frame id of a question that one attempt of a request asks.
pub(crate) fn frame_id(request: RequestId, attempt: u32) -> u64 {
    let attempt = u64::from(attempt & ATTEMPT_MASK) << (SLOT_BITS + GENERATION_BITS);
    u64::from(request.slot) | u64::from(request.generation) << SLOT_BITS | attempt
}

pub(crate) fn request_of_frame(id: u64) -> (RequestId, u32) {
    let slot = id as u32 & ((1 << SLOT_BITS) - 1);
    (RequestId { slot, generation: (id >> SLOT_BITS) as u32 }, (id >> (SLOT_BITS + GENERATION_BITS)) as u32 & ATTEMPT_MASK)
}

/// What a write stores.
pub(crate) enum Stored<'a> {
    Value {
        bytes: &'a [u8],
        ttl_ms: u64,
    },
    Tombstone,
    /// A replica's share of an item; without bytes a tombstone.
    Share {
        element: &'a [u8],
        bytes: &'a [u8],
    },
    /// Another deadline for the value of this version, so long from when the new version was given; 0 takes it away. The value goes along:
    /// a replica that missed it, or has reclaimed it since, would else have a deadline and no value.
    Deadline {
        ttl_ms: u64,
        of: Version,
        bytes: &'a [u8],
    },
}

/// The same without the bytes, which lie behind the key.
#[derive(Clone, Copy)]
pub(crate) enum What {
    Value {
        ttl_ms: u64,
    },
    Tombstone,
    Deadline {
        ttl_ms: u64,
        of: Version,
    },
    /// Its element lies between the key and its bytes.
    Share {
        element_len: usize,
    },
}

/// What the client asked to be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    Value,
    Ttl,
    Written { announce: bool },
}

/// Who hears of a request's end.
pub(crate) enum Then {
    Reply {
        ticket: Ticket,
        told: Detail,
        held: OnBehalf,
    },
    /// A task of this core.
    Wake(Rc<Waiting>),
    /// It was told.
    Nothing,
}

/// What a get was asked for, for who answers it.
#[derive(Clone, Copy)]
pub(crate) struct AsRead {
    pub told: Detail,
    pub levels: Levels,
    pub namespace: NamespaceId,
    pub deadline: Mono,
}

/// What is held on behalf of a client until its answer is made; given back when dropped.
#[derive(Default)]
pub(crate) struct OnBehalf {
    pub _request: Option<Kept>,
    pub room: Option<Promise>,
}

impl OnBehalf {
    /// The bytes of a reply for which the client's connection has room.
    pub(crate) fn covered(&self, ticket: &Ticket) -> usize {
        match ticket.origin {
            Origin::Core { room, .. } => room,
            _ => self.room.as_ref().map_or(0, Promise::bytes),
        }
    }
}

/// A task that waits for a request.
#[derive(Default)]
pub struct Waiting {
    outcome: Cell<Option<Outcome>>,
    pub(crate) cell: RefCell<Option<OwnedCell>>,
    /// Of a large one, for as long as this lives.
    pub(crate) gathered: Cell<Option<Lease>>,
    done: Signal,
}

impl Waiting {
    pub async fn outcome(&self) -> Outcome {
        self.done.until(|| self.outcome.get().is_some()).await;
        self.outcome.get().expect("just seen")
    }

    /// After `Outcome::Read`; `None` is absent.
    pub(crate) fn take_cell(&self) -> Option<OwnedCell> {
        self.cell.take()
    }

    pub(crate) fn end(&self, outcome: Outcome) {
        let earlier = self.outcome.replace(Some(outcome));
        assert!(earlier.is_none(), "a request has one outcome");
        self.done.raise();
    }
}

pub(crate) enum Machine {
    Put(Put),
    Get(Get),
}

pub(crate) struct Running {
    pub(crate) machine: Machine,
    pub(crate) namespace: NamespaceId,
    pub(crate) token: Token,
    /// The key, and behind it a put's value, unless that is `shared`.
    pub(crate) bytes: Vec<u8>,
    pub(crate) shared: Option<Box<Shared>>,
    pub(crate) key_len: usize,
    pub(crate) stored: What,
    pub(crate) levels: Levels,
    pub(crate) deadline: Mono,
    pub(crate) then: Then,
    /// Pays for the value that a get gathers, or that a new deadline takes along.
    pub(crate) gathered: Option<Lease>,
    /// When it arrived, and how many requests were unanswered then. A write counts only writes.
    pub(crate) began: (Mono, usize),
    /// What it pays while it lingers.
    pub(crate) owed_bytes: usize,
}

/// A value of several chunks. The links send it from here.
pub(crate) struct Shared {
    pub value: SharedValue,
    /// The answer that waits for the last replicas, and until when.
    pub deferred: Option<(Outcome, Mono)>,
}

impl Running {
    /// The value that `cell` has, if that is of several chunks.
    #[inline]
    pub(crate) fn shared_value(&self) -> Option<SharedValue> {
        match &self.machine {
            Machine::Put(_) => self.shared.as_ref().map(|shared| shared.value.clone()),
            Machine::Get(get) => get.bytes_above(CHUNK_BYTES).map(|value| SharedValue::new(value, Some(value))),
        }
    }

    #[inline]
    pub(crate) fn shared_bytes(&self) -> usize {
        self.shared_value().map_or(0, |value| value.len())
    }

    /// Whether this get lacks room for a large value.
    #[inline]
    pub(crate) fn takes_small_only(&self) -> bool {
        self.gathered.as_ref().is_none_or(|room| room.bytes() <= LARGE_VALUE_BYTES)
    }

    fn value(&self) -> &[u8] {
        self.shared.as_ref().map_or(&self.bytes[self.key_len..], |shared| &shared.value)
    }

    pub(crate) fn attempt(&self) -> u32 {
        match &self.machine {
            Machine::Put(put) => put.attempt(),
            Machine::Get(get) => get.attempt(),
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        matches!(&self.machine, Machine::Put(put) if !put.is_stamp_only())
    }

    pub(crate) fn is_over(&self) -> bool {
        match &self.machine {
            Machine::Put(put) => put.is_over(),
            Machine::Get(get) => get.is_over(),
        }
    }

    pub(crate) fn next_wake(&self) -> Mono {
        let wake = match &self.machine {
            Machine::Put(put) => put.next_wake(),
            Machine::Get(get) => get.next_wake(),
        };
        let wake = wake.unwrap_or(Mono(u64::MAX));
        self.shared.as_ref().and_then(|shared| shared.deferred).map_or(wake, |(_, until)| wake.min(until))
    }

    pub(crate) fn epoch(&self) -> u64 {
        match &self.machine {
            Machine::Put(put) => put.roster().epoch(),
            Machine::Get(get) => get.roster().epoch(),
        }
    }

    pub(crate) fn nodes(&self) -> &[u64] {
        match &self.machine {
            Machine::Put(put) => put.roster().nodes(),
            Machine::Get(get) => get.roster().nodes(),
        }
    }

    pub(crate) fn place(&self) -> Place<'_> {
        let (key, rest) = self.bytes.split_at(self.key_len);
        match self.stored {
            What::Share { element_len } => Place { namespace: self.namespace, key, kind: Kind::Field, element: &rest[..element_len] },
            _ => Place { namespace: self.namespace, key, kind: Kind::Head, element: b"" },
        }
    }

    /// What `Store` and `Repair` send.
    pub(crate) fn cell(&self) -> Option<Record<'_>> {
        match &self.machine {
            Machine::Get(get) => get.cell(),
            Machine::Put(put) => {
                let version = put.version()?;
                let deadline = |ttl_ms: u64| if ttl_ms == 0 { 0 } else { version.begun_ms().saturating_add(ttl_ms) };
                Some(match self.stored {
                    What::Value { ttl_ms } => Record::value(version, self.value()).with_deadline(deadline(ttl_ms)),
                    What::Tombstone => Record::tombstone(version),
                    What::Share { element_len } => match &self.bytes[self.key_len + element_len..] {
                        [] => Record::tombstone(version),
                        bytes => Record::value(version, bytes),
                    },
                    What::Deadline { ttl_ms, of } => {
                        let expiry = Expiry { version, deadline_ms: deadline(ttl_ms) };
                        Record { expiry, ..Record::value(of, self.value()) }
                    }
                })
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct Slot {
    pub(crate) generation: u32,
    pub(crate) running: Option<Box<Running>>,
}

/// Who waits for a clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker {
    pub(crate) id: RequestId,
    pub(crate) attempt: u32,
    pub(crate) since: Mono,
}

/// Questions of tasks that wait for their answers.
#[derive(Default)]
pub(crate) struct Asks {
    pub(crate) next: u64,
    /// By the id of the frame, each with the index of its link.
    pub(crate) waiting: BTreeMap<u64, (u32, Rc<Asked>)>,
}

/// Takes a question off the list when its task waits no more.
pub(crate) struct Asking<'a>(pub &'a RefCell<Asks>, pub u64);

impl Drop for Asking<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().waiting.remove(&self.1);
    }
}

/// An answer to a task.
pub(crate) enum Answered {
    /// Its frame.
    Frame(Vec<u8>),
    Repair(Head, RepairMessage),
    Move(MoveMessage),
}

/// One of them.
#[derive(Default)]
pub(crate) struct Asked {
    /// `None` inside: there will be none.
    pub(crate) answer: Cell<Option<Option<Answered>>>,
    pub(crate) done: Signal,
}

/// All requests in flight of one core.
pub struct Requests {
    pub(crate) slots: RefCell<Vec<Slot>>,
    pub(crate) free: RefCell<Vec<u32>>,
    /// When each slot's machine wants to be woken.
    pub(crate) wakes: RefCell<Wakes>,
    /// How long gets and stamps take, and how long writes do. Those also wait for the log, and for merges.
    pub(crate) reading: RefCell<Admission>,
    pub(crate) writing: RefCell<Admission>,
    /// The writes without an answer.
    pub(crate) writes: Cell<usize>,
    pub(crate) running: Cell<usize>,
    /// What this core's replica was asked to store since its log fell behind.
    pub(crate) late_log_bytes: Cell<usize>,
    /// Puts that were answered and wait for the last replicas, the oldest first.
    pub(crate) lingering: RefCell<VecDeque<RequestId>>,
    pub(crate) clocks: RefCell<Clocks<Asker>>,
    pub(crate) asked: Cell<bool>,
    pub(crate) asks: RefCell<Asks>,
    /// Rings no later than the earliest of `wakes`.
    pub(crate) alarm: Alarm,
    pub(crate) spare: RefCell<Vec<Effect>>,
}

/// A request to begin.
pub struct Begin<'a> {
    pub namespace: NamespaceId,
    pub token: Token,
    pub key: &'a [u8],
    pub levels: Levels,
    pub deadline: Mono,
}

impl Begin<'_> {
    /// Inlined, so that the large state is not copied from call to call.
    #[inline(always)]
    pub(crate) fn running(&self, machine: Machine, stored: What, bytes: Vec<u8>, then: Then) -> Box<Running> {
        let &Begin { namespace, token, key, deadline, levels } = self;
        let (key_len, (shared, gathered, began, owed_bytes)) = (key.len(), Default::default());
        Box::new(Running { machine, namespace, token, bytes, shared, key_len, stored, levels, deadline, then, gathered, began, owed_bytes })
    }
}

/// What a put has beside.
pub(crate) struct BeginPut<'a> {
    pub stored: Stored<'a>,
    /// A retry's.
    pub version: Option<Version>,
    pub stamp_only: bool,
    /// `Running::began` of a write that has waited for its turn.
    pub arrived: Option<(Mono, usize)>,
    /// A buffer in which the value lies, and which the put may keep.
    pub buffer: Option<&'a Rc<[u8]>>,
    /// It pays for the value until the answer.
    pub room: Option<Lease>,
}

impl<'a> BeginPut<'a> {
    #[inline]
    pub(crate) fn new(stored: Stored<'a>, version: Option<Version>) -> BeginPut<'a> {
        BeginPut { stored, version, stamp_only: false, arrived: None, buffer: None, room: None }
    }

    #[inline]
    pub(crate) fn stamp() -> BeginPut<'a> {
        BeginPut { stamp_only: true, ..BeginPut::new(Stored::Tombstone, None) }
    }
}

impl Requests {
    /// `seed` of the tables, see `base::map`.
    pub fn new(io: &Io, seed: u64) -> Requests {
        Requests {
            slots: RefCell::default(),
            free: RefCell::default(),
            wakes: RefCell::default(),
            reading: RefCell::default(),
            writing: RefCell::default(),
            writes: Cell::new(0),
            running: Cell::new(0),
            late_log_bytes: Cell::new(0),
            lingering: RefCell::default(),
            clocks: RefCell::new(Clocks::new(seed)),
            asked: Cell::new(false),
            asks: RefCell::default(),
            alarm: Alarm::new(io),
            spare: RefCell::default(),
        }
    }

    /// Requests in flight, answered puts that linger among them.
    pub fn running(&self) -> usize {
        self.running.get()
    }

    pub(crate) fn take_slot(&self) -> RequestId {
        let mut slots = self.slots.borrow_mut();
        let slot = self.free.borrow_mut().pop().unwrap_or_else(|| {
            slots.push(Slot::default());
            slots.len() as u32 - 1
        });
        assert!(slot < 1 << SLOT_BITS, "the id of a frame has room for the slot");
        RequestId { slot, generation: slots[slot as usize].generation }
    }

    /// Out of its slot for the while that it is dealt with.
    pub(crate) fn take(&self, id: RequestId) -> Option<Box<Running>> {
        let mut slots = self.slots.borrow_mut();
        let slot = slots.get_mut(id.slot as usize)?;
        if slot.generation == id.generation { slot.running.take() } else { None }
    }
}
