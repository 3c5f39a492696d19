//! Several nodes are lost for good, and the operator says `cluster lost` (rule T8).
//!
//! Namespaces of 1, 3 and 5 replicas have old keys, which lie below the floors, and new ones, which some survivors lack. A change may be
//! under way. Each key must then keep the newest value that any surviving owner has, and the plan must count the vnodes without one.

use super::operator::{CANCEL, WEIGHT, ids_of};
use super::orders::{self, REBALANCE};
use super::{COMPARED, Run, address};
use crate::checks::agree::{all_agree, newest_copies};
use crate::checks::final_look::Quiet;
use crate::clients::workload::{Keyspace, key_name};
use crate::conflicts::until_true;
use crate::faults::ages::DAY_MS;
use crate::faults::fates::any_of;
use ringkv_base::limits::{RF_DEFAULT, RF_MAX};
use ringkv_base::record::Version;
use ringkv_client::Answer;
use ringkv_cluster::topology::Topology;
use ringkv_io::{Io, SocketAddr};
use ringkv_wire::command::{Command, Condition, Put, WriteOptions};
use std::collections::BTreeMap;
use std::time::Duration;

/// What runs count.
pub(crate) const LOST: &str = "nodes given up";

const KEYS: u32 = 64;
/// By then each vnode has had a purge.
const FLOORS_RISE: Duration = Duration::from_secs(3);
/// By then the survivors have the same topology, and know who is dead.
const MISSED: Duration = Duration::from_secs(5);
/// A node says this until it knows who is gone and who is not.
const NOT_YET: [&str; 2] = ["is there; only nodes", "does not answer either"];
const NOT_NEEDED: &str = "nothing has to be lost";

/// Creates a namespace, unless it exists.
pub(super) async fn create(io: &Io, node: SocketAddr, replicas: usize) -> Result<Keyspace, String> {
    create_named(io, node, &format!("kept{replicas}"), replicas).await
}

pub(super) async fn create_named(io: &Io, node: SocketAddr, name: &str, replicas: usize) -> Result<Keyspace, String> {
    let mut found = None;
    until_true(io, async || {
        let mut quiet = Quiet::open(io.clone(), node).await?;
        let said = orders::send(&mut quiet, &format!("ns create {name} newest {replicas}")).await?;
        if let Ok(Answer::Namespaces(rows)) = quiet.ask(0, Command::NamespaceList).await? {
            found = rows.iter().find(|row| row.name == name).map(|row| row.id);
        }
        found.map(drop).ok_or_else(|| format!("a namespace is answered with {said:?}"))
    })
    .await?;
    Ok(Keyspace { namespace: found.expect("just seen"), replicas, keys: KEYS })
}

/// Puts every `step`th key. Returns the first refusal; later keys are tried all the same.
async fn put(io: &Io, node: SocketAddr, spaces: &[Keyspace], step: usize) -> Result<(), String> {
    let (mut quiet, mut outcome) = (Quiet::open(io.clone(), node).await?, Ok(()));
    for (space, key) in spaces.iter().flat_map(|space| (0..KEYS).step_by(step).map(move |key| (space, key_name(key)))) {
        let put = Put { key: &key, value: b"kept", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
        outcome = outcome.and(quiet.insist(space.namespace, || Command::Put(put.clone())).await.map(drop));
    }
    outcome
}

/// The node's answer or its refusal, once it knows who is gone.
async fn say(io: &Io, node: SocketAddr, words: &str) -> Result<Result<String, String>, String> {
    let mut said = Err(String::new());
    until_true(io, async || {
        said = match orders::send(&mut Quiet::open(io.clone(), node).await?, words).await? {
            Ok(Answer::Text(text)) => Ok(text),
            other => Err(format!("{other:?}")),
        };
        said.clone().err().filter(|why| NOT_YET.iter().any(|part| why.contains(part))).map_or(Ok(()), Err)
    })
    .await?;
    Ok(said)
}

/// The vnodes whose three copies all lie on these nodes.
fn vnodes_only_on(topology: &Topology, nodes: &[usize]) -> usize {
    let is_among = |owner: &u16| nodes.contains(&(topology.nodes()[usize::from(*owner)].spec.id as usize - 1));
    (0..topology.vnodes()).filter(|vnode| topology.replicas(*vnode, RF_DEFAULT).owners.iter().all(is_among)).count()
}

impl Run {
    /// Whether this run ends with `lose_nodes`.
    pub(crate) fn wants_losses(&mut self) -> bool {
        self.setup.faults.crash && self.air.is_some() && self.operator.known().nodes().len() > 1 && self.prng.one_in(2)
    }

    fn addresses(&self, nodes: &[usize]) -> BTreeMap<u64, SocketAddr> {
        nodes.iter().map(|node| (*node as u64 + 1, address(self.nodes[*node].machine))).collect()
    }

    /// See the top of this module. With `spares_a_copy`, each vnode keeps one of its three owners, and all replicas are up to date.
    pub(crate) fn lose_nodes(&mut self, spares_a_copy: bool) -> Result<(), String> {
        let (topology, mut left) = self.members();
        let mut lost = Vec::new();
        for _ in 0..any_of(&mut self.prng, &[2, 2, 2, 3, 4, 5]).min(left.len() - 1) {
            lost.push(left.swap_remove(self.prng.below(left.len() as u64) as usize));
            if spares_a_copy && vnodes_only_on(&topology, &lost) > 0 {
                left.extend(lost.pop());
            }
        }
        let mut factors = vec![RF_DEFAULT];
        factors.extend([RF_MAX, 1].into_iter().filter(|_| self.prng.one_in(2)));
        if lost.is_empty() { Ok(()) } else { self.lose(&lost, &left, factors, spares_a_copy) }
    }

    pub(super) fn lose(&mut self, lost: &[usize], left: &[usize], factors: Vec<usize>, is_calm: bool) -> Result<(), String> {
        self.resume_operator();
        let mut spaces = self.fill_namespaces(lost, left, factors, is_calm)?;
        for node in lost {
            self.bury(*node);
        }
        self.calm();
        self.look_at_operator();
        self.world.run_for(MISSED);
        // An order that still waits would meet another cluster.
        self.operator.withdraw();
        self.world.run_for(MISSED);
        let (before, survivors) = (self.operator.known(), self.addresses(left));
        let expected = self.newest_copies(&survivors, &before, &spaces)?;
        if !self.give_up(lost, left, &before)? {
            // The nodes leave instead. That is refused until the namespaces of one replica are removed.
            spaces.retain(|space| space.replicas > 1);
        }
        self.await_copies(left)?;
        let (after, members) = self.members();
        let members = self.addresses(&members);
        for space in spaces.clone() {
            let (members, after) = (members.clone(), after.clone());
            self.converse("asking the replicas one by one", move |io| all_agree(io, members, after, space)).map_err(as_loss)?;
        }
        let found = self.newest_copies(&members, &after, &spaces)?;
        for (space, (expected, found)) in spaces.iter().zip(expected.iter().zip(&found)) {
            if let Some((key, (expected, found))) = expected.iter().zip(found).enumerate().find(|(_, (expected, found))| found < expected) {
                return Err(as_loss(format!("key {key} with {} replicas was {expected:?}, and is {found:?}", space.replicas)));
            }
        }
        Ok(())
    }

    /// Creates a namespace for each factor, with old keys. Unless it `is_calm`, a survivor then misses new ones, and vnodes begin to move.
    fn fill_namespaces(&mut self, lost: &[usize], left: &[usize], factors: Vec<usize>, is_calm: bool) -> Result<Vec<Keyspace>, String> {
        let writer = address(self.nodes[lost[0]].machine);
        let mut spaces = Vec::new();
        for replicas in factors {
            spaces.push(self.converse("making a namespace", async move |io| create(&io, writer, replicas).await)?);
        }
        self.world.run_for(COMPARED);
        let (old, new) = (spaces.clone(), spaces.clone());
        self.converse("writing old keys", async move |io| put(&io, writer, &old, 1).await)?;
        self.leap(DAY_MS);
        self.world.run_for(FLOORS_RISE);
        if !is_calm && self.prng.one_in(2) {
            for node in left.iter().filter(|_| self.prng.one_in(2)).collect::<Vec<_>>() {
                lost.iter().for_each(|lost| self.cut(*lost, *node));
            }
            self.world.run_for(Duration::from_secs(1));
            // Keys without a quorum are refused.
            drop(self.converse("writing new keys", async move |io| put(&io, writer, &new, 2).await));
        } else if !is_calm && self.prng.one_in(2) {
            let (node, weight) = (self.prng.pick(left).expect("one is left") + 1, self.prng.between(1, 9));
            self.order(format!("weight {node} {weight}"), WEIGHT);
            self.world.run_for(Duration::from_millis(self.prng.below(400)));
        }
        Ok(spaces)
    }

    fn newest_copies(
        &mut self,
        nodes: &BTreeMap<u64, SocketAddr>,
        topology: &Topology,
        spaces: &[Keyspace],
    ) -> Result<Vec<Vec<Option<Version>>>, String> {
        let of_space = |space: &Keyspace| {
            let (nodes, topology, space) = (nodes.clone(), topology.clone(), *space);
            self.converse("asking the survivors", async move |io| newest_copies(&io, &nodes, &topology, space).await)
        };
        spaces.iter().map(of_space).collect()
    }

    /// Says `plan lost` and `lost`. Returns false if the cluster advises other changes.
    fn give_up(&mut self, lost: &[usize], left: &[usize], before: &Topology) -> Result<bool, String> {
        let asked = address(self.nodes[*self.prng.pick(left).expect("one is left")].machine);
        let words = format!("lost {}", ids_of(lost));
        self.note(format!("ordered: {words}"));
        let (plan, done) = self.converse("giving nodes up", async move |io| {
            let plan = say(&io, asked, &format!("plan {words}")).await?;
            Ok((plan, say(&io, asked, &words).await?))
        })?;
        match (plan, done) {
            (Ok(plan), Ok(done)) => {
                let (damage, gone) = (plan.lines().nth(1).unwrap_or_default(), vnodes_only_on(before, lost));
                if !done.ends_with(damage) || !damage.contains(&format!("; {gone} have lost all")) {
                    return Err(as_loss(format!("{gone} vnodes have no copy. The plan was: {damage}. The answer was: {done}")));
                }
                self.operator.await_epoch_of(&done);
                self.note(done);
                self.happened(LOST);
                Ok(true)
            }
            (Err(plan), Err(done)) if plan.contains(NOT_NEEDED) && done.contains(NOT_NEEDED) => Ok(false),
            other => Err(format!("plan lost and lost are answered with {other:?}")),
        }
    }

    /// Waits until all new copies are made. Meanwhile a survivor may lose power, and the operator may cancel.
    fn await_copies(&mut self, left: &[usize]) -> Result<(), String> {
        self.world.run_for(Duration::from_millis(self.prng.below(300)));
        if self.prng.one_in(2) {
            let node = *self.prng.pick(left).expect("one is left");
            self.fall(node, true);
        }
        if self.prng.one_in(3) {
            self.order("cancel".to_owned(), CANCEL);
            self.await_moves()?;
            self.order("rebalance".to_owned(), REBALANCE);
        }
        self.await_moves()?;
        self.calm();
        self.world.run_for(COMPARED);
        Ok(())
    }
}

fn as_loss(why: String) -> String {
    format!("after nodes were lost: {why}")
}
