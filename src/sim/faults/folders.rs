//! What happens to data folders while their nodes are down: a folder is set back to a copy of some seconds ago, as with a snapshot of its
//! volume, or it goes on at a machine with another address.
//!
//! Nodes find out by themselves that a folder was set back (rules I1 to I3), and heal (I4). Nobody here knows better than they do. One
//! limit remains: a node that serves before any witness has answered trusts its disk. The run then checks the alarm.

use crate::cluster::operator::Mistake;
use crate::cluster::{Run, STUCK, address, gossip_address, key};
use ringkv_base::prng::Prng;
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::gossip::holder::{holder, question};
use ringkv_cluster::gossip::{Config, Now, Timing};
use ringkv_engine::folder::set_aside::SET_BACK as SET_BACK_FOLDER;
use ringkv_io::driver::op::OpenHow;
use ringkv_io::sim::DiskImage;
use ringkv_io::{Boxed, Io};
use ringkv_quorum::metadata::folder::ORDER;
use ringkv_runtime::plan::{Plan, StartFailure};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// A folder was set back, and its node did not start or ended.
pub(crate) const SET_BACK: &str = "folder that was set back refused";
/// Its node has then fetched its vnodes anew.
pub(crate) const HEALED: &str = "folder that was set back healed";
/// Its node was a quorum by itself, and has raised the alarm.
const ALARMED: &str = "folder that was set back served until a witness called";
pub(crate) const ALARM: &str = "clients may have missed those writes";
/// A node came back at another address.
pub(crate) const MOVED: &str = "node at another address";

/// By then the node has mostly run again, and acknowledged writes.
const COPY_AGE_MIN: Duration = Duration::from_secs(3);
/// Who is held for alive at its old address is started again after this time.
const HELD_FOR_ALIVE: Duration = Duration::from_millis(500);
/// After so long, systemd starts a node again that has ended with code 1.
const RESTART_AFTER: Duration = Duration::from_secs(1);
const MOVES_MAX: u32 = 3;

/// What is to happen in a seed.
#[derive(Default)]
pub(crate) struct Folders {
    sets_back: bool,
    /// Who comes back elsewhere, and how often it still does. Were it all of them, only host names would help.
    moves: Option<(usize, u32)>,
    copy: Option<Copy>,
    /// This node runs on a copy by whose topology it needs no other node for a quorum.
    own_quorum: Option<usize>,
    /// It has listened on that copy.
    has_served: bool,
    /// This node was refused, and has not healed yet.
    pub healing: Option<usize>,
    /// It has started empty, with the topology of this epoch.
    emptied_at: Option<u64>,
}

impl Folders {
    /// No further folder is set back or moved.
    pub(crate) fn end(&mut self) {
        (self.sets_back, self.moves, self.copy) = (false, None, None);
    }
}

/// Puts the order of rule I5 into the data folder, and then runs the core.
pub(crate) async fn order_founding(io: Io, plan: Arc<Plan>, core: Boxed<'static, Result<(), StartFailure>>) -> Result<(), StartFailure> {
    io.make_durable_dir(&plan.data).await.expect("no disk fails yet");
    io.open(&plan.data.join(ORDER), OpenHow::Create).await.expect("no disk fails yet");
    core.await
}

struct Copy {
    node: usize,
    disk: DiskImage,
    made: Mono,
    is_own_quorum: bool,
}

impl Run {
    pub(crate) fn draw_mishaps(&mut self) {
        let is_open = self.air.as_ref().is_some_and(|air| !air.was_blocked());
        let faults = self.setup.faults;
        // Its own: seeds are otherwise as they were.
        let mut prng = Prng::new(self.setup.seed ^ 0xF01D_E125);
        let (sets_back, moves) = (prng.one_in(2), prng.one_in(2));
        self.folders.sets_back = sets_back && self.air.is_some() && faults.crash && faults.moves;
        if prng.one_in(3) || self.setup.planted == Some(Planted::MajorityNotAsked) {
            self.operator.mistake.set(Mistake::Wanted);
        }
        let node = prng.below(self.founding.nodes().len() as u64) as usize;
        // Clients know only the first addresses, so one founder must keep its own.
        let moves = moves && self.founding.nodes().len() > 1;
        self.folders.moves = (moves && is_open && faults.crash).then_some((node, MOVES_MAX));
    }

    /// The node has just fallen.
    pub(crate) fn befall_folder(&mut self, node: usize) {
        if self.nodes[node].is_dead || !self.operator.all_know_founding() {
            return;
        }
        if let Some((_, left)) = self.folders.moves.as_mut().filter(|(moving, left)| *moving == node && *left > 0)
            && self.off_clock.is_none()
        {
            *left -= 1;
            self.nodes[node].machine = self.world.move_machine(self.nodes[node].machine);
            let native = address(self.nodes[node].machine);
            self.note(format!("node {} goes on at {native}", node + 1));
            self.set_addresses(node);
            self.happened(MOVED);
        } else if self.folders.sets_back {
            self.copy_or_set_back(node);
        }
    }

    /// There is a copy, which a folder will be set back to before long.
    pub(crate) fn awaits_copy(&self) -> bool {
        let age = self.folders.copy.as_ref().map(|copy| self.world.now().since(copy.made));
        age.is_some_and(|age| age < COPY_AGE_MIN * 2)
    }

    /// A node falls, so that its folder can be copied, or set back to the copy.
    pub(crate) fn look_at_copy(&mut self) {
        if !self.folders.sets_back || !self.operator.all_know_founding() || !self.may_lose(&self.operator.known()) {
            return;
        }
        let now = self.world.now();
        let node = match self.folders.copy {
            Some(Copy { node, made, .. }) if now.since(made) > COPY_AGE_MIN => node,
            Some(_) => return,
            None => (self.setup.seed % self.founding.nodes().len() as u64) as usize,
        };
        if self.nodes[node].life.is_some() && self.nodes[node].is_whole() {
            self.fall(node, true);
        }
    }

    fn copy_or_set_back(&mut self, node: usize) {
        let (now, machine) = (self.world.now(), self.nodes[node].machine);
        match self.folders.copy.take() {
            Some(copy) if copy.node == node && now.since(copy.made) > COPY_AGE_MIN && self.may_lose(&self.operator.known()) => {
                self.folders.sets_back = false;
                self.world.remember_disk(machine);
                self.world.set_disk(machine, copy.disk);
                (self.nodes[node].is_set_back, self.folders.own_quorum) = (true, copy.is_own_quorum.then_some(node));
                self.note(format!("the folder of node {} is set back by {:?}", node + 1, now.since(copy.made)));
            }
            Some(copy) => self.folders.copy = Some(copy),
            None if self.nodes[node].is_whole() => {
                let disk = self.world.copy_disk(machine);
                let is_own_quorum = self.replicas == 1 || self.operator.known().members().count() == 1;
                self.folders.copy = Some(Copy { node, disk, made: now, is_own_quorum });
            }
            None => {}
        }
    }

    /// Whether a node may start: the others do not hold it for alive at another address.
    pub(crate) fn may_start(&mut self, node: usize) -> bool {
        let Some(air) = self.air.clone() else { return true };
        let machine = self.nodes[node].machine;
        let config = Config { cluster: self.founding.cluster(), vnodes: self.founding.vnodes(), key: key(), timing: Timing::default() };
        let question = question(&config, self.gossip_me(node), Now { mono: self.world.now(), wall_ms: self.world.wall_ms(machine) });
        let mut others = self.nodes.iter().filter(|other| other.machine != machine);
        let Some(at) = others.find_map(|other| holder(&config, &air.ask(machine, gossip_address(other.machine), &question)?)) else {
            return true;
        };
        self.note(format!("node {} is held for alive at {at}", node + 1));
        self.nodes[node].back_at = Some(self.world.now().plus(HELD_FOR_ALIVE));
        false
    }

    /// The node has ended in order to heal. It starts again by itself, or by its service manager.
    pub(crate) fn let_heal(&mut self, node: usize, why: &StartFailure) {
        self.note(format!("node {} ends: {why}", node + 1));
        self.happened(SET_BACK);
        self.folders.healing = Some(node);
        let known = self.operator.known();
        let others_run = known.nodes().iter().map(|it| it.spec.id as usize - 1).all(|other| other == node || self.listens(other));
        self.nodes[node].told = (others_run && why.to_string().contains("name one with --join")).then_some(known);
        let pause = if matches!(why, StartFailure::Heals(_)) { Duration::ZERO } else { RESTART_AFTER };
        self.nodes[node].back_at = Some(self.world.now().plus(pause));
        self.folders.own_quorum.take_if(|_| !self.folders.has_served);
    }

    /// A node has healed when it has said that it fetches its vnodes, and the status shows no move after that.
    pub(crate) fn look_at_healing(&mut self, node: usize) {
        if !self.nodes[node].is_set_back || !self.listens(node) {
            return;
        }
        self.folders.has_served |= self.folders.own_quorum == Some(node);
        if self.folders.emptied_at.is_none() {
            let said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
            let epoch = |line: &String| line.split_once(SET_BACK_FOLDER)?.1.split_once(',')?.0.parse().ok();
            self.folders.emptied_at = said.iter().rev().find_map(epoch);
        }
        let known = self.operator.known();
        if self.folders.emptied_at.is_some_and(|epoch| known.epoch() >= epoch) && known.moving().len() == 0 {
            (self.nodes[node].is_set_back, self.folders.healing, self.folders.emptied_at) = (false, None, None);
            self.note(format!("node {} has healed", node + 1));
            self.happened(HEALED);
        }
    }

    /// A node has served from an old copy as a quorum by itself. No rule can tell that from a restart until another node reaches it.
    pub(crate) fn has_met_the_limit(&self) -> bool {
        self.folders.has_served
    }

    /// Ends such a run. Its clients may have missed writes, and the node must say so.
    pub(crate) fn check_alarm(&mut self) {
        self.shared.stop.set(true);
        self.calm();
        let (until, has_rung) = (self.world.now().plus(STUCK), |run: &Run| run.outcome.timeline.iter().any(|line| line.contains(ALARM)));
        while !has_rung(self) && self.world.now() < until {
            self.world.run_for(Duration::from_millis(50));
            self.look_after_nodes();
        }
        if !has_rung(self) {
            return self.fail("a node has served from a folder that was set back, and raises no alarm");
        }
        self.shared.checkers.iter().for_each(|checker| checker.borrow_mut().failures.clear());
        self.happened(ALARMED);
    }
}
