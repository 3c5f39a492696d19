//! What nodes say to the databases of a cluster, behind the hello of a link. The first frame names the link's purpose.
//!
//! ```text
//! length u32 LE | checksum u64 LE of the body | body: a tag, then varints and strings behind their lengths
//! ```
//!
//! Nodes do not use `Purpose::Client`, `Reply` and their parts. Those are how releases before 0.1.3 pass a client on to a leader, and they
//! stay because the released Rust API has them.

use ringkv_base::checksum::{hash64, hash64_of_parts};
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::VOLUMES;
use ringkv_base::time::WallMs;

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

/// What a link is for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a link has one, and programs match on `Client`")]
pub enum Purpose {
    /// Messages of the Raft group to the node that was dialled.
    Letters,
    /// That node sends a copy of its data.
    Copy,
    /// That node sends its `Status`, again and again.
    Status,
    Client(Introduction),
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
            Purpose::Client(client) => {
                out.push(3);
                out.extend_from_slice(&client.id.to_le_bytes());
                put_varint(out, client.round);
                out.extend_from_slice(&client.patience_ms.to_le_bytes());
                put_bytes(out, client.address.as_bytes());
                let [reads, writes] = [Sharing::Reads, Sharing::Writes].map(|sharing| client.sharing == Some(sharing));
                let (has_password, has_wait, has_slots) = (client.password.is_some(), client.wait.is_some(), client.slots_node.is_some());
                put_flags(out, &[client.is_repeated, has_password, client.reads_marks, has_wait, reads, writes, has_slots]);
                out.extend(client.password.iter().flatten());
                client.state.put(out);
                if let Some(wait) = &client.wait {
                    wait.put(out);
                }
                out.extend(client.slots_node.iter().flat_map(|node| node.to_le_bytes()));
            }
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
            3 => {
                let (id, round, patience_ms) = (reader.u128()?, reader.varint()?, reader.u32()?);
                let address = String::from_utf8_lossy(reader.bytes()?).into_owned();
                let [is_repeated, has_password, reads_marks, has_wait, reads, writes, has_slots] = read_flags(&mut reader)?;
                let password = has_password.then(|| reader.array()).transpose()?;
                Purpose::Client(Introduction {
                    id,
                    round,
                    patience_ms,
                    is_repeated,
                    address,
                    password,
                    state: SessionState::read(&mut reader)?,
                    reads_marks,
                    wait: has_wait.then(|| Wait::read(&mut reader)).transpose()?,
                    sharing: if writes { Some(Sharing::Writes) } else { reads.then_some(Sharing::Reads) },
                    slots_node: has_slots.then(|| reader.u64()).transpose()?,
                })
            }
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
    /// Reads the byte that `as u8` gives. An older program sends none, and its disk counts as well.
    pub fn of_byte(byte: Option<u8>) -> Disk {
        let known = [Disk::Well, Disk::Doubtful, Disk::Full, Disk::Slow, Disk::Stuck];
        byte.map_or(Disk::Well, |byte| known.get(usize::from(byte)).copied().unwrap_or(Disk::Doubtful))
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
    pub disk: Disk,
}

impl Status {
    pub fn has_data(&self) -> bool {
        self.last.1 > 0
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        [self.epoch, self.term, self.last.0, self.last.1, self.settled_epoch].into_iter().for_each(|number| put_varint(out, number));
        put_flags(out, &[self.serves, self.has_leader, self.is_in_doubt]);
        out.push(self.disk as u8);
    }

    pub fn read(body: &[u8]) -> Result<Status, Malformed> {
        let mut reader = Reader::new(body);
        let (epoch, term, last) = (reader.varint()?, reader.varint()?, (reader.varint()?, reader.varint()?));
        let (settled_epoch, [serves, has_leader, is_in_doubt]) = (reader.varint()?, read_flags(&mut reader)?);
        Ok(Status { epoch, term, last, serves, has_leader, settled_epoch, is_in_doubt, disk: Disk::of_byte(reader.u8().ok()) })
    }
}

/// A relayed client, as its node presents it to a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// Drawn at random; the same at every leader.
    pub id: u128,
    /// The number of the round that comes next.
    pub round: u64,
    /// An earlier leader was sent that round, too.
    pub is_repeated: bool,
    /// A command waits for others no longer than this, whatever it says. 0: no limit.
    pub patience_ms: u32,
    pub address: String,
    /// The BLAKE3 hash of the password that the client's node asks for.
    pub password: Option<[u8; 32]>,
    /// Before that round.
    pub state: SessionState,
    /// The node understands `Reply::Mark`. An older program does not.
    pub reads_marks: bool,
    /// A request of that round was waiting at an earlier leader.
    pub wait: Option<Wait>,
    /// Set if the rounds have single-key commands of many clients.
    pub sharing: Option<Sharing>,
    /// Set for a client of Redis Cluster: the node that it has called.
    pub slots_node: Option<u64>,
}

/// What clients share a connection for. The leader may end such a round early. Then the requests without an answer have not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sharing {
    Reads,
    Writes,
}

/// A request that waits, as another leader has to take it up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// How many requests of its round come before it.
    pub request: u64,
    /// The time until it times out. None: it never does.
    pub left_ms: Option<u64>,
    /// If there are any, the node repeats these words in its place: those of an XREAD with ids for `$`. Only a `Mark` has them.
    pub words: Vec<Vec<u8>>,
}

impl Wait {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.request);
        put_varint(out, self.left_ms.map_or(0, |ms| ms.saturating_add(1)));
        put_varint(out, self.words.len() as u64);
        self.words.iter().for_each(|word| put_bytes(out, word));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Wait, Malformed> {
        let (request, left_ms) = (reader.varint()?, reader.varint()?.checked_sub(1));
        let words = (0..reader.varint()?).map(|_| reader.bytes().map(<[u8]>::to_vec)).collect::<Result<_, _>>()?;
        Ok(Wait { request, left_ms, words })
    }
}

/// A place between two requests of a round. The requests before it are committed, and all their answers came before the mark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// The last `unfinished` bytes that the client has sent come behind it.
    pub unfinished: u64,
    pub state: SessionState,
    /// The leader's clock. No request behind the mark was answered before this time.
    pub at_ms: WallMs,
    /// Set if the next request waits.
    pub wait: Option<Wait>,
}

/// The state of a Redis connection between two commands, as far as another leader needs it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionState {
    pub database: u8,
    pub is_resp3: bool,
    /// The client has logged in, or need not.
    pub is_known: bool,
    /// The id of its user; 0 is `default`.
    pub user: u64,
    /// It has begun a transaction, which another leader discards.
    pub is_in_multi: bool,
    /// It watches keys, so at another leader its next transaction fails.
    pub watches: bool,
    /// It cannot go on at another leader, as a subscriber that would miss messages unnoticed.
    pub is_bound: bool,
    /// A namespace stands behind its database, so its own node serves it from here on.
    pub goes_home: bool,
    /// Its name, its library and the library's version.
    pub names: [Vec<u8>; 3],
}

impl SessionState {
    pub fn put(&self, out: &mut Vec<u8>) {
        out.push(self.database);
        put_flags(out, &[self.is_resp3, self.is_known, self.is_in_multi, self.watches, self.is_bound, self.goes_home]);
        self.names.iter().for_each(|name| put_bytes(out, name));
        put_varint(out, self.user);
    }

    pub fn read(reader: &mut Reader<'_>) -> Result<SessionState, Malformed> {
        let database = Some(reader.u8()?).filter(|number| *number < VOLUMES).ok_or(Malformed("no such database"))?;
        let [is_resp3, is_known, is_in_multi, watches, is_bound, goes_home] = read_flags(reader)?;
        let names = [reader.bytes()?.to_vec(), reader.bytes()?.to_vec(), reader.bytes()?.to_vec()];
        Ok(SessionState { database, is_resp3, is_known, is_in_multi, watches, is_bound, goes_home, names, user: reader.varint()? })
    }
}

/// What a leader says about a relayed client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply<'a> {
    /// The client is served in this term. If its round is repeated, the first `kept` bytes of its answers are those of an earlier leader.
    Welcome { term: u64, kept: u64 },
    /// Bytes for the client.
    Answers(&'a [u8]),
    /// The client waits for others, as in BLPOP.
    Waits,
    /// The round is over. The last `unfinished` bytes that the client has sent are no whole request.
    End { unfinished: u64, state: SessionState },
    /// The connection ends. Instead of a welcome: nobody knows what became of the repeated round.
    Bye,
    /// The client has said SHUTDOWN, which means the node that it is connected to.
    ShutDown,
    /// Only for a node that `reads_marks`.
    Mark(Mark),
}

impl Reply<'_> {
    pub fn put(&self, out: &mut Vec<u8>) {
        match self {
            Reply::Welcome { term, kept } => [0, *term, *kept].into_iter().for_each(|number| put_varint(out, number)),
            Reply::Answers(bytes) => {
                out.push(1);
                out.extend_from_slice(bytes);
            }
            Reply::Waits => out.push(2),
            Reply::End { unfinished, state } => {
                out.push(3);
                put_varint(out, *unfinished);
                state.put(out);
            }
            Reply::Bye => out.push(4),
            Reply::ShutDown => out.push(5),
            Reply::Mark(Mark { unfinished, state, at_ms, wait }) => {
                [6, *unfinished, *at_ms].into_iter().for_each(|number| put_varint(out, number));
                put_flags(out, &[wait.is_some()]);
                state.put(out);
                if let Some(wait) = wait {
                    wait.put(out);
                }
            }
        }
    }

    pub fn read(body: &[u8]) -> Result<Reply<'_>, Malformed> {
        let mut reader = Reader::new(body);
        Ok(match reader.u8()? {
            0 => Reply::Welcome { term: reader.varint()?, kept: reader.varint()? },
            1 => Reply::Answers(reader.rest()),
            2 => Reply::Waits,
            3 => Reply::End { unfinished: reader.varint()?, state: SessionState::read(&mut reader)? },
            4 => Reply::Bye,
            5 => Reply::ShutDown,
            6 => {
                let (unfinished, at_ms, [has_wait]) = (reader.varint()?, reader.varint()?, read_flags(&mut reader)?);
                let state = SessionState::read(&mut reader)?;
                Reply::Mark(Mark { unfinished, state, at_ms, wait: has_wait.then(|| Wait::read(&mut reader)).transpose()? })
            }
            _ => return Err(Malformed("an unknown reply")),
        })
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
        let state = SessionState { database: 3, is_known: true, names: [b"a".to_vec(), Vec::new(), Vec::new()], ..SessionState::default() };
        let wait = Some(Wait { request: 2, left_ms: Some(0), words: vec![b"x".to_vec()] });
        let mark = Mark { unfinished: 9, state: state.clone(), at_ms: 8, wait: wait.clone() };
        let replies: [(Reply<'_>, &[u8]); 7] = [
            (Reply::Welcome { term: 7, kept: 5 }, b"\x00\x07\x05"),
            (Reply::Answers(b"+OK"), b"\x01+OK"),
            (Reply::Waits, b"\x02"),
            (Reply::End { unfinished: 9, state: state.clone() }, b"\x03\x09\x03\x02\x01a\x00\x00\x00"),
            (Reply::Bye, b"\x04"),
            (Reply::ShutDown, b"\x05"),
            (Reply::Mark(mark), b"\x06\x09\x08\x01\x03\x02\x01a\x00\x00\x00\x02\x01\x01\x01x"),
        ];
        for (reply, bytes) in replies {
            assert_eq!((&body(|out| reply.put(out))[..], Reply::read(bytes)), (bytes, Ok(reply)));
        }
        let status = Status { epoch: 1, term: 2, last: (3, 4), settled_epoch: 5, has_leader: true, ..Status::default() };
        assert_eq!(Status::read(&[1, 2, 3, 4, 5, 6]), Ok(Status { is_in_doubt: true, ..status }));
        assert_eq!(Status::read(&[1, 2, 3, 4, 5, 2]), Ok(status.clone()), "an older program says nothing of its disk");
        let full = Status { disk: Disk::Full, ..status };
        assert_eq!((body(|out| full.put(out)), Status::read(&[1, 2, 3, 4, 5, 2, 2])), (vec![1, 2, 3, 4, 5, 2, 2], Ok(full)));
        let client = Introduction {
            id: 9,
            round: 2,
            patience_ms: 5,
            is_repeated: true,
            address: "127.0.0.1:7".into(),
            password: Some([7; 32]),
            state,
            reads_marks: true,
            wait,
            sharing: Some(Sharing::Writes),
            slots_node: Some(3),
        };
        for purpose in [Purpose::Letters, Purpose::Copy, Purpose::Status, Purpose::Client(client), Purpose::Group(300)] {
            assert_eq!(Purpose::read(&body(|out| purpose.put(out))), Ok(purpose));
        }
    }

    #[test]
    fn noise_is_refused_or_means_the_same_when_it_is_written_again() {
        let mut prng = Prng::new(1);
        for _ in 0..20_000 {
            let noise: Vec<u8> = (0..prng.below(48)).map(|_| if prng.one_in(8) { prng.next_u64() } else { prng.below(4) } as u8).collect();
            if let Ok(purpose) = Purpose::read(&noise) {
                assert_eq!(Purpose::read(&body(|out| purpose.put(out))), Ok(purpose));
            }
            if let Ok(reply) = Reply::read(&noise) {
                assert_eq!(Reply::read(&body(|out| reply.put(out))), Ok(reply));
            }
        }
    }
}
