//! The frames that wait for another replica. A large entry is shared with the log, and copied only piece by piece. Pure.

use ringkv_cluster::raft::codec::{Envelope, Payload, put_envelope};
use ringkv_cluster::raft::interval::Note;
use ringkv_wire::relay::{put_frame, put_frame_head};
use std::collections::VecDeque;
use std::rc::Rc;

/// Messages with entries are dropped while this many bytes wait. Other messages are small, and have the higher bound.
const ENTRIES_BYTES_MAX: usize = 8 << 20;
const FRAMES_BYTES_MAX: usize = 32 << 20;
const PIECE_BYTES: usize = 256 * 1024;

#[derive(Default)]
pub(crate) struct SendQueue {
    /// Each large payload, with the bytes before it.
    large: VecDeque<(Vec<u8>, Payload)>,
    /// So much of the first one is taken.
    taken_bytes: usize,
    /// What follows the last one.
    frames: Vec<u8>,
}

impl SendQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.large.is_empty() && self.frames.is_empty()
    }

    /// The payload that is being sent does not count.
    fn waiting_bytes(&self) -> usize {
        self.frames.len() + self.large.iter().skip(1).map(|(head, payload)| head.len() + payload.len()).sum::<usize>()
    }

    pub(crate) fn push(&mut self, envelope: &Envelope) {
        if self.waiting_bytes() >= if envelope.entry_bytes().is_some() { ENTRIES_BYTES_MAX } else { FRAMES_BYTES_MAX } {
            return;
        }
        match envelope.split(PIECE_BYTES) {
            None => put_frame(&mut self.frames, |out| put_envelope(out, envelope)),
            // Raft repeats an entry that takes long.
            Some((_, payload)) if self.large.iter().any(|(_, queued)| Rc::ptr_eq(queued, &payload)) => {}
            Some((head, payload)) => {
                put_frame_head(&mut self.frames, &head, &payload);
                self.large.push_back((std::mem::take(&mut self.frames), payload));
            }
        }
    }

    pub(crate) fn push_note(&mut self, note: &Note) {
        if self.waiting_bytes() < FRAMES_BYTES_MAX {
            put_frame(&mut self.frames, |out| note.put(out));
        }
    }

    /// The next bytes to send.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        let Some((head, payload)) = self.large.front_mut() else { return std::mem::take(&mut self.frames) };
        let (mut bytes, end) = (std::mem::take(head), payload.len().min(self.taken_bytes + PIECE_BYTES));
        bytes.extend_from_slice(&payload[self.taken_bytes..end]);
        self.taken_bytes = end;
        if end == payload.len() {
            self.large.pop_front();
            self.taken_bytes = 0;
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_cluster::raft::message::{Body, Data, Entry, EntryId, Message};

    fn append(bytes: usize) -> Envelope {
        let entry = Some(Entry { term: 2, data: Data::Batch((0..bytes).map(|at| (at % 251) as u8).collect()) });
        let body = Body::Append { prev: EntryId { term: 1, index: 7 }, entry, commit: 3, min_match_index: 2 };
        Envelope::Raft { generation: None, message: Message { term: 2, body } }
    }

    #[test]
    fn large_entries_leave_once_in_small_pieces_as_ordinary_frames() {
        let envelopes = [9, 3 * PIECE_BYTES + 1, 10, PIECE_BYTES, 11].map(append);
        let (mut queue, mut wanted, mut sent) = (SendQueue::default(), Vec::new(), Vec::new());
        for envelope in &envelopes {
            queue.push(envelope);
            put_frame(&mut wanted, |out| put_envelope(out, envelope));
        }
        queue.push(&envelopes[1]);
        while !queue.is_empty() {
            let piece = queue.take();
            assert!(piece.len() < PIECE_BYTES + 100);
            sent.extend(piece);
        }
        assert!(sent == wanted);
    }
}
