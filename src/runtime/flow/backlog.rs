//! The queued output of a connection: its own bytes and shared buffers, in order. There is no I/O here.

use super::account::{Account, Lease, Stage};
use std::collections::VecDeque;
use std::ops::Deref;
use std::rc::{Rc, Weak};

/// Queued replies are stored in pieces of about this size. Each piece is freed when it is sent.
pub(crate) const PIECE_BYTES: usize = 256 * 1024;
/// A larger piece is sent in slices, so that a slow reader shows progress.
pub(crate) const WHOLE_BYTES_MAX: usize = 5 * PIECE_BYTES;
/// Each of those slices is 1 / this of the piece. Smaller ones would take many turns of a busy core.
const LARGE_SLICES: usize = 8;
/// From this size on, a buffer changes hands instead of being copied.
pub const MOVED_BYTES_MIN: usize = 16 * 1024;
/// The memory of a shared buffer beside its bytes.
const SHARED_OVERHEAD_BYTES: usize = 160;

/// Bytes that many connections send. They are charged once, until the last connection has sent them.
#[derive(Clone)]
pub struct SharedBytes(Rc<(Vec<u8>, Lease)>);

impl SharedBytes {
    /// The lease gets the size of the bytes.
    pub fn new(bytes: Vec<u8>, lease: Lease) -> SharedBytes {
        lease.resize(bytes.len() + SHARED_OVERHEAD_BYTES);
        SharedBytes(Rc::new((bytes, lease)))
    }

    /// For a message that cannot wait for room.
    pub fn charged(account: &Rc<Account>, bytes: Vec<u8>) -> SharedBytes {
        SharedBytes::new(bytes, account.charge(Stage::Message, 0))
    }

    pub fn downgrade(&self) -> WeakBytes {
        WeakBytes(Rc::downgrade(&self.0))
    }
}

/// Finds `SharedBytes` again, as long as somebody holds them.
pub struct WeakBytes(Weak<(Vec<u8>, Lease)>);

impl WeakBytes {
    pub fn upgrade(&self) -> Option<SharedBytes> {
        self.0.upgrade().map(SharedBytes)
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0.0
    }
}

/// A part of a connection's output.
pub enum Piece {
    Own(Vec<u8>),
    Shared(SharedBytes),
}

impl Piece {
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        match self {
            Piece::Own(bytes) => bytes,
            Piece::Shared(bytes) => bytes,
        }
    }

    /// The bytes for which the connection does not pay. It pays for the piece's place in a queue.
    #[inline]
    pub fn shared_bytes(&self) -> usize {
        if let Piece::Shared(bytes) = self { bytes.len().saturating_sub(size_of::<Piece>()) } else { 0 }
    }
}

/// A piece counts in full until its last slice is taken.
#[derive(Default)]
pub(crate) struct Backlog {
    pieces: VecDeque<Piece>,
    /// How much of the first piece was taken.
    taken: usize,
    pub bytes: usize,
    pub shared_bytes: usize,
}

impl Backlog {
    pub(crate) fn push(&mut self, piece: Piece) {
        self.bytes += piece.bytes().len();
        self.shared_bytes += piece.shared_bytes();
        self.pieces.push_back(piece);
    }

    pub(crate) fn append(&mut self, bytes: &mut Vec<u8>) {
        match self.pieces.back_mut() {
            _ if bytes.is_empty() => {}
            Some(Piece::Own(last)) if last.len() + bytes.len() <= PIECE_BYTES => {
                self.bytes += bytes.len();
                move_behind(last, bytes);
            }
            _ => {
                let mut piece = Vec::new();
                move_behind(&mut piece, bytes);
                self.push(Piece::Own(piece));
            }
        }
    }

    /// Whether the last slice came from one of the connection's own pieces, which still counts in full.
    pub(crate) fn covers_slice(&self) -> bool {
        self.taken > 0 && matches!(self.pieces.front(), Some(Piece::Own(_)))
    }

    /// The next bytes to send. Shared and small pieces are gathered into a slice of `slice_bytes`.
    pub(crate) fn take(&mut self, mut slice_bytes: usize) -> Vec<u8> {
        if let Some(Piece::Own(own)) = self.pieces.front().filter(|first| first.bytes().len() > WHOLE_BYTES_MAX) {
            slice_bytes = own.len().div_ceil(LARGE_SLICES).min(WHOLE_BYTES_MAX).min(own.len() - self.taken);
        }
        let is_whole =
            |piece: &Piece| matches!(piece, Piece::Own(own) if (slice_bytes.min(self.bytes)..=WHOLE_BYTES_MAX).contains(&own.len()));
        if self.taken == 0
            && self.pieces.front().is_some_and(is_whole)
            && let Some(Piece::Own(own)) = self.pop()
        {
            return own;
        }
        let mut slice = Vec::with_capacity(slice_bytes.min(self.bytes - self.taken));
        while let Some(first) = self.pieces.front().filter(|_| slice.len() < slice_bytes) {
            let rest = &first.bytes()[self.taken..];
            let count = rest.len().min(slice_bytes - slice.len());
            slice.extend_from_slice(&rest[..count]);
            self.taken += count;
            if count == rest.len() {
                self.pop();
            }
        }
        slice
    }

    fn pop(&mut self) -> Option<Piece> {
        let piece = self.pieces.pop_front()?;
        self.bytes -= piece.bytes().len();
        self.shared_bytes -= piece.shared_bytes();
        self.taken = 0;
        if self.pieces.is_empty() {
            self.pieces = VecDeque::new();
        }
        Some(piece)
    }
}

/// Moves `answers` to the end of `out`. A large buffer is handed over rather than copied, if `out` is empty. Otherwise it is shrunk.
pub fn move_behind(out: &mut Vec<u8>, answers: &mut Vec<u8>) {
    if out.is_empty() && answers.capacity() > PIECE_BYTES / 2 {
        *out = std::mem::take(answers);
    } else if answers.len() >= MOVED_BYTES_MIN && out.is_empty() && answers.capacity() - answers.len() <= answers.len() / 8 {
        // The account counts lengths, so the buffer must be almost full.
        std::mem::swap(out, answers);
    } else {
        out.extend_from_slice(answers);
        answers.clear();
        answers.shrink_to(PIECE_BYTES / 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn own_and_shared_bytes_leave_in_order() {
        let (account, mut prng, mut backlog) = (Account::new(1 << 20, None), Prng::new(1), Backlog::default());
        let (mut queued, mut sent) = (Vec::new(), Vec::new());
        for round in 0..=u8::MAX {
            let scale = prng.between(1, 22);
            let mut bytes = vec![round; 1 + prng.below(1 << scale) as usize];
            queued.extend_from_slice(&bytes);
            if prng.one_in(2) {
                backlog.append(&mut bytes)
            } else {
                backlog.push(Piece::Shared(SharedBytes::charged(&account, bytes)))
            }
            while backlog.bytes > 0 && (round == u8::MAX || !prng.one_in(4)) {
                let slice = backlog.take(prng.between(1, 200_000) as usize);
                assert!((1..=WHOLE_BYTES_MAX).contains(&slice.len()));
                sent.extend_from_slice(&slice);
            }
        }
        assert!(sent == queued && backlog.shared_bytes == 0 && account.held() == 0);
    }
}
