//! Opens, reads and stores a document. Its head is a layout byte, and then the canonical text of a small document, or the `Trees` of a
//! large one.

use super::super::db::{Class, CommandError, Db, Done, WRONG_TYPE, damaged};
use super::trees::Trees;
use crate::db::stress::{self, Size};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use ringkv_json::node::{Node, Reader, Store};
use ringkv_json::path::Path;
use ringkv_json::{DOCUMENT_BYTES_MAX, DOCUMENT_TOO_LARGE, Error};

pub(super) const TEXT_LAYOUT: u8 = 1;
const TREES_LAYOUT: u8 = 2;
/// The longest text in a head.
const TEXT_BYTES_MAX: usize = 2048;

pub(super) const OTHER_TYPE: &str = "WRONGTYPE Existing key has wrong Redis type";
pub(super) const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";

impl From<Error> for CommandError {
    fn from(error: Error) -> CommandError {
        match error {
            Error::Retry => CommandError::Retry,
            Error::Reply(text) => CommandError::Reply(text),
        }
    }
}

impl From<CommandError> for Error {
    fn from(error: CommandError) -> Error {
        match error {
            CommandError::Retry => Error::Retry,
            CommandError::Reply(text) => Error::Reply(text),
        }
    }
}

/// Appends the canonical text of a client's JSON to `out`, and returns its depth.
pub(super) fn parse(db: &mut Db<'_>, json: &[u8], out: &mut Vec<u8>) -> Result<usize, CommandError> {
    Ok(ringkv_json::parse::parse(json, out, &mut |lookups| Ok(db.work(lookups)?))?)
}

/// A head of `TEXT_LAYOUT` with a client's JSON, however long that is.
pub(super) fn text_head(db: &mut Db<'_>, json: &[u8]) -> Result<Vec<u8>, CommandError> {
    let mut head = Vec::with_capacity(1 + json.len());
    head.push(TEXT_LAYOUT);
    parse(db, json, &mut head).map(|_| head)
}

/// The head that is stored for one of `TEXT_LAYOUT`. A long text moves into trees.
pub(super) fn finished(db: &mut Db<'_>, head: Vec<u8>) -> Result<Vec<u8>, CommandError> {
    match head.len() - 1 {
        len if len <= stress::size(Size::Document, TEXT_BYTES_MAX) => Ok(head),
        len if len > DOCUMENT_BYTES_MAX => Err(DOCUMENT_TOO_LARGE.into()),
        _ => Ok(trees_head(&Trees::build(db, &head[1..])?)),
    }
}

pub(super) fn trees_head(trees: &Trees) -> Vec<u8> {
    let mut head = Vec::with_capacity(64);
    head.push(TREES_LAYOUT);
    trees.encode(&mut head);
    head
}

/// The trees of a head, or `None` if it has its text.
pub(super) fn trees_of(head: &[u8]) -> Result<Option<Trees>, CommandError> {
    match head {
        [TEXT_LAYOUT, ..] => Ok(None),
        [TREES_LAYOUT, rest @ ..] => Trees::decode(rest).map(Some),
        _ => Err(damaged()),
    }
}

/// Calls `show` with the head of a key and its deadline, unless the key is missing.
pub(super) fn see<R>(db: &mut Db<'_>, key: &[u8], show: impl FnMut(&[u8], WallMs) -> R) -> Result<Option<R>, CommandError> {
    db.see_collection(key, CollectionType::Json, show).map_err(|error| if error == WRONG_TYPE.into() { OTHER_TYPE.into() } else { error })
}

/// What a command must know of a document that it replaces.
#[derive(Clone, Copy, Debug)]
pub(super) struct Old {
    has_trees: bool,
    deadline_ms: WallMs,
}

impl Old {
    pub(super) fn of(db: &mut Db<'_>, key: &[u8]) -> Result<Option<Old>, CommandError> {
        see(db, key, |head, deadline_ms| Old { has_trees: head.first() != Some(&TEXT_LAYOUT), deadline_ms })
    }
}

/// Sets a key to the document in a head of `TEXT_LAYOUT`. The deadline of the old document stays.
pub(super) fn store(db: &mut Db<'_>, key: &[u8], old: Option<Old>, head: Vec<u8>) -> Done {
    let head = db.building(key, |db| finished(db, head))?;
    match old {
        Some(Old { has_trees: false, deadline_ms }) => db.save(key, CollectionType::Json, head, deadline_ms),
        _ => db.set_collection(key, CollectionType::Json, head, old.map_or(0, |old| old.deadline_ms)),
    }
}

/// Queues the keyspace notification of a command that has changed a document.
pub(super) fn notify(db: &mut Db<'_>, name: &'static str, key: &[u8]) {
    db.event(Class::Module, name, key);
}

/// An open document.
#[derive(Debug)]
pub(super) struct Document {
    pub root: Node,
    /// The trees of a large one, and the head that they came from.
    pub trees: Option<(Trees, Vec<u8>)>,
    pub deadline_ms: WallMs,
}

impl Document {
    /// Opens the document of a key, unless the key is missing.
    pub(super) fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Option<Document>, CommandError> {
        let found = see(db, key, |head, deadline_ms| (head.to_vec(), deadline_ms))?;
        found.map(|(head, deadline_ms)| Document::decode(db, head, deadline_ms)).transpose()
    }

    pub(super) fn decode(db: &mut Db<'_>, mut head: Vec<u8>, deadline_ms: WallMs) -> Result<Document, CommandError> {
        let Some(mut trees) = trees_of(&head)? else {
            head.remove(0);
            return Ok(Document { root: Node::root(head), trees: None, deadline_ms });
        };
        Ok(Document { root: Node::root(trees.root(db)?), trees: Some((trees, head)), deadline_ms })
    }

    pub(super) fn old(&self) -> Old {
        Old { has_trees: self.trees.is_some(), deadline_ms: self.deadline_ms }
    }

    /// About the length of its text.
    pub(super) fn bytes(&self) -> usize {
        self.trees.as_ref().map_or(self.root.text().len(), |(trees, _)| trees.bytes)
    }

    /// Calls `read` with a reader and the root. The reader may do more work for `argument_bytes` of the command's own JSON.
    pub(super) fn read<R>(
        &mut self,
        db: &mut Db<'_>,
        argument_bytes: usize,
        read: impl FnOnce(&mut Reader<'_>, &Node) -> ringkv_json::Result<R>,
    ) -> Result<R, CommandError> {
        let stored_bytes = self.trees.as_ref().map_or(self.bytes(), |(trees, _)| trees.stored_bytes() as usize);
        let (bytes, memory_max) = (stored_bytes + argument_bytes, db.writes.quota_bytes);
        let mut store = Stored { db, trees: self.trees.as_mut().map(|(trees, _)| trees) };
        Ok(read(&mut Reader::new(&mut store, bytes, memory_max), &self.root)?)
    }

    /// Calls `read` with a reader and the values that a path matches.
    pub(super) fn select<R>(
        &mut self,
        db: &mut Db<'_>,
        path: &[u8],
        read: impl FnOnce(&mut Reader<'_>, Vec<Node>) -> ringkv_json::Result<R>,
    ) -> Result<R, CommandError> {
        let path = Path::parse(path)?;
        self.read(db, 0, |reader, root| reader.select(root, &path).and_then(|nodes| read(reader, nodes)))
    }
}

/// The `Store` of a document.
struct Stored<'s, 'a> {
    db: &'s mut Db<'a>,
    trees: Option<&'s mut Trees>,
}

impl Store for Stored<'_, '_> {
    fn work(&mut self, lookups: u32) -> ringkv_json::Result<()> {
        Ok(self.db.work(lookups)?)
    }

    fn count(&mut self, id: u64) -> ringkv_json::Result<u64> {
        Ok(self.trees.as_mut().ok_or_else(damaged)?.count(self.db, id)?)
    }

    fn member(&mut self, id: u64, name: &[u8]) -> ringkv_json::Result<Option<(u64, Vec<u8>)>> {
        Ok(self.trees.as_mut().ok_or_else(damaged)?.member(self.db, id, name)?)
    }

    fn element(&mut self, id: u64, index: u64) -> ringkv_json::Result<Option<Vec<u8>>> {
        Ok(self.trees.as_mut().ok_or_else(damaged)?.element(self.db, id, index)?)
    }

    fn walk(&mut self, id: u64, skip: u64, show: &mut dyn FnMut(u64, &[u8]) -> bool) -> ringkv_json::Result<()> {
        Ok(self.trees.as_mut().ok_or_else(damaged)?.walk(self.db, id, skip, show)?)
    }
}
