//! Carries what is hot from one replica's caches to another's. Only places travel. The receiver reads its own cells, so a wrong or
//! outdated list costs nothing but reads.

use crate::format::block::{BlockCursor, BlockView};
use crate::format::{parse_place, unescape};
use crate::store::Engine;
use crate::store::batch::KeyRef;
use ringkv_base::codec::{Reader, put_bytes};
use ringkv_base::record::{Kind, NamespaceId, Token};
use ringkv_io::Boxed;
use ringkv_io::executor::signal::all;

/// Reads that are under way together.
const READS_AT_ONCE: usize = 16;

/// How far `Engine::list_hot` has got.
#[derive(Default)]
pub struct HotCursor {
    bucket: usize,
    slot: usize,
}

/// Appends the head of a key to a list of places.
pub fn list_head(list: &mut Vec<u8>, key: KeyRef<'_>) {
    put_bytes(list, &key.place(Kind::Head, b""));
}

impl Engine {
    /// Appends the next few hot places to `list`, perhaps none. Returns false at the end. The cell cache keeps no tokens, so `tokens_of`
    /// gives those that a key may have.
    pub fn list_hot(&self, cursor: &mut HotCursor, tokens_of: &dyn Fn(NamespaceId, &[u8]) -> Vec<Token>, list: &mut Vec<u8>) -> bool {
        let cells = &self.core.cells;
        let has_bucket = cells.show_hot(cursor.bucket, |hash, namespace, escaped| {
            let key = &unescape(escaped);
            if let Some(token) = tokens_of(namespace, key).into_iter().find(|token| cells.hash(namespace, *token) == hash) {
                list_head(list, KeyRef { namespace, token, key });
            }
        });
        if has_bucket {
            cursor.bucket += 1;
            return true;
        }
        cursor.slot += 1;
        // Large values are cached only in their blocks.
        self.core.tables.cache.show_hot(cursor.slot - 1, |block| {
            let mut entries = BlockCursor::default();
            while let Ok(Some(cell)) = BlockView::new(block.bytes()).and_then(|view| entries.advance(&view)) {
                if cell.len() > cells.cell_bytes_max(&entries.place) {
                    put_bytes(list, &entries.place);
                }
            }
        })
    }

    /// Reads a list of places into the caches, and returns the bytes of their cells. `None`: the list is malformed, or a read has failed.
    pub fn warm<'a>(&'a self, list: &'a [u8]) -> Boxed<'a, Option<usize>> {
        Box::pin(async move {
            let (mut reader, mut bytes) = (Reader::new(list), 0);
            while !reader.is_empty() {
                let mut reads = Vec::with_capacity(READS_AT_ONCE);
                while !reader.is_empty() && reads.len() < READS_AT_ONCE {
                    reads.push(self.core.read_place(reader.bytes().ok().filter(|place| parse_place(place).is_ok())?));
                }
                for read in all(reads).await {
                    bytes += read.ok()?.bytes();
                }
                crate::table::breathe(&self.core.io).await;
            }
            Some(bytes)
        })
    }
}
