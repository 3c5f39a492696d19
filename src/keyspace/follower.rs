//! A replica of a cluster's group answers reads of strict namespaces from its own engine, with or without a leader.
//!
//! It shows only committed writes, and all keys of a command lie in one partition. So a read may be old, but never shows half of a write.
//! What it cannot answer that way it *declines*, and the client's node asks the leader.
//!
//! | frame | body |
//! | --- | --- |
//! | question | volume `u8`, is_resp3 `u8`, commands in RESP |
//! | answer | for each of the first commands its reply behind its length; an empty one declines |

use super::crossing::stored::{key_at, map_key};
use super::places::{Part, is_strict, key_in, plain_map};
use super::reading::{Reading, Tried};
use super::scripting::Scripting;
use ringkv_base::codec::put_bytes;
use ringkv_base::limits::{REDIS_REQUEST_BYTES_MAX, VOLUMES};
use ringkv_base::record::{Body, Record, Version};
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_command::db::Space;
use ringkv_command::table::{Flag, How};
use ringkv_command::words::row_of;
use ringkv_engine::Engine;
use ringkv_io::Io;
use ringkv_peers::stream::Stream;
use ringkv_spread::map::KeyMap;
use ringkv_wire::resp::{Answer, Args, RequestReader};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// An answer takes no further reply from this size on.
const ANSWER_BYTES: usize = 512 * 1024;
/// A command that still misses a cell after so many loads is declined. A script needs one for each key that memory lacks.
const LOADS_MAX: usize = 256;
/// So is one that had to load the same cells again so many times, because writes came in between.
const RELOADS_MAX: usize = 16;

/// See the module.
pub struct Follower {
    io: Io,
    engine: Engine,
    group: GroupId,
    vnodes: u32,
    scripting: Scripting,
    /// The maps that were decoded last, by volume, each with the version of its row.
    maps: RefCell<BTreeMap<u8, (Version, Rc<KeyMap>)>>,
}

impl Follower {
    /// `vnodes` are those of the engine's folder.
    pub fn new(io: &Io, engine: &Engine, group: GroupId, vnodes: u32) -> Follower {
        Follower { io: io.clone(), engine: engine.clone(), group, vnodes, scripting: Scripting::default(), maps: RefCell::default() }
    }

    /// Answers questions until the stream ends. `has_data` says whether the engine is that of a member of the group.
    pub async fn serve(&self, mut stream: Stream, has_data: &dyn Fn() -> bool) -> Option<()> {
        loop {
            let (&[volume, is_resp3], commands) = stream.receive().await?.split_first_chunk()?;
            let (mut reader, mut replies) = (RequestReader::new(REDIS_REQUEST_BYTES_MAX), Vec::new());
            reader.feed(commands);
            while replies.len() < ANSWER_BYTES
                && let Some(args) = reader.next_request().ok()?
            {
                let mut reply = Vec::new();
                if is_strict(volume) && volume < VOLUMES {
                    self.read(volume, args, has_data, &mut Answer { out: &mut reply, is_resp3: is_resp3 != 0 }).await;
                }
                put_bytes(&mut replies, &reply);
                if self.io.slice_is_over() {
                    self.io.yield_now().await;
                }
            }
            stream.send(|out| out.extend_from_slice(&replies)).await?;
        }
    }

    /// The map as of this turn.
    async fn map(&self, volume: u8) -> Option<Rc<KeyMap>> {
        let (plain, name) = (|| plain_map(volume, self.vnodes), map_key(volume));
        let key = key_at(if self.group == FIRST { plain().home() } else { self.group }, self.vnodes, &name);
        let decoded = |cell: Option<&Record<'_>>, _| match cell {
            Some(Record { body: Body::Bytes(bytes), version, .. }) => {
                let mut maps = self.maps.borrow_mut();
                if maps.get(&volume).is_none_or(|(known, _)| known != version) {
                    maps.insert(volume, (*version, Rc::new(KeyMap::decode(bytes).ok()?)));
                }
                maps.get(&volume).map(|(_, map)| map.clone())
            }
            _ => Some(Rc::new(plain())),
        };
        if let Ok(map) = self.engine.peek(key, decoded) {
            return map;
        }
        let (last, found) = (self.engine.last(), self.engine.read(key).await.ok()?);
        // A follower has no cache until it is read.
        if self.engine.last() == last { decoded(found.cell().as_ref(), last) } else { self.engine.peek(key, decoded).ok()? }
    }

    /// Appends the reply, or nothing.
    async fn read(&self, volume: u8, args: Args<'_>, has_data: &dyn Fn() -> bool, answer: &mut Answer<'_>) -> Option<()> {
        let row = row_of(args).filter(|row| row.has_flag(Flag::ReadOnly) && row.takes(args.len()))?;
        let (mut reading, moment) = (Reading::new(&self.engine, false), (self.io.host_wall_ms(), self.io.random_u64()));
        for loads in 0..LOADS_MAX {
            let map = self.map(volume).await.filter(|_| has_data() && !self.engine.is_voiding())?;
            let first = Cell::new(None);
            let locate = |space, key: &[u8]| {
                let partition = if space == Space::Keys { map.owner(key) } else { first.get()? };
                let is_own = group_of(partition) == self.group && first.replace(Some(partition)).is_none_or(|first| first == partition);
                let key = is_own.then(|| key_in(Part { partition, volume }, self.vnodes, space, key))?;
                Some((key.namespace, key.token))
            };
            let tried = reading.run(&locate, moment, answer, |db, answer| match row.how {
                How::Run(run) => db.run(run, args, answer),
                How::Eval => self.scripting.run(db, args, answer).map(drop),
                _ => Err("ERR that command needs a session".into()),
            });
            (tried == Tried::Missed && loads < reading.loaded_cells() + RELOADS_MAX).then_some(())?;
            reading.load().await.ok()?;
        }
        None
    }
}
