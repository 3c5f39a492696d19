//! Hashed trees by the places of their items: scans, and items drawn at random.

use super::{AHEAD, Children, Item, Items, OwnedItem, PLACE_BITS, PLACES, Root, Seen, Tree, place_of};
use crate::db::{CommandError, Db, damaged};

/// Items that a scan expects in a leaf, to know how many it will need.
const LEAF_LEN_USUAL: u64 = 4;
/// How often an item is drawn anew where leaves are not equally full.
const DRAWS_MAX: usize = 32;
/// A step of a scan ends at the leaf that takes it past so many bytes.
const SCANNED_BYTES_MAX: usize = 1 << 20;

/// A leaf of a hashed tree, and the places from the first that is its own up to the first behind.
struct Spread {
    id: u64,
    start: u64,
    end: u64,
}

impl Tree {
    /// Shows the items of a hashed tree from a place on, whole leaves, until `show` has had `count`: where to go on, 0 at the end.
    pub(crate) fn scan(
        &self,
        db: &mut Db<'_>,
        from: u64,
        count: u64,
        show: &mut impl FnMut(&Item<'_>) -> Result<(), CommandError>,
    ) -> Result<u64, CommandError> {
        self.scan_leaves(db, from, (count, usize::MAX), show)
    }

    /// The same, of so many leaves at most.
    pub(crate) fn scan_leaves(
        &self,
        db: &mut Db<'_>,
        from: u64,
        (count, mut leaves): (u64, usize),
        show: &mut impl FnMut(&Item<'_>) -> Result<(), CommandError>,
    ) -> Result<u64, CommandError> {
        let mut show = |item: &Item<'_>| show(item).map(|()| true);
        let Root::Node(root) = self.root else {
            self.walk(db, 0, false, &mut show)?;
            return Ok(0);
        };
        let (mut from, mut shown, mut bytes) = (from, 0, 0);
        loop {
            leaves = leaves.saturating_sub(1);
            let ahead = (count.saturating_sub(shown) / LEAF_LEN_USUAL).min(leaves.min(AHEAD) as u64) as usize;
            let Spread { id, start, end } = self.leaf_at(db, root, from, ahead)?;
            bytes += db.see_node(id, |leaf| {
                let mut items = Items::new(leaf, self.shape);
                while let Some(item) = items.next_item()? {
                    // What lies before was shown, if the leaf has taken up its neighbour since.
                    if start == from || place_of(item.first) >= from {
                        show(&item)?;
                        shown += 1;
                    }
                }
                Ok(leaf.len())
            })?;
            if end == PLACES {
                return Ok(0);
            }
            from = end;
            if shown >= count || leaves == 0 || bytes >= SCANNED_BYTES_MAX {
                return Ok(from);
            }
        }
    }

    /// The leaf of a hashed tree that has a place, and the places that are its own. If only the disk has it, so many behind it are loaded
    /// with it.
    fn leaf_at(&self, db: &mut Db<'_>, root: u64, place: u64, ahead: usize) -> Result<Spread, CommandError> {
        let (mut id, mut start, mut end) = (root, 0, PLACES);
        for below in (1..self.height).rev() {
            let (parent, mut at) = (id, 0);
            id = db.see_node(parent, |branch| {
                at = self.child_at(branch, place)?;
                let border = |child: Seen<'_>| child.from.try_into().map(u64::from_be_bytes).map_err(|_| damaged());
                let mut children = Children::new(&branch[at..]);
                let child = children.next_child()?.ok_or_else(damaged)?;
                start = if at > 0 { border(child)? } else { start };
                end = children.next_child()?.map_or(Ok(end), border)?;
                Ok(child.id)
            })?;
            if below == 1 && ahead > 0 {
                match db.has_node(id) {
                    Err(CommandError::Retry) => {
                        let ids = db.see_node(parent, |branch| super::child_ids(&branch[at..]))?;
                        db.want_nodes(ids.into_iter().take(ahead + 1))?;
                    }
                    other => other?,
                }
            }
        }
        Ok(Spread { id, start, end })
    }

    /// An item of a hashed tree, drawn at random, each as likely as any other.
    pub(crate) fn any(&self, db: &mut Db<'_>) -> Result<OwnedItem, CommandError> {
        let pick = |leaf: &[u8], least: f64, random: u64| {
            let (mut items, mut len) = (Items::new(leaf, self.shape), 0);
            while items.next_item()?.is_some() {
                len += 1;
            }
            let Some(at) = random.checked_rem(len).filter(|_| len as f64 > least) else { return Ok(None) };
            let mut items = Items::new(leaf, self.shape);
            for _ in 0..at {
                items.next_item()?;
            }
            Ok(items.next_item()?.map(|item| (item.first.to_vec(), item.second.to_vec())))
        };
        for draws in 1..=2 * DRAWS_MAX {
            let random = db.random.next_u64();
            let drawn = match &self.root {
                Root::Leaf(leaf) => pick(leaf, 0.0, random)?,
                Root::Node(root) => {
                    let place = db.random.next_u64() >> (64 - PLACE_BITS);
                    let Spread { id, start, end } = self.leaf_at(db, *root, place, 0)?;
                    // A leaf is drawn as often as it has places. One with few items for that is drawn again: half of all draws count.
                    let usual = end.saturating_sub(start) as f64 / PLACES as f64 * self.len as f64;
                    let least = if draws < DRAWS_MAX { 2.0 * usual * db.random.below(PLACES) as f64 / PLACES as f64 } else { 0.0 };
                    db.see_node(id, |leaf| pick(leaf, least, random))?
                }
            };
            if let Some(item) = drawn {
                return Ok(item);
            }
        }
        Err(damaged())
    }
}
