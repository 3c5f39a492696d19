//! Lookups in a sorted tree whose keys are numbers of four bytes, big-endian. They compare numbers and allocate nothing.

use super::{Children, Tree};
use crate::db::{CommandError, Db, damaged};

impl Tree {
    /// The id of the leaf that has a number, or would have it. `None`: the tree has no nodes.
    pub(crate) fn leaf_with(&self, db: &mut Db<'_>, number: u32) -> Result<Option<u64>, CommandError> {
        let Some((mut id, height)) = self.root() else { return db.work(1).map(|()| None) };
        for _ in 1..height {
            id = db.see_node(id, |branch| {
                let mut children = Children::new(branch);
                let mut taken = children.next_child()?.ok_or_else(damaged)?.id;
                while let Some(child) = children.next_child()?
                    && lowest_number(child.from)? <= number
                {
                    taken = child.id;
                }
                Ok(taken)
            })?;
        }
        Ok(Some(id))
    }
}

/// The lowest number that does not sort before a border.
#[inline]
fn lowest_number(border: &[u8]) -> Result<u32, CommandError> {
    match *border {
        [a, b, c, d] => Ok(u32::from_be_bytes([a, b, c, d])),
        [a, b, c] => Ok(u32::from_be_bytes([a, b, c, 0])),
        [a, b] => Ok(u32::from_be_bytes([a, b, 0, 0])),
        [a] => Ok(u32::from_be_bytes([a, 0, 0, 0])),
        _ => Err(damaged()),
    }
}
