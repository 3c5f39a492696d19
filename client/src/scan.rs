//! The position of a scan over a whole namespace or database. Cursors work on any node, so a scan survives failovers and moves.

use crate::answer::{ClientError, KeyInfo};
use crate::data;
use crate::request::{self, Outcome};
use ringkv_wire::command::{Command, Scan};
use std::ops::Range;

/// Vnodes that are read side by side. Most vnodes of a small namespace are empty.
const VNODES_AT_ONCE: usize = 8;
const DATABASE_PAGE_KEYS: &[u8] = b"512";

/// What `Client::scan_all` returns. The default is all keys, without their values.
#[derive(Clone, Debug, Default)]
pub struct ScanOptions {
    with_values: bool,
    page_size: u32,
    prefix: Vec<u8>,
}

impl ScanOptions {
    /// Whether each key comes with its value.
    #[must_use]
    pub fn with_values(self, with_values: bool) -> ScanOptions {
        ScanOptions { with_values, ..self }
    }

    /// The most keys of one request. Zero takes the server's bound.
    #[must_use]
    pub fn with_page_size(self, page_size: u32) -> ScanOptions {
        ScanOptions { page_size, ..self }
    }

    /// Returns only keys that begin with these bytes. The client filters, so the scan still reads all keys.
    #[must_use]
    pub fn with_prefix(self, prefix: impl Into<Vec<u8>>) -> ScanOptions {
        ScanOptions { prefix: prefix.into(), ..self }
    }
}

/// A scan without I/O.
pub(crate) trait Pages<T>: Send + Sync {
    /// The next requests. There are none when the scan is complete.
    fn commands(&self) -> Vec<Command<'_>>;

    /// Takes their results.
    fn advance(&mut self, outcomes: Vec<Outcome>) -> Result<Vec<T>, ClientError>;
}

pub(crate) struct NamespacePages {
    options: ScanOptions,
    /// The vnodes under way, with their cursors.
    open: Vec<(u32, Vec<u8>)>,
    rest: Range<u32>,
}

impl NamespacePages {
    pub(crate) fn new(options: ScanOptions, vnodes: u32) -> NamespacePages {
        NamespacePages { options, open: vec![(0, Vec::new())], rest: 1..vnodes }
    }
}

impl Pages<KeyInfo> for NamespacePages {
    fn commands(&self) -> Vec<Command<'_>> {
        let ScanOptions { with_values, page_size: limit, .. } = self.options;
        self.open.iter().map(|(vnode, cursor)| Command::Scan(Scan { vnode: *vnode, cursor, limit, with_values })).collect()
    }

    fn advance(&mut self, outcomes: Vec<Outcome>) -> Result<Vec<KeyInfo>, ClientError> {
        let mut found = Vec::new();
        for ((_, cursor), outcome) in self.open.iter_mut().zip(outcomes) {
            let page = request::page(outcome?)?;
            found.extend(page.entries.into_iter().filter(|entry| entry.key.starts_with(&self.options.prefix)));
            *cursor = page.cursor;
        }
        self.open.retain(|(_, cursor)| !cursor.is_empty());
        let room = VNODES_AT_ONCE - self.open.len();
        self.open.extend(self.rest.by_ref().take(room).map(|vnode| (vnode, Vec::new())));
        Ok(found)
    }
}

pub(crate) struct DatabasePages {
    database: Option<u8>,
    /// The words of the next SCAN.
    words: Option<[Vec<u8>; 6]>,
}

impl DatabasePages {
    pub(crate) fn new(database: Option<u8>, pattern: &[u8]) -> DatabasePages {
        DatabasePages { database, words: Some([&b"scan"[..], b"0", b"match", pattern, b"count", DATABASE_PAGE_KEYS].map(<[u8]>::to_vec)) }
    }
}

impl Pages<Vec<u8>> for DatabasePages {
    fn commands(&self) -> Vec<Command<'_>> {
        self.words.iter().map(|words| data::call(self.database, words)).collect()
    }

    fn advance(&mut self, mut outcomes: Vec<Outcome>) -> Result<Vec<Vec<u8>>, ClientError> {
        let (cursor, keys): (Vec<u8>, _) = outcomes.pop().ok_or(request::UNEXPECTED)??.to()?;
        match &mut self.words {
            Some(words) if cursor != b"0" => words[1] = cursor,
            _ => self.words = None,
        }
        Ok(keys)
    }
}
