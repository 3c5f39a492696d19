//! Sends and receives `Coded` messages over a stream.

use crate::messages::coded::Coded;
use ringkv_io::signal::Signal;
use ringkv_io::{Io, Socket};
use ringkv_peers::stream::Stream;
use ringkv_runtime::flow::account::Lease;
use ringkv_wire::relay::{HEADER_BYTES, seal_frame};
use std::cell::RefCell;

/// A message is sent in pieces of this size. The first byte of each says whether more follow.
const PIECE_BYTES: usize = 1 << 20;
const HEAD_BYTES: usize = HEADER_BYTES + 1;
/// The next buffer has room for as much as the last one held, up to this.
const READY_BYTES_MAX: usize = 16 << 10;
/// No request of a client, and no answer to one, is longer.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// Appends a message as frames of `wire::relay`.
pub fn put_message(message: &impl Coded, out: &mut Vec<u8>) {
    let start = out.len() + HEAD_BYTES;
    out.resize(start, 0);
    message.put(out);
    let len = out.len() - start;
    let pieces = len.div_ceil(PIECE_BYTES).max(1);
    out.resize(out.len() + (pieces - 1) * HEAD_BYTES, 0);
    // The pieces move apart in place, the last first. A second buffer would cost more than the message itself.
    for index in (0..pieces).rev() {
        let (from, piece_len) = (start + index * PIECE_BYTES, PIECE_BYTES.min(len - index * PIECE_BYTES));
        let to = from + index * HEAD_BYTES;
        if index > 0 {
            out.copy_within(from..from + piece_len, to);
        }
        out[to - 1] = u8::from(index + 1 < pieces);
        seal_frame(&mut out[to - HEAD_BYTES..to + piece_len]);
    }
}

/// The next message. None: the stream has ended, or carries nonsense.
pub async fn receive_message<T: Coded>(stream: &mut Stream) -> Option<T> {
    receive_paying(stream, None).await
}

/// The same. The lease grows with a message of several pieces, and the stream is not read while that waits for room.
pub async fn receive_paying<T: Coded>(stream: &mut Stream, lease: Option<&Lease>) -> Option<T> {
    let mut pieces = Vec::new();
    while pieces.len() < MESSAGE_BYTES_MAX {
        let (has_more, piece) = stream.receive().await?.split_first()?;
        if *has_more == 0 && pieces.is_empty() {
            return T::decode(piece).ok();
        }
        pieces.extend_from_slice(piece);
        if *has_more == 0 {
            return T::decode(&pieces).ok();
        }
        stream.io.expect_value(pieces.len());
        if let Some(lease) = lease {
            let bytes = (pieces.len() + PIECE_BYTES).saturating_sub(lease.bytes());
            Box::pin(lease.grow(bytes, bytes)).await;
        }
    }
    None
}

/// The messages that wait for a stream. Anybody calls `send`, and one task runs `keep_sending`.
#[derive(Default)]
pub struct Outgoing {
    bytes: RefCell<Vec<u8>>,
    reservations: RefCell<Vec<Lease>>,
    filled: Signal,
    emptied: Signal,
}

impl Outgoing {
    pub fn send(&self, message: &impl Coded) {
        let bytes = &mut *self.bytes.borrow_mut();
        if bytes.is_empty() {
            self.filled.raise();
        }
        put_message(message, bytes);
    }

    /// These cover the next message.
    pub fn keep_until_sent(&self, reservations: Vec<Lease>) {
        self.reservations.borrow_mut().extend(reservations);
    }

    pub fn waiting_bytes(&self) -> usize {
        self.bytes.borrow().len()
    }

    pub async fn until_below(&self, bytes: usize) {
        self.emptied.until(|| self.waiting_bytes() < bytes).await;
    }

    pub fn clear(&self) {
        self.bytes.take();
        self.reservations.take();
    }

    /// Returns when the stream has ended.
    pub async fn keep_sending(&self, io: &Io, socket: &Socket) {
        loop {
            self.filled.until(|| self.waiting_bytes() > 0).await;
            let next = Vec::with_capacity(self.waiting_bytes().min(READY_BYTES_MAX));
            let (bytes, _reservations) = (self.bytes.replace(next), self.reservations.take());
            self.emptied.raise();
            if io.send(socket, bytes).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::relay::Frames;

    #[test]
    fn a_message_of_any_length_comes_in_whole_pieces() {
        for len in [0, 5, PIECE_BYTES - 3, PIECE_BYTES - 2, 3 * PIECE_BYTES + 1] {
            let (message, mut out) = ((0..len).map(|at| (at % 251) as u8).collect::<Vec<u8>>(), b"before".to_vec());
            put_message(&message, &mut out);
            let (mut frames, mut joined, mut has_more) = (Frames::default(), Vec::new(), true);
            frames.feed(&out[b"before".len()..]);
            while has_more {
                let (flag, piece) = frames.take().unwrap().split_first().unwrap();
                assert!(piece.len() <= PIECE_BYTES);
                joined.extend_from_slice(piece);
                has_more = *flag == 1;
            }
            assert!(joined == message.encoded() && !frames.is_ready(), "{len}");
        }
    }
}
