//! Long strings in the RDB format. They are written and read in slices, so that their size does not matter.
//!
//! The format has no holes. A string with many is written in its compressed form (LZF), in which a hole takes about 1/80 of its size.

use super::decoder::{Decoder, Input, Sink as ItemSink, TextHead};
use super::put_len;
use super::write::Sink;
use crate::db::{Db, Done};
use crate::migrate::piece::{Item, slices};
use crate::rdb::packed::{STEP_BYTES_MAX, WINDOW_BYTES, WRONG_LENGTH, expand_step};
use crate::storage::pieces::{PIECE_BYTES, Pieces, ZEROS};
use ringkv_base::codec::{Malformed, Reader};

/// The first byte of a compressed string.
const COMPRESSED: u8 = 0xC3;
/// So much is read at once. Compressed bytes expand to at most 88 times as many.
const READ_BYTES: u64 = 32 * 1024;

/// Appends bytes as LZF, without compressing them.
fn put_literals(out: &mut Vec<u8>, bytes: &[u8]) {
    for run in bytes.chunks(32) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

/// A piece of zeros as LZF: one zero, and repetitions of it. The longest repetition has 264 bytes.
fn compressed_hole() -> Vec<u8> {
    let repetitions = ZEROS[1..].chunks(264).flat_map(|run| [0xE0, (run.len() - 9) as u8, 0]);
    [0, 0].into_iter().chain(repetitions).collect()
}

/// Writes a string that is stored in pieces.
pub(super) fn put(db: &mut Db<'_>, pieces: &Pieces, sink: &mut dyn Sink) -> Done {
    // The last piece may be short, so it is always written as it is.
    let full = pieces.len().saturating_sub(1) / PIECE_BYTES;
    let (mut last, mut stored) = (vec![0; pieces.len() - full * PIECE_BYTES], pieces.stored_bytes() as usize / PIECE_BYTES);
    pieces.each(db, full * PIECE_BYTES..pieces.len(), &mut |_, bytes| {
        last.copy_from_slice(bytes);
        stored -= 1;
        Ok(true)
    })?;
    let (hole, literal_len) = (compressed_hole(), |len: usize| len + len.div_ceil(32));
    let packed_len = stored * literal_len(PIECE_BYTES) + (full - stored) * hole.len() + literal_len(last.len());
    let is_compressed = packed_len < pieces.len();
    sink.count(packed_len.min(pieces.len()), 1)?;
    if is_compressed {
        sink.bytes().push(COMPRESSED);
        put_len(sink.bytes(), packed_len as u64);
    }
    put_len(sink.bytes(), pieces.len() as u64);
    let mut written = 0;
    let mut put_piece = |offset: usize, bytes: &[u8]| {
        for _ in (written..offset).step_by(PIECE_BYTES) {
            sink.put(if is_compressed { &hole } else { &ZEROS })?;
        }
        written = offset + bytes.len();
        if is_compressed {
            put_literals(sink.bytes(), bytes)
        } else {
            sink.bytes().extend_from_slice(bytes)
        }
        sink.drain().map(|()| true)
    };
    pieces.each(db, 0..full * PIECE_BYTES, &mut put_piece)?;
    put_piece(full * PIECE_BYTES, &last).map(drop)
}

impl<'a, I: Input<'a>> Decoder<I> {
    /// Reads the bytes behind a string's head, and gives those slices that are not all zero. The first item has only the length.
    pub(super) fn long_string(&mut self, head: TextHead, sink: &mut ItemSink<'_>) -> Result<(), Malformed> {
        let (len, mut left) = (head.len, head.packed_len.unwrap_or(head.len));
        sink(Item::Slice { len, offset: 0, bytes: &[] })?;
        // `window` has the string from `start` on, and all before `given` has gone to the sink.
        let (mut packed, mut window, mut start, mut given) = (Vec::new(), Vec::new(), 0, 0);
        while left > 0 {
            let read = self.input.take(left.min(READ_BYTES) as usize)?;
            left -= read.len() as u64;
            if head.packed_len.is_some() { &mut packed } else { &mut window }.extend_from_slice(&read);
            let mut reader = Reader::new(&packed);
            while reader.rest().len() >= if left == 0 { 1 } else { STEP_BYTES_MAX } {
                expand_step(&mut reader, &mut window)?;
            }
            packed = reader.rest().to_vec();
            let end = start + window.len();
            if end as u64 > len {
                return Err(WRONG_LENGTH);
            }
            let end = if left == 0 { end } else { end - end % PIECE_BYTES };
            (given..end).step_by(PIECE_BYTES / 4).try_for_each(|_| self.input.pause())?;
            slices(given as u64, &window[given - start..end - start])
                .try_for_each(|(offset, bytes)| sink(Item::Slice { len, offset, bytes }))?;
            given = end;
            start += window.drain(..(given - start).saturating_sub(WINDOW_BYTES)).len();
        }
        if given as u64 == len { Ok(()) } else { Err(WRONG_LENGTH) }
    }
}
