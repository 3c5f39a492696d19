//! The command `CUT`, by which `ringkv backup` and `ringkv snapshot` use a cut (`crossing::cut`). src/tools/backup/cut.rs has its words.
//!
//! The client keeps all state, so each request may go through another node, and may be repeated.

use super::responder::Responder;
use crate::Redis;
use crate::cores::words::Question;
use crate::functions::know_functions;
use ringkv_base::codec::{put_bytes, put_varint};
use ringkv_base::limits::DATABASES;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_command::db::{CommandError, Done, NOT_INTEGER};
use ringkv_feed::state::Point;
use ringkv_keyspace::crossing::cut::Cut;
use ringkv_keyspace::execution::run::storage_error;
use ringkv_keyspace::readers::moment::{Form, Selection, Step};
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::node::PARTIAL_SNAPSHOT;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::rc::Rc;
use std::time::Duration;

/// The client repeats the request after this.
const PATIENCE: Duration = Duration::from_secs(8);
const KEYS_BYTES_MAX: usize = 1 << 20;
const USAGE: &str = "ERR try CUT BEGIN [FEED], READ id host part piece, FROM|KEYS id host part key, KEEP id, END id, or SNAPSHOT name";

fn number<T: TryFrom<i64>>(word: &[u8]) -> Result<T, CommandError> {
    parse_i64(word).and_then(|number| number.try_into().ok()).ok_or_else(|| NOT_INTEGER.into())
}

/// At the first host: `CUT BEGIN FEED`. The functions do not change meanwhile.
pub(crate) async fn begin_base(redis: &Rc<Redis>) -> Result<Vec<u8>, CommandError> {
    let (_turn, mut out) = (redis.partition.function_changes.turn().await, Vec::new());
    know_functions(redis).await.map_err(|error| storage_error(&error))?;
    let functions = redis.scripts()?.libraries().unwrap_or_default().dump();
    let maps = redis.databases.changed_maps();
    let (cut, Point { history, id }, anchor) = redis.crossing.base(PATIENCE).await?;
    let is_at_rest = maps == redis.databases.changed_maps() && maps.iter().all(|(_, map)| !map.is_moving());
    let layout = layout_of(redis, &cut).filter(|_| is_at_rest).unwrap_or_default();
    let [history, id, anchor] = [format!("{history:016x}"), id.to_string(), anchor.to_string()].map(String::into_bytes);
    put_cut(redis, cut, &[&history, &id, &functions, &anchor, &layout], &mut out);
    Ok(out)
}

/// F14: for each database or namespace of a cut, its map and then the partition of each of its parts.
fn layout_of(redis: &Redis, cut: &Cut) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    for parts in cut.parts.chunk_by(|one, next| one.number == next.number) {
        let (number, mut map) = (parts[0].number, Vec::new());
        redis.databases.map(if number < DATABASES { redis.databases.volumes().of(number)? } else { number }).encode(&mut map);
        put_bytes(&mut out, &map);
        put_varint(&mut out, parts.len() as u64);
        for part in parts {
            put_varint(&mut out, part.partition?.into());
        }
    }
    Some(out)
}

fn step_of_read(args: Args<'_>) -> Result<Step, CommandError> {
    let index = number(&args[4])?;
    Ok(match () {
        () if args.is(1, "read") => Step::Read { index, form: Form::Rows, piece: number(&args[5])? },
        () if args.is(1, "from") => Step::ReadSome(index, Selection::From(args[5].to_vec())),
        () if args.bytes() > KEYS_BYTES_MAX => return Err("ERR the keys of CUT KEYS have at most 1 MiB".into()),
        () => Step::ReadSome(index, Selection::Keys(args.from(5).iter().map(<[u8]>::to_vec).collect())),
    })
}

fn put_cut(redis: &Redis, cut: Cut, more: &[&[u8]], out: &mut Vec<u8>) {
    let databases = &redis.databases;
    let mut answer = Answer { out, is_resp3: false };
    answer.array(3 + more.len());
    answer.int(cut.id as i64);
    answer.array(cut.parts.len());
    for part in &cut.parts {
        answer.array(4);
        answer.int(part.number.into());
        answer.bulk(redis.common.node.redis().strict.name_of(part.number).unwrap_or_default().as_bytes());
        answer.int(part.host.into());
        answer.int(part.index.into());
    }
    answer.array(DATABASES.into());
    for volume in (0..DATABASES).filter_map(|number| databases.volumes().of(number)) {
        let mut map = Vec::new();
        databases.map(volume).encode(&mut map);
        answer.bulk(&map);
    }
    more.iter().for_each(|bytes| answer.bulk(bytes));
    cut.leave_open();
}

/// The replies are the same in both versions of RESP.
async fn run(redis: &Rc<Redis>, args: Args<'_>) -> Result<Vec<u8>, CommandError> {
    let (crossing, mut out) = (&redis.crossing, Vec::new());
    match (&args[1].to_ascii_lowercase()[..], args.len()) {
        (b"begin", 2) => put_cut(redis, crossing.cut(PATIENCE, None).await?, &[], &mut out),
        (b"begin", 3) if args.is(2, "feed") => out = redis.ask_core(0, Question::Base).await.map_err(|error| storage_error(&error))?.text,
        (b"read" | b"from", 6) | (b"keys", 6..) => {
            let step = step_of_read(args)?;
            Answer { out: &mut out, is_resp3: false }.bulk(&crossing.step_of_cut(number(&args[2])?, number(&args[3])?, step).await?);
        }
        (b"keep", 3) => crossing.tell_cut(number(&args[2])?, &Step::Keep),
        (b"end", 3) => crossing.tell_cut(number(&args[2])?, &Step::End),
        // The snapshot of a single node has a cut already.
        (b"snapshot", 3) if !redis.databases.spans_nodes() => {}
        (b"snapshot", 3) if args[2].starts_with(PARTIAL_SNAPSHOT.as_bytes()) => {
            crossing.cut(PATIENCE, None).await?.ask_all(Step::Snapshot(String::from_utf8_lossy(&args[2]).into_owned())).await?;
        }
        _ => return Err(USAGE.into()),
    }
    Ok(if out.is_empty() { b"+OK\r\n".to_vec() } else { out })
}

impl Responder {
    pub(super) async fn cut(&mut self, args: Args<'_>) -> Done {
        self.output.give();
        let reply = run(&self.redis, args).await?;
        self.take_replies(reply);
        Ok(())
    }
}

/// Data comes straight from its host. The first group passes the request on if this node does not know that one yet.
pub(super) fn group_for(watcher: &LeaderWatcher, args: Args<'_>) -> Result<GroupId, CommandError> {
    let host = args.get(3).filter(|_| ["read", "from", "keys"].iter().any(|word| args.is(1, word))).map(number).transpose()?;
    Ok(host.filter(|host| watcher.routing().is_some_and(|routing| routing.groups.contains(host))).unwrap_or(FIRST))
}
