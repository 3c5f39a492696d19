//! The position of a scan over a whole namespace or database. Cursors work on any node, so a scan survives failovers and moves.

use crate::answer::{ClientError, KeyInfo};
use crate::data;
use crate::request::{self, Outcome};
use ringkv_wire::command::{Command, ErrorCode, Scan};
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

/// What `Client::scan_page` returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanPage {
    /// Only the last page can be empty.
    pub entries: Vec<KeyInfo>,
    /// Where the scan goes on, for any client of this namespace and at any later time. `None`: it is complete.
    pub cursor: Option<String>,
}

/// The number of vnodes, a vnode, and the cursor within it.
fn write_cursor(vnodes: u32, vnode: u32, cursor: &[u8]) -> String {
    cursor.iter().fold(format!("{vnodes}-{vnode}-"), |text, byte| text + &format!("{byte:02x}"))
}

fn read_cursor(vnodes: u32, text: &str) -> Option<(u32, Vec<u8>)> {
    let (vnode, digits) = text.trim().strip_prefix(&format!("{vnodes}-"))?.split_once('-')?;
    let bytes = (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok());
    Some((vnode.parse().ok().filter(|vnode| *vnode < vnodes)?, bytes.collect::<Option<_>>()?))
}

/// The same method for the blocking and the async client.
macro_rules! methods {
    ($client:ty, $this:ty, [$($async:tt)?], [$($wait:tt)*]) => {
        impl $client {
            /// One page of the namespace's keys, at most of the page size. Begin without a cursor, and go on with that of the page.
            /// A key that exists throughout comes exactly once.
            pub $($async)? fn scan_page(self: $this, options: &ScanOptions, cursor: Option<&str>) -> Result<ScanPage, ClientError> {
                let (vnodes, bound) = (self.server().vnodes, self.server().limits.scan_entries_max);
                let foreign = ClientError::Failed { code: ErrorCode::BadRequest, message: "this is no cursor of this cluster".into() };
                let (mut vnode, mut cursor) = cursor.map_or(Some((0, Vec::new())), |text| read_cursor(vnodes, text)).ok_or(foreign)?;
                let (size, mut entries) = (if options.page_size == 0 { bound } else { options.page_size }, Vec::new());
                // Filling the rest of a page would take ever smaller requests.
                while vnode < vnodes && entries.len() < size.div_ceil(2) as usize {
                    let page = self.scan(vnode, &cursor, size - entries.len() as u32, options.with_values)$($wait)*?;
                    entries.extend(page.entries.into_iter().filter(|entry| entry.key.starts_with(&options.prefix)));
                    (vnode, cursor) = (vnode + u32::from(page.cursor.is_empty()), page.cursor);
                }
                Ok(ScanPage { entries, cursor: (vnode < vnodes).then(|| write_cursor(vnodes, vnode, &cursor)) })
            }
        }
    };
}

methods!(crate::Client, &mut Self, [], []);
#[cfg(feature = "tokio")]
methods!(crate::tokio::Client, &Self, [async], [.await]);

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
