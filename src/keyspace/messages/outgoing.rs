//! Sends and receives messages over a stream.

use crate::messages::coded::Coded;
use ringkv_io::executor::signal::Signal;
use ringkv_io::{Io, Socket};
use ringkv_peers::stream::Stream;
use ringkv_runtime::conn::MOVED_BYTES_MIN;
use ringkv_runtime::flow::account::Lease;
use ringkv_wire::relay::{HEADER_BYTES, put_header, seal_frame};
use std::borrow::Cow;
use std::cell::{Cell, RefCell};

/// A message is sent in pieces of this size. A flag byte in each says whether more follow.
const PIECE_BYTES: usize = 1 << 20;
const HEAD_BYTES: usize = HEADER_BYTES + 1;
/// The next buffer has room for as much as the last one held, up to this.
const READY_BYTES_MAX: usize = 16 << 10;
/// Room for the archive behind a large payload.
const ARCHIVE_BYTES_USUAL: usize = 256;
/// The largest transaction fits: 3 GiB, and its last request. Offsets have 32 bits.
const MESSAGE_BYTES_MAX: usize = 3_840 << 20;

/// How the messages of a stream are written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Encoding {
    /// See `Coded`. A piece begins with its flag.
    Coded,
    /// See `Archivable`. A piece ends with its flag.
    Archived,
}

/// A message that is sent as a payload of plain bytes, followed by an rkyv archive.
pub trait Archivable: Sized + 'static {
    fn payload(&self) -> &[u8];

    /// A buffer that begins with the payload.
    fn into_payload(self) -> Vec<u8>;

    fn put_archive(&self, out: &mut Vec<u8>);

    /// Reads both parts, and keeps the buffer for the payload. None: they are malformed.
    fn from_archive(message: Cow<'_, [u8]>) -> Option<Self>;
}

/// The first `len` bytes.
#[inline]
pub fn truncated(mut bytes: Cow<'_, [u8]>, len: usize) -> Cow<'_, [u8]> {
    match &mut bytes {
        Cow::Borrowed(bytes) => *bytes = &bytes[..len],
        Cow::Owned(bytes) => bytes.truncate(len),
    }
    bytes
}

/// Appends a message as frames of `wire::relay`.
pub fn put_message(message: &impl Coded, out: &mut Vec<u8>) {
    put_pieces(Encoding::Coded, out, |out| message.put(out));
}

#[inline]
fn put_pieces(encoding: Encoding, out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    let (begun, is_flag_first) = (out.len(), encoding == Encoding::Coded);
    let offset = HEADER_BYTES + usize::from(is_flag_first);
    out.resize(begun + offset, 0);
    fill(out);
    let len = out.len() - begun - offset;
    let pieces = len.div_ceil(PIECE_BYTES).max(1);
    out.resize(begun + len + pieces * HEAD_BYTES, 0);
    // The pieces move apart in place, the last first. A second buffer would cost more than the message itself.
    for index in (0..pieces).rev() {
        let (from, piece_len) = (begun + offset + index * PIECE_BYTES, PIECE_BYTES.min(len - index * PIECE_BYTES));
        let to = from + index * HEAD_BYTES;
        if index > 0 {
            out.copy_within(from..from + piece_len, to);
        }
        out[if is_flag_first { to - 1 } else { to + piece_len }] = u8::from(index + 1 < pieces);
        seal_frame(&mut out[to - offset..][..HEAD_BYTES + piece_len]);
    }
}

/// The next message. None: the stream has ended, or carries nonsense.
pub async fn receive_message<T: Coded>(stream: &mut Stream) -> Option<T> {
    receive_with(stream, Encoding::Coded, None, |message| T::decode(&message).ok()).await
}

/// The same for an archive. The lease grows with a message of several pieces, and the stream is not read while that waits for room.
pub fn receive_archived<T: Archivable>(stream: &mut Stream, lease: Option<&Lease>) -> impl Future<Output = Option<T>> {
    receive_with(stream, Encoding::Archived, lease, T::from_archive)
}

async fn receive_with<T>(
    stream: &mut Stream,
    encoding: Encoding,
    lease: Option<&Lease>,
    read: impl FnOnce(Cow<'_, [u8]>) -> Option<T>,
) -> Option<T> {
    let mut pieces = Vec::new();
    while pieces.len() < MESSAGE_BYTES_MAX {
        let body = stream.receive_buffer().await?;
        let (&has_more, piece) = if encoding == Encoding::Coded { body.split_first() } else { body.split_last() }?;
        if has_more == 0 && pieces.is_empty() {
            let len = piece.len();
            return read(if encoding == Encoding::Coded { piece.into() } else { truncated(body, len) });
        }
        pieces.extend_from_slice(piece);
        drop(body);
        if has_more == 0 {
            // The message may keep this buffer, and the account counts only its length.
            pieces.shrink_to_fit();
            return read(pieces.into());
        }
        stream.io.expect_value(pieces.len());
        if let Some(lease) = lease {
            let bytes = (pieces.len() + PIECE_BYTES).saturating_sub(lease.bytes());
            Box::pin(lease.grow(bytes, bytes)).await;
        }
    }
    None
}

enum Buffer {
    Framed(Vec<u8>),
    /// The frames of a long payload. Each is made when the one before it has left, so the payload is never copied whole.
    Pieces(Box<dyn Iterator<Item = Vec<u8>>>),
}

impl Buffer {
    /// The archive must follow as further pieces.
    fn pieces_of(message: impl Archivable) -> Buffer {
        Buffer::Pieces(Box::new((0..).map_while(move |index| {
            let mut frame = [&[0; HEADER_BYTES], message.payload().chunks(PIECE_BYTES).nth(index)?, &[1]].concat();
            seal_frame(&mut frame);
            Some(frame)
        })))
    }
}

impl Iterator for Buffer {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        match self {
            Buffer::Framed(bytes) => Some(std::mem::take(bytes)).filter(|bytes| !bytes.is_empty()),
            Buffer::Pieces(frames) => frames.next(),
        }
    }
}

/// The messages that wait for a stream. Anybody calls `send` or `send_as`, and one task runs `keep_sending`.
#[derive(Default)]
pub struct Outgoing {
    /// Large payloads and what lies before each of them, and the length of all that.
    buffers: RefCell<Vec<Buffer>>,
    buffered_bytes: Cell<usize>,
    /// What follows them. It is empty only if nothing waits.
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

    /// An archived message hands a large payload over.
    pub fn send_archived(&self, message: impl Archivable) {
        let (bytes, len) = (&mut *self.bytes.borrow_mut(), message.payload().len());
        if bytes.is_empty() {
            self.filled.raise();
        }
        if len >= PIECE_BYTES {
            let before = std::mem::take(bytes);
            put_pieces(Encoding::Archived, bytes, |out| message.put_archive(out));
            self.buffered_bytes.update(|buffered| buffered + before.len() + len + len.div_ceil(PIECE_BYTES) * HEAD_BYTES);
            return self.buffers.borrow_mut().extend([Buffer::Framed(before), Buffer::pieces_of(message)]);
        }
        if len >= MOVED_BYTES_MIN {
            let mut tail = Vec::with_capacity(ARCHIVE_BYTES_USUAL);
            message.put_archive(&mut tail);
            tail.push(0);
            if len + tail.len() <= PIECE_BYTES {
                let mut payload = message.into_payload();
                payload.truncate(len);
                payload.shrink_to_fit();
                put_header(bytes, &payload, &tail);
                self.buffered_bytes.update(|buffered| buffered + bytes.len() + len);
                return self.buffers.borrow_mut().extend([std::mem::replace(bytes, tail), payload].map(Buffer::Framed));
            }
        }
        put_pieces(Encoding::Archived, bytes, |out| {
            out.extend_from_slice(message.payload());
            message.put_archive(out);
        });
    }

    /// These cover the next message.
    pub fn keep_until_sent(&self, reservations: Vec<Lease>) {
        self.reservations.borrow_mut().extend(reservations);
    }

    pub fn waiting_bytes(&self) -> usize {
        self.buffered_bytes.get() + self.bytes.borrow().len()
    }

    pub async fn until_below(&self, bytes: usize) {
        self.emptied.until(|| self.waiting_bytes() < bytes).await;
    }

    pub fn clear(&self) {
        self.buffers.take();
        self.buffered_bytes.take();
        self.bytes.take();
        self.reservations.take();
    }

    /// Returns when the stream has ended.
    pub async fn keep_sending(&self, io: &Io, socket: &Socket) {
        loop {
            self.filled.until(|| self.waiting_bytes() > 0).await;
            let next = Vec::with_capacity(self.bytes.borrow().len().min(READY_BYTES_MAX));
            let (buffers, last, _reservations) = (self.buffers.take(), self.bytes.replace(next), self.reservations.take());
            self.buffered_bytes.set(0);
            self.emptied.raise();
            for bytes in buffers.into_iter().flatten().chain([last]) {
                if io.send(socket, bytes).await.is_err() {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::relay::Frames;

    impl Archivable for Vec<u8> {
        fn payload(&self) -> &[u8] {
            self
        }

        fn into_payload(self) -> Vec<u8> {
            self
        }

        fn put_archive(&self, out: &mut Vec<u8>) {
            out.extend(b"end");
        }

        fn from_archive(message: Cow<'_, [u8]>) -> Option<Vec<u8>> {
            message.strip_suffix(b"end").map(<[u8]>::to_vec)
        }
    }

    #[test]
    fn large_payloads_keep_their_buffers_and_their_order() {
        let lens = [5, MOVED_BYTES_MIN, PIECE_BYTES - 4, 0, PIECE_BYTES - 3, PIECE_BYTES - 2, 2 * PIECE_BYTES, PIECE_BYTES + 1, 5];
        let (out, mut frames, pattern) = (Outgoing::default(), Frames::default(), Vec::from_iter(0..251).repeat(PIECE_BYTES / 100));
        let addresses = lens.map(|len| {
            let message = pattern[..len].to_vec();
            let address = message.as_ptr();
            out.send_archived(message);
            address
        });
        let buffers = Vec::from_iter(out.buffers.take().into_iter().flatten());
        assert_eq!([1, 3].map(|at| buffers[at].as_ptr()), addresses[1..3]);
        let sent = [buffers.concat(), out.bytes.borrow().clone()].concat();
        assert_eq!(out.waiting_bytes(), sent.len());
        frames.feed(&sent);
        for len in lens {
            let mut joined = frames.take().unwrap().to_vec();
            while joined.pop() == Some(1) {
                joined.extend_from_slice(frames.take().unwrap());
            }
            assert!(Vec::from_archive(joined.into()).unwrap() == pattern[..len], "{len}");
        }
    }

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
