//! The commands of namespaces with a conflict policy. Each is a function of one key, and answers in RESP3.

use super::edit::{Edit, EditError};
use super::policy::Policy;
use super::state::{State, WHOLE, hash_of};
use super::{export, lists, siblings, types};
use Reads::{Members, Nothing, Pairs, Whole};
use ringkv_base::time::WallMs;
use ringkv_command::strings::integer;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use ringkv_wire::transaction::ranges;
use std::ops::RangeInclusive;

pub(crate) type Done = Result<(), EditError>;
pub type Run = fn(&mut Edit<'_>, Args<'_>, &mut Answer<'_>) -> Done;

/// A key of so few items is compared whole, and so is one of which a command names more.
const SMALL_KEY_ITEMS: usize = 16;
const NAMED_ITEMS_MAX: usize = 1024;

/// What a command has to know from as many replicas as its read level says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reads {
    Nothing,
    /// The members that it names.
    Members,
    /// The same where each has a value behind it.
    Pairs,
    Whole,
}

/// Facts about a command.
pub struct Row {
    pub name: &'static str,
    /// Its words, as in Redis: negative is "at least".
    arity: i8,
    pub is_write: bool,
    pub reads: Reads,
    /// Under `siblings` and `merge`, and under `crdt`.
    run: [Option<Run>; 2],
}

const READ: bool = false;
const WRITE: bool = true;

const fn row(name: &'static str, arity: i8, is_write: bool, reads: Reads, run: [Option<Run>; 2]) -> Row {
    Row { name, arity, is_write, reads, run }
}

/// All commands of one key.
static ROWS: &[Row] = &[
    row("incrby", 3, WRITE, Nothing, [None, Some(types::incr)]),
    row("decrby", 3, WRITE, Nothing, [None, Some(types::incr)]),
    row("incr", 2, WRITE, Nothing, [None, Some(types::incr)]),
    row("decr", 2, WRITE, Nothing, [None, Some(types::incr)]),
    row("get", 2, READ, Members, [Some(siblings::get), Some(types::get)]),
    row("set", -3, WRITE, Whole, [Some(siblings::set), Some(types::set)]),
    row("siblings", 2, READ, Whole, [Some(siblings::siblings), None]),
    row("resolve", -3, WRITE, Nothing, [Some(siblings::resolve), None]),
    row("sadd", -3, WRITE, Members, [None, Some(types::insert)]),
    row("srem", -3, WRITE, Members, [None, Some(types::remove)]),
    row("hdel", -3, WRITE, Members, [None, Some(types::remove)]),
    row("sismember", 3, READ, Members, [None, Some(types::contains)]),
    row("hexists", 3, READ, Members, [None, Some(types::contains)]),
    row("smismember", -3, READ, Members, [None, Some(types::contains)]),
    row("hset", -4, WRITE, Pairs, [None, Some(types::insert)]),
    row("hmset", -4, WRITE, Pairs, [None, Some(types::insert)]),
    row("hincrby", 4, WRITE, Nothing, [None, Some(types::hincrby)]),
    row("hget", 3, READ, Members, [None, Some(types::hget)]),
    row("hmget", -3, READ, Members, [None, Some(types::hget)]),
    row("scard", 2, READ, Whole, [None, Some(types::count)]),
    row("hlen", 2, READ, Whole, [None, Some(types::count)]),
    row("smembers", 2, READ, Whole, [None, Some(types::all)]),
    row("hkeys", 2, READ, Whole, [None, Some(types::all)]),
    row("hvals", 2, READ, Whole, [None, Some(types::all)]),
    row("hgetall", 2, READ, Whole, [None, Some(types::all)]),
    row("sscan", -3, READ, Whole, [None, Some(types::scan)]),
    row("hscan", -3, READ, Whole, [None, Some(types::scan)]),
    row("del", 2, WRITE, Whole, [Some(siblings::del), Some(types::del)]),
    row("unlink", 2, WRITE, Whole, [Some(siblings::del), Some(types::del)]),
    row("exists", 2, READ, Whole, [Some(siblings::exists), Some(types::exists)]),
    row("type", 2, READ, Whole, [Some(siblings::type_of), Some(types::type_of)]),
    row("ttl", 2, READ, Whole, [Some(siblings::ttl), Some(types::ttl)]),
    row("pttl", 2, READ, Whole, [Some(siblings::ttl), Some(types::ttl)]),
    row("expiretime", 2, READ, Whole, [Some(siblings::ttl), Some(types::ttl)]),
    row("pexpiretime", 2, READ, Whole, [Some(siblings::ttl), Some(types::ttl)]),
    row("expire", -3, WRITE, Whole, [Some(siblings::expire), Some(types::expire)]),
    row("pexpire", -3, WRITE, Whole, [Some(siblings::expire), Some(types::expire)]),
    row("expireat", -3, WRITE, Whole, [Some(siblings::expire), Some(types::expire)]),
    row("pexpireat", -3, WRITE, Whole, [Some(siblings::expire), Some(types::expire)]),
    row("persist", 2, WRITE, Whole, [Some(siblings::expire), Some(types::expire)]),
    row("setnx", 3, WRITE, Whole, [None, Some(types::setnx)]),
    row("getdel", 2, WRITE, Whole, [None, Some(types::getdel)]),
    row("getex", -2, WRITE, Whole, [None, Some(types::getex)]),
    row("hsetnx", 4, WRITE, Pairs, [None, Some(types::hsetnx)]),
    row("lpush", -3, WRITE, Whole, [None, Some(lists::push)]),
    row("rpush", -3, WRITE, Whole, [None, Some(lists::push)]),
    row("lpop", -2, WRITE, Whole, [None, Some(lists::pop)]),
    row("rpop", -2, WRITE, Whole, [None, Some(lists::pop)]),
    row("llen", 2, READ, Whole, [None, Some(lists::len)]),
    row("lrange", 4, READ, Whole, [None, Some(lists::range)]),
    row("lindex", 3, READ, Whole, [None, Some(lists::index)]),
    row("lrem", 4, WRITE, Whole, [None, Some(lists::remove)]),
    row("ltrim", 4, WRITE, Whole, [None, Some(lists::trim)]),
    row("clock", 2, READ, Whole, [Some(export::clock), Some(export::clock)]),
    row("export", 3, READ, Whole, [Some(export::export_siblings), Some(export::export_types)]),
    row("import", 3, WRITE, Whole, [Some(export::import_siblings), Some(export::import_types)]),
    row("setex", 4, WRITE, Whole, SETEX),
    row("psetex", 4, WRITE, Whole, SETEX),
];

/// The only transaction of a `crdt` namespace: one of the commands that add to a key, and then that key's deadline.
static WITH_DEADLINE: Row = row("multi", -7, WRITE, Whole, [None, Some(with_deadline)]);
const ADDING: [&str; 11] = ["hset", "hmset", "hsetnx", "hincrby", "sadd", "lpush", "rpush", "incr", "incrby", "decr", "decrby"];
const EXPIRING: [&str; 5] = ["expire", "pexpire", "expireat", "pexpireat", "persist"];

fn with_deadline(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let commands = Vec::from_iter(ranges(args.iter()).into_iter().flatten().map(|range| args.first(range.end).from(range.start)));
    let is_among = |args: Args<'_>, names: &[&str]| names.iter().any(|name| args.is(0, name));
    match commands[..] {
        [write, expire] if is_among(write, &ADDING) && is_among(expire, &EXPIRING) && write.get(1) == expire.get(1) => {
            let at_ms = find(&Policy::Crdt, expire).and_then(|_| deadline_of(edit, expire))?;
            out.array(2);
            find(&Policy::Crdt, write)?.1(edit, write, out)?;
            out.count(1);
            edit.set_deadline(at_ms)
        }
        _ => Err(EditError::Refused(needs_order(b"multi").into())),
    }
}

const SETEX: [Option<Run>; 2] = [
    Some(|edit, args, out| siblings::set(edit, as_set(args).args(), out)),
    Some(|edit, args, out| types::set(edit, as_set(args).args(), out)),
];

fn as_set(args: Args<'_>) -> OwnedArgs {
    [&b"set"[..], &args[1], &args[3], if args.is(0, "setex") { b"ex" } else { b"px" }, &args[2]].into_iter().collect()
}

/// The row of a command's name, in any case.
pub fn named(name: &[u8]) -> Option<&'static Row> {
    ROWS.iter().find(|row| name.eq_ignore_ascii_case(row.name.as_bytes()))
}

/// The names of all commands of one key.
pub fn names() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| row.name)
}

/// The sentence that refuses what cannot be merged.
pub fn needs_order(what: &[u8]) -> String {
    let what = what[..what.len().min(64)].to_ascii_uppercase();
    format!(
        "ERR {} is not for a namespace that merges concurrent writes; use strict data, a database without a policy",
        what.escape_ascii()
    )
}

pub fn wrong_number(name: &[u8]) -> EditError {
    EditError::Refused(format!("ERR wrong number of arguments for '{}' command", name.to_ascii_lowercase().escape_ascii()).into())
}

/// The command that these words name under a policy.
///
/// # Errors
/// There is none, or it takes other arguments.
pub fn find(policy: &Policy, args: Args<'_>) -> Result<(&'static Row, Run), EditError> {
    let transaction = || Some(&WITH_DEADLINE).filter(|row| args.is(0, row.name) && row.takes(args.len()) && *policy == Policy::Crdt);
    let row = named(&args[0]).or_else(transaction).ok_or_else(|| EditError::Refused(needs_order(&args[0]).into()))?;
    let Some(run) = row.run[usize::from(*policy == Policy::Crdt)] else {
        let (name, other) = (row.name.to_ascii_uppercase(), if *policy == Policy::Crdt { "siblings" } else { "crdt" });
        return Err(EditError::Refused(format!("ERR {name} needs a namespace with the policy {other}, and this one has {policy}").into()));
    };
    if row.takes(args.len()) { Ok((row, run)) } else { Err(wrong_number(&args[0])) }
}

impl Row {
    pub fn takes(&self, words: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        words == arity || self.arity < 0 && words > arity
    }

    /// The parts of a key that the command reads.
    pub fn ranges(&self, args: Args<'_>, state: &State) -> Vec<RangeInclusive<u64>> {
        if self.reads == Whole || state.items() <= SMALL_KEY_ITEMS || args.len() > NAMED_ITEMS_MAX {
            return vec![WHOLE];
        }
        let members = args.from(2).iter().step_by(if self.reads == Pairs { 2 } else { 1 });
        members.map(hash_of).chain([0]).map(|hash| hash..=hash).collect()
    }
}

/// How long a value lives.
pub(super) enum Lifetime {
    /// 0: for ever.
    Until(WallMs),
    Kept,
}

impl Lifetime {
    /// The options of `SET`, and `PERSIST`, which goes before the namespace's default.
    pub(crate) fn parse(edit: &Edit<'_>, options: Args<'_>) -> Result<Lifetime, EditError> {
        if let Some(at) = (0..options.len()).find(|at| ["nx", "xx", "get"].iter().any(|word| options.is(*at, word))) {
            return Err(EditError::Refused(needs_order(&[b"SET ", &options[at]].concat()).into()));
        }
        let unit = ["ex", "px", "exat", "pxat"].into_iter().find(|unit| options.is(0, unit));
        match (options.len(), unit) {
            (0, _) => Ok(Lifetime::Until(edit.default_deadline_ms())),
            (1, _) if options.is(0, "persist") => Ok(Lifetime::Until(0)),
            (1, _) if options.is(0, "keepttl") => Ok(Lifetime::Kept),
            (2, Some(unit)) => {
                let at_ms = Some(integer(&options[1])?).filter(|time| *time > 0).and_then(|time| instant(edit, unit.as_bytes(), time));
                Ok(Lifetime::Until(at_ms.ok_or("ERR invalid expire time in 'set' command")?))
            }
            _ => Err("ERR syntax error".into()),
        }
    }
}

/// A time behind a word of Redis: milliseconds if that begins with a P, and since 1970 if it ends in AT. None: it overflows.
fn instant(edit: &Edit<'_>, word: &[u8], time: i64) -> Option<WallMs> {
    let ms = time.checked_mul(if word.starts_with(b"p") { 1 } else { 1000 })?;
    Some(ms.checked_add(if word.ends_with(b"at") { 0 } else { edit.writer.now_ms as i64 })?.max(1) as u64)
}

/// The deadline that `EXPIRE` and its kin name; 0 for `PERSIST`.
pub(super) fn deadline_of(edit: &Edit<'_>, args: Args<'_>) -> Result<WallMs, EditError> {
    let (name, Some(time)) = (args[0].to_ascii_lowercase(), args.get(2)) else { return Ok(0) };
    if let Some(condition) = args.get(3) {
        return Err(EditError::Refused(needs_order(&[&name[..], b" ", condition].concat()).into()));
    }
    let invalid = || EditError::Refused(format!("ERR invalid expire time in '{}' command", name.escape_ascii()).into());
    instant(edit, &name, integer(time)?).ok_or_else(invalid)
}

/// Answers `TTL` and its kin. None: the key is absent.
pub(super) fn answer_ttl(edit: &Edit<'_>, args: Args<'_>, deadline_ms: Option<WallMs>, out: &mut Answer<'_>) -> Done {
    let name = args[0].to_ascii_lowercase();
    out.int(match deadline_ms {
        None => -2,
        Some(0) => -1,
        Some(at_ms) => {
            let ms = at_ms.saturating_sub(if name.ends_with(b"ttl") { edit.writer.now_ms } else { 0 });
            i64::try_from(if name.starts_with(b"p") { ms } else { ms.saturating_add(500) / 1000 }).unwrap_or(i64::MAX)
        }
    });
    Ok(())
}
