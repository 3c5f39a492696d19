//! Joins the hosts of the change feed. The *first host* is core 0 of a lone node, or the leader of a cluster's first group. It changes
//! the state (`orders`), and resolves and merges the feed (`reader`). It checks readers (`anchors`), and keeps the tools' `notes`.
//! This file has its requests, and each host's answers.

mod anchors;
mod notes;
mod orders;
mod reader;

use super::Crossing;
use super::messages::{Reply, Request};
use crate::execution::queue::{TicketGuard, TicketLock};
use crate::execution::run::storage_error;
use crate::feed::{Feed, Summary};
use crate::messages::coded::{Coded, Decoded, coded_enum, coded_struct};
use crate::places::Part;
use ringkv_base::codec::Reader;
use ringkv_cluster::groups::FIRST;
use ringkv_engine::EngineError;
use ringkv_feed::Planted;
use ringkv_feed::id::{Id, Stamp};
use ringkv_feed::page::{LongRow, Page};
use ringkv_feed::state::{Role, State};
use ringkv_io::Class;
use ringkv_io::executor::signal::race;
use ringkv_spread::PartitionId;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const ANSWER_MAX: Duration = Duration::from_secs(4);
const STALLED: &str = "TRYAGAIN the feed waits for a partition that has no majority, or runs a long command";
const FEW_VNODES: &str = "the change feed needs at least one vnode for each core";

/// What the first host asks another. Each may come twice.
#[derive(Clone, Copy, Debug)]
pub enum FeedRequest {
    /// Log this state if it is new, and answer with a `Summary`.
    Survey(State),
    /// Make the rows up to this stamp final, and answer with a `Summary`.
    Seal(Stamp),
    /// The next two answer with the floor, if that is in the way.
    Page {
        after: Id,
        upto: Stamp,
        rows_max: usize,
        bytes_max: usize,
    },
    Piece {
        partition: PartitionId,
        stamp: Stamp,
        offset: u64,
    },
    HasKeys,
}

coded_enum!(FeedRequest {
    0 => Survey(state),
    1 => Seal(stamp),
    2 => Page { after, upto, rows_max, bytes_max },
    3 => Piece { partition, stamp, offset },
    4 => HasKeys,
});
coded_struct!(Summary { clock, now_ms, newest, floor, bytes, has_lost });
coded_struct!(Page { end, rows, long, ..Page::default() });
coded_struct!(LongRow { stamp, host, len });

impl Coded for Id {
    fn put(&self, out: &mut Vec<u8>) {
        Id::put(*self, out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Id> {
        Id::read(reader)
    }
}

type Summaries = BTreeMap<PartitionId, Summary>;

/// What a host keeps in memory for this module.
#[derive(Default)]
pub(super) struct Feeding {
    turn: Rc<TicketLock>,
    rounds: reader::Rounds,
    known: anchors::Known,
    resolved: RefCell<Rc<reader::Resolved>>,
    /// Pages are merged one at a time, which bounds their memory.
    merging: Rc<TicketLock>,
    /// The first group has settled a line with this one. By then a group knows whether it has lost all its data.
    pub has_met_first: Cell<bool>,
}

impl Crossing {
    pub(super) fn feed(&self) -> &Feed {
        &self.databases.shared.feed
    }

    /// At the first host: all hosts. A group cannot begin while a node is down, and the feed does not wait for that.
    pub fn feed_hosts(&self) -> Vec<PartitionId> {
        let others = self.roster().into_iter().filter(|group| self.has_begun(*group));
        if self.groups.is_some() { [FIRST].into_iter().chain(others).collect() } else { (0..self.common.node.cores).collect() }
    }

    /// Orders and windows take turns.
    pub(crate) async fn feed_turn(&self) -> TicketGuard {
        self.feeding.turn.lock(self.feeding.turn.ticket()).await
    }

    /// Starts the background work, once this host may write.
    pub fn begin_feed(self: &Rc<Crossing>) {
        let crossing = self.clone();
        drop(self.common.io.spawn(Class::Foreground, async move {
            let feed = crossing.feed();
            if feed.role() != Role::Off && feed.when_possible(|| feed.log_state()).await.is_err() {
                return;
            }
            race(feed.keep_trimming(|| crossing.hosts_on_disk()), crossing.keep_settled()).await;
        }));
        let databases = self.databases.clone();
        drop(self.common.io.spawn(Class::Foreground, async move { databases.keep_recording_expiry().await }));
        self.begin_replay();
    }

    /// About how many hosts have their rows on each disk.
    fn hosts_on_disk(&self) -> u64 {
        let Some(groups) = &self.groups else { return self.common.node.cores.into() };
        let all = 1 + groups.watcher.routing().map_or(0, |routing| routing.groups.len());
        groups.leading.nodes.placement().map_or(1, |it| (all * it.owners.len()).div_ceil(it.nodes.len().max(1))) as u64
    }

    fn adopt_feed(&self, state: State) -> Result<(), EngineError> {
        if u32::from(self.common.node.cores) > self.common.node.vnodes {
            return Err(EngineError::Stopped(FEW_VNODES.to_owned()));
        }
        self.feed().adopt(state, |batch, version| crate::upkeep::horizon::put_for_state(self.feed(), &state, batch, version))
    }

    /// Each end of a new connection between groups sends this. So a new group has the state before it uses any key.
    pub(super) fn feed_greeting(&self) -> Option<State> {
        Some(self.feed().decided_state()).filter(|state| state.epoch > 0)
    }

    pub(super) fn hear_feed_greeting(&self, state: State) -> Result<(), EngineError> {
        let has_forgotten = self.databases.here() == FIRST && state.epoch > self.feed().state().epoch;
        self.adopt_feed(state)?;
        if has_forgotten { self.feed().record_loss() } else { Ok(()) }
    }

    /// F3: the clock that goes with a message that frees locks. `bug` leaves it out.
    pub(super) fn clock_for_host(&self, bug: Planted) -> Option<Stamp> {
        (self.feed().role() != Role::Off && !self.feed().is_planted(bug)).then(|| self.common.engine.clock())
    }

    /// On a lone node: gives all cores the state, before they serve. Some may be new.
    pub(super) async fn recover_feed(self: &Rc<Crossing>) -> Result<(), EngineError> {
        let Some(state) = self.feed_greeting() else { return Ok(()) };
        self.ask_cores(|| Request::Feed(FeedRequest::Survey(state))).await.map(drop)
    }

    pub(super) async fn serve_feed(&self, request: FeedRequest) -> Result<Vec<u8>, EngineError> {
        let feed = self.feed();
        if let Some(groups) = self.groups.as_ref().filter(|groups| groups.me != FIRST) {
            groups.changed.until(|| self.feeding.has_met_first.get()).await;
        }
        match request {
            FeedRequest::Survey(state) => {
                feed.when_possible(|| self.adopt_feed(state)).await?;
                if state.is_pending && (state.role == Role::Loading || state.role == Role::Source && state.since == 0) {
                    self.wait_for_unrecorded().await;
                }
                feed.confirm().await?;
            }
            FeedRequest::Seal(stamp) => feed.seal(stamp).await?,
            FeedRequest::Page { after, upto, rows_max, bytes_max } => {
                feed.seal(upto).await?;
                return self.above_floor(after, feed.page(after, upto, (rows_max, bytes_max)).await);
            }
            FeedRequest::Piece { partition, stamp, offset } => {
                return self.above_floor(Id { stamp, host: partition, index: 0 }.previous(), feed.piece(partition, stamp, offset).await);
            }
            FeedRequest::HasKeys => return Ok(self.has_keys().await?.encoded()),
        }
        Ok(feed.summary().encoded())
    }

    /// Rows may be trimmed while they are read.
    fn above_floor<T: Coded>(&self, passed: Id, read: Result<T, EngineError>) -> Result<Vec<u8>, EngineError> {
        let floor = if self.feed().has_lost() { Id::MAX } else { self.feed().floor() };
        Ok(if passed < floor { Err(floor.stamp) } else { Ok(read?) }.encoded())
    }

    /// Waits for the commands that may have begun while the feed was off.
    async fn wait_for_unrecorded(&self) {
        let running: Vec<_> = self.databases.all().map(|database| (database.turns.clone(), database.turns.holders())).collect();
        for (turns, owners) in running {
            turns.wait_for_release(&owners).await;
            turns.admitted(true).await;
        }
    }

    /// The error is a reply for the client.
    async fn ask_hosts<T: Coded>(
        self: &Rc<Crossing>,
        hosts: &[PartitionId],
        request: FeedRequest,
    ) -> Result<BTreeMap<PartitionId, T>, String> {
        let requests = hosts.iter().map(|host| (Part { partition: *host, volume: 0 }, Request::Feed(request)));
        let mut answers = BTreeMap::new();
        for (part, answer) in self.common.io.within(ANSWER_MAX, Box::pin(self.ask_all(requests))).await.ok_or(STALLED)? {
            let Reply::Told(bytes) = answer.map_err(|error| self.feed_error(&error))? else { unreachable!("the reply to `Feed`") };
            answers.insert(part.partition, T::decode(&bytes).map_err(|what| format!("ERR the answer of a partition: {what}"))?);
        }
        Ok(answers)
    }

    /// The next leader of a group can answer what a stopped one cannot.
    pub(super) fn feed_error(&self, error: &EngineError) -> String {
        match (storage_error(error), error) {
            (text, EngineError::Stopped(_) | EngineError::Overloaded) if self.groups.is_some() || self.common.is_ending() => {
                text.replacen("MISCONF", "TRYAGAIN", 1)
            }
            (text, _) => text,
        }
    }

    async fn confirm_feed(&self) -> Result<(), String> {
        self.feed().confirm().await.map_err(|error| self.feed_error(&error))
    }

    /// F5: asks all hosts, then reads the roster under the lease, and asks the newcomers.
    async fn ask_roster(self: &Rc<Crossing>, request: FeedRequest) -> Result<Summaries, String> {
        let roster = || async move { self.confirm_feed().await.map(|()| self.feed_hosts()) };
        let ask = |hosts: Vec<PartitionId>| async move { self.ask_hosts::<Summary>(&hosts, request).await };
        ringkv_feed::roster::ask_all(roster, ask, self.common.io.planted()).await
    }

    /// Gives all hosts the state.
    async fn survey(self: &Rc<Crossing>) -> Result<Summaries, String> {
        let state = self.feed().state();
        let all = self.ask_roster(FeedRequest::Survey(state)).await?;
        if all.values().any(|host| host.has_lost) && self.feed().state() == state {
            self.feed().record_loss().map_err(|error| self.feed_error(&error))?;
        }
        Ok(all)
    }
}

fn highest(all: &Summaries, of: impl Fn(&Summary) -> Stamp) -> Stamp {
    all.values().map(of).max().unwrap_or(0)
}
