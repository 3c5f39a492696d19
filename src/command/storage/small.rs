//! The most frequent commands of hashes and sets, made short where all elements lie in the key's own cell: they are read where they lie,
//! and changed there or with one copy. Other collections take the way of `members`, which gives the same answers and the same bytes.

use crate::db::stress::{self, Size};
use crate::db::{CommandError, Db, Done, damaged};
use crate::storage::ahead::tree_of;
use crate::storage::collection::{HASH, LAYOUT, SET};
use crate::storage::members::Members;
use crate::storage::tree::{Item, Items, Shape, is_same, put_item, root_bytes_max};
use ringkv_base::codec::{Reader, put_varint};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Answer;
use std::ops::Range;

/// What stands before the leaf, and before the strings of an item, at most.
const LENGTHS_BYTES: usize = 16;
/// A shorter hash is written whole at each change. A longer one that changes is kept in memory apart, where hashes are wide.
pub const KEPT_HASH_BYTES_MIN: usize = 256;

/// The elements of a collection without nodes, whose fields have no deadlines.
struct Small<'a> {
    shape: Shape,
    len: u64,
    /// What its key holds, which ends with the leaf.
    bytes: &'a [u8],
    leaf: &'a [u8],
}

impl<'a> Small<'a> {
    fn of(of: CollectionType, bytes: &'a [u8]) -> Option<Small<'a>> {
        let mut reader = Reader::new(bytes.strip_prefix(&[LAYOUT, 0])?);
        let len = reader.varint().ok().filter(|len| *len > 0)?;
        Some(Small { shape: if of == CollectionType::Hash { HASH } else { SET }, len, bytes, leaf: reader.rest() })
    }

    fn find(&self, first: &[u8]) -> Result<Option<Item<'a>>, CommandError> {
        Items::new(self.leaf, self.shape).find(|item| is_same(item.first, first))
    }

    /// How it changes when an item takes the place of `old`, or is added. None: it may need nodes then.
    fn edit(&self, old: Option<Item<'_>>, (first, second): (&[u8], &[u8]), (is_wide, may_edit): (bool, bool)) -> Option<Edit> {
        let place = old.map_or(self.leaf.len()..self.leaf.len(), |item| item.range());
        let (len, item_bytes) = (self.len + u64::from(old.is_none()), first.len() + second.len() + LENGTHS_BYTES);
        if self.leaf.len() - place.len() + item_bytes > root_bytes_max(len, is_wide) {
            return None;
        }
        let start = self.bytes.len() - self.leaf.len();
        let is_in_place = may_edit && self.bytes.len() >= stress::size(Size::Leaf, KEPT_HASH_BYTES_MIN);
        let mut new = Vec::with_capacity(item_bytes + if is_in_place { 0 } else { self.leaf.len() });
        new.extend([LAYOUT, 0]);
        put_varint(&mut new, len);
        let item_start = new.len();
        if is_in_place {
            put_item(&mut new, self.shape, first, second);
            return Some(Edit::Item { new, item_start, start, place: start + place.start..start + place.end });
        }
        new.extend_from_slice(&self.leaf[..place.start]);
        put_item(&mut new, self.shape, first, second);
        new.extend_from_slice(&self.leaf[place.end..]);
        Some(Edit::Whole(new))
    }
}

/// A change of a small hash or set.
enum Edit {
    /// The field has that value already.
    Nothing,
    /// What its key holds then.
    Whole(Vec<u8>),
    /// Up to `item_start`, `new` takes the place of the first `start` bytes. The rest of it takes that of `place`.
    Item { new: Vec<u8>, item_start: usize, start: usize, place: Range<usize> },
}

impl Edit {
    fn make(self, db: &mut Db<'_>, key: &[u8], deadline_ms: WallMs) -> Done {
        let bytes = match self {
            Edit::Nothing => {
                db.save_parts(key, deadline_ms);
                return Ok(());
            }
            Edit::Whole(bytes) => bytes,
            Edit::Item { new, item_start, start, place } => {
                let (front, item) = new.split_at(item_start);
                let changes = [(place.clone(), item), (0..start, front)];
                // Only a new field changes what stands before the leaf.
                if db.edit_head(key, &changes[..if place.is_empty() { 2 } else { 1 }], deadline_ms) {
                    return Ok(());
                }
                let whole = |had: &[u8], _| [front, &had[start..place.start], item, &had[place.end..]].concat();
                db.see_collection(key, CollectionType::Hash, whole)?.ok_or_else(damaged)?
            }
        };
        db.writes.has_changed_hash = true;
        db.save(key, CollectionType::Hash, bytes, deadline_ms)
    }
}

enum Opened<R> {
    /// What came of a small one, and when its key expires.
    Small(R, WallMs),
    Other(Members),
}

/// Shows a small collection. If `show` gives nothing, it is opened like any other.
fn open<R>(
    db: &mut Db<'_>,
    (key, of): (&[u8], CollectionType),
    mut show: impl FnMut(&Small<'_>) -> Result<Option<R>, CommandError>,
) -> Result<Opened<R>, CommandError> {
    let seen = db.see_collection(key, of, |bytes, deadline_ms| {
        let shown = Small::of(of, bytes).map_or(Ok(None), |small| show(&small));
        shown.map(|shown| (shown.ok_or_else(|| bytes.to_vec()), deadline_ms))
    })?;
    match seen.transpose()? {
        Some((Ok(shown), deadline_ms)) => Ok(Opened::Small(shown, deadline_ms)),
        Some((Err(bytes), deadline_ms)) => Members::of_stored(db, of, Some((bytes, deadline_ms))).map(Opened::Other),
        None => Members::of_stored(db, of, None).map(Opened::Other),
    }
}

/// Shows the value of a field; of a member, nothing. None: there is no such element.
pub(crate) fn get(db: &mut Db<'_>, (key, of): (&[u8], CollectionType), first: &[u8], mut show: impl FnMut(Option<&[u8]>)) -> Done {
    let seen = db.see_collection(key, of, |bytes, deadline_ms| match Small::of(of, bytes) {
        Some(small) => small.find(first).map(|item| show(item.map(|item| item.second))).map(|()| None),
        None => Ok(Some(tree_of(of, bytes).ok_or_else(|| (bytes.to_vec(), deadline_ms)))),
    })?;
    match seen.transpose()? {
        None => show(None),
        Some(None) => {}
        Some(Some(Ok(tree))) => tree.see(db, first, show)?,
        Some(Some(Err(stored))) => show(Members::of_stored(db, of, Some(stored))?.get(db, first)?.as_deref()),
    }
    Ok(())
}

/// Answers with all elements: `begin` gets their number.
pub(crate) fn all(
    db: &mut Db<'_>,
    (key, of): (&[u8], CollectionType),
    out: &mut Answer<'_>,
    begin: impl Fn(&mut Answer<'_>, usize),
    show: impl Fn(&mut Answer<'_>, &[u8], &[u8]),
) -> Done {
    let opened = open(db, (key, of), |small| {
        begin(out, small.len as usize);
        let mut items = Items::new(small.leaf, small.shape);
        while let Some(item) = items.next_item()? {
            show(out, item.first, item.second);
        }
        Ok(Some(()))
    })?;
    let Opened::Other(members) = opened else { return Ok(()) };
    begin(out, members.len() as usize);
    let mut quota = db.quota();
    members.walk(db, &mut |first, second| {
        let before = out.out.len();
        show(out, first, second);
        quota.answer(out.out.len() - before)?;
        quota.pass_on(out);
        Ok(true)
    })
}

/// Adds a member to a set, and returns 1 if it is new. `otherwise` does that if the set is large or new, or may have to sort the member in.
pub(crate) fn add(
    db: &mut Db<'_>,
    (key, member): (&[u8], &[u8]),
    otherwise: impl FnOnce(&mut Db<'_>, Members) -> Result<i64, CommandError>,
) -> Result<i64, CommandError> {
    /// What the key's own cell tells.
    enum Head {
        HasMember,
        WithMember(Vec<u8>),
        Large,
        Other(Vec<u8>),
    }
    let (of, mut tree) = (CollectionType::Set, None);
    let seen = db.see_collection(key, of, |bytes, deadline_ms| {
        let edit = match Small::of(of, bytes) {
            Some(small) if small.find(member)?.is_some() => return Ok((Head::HasMember, deadline_ms)),
            Some(small) => parse_i64(member).is_none().then(|| small.edit(None, (member, b""), (false, false))).flatten(),
            None => {
                tree = tree_of(of, bytes);
                None
            }
        };
        let head = match edit {
            Some(Edit::Whole(bytes)) => Head::WithMember(bytes),
            _ if tree.is_some() => Head::Large,
            _ => Head::Other(bytes.to_vec()),
        };
        Ok::<_, CommandError>((head, deadline_ms))
    })?;
    let stored = match (seen.transpose()?, &tree) {
        (Some((Head::HasMember, _)), _) => return Ok(0),
        (Some((Head::WithMember(bytes), deadline_ms)), _) => return db.save(key, of, bytes, deadline_ms).map(|()| 1),
        // Programs add the same members again and again, and a lookup costs less than a put.
        (Some((Head::Large, _)), Some(tree)) if tree.see(db, member, |found| found.is_some())? => return Ok(0),
        (Some((Head::Large, _)), _) => db.collection(key, of)?,
        (Some((Head::Other(bytes), deadline_ms)), _) => Some((bytes, deadline_ms)),
        (None, _) => None,
    };
    let set = Members::of_stored(db, of, stored)?;
    otherwise(db, set)
}

/// Gives a field the value that `value_of` makes of the one that it has. `otherwise` does the same to any other hash.
/// True: the field is new.
pub(crate) fn change<V: AsRef<[u8]>>(
    db: &mut Db<'_>,
    (key, field): (&[u8], &[u8]),
    mut value_of: impl FnMut(Option<&[u8]>) -> Result<V, CommandError>,
    otherwise: impl FnOnce(&mut Db<'_>, &mut Members) -> Result<bool, CommandError>,
) -> Result<bool, CommandError> {
    let is_wide = db.keys.has_wide_hashes();
    // A long command changes nothing in place, and its key may expire between two looks.
    let may_edit = is_wide && !db.keys.is_long();
    let opened = open(db, (key, CollectionType::Hash), |small| {
        let old = small.find(field)?;
        let new = value_of(old.map(|item| item.second))?;
        let is_as_it_was = old.is_some_and(|item| is_same(item.second, new.as_ref()));
        let edit = if is_as_it_was { Some(Edit::Nothing) } else { small.edit(old, (field, new.as_ref()), (is_wide, may_edit)) };
        Ok(edit.map(|edit| (edit, old.is_none())))
    })?;
    match opened {
        Opened::Small((edit, is_new), deadline_ms) => edit.make(db, key, deadline_ms).map(|()| is_new),
        Opened::Other(mut hash) => {
            let is_new = otherwise(db, &mut hash)?;
            hash.save(db, key).map(|_| is_new)
        }
    }
}
