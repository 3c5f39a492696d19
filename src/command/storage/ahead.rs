//! Finding the leaves of large hashes, sets and sorted sets for the commands of a pipeline, before these run.
//!
//! A lookup waits for memory at each node on its way down. Here all lookups go down together, one level at a time, so they wait together.
//! Each command then knows its leaf (`Db::known_leaf`).

use crate::db::{Db, Keyspace};
use crate::storage::collection::{HASH, LAYOUT, SET, SortedSet};
use crate::storage::tree::{Descent, Tree, is_same};
use ringkv_base::record::CollectionType;

/// The tree in which a collection has its elements by name, if it has nodes.
pub(crate) fn tree_of(of: CollectionType, bytes: &[u8]) -> Option<Tree> {
    match (of, bytes) {
        (CollectionType::Hash, [LAYOUT, tree @ ..]) if tree.first() > Some(&0) => Tree::decode(HASH, tree).ok(),
        (CollectionType::Set, [LAYOUT, tree @ ..]) if tree.first() > Some(&0) => Tree::decode(SET, tree).ok(),
        (CollectionType::SortedSet, _) => SortedSet::decode(bytes).ok()?.into_members(),
        _ => None,
    }
}

/// `wanted`: a key and an element for each command. Whatever is not in memory, or is damaged, is left to the command.
pub fn find_leaves<'a>(db: &mut Db<'_>, wanted: impl Iterator<Item = (&'a [u8], &'a [u8])>) {
    let (mut descents, mut last, mut tree) = (Vec::with_capacity(wanted.size_hint().1.unwrap_or(0)), None, None);
    for (key, element) in wanted {
        if !last.replace(key).is_some_and(|last| is_same(last, key)) {
            tree = None;
            db.keys.peek_head(key, &mut |of, bytes| tree = tree_of(of, bytes));
        }
        descents.extend(tree.as_ref().and_then(|tree| Descent::begin(tree, element)));
    }
    descend(db, descents);
}

/// Shows the nodes that lead to an element of a collection, as far as memory has them.
pub fn visit_path(keys: &mut dyn Keyspace, (of, head): (CollectionType, &[u8]), element: &[u8], show: &mut dyn FnMut(u64, &[u8])) {
    let mut next = tree_of(of, head).and_then(|tree| Descent::begin(&tree, element));
    while let Some(descent) = next.take() {
        let _ = keys
            .node(descent.node(), &mut |node| next = node.inspect(|node| show(descent.node(), node)).and_then(|node| descent.below(node)));
    }
}

pub(crate) fn descend(db: &mut Db<'_>, mut descents: Vec<Descent>) {
    let mut ids = Vec::with_capacity(descents.len());
    while !descents.is_empty() {
        ids.clear();
        ids.extend(descents.iter().map(Descent::node));
        ids.dedup();
        db.keys.prefetch_nodes(&ids);
        Descent::step_all(&mut descents, db);
    }
}
