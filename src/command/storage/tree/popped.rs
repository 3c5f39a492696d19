//! Which leaves of a queue are read ahead of the one that is popped.

use super::child_ids;
use super::way::Way;
use crate::db::{CommandError, Db};

/// Clients with pipelines take some fifty leaves in one turn of a core, and a read takes several turns.
const AHEAD: usize = 256;
/// Leaves are named when one in so many is popped.
const EVERY: usize = 16;

/// The nodes that pops need after the leaf at one end of a listed tree, the nearest first. Mostly none: they were named before.
pub(super) fn next(db: &mut Db<'_>, way: &Way, is_front: bool) -> Result<Vec<u64>, CommandError> {
    let from_end = |branch: &[u8]| child_ids(branch).map(|ids| if is_front { ids } else { ids.into_iter().rev().collect() });
    let mut above = way.steps.iter().rev();
    let Some(parent) = above.next() else { return Ok(Vec::new()) };
    let mut ids: Vec<u64> = db.see_node(parent.id, from_end)?.into_iter().skip(1).collect();
    if !ids.len().is_multiple_of(EVERY) {
        return Ok(Vec::new());
    }
    let branches = above.next().map_or(Ok(Vec::new()), |higher| db.see_node(higher.id, from_end))?;
    for branch in branches.into_iter().skip(1).take(AHEAD / EVERY) {
        if ids.len() >= AHEAD {
            break;
        }
        // The pop does not wait for that branch. Where only the disk has it, it is read ahead itself.
        ids.extend(db.see_node_here(branch, |branch| Ok(from_end(branch))).unwrap_or(Ok(vec![branch]))?);
    }
    Ok(ids)
}
