//! Sorted trees in which several items may have the same key. Such items are told apart by their positions. The elements of a large JSON
//! array are stored that way, so an insertion renumbers nothing.
//!
//! A border may then equal keys on both of its sides. A search for any other key is not affected.

use super::{Item, Items, Target, Tree, put_item};
use crate::db::{CommandError, Db, Done, damaged};
use ringkv_base::bytes::differ;

/// Names an item by its position, or by a key that only it has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Address<'a> {
    Position(u64),
    Key(&'a [u8]),
}

impl Tree {
    /// The item of a leaf with `before` items before it.
    fn addressed<'a>(&self, leaf: &'a [u8], before: u64, address: Address<'_>) -> Result<Option<Item<'a>>, CommandError> {
        let mut items = Items::new(leaf, self.shape);
        match address {
            Address::Key(key) => items.find(|item| super::is_same(item.first, key)),
            Address::Position(position) => {
                (before..position).try_for_each(|_| items.next_item().map(drop)).and_then(|()| items.next_item())
            }
        }
    }

    /// Calls `show` with the item at a position, if there is one.
    pub(crate) fn see_at<R>(&self, db: &mut Db<'_>, position: u64, show: impl FnOnce(Option<Item<'_>>) -> R) -> Result<R, CommandError> {
        if position >= self.len {
            return Ok(show(None));
        }
        self.look(db, Target::Position(position), |leaf, before| Ok(show(self.addressed(leaf, before, Address::Position(position))?)))
    }

    /// Replaces the second string of an item, and returns the length of the old one. Only the bytes that differ are written.
    pub(crate) fn set_second(&mut self, db: &mut Db<'_>, address: Address<'_>, second: &[u8]) -> Result<usize, CommandError> {
        let target = match address {
            Address::Position(position) => Target::Position(position),
            Address::Key(key) => Target::Key(key),
        };
        let way = self.way(db, target)?;
        let mut new = Vec::with_capacity(second.len() + 32);
        let (item, changed, leaf_len, had) = self.see_leaf(db, &way, |leaf| {
            let item = self.addressed(leaf, way.before, address)?.ok_or_else(damaged)?;
            put_item(&mut new, self.shape, item.first, second);
            Ok((item.range(), differ(&leaf[item.range()], &new), leaf.len(), item.second.len()))
        })?;
        let new = &new[changed.start..new.len() - (item.len() - changed.end)];
        self.splice(db, way, (item.start + changed.start..item.start + changed.end, leaf_len), new, 0).map(|()| had)
    }

    /// Adds an item behind all items whose keys are not above its own.
    pub(crate) fn put_last(&mut self, db: &mut Db<'_>, first: &[u8], second: &[u8]) -> Done {
        let way = self.way(db, Target::Key(first))?;
        let (at, len) = self.see_leaf(db, &way, |leaf| {
            Ok((Items::new(leaf, self.shape).find(|item| item.first > first)?.map_or(leaf.len(), |item| item.start), leaf.len()))
        })?;
        self.put_at(db, way, (at..at, len), (first, second), true)
    }

    /// Adds an item before the one at a position, which has the same key.
    pub(crate) fn put_before(&mut self, db: &mut Db<'_>, position: u64, first: &[u8], second: &[u8]) -> Done {
        let way = self.way(db, Target::Position(position))?;
        let (place, len) = self.at(db, &way, position)?;
        self.put_at(db, way, (place.start..place.start, len), (first, second), true)
    }

    /// Removes up to `most` items from a position on, as far as they lie in one leaf. Returns their bytes and their number.
    pub(crate) fn take_run(&mut self, db: &mut Db<'_>, position: u64, most: u64) -> Result<(Vec<u8>, u64), CommandError> {
        let way = self.way(db, Target::Position(position))?;
        let (run, start, count, len) = self.see_leaf(db, &way, |leaf| {
            let start = self.addressed(leaf, way.before, Address::Position(position))?.ok_or_else(damaged)?.start;
            let (mut items, mut end, mut count) = (Items::new(&leaf[start..], self.shape), start, 0);
            while count < most
                && let Some(item) = items.next_item()?
            {
                (end, count) = (start + item.end, count + 1);
            }
            Ok((leaf[start..end].to_vec(), start, count, leaf.len()))
        })?;
        self.splice(db, way, (start..start + run.len(), len), &[], -(count as i64))?;
        Ok((run, count))
    }
}
