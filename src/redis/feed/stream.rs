//! Answers XREAD, XRANGE and XINFO STREAM for `__feed__`, on the client's core.
//!
//! The position stays here, and each request to the first host is short. So a blocked reader outlasts any leader.

use super::reads::WAIT_MAX;
use super::{FeedReply, words_of};
use crate::Redis;
use ringkv_base::codec::Malformed;
use ringkv_base::limits::CONNECTION_OUT_BYTES_FREE;
use ringkv_base::time::Mono;
use ringkv_command::db::{CommandError, SYNTAX};
use ringkv_command::streams::{self, Reading};
use ringkv_command::strings::integer;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::entry::{STREAM, field_count, for_each_field};
use ringkv_feed::id::Id;
use ringkv_feed::page::{LongRow, Page};
use ringkv_feed::state::{Point, Role, Status};
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A reader gets an error once the feed has been out of reach for so long.
const PATIENCE: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The reply to XREAD takes no further entry once it is this long.
const READ_BYTES_MAX: usize = 1 << 20;
/// A short reply to XRANGE would mean that the range has ended, so a longer one than this is an error.
const RANGE_BYTES_MAX: usize = 64 << 20;
const PAGE_ROWS_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Oldest,
    Now,
    After(Id),
    /// The same for an id that the client has sent. If that names a change, the feed must have it.
    Given(Id),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Query {
    /// See `streams::wait_seconds` for `block`.
    Read {
        start: Start,
        count: usize,
        block: Option<f64>,
    },
    Range {
        start: Start,
        end: Id,
        count: usize,
    },
    Info,
}

fn id_of(id: streams::stream::Id) -> Id {
    Id::of_stream(id.ms, id.seq)
}

fn start_after(id: Id, is_given: bool) -> Start {
    match id {
        _ if id == Id::default() => Start::Oldest,
        _ if is_given && Anchor::of_consumer(id).is_known() => Start::Given(id),
        _ => Start::After(id),
    }
}

impl Query {
    /// For a command of which `reads_feed` holds.
    pub(crate) fn parse(args: Args<'_>) -> Result<Query, CommandError> {
        if args.is(0, "xinfo") {
            return if args.is(1, "stream") && args.len() == 3 { Ok(Query::Info) } else { Err(streams::FEED_IS_READ_ONLY.into()) };
        } else if args.is(0, "xrange") {
            let (low, high) = (streams::border(&args[2], true)?, streams::border(&args[3], false)?);
            let count = match args.len() {
                4 => usize::MAX,
                6 if args.is(4, "count") => usize::try_from(integer(&args[5])?).unwrap_or(0),
                _ => return Err(SYNTAX.into()),
            };
            let start = start_after(id_of(low.before().unwrap_or_default()), args[2].starts_with(b"("));
            return Ok(Query::Range { start, end: id_of(high), count });
        }
        let (block, reading) = (streams::wait_seconds(args)?, Reading::parse(args)?);
        let start = match &reading.ids[0] {
            _ if reading.keys.len() > 1 => return Err("ERR __feed__ must be the only stream of its XREAD".into()),
            _ if reading.group.is_some() => return Err(streams::FEED_IS_READ_ONLY.into()),
            b"+" | b">" => return Err("ERR __feed__ is read after an id, from 0, or from $".into()),
            b"$" => Start::Now,
            id => start_after(id_of(streams::id(id, 0)?), true),
        };
        Ok(Query::Read { start, count: reading.count as usize, block })
    }
}

/// Whether an error may pass by itself. A leader that is deposed answers MISCONF.
pub(crate) fn is_transient(error: &str) -> bool {
    ["TRYAGAIN", "CLUSTERDOWN", "BUSY", "MISCONF"].into_iter().any(|code| error.starts_with(code))
}

fn damaged(what: Malformed) -> String {
    format!("ERR the change feed has {}", what.0)
}

/// Asks the first host for one command of a client, and pays for the replies in the core's account.
pub(crate) struct FeedReader {
    redis: Rc<Redis>,
    conn: Rc<Conn>,
    is_resp3: bool,
    /// The reply so far, and the number of its entries.
    pub out: Vec<u8>,
    entries: usize,
    pub lease: Option<Lease>,
    /// The first host has shown that the feed is on.
    pub has_feed: bool,
}

impl FeedReader {
    pub(crate) fn new(redis: &Rc<Redis>, conn: &Rc<Conn>, is_resp3: bool) -> FeedReader {
        FeedReader { redis: redis.clone(), conn: conn.clone(), is_resp3, out: Vec::new(), entries: 0, lease: None, has_feed: false }
    }

    /// Pays for `bytes` beside the reply so far. False: there is no room. A reader that holds memory never waits for more.
    fn try_pay(&mut self, bytes: usize) -> bool {
        let bytes = bytes + self.out.len();
        match &self.lease {
            Some(lease) => lease.resize(bytes.max(lease.bytes())),
            None if bytes <= CONNECTION_OUT_BYTES_FREE => return true,
            None => self.lease = self.conn.replies.try_reserve(bytes),
        }
        self.lease.is_some()
    }

    async fn wait_for_room(&mut self, bytes: usize) -> Result<(), String> {
        self.lease = None;
        self.lease = Some(self.conn.reserve_reply(bytes + self.out.len()).await.ok_or("ERR the connection has ended")?);
        Ok(())
    }

    /// Runs `FEED`. A reply that finds no room is dropped, and fetched again when there is room. Only reads have such long replies.
    pub(crate) async fn fetch(&mut self, words: Arc<OwnedArgs>) -> FeedReply {
        loop {
            let reply = self.redis.ask_feed(words.clone()).await?;
            // It exists side by side with what the client gets.
            let bytes = 2 * reply.len();
            if self.try_pay(bytes) {
                return Ok(reply);
            }
            drop(reply);
            self.wait_for_room(bytes).await?;
        }
    }

    /// `fetch` through failovers.
    async fn fetch_patiently(&mut self, line: &str) -> FeedReply {
        let io = self.redis.common.io.clone();
        let until = io.now().plus(PATIENCE);
        loop {
            let may_be_on = self.has_feed || self.redis.has_feed();
            match self.fetch(words_of(line)).await {
                Err(error) if is_transient(&error) && may_be_on && io.now() < until => io.sleep(RETRY_PAUSE).await,
                reply => return reply,
            }
        }
    }

    /// The state of a feed that can be read.
    pub(crate) async fn status(&mut self) -> Result<Status, String> {
        let status = Status::decode(&self.fetch_patiently("feed state").await?).map_err(damaged)?;
        self.has_feed |= status.state.role != Role::Off;
        status.state.check_read(Point { history: 0, id: Id::MAX }).map_err(|refusal| refusal.to_string())?;
        Ok(status)
    }

    /// Turns `$` into an id.
    pub(crate) async fn pin(&mut self, start: Start) -> Result<Start, String> {
        Ok(if start == Start::Now { Start::After(self.status().await?.last) } else { start })
    }

    /// A new history raises the floor, and an id tells it from the histories beside it. So a reader need not name its own.
    async fn page(&mut self, mut start: Start, count: usize, wait: Duration) -> Result<Page, String> {
        let (rows, wait_ms) = (count.min(PAGE_ROWS_MAX), wait.as_nanos().div_ceil(1_000_000));
        let mut refused = None;
        loop {
            let (after, anchor) = match start {
                Start::Given(id) => (id, format!(" {}", Anchor::at(id))),
                Start::After(id) => (id, String::new()),
                Start::Oldest | Start::Now => (self.status().await?.first, String::new()),
            };
            match self.fetch_patiently(&format!("feed read {:016x} {after} {wait_ms} {rows}{anchor}", 0)).await {
                // The oldest changes were trimmed just now.
                Err(error) if start == Start::Oldest && error.starts_with("FEEDGAP") && refused.replace(after) != Some(after) => {}
                Err(error) if error.starts_with("FEEDGAP") && start != Start::Oldest => {
                    let status = self.status().await?;
                    let advice =
                        if status.has_former_at(after) { "; the former source may still have the changes before that" } else { "" };
                    start = Start::After(status.resume(after).filter(|next| *next > after).ok_or(error + advice)?);
                }
                Err(error) if error.starts_with("FEEDFORK") => return Err(error.replacen("FEEDFORK", "FEEDGAP", 1)),
                reply => return Page::decode(&reply?).map_err(damaged).inspect(|_| self.has_feed = true),
            }
        }
    }

    /// Adds the long row that follows a page without changes.
    async fn fetch_long(&mut self, page: &mut Page, LongRow { stamp, host, len }: LongRow) -> Result<(), String> {
        let len = len as usize;
        if self.entries == 0 {
            self.lease = None;
        }
        if !self.try_pay(2 * len) {
            self.wait_for_room(2 * len).await?;
        }
        let mut row = Vec::new();
        while row.len() < len {
            let line = format!("feed piece {:016x} {stamp} {host} {}", page.history, row.len());
            row.extend_from_slice(&self.fetch_patiently(&line).await?);
        }
        page.add_long(&row).map_err(damaged)
    }

    /// Adds entries until there are `count`. False: it has stopped before that, because the reply has `bytes_max`.
    async fn add_entries(&mut self, page: &mut Page, end: Id, count: usize, bytes_max: usize) -> Result<bool, String> {
        let is_next = |long: &LongRow| Id { stamp: long.stamp, host: long.host, index: 0 } <= end && page.changes().next().is_none();
        if let Some(long) = page.long.filter(is_next) {
            if self.entries > 0 && self.out.len() + long.len as usize > bytes_max {
                return Ok(false);
            }
            self.fetch_long(page, long).await?;
        }
        for (id, change) in page.changes().take_while(|(id, _)| *id <= end).take(count - self.entries) {
            if self.out.len() >= bytes_max {
                return Ok(false);
            }
            let mut answer = self.answer();
            answer.array(2);
            answer.bulk(id.to_string().as_bytes());
            answer.array(2 * field_count(change));
            for_each_field(change, |name, value| {
                answer.bulk(name);
                answer.bulk(value);
            });
            self.entries += 1;
            if self.redis.common.io.slice_is_over() {
                self.try_pay(page.rows.len());
                self.redis.common.io.yield_now().await;
            }
        }
        Ok(true)
    }

    pub(crate) fn answer(&mut self) -> Answer<'_> {
        Answer { out: &mut self.out, is_resp3: self.is_resp3 }
    }

    /// XREAD. `start` is pinned.
    pub(crate) async fn read(&mut self, mut start: Start, count: usize, until: Mono) -> Result<(), String> {
        let common = self.redis.common.clone();
        while self.entries == 0 {
            self.lease = None;
            let mut page = self.page(start, count, until.since(common.io.now()).min(WAIT_MAX)).await?;
            self.add_entries(&mut page, Id::MAX, count, READ_BYTES_MAX).await?;
            let has_more = page.complete_ms == 0 && page.end > page.after;
            if self.entries == 0 && !has_more && (common.io.now() >= until || common.is_closing()) {
                self.answer().null_array();
                return Ok(());
            }
            start = Start::After(page.end);
        }
        let (entries, mut answer) = (self.entries, self.answer());
        answer.array_from(0, entries);
        streams::name_stream(&mut answer, 0, STREAM);
        streams::finish(&mut answer, 0, 1);
        Ok(())
    }

    /// XRANGE. It ends at the changes that there are when it begins.
    pub(crate) async fn range(&mut self, mut start: Start, end: Id, count: usize) -> Result<(), String> {
        let end = end.min(self.status().await?.last);
        let bytes_max = (self.redis.common.admit.account.cap(Stage::Reply) / 2).clamp(READ_BYTES_MAX, RANGE_BYTES_MAX);
        while self.entries < count && !matches!(start, Start::After(id) if id >= end) {
            let mut page = match self.page(start, count - self.entries, Duration::ZERO).await {
                Err(error) if error.starts_with("FEEDENDED") => break,
                page => page?,
            };
            if !self.add_entries(&mut page, end, count, bytes_max).await? {
                return Err(format!("ERR this range of __feed__ is too large for one reply; use COUNT {} or less", self.entries));
            }
            if page.complete_ms != 0 && page.long.is_none() {
                break;
            }
            start = Start::After(page.end);
        }
        let entries = self.entries;
        self.answer().array_from(0, entries);
        Ok(())
    }

    /// XINFO STREAM. Nothing counts the entries. Client libraries need the last two fields.
    pub(crate) async fn info(&mut self) -> Result<(), String> {
        let Status { first, last, .. } = self.status().await?;
        let mut answer = self.answer();
        answer.map(5);
        for word in ["last-generated-id", &last.to_string(), "max-deleted-entry-id", &first.to_string(), "groups"] {
            answer.bulk(word.as_bytes());
        }
        answer.int(0);
        for name in ["first-entry", "last-entry"] {
            answer.bulk(name.as_bytes());
            answer.null();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_borders_mean_what_they_do_in_any_stream() {
        let parse = |line| Query::parse(words_of(line).args()).ok();
        let (after, all) = (|ms, sequence| Start::After(Id::of_stream(ms, sequence)), usize::MAX);
        for (line, query) in [
            ("xread streams __feed__ 0-0", Query::Read { start: Start::Oldest, count: all, block: None }),
            ("xread count 2 block 500 streams __feed__ $", Query::Read { start: Start::Now, count: 2, block: Some(0.5) }),
            ("xread streams __feed__ 7", Query::Read { start: after(7, 0), count: all, block: None }),
            ("xrange __feed__ - +", Query::Range { start: Start::Oldest, end: Id::MAX, count: all }),
            ("xrange __feed__ 7 7 count 3", Query::Range { start: after(6, u64::MAX), end: Id::of_stream(7, u64::MAX), count: 3 }),
            ("xrange __feed__ (7-1 (8-1", Query::Range { start: after(7, 1), end: Id::of_stream(8, 0), count: all }),
        ] {
            assert_eq!(parse(line), Some(query), "{line}");
        }
        let wrong = ["xread streams __feed__ a 0 0", "xread streams __feed__ +", "xrange __feed__ x +", "xinfo groups __feed__"];
        assert_eq!(wrong.map(parse), [None; 4]);
    }
}
