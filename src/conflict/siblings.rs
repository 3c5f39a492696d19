//! Commands of namespaces that keep concurrent values, or merge them with a function.

use super::commands::{Done, Lifetime, answer_ttl, deadline_of};
use super::context;
use super::edit::{Edit, EditError};
use super::share::{Dot, Entry, Payload, Replaced};
use super::state::ItemName;
use ringkv_base::limits::SIBLINGS_MAX;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::{Answer, Args};
use std::borrow::Cow;

const TOO_MANY: &str = "this key has 100 siblings; read them, and write one value with their context";

/// One of the concurrent values of a key. They are ordered by age, alike on all replicas.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Sibling<'a> {
    written_ms: WallMs,
    dot: Dot,
    pub bytes: Cow<'a, [u8]>,
    pub deadline_ms: WallMs,
}

/// The later of two deadlines; 0 is never.
fn later(one: WallMs, other: WallMs) -> WallMs {
    if one == 0 || other == 0 { 0 } else { one.max(other) }
}

fn last_deadline_ms(siblings: &[Sibling<'_>]) -> WallMs {
    siblings.iter().map(|sibling| sibling.deadline_ms).reduce(later).unwrap_or(0)
}

/// The values that a context does not cover, the oldest first. Equal ones count as one.
pub(super) fn beyond<'a>(edit: &mut Edit<'a>, read: &[Replaced]) -> Vec<Sibling<'a>> {
    let (item, mut all) = (edit.state.item(&ItemName::value()), Vec::new());
    for (replica, ..) in &item.shares {
        let is_unread = |entry: &Entry<'_>| read.iter().all(|read| read.replica != *replica || read.up_to < entry.dot);
        for Entry { dot, written_ms, payload } in item.kept(*replica, edit.horizon()).entries.into_iter().filter(is_unread) {
            if let Payload::Value { bytes, deadline_ms } = payload {
                all.push(Sibling { written_ms, dot, bytes: bytes.into(), deadline_ms });
            }
        }
    }
    all.sort_unstable_by(|one, other| one.bytes.cmp(&other.bytes).then(other.cmp(one)));
    all.dedup_by(|older, kept| {
        (older.bytes == kept.bytes).then(|| kept.deadline_ms = later(kept.deadline_ms, older.deadline_ms)).is_some()
    });
    all.sort_unstable();
    (edit.found.siblings, edit.found.replicas) = (all.len(), item.shares.len());
    all
}

/// Writes values in place of all that the key has. They keep their ages.
fn rewrite(edit: &mut Edit<'_>, siblings: &[Sibling<'_>]) -> Done {
    let entries = siblings.iter().map(|Sibling { written_ms, bytes, deadline_ms, .. }| Entry {
        written_ms: *written_ms,
        ..edit.entry(Payload::Value { bytes, deadline_ms: *deadline_ms })
    });
    edit.write(ItemName::value(), &edit.state.item(&ItemName::value()).seen(), &entries.collect::<Vec<_>>())
}

/// Merges several siblings and writes the result back. None: they stay as they are.
fn merge(edit: &mut Edit<'_>, siblings: &[Sibling<'_>]) -> Option<Sibling<'static>> {
    let (merger, [_, .., newest]) = (edit.writer.merger?, siblings) else { return None };
    let merged = merger(&siblings.iter().map(|sibling| &*sibling.bytes).collect::<Vec<_>>()).and_then(|bytes| {
        let (written_ms, dot, deadline_ms) = (newest.written_ms, edit.writer.version.hlc(), last_deadline_ms(siblings));
        let merged = Sibling { written_ms, dot, bytes: bytes.into(), deadline_ms };
        rewrite(edit, std::slice::from_ref(&merged)).map(|()| merged).map_err(|_| "the merged value is not below 64 KiB".to_owned())
    });
    merged.map_err(|why| edit.found.merge_error = Some(why)).ok()
}

/// What a reader sees.
fn current<'a>(edit: &mut Edit<'a>) -> Vec<Sibling<'a>> {
    let siblings = beyond(edit, &[]);
    merge(edit, &siblings).map_or(siblings, |merged| vec![merged])
}

fn put(edit: &mut Edit<'_>, read: &[Replaced], bytes: &[u8], options: Args<'_>) -> Done {
    let deadline_ms = match Lifetime::parse(edit, options)? {
        Lifetime::Until(at_ms) => at_ms,
        Lifetime::Kept => last_deadline_ms(&beyond(edit, &[])),
    };
    let entry = edit.entry(Payload::Value { bytes, deadline_ms });
    let mut siblings = beyond(edit, read);
    siblings.retain(|sibling| sibling.bytes != bytes);
    siblings.push(Sibling { written_ms: entry.written_ms, dot: entry.dot, bytes: bytes.into(), deadline_ms });
    // Where the context has read what this replica lacks, the next read merges.
    let seen = edit.state.item(&ItemName::value()).seen();
    let knows_all = read.iter().all(|read| seen.iter().any(|seen| seen.replica == read.replica && seen.up_to >= read.up_to));
    if knows_all && merge(edit, &siblings).is_some() {
        return Ok(());
    }
    if siblings.len() > SIBLINGS_MAX {
        return Err(EditError::TooLarge(TOO_MANY));
    }
    edit.found.siblings = siblings.len();
    edit.write(ItemName::value(), read, &[entry])
}

/// `GET key`: the newest sibling.
pub(crate) fn get(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    let newest = current(edit).pop();
    newest.iter().for_each(|newest| (edit.found.dot, edit.found.deadline_ms) = (newest.dot, newest.deadline_ms));
    out.bulk_or_null(newest.as_ref().map(|newest| &*newest.bytes));
    Ok(())
}

/// `SIBLINGS key`: a context, then the values.
pub(crate) fn siblings(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (siblings, mut seen) = (current(edit), edit.state.item(&ItemName::value()).seen());
    if edit.has_changed(&ItemName::value()) {
        seen.retain(|seen| seen.replica != edit.writer.replica);
        seen.push(Replaced { replica: edit.writer.replica, up_to: edit.writer.version.hlc(), total: 0 });
    }
    out.array(1 + siblings.len());
    out.bulk(context::encode(&seen, &edit.writer).as_bytes());
    siblings.iter().for_each(|sibling| out.bulk(&sibling.bytes));
    Ok(())
}

/// `SET key value [lifetime]` has read nothing.
pub(crate) fn set(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    put(edit, &[], &args[2], args.from(3)).map(|()| out.ok())
}

/// `RESOLVE key context [value [lifetime]]` replaces what was read; without a value it deletes that.
pub(crate) fn resolve(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let read = context::decode(&args[2], &edit.writer)?;
    match args.get(3) {
        Some(bytes) => put(edit, &read, bytes, args.from(4))?,
        None => edit.write(ItemName::value(), &read, &[])?,
    }
    out.ok();
    Ok(())
}

pub(crate) fn exists(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.count(beyond(edit, &[]).len().min(1));
    Ok(())
}

pub(crate) fn type_of(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.status(if beyond(edit, &[]).is_empty() { "none" } else { "string" });
    Ok(())
}

pub(crate) fn del(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    exists(edit, args, out)?;
    edit.remove(ItemName::value())
}

pub(crate) fn ttl(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let siblings = beyond(edit, &[]);
    answer_ttl(edit, args, (!siblings.is_empty()).then(|| last_deadline_ms(&siblings)), out)
}

/// `EXPIRE` and `PERSIST` write the values that they see again.
pub(crate) fn expire(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (at_ms, mut siblings) = (deadline_of(edit, args)?, beyond(edit, &[]));
    let changes = siblings.iter().any(|sibling| at_ms != 0 || sibling.deadline_ms != 0);
    edit.found.dot = siblings.last().map_or(0, |newest| newest.dot);
    siblings.iter_mut().for_each(|sibling| sibling.deadline_ms = at_ms);
    out.count(usize::from(changes));
    if changes { rewrite(edit, &siblings) } else { Ok(()) }
}
