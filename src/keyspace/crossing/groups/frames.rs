//! What the leaders of two groups send each other, and its bytes. A connection leads from a coordinator to a host.

use super::super::hints::{Extent, Hinted, Hints};
use super::super::messages::{Read, Reply, Request, Value, Values, Wishes};
use crate::capacity::counts::Size;
use crate::crossing::tally::{Counted, Tally};
use crate::messages::coded::{Coded, Decoded, coded_as, coded_enum, coded_struct};
use crate::messages::outgoing::{put_message, receive_message};
use crate::parts::Evicted;
use crate::places::Part;
use crate::volumes::Volumes;
use ringkv_base::codec::Reader;
use ringkv_base::eviction::Policy;
use ringkv_base::limits::VOLUMES;
use ringkv_base::record::{CollectionType, Version};
use ringkv_command::db::Use;
use ringkv_command::storage::nodes::Subtrees;
use ringkv_engine::EngineError;
use ringkv_engine::store::scan::Head;
use ringkv_feed::state::State;
use ringkv_peers::stream::Stream;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::PartitionId;
use ringkv_spread::line::{Fence, LineId};
use ringkv_spread::locks::{Claim, Mode, Owner};
use ringkv_spread::map::KeyMap;
use std::sync::Arc;

pub(super) enum Frame {
    /// The first message of each end: the sender's term.
    Hello(u64),
    /// For the client side: see `Observer::hear_group`.
    Word(Vec<u8>),
    /// The sender is a host that needs a line from the receiver (X7).
    Call,
    /// The next three begin a line (X6): the fence, the whole outbox, and its end. Only the first group sends maps.
    Open(Fence),
    Row {
        host: PartitionId,
        number: u64,
        owner: Option<Owner>,
        by: u64,
        bytes: Arc<Vec<u8>>,
    },
    Settle(Vec<(u8, KeyMap)>),
    Close,
    /// `swaps` counts the SWAPDB that the sender knows of.
    Request {
        ticket: u64,
        part: Part,
        swaps: u64,
        request: Request,
    },
    Release {
        owner: Owner,
        part: Part,
    },
    Unwatch(u64),
    /// Only once the change feed was used: the sender's clock, and the state with which each end begins.
    Clock(u64),
    Feed(State),
    /// The others come from the host.
    Reply {
        ticket: u64,
        answer: Result<Reply, EngineError>,
    },
    Acknowledge(u64),
    Raise(u64),
}

coded_enum!(Frame {
    0 => Hello(term),
    2 => Word(bytes),
    3 => Call,
    4 => Open(fence),
    5 => Row { host, number, owner, by, bytes },
    6 => Settle(maps),
    7 => Close,
    8 => Request { ticket, part, swaps, request },
    9 => Release { owner, part },
    10 => Unwatch(flag),
    11 => Reply { ticket, answer },
    12 => Acknowledge(number),
    13 => Raise(flag),
    14 => Clock(clock),
    15 => Feed(state),
});
coded_enum!(Request {
    0 => Read(read),
    1 => Lock { owner, is_patient, claim },
    2 => Busy { owner, script, is_only },
    3 => Build { owner, subtrees },
    4 => StoreOrder(key),
    5 => Page { from, limit },
    6 => Count,
    7 => MakeRoom { written },
    8 => Measure,
    9 => Evict { policy, wanted, taken },
    10 => Ask(question),
    11 => Retire,
    12 => Move,
    13 => Cut(id, step),
    14 => Feed(request),
    15 => Replay(bytes),
});
coded_enum!(Reply {
    0 => Done,
    1 => GiveWay(claim),
    2 => TooManyLocks,
    3 => NotOwner(map),
    4 => Values(values),
    5 => Locked { map, has_data, is_disk_full, seen, clock },
    6 => Page(heads, next),
    7 => Count(size),
    8 => Room { fits, taken },
    9 => Bytes(bytes),
    10 => Evicted(evicted),
    11 => Told(told),
    12 => Again,
    13 => Moved(map, trouble),
    14 => Cut(outcome),
});
coded_enum!(Extent { 0 => Metadata, 1 => Value, 2 => Tree });
coded_enum!(Mode { 0 => Shared, 1 => Exclusive });
coded_enum!(#[inline(always)] Use { 0 => IdleMs(ms), 1 => Frequency(count) });
coded_struct!(LineId { term, number });
coded_struct!(Fence { line, host_term });
coded_struct!(Owner { age, coordinator, number });
coded_struct!(Claim { mode, places, range, stops_local });
coded_struct!(Read { owner, mode, is_patient, keys, nodes, bytes_max, wishes, hints });
coded_struct!(Wishes { is_silent, with_versions, reader, flag });
coded_struct!(Values { rows, bytes, is_disk_full, now_ms, clock, seen, hinted });
coded_struct!(
    #[inline(always)]
    Value { bytes, collection, deadline_ms, version, used }
);
coded_struct!(Subtrees { nodes, listed, unlisted });
coded_struct!(Head { token, key, collection, version, deadline_ms, bytes });
coded_struct!(Size { database, keys, expires, ttl_ms });
// The flag is unused.
coded_as!(Evicted, (u64, bool), |it| (it.freed, false), |(freed, _)| Some(Evicted { freed }));
coded_struct!(Tally { prefixes, conflicts, ..Tally::default() });
coded_struct!(Counted { database, prefix, commands, programs });
coded_as!(Volumes, Vec<u8>, |volumes| volumes.encode(), |bytes| Volumes::decode(&bytes).ok());
coded_as!(Part, (u16, u8), |part| (part.partition, part.volume), |(partition, volume)| {
    (volume < VOLUMES).then_some(Part { partition, volume })
});
coded_as!(Version, (u64, u64), |version| ((version.0 >> 64) as u64, version.0 as u64), |(high, low)| {
    Some(Version(u128::from(high) << 64 | u128::from(low)))
});
coded_as!(CollectionType, u8, |of| *of as u8, CollectionType::from_u8);
coded_as!(Policy, String, |policy| policy.name().to_owned(), |name| Policy::of(&name));
coded_as!(
    EngineError,
    (u8, String),
    |error| match error {
        EngineError::DiskFull => (0, String::new()),
        EngineError::Overloaded => (1, String::new()),
        EngineError::TooLarge => (2, String::new()),
        EngineError::Stopped(why) => (3, why.clone()),
        other => (3, other.to_string()),
    },
    |(kind, why)| [EngineError::DiskFull, EngineError::Overloaded, EngineError::TooLarge, EngineError::Stopped(why)]
        .into_iter()
        .nth(kind.into())
);

/// A flag at the end of a message is sent only if it is set.
fn put_last_flag(is_set: bool, out: &mut Vec<u8>) {
    out.extend(is_set.then_some(1));
}

fn read_last_flag(reader: &mut Reader<'_>) -> Decoded<bool> {
    Ok(!reader.is_empty() && bool::read(reader)?)
}

/// Hints end their message.
impl Coded for Hints {
    fn put(&self, out: &mut Vec<u8>) {
        if !self.extents.is_empty() || !self.element_keys.is_empty() {
            self.extents.put(out);
            self.element_keys.put(out);
            self.elements.put(out);
            put_last_flag(self.is_last, out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Hints> {
        if reader.is_empty() {
            return Ok(Hints::default());
        }
        let (extents, element_keys, elements) = (Coded::read(reader)?, Coded::read(reader)?, Coded::read(reader)?);
        Ok(Hints { extents, element_keys, elements, is_last: read_last_flag(reader)? })
    }
}

/// It ends its message, too. Only a coordinator that has sent hints gets it.
impl Coded for Hinted {
    fn put(&self, out: &mut Vec<u8>) {
        if !self.omitted.is_empty() || !self.nodes.is_empty() || self.is_unlocked {
            self.omitted.put(out);
            self.nodes.put(out);
            put_last_flag(self.is_unlocked, out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Hinted> {
        if reader.is_empty() {
            return Ok(Hinted::default());
        }
        Ok(Hinted { omitted: Coded::read(reader)?, nodes: Coded::read(reader)?, is_unlocked: read_last_flag(reader)? })
    }
}

/// Whether a reply is one that a coordinator can take for its request.
pub(super) type Expected = fn(&Reply) -> bool;

pub(super) fn expected(request: &Request) -> Expected {
    fn is_refusal(reply: &Reply) -> bool {
        matches!(reply, Reply::GiveWay(_) | Reply::TooManyLocks | Reply::NotOwner(_) | Reply::Again)
    }
    match request {
        Request::Read(_) => |reply| match reply {
            Reply::Values(Values { rows, bytes, hinted, .. }) => {
                let mut places = rows.iter().flat_map(|row| &row.bytes).chain(hinted.nodes.iter().map(|(_, place)| place));
                places.all(|place| place.end as usize <= bytes.len())
            }
            other => is_refusal(other),
        },
        Request::Lock { .. } => |reply| matches!(reply, Reply::Locked { seen: Receipt::FULFILLED, .. }) || is_refusal(reply),
        Request::Page { .. } => |reply| matches!(reply, Reply::Page(..)),
        Request::Retire => |reply| matches!(reply, Reply::Done | Reply::Again),
        Request::Move => |reply| matches!(reply, Reply::Moved(..)),
        Request::Cut(..) => |reply| matches!(reply, Reply::Cut(_)),
        Request::Count => |reply| matches!(reply, Reply::Count(_)),
        Request::MakeRoom { .. } => |reply| matches!(reply, Reply::Room { .. }),
        Request::Measure => |reply| matches!(reply, Reply::Bytes(_)),
        Request::Evict { .. } => |reply| matches!(reply, Reply::Evicted(_)),
        Request::Ask(_) | Request::Feed(_) | Request::Replay(_) => |reply| matches!(reply, Reply::Told(_)),
        _ => |reply| matches!(reply, Reply::Done),
    }
}

impl Frame {
    pub(super) fn send(&self, out: &mut Vec<u8>) {
        put_message(self, out);
    }

    pub(super) async fn receive(line: &mut Stream) -> Option<Frame> {
        receive_message(line).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::coded::{try_damaged, try_damaged_with_trailers};

    const PART: Part = Part { partition: 300, volume: 2 };
    const OWNER: Owner = Owner { age: 5, coordinator: 0, number: 9 };

    #[test]
    fn the_bytes_of_a_request_stay_readable() {
        let (keys, wishes) = ([&b"k"[..]].into_iter().collect(), Wishes { flag: Some(4), ..Wishes::default() });
        let read = Read {
            owner: OWNER,
            mode: Mode::Exclusive,
            is_patient: true,
            keys,
            nodes: vec![7],
            bytes_max: 8,
            wishes,
            hints: Hints::default(),
        };
        let bytes = Frame::Request { ticket: 3, part: PART, swaps: 1, request: Request::Read(read) }.encoded();
        assert_eq!(bytes, b"\x08\x03\xac\x02\x02\x01\x00\x05\x00\x09\x01\x01\x01\x01k\x01\x07\x08\x00\x00\x00\x01\x04");
        try_damaged::<Frame>(&bytes);
        let hints =
            Hints { extents: vec![Extent::Tree], elements: [&b"e"[..]].into_iter().collect(), element_keys: vec![0], is_last: false };
        assert_eq!(hints.encoded(), b"\x01\x02\x01\x00\x01\x01e");
        try_damaged_with_trailers::<Frame>(&[bytes, Hints { is_last: true, ..hints }.encoded()].concat(), 2);
        assert_eq!(Hinted { is_unlocked: true, ..Hinted::default() }.encoded(), b"\x00\x00\x01");
    }

    #[test]
    fn damaged_messages_are_refused_or_mean_something() {
        let value = Value { bytes: Some(0..2), used: Some(Use::IdleMs(3)), ..Value::default() };
        let values = Values { rows: vec![value], bytes: b"ab".to_vec(), ..Values::default() };
        let claim = Claim { mode: Mode::Shared, places: vec![1], range: Some(2..9), stops_local: true };
        let request = |request| Frame::Request { ticket: 1, part: PART, swaps: 0, request };
        for frame in [
            Frame::Open(Fence { line: LineId { term: 1, number: 2 }, host_term: 3 }),
            Frame::Row { host: 300, number: 4, owner: Some(OWNER), by: 0, bytes: b"row".to_vec().into() },
            Frame::Settle(vec![(0, KeyMap::plain(0))]),
            request(Request::Lock { owner: OWNER, is_patient: false, claim }),
            request(Request::Evict { policy: Policy::AllkeysLru, wanted: 1, taken: 2 }),
            Frame::Reply { ticket: 1, answer: Ok(Reply::Values(values)) },
            Frame::Reply { ticket: 1, answer: Err(EngineError::Stopped("why".to_owned())) },
        ] {
            try_damaged::<Frame>(&frame.encoded());
        }
    }

    #[test]
    fn values_outside_their_bytes_are_not_taken() {
        let read = Read {
            owner: OWNER,
            mode: Mode::Shared,
            is_patient: false,
            keys: Default::default(),
            nodes: Vec::new(),
            bytes_max: 0,
            wishes: Wishes::default(),
            hints: Hints::default(),
        };
        let values = |end| Values { rows: vec![Value { bytes: Some(0..end), ..Value::default() }], bytes: vec![0; 2], ..Values::default() };
        let takes = expected(&Request::Read(read));
        assert_eq!([Reply::Values(values(2)), Reply::Values(values(3)), Reply::Done].map(|reply| takes(&reply)), [true, false, false]);
    }
}
