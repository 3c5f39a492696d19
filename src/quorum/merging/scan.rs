//! A page of a scan, at a replica of its vnode. As many replicas as the read level says name their keys, and each key is read at that
//! level. The cursor is a token. Sets and hashes have no value here.

use super::Merging;
use super::failure::Failure;
use super::run::Ran;
use crate::serving::listing::PageWanted;
use crate::serving::scan;
use crate::serving::scan::READS_AT_ONCE;
use ringkv_base::limits::{CHUNK_BYTES, SCAN_ENTRIES_MAX};
use ringkv_base::record::{NamespaceId, Token, Version, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Levels;
use ringkv_engine::KeyRef;
use ringkv_io::executor::signal::all;
use ringkv_wire::call::{Item, items};
use ringkv_wire::command::{ErrorCode, Level, Page, Reply, Request, Scan, ScanEntry};
use ringkv_wire::native::encode_reply;
use ringkv_wire::resp::OwnedArgs;

/// A page takes no further key once its values have this size.
const PAGE_BYTES: usize = 8 * CHUNK_BYTES;

impl Merging {
    /// The frames of the answer.
    pub(super) async fn scan(&self, request: &Request<'_>, scan: &Scan<'_>, id: u64, deadline: Mono) -> Result<Vec<u8>, Failure> {
        let is_of_vnode = |token: &Token| vnode_of(*token, self.node.vnodes) == scan.vnode;
        let from =
            if scan.cursor.is_empty() { Some(self.first_token(scan.vnode)) } else { scan.cursor.try_into().ok().map(Token::from_be_bytes) };
        let from = from.filter(is_of_vnode).ok_or_else(|| Failure::new(ErrorCode::BadRequest, "that cursor is of another vnode"))?;
        let (level, half_time) = (self.levels(request).read, self.cluster.as_ref().map_or(deadline, |it| it.half_way_to(deadline)));
        let (keys, mut next) = self.list_keys(request.namespace, from, level, deadline).await?;
        let keys: Vec<_> = keys.iter().map(|key| self.key(request.namespace, key)).filter(|key| is_of_vnode(&key.token)).collect();
        let limit = if scan.limit == 0 { SCAN_ENTRIES_MAX } else { scan.limit as usize };
        let (mut found, mut bytes, mut last) = (Vec::new(), 0, None);
        'page: for some in keys.chunks(if level == Level::One { 1 } else { limit.min(READS_AT_ONCE) }) {
            let mut times = Vec::new();
            for (at, &key) in some.iter().enumerate() {
                let is_full = found.len() >= limit || bytes > PAGE_BYTES || at == 0 && self.io.now() >= half_time;
                if last.replace(key.token).is_some_and(|last| last != key.token) && is_full {
                    next = Some(key.token);
                    break 'page;
                }
                if at == 0 {
                    times = self.times_to_live(some, level, deadline).await?;
                }
                let Some(ms) = times[at] else { continue };
                let (version, value) = self.string_of(key, deadline).await?;
                let value = value.filter(|_| scan.with_values);
                bytes += value.as_ref().map_or(0, Vec::len);
                found.push((ScanEntry { key: key.key, version, remaining_ms: ms.try_into().ok(), value: None }, value));
            }
        }
        let entries: Vec<_> = found.iter().map(|(entry, value)| ScanEntry { value: value.as_deref(), ..*entry }).collect();
        let (cursor, mut frames) = (next.filter(is_of_vnode).map(|token| token.to_be_bytes().to_vec()).unwrap_or_default(), Vec::new());
        encode_reply(&mut frames, id, &Reply::Page(Page { cursor: &cursor, entries: entries.into() }));
        Ok(frames)
    }

    /// The keys that may exist from a token on, and the token behind them.
    async fn list_keys(
        &self,
        namespace: NamespaceId,
        first: Token,
        level: Level,
        deadline: Mono,
    ) -> Result<(Vec<Vec<u8>>, Option<Token>), Failure> {
        let Some(cluster) = self.cluster.as_ref().filter(|_| level != Level::One) else {
            return Ok(self.engine.keys_with_fields(namespace, first).await?);
        };
        let wanted = PageWanted { namespace, first, ..PageWanted::default() };
        let page = scan::list_at(cluster, level, &wanted, deadline).await.map_err(Failure::of_read)?;
        Ok((page.keys.into_iter().map(|(key, _)| key).collect(), page.last.and_then(|key| token_of(&key).checked_add(1))))
    }

    /// What PTTL answers for each key, or None if it is absent. Afterwards this replica has what the others had of these keys.
    async fn times_to_live(&self, keys: &[KeyRef<'_>], level: Level, deadline: Mono) -> Result<Vec<Option<i64>>, Failure> {
        let ms = |ran: Ran| if let Ok(&[Item::Number(ms @ -1..)]) = items(&ran.answer).as_deref() { Some(ms) } else { None };
        all(keys.iter().map(|key| self.read_key(b"pttl", *key, level, deadline)).collect())
            .await
            .into_iter()
            .map(|ran| ran.map(ms))
            .collect()
    }

    /// What GET finds at this replica.
    async fn string_of(&self, key: KeyRef<'_>, deadline: Mono) -> Result<(Version, Option<Vec<u8>>), Failure> {
        match self.read_key(b"get", key, Level::One, deadline).await {
            Ok(ran) => {
                let value = if let Ok([Item::Bytes(value)]) = items(&ran.answer).as_deref() { Some(value.to_vec()) } else { None };
                Ok((Version::put(ran.found.dot, 0), value))
            }
            // The key has no single string.
            Err(Failure { code: ErrorCode::Failed | ErrorCode::TooLarge, is_damage: false, .. }) => Ok((Version::ZERO, None)),
            Err(failure) => Err(failure),
        }
    }

    async fn read_key(&self, command: &[u8], key: KeyRef<'_>, level: Level, deadline: Mono) -> Result<Ran, Failure> {
        let words: OwnedArgs = [command, key.key].into_iter().collect();
        self.run(key, words.args(), Levels::both(level), deadline).await
    }
}
