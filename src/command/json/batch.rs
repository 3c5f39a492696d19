//! Applies the changes of one command to one document.
//!
//! A change names its value by a piece and an offset, as the path found it. Changes are applied to the deepest pieces first, and to the
//! last entries of an array first. So no change moves a value that is still to be changed, and no path is followed twice.

use super::super::db::{CommandError, Db, Done, damaged};
use super::document::{Document, TEXT_LAYOUT, parse, store, trees_head};
use crate::db::slices::{each, sorted};
use ringkv_base::record::CollectionType;
use ringkv_json::edit::{Change, Edit, Popped, rewrite};
use ringkv_json::node::Node;
use ringkv_json::text::inside;
use ringkv_json::{BYTES_OF_LOOKUP, DOCUMENT_BYTES_MAX, DOCUMENT_TOO_LARGE};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Identifies the piece of a node, and sorts in the order in which pieces are changed.
fn piece_of(node: &Node) -> Reverse<Option<(usize, Option<u64>, u64)>> {
    Reverse(node.piece.home.as_ref().map(|(home, slot)| (home.depth, home.id(), *slot)))
}

/// Whether a node lies inside one of these large arrays and objects.
fn is_inside(node: &Node, ids: &BTreeSet<u64>) -> bool {
    let mut homes = std::iter::successors(node.piece.home.as_ref(), |(home, _)| home.piece.home.as_ref());
    !ids.is_empty() && homes.any(|(home, _)| home.id().is_some_and(|id| ids.contains(&id)))
}

/// Sorts changes, and leaves one for each value. Changes inside a value that is replaced or removed are dropped.
fn arranged<'a>(db: &mut Db<'_>, changes: Vec<Change<'a>>) -> Result<Vec<Change<'a>>, CommandError> {
    let mut gone = BTreeSet::new();
    each(db, &changes, |change| gone.extend(change.node.id().filter(|_| change.edit.is_total())))?;
    let order = |change: &Change<'_>| (piece_of(&change.node), change.node.entry.start, change.number);
    let mut kept: Vec<Change<'a>> = Vec::new();
    for change in sorted(db, changes, |one, other| order(one).cmp(&order(other)))? {
        db.work(1)?;
        match kept.last_mut().filter(|last| piece_of(&last.node) == piece_of(&change.node)) {
            _ if is_inside(&change.node, &gone) => {}
            Some(last) if last.node.entry == change.node.entry => match (&last.edit, &change.edit) {
                // Two merges may add to one object. The parser keeps one member of each name.
                (Edit::Add(one), Edit::Add(other)) if one != other => {
                    let mut both = Vec::new();
                    parse(db, &[b"{", inside(one), b",", inside(other), b"}"].concat(), &mut both)?;
                    last.edit = Edit::Add(both.into());
                }
                _ if change.edit.is_total() => *last = change,
                _ => {}
            },
            Some(last) if last.edit.is_total() && change.node.entry.start < last.node.entry.end => {}
            _ => kept.push(change),
        }
    }
    Ok(kept)
}

/// Changes that were checked, in the order in which they are applied.
pub(super) struct Batch<'a>(Vec<Change<'a>>);

impl<'a> Batch<'a> {
    /// Writes nothing.
    ///
    /// # Errors
    /// The document would be too large.
    pub(super) fn new(db: &mut Db<'_>, document: &mut Document, changes: Vec<Change<'a>>) -> Result<Batch<'a>, CommandError> {
        let changes = if changes.len() > 1 { arranged(db, changes)? } else { changes };
        let added: usize = changes.iter().map(|change| change.edit.added_bytes()).sum();
        if added > 0 && document.bytes() + added > DOCUMENT_BYTES_MAX {
            let mut old = changes.iter().filter(|change| change.edit.is_total());
            let freed = document.read(db, 0, |reader, _| old.try_fold(0, |sum, change| Ok(sum + reader.measure(&change.node)?)))?;
            if added > freed && document.bytes() + added - freed > DOCUMENT_BYTES_MAX {
                return Err(DOCUMENT_TOO_LARGE.into());
            }
        }
        Ok(Batch(changes))
    }

    /// How many values it changes.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// How many of them lie inside so many arrays and objects.
    pub(super) fn len_at_depth(&self, depth: usize) -> usize {
        self.0.iter().filter(|change| change.node.depth == depth).count()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stores the changed document under its key.
    pub(super) fn apply(self, db: &mut Db<'_>, key: &[u8], mut document: Document) -> Result<Popped, CommandError> {
        let mut popped = Popped::new();
        let Some(first) = self.0.first() else { return Ok(popped) };
        if document.root.id().is_none() || first.node.depth == 0 && first.edit.is_total() {
            let mut head = Vec::with_capacity(1 + document.root.text().len() + first.edit.added_bytes());
            head.push(TEXT_LAYOUT);
            rewrite(&self.0, &mut head, &mut popped);
            db.work((head.len() / BYTES_OF_LOOKUP) as u32)?;
            // Memory keeps the head from now on, so that later changes are logged by themselves.
            db.writes.has_changed_hash = true;
            return store(db, key, Some(document.old()), head).map(|()| popped);
        }
        for changes in self.0.chunk_by(|one, next| piece_of(&one.node) == piece_of(&next.node)) {
            apply_to_piece(db, &mut document, changes, &mut popped)?;
        }
        let (trees, stored) = document.trees.ok_or_else(damaged)?;
        match trees_head(&trees) {
            head if head == stored => db.save_parts(key, document.deadline_ms),
            head => db.save(key, CollectionType::Json, head, document.deadline_ms)?,
        }
        Ok(popped)
    }
}

fn apply_to_piece(db: &mut Db<'_>, document: &mut Document, changes: &[Change<'_>], popped: &mut Popped) -> Done {
    let Change { node, edit, number } = &changes[0];
    if let (Edit::Pop(index), Some(_)) = (edit, node.id()) {
        let text = document.read(db, 0, |reader, _| {
            let element = reader.element(node, *index)?.ok_or_else(damaged)?;
            reader.text(&element)
        })?;
        popped.push((*number, text));
    }
    let (trees, _) = document.trees.as_mut().ok_or_else(damaged)?;
    match (edit, node.id()) {
        (Edit::Remove, _) if node.is_piece() => trees.remove(db, node),
        (Edit::Insert(index, array), Some(id)) => trees.insert(db, id, *index, array),
        (Edit::Add(object), Some(id)) => trees.add(db, id, object),
        (Edit::Pop(index), Some(id)) => trees.remove_range(db, id, *index..index + 1),
        (Edit::Keep(kept), Some(id)) => {
            let count = trees.count(db, id)?;
            trees.remove_range(db, id, kept.end..count)?;
            trees.remove_range(db, id, 0..kept.start)
        }
        _ => {
            let mut text = Vec::new();
            rewrite(changes, &mut text, popped);
            trees.replace(db, node, &text)
        }
    }
}
