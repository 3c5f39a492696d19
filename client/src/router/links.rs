//! Opens and closes connections.
//!
//! A connection opens when a request first needs it, and several open side by side. The configured addresses are the *seeds*. They are
//! dialed at the start, and whenever no node is reachable. A slow seed does not hold up the next one (RFC 8305, section 5).

use super::identity::{Numbers, check_release, numbers_of};
use super::operation::Wait;
use super::topology::Seat;
use super::{Action, LinkId, Router, Ticket, after};
use crate::answer::{Answer, ClientError, ServerInfo};
use crate::core::{Outbox, deadline_ms};
use crate::request::{self, IN_FLIGHT_MAX, Outcome, gone};
use crate::secure::bare;
use ringkv_base::limits::FRAME_BYTES_MAX;
use ringkv_base::map::Map;
use ringkv_base::time::Mono;
use ringkv_wire::command::{CORE_ANY, Command, ErrorCode, LevelsAsked, Request};
use ringkv_wire::frame::FrameReader;
use ringkv_wire::native::encode_request;
use std::collections::VecDeque;
use std::time::Duration;

const DIALS_MAX: usize = 64;
/// The head start of a seed over the next one.
const SEED_STAGGER: Duration = Duration::from_millis(100);
/// Further requests wait in the queue, from where they can still go to another node.
const UNSENT_BYTES_MAX: usize = 256 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Hello,
    Ping,
    /// The list of namespaces.
    Names,
    Try(Ticket),
    /// It ends this waiting call.
    Cancel(Ticket),
}

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// All requests of its seat.
    Seat,
    /// The waiting calls for which that one has no room.
    Waits,
    /// It replaces this connection, if that stays silent.
    Successor(LinkId),
}

/// A request on a connection that has no final answer yet.
pub(super) struct Flight {
    pub purpose: Purpose,
    pub sent_at: Mono,
    pub deadline: Mono,
    /// When the timers look at it next.
    pub check_at: Mono,
    /// Where its frame ends in the connection's output.
    pub end: u64,
    /// Its latency counts for the pace.
    pub is_quick: bool,
    /// If it is slow, its node is avoided.
    pub judges_node: bool,
    /// Its operation had no other open try.
    pub is_alone: bool,
    pub was_forwarded: bool,
    /// The frames of the answer so far.
    pub parts: Option<Box<Answer>>,
}

impl Flight {
    pub(super) fn new(purpose: Purpose, sent_at: Mono, deadline: Mono, end: u64) -> Flight {
        Flight {
            purpose,
            sent_at,
            deadline,
            check_at: deadline,
            end,
            is_quick: false,
            judges_node: false,
            is_alone: false,
            was_forwarded: false,
            parts: None,
        }
    }
}

/// A connection whose hello has no answer yet.
pub(super) struct Dial {
    pub address: String,
    /// The index of the seed. Such a connection gets its seat from the answer.
    pub seed: Option<usize>,
    core: u16,
    /// It is expected to succeed soon, so requests wait for it.
    pub is_awaited: bool,
}

pub(super) struct Link {
    pub seat: Seat,
    pub role: Role,
    pub numbers: Numbers,
    pub dial: Option<Dial>,
    /// It is taken out while its frames are handled.
    pub reader: Option<FrameReader>,
    pub outbox: Outbox,
    pub flights: Map<u64, Flight>,
    /// Operations that wait for room.
    pub queue: VecDeque<Ticket>,
    pub heard_at: Mono,
    /// A request from then has expired, and nothing has come since.
    pub owed_since: Option<Mono>,
    /// A ping was sent then, and nothing has come since.
    pub pinged_at: Option<Mono>,
    /// That ping is overdue.
    pub is_silent: bool,
    /// See `renewal`.
    pub is_stale: bool,
    pub has_successor: bool,
    /// Where the last answered request ends in the output.
    pub answered_end: u64,
    /// When the requests so far have arrived on a slow network.
    pub uploaded_at: Mono,
    /// Its seat is gone. It closes after its last answer.
    pub is_retired: bool,
}

impl Link {
    pub(super) fn has_room(&self, needs_pings: bool) -> bool {
        // A node stops reading at the bound, and would not see a ping.
        self.flights.len() + 2 * usize::from(needs_pings) < IN_FLIGHT_MAX && self.outbox.unsent().len() < UNSENT_BYTES_MAX
    }

    fn ask(&mut self, id: u64, purpose: Purpose, command: Command<'_>, now: Mono, timeout: Duration) -> &mut Flight {
        let request = Request { deadline_ms: deadline_ms(timeout), namespace: 0, levels: LevelsAsked::default(), command };
        encode_request(self.outbox.buffer(), id, &request);
        self.flights.entry(id).or_insert(Flight::new(purpose, now, after(now, timeout), self.outbox.end()))
    }
}

#[derive(Default)]
pub(super) struct Seeds {
    /// The seed that answered last, or the next one to dial.
    pub current: usize,
    dial_at: Mono,
    /// The failures of each seed since one has answered.
    failures: Map<usize, u32>,
    /// Why the last connect failed.
    pub error: Option<ClientError>,
    last_link: usize,
    open_dials: usize,
}

impl Router {
    pub(super) fn is_connected(&self) -> bool {
        self.links.values().any(|link| link.dial.is_none() && !link.is_retired)
    }

    pub(super) fn is_link_down(&self, id: LinkId) -> bool {
        self.links.get(&id).is_none_or(|link| self.topology.is_down(link.seat.node))
    }

    fn open(&mut self, seat: Seat, dial: Dial) -> LinkId {
        self.seeds.last_link += 1;
        self.seeds.open_dials += 1;
        let (id, request, now, core) = (LinkId(self.seeds.last_link), self.next_serial(), self.now, dial.core);
        self.actions.push_back(Action::Dial(id, dial.address.clone()));
        let mut link = Link {
            seat,
            role: Role::Seat,
            numbers: Numbers::default(),
            dial: Some(dial),
            reader: Some(FrameReader::new(FRAME_BYTES_MAX)),
            outbox: Outbox::default(),
            flights: Map::default(),
            queue: VecDeque::new(),
            heard_at: now,
            owed_since: None,
            pinged_at: None,
            is_silent: false,
            is_stale: false,
            has_successor: false,
            answered_end: 0,
            uploaded_at: now,
            is_retired: false,
        };
        let hello = self.config.hello(core, self.routing.rack.is_some() || !self.names.is_empty());
        let flight = link.ask(request, Purpose::Hello, hello, now, self.config.connect_timeout);
        flight.check_at = after(now, self.silence()).min(flight.deadline);
        self.wake(flight.check_at);
        self.links.insert(id, link);
        id
    }

    /// Dials the next seed, if its time has come.
    pub(super) fn dial_seed(&mut self) {
        let (count, is_starting) = (self.config.addresses.len(), self.topology.server.is_none());
        let is_spent = |seed: &usize| is_starting && self.seeds.failures.get(seed).is_some_and(|failures| *failures > self.config.retries);
        if (0..count).all(|seed| is_spent(&seed)) {
            self.status = Some(Err(self.seeds.error.clone().unwrap_or_else(|| gone("no address given"))));
            return;
        }
        if self.now < self.seeds.dial_at {
            return self.wake(self.seeds.dial_at);
        }
        let is_dialed = |seed: &usize| self.links.values().any(|link| link.dial.as_ref().is_some_and(|dial| dial.seed == Some(*seed)));
        let mut seeds = (0..count).map(|step| (self.seeds.current + step) % count);
        let Some(seed) = seeds.find(|seed| !is_spent(seed) && !is_dialed(seed)) else { return };
        (self.seeds.current, self.seeds.dial_at) = (seed + 1, self.now.plus(SEED_STAGGER));
        self.wake(self.seeds.dial_at);
        let address = bare(&self.config.addresses[seed]).to_owned();
        self.open(Seat { node: 0, core: CORE_ANY }, Dial { address, seed: Some(seed), core: CORE_ANY, is_awaited: false });
    }

    /// Connects a seat, unless it has a connection or its node is in backoff. A doubtful node gets one dial at a time.
    pub(super) fn dial(&mut self, seat: Seat) {
        if self.topology.slot(seat).is_none_or(|slot| slot.is_some()) || self.seeds.open_dials >= DIALS_MAX {
            return;
        }
        let node = &self.topology.nodes[&seat.node];
        if self.now < node.health.dial_at {
            return self.wake(node.health.dial_at);
        }
        let is_awaited = node.health.failures == 0 && !node.health.is_down;
        if !is_awaited && node.links.iter().flatten().any(|id| self.links[id].dial.is_some()) {
            return;
        }
        self.open_at(seat, Dial { address: self.address_of(seat), seed: None, core: seat.core, is_awaited });
    }

    fn address_of(&self, seat: Seat) -> String {
        let seed = || bare(&self.config.addresses[self.seeds.current % self.config.addresses.len()]).to_owned();
        if self.topology.is_cluster { self.topology.nodes[&seat.node].address.clone() } else { seed() }
    }

    /// Opens a further connection to a seat. Returns false if that must wait.
    pub(super) fn dial_beside(&mut self, seat: Seat, role: Role) -> bool {
        let Some(node) = self.topology.nodes.get(&seat.node).filter(|_| self.seeds.open_dials < DIALS_MAX) else { return false };
        if self.now < node.health.dial_at {
            self.wake(node.health.dial_at);
            return false;
        }
        let id = self.open(seat, Dial { address: self.address_of(seat), seed: None, core: seat.core, is_awaited: false });
        self.link(id).role = role;
        true
    }

    fn open_at(&mut self, seat: Seat, dial: Dial) {
        let id = self.open(seat, dial);
        if let Some(slot) = self.topology.slot(seat) {
            *slot = Some(id);
        }
    }

    /// Looks for any node that answers, since no connected one does.
    pub(super) fn dial_any(&mut self) {
        if self.links.values().any(|link| link.dial.as_ref().is_some_and(|dial| dial.is_awaited)) {
            return;
        }
        let unconnected = self.topology.nodes.iter().filter(|(_, node)| node.links.iter().all(Option::is_none));
        let best = unconnected.map(|(id, node)| (node.health.is_down, node.health.dial_at, *id)).min();
        if let Some((.., node)) = best {
            self.dial(Seat { node, core: 0 });
        }
        if self.topology.nodes.values().all(|node| node.health.is_down) || !self.is_connected() {
            self.dial_seed();
        }
    }

    /// Finds out in the background whether a node that is down has come back.
    pub(super) fn revive(&mut self, seat: Seat) {
        let links = &self.topology.nodes[&seat.node].links;
        match links.iter().flatten().find(|id| self.links[*id].dial.is_none()) {
            Some(_) if links.iter().flatten().any(|id| self.links[id].is_silent) => {}
            Some(id) => self.ping(*id),
            None => self.dial(seat),
        }
    }

    pub(super) fn ping(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id).filter(|link| link.pinged_at.is_none()) else { return };
        link.pinged_at = Some(self.now);
        self.ask_once(id, Purpose::Ping, Command::Ping);
        self.wake(after(self.now, self.silence().min(self.config.request_timeout)));
    }

    /// Sends a request of the router's own. One that waits behind other answers serves again.
    pub(super) fn ask_once(&mut self, id: LinkId, purpose: Purpose, command: Command<'_>) {
        let (request, late_at) = (self.next_serial(), self.now.plus(self.pace.late()));
        let Some(link) = self.links.get_mut(&id).filter(|link| link.flights.values().all(|flight| flight.purpose != purpose)) else {
            return;
        };
        if link.outbox.unsent().is_empty() {
            self.actions.push_back(Action::Send(id));
        }
        link.note_use(self.now);
        let flight = link.ask(request, purpose, command, self.now, self.config.request_timeout);
        flight.is_quick = purpose == Purpose::Ping;
        if purpose == Purpose::Names {
            flight.check_at = late_at.min(flight.deadline);
        }
        self.wake_at = self.wake_at.min(flight.check_at);
    }

    /// A node has given a sign of life. It stays down while one of its cores is silent.
    pub(super) fn mark_up(&mut self, id: u64) {
        let Some(node) = self.topology.nodes.get_mut(&id).filter(|node| node.health.is_down) else { return };
        if !node.links.iter().flatten().any(|link| self.links[link].is_silent) {
            event!(info, node = id, "node is up");
            node.health.is_down = false;
            self.unpark();
        }
    }

    /// Sends a node's requests elsewhere, as far as that is safe.
    pub(super) fn mark_down(&mut self, id: u64) {
        let Some(node) = self.topology.nodes.get_mut(&id).filter(|node| self.topology.is_cluster && !node.health.is_down) else { return };
        event!(warn, node = id, "node is down");
        node.health.is_down = true;
        let now = self.now;
        for link in node.links.clone().into_iter().flatten() {
            self.link(link).flights.values_mut().for_each(|flight| flight.check_at = now);
            self.evict_queue(link);
        }
        self.wake(now);
    }

    /// Takes the answer to a hello.
    pub(super) fn greeted(&mut self, id: LinkId, outcome: Outcome) {
        let address = self.links[&id].dial.as_ref().map_or("", |dial| &dial.address);
        let check = |told| self.check_cluster(address, &told).and(check_release(address, &told)).map(|()| told);
        let server = match outcome.and_then(ServerInfo::of_hello).and_then(check) {
            Ok(server) => server,
            Err(error) => return self.close(id, error),
        };
        let (wanted, seed) = (self.links[&id].seat, self.links[&id].dial.as_ref().and_then(|dial| dial.seed));
        let is_same_cluster = self.server().is_some_and(|known| known.cluster_id == server.cluster_id);
        if self.topology.is_cluster && seed.is_none() && (server.node_id != wanted.node || !is_same_cluster) {
            return self.close(id, gone(format!("node {} is where node {} should be", server.node_id, wanted.node)));
        }
        let (node, core) = (server.node_id, server.core);
        self.link(id).numbers = numbers_of(&server.namespaces);
        if !is_same_cluster {
            self.topology.nodes.values_mut().flat_map(|node| &mut node.links).for_each(|slot| _ = slot.take_if(|link| *link != id));
            self.links.values_mut().for_each(|link| link.role = Role::Seat);
        }
        if self.links.values().all(|link| link.dial.is_some() || self.now.since(link.heard_at) >= super::renewal::IDLE) {
            self.topology.allow_earlier_epoch(&server);
        }
        self.topology.take_hello(server);
        let mut seat = wanted;
        if let Some(seed) = seed {
            seat.node = if self.topology.is_cluster { node } else { self.topology.home };
            seat.core = if self.config.single_connection { 0 } else { core };
            self.adopt_seed(id, seed, seat);
        }
        let link = self.link(id);
        (link.dial, link.seat) = (None, seat);
        if let Role::Successor(old) = link.role {
            self.succeed(old, id);
        }
        self.seeds.open_dials -= 1;
        self.counters.connects += 1;
        event!(debug, node, core, "connected");
        if let Some(node) = self.topology.nodes.get_mut(&seat.node) {
            (node.health.failures, node.health.dial_at) = (0, Mono(0));
        }
        self.mark_up(seat.node);
        self.topology_changed();
    }

    /// The first seed to answer wins over all other dials of seeds, and over a dial of its own seat.
    fn adopt_seed(&mut self, id: LinkId, seed: usize, seat: Seat) {
        let is_rival = |link: &Link| link.dial.as_ref().is_some_and(|dial| dial.seed.is_some() || link.seat == seat);
        let rivals: Vec<LinkId> = self.links.iter().filter(|(other, link)| **other != id && is_rival(link)).map(|(id, _)| *id).collect();
        rivals.into_iter().for_each(|rival| drop(self.unlink(rival)));
        if let Some(slot) = self.topology.slot(seat) {
            *slot = Some(id);
            (self.seeds.current, self.seeds.dial_at) = (seed, self.now.plus(self.config.backoff_min.min(SEED_STAGGER)));
            self.seeds.failures.clear();
        }
    }

    /// Follows a hello. The client is connected once its request for routes has ended.
    pub(super) fn topology_changed(&mut self) {
        self.retire_links();
        self.refresh_if_due();
        if self.topology.refresh.open == 0 {
            self.status.get_or_insert(Ok(()));
        }
    }

    /// Retires the connections that have lost their seats.
    pub(super) fn retire_links(&mut self) {
        let mut retired = Vec::new();
        for (id, link) in &mut self.links {
            let has_seat = self.topology.slot(link.seat).is_some_and(|slot| *slot == Some(*id) || link.role == Role::Waits);
            if link.dial.is_none() && !link.is_retired && !has_seat {
                link.is_retired = true;
                retired.push(*id);
            }
        }
        for id in retired {
            self.evict_queue(id);
            self.close_if_spent(id);
        }
        self.unpark();
    }

    pub(super) fn close_if_spent(&mut self, id: LinkId) {
        if self.links.get(&id).is_some_and(|link| link.is_retired && link.flights.is_empty()) {
            self.unlink(id);
        }
    }

    fn unlink(&mut self, id: LinkId) -> Option<Link> {
        self.links.get(&id)?;
        self.evict_queue(id);
        let link = self.links.remove(&id)?;
        self.seeds.open_dials -= usize::from(link.dial.is_some());
        if let Some(slot) = self.topology.slot(link.seat) {
            slot.take_if(|owner| *owner == id);
        }
        self.actions.push_back(Action::Close(id));
        Some(link)
    }

    /// Ends a connection, and with it all its tries.
    pub(super) fn close(&mut self, id: LinkId, error: ClientError) {
        let Some(link) = self.unlink(id) else { return };
        event!(debug, node = link.seat.node, core = link.seat.core, %error, "connection closed");
        if let Some(dial) = link.dial {
            return self.dial_failed(link.seat, dial, error);
        }
        let mut flights: Vec<_> = link.flights.into_iter().collect();
        flights.sort_unstable_by_key(|(request, _)| *request);
        for (request, flight) in flights {
            let Some(ticket) = self.land(id, request, &flight) else { continue };
            let has_left = flight.end <= link.outbox.sent();
            if !has_left && self.operations[&ticket].error.is_none() && !self.operations[&ticket].is_spent {
                // The connection had ended while it was idle. The first such try is free.
                self.operation(ticket).error = Some(Box::new(error.clone()));
                self.reschedule(ticket, Wait::Turn);
            } else {
                self.unanswered(ticket, link.seat.node, has_left, error.clone());
            }
        }
        self.unpark();
    }

    fn dial_failed(&mut self, seat: Seat, dial: Dial, error: ClientError) {
        if request::has_no_such_core(dial.core, &error) {
            return self.open_at(seat, Dial { core: CORE_ANY, ..dial });
        }
        self.seeds.error = Some(error.clone());
        if let Some(seed) = dial.seed {
            let failures = self.seeds.failures.entry(seed).or_default();
            *failures = failures.saturating_add(1);
            let (failures, next) = (*failures, self.seeds.current % self.config.addresses.len());
            let is_next_behind = next == (seed + 1) % self.config.addresses.len() && self.seeds.failures.get(&next) < Some(&failures);
            let is_next_dialed = self.links.values().any(|link| link.dial.as_ref().is_some_and(|dial| dial.seed == Some(next)));
            self.seeds.dial_at = if is_next_behind && !is_next_dialed { self.now } else { self.backoff(failures) };
        } else if let Some(failures) = self.topology.nodes.get(&seat.node).map(|node| node.health.failures.saturating_add(1)) {
            let dial_at = self.backoff(failures);
            // The dials of several cores fail together, and count once.
            if let Some(node) = self.topology.nodes.get_mut(&seat.node).filter(|node| node.health.dial_at <= self.now) {
                (node.health.failures, node.health.dial_at) = (failures, dial_at);
                self.seeds.current += usize::from(!self.topology.is_cluster);
            }
            self.mark_down(seat.node);
        }
        let is_refusal =
            matches!(error, ClientError::Failed { code, .. } if !matches!(code, ErrorCode::Overloaded | ErrorCode::ShuttingDown));
        if is_refusal && (!self.topology.is_cluster || !self.is_connected()) {
            self.status.get_or_insert_with(|| Err(error.clone()));
            for ticket in std::mem::take(&mut self.parked) {
                if self.operations.get(&ticket).is_some_and(|operation| operation.wait == Wait::Connection) {
                    self.fail(ticket, error.clone());
                }
            }
        } else if self.status.is_none() && self.topology.server.is_none() {
            self.dial_seed();
        }
        self.unpark();
    }
}
