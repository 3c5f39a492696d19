//! Runs one follower for each master of the source, each on a thread of its own. A single server is a team of one.
//!
//! Followers write disjoint slots, so their streams need no common order. That does not hold for a slot that moves, which therefore ends
//! the import. If one follower fails, all end.

use super::Follower;
use crate::import::Job;
use crate::import::address::Source;
use crate::import::cluster::Cluster;
use crate::import::deadlines::Deadlines;
use crate::import::tally::Tally;
use crate::import::target::{Stop, Target};
use ringkv_io::host;
use std::sync::{Mutex, OnceLock, PoisonError};

/// How far a follower is.
#[derive(Clone, Copy, Default)]
pub(super) struct Progress {
    pub is_in_sync: bool,
    /// Its master has had no write for as long as `--until-idle` says.
    pub is_idle: bool,
}

pub(super) struct Team<'a> {
    pub job: &'a Job<'a>,
    pub source: &'a Source,
    pub cluster: Option<Cluster>,
    progress: Mutex<Vec<Progress>>,
    is_emptied: Mutex<bool>,
}

/// Follows until a signal, or until the source is idle. Then the node has all that the source had.
pub(in crate::import) fn follow(job: &Job<'_>, source: &Source, tally: &mut Tally) -> Result<(), String> {
    let cluster = job.run.all_masters.then(|| Cluster::find(&source.server, &job.signals)).transpose()?;
    let count = cluster.as_ref().map_or(1, |cluster| cluster.masters.len());
    let team = Team { job, source, cluster, progress: Mutex::new(vec![Progress::default(); count]), is_emptied: Mutex::new(false) };
    if !job.run.delete {
        team.connect(tally)?.check_empty().map_err(Stop::why)?;
    }
    let mut members: Vec<(Tally, String)> = (0..count).map(|at| (tally.for_master(at, count), String::new())).collect();
    let failure = OnceLock::new();
    host::scope(|scope| {
        for (at, (tally, last_line)) in members.iter_mut().enumerate() {
            let (team, failure) = (&team, &failure);
            scope.spawn(move || match team.follow_one(at, count, tally) {
                Ok(line) => *last_line = line,
                Err(why) => {
                    _ = failure.set(why);
                    job.signals.ask_for_end();
                }
            });
        }
    });
    members.iter().for_each(|(of_master, _)| tally.add(of_master));
    failure.into_inner().map_or(Ok(()), Err)?;
    job.check_evictions()?;
    members.iter().for_each(|(_, last_line)| tally.say(last_line));
    Ok(())
}

impl Team<'_> {
    fn connect<'t>(&'t self, tally: &'t mut Tally) -> Result<Target<'t>, String> {
        let mut target = Target::connect(self.job.node, self.source.database, &self.job.signals, tally)?;
        if let (Some(cluster), None) = (&self.cluster, self.source.database) {
            target.databases = 0..cluster.databases;
        }
        Ok(target)
    }

    /// Returns a line that says how far it has come.
    fn follow_one(&self, at: usize, count: usize, tally: &mut Tally) -> Result<String, String> {
        let mut target = self.connect(tally)?;
        let master = self.cluster.as_ref().map(|cluster| cluster.masters[at].clone());
        if let Some(master) = &master {
            target.keep_to(master.slots.clone());
        }
        target.deadlines = Some(Deadlines::one_of(count));
        let mut follower = Follower::new(self, at, master, &mut target);
        let (outcome, address) = (follower.run(), follower.server().address());
        Ok(format!("the node has all writes of {address} up to offset {}", target.finish(outcome)?.offset))
    }

    /// Empties the node when the first snapshot arrives. The other followers wait for that.
    pub(super) fn empty_once(&self, target: &mut Target<'_>) -> Result<(), Stop> {
        let mut is_emptied = self.is_emptied.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_emptied {
            target.empty()?;
            *is_emptied = true;
        }
        Ok(())
    }

    /// Says when all followers are in sync, and ends the import when all are idle.
    pub(super) fn report(&self, at: usize, progress: Progress) {
        let mut all = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        if !std::mem::replace(&mut all[at], progress).is_in_sync && all.iter().all(|progress| progress.is_in_sync) {
            let masters = if self.cluster.is_some() { "all masters of " } else { "" };
            (self.job.say)(&format!("in sync with {masters}{}", self.source.server.address()));
        }
        if all.iter().all(|progress| progress.is_idle) {
            self.job.signals.ask_for_end();
        }
    }
}
