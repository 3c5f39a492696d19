//! Writes have only two copies. Then one of them is harmed, while the node with the other is down or is replaced (rules I6 to I8). Or
//! one is set back to just before those writes, around a power loss of all nodes (rules I1 to I4).
//!
//! The third replica returns, so the harmed node and the node that has missed the writes are a majority. They may refuse a key, but must
//! not show an older value. Only a loss that a node has announced, and that the operator has accepted, may take the missed writes back.

use super::hardships::Keys;
use super::losses::create_named;
use super::{COMPARED, Run, STUCK, address};
use crate::checks::final_look::Quiet;
use crate::clients::workload::key_name;
use crate::faults::fates::any_of;
use crate::faults::rot::ACCEPTED;
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::record::Version;
use ringkv_client::Answer;
use ringkv_wire::command::Command;
use std::time::Duration;

/// What runs count.
pub(crate) const OTHER_DOWN: &str = "one copy harmed while the other was down";
pub(crate) const OTHER_REPLACED: &str = "one copy harmed while the other was replaced";
pub(crate) const SET_BACK_RUNNING: &str = "one copy set back to a moment of its last life";
pub(crate) const SET_BACK_STOPPED: &str = "one copy set back to before its last start";

/// By then witnesses have stored a position from after a write. The manual promises this.
pub(super) const WITNESSED: Duration = Duration::from_millis(100);
const ROUNDS: usize = 3;
/// By then a node that has started has its links.
const LINKED: Duration = Duration::from_millis(300);

/// A get that takes longer waits for the node that is away, and will be refused.
const ANSWERED: Duration = Duration::from_millis(100);

/// The three owners of some keys.
pub(super) struct Roles {
    pub absent: usize,
    pub harmed: usize,
    pub other: usize,
    /// The other node never returns.
    pub is_replaced: bool,
    /// The time between the last write and the harm.
    pub pause: Duration,
}

impl Run {
    /// See the top of this module.
    pub(super) fn harm_one_of_two_copies(&mut self) -> Result<(), String> {
        (0..ROUNDS).try_for_each(|_| self.draw_two_copies())
    }

    fn draw_two_copies(&mut self) -> Result<(), String> {
        let topology = self.operator.known();
        let vnode = self.prng.below(topology.vnodes().into()) as u32;
        let node_of = |owner: &u16| topology.nodes()[usize::from(*owner)].spec.id as usize - 1;
        let mut owners = Vec::from_iter(topology.replicas(vnode, RF_DEFAULT).owners.iter().map(node_of));
        if owners.len() < RF_DEFAULT || !self.has_scrubs() {
            return Ok(());
        }
        owners.rotate_left(self.prng.below(RF_DEFAULT as u64) as usize);
        let (is_replaced, pause) = (self.prng.one_in(3), Duration::from_millis(self.prng.below(2_000)));
        let roles = Roles { absent: owners[0], harmed: owners[1], other: owners[2], is_replaced, pause };
        if self.prng.one_in(4) && self.may_lose(&topology) {
            let is_running = self.prng.one_in(2);
            return self.play_set_back(&Roles { pause: if is_running { WITNESSED } else { Duration::ZERO }, ..roles }, is_running);
        }
        // A harm of other files may end the node. With two nodes gone for good, the run would be one of `losses`.
        let harms = [Run::rot_anything, Run::rot_ends_of_logs, Run::set_part_back];
        let harm = if is_replaced { Run::rot_tables } else { any_of(&mut self.prng, &harms) };
        self.play_two_copies(&roles, harm)
    }

    /// A new namespace, whose keys are on all their replicas.
    fn make_keys(&mut self, node: usize) -> Result<Keys, String> {
        let (name, first) = (format!("twice{}", self.world.now().0), address(self.nodes[node].machine));
        let space = self.converse("making a namespace", async move |io| create_named(&io, first, &name, RF_DEFAULT).await)?;
        let mut keys = Keys { space, known: vec![None; space.keys as usize] };
        self.world.run_for(COMPARED);
        self.write(&mut keys, &[])?;
        self.await_replicas(&keys)?;
        Ok(keys)
    }

    /// The harmed node returns on a copy that was made while it ran, or else while it was down. Its witnesses run when it starts.
    pub(super) fn play_set_back(&mut self, &Roles { absent, harmed, other, pause, .. }: &Roles, is_running: bool) -> Result<(), String> {
        let (keys, machine) = (&mut self.make_keys(other)?, self.nodes[harmed].machine);
        self.fall(absent, false);
        if !is_running {
            self.fall(harmed, false);
        }
        let copy = self.world.copy_disk(machine);
        if !is_running {
            self.start(harmed);
            self.await_ready();
            self.world.run_for(LINKED);
        }
        // The coordinator keeps the hints, so they are set back with it.
        self.write_at(address(machine), keys, &[])?;
        self.world.run_for(pause);
        let running = Vec::from_iter((0..self.nodes.len()).filter(|node| self.nodes[*node].life.is_some()));
        running.iter().for_each(|node| self.fall(*node, true));
        // Later harms may bring back parts from before the healing.
        self.world.remember_disk(machine);
        self.world.set_disk(machine, copy);
        self.nodes[harmed].is_set_back = true;
        self.happened(if is_running { SET_BACK_RUNNING } else { SET_BACK_STOPPED });
        running.iter().filter(|node| **node != harmed).for_each(|node| self.start(*node));
        self.await_ready();
        self.start(harmed);
        self.await_ready();
        self.fall(other, true);
        self.start(absent);
        self.await_ready();
        self.world.run_for(LINKED);
        self.check_answers(keys, absent, None)?;
        self.calm();
        self.await_moves()?;
        self.await_replicas(keys)
    }

    pub(super) fn play_two_copies(&mut self, roles: &Roles, harm: impl FnOnce(&mut Run, usize)) -> Result<(), String> {
        let (&Roles { absent, harmed, other, is_replaced, pause }, first) = (roles, address(self.nodes[roles.other].machine));
        let keys = &mut self.make_keys(other)?;
        let (before, machine) = (keys.known.clone(), self.nodes[harmed].machine);
        if self.world.remembered_at(machine).is_none() {
            self.world.remember_disk(machine);
        }
        self.fall(absent, false);
        // The coordinator keeps the hints, so they are away with it.
        (0..3).try_for_each(|_| self.write_at(first, keys, &[]))?;
        self.world.run_for(pause);
        self.fall(other, true);
        self.nodes[other].back_at = None;
        if is_replaced {
            self.bury(other);
        }
        self.happened(if is_replaced { OTHER_REPLACED } else { OTHER_DOWN });
        let accepted = self.outcome.faults.get(ACCEPTED).copied();
        harm(self, harmed);
        if std::mem::take(&mut self.nodes[harmed].harms.awaits_start) {
            self.fall(harmed, false);
        }
        if self.nodes[harmed].life.is_none() {
            self.start(harmed);
        }
        self.start(absent);
        self.await_ready();
        self.world.run_for(LINKED);
        self.check_answers(keys, absent, None)?;
        self.calm();
        self.await_moves()?;
        if self.outcome.faults.get(ACCEPTED).copied() == accepted || !is_replaced {
            return self.await_replicas(keys);
        }
        self.world.run_for(COMPARED);
        self.check_answers(keys, absent, Some(before))
    }

    /// Reads all keys at QUORUM. Each must show its last write, or be refused. After an accepted loss none may be refused, and those that
    /// were written since `before` may show an older write.
    fn check_answers(&mut self, keys: &Keys, node: usize, before: Option<Vec<Option<Version>>>) -> Result<(), String> {
        let (namespace, known, node) = (keys.space.namespace, keys.known.clone(), address(self.nodes[node].machine));
        self.converse("reading keys of two copies", async move |io| {
            let mut quiet = Quiet::open(io.clone(), node).await?;
            for (key, last) in (0..).zip(known) {
                let patience = if before.is_some() { STUCK } else { ANSWERED };
                let Some(answer) = io.within(patience, quiet.ask(namespace, Command::Get { key: &key_name(key) })).await else {
                    quiet = Quiet::open(io.clone(), node).await?;
                    continue;
                };
                let shown = match answer? {
                    Ok(Answer::Absent) => None,
                    Ok(Answer::Value(found)) if found.value.iter().all(|byte| *byte == key as u8) => Some(found.version),
                    Err(_) if before.is_none() => continue,
                    other => return Err(format!("key {key} of two copies is answered with {other:?}")),
                };
                // A key that was absent before and after may have had a value in between.
                let is_given_up = before.as_ref().is_some_and(|before| before[key as usize] != last || last.is_none());
                if shown != last && !is_given_up {
                    return Err(format!("kept key {key} is {shown:?} at {node}, and its last write {last:?}"));
                }
            }
            Ok(())
        })
    }
}
