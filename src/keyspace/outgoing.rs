//! Sends and receives `Coded` messages over a stream.

use crate::coded::Coded;
use ringkv_io::signal::Signal;
use ringkv_io::{Io, Socket};
use ringkv_peers::stream::Stream;
use ringkv_runtime::flow::budget::Reservation;
use ringkv_wire::relay::put_frame;
use std::cell::RefCell;

/// A message is sent in pieces of this size. The first byte of each says whether more follow.
const PIECE_BYTES: usize = 1 << 20;
/// No request of a client, and no answer to one, is longer.
const MESSAGE_BYTES_MAX: usize = 1 << 30;

/// Appends a message as frames of `wire::relay`.
pub fn put_message(message: &impl Coded, out: &mut Vec<u8>) {
    let mut rest = Vec::new();
    put_frame(out, |out| {
        let at = out.len();
        out.push(0);
        message.put(out);
        if out.len() > at + 1 + PIECE_BYTES {
            out[at] = 1;
            rest = out.split_off(at + 1 + PIECE_BYTES);
        }
    });
    out.reserve(rest.len() + rest.len() / 1024);
    for (index, piece) in rest.chunks(PIECE_BYTES).enumerate() {
        put_frame(out, |out| {
            out.push(u8::from((index + 1) * PIECE_BYTES < rest.len()));
            out.extend_from_slice(piece);
        });
    }
}

/// The next message. None: the stream has ended, or carries nonsense.
pub async fn receive_message<T: Coded>(stream: &mut Stream) -> Option<T> {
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
    }
    None
}

/// The messages that wait for a stream. Anybody calls `send`, and one task runs `keep_sending`.
#[derive(Default)]
pub struct Outgoing {
    bytes: RefCell<Vec<u8>>,
    reservations: RefCell<Vec<Reservation>>,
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
    pub fn keep_until_sent(&self, reservations: Vec<Reservation>) {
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
            let next = Vec::with_capacity(self.waiting_bytes().min(4096));
            let (bytes, _reservations) = (self.bytes.replace(next), self.reservations.take());
            self.emptied.raise();
            if io.send(socket, bytes).await.is_err() {
                return;
            }
        }
    }
}
