//! Going through very many things within one command, so that others are served meanwhile: see `Db::work`.

use crate::db::{CommandError, Db, Done};
use std::cmp::Ordering;

/// To go through so many takes about as long as a lookup.
const THINGS_OF_LOOKUP: u32 = 4;
/// So many are sorted at once: a fraction of a millisecond.
const SORTED_AT_ONCE: usize = 4096;

/// Gives `run` what it calls before each thing. That says false when the command has to stop: then `run` ends soon, with whatever it has.
///
/// # Errors
/// As `Db::work`.
pub(crate) fn in_slices<T>(db: &mut Db<'_>, run: impl FnOnce(&mut dyn FnMut() -> bool) -> T) -> Result<T, CommandError> {
    let (mut stopped, mut passed) = (None, 0);
    let given = run(&mut || {
        passed += 1;
        if passed == THINGS_OF_LOOKUP {
            (passed, stopped) = (0, stopped.take().or_else(|| db.work(1).err()));
        }
        stopped.is_none()
    });
    stopped.map_or(Ok(given), Err)
}

/// Gives each to `take`.
///
/// # Errors
/// As `Db::work`.
pub(crate) fn each<T>(db: &mut Db<'_>, things: impl IntoIterator<Item = T>, mut take: impl FnMut(T)) -> Done {
    in_slices(db, |pause| things.into_iter().take_while(|_| pause()).for_each(&mut take))
}

/// Makes something of each.
///
/// # Errors
/// As `Db::work`.
pub(crate) fn mapped<T, U>(
    db: &mut Db<'_>,
    things: impl IntoIterator<Item = T>,
    mut make: impl FnMut(T) -> U,
) -> Result<Vec<U>, CommandError> {
    let things = things.into_iter();
    let mut made = Vec::with_capacity(things.size_hint().0);
    each(db, things, |thing| made.push(make(thing)))?;
    Ok(made)
}

/// Sorts them. Equal ones may change places.
///
/// # Errors
/// As `Db::work`.
pub(crate) fn sorted<T>(db: &mut Db<'_>, mut things: Vec<T>, compare: impl Fn(&T, &T) -> Ordering) -> Result<Vec<T>, CommandError> {
    if things.len() <= SORTED_AT_ONCE {
        things.sort_unstable_by(compare);
        return Ok(things);
    }
    let (mut rows, mut row) = (std::collections::VecDeque::new(), Vec::new());
    let mut end = |row: &mut Vec<T>| {
        row.sort_unstable_by(&compare);
        rows.push_back(std::mem::take(row));
    };
    each(db, things, |thing| {
        row.push(thing);
        if row.len() == SORTED_AT_ONCE {
            end(&mut row);
        }
    })?;
    end(&mut row);
    // Two by two, until one is left.
    while let (Some(one), Some(other)) = (rows.pop_front(), rows.pop_front()) {
        rows.push_back(merged(db, one, other, &compare)?);
        if rows.len() == 1 {
            break;
        }
    }
    Ok(rows.pop_front().unwrap_or_default())
}

fn merged<T>(db: &mut Db<'_>, one: Vec<T>, other: Vec<T>, compare: impl Fn(&T, &T) -> Ordering) -> Result<Vec<T>, CommandError> {
    let mut all = Vec::with_capacity(one.len() + other.len());
    let (mut one, mut other) = (one.into_iter().peekable(), other.into_iter().peekable());
    let next = std::iter::from_fn(|| match (one.peek(), other.peek()) {
        (Some(first), Some(second)) if compare(first, second) == Ordering::Greater => other.next(),
        (Some(_), _) => one.next(),
        _ => other.next(),
    });
    each(db, next, |thing| all.push(thing))?;
    Ok(all)
}
