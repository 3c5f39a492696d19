//! JSON documents: the `JSON.*` commands, and what generic commands need of a document. The crate `ringkv_json` has the text, the paths and
//! the edits.
//!
//! A small document is its canonical text in the key's own cell (`document`). A large one lies in two trees (`trees`), so that a command
//! reads and writes only the entries on its path. A command that writes first plans and checks all its changes, and then applies them
//! (`batch`). So an error leaves the document as it was.

use super::db::{CommandError, Db, Done};
use crate::keys::audit::Audit;
use crate::storage::ends::Roots;
use document::{Document, finished, text_head, trees_head, trees_of};

pub(crate) mod arrays;
mod batch;
mod document;
pub(crate) mod reads;
mod replies;
pub(crate) mod scalars;
mod trees;
mod update;
pub(crate) mod writes;

/// The roots of the document's trees.
pub(crate) fn roots(head: &[u8]) -> Result<Roots, CommandError> {
    Ok(trees_of(head)?.map(|trees| trees.roots()).unwrap_or_default())
}

/// Copies a document with all its nodes, and returns the head of the copy.
pub(crate) fn copied(db: &mut Db<'_>, head: &[u8]) -> Result<Vec<u8>, CommandError> {
    trees_of(head)?.map_or_else(|| Ok(head.to_vec()), |trees| Ok(trees_head(&trees.copied(db)?)))
}

/// About the bytes of the document's nodes, for MEMORY USAGE.
pub(crate) fn node_bytes(_db: &mut Db<'_>, head: &[u8]) -> Result<u64, CommandError> {
    Ok(trees_of(head)?.map_or(0, |trees| trees.stored_bytes()))
}

/// Passes the document's canonical text to `show`, in parts.
pub(crate) fn text_of(db: &mut Db<'_>, head: &[u8], show: &mut dyn FnMut(&[u8]) -> Done) -> Done {
    Document::decode(db, head.to_vec(), 0)?.read(db, 0, |reader, root| reader.print(root, &mut |part| Ok(show(part)?)))
}

/// Builds a document from JSON, and returns its head. No key refers to it yet.
///
/// # Errors
/// The text is not JSON, or is beyond the bounds of a document.
pub(crate) fn head_of(db: &mut Db<'_>, text: &[u8]) -> Result<Vec<u8>, CommandError> {
    let head = text_head(db, text)?;
    finished(db, head)
}

/// See `Audit`. Returns the corrected head.
pub(crate) fn audit(db: &mut Db<'_>, head: Vec<u8>, audit: &mut Audit) -> Result<Vec<u8>, CommandError> {
    let Some(mut trees) = trees_of(&head)? else { return Ok(head) };
    trees.audit(db, audit)?;
    Ok(trees_head(&trees))
}
