//! A replica lists a page of its rows, for `compare`.
//!
//! | frame | body |
//! | --- | --- |
//! | question | the record that the replica must have (varint); the first position |
//! | answer | the replica's last record (varint); the position behind the page; rows |
//! | position | namespace, token (varints) |
//! | row | position, key (bytes), volume or database number `u8`, version (16), checksum `u64`, deadline (varint) |

use super::follower::{Follower, Standing};
use crate::places::namespace_of;
use crate::volumes::{VOLUMES_KEY, Volumes};
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{COMPARE_READ_MS_MAX, DATABASES, VOLUMES};
use ringkv_base::record::{Body, NamespaceId, Record, Token, Version, vnode_of};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_engine::store::scan::Head;
use ringkv_engine::{EngineError, Seq};
use ringkv_io::Class;
use ringkv_peers::stream::Stream;
use std::time::Duration;

/// A page ends after about so many rows, or bytes of keys.
const ROWS_MAX: usize = 512;
const KEY_BYTES_MAX: usize = 128 * 1024;
/// Rows that are read at once. Keys may be long, so they are few.
const ROWS_AT_ONCE: usize = 64;
/// A replica that is behind catches up within this time, or does not answer.
const CATCH_UP_MAX: Duration = Duration::from_millis(COMPARE_READ_MS_MAX / 2);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(2);

/// A place in the order of all rows of an engine.
pub type Position = (NamespaceId, Token);
pub(super) const END: Position = (NamespaceId::MAX, Token::MAX);

/// A row of a replica, without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub position: Position,
    pub key: Vec<u8>,
    /// The number of its database, or the volume of its strict namespace.
    pub number: u8,
    /// The version and the checksum of its value.
    pub value: (Version, u64),
    pub deadline_ms: WallMs,
}

/// The rows of a replica from some position on, expired ones included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Page {
    /// No row is newer than this record.
    pub last: Seq,
    pub end: Position,
    pub rows: Vec<Row>,
}

pub(super) fn put_position(out: &mut Vec<u8>, (namespace, token): Position) {
    put_varint(out, namespace.into());
    put_varint(out, token);
}

fn read_position(reader: &mut Reader<'_>) -> Result<Position, Malformed> {
    Ok((NamespaceId::try_from(reader.varint()?).map_err(|_| Malformed("not a namespace"))?, reader.varint()?))
}

impl Page {
    fn put(&self, out: &mut Vec<u8>) {
        put_varint(out, self.last);
        put_position(out, self.end);
        for Row { position, key, number, value: (version, checksum), deadline_ms } in &self.rows {
            put_position(out, *position);
            put_bytes(out, key);
            out.push(*number);
            out.extend(version.to_bytes().into_iter().chain(checksum.to_le_bytes()));
            put_varint(out, *deadline_ms);
        }
    }

    pub(super) fn read(bytes: &[u8]) -> Result<Page, Malformed> {
        let reader = &mut Reader::new(bytes);
        let mut page = Page { last: reader.varint()?, end: read_position(reader)?, rows: Vec::new() };
        while !reader.is_empty() {
            let (position, key, number) = (read_position(reader)?, reader.bytes()?.to_vec(), reader.u8()?);
            let value = (Version::from_bytes(reader.array()?), reader.u64()?);
            page.rows.push(Row { position, key, number, value, deadline_ms: reader.varint()? });
        }
        Ok(page)
    }
}

/// The volume whose keys, nodes or changes lie in a namespace of the engine.
fn volume_in(namespace: NamespaceId) -> Option<u8> {
    (0..VOLUMES).find(|volume| [Space::Keys, Space::Nodes, Space::Changes].iter().any(|space| namespace_of(*volume, *space) == namespace))
}

/// The chunks of a long string have its version, and checksums of their own.
fn checksum_of(cell: &Record<'_>) -> u64 {
    match cell.body {
        Body::Bytes(bytes) | Body::Collection { context: bytes, .. } => hash64(bytes),
        Body::Chunked { len } => len.into(),
        Body::Silent | Body::Tombstone => 0,
    }
}

impl Follower {
    /// Answers one question. It ends the stream without an answer if this replica has no usable data, or stays behind.
    pub async fn list(&self, mut stream: Stream) -> Option<()> {
        self.io.set_class(Class::Replication);
        let question = &mut Reader::new(self.io.within(CATCH_UP_MAX, stream.receive()).await??);
        let (least, from, until) = (question.varint().ok()?, read_position(question).ok()?, self.io.now().plus(CATCH_UP_MAX));
        while self.engine.last() < least || self.engine.is_voiding() {
            (self.io.now() < until).then_some(())?;
            self.io.sleep(CATCH_UP_PAUSE).await;
        }
        (self.standing() != Standing::Empty).then_some(())?;
        let page = self.page(from).await.ok()?;
        // A leader's engine has writes that may still be undone.
        self.io.within(CATCH_UP_MAX, self.engine.await_commit(page.last)).await?.ok()?;
        (self.standing() != Standing::Empty).then_some(())?;
        stream.send(|out| page.put(out)).await
    }

    async fn page(&self, from: Position) -> Result<Page, EngineError> {
        let volumes = match self.engine.read(VOLUMES_KEY).await?.cell() {
            Some(Record { body: Body::Bytes(bytes), .. }) => Volumes::decode(bytes).ok(),
            _ => None,
        };
        let (mut namespaces, mut rows, mut key_bytes) = (self.engine.namespaces(), Vec::new(), 0);
        namespaces.sort_unstable();
        for (namespace, volume) in namespaces.into_iter().filter(|it| *it >= from.0).filter_map(|it| Some((it, volume_in(it)?))) {
            let number = volumes.as_ref().filter(|_| volume < DATABASES).map_or(volume, |volumes| volumes.number_of(volume));
            let row = |head: Head, cell: &Record<'_>| {
                let value = (head.version, checksum_of(cell));
                Row { position: (namespace, head.token), key: head.key, number, value, deadline_ms: head.deadline_ms }
            };
            let mut next = Some(if namespace == from.0 { from.1 } else { 0 });
            while let Some(token) = next {
                if rows.len() >= ROWS_MAX || key_bytes >= KEY_BYTES_MAX {
                    return Ok(Page { last: self.engine.last(), end: (namespace, token), rows });
                }
                let vnode = vnode_of(token, self.vnodes);
                let (found, more) = self.engine.scan_cells((namespace, vnode), token, ROWS_AT_ONCE, 0, row).await?;
                key_bytes += found.iter().map(|row| row.key.len()).sum::<usize>();
                rows.extend(found);
                next = more.or((vnode + 1 < self.vnodes).then(|| Token::from(vnode + 1) << (Token::BITS - self.vnodes.ilog2())));
                if self.io.slice_is_over() {
                    self.io.yield_now().await;
                }
            }
        }
        Ok(Page { last: self.engine.last(), end: END, rows })
    }
}
