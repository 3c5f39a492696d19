//! `ringkv mirror follow`. It outlasts outages of both clusters, and ends when a person has to decide.

use super::base;
use super::catalog::Copier;
use super::pair::{Clusters, Pair, at_other, explain_need, explain_obstacle};
use super::reports::{Progress, Reports};
use super::unreplayed;
use crate::feed::link::Failure;
use crate::feed::service::{News, RETRY_AFTER, exit_code};
use ringkv_client::Data;
use ringkv_config::command::FollowFlags;
use ringkv_config::exit;
use ringkv_feed::state::{Order, Role, Status};
use ringkv_feed::switch::{Need, Obstacle, Step, follow_step};
use ringkv_io::host;
use std::ops::ControlFlow;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// After so many failed bases in a row, a person must look.
const BASES_MAX: u32 = 5;
/// A refusal that comes so often in a row is not due to a change of roles.
const OUTDATED_MAX: u32 = 40;
const REPLACE: &str = "--replace deletes its databases, strict keys and functions, and takes a new base";

/// Why a step does not lead to the next one.
enum Stop {
    CaughtUp,
    Failed(Failure),
    /// Another run with the same flags would end here, too.
    Decide(String),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

struct Follower<'a> {
    clusters: &'a Clusters,
    flags: FollowFlags,
    pair: Pair,
    reports: Reports,
    /// The successor of the base that this process has begun.
    loading: Option<u64>,
    bases: u32,
}

pub(super) fn run(clusters: &Clusters, flags: FollowFlags) -> i32 {
    let (screen, mut follower, mut news) = (clusters.screen, None, News::default());
    let mut outdated = 0;
    loop {
        let stepped = match &mut follower {
            None => Follower::start(clusters, flags.clone()).map(|started| follower = Some(started)),
            Some(follower) => follower.step(&mut news),
        };
        outdated = if matches!(&stepped, Err(Stop::Failed(failure)) if failure.is_outdated()) { outdated + 1 } else { 0 };
        match stepped {
            Ok(()) => {}
            Err(Stop::CaughtUp) => return exit::CLEAN,
            Err(_) if (1..OUTDATED_MAX).contains(&outdated) => host::sleep(LOOK_EVERY),
            Err(Stop::Failed(Failure::Unavailable(why))) if !flags.once => {
                news.print(screen.warn, &format!("{why}; trying again"));
                host::sleep(RETRY_AFTER);
            }
            Err(Stop::Failed(failure)) if failure.is("DIVERGED") => {
                (screen.warn)(&format!("{failure}; this mirror cannot go on; {REPLACE}"));
                return exit::CONFIG;
            }
            Err(Stop::Failed(failure)) => return exit_code(screen, Err(failure)),
            Err(Stop::Decide(why)) => {
                (screen.warn)(&why);
                return exit::CONFIG;
            }
        }
    }
}

impl Follower<'_> {
    fn start(clusters: &Clusters, flags: FollowFlags) -> Result<Follower<'_>, Stop> {
        let pair = Pair::connect(clusters)?;
        pair.clusters().warn_of_unlinked();
        let first_node = pair.own.client.server().nodes.first().map(|node| format!("{}:{}", node.host, node.port));
        let reports = Reports::new(flags.name.clone().or(first_node).unwrap_or_default());
        let started = reports.start(&pair.clusters()).and_then(|()| if flags.once { Ok(()) } else { Copier::start(pair.clusters()) });
        started.map_err(|error| Failure::Refused(format!("no thread can be started: {error}")))?;
        Ok(Follower { clusters, flags, pair, reports, loading: None, bases: 0 })
    }

    fn step(&mut self, news: &mut News) -> Result<(), Stop> {
        let (own, other) = self.pair.look()?;
        let why = match follow_step(&own, &other) {
            Step::OrderOwn(order) => return Ok(self.pair.own.order(order).map(drop)?),
            Step::OrderOther(order) => return Ok(self.pair.other.order(order).map(drop).map_err(at_other)?),
            Step::Replay { .. } => {
                return match self.replay((&own, &other), news) {
                    Err(Stop::Failed(failure)) if failure.is("FEEDFORK") || failure.is("DIVERGED") && self.flags.replace => {
                        self.take_base(Need::OtherHistory, &own, &other)
                    }
                    replayed => replayed,
                };
            }
            Step::Base(Need::Unfinished) if self.loading.is_some_and(|successor| successor != own.state.successor) => {
                "another follower has taken over the base"
            }
            Step::Base(need) => return self.take_base(need, &own, &other),
            Step::Wait(Obstacle::Pending) => {
                host::sleep(LOOK_EVERY);
                return Ok(());
            }
            Step::Wait(obstacle @ Obstacle::SameCluster) => return Err(Stop::Decide(explain_obstacle(obstacle).to_owned())),
            Step::Wait(obstacle @ Obstacle::NoSource(Role::Off)) => return Err(Failure::Refused(explain_obstacle(obstacle).into()).into()),
            Step::Wait(obstacle) => explain_obstacle(obstacle),
            Step::Done => "this cluster is the source of the other one",
        };
        if self.flags.once {
            return Err(Failure::Refused(why.to_owned()).into());
        }
        // The flag is meant for the data of now, not for those of a later failure.
        self.flags.replace = false;
        news.print(self.clusters.screen.say, &format!("waiting: {why}"));
        host::sleep(LOOK_EVERY);
        Ok(())
    }

    fn replay(&mut self, both: (&Status, &Status), news: &mut News) -> Result<(), Stop> {
        let (clusters, mut shown_at, mut is_in_sync) = (self.clusters, host::mono(), false);
        self.loading = None;
        self.pair.replay(both, &mut |applied| {
            self.reports.set(Progress { successor: both.0.state.successor, complete_ms: applied.complete_ms, percent: 100 });
            if applied.is_last {
                (is_in_sync, self.bases, self.flags.replace) = (true, 0, false);
                news.print(clusters.screen.say, "in sync with the source");
            }
            if clusters.is_terminal || !applied.is_last {
                clusters.show(&mut shown_at, || applied.lag());
            }
            if is_in_sync && self.flags.once { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if is_in_sync && self.flags.once {
            Copier::default().copy(&mut self.pair)?;
            return Err(Stop::CaughtUp);
        }
        Ok(())
    }

    fn take_base(&mut self, need: Need, own: &Status, other: &Status) -> Result<(), Stop> {
        let screen = self.clusters.screen;
        if let Need::Lost(after) = need
            && !unreplayed::save(&mut self.pair.own, (after, other.anchor), &self.flags.unreplayed_dir, screen)?
        {
            return Err(Stop::Decide(format!("{}; save its data with `ringkv backup`; then {REPLACE}", explain_need(need))));
        }
        let is_source = own.state.role == Role::Source;
        let replaces = self.flags.replace && !is_source || need == Need::Unfinished || self.loading == Some(own.state.successor);
        let not_empty =
            || Stop::Decide(format!("this cluster has data; {}{REPLACE}", if is_source { "after `ringkv feed off`, " } else { "" }));
        if !replaces && need != Need::First {
            return Err(Stop::Decide(format!("{}; {REPLACE}", explain_need(need))));
        }
        if !replaces && self.pair.own.call(&[b"FUNCTION", b"LIST"])? != Data::Array(Vec::new()) {
            return Err(not_empty());
        }
        if self.bases == BASES_MAX {
            return Err(Failure::Refused(format!("the mirror is not in sync after {BASES_MAX} tries to take a base")).into());
        }
        self.bases += 1;
        match base::take(&mut self.pair, replaces, &mut self.loading, &self.reports) {
            Err(failure) if failure.is("NOTEMPTY") => return Err(not_empty()),
            Err(Failure::Unavailable(why)) => {
                (screen.warn)(&format!("the base has failed: {why}"));
                host::sleep(RETRY_AFTER);
            }
            Ok(()) if own.state.epoch == 0 => {
                _ = self.pair.own.order(Order::On { keep_ms: Some(other.state.keep_ms), keep_bytes: None })?
            }
            taken => taken?,
        }
        Ok(())
    }
}
