//! Nodes of large collections, as commands read and write them: each under a number of its own.

use crate::db::{CommandError, Db, Done, TOO_MUCH, Writes, damaged};
use hashbrown::HashTable;
use ringkv_base::bytes::replace;
use ringkv_base::limits::{NODE_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::shorten::shorten;
use std::ops::Range;

/// A longer node is never changed in place, and not kept in memory apart.
pub const EDITED_BYTES_MAX: usize = 16 * 1024;
/// A node of a collection has some fifty elements, which its reader goes through.
const NODE_COST: u32 = 8;
/// Room for what a change adds to a node, so that it need not be moved.
const CHANGE_BYTES: usize = 120;
/// Nodes that are searched one by one before there is an index.
const LISTED_MAX: usize = 32;
/// Leaves that are remembered: one for each command of a pipeline's bundle, and one more.
const LEAVES_MAX: usize = 17;

/// What becomes of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeWrite {
    pub id: u64,
    /// None: it goes.
    pub bytes: Option<Vec<u8>>,
    /// It will not change for a long time, so memory need not keep it.
    pub is_full: bool,
}

/// New nodes that no key names yet: see `tree::build`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subtrees {
    pub nodes: Vec<(u64, Vec<u8>)>,
    /// Nodes without a parent, and their heights. They get rows in `Space::Remains`.
    pub listed: Vec<(u64, u8)>,
    /// Nodes that were listed before, and have a parent now.
    pub unlisted: Vec<(u64, u8)>,
}

/// The key of a tree's row in `Space::Remains`.
pub fn remains_key(id: u64, height: u8) -> Vec<u8> {
    [&id.to_be_bytes()[..], &[height]].concat()
}

/// A tree by its highest node, and a place in it.
pub(crate) type Spot = (u64, u64);

/// The nodes that a command has written, in the order in which they were first written.
#[derive(Debug, Default)]
pub(crate) struct NodeWrites {
    rows: Vec<NodeWrite>,
    /// By their numbers: the place of each row.
    index: HashTable<u32>,
    /// Leaves that were found since a node was last written whole, which every change of a tree's form does.
    leaves: Vec<(Spot, u64)>,
    /// See `Writes::next_leaves`.
    pub(crate) next: Vec<u64>,
}

/// Numbers are those of a clock: no client chooses them.
fn hash(id: u64) -> u64 {
    let wide = id.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    wide ^ wide >> 32
}

impl NodeWrites {
    pub(crate) fn rows(&self) -> &[NodeWrite] {
        &self.rows
    }

    pub(crate) fn clear(&mut self) {
        self.rows.clear();
        self.index.clear();
        self.next.clear();
        self.forget_leaves();
    }

    pub(crate) fn take(&mut self) -> Vec<NodeWrite> {
        std::mem::take(self).rows
    }

    /// A tree may have changed its form.
    pub(crate) fn forget_leaves(&mut self) {
        self.leaves.clear();
    }

    /// As `Writes::dismantle`.
    pub(crate) fn dismantle(&mut self, at_once: usize) -> bool {
        shorten(&mut self.rows, at_once)
    }

    fn place(&self, id: u64) -> Option<usize> {
        if self.rows.len() <= LISTED_MAX {
            return self.rows.iter().rposition(|row| row.id == id);
        }
        self.index.find(hash(id), |at| self.rows[*at as usize].id == id).map(|at| *at as usize)
    }

    fn find(&self, id: u64) -> Option<&NodeWrite> {
        self.place(id).map(|at| &self.rows[at])
    }

    /// What it was written as before.
    fn put(&mut self, write: NodeWrite) -> Option<NodeWrite> {
        if let Some(at) = self.place(write.id) {
            return Some(std::mem::replace(&mut self.rows[at], write));
        }
        self.rows.push(write);
        if self.rows.len() > LISTED_MAX {
            let (rows, index) = (&self.rows, &mut self.index);
            for at in index.len() as u32..rows.len() as u32 {
                index.insert_unique(hash(rows[at as usize].id), at, |at| hash(rows[*at as usize].id));
            }
            debug_assert_eq!(index.len(), rows.len(), "the index has each written node once");
        }
        None
    }

    /// The sum of what `Writes::wrote_node` was told about these nodes.
    pub(crate) fn bytes(&self) -> usize {
        self.rows.iter().map(len).sum()
    }
}

fn len(write: &NodeWrite) -> usize {
    size_of::<u64>() + write.bytes.as_ref().map_or(0, Vec::len)
}

impl Db<'_> {
    /// A copy of a node, to be changed.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn node(&mut self, id: u64) -> Result<Vec<u8>, CommandError> {
        self.see_node(id, |bytes| Ok(with_room(bytes)))
    }

    /// Shows a node where it lies.
    ///
    /// # Errors
    /// As `node`, and what `show` gives.
    pub(crate) fn see_node<R>(&mut self, id: u64, show: impl FnOnce(&[u8]) -> Result<R, CommandError>) -> Result<R, CommandError> {
        self.work(NODE_COST)?;
        let mut show = Some(show);
        loop {
            match self.try_node(id, &mut show) {
                Err(CommandError::Retry) if show.is_some() => self.load()?,
                other => return other,
            }
        }
    }

    /// The same for who wants to load several together.
    ///
    /// # Errors
    /// `Retry`: it is loaded by `load`.
    pub(crate) fn see_node_here<R>(&mut self, id: u64, show: impl FnOnce(&[u8]) -> Result<R, CommandError>) -> Result<R, CommandError> {
        self.work(NODE_COST)?;
        self.try_node(id, &mut Some(show))
    }

    /// Asks for a node that will be read soon.
    ///
    /// # Errors
    /// `Retry`: it is loaded by `load`.
    pub(crate) fn has_node(&mut self, id: u64) -> Done {
        self.see_node_here(id, |_| Ok(()))
    }

    /// Loads nodes together that will be read soon.
    pub(crate) fn want_nodes(&mut self, ids: impl Iterator<Item = u64>) -> Done {
        let mut is_missing = false;
        for id in ids {
            match self.has_node(id) {
                Err(CommandError::Retry) => is_missing = true,
                other => other?,
            }
        }
        if is_missing { self.load() } else { Ok(()) }
    }

    /// See `Keyspace::store_ahead`.
    pub(crate) fn store_ahead(&mut self, subtrees: Subtrees) -> Done {
        self.writes.nodes.forget_leaves();
        if !subtrees.nodes.iter().all(|(_, node)| self.takes_node(node)) {
            return Err(TOO_MUCH.into());
        }
        self.keys.store_ahead(subtrees)
    }

    /// While a node is missing, `show` is still there.
    fn try_node<R>(&mut self, id: u64, show: &mut Option<impl FnOnce(&[u8]) -> Result<R, CommandError>>) -> Result<R, CommandError> {
        let (mut shown, mut len) = (None, 0);
        let mut take = |bytes: Option<&[u8]>| {
            len = bytes.map_or(0, <[u8]>::len);
            shown = show.take().map(|show| bytes.map_or_else(|| Err(damaged()), show));
        };
        match self.writes.nodes.find(id) {
            Some(write) => take(write.bytes.as_deref()),
            None => self.keys.node(id, &mut take)?,
        }
        self.writes.pay_for(len);
        shown.unwrap_or_else(|| Err(damaged()))
    }

    /// `new` takes the place of some bytes of a node.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn edit_node(&mut self, id: u64, place: Range<usize>, new: &[u8]) -> Done {
        if let Some(at) = self.writes.nodes.place(id) {
            let bytes = self.writes.nodes.rows[at].bytes.as_mut().filter(|bytes| place.end <= bytes.len()).ok_or_else(damaged)?;
            let had = bytes.len();
            replace(bytes, place, new);
            let has = bytes.len();
            self.writes.wrote_node(has, Some(had));
            return Ok(());
        }
        if self.keys.edit_node(id, place.clone(), new) {
            self.writes.edits += 1;
            self.writes.wrote_node(new.len(), None);
            return Ok(());
        }
        let mut bytes = self.node(id)?;
        if place.end > bytes.len() {
            return Err(damaged());
        }
        replace(&mut bytes, place, new);
        self.put_node(id, bytes);
        Ok(())
    }

    pub(crate) fn put_node(&mut self, id: u64, bytes: Vec<u8>) {
        if !self.takes_node(&bytes) {
            self.writes.abort();
        }
        self.writes.put_node(NodeWrite { id, bytes: Some(bytes), is_full: false });
    }

    #[inline]
    fn takes_node(&self, bytes: &[u8]) -> bool {
        bytes.len() <= VALUE_BYTES_MAX || bytes.len() <= NODE_BYTES_MAX && self.keys.has_large_values()
    }

    /// Stores a leaf that is full, and lets memory forget it.
    pub(crate) fn close_leaf(&mut self, id: u64) -> Done {
        let bytes = self.see_node(id, |bytes| Ok(bytes.to_vec()))?;
        self.writes.put_node(NodeWrite { id, bytes: Some(bytes), is_full: true });
        Ok(())
    }

    /// The leaf that has a spot, if it was found before.
    pub(crate) fn known_leaf(&self, spot: Spot) -> Option<u64> {
        self.writes.nodes.leaves.iter().find(|(known, _)| *known == spot).map(|(_, leaf)| *leaf)
    }

    pub(crate) fn remember_leaf(&mut self, spot: Spot, leaf: u64) {
        let leaves = &mut self.writes.nodes.leaves;
        leaves.truncate(LEAVES_MAX - 1);
        leaves.reserve_exact(LEAVES_MAX - leaves.len());
        leaves.push((spot, leaf));
    }

    pub(crate) fn add_node(&mut self, bytes: Vec<u8>) -> u64 {
        let id = self.keys.new_id();
        self.put_node(id, bytes);
        id
    }

    pub(crate) fn drop_node(&mut self, id: u64) {
        self.writes.put_node(NodeWrite { id, bytes: None, is_full: false });
    }
}

impl Writes {
    /// Adds the write of a node, or replaces it.
    pub fn put_node(&mut self, write: NodeWrite) {
        self.nodes.forget_leaves();
        let new = len(&write);
        if new > NODE_BYTES_MAX {
            self.abort();
        }
        let had = self.nodes.put(write).map(|write| len(&write));
        self.wrote_node(new, had);
    }

    /// The write of a node, if there is one.
    pub fn node(&self, id: u64) -> Option<&NodeWrite> {
        self.nodes.find(id)
    }
}

/// A copy of a node that is to be changed.
fn with_room(node: &[u8]) -> Vec<u8> {
    let mut copy = Vec::with_capacity(node.len() + CHANGE_BYTES);
    copy.extend_from_slice(node);
    copy
}
