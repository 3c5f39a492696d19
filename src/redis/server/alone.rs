//! Commands about replicas, clusters and modules. A node by itself has none of them, and answers as a Redis server without them.

use ringkv_command::db::{CommandError, Done, NOT_INTEGER, SYNTAX};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};

const NO_CLUSTER: &str = "ERR This instance has cluster support disabled";
const NO_REPLICATION: &str = "ERR a node by itself does not replicate to or from Redis servers. `ringkv import` copies a Redis server";
pub(crate) const NO_REPLICAS: &str =
    "ERR ringkv cannot be the master of a Redis replica. `ringkv export` or `redis-cli --rdb` (6.2 or later) writes an RDB file";
const NO_MODULES: &str = "ERR MODULE command not allowed. Modules of Redis cannot run here";
/// Clients look for these names before they use JSON documents and Bloom filters, which are built in here.
pub(super) const MODULES: [&str; 2] = ["ReJSON", "bf"];
/// The release of Redis whose commands of those modules are there: 8.8.0.
pub(super) const MODULE_VERSION: i64 = 80_800;

const BAD_TIMEOUT: &str = "ERR timeout is not an integer or out of range";

/// Milliseconds that a command may wait, as it says.
pub(crate) fn timeout_of(text: &[u8]) -> Result<u64, CommandError> {
    let ms = parse_i64(text).ok_or(BAD_TIMEOUT)?;
    u64::try_from(ms).map_err(|_| "ERR timeout is negative".into())
}

/// What WAIT or WAITAOF asks for.
pub(crate) struct Copies {
    /// The node's own disk counts. None: only replicas do, as for WAIT.
    pub local: Option<bool>,
    pub replicas: usize,
    pub timeout_ms: u64,
}

impl Copies {
    pub(crate) fn parse(args: Args<'_>) -> Result<Copies, CommandError> {
        let local = match args.is(0, "waitaof").then(|| parse_i64(&args[1])) {
            None => None,
            Some(Some(number @ 0..=1)) => Some(number == 1),
            Some(Some(_)) => return Err("ERR value is out of range, value must between 0 and 1".into()),
            Some(None) => return Err(NOT_INTEGER.into()),
        };
        let replicas = match parse_i64(&args[args.len() - 2]) {
            None => return Err(NOT_INTEGER.into()),
            Some(..0) if local.is_some() => return Err("ERR value is out of range, must be positive".into()),
            Some(count) => usize::try_from(count).unwrap_or(0),
        };
        Ok(Copies { local, replicas, timeout_ms: timeout_of(&args[args.len() - 1])? })
    }

    /// `others`: how many other nodes have the writes.
    pub(crate) fn put(&self, is_durable: bool, others: usize, answer: &mut Answer<'_>) {
        if self.local.is_some() {
            answer.array(2);
            answer.int(i64::from(is_durable));
        }
        answer.int(others as i64);
    }
}

pub(crate) fn replicaof(args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    if args.is(1, "no") && args.is(2, "one") {
        answer.ok();
        return Ok(());
    }
    parse_i64(&args[2]).filter(|port| (0..=65_535).contains(port)).ok_or("ERR Invalid master port")?;
    Err(NO_REPLICATION.into())
}

/// SYNC, PSYNC and REPLCONF, where `session::export` does not answer them.
pub(crate) fn replicate() -> Done {
    Err(NO_REPLICAS.into())
}

pub(crate) fn failover(args: Args<'_>) -> Done {
    if args.is(1, "abort") && args.len() == 2 {
        return Err("ERR No failover in progress.".into());
    }
    let mut at = 1;
    while at < args.len() {
        at += match () {
            () if args.is(at, "timeout") && at + 1 < args.len() => {
                let ms = parse_i64(&args[at + 1]).ok_or("ERR value is not an integer or out of range")?;
                if ms <= 0 {
                    return Err("ERR FAILOVER timeout must be greater than 0".into());
                }
                2
            }
            () if args.is(at, "to") && at + 2 < args.len() => 3,
            () if args.is(at, "force") => 1,
            () => return Err(SYNTAX.into()),
        };
    }
    Err("ERR FAILOVER requires connected replicas.".into())
}

/// CLUSTER, ASKING, READONLY and READWRITE.
pub(crate) fn cluster() -> Done {
    Err(NO_CLUSTER.into())
}

pub(crate) fn module(args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    if !args.is(1, "list") {
        return Err(NO_MODULES.into());
    }
    answer.array(MODULES.len());
    for name in MODULES {
        answer.map(4);
        ["name", name, "ver"].iter().for_each(|word| answer.bulk(word.as_bytes()));
        answer.int(MODULE_VERSION);
        ["path", "", "args"].iter().for_each(|word| answer.bulk(word.as_bytes()));
        answer.array(0);
    }
    Ok(())
}
