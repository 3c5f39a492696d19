//! What flags and the configuration file say about Redis clients: the settings of CONFIG SET, the Sentinel port, and the Unix socket.

use super::parse::{self, Size, size};
use super::{Durability, MEMORY_BYTES_MIN_PER_CORE, Ports, Refusal, Settings, check_port};
use ringkv_base::events;
use ringkv_base::eviction::Policy;
use ringkv_base::limits::DATABASES;
use ringkv_io::net::unix::UnixSocket;
use ringkv_io::{IpAddr, SocketAddr};
use ringkv_wire::command::Compression;

const SENTINEL_NAME_DEFAULT: &str = "mymaster";
const SENTINEL_NAME_BYTES_MAX: usize = 256;

/// The port for clients of Redis Sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sentinel {
    /// None: there is no such port.
    pub listen: Option<SocketAddr>,
    /// The name of the master.
    pub name: String,
    /// It tells addresses without a login.
    pub is_open: bool,
}

pub(super) fn sentinel(said: &Settings, ip: IpAddr, has_redis_port: bool, taken: Ports<'_>) -> Result<Sentinel, Refusal> {
    let name = said.sentinel_name.as_deref().unwrap_or(SENTINEL_NAME_DEFAULT);
    // Events and INFO separate their fields by these signs.
    if !(1..=SENTINEL_NAME_BYTES_MAX).contains(&name.len()) || name.contains(|c: char| c.is_whitespace() || c.is_control() || c == ',') {
        let why = format!("must have 1 to {SENTINEL_NAME_BYTES_MAX} bytes, and no spaces or commas");
        return Err(Refusal::config(format!("sentinel-name `{}` {why}", name.escape_debug())));
    }
    match said.sentinel_port {
        Some(_) if !has_redis_port => {
            return Err(Refusal::config("sentinel-port sends clients to the Redis port, so it needs a redis-port"));
        }
        Some(port) => check_port("sentinel-port", port, taken)?,
        None if said.sentinel_name.is_some() => return Err(Refusal::config("sentinel-name needs a sentinel-port")),
        None if said.sentinel_open == Some(true) => return Err(Refusal::config("sentinel-open needs a sentinel-port")),
        None => {}
    }
    let listen = said.sentinel_port.map(|port| SocketAddr::new(ip, port));
    Ok(Sentinel { listen, name: name.to_owned(), is_open: said.sentinel_open.unwrap_or(false) })
}

pub(super) fn unixsocket(said: &Settings) -> Result<Option<UnixSocket>, Refusal> {
    let octal = |text: &String| {
        let mode = u32::from_str_radix(text.trim().trim_start_matches("0o"), 8).ok().filter(|mode| *mode <= 0o777);
        mode.ok_or_else(|| Refusal::config(format!("unixsocketperm: `{text}` is no octal mode; write 700 or 770")))
    };
    let mode = said.unixsocketperm.as_ref().map(octal).transpose()?;
    if mode.is_some() && said.unixsocket.is_none() {
        return Err(Refusal::config("unixsocketperm needs a unixsocket"));
    }
    // In redis.conf, 0 leaves the mode to the umask.
    Ok(said.unixsocket.clone().map(|path| UnixSocket { path, mode: mode.filter(|mode| *mode != 0) }))
}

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

pub(super) fn compresses(word: Option<&str>) -> Result<bool, Refusal> {
    let compression = word.map(parse::compression).transpose().map_err(|why| Refusal::config(format!("redis-compression: {why}")))?;
    Ok(compression != Some(Compression::None))
}

/// What `redis-memory` lets the databases have of a node's memory.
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

/// The databases that the setting `spread` names.
pub(super) fn spread(list: Option<&str>) -> Result<Vec<u8>, Refusal> {
    let number = |word: &str| {
        let number = word.parse().ok().filter(|number| *number < DATABASES);
        number.ok_or_else(|| Refusal::config(format!("spread takes databases from 0 to 15, as in 0 or 0,15, and `{word}` is none")))
    };
    list.unwrap_or_default().split([',', ' ']).filter(|word| !word.is_empty()).map(number).collect()
}
