//! Elements drawn at random from hashes, sets and sorted sets: some different ones, or a number of them of which each may come again.

use crate::db::quota::{HELD_BYTES, Quota};
use crate::db::slices::{each, mapped};
use crate::db::{CommandError, Db, Done, SYNTAX};
use crate::sorted_sets::Scored;
use crate::storage::collection::{Members, SortedSet};
use crate::storage::tree::OwnedItem;
use crate::strings::integer;
use ringkv_wire::resp::Args;
use std::collections::HashSet;

/// Elements that may come again are as many as the request says, however few there are. So much is enough for anybody, and quick.
const AGAIN_MAX: u64 = 1 << 20;
const AGAIN_BYTES_MAX: usize = 64 * 1024 * 1024;
const OUT_OF_RANGE: &str = "ERR value is out of range";

/// How many are wanted, and whether each comes with its score or value: the words behind the key.
///
/// # Errors
/// In the words of Redis.
pub(crate) fn wanted(args: Args<'_>, pair_word: &str) -> Result<(Option<i64>, bool), CommandError> {
    let Some(text) = args.get(2) else { return Ok((None, false)) };
    let count = integer(text)?;
    if count == i64::MIN {
        return Err(format!("ERR value is out of range, value must between {} and {}", -i64::MAX, i64::MAX).into());
    }
    let in_pairs = args.len() == 4 && args.is(3, pair_word);
    if args.len() > 3 && !in_pairs {
        return Err(SYNTAX.into());
    }
    if in_pairs && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(OUT_OF_RANGE.into());
    }
    Ok((Some(count), in_pairs))
}

/// Places among `len` elements: up to `count` different ones, or as many as a negative count says, each drawn anew.
fn places(db: &mut Db<'_>, len: u64, count: i64) -> Result<Vec<u64>, CommandError> {
    if len == 0 {
        return Ok(Vec::new());
    }
    let mut random = db.random.fork();
    if count < 0 {
        let count = Some(count.unsigned_abs()).filter(|count| *count <= AGAIN_MAX).ok_or(OUT_OF_RANGE)?;
        return mapped(db, 0..count, |_| random.below(len));
    }
    let count = len.min(count.unsigned_abs());
    db.quota().hold(count as usize * HELD_BYTES)?;
    // The last places are drawn as the first ones are, each once (Floyd's sample; Bentley 1987).
    let (mut seen, mut drawn) = (HashSet::new(), Vec::new());
    each(db, len - count..len, |top| {
        let one = random.below(top + 1);
        let one = if seen.insert(one) { one } else { top };
        seen.insert(one);
        drawn.push(one);
    })?;
    Ok(drawn)
}

/// Counts the bytes of each drawn element. A negative `count` allows repeats, and has a limit of its own.
fn byte_counter(db: &Db<'_>, count: i64) -> impl FnMut(usize) -> Done + use<> {
    let mut quota = if count < 0 { Quota::new(AGAIN_BYTES_MAX) } else { db.quota() };
    move |bytes| if count < 0 { quota.take(bytes, || OUT_OF_RANGE.into()) } else { quota.hold(bytes) }
}

/// Items of a hash or a set.
///
/// # Errors
/// `Retry`; more are wanted than anybody is given.
pub(crate) fn members(db: &mut Db<'_>, members: &Members, count: i64) -> Result<Vec<OwnedItem>, CommandError> {
    let len = members.len();
    let mut count_bytes = byte_counter(db, count);
    let mut add = |drawn: &mut Vec<OwnedItem>, item: OwnedItem| {
        count_bytes(item.0.len() + item.1.len())?;
        drawn.push(item);
        Ok::<_, CommandError>(())
    };
    let places = places(db, len, count)?;
    let mut drawn = Vec::new();
    if places.len() as u64 > len / 3 {
        let all = members.all(db)?;
        for place in places {
            db.work(1)?;
            add(&mut drawn, all.get(place as usize).cloned().ok_or_else(crate::db::damaged)?)?;
        }
        return Ok(drawn);
    }
    // A large one does not know its places.
    let mut seen = HashSet::new();
    while drawn.len() < places.len() {
        let one = members.any(db)?;
        if count < 0 || seen.insert(one.0.clone()) {
            add(&mut drawn, one)?;
        }
    }
    Ok(drawn)
}

/// Members of a sorted set.
///
/// # Errors
/// As `members`.
pub(crate) fn scored(db: &mut Db<'_>, set: &SortedSet, count: i64) -> Result<Vec<Scored>, CommandError> {
    let places = places(db, set.len(), count)?;
    let mut count_bytes = byte_counter(db, count);
    let all = if places.len() as u64 > set.len() / 3 { set.range(db, 0, set.len(), false)? } else { Vec::new() };
    let mut drawn = Vec::with_capacity(places.len());
    for place in places {
        db.work(1)?;
        let one = match all.get(place as usize) {
            Some(one) => one.clone(),
            None => set.range(db, place, 1, false)?.pop().ok_or_else(crate::db::damaged)?,
        };
        count_bytes(one.0.len())?;
        drawn.push(one);
    }
    Ok(drawn)
}
