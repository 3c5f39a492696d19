//! Cuts what arrives over a link into the messages of its streams. There is no I/O here.
//!
//! The bytes of a data frame are passed on as they arrive, so they are never assembled here. The frames within a stream have checksums.

use ringkv_base::codec::Malformed;
use ringkv_wire::frame::{Frame, HEADER_BYTES};
use ringkv_wire::peer_stream::{DATA, PIECE_BYTES_MAX, StreamMessage};
use std::ops::Range;

/// A data frame ends with the offset and the length of its bytes. No other frame has a longer body.
const TAIL_BYTES: usize = 8;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// These bytes of the chunk are the next ones of the stream.
    Data(Range<usize>),
    Message(StreamMessage),
}

#[derive(Default)]
pub(super) struct LinkReader {
    /// What has arrived of the current frame, without the bytes of the stream.
    fixed: [u8; HEADER_BYTES + TAIL_BYTES],
    fixed_len: usize,
    /// How many of those bytes were passed on.
    passed: usize,
}

impl LinkReader {
    /// Returns whether `fixed` has `len` bytes now.
    fn fill(&mut self, len: usize, chunk: &[u8], at: &mut usize) -> bool {
        let count = len.saturating_sub(self.fixed_len).min(chunk.len() - *at);
        self.fixed[self.fixed_len..][..count].copy_from_slice(&chunk[*at..][..count]);
        self.fixed_len += count;
        *at += count;
        self.fixed_len >= len
    }

    fn field<const N: usize>(&self, offset: usize) -> [u8; N] {
        *self.fixed[offset..].first_chunk().expect("a field of the header or of the tail")
    }

    /// The next arrival from `at` on, with the id of its frame. None: the chunk is consumed.
    pub(super) fn next(&mut self, chunk: &[u8], at: &mut usize) -> Result<Option<(u64, Arrival)>, Malformed> {
        while self.fill(HEADER_BYTES, chunk, at) {
            let len = u32::from_le_bytes(self.field(0)) as usize;
            let (kind, id) = (u16::from_le_bytes(self.field(4)), u64::from_le_bytes(self.field(8)));
            let data_len = len.saturating_sub(TAIL_BYTES);
            if data_len > PIECE_BYTES_MAX || (kind == DATA) != (data_len > 0) {
                return Err(Malformed("a frame of a stream is empty or too long"));
            }
            let data = *at..chunk.len().min(*at + data_len - self.passed);
            if !data.is_empty() {
                (*at, self.passed) = (data.end, self.passed + data.len());
                return Ok(Some((id, Arrival::Data(data))));
            }
            if !self.fill(HEADER_BYTES + len - data_len, chunk, at) {
                break;
            }
            (self.fixed_len, self.passed) = (0, 0);
            if kind != DATA {
                let message = StreamMessage::decode(&Frame { kind, flags: 0, id, body: &self.fixed[HEADER_BYTES..][..len] });
                return Ok(Some((id, Arrival::Message(message.map_err(|_| Malformed("no message of a stream"))?))));
            }
            if [0, 4].map(|offset| i32::from_le_bytes(self.field(HEADER_BYTES + offset))) != [-(data_len as i32), data_len as i32] {
                return Err(Malformed("a data frame names other bytes than it has"));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use StreamMessage::*;
    use ringkv_base::prng::Prng;

    fn messages(long_bytes: usize) -> (Vec<(u64, StreamMessage)>, Vec<u8>) {
        let long = Data((0..long_bytes).map(|at| (at % 251) as u8).collect());
        let all = Vec::from_iter((1..).zip([Open { group: 3, is_watched: true }, Data(vec![7]), Ping, long, Credit(9), Close]));
        let mut bytes = Vec::new();
        all.iter().for_each(|(stream, message)| message.encode(&mut bytes, *stream));
        (all, bytes)
    }

    fn read(bytes: &[u8], chunk_bytes: usize) -> Result<Vec<(u64, StreamMessage)>, Malformed> {
        let (mut reader, mut all) = (LinkReader::default(), Vec::new());
        for chunk in bytes.chunks(chunk_bytes) {
            let mut at = 0;
            while let Some((stream, arrival)) = reader.next(chunk, &mut at)? {
                match (arrival, all.last_mut()) {
                    (Arrival::Data(range), Some((last, Data(bytes)))) if *last == stream => bytes.extend_from_slice(&chunk[range]),
                    (Arrival::Data(range), _) => all.push((stream, Data(chunk[range].to_vec()))),
                    (Arrival::Message(message), _) => all.push((stream, message)),
                }
            }
            assert_eq!(at, chunk.len());
        }
        Ok(all)
    }

    #[test]
    fn chunks_of_any_size_give_the_same_messages() {
        let (all, bytes) = messages(PIECE_BYTES_MAX + 5);
        for chunk_bytes in (1..30).chain([16_192, PIECE_BYTES_MAX, bytes.len()]) {
            assert!(read(&bytes, chunk_bytes).as_ref() == Ok(&all), "{chunk_bytes}");
        }
    }

    #[test]
    fn damage_has_the_same_outcome_wherever_the_chunks_end() {
        let (mut prng, mut refused) = (Prng::new(1), 0);
        for _ in 0..2_000 {
            let (_, mut bytes) = messages(20);
            let at = prng.below(bytes.len() as u64) as usize;
            bytes[at] ^= 1 << prng.below(8);
            let whole = read(&bytes, bytes.len());
            assert_eq!(read(&bytes, prng.between(1, 30) as usize), whole);
            refused += usize::from(whole.is_err());
        }
        assert!(refused > 400, "{refused}");
    }
}
