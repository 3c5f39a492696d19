//! The payload of RESTORE as an input of the decoder, and the whole value that is gathered from its items.

use super::decoder::{Decoder, Excess, Input, OLD_STREAM, TEXT_BYTES_MAX, UNKNOWN_TYPE};
use super::{Plain, PlainGroup, PlainStream, TOO_LARGE};
use crate::db::quota::Quota;
use crate::migrate::piece::Item;
use crate::streams::stream::{Consumer, fields_of};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::REDIS_ANSWER_BYTES_MAX;
use std::borrow::Cow;

pub(super) struct Payload<'a, 'p> {
    pub reader: Reader<'a>,
    /// Called before each element. It returns false if the command was stopped.
    pause: &'p mut dyn FnMut() -> bool,
}

impl<'a> Input<'a> for Payload<'a, '_> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.reader.array()
    }

    fn take(&mut self, len: usize) -> Result<Cow<'a, [u8]>, Malformed> {
        self.reader.take(len).map(Cow::Borrowed)
    }

    fn skip(&mut self, _: u64) -> Result<(), Malformed> {
        Err(Malformed("too long"))
    }

    fn pause(&mut self) -> Result<(), Malformed> {
        if (self.pause)() { Ok(()) } else { Err(Malformed("it was stopped")) }
    }
}

/// A decoder for a payload without its foot.
pub(super) fn decoder<'a, 'p>(body: &'a [u8], version: u16, pause: &'p mut dyn FnMut() -> bool) -> Decoder<Payload<'a, 'p>> {
    let mut decoder = Decoder::new(Payload { reader: Reader::new(body), pause }, version);
    decoder.room = TEXT_BYTES_MAX as u64;
    decoder
}

/// Reads the one value of a payload.
///
/// # Errors
/// `TOO_LARGE` if its elements would take more memory than a command may; it is damaged or empty.
pub(super) fn value(mut decoder: Decoder<Payload<'_, '_>>) -> Result<Plain, Malformed> {
    let form = decoder.u8()?;
    let mut gathered = Gathered { value: None, quota: Quota::new(REDIS_ANSWER_BYTES_MAX), free_bytes: TEXT_BYTES_MAX, nameless: None };
    decoder.value(form, &mut |item| gathered.add(item))?;
    match decoder.excess {
        Some(Excess::Text(_) | Excess::Pending(_)) => return Err(TOO_LARGE),
        Some(Excess::Module(_) | Excess::Json(_)) => return Err(UNKNOWN_TYPE),
        None => {}
    }
    let mut value = gathered.value.ok_or(Malformed("an empty collection"))?;
    if let Plain::Stream(PlainStream { entries, groups, .. }) = &mut value {
        for group in groups {
            group.pending.sort_unstable_by_key(|(id, ..)| *id);
            if form == OLD_STREAM {
                // Old versions counted neither what was added nor what was read. The entries that are there stand for all.
                group.read = Some(entries.partition_point(|(id, _)| *id <= group.last) as u64);
            }
        }
    }
    Ok(value)
}

struct Gathered {
    value: Option<Plain>,
    /// Memory that the elements may still take.
    quota: Quota,
    /// Bytes of stream entries that are not counted. Only shared field names make entries larger than their payload.
    free_bytes: usize,
    /// The place of the consumer without a name, in the last group.
    nameless: Option<usize>,
}

impl Gathered {
    fn hold(&mut self, bytes: usize) -> Result<(), Malformed> {
        self.quota.hold(bytes).map_err(|_| TOO_LARGE)
    }

    fn add(&mut self, item: Item<'_>) -> Result<(), Malformed> {
        self.hold(0)?;
        let value = self.value.get_or_insert_with(|| match item {
            Item::String(_) => Plain::String(Vec::new()),
            Item::ListValue(_) => Plain::List(Vec::new()),
            Item::SetMember(_) => Plain::Set(Vec::new()),
            Item::Field { .. } => Plain::Hash(Vec::new()),
            Item::Scored { .. } => Plain::SortedSet(Vec::new()),
            Item::Slice { .. } | Item::Filter(_) | Item::FilterSlice { .. } | Item::Json(_) => Plain::Piece(Vec::new()),
            _ => Plain::Stream(PlainStream::default()),
        });
        match (value, item) {
            (Plain::String(text), Item::String(given)) => *text = given.to_vec(),
            (Plain::List(texts), Item::ListValue(text)) | (Plain::Set(texts), Item::SetMember(text)) => texts.push(text.to_vec()),
            (Plain::Hash(fields), Item::Field { name, value, deadline_ms }) => fields.push((name.to_vec(), value.to_vec(), deadline_ms)),
            (Plain::SortedSet(members), Item::Scored { member, score }) => members.push((member.to_vec(), score)),
            (Plain::Stream(stream), Item::Entry { id, fields }) => {
                let words = fields_of(fields).expect("the decoder encoded them");
                stream.entries.push((id, words.iter().map(|word| word.to_vec()).collect()));
                let mut counted = fields.len().saturating_sub(self.free_bytes);
                self.free_bytes = self.free_bytes.saturating_sub(fields.len());
                return words.iter().step_by(2).try_for_each(|_| self.hold(std::mem::take(&mut counted)));
            }
            (Plain::Stream(stream), Item::Counters { last, max_deleted, added }) => {
                (stream.last, stream.max_deleted, stream.added) = (last, max_deleted, added);
            }
            (Plain::Stream(stream), Item::Group { name, last, read }) => {
                stream.groups.push(PlainGroup { name: name.to_vec(), last, read, consumers: Vec::new(), pending: Vec::new() });
                self.nameless = None;
            }
            (Plain::Stream(stream), Item::Consumer { name, seen_ms, active_ms, .. }) => {
                let group = stream.groups.last_mut().expect("a consumer comes after its group");
                self.nameless = self.nameless.or(name.is_empty().then_some(group.consumers.len()));
                group.consumers.push(Consumer { name: name.to_vec(), seen_ms, active_ms });
            }
            (Plain::Stream(stream), Item::Pending { id, consumer, given_ms, times, .. }) => {
                let group = stream.groups.last_mut().expect("a pending entry comes after its group and its consumer");
                let whose = self.nameless.filter(|_| consumer.is_empty()).unwrap_or(group.consumers.len() - 1);
                group.pending.push((id, whose, given_ms, times));
            }
            (Plain::Stream(stream), Item::Idempotency(about)) => stream.idempotency = Some(about),
            (Plain::Stream(stream), Item::Message { message, id }) => {
                stream.idempotency.get_or_insert_default();
                stream.messages.push((message.producer.to_vec(), message.name.to_vec(), id));
                return self.hold(message.producer.len());
            }
            (Plain::Piece(piece), item) => {
                let had = piece.len();
                item.put(piece);
                return self.quota.hold(piece.len() - had).map_err(|_| TOO_LARGE);
            }
            _ => unreachable!("the items of a value are of one type"),
        }
        Ok(())
    }
}
