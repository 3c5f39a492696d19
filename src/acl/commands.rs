//! What rules need to know of each command, worked out once.

use ringkv_command::table::words::{WORDS, named};
use ringkv_command::table::{CommandSpec, Flag, TABLE};
use std::sync::LazyLock;

/// What a command does to a key, as bits. A command may need neither, as STRLEN does: then any pattern of the key will do.
pub(crate) const READ: u8 = 1;
pub(crate) const WRITE: u8 = 2;

/// In the order of Redis.
pub const CATEGORIES: &str = "keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast slow \
                              blocking dangerous connection transaction scripting json bloom";

/// All commands, and all words of those that have several.
pub fn all() -> impl Iterator<Item = &'static CommandSpec> {
    TABLE.iter().chain(WORDS)
}

/// The row of a command that the source names, such as `config|set`.
pub fn row_named(name: &str) -> &'static CommandSpec {
    named(name.as_bytes()).expect("the command exists")
}

/// Its place in `all`.
#[inline]
pub(super) fn number_of(row: &CommandSpec) -> usize {
    let place_in = |rows: &[CommandSpec]| {
        Some(std::ptr::from_ref(row).addr().wrapping_sub(rows.as_ptr().addr()) / size_of::<CommandSpec>()).filter(|at| *at < rows.len())
    };
    place_in(TABLE).unwrap_or_else(|| TABLE.len() + place_in(WORDS).expect("every row is in a table"))
}

/// By the flags of a group of keys.
pub(super) fn access_of(flags: &str) -> u8 {
    flags.split(' ').fold(0, |access, flag| match flag {
        "access" => access | READ,
        "update" | "insert" | "delete" => access | WRITE,
        _ => access,
    })
}

pub(super) struct Facts {
    /// What it needs of its first argument, if that is its only key whatever follows.
    pub one_key: Option<u8>,
}

/// In the order of `all`.
pub(super) static FACTS: LazyLock<Vec<Facts>> = LazyLock::new(|| {
    let facts = |row: &CommandSpec| {
        let sample: ringkv_wire::resp::OwnedArgs = [&b"x"[..]; 8].into_iter().collect();
        let is_plain = row.keys == (1, 1, 1)
            && !row.has_flag(Flag::MovableKeys)
            && !row.has_flag(Flag::InPubSubGroup)
            && !row.has_flag(Flag::VariableKeyAccess);
        let one_key = match row.keys_with_flags(sample.args())[..] {
            // Redis asks only for the right to write, although they answer with entries.
            _ if ["xclaim", "xautoclaim"].contains(&row.name) => Some(READ | WRITE),
            [(1, flags)] if is_plain => Some(access_of(flags)),
            _ => None,
        };
        Facts { one_key }
    };
    all().map(facts).collect()
});
