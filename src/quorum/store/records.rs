//! The node's own records, such as its topology and its users. They lie in the system's namespace on core 0, and are never replicated as
//! cells. So fences, trees and sinks do not apply.

use ringkv_base::record::{NAMESPACE_SYSTEM, Version};
use ringkv_engine::{Batch, Engine, EngineError, KeyRef, Seq};

/// Token 0 belongs to core 0 whatever the number of cores.
pub(crate) const fn key_of(name: &'static [u8]) -> KeyRef<'static> {
    KeyRef { namespace: NAMESPACE_SYSTEM, token: 0, key: name }
}

/// The record is durable when the log is, up to what this returns.
pub(crate) fn put(engine: &Engine, key: KeyRef<'static>, bytes: &[u8], version: Version) -> Result<Seq, EngineError> {
    assert!(key.namespace == NAMESPACE_SYSTEM, "other cells go through `Store`");
    let mut batch = Batch::new(true);
    batch.put_value(key, bytes, version, 0);
    engine.write(&batch)
}
