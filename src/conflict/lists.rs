//! Lists of `crdt` namespaces. Each element is an item, and its name is its position.
//!
//! A position is a side, the clock of the push, its replica, and a number within the push. On the left side these are inverted. So the
//! order of the bytes is the order of the list, alike on all replicas, and the elements of one push stay together.

use super::commands::{Done, wrong_number};
use super::edit::{Edit, EditError};
use super::share::Payload;
use super::state::{ItemName, Position, Sort};
use super::types::{expect, expect_to_add};
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_command::strings::integer;
use ringkv_wire::resp::{Answer, Args};
use std::borrow::Cow;
use std::ops::Range;

/// A write cannot run again when its client has room, so its answer is small.
const POPPED_BYTES_MAX: usize = 256 * 1024;

fn name_of(position: &Position) -> ItemName {
    ItemName::new(Sort::Element, position)
}

fn value_at<'a>(edit: &Edit<'a>, position: &Position) -> Cow<'a, [u8]> {
    edit.state.item(&name_of(position)).value(edit.horizon()).unwrap_or_default()
}

/// The positions, from one end to the other.
fn from_end<'a>(edit: &Edit<'a>, is_left: bool) -> impl Iterator<Item = &'a Position> + use<'a> {
    let mut all = edit.state.list().iter();
    std::iter::from_fn(move || if is_left { all.next() } else { all.next_back() })
}

fn is_left(args: Args<'_>) -> bool {
    args[0][0].eq_ignore_ascii_case(&b'l')
}

/// The indexes between two arguments, as Redis counts them.
fn range_of(edit: &Edit<'_>, first: i64, last: i64) -> Range<usize> {
    let len = edit.state.list().len() as i64;
    let [first, last] = [first, last].map(|at| if at < 0 { at + len } else { at });
    let start = first.clamp(0, len);
    start as usize..last.saturating_add(1).clamp(start, len) as usize
}

/// It walks from the nearer end.
fn positions_in<'a>(edit: &Edit<'a>, range: Range<usize>) -> Vec<&'a Position> {
    let behind = edit.state.list().len() - range.end;
    let mut found = Vec::from_iter(from_end(edit, range.start <= behind).skip(range.start.min(behind)).take(range.len()));
    if range.start > behind {
        found.reverse();
    }
    found
}

/// `LPUSH` and `RPUSH`.
pub(crate) fn push(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expect_to_add(edit, Sort::Element)?;
    let mirrored = |position: Position| if is_left(args) { position.map(|byte| !byte) } else { position };
    // A restored list may come from a clock that was ahead.
    let end = from_end(edit, is_left(args)).next().map(|end| mirrored(*end)).filter(|end| end[0] == u8::MAX);
    let last_clock = end.and_then(|end| end[1..].first_chunk().copied()).map_or(0, u64::from_be_bytes);
    let mut position = [u8::MAX; size_of::<Position>()];
    position[1..9].copy_from_slice(&edit.writer.version.hlc().max(last_clock.saturating_add(1)).to_be_bytes());
    position[9..17].copy_from_slice(&edit.writer.replica.to_be_bytes());
    for (number, bytes) in (0_u32..).zip(args.from(2).iter()) {
        position[17..].copy_from_slice(&number.to_be_bytes());
        edit.set(name_of(&mirrored(position)), Payload::Value { bytes, deadline_ms: 0 })?;
    }
    out.count(edit.state.list().len() + args.len() - 2);
    Ok(())
}

/// `LPOP` and `RPOP`.
pub(crate) fn pop(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let count = match args.len() {
        2 => None,
        3 => Some(usize::try_from(integer(&args[2])?).map_err(|_| "ERR value is out of range, must be positive")?),
        _ => return Err(wrong_number(&args[0])),
    };
    expect(edit, Sort::Element)?;
    match (edit.state.list().len(), count) {
        (0, _) => out.null(),
        (len, Some(count)) => out.array(count.min(len)),
        _ => {}
    }
    for position in from_end(edit, is_left(args)).take(count.unwrap_or(1)) {
        out.bulk(&value_at(edit, position));
        if out.out.len() > POPPED_BYTES_MAX {
            return Err(EditError::TooLarge("one pop of this namespace returns at most 256 KiB; ask for fewer elements"));
        }
        edit.remove(name_of(position))?;
    }
    Ok(())
}

pub(crate) fn len(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    expect(edit, Sort::Element).map(|()| out.count(edit.state.list().len()))
}

pub(crate) fn range(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let range = range_of(edit, integer(&args[2])?, integer(&args[3])?);
    expect(edit, Sort::Element)?;
    out.array(range.len());
    for position in positions_in(edit, range) {
        out.bulk(&value_at(edit, position));
        if out.out.len() > VALUE_BYTES_MAX {
            return Err(EditError::TooLarge("the answer is over 16 MiB; ask for a shorter range"));
        }
    }
    Ok(())
}

pub(crate) fn index(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expect(edit, Sort::Element)?;
    let at = integer(&args[2])?;
    out.bulk_or_null(positions_in(edit, range_of(edit, at, at)).pop().map(|position| value_at(edit, position)).as_deref());
    Ok(())
}

/// `LREM key count value`.
pub(crate) fn remove(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let count = integer(&args[2])?;
    expect(edit, Sort::Element)?;
    let equal = from_end(edit, count >= 0).filter(|position| *value_at(edit, position) == args[3]);
    let found = Vec::from_iter(equal.take(if count == 0 { usize::MAX } else { count.unsigned_abs() as usize }));
    out.count(found.len());
    found.into_iter().try_for_each(|position| edit.remove(name_of(position)))
}

pub(crate) fn trim(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (first, last) = (integer(&args[2])?, integer(&args[3])?);
    expect(edit, Sort::Element)?;
    let kept = range_of(edit, first, last);
    // Only a range that is counted from its own end still means the same after a step.
    let has_steps = first == 0 && last >= 0 || first < 0 && last == -1;
    for position in from_end(edit, true).take(kept.start).chain(from_end(edit, false).take(edit.state.list().len() - kept.end)) {
        if has_steps {
            edit.end_full_step()?;
        }
        edit.remove(name_of(position))?;
    }
    out.ok();
    Ok(())
}
