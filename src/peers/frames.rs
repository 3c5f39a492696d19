//! Cuts the chunks of a stream into frames of `wire::relay`. There is no I/O here.
//!
//! A frame that lies whole in a chunk is read in place. Any other body is assembled in a buffer of its size, which the caller may keep.

use ringkv_base::checksum::hash64;
use ringkv_io::Chunk;
use ringkv_wire::relay::{FRAME_BYTES_MAX, HEADER_BYTES};
use std::borrow::Cow;

/// Call `feed` until `advance` returns true, and then `take`.
#[derive(Default)]
pub(crate) struct Frames {
    chunk: Option<Chunk>,
    /// So much of the chunk is consumed.
    at: usize,
    /// What has arrived of the next frame.
    header: [u8; HEADER_BYTES],
    header_len: usize,
    body: Vec<u8>,
}

fn body_len(header: &[u8; HEADER_BYTES]) -> usize {
    u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize
}

impl Frames {
    fn rest(&self) -> &[u8] {
        &self.chunk.as_deref().unwrap_or_default()[self.at..]
    }

    pub(crate) fn feed(&mut self, chunk: Chunk) {
        debug_assert!(self.rest().is_empty(), "the last chunk is consumed");
        (self.chunk, self.at) = (Some(chunk), 0);
    }

    /// Frees the chunk if it is consumed.
    pub(crate) fn release(&mut self) {
        if self.rest().is_empty() {
            (self.chunk, self.at) = (None, 0);
        }
    }

    /// After `take`: whether the chunk has another whole frame.
    pub(crate) fn has_next(&self) -> bool {
        self.rest().split_first_chunk().is_some_and(|(header, rest)| rest.len() >= body_len(header))
    }

    /// Returns whether a frame is ready. Otherwise the chunk is consumed. None: the frame is too long.
    pub(crate) fn advance(&mut self) -> Option<bool> {
        let Some(chunk) = self.chunk.as_deref() else { return Some(false) };
        let count = (HEADER_BYTES - self.header_len).min(chunk.len() - self.at);
        self.header[self.header_len..][..count].copy_from_slice(&chunk[self.at..][..count]);
        self.header_len += count;
        self.at += count;
        if self.header_len == HEADER_BYTES {
            let (len, rest) = (Some(body_len(&self.header)).filter(|len| *len <= FRAME_BYTES_MAX)?, &chunk[self.at..]);
            if self.body.is_empty() && rest.len() >= len {
                return Some(true);
            }
            let missing = len - self.body.len();
            let count = missing.min(rest.len());
            self.body.reserve_exact(if count > 0 { missing } else { 0 });
            self.body.extend_from_slice(&rest[..count]);
            self.at += count;
            if count == missing {
                return Some(true);
            }
        }
        self.release();
        Some(false)
    }

    /// The body of the frame that is ready. None: its checksum is wrong.
    pub(crate) fn take(&mut self) -> Option<Cow<'_, [u8]>> {
        self.header_len = 0;
        let body = if self.body.is_empty() {
            let start = self.at;
            self.at += body_len(&self.header);
            Cow::Borrowed(&self.chunk.as_deref()?[start..self.at])
        } else {
            Cow::Owned(std::mem::take(&mut self.body))
        };
        (hash64(&body).to_le_bytes() == self.header[4..]).then_some(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::relay::put_frame;

    fn bodies_of(bytes: &[u8], chunk_bytes: usize) -> Option<Vec<Vec<u8>>> {
        let (mut frames, mut bodies) = (Frames::default(), Vec::new());
        for chunk in bytes.chunks(chunk_bytes) {
            frames.feed(chunk.to_vec().into());
            while frames.advance()? {
                bodies.push(frames.take()?.into_owned());
            }
            assert!(frames.chunk.is_none());
        }
        Some(bodies)
    }

    #[test]
    fn chunks_may_end_anywhere_and_damage_is_found() {
        let (bodies, mut bytes) = ([5, 0, 90, 1, 0].map(|len| Vec::from_iter(0..len)), Vec::new());
        bodies.iter().for_each(|body| put_frame(&mut bytes, |out| out.extend_from_slice(body)));
        for chunk_bytes in 1..=bytes.len() {
            let found = bodies_of(&bytes, chunk_bytes).unwrap();
            assert!(found == bodies && found.iter().all(|body| body.capacity() == body.len()));
            for at in [0, 3, 4, HEADER_BYTES, 100] {
                let mut damaged = bytes.clone();
                damaged[at] ^= 4;
                assert_eq!(bodies_of(&damaged, chunk_bytes), None);
            }
        }
    }
}
