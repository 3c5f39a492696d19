//! A native scan for a user who may not see all keys of a namespace. It pages through the vnode as the node, and keeps only his keys.
//!
//! A cursor names a key or its hash. So the cursor of this scan always follows a key of his own.

use super::own::OwnRequest;
use super::scan_task::PAGE_BYTES;
use super::shard::Shard;
use ringkv_acl::UserId;
use ringkv_base::limits::SCAN_ENTRIES_MAX;
use ringkv_base::record::{SLOT_BITS, Version, token_of, vnode_of};
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{Command, ErrorCode, Page, Reply, Request, Scan, ScanEntry};
use ringkv_wire::native::{Form, encode_reply};
use std::rc::Rc;

fn sees(shard: &Shard, user: UserId, request: &Request<'_>, key: Option<&[u8]>) -> bool {
    shard.common.grant(user).sees(Some(shard.common.namespaces().get(request.namespace).map_or("", |row| &row.name)), key)
}

pub(super) fn hides_some(shard: &Shard, ticket: &Ticket, request: &Request<'_>) -> bool {
    !sees(shard, ticket.user(), request, None)
}

pub(super) fn serve(shard: &Rc<Shard>, ticket: Ticket, form: Form, body: &[u8]) {
    super::scan_task::spawn(shard, ticket, (form, body), page);
}

/// The cursor right behind a key. It is empty if the vnode ends there.
fn cursor_behind(shard: &Shard, request: &Request<'_>, key: &[u8]) -> Vec<u8> {
    let (common, token) = (&shard.common, token_of(key));
    let next = match () {
        () if common.is_strict(request.namespace) => (token | ((1 << SLOT_BITS) - 1)).checked_add(1),
        () if common.is_merging(request.namespace) => token.checked_add(1),
        () => return if key.is_empty() { super::perform::AFTER_EMPTY_KEY } else { key }.to_vec(),
    };
    let is_here = |next: &u64| vnode_of(*next, common.node.vnodes) == vnode_of(token, common.node.vnodes);
    next.filter(is_here).map(|next| next.to_be_bytes().to_vec()).unwrap_or_default()
}

async fn page(shard: &Rc<Shard>, ticket: &Ticket, request: &Request<'_>, scan: &Scan<'_>) -> Result<Vec<u8>, Failure> {
    let (io, user, deadline) = (&shard.common.io, ticket.user(), shard.common.deadline(request.deadline_ms));
    let half_time = io.now().plus(deadline.since(io.now()) / 2);
    let limit = if scan.limit == 0 { SCAN_ENTRIES_MAX } else { SCAN_ENTRIES_MAX.min(scan.limit as usize) };
    let (mut found, mut bytes) = (Vec::<(Vec<u8>, Version, Option<u64>)>::new(), 0);
    let (mut cursor, mut is_full) = (scan.cursor.to_vec(), false);
    loop {
        let command = Command::Scan(Scan { vnode: scan.vnode, cursor: &cursor, limit: 0, with_values: false });
        let asked = OwnRequest::begin(shard, &Request { command, ..*request });
        let read = asked.replies(|reply| {
            let Reply::Page(page) = reply else { return };
            for entry in page.entries.iter().filter(|entry| sees(shard, user, request, Some(entry.key))) {
                is_full = found.len() == limit || bytes > PAGE_BYTES;
                if !is_full {
                    bytes += entry.key.len();
                    found.push((entry.key.to_vec(), entry.version, entry.remaining_ms));
                }
            }
            cursor = page.cursor.to_vec();
        });
        read.await?;
        if let Some((last, ..)) = found.last().filter(|_| is_full || !cursor.is_empty() && io.now() >= half_time) {
            cursor = cursor_behind(shard, request, last);
            break;
        } else if cursor.is_empty() {
            break;
        } else if io.now() >= deadline {
            return Err(Failure::new(ErrorCode::DeadlinePassed, "the scan found no key of this user in time; give it a longer deadline"));
        }
    }
    let entries =
        found.iter().map(|(key, version, remaining_ms)| ScanEntry { key, version: *version, remaining_ms: *remaining_ms, value: None });
    let mut frames = Vec::new();
    encode_reply(&mut frames, ticket.id, &Reply::Page(Page { cursor: &cursor, entries: Vec::from_iter(entries).into() }));
    Ok(frames)
}
