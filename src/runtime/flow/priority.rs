//! Chooses the class of a connection's task. Pure.
//!
//! A connection that sends only a few gets at a time goes ahead of the others. So a burst of writes does not hold up the readers.

use ringkv_io::Class;

/// A connection goes ahead after this many gets in a row.
const GETS_MIN: u32 = 32;
/// It must not send more than this many at once.
const CHUNK_GETS_MAX: u32 = 4;

/// What one connection has asked for lately.
#[derive(Default)]
pub struct Priority {
    gets_in_a_row: u32,
    in_chunk: u32,
}

impl Priority {
    pub fn note(&mut self, is_get: bool) {
        self.gets_in_a_row = if is_get { self.gets_in_a_row.saturating_add(1) } else { 0 };
        self.in_chunk = self.in_chunk.saturating_add(1);
    }

    /// The class for the next chunk. A chunk without a whole request is part of a large one.
    #[inline]
    pub fn end_chunk(&mut self) -> Class {
        let is_small = (1..=CHUNK_GETS_MAX).contains(&std::mem::take(&mut self.in_chunk));
        if is_small && self.gets_in_a_row >= GETS_MIN { Class::Read } else { Class::Foreground }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_of_few_gets_goes_ahead() {
        let mut priority = Priority::default();
        let mut goes_ahead = |are_gets: &[bool]| {
            are_gets.iter().for_each(|is_get| priority.note(*is_get));
            priority.end_chunk() == Class::Read
        };
        for _ in 0..2 {
            assert_eq!((1..100).find(|_| goes_ahead(&[true])), Some(GETS_MIN));
            assert_eq!([&[true; 16][..], &[true], &[], &[true; 4], &[true, false]].map(&mut goes_ahead), [false, true, false, true, false]);
        }
    }
}
