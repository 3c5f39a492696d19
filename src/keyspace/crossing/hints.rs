//! What commands will probably read of their keys. A host sends that at once, and leaves out the rest.
//!
//! Hints only save bytes and round trips. A command that needs more fetches it in a further round.

use super::messages::{Read, Values};
use crate::execution::view::View;
use ringkv_base::map::{Seeded, Set};
use ringkv_base::record::CollectionType;
use ringkv_command::db::Keyspace;
use ringkv_command::db::stress;
use ringkv_command::roots_of;
use ringkv_command::storage::ahead::visit_path;
use ringkv_command::storage::tree::child_ids;
use ringkv_command::table::CommandSpec;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::ops::Range;

/// A tree with up to so many leaves comes whole. Of a larger one only the root comes.
const LEAVES_MAX: usize = 64;
/// A round names at most so many elements, each of at most this length.
pub(super) const ELEMENTS_MAX: usize = 1024;
pub(super) const ELEMENT_BYTES_MAX: usize = 256;

/// How much of a key a command reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    /// Its type, length and deadline, and the head of a collection.
    Metadata,
    /// Also the bytes of a string.
    Value,
    /// Also the nodes of a collection.
    Tree,
}

impl Extent {
    /// For the first key of a command, and for its other keys.
    pub(super) fn of(row: &CommandSpec, args: Args<'_>) -> (Extent, Extent) {
        use Extent::{Metadata, Tree, Value};
        match row.name {
            "set" if (3..args.len()).any(|at| args.is(at, "get")) => (Value, Value),
            "del" | "unlink" | "exists" | "touch" | "type" | "strlen" | "ttl" | "pttl" | "expiretime" | "pexpiretime" | "set" | "setex"
            | "psetex" | "setnx" | "mset" | "msetnx" | "msetex" => (Metadata, Metadata),
            "sinter" | "sintercard" | "sunion" | "sdiff" | "smembers" | "zinter" | "zintercard" | "zunion" | "zdiff" | "hgetall"
            | "hkeys" | "hvals" | "dump" => (Tree, Tree),
            "sinterstore" | "sunionstore" | "sdiffstore" | "zinterstore" | "zunionstore" | "zdiffstore" => (Metadata, Tree),
            "rename" | "renamenx" | "copy" | "sort" | "sort_ro" => (Tree, Metadata),
            _ => (Value, Value),
        }
    }
}

/// The end of a `Read`.
#[derive(Default)]
pub struct Hints {
    /// One for each key. A key without one counts as `Extent::Value`.
    pub extents: Vec<Extent>,
    /// Members and fields that commands name, and the position of each one's key.
    pub elements: OwnedArgs,
    pub element_keys: Vec<u32>,
    /// X8: the command only reads, and has all its other locks.
    pub is_last: bool,
}

/// The end of `Values`.
#[derive(Default)]
pub struct Hinted {
    /// The position and the length of each string that was left out.
    pub omitted: Vec<(u32, u32)>,
    /// Further nodes, with their places in `Values::bytes`. Parents come first.
    pub nodes: Vec<(u64, Range<u32>)>,
    /// X8: the host has freed the locks.
    pub is_unlocked: bool,
}

/// A string up to this length is never left out.
pub(super) fn short_bytes_max() -> usize {
    if stress::is_on() { 0 } else { 32 }
}

/// Adds the nodes that the hints ask for, as far as memory has them and the reply has room.
pub(super) fn add_hinted_nodes(mut view: View<'_>, read: &Read, values: &mut Values) {
    let Hints { extents, elements, element_keys, .. } = &read.hints;
    let (mut sent, mut head) = (Set::with_hasher(Seeded(view.database.shared.seed)), Vec::new());
    sent.extend(read.nodes.iter().copied());
    let mut add = |values: &mut Values, id: u64, node: &[u8]| {
        if values.bytes.len() + node.len() <= read.bytes_max && sent.insert(id) {
            let start = values.bytes.len() as u32;
            values.bytes.extend_from_slice(node);
            values.hinted.nodes.push((id, start..values.bytes.len() as u32));
        }
    };
    for (at, element) in element_keys.iter().zip(elements.args().iter()) {
        let Some((of, bytes)) = head_of(values, *at as usize) else { continue };
        bytes.clone_into(&mut head);
        visit_path(&mut view, (of, &head), element, &mut |id, node| add(values, id, node));
    }
    for at in (0..extents.len()).filter(|at| extents[*at] == Extent::Tree) {
        let head = head_of(values, at).filter(|_| values.bytes.len() < read.bytes_max / 2);
        for (root, height) in head.and_then(|(of, head)| roots_of(of, head).ok()).unwrap_or_default() {
            let mut leaves = Vec::new();
            let _ = view.node(root, &mut |node| {
                node.inspect(|node| add(values, root, node));
                leaves = node.filter(|_| height == 2).and_then(|branch| child_ids(branch).ok()).unwrap_or_default();
            });
            if leaves.len() <= LEAVES_MAX {
                view.prefetch_nodes(&leaves);
                for id in leaves {
                    let _ = view.node(id, &mut |node| _ = node.inspect(|node| add(values, id, node)));
                }
            }
        }
    }
    values.seen = values.seen.and(view.seen);
}

fn head_of(values: &Values, at: usize) -> Option<(CollectionType, &[u8])> {
    let row = values.rows.get(at)?;
    row.collection.zip(row.bytes_in(&values.bytes))
}
