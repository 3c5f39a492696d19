//! Native requests at a replica: values with their versions, conditions, and scans.

use super::Partitions;
use super::job::Job;
use super::replica::Replica;
use super::row::namespace_of;
use super::view::{Rows, View};
use crate::common::replies::{remaining, ttl_reply, value_reply};
use crate::merging::failure::Failure;
use ringkv_base::limits::{SCAN_ENTRIES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX};
use ringkv_base::prng::Prng;
use ringkv_base::record::{Body, Record, Token, Version, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_command::db::{CommandError, Db, Done, Space, WRONG_TYPE, Writes};
use ringkv_wire::command::{Command, Condition, ErrorCode, Page, Reply, Scan, ScanEntry, TTL_NEVER, VersionedValue};
use ringkv_wire::native::{encode_reply, encode_values};

/// A page of a scan takes no further key from this size on.
const PAGE_BYTES: usize = 512 * 1024;

/// Answers a request that only reads. False: it is another one.
pub(crate) fn read(view: &mut View<'_>, command: &Command<'_>, frames: &mut Vec<u8>) -> Result<bool, CommandError> {
    let (keys, id, now_ms) = (view.namespace(Space::Keys), view.attempt.job.id, view.attempt.now_ms);
    match command {
        Command::Get { key } => {
            view.live(keys, key, |cell| value_reply(cell, now_ms).map(|reply| encode_reply(frames, id, &reply)))?.ok_or(WRONG_TYPE)?;
        }
        Command::Ttl { key } => view.live(keys, key, |cell| encode_reply(frames, id, &ttl_reply(cell, now_ms)))?,
        Command::MultiGet { keys: asked } => {
            view.want_all(asked.iter().copied())?;
            let (mut values, mut bytes) = (Vec::new(), 0);
            for key in asked.iter() {
                // Keys of other types are absent here, as in Redis.
                let string =
                    |cell: &Record<'_>| if let Body::Bytes(value) = cell.body { Some((cell.version, value.to_vec())) } else { None };
                let found = view.live(keys, key, |cell| cell.and_then(string))?;
                bytes += found.as_ref().map_or(0, |(_, value)| value.len());
                if bytes > VALUE_BYTES_MAX {
                    return Err(super::steps::ANSWER_TOO_LARGE.into());
                }
                values.push(found);
            }
            let found = values.iter().map(|found| found.as_ref().map(|(version, value)| VersionedValue { version: *version, value }));
            encode_values(frames, id, &found.collect::<Vec<_>>());
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Carries out a write, up to what it writes.
pub(crate) fn write(
    view: &mut View<'_>,
    command: &Command<'_>,
    version: Version,
    rows: &mut Rows,
) -> Result<(Reply<'static>, Option<WallMs>), CommandError> {
    let (attempt, now_ms) = (view.attempt, view.attempt.now_ms);
    let condition = match command {
        Command::Put(put) => put.condition,
        Command::Delete(delete) => delete.condition,
        Command::Expire { .. } | Command::Persist { .. } => Condition::IfPresent,
        _ => Condition::Always,
    };
    if let Some(key) = command.key().filter(|_| condition != Condition::Always) {
        let present = Some(view.version(key)?).filter(|version| *version != Version::ZERO);
        if !condition.is_met(present) {
            let is_conditional = matches!(command, Command::Put(_) | Command::Delete(_));
            return Ok((if is_conditional { Reply::NotMet { present } } else { Reply::Absent }, None));
        }
    }
    let default_ms = || attempt.partitions.namespaces().get(attempt.job.namespace).map_or(0, |row| row.default_ttl_ms);
    let after = |ttl_ms: u64| if ttl_ms == 0 || ttl_ms == TTL_NEVER { 0 } else { now_ms + ttl_ms.min(TTL_MS_MAX) };
    let put = |db: &mut Db<'_>, key: &[u8], value: &[u8], ttl_ms: u64| -> Done {
        db.set_string(key, value.to_vec(), after(if ttl_ms == 0 { default_ms() } else { ttl_ms }))
    };
    let (mut writes, mut random) = (Writes::new(false, attempt.seed), Prng::new(attempt.seed));
    let db = &mut Db::new(view, &mut writes, &mut random, now_ms);
    match command {
        Command::Put(one) => put(db, one.key, one.value, one.ttl_ms)?,
        Command::MultiPut(all) => all.items.iter().try_for_each(|item| put(db, item.key, item.value, item.ttl_ms))?,
        Command::Delete(delete) => _ = db.remove(delete.key)?,
        Command::Expire { key, ttl_ms, .. } => db.set_deadline(key, after(*ttl_ms))?,
        Command::Persist { key, .. } => db.set_deadline(key, 0)?,
        _ => return Err("that is no request for a partition".into()),
    }
    Ok((Reply::Done { version }, super::steps::make_rows(view, &writes, version, rows)?))
}

impl Partitions {
    /// A page of the applied keys. The cursor is a token. Collections have no value here.
    pub(super) async fn scan(&self, replica: &Replica, job: &Job, scan: &Scan<'_>, now_ms: WallMs) -> Result<Vec<u8>, Failure> {
        let (token_range, namespace) = (replica.token_range, namespace_of(job.namespace, Space::Keys));
        let from = if scan.cursor.is_empty() { Some(token_range.first()) } else { scan.cursor.try_into().ok().map(Token::from_be_bytes) };
        let from = from.filter(|token| vnode_of(*token, token_range.vnodes) == token_range.vnode);
        let from = from.ok_or_else(|| Failure::new(ErrorCode::BadRequest, "that cursor is of another vnode"))?;
        let limit = if scan.limit == 0 { SCAN_ENTRIES_MAX } else { SCAN_ENTRIES_MAX.min(scan.limit as usize) };
        let (heads, mut next) = self.engine.scan_heads(namespace, token_range.vnode, from, limit, now_ms).await?;
        let (mut found, mut bytes, mut last) = (Vec::new(), 0, from);
        for head in &heads {
            if std::mem::replace(&mut last, head.token) != head.token && bytes > PAGE_BYTES {
                next = Some(head.token);
                break;
            }
            let mut entry =
                ScanEntry { key: &head.key, version: head.version, remaining_ms: remaining(head.deadline_ms, now_ms), value: None };
            let mut value = None;
            if scan.with_values && head.collection.is_none() {
                let Some(read) = self.engine.read_value(token_range.key(namespace, &head.key), now_ms).await? else { continue };
                (entry.version, entry.remaining_ms, value) = (read.version, remaining(read.deadline_ms, now_ms), Some(read.bytes));
            }
            bytes += head.key.len() + value.as_ref().map_or(0, Vec::len);
            found.push((entry, value));
        }
        let entries: Vec<_> = found.iter().map(|(entry, value)| ScanEntry { value: value.as_deref(), ..*entry }).collect();
        let (cursor, mut frames) = (next.map(|token| token.to_be_bytes().to_vec()).unwrap_or_default(), Vec::new());
        encode_reply(&mut frames, job.id, &Reply::Page(Page { cursor: &cursor, entries: entries.into() }));
        Ok(frames)
    }
}
