//! What a core has for another one in a turn: rows of equal size, each with some bytes, which lie one behind another.
//!
//! Two buffers a turn instead of an allocation a request, made on one core and freed on another. They go back and forth: whoever has read a
//! bundle sends its own next one in the same buffers.

/// See the module.
#[derive(Debug)]
pub struct Bundle<T> {
    /// Each with the end of its bytes.
    rows: Vec<(T, usize)>,
    bytes: Vec<u8>,
}

impl<T> Default for Bundle<T> {
    fn default() -> Bundle<T> {
        Bundle { rows: Vec::new(), bytes: Vec::new() }
    }
}

impl<T> Bundle<T> {
    /// Adds a row; `write` appends its bytes.
    pub fn push(&mut self, row: T, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.bytes);
        self.rows.push((row, self.bytes.len()));
    }

    pub fn len(&self) -> usize {
        self.rows.len()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The rows with their bytes, in the order of pushing.
    pub fn iter(&self) -> impl Iterator<Item = (&T, &[u8])> {
        let mut begin = 0;
        self.rows.iter().map(move |(row, end)| (row, &self.bytes[std::mem::replace(&mut begin, *end)..*end]))
    }

    /// Takes out the rows that are `wanted`, with their bytes.
    pub(crate) fn extract(&mut self, wanted: impl Fn(&T) -> bool) -> Bundle<T>
    where
        T: Clone,
    {
        let (mut taken, mut left) = (Bundle::default(), Bundle::default());
        if self.rows.iter().any(|(row, _)| wanted(row)) {
            for (row, bytes) in self.iter() {
                let part = if wanted(row) { &mut taken } else { &mut left };
                part.push(row.clone(), |out| out.extend_from_slice(bytes));
            }
            *self = left;
        }
        taken
    }

    /// The same buffers without anything in them, unless they have grown beyond `bytes_max`.
    pub fn emptied(mut self, bytes_max: usize) -> Bundle<T> {
        if self.bytes.capacity() > bytes_max {
            return Bundle::default();
        }
        self.rows.clear();
        self.bytes.clear();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_come_back_with_their_bytes_and_large_buffers_are_not_kept() {
        let mut bundle = Bundle::default();
        for (row, bytes) in [(1, &b"one"[..]), (2, b""), (3, b"three")] {
            bundle.push(row, |out| out.extend_from_slice(bytes));
        }
        assert_eq!(bundle.iter().collect::<Vec<_>>(), [(&1, &b"one"[..]), (&2, b""), (&3, b"three")]);
        let mut bundle = bundle.emptied(64);
        assert!(bundle.is_empty() && bundle.bytes.capacity() >= 8);
        bundle.push(4, |out| out.resize(65, 0));
        assert_eq!(bundle.emptied(64).bytes.capacity(), 0);
    }
}
