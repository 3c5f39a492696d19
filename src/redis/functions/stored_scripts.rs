//! In a cluster, scripts are stored with the data. A connection outlives its leader there, and libraries count on a script being known for
//! as long as their connection lasts.

use crate::Redis;
use ringkv_base::record::{Kind, Record};
use ringkv_engine::{EngineError, KeyRef};
use ringkv_keyspace::places::SCRIPTS;

const PAGE_SCRIPTS: usize = 256;

/// All lie in vnode 0, in the order of their hashes.
fn key_of(hash: &[u8]) -> KeyRef<'_> {
    KeyRef { namespace: SCRIPTS, token: hash.first_chunk().map_or(0, |first| u32::from_be_bytes(*first).into()), key: hash }
}

/// Stores the scripts that have come, and deletes those that have gone. A value is 1 if SCRIPT LOAD has brought it, else 0; then the
/// text. What the log does not take now is left to a later turn.
pub(crate) fn store_scripts(redis: &Redis) {
    let Some(scripts) = redis.shared.scripting.started().filter(|_| redis.databases.spans_nodes()) else { return };
    scripts.take_changes(|hash, script| {
        let (mut batch, version) = (redis.common.engine.batch(true), redis.common.engine.stamp(redis.common.io.wall_ms()));
        match script {
            Some((text, is_loaded)) => batch.put_value(key_of(hash), &[&[u8::from(is_loaded)], text].concat(), version, 0),
            None => batch.push(key_of(hash), Kind::Head, b"", &Record::tombstone(version)),
        }
        redis.common.engine.write(&batch).is_ok()
    });
}

/// Takes up the scripts that earlier leaders knew, and notes changes from here on.
///
/// # Errors
/// Of the disk.
pub(crate) async fn load_scripts(redis: &Redis) -> Result<(), EngineError> {
    let Ok(scripts) = redis.scripts() else { return Ok(()) };
    let mut from = Some(0);
    while let Some(token) = from {
        let (heads, next) = redis.common.engine.scan_heads(SCRIPTS, 0, token, PAGE_SCRIPTS, 0).await?;
        for head in heads {
            let stored = redis.common.engine.read_value(key_of(&head.key), 0).await?;
            if let Some((is_loaded, text)) = stored.as_ref().and_then(|stored| stored.bytes.split_first()) {
                // A client sends a script again if it is missing.
                let _ = scripts.restore(text, *is_loaded == 1);
            }
        }
        from = next;
    }
    scripts.note_changes();
    Ok(())
}
