//! Rules S7 and S8: regions fence a vnode at the same version, and raise their floors only when all are drained at it.
//!
//! A core tells of the sessions that it leads (`say`, `notices`), and hears of those of the other regions (`hear`). Shippers carry both.
//! All of it is in memory. What is lost is told again, or ends a session, which a higher fence then replaces.

use crate::Planted;
use crate::ties::{Ties, stamp_of};
use crate::words::{News, Notice, PARTS_MAX, Part};
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::{HLC_COUNTER_BITS, Mono, WallMs, hlc_ms};
use std::collections::{BTreeMap, BTreeSet};

type Pair = (NamespaceId, u32);

/// The resolved points that the shippers of one sink have told, each for its part of the vnodes.
#[derive(Clone, Debug, Default)]
pub struct Told(BTreeMap<Part, WallMs>);

impl Told {
    pub fn add(&mut self, part: Part, resolved_ms: WallMs) {
        if part.count <= PARTS_MAX && part.index < part.count.max(1) && resolved_ms > 0 {
            // The operator has divided the vnodes anew.
            if self.0.len() > 2 * usize::from(PARTS_MAX) {
                self.0.clear();
            }
            let known = self.0.entry(part).or_default();
            *known = resolved_ms.max(*known);
        }
    }

    pub fn of(&self, vnode: u32) -> WallMs {
        self.0.iter().filter(|(part, _)| part.has(vnode)).map(|(_, ms)| *ms).max().unwrap_or(0)
    }

    /// Of all vnodes. It is 0 while some part has not told any.
    pub fn of_all(&self) -> WallMs {
        let of_division = |count: u16| (0..count.max(1)).map(|index| self.0.get(&Part { index, count }).copied().unwrap_or(0)).min();
        BTreeSet::from_iter(self.0.keys().map(|part| part.count)).into_iter().filter_map(of_division).max().unwrap_or(0)
    }
}

#[derive(Default)]
struct Heard {
    resolved: Told,
    passed: Told,
    /// The highest fence of each vnode, and whether the region is drained at it.
    fences: BTreeMap<u32, (Version, bool)>,
}

#[derive(Clone, Copy)]
struct Said {
    notice: Notice,
    /// It is told until then. `None` while the session runs.
    until: Option<Mono>,
}

/// What the leader of a vnode's sessions knows of its own region.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// The fence that the clock gives now.
    pub fresh: Version,
    pub fence: Version,
    pub floor: Version,
    /// See `Backlog::passed_ms`.
    pub passed_ms: WallMs,
}

/// See the module.
#[derive(Default)]
pub struct Accord {
    heard: BTreeMap<(NamespaceId, u64), Heard>,
    said: BTreeMap<Pair, Said>,
    /// The highest fence that a session of this core has had. Some replica may have it, although this one has not.
    tried: BTreeMap<Pair, Version>,
    /// Another region has refused cells of these vnodes, because its fence is higher.
    refused: BTreeSet<Pair>,
    pub planted: Option<Planted>,
}

impl Accord {
    /// Forgets namespaces and regions that are gone.
    pub fn retain(&mut self, has_namespace: impl Fn(NamespaceId) -> bool, has_sink: impl Fn(NamespaceId, u64) -> bool) {
        self.heard.retain(|(namespace, sink), _| has_sink(*namespace, *sink));
        self.said.retain(|pair, _| has_namespace(pair.0));
        self.tried.retain(|pair, _| has_namespace(pair.0));
        self.refused.retain(|pair| has_namespace(pair.0));
    }

    /// The caller has left out the notices of other cores' vnodes.
    pub fn hear(&mut self, (namespace, from): (NamespaceId, u64), ties: &Ties, news: &News) {
        let heard = self.heard.entry((namespace, from)).or_default();
        heard.resolved.add(news.part, news.resolved_ms);
        heard.passed.add(news.part, news.passed_ms);
        for notice in news.notices.iter().filter(|notice| stamp_of(notice.fence) == ties.stamp()) {
            let known = heard.fences.entry(notice.vnode).or_default();
            *known = (*known).max((notice.fence, notice.is_drained));
        }
    }

    /// This region has all that `from` acknowledged before this time.
    pub fn received_ms(&self, namespace: NamespaceId, from: u64) -> WallMs {
        self.heard.get(&(namespace, from)).map_or(0, |heard| heard.resolved.of_all())
    }

    pub fn note_refusal(&mut self, pair: Pair) {
        self.refused.insert(pair);
    }

    fn fences<'a>(&'a self, (namespace, vnode): Pair, ties: &'a Ties) -> impl Iterator<Item = (Version, bool)> + 'a {
        let of = move |sink: u64| self.heard.get(&(namespace, sink))?.fences.get(&vnode).copied();
        ties.regions().map(move |sink| of(sink.id).filter(|(fence, _)| stamp_of(*fence) == ties.stamp()).unwrap_or_default())
    }

    /// The highest fence of another region.
    pub fn highest(&self, pair: Pair, ties: &Ties) -> Version {
        self.fences(pair, ties).map(|(fence, _)| fence).max().unwrap_or_default()
    }

    /// Rule S8: whether all other regions are drained at exactly this fence.
    pub fn are_drained(&self, pair: Pair, ties: &Ties, fence: Version) -> bool {
        self.fences(pair, ties).all(|heard| heard == (fence, true))
    }

    fn used(&self, pair: Pair, fence: Version) -> Version {
        fence.max(self.tried.get(&pair).copied().unwrap_or_default())
    }

    /// Whether another region waits for a session of this one.
    pub fn is_awaited(&self, pair: Pair, ties: &Ties, fence: Version) -> bool {
        self.highest(pair, ties) > self.used(pair, fence) || self.refused.contains(&pair)
    }

    /// Rule S7: the fence of a session that may begin now.
    ///
    /// A fence refuses repair below it until its session ends. So it lies where all cells have arrived in both directions, unless
    /// some cannot arrive without a higher one. A region with a dead replica cannot follow a new fence, and its late cells would be
    /// refused for as long. So a new fence waits for all replicas of the other regions.
    pub fn next_fence(&self, pair: Pair, ties: &Ties, Situation { fresh, fence, floor, passed_ms }: Situation) -> Option<Version> {
        let (highest, used) = (self.highest(pair, ties), self.used(pair, fence));
        let told = |heard: &Heard| if highest > used { heard.resolved.of(pair.1) } else { heard.passed.of(pair.1) };
        let arrived_ms = |sink: u64| self.heard.get(&(pair.0, sink)).map_or(0, told);
        let mut limit_ms = hlc_ms(fresh.hlc());
        if !self.refused.contains(&pair) && !Planted::FloorWithoutRegions.is_in(self.planted) {
            limit_ms = limit_ms.min(ties.regions().map(|sink| arrived_ms(sink.id)).fold(passed_ms, WallMs::min).checked_sub(1)?);
        }
        let limit = Version(Version::put(limit_ms << HLC_COUNTER_BITS, 0).0 | u128::from(ties.stamp()));
        let has_failed = used > floor && stamp_of(used) == ties.stamp() && !self.tried.contains_key(&pair);
        if Planted::FenceUsedTwice.is_in(self.planted) && highest <= used && has_failed {
            return Some(used);
        }
        let next = if highest > used { highest } else { limit };
        (next > used && next <= limit).then_some(next)
    }

    /// A session has begun, or is drained.
    pub fn say(&mut self, pair: Pair, fence: Version, is_drained: bool) {
        self.said.insert(pair, Said { notice: Notice { vnode: pair.1, fence, is_drained }, until: None });
        self.tried.insert(pair, self.used(pair, fence));
        self.refused.remove(&pair);
    }

    /// A session has ended. The other regions may not have heard its last notice, so that is told `until` then.
    pub fn end(&mut self, pair: Pair, until: Mono) {
        self.said.entry(pair).and_modify(|said| said.until = Some(until));
    }

    pub fn notices(&mut self, namespace: NamespaceId, part: Part, now: Mono) -> Vec<Notice> {
        self.said.retain(|_, said| said.until.is_none_or(|until| now < until));
        self.said.range((namespace, 0)..=(namespace, u32::MAX)).map(|(_, said)| said.notice).filter(|it| part.has(it.vnode)).collect()
    }
}
