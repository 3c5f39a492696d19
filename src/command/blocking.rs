//! What the server needs to block a client without running its command: a summary of each key, a syntax check, and a record of consumers.

use crate::db::{CommandError, Content, Db, Done, Keyspace, Space, Stored, Writes};
use crate::effects::words_of;
use crate::streams::groups::join;
use crate::streams::stream::{Id, Stream};
use crate::strings::integer;
use crate::table::Command;
use crate::{lists, sorted_sets};
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::prng::Prng;
use ringkv_base::record::CollectionType;
use ringkv_feed::change::Found;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::collections::{BTreeMap, BTreeSet};

/// What a key has for blocked clients.
#[derive(Debug, PartialEq, Eq)]
pub enum Summary {
    Absent,
    /// The number of elements.
    List(u64),
    SortedSet(u64),
    Stream {
        last: Id,
        groups: BTreeMap<Vec<u8>, GroupSummary>,
    },
    OtherType,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct GroupSummary {
    /// An estimate of the undelivered entries. It is 0 only if there is none.
    pub lag: u64,
    pub pending: u64,
    pub consumers: BTreeSet<Vec<u8>>,
}

const ABSENT: u8 = 0;
const LIST: u8 = 1;
const SORTED_SET: u8 = 2;
const STREAM: u8 = 3;
const OTHER_TYPE: u8 = 4;

/// Replies with the bytes for `Summary::decode`. They never leave the core. The only argument is the key.
pub fn summarize(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let tag_of = |content: &Content<'_>| match content {
        Content::Collection { of: CollectionType::List, .. } => LIST,
        Content::Collection { of: CollectionType::SortedSet, .. } => SORTED_SET,
        Content::Collection { of: CollectionType::Stream, .. } => STREAM,
        _ => OTHER_TYPE,
    };
    let (tag, deadline_ms) = db.look(&args[1], |stored| stored.map_or((ABSENT, 0), |it| (tag_of(&it.content), it.deadline_ms)))?;
    out.out.extend([tag, u8::from(deadline_ms != 0)]);
    match tag {
        LIST => lists::llen(db, args, out),
        SORTED_SET => sorted_sets::zcard(db, args, out),
        STREAM => {
            put_stream(&Stream::open(db, &args[1])?.map_or_else(Stream::empty, |(stream, _)| stream), out.out);
            Ok(())
        }
        _ => Ok(()),
    }
}

fn put_stream(stream: &Stream, out: &mut Vec<u8>) {
    put_varint(out, stream.last.ms);
    put_varint(out, stream.last.seq);
    for group in &stream.groups {
        let unread = group.read.map_or(0, |read| stream.added.saturating_sub(read));
        put_bytes(out, &group.name);
        put_varint(out, if group.last < stream.last { unread.max(1) } else { 0 });
        put_varint(out, group.pending.len());
        put_varint(out, group.consumers.len() as u64);
        for consumer in &group.consumers {
            put_bytes(out, &consumer.name);
        }
    }
}

impl Summary {
    /// Reads the reply of `summarize`. The flag says whether the key has a deadline.
    ///
    /// # Errors
    /// It is an error reply.
    pub fn decode(bytes: &[u8]) -> Result<(Summary, bool), Malformed> {
        let reader = &mut Reader::new(bytes);
        let [tag, has_deadline] = reader.array()?;
        let len = |reply: &[u8]| reply.trim_ascii_end().strip_prefix(b":").and_then(parse_i64).ok_or(Malformed("no length"));
        let summary = match tag {
            ABSENT => Summary::Absent,
            LIST => Summary::List(len(reader.rest())? as u64),
            SORTED_SET => Summary::SortedSet(len(reader.rest())? as u64),
            STREAM => {
                let (last, mut groups) = (Id { ms: reader.varint()?, seq: reader.varint()? }, BTreeMap::new());
                while !reader.is_empty() {
                    let (name, lag, pending) = (reader.bytes()?.to_vec(), reader.varint()?, reader.varint()?);
                    let consumers = (0..reader.varint()?).map(|_| reader.bytes().map(<[u8]>::to_vec)).collect::<Result<_, _>>()?;
                    groups.insert(name, GroupSummary { lag, pending, consumers });
                }
                Summary::Stream { last, groups }
            }
            OTHER_TYPE => Summary::OtherType,
            _ => return Err(Malformed("no summary")),
        };
        Ok((summary, has_deadline != 0))
    }

    pub fn group(&self, name: &[u8]) -> Option<&GroupSummary> {
        if let Summary::Stream { groups, .. } = self { groups.get(name) } else { None }
    }
}

/// Takes a key and a group. Replies with 0 if the group exists and has got all entries. It reads no entry.
pub fn group_lags(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut stream = Stream::open(db, &args[1])?.map_or_else(Stream::empty, |(stream, _)| stream);
    let last = stream.last;
    out.int(i64::from(stream.group(&args[2]).is_none_or(|group| group.last < last)));
    Ok(())
}

/// Stores when consumers have polled a stream. The key is followed by triples: group, consumer, and the time in milliseconds. An empty
/// time creates the consumer. Groups and consumers that were deleted meanwhile stay deleted. There is no reply.
pub fn record_consumers(db: &mut Db<'_>, args: Args<'_>, _: &mut Answer<'_>) -> Done {
    let Some((mut stream, deadline_ms)) = Stream::open(db, &args[1])? else { return Ok(()) };
    let (mut times, mut has_changed) = (BTreeMap::new(), false);
    // This command also sets the time of a consumer that exists.
    let mut record = |db: &mut Db<'_>, group: &[u8], consumer: &[u8], at_ms| {
        db.record_timed(at_ms, (&args[1], Found::Present), [&b"XGROUP"[..], b"CREATECONSUMER", &args[1], group, consumer].into_iter());
        has_changed = true;
    };
    for at in (2..args.len()).step_by(3) {
        db.work(1)?;
        if !args[at + 2].is_empty() {
            times.insert((&args[at], &args[at + 1]), integer(&args[at + 2])? as u64);
        } else if let Some(group) = stream.group(&args[at]) {
            join(db, group, &args[1], &args[at + 1])?;
            record(db, &args[at], &args[at + 1], db.now_ms);
        }
    }
    for group in &mut stream.groups {
        for consumer in &mut group.consumers {
            let polled_ms = times.get(&(&group.name[..], &consumer.name[..])).map_or(0, |polled_ms| db.now_ms.min(*polled_ms));
            if polled_ms > consumer.seen_ms {
                consumer.seen_ms = polled_ms;
                record(db, &group.name, &consumer.name, polled_ms);
            }
        }
    }
    if has_changed { stream.save(db, &args[1], deadline_ms) } else { Ok(()) }
}

/// LPUSH under any name, for elements whose client has gone away.
pub fn return_to_front(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    lists::lpush(db, args, out).map(|()| db.record(b"LPUSH", words_of(args.from(1))))
}

/// The same with RPUSH.
pub fn return_to_back(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    lists::rpush(db, args, out).map(|()| db.record(b"RPUSH", words_of(args.from(1))))
}

/// The same with ZADD.
pub fn return_members(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    sorted_sets::zadd(db, args, out).map(|()| db.record(b"ZADD", words_of(args.from(1))))
}

/// Whether a command fails even if none of its keys exists.
pub fn fails_without_keys(run: Command, args: Args<'_>) -> bool {
    let (mut writes, mut random, mut out) = (Writes::new(false, 0), Prng::new(0), Vec::new());
    let done = run(&mut Db::new(&mut NoKeys, &mut writes, &mut random, 0), args, &mut Answer { out: &mut out, is_resp3: false });
    matches!(done, Err(CommandError::Reply(_)))
}

struct NoKeys;

impl Keyspace for NoKeys {
    fn look(&mut self, _: Space, _: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        show(None);
        Ok(())
    }

    fn new_id(&mut self) -> u64 {
        0
    }

    fn has_nodes(&self) -> bool {
        false
    }

    fn has_times(&self) -> bool {
        false
    }
}
