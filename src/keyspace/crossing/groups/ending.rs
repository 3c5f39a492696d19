//! Ends the groups that no map uses any more.
//!
//! 1. The first group logs that a group is *ending*. No new map gets it, and nodes move their sessions away from it.
//! 2. It asks that group to retire. Once the group has no session and no key, it logs that it takes no more sessions. It agrees when its
//!    outboxes are empty. From then on it can never have anything to deliver.
//! 3. The first group logs that the group has *ended*. Nodes remove its replicas. Each host acts as if the group had opened, settled and
//!    closed one more line (X6), and each coordinator drops its link.
//!
//! The number of such a group is never used again, so late news of its end is still true.

use super::super::Crossing;
use super::super::messages::{Reply, Request};
use crate::places::Part;
use ringkv_base::limits::VOLUMES;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_command::db::Space;
use ringkv_engine::EngineError;
use ringkv_peers::routing::RoutingTable;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::line::{Fence, LineId};
use std::rc::Rc;
use std::time::Duration;

const ANSWER_MAX: Duration = Duration::from_secs(10);
const PAGE_KEYS: usize = 1024;

impl Crossing {
    /// At the first group's leader: a routing table that has only the groups.
    pub fn routing_of_groups(&self) -> RoutingTable {
        let Some(groups) = &self.groups else { return RoutingTable::default() };
        let roster = groups.roster.borrow();
        let (ended, undecided) = roster.ended.split_at(groups.ended_decided.get());
        let [groups, ending] = [&roster.groups, &roster.ending].map(|list| [&list[..], undecided].concat());
        RoutingTable { groups, ending, ended: ended.to_vec(), ..RoutingTable::default() }
    }

    /// At a group's leader: counts a session until the result is dropped. None: the group has retired.
    pub fn admit_session(&self) -> Option<Rc<()>> {
        let groups = self.groups();
        (!groups.roster.borrow().ending.contains(&groups.me)).then(|| groups.sessions.clone())
    }

    fn is_unused(&self, group: GroupId) -> bool {
        let is_changing = Rc::strong_count(&self.groups().changes) > 1;
        !is_changing && (0..VOLUMES).all(|volume| !self.databases.map(volume).partitions().contains(&group))
    }

    /// At the first group's leader: takes each unused group one step further.
    pub(super) async fn end_unused(self: &Rc<Crossing>) -> Result<(), EngineError> {
        let (groups, engine) = (self.groups(), &self.common.engine);
        let mut unused = groups.roster.borrow().groups.clone();
        for volume in 0..VOLUMES {
            let used = self.databases.map(volume).partitions();
            unused.retain(|group| !used.contains(group));
        }
        let Some(seats) = unused.first().and_then(|_| groups.leading.nodes.seats()) else { return Ok(()) };
        if groups.roster.borrow().ended.len() >= seats.ended_max() {
            return Ok(());
        }
        for group in unused {
            let is_ending = groups.roster.borrow().ending.contains(&group);
            let has_retired = is_ending && self.ask_to_retire(group).await && self.may_end(group).await;
            let roster = &mut *groups.roster.borrow_mut();
            if has_retired && self.is_unused(group) {
                roster.groups.retain(|other| *other != group);
                roster.ending.retain(|other| *other != group);
                roster.ended.push(group);
                self.store_roster(roster);
            } else if !is_ending && self.is_unused(group) && roster.ending.len() + roster.ended.len() < seats.ended_max() {
                roster.ending.push(group);
                self.store_roster(roster);
            }
        }
        Receipt::of_all(engine).synced(engine).await?;
        groups.ended_decided.set(groups.roster.borrow().ended.len());
        Ok(())
    }

    async fn ask_to_retire(self: &Rc<Crossing>, group: GroupId) -> bool {
        let link = self.link(group);
        let has_all_rows = link.is_up() && link.line.borrow().outbox.is_empty();
        let asked = || self.common.io.within(ANSWER_MAX, self.ask(Part { partition: group, volume: 0 }, Request::Retire));
        has_all_rows && matches!(asked().await, Some(Ok(Reply::Done)))
    }

    /// Answers `Request::Retire`: `Done`, or `Again` if it is too early.
    pub(in crate::crossing) async fn retire(&self) -> Result<Reply, EngineError> {
        let (groups, engine) = (self.groups(), &self.common.engine);
        let is_idle = || groups.me != FIRST && Rc::strong_count(&groups.sessions) == 1 && !self.is_busy();
        if !is_idle() || self.may_have_keys().await? || !is_idle() {
            return Ok(Reply::Again);
        }
        // With rows of the feed, it is asked until they are trimmed.
        if std::mem::replace(&mut groups.roster.borrow_mut().ending, vec![groups.me]).is_empty() {
            self.store_roster(&groups.roster.borrow());
        }
        Receipt::of_all(engine).synced(engine).await?;
        Ok(if is_idle() && self.outbox_rows() == 0 { Reply::Done } else { Reply::Again })
    }

    async fn may_have_keys(&self) -> Result<bool, EngineError> {
        Ok(self.has_keys().await? || self.databases.all().any(|database| database.map().partitions().contains(&self.groups().me)))
    }

    pub(in crate::crossing) async fn has_keys(&self) -> Result<bool, EngineError> {
        for database in self.databases.all() {
            let mut from = Some(database.token_at(0));
            while let Some(token) = from {
                let (heads, next) = database.page(Space::Keys, token, PAGE_KEYS).await?;
                if !heads.is_empty() {
                    return Ok(true);
                }
                from = next;
                self.common.io.yield_now().await;
            }
        }
        Ok(false)
    }

    /// At a host: frees the locks of a guest that has ended.
    pub(super) async fn dismiss(&self, guest: GroupId) {
        let groups = self.groups();
        self.wait_for_rows(guest).await;
        let last = Fence { line: LineId { term: u64::MAX, number: 0 }, host_term: groups.leading.term };
        if groups.guests.borrow().current(guest).is_none() && groups.guests.borrow_mut().open(guest, last) {
            self.settle(guest, Vec::new());
            groups.guests.borrow_mut().close(guest);
            self.store_guest(guest, false);
        }
    }
}
