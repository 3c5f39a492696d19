//! Runs the command `FEED` at the first host. docs/reference/protocol.md has its words.

use super::reads::{ROWS_MAX, Read, WAIT_MAX};
use super::reports::{Figures, Kind};
use super::{FeedReply, monitor};
use crate::Redis;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::Id;
use ringkv_feed::state::{Note, Order, Point};
use ringkv_feed::switch::parse_history;
use ringkv_io::Boxed;
use ringkv_keyspace::messages::coded::Coded;
use ringkv_wire::resp::Args;
use std::rc::Rc;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

const USAGE: &str = "ERR try FEED STATUS, ON [KEEP ms] [BYTES n], OFF, or FORGET kind name; docs/reference/protocol.md has all words";
const FRAGMENT_BYTES_MAX: usize = 4 << 20;
const WORDS_MAX: usize = 32;

fn number<T: FromStr>(word: &[u8]) -> Result<T, &'static str> {
    std::str::from_utf8(word).ok().and_then(|text| text.parse().ok()).ok_or(ringkv_command::db::NOT_INTEGER)
}

fn history(word: &[u8]) -> Result<u64, &'static str> {
    parse_history(word).ok_or("ERR a history has 16 hexadecimal digits")
}

/// Checked at the client's node, before the words are copied.
pub(crate) fn check_size(args: Args<'_>) -> Result<(), &'static str> {
    match () {
        () if args.len() > WORDS_MAX => Err(USAGE),
        () if args.bytes() > FRAGMENT_BYTES_MAX + 1024 => Err("ERR the arguments of FEED have at most 4 MiB"),
        () => Ok(()),
    }
}

pub(crate) fn serve<'a>(redis: &'a Rc<Redis>, args: Args<'a>) -> Boxed<'a, FeedReply> {
    Box::pin(async move {
        if args.is(1, "read") && matches!(args.len(), 5..=7) {
            return redis.feed.reads.read(redis, parse_read(args)?).await;
        }
        serve_others(redis, args).await.map(Arc::new)
    })
}

fn parse_read(args: Args<'_>) -> Result<Read, &'static str> {
    let point = Point { history: history(&args[2])?, id: Id::parse(&args[3]).ok_or("ERR an id has the form ms-seq")? };
    let anchor = args.get(6).map_or(Some(Anchor::default()), Anchor::parse).filter(|anchor| anchor.id <= point.id);
    Ok(Read {
        after: (point, anchor.ok_or("ERR an anchor has the form ms-seq/checksum, and does not lie behind the id")?),
        wait: Duration::from_millis(number(&args[4])?).min(WAIT_MAX),
        rows_max: args.get(5).map_or(Ok(ROWS_MAX), number)?.clamp(1, ROWS_MAX),
    })
}

async fn serve_others(redis: &Rc<Redis>, args: Args<'_>) -> Result<Vec<u8>, String> {
    let crossing = &redis.crossing;
    Ok(match (&args[1].to_ascii_lowercase()[..], args.len()) {
        (b"status", 2) => monitor::overview(redis, Duration::ZERO).await?.text("\n").into_bytes(),
        (b"overview", 2) => monitor::overview(redis, monitor::EVERY).await?.encoded(),
        (b"state", 2) => crossing.feed_status().await?.encode(),
        (b"piece", 6) => crossing.feed_piece(history(&args[2])?, number(&args[3])?, number(&args[4])?, number(&args[5])?).await?,
        (b"apply", 6) => {
            let position = crossing.apply_fragment(history(&args[2])?, number(&args[3])?, number(&args[4])?, &args[5]).await?;
            position.map(|id| id.to_string().into_bytes()).unwrap_or_default()
        }
        (b"report", len @ 4..) if len.is_multiple_of(2) => {
            let (kind, figures) = (Kind::parse(&args[2])?, parse_figures(args.from(4))?);
            monitor::change_reports(redis, |reports, now_ms| reports.add(kind, &args[3], figures, now_ms)).await?;
            Vec::new()
        }
        (b"note", 3) => [&b"="[..], &crossing.feed_note(Note::parse(&args[2]).ok_or(USAGE)?).await?].concat(),
        (b"setnote", 4) => crossing.set_feed_note(Note::parse(&args[2]).ok_or(USAGE)?, &args[3]).await.map(|()| Vec::new())?,
        (b"forget", 4) => {
            let kind = Kind::parse(&args[2])?;
            monitor::change_reports(redis, |reports, _| reports.forget(kind, &args[3])).await?;
            Vec::new()
        }
        _ => {
            let order = Order::parse(&Vec::from_iter(args.from(1).iter())).ok_or(USAGE)?;
            let status = crossing.feed_order(order).await?;
            if matches!(order, Order::On { .. } | Order::Off) { Vec::new() } else { status.encode() }
        }
    })
}

/// A tool of a later release may send more fields.
fn parse_figures(pairs: Args<'_>) -> Result<Figures, &'static str> {
    let mut figures = Figures { progress_percent: 100, ..Figures::default() };
    for at in (0..pairs.len()).step_by(2) {
        let value: u64 = number(&pairs[at + 1])?;
        match &pairs[at].to_ascii_lowercase()[..] {
            b"oldest_ms" => figures.oldest_ms = value,
            b"newest_ms" | b"complete_ms" => figures.newest_ms = value,
            b"progress_percent" => figures.progress_percent = value.min(100),
            _ => {}
        }
    }
    Ok(figures)
}
