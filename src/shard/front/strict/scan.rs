//! A native scan of one vnode of a strict namespace. Its keys are a range of places, and the cursor is a token.

use crate::front::leaders::translate::version_of;
use crate::front::own::OwnRequest;
use crate::front::scan_task::{self, PAGE_BYTES};
use crate::front::shard::Shard;
use ringkv_base::limits::SCAN_ENTRIES_MAX;
use ringkv_base::record::{SLOT_BITS, Token, Version, token_of, vnode_of};
use ringkv_keyspace::places::PLACES;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::call::Item;
use ringkv_wire::command::{Command, ErrorCode, Page, Reply, Request, Scan, ScanEntry};
use ringkv_wire::native::{Form, encode_reply};
use std::rc::Rc;

/// Values that are asked for at a time.
const AT_ONCE: usize = 16;

struct Found {
    key: Vec<u8>,
    version: Version,
    remaining_ms: Option<u64>,
    is_string: bool,
    value: Option<Vec<u8>>,
}

pub(super) fn serve(shard: &Rc<Shard>, ticket: Ticket, form: Form, body: &[u8]) {
    scan_task::spawn(shard, ticket, (form, body), async |shard, ticket, request, scan| page(shard, request, scan, ticket.id).await);
}

/// The keys from the cursor on, and the place where the next ones begin.
async fn list(shard: &Rc<Shard>, request: &Request<'_>, scan: &Scan<'_>) -> Result<(Vec<Found>, Option<u64>), Failure> {
    let (vnodes, first) = (shard.common.node.vnodes, shard.common.first_token(scan.vnode));
    let from = if scan.cursor.is_empty() { Some(first) } else { scan.cursor.try_into().ok().map(Token::from_be_bytes) };
    let from = from.filter(|token| vnode_of(*token, vnodes) == scan.vnode);
    let from = from.ok_or_else(|| Failure::new(ErrorCode::BadRequest, "that cursor is of another vnode"))?;
    let limit = if scan.limit == 0 { SCAN_ENTRIES_MAX } else { SCAN_ENTRIES_MAX.min(scan.limit as usize) };
    let numbers = [from >> SLOT_BITS, (first >> SLOT_BITS) + PLACES / u64::from(vnodes), limit as u64].map(|number| number.to_string());
    let words: Vec<&[u8]> = std::iter::once("native-scan").chain(numbers.iter().map(String::as_str)).map(str::as_bytes).collect();
    let (mut keys, mut numbers, mut error) = (Vec::new(), Vec::new(), None);
    let asked = OwnRequest::begin(shard, &Request { command: Command::NamespaceCall { words: words.into() }, ..*request });
    let taken = asked.items(|item| match item {
        Item::Bytes(key) => keys.push(key.to_vec()),
        Item::Number(number) => numbers.push(number),
        Item::Error(text) => error = Some(text.to_owned()),
        _ => {}
    });
    taken.await?;
    let (next, numbers) = numbers.split_first().ok_or_else(|| error.unwrap_or_default())?;
    let found = |(key, &[clock, left_ms, is_string]): (Vec<u8>, &[i64; 3])| {
        let remaining_ms = (left_ms > 0).then_some(left_ms as u64);
        Found { key, version: version_of(clock), remaining_ms, is_string: is_string == 1, value: None }
    };
    Ok((keys.into_iter().zip(numbers.as_chunks().0).map(found).collect(), (*next > 0).then_some(*next as u64)))
}

/// Collections have no value here.
async fn page(shard: &Rc<Shard>, request: &Request<'_>, scan: &Scan<'_>, id: u64) -> Result<Vec<u8>, Failure> {
    let (listed, mut next) = list(shard, request, scan).await?;
    let (mut listed, mut page, mut bytes, mut last) = (listed.into_iter().peekable(), Vec::new(), 0, None);
    'page: while listed.peek().is_some() {
        let get = |found: &Found| OwnRequest::begin(shard, &Request { command: Command::Get { key: &found.key }, ..*request });
        let some = listed.by_ref().take(AT_ONCE).map(|found| ((scan.with_values && found.is_string).then(|| get(&found)), found));
        for (asked, mut found) in some.collect::<Vec<_>>() {
            let place = token_of(&found.key) >> SLOT_BITS;
            if last.replace(place) != Some(place) && bytes > PAGE_BYTES {
                next = Some(place);
                break 'page;
            }
            if let Some(asked) = asked {
                let read = asked.replies(|reply| {
                    if let Reply::Value(got) = reply {
                        (found.version, found.remaining_ms, found.value) = (got.version, got.remaining_ms, Some(got.value.to_vec()));
                    }
                });
                // The key may have been deleted since, or have become a collection.
                match read.await {
                    Ok(()) if found.value.is_none() => continue,
                    Err(failure) if !failure.message.starts_with("WRONGTYPE") => return Err(failure),
                    _ => {}
                }
            }
            bytes += found.key.len() + found.value.as_ref().map_or(0, Vec::len);
            page.push(found);
        }
    }
    let entry = |it| -> ScanEntry<'_> {
        let Found { key, version, remaining_ms, value, .. }: &Found = it;
        ScanEntry { key, version: *version, remaining_ms: *remaining_ms, value: value.as_deref() }
    };
    let (cursor, mut frames) = (next.map(|place| (place << SLOT_BITS).to_be_bytes().to_vec()).unwrap_or_default(), Vec::new());
    encode_reply(&mut frames, id, &Reply::Page(Page { cursor: &cursor, entries: page.iter().map(entry).collect::<Vec<_>>().into() }));
    Ok(frames)
}
