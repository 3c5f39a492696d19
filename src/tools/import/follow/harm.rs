//! Keeps the source from relying on the import. Redis has no kind of replica that only listens, so each use of replicas needs a rule:
//!
//! | the source | the import |
//! | --- | --- |
//! | WAIT, WAITAOF, FAILOVER | never acknowledges an offset that the source has |
//! | FAILOVER without a real replica | aborts it. Redis would have refused it, and now would pause writes for ever |
//! | `min-replicas-to-write` | stays away while the real replicas are too few |
//! | SHUTDOWN | leaves once it has all writes, because Redis waits for its replicas |
//! | Sentinel | names no port, so Sentinel cannot reach it and never promotes it |

use crate::import::link::Link;
use crate::import::state::State;
use ringkv_command::streams::stream::number;
use ringkv_wire::reply::{Batch, Reply};

/// A sign of life. Redis assumes offset 0 of a new replica, so a source that is at 0 itself is told 1, where no command ends.
pub(super) fn acknowledgement(state: &State) -> Batch {
    let mut batch = Batch::default();
    batch.add(&[b"REPLCONF", b"ACK", if state.offset() == Some(0) { b"1" } else { b"0" }]);
    batch
}

pub(super) fn is_shutting_down(state: &State) -> bool {
    state.field("shutdown_in_milliseconds").is_some()
}

/// For each replica that has a port, its lag in seconds if it is online. From lines like `slave0:ip=::1,port=7,state=online,lag=0`.
fn real_replicas(state: &State) -> impl Iterator<Item = Option<u64>> {
    state.info.lines().filter(|line| line.starts_with("slave")).filter_map(|line| {
        let field = |name: &str| line.split(',').find_map(|part| part.strip_prefix(name));
        (field("port=")? != "0").then(|| field("lag=")?.parse().ok().filter(|_| field("state=") == Some("online")))
    })
}

/// Why the import must stay away, if the source would accept writes only because of it.
///
/// # Errors
/// The connection is lost.
pub(super) fn lack_of_replicas(link: &mut Link, state: &State) -> Result<Option<String>, String> {
    if state.is_replica() || state.field("min_slaves_good_slaves").is_none() {
        return Ok(None);
    }
    let mut batch = Batch::default();
    batch.add(&[b"CONFIG", b"GET", b"min-replicas-to-write"]);
    batch.add(&[b"CONFIG", b"GET", b"min-replicas-max-lag"]);
    let value = |reply: &Reply| {
        let Reply::Array(pair) = reply else { return None };
        if let [_, Reply::Bulk(value)] = &pair[..] { number(value) } else { None }
    };
    let why = match link.ask(&batch)?.iter().filter_map(value).collect::<Vec<u64>>()[..] {
        [needed, lag_max] if real_replicas(state).flatten().filter(|lag| *lag <= lag_max).count() as u64 >= needed => return Ok(None),
        [_, _] => "it has too few real replicas",
        _ => "its user may not run CONFIG GET to check that; follow one of its replicas",
    };
    Ok(Some(format!("{} would count the import for min-replicas-to-write, and {why}", link.address())))
}

/// Aborts a FAILOVER that can only be waiting for an import. Returns a line for the user then.
///
/// # Errors
/// The connection is lost.
pub(super) fn abort_vain_failover(link: &mut Link, state: &State) -> Result<Option<String>, String> {
    if state.field("master_failover_state") != Some("waiting-for-sync") || real_replicas(state).next().is_some() {
        return Ok(None);
    }
    let outcome = match link.one(&[b"FAILOVER", b"ABORT"])? {
        Reply::Error(_) => "run FAILOVER ABORT there if its writes stay paused",
        _ => "the import has aborted it",
    };
    Ok(Some(format!("{} has no real replica for its FAILOVER; {outcome}", link.address())))
}
