//! A *cut* is the data of all databases and strict namespaces at one moment. Backups, exports and snapshots read one. Any core of a single
//! node can take it. In a cluster the leader of the first group does.
//!
//! 1. Each host keeps new long commands out (`cut_gate`), and waits for the running ones. Other writers go on.
//! 2. Each host keeps writers out. That waits for all crossing locks, so no command is half delivered.
//! 3. When all hold, each freezes its engine.
//! 4. When all have frozen, each confirms that it has held and led all along, and lets its writers go on.
//!
//! A hold ends by itself, so a lost coordinator stops no writer for long. That fails the try, and the next one has a new id.

use super::Crossing;
use super::messages::{Reply, Request};
use crate::execution::run::storage_error;
use crate::messages::coded::Coded;
use crate::places::Part;
use crate::readers::moment::{LOST, NOT_HELD, Step};
use ringkv_base::codec::Reader;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::{FIRST, group_of};
use ringkv_command::db::{CommandError, Done};
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::{Id, Stamp};
use ringkv_feed::state::{Point, Refusal, Role, Status};
use ringkv_io::Boxed;
use ringkv_io::executor::signal::all;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// Writers wait at most this long, unless `HoldLimit` finds that too short.
const HOLD_MS: u64 = 40;
const HOLD_DOUBLINGS_MAX: u32 = 4;
const TRIES_OF_LIMIT: u32 = 2;
/// This much of the wait for long commands does not count against the patience of a cut.
const QUEUED_MAX: Duration = Duration::from_secs(15);
const CONFIRM_MAX: Duration = Duration::from_secs(5);
const KEEP_EVERY: Duration = Duration::from_secs(10);

/// A part that may have keys in a cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CutPart {
    /// Of its database or strict namespace.
    pub number: u8,
    /// A core, or a group.
    pub host: u16,
    pub index: u16,
    /// Hosts before release 0.1.15 do not tell it.
    pub partition: Option<u16>,
}

/// How long the tries of one cut may hold writers.
///
/// A hold must outlast the locks that it waits for, and the messages of the steps. If those take long, only a longer hold succeeds. It does
/// not help against a lost host, or against one command that keeps its locks. So only the other failed tries raise the limit.
#[derive(Debug, Default)]
struct HoldLimit {
    /// Tries whose hold was too short.
    too_short: u32,
    /// What the hosts have answered to `Step::Begin`, if the last try has got so far.
    holders: Option<Vec<Vec<u8>>>,
}

impl HoldLimit {
    fn ms(&self) -> u64 {
        HOLD_MS << (self.too_short / TRIES_OF_LIMIT).min(HOLD_DOUBLINGS_MAX)
    }

    /// Takes the answers to the `Step::Begin` of a try, or `None` if that has failed. Returns the limit for the try.
    fn begin(&mut self, holders: Option<Vec<Vec<u8>>>) -> u64 {
        let mut is_blocked = false;
        if let (Some(before), Some(now)) = (&self.holders, &holders) {
            is_blocked = before.iter().zip(now).any(|(before, now)| before == now && !now.is_empty());
            self.too_short += u32::from(!is_blocked);
        }
        self.holders = holders;
        if is_blocked { HOLD_MS } else { self.ms() }
    }
}

/// Dropping it ends the cut at all hosts.
pub struct Cut {
    crossing: Rc<Crossing>,
    pub id: u64,
    hosts: BTreeSet<u16>,
    /// Sorted.
    pub parts: Vec<CutPart>,
    /// Set for a base of the feed: it has exactly the changes up to this stamp.
    stamp: Option<Stamp>,
}

impl Crossing {
    /// The cores or groups that may have keys.
    fn hosts_of_cut(&self) -> BTreeSet<u16> {
        if self.groups.is_none() {
            return (0..self.common.node.cores).collect();
        }
        self.databases.changed_maps().iter().flat_map(|(_, map)| map.partitions()).map(group_of).chain([FIRST]).collect()
    }

    /// Takes a cut, and tries again for as long as `patience` says. `meanwhile` runs while no host has a writer.
    pub fn cut<'a>(
        self: &'a Rc<Crossing>,
        patience: Duration,
        meanwhile: Option<&'a dyn Fn() -> Boxed<'a, Done>>,
    ) -> Boxed<'a, Result<Cut, CommandError>> {
        self.try_cuts(patience, meanwhile, false)
    }

    /// F6: a cut, the point of the feed that has the same data, and its last change.
    pub async fn base(self: &Rc<Crossing>, patience: Duration) -> Result<(Cut, Point, Anchor), CommandError> {
        let Status { state: before, first, last, .. } = self.feed_status().await?;
        match before.role {
            Role::Source | Role::Fenced => {}
            Role::Off => return Err(Refusal::Off.to_string().into()),
            role => return Err(Refusal::Role(role).to_string().into()),
        }
        let cut = self.try_cuts(patience, None, true).await?;
        let after = self.feed_status().await?.state;
        if (after.history, after.role) != (before.history, before.role) {
            return Err("TRYAGAIN the role of the feed has changed".into());
        }
        let stamp = cut.stamp.filter(|_| before.role == Role::Source).unwrap_or(before.until);
        let low = if before.role == Role::Source { last.stamp } else { first.stamp };
        // The search seals the hosts too, though only after their writers have gone on.
        let is_unsealed = self.feed().is_planted(ringkv_feed::Planted::CutWithoutSeal);
        let anchor = if is_unsealed { Anchor::default() } else { self.last_change(low, stamp).await? };
        Ok((cut, Point { history: before.history, id: Id::end_of(stamp) }, anchor))
    }

    fn try_cuts<'a>(
        self: &'a Rc<Crossing>,
        patience: Duration,
        meanwhile: Option<&'a dyn Fn() -> Boxed<'a, Done>>,
        is_base: bool,
    ) -> Boxed<'a, Result<Cut, CommandError>> {
        Box::pin(async move {
            let (io, mut limit) = (&self.common.io, HoldLimit::default());
            let mut until = io.now().plus(patience);
            let latest = until.plus(QUEUED_MAX);
            loop {
                let mut cut = Cut {
                    crossing: self.clone(),
                    id: io.random_u64() >> 1,
                    hosts: self.hosts_of_cut(),
                    parts: Vec::new(),
                    stamp: is_base.then_some(0),
                };
                let begun = cut.ask_all(Step::Begin).await;
                let hold_ms = limit.begin(begun.clone().ok());
                let taken = async {
                    begun?;
                    let queued_at = io.now();
                    cut.queue(latest).await?;
                    until = until.plus(io.now().since(queued_at)).min(latest);
                    cut.take(hold_ms, meanwhile).await
                };
                match taken.await {
                    Ok(()) => return Ok(cut),
                    Err(error) if io.now() >= until || self.common.is_ending() => return Err(error),
                    Err(_) => drop(cut),
                }
                io.sleep(Duration::from_millis(2 * hold_ms + io.random_u64() % (2 * hold_ms))).await;
            }
        })
    }

    /// Takes a step at one host.
    pub fn step_of_cut(self: &Rc<Crossing>, id: u64, host: u16, step: Step) -> Boxed<'_, Result<Vec<u8>, CommandError>> {
        Box::pin(async move {
            if host != self.databases.here() && !self.other_hosts().contains(&host) {
                return Err(LOST.into());
            }
            match self.ask(Part { partition: host, volume: 0 }, Request::Cut(id, step)).await.map_err(|error| storage_error(&error))? {
                Reply::Cut(outcome) => Ok(outcome?),
                _ => unreachable!("the reply to `Cut`"),
            }
        })
    }

    fn other_hosts(&self) -> Vec<u16> {
        if self.groups.is_some() { self.roster() } else { self.common.other_cores().map(|core| core as u16).collect() }
    }

    /// Sends `Step::Keep` or `Step::End` to all hosts, and waits for none.
    pub fn tell_cut(self: &Rc<Crossing>, id: u64, step: &Step) {
        for host in self.other_hosts() {
            self.send(Part { partition: host, volume: 0 }, Request::Cut(id, step.clone()));
        }
        match step {
            Step::End => self.moments.end(id),
            _ => self.moments.keep(id, self.common.io.now()),
        }
    }

    pub(super) async fn serve_cut(&self, id: u64, step: Step) -> Reply {
        let done = self.moments.step(&self.databases, self.groups.as_ref().map(|groups| &groups.leading), id, step).await;
        Reply::Cut(done.map_err(|error| if let CommandError::Reply(text) = error { text.into_owned() } else { LOST.to_owned() }))
    }
}

impl Cut {
    /// Waits until no host runs a long command. Each round keeps the gates of all hosts closed.
    async fn queue(&self, until: Mono) -> Done {
        let common = &self.crossing.common;
        while !self.ask_all(Step::Keep).await?.iter().all(Vec::is_empty) {
            if common.io.now() >= until || common.is_ending() {
                return Err(NOT_HELD.into());
            }
        }
        Ok(())
    }

    async fn take<'a>(&mut self, hold_ms: u64, meanwhile: Option<&dyn Fn() -> Boxed<'a, Done>>) -> Done {
        let io = &self.crossing.common.io;
        let freeze = async {
            let clocks = self.ask_all(Step::Hold(hold_ms)).await?;
            if self.hosts != self.crossing.hosts_of_cut() {
                return Err(NOT_HELD.into());
            }
            if let Some(meanwhile) = meanwhile {
                meanwhile().await?;
            }
            let stamp = self.stamp.and_then(|_| clocks.iter().flat_map(|clock| Stamp::decode(clock)).max());
            self.ask_all(stamp.map_or(Step::Freeze, Step::Seal)).await.map(|_| stamp)
        };
        self.stamp = io.within(Duration::from_millis(hold_ms), freeze).await.ok_or(NOT_HELD)??;
        let confirmed = io.within(CONFIRM_MAX, self.ask_all(Step::Confirm)).await.ok_or(NOT_HELD)??;
        for (host, parts) in self.hosts.iter().zip(confirmed) {
            let reader = &mut Reader::new(&parts);
            let parts = Vec::<(u16, u8)>::read(reader).map_err(|_| LOST)?;
            self.parts.extend(parts.into_iter().map(|(index, number)| CutPart {
                number,
                host: *host,
                index,
                partition: u16::read(reader).ok(),
            }));
        }
        self.parts.sort_unstable();
        Ok(())
    }

    pub async fn ask(&self, host: u16, step: Step) -> Result<Vec<u8>, CommandError> {
        self.crossing.step_of_cut(self.id, host, step).await
    }

    pub async fn ask_all(&self, step: Step) -> Result<Vec<Vec<u8>>, CommandError> {
        all(self.hosts.iter().map(|host| self.ask(*host, step.clone())).collect()).await.into_iter().collect()
    }

    /// Keeps the hosts from ending the cut. It returns when the node stops.
    pub async fn keep(&self) {
        while !self.crossing.common.is_ending() {
            self.crossing.common.io.sleep(KEEP_EVERY).await;
            self.crossing.tell_cut(self.id, &Step::Keep);
        }
    }

    /// A client goes on with the cut, by its id.
    pub fn leave_open(mut self) {
        self.hosts.clear();
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        if !self.hosts.is_empty() && !self.crossing.common.is_ending() {
            self.crossing.tell_cut(self.id, &Step::End);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits of twelve tries. `holder` gives the second host's answer to each.
    fn limits(holder: impl Fn(u8) -> Option<Vec<u8>>) -> Vec<u64> {
        let mut limit = HoldLimit::default();
        (0..12).map(|at| limit.begin(holder(at).map(|holder| vec![Vec::new(), holder]))).collect()
    }

    #[test]
    fn a_hold_grows_only_if_a_longer_one_can_help() {
        let growing = [40, 40, 80, 80, 160, 160, 320, 320, 640, 640, 640, 640];
        assert_eq!(limits(|_| Some(Vec::new())), growing, "slow messages");
        assert_eq!(limits(|at| Some(vec![at])), growing, "slow commits");
        assert_eq!(limits(|_| Some(vec![7])), [40; 12], "one long script");
        assert_eq!(limits(|_| None), [40; 12], "a lost host");
        assert_eq!(limits(|at| Some(vec![at.min(4)]))[4..], [160, 40, 40, 40, 40, 40, 40, 40], "a long script after slow commits");
    }
}
