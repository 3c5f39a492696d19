//! The front of a table's file. A merge consumes its inputs in order of places, and what it is through with goes back to the file system
//! while the rest of the table is still read.
//!
//! Whoever reads blocks holds the file from some offset on, and moves that up as it goes. A front is given back only when nobody holds any
//! of it, so no reader needs to know how long its tree or its table must live. What lies behind the blocks is never given back by itself.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Who still reads a table's blocks, and from where on.
#[derive(Debug, Default)]
pub(crate) struct Front {
    /// Readers by the offset of the first block that they need.
    readers: RefCell<BTreeMap<u64, u32>>,
    /// This process has given the file back up to here.
    pub freed: Cell<u64>,
}

impl Front {
    /// Somebody needs blocks below this offset.
    pub(crate) fn is_read_below(&self, offset: u64) -> bool {
        self.readers.borrow().first_key_value().is_some_and(|(&first, _)| first < offset)
    }

    fn add(&self, offset: u64) {
        *self.readers.borrow_mut().entry(offset).or_default() += 1;
    }

    fn remove(&self, offset: u64) {
        let mut readers = self.readers.borrow_mut();
        let count = readers.get_mut(&offset).expect("a reader is counted as long as it holds");
        *count -= 1;
        if *count == 0 {
            readers.remove(&offset);
        }
    }
}

/// Keeps a table's blocks from an offset on, until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    front: Rc<Front>,
    offset: u64,
}

impl Hold {
    pub(crate) fn new(front: &Rc<Front>, offset: u64) -> Hold {
        front.add(offset);
        Hold { front: front.clone(), offset }
    }

    /// Blocks below this offset are needed no longer.
    pub(crate) fn raise(&mut self, offset: u64) {
        if offset > self.offset {
            self.front.add(offset);
            self.front.remove(self.offset);
            self.offset = offset;
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.front.remove(self.offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_front_is_read_until_its_last_reader_has_moved_on() {
        let front = Rc::new(Front::default());
        assert!(!front.is_read_below(u64::MAX));
        let (mut one, two) = (Hold::new(&front, 0), Hold::new(&front, 100));
        assert!(front.is_read_below(1) && !front.is_read_below(0));
        one.raise(100);
        one.raise(50);
        assert!(!front.is_read_below(100) && front.is_read_below(101));
        one.raise(300);
        assert!(front.is_read_below(101), "the other one still stands there");
        drop(two);
        assert!(!front.is_read_below(300) && front.is_read_below(301));
        drop(one);
        assert!(!front.is_read_below(u64::MAX));
    }
}
