//! One replica. `ringkv_cluster::raft` and `ringkv_cluster::groups::lease` hold the rules; this module gives them a log, connections and
//! clocks.
//!
//! Every event goes through `drive`, which logs records, sends messages and applies committed entries. `journal` turns the leader's writes
//! into entries, `apply` passes entries to the engine, `timers` has all that depends on time, `disk` judges the disks, and `early` has
//! `interval` durability. `backlog` keeps the entries that other replicas lack.
//! `commits` spreads the commit index of an idle group, and `reads` keeps reads at a replica from going back in time.

mod apply;
pub(crate) mod backlog;
mod commits;
mod disk;
mod early;
mod journal;
mod parked;
pub(crate) mod reads;
mod timers;

use super::folder::{self, LAYOUT, LOG, Recovered, Start};
use super::lines::Lines;
use super::{Ended, Planted, Setup};
use apply::Applied;
use disk::DiskWatch;
use early::Early;
use reads::{ReadFloor, Reads};
use ringkv_base::time::Mono;
use ringkv_cluster::groups::databases::Placement;
use ringkv_cluster::groups::lease::{Generation, LeaseAcks, Leases};
use ringkv_cluster::raft::Group;
use ringkv_cluster::raft::codec::{Envelope, Payload, put_record_head};
use ringkv_cluster::raft::interval::Interval;
use ringkv_cluster::raft::members::Members;
use ringkv_cluster::raft::message::{Body, Change, EntryId, Ignored, Message, NodeId};
use ringkv_cluster::raft::seal::{Durable, Output, Promise, Sealed};
use ringkv_engine::folder::recover::NodeStore;
use ringkv_engine::wal::log::Journal;
use ringkv_engine::wal::{NO_ROOM_AT_CLOSE, Wal, WalConfig};
use ringkv_engine::{Engine, EngineConfig, EngineError, Seq};
use ringkv_io::Io;
use ringkv_io::executor::signal::Signal;
use ringkv_wire::relay::Status;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use timers::Timers;

/// Why a life is over.
#[derive(Debug)]
pub(crate) enum Over {
    /// The node stops, or no longer leads.
    Resigned,
    /// The next life begins at this `Start`, with other data.
    Replaced(Start),
    /// The next life has the tables of this data folder. It keeps the log, which may have entries that the tables lack.
    Mended(u64),
    /// The next life founds a new group at this `Start`, with all entries that this life has logged.
    Founds(Start),
    Failed(EngineError),
}

struct State {
    group: Group<Payload>,
    out: Output<Payload>,
    interval: Interval,
    leases: Leases,
    lease_acks: LeaseAcks,
    /// Promises that wait until the log is durable, oldest first.
    promises: VecDeque<Sealed<Payload>>,
    /// Indexes of entries, each with the sequence of its record in the log.
    places: VecDeque<(u64, Seq)>,
    /// The engine's records that have not been proposed yet.
    pending: Vec<u8>,
    /// When the last message from each node arrived.
    heard: BTreeMap<NodeId, Mono>,
}

/// See the module.
pub(crate) struct Replica {
    pub io: Io,
    pub me: NodeId,
    pub setup: Setup,
    pub planted: Option<Planted>,
    pub store: Arc<NodeStore>,
    /// What `START` had when this life began.
    begun: Start,
    /// What `START` has now.
    written: RefCell<Start>,
    log: Wal,
    pub(crate) lines: Rc<Lines>,
    engine: OnceCell<Engine>,
    state: RefCell<State>,
    applied: Applied,
    proposals: journal::Proposals,
    pub backlog: backlog::Backlog,
    parked: parked::Parked,
    timers: Timers,
    early: Early,
    watch: DiskWatch,
    commits: commits::Commits,
    reads: Reads,
    /// This node leads, and the engine takes its writes.
    is_serving: Cell<bool>,
    over: RefCell<Option<Over>>,
    /// Set if the replica is far behind, and has to ask this node for its backlog or a copy.
    pub copy_from: Cell<Option<NodeId>>,
    /// Its commit index when it last needed a copy, and got no sound one.
    pub stuck_at: Cell<Option<u64>>,
    pub has_warned_of_room: Cell<bool>,
    /// See `Summary::copies`.
    pub copies: RefCell<BTreeMap<NodeId, u64>>,
    /// Raised when the leader changes, a copy is needed, the mark or the disk's state changes, the replica may serve, or its life is over.
    pub changed: Signal,
}

fn log_config(config: &EngineConfig, begun: &Start) -> WalConfig {
    WalConfig {
        identity: begun.identity(),
        segment_bytes: config.wal_segment_bytes,
        segments_max: config.wal_segments_max,
        pending_bytes_max: config.wal_pending_bytes_max,
        begins_short: config.is_shared,
        released: begun.released,
    }
}

impl Replica {
    /// Reads the folder, and applies what is known to be committed.
    ///
    /// # Errors
    /// Damage, with file and offset; of the disk.
    pub(crate) async fn open(io: &Io, setup: &Setup, floor: Rc<ReadFloor>) -> Result<Rc<Replica>, EngineError> {
        let (me, root, config, planted) = (setup.nodes.me(), &setup.plan.data, &setup.plan.engine, io.planted());
        if !Planted::OwnClock.is_in(planted) {
            io.bound_wall(0, 0);
        }
        let begun = folder::open(io, root, me, &*setup.host).await?;
        let store = NodeStore::open(io, &root.join(begun.data_name()), LAYOUT).await?;
        store.commit(io).await?;
        store.allow_changes(io).await?;
        let Recovered { group, places, reader } = folder::read_log(io, root, &begun).await?;
        let (log, _) = Wal::start(io, &root.join(LOG), log_config(config, &begun), reader).await?;
        setup.host.check_log(&root.join(LOG), log.last()).await?;
        let leases = Leases::new(io.read_clock(), begun.lives, setup.last_life != Ended::Founded && begun.lives > 1);
        let interval = Interval::new(&group, begun.lives, begun.is_marked);
        let (out, lease_acks, promises, pending, heard) = Default::default();
        let replica = Rc::new(Replica {
            io: io.clone(),
            me,
            setup: setup.clone(),
            planted,
            store,
            log,
            lines: Lines::new(io, setup.nodes.clone()),
            engine: OnceCell::new(),
            state: RefCell::new(State { group, out, interval, leases, lease_acks, promises, places, pending, heard }),
            applied: Applied::new(&begun),
            proposals: journal::Proposals::default(),
            backlog: backlog::Backlog::default(),
            parked: parked::Parked::default(),
            timers: Timers::default(),
            early: Early::default(),
            watch: DiskWatch::new(io.now(), setup.last_life),
            commits: commits::Commits::default(),
            reads: Reads::new(floor, setup.watcher.bridge.exposures(setup.nodes.group()), begun.lives),
            is_serving: Cell::new(false),
            over: RefCell::default(),
            copy_from: Cell::new(None),
            stuck_at: Cell::new(None),
            has_warned_of_room: Cell::new(false),
            copies: RefCell::default(),
            changed: Signal::new(),
            written: RefCell::new(begun.clone()),
            begun,
        });
        replica.commits.logged.set(replica.commit());
        let weak = Rc::downgrade(&replica);
        let engine = Engine::open_with(io, &replica.store, config.clone(), weak.clone() as Weak<dyn Journal>).await?;
        replica.begun.check_tables(root, engine.last())?;
        if Planted::FloorIsClock.is_in(planted) {
            engine.begin_writing();
        }
        // The last life may have ended after a flush, but before `START` recorded it.
        replica.release(replica.engine.get_or_init(|| engine).last());
        replica.log.on_durable(Box::new(move |outcome| match (weak.upgrade(), outcome) {
            (Some(replica), Ok(_)) => replica.drive(|_, _| ()),
            (Some(replica), Err(why)) => replica.end(Over::Failed(EngineError::Stopped(why))),
            (None, _) => {}
        }));
        let engine = replica.engine().clone();
        replica.log.on_full(Box::new(move || engine.note_disk_full()));
        while replica.apply() || replica.load_bases().await? {
            io.yield_now().await;
        }
        Ok(replica)
    }

    pub(crate) fn engine(&self) -> &Engine {
        self.engine.get().expect("`open` sets it")
    }

    /// Who leads, as far as this replica knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.state.borrow().group.leader()
    }

    /// The newest configuration in the log.
    pub(crate) fn members(&self) -> Rc<Members> {
        self.state.borrow().group.members().clone()
    }

    /// At the leader: the other voters that have answered it, each with the number of entries that are not known to be on its disk.
    pub(crate) fn lags(&self) -> Vec<(NodeId, u64)> {
        let group = &self.state.borrow().group;
        group.followers().filter(|(_, index)| *index > 0).map(|(node, index)| (node, group.last().index.saturating_sub(index))).collect()
    }

    pub(crate) fn last(&self) -> EntryId {
        self.state.borrow().group.last()
    }

    /// The commit index.
    pub(crate) fn commit(&self) -> u64 {
        self.state.borrow().group.commit()
    }

    /// Whether the replica lacks this committed entry.
    pub(crate) fn lacks(&self, entry: EntryId) -> bool {
        self.state.borrow().group.lacks(entry)
    }

    /// Whether the log in memory has all entries after this one.
    pub(crate) fn has_entries_behind(&self, entry: EntryId) -> bool {
        self.state.borrow().group.base() <= entry.index
    }

    /// Whether the replica knows no leader, and no lease keeps it from standing for election.
    pub(crate) fn is_free(&self) -> bool {
        let State { group, leases, .. } = &*self.state.borrow();
        group.leader().is_none() && leases.lets_vote(self.io.now(), group.follows(), self.me)
    }

    /// The replica's status. `serves` is left false, because only `Life` knows it.
    pub(crate) fn status(&self) -> Status {
        let group = &self.state.borrow().group;
        Status {
            epoch: self.setup.nodes.placement().map_or(0, |placement| placement.epoch),
            term: group.term(),
            // No group is founded on a log that cannot be applied.
            last: if self.has_diverged() { (0, 0) } else { (group.last().term, group.last().index) },
            serves: false,
            has_leader: group.leader().is_some(),
            settled_epoch: if group.is_settled() { group.members().epoch } else { 0 },
            is_in_doubt: self.is_in_doubt(),
            is_damaged: self.engine().has_lost_ranges(),
            disk: self.disk(),
        }
    }

    /// Whether this node leads with a lease, and its engine has all committed entries.
    pub(crate) fn may_serve(&self) -> bool {
        let has_all = self.state.borrow().group.has_applied_all() && !self.engine().is_voiding();
        has_all && self.has_lease() && !self.is_resigning() && self.setup.host.clock_trouble().is_none()
    }

    fn has_lease(&self) -> bool {
        let State { group, leases, lease_acks, .. } = &*self.state.borrow();
        !self.is_over() && lease_acks.may_read(self.io.read_clock(), leases, group)
    }

    /// Ends this life. From here on the replica logs and sends nothing. The first reason counts.
    pub(crate) fn end(&self, why: Over) {
        self.over.borrow_mut().get_or_insert(why);
        self.raise_read_floor();
        self.setup.host.set_leader(None);
        self.changed.raise();
    }

    pub(crate) fn is_over(&self) -> bool {
        self.over.borrow().is_some()
    }

    /// Takes the reason why the life is over. The life stays over.
    pub(crate) fn take_reason(&self) -> Over {
        self.over.replace(Some(Over::Resigned)).unwrap_or(Over::Resigned)
    }

    /// Waits until all records are durable, and closes the log.
    pub(crate) async fn close_log(&self) -> Result<(), EngineError> {
        // After a failure the group may be ahead of its log.
        if matches!(*self.over.borrow(), Some(Over::Resigned)) {
            self.log_commit();
        }
        match self.log.close().await {
            // The next life begins as after a crash, when there is room again.
            Err(EngineError::Stopped(why)) if why == NO_ROOM_AT_CLOSE => Err(EngineError::DiskFull),
            closed => closed,
        }
    }

    /// Runs one event of the group, then logs, sends and applies what follows from it. Does nothing once the life is over.
    fn drive(&self, event: impl FnOnce(&mut Group<Payload>, &mut Output<Payload>)) {
        self.drive_all(|state| event(&mut state.group, &mut state.out));
    }

    /// The same for an event that needs more of the state.
    fn drive_all(&self, event: impl FnOnce(&mut State)) {
        if self.is_over() {
            return;
        }
        let before = self.leader();
        let (term, commit) = {
            let state = &mut *self.state.borrow_mut();
            let earlier = (state.group.term(), state.group.commit());
            event(state);
            earlier
        };
        if before != Some(self.me) && self.leader() == Some(self.me) {
            // This request goes ahead of the new leader's first entry, so the answers to that entry already carry a lease.
            self.ask_for_leases();
        }
        let carried_out = {
            let state = &mut *self.state.borrow_mut();
            let carried_out = self.carry_out(state);
            assert!(state.group.term() >= term, "the term fell from {term} to {}", state.group.term());
            assert!(state.group.commit() >= commit, "the commit index fell from {commit} to {}", state.group.commit());
            carried_out
        };
        let leader = self.leader();
        let leads = self.leader() == Some(self.me);
        if let Err(error) = carried_out {
            return self.end(Over::Failed(error));
        }
        // The engine may hold uncommitted writes. Another leader's entries must not be mistaken for them, so this life ends.
        if self.is_serving.get() && !leads {
            return self.end(Over::Resigned);
        }
        self.apply();
        self.advance_interval();
        if leads && self.commit() > commit {
            self.commits.on_commit(self.io.now(), commit);
        }
        if leader != before || leads && !self.is_serving.get() {
            self.changed.raise();
        }
        if leader != before && leads {
            // Followers take the clock only from a leader that they know.
            self.ask_for_leases();
        }
    }

    /// Logs the group's records, sends its messages, and releases the promises whose records are durable.
    fn carry_out(&self, state: &mut State) -> Result<(), EngineError> {
        let is_early = Planted::AcknowledgesEarly.is_in(self.planted);
        loop {
            state.promises.extend(state.group.persist(&mut state.out, |record| {
                let mut head = Vec::new();
                let payload = put_record_head(&mut head, &record);
                let seq = state.interval.log(&record, |is_urgent| self.log.append_parts(&head, payload, is_urgent))?;
                self.commits.logged.set(record.commit);
                if let Change::Entry { index, .. } = record.change {
                    state.places.push_back((index, seq));
                }
                Ok::<Seq, EngineError>(seq)
            })?);
            for (to, message) in std::mem::take(&mut state.out.messages) {
                self.send(state, to, message);
            }
            let durable = Durable::up_to(if is_early { self.log.last() } else { self.log.durable() });
            match state.promises.pop_front().map(|sealed| sealed.open(durable)) {
                None => return Ok(()),
                Some(Err(sealed)) => {
                    state.promises.push_front(sealed);
                    return Ok(());
                }
                Some(Ok(Promise::Send { to, message })) => self.send(state, to, message),
                Some(Ok(Promise::Own(own))) => state.group.on_durable(own, &mut state.out),
            }
        }
    }

    fn send(&self, state: &State, to: NodeId, message: Message<Payload>) {
        let follows = state.group.follows() == Some(to) && message.term == state.group.term();
        let generation = if follows { state.leases.granted_to(self.io.read_clock(), to) } else { None };
        self.lines.send(to, &Envelope::Raft { generation, message });
    }

    /// Handles a message from another replica.
    pub(crate) fn on_envelope(&self, from: NodeId, envelope: Envelope) {
        let now = self.io.read_clock();
        self.state.borrow_mut().heard.insert(from, now);
        let Some(envelope) = self.pass_or_park(from, envelope).filter(|_| !self.is_over()) else { return };
        let had_lease = self.has_lease();
        match envelope {
            Envelope::Ask { ask, wall_ms } => {
                if self.leader() == Some(from) {
                    self.timers.leader_clock.set(Some((now, wall_ms)));
                }
                let grant = self.state.borrow_mut().leases.on_ask(now, from, ask);
                self.lines.send(from, &Envelope::Grant(grant));
            }
            Envelope::Grant(grant) => self.state.borrow_mut().leases.on_grant(now, from, grant),
            Envelope::Raft { generation, message } => self.on_raft_message(from, generation, message, now),
        }
        if !had_lease && self.has_lease() {
            // Answers to clients may be waiting for the lease.
            self.set_clock();
            self.engine().commit(0);
            self.changed.raise();
        }
    }

    /// Whether a node has no log and does not own the databases yet. Such a node may be a voter that has lost its disk, so it must not vote
    /// or acknowledge until it has a copy.
    pub(crate) fn is_newcomer(&self, node: NodeId, has_data: bool) -> bool {
        let is_owner = || self.setup.nodes.placement().is_some_and(|placement| placement.owners.contains(&node));
        !has_data && !is_owner() && !Planted::NewcomerVotes.is_in(self.planted)
    }

    fn first_term(&self) -> u64 {
        self.setup.nodes.placement().map_or(0, |placement| placement.first_term)
    }

    /// Whether the log may differ from that of another replica in committed entries. The group is then founded anew.
    pub(crate) fn may_have_forked(&self) -> bool {
        self.last().term < self.first_term()
    }

    /// Whether a newcomer may have a copy now. That needs a lease: a deposed leader may not know that the newcomer has been a voter.
    pub(crate) fn admits(&self, newcomer: NodeId) -> bool {
        let mut is_admitted = false;
        {
            let State { leases, lease_acks, .. } = &mut *self.state.borrow_mut();
            leases.forget_held(newcomer, lease_acks);
        }
        let is_lost = |placement: Arc<Placement>| !placement.can_elect_without(&self.members(), |node| node == newcomer);
        if self.leader() == Some(self.me) && self.setup.nodes.placement().is_some_and(is_lost) {
            // The group has lost its majority with the newcomer's disk, and is founded anew.
            self.end(Over::Resigned);
        } else if self.has_lease() {
            self.drive(|group, out| is_admitted = group.admit_empty(newcomer, out));
        }
        is_admitted
    }

    fn on_raft_message(&self, from: NodeId, generation: Option<Generation>, message: Message<Payload>, now: Mono) {
        if message.term < self.first_term() {
            return;
        }
        let has_data = self.state.borrow().group.last().index > 0;
        if self.is_newcomer(self.me, has_data) {
            if matches!(message.body, Body::Append { .. } | Body::Install { .. }) {
                self.drive(|group, out| self.want_copy(group, from, message.term, out));
            }
            return;
        }
        if matches!(message.body, Body::RequestPreVote { last } | Body::RequestVote { last, .. } if !self.may_vote_for(last)) {
            return;
        }
        {
            let State { group, leases, lease_acks, .. } = &mut *self.state.borrow_mut();
            if let Body::RequestPreVote { last } | Body::RequestVote { last, .. } = message.body {
                // A successor was named by the leader that holds the lease.
                let is_successor = matches!(message.body, Body::RequestVote { is_successor: true, .. });
                if last < self.begun.dropped || !is_successor && !leases.lets_vote(now, group.follows(), from) {
                    return;
                }
            }
            if group.leads() && message.term == group.term() {
                lease_acks.on_ack(message.term, from, generation);
            }
        }
        self.drive(|group, out| match message.body {
            Body::Install { base, .. } if message.term >= group.term() && group.lacks(base) => {
                self.want_copy(group, from, message.term, out)
            }
            // Any other error means that the sender is broken. The message is dropped.
            _ => {
                if group.on_message(from, message, out) == Err(Ignored::ChangesCommitted) {
                    self.diverge("the leader lacks entries that it has committed");
                }
            }
        });
    }

    fn want_copy(&self, group: &mut Group<Payload>, leader: NodeId, term: u64, out: &mut Output<Payload>) {
        if group.recognize_leader(leader, term, out) {
            self.copy_from.set(Some(leader));
            self.changed.raise();
        }
    }
}
