//! Hashed trees by the places of their items: scans, and items drawn at random.

use super::{AHEAD, Children, Item, Items, OwnedItem, PLACE_BITS, PLACES, Root, Seen, Tree, place_of};
use crate::db::{CommandError, Db, damaged};

/// Items that a scan expects in a leaf, to know how many it will need.
const LEAF_LEN_USUAL: u64 = 4;
/// How often an item is drawn anew where leaves are not equally full.
const DRAWS_MAX: usize = 32;

/// A leaf of a hashed tree, and the places from the first that is its own up to the first behind.
struct Spread {
    leaf: Vec<u8>,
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
        show: &mut dyn FnMut(&Item<'_>) -> Result<(), CommandError>,
    ) -> Result<u64, CommandError> {
        self.scan_leaves(db, from, (count, usize::MAX), show)
    }

    /// The same, of so many leaves at most.
    pub(crate) fn scan_leaves(
        &self,
        db: &mut Db<'_>,
        from: u64,
        (count, mut leaves): (u64, usize),
        show: &mut dyn FnMut(&Item<'_>) -> Result<(), CommandError>,
    ) -> Result<u64, CommandError> {
        let mut show = |item: &Item<'_>| show(item).map(|()| true);
        let Root::Node(root) = self.root else {
            self.walk(db, 0, false, &mut show)?;
            return Ok(0);
        };
        let (mut from, mut shown) = (from, 0);
        loop {
            leaves = leaves.saturating_sub(1);
            let ahead = (count.saturating_sub(shown) / LEAF_LEN_USUAL).min(leaves.min(AHEAD) as u64) as usize;
            let Spread { leaf, end, .. } = self.leaf_at(db, root, from, ahead)?;
            let mut items = Items::new(&leaf, self.shape);
            while let Some(item) = items.next_item()? {
                // What lies before was shown, if the leaf has taken up its neighbour since.
                if place_of(item.first) >= from {
                    show(&item)?;
                    shown += 1;
                }
            }
            if end == PLACES {
                return Ok(0);
            }
            from = end;
            if shown >= count || leaves == 0 {
                return Ok(from);
            }
        }
    }

    /// The leaf of a hashed tree that has a place, and the places that are its own. If only the disk has it, so many behind it are loaded
    /// with it.
    fn leaf_at(&self, db: &mut Db<'_>, root: u64, place: u64, ahead: usize) -> Result<Spread, CommandError> {
        let (mut id, mut start, mut end) = (root, 0, PLACES);
        for below in (1..self.height).rev() {
            let branch = db.node(id)?;
            let children = Children::new(&branch).all()?;
            let at = children.iter().rposition(|child| child.from <= &place.to_be_bytes()[..]).unwrap_or(0);
            let border = |child: &Seen<'_>| child.from.try_into().map(u64::from_be_bytes).map_err(|_| damaged());
            if at > 0 {
                start = border(&children[at])?;
            }
            end = children.get(at + 1).map_or(Ok(end), border)?;
            id = children.get(at).ok_or_else(damaged)?.id;
            if below == 1 && ahead > 0 {
                match db.node_here(id) {
                    Err(CommandError::Retry) => children[at + 1..].iter().take(ahead).for_each(|child| drop(db.has_node(child.id))),
                    leaf => return Ok(Spread { leaf: leaf?, start, end }),
                }
                db.load()?;
            }
        }
        Ok(Spread { leaf: db.node(id)?, start, end })
    }

    /// An item of a hashed tree, drawn at random, each as likely as any other.
    pub(crate) fn any(&self, db: &mut Db<'_>) -> Result<OwnedItem, CommandError> {
        let mut draws = 0;
        loop {
            let (leaf, share) = match &self.root {
                Root::Leaf(leaf) => (leaf.clone(), 1.0),
                Root::Node(root) => {
                    let place = db.random.next_u64() >> (64 - PLACE_BITS);
                    let Spread { leaf, start, end } = self.leaf_at(db, *root, place, 0)?;
                    (leaf, (end - start) as f64 / PLACES as f64)
                }
            };
            let items = Items::new(&leaf, self.shape).all()?;
            draws += 1;
            // A leaf is drawn as often as it has places. One with few items for that is drawn again: half of all draws count.
            let is_counted = draws == DRAWS_MAX || self.is_dense(db, items.len(), share);
            if let (true, Some(at)) = (is_counted, (db.random.next_u64() as usize).checked_rem(items.len())) {
                return Ok((items[at].first.to_vec(), items[at].second.to_vec()));
            }
            if draws > 2 * DRAWS_MAX {
                return Err(damaged());
            }
        }
    }

    fn is_dense(&self, db: &mut Db<'_>, items: usize, share: f64) -> bool {
        const STEPS: u64 = 1 << 20;
        self.height == 0 || (db.random.below(STEPS) as f64) < STEPS as f64 * items as f64 / (2.0 * share * self.len as f64)
    }
}
