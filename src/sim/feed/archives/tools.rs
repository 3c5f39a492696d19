//! The steps of the tools. An `Err` is a finding. A tool that refuses, as a real one would with code 1, says so in its result.

use super::super::image::Image;
use super::super::link::{Link, bytes_of};
use super::super::mirror::load;
use super::store::Store;
use crate::stress::reply::Reply;
use crate::stress::writer::command;
use ringkv_base::time::Mono;
use ringkv_feed::Omitted;
use ringkv_feed::archive::{Cursor, Goal, Log, Manifest, Plan, Request, Step, Writer, is_restoring};
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use ringkv_feed::state::{Order, Point, Role, Status, alias};
use ringkv_feed::switch::{self, Obstacle, follow_step, switch_step};
use std::collections::BTreeSet;

/// Each write adds a new number to one of so many sets.
pub(super) const SETS: u64 = 6;
const STEPS_MAX: u32 = 200;

pub(super) type Data = BTreeSet<u64>;

fn text_of(reply: &Reply) -> String {
    String::from_utf8_lossy(bytes_of(reply).unwrap_or_default()).into_owned()
}

pub(super) async fn data_of(link: &mut Link) -> Result<Data, String> {
    let reply = link.say(&(0..SETS).fold("sunion".to_owned(), |line, set| format!("{line} s{set}"))).await?;
    Ok(reply.items().iter().flat_map(|member| text_of(member).parse()).collect())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Archived {
    All,
    Some,
    Waits,
    /// Only the operator can help.
    Refused,
}

#[derive(Default)]
pub(super) struct Archiver {
    pub(super) writer: Writer,
    seen: (u64, Mono),
    /// The next round completes it, so anything may happen in between.
    base: Option<(Manifest, Image)>,
}

impl Archiver {
    pub(super) fn new(cluster: u64, site: u64) -> Archiver {
        Archiver { writer: Writer { cluster, site, ..Writer::default() }, ..Archiver::default() }
    }

    pub(super) async fn round(&mut self, link: &mut Link, store: &Store) -> Result<Archived, String> {
        let (tail, status, io) = (store.tail(), link.status().await?, link.ports.io.clone());
        if self.seen.0 != tail.number {
            self.seen = (tail.number, io.now());
        }
        self.writer.silent_ms = io.now().since(self.seen.1).as_millis() as u64;
        let now = Point { history: status.state.history, id: status.last };
        let anew = tail.with_new_chain(io.random_u64(), now);
        let (mut last, after) = match self.writer.next_step(&tail, &status) {
            Step::Continue(after) => (tail, after),
            Step::NewChain => (anew, now),
            Step::AwaitSource | Step::AwaitFormer => return Ok(Archived::Waits),
            Step::AwaitHandOver | Step::Refuse => return Ok(Archived::Refused),
        };
        let page = match link.read_after((after, last.anchor), 0, 1 << link.ports.below(12)).await {
            Err(why) if why.starts_with("FEEDFORK") && self.writer.takes_over => {
                last = anew;
                link.read_after((now, last.anchor), 0, 1).await?
            }
            Err(why) if why.starts_with("FEEDFORK") => return Ok(Archived::Refused),
            Err(why) if why.starts_with("FEEDENDED") => Page { history: after.history, after: after.id, end: after.id, ..Page::default() },
            Err(why) if why.starts_with("FEEDGAP") => return Ok(Archived::Some),
            page => page?,
        };
        let segment = last.next(&self.writer, &status, page);
        if segment.header.is_news_after(&tail) && !store.append(&segment) || segment.page.complete_ms == 0 {
            return Ok(Archived::Some);
        }
        self.writer.takes_over = false;
        self.upkeep(link, store, &status).await.map(|()| Archived::All)
    }

    async fn upkeep(&mut self, link: &mut Link, store: &Store, status: &Status) -> Result<(), String> {
        let (last, io) = (store.tail(), link.ports.io.clone());
        if let Some((base, image)) = self.base.take() {
            store.complete(base, image, io.wall_ms().min(status.now_ms));
        }
        if status.state.role == Role::Source && (link.ports.below(20) == 0 || store.bases().iter().all(|base| base.chain != last.chain)) {
            link.ports.pause(8).await;
            let (image, begun_ms) = (Image::base(link).await?, link.status().await?.now_ms);
            let base = Manifest { id: io.random_u64(), chain: last.chain, segment: last.number, begun_ms, ..Manifest::default() };
            self.base = Some((base.of_cut(image.point, image.anchor, begun_ms), image));
        }
        Ok(())
    }
}

/// Returns when the whole page has run.
async fn apply(link: &mut Link, successor: u64, page: Page) -> Result<(), String> {
    loop {
        let after = link.status().await?.position;
        if after > page.end || link.apply(successor, &Page { after, ..page.clone() }).await? == Some(page.end) {
            return Ok(());
        }
    }
}

/// Returns whether the mirror is in sync, or the switch is done.
pub(super) async fn follow(own: &mut Link, other: &mut Link, switches: bool) -> Result<bool, String> {
    let mut is_close = false;
    for _ in 0..STEPS_MAX {
        let (ours, theirs) = (own.status().await?, other.status().await?);
        match if switches { switch_step(&ours, &theirs, is_close) } else { follow_step(&ours, &theirs) } {
            switch::Step::OrderOwn(order) => own.order(order).await?,
            switch::Step::OrderOther(order) => other.order(order).await?,
            switch::Step::Replay { .. } if is_close && !switches => return Ok(true),
            switch::Step::Replay { after, successor } => match other.read_after((after, ours.anchor), 0, 8 << own.ports.below(8)).await {
                Err(why) if why.starts_with("FEEDFORK") || why.starts_with("FEEDGAP") => return Ok(false),
                page => {
                    is_close = page.as_ref().is_ok_and(|page| page.complete_ms != 0);
                    apply(own, successor, page?).await?;
                }
            },
            switch::Step::Wait(Obstacle::Pending) => own.ports.pause(4).await,
            step => return Ok(switches && step == switch::Step::Done),
        }
    }
    Err("a follower does not end".to_owned())
}

/// `feed off`, and `mirror follow --replace`.
pub(super) async fn replace(own: &mut Link, other: &mut Link) -> Result<(), String> {
    if own.status().await?.state.role == Role::Source {
        own.order(Order::Off).await?;
    }
    load(own, &Image::base(other).await?).await.map(drop)
}

pub(super) async fn promote(link: &mut Link, rehearses: bool, takes_archive: bool) -> Result<(), String> {
    let Status { state, position, .. } = link.status().await?;
    if rehearses {
        link.order(Order::Follow { at: state.point(position), base: Point { history: alias(state.successor), id: position } }).await?;
    }
    let successor = link.status().await?.state.successor;
    link.order(Order::Promote { successor, is_forced: false }).await?;
    if takes_archive { link.order(Order::Inherit { successor }).await } else { Ok(()) }
}

pub(super) async fn set_plan(link: &mut Link, bytes: Vec<u8>) -> Result<(), String> {
    link.insist(&[[command("feed setnote restore"), vec![bytes]].concat()]).await.map(drop)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Restored {
    Done,
    Interrupted,
    Refused(String),
}

fn pages_of(store: &Store, base: &Manifest, mut cursor: Cursor) -> Result<Vec<Page>, String> {
    let mut pages = Vec::new();
    for number in base.segment + 1.. {
        if cursor.has_reached_goal() {
            break;
        }
        let segment = store.segment_upto(number)?.filter(|segment| segment.header.number == number).ok_or("an object is missing")?;
        pages.extend(cursor.advance(&segment.header, segment.page).map_err(|why| why.to_string())?);
    }
    Ok(pages)
}

/// `restore --replace`. It is interrupted after so many of its steps.
pub(super) async fn restore(link: &mut Link, store: &Store, request: Request, steps: usize) -> Result<Restored, String> {
    let (found, bases, omitted) = (link.status().await?, store.bases(), link.ports.io.planted());
    let earlier = Plan::decode(&bytes_of(&link.say("feed note restore").await?)?[1..]).ok().filter(|_| omitted != Some(Omitted::Plan));
    let located = request.goal_after(earlier, &found.state, &bases).map_err(|_| "the goal has moved".to_owned()).and_then(|goal| {
        let goal = match goal {
            Goal::At(ms) if omitted == Some(Omitted::WallClock) => Goal::Before(Id::of_stream(ms + 1, 0)),
            goal => goal,
        };
        let (base, moment) = goal.locate(store, &bases).map_err(|miss| format!("{miss:?}"))?;
        Ok((base, moment, pages_of(store, base, Cursor::new(base, moment))?))
    });
    let Ok((base, moment, pages)) = located else { return Ok(Restored::Refused(located.err().unwrap_or_default())) };
    let was_source =
        earlier.filter(|_| is_restoring(&found.state)).map_or(found.state.history == store.tail().end.history, |it| it.was_source);
    let was_source = was_source && (found.state.role == Role::Source || is_restoring(&found.state));
    set_plan(link, Plan { words: request.words, moment, was_source, ..Plan::default() }.encode()).await?;
    let point = if omitted == Some(Omitted::Alias) { base.point } else { base.alias() };
    if found.state.role == Role::Source && steps > 0 {
        link.order(Order::Fence { history: found.state.history, successor: base.alias().history }).await?;
    }
    if steps < 2 {
        return Ok(Restored::Interrupted);
    }
    if (found.state.role, found.state.base) != (Role::Mirror, point) || found.position > moment.limit {
        link.order(Order::Load { base: point, replaces: true }).await?;
        store.image_of(base).load(link).await?;
    }
    let successor = link.status().await?.state.successor;
    link.order(Order::Loaded { successor }).await?;
    for (page, step) in pages.into_iter().zip(2..) {
        if step == steps {
            return Ok(Restored::Interrupted);
        }
        apply(link, successor, Page { history: point.history, ..page }).await?;
    }
    promote(link, false, was_source).await?;
    set_plan(link, Vec::new()).await.map(|()| Restored::Done)
}

/// A Redis client that keeps a copy of the data by `XREAD`.
#[derive(Clone, Default)]
pub(super) struct Consumer {
    id: String,
    pub(super) data: Data,
}

impl Consumer {
    /// Nobody writes meanwhile.
    pub(super) async fn begin(link: &mut Link) -> Result<Consumer, String> {
        Ok(Consumer { id: text_of(&link.say("xinfo stream __feed__").await?.items()[1]), data: data_of(link).await? })
    }

    /// Reads until it has all, or gets an error of the feed.
    pub(super) async fn poll(&mut self, link: &mut Link) -> Result<Option<String>, String> {
        loop {
            let (count, block) = (4 << link.ports.below(8), ["", "block 5 "][link.ports.below(2) as usize]);
            let reply = match link.say(&format!("xread count {count} {block}streams __feed__ {}", self.id)).await {
                Err(why) if why.starts_with("FEED") => return Ok(Some(why)),
                reply => reply?,
            };
            let Some([_, entries]) = reply.items().first().map(Reply::items) else { return Ok(None) };
            for entry in entries.items() {
                self.id = text_of(&entry.items()[0]);
                for field in entry.items()[1].items().chunks(2) {
                    match (text_of(&field[0]), text_of(&field[1])) {
                        (_, value) if value.starts_with("FLUSH") => self.data.clear(),
                        (name, value) if name.ends_with(".arg.1") => self.data.extend(value.parse::<u64>()),
                        _ => {}
                    }
                }
            }
        }
    }

    /// Takes the id that `FEEDENDED` names.
    pub(super) fn go_on_after(&mut self, error: &str) {
        error.rsplit(' ').next().unwrap_or_default().clone_into(&mut self.id);
    }
}
