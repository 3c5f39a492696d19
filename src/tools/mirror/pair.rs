//! The two clusters of a command. The *own* one is, or is to be, the mirror of the *other* one.

use crate::backup::{self, Extras};
use crate::feed::link::{Failure, Link, create_strict};
use crate::local::Screen;
use crate::region::{Region, arrival};
use ringkv_base::time::{Mono, WallMs};
use ringkv_client::{Client, ClientConfig};
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use ringkv_feed::state::{Point, Role, Status};
use ringkv_feed::switch::{Need, Obstacle};
use ringkv_io::host;
use std::ops::ControlFlow;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

/// An idle source is asked this often, so that the known lag stays small.
const WAIT: Duration = Duration::from_millis(200);
/// A source nearby is not asked more often than this, since each page costs the mirror several commits.
const READ_EVERY: Duration = Duration::from_millis(40);
/// How often progress is printed, on a terminal and in a log.
const SHOW_EVERY: Duration = Duration::from_millis(500);
const LOG_EVERY: Duration = Duration::from_secs(10);

pub(crate) fn show_every(is_terminal: bool) -> Duration {
    if is_terminal { SHOW_EVERY } else { LOG_EVERY }
}

#[derive(Clone)]
pub(super) struct Clusters {
    pub(super) own: ClientConfig,
    pub(super) other: ClientConfig,
    pub(super) extras: Extras,
    pub(super) screen: Screen,
    pub(super) is_terminal: bool,
}

impl Clusters {
    /// Shows a line of progress, if that is due.
    pub(super) fn show(&self, shown_at: &mut Mono, line: impl FnOnce() -> String) {
        if host::mono().since(*shown_at) >= show_every(self.is_terminal) {
            *shown_at = host::mono();
            (self.screen.show)(&line());
        }
    }

    /// The quorum namespaces that are linked between both clusters, each with the mirror's id in it.
    pub(super) fn linked(&self) -> Result<Vec<(String, u64)>, Failure> {
        arrival::shared(&Region::new(&self.other), &Region::new(&self.own))
    }

    /// The other cluster's quorum namespaces that have keys and no link to the mirror. See `backup::quorum_keys`.
    pub(super) fn unlinked(&self, keys_max: usize) -> Result<Vec<(String, Option<usize>)>, Failure> {
        let linked = self.linked()?;
        let unlinked = |keys_max| {
            let found = backup::quorum_keys(&self.other, keys_max).map_err(|why| at_other(Failure::Unavailable(why)))?;
            Ok(Vec::from_iter(found.into_iter().filter(|(name, _)| linked.iter().all(|(known, _)| known != name))))
        };
        // Counting takes long, and is not needed if all keys are linked.
        unlinked(1).and_then(|found| if found.is_empty() || keys_max == 1 { Ok(found) } else { unlinked(keys_max) })
    }

    pub(super) fn warn_of_unlinked(&self) {
        match self.unlinked(1) {
            Ok(found) if found.is_empty() => {}
            Ok(found) => {
                let names = Vec::from_iter(found.into_iter().map(|(name, _)| name)).join(", ");
                (self.screen.warn)(&format!("the feed leaves out these quorum namespaces: {names}; `ringkv region link` carries them"));
            }
            Err(why) => (self.screen.warn)(&format!("the feed leaves out quorum namespaces, which cannot be listed: {why}")),
        }
    }
}

/// Adds to an error that it comes from the other cluster.
pub(super) fn at_other(mut failure: Failure) -> Failure {
    let (Failure::Unavailable(text) | Failure::Refused(text)) = &mut failure;
    text.push_str(" (at the other cluster)");
    failure
}

/// A page that the mirror has replayed.
#[derive(Clone, Copy)]
pub(super) struct Applied {
    /// The source had no more.
    pub(super) is_last: bool,
    /// The mirror has the source's writes up to this time.
    pub(super) complete_ms: WallMs,
    /// Since it was requested.
    pub(super) took: Duration,
}

impl Applied {
    pub(super) fn lag(&self) -> String {
        format!("the mirror is {:.1} s behind", host::wall_ms().saturating_sub(self.complete_ms) as f64 / 1000.0)
    }
}

pub(super) struct Pair {
    pub(super) own: Link,
    pub(super) other: Link,
    given: Clusters,
}

impl Pair {
    pub(super) fn connect(clusters: &Clusters) -> Result<Pair, Failure> {
        Ok(Pair { own: Link::connect(&clusters.own)?, other: Link::connect(&clusters.other).map_err(at_other)?, given: clusters.clone() })
    }

    /// For further connections. It names all known nodes, since the given ones may be down by now.
    pub(super) fn clusters(&self) -> Clusters {
        let own = backup::with_all_nodes(&self.given.own, &self.own.client);
        Clusters { own, other: backup::with_all_nodes(&self.given.other, &self.other.client), ..self.given }
    }

    /// The status of the own cluster and of the other one, with states that both had at one moment.
    pub(super) fn look(&mut self) -> Result<(Status, Status), Failure> {
        loop {
            let (before, other, own) = (self.own.status()?, self.other.status().map_err(at_other)?, self.own.status()?);
            if before.state == own.state {
                return Ok((own, other));
            }
        }
    }

    /// Applies the source's pages, and reads the next one meanwhile. It ends with a fenced source's feed, or when `each` says so.
    pub(super) fn replay(
        &mut self,
        (mirror, source): (&Status, &Status),
        each: &mut dyn FnMut(Applied) -> ControlFlow<()>,
    ) -> Result<(), Failure> {
        let (after, successor) = ((mirror.state.point(mirror.position), mirror.anchor), mirror.state.successor);
        let end = if source.state.until == 0 { Id::MAX } else { Id::end_of(source.state.until) };
        let (clusters, Pair { own, other, .. }) = (self.clusters(), self);
        host::scope(|threads| {
            let (sender, pages) = sync_channel(0);
            threads.spawn(move || read_pages(other, after, end, &sender));
            let mut position = None;
            for (asked_at, page) in pages {
                let page = page.map_err(at_other)?;
                // An empty page shows whether the mirror can still replay.
                if position < Some(page.end) || position == Some(page.after) {
                    position = Some(own.apply(successor, &page, &mut |client, name| create(&clusters, client, name))?);
                }
                let is_last = page.complete_ms != 0;
                let complete_ms = if is_last { page.complete_ms } else { page.end.ms() };
                if each(Applied { is_last, complete_ms, took: host::mono().since(asked_at) }).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }
}

fn read_pages(source: &mut Link, (mut after, mut anchor): (Point, Anchor), end: Id, pages: &SyncSender<(Mono, Result<Page, Failure>)>) {
    while after.id < end {
        let (asked_at, page) = (host::mono(), source.read((after, anchor), WAIT));
        let is_last = page.as_ref().is_ok_and(|page| page.complete_ms != 0 || page.end == after.id);
        (after.id, anchor) = page.as_ref().map_or((end, anchor), |page| (page.end, anchor.after(page)));
        if pages.send((asked_at, page)).is_err() {
            break;
        }
        if is_last && after.id < end {
            host::sleep(READ_EVERY.saturating_sub(host::mono().since(asked_at)));
        }
    }
}

/// Creates a strict namespace with the source's options, or with the default ones if the source has removed it since.
fn create(clusters: &Clusters, mirror: &mut Client, name: &str) -> Result<(), Failure> {
    let none = Extras { users: false, settings: false };
    let catalog = backup::save_catalog(&clusters.other, none, &mut drop).map_err(Failure::Unavailable)?;
    backup::load_catalog(&clusters.own, none, &catalog, &mut drop).map_err(Failure::Unavailable)?;
    backup::make_way(&clusters.own, mirror, (name, "strict"), |_| false).map_err(Failure::Unavailable)?;
    create_strict(mirror, name)
}

pub(super) fn explain_obstacle(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::Pending => "a cluster is changing its role",
        Obstacle::SameCluster => "SOURCE and --host are the same cluster; --host names the mirror",
        Obstacle::NoSource(Role::Off) => "the feed of the other cluster is off; run `ringkv feed on` at the source",
        Obstacle::NoSource(Role::Fenced) => "the other cluster is fenced, and this one is not its mirror",
        Obstacle::NoSource(_) => "the other cluster is a mirror itself; name its source instead",
        Obstacle::Drained => "the source is fenced, and this mirror has all its changes; `ringkv mirror switch` finishes the switch",
        Obstacle::Fenced => "this cluster is fenced; `ringkv mirror switch` at its mirror finishes the switch",
        Obstacle::NoMirror => "this cluster is a source, and the other one does not follow it; run `ringkv mirror follow` there",
        Obstacle::TwoSources => "this cluster was promoted, but its old source still takes writes; `ringkv mirror follow` there fences it",
        Obstacle::Copy => "both clusters take writes, since one was restored or rehearses; the future mirror needs `ringkv feed off` first",
        Obstacle::OtherHeir => "the source is fenced in favour of another mirror",
    }
}

pub(super) fn explain_need(need: Need) -> &'static str {
    match need {
        Need::First => "this cluster is no mirror of the other one yet",
        Need::Unfinished => "this mirror has only a part of its base",
        Need::Gap => "the source has trimmed changes that this mirror lacks",
        Need::OtherHistory => "the source's feed does not continue the data of this cluster",
        Need::Lost(_) => "this cluster is fenced, since its mirror has taken over",
    }
}
