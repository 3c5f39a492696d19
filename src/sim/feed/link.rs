//! A connection to any node that repeats its requests after a fault, as the tools do. An `Err` is an error reply, or a finding.

use crate::checks::final_look::Quiet;
use crate::cluster::PORT;
use crate::conflicts::{make, until_true};
use crate::databases::spread::TROUBLES;
use crate::databases::{Nodes, Talk};
use crate::stress::reply::Reply;
use crate::stress::writer::{Command, Word, command};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::Id;
use ringkv_feed::page::{LongRow, Page};
use ringkv_feed::state::{Order, Point, Status};
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, World};
use ringkv_io::{Io, SocketAddr};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Errors that pass by themselves, beside `TROUBLES`.
const PASSING: [&str; 1] = ["BUSY "];
/// Far less than the tools take, so that small pages have several fragments.
const FRAGMENT_BYTES: usize = 200_000;

/// What the links to one cluster or lone node share.
pub(crate) struct Ports {
    pub(super) io: Io,
    nodes: Nodes,
    pub(super) is_cluster: bool,
    /// Why the last request was repeated.
    pub(super) trouble: RefCell<String>,
    /// A page or an order has taken effect. Only then does a `Region` get its next fault.
    pub(super) has_advanced: Cell<bool>,
}

impl Ports {
    pub(crate) fn new(io: Io, nodes: Nodes, is_cluster: bool) -> Rc<Ports> {
        Rc::new(Ports { io, nodes, is_cluster, trouble: RefCell::default(), has_advanced: Cell::new(false) })
    }

    /// Its links run on a new machine.
    pub(super) fn in_world(world: &World, nodes: Nodes, is_cluster: bool) -> Rc<Ports> {
        Ports::new(world.spawn_core(world.add_machine(Faults::default()), 0, &Wakers::new(1)), nodes, is_cluster)
    }

    pub(super) fn link(self: &Rc<Ports>) -> Link {
        Link { ports: self.clone(), talk: None }
    }

    /// The unit of all pauses. A life of a lone node may last only some milliseconds.
    fn pace(&self) -> Duration {
        Duration::from_millis(if self.is_cluster { 50 } else { 2 })
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.io.random_u64() % bound
    }

    /// Sleeps for up to so many units.
    pub(super) async fn pause(&self, units: u64) {
        self.io.sleep(self.pace() * self.below(100 * units) as u32 / 100).await;
    }

    fn any_node(&self) -> SocketAddr {
        let nodes = (self.nodes)();
        nodes[self.below(nodes.len() as u64) as usize]
    }

    fn any_native(&self) -> SocketAddr {
        SocketAddr::new(self.any_node().ip(), PORT)
    }

    pub(super) async fn open_native(&self) -> Result<Quiet, String> {
        Quiet::open(self.io.clone(), self.any_native()).await
    }

    /// Creates the one strict namespace that simulated clients use.
    pub(super) async fn make_namespace(&self) -> Result<(), String> {
        until_true(&self.io, async || make(&self.io, self.any_native(), "strict", RF_DEFAULT).await).await
    }
}

pub(super) struct Link {
    pub ports: Rc<Ports>,
    talk: Option<Talk>,
}

pub(super) fn bytes_of(reply: &Reply) -> Result<&[u8], String> {
    if let Reply::Bytes(bytes) = reply { Ok(bytes) } else { Err(format!("{reply:?} is no string")) }
}

pub(super) fn number_of(reply: &Reply) -> Result<i64, String> {
    if let Reply::Number(number) = reply { Ok(*number) } else { Err(format!("{reply:?} is no number")) }
}

pub(super) fn transaction(lines: impl IntoIterator<Item = String>) -> Vec<Command> {
    ["multi".to_owned()].into_iter().chain(lines).chain(["exec".to_owned()]).map(|line| command(&line)).collect()
}

impl Link {
    async fn exchange(&mut self, commands: &[Command]) -> Option<Vec<Reply>> {
        let io = &self.ports.io;
        let talk = match self.talk.take() {
            Some(talk) => talk,
            None => io.within(4 * self.ports.pace(), Talk::open(io, self.ports.any_node())).await??,
        };
        talk.send(commands).await;
        let replies = talk.receive(commands.len()).await?;
        self.talk = Some(talk);
        Some(replies.iter().map(|bytes| Reply::of(bytes)).collect())
    }

    /// Sends commands once, and returns the last reply. `None`: the outcome is unknown, and the next request gets a new connection.
    pub(super) async fn attempt(&mut self, commands: &[Command]) -> Result<Option<Reply>, String> {
        let mut replies = self.exchange(commands).await.unwrap_or_default();
        let trouble = match replies.iter().flat_map(Reply::items).find(|reply| matches!(reply, Reply::Error(_))) {
            Some(error @ Reply::Error(text)) if !error.has_error(&TROUBLES) && !error.has_error(&PASSING) => {
                return Err(String::from_utf8_lossy(text).into_owned());
            }
            Some(error) => format!("{error:?}"),
            None if replies.is_empty() => "no reply".to_owned(),
            None => return Ok(replies.pop()),
        };
        let name = Vec::from_iter(commands[0].iter().take(2).map(|word| String::from_utf8_lossy(word))).join(" ");
        self.ports.trouble.replace(format!("{name} got {trouble}"));
        self.talk = None;
        self.ports.pause(2).await;
        Ok(None)
    }

    /// Repeats commands until they are answered. Whoever runs the world limits the time.
    pub(super) async fn insist(&mut self, commands: &[Command]) -> Result<Reply, String> {
        loop {
            if let Some(reply) = self.attempt(commands).await? {
                return Ok(reply);
            }
        }
    }

    pub(super) async fn say(&mut self, line: &str) -> Result<Reply, String> {
        self.insist(&[command(line)]).await
    }

    pub(super) async fn status(&mut self) -> Result<Status, String> {
        Status::decode(bytes_of(&self.say("feed state").await?)?).map_err(|why| why.to_string())
    }

    pub(super) async fn order(&mut self, order: Order) -> Result<(), String> {
        self.say(&format!("feed {}", order.words().join(" "))).await.map(drop)
    }

    /// `read_after` as the tools of earlier releases do it.
    pub(super) async fn read(&mut self, after: Point, wait_ms: u64) -> Result<Page, String> {
        self.read_after((after, Anchor::default()), wait_ms, u32::MAX).await
    }

    /// The next page, with its long row.
    pub(super) async fn read_after(
        &mut self,
        (Point { history, id }, anchor): (Point, Anchor),
        wait_ms: u64,
        rows: u32,
    ) -> Result<Page, String> {
        let reply = self.say(&format!("feed read {history:016x} {id} {wait_ms} {rows} {anchor}")).await?;
        let mut page = Page::decode(bytes_of(&reply)?).map_err(|why| why.to_string())?;
        if (page.history, page.after) != (history, id) {
            return Err(format!("a reader at {id} got a page after {}, of history {:016x}", page.after, page.history));
        }
        if let Some(LongRow { stamp, host, len }) = page.long {
            let mut row = Vec::new();
            while (row.len() as u64) < len {
                row.extend_from_slice(bytes_of(&self.say(&format!("feed piece {history:016x} {stamp} {host} {}", row.len())).await?)?);
            }
            page.add_long(&row).map_err(|why| why.to_string())?;
        }
        Ok(page)
    }

    /// Sends a page once. Returns the mirror's new position, or `None` if the caller must ask for it.
    pub(super) async fn apply(&mut self, successor: u64, page: &Page) -> Result<Option<Id>, String> {
        let (bytes, mut last) = (page.encode(), Reply::Null);
        for (fragment, offset) in bytes.chunks(FRAGMENT_BYTES).zip((0..).step_by(FRAGMENT_BYTES)) {
            let mut words = command(&format!("feed apply {successor:016x} {} {offset}", bytes.len()));
            words.push(Word::from(fragment));
            last = match self.attempt(&[words]).await {
                Ok(Some(reply)) => reply,
                Err(why) if why.starts_with("NONAMESPACE") => return self.ports.make_namespace().await.map(|()| None),
                Err(why) if !why.starts_with("FEEDPOSITION") => return Err(why),
                _ => return Ok(None),
            };
        }
        self.ports.has_advanced.update(|had| had || page.after < page.end);
        Id::parse(bytes_of(&last)?).map(Some).ok_or_else(|| format!("FEED APPLY gave {last:?}"))
    }
}
