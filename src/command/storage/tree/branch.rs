//! How many children a branch has, and how one with too many is split.
//!
//! A border is as long as the prefix that two neighbouring items share, so one child can be larger than a whole node should be. Such
//! branches grow beyond their usual size. Each split leaves at least two children in each part, except at the tree's end. So every level
//! is shorter than the one below it, and the height is logarithmic for any items.

use super::{Child, Order, Tree, count_of, put_child};
use crate::db::Db;
use crate::db::stress::{self, Size};
use crate::storage::nodes::EDITED_BYTES_MAX;
use ringkv_base::codec::varint_len;
use std::ops::Range;

/// A branch that is larger is split. It is written only when a leaf was split.
const BRANCH_BYTES_MAX: usize = 3584;
/// The same for a branch that counts items, and so changes with each one.
const COUNTING_BRANCH_BYTES_MAX: usize = 640;
/// With long borders, a branch keeps this many children, as long as it is small enough to be changed in place.
const LONG_CHILDREN: usize = 8;
/// A branch keeps this many children whatever their size.
const ANY_CHILDREN: usize = 3;

const _: () = assert!(ANY_CHILDREN + 1 >= 2 * 2, "both halves of a split have two children");

impl Child {
    /// Bytes that it takes in a branch.
    pub(super) fn bytes(&self) -> usize {
        size_of::<u64>() + varint_len(self.len) + varint_len(self.from.len() as u64) + self.from.len()
    }
}

impl Tree {
    pub(super) fn branch_bytes_max(&self) -> usize {
        stress::size(Size::Branch, if self.shape.order == Order::Hashed { BRANCH_BYTES_MAX } else { COUNTING_BRANCH_BYTES_MAX })
    }

    /// Whether children with so many bytes in all stay in one branch.
    pub(super) fn is_one_branch(&self, children: usize, bytes: usize) -> bool {
        bytes <= self.branch_bytes_max()
            || children <= ANY_CHILDREN
            || children <= stress::size(Size::Branch, LONG_CHILDREN) && bytes <= EDITED_BYTES_MAX
    }

    /// Encodes a branch, and gives the child that stands for it one level up.
    pub(super) fn encode_branch(&self, id: u64, children: &mut [Child]) -> (Vec<u8>, Child) {
        debug_assert!(self.fits(children), "a branch is within its bounds when it is stored");
        // No search reads the first border. A hashed tree keeps it, so that its children have one size.
        let first = &mut children[0].from;
        let from = if self.shape.order == Order::Hashed { first.clone() } else { std::mem::take(first) };
        let mut bytes = Vec::with_capacity(children.iter().map(Child::bytes).sum());
        children.iter().for_each(|child| put_child(&mut bytes, child));
        (bytes, Child { id, len: children.iter().map(|child| child.len).sum(), from })
    }

    /// Stores children in as many branches as it takes, the first under `id` and with the border `from`. Without children the branch goes.
    /// `is_last`: the last child was just added at the tree's end.
    pub(super) fn divide_branch(&self, db: &mut Db<'_>, id: u64, from: Vec<u8>, mut children: Vec<Child>, is_last: bool) -> Vec<Child> {
        if children.is_empty() {
            db.drop_node(id);
            return Vec::new();
        }
        let (mut parts, last) = (Vec::new(), children.len() - 1);
        if is_last && !self.fits(&children) && self.fits(&children[..last]) {
            // A tree that grows at its end leaves full branches behind.
            parts.extend([0..last, last..last + 1]);
        } else {
            self.halve(&children, 0..children.len(), &mut parts);
        }
        let mut above = Vec::with_capacity(parts.len());
        for part in parts {
            let id = if part.start == 0 { id } else { db.keys.new_id() };
            let (bytes, child) = self.encode_branch(id, &mut children[part]);
            db.put_node(id, bytes);
            above.push(child);
        }
        debug_assert_eq!(count_of(&above), count_of(&children), "the counts of a split branch add up");
        above[0].from = from;
        above
    }

    fn fits(&self, children: &[Child]) -> bool {
        self.is_one_branch(children.len(), children.iter().map(Child::bytes).sum())
    }

    /// Halves a range of children until each part fits into a branch.
    fn halve(&self, children: &[Child], range: Range<usize>, parts: &mut Vec<Range<usize>>) {
        if self.fits(&children[range.clone()]) {
            return parts.push(range);
        }
        let middle = range.start + range.len() / 2;
        self.halve(children, range.start..middle, parts);
        self.halve(children, middle..range.end, parts);
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;
    use crate::storage::collection::LIST;

    #[test]
    #[should_panic(expected = "a branch is within its bounds")]
    fn a_branch_with_too_many_children_is_caught() {
        let mut children: Vec<Child> = (0..100).map(|id| Child { id, len: 1, from: Vec::new() }).collect();
        Tree::new(LIST).encode_branch(100, &mut children);
    }
}
