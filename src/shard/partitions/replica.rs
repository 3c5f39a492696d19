//! One replica of one partition. `cluster::raft` and `cluster::lease` decide. Every event goes through `drive`, which sends what the group
//! wants and notes what it logs; `save` brings that to the engine when the turn ends.

use super::Partitions;
use super::lead::Lead;
use super::row::{Moment, TokenRange};
use super::stored::{Applied, Stored, outside};
use crate::common::leaders::Seat;
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::lease::Generation;
use ringkv_cluster::raft::Group;
use ringkv_cluster::raft::codec::{Envelope, Payload};
use ringkv_cluster::raft::message::{Body, Change, Corrupt, Entry, EntryId, Message, NodeId};
use ringkv_cluster::raft::seal::{Durable, Output, Promise, Sealed};
use ringkv_io::signal::Signal;
use ringkv_wire::relay::Status;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::rc::Rc;

/// A replica whose disk takes nothing stops listening when so many promises wait.
const PROMISES_MAX: usize = 256;

/// See the module.
pub(crate) struct Replica {
    pub token_range: TokenRange,
    pub state: RefCell<State>,
    /// Raised when the leader changes, entries are applied, or a round of confirmation ends.
    pub changed: Signal,
}

/// The group's log behind the applied data, and how much of it the engine has.
#[derive(Default)]
pub(crate) struct Journal {
    pub entries: VecDeque<Entry<Payload>>,
    /// The engine has so many of them.
    pub logged: usize,
    /// Cells of batches that no entry names any more.
    pub garbage: Vec<EntryId>,
    /// Records of the group: how many there were, how many the engine has, and how many of these are durable.
    pub records: u64,
    pub saved: u64,
    pub durable: u64,
    /// It is in `Work::dirty`.
    pub is_dirty: bool,
    /// The engine has refused its last write.
    pub is_stuck: bool,
}

impl Journal {
    /// Keeps so many entries. The first one has the index `first`.
    fn truncate(&mut self, first: u64, len: usize) {
        let gone = (first..).zip(&self.entries).take(self.logged).skip(len).filter(|(_, entry)| outside(entry).is_some());
        self.garbage.extend(gone.map(|(index, entry)| EntryId { term: entry.term, index }));
        self.entries.truncate(len);
        self.logged = self.logged.min(len);
    }
}

/// What the data of a replica is busy with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chore {
    Copying,
    /// Nothing may be written to it.
    Dropping,
}

pub(crate) struct State {
    pub group: Group<Payload>,
    out: Output<Payload>,
    pub applied: Applied,
    pub journal: Journal,
    /// They wait for the log.
    promises: VecDeque<Sealed<Payload>>,
    /// While it leads.
    pub lead: Option<Box<Lead>>,
    /// The last term in which it led and resigned.
    pub resigned_term: Option<u64>,
    pub chore: Option<Chore>,
    /// Indexes and sizes of the applied entries that the group keeps for others. Until `held_until`, a replica that copies needs them.
    pub kept: VecDeque<(u64, usize)>,
    pub held_until: Mono,
    /// When `tend` looks at it next, and how often it has since something happened.
    pub due: Mono,
    pub tries: u32,
}

impl State {
    /// It leads, and its data has everything that earlier leaders decided.
    pub(crate) fn serves(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.term == self.applied.id.term && lead.handing_since.is_none())
    }

    pub(crate) fn leads_in(&self, term: u64) -> Option<&Lead> {
        self.lead.as_deref().filter(|lead| lead.term == term)
    }

    /// Its data is that of one moment.
    pub(crate) fn is_whole(&self) -> bool {
        self.chore.is_none() && self.applied.id.index >= self.applied.whole_at.max(1)
    }

    /// Of the newest batch that it knows.
    pub(crate) fn moment(&self) -> Moment {
        self.lead.as_ref().map_or(self.applied.moment, |lead| lead.moment.max(self.applied.moment))
    }

    pub(crate) fn has_data(&self) -> bool {
        self.group.last().index > 0 || self.applied.whole_at > 0
    }
}

impl Replica {
    pub(crate) fn new(token_range: TokenRange, me: NodeId, stored: Stored) -> Result<Rc<Replica>, Corrupt> {
        let group = stored.group(me)?;
        let journal = Journal { logged: stored.entries.len(), entries: stored.entries.into(), ..Journal::default() };
        let (out, promises, lead, resigned_term, chore, kept, held_until, due, tries) = Default::default();
        let state =
            State { group, out, applied: stored.applied, journal, promises, lead, resigned_term, chore, kept, held_until, due, tries };
        Ok(Rc::new(Replica { token_range, state: RefCell::new(state), changed: Signal::new() }))
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.state.borrow().group.leader()
    }
}

impl Partitions {
    /// What a replica tells those who may found its group. A leader speaks for itself, unless its node leaves and may be silent.
    pub(super) fn status(&self, replica: &Replica) -> Status {
        let (state, leaving) = (replica.state.borrow(), self.placement(replica.token_range.vnode).and_then(|placement| placement.leaving));
        let (group, last) = (&state.group, state.group.last());
        Status {
            epoch: self.epoch(),
            term: group.term(),
            last: (last.term, last.index),
            serves: state.serves(),
            has_leader: group.leader().is_some_and(|leader| leader == self.me || Some(leader) == leaving),
            settled_epoch: if group.is_settled() { group.members().epoch } else { 0 },
            ..Status::default()
        }
    }

    /// This core's replica of a vnode. A new one knows no group.
    pub(super) fn meet(&self, vnode: u32) -> Rc<Replica> {
        self.replica(vnode).unwrap_or_else(|| {
            let new =
                Replica::new(TokenRange { vnode, vnodes: self.node.vnodes }, self.me, Stored::default()).expect("nothing can contradict");
            self.add_replica(&new);
            new
        })
    }

    /// One event of a group, and all that follows from it.
    pub(super) fn drive<R>(&self, replica: &Rc<Replica>, event: impl FnOnce(&mut Group<Payload>, &mut Output<Payload>) -> R) -> R {
        let state = &mut *replica.state.borrow_mut();
        let facts = |group: &Group<Payload>| (group.leader(), group.term(), group.confirmed());
        let (before, last) = (facts(&state.group), state.group.last());
        let given = event(&mut state.group, &mut state.out);
        self.carry_out(replica.token_range.vnode, state);
        let State { group, lead, journal, applied, .. } = state;
        if lead.as_ref().map(|lead| lead.term) != group.leads().then_some(group.term()) {
            *lead = group.leads().then(|| Box::new(Lead::new(group.term())));
        }
        let has_rows = lead.as_ref().is_some_and(|lead| lead.open_bytes() > 0);
        if journal.records > journal.saved || group.commit() > applied.id.index || has_rows {
            self.mark_dirty(replica, journal);
        }
        let now = facts(group);
        if now != before {
            replica.changed.raise();
        }
        let settled_epoch = if group.is_settled() { group.members().epoch } else { 0 };
        self.node.leaders().set(
            self.node.vnodes,
            replica.token_range.vnode,
            Seat { leader: group.leader(), is_ready: group.is_ready(), settled_epoch },
        );
        if now.0 != before.0 || group.leads() && group.last() != last {
            self.wake(replica.token_range.vnode, state);
        }
        given
    }

    pub(super) fn mark_dirty(&self, replica: &Rc<Replica>, journal: &mut Journal) {
        if !std::mem::replace(&mut journal.is_dirty, true) {
            self.work.dirty.borrow_mut().push(replica.clone());
        }
    }

    /// Notes the group's records, and sends what it may say by now.
    fn carry_out(&self, vnode: u32, state: &mut State) {
        loop {
            let State { group, out, journal, applied, promises, .. } = state;
            let first = applied.id.index + 1;
            let Ok(sealed) = group.persist(out, |record| {
                if let Change::Entry { index, entry } = record.change {
                    journal.truncate(first, (index - first) as usize);
                    journal.entries.push_back(entry);
                }
                journal.records += 1;
                Ok::<u64, Infallible>(journal.records)
            });
            promises.extend(sealed);
            for (to, message) in out.messages.drain(..) {
                self.say(vnode, group, to, message);
            }
            let durable = if self.is_planted(Planted::PartitionAcknowledgesEarly) { journal.records } else { journal.durable };
            match promises.pop_front().map(|sealed| sealed.open(Durable::up_to(durable))) {
                None => return,
                Some(Err(sealed)) => return promises.push_front(sealed),
                Some(Ok(Promise::Send { to, message })) => self.say(vnode, group, to, message),
                Some(Ok(Promise::Own(own))) => group.on_durable(own, out),
            }
        }
    }

    fn say(&self, vnode: u32, group: &Group<Payload>, to: NodeId, message: Message<Payload>) {
        let follows = group.follows() == Some(to) && message.term == group.term();
        let generation = if follows { self.vouches(to, vnode) } else { None };
        self.send_letter(to, vnode, &Envelope::Raft { generation, message });
    }

    /// A message from another replica.
    pub(super) fn hear(&self, replica: &Rc<Replica>, from: NodeId, generation: Option<Generation>, message: Message<Payload>) {
        let (is_stuck, chore, dropped) = {
            let state = &mut *replica.state.borrow_mut();
            let stores_nothing = state.journal.is_stuck || self.health.has_disk_fault();
            if state.chore == Some(Chore::Dropping) || stores_nothing && state.promises.len() >= PROMISES_MAX {
                return;
            }
            if let Some(lead) = state.lead.as_mut().filter(|lead| lead.term == message.term) {
                lead.vouchers.on_ack(message.term, from, generation);
            }
            (state.journal.is_stuck, state.chore, state.applied.dropped)
        };
        let is_newcomer = self.is_newcomer(replica);
        let is_heard = match message.body {
            _ if is_newcomer => matches!(message.body, Body::Append { .. } | Body::Install { .. }),
            // An entry without room is as if it were lost: it comes again.
            Body::Append { entry: Some(_), .. } => !is_stuck && chore.is_none(),
            Body::RequestPreVote { last } => {
                self.drive(replica, |group, out| group.disclaim(from, out));
                last >= dropped && self.is_free_for(replica, from)
            }
            // A successor was named by the leader that holds the lease.
            Body::RequestVote { last, is_successor } => last >= dropped && (is_successor || self.is_free_for(replica, from)),
            _ => true,
        };
        if !is_heard {
            return;
        }
        let lags = self.drive(replica, |group, out| match message.body {
            _ if is_newcomer => group.recognize_leader(from, message.term, out),
            Body::Install { base, .. } if message.term >= group.term() && group.lacks(base) => {
                group.recognize_leader(from, message.term, out)
            }
            // An error says that the sender is broken. What is decided here stays as it is.
            _ => {
                let _ = group.on_message(from, message, out);
                false
            }
        });
        if lags && replica.state.borrow().chore.is_none() {
            replica.state.borrow_mut().chore = Some(Chore::Copying);
            self.work.lagging.borrow_mut().push_back(replica.clone());
            self.work.has_lagging.raise();
        }
    }

    /// It has no log, and its node does not own the vnode yet. Such a node may come back without its disk (M3 refuses only owners), and may
    /// have been a voter by then. So it says nothing until a leader has admitted it as a learner (`Group::admit_empty`) and it has a copy.
    pub(super) fn is_newcomer(&self, replica: &Replica) -> bool {
        let is_owner = || self.placement(replica.token_range.vnode).is_some_and(|placement| placement.owners.contains(&self.me));
        replica.state.borrow().group.last().index == 0 && !is_owner()
    }

    /// Whether a replica may vote for `candidate`. If a lease binds it, it asks the holder whether that still leads: heartbeats renew the
    /// lease either way. The holder answers as a leader, or with `Group::disclaim`.
    pub(super) fn is_free_for(&self, replica: &Replica, candidate: NodeId) -> bool {
        let (vnode, group) = (replica.token_range.vnode, &replica.state.borrow().group);
        let is_free = self.lets_vote(vnode, group.follows(), candidate);
        if let Some(holder) = group.follows().filter(|holder| !is_free && *holder != candidate && self.hears(*holder, vnode)) {
            let message = Message { term: group.term(), body: Body::RequestPreVote { last: group.last() } };
            self.send_letter(holder, vnode, &Envelope::Raft { generation: None, message });
        }
        is_free
    }

    /// The leader resigns, and goes on as after a restart.
    pub(super) fn step_down(&self, replica: &Rc<Replica>) {
        let stored = {
            let State { group, applied, journal, .. } = &*replica.state.borrow();
            Stored { ballot: group.ballot(), commit: group.commit(), applied: applied.clone(), entries: journal.entries.clone().into() }
        };
        self.drive(replica, |group, out| {
            *group = stored.group(self.me).expect("its own log");
            group.relog(out);
        });
        replica.state.borrow_mut().resigned_term = Some(stored.ballot.0);
        self.tell_resignation(replica);
    }

    /// Frees the followers from their leases, if this replica has resigned in its current term. As in a hand-over, that need not wait for
    /// the disk: a leader's term is durable, so it cannot lead in that term again.
    pub(super) fn tell_resignation(&self, replica: &Replica) {
        let State { group, resigned_term, .. } = &*replica.state.borrow();
        if *resigned_term != Some(group.term()) {
            return;
        }
        for node in group.members().all().filter(|node| *node != self.me) {
            let message = Message { term: group.term(), body: Body::Freed { successor: self.me } };
            self.send_letter(node, replica.token_range.vnode, &Envelope::Raft { generation: None, message });
        }
    }

    /// The replica goes on with other data, and an empty log. It keeps its term and its vote, and promises nothing until that is durable.
    pub(super) fn begin_anew(&self, replica: &Rc<Replica>, applied: Applied) {
        let mut state = replica.state.borrow_mut();
        let (first, ballot) = (state.applied.id.index + 1, state.group.ballot());
        state.journal.truncate(first, 0);
        state.promises.clear();
        let kept_bytes: usize = state.kept.drain(..).map(|(_, bytes)| bytes).sum();
        self.work.kept_bytes.update(|all| all - kept_bytes);
        self.engine.observe(applied.moment.stamp);
        state.applied = applied.clone();
        drop(state);
        self.drive(replica, |group, out| {
            *group = Stored { ballot, applied, ..Stored::default() }.group(self.me).expect("there are no entries");
            group.relog(out);
        });
        self.wake(replica.token_range.vnode, &mut replica.state.borrow_mut());
        replica.changed.raise();
    }
}
