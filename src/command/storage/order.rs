//! The order in which small hashes and sets show their elements: as they were added, and sets of whole numbers by size. Programs see that
//! order in Redis, and a scan shows all of them in one page.
//!
//! A collection in its key's own cell has its elements in this order. One that has nodes has them where their hashes say, so its cell also
//! lists a mark of each element in the order of addition: 16 bits of its hash. Elements with equal marks lie in one leaf, in their order.

use crate::storage::tree::{OwnedItem, mark_of};
use ringkv_wire::number::parse_i64;

/// Redis keeps the order of so many elements, none of them longer than this, and of so many whole numbers.
pub(crate) const ORDERED_LEN_MAX: u64 = 128;
const ORDERED_BYTES_MAX: usize = 64;
pub(crate) const NUMBERS_LEN_MAX: u64 = 512;

const LISTED: u8 = 1;
const NUMBERS: u8 = 2;

/// The order of a collection that has nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Row {
    /// As their hashes say.
    #[default]
    Free,
    /// Whole numbers, the smallest first.
    Numbers,
    /// The marks of the elements, as these were added.
    Listed(Vec<u16>),
}

/// Whether an element is one of a small collection.
pub(crate) fn is_short(first: &[u8], second: &[u8]) -> bool {
    first.len() <= ORDERED_BYTES_MAX && second.len() <= ORDERED_BYTES_MAX
}

impl Row {
    /// The order in which these elements are now, if it is to be kept.
    pub(crate) fn of<'a>(is_set: bool, elements: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone) -> Row {
        if elements.clone().nth(NUMBERS_LEN_MAX.max(ORDERED_LEN_MAX) as usize).is_some() {
            return Row::Free;
        }
        let numbers = elements.clone().map(|(first, _)| parse_i64(first));
        if is_set && numbers.clone().all(|number| number.is_some()) && numbers.clone().is_sorted() {
            return if numbers.count() as u64 <= NUMBERS_LEN_MAX { Row::Numbers } else { Row::Free };
        }
        let is_small =
            elements.clone().count() as u64 <= ORDERED_LEN_MAX && elements.clone().all(|(first, second)| is_short(first, second));
        if is_small { Row::Listed(elements.map(|(first, _)| mark_of(first)).collect()) } else { Row::Free }
    }

    /// From what stands behind a tree. A program that knows no order has left it out.
    pub(crate) fn decode(bytes: &[u8]) -> Row {
        match bytes.split_first() {
            Some((&LISTED, marks)) => Row::Listed(marks.as_chunks::<2>().0.iter().map(|&mark| u16::from_le_bytes(mark)).collect()),
            Some((&NUMBERS, _)) => Row::Numbers,
            _ => Row::Free,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Row::Free => {}
            Row::Numbers => out.push(NUMBERS),
            Row::Listed(marks) => {
                out.push(LISTED);
                marks.iter().for_each(|mark| out.extend_from_slice(&mark.to_le_bytes()));
            }
        }
    }

    /// Other elements have the same mark as this one.
    pub(crate) fn has_twins(&self, first: &[u8]) -> bool {
        let mark = mark_of(first);
        matches!(self, Row::Listed(marks) if marks.iter().filter(|other| **other == mark).count() > 1)
    }

    /// An element has gone, which was added behind so many others with its mark.
    pub(crate) fn remove(&mut self, first: &[u8], twins_before: usize) {
        if let Row::Listed(marks) = self {
            let mark = mark_of(first);
            let at = marks.iter().enumerate().filter(|(_, other)| **other == mark).map(|(at, _)| at).nth(twins_before);
            at.inspect(|at| _ = marks.remove(*at));
        }
    }

    /// Puts all elements of a collection, as they lie in its leaves, into their order.
    pub(crate) fn arrange(&self, mut elements: Vec<OwnedItem>) -> Vec<OwnedItem> {
        match self {
            Row::Free => {}
            Row::Numbers => elements.sort_by_cached_key(|(first, _)| parse_i64(first)),
            Row::Listed(marks) if marks.len() == elements.len() => {
                // Both sorts are stable: the first element with a mark is the first that was added.
                let mut places: Vec<usize> = (0..marks.len()).collect();
                places.sort_by_key(|at| marks[*at]);
                elements.sort_by_cached_key(|(first, _)| mark_of(first));
                let mut placed: Vec<(usize, OwnedItem)> = places.into_iter().zip(elements).collect();
                placed.sort_unstable_by_key(|(at, _)| *at);
                return placed.into_iter().map(|(_, element)| element).collect();
            }
            Row::Listed(_) => {}
        }
        elements
    }
}

/// Where a new member lies among those of a packed set, if all are whole numbers: before the first larger one. `leaf` shows members and the
/// places where they begin.
pub(crate) fn place_of_number<'a>(member: &[u8], leaf: impl Iterator<Item = (&'a [u8], usize)>) -> Option<usize> {
    let (number, mut place, mut last) = (parse_i64(member)?, None, None);
    for (other, start) in leaf {
        let other = parse_i64(other)?;
        if last.is_some_and(|last| last >= other) || other == number {
            return None;
        }
        if other > number && place.is_none() {
            place = Some(start);
        }
        last = Some(other);
    }
    place
}
