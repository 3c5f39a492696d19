//! The messages of a lane in rkyv.
//!
//! ```text
//! payload: the words of all commands, or all replies | archive: a `Request` or a `Response`
//! ```
//!
//! The archive is validated and read in place. The payload comes first, so the buffer of a large message becomes the job's words, or the
//! client's output. The layout is frozen, with `Caller` and `Cancel`: another one needs another number in `Greeting`.

use super::frames::{FromLeader, ToLeader, WANTED_MAX};
use super::{Answered, Caller, Cancel, Job};
use ringkv_keyspace::execution::program::Program;
use ringkv_keyspace::messages::forwarded::{Forwarded, Replies};
use ringkv_keyspace::messages::outgoing::{Archivable, truncated};
use ringkv_wire::call_id::CallId;
use ringkv_wire::resp::{Args, OwnedArgs, Spans};
use rkyv::api::low::{LowSerializer, access, deserialize, to_bytes_in_with_alloc};
use rkyv::rancor::{Failure, Fallible};
use rkyv::ser::allocator::SubAllocator;
use rkyv::ser::{Allocator, Writer};
use rkyv::vec::{ArchivedVec, VecResolver};
use rkyv::with::InlineAsBox;
use rkyv::{Archive, Archived, Place, Serialize};
use std::borrow::Cow;
use std::rc::Rc;

/// See `ToLeader`.
#[derive(Archive, Serialize)]
#[allow(clippy::large_enum_variant, reason = "it lives only on the stack, and nearly all are jobs")]
enum Request<'a> {
    Run { number: u64, acknowledged: u64, is_repeated: bool, job: JobHead<'a> },
    Cancel { number: u64, why: Cancel },
    More { number: u64 },
    Unwatch { name: u64 },
    Kept,
    Clock(u64),
}

/// A `Job` without its payload.
#[derive(Archive, Serialize)]
struct JobHead<'a> {
    caller: Caller,
    database: u8,
    is_resp3: bool,
    is_untouched: bool,
    sees_newest: bool,
    allowance: Option<u64>,
    commands: Sizes<'a>,
    words: Sizes<'a>,
    ids: Vec<PlacedId>,
}

#[derive(Archive, Serialize)]
struct PlacedId {
    position: usize,
    slot: u128,
    sequence: u64,
    partition: u16,
    issued_ms: u64,
}

/// See `FromLeader`.
#[derive(Archive, Serialize)]
struct Response<'a> {
    number: u64,
    kind: Kind<'a>,
}

#[derive(Archive, Serialize)]
enum Kind<'a> {
    Done { replies: RepliesHead<'a>, shared_ns: u64, hits: u64, misses: u64, unused: bool, closes: bool },
    InDoubt,
    Waits { at_ms: u64, left_ms: u64, words: Sizes<'a> },
    Piece { len: usize },
    Keep { replies: RepliesHead<'a> },
    Share { len: usize },
    Same { first: u64 },
    Unshare,
    Clock,
}

/// `Replies` without their payload.
#[derive(Archive, Serialize)]
struct RepliesHead<'a> {
    #[rkyv(with = InlineAsBox)]
    ends: &'a [usize],
    #[rkyv(with = InlineAsBox)]
    times: &'a [(usize, u64)],
    wanted: u64,
}

const _: () = assert!(size_of::<ArchivedRequest<'_>>() == 113 && size_of::<ArchivedResponse<'_>>() == 59, "frozen");

/// Is archived as a list of numbers.
enum Sizes<'a> {
    /// The words of each command.
    Commands(&'a Program),
    /// The bytes of each word.
    Words(Args<'a>),
}

impl Archive for Sizes<'_> {
    type Archived = ArchivedVec<Archived<u32>>;
    type Resolver = VecResolver;

    fn resolve(&self, resolver: VecResolver, out: Place<Self::Archived>) {
        let len = match self {
            Sizes::Commands(program) => program.len(),
            Sizes::Words(words) => words.len(),
        };
        ArchivedVec::resolve_from_len(len, resolver, out);
    }
}

impl<S: Fallible + Allocator + Writer + ?Sized> Serialize<S> for Sizes<'_> {
    fn serialize(&self, serializer: &mut S) -> Result<VecResolver, S::Error> {
        match self {
            Sizes::Commands(program) => ArchivedVec::serialize_from_unknown_length_iter(&mut program.word_counts(), serializer),
            Sizes::Words(words) => ArchivedVec::serialize_from_unknown_length_iter(&mut words.lengths(), serializer),
        }
    }
}

fn put<'o>(value: &impl Serialize<LowSerializer<&'o mut Vec<u8>, SubAllocator<'static>, Failure>>, out: &'o mut Vec<u8>) {
    to_bytes_in_with_alloc(value, out, SubAllocator::empty()).expect("flat lists need no scratch space");
}

fn numbers(list: &[Archived<u32>]) -> impl ExactSizeIterator<Item = u32> {
    list.iter().map(|number| number.to_native())
}

/// The first `len` bytes of a message.
fn payload_of(message: Cow<'_, [u8]>, len: usize) -> Option<Vec<u8>> {
    (len <= message.len()).then(|| truncated(message, len).into_owned())
}

impl JobHead<'_> {
    fn of(job: &Job) -> JobHead<'_> {
        let Forwarded { number, is_resp3, is_untouched, sees_newest, allowance, ref program, .. } = job.commands;
        let placed =
            |&(position, CallId { slot, sequence, partition, issued_ms })| PlacedId { position, slot, sequence, partition, issued_ms };
        JobHead {
            caller: job.caller,
            database: number,
            is_resp3,
            is_untouched,
            sees_newest,
            allowance: allowance.map(|bytes| bytes as u64),
            commands: Sizes::Commands(program),
            words: Sizes::Words(program.words()),
            ids: job.ids.iter().map(placed).collect(),
        }
    }
}

impl ArchivedJobHead<'_> {
    /// The job, still without commands.
    fn read(&self) -> Option<Job> {
        let ArchivedJobHead { database, is_resp3, is_untouched, sees_newest, .. } = *self;
        let allowance = self.allowance.as_ref().map(|bytes| bytes.to_native() as usize);
        let placed = |&ArchivedPlacedId { position, slot, sequence, partition, issued_ms }| {
            let id = CallId { slot: slot.into(), sequence: sequence.into(), partition: partition.into(), issued_ms: issued_ms.into() };
            (position.to_native() as usize, id)
        };
        Some(Job {
            commands: Forwarded { number: database, is_resp3, is_untouched, sees_newest, allowance, ..Forwarded::default() },
            caller: deserialize::<Caller, Failure>(&self.caller).ok()?,
            ids: self.ids.iter().map(placed).collect(),
        })
    }
}

impl Archivable for ToLeader {
    fn payload(&self) -> &[u8] {
        if let ToLeader::Run { job, .. } = self { job.commands.program.joined_words() } else { &[] }
    }

    fn into_payload(self) -> Vec<u8> {
        // The sender keeps a job for the next leader.
        self.payload().to_vec()
    }

    fn put_archive(&self, out: &mut Vec<u8>) {
        let request = match *self {
            ToLeader::Run { number, acknowledged, is_repeated, ref job } => {
                Request::Run { number, acknowledged, is_repeated, job: JobHead::of(job) }
            }
            ToLeader::Cancel { number, why } => Request::Cancel { number, why },
            ToLeader::More { number } => Request::More { number },
            ToLeader::Unwatch { name } => Request::Unwatch { name },
            ToLeader::Kept => Request::Kept,
            ToLeader::Clock(stamp) => Request::Clock(stamp),
        };
        put(&request, out);
    }

    fn from_archive(message: Cow<'_, [u8]>) -> Option<ToLeader> {
        Some(match *access::<ArchivedRequest<'_>, Failure>(&message).ok()? {
            ArchivedRequest::Run { number, acknowledged, is_repeated, job: ref head } => {
                let (mut job, spans) = (head.read()?, Spans::of_lengths(numbers(&head.words))?);
                job.commands.read_commands(spans.args(&message)?, numbers(&head.commands), job.caller.user)?;
                job.commands.program.set_words(words_of(message, spans)?);
                let job = job.are_ids_placed().then(|| Rc::new(job))?;
                ToLeader::Run { number: number.into(), acknowledged: acknowledged.into(), is_repeated, job }
            }
            ArchivedRequest::Cancel { number, ref why } => {
                ToLeader::Cancel { number: number.into(), why: deserialize::<Cancel, Failure>(why).ok()? }
            }
            ArchivedRequest::More { number } => ToLeader::More { number: number.into() },
            ArchivedRequest::Unwatch { name } => ToLeader::Unwatch { name: name.into() },
            ArchivedRequest::Kept => ToLeader::Kept,
            ArchivedRequest::Clock(stamp) => ToLeader::Clock(stamp.into()),
        })
    }
}

fn words_of(message: Cow<'_, [u8]>, spans: Spans) -> Option<OwnedArgs> {
    let bytes = payload_of(message, spans.bytes())?;
    spans.with_bytes(bytes)
}

impl RepliesHead<'_> {
    fn of(replies: &Replies) -> RepliesHead<'_> {
        RepliesHead { ends: &replies.ends, times: &replies.times, wanted: replies.wanted as u64 }
    }
}

impl ArchivedRepliesHead<'_> {
    /// The replies, still without bytes.
    fn read(&self) -> Replies {
        Replies {
            ends: numbers(&self.ends).map(|end| end as usize).collect(),
            times: self.times.iter().map(|time| (time.0.to_native() as usize, time.1.into())).collect(),
            wanted: WANTED_MAX.min(self.wanted.to_native() as usize),
            ..Replies::default()
        }
    }
}

fn with_payload(replies: Replies, message: Cow<'_, [u8]>) -> Option<Replies> {
    let bytes = payload_of(message, replies.ends.last().copied().unwrap_or(0))?;
    replies.ends.is_sorted().then_some(Replies { bytes, ..replies })
}

impl Archivable for FromLeader {
    fn payload(&self) -> &[u8] {
        match self {
            FromLeader::Done { answered: Answered { replies, .. }, .. } | FromLeader::Keep { replies, .. } => {
                &replies.bytes[..replies.ends.last().copied().unwrap_or(0)]
            }
            FromLeader::Piece { bytes, .. } | FromLeader::Share { bytes, .. } => bytes,
            FromLeader::Waits { words, .. } => words.joined(),
            FromLeader::InDoubt { .. } | FromLeader::Same { .. } | FromLeader::Unshare { .. } | FromLeader::Clock(_) => &[],
        }
    }

    fn into_payload(self) -> Vec<u8> {
        match self {
            FromLeader::Done { answered: Answered { replies, .. }, .. } | FromLeader::Keep { replies, .. } => replies.bytes,
            FromLeader::Piece { bytes, .. } | FromLeader::Share { bytes, .. } => bytes,
            other => other.payload().to_vec(),
        }
    }

    fn put_archive(&self, out: &mut Vec<u8>) {
        let (number, kind) = match *self {
            FromLeader::Done { number, answered: Answered { ref replies, shared_ns, hits, misses, closes, leases: _ } } => {
                (number, Kind::Done { replies: RepliesHead::of(replies), shared_ns, hits, misses, unused: false, closes })
            }
            FromLeader::InDoubt { number } => (number, Kind::InDoubt),
            FromLeader::Waits { number, at_ms, left_ms, ref words } => {
                (number, Kind::Waits { at_ms, left_ms, words: Sizes::Words(words.args()) })
            }
            FromLeader::Piece { number, ref bytes } => (number, Kind::Piece { len: bytes.len() }),
            FromLeader::Keep { number, ref replies } => (number, Kind::Keep { replies: RepliesHead::of(replies) }),
            FromLeader::Share { number, ref bytes } => (number, Kind::Share { len: bytes.len() }),
            FromLeader::Same { number, first } => (number, Kind::Same { first }),
            FromLeader::Unshare { first } => (first, Kind::Unshare),
            FromLeader::Clock(stamp) => (stamp, Kind::Clock),
        };
        put(&Response { number, kind }, out);
    }

    fn from_archive(message: Cow<'_, [u8]>) -> Option<FromLeader> {
        let response = access::<ArchivedResponse<'_>, Failure>(&message).ok()?;
        let number = response.number.into();
        Some(match response.kind {
            ArchivedKind::Done { ref replies, shared_ns, hits, misses, unused: _, closes } => {
                let (replies, [shared_ns, hits, misses]) =
                    (with_payload(replies.read(), message)?, [shared_ns, hits, misses].map(u64::from));
                FromLeader::Done { number, answered: Answered { replies, shared_ns, hits, misses, closes, leases: Vec::new() } }
            }
            ArchivedKind::InDoubt => FromLeader::InDoubt { number },
            ArchivedKind::Waits { at_ms, left_ms, ref words } => {
                let spans = Spans::of_lengths(numbers(words))?;
                FromLeader::Waits { number, at_ms: at_ms.into(), left_ms: left_ms.into(), words: words_of(message, spans)? }
            }
            ArchivedKind::Piece { len } => FromLeader::Piece { number, bytes: payload_of(message, len.to_native() as usize)? },
            ArchivedKind::Keep { ref replies } => FromLeader::Keep { number, replies: with_payload(replies.read(), message)? },
            ArchivedKind::Share { len } => FromLeader::Share { number, bytes: payload_of(message, len.to_native() as usize)? },
            ArchivedKind::Same { first } => FromLeader::Same { number, first: first.into() },
            ArchivedKind::Unshare => FromLeader::Unshare { first: number },
            ArchivedKind::Clock => FromLeader::Clock(number),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::frames::tests::job_of;
    use ringkv_base::checksum::hash64;

    fn bytes_of(message: &impl Archivable) -> Vec<u8> {
        let mut bytes = message.payload().to_vec();
        message.put_archive(&mut bytes);
        bytes
    }

    /// Returns the message's bytes.
    fn check<T: Archivable>(message: &T) -> Vec<u8> {
        let bytes = bytes_of(message);
        let buffer = bytes.clone();
        let address = buffer.as_ptr();
        let read = T::from_archive(buffer.into()).unwrap();
        assert_eq!(bytes_of(&read), bytes);
        assert!(read.payload().is_empty() || read.payload().as_ptr() == address, "the payload was copied");
        for at in 0..bytes.len() {
            let changed = [0, 1, 2, 9, 0x80, 0xFF].map(|byte| [&bytes[..at], &[byte], &bytes[at + 1..]].concat());
            for damaged in changed.iter().map(Vec::as_slice).chain([&bytes[..at], &bytes[at..]]) {
                assert!(T::from_archive(damaged.into()).is_none_or(|read| T::from_archive(bytes_of(&read).into()).is_some()));
            }
        }
        bytes
    }

    #[test]
    fn a_job_has_only_whole_commands_and_transactions() {
        for lines in [&["get"][..], &["multi", "get a"], &["exec"], &["multi", "multi", "exec"], &[]] {
            let run = ToLeader::Run { number: 1, acknowledged: 0, is_repeated: false, job: Rc::new(job_of(lines)) };
            assert!(ToLeader::from_archive(bytes_of(&run).into()).is_none(), "{lines:?}");
        }
    }

    #[test]
    fn messages_keep_their_buffer_and_layout_and_damage_does_no_harm() {
        let (number, mut job) = (3, job_of(&["get a", "multi", "set b ", "eval return 0", "exec"]));
        job.ids.push((4, CallId { slot: 1 << 100, sequence: 2, partition: 3, issued_ms: 4 }));
        job.caller = Caller { user: 1, tracking: Some(true), slots_node: Some(4), left_ms: Some(5), patience_ms: Some(6), ..job.caller };
        job.commands = Forwarded { number: 5, is_resp3: true, allowance: Some(1 << 33), ..job.commands };
        let requests = [
            ToLeader::Run { number, acknowledged: 2, is_repeated: true, job: Rc::new(job) },
            ToLeader::Cancel { number, why: Cancel::Timeout },
            ToLeader::More { number },
            ToLeader::Unwatch { name: 8 },
            ToLeader::Kept,
        ];
        let replies =
            || Replies { bytes: b":1\r\n+OK\r\n*".into(), ends: vec![4, 4, 9], times: vec![(2, 900)], wanted: 7, ..Replies::default() };
        let answered = Answered { replies: replies(), shared_ns: 1, hits: 2, misses: 4, closes: true, ..Answered::default() };
        let responses = [
            FromLeader::Done { number, answered },
            FromLeader::InDoubt { number },
            FromLeader::Waits { number, at_ms: 1, left_ms: 2, words: [&b"xread"[..], b"1"].into_iter().collect() },
            FromLeader::Piece { number, bytes: vec![1, 2] },
            FromLeader::Keep { number, replies: replies() },
            FromLeader::Share { number, bytes: vec![3] },
            FromLeader::Same { number, first: 1 },
            FromLeader::Unshare { first: 1 },
        ];
        let all = Vec::from_iter(requests.iter().flat_map(check).chain(responses.iter().flat_map(check)));
        assert_eq!(hash64(&all), 17_804_991_796_935_290_671, "released nodes read this layout");
    }
}
