//! What a replica finds out by asking all nodes: that it is to found its group, or that its partition has moved away. The rule is that of a
//! cluster's databases (`cluster::databases`). It founds the groups of the first strict namespace, of a node that was alone, after a
//! restore from snapshots, and after most owners were given up.

use super::Partitions;
use super::replica::{Chore, Replica};
use super::row::is_replicated;
use super::save::apply;
use super::stored::Applied;
use super::tend::preference;
use crate::replica::progress::Unmoved;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::raft::members::Members;
use ringkv_cluster::raft::message::{EntryId, NodeId};
use ringkv_engine::Batch;
use ringkv_io::signal::all;
use ringkv_wire::relay::Status;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// The pause doubles while asking leads to nothing.
const LOOK_EVERY: Duration = Duration::from_millis(50);
const LOOK_EVERY_MAX: Duration = Duration::from_secs(1);
/// Cores that are asked at a time.
const AT_ONCE: usize = 32;

type Said = BTreeMap<NodeId, Status>;

impl Partitions {
    /// It has data and should not, or it has no leader and may be unable to elect one.
    pub(super) fn is_unsure(&self, replica: &Replica, placement: &Placement) -> bool {
        let state = replica.state.borrow();
        let is_stranded = state.group.leader().is_none() && !placement.can_elect_without(state.group.members(), |_| true);
        let is_holder = placement.holders().contains(&self.me);
        if state.has_data() {
            !is_holder || is_stranded || state.applied.is_restored
        } else {
            is_stranded && placement.owners.contains(&self.me)
        }
    }

    pub(super) async fn keep_looking(self: Rc<Partitions>) {
        let mut pause = LOOK_EVERY;
        while !self.is_ending() {
            self.io.sleep(pause).await;
            let is_unsure =
                |replica: &Rc<Replica>| self.placement(replica.token_range.vnode).is_some_and(|it| self.is_unsure(replica, &it));
            let unsure: Vec<_> = self.work.unsure.take().into_iter().filter_map(|vnode| self.replica(vnode)).filter(is_unsure).collect();
            pause = if unsure.is_empty() { LOOK_EVERY } else { (pause * 2).min(LOOK_EVERY_MAX) };
            self.work.unsure.borrow_mut().extend(unsure.iter().map(|replica| replica.token_range.vnode));
            let (said, mut gone) = (self.ask_all(&unsure).await, Vec::new());
            for (replica, said) in unsure.into_iter().zip(said) {
                if self.judge(&replica, &said) {
                    gone.push(replica);
                }
                if self.io.slice_is_over() {
                    self.io.yield_now().await;
                }
            }
            self.drop_data(&gone).await;
        }
    }

    /// What every node says of each of these groups, this one among them.
    async fn ask_all(&self, replicas: &[Rc<Replica>]) -> Vec<Said> {
        let mut said: Vec<Said> = replicas.iter().map(|replica| [(self.me, self.status(replica))].into()).collect();
        let mut questions: BTreeMap<(NodeId, u16), Vec<usize>> = BTreeMap::new();
        for node in self.nodes().into_iter().filter(|node| *node != self.me) {
            for (at, replica) in replicas.iter().enumerate() {
                questions.entry((node, self.core_at(node, replica.token_range.vnode).core)).or_default().push(at);
            }
        }
        for some in Vec::from_iter(questions).chunks(AT_ONCE) {
            let ask = async |((node, _), places): &((NodeId, u16), Vec<usize>)| {
                self.statuses_of(*node, &places.iter().map(|at| replicas[*at].token_range.vnode).collect::<Vec<_>>()).await
            };
            for (((node, _), places), statuses) in some.iter().zip(all(some.iter().map(ask).collect()).await) {
                places.iter().zip(statuses.unwrap_or_default()).for_each(|(at, status)| _ = said[*at].insert(*node, status));
            }
        }
        said
    }

    /// The ids of all nodes.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.cluster.as_ref().map_or(vec![self.me], |cluster| cluster.topology().nodes().iter().map(|node| node.spec.id).collect())
    }

    /// Founds the group if that is this replica's task. True: the partition has moved away, and its data is to be dropped.
    fn judge(&self, replica: &Rc<Replica>, said: &Said) -> bool {
        let (vnode, status) = (replica.token_range.vnode, self.status(replica));
        let Some(placement) = self.placement(vnode).filter(|_| said[&self.me] == status) else { return false };
        let state = replica.state.borrow();
        let (applied, is_free) = (state.applied.clone(), state.chore.is_none() && self.is_free_for(replica, self.me));
        let members = if applied.is_restored { Rc::default() } else { state.group.members().clone() };
        drop(state);
        let (order, leading) = (preference(&placement), said.values().find(|other| other.serves));
        let rank = |node| u64::MAX - order.iter().position(|known| *known == node).unwrap_or(order.len()) as u64;
        if let Some((id, members)) = placement.founding_by(self.me, &members, said, rank).filter(|_| is_free) {
            self.found(replica, id, members);
        } else if applied.is_restored && leading.is_some_and(|leader| leader.last.0 == status.last.0) {
            // Its log is that of a living group, so the flag was given once too often.
            replica.state.borrow_mut().applied.is_restored = false;
            self.drive(replica, |group, out| group.relog(out));
        } else if !placement.holders().contains(&self.me)
            && leading.is_some_and(|leader| leader.epoch == placement.epoch && leader.settled_epoch >= placement.since)
            && replica.state.borrow().chore.is_none()
        {
            let dropped = applied.dropped.max(EntryId { term: status.last.0, index: status.last.1 });
            // Until the data is void, `whole_at` says that there is some.
            self.begin_anew(replica, Applied { dropped, whole_at: 1, ..Applied::default() });
            replica.state.borrow_mut().chore = Some(Chore::Dropping);
            return true;
        }
        false
    }

    /// The new group begins with all entries of the old log, also undecided ones: a leader that is lost may have answered them.
    fn found(&self, replica: &Rc<Replica>, id: EntryId, members: Members) {
        let mut state = replica.state.borrow_mut();
        let mut applied = state.applied.clone();
        // If the engine refuses some of it, the next try begins with the same.
        state.applied.whole_at = applied.whole_at.max(state.group.last().index);
        for entry in &state.journal.entries {
            let mut batch = Batch::new(false);
            if apply(&mut batch, replica, &mut applied, entry).is_err() || !batch.is_empty() && self.engine.write_admitted(&batch).is_err()
            {
                return;
            }
        }
        drop(state);
        self.begin_anew(replica, Applied { id, members: Rc::new(members), whole_at: 0, is_restored: false, ..applied });
    }

    /// Makes the data of replicas void, once the disk knows that they have none.
    async fn drop_data(&self, replicas: &[Rc<Replica>]) {
        let mut by_incarnation: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        for replica in replicas {
            self.save(replica);
            if !replica.state.borrow().journal.is_stuck {
                by_incarnation.entry(self.engine.incarnation(replica.token_range.vnode)).or_default().push(replica.token_range.vnode);
            }
        }
        for (incarnation, vnodes) in by_incarnation {
            // This flushes first. A disk that fails is told by those who ask for data.
            if self.engine.void_vnodes(&vnodes, |namespace, _| is_replicated(namespace), incarnation).await.is_ok() {
                for replica in vnodes.into_iter().filter_map(|vnode| self.replica(vnode)) {
                    replica.state.borrow_mut().applied.whole_at = 0;
                    self.drive(&replica, |group, out| group.relog(out));
                }
            }
        }
        replicas.iter().for_each(|replica| replica.state.borrow_mut().chore = None);
    }

    /// Of these moving vnodes, those whose groups lack the members that they are on their way to. They may not change hands yet.
    pub(crate) async fn unmoved(&self, vnodes: Vec<u32>) -> Vec<Unmoved> {
        if !self.life.is_on.get() && !self.namespaces().has_strict() {
            return Vec::new();
        }
        let nodes = self.nodes();
        let seats: BTreeMap<_, _> = nodes.iter().copied().zip(all(nodes.iter().map(|node| self.seats_of(*node)).collect()).await).collect();
        let seat = |node, vnode: u32| seats.get(&node)?.as_ref().map(|seats| seats[vnode as usize]);
        let has_moved = |vnode| {
            let Some(placement) = self.placement(vnode) else { return false };
            let is_settled = |node| seat(node, vnode).is_some_and(|seat| seat.settled_epoch >= placement.since);
            // A newcomer says so itself, since it may have lost its disk.
            nodes.iter().copied().any(is_settled) && placement.newcomers().all(is_settled)
        };
        let has_leader = |vnode| nodes.iter().any(|node| seat(*node, vnode).is_some_and(|seat| seat.is_ready));
        vnodes.into_iter().filter(|vnode| !has_moved(*vnode)).map(|vnode| Unmoved { vnode, has_leader: has_leader(vnode) }).collect()
    }
}
