//! The sizes of a node's replicas of its cluster's databases. The cores run them (`ringkv_databases::run_core`).

use super::FORGET_AFTER_MS;
use ringkv_base::limits::RECLAIM_AFTER_MS;
use ringkv_config::Config;
use ringkv_databases::{Budget, ReplicaSize, Replicas, Resources};
use ringkv_engine::EngineConfig;
use ringkv_io::host;
use std::sync::Arc;

/// 1 / this of the memory is for buffers, and no engine gets it.
const BUFFERS_PART: usize = 16;
/// The first group has all databases that are not spread. So it counts as a core with 1 / this of the node's memory, if that is more.
const FIRST_PART: usize = 4;
/// A segment of the log takes the largest entry. A start reads the whole log into memory, so little memory means few segments.
const SEGMENT_BYTES: usize = 20 << 20;
const SEGMENTS: (usize, usize) = (4, 16);

pub(super) fn replicas(config: &Config) -> Replicas {
    let node_bytes = config.memory_bytes as usize;
    let (core_bytes, all_bytes) = (node_bytes / config.cores.len(), node_bytes - node_bytes / BUFFERS_PART);
    let all_bytes = all_bytes - crate::resident::queue_bytes(config.cores.len());
    let cap = config.redis_memory_bytes.map(|bytes| bytes as usize);
    Replicas {
        resources: Arc::new(Resources::new(Budget { all_bytes, replicas_bytes: cap.map_or(all_bytes, |cap| cap.min(all_bytes)) })),
        first: size(config, cap.unwrap_or(core_bytes.max(node_bytes / FIRST_PART)), core_bytes),
        other: size(config, core_bytes.min(cap.unwrap_or(core_bytes)), core_bytes),
    }
}

fn size(config: &Config, memory_bytes: usize, core_bytes: usize) -> ReplicaSize {
    let engine = EngineConfig {
        forget_after_ms: Some(FORGET_AFTER_MS),
        reclaim_after_ms: RECLAIM_AFTER_MS,
        // The caches grow beyond this when they are given more.
        cache_bytes: memory_bytes.min(core_bytes) / 4 * 3,
        packs_databases: config.compresses_databases,
        disk_bytes: host::disk_room(&config.data).ok().map(|(_, bytes)| bytes),
        wal_segment_bytes: SEGMENT_BYTES,
        wal_segments_max: (memory_bytes / 2 / SEGMENT_BYTES).clamp(SEGMENTS.0, SEGMENTS.1),
        wal_pending_bytes_max: 2 * SEGMENT_BYTES,
        ..EngineConfig::new(0, memory_bytes, host::random_u64())
    };
    ReplicaSize { memory_bytes, engine }
}
