//! At the first host: stores the notes that tools keep between their runs. The cluster only keeps the bytes.

use crate::crossing::Crossing;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::record::Version;
use ringkv_engine::{Batch, EngineError};
use ringkv_feed::state::Note;
use ringkv_io::Boxed;
use ringkv_runtime::flow::receipt::Receipt;

fn key_of(note: Note) -> Vec<u8> {
    format!("note {}", note.name()).into_bytes()
}

impl Crossing {
    /// It is empty if it was never set.
    pub fn feed_note(&self, note: Note) -> Boxed<'_, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let value = self.common.engine.read_value(self.feed().key(0, &key_of(note)), 0).await;
            self.confirm_feed().await?;
            Ok(value.map_err(|error| self.feed_error(&error))?.map(|value| value.bytes).unwrap_or_default())
        })
    }

    /// It is durable when this returns.
    pub fn set_feed_note<'a>(&'a self, note: Note, bytes: &'a [u8]) -> Boxed<'a, Result<(), String>> {
        Box::pin(async move {
            if bytes.len() > CHUNK_BYTES {
                return Err(format!("ERR a note has at most {CHUNK_BYTES} bytes"));
            }
            self.store_note(&key_of(note), bytes).await.map_err(|error| self.feed_error(&error))
        })
    }

    async fn store_note(&self, key: &[u8], bytes: &[u8]) -> Result<(), EngineError> {
        let fill = |batch: &mut Batch, version: Version| {
            batch.put_value(self.feed().key(0, key), bytes, version, 0);
            batch.admit_like_deletes();
        };
        self.allow_partitions().await?;
        self.databases.shared.write_when_possible(|| self.write(&[], true, fill)).await?;
        Receipt::of_all(&self.common.engine).synced(&self.common.engine).await
    }
}
