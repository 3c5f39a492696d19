//! Sends a client of Redis Cluster to the node that leads a slot, and keeps its pipeline in order meanwhile.
//!
//! Such a client repeats redirected commands at the other node once it has all replies. So no later command of the same slot may run here,
//! or it would overtake them.

use super::Session;
use super::dispatch::Dispatcher;
use super::plan::REDIRECTED;
use crate::client::ALL_NODES;
use ringkv_base::record::slot_of;
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_peers::masters::{group_of_slot, reachable_leader};
use ringkv_wire::resp::{Args, RequestReader};
use std::time::Duration;

/// A client has sent all of its pipeline by this long after its last `MOVED`.
const REMEMBERED: Duration = Duration::from_secs(60);

impl Session {
    /// Marks the simple commands of the round that are redirected, and says whether there are any. No new slot is redirected if other
    /// requests are here behind them: those may name any keys.
    pub(super) fn plan_redirections(&mut self, reader: &RequestReader) -> bool {
        let count = self.round.planned.len();
        if count == 0 || self.client.about.borrow().port.slots_node().is_none_or(|node| node == ALL_NODES) {
            return false;
        }
        let (is_last, lanes) = (self.round.ahead.range(count - 1).end == reader.rest().len(), self.dispatcher.responder.lanes());
        if self.redis.common.io.now().since(self.dispatcher.moved.last.get()) > REMEMBERED {
            self.dispatcher.moved.slots.clear();
        }
        for at in 0..count {
            let ((row, group), key) = (self.round.planned[at], &reader.args_ahead(&self.round.ahead, at)[1]);
            let may_move = is_last && !lanes.leads(group) || self.dispatcher.moved.has(key);
            if let Some(error) = may_move.then(|| self.dispatcher.moved_to(row, slot_of(key))).flatten() {
                self.dispatcher.moved.slots.insert(slot_of(key));
                self.round.planned[at].1 = REDIRECTED;
                self.round.redirections.push(error);
            }
        }
        !self.round.redirections.is_empty()
    }
}

impl Dispatcher {
    /// The error for a command, if another node leads its slot.
    fn moved_to(&self, row: &CommandSpec, slot: u16) -> Option<String> {
        let (watcher, about) = (&self.redis.lanes.as_ref()?.watcher, self.client.about.borrow());
        let (contacts, routing) =
            watcher.nodes.contacts().zip(watcher.routing()).filter(|_| !about.reads_anywhere || !row.has_flag(Flag::ReadOnly))?;
        let leader = reachable_leader(&watcher.of(group_of_slot(routing.map(about.database)?.target(), slot)), &contacts);
        let contact = &contacts.nodes[&leader.filter(|node| *node != watcher.nodes.me())?];
        self.moved.last.set(watcher.io.now());
        Some(format!("MOVED {slot} {}:{}", contact.host, contact.port))
    }

    /// The error for any command whose first key has a slot that was redirected.
    pub(super) fn redirection(&self, row: &CommandSpec, args: Args<'_>) -> Option<String> {
        let mut first = None;
        if !self.moved.slots.is_empty() && self.redis.common.io.now().since(self.moved.last.get()) <= REMEMBERED {
            row.for_each_key(args, |key| _ = first.get_or_insert(key));
        }
        self.moved_to(row, slot_of(first.filter(|key| self.moved.has(key))?))
    }
}
