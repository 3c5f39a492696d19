//! Rules S7 and S8 in a core's sessions of forgetting (`repair::forget`): when one may begin, and what it waits for.

use super::sinks::Sinks;
use crate::repair::antientropy::Pair;
use ringkv_base::limits::REPAIR_ANSWER_MS_MAX;
use ringkv_base::record::Version;
use ringkv_cluster::repair::forget::{Body, Marks, Message, Refusal, Session};
use ringkv_regions::Planted;
use ringkv_regions::accord::Situation;
use ringkv_regions::ties::{SinkKind, stamp_of};
use std::time::Duration;

/// Sessions that a core leads side by side. It begins only half as many by itself, so that it can always follow another region.
const SITTINGS_MAX: usize = 64;
/// A replica waits this long to be drained. Then the leader asks again.
const DRAIN_WAIT: Duration = Duration::from_millis(REPAIR_ANSWER_MS_MAX / 2);
/// How long a session waits for the other regions: the lag, within these bounds. They hear of it for as long after its end.
const PATIENCE_MS: [u64; 2] = [2_000, 60_000];
const AGAIN: Duration = Duration::from_millis(250);

impl Sinks {
    fn patience(&self) -> Duration {
        Duration::from_millis(self.forget.times.lag_ms.clamp(PATIENCE_MS[0], PATIENCE_MS[1]))
    }

    /// Whether the sessions of a namespace wait for sinks, and so run side by side.
    pub(crate) fn has_sinks(&self, pair: Pair) -> bool {
        self.ties(pair.0).is_some_and(|ties| !ties.sinks.is_empty())
    }

    /// The vnodes for which another region waits.
    pub(crate) fn awaited_vnodes(&self) -> Vec<Pair> {
        let (now, mut awaited) = (self.io.now(), Vec::new());
        for (namespace, ties) in self.ties.borrow().iter().filter(|(_, ties)| ties.stamp() != 0) {
            let is_free = |pair: &Pair| self.sittings.borrow().get(pair).is_none_or(|ended| ended.is_some_and(|from| from <= now));
            let is_awaited = |pair: &Pair| self.accord.borrow().is_awaited(*pair, ties, self.forget.marks(&self.engine, *pair).0.fence);
            awaited.extend(self.forget.led(*namespace).into_iter().filter(is_free).filter(is_awaited));
        }
        awaited
    }

    /// Takes a place for a session. False: the vnode has one, or there is none.
    pub(crate) fn take_sitting(&self, pair: Pair, is_awaited: bool) -> bool {
        let mut sittings = self.sittings.borrow_mut();
        let has_room = sittings.values().filter(|ended| ended.is_none()).count() < SITTINGS_MAX >> u8::from(!is_awaited);
        has_room && sittings.insert(pair, None) != Some(None)
    }

    pub(crate) fn end_sitting(&self, pair: Pair, has_begun: bool) {
        self.sittings.borrow_mut().insert(pair, Some(self.io.now().plus(AGAIN)));
        if has_begun {
            self.accord.borrow_mut().end(pair, self.io.now().plus(self.patience()));
        }
    }

    /// The fence of a session that begins now. `fresh` is the one that the clock gives.
    pub(crate) fn next_fence(&self, pair: Pair, fresh: Version, Marks { fence, floor }: Marks) -> Option<Version> {
        let Some(ties) = self.ties(pair.0).filter(|ties| !ties.sinks.is_empty()) else { return Some(fresh) };
        let situation = Situation { fresh, fence, floor, passed_ms: self.backlog.borrow().passed_ms(pair) };
        self.accord.borrow().next_fence(pair, &ties, situation).filter(|next| self.fits_ties(pair, *next))
    }

    /// Whether a fence is of the regions that this replica knows. A restore stores old cells, so no fence fits meanwhile.
    pub(crate) fn fits_ties(&self, pair: Pair, fence: Version) -> bool {
        let is_loading = self.ties(pair.0).is_some_and(|ties| ties.of_kind(SinkKind::Loader).next().is_some());
        stamp_of(fence) == self.stamp(pair.0) && !is_loading
    }

    /// Why this replica takes no part in a session.
    pub(crate) fn refusal_of_ties(&self, pair: Pair, Message { session, body, .. }: &Message) -> Option<Refusal> {
        let (marks, current) = self.forget.marks(&self.engine, pair);
        // Cells that carry a fence must be those that one barrier stands behind.
        let is_used = *body == Body::Fence && stamp_of(marks.fence) != 0 && marks.fence == session.up_to && current != Some(session.id);
        match () {
            () if !self.fits_ties(pair, session.up_to) => Some(Refusal::NoSession),
            () if is_used && !Planted::FenceUsedTwice.is_in(self.planted) => Some(Refusal::Behind),
            () => None,
        }
    }

    /// Whether all sinks have what this replica had at its fence. It waits a moment for that.
    pub(crate) async fn is_drained(&self, pair: Pair, session: Session) -> bool {
        if !self.has_sinks(pair) {
            return true;
        }
        let barrier = {
            let (mut barriers, new) = (self.barriers.borrow_mut(), (session.id, self.backlog.borrow().barrier()));
            let known = barriers.entry(pair).or_insert(new);
            *known = if known.0 == session.id { *known } else { new };
            known.1
        };
        let has_passed = || self.backlog.borrow().has_passed(pair, barrier, None);
        self.io.within(DRAIN_WAIT, self.confirmed.until(has_passed)).await.is_some() && self.fits_ties(pair, session.up_to)
    }

    /// Waits until archives and consumers have what this replica holds after the comparison. False: the session is void.
    ///
    /// Other regions may have brought cells below the fence after this one was drained. After a crash, no scan would find those below
    /// the floor (S5).
    pub(crate) async fn await_taps(&self, pair: Pair, fence: Version) -> bool {
        let barrier = self.backlog.borrow().barrier();
        let has_passed =
            || [SinkKind::Archive, SinkKind::Consumer].iter().all(|kind| self.backlog.borrow().has_passed(pair, barrier, Some(*kind)));
        let is_hasty = Planted::FloorBeforeArchives.is_in(self.planted);
        stamp_of(fence) == 0 || is_hasty || self.io.within(self.patience(), self.confirmed.until(has_passed)).await.is_some()
    }

    /// Tells the other regions that a session has begun, or is drained.
    pub(crate) fn say_fence(&self, pair: Pair, fence: Version, is_drained: bool) {
        if self.ties(pair.0).is_some() {
            self.accord.borrow_mut().say(pair, fence, is_drained);
        }
    }

    /// Whether a session must give way to another region's, or its regions have changed.
    pub(crate) fn is_outdone(&self, pair: Pair, fence: Version) -> bool {
        !self.fits_ties(pair, fence) || self.ties(pair.0).is_some_and(|ties| self.accord.borrow().highest(pair, &ties) > fence)
    }

    /// Waits until all other regions are drained at this fence. False: the session is void.
    pub(crate) async fn await_drained_regions(&self, pair: Pair, fence: Version) -> bool {
        let until = self.io.now().plus(self.patience());
        while self.io.now() < until && !self.is_outdone(pair, fence) && !self.is_ending() {
            let is_hasty = Planted::FloorWithoutRegions.is_in(self.planted);
            if is_hasty || self.ties(pair.0).is_none_or(|ties| self.accord.borrow().are_drained(pair, &ties, fence)) {
                return true;
            }
            self.io.sleep(AGAIN / 8).await;
        }
        false
    }
}
