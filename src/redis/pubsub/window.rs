//! The rules of flow control for push messages: how much a core has outstanding, and who waits for it. There is no I/O here.
//!
//! A message is *in transit* from its command until all receiving cores have acknowledged it. A receiver is *congested* while the unread
//! messages of its subscribers fill its account. It still takes messages, but they count as *excess* until the congestion ends.
//!
//! | sender | waits while |
//! | --- | --- |
//! | a publisher of more than `SMALL_BYTES_MAX` at a time | there is any excess; before it runs, also while the window is full |
//! | any other publisher | small messages have made a window of excess |
//! | all writers | commits have added a second window to a full one. Nobody knows in advance which writes publish |

use std::collections::BTreeMap;

const SMALL_BYTES_MAX: usize = 8 * 1024;
/// An acknowledgement is requested when 1 / this of the window lacks one.
const ACK_PART: usize = 4;

/// The bytes that a receiver was sent during its congestion.
#[derive(Default)]
struct Excess {
    all: usize,
    small: usize,
}

#[derive(Default)]
pub(crate) struct Window {
    size: usize,
    /// The bytes that wait for their commits.
    held: usize,
    /// Running totals of bytes.
    sent: usize,
    acknowledged: usize,
    congested: BTreeMap<usize, Excess>,
    /// What commits have added since the window was last found open.
    overdraft: usize,
}

impl Window {
    pub(crate) fn new(size: usize) -> Window {
        Window { size, ..Window::default() }
    }

    pub(crate) fn hold(&mut self, bytes: usize) {
        self.held += bytes;
    }

    pub(crate) fn release(&mut self, bytes: usize) {
        self.held -= bytes;
    }

    pub(crate) fn send(&mut self, bytes: usize) {
        self.sent += bytes;
    }

    /// Pass it to `acknowledge` once all that was sent so far has arrived.
    pub(crate) fn position(&self) -> usize {
        self.sent
    }

    pub(crate) fn acknowledge(&mut self, position: usize) {
        self.acknowledged = self.acknowledged.max(position);
    }

    pub(crate) fn needs_ack(&self) -> bool {
        self.sent - self.acknowledged > self.size / ACK_PART
    }

    /// What the account is charged. Bytes for which nobody requests an acknowledgement are free.
    pub(crate) fn charged(&self) -> usize {
        self.held + if self.needs_ack() { self.sent - self.acknowledged } else { 0 }
    }

    pub(crate) fn set_congested(&mut self, receiver: usize, is_congested: bool) {
        if is_congested {
            self.congested.entry(receiver).or_default();
        } else {
            self.congested.remove(&receiver);
        }
    }

    pub(crate) fn congested(&self) -> impl Iterator<Item = usize> {
        self.congested.keys().copied()
    }

    /// Counts a message as excess if its receiver is congested, and returns whether it is.
    pub(crate) fn count_excess(&mut self, receiver: usize, bytes: usize) -> bool {
        let Some(excess) = self.congested.get_mut(&receiver) else { return false };
        excess.all += bytes;
        excess.small += if bytes <= SMALL_BYTES_MAX { bytes } else { 0 };
        true
    }

    pub(crate) fn outstanding(&self) -> usize {
        self.held + self.sent - self.acknowledged + self.congested.values().map(|excess| excess.all).sum::<usize>()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.outstanding() > self.size
    }

    /// Whether a command may run that is known to publish so many bytes.
    pub(crate) fn may_publish(&self, bytes: usize) -> bool {
        bytes <= SMALL_BYTES_MAX || !self.is_full() && self.may_reply(bytes)
    }

    /// Whether commands that have published so many bytes may get their replies.
    pub(crate) fn may_reply(&self, bytes: usize) -> bool {
        self.congested.values().all(|excess| if bytes <= SMALL_BYTES_MAX { excess.small <= self.size } else { excess.all == 0 })
    }

    /// Counts a commit, before which so much was `outstanding`. Returns whether writes must pause while the window is full.
    pub(crate) fn count_commit(&mut self, before: usize) -> bool {
        let added = self.outstanding().saturating_sub(before);
        self.overdraft = if before > self.size { self.overdraft + added } else { 0 };
        added > 0 && self.overdraft > self.size
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 1_000_000;
    const LARGE: usize = SMALL_BYTES_MAX + 1;

    #[test]
    fn a_message_of_any_size_passes_alone_and_counts_until_it_is_acknowledged() {
        let mut window = Window::new(SIZE);
        assert!(window.may_publish(9 * SIZE));
        window.hold(9 * SIZE);
        assert!(!window.may_publish(LARGE) && window.may_publish(100) && !window.needs_ack());
        window.release(9 * SIZE);
        window.send(9 * SIZE);
        assert!(!window.may_publish(LARGE) && window.needs_ack() && window.charged() == 9 * SIZE);
        let position = window.position();
        window.send(100);
        window.acknowledge(position);
        window.acknowledge(0);
        assert!(window.may_publish(LARGE) && !window.needs_ack() && window.charged() == 0);
    }

    #[test]
    fn congestion_stops_large_publishers_first() {
        let mut window = Window::new(SIZE);
        window.set_congested(1, true);
        assert!(!window.count_excess(2, LARGE) && window.may_reply(LARGE), "another receiver");
        assert!(window.count_excess(1, 2 * SIZE) && !window.may_reply(LARGE) && !window.may_publish(LARGE));
        assert_eq!((0..SIZE).take_while(|_| window.count_excess(1, 1000) && window.may_reply(1000)).count(), SIZE / 1000);
        window.set_congested(1, false);
        assert!(window.may_reply(1000) && window.may_publish(LARGE));
    }

    #[test]
    fn writes_pause_for_a_flood_of_commits_but_not_for_one() {
        let mut window = Window::new(SIZE);
        for _ in 0..2 {
            let pauses = [40 * SIZE, SIZE, 1, 0].map(|bytes| {
                let before = window.outstanding();
                window.send(bytes);
                window.count_commit(before)
            });
            assert_eq!(pauses, [false, false, true, false]);
            window.acknowledge(window.position());
        }
    }
}
