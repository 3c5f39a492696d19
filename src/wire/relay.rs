//! What nodes say to the databases of a cluster, behind the hello of a link. The first frame names the link's purpose.
//!
//! ```text
//! length u32 LE | checksum u64 LE of the body | body: a tag, then varints and strings behind their lengths
//! ```

use ringkv_base::checksum::{hash64, hash64_of_parts};
use ringkv_base::codec::{Malformed, Reader, put_varint};

pub const HEADER_BYTES: usize = 12;
/// The largest entry of the log fits, and so does the largest call.
pub const FRAME_BYTES_MAX: usize = 32 << 20;
/// A buffer that grew for one large frame is not kept for small ones.
const SPARE_BYTES_MAX: usize = 1 << 20;

/// Appends a frame whose body `fill` appends.
pub fn put_frame(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    fill(out);
    seal_frame(&mut out[at..]);
}

/// Fills in the header of a frame. Its body is in place behind the first `HEADER_BYTES`.
#[inline]
pub fn seal_frame(frame: &mut [u8]) {
    let (header, body) = frame.split_at_mut(HEADER_BYTES);
    header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[4..].copy_from_slice(&hash64(body).to_le_bytes());
}

/// Appends the beginning of a frame whose body is `head` and then `tail`. The caller sends `tail` behind it.
pub fn put_frame_head(out: &mut Vec<u8>, head: &[u8], tail: &[u8]) {
    put_header(out, head, tail);
    out.extend_from_slice(head);
}

/// Appends only the header of such a frame.
pub fn put_header(out: &mut Vec<u8>, head: &[u8], tail: &[u8]) {
    out.extend(((head.len() + tail.len()) as u32).to_le_bytes());
    out.extend(hash64_of_parts(&[head, tail]).to_le_bytes());
}

/// Whether these bytes are exactly one undamaged frame.
pub fn is_frame(bytes: &[u8]) -> bool {
    let mut reader = Reader::new(bytes);
    (reader.u32(), reader.u64()) == (Ok(reader.rest().len() as u32), Ok(hash64(reader.rest())))
}

/// Frames as they come in.
#[derive(Debug, Default)]
pub struct Frames {
    bytes: Vec<u8>,
    at: usize,
}

impl Frames {
    pub fn feed(&mut self, chunk: &[u8]) {
        if self.at > 0 {
            self.bytes.drain(..std::mem::take(&mut self.at));
            self.bytes.shrink_to(SPARE_BYTES_MAX);
        }
        self.bytes.extend_from_slice(chunk);
    }

    /// Whether `take` has a frame or an error.
    pub fn is_ready(&self) -> bool {
        let rest = &self.bytes[self.at..];
        let len = rest.first_chunk().map(|len| u32::from_le_bytes(*len) as usize);
        len.is_some_and(|len| len > FRAME_BYTES_MAX || rest.len() >= HEADER_BYTES + len)
    }

    /// The body of the next frame, once it `is_ready`.
    pub fn take(&mut self) -> Result<&[u8], Malformed> {
        let mut reader = Reader::new(&self.bytes[self.at..]);
        let (len, sum) = (reader.u32()? as usize, reader.u64()?);
        let body = reader.take(len)?;
        self.at += HEADER_BYTES + len;
        if hash64(body) == sum { Ok(body) } else { Err(Malformed("checksum of a frame")) }
    }
}

fn put_flags(out: &mut Vec<u8>, flags: &[bool]) {
    out.push(flags.iter().rev().fold(0, |bits, flag| bits << 1 | u8::from(*flag)));
}

fn read_flags<const N: usize>(reader: &mut Reader<'_>) -> Result<[bool; N], Malformed> {
    reader.u8().map(|bits| std::array::from_fn(|at| bits >> at & 1 == 1))
}

/// What a link is for. The tag 3 is reserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Messages of the Raft group to the node that was dialled.
    Letters,
    /// That node sends a copy of its data.
    Copy,
    /// That node sends its `Status`, again and again.
    Status,
    /// The leader of another group, with that group's number, sends the messages of commands over several partitions.
    Group(u16),
    /// That node's replica answers reads of strict namespaces from its own data.
    Reads,
}

impl Purpose {
    pub fn put(&self, out: &mut Vec<u8>) {
        match self {
            Purpose::Letters => out.push(0),
            Purpose::Copy => out.push(1),
            Purpose::Status => out.push(2),
            Purpose::Reads => out.push(5),
            Purpose::Group(group) => {
                out.push(4);
                out.extend_from_slice(&group.to_le_bytes());
            }
        }
    }

    pub fn read(body: &[u8]) -> Result<Purpose, Malformed> {
        let mut reader = Reader::new(body);
        Ok(match reader.u8()? {
            0 => Purpose::Letters,
            1 => Purpose::Copy,
            2 => Purpose::Status,
            4 => Purpose::Group(reader.u16()?),
            5 => Purpose::Reads,
            _ => return Err(Malformed("an unknown purpose")),
        })
    }
}

/// How a replica's disk is doing, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Disk {
    #[default]
    Well,
    /// It works, but it has little space, or it has recently hung or been full.
    Doubtful,
    Full,
    /// A write is taking unusually long.
    Slow,
    /// A write has waited for so long that nobody counts on the replica.
    Stuck,
}

impl Disk {
    /// Reads the byte that `as u8` gives.
    pub fn of_byte(byte: u8) -> Disk {
        [Disk::Well, Disk::Doubtful, Disk::Full, Disk::Slow, Disk::Stuck].get(usize::from(byte)).copied().unwrap_or(Disk::Doubtful)
    }

    /// Why the disk takes no writes now, as the end of a sentence about it.
    pub fn trouble(self) -> Option<&'static str> {
        match self {
            Disk::Well | Disk::Doubtful => None,
            Disk::Full => Some("is full"),
            Disk::Slow | Disk::Stuck => Some("hangs"),
        }
    }
}

/// What a replica says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Of the topology that its node knows.
    pub epoch: u64,
    pub term: u64,
    /// Term and index of the last entry of its log. Zero: it has no data.
    pub last: (u64, u64),
    /// It leads, and takes clients.
    pub serves: bool,
    /// It leads, or hears a leader.
    pub has_leader: bool,
    /// The group's members are decided, and are those that the topology named at this epoch. 0: they are changing.
    pub settled_epoch: u64,
    /// It was killed under `interval`, and votes only once a leader or all other replicas have answered it.
    pub is_in_doubt: bool,
    /// Its tables have lost keys, so it leads only if no other replica can.
    pub is_damaged: bool,
    pub disk: Disk,
}

impl Status {
    pub fn has_data(&self) -> bool {
        self.last.1 > 0
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        [self.epoch, self.term, self.last.0, self.last.1, self.settled_epoch].into_iter().for_each(|number| put_varint(out, number));
        put_flags(out, &[self.serves, self.has_leader, self.is_in_doubt, self.is_damaged]);
        out.push(self.disk as u8);
    }

    pub fn read(body: &[u8]) -> Result<Status, Malformed> {
        let mut reader = Reader::new(body);
        let (epoch, term, last) = (reader.varint()?, reader.varint()?, (reader.varint()?, reader.varint()?));
        let (settled_epoch, [serves, has_leader, is_in_doubt, is_damaged]) = (reader.varint()?, read_flags(&mut reader)?);
        Ok(Status { epoch, term, last, serves, has_leader, settled_epoch, is_in_doubt, is_damaged, disk: Disk::of_byte(reader.u8()?) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    fn body(put: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut out = Vec::new();
        put(&mut out);
        out
    }

    #[test]
    fn frames_come_back_however_they_are_cut_and_damage_is_seen() {
        let bodies = [vec![1, 2, 3], Vec::new(), vec![7; 1000]];
        let mut bytes = body(|out| bodies.iter().for_each(|body| put_frame(out, |out| out.extend_from_slice(body))));
        for step in [1, 7, 300, 5000] {
            let (mut frames, mut seen) = (Frames::default(), Vec::new());
            for chunk in bytes.chunks(step) {
                frames.feed(chunk);
                while frames.is_ready() {
                    seen.push(frames.take().unwrap().to_vec());
                }
            }
            assert_eq!(seen, bodies);
        }
        bytes[13] ^= 1;
        for bad in [&bytes[..], &[0xff; 4]] {
            let mut frames = Frames::default();
            frames.feed(bad);
            assert!(frames.is_ready() && frames.take().is_err());
        }
    }

    #[test]
    fn messages_keep_their_bytes() {
        let status = Status { epoch: 1, term: 2, last: (3, 4), settled_epoch: 5, has_leader: true, ..Status::default() };
        assert_eq!(Status::read(&[1, 2, 3, 4, 5, 6, 0]), Ok(Status { is_in_doubt: true, ..status }));
        let full = Status { disk: Disk::Full, ..status };
        assert_eq!((body(|out| full.put(out)), Status::read(&[1, 2, 3, 4, 5, 2, 2])), (vec![1, 2, 3, 4, 5, 2, 2], Ok(full)));
        let purposes: [(Purpose, &[u8]); 5] = [
            (Purpose::Letters, &[0]),
            (Purpose::Copy, &[1]),
            (Purpose::Status, &[2]),
            (Purpose::Group(300), &[4, 44, 1]),
            (Purpose::Reads, &[5]),
        ];
        for (purpose, bytes) in purposes {
            assert_eq!((&body(|out| purpose.put(out))[..], Purpose::read(bytes)), (bytes, Ok(purpose)));
        }
        assert!(Purpose::read(&[3]).is_err());
    }

    #[test]
    fn noise_is_refused_or_means_the_same_when_it_is_written_again() {
        let mut prng = Prng::new(1);
        for _ in 0..20_000 {
            let noise: Vec<u8> = (0..prng.below(48)).map(|_| if prng.one_in(8) { prng.next_u64() } else { prng.below(4) } as u8).collect();
            if let Ok(purpose) = Purpose::read(&noise) {
                assert_eq!(Purpose::read(&body(|out| purpose.put(out))), Ok(purpose));
            }
        }
    }
}
