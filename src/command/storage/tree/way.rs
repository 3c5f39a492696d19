//! The way through a tree to a leaf, and back up with a change.

use super::{Child, Children, Order, Root, Seen, Target, Tree, place_of, put_child};
use crate::db::{CommandError, Db, damaged};
use crate::storage::nodes::Spot;
use ringkv_base::bytes::replace;
use ringkv_base::codec::put_varint;
use ringkv_base::prefetch::prefetch_lines;
use std::ops::Range;

/// What stands for `Target::End` among places.
const END: u64 = u64::MAX;

/// The child of a branch that leads on.
struct Taken {
    id: u64,
    /// Where it lies in the branch, and where its count.
    place: Range<usize>,
    count: Range<usize>,
    /// Items below it, and those before it in the branch.
    len: u64,
    before: u64,
    is_last: bool,
    branch_bytes: usize,
}

/// A branch on the way to what changes.
pub(super) struct Step {
    pub(super) id: u64,
    /// A copy, once it has to be changed by more than a few bytes.
    copy: Option<Vec<u8>>,
    /// How long it is.
    len_bytes: usize,
    pub(super) child: Range<usize>,
    count: Range<usize>,
    /// Items below the child, and below the branch.
    pub(super) len: u64,
    pub(super) total: u64,
    pub(super) is_last: bool,
}

impl Step {
    pub(super) fn bytes(&mut self, db: &mut Db<'_>) -> Result<&mut Vec<u8>, CommandError> {
        if self.copy.is_none() {
            self.copy = Some(db.node(self.id)?);
        }
        self.copy.as_mut().ok_or_else(damaged)
    }

    pub(super) fn taken(&mut self, db: &mut Db<'_>) -> Result<Child, CommandError> {
        let place = self.child.clone();
        Children::new(&self.bytes(db)?[place]).next_child()?.map(Seen::to_child).ok_or_else(damaged)
    }
}

/// What a node becomes for the branch above it.
pub(super) enum Change {
    /// It has so many items now.
    Count(u64),
    /// These stand in its place.
    Children(Vec<Child>),
}

/// Where the child with a place begins in a branch of a hashed tree. All children take as many bytes there, but for the very first one,
/// which has no border. None: this branch looks otherwise.
fn hashed_child(branch: &[u8], place: &[u8]) -> Option<usize> {
    /// Number, count 0, length of the border, border.
    const CHILD: usize = 8 + 1 + 1 + 8;
    const FIRST: usize = 8 + 1 + 1;
    let (place, first) = (head_of(place)?, branch.len() % CHILD);
    if first != 0 && first != FIRST {
        return None;
    }
    let rows = branch[first..].as_chunks::<CHILD>().0;
    let near = near(rows.len(), place, |at| head_of(&rows[at][FIRST..]).unwrap_or(0));
    // Places are random, so a search with branches would guess half of them wrong.
    let mut is_sound = true;
    let is_before = |row: &[u8; CHILD]| {
        is_sound &= row[8..FIRST] == [0, 8];
        head_of(&row[FIRST..]).is_some_and(|border| border <= place)
    };
    let low = near.start + rows[near].partition_point(is_before);
    match (first, low) {
        _ if !is_sound => None,
        (0, 0) => Some(0),
        (FIRST, 0) => (branch[8..FIRST] == [0, 0]).then_some(0),
        _ => Some(first + (low - 1) * CHILD),
    }
}

/// Some of `len` rising borders, among which lies the last that is not above `place`. Borders are hashes, so they are spread nearly
/// evenly, and a guess saves most of the cache misses of a binary search.
#[inline]
fn near(len: usize, place: u64, border: impl Fn(usize) -> u64) -> Range<usize> {
    const NEAR: usize = 12;
    if len <= 2 * NEAR {
        return 0..len;
    }
    let (low, high) = (border(0), border(len - 1));
    let guess = (place.saturating_sub(low) as f64 / high.saturating_sub(low) as f64 * len as f64) as usize;
    let start = guess.saturating_sub(NEAR / 2).min(len - NEAR);
    let is_right = (start == 0 || border(start) <= place) && (start + NEAR == len || border(start + NEAR - 1) > place);
    if is_right { start..start + NEAR } else { 0..len }
}

fn target_at(place: u64) -> Target<'static> {
    if place == END { Target::End } else { Target::Place(place) }
}

/// The first eight bytes of a string, as a number.
#[inline]
pub(super) fn head_of(string: &[u8]) -> Option<u64> {
    string.first_chunk().copied().map(u64::from_be_bytes)
}

/// Whether a string sorts behind a key with this head. Most differ there.
#[inline]
pub(super) fn is_above(string: &[u8], key: &[u8], head: Option<u64>) -> bool {
    match (head_of(string), head) {
        (Some(one), Some(other)) if one != other => one > other,
        _ => string > key,
    }
}

/// The way to a leaf, and how many items lie before it.
pub(super) struct Way {
    pub(super) steps: Vec<Step>,
    /// None: it is the root, in the key's cell.
    pub(super) id: Option<u64>,
    pub(super) before: u64,
    /// The steps to this place were left out, since the leaf was known. It mostly changes alone.
    pub(super) skipped: Option<u64>,
}

/// A lookup in a hashed tree that goes down one node at a time.
pub(crate) struct Descent {
    spot: Spot,
    node: u64,
    height: u8,
}

impl Descent {
    /// None: the tree has no nodes.
    pub(crate) fn begin(tree: &Tree, first: &[u8]) -> Option<Descent> {
        tree.root().map(|(root, height)| Descent { spot: (root, place_of(first)), node: root, height })
    }

    /// The node at which it is.
    pub(crate) fn node(&self) -> u64 {
        self.node
    }

    /// The next level, given the bytes of its node. None: that is a leaf, or damaged.
    #[inline]
    pub(crate) fn below(&self, branch: &[u8]) -> Option<Descent> {
        let start = (self.height > 1).then(|| hashed_child(branch, &self.spot.1.to_be_bytes()))??;
        Some(Descent { spot: self.spot, node: head_of(&branch[start..])?, height: self.height - 1 })
    }

    /// Takes each one level down, and removes those that have ended. A leaf that was reached is remembered. A branch that the
    /// transaction has written ends a descent.
    pub(crate) fn step_all(descents: &mut Vec<Descent>, db: &mut Db<'_>) {
        // Neighbours at one node, such as the root, share its lookup.
        for group in descents.chunk_by_mut(|one, other| (one.node, one.height) == (other.node, other.height)) {
            let (node, height) = (group[0].node, group[0].height);
            let mut has_moved = false;
            if height <= 1 {
                group.iter().for_each(|descent| db.remember_leaf(descent.spot, node));
            } else if db.writes.node(node).is_none() {
                let seen = db.keys.node(node, &mut |branch| {
                    for descent in group.iter_mut() {
                        *descent = branch.and_then(|branch| descent.below(branch)).unwrap_or(Descent { height: 0, ..*descent });
                    }
                    has_moved = true;
                });
                has_moved &= seen.is_ok();
            }
            if !has_moved {
                group.iter_mut().for_each(|descent| descent.height = 0);
            }
        }
        descents.retain(|descent| descent.height > 0);
    }
}

impl Way {
    /// Nothing lies behind the leaf.
    pub(super) fn is_last(&self) -> bool {
        self.steps.iter().all(|step| step.is_last)
    }
}

impl Tree {
    /// The child of a branch with `total` items that has the target, or would have it; `before` lie before the branch.
    fn choose(&self, branch: &[u8], target: Target<'_>, (before, total): (u64, u64)) -> Result<Taken, CommandError> {
        if let (Order::Hashed, Target::Key(key)) = (self.shape.order, target)
            && let Some(start) = hashed_child(branch, key)
        {
            let child = Children::new(&branch[start..]).next_child()?.filter(|child| child.len == 0).ok_or_else(damaged)?;
            let (count, end) = (start + size_of::<u64>()..start + child.count_end, start + child.end);
            let (is_last, branch_bytes) = (end == branch.len(), branch.len());
            return Ok(Taken { id: child.id, place: start..end, count, len: 0, before: 0, is_last, branch_bytes });
        }
        let (mut children, mut taken, mut below, mut sum) = (Children::new(branch), None::<Seen<'_>>, 0, 0);
        let head = if let Target::Key(key) = target { head_of(key) } else { None };
        while let Some(child) = children.next_child()? {
            let is_behind = match target {
                Target::Key(key) => is_above(child.from, key, head),
                Target::Position(position) => before + sum > position,
                Target::End => false,
                // It was made a key.
                Target::Place(_) => return Err(damaged()),
            };
            if is_behind && taken.is_some() {
                break;
            }
            (taken, below) = (Some(child), sum);
            sum = child.len.saturating_add(sum);
        }
        let Seen { id, len, start, count_end, end, .. } = taken.ok_or_else(damaged)?;
        let is_last = end == branch.len();
        let left = self.counted(total).checked_sub(below).ok_or_else(damaged)?;
        let len = if is_last { left } else { len };
        if len > left {
            return Err(damaged());
        }
        let count = start + size_of::<u64>()..count_end;
        Ok(Taken { id, place: start..end, count, len, before: below, is_last, branch_bytes: branch.len() })
    }

    /// The offset of the child that has a place, in a branch of a hashed tree.
    pub(super) fn child_at(&self, branch: &[u8], place: u64) -> Result<usize, CommandError> {
        Ok(self.choose(branch, Target::Key(&place.to_be_bytes()), (0, 0))?.place.start)
    }

    /// Shows the leaf that has the target, or would have it, and how many items lie before.
    pub(super) fn look<R>(
        &self,
        db: &mut Db<'_>,
        target: Target<'_>,
        show: impl FnOnce(&[u8], u64) -> Result<R, CommandError>,
    ) -> Result<R, CommandError> {
        let root = match &self.root {
            Root::Leaf(leaf) => return db.work(1).and_then(|()| show(leaf, 0)),
            Root::Node(id) => *id,
        };
        let place = self.place_in(target);
        if let Some(leaf) = place.and_then(|place| db.known_leaf((root, place))) {
            return db.see_node(leaf, |leaf| show(leaf, 0));
        }
        let key = place.map(u64::to_be_bytes);
        let target = key.as_ref().map_or(target, |key| Target::Key(key));
        let (mut id, mut before, mut total) = (root, 0, self.len);
        for _ in 1..self.height {
            let taken = db.see_node(id, |branch| self.choose(branch, target, (before, total)))?;
            (id, before, total) = (taken.id, before + taken.before, taken.len);
        }
        // A command that looks at an item often changes it next.
        if let Some(place) = place {
            db.remember_leaf((root, place), id);
        }
        db.see_node(id, |leaf| {
            prefetch_lines(leaf);
            show(leaf, before)
        })
    }

    /// What stands for a key in the branches of a hashed tree.
    fn place_in(&self, target: Target<'_>) -> Option<u64> {
        match target {
            Target::Key(key) if self.shape.order == Order::Hashed => Some(place_of(key)),
            Target::Place(place) => Some(place),
            _ => None,
        }
    }

    /// The way to that leaf: for a change. It may lack its steps where a change of the leaf changes no count above it.
    pub(super) fn way(&self, db: &mut Db<'_>, target: Target<'_>) -> Result<Way, CommandError> {
        let Root::Node(root) = self.root else {
            db.work(1)?;
            return Ok(Way { steps: Vec::new(), id: None, before: 0, skipped: None });
        };
        let place = if matches!(target, Target::End) { Some(END) } else { self.place_in(target) };
        let Some(place) = place.filter(|_| self.height > 1) else { return self.descend(db, root, target) };
        if let Some(leaf) = db.known_leaf((root, place)) {
            return Ok(Way { steps: Vec::new(), id: Some(leaf), before: 0, skipped: Some(place) });
        }
        let way = self.descend(db, root, target_at(place))?;
        if let Some(leaf) = way.id {
            db.remember_leaf((root, place), leaf);
        }
        Ok(way)
    }

    /// The same way with all of its steps.
    pub(super) fn with_steps(&self, db: &mut Db<'_>, way: Way) -> Result<Way, CommandError> {
        match (way.skipped, &self.root) {
            (Some(place), Root::Node(root)) => self.descend(db, *root, target_at(place)),
            _ => Ok(way),
        }
    }

    fn descend(&self, db: &mut Db<'_>, mut id: u64, target: Target<'_>) -> Result<Way, CommandError> {
        let key = self.place_in(target).map(u64::to_be_bytes);
        let target = key.as_ref().map_or(target, |key| Target::Key(key));
        let (mut steps, mut before, mut total) = (Vec::with_capacity(usize::from(self.height)), 0, self.len);
        for _ in 1..self.height {
            let taken = db.see_node(id, |branch| self.choose(branch, target, (before, total)))?;
            let Taken { id: next, place: child, count, len, before: below, is_last, branch_bytes: len_bytes } = taken;
            steps.push(Step { id, copy: None, len_bytes, child, count, len, total: self.counted(total), is_last });
            (id, before, total) = (next, before + below, len);
        }
        Ok(Way { steps, id: Some(id), before, skipped: None })
    }

    /// The children of a branch with `total` items.
    pub(super) fn children<'a>(&self, branch: &'a [u8], total: u64) -> Result<Vec<Seen<'a>>, CommandError> {
        let mut all = Children::new(branch).all()?;
        if let Some((last, others)) = all.split_last_mut() {
            let others = others.iter().fold(0u64, |sum, child| sum.saturating_add(child.len));
            last.len = self.counted(total).checked_sub(others).ok_or_else(damaged)?;
        }
        Ok(all)
    }

    /// What the way took last has changed, and so do the branches above it.
    pub(super) fn replace(&mut self, db: &mut Db<'_>, mut steps: Vec<Step>, mut change: Change) -> Result<(), CommandError> {
        while let Some(mut step) = steps.pop() {
            let others = step.total.checked_sub(step.len).ok_or_else(damaged)?;
            let (place, row) = match &change {
                Change::Count(len) if *len == step.len => return Ok(()),
                Change::Count(len) if step.is_last => {
                    change = Change::Count(others + len);
                    continue;
                }
                Change::Count(len) => {
                    let mut count = Vec::with_capacity(size_of::<u64>());
                    put_varint(&mut count, *len);
                    (step.count.clone(), count)
                }
                Change::Children(new) => {
                    let mut row = Vec::with_capacity(32 * new.len());
                    new.iter().for_each(|child| put_child(&mut row, child));
                    (step.child.clone(), row)
                }
            };
            let (new, is_alone) = match &change {
                Change::Count(len) => (*len, false),
                // Whether its sisters are there is seen below.
                Change::Children(new) => (new.iter().map(|child| child.len).sum::<u64>(), new.len() < 2),
            };
            let total = others + new;
            // A count grows by a byte at most, which is no reason for a split.
            let stays = matches!(change, Change::Count(_)) || step.len_bytes - place.len() + row.len() <= self.branch_bytes_max();
            if stays && !is_alone && step.copy.is_none() {
                db.edit_node(step.id, place, &row)?;
                change = Change::Count(total);
                continue;
            }
            let id = step.id;
            replace(step.bytes(db)?, place, &row);
            let bytes = step.copy.unwrap_or_default();
            let len = Children::new(&bytes).all()?.len();
            if len > 1 && self.is_one_branch(len, bytes.len()) {
                db.put_node(id, bytes);
                change = Change::Count(total);
                continue;
            }
            let is_last = step.is_last && steps.iter().all(|above| above.is_last);
            let from = steps.last_mut().map_or(Ok(Vec::new()), |above| Ok::<_, CommandError>(above.taken(db)?.from))?;
            let children = self.children(&bytes, total)?.into_iter().map(Seen::to_child).collect();
            change = Change::Children(self.divide_branch(db, id, from, children, is_last));
        }
        let Change::Children(top) = change else { return Ok(()) };
        self.raise(db, top);
        self.lower(db)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn a_guess_finds_what_a_search_of_all_borders_finds() {
        let (mut prng, mut narrowed) = (Prng::new(1), 0);
        for round in 0..4_000 {
            // Even, crowded at one end, and all the same.
            let power = [1, 1, 4, 0][round % 4];
            let mut borders: Vec<u64> = (0..prng.below(200)).map(|at| (10 * at + prng.below(30)).pow(power)).collect();
            borders.sort_unstable();
            let place = prng.below(borders.last().map_or(9, |last| last + 9));
            let near = near(borders.len(), place, |at| borders[at]);
            narrowed += usize::from(power == 1 && near.len() < borders.len());
            let found = near.start + borders[near].partition_point(|border| *border <= place);
            assert_eq!(found, borders.partition_point(|border| *border <= place));
        }
        assert!(narrowed > 1_600, "{narrowed} of 2,000 with even borders");
    }
}
