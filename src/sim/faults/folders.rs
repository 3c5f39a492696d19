//! What happens to data folders while their nodes are down: a folder is set back to a copy of some seconds ago, as with a snapshot of its
//! volume, or it goes on at a machine with another address.
//!
//! A node asks the others whether its folder is the newest before it starts, and afterwards those that did not answer (rule M3). Where the
//! simulated gossip is blocked nobody could answer, so nothing of this happens there. The others store what they know of it only every two
//! seconds. If it ran only for moments after the copy and all nodes were down, they may have forgotten that. Then the operator replaces it.

use crate::cluster::operator::Mistake;
use crate::cluster::{Run, STUCK, address, gossip_address, key};
use ringkv_base::prng::Prng;
use ringkv_base::time::{Mono, WallMs, hlc_ms};
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::gossip::past::{self, Judgement, LinkGate, judge};
use ringkv_cluster::gossip::{Config, Now, Timing};
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_engine::folder::recover::clock_ceiling;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::DiskImage;
use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

/// A folder was set back, and its node did not start or ended.
pub(crate) const SET_BACK: &str = "folder that was set back refused";
/// A node came back at another address.
pub(crate) const MOVED: &str = "node at another address";

/// By then others have heard of the ceilings that a node has made since: it raises them twice a second.
const COPY_AGE_MIN: Duration = Duration::from_secs(3);
/// Who is held for alive at its old address is started again after this time.
const HELD_FOR_ALIVE: Duration = Duration::from_millis(500);
const MOVES_MAX: u32 = 3;

/// What is to happen in a seed.
#[derive(Default)]
pub(crate) struct Folders {
    sets_back: bool,
    /// Who comes back elsewhere, and how often it still does. Were it all of them, only host names would help.
    moves: Option<(usize, u32)>,
    copy: Option<Copy>,
    /// The others may know nothing of what the folder that was set back has lost.
    may_be_forgotten: bool,
}

struct Copy {
    node: usize,
    disk: DiskImage,
    made: Mono,
    /// When its node last started, and the longest life that it has had since the copy.
    started: Option<Mono>,
    longest_life: Duration,
    were_all_down: bool,
    is_own_quorum: bool,
}

/// A node that does not know yet whether its folder is the newest.
pub(crate) struct Asking {
    ceiling_ms: WallMs,
    silent: Vec<usize>,
}

impl Run {
    pub(crate) fn draw_mishaps(&mut self) {
        let is_open = self.air.as_ref().is_some_and(|air| !air.was_blocked());
        let faults = self.setup.faults;
        let is_planted = self.setup.planted == Some(Planted::OlderFolderServes);
        // Its own: seeds are otherwise as they were.
        let mut prng = Prng::new(self.setup.seed ^ 0xF01D_E125);
        let (sets_back, moves) = (prng.one_in(2) || is_planted, prng.one_in(2));
        self.folders.sets_back = sets_back && is_open && faults.crash && faults.moves;
        if prng.one_in(3) || self.setup.planted == Some(Planted::MajorityNotAsked) {
            self.operator.mistake.set(Mistake::Wanted);
        }
        let node = prng.below(self.founding.nodes().len() as u64) as usize;
        // Clients know only the first addresses, so one founder must keep its own.
        let moves = moves && self.founding.nodes().len() > 1;
        self.folders.moves = (moves && is_open && faults.crash && !is_planted).then_some((node, MOVES_MAX));
    }

    /// The node has just fallen.
    pub(crate) fn befall_folder(&mut self, node: usize) {
        if let Some(copy) = &mut self.folders.copy {
            let life = copy.started.take_if(|_| copy.node == node).map(|started| self.world.now().since(started));
            copy.longest_life = copy.longest_life.max(life.unwrap_or_default());
            copy.were_all_down |= self.nodes.iter().all(|node| node.life.is_none());
        }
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
                self.folders.may_be_forgotten = copy.were_all_down && copy.longest_life < COPY_AGE_MIN;
                self.world.set_disk(machine, copy.disk);
                (self.nodes[node].is_set_back, self.nodes[node].is_own_quorum) = (true, copy.is_own_quorum);
                self.note(format!("the folder of node {} is set back by {:?}", node + 1, now.since(copy.made)));
            }
            Some(copy) => self.folders.copy = Some(copy),
            None if self.nodes[node].is_whole() => {
                let (disk, longest_life) = (self.world.copy_disk(machine), Duration::ZERO);
                let is_own_quorum = self.replicas == 1 || self.operator.known().members().count() == 1;
                self.folders.copy = Some(Copy { node, disk, made: now, started: None, longest_life, were_all_down: false, is_own_quorum });
            }
            None => {}
        }
    }

    /// Whether a node may start, as far as others remember it.
    pub(crate) fn may_start(&mut self, node: usize) -> bool {
        // The question of its last life has ended with that.
        self.nodes[node].asking = None;
        if let Some(copy) = self.folders.copy.as_mut().filter(|copy| copy.node == node) {
            copy.started = Some(self.world.now());
        }
        if self.air.is_none() || self.setup.planted == Some(Planted::OlderFolderServes) {
            return true;
        }
        let Some(ceiling_ms) = self.ceiling_ms(node) else { return true };
        let silent = (0..self.nodes.len()).filter(|other| *other != node).collect();
        self.nodes[node].asking = Some(Asking { ceiling_ms, silent });
        self.is_newest(node)
    }

    /// A node that nobody has answered holds its links. Only a set-back one does here: a real node asks again as soon as a link waits, and
    /// this run asks only between its turns.
    pub(crate) fn close_gate(&self, node: usize, registry: Option<&MemberRegistry>) {
        let is_unanswered = self.nodes[node].asking.as_ref().is_some_and(|asking| asking.silent.len() + 1 == self.nodes.len());
        if let Some(registry) = registry.filter(|_| is_unanswered && self.nodes[node].is_set_back) {
            *registry.gate() = LinkGate::Closed;
        }
    }

    /// Cuts the users off from a node that has lost data and is a quorum by its own topology. Until another node reaches it, no rule can
    /// tell it from a new cluster or from the last copy of its keys, and both of those must serve. The other nodes do reach it. It must
    /// end then, and must never change an answer of theirs.
    pub(crate) fn hide_own_quorum(&mut self, node: usize) {
        let founds_again = node == 0 && self.founding.nodes().len() == 1 && self.nodes[node].disks_lost > 0;
        if !founds_again && !self.nodes[node].is_own_quorum {
            return;
        }
        self.note(format!("node {} is a quorum by itself, and only other nodes reach it", node + 1));
        for user in &self.users {
            self.world.cut(*user, self.nodes[node].machine);
        }
    }

    /// How far the folder's clock had got; none where it has nothing yet.
    fn ceiling_ms(&mut self, node: usize) -> Option<WallMs> {
        let data = PathBuf::from(self.nodes[node].data());
        let told: Rc<RefCell<Option<Option<WallMs>>>> = Rc::default();
        let (tell, machine) = (told.clone(), self.nodes[node].machine);
        let task = self.world.start(machine, 0, &Wakers::new(1), move |io| async move {
            let ceiling = clock_ceiling(&io, &data).await.ok().flatten();
            *tell.borrow_mut() = Some(ceiling.map(hlc_ms));
        });
        self.world.run_until(STUCK, || told.borrow().is_some() && self.world.cores(machine) == 0);
        drop(task);
        told.take().flatten()
    }

    /// Asks those that have not answered yet. A node that is not the newest ends, and its place is another's from then on.
    pub(crate) fn is_newest(&mut self, node: usize) -> bool {
        let Some((air, mut asking)) = self.air.clone().zip(self.nodes[node].asking.take()) else { return true };
        let (me, machine) = (self.gossip_me(node), self.nodes[node].machine);
        let config = Config { cluster: self.founding.cluster(), vnodes: self.founding.vnodes(), key: key(), timing: Timing::default() };
        let now = Now { mono: self.world.now(), wall_ms: self.world.wall_ms(machine) };
        let question = past::question(&config, me, now);
        let mut memories = Vec::new();
        asking.silent.retain(|other| {
            let at = gossip_address(self.nodes[*other].machine);
            let memory = air.ask(machine, at, &question).and_then(|answer| past::memory(&config, me, &answer));
            let is_silent = !matches!(memory, Some(past::Memory::Marks(_)));
            memories.extend(memory);
            is_silent
        });
        let life = self.nodes[node].life.as_ref();
        let registry = life.and_then(|life| life.plan.cluster.as_ref()?.registry.clone());
        let own_ms = registry.as_ref().and_then(|registry| registry.first_mark()).unwrap_or(WallMs::MAX);
        match judge(&memories, asking.ceiling_ms, own_ms) {
            Judgement::RunsAt(_) if self.nodes[node].life.is_some() => true,
            Judgement::Newest if self.nodes[node].is_set_back && self.folders.may_be_forgotten => {
                self.note(format!("node {} is replaced: nobody remembers what its folder has lost", node + 1));
                self.bury(node);
                false
            }
            Judgement::Newest => {
                if let Some(registry) = registry.filter(|_| !memories.is_empty()) {
                    *registry.gate() = LinkGate::Open;
                }
                self.nodes[node].asking = Some(asking).filter(|asking| !asking.silent.is_empty());
                true
            }
            Judgement::RunsAt(at) => {
                self.note(format!("node {} is held for alive at {at}", node + 1));
                self.nodes[node].back_at = Some(self.world.now().plus(HELD_FOR_ALIVE));
                false
            }
            Judgement::Older { by_ms } => {
                if !self.nodes[node].is_set_back && self.nodes[node].disks_lost == 0 {
                    self.fail(format!("node {} is held for older by {by_ms} ms than it was, and its folder was never set back", node + 1));
                }
                self.note(format!("node {} ends: others know it {by_ms} ms further on", node + 1));
                self.happened(SET_BACK);
                self.bury(node);
                false
            }
        }
    }
}
