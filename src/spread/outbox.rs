//! Delivery of committed writes from a coordinator to one host, in order and exactly once.
//!
//! The coordinator logs a host's writes as a numbered *row*, in the record that commits the command. It sends the row when that record
//! is decided. The host stores the writes and the row's number, its *mark*, in one batch, and skips rows up to its mark. It acknowledges
//! when the batch is decided. Then the coordinator deletes the row.
//!
//! A *position* is a sequence number in the partition's own log. Row numbers are above 0 and may have gaps. They must increase across
//! restarts and changes of leader, even if the outbox was empty: a host takes a lower number for a repeat, and drops its writes.

use std::collections::VecDeque;

#[derive(Debug)]
struct Entry<R> {
    number: u64,
    position: u64,
    bytes: usize,
    row: R,
}

/// The coordinator's rows for one host. Each passes `push`, `next_due`, `acknowledge` and `pop_acknowledged`.
#[derive(Debug)]
pub struct Outbox<R> {
    entries: VecDeque<Entry<R>>,
    /// How many entries at the front were sent.
    sent: usize,
    /// How many entries at the front were acknowledged.
    acknowledged: usize,
    last_number: u64,
    bytes: usize,
}

impl<R> Default for Outbox<R> {
    fn default() -> Outbox<R> {
        Outbox { entries: VecDeque::new(), sent: 0, acknowledged: 0, last_number: 0, bytes: 0 }
    }
}

impl<R> Outbox<R> {
    /// Adds a row that was logged at `position`.
    ///
    /// # Panics
    /// If `number` is not above all earlier ones.
    pub fn push(&mut self, number: u64, position: u64, bytes: usize, row: R) {
        assert!(number > self.last_number, "row {number} follows row {}", self.last_number);
        self.last_number = number;
        self.bytes += bytes;
        self.entries.push_back(Entry { number, position, bytes, row });
    }

    /// The next unsent row and its number, if the log is decided up to it. The row then counts as sent.
    pub fn next_due(&mut self, decided: u64) -> Option<(u64, &R)> {
        let entry = self.entries.get(self.sent).filter(|entry| entry.position <= decided)?;
        self.sent += 1;
        Some((entry.number, &entry.row))
    }

    /// Notes that the host has decided all rows up to `number`.
    pub fn acknowledge(&mut self, number: u64) {
        self.acknowledged = self.acknowledged.max(self.entries.partition_point(|entry| entry.number <= number));
        self.sent = self.sent.max(self.acknowledged);
    }

    /// Removes the oldest row if it is acknowledged. The caller then deletes it from its log.
    pub fn pop_acknowledged(&mut self) -> Option<(u64, R)> {
        self.acknowledged = self.acknowledged.checked_sub(1)?;
        let entry = self.entries.pop_front().expect("an acknowledged row is in the outbox");
        self.sent -= 1;
        self.bytes -= entry.bytes;
        Some((entry.number, entry.row))
    }

    /// Makes all unacknowledged rows due again, for a new line.
    pub fn rewind(&mut self) {
        self.sent = self.acknowledged;
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The sum of the rows' sizes, as given to `push`.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

/// The host's record of one coordinator's rows. Each passes `is_new`, `stored` and `acknowledgement`.
#[derive(Debug)]
pub struct Inbox {
    mark: u64,
    /// The number and position of each row that is not yet acknowledged.
    pending: VecDeque<(u64, u64)>,
}

impl Inbox {
    /// `mark` is the highest row number in the host's log, or 0.
    pub fn new(mark: u64) -> Inbox {
        Inbox { mark, pending: VecDeque::new() }
    }

    /// Whether the row's writes must be stored. Otherwise it is a repeat.
    pub fn is_new(&self, number: u64) -> bool {
        number > self.mark
    }

    /// Notes that a row was logged at `position`. For a skipped repeat, pass the log's last position: it is acknowledged again.
    pub fn stored(&mut self, number: u64, position: u64) {
        self.mark = self.mark.max(number);
        self.pending.push_back((number, position));
    }

    /// The highest row number that was decided since the last call.
    pub fn acknowledgement(&mut self, decided: u64) -> Option<u64> {
        let count = self.pending.iter().take_while(|(_, position)| *position <= decided).count();
        self.pending.drain(..count).map(|(number, _)| number).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_leave_when_decided_and_stay_until_acknowledged() {
        let mut outbox = Outbox::default();
        outbox.push(10, 1, 3, 'a');
        outbox.push(25, 2, 4, 'b');
        assert_eq!(outbox.next_due(1), Some((10, &'a')));
        assert_eq!(outbox.next_due(1), None);
        assert_eq!(outbox.next_due(2), Some((25, &'b')));
        assert_eq!(outbox.pop_acknowledged(), None);
        outbox.acknowledge(10);
        outbox.rewind();
        assert_eq!(outbox.next_due(2), Some((25, &'b')));
        assert_eq!(outbox.pop_acknowledged(), Some((10, 'a')));
        assert_eq!((outbox.len(), outbox.bytes()), (1, 4));
        outbox.acknowledge(99);
        outbox.push(30, 3, 5, 'c');
        assert_eq!(outbox.pop_acknowledged(), Some((25, 'b')));
        assert_eq!(outbox.pop_acknowledged(), None, "an acknowledgement does not cover later rows");
    }

    #[test]
    fn a_repeat_is_skipped_and_acknowledged_again() {
        let mut inbox = Inbox::new(10);
        assert!(!inbox.is_new(10) && inbox.is_new(11));
        inbox.stored(25, 7);
        assert_eq!([6, 7, 7].map(|decided| inbox.acknowledgement(decided)), [None, Some(25), None]);
        inbox.stored(10, 8);
        assert!(!inbox.is_new(25));
        inbox.stored(25, 8);
        assert_eq!([7, 8].map(|decided| inbox.acknowledgement(decided)), [None, Some(25)]);
    }
}
