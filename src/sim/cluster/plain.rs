//! The clients of `cargo sim --cluster`, which use plain values at a quorum, and the checks at the end of their run.

use super::{COMPARED, FIVE_REPLICAS, LATE_MS_MAX, ONE_REPLICA, Run, STUCK, address};
use crate::checks::agree::{AGREE_MAX, all_agree};
use crate::checks::buried::{all_absent, fill};
use crate::checks::final_look::Quiet;
use crate::clients::scans::{keep_scanning, read_all, scan_all};
use crate::clients::workload::{FIRST_NAMESPACE, Keyspace, SimClient, key_name};
use crate::faults::revenants::{Dead, put_and_delete_all};
use ringkv_base::limits::{CLOCK_SKEW_MS_MAX, RF_DEFAULT};
use ringkv_base::prng::Prng;
use ringkv_base::record::{token_of, vnode_of};
use ringkv_base::time::{Mono, hlc_ms};
use ringkv_client::Answer;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::topology::Topology;
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_wire::command::{Command, Compression, Durability, LevelsAsked, NamespaceSpec};
use std::time::Duration;

/// By then every vnode has had a session, and merges have dropped what is below its floor.
const FORGOTTEN_MAX: Duration = Duration::from_secs(60);
/// Links that were broken are up again by now.
const HEALED: Duration = Duration::from_secs(3);

impl Run {
    pub(super) fn judge_plain_values(&mut self) -> Result<(), String> {
        self.await_agreement()?;
        self.read_everywhere()?;
        if self.await_rest()? {
            self.read_everywhere()?;
        }
        let lag_ms = self.pace.lag_ms;
        self.forget_all()?;
        if self.wants_lost_founder() {
            return self.lose_founder();
        }
        let wants_hardship = self.wants_hardship();
        if !wants_hardship && !self.wants_losses() {
            return self.fail_one_by_one();
        }
        let lag_ms = if wants_hardship { super::hardships::LAG_MS } else { lag_ms };
        // `retry_the_dead` may have given its newcomer a longer lag. That node would refuse every purge.
        if std::mem::replace(&mut self.pace.lag_ms, lag_ms) != lag_ms {
            (0..self.nodes.len()).for_each(|node| self.fall(node, false));
            self.calm();
            self.world.run_for(HEALED);
        }
        match wants_hardship.then(|| self.draw_hardship()) {
            Some(hardship) => self.suffer(&hardship).and_then(|()| self.harm_one_of_two_copies()),
            None => self.lose_nodes(false),
        }
    }

    pub(super) fn start_plain_clients(&mut self) -> Result<(), String> {
        self.make_namespace()?;
        self.resizable = Some((if self.replicas == RF_DEFAULT { "default" } else { "clients" }, self.replicas));
        let io = self.add_user();
        let servers: Vec<SocketAddr> = self.nodes.iter().map(|node| address(node.machine)).collect();
        for _ in 0..self.prng.between(3, 7) {
            let pipeline = self.prng.between(1, 12) as usize;
            let client = SimClient::new(io.clone(), servers.clone(), self.shared.clone(), self.prng.fork(), pipeline);
            drop(io.spawn(Class::Foreground, client.run()));
        }
        if self.has_scans() {
            let (vnodes, prng) = (self.founding.vnodes(), Prng::new(self.setup.seed));
            drop(io.spawn(Class::Foreground, keep_scanning(io.clone(), servers, self.shared.clone(), vnodes, prng)));
        }
        Ok(())
    }

    /// A scan repairs what it reads, and so hides other planted bugs.
    fn has_scans(&self) -> bool {
        self.setup.planted.is_none_or(|planted| planted == Planted::ScanAsksOneReplica)
    }

    /// Every key through every node that is up, once links that were broken are up again.
    pub(super) fn read_everywhere(&mut self) -> Result<(), String> {
        self.world.run_for(HEALED);
        for node in (0..self.nodes.len()).filter(|node| self.nodes[*node].life.is_some()).collect::<Vec<usize>>() {
            self.read_everything(node).map_err(|why| format!("node {}: {why}", node + 1))?;
        }
        Ok(())
    }

    /// Every key through one node.
    fn read_everything(&mut self, node: usize) -> Result<(), String> {
        let (address, shared) = (address(self.nodes[node].machine), self.shared.clone());
        if self.has_scans() {
            let (shared, vnodes) = (shared.clone(), self.founding.vnodes());
            self.converse("the last scan", move |io| async move { scan_all(io, address, &shared, vnodes).await })?;
        }
        self.converse("the last look", move |io| async move { read_all(io, address, &shared).await })
    }

    /// The keys of the clients.
    pub(super) fn keyspace(&self) -> Keyspace {
        Keyspace { namespace: self.shared.namespaces[0].get(), replicas: self.replicas, keys: self.shared.keys }
    }

    /// The namespace of the clients, where it is not the default one.
    pub(super) fn make_namespace(&mut self) -> Result<(), String> {
        if self.replicas == RF_DEFAULT {
            return Ok(());
        }
        let (first, replicas) = (address(self.nodes[0].machine), self.replicas as u8);
        self.converse("making a namespace", move |io| make_namespace(io, first, replicas))?;
        self.shared.namespaces.iter().for_each(|namespace| namespace.set(FIRST_NAMESPACE + 1));
        // Nodes that are no members hear of it when they compare.
        self.world.run_for(COMPARED);
        self.happened(if self.replicas == 1 { ONE_REPLICA } else { FIVE_REPLICAS });
        Ok(())
    }

    /// Every replica of every key, asked alone, shows the same before long; and comparisons find that, too.
    pub(super) fn await_agreement(&mut self) -> Result<(), String> {
        let (topology, space) = (self.stop_operator(), self.keyspace());
        let members = topology.nodes().iter().map(|node| node.spec.id);
        let addresses = members.map(|id| (id, address(self.nodes[id as usize - 1].machine))).collect();
        self.converse("asking the replicas one by one", move |io| all_agree(io, addresses, topology, space))?;
        let until = self.world.now().plus(AGREE_MAX);
        loop {
            let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
            let differing: f64 = lives.map(|life| life.plan.registry.report().total("repair_differing")).sum();
            if differing == 0.0 {
                return Ok(());
            }
            if self.world.now() >= until {
                return Err(format!("replicas agree, and comparisons still find {differing} places that differ"));
            }
            self.world.run_for(Duration::from_millis(50));
        }
    }

    /// The members as things stand, by their places among `nodes`.
    pub(crate) fn members(&mut self) -> (Topology, Vec<usize>) {
        let topology = self.stop_operator();
        let members = topology.nodes().iter().map(|node| node.spec.id as usize - 1).collect();
        (topology, members)
    }

    /// What is deleted now is dropped from every disk before long.
    fn forget_all(&mut self) -> Result<(), String> {
        let (topology, members) = self.members();
        let (first, space) = (address(self.nodes[members[0]].machine), self.keyspace());
        let before: Vec<u64> = (0..self.nodes.len()).map(|node| self.figure(node, "forgotten_total")).collect();
        let dead = Dead::default();
        let told = dead.clone();
        self.converse("deleting everything", move |io| put_and_delete_all(io, first, space, told))?;
        let (deleted, until) = (self.world.now(), self.world.now().plus(FORGOTTEN_MAX));
        loop {
            self.correct_drift();
            let passed = self.world.now().since(deleted).as_millis() as u64;
            let lag_ms = |node: &usize| self.figure(*node, "forget_floor_lag_ms");
            let without: u64 = members.iter().map(|node| self.figure(*node, "forget_vnodes_without_floor")).sum();
            if without == 0 && members.iter().all(|node| lag_ms(node) + 500 < passed) {
                break;
            }
            if self.world.now() >= until {
                let lags: Vec<u64> = members.iter().map(lag_ms).collect();
                return Err(format!("floors do not rise after the faults: they lie {lags:?} ms back, and {without} vnodes have none"));
            }
            self.world.run_for(Duration::from_millis(100));
        }
        // A clock that was ahead has carried the versions along: floors pass these when the clocks have come there, hours later.
        let latest_ms = (self.shared.latest_ms)() + CLOCK_SKEW_MS_MAX;
        if dead.borrow().iter().all(|(_, version)| hlc_ms(version.hlc()) <= latest_ms) {
            self.dig(&topology, &members, &before, until)?;
        }
        // What comes late finds nothing that has forgotten it.
        self.world.run_for(Duration::from_millis(LATE_MS_MAX));
        self.await_agreement()?;
        self.converse("looking for the dead", move |io| all_absent(io, first, space))?;
        self.retry_the_dead(space, dead)
    }

    /// Writes until every member has dropped a tombstone of each of its keys since it had dropped so much; what was deleted is absent
    /// meanwhile, whoever has dropped it already.
    fn dig(&mut self, topology: &Topology, members: &[usize], before: &[u64], until: Mono) -> Result<(), String> {
        let (space, mut round) = (self.keyspace(), 0);
        let held = |node: usize| {
            let owners = |key| topology.replicas(vnode_of(token_of(&key_name(key)), topology.vnodes()), space.replicas).owners;
            let is_node = |owner: &u16| topology.nodes()[usize::from(*owner)].spec.id as usize == node + 1;
            (0..space.keys).filter(|key| owners(*key).iter().any(is_node)).count() as u64
        };
        loop {
            let is_kept = |node: &&usize| self.figure(**node, "forgotten_total") < before[**node] + held(**node);
            let Some(kept) = members.iter().find(is_kept) else { return Ok(()) };
            if self.world.now() >= until {
                let (dropped, all) = (self.figure(*kept, "forgotten_total") - before[*kept], held(*kept));
                return Err(format!(
                    "node {} drops {dropped} of {all} keys after {round} rounds, though its floors have passed them",
                    kept + 1
                ));
            }
            let asked = address(self.nodes[members[round as usize % members.len()]].machine);
            // Merges come with writes.
            self.converse("writing something else", move |io| fill(io, asked, space.namespace, round))?;
            self.converse("looking for the dead", move |io| all_absent(io, asked, space))?;
            self.world.run_for(Duration::from_millis(100));
            round += 1;
        }
    }
}

/// Makes the namespace that clients use. What it needs is decided first, and that may take until all founders have met.
/// Until it is there: the network may break a connection in the middle.
async fn make_namespace(io: Io, first: SocketAddr, replicas: u8) -> Result<(), String> {
    let until = io.now().plus(STUCK);
    loop {
        match try_to_make_namespace(&io, first, replicas).await {
            Ok(true) => return Ok(()),
            other if io.now() >= until => return Err(format!("a namespace is not there after all that time: {other:?}")),
            _ => io.sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Whether it is there.
async fn try_to_make_namespace(io: &Io, first: SocketAddr, replicas: u8) -> Result<bool, String> {
    let mut quiet = Quiet::open(io.clone(), first).await?;
    let (durability, compression, levels) = (Durability::Sync, Compression::None, LevelsAsked::default());
    let spec = NamespaceSpec { name: "clients", default_ttl_ms: 0, durability, compression, levels, replicas };
    match quiet.ask(0, Command::NamespaceMake(spec)).await? {
        Ok(Answer::Namespaces(rows)) => Ok(rows.iter().any(|row| row.id == FIRST_NAMESPACE + 1)),
        Err(why) if why.to_string().contains("of that name exists") => Ok(true),
        other => Err(format!("a namespace is answered with {other:?}")),
    }
}
