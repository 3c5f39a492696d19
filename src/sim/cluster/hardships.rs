//! Several things befall a cluster at once, and each key keeps one good copy (rules T8, T9 and T11).
//!
//! A seed draws which nodes die for good, which rot, which fill up, and which is away for hours. The operator does only what the status and
//! the refusals advise. The status may say that all keys are served only while they are. In the end each replica must have exactly the
//! last value of each key.

use super::losses::create;
use super::operator::{LEAVE, WEIGHT, ids_of};
use super::orders::{self, COPIES};
use super::{COMPARED, Run, STUCK, address};
use crate::checks::final_look::Quiet;
use crate::clients::workload::{Keyspace, key_name};
use crate::faults::ages::DAY_MS;
use crate::faults::fates::any_of;
use ringkv_base::limits::{RF_DEFAULT, RFS};
use ringkv_base::record::{Version, token_of, vnode_of};
use ringkv_client::Answer;
use ringkv_cluster::quorum::majority;
use ringkv_cluster::topology::Topology;
use ringkv_io::SocketAddr;
use ringkv_wire::command::{Command, Condition, Delete, Level, LevelsAsked, Put, WriteOptions};
use std::time::Duration;

/// What runs count.
pub(crate) const SEVERAL_DEAD: &str = "several nodes dead";
pub(crate) const SEVERAL_ROTTEN: &str = "several nodes rotten";
pub(crate) const SEVERAL_FULL: &str = "several disks full";
pub(crate) const CAUGHT_UP: &str = "node caught up while another was dead";
/// These runs wait a lot, and frequent purges would take most of their CPU.
pub(super) const LAG_MS: u64 = 4000;
/// By then all know who is dead and who is back, and each vnode has had a purge.
const KNOWN: Duration = Duration::from_secs(5);

/// What befalls which nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct Hardship {
    pub dead: Vec<usize>,
    pub away: Option<usize>,
    pub rotten: Vec<usize>,
    pub full: Vec<usize>,
    /// The namespace gets so many replicas at the end.
    pub replicas: Option<usize>,
}

/// The keys of a trial.
pub(super) struct Keys {
    pub space: Keyspace,
    /// The last acknowledged write of each key; `None` is a delete.
    pub known: Vec<Option<Version>>,
}

fn count_among(topology: &Topology, vnode: u32, rf: usize, nodes: &[usize]) -> (usize, usize) {
    let among = nodes.iter().filter(|node| topology.owns(**node as u64 + 1, vnode, rf)).count();
    (among, topology.replicas(vnode, rf).owners.len())
}

/// Whether the members and all vnodes keep a majority without these nodes.
fn keeps_majorities(topology: &Topology, gone: &[usize]) -> bool {
    let factors = || topology.factors().filter(|rf| *rf > 1);
    let of_vnodes = (0..topology.vnodes()).flat_map(|vnode| factors().map(move |rf| count_among(topology, vnode, rf, gone)));
    of_vnodes.chain([(gone.len(), topology.nodes().len())]).all(|(among, all)| all - among >= majority(all))
}

impl Run {
    /// Whether this run ends with `suffer`.
    pub(super) fn wants_hardship(&mut self) -> bool {
        self.setup.faults.crash && self.air.is_some() && self.operator.known().nodes().len() >= RF_DEFAULT && self.prng.one_in(2)
    }

    pub(super) fn draw_hardship(&mut self) -> Hardship {
        let ((topology, mut members), mut it) = (self.members(), Hardship::default());
        let [dies, is_away, rots, fills] = [2, 2, 2, 3].map(|one_in| self.prng.one_in(one_in));
        while !members.is_empty() {
            let node = members.swap_remove(self.prng.below(members.len() as u64) as usize);
            let may_go = keeps_majorities(&topology, &[&it.dead, it.away.as_slice(), &[node]].concat());
            if is_away && it.away.is_none() && self.ages.is_some() {
                it.away = Some(node);
            } else if dies && topology.nodes().len() - it.dead.len() > RF_DEFAULT && (may_go || it.dead.is_empty()) {
                it.dead.push(node);
            }
        }
        for node in self.members().1.into_iter().filter(|node| !it.dead.contains(node)) {
            let harmed = [&it.dead[..], &it.rotten, &[node]].concat();
            let spares_a_copy =
                (0..topology.vnodes()).map(|vnode| count_among(&topology, vnode, RF_DEFAULT, &harmed)).all(|(of, all)| of < all);
            it.rotten.extend((rots && spares_a_copy && !self.prng.one_in(4)).then_some(node));
            it.full.extend((fills && !self.prng.one_in(4)).then_some(node));
        }
        Hardship { replicas: self.prng.one_in(3).then(|| any_of(&mut self.prng, &RFS)), ..it }
    }

    pub(super) fn suffer(&mut self, it: &Hardship) -> Result<(), String> {
        self.note(format!("{it:?}, counted from 0"));
        self.resume_operator();
        let node = self.any_member();
        let space = self.converse("making a namespace", async move |io| create(&io, node, RF_DEFAULT).await)?;
        let keys = &mut Keys { space, known: vec![None; space.keys as usize] };
        self.world.run_for(COMPARED);
        for _ in 0..3 {
            self.write(keys, &[])?;
        }
        self.leap(DAY_MS);
        self.world.run_for(KNOWN);
        it.dead.iter().for_each(|node| self.bury(*node));
        self.world.run_for(KNOWN);
        it.away.map_or(Ok(()), |node| self.miss_hours(keys, node, &it.dead))?;
        for _ in 0..3 {
            self.write(keys, &[])?;
        }
        // Now each live replica has the last write, so any one of them is a good copy.
        self.await_replicas(keys)?;
        it.rotten.iter().for_each(|node| self.rot_tables(*node));
        for (nodes, what) in [(&it.dead, SEVERAL_DEAD), (&it.rotten, SEVERAL_ROTTEN), (&it.full, SEVERAL_FULL)] {
            (nodes.len() > 1).then(|| self.happened(what));
        }
        self.say("scrub").map(drop)?;
        self.world.run_for(2 * KNOWN);
        // Only a scrub tells the status of damage that no read has met.
        if self.has_scrubs() {
            self.check_status(keys, &[])?;
        }
        if it.dead.len() > 1 && self.prng.one_in(2) {
            self.order(format!("leave {}", ids_of(&it.dead)), LEAVE);
        }
        self.await_moves()?;
        if !it.full.is_empty() {
            self.fill_disks(keys, &it.full)?;
        }
        if let Some(replicas) = it.replicas {
            self.order(format!("replicas {replicas} kept{RF_DEFAULT}"), COPIES);
            self.write(keys, &[])?;
            self.await_moves()?;
            keys.space.replicas = replicas;
        }
        self.await_replicas(keys)?;
        self.await_status("all keys are served", |status| status.contains("\"all_keys_served\":true"))
    }

    fn any_member(&mut self) -> SocketAddr {
        let ids = Vec::from_iter(self.operator.known().members().map(|node| node.spec.id as usize - 1));
        let up = Vec::from_iter(ids.iter().filter(|node| self.nodes[**node].life.is_some()));
        address(self.nodes[self.prng.pick(&up).map_or(ids[0], |node| **node)].machine)
    }

    /// A member's answer to some words, or its refusal.
    pub(super) fn say(&mut self, words: &'static str) -> Result<String, String> {
        let node = self.any_member();
        self.converse(words, async move |io| match orders::send(&mut Quiet::open(io.clone(), node).await?, words).await? {
            Ok(Answer::Text(text)) => Ok(text),
            other => Ok(format!("{other:?}")),
        })
    }

    fn await_status(&mut self, what: &str, holds: impl Fn(&str) -> bool) -> Result<(), String> {
        let until = self.world.now().plus(STUCK);
        loop {
            match self.say("--json status")? {
                status if holds(&status) => return Ok(()),
                status if self.world.now() >= until => return Err(format!("the status never says that {what}: {status}")),
                _ => self.world.run_for(Duration::from_millis(500)),
            }
        }
    }

    /// Puts or deletes about half of the keys, but none that two of the `gone` nodes own. Some values lie in chunks.
    pub(super) fn write(&mut self, keys: &mut Keys, gone: &[usize]) -> Result<(), String> {
        let node = self.any_member();
        self.write_at(node, keys, gone)
    }

    pub(super) fn write_at(&mut self, node: SocketAddr, keys: &mut Keys, gone: &[usize]) -> Result<(), String> {
        let (namespace, topology, mut prng) = (keys.space.namespace, self.operator.known(), self.prng.fork());
        let is_served = |key| count_among(&topology, vnode_of(token_of(&key_name(key)), topology.vnodes()), RF_DEFAULT, gone).0 < 2;
        let chosen = Vec::from_iter((0..keys.space.keys).filter(|key| prng.one_in(2) && is_served(*key)));
        let written = self.converse("writing keys", async move |io| {
            let (mut quiet, mut written) = (Quiet::open(io.clone(), node).await?, Vec::new());
            for number in chosen {
                let (key, condition, write) = (&key_name(number), Condition::Always, WriteOptions::default());
                let bytes = if prng.one_in(30) { 70_000 } else { prng.below(4) * 1_500 };
                let value = &vec![number as u8; bytes as usize];
                let command = || match bytes {
                    0 => Command::Delete(Delete { key, condition, write }),
                    _ => Command::Put(Put { key, value, ttl_ms: 0, condition, write }),
                };
                written.push((number, (bytes > 0).then_some(quiet.insist(namespace, command).await?)));
            }
            Ok(written)
        })?;
        written.into_iter().for_each(|(key, version)| keys.known[key as usize] = version);
        Ok(())
    }

    /// Reads the keys that are meant through a node. Each must show its last acknowledged write.
    fn read(&mut self, keys: &Keys, (node, level): (SocketAddr, Level), is_meant: impl Fn(&[u8]) -> bool) -> Result<(), String> {
        let (namespace, known) = (keys.space.namespace, (0..).zip(keys.known.clone()));
        let known = Vec::from_iter(known.filter(|(key, _)| is_meant(&key_name(*key))));
        self.converse("reading keys", async move |io| {
            let mut quiet = Quiet::open(io.clone(), node).await?;
            quiet.set_levels(LevelsAsked::both(level));
            for (key, last) in known {
                let shown = match quiet.ask(namespace, Command::Get { key: &key_name(key) }).await? {
                    Ok(Answer::Absent) => None,
                    Ok(Answer::Value(found)) if found.value.iter().all(|byte| *byte == key as u8) => Some(found.version),
                    other => return Err(format!("kept key {key} is answered at {node} with {other:?}")),
                };
                if shown != last {
                    return Err(format!("kept key {key} is {shown:?} at {node}, and its last write {last:?}"));
                }
            }
            Ok(())
        })
    }

    fn read_replica(&mut self, keys: &Keys, node: usize) -> Result<(), String> {
        let topology = self.operator.known();
        let is_own = |key: &[u8]| topology.owns(node as u64 + 1, vnode_of(token_of(key), topology.vnodes()), keys.space.replicas);
        self.read(keys, (address(self.nodes[node].machine), Level::One), is_own)
    }

    pub(super) fn await_replicas(&mut self, keys: &Keys) -> Result<(), String> {
        let until = self.world.now().plus(STUCK);
        for node in 0..self.nodes.len() {
            while self.nodes[node].life.is_some()
                && let Err(why) = self.read_replica(keys, node)
            {
                if self.world.now() >= until {
                    return Err(why);
                }
                self.world.run_for(Duration::from_millis(500));
            }
        }
        Ok(())
    }

    /// A node is away until its hints have expired. It must have all that it has missed when the status says so.
    fn miss_hours(&mut self, keys: &mut Keys, node: usize, dead: &[usize]) -> Result<(), String> {
        self.fall(node, false);
        self.world.run_for(KNOWN);
        self.write(keys, &[dead, &[node]].concat())?;
        self.leap(DAY_MS);
        self.world.run_for(KNOWN);
        self.calm();
        self.world.run_for(KNOWN);
        self.await_status("all have caught up", |status| !status.contains("\"caught_up\":false"))?;
        (!dead.is_empty()).then(|| self.happened(CAUGHT_UP));
        self.read_replica(keys, node).map_err(|why| format!("the status says that node {} has caught up: {why}", node + 1))
    }

    /// Puts other keys of all vnodes. Returns the first refusal.
    fn put_others(&mut self, keys: &Keys, bytes: usize) -> Result<(), String> {
        let node = self.any_member();
        self.put_others_at(node, keys, bytes)
    }

    fn put_others_at(&mut self, node: SocketAddr, keys: &Keys, bytes: usize) -> Result<(), String> {
        let (namespace, salt) = (keys.space.namespace, self.prng.next_u64());
        self.converse("writing other keys", async move |io| {
            let (mut quiet, value) = (Quiet::open(io.clone(), node).await?, &vec![1; bytes]);
            for key in (0..48).map(|number| format!("other {salt} {number}")) {
                let put = Put { key: key.as_bytes(), value, ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
                quiet.insist(namespace, || Command::Put(put.clone())).await?;
            }
            Ok(())
        })
    }

    /// Rule T11. A disk may fill up during the check, so the status is asked before and after it.
    fn check_status(&mut self, keys: &Keys, full: &[usize]) -> Result<(), String> {
        let is_served = |run: &mut Run| run.say("--json status").map(|status| status.contains("\"all_keys_served\":true"));
        let node = self.any_member();
        if is_served(self)?
            && let Err(why) = self.read(keys, (node, Level::Quorum), |_| true).and_then(|()| self.put_others(keys, 1))
        {
            self.world.run_for(Duration::from_millis(250));
            if full.is_empty() || is_served(self)? && self.refuses_where_serving(keys)? && is_served(self)? {
                return Err(format!("the status says that all keys are served: {why}"));
            }
        }
        Ok(())
    }

    /// Whether a node refuses puts though the status counts it as serving. Clients leave the other nodes.
    fn refuses_where_serving(&mut self, keys: &Keys) -> Result<bool, String> {
        // `members` would stop the operator, who has more to order.
        for node in Vec::from_iter(self.operator.known().nodes().iter().map(|node| node.spec.id as usize - 1)) {
            if self.is_serving(node)? && self.put_others_at(address(self.nodes[node].machine), keys, 1).is_err() && self.is_serving(node)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_serving(&mut self, node: usize) -> Result<bool, String> {
        let status: serde_json::Value = self.say("--json status")?.parse().map_err(|why| format!("the status is no JSON: {why}"))?;
        let row = status["nodes"].as_array().into_iter().flatten().find(|row| row["id"] == node + 1);
        row.and_then(|row| row["serving"].as_bool()).ok_or_else(|| format!("the status lacks node {}: {status}", node + 1))
    }

    /// Data fills these disks. Reads go on, and a change is decided.
    fn fill_disks(&mut self, keys: &Keys, nodes: &[usize]) -> Result<(), String> {
        self.world.run_for(COMPARED);
        for machine in nodes.iter().map(|node| self.nodes[*node].machine) {
            self.world.set_capacity(machine, self.world.disk_bytes(machine) + self.prng.below(100_000));
        }
        let _refused = (0..10).try_for_each(|_| self.put_others(keys, 6_000));
        self.world.run_for(COMPARED);
        self.check_status(keys, nodes)?;
        let (node, epoch, until) = (self.any_member(), self.operator.known().epoch(), self.world.now().plus(STUCK));
        self.read(keys, (node, Level::Quorum), |_| true).map_err(|why| format!("disks are full: {why}"))?;
        self.order(format!("weight {} 7", nodes[0] + 1), WEIGHT);
        while self.operator.known().epoch() == epoch {
            if self.world.now() >= until {
                let status = self.say("status")?;
                self.note(status);
                return Err(format!("disks are full, and no change is decided: {}", self.operator.waits_for.take()));
            }
            self.world.run_for(Duration::from_millis(100));
        }
        nodes.iter().for_each(|node| self.cure(*node));
        self.world.run_for(KNOWN);
        self.await_moves()
    }
}
