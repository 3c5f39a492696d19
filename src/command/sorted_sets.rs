//! Sorted sets: members by score.

pub(crate) mod geo;
pub(crate) mod geohash;
pub mod lift;
pub mod rank_indexes;
pub(crate) mod ranks;
pub(crate) mod score_range;
pub(crate) mod scored;

use super::db::{Class, CommandError, Db, Done, NOT_FLOAT, SYNTAX};
use super::hashes::check_element;
use super::lists::count_option;
use super::sets::numkeys;
use super::strings::integer;
use crate::keys::scan::{ScanOptions, cursor_of};
use crate::sorted_sets::score_range::{Asked, Order, Ranks};
use crate::storage::collection::SortedSet;
use crate::storage::draw;
use ringkv_wire::number::{parse_f64, put_double};
use ringkv_wire::resp::{Answer, Args};

pub(crate) type Scored = (Vec<u8>, f64);

/// Members of a range that are read before they are removed.
const REMOVED_AT_ONCE: usize = 64;

pub(crate) fn float(text: &[u8]) -> Result<f64, CommandError> {
    parse_f64(text).ok_or_else(|| NOT_FLOAT.into())
}

/// Which members get the scores that are given for them.
#[derive(Default)]
pub(crate) struct Rules {
    pub only_new: bool,
    pub only_old: bool,
    greater: bool,
    less: bool,
    /// The answer counts members that got another score, too.
    pub counts_changes: bool,
    adds: bool,
}

impl Rules {
    /// With the place of the first score.
    fn parse(args: Args<'_>) -> Result<(Rules, usize), CommandError> {
        let (mut rules, mut at) = (Rules::default(), 2);
        loop {
            match () {
                () if args.is(at, "nx") => rules.only_new = true,
                () if args.is(at, "xx") => rules.only_old = true,
                () if args.is(at, "gt") => rules.greater = true,
                () if args.is(at, "lt") => rules.less = true,
                () if args.is(at, "ch") => rules.counts_changes = true,
                () if args.is(at, "incr") => rules.adds = true,
                () => break,
            }
            at += 1;
        }
        if at == args.len() || !(args.len() - at).is_multiple_of(2) {
            return Err(SYNTAX.into());
        }
        if rules.only_new && rules.only_old {
            return Err("ERR XX and NX options at the same time are not compatible".into());
        }
        if (rules.only_new && (rules.greater || rules.less)) || (rules.greater && rules.less) {
            return Err("ERR GT, LT, and/or NX options at the same time are not compatible".into());
        }
        if rules.adds && args.len() - at > 2 {
            return Err("ERR INCR option supports a single increment-element pair".into());
        }
        Ok((rules, at))
    }

    /// The score that a member gets; none: it stays as it is.
    fn score(&self, had: Option<f64>, score: f64) -> Result<Option<f64>, CommandError> {
        let Some(had) = had else { return Ok((!self.only_old).then_some(score)) };
        if self.only_new {
            return Ok(None);
        }
        let new = if self.adds { had + score } else { score };
        if new.is_nan() {
            return Err("ERR resulting score is not a number (NaN)".into());
        }
        Ok(Some(new).filter(|new| !(self.less && *new >= had || self.greater && *new <= had)))
    }
}

fn add(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, rules: &Rules, first: usize) -> Done {
    let mut pairs = Vec::new();
    for at in (first..args.len()).step_by(2) {
        pairs.push((float(&args[at])?, &args[at + 1]));
    }
    add_scored(db, &args[1], &pairs, out, rules)
}

/// ZADD behind its options, and GEOADD.
///
/// # Errors
/// In the words of Redis.
pub(crate) fn add_scored(db: &mut Db<'_>, key: &[u8], pairs: &[(f64, &[u8])], out: &mut Answer<'_>, rules: &Rules) -> Done {
    pairs.iter().try_for_each(|(_, member)| check_element(member))?;
    let (mut set, deadline_ms) = SortedSet::open(db, key)?.unwrap_or_else(|| (SortedSet::empty(), 0));
    let (mut added, mut changed, mut last) = (0, 0, None);
    for (score, member) in pairs {
        let had = set.score(db, member)?;
        last = rules.score(had, *score)?;
        let Some(new) = last else { continue };
        added += i64::from(had.is_none());
        if had != Some(new) {
            changed += i64::from(had.is_some());
            set.put(db, member, new, had)?;
        }
    }
    if added + changed > 0 {
        set.save(db, key, deadline_ms)?;
        db.event(Class::SortedSet, if rules.adds { "zincr" } else { "zadd" }, key);
    }
    match last {
        Some(score) if rules.adds => out.double(score),
        None if rules.adds => out.null(),
        _ => out.int(if rules.counts_changes { added + changed } else { added }),
    }
    Ok(())
}

pub fn zadd(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (rules, first) = Rules::parse(args)?;
    add(db, args, out, &rules, first)
}

pub(crate) fn zincrby(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    add(db, args, out, &Rules { adds: true, ..Rules::default() }, 2)
}

/// Stores what is left of a set that lost members.
fn save_smaller(db: &mut Db<'_>, set: &SortedSet, key: &[u8], deadline_ms: u64, name: &'static str) -> Done {
    let is_gone = set.save(db, key, deadline_ms)?;
    db.event(Class::SortedSet, name, key);
    if is_gone {
        db.event(Class::Generic, "del", key);
    }
    Ok(())
}

pub(crate) fn zrem(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let Some((mut set, deadline_ms)) = SortedSet::open(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let mut gone = 0;
    for member in args.from(2).iter() {
        if let Some(score) = set.score(db, member)? {
            set.remove(db, member, score)?;
            gone += 1;
        }
    }
    if gone > 0 {
        save_smaller(db, &set, &args[1], deadline_ms, "zrem")?;
    }
    out.int(gone);
    Ok(())
}

fn scores(db: &mut Db<'_>, key: &[u8], members: Args<'_>, out: &mut Answer<'_>) -> Done {
    let set = SortedSet::open(db, key)?;
    for member in members.iter() {
        let score = set.as_ref().map(|(set, _)| set.score(db, member)).transpose()?.flatten();
        match score {
            Some(score) => out.double(score),
            None => out.null(),
        }
    }
    Ok(())
}

pub(crate) fn zscore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    scores(db, &args[1], args.from(2), out)
}

pub(crate) fn zmscore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.array(args.len() - 2);
    scores(db, &args[1], args.from(2), out)
}

pub(crate) fn zcard(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.int(SortedSet::open(db, &args[1])?.map_or(0, |(set, _)| set.len() as i64));
    Ok(())
}

fn rank(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, is_back: bool) -> Done {
    let with_score = args.is(3, "withscore");
    if args.len() > 4 {
        let name = if is_back { "zrevrank" } else { "zrank" };
        return Err(format!("ERR wrong number of arguments for '{name}' command").into());
    }
    if args.len() == 4 && !with_score {
        return Err(SYNTAX.into());
    }
    if let Some((set, _)) = SortedSet::open(db, &args[1])?
        && let Some(score) = set.score(db, &args[2])?
    {
        let rank = set.rank(db, score, &args[2])?;
        if with_score {
            out.array(2);
        }
        out.int(if is_back { set.len().checked_sub(rank + 1).ok_or_else(super::db::damaged)? } else { rank } as i64);
        if with_score {
            out.double(score);
        }
        return Ok(());
    }
    if with_score {
        out.null_array()
    } else {
        out.null()
    }
    Ok(())
}

pub(crate) fn zrank(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    rank(db, args, out, false)
}

pub(crate) fn zrevrank(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    rank(db, args, out, true)
}

fn count(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, order: Order) -> Done {
    let ranks = Ranks::parse(order, &args[2], &args[3])?;
    let found = SortedSet::open(db, &args[1])?.map(|(set, _)| ranks.of(db, &set)).transpose()?;
    out.int(found.map_or(0, |found| (found.end - found.start) as i64));
    Ok(())
}

pub(crate) fn zcount(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    count(db, args, out, Order::Score)
}

pub(crate) fn zlexcount(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    count(db, args, out, Order::Bytes)
}

/// Members with or without scores. RESP3 has a pair for each.
fn put_members(out: &mut Answer<'_>, members: &[Scored], with_scores: bool) {
    begin_members(out, members.len(), with_scores);
    members.iter().for_each(|(member, score)| put_member(out, member, with_scores.then_some(*score)));
}

/// Begins an answer of so many members.
pub(crate) fn begin_members(out: &mut Answer<'_>, count: usize, with_scores: bool) {
    out.array(if with_scores && !out.is_resp3 { count.saturating_mul(2) } else { count });
}

/// One of them. RESP3 has a member and its score as a pair.
pub(crate) fn put_member(out: &mut Answer<'_>, member: &[u8], score: Option<f64>) {
    if score.is_some() && out.is_resp3 {
        out.array(2);
    }
    out.bulk(member);
    score.into_iter().for_each(|score| out.double(score));
}

fn range(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, fixed: (Option<Order>, Option<bool>)) -> Done {
    Asked::parse(args, 2, fixed, false)?.answer(db, &args[1], out)
}

pub(crate) fn zrange(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    range(db, args, out, (None, None))
}

pub(crate) fn zrevrange(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    range(db, args, out, (Some(Order::Rank), Some(true)))
}

pub(crate) fn zrangebyscore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    range(db, args, out, (Some(Order::Score), Some(false)))
}

pub(crate) fn zrevrangebyscore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    range(db, args, out, (Some(Order::Score), Some(true)))
}

pub(crate) fn zrangebylex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    range(db, args, out, (Some(Order::Bytes), Some(false)))
}

pub(crate) fn zrevrangebylex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    range(db, args, out, (Some(Order::Bytes), Some(true)))
}

/// Stores members as a set of their own, in place of what the key has.
pub(crate) fn store(db: &mut Db<'_>, key: &[u8], members: Vec<Scored>, name: &'static str) -> Done {
    let (was_there, is_empty) = (db.exists(key)?, members.is_empty());
    db.building(key, |db| SortedSet::build(db, members))?.replace(db, key)?;
    if !is_empty {
        db.event(Class::SortedSet, name, key);
    } else if was_there {
        db.event(Class::Generic, "del", key);
    }
    Ok(())
}

pub(crate) fn zrangestore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let members = Asked::parse(args, 3, (None, None), true)?.members(db, &args[2])?;
    out.count(members.len());
    store(db, &args[1], members, "zrangestore")
}

fn remove_range(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, order: Order, name: &'static str) -> Done {
    let ranks = Ranks::parse(order, &args[2], &args[3])?;
    let Some((mut set, deadline_ms)) = SortedSet::open(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let found = ranks.of(db, &set)?;
    for at in found.clone().step_by(REMOVED_AT_ONCE) {
        for (member, score) in set.range(db, found.start, (found.end - at).min(REMOVED_AT_ONCE as u64), false)? {
            set.remove(db, &member, score)?;
        }
    }
    if !found.is_empty() {
        save_smaller(db, &set, &args[1], deadline_ms, name)?;
    }
    out.int((found.end - found.start) as i64);
    Ok(())
}

pub(crate) fn zremrangebyrank(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    remove_range(db, args, out, Order::Rank, "zremrangebyrank")
}

pub(crate) fn zremrangebyscore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    remove_range(db, args, out, Order::Score, "zremrangebyscore")
}

pub(crate) fn zremrangebylex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    remove_range(db, args, out, Order::Bytes, "zremrangebylex")
}

/// Takes up to `count` members from an end; none: there is no such set.
fn take(db: &mut Db<'_>, key: &[u8], is_back: bool, count: u64) -> Result<Option<Vec<Scored>>, CommandError> {
    let Some((mut set, deadline_ms)) = SortedSet::open(db, key)? else { return Ok(None) };
    let taken = set.range(db, if is_back { set.len() - 1 } else { 0 }, count, is_back)?;
    for (member, score) in &taken {
        set.remove(db, member, *score)?;
    }
    if !taken.is_empty() {
        save_smaller(db, &set, key, deadline_ms, if is_back { "zpopmax" } else { "zpopmin" })?;
    }
    Ok(Some(taken))
}

fn pop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, is_back: bool) -> Done {
    if args.len() > 3 {
        return Err(SYNTAX.into());
    }
    let count = match args.get(2) {
        Some(text) => {
            Some(integer(text).ok().and_then(|count| u64::try_from(count).ok()).ok_or("ERR value is out of range, must be positive")?)
        }
        None => None,
    };
    let taken = take(db, &args[1], is_back, count.unwrap_or(1))?.unwrap_or_default();
    match (count, taken.first()) {
        (None, Some((member, score))) => {
            out.array(2);
            out.bulk(member);
            out.double(*score);
        }
        _ => put_members(out, &taken, true),
    }
    Ok(())
}

pub(crate) fn zpopmin(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    pop(db, args, out, false)
}

pub(crate) fn zpopmax(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    pop(db, args, out, true)
}

/// ZMPOP, and BZMPOP from its second argument on.
pub(crate) fn zmpop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let keys = numkeys(args, 1)?;
    let at = keys.saturating_add(2);
    let is_back = match () {
        () if at < args.len() && args.is(at, "min") => false,
        () if at < args.len() && args.is(at, "max") => true,
        () => return Err(SYNTAX.into()),
    };
    let count = count_option(args, at + 1)?;
    for key in args.from(2).first(keys).iter() {
        if let Some(taken) = take(db, key, is_back, count)? {
            db.record_pop(if is_back { b"ZPOPMAX" } else { b"ZPOPMIN" }, key, taken.len());
            out.array(2);
            out.bulk(key);
            out.array(taken.len());
            for (member, score) in &taken {
                out.array(2);
                out.bulk(member);
                out.double(*score);
            }
            return Ok(());
        }
    }
    out.null_array();
    Ok(())
}

fn pop_any(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, is_back: bool) -> Done {
    for key in args.from(1).first(args.len() - 2).iter() {
        if let Some((member, score)) = take(db, key, is_back, 1)?.and_then(|mut taken| taken.pop()) {
            db.record_pop(if is_back { b"ZPOPMAX" } else { b"ZPOPMIN" }, key, 1);
            out.array(3);
            out.bulk(key);
            out.bulk(&member);
            out.double(score);
            return Ok(());
        }
    }
    out.null_array();
    Ok(())
}

pub(crate) fn bzpopmin(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    pop_any(db, args, out, false)
}

pub(crate) fn bzpopmax(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    pop_any(db, args, out, true)
}

pub(crate) fn zrandmember(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (count, with_scores) = draw::wanted(args, "withscores")?;
    let set = SortedSet::open(db, &args[1])?.map_or_else(SortedSet::empty, |(set, _)| set);
    let drawn = draw::scored(db, &set, count.unwrap_or(1))?;
    match count {
        None => out.bulk_or_null(drawn.first().map(|(member, _)| &member[..])),
        Some(_) => put_members(out, &drawn, with_scores),
    }
    Ok(())
}

pub(crate) fn zscan(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    cursor_of(&args[2])?;
    let set = SortedSet::open(db, &args[1])?.map_or_else(SortedSet::empty, |(set, _)| set);
    let options = ScanOptions::of_collection(args, set.is_empty())?;
    options.answer_pages(db, !options.only_fields, out, |db, from, count, page| {
        set.scan(db, from, count, &mut |member, score| {
            let mut text = Vec::new();
            put_double(&mut text, score);
            page.push((member.to_vec(), text));
        })
    })
}
