//! What the background does for large sorted sets: their order goes into memory, and back. See `rank_indexes`.

use crate::db::{CommandError, Db, Done};
use crate::sorted_sets::rank_indexes::{MEMBERS_MIN, drawn};
use crate::sorted_sets::ranks::Name;
use crate::sorted_sets::scored::SortedSet;
use crate::storage::tree::PLACES;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::{Answer, Args};

/// Members that an order gets at a time: a fraction of a millisecond.
const PAGE: u64 = 256;
/// Members that show how long those of a set are.
const SAMPLE: u64 = 32;

/// Takes the next step for the set of a key: it gets a number for its order, and once that is whole in memory, it goes from the disk.
/// Answers 1 while members are to be added to it.
///
/// # Errors
/// `Retry`.
pub fn lift(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let key = &args[1];
    let found = SortedSet::open(db, key)?.filter(|(set, _)| set.len() >= drawn(MEMBERS_MIN) && set.is_large());
    let Some((mut set, deadline_ms)) = found else {
        out.int(0);
        return Ok(());
    };
    let (now_ms, mut some) = (db.now_ms, Vec::new());
    if set.index_id().is_none() {
        set.members_from(db, 0, SAMPLE, &mut some)?;
    }
    let name_bytes = some.iter().map(|(name, _)| Name::own_bytes_of(name)).sum::<usize>() / some.len().max(1);
    let covered = db.keys.rank_indexes().and_then(|(mut rank_indexes, _)| match set.index_id() {
        Some(index_id) => Some(rank_indexes.covered(index_id).unwrap_or(0)),
        None => rank_indexes.admits((set.len(), name_bytes), now_ms).then_some(0),
    });
    let is_whole = covered.is_none_or(|covered| covered == PLACES);
    match set.index_id() {
        None if !is_whole => set.set_rank_index(db.keys.new_id()),
        Some(_) if is_whole && set.stores_order() => set.drop_order(db),
        _ => {
            out.int(i64::from(!is_whole));
            return Ok(());
        }
    }
    set.save(db, key, deadline_ms)?;
    out.int(i64::from(!is_whole));
    Ok(())
}

/// Adds the next members to the order of a key's set in memory. It writes nothing. Answers 1 while there are more.
///
/// # Errors
/// `Retry`.
pub fn fill(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let key = &args[1];
    let found = SortedSet::open(db, key)?.and_then(|(set, _)| Some((set.index_id()?, set)));
    let Some((index_id, set)) = found else {
        out.int(0);
        return Ok(());
    };
    let covered = db.keys.rank_indexes().and_then(|(rank_indexes, _)| rank_indexes.covered(index_id)).unwrap_or(0);
    if covered == PLACES {
        out.int(0);
        return Ok(());
    }
    let mut page = Vec::with_capacity(2 * PAGE as usize);
    let next = set.members_from(db, covered, drawn(PAGE), &mut page)?;
    let now_ms = db.now_ms;
    if let Some((mut rank_indexes, database)) = db.keys.rank_indexes() {
        rank_indexes.begin(index_id, (database, key), now_ms);
        rank_indexes.add(index_id, page, next);
    }
    out.int(i64::from(next < PLACES));
    Ok(())
}

/// The id of the rank index that the head of a sorted set names.
pub fn index_of(head: &[u8]) -> Option<u64> {
    SortedSet::decode(head).ok()?.index_id()
}

/// The set of a key, if it has the order whose number follows the key. Without a number, any order in memory counts.
fn with_rank_index(db: &mut Db<'_>, args: Args<'_>) -> Result<Option<(SortedSet, WallMs)>, CommandError> {
    let is_it = |index_id: u64| args.get(2).is_none_or(|number| number == index_id.to_be_bytes());
    Ok(SortedSet::open(db, &args[1])?.filter(|(set, _)| set.index_id().is_some_and(is_it)))
}

/// Answers 1 if the set of a key has the order whose number follows the key.
///
/// # Errors
/// `Retry`.
pub fn has_rank_index(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.int(i64::from(with_rank_index(db, args)?.is_some()));
    Ok(())
}

/// The set of a key stores its order again, if it has the one whose number follows the key.
///
/// # Errors
/// `Retry`.
pub fn settle(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if let Some((mut set, deadline_ms)) = with_rank_index(db, args)? {
        set.settle(db)?;
        set.save(db, &args[1], deadline_ms)?;
    }
    out.int(0);
    Ok(())
}
