//! At the first host: finds the resolved point (F4), and merges the rows of all hosts up to it. All readers share the rounds that find it.

use super::{FeedRequest, Summaries, highest};
use crate::crossing::Crossing;
use crate::execution::queue::TicketLock;
use ringkv_base::time::{Mono, WallMs};
use ringkv_feed::Omitted;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::{Id, Stamp};
use ringkv_feed::page::{LongRow, PIECE_BYTES, Page, rows_of};
use ringkv_feed::state::{Point, Refusal, Role, State, Status};
use ringkv_io::Boxed;
use ringkv_spread::PartitionId;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// A host logs at most one seal in this time, and a waiting reader looks this often.
const ROUND_EVERY: Duration = Duration::from_millis(100);
/// A page takes no further rows once it has half of this.
const PAGE_BYTES: usize = 2 << 20;
const CHANGING: &str = "TRYAGAIN the state of the feed is changing";

#[derive(Default)]
pub(super) struct Rounds {
    running: Rc<TicketLock>,
    begun: Cell<u64>,
    next_at: Cell<Mono>,
    /// The number of the last round that has ended, and its error.
    ended: RefCell<(u64, Option<String>)>,
}

/// What a round has found.
#[derive(Default)]
pub(super) struct Resolved {
    state: State,
    /// The rows up to this stamp are final. They include all writes that were acknowledged when the round began.
    stamp: Stamp,
    began: Mono,
    began_ms: WallMs,
    hosts: Summaries,
}

impl Crossing {
    /// Waits for a round that begins after this call.
    async fn resolve(self: &Rc<Crossing>) -> Result<Rc<Resolved>, String> {
        let rounds = &self.feeding.rounds;
        let asked = rounds.begun.get();
        let _running = rounds.running.lock(rounds.running.ticket()).await;
        if rounds.ended.borrow().0 <= asked {
            self.common.io.sleep_until(rounds.next_at.get()).await;
            rounds.begun.update(|begun| begun + 1);
            let outcome = self.run_round().await.map(|resolved| self.feeding.resolved.replace(Rc::new(resolved)));
            rounds.ended.replace((rounds.begun.get(), outcome.err()));
        }
        rounds.ended.borrow().1.clone().map_or_else(|| Ok(self.feeding.resolved.borrow().clone()), Err)
    }

    async fn run_round(self: &Rc<Crossing>) -> Result<Resolved, String> {
        if self.is_feed_unsettled() {
            let _turn = self.feed_turn().await;
            self.settle_feed().await?;
        }
        let (io, state, last) = (&self.common.io, self.feed().state(), self.feeding.resolved.borrow().stamp);
        let mut round = Resolved { state, began: io.now(), began_ms: io.wall_ms(), ..Resolved::default() };
        if state.role == Role::Off {
            return self.confirm_feed().await.map(|()| round);
        }
        round.hosts = self.survey().await?;
        let newest = highest(&round.hosts, |host| host.newest).max(state.since).max(state.floor).max(last);
        round.stamp = if state.role == Role::Source { newest } else { state.until };
        if state.role == Role::Source && round.stamp > last {
            self.feeding.rounds.next_at.set(round.began.plus(ROUND_EVERY));
            round.hosts = self.ask_roster(FeedRequest::Seal(round.stamp)).await?;
        }
        if round.hosts.values().any(|host| host.has_lost) { Err(CHANGING.to_owned()) } else { Ok(round) }
    }

    pub fn feed_status(self: &Rc<Crossing>) -> Boxed<'_, Result<Status, String>> {
        Box::pin(async move {
            let mut round = self.resolve().await?;
            // The position belongs to the present state.
            while round.state != self.feed().state() {
                round = self.resolve().await?;
            }
            let Resolved { state, stamp, hosts, .. } = &*round;
            let floor = highest(hosts, |host| host.floor).max(state.since).max(state.floor);
            let [first, last] = [floor, *stamp].map(|stamp| if state.history == 0 { Id::default() } else { Id::end_of(stamp) });
            let bytes = hosts.values().map(|host| host.bytes).sum();
            let (position, (anchor, is_heir), now_ms) = (self.mirror_position(), self.heritage(), self.common.io.wall_ms());
            Ok(Status { state: *state, first, last, position, bytes, now_ms, run: self.feed().run(), anchor, is_heir })
        })
    }

    /// The next page behind a point. It has at least `rows_max` rows, if the feed has them and they are small. It waits for the first.
    pub fn feed_read(
        self: &Rc<Crossing>,
        (from, anchor): (Point, Anchor),
        rows_max: usize,
        wait: Duration,
    ) -> Boxed<'_, Result<Page, String>> {
        Box::pin(async move {
            let io = &self.common.io;
            let rule = if from.history == 0 { Omitted::AnchorOfConsumer } else { Omitted::AnchorOfTool };
            let anchor = if io.planted() == Some(rule) { Anchor::default() } else { anchor };
            let (until, mut round) = (io.now().plus(wait), self.feeding.resolved.borrow().clone());
            let has_more = |round: &Resolved| from.id < Id::end_of(round.stamp);
            // A reader that is behind needs no new round, unless it reaches the end of the last one.
            if round.state == self.feed().state() && round.state.check_read(from).is_ok() && has_more(&round) {
                let page = self.collect(&round, (from.id, anchor), rows_max).await?;
                if page.complete_ms == 0 || !wait.is_zero() && page.changes().next().is_some() {
                    return Ok(page);
                }
            }
            loop {
                round = self.resolve().await?;
                round.state.check_read(from).map_err(|refusal| refusal.to_string())?;
                let has_ended = round.state.until > 0;
                if has_ended || has_more(&round) || io.now() >= until || self.common.is_ending() {
                    let page = self.collect(&round, (from.id, anchor), rows_max).await?;
                    // A consumer keeps the id of its last change, so it never stands at the very end.
                    let is_drained = || from.history == 0 && page.complete_ms != 0 && page.changes().next().is_none();
                    if has_ended && (!has_more(&round) || is_drained()) {
                        return Err(Refusal::Ended(Id::end_of(round.state.until)).to_string());
                    }
                    return Ok(page);
                }
                io.sleep_until(round.began.plus(ROUND_EVERY).min(until)).await;
            }
        })
    }

    async fn collect(self: &Rc<Crossing>, round: &Resolved, (after, anchor): (Id, Anchor), rows_max: usize) -> Result<Page, String> {
        let (history, end) = (round.state.history, Id::end_of(round.stamp));
        let merging = self.feeding.merging.lock(self.feeding.merging.ticket());
        let _merging = self.common.io.within(super::ANSWER_MAX, merging).await.ok_or(super::STALLED)?;
        self.check_anchor(&round.state, round.stamp, after, anchor).await?;
        let (mut page, mut count) = (Page { history, after, end: after, ..Page::default() }, 0);
        while page.end < end && page.long.is_none() && page.rows.len() < PAGE_BYTES / 2 && count < rows_max.max(1) {
            let next = self.merge_next(round, page.end, rows_max.max(1) - count).await?;
            count += rows_of(&next.rows).filter(|row| row.stamp > after.stamp).count();
            page.append(&next).expect("it begins at the end");
        }
        // A group may have ended meanwhile.
        self.feed().state().check_read(Point { history, id: after }).map_err(|refusal| refusal.to_string())?;
        self.feeding.known.add(Point { history, id: page.end.min(end) }, anchor.after(&page));
        Ok(Page { complete_ms: if page.end >= end { round.began_ms } else { 0 }, ..page })
    }

    async fn merge_next(self: &Rc<Crossing>, round: &Resolved, after: Id, rows_max: usize) -> Result<Page, String> {
        let has_rows = |host: &PartitionId| round.hosts.get(host).is_some_and(|host| host.newest > after.whole_stamp());
        let hosts: Vec<_> = self.feed_hosts().into_iter().filter(has_rows).collect();
        let request = FeedRequest::Page { after, upto: round.stamp, rows_max, bytes_max: PAGE_BYTES / hosts.len().max(1) };
        let mut pages = vec![Page { end: Id::end_of(round.stamp), ..Page::default() }];
        for answer in self.ask_hosts(&hosts, request).await?.into_values() {
            pages.push(self.unless_trimmed(answer)?);
        }
        let mut page = Page::merge(round.state.history, after, &pages);
        // A row that is only too long for its host's share still belongs into the page.
        if let Some(LongRow { stamp, host, len }) = page.long.filter(|long| long.len <= PIECE_BYTES as u64) {
            let mut bytes = Vec::new();
            while (bytes.len() as u64) < len {
                bytes.append(&mut self.feed_piece(page.history, stamp, host, bytes.len() as u64).await?);
            }
            page.add_long(&bytes).map_err(|what| format!("ERR the feed is damaged: {what}"))?;
        }
        Ok(page)
    }

    pub(super) fn unless_trimmed<T>(&self, answer: Result<T, Stamp>) -> Result<T, String> {
        answer.map_err(|floor| {
            if floor < Stamp::MAX {
                return Refusal::Trimmed(Id::end_of(floor)).to_string();
            }
            // The host has lost data. The next round ends the history.
            self.feeding.resolved.take();
            CHANGING.to_owned()
        })
    }

    /// The bytes of a long row from an offset on. There is at least one.
    pub fn feed_piece(self: &Rc<Crossing>, history: u64, stamp: Stamp, host: u16, offset: u64) -> Boxed<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let from = Point { history, id: Id { stamp, host, index: 0 } };
            self.feed().state().check_read(from).map_err(|refusal| refusal.to_string())?;
            let hosts: Vec<_> = self.feed_hosts().into_iter().filter(|it| *it == self.databases.core_of_partition(host)).collect();
            let answer = self.ask_hosts(&hosts, FeedRequest::Piece { partition: host, stamp, offset }).await?.into_values().next();
            let bytes: Vec<u8> = self.unless_trimmed(answer.unwrap_or(Ok(Vec::new())))?;
            if bytes.is_empty() { Err("ERR the feed has no such row or offset".to_owned()) } else { Ok(bytes) }
        })
    }
}
