//! Changes of a document. A command first describes all its changes, which needs only reads. So it finds its errors before it writes.

use super::node::{Children, Node, Reader};
use super::text::{Entry, Kind, entries, inside};
use super::{LEVELS_MAX, Result, TOO_DEEP};
use std::borrow::Cow;
use std::ops::Range;

/// What happens to a value. All texts are canonical.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit<'a> {
    Replace(Cow<'a, [u8]>),
    Remove,
    /// An array gets the elements of another array, before the one at this index or at its end.
    Insert(u64, &'a [u8]),
    /// An array keeps only these elements.
    Keep(Range<u64>),
    /// An array loses the element at this index, and the caller gets its text.
    Pop(u64),
    /// An object gets the members of another object. It has none of their names.
    Add(Cow<'a, [u8]>),
}

impl Edit<'_> {
    /// Whether nothing of the old value is left, so that changes inside it do not matter.
    #[inline]
    pub fn is_total(&self) -> bool {
        matches!(self, Edit::Replace(_) | Edit::Remove)
    }

    /// The most bytes that it adds to the document's text.
    #[inline]
    pub fn added_bytes(&self) -> usize {
        match self {
            Edit::Replace(text) | Edit::Add(text) => text.len(),
            Edit::Insert(_, text) => text.len(),
            Edit::Remove | Edit::Keep(_) | Edit::Pop(_) => 0,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Change<'a> {
    pub node: Node,
    pub edit: Edit<'a>,
    /// Its position among the command's changes.
    pub number: usize,
}

/// Adds a change to a command's list.
#[inline]
pub fn plan<'a>(changes: &mut Vec<Change<'a>>, node: Node, edit: Edit<'a>) {
    changes.push(Change { node, edit, number: changes.len() });
}

/// Checks that a value whose arrays and objects nest `depth` deep may take the place of `node`.
///
/// # Errors
/// The document would have too many levels.
#[inline]
pub fn check_depth(node: &Node, depth: usize) -> Result<()> {
    if node.depth + depth < LEVELS_MAX { Ok(()) } else { Err(TOO_DEEP.into()) }
}

/// The text of each `Edit::Pop`, with the number of its change.
pub type Popped = Vec<(usize, Vec<u8>)>;

/// Appends a piece with its changes to `out`. They are sorted by their offsets, and no value has two. None removes the whole piece.
pub fn rewrite(changes: &[Change<'_>], out: &mut Vec<u8>, popped: &mut Popped) {
    let Some(first) = changes.first() else { return };
    let piece = &first.node.piece;
    out.reserve(piece.text.len() + first.edit.added_bytes());
    if let [Change { node, edit: Edit::Replace(new), .. }] = changes {
        return [&piece.text[..node.entry.start], new, &piece.text[node.entry.end..]].iter().for_each(|part| out.extend_from_slice(part));
    }
    let is_member = piece.home.as_ref().is_some_and(|(home, _)| home.kind() == Kind::Object);
    rewrite_entry(&piece.text, Entry::whole(&piece.text, is_member), changes, out, popped);
}

/// `changes` are those that lie in this entry.
fn rewrite_entry(text: &[u8], entry: Entry, changes: &[Change<'_>], out: &mut Vec<u8>, popped: &mut Popped) {
    let own = changes.first().filter(|change| change.node.entry == entry);
    let edit = own.map(|change| &change.edit);
    out.extend_from_slice(&text[entry.from..entry.start]);
    if let Some(Edit::Replace(new)) = edit {
        return out.extend_from_slice(new);
    }
    let kind = Kind::of(&text[entry.value()]);
    if changes.is_empty() || !kind.is_container() {
        return out.extend_from_slice(&text[entry.value()]);
    }
    out.push(text[entry.start]);
    let (empty, mut rest, mut index) = (out.len(), &changes[usize::from(own.is_some())..], 0);
    let separate = |out: &mut Vec<u8>| out.extend_from_slice(if out.len() > empty { b"," } else { b"" });
    let put_new = |out: &mut Vec<u8>, container: &[u8]| {
        separate(out);
        out.extend_from_slice(inside(container));
    };
    for child in entries(text, entry.start) {
        let inner;
        (inner, rest) = rest.split_at(rest.partition_point(|change| change.node.entry.start < child.end));
        let is_removed = inner.first().is_some_and(|change| change.node.entry == child && change.edit == Edit::Remove);
        match (edit, own) {
            (Some(Edit::Keep(kept)), _) if !kept.contains(&index) => {}
            (Some(Edit::Pop(at)), Some(change)) if *at == index => {
                let mut value = Vec::new();
                rewrite_entry(text, child, inner, &mut value, popped);
                popped.push((change.number, value));
            }
            _ if is_removed => {}
            _ => {
                if let Some(Edit::Insert(at, new)) = edit
                    && *at == index
                {
                    put_new(out, new);
                }
                separate(out);
                rewrite_entry(text, child, inner, out, popped);
            }
        }
        index += 1;
    }
    match edit {
        Some(Edit::Insert(at, new)) if *at >= index => put_new(out, new),
        Some(Edit::Add(new)) => put_new(out, new),
        _ => {}
    }
    out.push(if kind == Kind::Object { b'}' } else { b']' });
}

/// Plans a merge patch (RFC 7396) of `target`. The caller checks the patch's depth.
///
/// # Errors
/// As `Reader::pay` and `Reader::hold`.
pub fn merge(reader: &mut Reader<'_>, target: Node, patch: &Node, changes: &mut Vec<Change<'_>>) -> Result<()> {
    let mut new = Vec::new();
    if target.kind() != Kind::Object || patch.kind() != Kind::Object {
        put_without_nulls(reader, patch, &mut new)?;
        reader.hold(2 * size_of::<Change<'_>>() + new.len())?;
        plan(changes, target, Edit::Replace(new.into()));
        return Ok(());
    }
    let mut members = Children::of(patch);
    while let Some(member) = members.read(reader)? {
        let old = reader.member(&target, member.name())?;
        reader.hold(old.as_ref().filter(|old| old.is_piece()).map_or(0, |old| old.piece.text.len()))?;
        match (old, member.kind()) {
            (None, Kind::Null) => {}
            (None, _) => put_member(reader, &member, new.is_empty(), &mut new)?,
            (Some(old), Kind::Null) => reader.hold(2 * size_of::<Change<'_>>()).map(|()| plan(changes, old, Edit::Remove))?,
            (Some(old), _) => merge(reader, old, &member, changes)?,
        }
    }
    if !new.is_empty() {
        new.push(b'}');
        reader.hold(2 * size_of::<Change<'_>>() + new.len())?;
        plan(changes, target, Edit::Add(new.into()));
    }
    Ok(())
}

fn put_member(reader: &mut Reader<'_>, member: &Node, is_first: bool, out: &mut Vec<u8>) -> Result<()> {
    out.push(if is_first { b'{' } else { b',' });
    out.extend_from_slice(member.name());
    out.push(b':');
    put_without_nulls(reader, member, out)
}

/// Appends what a patch makes of a value that is not an object.
fn put_without_nulls(reader: &mut Reader<'_>, patch: &Node, out: &mut Vec<u8>) -> Result<()> {
    if patch.kind() != Kind::Object {
        out.extend_from_slice(patch.text());
        return reader.pay(patch.text().len() / 16);
    }
    let (mut members, empty) = (Children::of(patch), out.len());
    while let Some(member) = members.read(reader)? {
        if member.kind() != Kind::Null {
            put_member(reader, &member, out.len() == empty, out)?;
        }
    }
    out.extend_from_slice(if out.len() == empty { b"{}" } else { b"}" });
    Ok(())
}
