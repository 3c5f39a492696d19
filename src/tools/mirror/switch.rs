//! `ringkv mirror switch` and `ringkv mirror promote`.

use super::catalog::Copier;
use super::pair::{Clusters, Pair, at_other, explain_need, explain_obstacle};
use crate::backup::with_all_nodes;
use crate::feed::link::{Failure, Link};
use crate::local::Screen;
use crate::region::{Region, arrival};
use ringkv_base::time::Mono;
use ringkv_client::ClientConfig;
use ringkv_config::command::moment;
use ringkv_feed::archive::is_restoring;
use ringkv_feed::id::Id;
use ringkv_feed::state::{MISSING_ARCHIVE, Note, Order, Point, Role, Status, alias};
use ringkv_feed::switch::{Obstacle, Step, switch_step};
use ringkv_io::host;
use std::ops::ControlFlow;
use std::time::Duration;

/// The source is fenced once its last page was read and applied within this time.
const CLOSE: Duration = Duration::from_millis(500);
/// A slow mirror comes no closer after so many last pages in a row.
const LAST_PAGES_MAX: u32 = 4;
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A switch that has fenced its source outlasts an outage of this length, whatever its timeout.
const FENCED_PATIENCE: Duration = Duration::from_secs(60);
/// The keys of a quorum namespace are counted up to this number.
const COUNTED_MAX: usize = 1_000_000;

struct Switch<'a> {
    clusters: &'a Clusters,
    pair: Pair,
    began: Mono,
    timeout: Duration,
    /// Since when no cluster may have taken writes.
    fenced_at: Option<Mono>,
    /// Users and settings are copied once the mirror has caught up, which may take long.
    has_catalog: bool,
}

fn check_quorum_keys(clusters: &Clusters, may_leave: bool) -> Result<(), Failure> {
    let found = clusters.unlinked(COUNTED_MAX)?;
    let counts = found.iter().map(|(name, count)| match count {
        Some(COUNTED_MAX) => format!("at least {COUNTED_MAX} keys of {name}"),
        Some(count) => format!("{count} keys of {name}"),
        None => format!("the keys of {name}, which cannot be counted"),
    });
    let line = format!("a mirror lacks quorum namespaces, so these stay in the old region: {}", Vec::from_iter(counts).join(", "));
    match found.is_empty() {
        true => {}
        false if may_leave => (clusters.screen.warn)(&line),
        false => {
            let advice = "--leave-quorum-keys goes on, and `ringkv region link` carries them";
            return Err(Failure::Refused(format!("{line}; nothing was switched; {advice}")));
        }
    }
    Ok(())
}

/// Waits until the mirror has all that the other cluster has acknowledged in linked namespaces. `state` is for the error.
fn await_linked(clusters: &Clusters, until: Mono, state: &str) -> Result<(), Failure> {
    let (linked, mut shown_at) = (clusters.linked()?, host::mono());
    let mut show = |name: &str| clusters.show(&mut shown_at, || format!("waiting for the linked namespace {name}"));
    let Some(late) = arrival::await_all(&Region::new(&clusters.other), &linked, until, &mut show)? else { return Ok(()) };
    let advice = "start `ringkv region ship` in the other region, and run this command again";
    Err(Failure::Refused(format!("the linked namespace {late} has not arrived in time; {state}; {advice}")))
}

pub(super) fn run(clusters: &Clusters, timeout: Duration, may_leave_keys: bool) -> Result<(), Failure> {
    let (screen, mut pair) = (clusters.screen, Pair::connect(clusters)?);
    let ((own, other), all) = (pair.look()?, pair.clusters());
    // Writers are waiting if an earlier run has fenced the source.
    if (own.state.role, other.state.role) == (Role::Mirror, Role::Source) {
        check_quorum_keys(&all, may_leave_keys)?;
        await_linked(&all, host::mono().plus(timeout), "nothing was switched")?;
        pair.own.set_note(Note::Former, format!("{:016x},{}", other.state.history, all.other.addresses.join(",")).as_bytes())?;
    }
    let mut switch = Switch { clusters, pair, began: host::mono(), timeout, fenced_at: None, has_catalog: false };
    loop {
        let outcome = switch.advance();
        let is_late = switch.is_late();
        let failure = match outcome {
            Ok(true) => break,
            Err(failure @ Failure::Refused(_)) if !failure.is_outdated() => failure,
            Err(failure) if is_late => failure,
            Ok(false) if is_late => Failure::Refused("the mirror has not caught up in time; see --timeout".to_owned()),
            _ => {
                host::sleep(LOOK_EVERY);
                continue;
            }
        };
        if switch.fenced_at.is_some() {
            (screen.warn)("the source may be fenced, so that no cluster takes writes; run this command again");
        }
        return Err(failure);
    }
    (screen.say)("this cluster is the source, and the other one is its mirror");
    await_linked(&all, host::mono().plus(timeout), "the roles are switched")
}

impl Switch<'_> {
    fn is_late(&self) -> bool {
        let now = host::mono();
        now.since(self.began) >= self.timeout && self.fenced_at.is_none_or(|at| now.since(at) >= FENCED_PATIENCE)
    }

    /// Takes steps for as long as their replies show the next one, since a look at the source costs its writers a round trip.
    /// Returns whether the switch is done.
    fn advance(&mut self) -> Result<bool, Failure> {
        let ((mut own, mut other), mut is_close, mut is_fresh) = (self.pair.look()?, false, true);
        loop {
            if (own.state.role, other.state.role) == (Role::Mirror, Role::Fenced) {
                self.fenced_at.get_or_insert_with(host::mono);
            }
            match switch_step(&own, &other, is_close) {
                Step::Done => return Ok(true),
                Step::Replay { .. } => {
                    is_close = self.replay(&own, &other)?;
                    if is_close && other.state.role == Role::Source && !self.has_catalog {
                        self.has_catalog = Copier::for_switch().copy(&mut self.pair)?;
                        return Ok(false);
                    }
                    own = self.pair.own.status()?;
                    if other.state.role == Role::Source && !is_close {
                        return Ok(false);
                    }
                }
                Step::OrderOwn(order) => own = self.pair.own.order(order)?,
                Step::OrderOther(order) => {
                    self.fenced_at = matches!(order, Order::Fence { .. }).then(host::mono);
                    other = match self.pair.other.order(order).map_err(at_other) {
                        Err(refused @ Failure::Refused(_)) => {
                            self.fenced_at = None;
                            return Err(refused);
                        }
                        status => status?,
                    };
                    own = self.pair.own.status()?;
                }
                Step::Wait(obstacle) if is_fresh && obstacle != Obstacle::Pending => {
                    return Err(Failure::Refused(explain_obstacle(obstacle).to_owned()));
                }
                Step::Base(need) if is_fresh => {
                    return Err(Failure::Refused(format!("{}; run `ringkv mirror follow` first", explain_need(need))));
                }
                Step::Wait(_) | Step::Base(_) => return Ok(false),
            }
            if let Some(at) = self.fenced_at.take_if(|_| own.state.role == Role::Source) {
                (self.clusters.screen.say)(&format!(
                    "the mirror is promoted, after {} ms without a source",
                    host::mono().since(at).as_millis()
                ));
            }
            is_fresh = false;
        }
    }

    /// Drains a fenced source. Otherwise it catches up, and returns whether it did so in time.
    fn replay(&mut self, mirror: &Status, source: &Status) -> Result<bool, Failure> {
        let (mut last_pages, mut is_close, mut shown_at) = (0, false, host::mono());
        self.pair.replay((mirror, source), &mut |applied| {
            self.clusters.show(&mut shown_at, || applied.lag());
            last_pages = if applied.is_last { last_pages + 1 } else { 0 };
            is_close = applied.is_last && applied.took <= CLOSE || last_pages >= LAST_PAGES_MAX;
            let is_over = source.state.role == Role::Source && (is_close || host::mono().since(self.began) >= self.timeout);
            if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        Ok(is_close)
    }
}

/// Promotes a mirror of an alias, which nobody takes for the source's heir.
pub(super) fn rehearse(config: &ClientConfig, screen: Screen) -> Result<(), Failure> {
    let mut link = Link::connect(config)?;
    loop {
        let Status { state, .. } = link.status()?;
        match state.role {
            Role::Source if state.is_copy() => break,
            Role::Mirror if is_restoring(&state) => _ = link.order(Order::Promote { successor: state.successor, is_forced: false })?,
            Role::Mirror => {
                let at = state.point(link.order(Order::Hold { successor: state.successor, upto: Id::default() })?.position);
                link.order(Order::Follow { at, base: Point { history: alias(state.successor), ..at } })?;
            }
            role => return Err(Failure::Refused(format!("only a mirror can rehearse, and the role of this cluster is {}", role.name()))),
        }
    }
    link.forget("archive", MISSING_ARCHIVE)?;
    (screen.say)("this cluster takes writes, as a rehearsal; `ringkv feed off` and `ringkv mirror follow --replace` end it");
    Ok(())
}

pub(super) fn promote(config: &ClientConfig, is_forced: bool, takes_archive: bool, screen: Screen) -> Result<(), Failure> {
    let mut link = Link::connect(config)?;
    let (Status { state, .. }, refused) = (link.status()?, |why: &str| Err(Failure::Refused(why.to_owned())));
    match state.role {
        Role::Source if state.successor != 0 => {}
        Role::Off | Role::Source => return refused("this cluster is no mirror; it takes writes already"),
        Role::Loading => return refused("this mirror has only a part of its base; `ringkv feed off` lets it take writes with that part"),
        Role::Fenced if !is_forced => {
            return refused("this cluster is a fenced source, and its mirror may take writes; if it surely does not, use --force");
        }
        Role::Fenced | Role::Mirror => {}
    }
    let promoted = match link.order(Order::Promote { successor: state.successor, is_forced }) {
        Err(failure) if failure.is("DIVERGED") || failure.is("NONAMESPACE") => {
            return refused(&format!("{failure}; --force promotes the mirror with a part of its last changes"));
        }
        promoted => promoted?,
    };
    let parent = promoted.state.parent.id;
    if takes_archive {
        link.order(Order::Inherit { successor: state.successor })?;
    } else if !promoted.is_heir && state.role == Role::Mirror {
        (screen.warn)("the old source keeps its archives; `ringkv mirror promote --take-archive` hands them to this cluster");
    }
    (screen.say)(&match parent.ms() {
        0 => "this cluster takes writes; it has only a part of its last changes".to_owned(),
        ms => format!("this cluster takes writes; it has the changes up to {parent}, of {}", moment::show(ms)),
    });
    match arrival::received(&Region::new(&with_all_nodes(config, &link.client))) {
        Ok(lines) => lines.iter().for_each(|line| (screen.say)(line)),
        Err(why) => (screen.warn)(&format!("linked namespaces cannot be listed: {why}; see `ringkv region status`")),
    }
    if state.role == Role::Mirror {
        (screen.warn)("keep clients away from the old source, until `ringkv mirror follow` there has fenced it");
    }
    Ok(())
}
