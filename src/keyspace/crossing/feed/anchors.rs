//! At the first host: checks that a reader's last change is the one before its position (F11), and finds that change for a base.

use super::FeedRequest;
use crate::crossing::Crossing;
use ringkv_feed::anchor::{Anchor, sum_of};
use ringkv_feed::id::{Id, Stamp};
use ringkv_feed::page::{PIECE_BYTES, Page};
use ringkv_feed::state::{Point, Refusal, State};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

/// So many readers at different positions go on without a check on disk.
const KNOWN_MAX: usize = 64;

/// The ends of the last pages that this host has given.
#[derive(Default)]
pub(super) struct Known(RefCell<VecDeque<(Point, Anchor)>>);

impl Known {
    fn has(&self, at: Point, anchor: Anchor) -> bool {
        let fits = |known: &Anchor| known.id == anchor.id && [0, known.sum].contains(&anchor.sum);
        self.0.borrow().iter().any(|(end, known)| end.history == at.history && at.id <= end.id && fits(known))
    }

    /// The rows up to `end` are final.
    pub(super) fn add(&self, end: Point, anchor: Anchor) {
        if anchor.is_known() && !self.has(end, anchor) {
            let mut all = self.0.borrow_mut();
            all.truncate(KNOWN_MAX - 1);
            all.push_front((end, anchor));
        }
    }
}

/// The first row behind a position.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    None,
    Row(Id),
    /// It is gone. The last row that is trimmed had this stamp.
    Trimmed(Stamp),
}

impl Crossing {
    async fn next_row(self: &Rc<Crossing>, after: Id, upto: Stamp) -> Result<Next, String> {
        // Without room for any bytes, each host only names its row.
        let request = FeedRequest::Page { after, upto, rows_max: 1, bytes_max: 0 };
        let answers = self.ask_hosts::<Result<Page, Stamp>>(&self.feed_hosts(), request).await?;
        let of_ended = Some(self.feed().state().floor).filter(|floor| *floor > after.stamp);
        match answers.values().filter_map(|answer| answer.as_ref().err().copied()).chain(of_ended).max() {
            Some(Stamp::MAX) => self.unless_trimmed(Err(Stamp::MAX)),
            Some(floor) => Ok(Next::Trimmed(floor)),
            None => {
                let rows = answers.values().flatten().filter_map(|page| page.long);
                Ok(rows.map(|row| Id { stamp: row.stamp, host: row.host, index: 0 }).min().map_or(Next::None, Next::Row))
            }
        }
    }

    async fn has_row_of(self: &Rc<Crossing>, history: u64, Anchor { id, sum }: Anchor) -> Result<bool, String> {
        let has_any_host = id.host == u16::MAX;
        let first = Id { host: if has_any_host { 0 } else { id.host }, index: 0, ..id };
        match self.next_row(first.previous(), id.stamp).await? {
            Next::Row(row) if row == first && sum != 0 => match self.feed_piece(history, id.stamp, id.host, 0).await {
                Err(why) if why.starts_with("FEEDGAP") => Ok(true),
                piece => Ok(sum_of(&piece?) == sum),
            },
            Next::Row(row) => Ok(has_any_host || row == first),
            // Either the floor is that row, or the reader is refused for the rows behind it.
            Next::Trimmed(_) => Ok(true),
            Next::None => Ok(false),
        }
    }

    /// The rows up to `resolved` are final.
    pub(super) async fn check_anchor(self: &Rc<Crossing>, state: &State, resolved: Stamp, at: Id, anchor: Anchor) -> Result<(), String> {
        let (history, since) = (state.history, Id::end_of(state.since));
        if !anchor.is_known() || self.feeding.known.has(Point { history, id: at }, anchor) {
            return Ok(());
        }
        let is_border = anchor.id <= since || anchor.id == Id::end_of(state.until);
        let is_there = is_border || anchor.id.stamp <= resolved && self.has_row_of(history, anchor).await?;
        let behind = Id { index: u16::MAX, ..anchor.id }.max(since);
        let is_last = match if is_there && behind < at { self.next_row(behind, at.stamp.min(resolved)).await? } else { Next::None } {
            Next::None => true,
            Next::Row(row) => row > at,
            Next::Trimmed(floor) => Id::end_of(floor) > at,
        };
        if is_there && is_last { Ok(()) } else { Err(Refusal::Forked(anchor.id).to_string()) }
    }

    /// The last change up to `high`. It has the stamp `low` if no row follows that. It is unknown if the feed is trimmed beyond `high`.
    pub(in crate::crossing) async fn last_change(self: &Rc<Crossing>, mut low: Stamp, mut high: Stamp) -> Result<Anchor, String> {
        // In a busy cluster the last row is near the end, and in an idle one it is `low`.
        let mut probes = [high.saturating_sub(1), low].into_iter();
        while low < high {
            let probe = probes.next().unwrap_or(low.midpoint(high));
            match self.next_row(Id::end_of(probe), high).await? {
                Next::None => high = probe,
                Next::Row(Id { stamp, .. }) | Next::Trimmed(stamp) => low = stamp,
            }
        }
        if low > high {
            return Ok(Anchor::default());
        }
        let (after, end) = (Id::end_of(low.saturating_sub(1).max(self.feed().state().since)), Id::end_of(low));
        let request = FeedRequest::Page { after, upto: low, rows_max: usize::MAX, bytes_max: PIECE_BYTES };
        let pages: Result<Vec<Page>, Stamp> =
            self.ask_hosts::<Result<Page, Stamp>>(&self.feed_hosts(), request).await?.into_values().collect();
        // A row that is long or trimmed is known by its stamp.
        let page = pages.ok().map(|pages| Page::merge(0, after, &pages)).filter(|page| page.end == end);
        Ok(page.map_or(Anchor::at(end), |page| Anchor::at(end).after(&page)))
    }
}
