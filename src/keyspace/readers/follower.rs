//! A replica of a cluster's group answers reads from its own engine, with or without a leader.
//!
//! It shows only committed writes, and all keys of a command lie in one partition. So a read may be old, but never shows half of a write.
//! What it cannot answer that way it *declines*, and the client's node asks the leader.
//!
//! | frame | body |
//! | --- | --- |
//! | question | database `u8`, flags `u8` (`Freshness::flags`), commands in RESP |
//! | answer | for each of the first commands its reply behind its length; an empty one declines |

use crate::crossing::stored::{PARTIAL_KEY, key_at, map_key};
use crate::execution::scripting::Scripting;
use crate::places::vnode_of_volume;
use crate::places::{Part, is_strict, key_in, plain_map};
use crate::readers::reading::Rows;
use crate::readers::reading::{Reading, Tried};
use crate::readers::row_index::RowIndexes;
use crate::volumes::{VOLUMES_KEY, Volumes};
use ringkv_base::codec::put_bytes;
use ringkv_base::limits::{REDIS_REQUEST_BYTES_MAX, VOLUMES};
use ringkv_base::record::{Body, Record, Version};
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_command::db::Space;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_engine::{Engine, KeyRef, Seq};
use ringkv_io::{Boxed, Io};
use ringkv_peers::stream::Stream;
use ringkv_spread::map::KeyMap;
use ringkv_wire::resp::{Answer, Args, RequestReader};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

/// An answer takes no further reply from this size on.
const ANSWER_BYTES: usize = 512 * 1024;
/// A command that still misses a cell after so many loads is declined. A script needs one for each key that memory lacks.
const LOADS_MAX: usize = 256;
/// So is one that had to load the same cells again so many times, because writes came in between.
const RELOADS_MAX: usize = 16;

/// What a replica's engine has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Nothing that belongs to the group.
    Empty,
    Follows,
    /// Its writes do not pass `RowIndexes`.
    Leads,
}

/// How old a read may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Level `one`. Other nodes ask only for this.
    Any,
    /// READONLY: not older than anything that this node has shown.
    Monotonic,
    /// The same, and the replica has been up to date lately: `replica-serve-stale-data no`.
    Recent,
}

impl Freshness {
    /// The second byte of a question.
    pub fn flags(self, is_resp3: bool) -> u8 {
        (self as u8) << 1 | u8::from(is_resp3)
    }

    fn of_flags(flags: u8) -> Option<Freshness> {
        [Freshness::Any, Freshness::Monotonic, Freshness::Recent].get(usize::from(flags >> 1)).copied()
    }
}

/// The replica whose engine a `Follower` reads.
pub trait ReadSource {
    fn standing(&self) -> Standing;

    /// Whether the engine is new enough for a read that arrives now.
    fn is_fresh(&self, freshness: Freshness) -> bool;

    /// Waits briefly until the engine is new enough for the reads that have arrived. Returns whether it is.
    fn catch_up(self: Rc<Self>, freshness: Freshness) -> Boxed<'static, bool>;
}

/// The volume of a database, and its map.
type Placed = (u8, Rc<KeyMap>);

/// See the module.
pub struct Follower {
    pub(super) io: Io,
    pub(super) engine: Engine,
    group: GroupId,
    pub(super) vnodes: u32,
    scripting: Scripting,
    source: Weak<dyn ReadSource>,
    rows: Rc<RowIndexes>,
    /// The maps that were decoded last, by volume, each with the version of its row.
    maps: RefCell<BTreeMap<u8, (Version, Rc<KeyMap>)>>,
    /// The last database that was read, and where its keys lay as of this record.
    last: RefCell<Option<(u8, Seq, Placed)>>,
}

impl Follower {
    /// `vnodes` are those of the engine's folder.
    pub fn new(io: &Io, engine: &Engine, group: GroupId, vnodes: u32, rows: Rc<RowIndexes>, source: Weak<dyn ReadSource>) -> Follower {
        Follower {
            rows,
            source,
            last: RefCell::default(),
            io: io.clone(),
            engine: engine.clone(),
            group,
            vnodes,
            scripting: Scripting::default(),
            maps: RefCell::default(),
        }
    }

    /// Answers questions until the stream ends.
    pub async fn serve(&self, mut stream: Stream) -> Option<()> {
        loop {
            let (&[number, flags], commands) = stream.receive().await?.split_first_chunk()?;
            let (mut reader, mut replies) = (RequestReader::new(REDIS_REQUEST_BYTES_MAX), Vec::new());
            reader.feed(commands);
            let is_fresh = self.source.upgrade()?.catch_up(Freshness::of_flags(flags)?).await;
            while replies.len() < ANSWER_BYTES
                && let Some(args) = reader.next_request().ok()?
            {
                let mut reply = Vec::new();
                if is_fresh
                    && let Some(row) = row_of(args).filter(|row| number < VOLUMES && row.has_flag(Flag::ReadOnly) && row.takes(args.len()))
                {
                    self.read(number, (row, args), &mut Answer { out: &mut reply, is_resp3: flags & 1 != 0 }).await;
                }
                put_bytes(&mut replies, &reply);
                if self.io.slice_is_over() {
                    self.io.yield_now().await;
                }
            }
            stream.send(|out| out.extend_from_slice(&replies)).await?;
        }
    }

    pub(super) fn standing(&self) -> Standing {
        self.source.upgrade().map_or(Standing::Empty, |source| source.standing())
    }

    fn part_of(&self, volume: u8) -> Part {
        Part { partition: if self.group == FIRST { vnode_of_volume(volume, self.vnodes) as GroupId } else { self.group }, volume }
    }

    /// Where the keys of a database lie in this turn, unless a large commit is partly stored. `cell` shows a stored row.
    fn placed(&self, number: u8, mut cell: impl FnMut(KeyRef<'_>, &mut dyn FnMut(Option<&Record<'_>>)) -> Option<()>) -> Option<Placed> {
        if let Some((.., placed)) = self.last.borrow().as_ref().filter(|(known, seq, _)| (*known, *seq) == (number, self.engine.last())) {
            return Some(placed.clone());
        }
        let (mut volume, mut map) = (Some(number), None);
        if !is_strict(number) {
            cell(VOLUMES_KEY, &mut |cell| {
                if let Some(Record { body: Body::Bytes(bytes), .. }) = cell {
                    volume = Volumes::decode(bytes).ok().and_then(|volumes| volumes.of(number));
                }
            })?;
        }
        let (volume, mut is_partial) = (volume?, false);
        let partial = key_at(self.part_of(volume).partition, self.vnodes, PARTIAL_KEY);
        cell(partial, &mut |cell| is_partial = cell.is_some_and(|cell| matches!(cell.body, Body::Bytes(_))))?;
        (!is_partial).then_some(())?;
        cell(key_at(self.part_of(volume).partition, self.vnodes, &map_key(volume)), &mut |cell| {
            let (mut maps, version) = (self.maps.borrow_mut(), cell.map_or(Version::ZERO, |cell| cell.version));
            let decode = || match cell {
                Some(Record { body: Body::Bytes(bytes), .. }) => KeyMap::decode(bytes).ok(),
                _ => Some(plain_map(volume, self.vnodes)),
            };
            map = maps.get(&volume).filter(|(known, _)| *known == version).map(|(_, map)| map.clone()).or_else(|| decode().map(Rc::new));
            maps.extend(map.clone().map(|map| (volume, (version, map))));
        })?;
        self.last.replace(Some((number, self.engine.last(), (volume, map.clone()?))));
        Some((volume, map?))
    }

    /// Runs a command once.
    fn run(
        &self,
        reading: &mut Reading<'_>,
        number: u8,
        (row, args): (&CommandSpec, Args<'_>),
        seed: u64,
        answer: &mut Answer<'_>,
    ) -> Tried {
        let standing = self.standing();
        if standing == Standing::Empty || self.engine.is_voiding() {
            return Tried::Declined;
        }
        let Some((volume, map)) = self.placed(number, |key, show| reading.row(key, show)) else { return reading.without_answer() };
        let known = || self.rows.get(volume).filter(|_| standing == Standing::Follows);
        reading.rows = if is_strict(volume) { Rows::None } else { known().map_or(Rows::Unknown, Rows::Known) };
        let part = self.part_of(volume);
        let locate = |space, key: &[u8]| {
            let key = (space != Space::Keys || map.owner(key) == part.partition).then(|| key_in(part, self.vnodes, space, key))?;
            Some((key.namespace, key.token))
        };
        reading.run(&locate, (self.io.host_wall_ms(), seed), answer, |db, answer| match row.how {
            How::Run(run) => db.run(run, args, answer),
            How::Eval => self.scripting.run(db, args, answer).map(drop),
            _ => Err("ERR that command needs a session".into()),
        })
    }

    /// Appends the reply to a read, if memory has all that it needs.
    pub fn read_at_once(&self, number: u8, freshness: Freshness, command: (&CommandSpec, Args<'_>), answer: &mut Answer<'_>) -> bool {
        self.source.upgrade().is_some_and(|source| source.is_fresh(freshness))
            && self.run(&mut Reading::new(&self.engine, false), number, command, self.io.random_u64(), answer) == Tried::Answered
    }

    /// Appends the reply, or nothing.
    async fn read(&self, number: u8, command: (&CommandSpec, Args<'_>), answer: &mut Answer<'_>) -> Option<()> {
        let (mut reading, seed) = (Reading::new(&self.engine, false), self.io.random_u64());
        for loads in 0..LOADS_MAX {
            (loads <= reading.loaded_cells() + RELOADS_MAX).then_some(())?;
            match self.run(&mut reading, number, command, seed, answer) {
                Tried::Missed => reading.load().await.ok()?,
                Tried::Declined if matches!(reading.rows, Rows::Wanted) && self.standing() == Standing::Follows => {
                    let volume = self.last.borrow().as_ref().map(|(.., (volume, _))| *volume)?;
                    self.rows.load(&self.engine, self.part_of(volume), self.vnodes).await;
                }
                _ => break,
            }
        }
        None
    }
}
