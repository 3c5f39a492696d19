//! `ringkv region verify`: compares two regions cell by cell, while both serve.
//!
//! A region's cell is the join of its replicas' cells. Regions purge tombstones and expired values at different times, so only live values
//! count. Cells that were written after the start are left out. A vnode that differs is compared again once the links have caught up.

use super::{Region, arrival, refused, sink_of, with_sinks};
use crate::backup::show;
use crate::cells::Caller;
use crate::feed::link::Failure;
use crate::local::Screen;
use crate::mirror::show_every;
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_base::record::{Record, Token, core_of, join, token_of};
use ringkv_base::time::{WallMs, hlc_ms};
use ringkv_io::host;
use ringkv_regions::cell::cells_of;
use ringkv_regions::words::{Ask, Description, Page, Spot};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Vnodes that are compared at once, since each page costs a round trip.
const THREADS: usize = 16;
/// The connections of one thread to one region.
const CALLERS_MAX: usize = 8;
const LINES_MAX: usize = 20;
const TRIES: u32 = 5;
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// How long writes that are under way are waited for.
const ARRIVAL_MAX: Duration = Duration::from_secs(10);

type Order<'a> = (Token, &'a [u8], u8, &'a [u8]);

fn order_of(spot: &Spot) -> Order<'_> {
    (token_of(&spot.key.0), &spot.key.0, spot.kind, &spot.element.0)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Absent,
    Equal,
    /// It was written after the start, and has not arrived yet.
    Changed,
    Differs(&'static str),
}

fn judge(both: [Option<Record<'_>>; 2], began_ms: WallMs, now_ms: WallMs) -> Verdict {
    let is_changed = both.iter().flatten().any(|record| hlc_ms(record.newest().hlc()) >= began_ms);
    match both.map(|record| record.filter(|record| record.is_live(now_ms))) {
        [None, None] => Verdict::Absent,
        [Some(ours), Some(theirs)] if ours == theirs => Verdict::Equal,
        _ if is_changed => Verdict::Changed,
        [Some(_), None] => Verdict::Differs("only this region has it"),
        [None, Some(_)] => Verdict::Differs("only the other region has it"),
        [Some(ours), Some(theirs)] if ours.newest() > theirs.newest() => Verdict::Differs("it is newer in this region"),
        [Some(ours), Some(theirs)] if ours.newest() < theirs.newest() => Verdict::Differs("it is newer in the other region"),
        _ => Verdict::Differs("its values differ"),
    }
}

/// Counts of keys.
#[derive(Default)]
struct Found {
    equal: u64,
    changed: u64,
    differing: u64,
    lines: Vec<String>,
}

impl Found {
    fn count(&mut self, key: &[u8], verdict: Verdict) {
        match verdict {
            Verdict::Absent => {}
            Verdict::Equal => self.equal += 1,
            Verdict::Changed => self.changed += 1,
            Verdict::Differs(how) => {
                self.differing += 1;
                self.lines.extend((self.lines.len() < LINES_MAX).then(|| format!("{}: {how}", show(key))));
            }
        }
    }

    fn add(&mut self, more: Found) {
        (self.equal, self.changed, self.differing) =
            (self.equal + more.equal, self.changed + more.changed, self.differing + more.differing);
        self.lines.extend(more.lines.into_iter().take(LINES_MAX - self.lines.len()));
    }
}

/// One thread's view of one region.
struct Reader<'a> {
    region: &'a Region,
    name: &'a str,
    map: Description,
    callers: BTreeMap<u64, Caller>,
    /// Nodes that have failed. They are asked again only if a vnode lacks its majority.
    down: BTreeSet<u64>,
}

impl Reader<'_> {
    /// The next page of each replica that answers, and of at least a majority.
    fn pages(&mut self, vnode: u32, after: Option<&Spot>) -> Result<Vec<Page>, Failure> {
        let mut why = String::new();
        for _ in 0..TRIES {
            let Description { namespace, epoch, nodes, vnodes, .. } = &self.map;
            let owners = vnodes.get(vnode as usize).map_or(&[][..], |seats| &seats.owners);
            let (ask, mut pages) = (Ask::List { namespace: *namespace, epoch: *epoch, vnode, after: after.cloned() }, Vec::new());
            for node in owners.iter().filter_map(|seat| nodes.get(usize::from(*seat))).filter(|node| node.cores > 0) {
                if self.down.contains(&node.id) {
                    continue;
                }
                if self.callers.len() >= CALLERS_MAX && !self.callers.contains_key(&node.id) {
                    self.callers.pop_last();
                }
                let caller = self.callers.entry(node.id).or_insert_with(|| self.region.cluster.caller());
                match caller.ask_once(Some((node.id, core_of(vnode, node.cores))), &ask) {
                    Ok(page) => pages.push(page),
                    Err(failure) => (why, _) = (failure.to_string(), self.down.insert(node.id)),
                }
            }
            if pages.len() > owners.len() / 2 {
                return Ok(pages);
            }
            host::sleep(RETRY_AFTER);
            self.down.clear();
            match self.region.describe(&mut self.region.cluster.caller(), self.name)? {
                Some(map) if map.ties.own.id == self.map.ties.own.id => self.map = map,
                _ => return refused(format!("{} was removed or made anew at {}", self.name, self.region.name)),
            }
        }
        refused(format!("vnode {vnode} of {} needs a majority of its replicas at {}: {why}", self.name, self.region.name))
    }
}

fn compare_vnode([ours, theirs]: &mut [Reader<'_>; 2], vnode: u32, began_ms: WallMs) -> Result<Found, Failure> {
    // A key under a conflict policy has many cells, which may lie in several pages. Its worst verdict counts.
    let (mut found, mut after, mut open) = (Found::default(), None, (Vec::new(), Verdict::Absent));
    loop {
        let pages = [ours.pages(vnode, after.as_ref())?, theirs.pages(vnode, after.as_ref())?];
        let last = pages.iter().flatten().filter_map(|page| page.last.as_ref()).min_by_key(|spot| order_of(spot));
        let (end, mut places) = (last.map(order_of), BTreeMap::<Order<'_>, [Option<Record<'_>>; 2]>::new());
        if end.is_some() && end <= after.as_ref().map(order_of) {
            return refused(format!("a node's pages of vnode {vnode} do not advance"));
        }
        for (side, page) in pages.iter().enumerate().flat_map(|(side, pages)| pages.iter().map(move |page| (side, page))) {
            let cells = cells_of(&page.cells.0).or_else(|why| refused(format!("a node's page cannot be read: {why}")))?;
            for cell in cells.into_iter().filter(|cell| end.is_none_or(|end| cell.order() <= end)) {
                let known = &mut places.entry(cell.order()).or_default()[side];
                *known = Some(known.map_or(cell.record, |known| join(known, cell.record)));
            }
        }
        // A node whose clock is ahead may have dropped a value already.
        let now_ms = host::wall_ms() + CLOCK_SKEW_MS_MAX;
        for ((_, key, ..), both) in places {
            if key != open.0 {
                found.count(&open.0, open.1);
                open = (key.to_vec(), Verdict::Absent);
            }
            open.1 = open.1.max(judge(both, began_ms, now_ms));
        }
        if last.is_none() {
            found.count(&open.0, open.1);
            return Ok(found);
        }
        after = last.cloned();
    }
}

/// One namespace in both regions.
struct Comparison<'a> {
    name: &'a str,
    sides: [(&'a Region, Description); 2],
    began_ms: WallMs,
    screen: Screen,
    is_terminal: bool,
}

impl Comparison<'_> {
    /// What the equal vnodes have, and what each other one has.
    fn compare(&self, vnodes: &[u32]) -> Result<(Found, Vec<(u32, Found)>), Failure> {
        let next = AtomicUsize::new(0);
        let work = |shows: bool| {
            let mut readers = self.sides.clone().map(|(region, map)| Reader {
                region,
                name: self.name,
                map,
                callers: BTreeMap::new(),
                down: BTreeSet::new(),
            });
            let (mut all, mut shown_at) = (Vec::new(), host::mono());
            while let at = next.fetch_add(1, Ordering::Relaxed)
                && let Some(&vnode) = vnodes.get(at)
            {
                if shows && host::mono().since(shown_at) >= show_every(self.is_terminal) {
                    shown_at = host::mono();
                    (self.screen.show)(&format!("compared {} % of {}", 100 * at / vnodes.len(), self.name));
                }
                let found = compare_vnode(&mut readers, vnode, self.began_ms);
                all.push((vnode, found.inspect_err(|_| next.store(vnodes.len(), Ordering::Relaxed))?));
            }
            Ok::<_, Failure>(all)
        };
        let parts = host::scope(|threads| {
            let others = Vec::from_iter((1..THREADS.min(vnodes.len())).map(|_| threads.spawn(|| work(false))));
            let joined = others.into_iter().map(|thread| thread.join().unwrap_or_else(|_| refused("a thread has failed")));
            std::iter::once(work(true)).chain(joined).collect::<Result<Vec<_>, _>>()
        });
        let (mut total, mut differing) = (Found::default(), Vec::new());
        for (vnode, found) in parts?.into_iter().flatten() {
            if found.differing == 0 { total.add(found) } else { differing.push((vnode, found)) }
        }
        Ok((total, differing))
    }

    fn await_arrival(&self) -> Result<(), Failure> {
        let until = host::mono().plus(ARRIVAL_MAX);
        for [(from, _), (to, map)] in [[&self.sides[0], &self.sides[1]], [&self.sides[1], &self.sides[0]]] {
            if arrival::await_all(from, &[(self.name.to_owned(), map.ties.own.id)], until, &mut |_| {})?.is_some() {
                let advice = "is `ringkv region ship` running?";
                (self.screen.warn)(&format!("the writes of {} at {} have not all reached {}; {advice}", self.name, from.name, to.name));
                break;
            }
        }
        Ok(())
    }

    fn run(&self) -> Result<Found, Failure> {
        let (mut total, differing) = self.compare(&Vec::from_iter(0..self.sides[0].1.vnodes.len() as u32))?;
        if !differing.is_empty() {
            self.await_arrival()?;
            let (equal, differing) = self.compare(&Vec::from_iter(differing.into_iter().map(|(vnode, _)| vnode)))?;
            total.add(equal);
            differing.into_iter().for_each(|(_, found)| total.add(found));
        }
        Ok(total)
    }
}

pub(super) fn run([own, other]: [&Region; 2], only: Option<&str>, screen: Screen, is_terminal: bool) -> Result<(), Failure> {
    let (mut caller, mut compared, mut differing, mut skipped) = (other.cluster.caller(), 0, 0, 0);
    for (name, ours) in with_sinks(&mut own.cluster.caller(), only)?.into_iter().filter(|(_, map)| map.ties.regions().next().is_some()) {
        let theirs = other.describe(&mut caller, &name)?;
        if let Err(why) = sink_of(&ours, theirs.as_ref()) {
            (screen.warn)(&format!("{name} is not compared with {}: {why}", other.name));
            skipped += 1;
            continue;
        }
        let theirs = theirs.unwrap_or_default();
        let began_ms = ours.now_ms.max(theirs.now_ms);
        let found = Comparison { name: &name, sides: [(own, ours), (other, theirs)], began_ms, screen, is_terminal }.run()?;
        found.lines.iter().for_each(|line| (screen.say)(&format!("{name} {line}")));
        let meanwhile = if found.changed > 0 { format!("; {} were written meanwhile", found.changed) } else { String::new() };
        (screen.say)(&format!("{name}: {} keys are equal, and {} differ{meanwhile}", found.equal, found.differing));
        (compared, differing) = (compared + 1, differing + found.differing);
    }
    match (differing, skipped, compared) {
        (1.., ..) => refused(format!("the regions differ in {differing} keys")),
        (_, 1.., _) => refused(format!("{skipped} namespaces were not compared; --namespace names one")),
        (.., 0) => refused("no namespace is linked to another region"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::record::Version;

    #[test]
    fn only_live_values_from_before_the_start_can_differ() {
        let at = |ms: u64| Version::put(ms << 16, 1);
        let (old, new, expired) = (Record::value(at(1), b"a"), Record::value(at(2), b"b"), Record::value(at(2), b"b").with_deadline(5));
        let verdict = |ours, theirs| judge([ours, theirs], 10, 20);
        assert_eq!(verdict(Some(old), Some(old)), Verdict::Equal);
        for gone in [Record::tombstone(at(2)), expired, expired.remnant(), Record::expire(at(2), 99)] {
            assert_eq!(verdict(Some(gone), None), Verdict::Absent);
            assert_eq!(verdict(Some(gone), Some(old)), Verdict::Differs("only the other region has it"));
        }
        assert_eq!(verdict(Some(new), Some(old)), Verdict::Differs("it is newer in this region"));
        assert_eq!(verdict(Some(old), Some(old.with_deadline(99))), Verdict::Differs("its values differ"));
        assert_eq!(verdict(Some(old), Some(Record::tombstone(at(10)))), Verdict::Changed);
    }
}
