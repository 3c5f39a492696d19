//! Replies of the native protocol, as they are made from stored cells.

use super::namespaces::Namespace;
use ringkv_base::record::{Body, Record};
use ringkv_base::time::WallMs;
use ringkv_wire::command::{Namespace as WireNamespace, Reply, Value};

/// The reply to a get of a string that lies in one piece; None: chunks have to be read.
#[inline]
pub fn value_reply<'a>(cell: Option<&Record<'a>>, now_ms: WallMs) -> Option<Reply<'a>> {
    match cell.filter(|cell| cell.is_live(now_ms)) {
        None => Some(Reply::Absent),
        Some(Record { body: Body::Bytes(value), version, expiry, .. }) => {
            Some(Reply::Value(Value { version: *version, remaining_ms: remaining(expiry.deadline_ms, now_ms), value }))
        }
        Some(_) => None,
    }
}

/// Bytes of the value in an answer to a get.
pub fn value_bytes(reply: &Reply<'_>) -> usize {
    if let Reply::Value(value) = reply { value.value.len() } else { 0 }
}

/// Milliseconds to live; none for a key that never expires.
pub fn remaining(deadline_ms: WallMs, now_ms: WallMs) -> Option<u64> {
    (deadline_ms != 0).then(|| deadline_ms.saturating_sub(now_ms).max(1))
}

/// The reply to a ttl.
pub fn ttl_reply(cell: Option<&Record<'_>>, now_ms: WallMs) -> Reply<'static> {
    match cell.filter(|cell| cell.is_live(now_ms)) {
        None => Reply::Absent,
        Some(cell) => Reply::Ttl { remaining_ms: remaining(cell.expiry.deadline_ms, now_ms) },
    }
}

/// A namespace as clients see it, under its first id.
pub fn wire_namespace(row: &Namespace) -> WireNamespace<'_> {
    let &Namespace { first_id: id, ref name, default_ttl_ms, durability, compression, levels, replicas, .. } = row;
    WireNamespace { id, name, default_ttl_ms, durability, compression, levels, replicas }
}
