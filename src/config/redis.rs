//! What flags and the configuration file say of the Redis port's settings, in the words of CONFIG SET.

use super::parse::{self, Size, size};
use super::{Durability, MEMORY_BYTES_MIN_PER_CORE, Refusal, Settings};
use ringkv_base::events;
use ringkv_base::eviction::Policy;

/// Only what is said: for the rest there are defaults, and what clients have kept by CONFIG REWRITE.
pub(super) fn settings(said: &Settings) -> Result<Vec<(String, String)>, Refusal> {
    let mut found = Vec::new();
    let mut add = |name: &str, text: String| found.push((name.to_owned(), text));
    if let Some(seconds) = said.idle_seconds {
        add("timeout", seconds.min(i32::MAX as u32).to_string());
    }
    if let Some(word) = &said.redis_durability {
        let when = parse::durability(word).map_err(|why| Refusal::config(format!("redis-durability: {why}")))?;
        add("appendfsync", if when == Durability::Sync { "always" } else { "everysec" }.to_owned());
    }
    if let Some(text) = &said.redis_maxmemory {
        match size(text).map_err(|why| Refusal::config(format!("redis-maxmemory: {why}")))? {
            Size::Bytes(bytes) => add("maxmemory", bytes.min(i64::MAX as u64).to_string()),
            Size::Percent(_) => return Err(Refusal::config("redis-maxmemory: a percentage does not work here; write a size, as in 10GiB")),
        }
    }
    if let Some(name) = &said.redis_maxmemory_policy {
        let refused = || Refusal::config(format!("redis-maxmemory-policy: `{name}` is none of {}", Policy::NAMES.join(", ")));
        add("maxmemory-policy", Policy::of(name).ok_or_else(refused)?.name().to_owned());
    }
    if let Some(text) = &said.redis_notify_keyspace_events {
        let refused = || Refusal::config(format!("redis-notify-keyspace-events: `{text}` has other letters than Ag$lshzxeKEtmdn"));
        add("notify-keyspace-events", events::letters_of(text).ok_or_else(refused)?);
    }
    Ok(found)
}

/// What `redis-memory` sets aside of a node's memory.
pub(super) fn memory(said: &Settings, node_bytes: u64, cores: u64) -> Result<Option<u64>, Refusal> {
    let Some(text) = &said.redis_memory else { return Ok(None) };
    let bytes = match size(text).map_err(|why| Refusal::config(format!("redis-memory: {why}")))? {
        Size::Bytes(bytes) => bytes,
        Size::Percent(percent) => node_bytes * percent / 100,
    };
    let least = MEMORY_BYTES_MIN_PER_CORE;
    if !(least..=node_bytes - least * cores).contains(&bytes) {
        let (least, all) = (least >> 20, node_bytes >> 20);
        return Err(Refusal::config(format!("redis-memory {text}: the databases and each core need {least} MiB, and memory is {all} MiB")));
    }
    Ok(Some(bytes))
}
