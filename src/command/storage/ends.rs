//! What large collections leave behind when they expire. The engine drops an expired key by itself, and with it the numbers of its nodes.
//! So each large collection that has a deadline is listed under it with its highest nodes (`Space::Ends`). The background finds it there
//! and has the nodes removed.
//!
//! A row can outlive what it names: when a collection has become small, or its key got another value after it had expired. Nodes have
//! numbers of their own, so removing them twice harms nobody.

use crate::db::{CommandError, Content, Db, Done, New, Space, Stored, damaged};
use crate::storage::collection::roots_of;
use crate::storage::tree::child_ids;
use crate::strings::integer;
use ringkv_base::codec::Reader;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::{Answer, Args};

/// Highest nodes of trees, with their heights.
pub(crate) type Roots = Vec<(u64, u8)>;

fn row_of(key: &[u8], deadline_ms: WallMs) -> Vec<u8> {
    [&deadline_ms.to_be_bytes()[..], key].concat()
}

/// The roots in the value of a row.
///
/// # Errors
/// It is damaged.
pub fn listed_roots(bytes: &[u8]) -> Result<Roots, CommandError> {
    let (mut reader, mut roots) = (Reader::new(bytes), Vec::new());
    while !reader.is_empty() {
        let id = reader.array().map_err(|_| damaged())?;
        roots.push((u64::from_be_bytes(id), reader.u8().map_err(|_| damaged())?));
    }
    Ok(roots)
}

impl Db<'_> {
    /// What a key holds has these highest nodes, and this deadline (0: none).
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn roots(&mut self, key: &[u8]) -> Result<(Roots, WallMs), CommandError> {
        self.without_bytes(|db| {
            db.look_at_all(key, |stored| match stored {
                Some(Stored { content: Content::Collection { of, bytes }, deadline_ms }) => Ok((roots_of(of, bytes)?, deadline_ms)),
                _ => Ok((Vec::new(), 0)),
            })
        })?
    }

    /// A collection expires at this time (0: never).
    pub(crate) fn list_end(&mut self, key: &[u8], deadline_ms: WallMs, roots: &[(u64, u8)]) {
        if deadline_ms != 0 && !roots.is_empty() {
            let bytes = roots.iter().flat_map(|(id, height)| id.to_be_bytes().into_iter().chain([*height])).collect();
            self.write(Space::Ends, &row_of(key, deadline_ms), New::String(bytes), 0);
        }
    }

    /// It does not any more, or its nodes have gone elsewhere.
    pub(crate) fn unlist_end(&mut self, key: &[u8], deadline_ms: WallMs, roots: &[(u64, u8)]) {
        if deadline_ms != 0 && !roots.is_empty() {
            self.write(Space::Ends, &row_of(key, deadline_ms), New::Absent, 0);
        }
    }
}

/// Has the nodes removed that a collection left: for the background, which has found it under its deadline.
pub fn remove_ended(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, deadline_ms) = (&args[1], integer(&args[2])? as WallMs);
    let row = row_of(key, deadline_ms);
    let listed = db.look_in(Space::Ends, &row, |stored| match stored {
        Some(Stored { content: Content::String(bytes), .. }) => listed_roots(bytes),
        _ => Ok(Vec::new()),
    })??;
    let (held, _) = db.roots(key)?;
    // Nodes that the key has still stay, whatever the row says.
    if !listed.iter().any(|root| held.contains(root)) {
        listed.iter().for_each(|(id, height)| db.drop_tree(*id, *height));
    }
    db.write(Space::Ends, &row, New::Absent, 0);
    out.count(listed.len());
    Ok(())
}

/// Removes the node that a row of `Space::Remains` names, with the leaves below it. Other children get rows of their own.
pub fn take_apart(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let row = &args[1];
    let Some((id, &[height])) = row.split_first_chunk().map(|(id, height)| (u64::from_be_bytes(*id), height)) else {
        return Err(damaged());
    };
    let children = db.look_in(Space::Nodes, &id.to_be_bytes(), |stored| match stored {
        Some(Stored { content: Content::String(node), .. }) if height > 1 => child_ids(node),
        _ => Ok(Vec::new()),
    })??;
    children.iter().for_each(|child| if height == 2 { db.drop_node(*child) } else { db.drop_tree(*child, height - 1) });
    db.drop_node(id);
    db.write(Space::Remains, row, New::Absent, 0);
    out.count(children.len());
    Ok(())
}

/// Lists a collection that an earlier release wrote.
pub fn list_ended(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (roots, deadline_ms) = db.roots(&args[1])?;
    db.list_end(&args[1], deadline_ms, &roots);
    out.count(roots.len());
    Ok(())
}
