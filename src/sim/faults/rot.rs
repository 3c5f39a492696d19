//! Files of a node's data folder come to `harm` (rule T9), while it runs or while it is down. The node must mend itself, or refuse to run
//! with a message that names the place and the remedy. The operator knows only what the node says. He orders a scrub a little later.
//!
//! While clients work, one node rots at a time, because a new write may have only two copies. `hardships` lets several rot at once.

use super::fates::any_of;
use super::harm::{Disk, Harm, is_log, is_table};
use crate::cluster::{COMPARED, Run};
use ringkv_base::prng::Prng;
use ringkv_cluster::coordinator::Planted;
use ringkv_engine::Care;
use ringkv_engine::in_place::STANDING;
use ringkv_engine::wal::end::LOG_END;
use ringkv_io::sim::{MachineId, World};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// What runs count.
pub(crate) const ROT: &str = "disk harmed";
pub(crate) const WHILE_DOWN: &str = "disk harmed while its node was down";
pub(crate) const MENDED: &str = "damage mended";
pub(crate) const BEYOND_MENDING: &str = "damaged node replaced";
pub(crate) const ACCEPTED: &str = "loss accepted";

/// How often a harm is drawn again that cannot come to its file.
const DRAWS_MAX: usize = 8;
const TURNS_A_HARM: u64 = 50;
/// Replicas open their files after their node listens. The operator looks so often before he trusts them, since a time may be a leap.
const LOOKS_AT_REPLICAS: u32 = 100;

/// What has happened to the files of one node.
#[derive(Default)]
pub(crate) struct Harms {
    paths: Vec<String>,
    /// Only a start reads a file that was harmed last.
    pub awaits_start: bool,
    /// Only other nodes can tell whether `STANDING` has lost something.
    awaits_witnesses: bool,
    looks_left: u32,
    /// A node sees only that two parts do not fit, and may name either.
    has_older_part: bool,
}

impl Harms {
    /// Whether a message names a folder in which something was harmed, and the remedy.
    pub(crate) fn are_told_by(&self, message: &str) -> bool {
        let is_named = |path: &String| Path::new(path).parent().is_some_and(|folder| message.contains(&*folder.to_string_lossy()));
        message.contains("ringkv cluster replace") && (self.has_older_part || self.paths.iter().any(is_named))
    }

    pub(crate) fn have_hit_standing(&self) -> bool {
        self.paths.iter().any(|path| path.ends_with(STANDING))
    }
}

/// Harms the newest table below a folder, and some others. They all stay. Returns their paths.
fn harm_tables(disk: &Disk<'_>, folder: &str, harm: Harm, prng: &mut Prng) -> Vec<String> {
    let tables = Vec::from_iter(disk.kinds(folder).into_values().flatten().filter(|path| is_table(path)));
    let (surely, one_in) = (disk.newest(&tables).cloned(), any_of(prng, &[1, 2, 4]));
    let chosen = Vec::from_iter(tables.into_iter().filter(|path| Some(path) == surely.as_ref() || prng.one_in(one_in)));
    // One harm alone often hits only the index or the filter, which costs no key.
    chosen.into_iter().filter(|path| (0..3).filter(|_| disk.harm(path, harm, prng)).count() > 0).collect()
}

/// Flips bits in the tables below a folder, or makes sectors of them unreadable.
pub(crate) fn flip_bits(world: &World, machine: MachineId, folder: &str, prng: &mut Prng) {
    let harm = if prng.one_in(3) { Harm::BadSectors } else { Harm::WrongBytes };
    harm_tables(&Disk { world, machine }, folder, harm, prng);
}

/// The engine's bug that a planted bug of a cluster stands for.
pub(crate) fn in_engine(planted: Option<Planted>) -> Option<ringkv_engine::Planted> {
    match planted? {
        Planted::LogEndUnknown => Some(ringkv_engine::Planted::LogEndUnknown),
        Planted::BadSectorIsNoDamage => Some(ringkv_engine::Planted::BadSectorIsNoDamage),
        _ => None,
    }
}

impl Run {
    pub(crate) fn care(&self, node: usize) -> Option<Arc<Care>> {
        self.nodes[node].life.as_ref().filter(|life| life.is_ready())?.plan.engine.care.clone()
    }

    /// Harms have their own random numbers, so the other faults of a seed do not depend on them.
    fn prng_of_harm(&self, node: usize) -> Prng {
        Prng::new(self.setup.seed ^ self.world.now().0.rotate_left(16) ^ node as u64)
    }

    /// Several tables of a node are harmed, and nothing else. It needs no restart to find that.
    pub(crate) fn rot_tables(&mut self, node: usize) {
        let (disk, prng) = (Disk { world: &self.world, machine: self.nodes[node].machine }, &mut self.prng_of_harm(node));
        let harm = any_of(prng, &[Harm::WrongBytes, Harm::WrongBytes, Harm::BadSectors, Harm::CutShort]);
        for path in harm_tables(&disk, &format!("{}/", self.nodes[node].data()), harm, prng) {
            self.note_harm(node, path, harm);
        }
    }

    /// In half of the seeds a disk is harmed about once a second, unless a node has lost something already.
    pub(crate) fn perhaps_rot(&mut self) {
        // Where members never change, clients of conflicts write at ONE, and such a write may have no second copy.
        let has_copies = self.setup.faults.moves || self.databases.is_some();
        let is_wanted = has_copies && self.setup.faults.errors && self.air.is_some() && Prng::new(self.setup.seed ^ 0x0BAD_D15C).one_in(2);
        let mut prng = self.prng_of_harm(self.nodes.len());
        if is_wanted && prng.one_in(TURNS_A_HARM) {
            self.world.remember_disk(prng.pick(&self.nodes).expect("a cluster has nodes").machine);
        }
        if is_wanted && prng.one_in(TURNS_A_HARM) && self.estranged.is_none() && self.operator.all_know_founding() {
            let known = self.operator.known();
            if self.operator.is_idle() && self.may_lose(&known) {
                self.rot_anything(prng.pick(known.nodes()).expect("a cluster has members").spec.id as usize - 1);
            }
        }
    }

    /// Any harm comes to any file or folder of a node. In half of the cases the node falls first.
    pub(crate) fn rot_anything(&mut self, node: usize) {
        let (machine, prng) = (self.nodes[node].machine, &mut self.prng_of_harm(node));
        // Most planted bugs are looked for without gossip, and so without some of the rules that are tested here.
        if self.air.is_none() || !self.has_scrubs() || self.nodes[node].life.is_none() || !self.world.is_up(machine) {
            return self.rot_tables(node);
        }
        if prng.one_in(2) {
            // It counts as harmed from now on, so that its folder is not set back too.
            self.nodes[node].rotten_until = Some(self.world.now());
            self.fall(node, prng.one_in(2));
            self.happened(WHILE_DOWN);
        }
        let is_meant = any_of::<fn(&str) -> bool>(prng, &[is_table, is_log, |_| true, |_| true]);
        self.harm_one_path(node, is_meant, &Harm::ALL, prng);
    }

    /// The node falls, and one file or folder is set back.
    pub(crate) fn set_part_back(&mut self, node: usize) {
        let prng = &mut self.prng_of_harm(node);
        self.nodes[node].rotten_until = Some(self.world.now());
        self.fall(node, prng.one_in(2));
        self.harm_one_path(node, |_| true, &[Harm::SetBack], prng);
    }

    fn harm_one_path(&mut self, node: usize, is_meant: fn(&str) -> bool, harms: &[Harm], prng: &mut Prng) {
        let world = self.world.clone();
        let disk = Disk { world: &world, machine: self.nodes[node].machine };
        let kinds = Vec::from_iter(disk.kinds(&format!("{}/", self.nodes[node].data())).into_iter().filter(|(kind, _)| is_meant(kind)));
        for _ in 0..DRAWS_MAX {
            let Some((_, paths)) = prng.pick(&kinds) else { return };
            let (path, harm) = (disk.pick(paths, prng), any_of(prng, harms));
            if disk.harm(path, harm, prng) {
                return self.note_harm(node, path.clone(), harm);
            }
        }
    }

    /// The node falls, and the newest file of each of its logs is harmed. The latest writes lie there. In half of the cases `LOG-END`
    /// goes too, and the node may come back with more cores.
    pub(crate) fn rot_ends_of_logs(&mut self, node: usize) {
        let prng = &mut self.prng_of_harm(node);
        self.nodes[node].rotten_until = Some(self.world.now());
        self.fall(node, prng.one_in(2));
        let (world, harm) = (self.world.clone(), any_of(prng, &[Harm::WrongBytes, Harm::WrongBytes, Harm::Gone]));
        let disk = Disk { world: &world, machine: self.nodes[node].machine };
        let logs = Vec::from_iter(disk.kinds(&format!("{}/", self.nodes[node].data())).into_values().flatten().filter(|path| is_log(path)));
        let is_end_gone = prng.one_in(2);
        let ends = logs.chunk_by(|one, two| Path::new(one).parent() == Path::new(two).parent()).filter_map(|files| disk.newest(files));
        for path in Vec::from_iter(ends.filter(|path| disk.harm(path, harm, prng))) {
            self.note_harm(node, path.clone(), harm);
            if is_end_gone {
                drop(world.lose(disk.machine, &Path::new(path).with_file_name(LOG_END)));
            }
        }
        if is_end_gone && prng.one_in(2) {
            self.nodes[node].cores += 1;
            self.specs[node].cores = self.nodes[node].cores;
        }
    }

    pub(crate) fn note_harm(&mut self, node: usize, path: String, harm: Harm) {
        self.note(format!("node {}: {}: {path}", node + 1, harm.name()));
        self.happened(ROT);
        self.happened(harm.name());
        let due = self.world.now().plus(Duration::from_millis(self.prng_of_harm(node).between(100, 4_000)));
        let it = &mut self.nodes[node];
        it.rotten_until = Some(due);
        if let Some(life) = &mut it.life {
            life.is_scrubbed = false;
            it.harms.awaits_start |= !is_table(&path);
            // An operation on the missing name may fail, and stop a core as any error of the disk does. The next start must judge it.
            it.had_errors |= harm == Harm::Gone && !is_table(&path);
        }
        it.harms.has_older_part |= harm == Harm::SetBack;
        it.harms.awaits_witnesses |= path.ends_with(STANDING);
        it.harms.paths.push(path);
    }

    /// Gives a node up if its replica has stopped and says so. Returns whether it did.
    pub(crate) fn replace_as_advised(&mut self, node: usize, trouble: &str) -> bool {
        let is_advised = self.nodes[node].harms.are_told_by(trouble);
        if is_advised {
            self.note(format!("node {} says: {trouble}", node + 1));
            self.happened(BEYOND_MENDING);
            self.bury(node);
        }
        is_advised
    }

    /// A rotten node counts as whole again when it has read all that was harmed, and nothing is left to mend.
    pub(crate) fn look_at_rot(&mut self, node: usize) {
        let is_met = self.cuts.is_empty() && self.nodes.iter().all(|node| node.back_at.is_none()) && self.listens(node);
        if self.nodes[node].harms.awaits_witnesses && !is_met {
            self.nodes[node].rotten_until = Some(self.world.now().plus(COMPARED));
        }
        let Some(care) = self.care(node) else { return };
        let (found, is_due) = (care.condition(), self.nodes[node].rotten_until.is_some_and(|at| at <= self.world.now()));
        for line in care.take_news() {
            self.note(format!("node {}: {line}", node + 1));
            if !self.outcome.faults.contains_key(ROT) && line.starts_with("damage") {
                self.fail(format!("node {} finds damage, and no disk was harmed: {line}", node + 1));
            }
        }
        // The operator does as he is advised.
        match found.obstacle.as_deref().unwrap_or_default() {
            advice if advice.contains("ringkv cluster replace") => {
                self.note(format!("node {} says: {advice}", node + 1));
                self.happened(BEYOND_MENDING);
                return self.bury(node);
            }
            // No checker excuses a lost write for that, except that of `two_copies`, where two nodes fail.
            advice if advice.contains("accept-loss") => {
                self.happened(ACCEPTED);
                care.accept_loss();
            }
            _ => {}
        }
        if is_due && std::mem::take(&mut self.nodes[node].harms.awaits_start) {
            return self.fall(node, false);
        }
        let Some(life) = self.nodes[node].life.as_mut().filter(|_| is_due) else { return };
        if !std::mem::replace(&mut life.is_scrubbed, true) {
            care.order_scrub();
            let harms = &mut self.nodes[node].harms;
            let is_of_replica = |path: &String| path.contains("/databases") && !is_table(path);
            harms.looks_left = if harms.paths.iter().any(is_of_replica) { LOOKS_AT_REPLICAS } else { 0 };
        } else if self.nodes[node].harms.looks_left > 0 {
            self.nodes[node].harms.looks_left -= 1;
        } else if found.scrub_percent.is_none() && found.waiting_tables + found.lost_ranges == 0 {
            (self.nodes[node].rotten_until, self.nodes[node].harms.awaits_witnesses) = (None, false);
            self.note(format!("node {} is sound", node + 1));
            if found.damaged_tables > 0 {
                self.happened(MENDED);
            }
        }
    }

    pub(crate) fn has_scrubs(&self) -> bool {
        self.setup.planted != Some(Planted::DamageStopsCore)
    }

    /// A member that is not dead, and not known to be sound. A node that has left has nobody to mend from, and nobody reads its data.
    pub(crate) fn rotten_node(&self) -> Option<usize> {
        let is_rotten = |node: &usize| self.has_scrubs() && self.nodes[*node].rotten_until.is_some() && !self.nodes[*node].is_dead;
        (0..self.nodes.len()).filter(is_rotten).find(|node| self.operator.is_member(*node as u64 + 1))
    }
}
