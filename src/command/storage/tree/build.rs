//! Builds a tree from its items in their order, from the leaves up.
//!
//! A `Builder` holds one unfinished node for each level and about a MiB of finished ones. It stores those ahead of the command's own
//! writes (`Keyspace::store_ahead`), so a tree of any size takes little memory and no large record of the log. No key names these nodes
//! yet. Their highest ones are listed in `Space::Remains`, and the command's own writes take them off that list. So if the command fails
//! or the node crashes, the sweep removes them.

use super::{AHEAD, Child, Order, OwnedItem, Root, Shape, Tree, count_of, inline_bytes_max, place_of, put_item};
use crate::db::slices::{mapped, sorted};
use crate::db::stress::{self, Size};
use crate::db::{CommandError, Db, Done};
use crate::storage::nodes::Subtrees;
use ringkv_base::codec::varint_len;

/// Finished nodes are stored ahead when they have so many bytes.
const FINISHED_BYTES_MAX: usize = 1 << 20;
/// The cost of making a node, in lookups.
const NODE_COST: u32 = 8;

/// An item of a tree that is being built.
struct Row {
    /// Items of a leaf lie in the order of these numbers.
    at: usize,
    item: OwnedItem,
}

impl Row {
    /// Bytes that it takes in a leaf.
    fn len(&self, shape: Shape) -> usize {
        let (first, second) = (self.item.0.len(), self.item.1.len());
        let second = if shape.has_second { varint_len(second as u64) + second } else { 0 };
        varint_len(first as u64) + first + second
    }
}

/// The children of an unfinished branch.
#[derive(Default)]
struct Level {
    children: Vec<Child>,
    bytes: usize,
}

/// Call `push` for each item, then `finish`.
pub(crate) struct Builder {
    tree: Tree,
    pushed: usize,
    /// The number of items was not known at the start.
    is_growing: bool,
    /// Items that are in no leaf yet, their bytes, and the border before them.
    rows: Vec<Row>,
    rows_bytes: usize,
    from: Vec<u8>,
    /// The first level has leaves as its children.
    levels: Vec<Level>,
    finished: Vec<(u64, Vec<u8>)>,
    finished_bytes: usize,
    /// The highest nodes of what was stored ahead, with their heights.
    listed: Vec<(u64, u8)>,
}

impl Builder {
    /// For a tree of `len` items.
    pub(crate) fn new(shape: Shape, len: u64) -> Builder {
        Builder {
            tree: Tree { len, ..Tree::new(shape) },
            pushed: 0,
            is_growing: false,
            rows: Vec::new(),
            rows_bytes: 0,
            from: Vec::new(),
            levels: Vec::new(),
            finished: Vec::new(),
            finished_bytes: 0,
            listed: Vec::new(),
        }
    }

    /// For a sorted or listed tree with any number of items.
    pub(crate) fn growing(shape: Shape) -> Builder {
        assert_ne!(shape.order, Order::Hashed, "the leaves of a hashed tree depend on its length");
        Builder { is_growing: true, ..Builder::new(shape, 0) }
    }

    /// Adds an item that lies behind all others.
    ///
    /// # Errors
    /// As `Db::work`.
    pub(crate) fn push(&mut self, db: &mut Db<'_>, item: OwnedItem) -> Done {
        self.push_row(db, Row { at: self.pushed, item })
    }

    fn push_row(&mut self, db: &mut Db<'_>, row: Row) -> Done {
        self.pushed += 1;
        self.tree.len += u64::from(self.is_growing);
        self.rows_bytes += row.len(self.tree.shape);
        self.rows.push(row);
        while self.rows_bytes > self.tree.leaf_bytes_max() && !self.is_small() {
            let Some(end) = self.leaf_end() else { break };
            self.finish_leaf(db, end)?;
        }
        Ok(())
    }

    /// All items so far fit into the key's own cell.
    fn is_small(&self) -> bool {
        self.levels.is_empty() && self.rows_bytes <= inline_bytes_max()
    }

    /// The first row that does not fit into the next leaf.
    fn leaf_end(&self) -> Option<usize> {
        let (tree, rows) = (&self.tree, &self.rows);
        let mut bytes = rows[0].len(tree.shape);
        (1..rows.len()).find(|at| {
            bytes += rows[*at].len(tree.shape);
            bytes > tree.leaf_bytes_max()
                && !tree.are_together(&rows[at - 1].item.0, &rows[*at].item.0, rows[at - 1].len(tree.shape) + rows[*at].len(tree.shape))
        })
    }

    /// Takes the rows before `end` away, and encodes them as a leaf.
    fn take_leaf(&mut self, end: usize) -> Vec<u8> {
        let shape = self.tree.shape;
        self.rows[..end].sort_unstable_by_key(|row| row.at);
        let mut leaf = Vec::with_capacity(self.rows[..end].iter().map(|row| row.len(shape)).sum());
        self.rows.drain(..end).for_each(|row| put_item(&mut leaf, shape, &row.item.0, &row.item.1));
        self.rows_bytes -= leaf.len();
        debug_assert_eq!(self.rows_bytes, self.rows.iter().map(|row| row.len(shape)).sum::<usize>(), "the bytes of the rows add up");
        leaf
    }

    fn finish_leaf(&mut self, db: &mut Db<'_>, end: usize) -> Done {
        let next = self.rows.get(end).map_or(Vec::new(), |next| self.tree.border(&self.rows[end - 1].item.0, &next.item.0));
        let (from, leaf) = (std::mem::replace(&mut self.from, next), self.take_leaf(end));
        debug_assert!(self.tree.is_leaf_within_bounds(&leaf, end), "a builder makes no leaf too large");
        self.add_leaf(db, leaf, end as u64, from)
    }

    fn add_leaf(&mut self, db: &mut Db<'_>, leaf: Vec<u8>, len: u64, from: Vec<u8>) -> Done {
        db.work(NODE_COST)?;
        let child = Child { id: db.keys.new_id(), len: self.tree.counted(len), from };
        self.add_node(db, 0, leaf, child);
        if self.finished_bytes > stress::size(Size::Built, FINISHED_BYTES_MAX) { self.store_finished(db) } else { Ok(()) }
    }

    /// A finished node becomes a child of a level. If that is full, it becomes a branch first.
    fn add_node(&mut self, db: &mut Db<'_>, level: usize, node: Vec<u8>, child: Child) {
        self.finished_bytes += node.len();
        self.finished.push((child.id, node));
        if level == self.levels.len() {
            self.levels.push(Level::default());
        }
        if !self.tree.is_one_branch(self.levels[level].children.len() + 1, self.levels[level].bytes + child.bytes()) {
            self.finish_branch(db, level);
        }
        self.levels[level].bytes += child.bytes();
        self.levels[level].children.push(child);
    }

    fn finish_branch(&mut self, db: &mut Db<'_>, level: usize) {
        let Level { mut children, bytes } = std::mem::take(&mut self.levels[level]);
        debug_assert_eq!(bytes, children.iter().map(Child::bytes).sum::<usize>(), "the bytes of a level add up");
        let (branch, child) = self.tree.encode_branch(db.keys.new_id(), &mut children);
        self.add_node(db, level + 1, branch, child);
    }

    fn store_finished(&mut self, db: &mut Db<'_>) -> Done {
        self.finished_bytes = 0;
        if !db.keys.can_store_ahead() {
            self.finished.drain(..).for_each(|(id, node)| db.put_node(id, node));
            return Ok(());
        }
        let levels = self.levels.iter().zip(1..);
        let roots: Vec<(u64, u8)> = levels.flat_map(|(level, height)| level.children.iter().map(move |child| (child.id, height))).collect();
        let listed = roots.iter().filter(|root| !self.listed.contains(root)).copied().collect();
        let unlisted = self.listed.iter().filter(|root| !roots.contains(root)).copied().collect();
        self.listed = roots;
        db.store_ahead(Subtrees { nodes: std::mem::take(&mut self.finished), listed, unlisted })
    }

    /// The tree of all items.
    ///
    /// # Errors
    /// As `Db::work`.
    pub(crate) fn finish(mut self, db: &mut Db<'_>) -> Result<Tree, CommandError> {
        assert_eq!(self.pushed as u64, self.tree.len, "a builder gets as many items as it was told");
        if self.is_small() {
            self.tree.root = Root::Leaf(self.take_leaf(self.rows.len()));
            return Ok(self.tree);
        }
        self.finish_leaf(db, self.rows.len())?;
        debug_assert_eq!(
            self.levels.iter().map(|level| count_of(&level.children)).sum::<u128>(),
            u128::from(self.tree.counted(self.tree.len)),
            "the counts of all levels add up"
        );
        Ok(self.finish_branches(db))
    }

    fn finish_branches(mut self, db: &mut Db<'_>) -> Tree {
        let mut level = 0;
        while level + 1 < self.levels.len() || self.levels[level].children.len() > 1 {
            self.finish_branch(db, level);
            level += 1;
        }
        self.finished.into_iter().for_each(|(id, node)| db.put_node(id, node));
        self.listed.into_iter().for_each(|(id, height)| db.keep_tree(id, height));
        Tree { height: level as u8 + 1, root: Root::Node(self.levels[level].children[0].id), ..self.tree }
    }

    /// Adds copies of the leaves below a node of `source`.
    fn copy(&mut self, db: &mut Db<'_>, source: &Tree, node: Child, height: u8) -> Done {
        let bytes = db.node(node.id)?;
        if height == 1 {
            return self.add_leaf(db, bytes, node.len, node.from);
        }
        let (children, mut first_from) = (source.children(&bytes, node.len)?, Some(node.from));
        for some in children.chunks(AHEAD) {
            db.want_nodes(some.iter().map(|child| child.id))?;
            for child in some {
                let from = first_from.take().unwrap_or_else(|| child.from.to_vec());
                self.copy(db, source, Child { id: child.id, len: child.len, from }, height - 1)?;
            }
        }
        Ok(())
    }
}

impl Tree {
    /// A tree of items that are all different, those of a listed tree in their order. Its nodes are full.
    ///
    /// # Errors
    /// As `Db::work`.
    pub(crate) fn build(db: &mut Db<'_>, shape: Shape, mut items: Vec<OwnedItem>) -> Result<Tree, CommandError> {
        let mut builder = Builder::new(shape, items.len() as u64);
        if shape.order == Order::Hashed {
            let places = mapped(db, items.iter().enumerate(), |(at, item)| (place_of(&item.0), at))?;
            for (_, at) in sorted(db, places, Ord::cmp)? {
                builder.push_row(db, Row { at, item: std::mem::take(&mut items[at]) })?;
            }
            return builder.finish(db);
        }
        if shape.order == Order::Sorted {
            items = sorted(db, items, |one, next| one.0.cmp(&next.0))?;
        }
        items.into_iter().try_for_each(|item| builder.push(db, item))?;
        builder.finish(db)
    }

    /// The same tree with nodes of its own.
    ///
    /// # Errors
    /// As `Db::work`.
    pub(crate) fn copied(&self, db: &mut Db<'_>) -> Result<Tree, CommandError> {
        let Root::Node(id) = self.root else { return Ok(self.clone()) };
        let mut builder = Builder::new(self.shape, self.len);
        builder.copy(db, self, Child { id, len: self.len, from: Vec::new() }, self.height)?;
        Ok(builder.finish_branches(db))
    }
}
