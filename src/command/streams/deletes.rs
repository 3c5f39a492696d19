//! XDELEX and XACKDEL of Redis 8.2. They delete entries of a stream with regard to its consumer groups.

use crate::db::{Class, CommandError, Db, Done, SYNTAX};
use crate::streams::id;
use crate::streams::stream::{Id, Stream};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::ops::Range;

/// The answers for one id.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_NEEDED: i64 = 2;

/// What happens if a group still needs the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum References {
    /// The entry goes, and stays in the lists of pending entries.
    Keep,
    /// It goes from these lists too.
    Delete,
    /// It stays until every group has read and acknowledged it.
    Acked,
}

impl References {
    /// The option at `at`, if it is one of the three.
    pub(crate) fn named(args: Args<'_>, at: usize) -> Option<References> {
        let words = [("keepref", References::Keep), ("delref", References::Delete), ("acked", References::Acked)];
        words.into_iter().find(|(word, _)| args.is(at, word)).map(|(_, named)| named)
    }

    /// Prepares the groups for the removal of an entry. Returns whether one has changed. None: the entry must stay.
    pub(crate) fn release(self, db: &mut Db<'_>, stream: &mut Stream, id: Id) -> Result<Option<bool>, CommandError> {
        let mut has_changed = false;
        for group in &mut stream.groups {
            match self {
                References::Keep => break,
                References::Delete => has_changed |= group.remove_pending(db, id)?,
                References::Acked if group.last < id || group.pending.get(db, &id.bytes())?.is_some() => return Ok(None),
                References::Acked => {}
            }
        }
        Ok(Some(has_changed))
    }
}

/// Reads the options from `at` on. Returns the places of the ids, too.
fn parse(args: Args<'_>, mut at: usize) -> Result<(References, Range<usize>), CommandError> {
    let (mut references, mut ids) = (None, None);
    while at < args.len() {
        if let Some(named) = References::named(args, at).filter(|_| references.is_none()) {
            references = Some(named);
            at += 1;
        } else if args.is(at, "ids") && at + 1 < args.len() {
            let count = parse_i64(&args[at + 1]).filter(|count| *count > 0).ok_or("ERR Number of IDs must be a positive integer")?;
            let count = usize::try_from(count).ok().filter(|count| *count <= args.len() - at - 2);
            let end = at + 2 + count.ok_or("ERR The `numids` parameter must match the number of arguments")?;
            ids = Some(at + 2..end);
            at = end;
        } else {
            return Err(SYNTAX.into());
        }
    }
    Ok((references.unwrap_or(References::Keep), ids.ok_or("ERR IDS option is required")?))
}

/// Deletes one entry, as far as `references` allows. Returns the answer, and whether the stream has changed.
fn delete(db: &mut Db<'_>, stream: &mut Stream, id: Id, references: References) -> Result<(i64, bool), CommandError> {
    let Some(has_changed) = references.release(db, stream, id)? else { return Ok((STILL_NEEDED, false)) };
    if stream.entries.remove(db, &id.bytes())?.is_none() {
        return Ok((NOT_FOUND, has_changed));
    }
    stream.max_deleted = stream.max_deleted.max(id);
    Ok((DELETED, true))
}

/// With a group, only the entries that are pending there are acknowledged and deleted.
fn delete_all(db: &mut Db<'_>, args: Args<'_>, group: Option<&[u8]>, out: &mut Answer<'_>) -> Done {
    let (references, places) = parse(args, if group.is_some() { 3 } else { 2 })?;
    let mut answers = vec![NOT_FOUND; places.len()];
    if let Some((mut stream, deadline_ms)) = Stream::open(db, &args[1])?
        && group.is_none_or(|name| stream.group(name).is_some())
    {
        let ids = places.map(|at| id(&args[at], 0)).collect::<Result<Vec<Id>, CommandError>>()?;
        let (before, mut has_changed) = (stream.entries.len(), false);
        for (id, answer) in ids.into_iter().zip(&mut answers) {
            if let Some(group) = group.and_then(|name| stream.group(name))
                && !group.remove_pending(db, id)?
            {
                continue;
            }
            let (said, is_changed) = delete(db, &mut stream, id, references)?;
            // An acknowledged entry counts as deleted even if it was gone before.
            *answer = if group.is_some() && said == NOT_FOUND { DELETED } else { said };
            has_changed |= is_changed || group.is_some();
        }
        if has_changed {
            stream.save(db, &args[1], deadline_ms)?;
        }
        if stream.entries.len() < before {
            db.event(Class::Stream, "xdel", &args[1]);
        }
    }
    out.array(answers.len());
    answers.into_iter().for_each(|answer| out.int(answer));
    Ok(())
}

pub(crate) fn xdelex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    delete_all(db, args, None, out)
}

pub(crate) fn xackdel(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    delete_all(db, args, Some(&args[2]), out)
}
