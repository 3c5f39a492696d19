//! Counts the keys that the node evicts during an import.
//!
//! The node's counter begins again after a restart and with each new leader. So a thread reads it every second and adds up its rises.

use super::link::{Link, Server};
use super::{Signals, facts};
use ringkv_io::host;
use ringkv_io::net::dial::IsOver;
use ringkv_wire::reply::Reply;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Evictions {
    node: Server,
    signals: Signals,
    /// The node's counter at the last look, and the sum of its rises.
    counts: Mutex<(u64, u64)>,
}

fn counter(node: &Server, is_over: IsOver) -> Result<u64, String> {
    let info = if let Reply::Bulk(info) = Link::connect(node, is_over)?.must(&[b"INFO", b"stats"])? { info } else { Vec::new() };
    let info = String::from_utf8_lossy(&info);
    let count = facts::field(&info, "ringkv_evicted_keys_of_all_nodes").and_then(|count| count.parse().ok());
    count.ok_or_else(|| format!("{} does not count them", node.address()))
}

impl Evictions {
    /// Call it before the first write. The thread ends at the first eviction, or with the `Evictions`.
    pub(super) fn watch(node: &Server, signals: &Signals, say: fn(&str)) -> Result<Arc<Evictions>, String> {
        // If the node cannot be asked, the import's own connection reports why.
        let counts = Mutex::new((counter(node, signals.after(1)).unwrap_or(0), 0));
        let evictions = Arc::new(Evictions { node: node.clone(), signals: signals.clone(), counts });
        let watched = Arc::downgrade(&evictions);
        let watch = move || {
            loop {
                host::sleep(LOOK_EVERY);
                let Some(evictions) = watched.upgrade() else { return };
                if let Ok(Some(_)) = evictions.look() {
                    return say("the node has reached its maxmemory and evicts keys; the import will end with code 1");
                }
            }
        };
        host::spawn_thread("import-evicted", watch).map_err(|error| format!("no thread can be started: {error}"))?;
        Ok(evictions)
    }

    /// A message about the evictions so far, if there were any.
    ///
    /// # Errors
    /// The node cannot be asked.
    pub(super) fn look(&self) -> Result<Option<String>, String> {
        let (last, sum) = &mut *self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let now = counter(&self.node, self.signals.after(2)).map_err(|why| format!("the node may have evicted keys: {why}"))?;
        *sum += now.saturating_sub(std::mem::replace(last, now));
        Ok((*sum > 0).then(|| format!("the node has evicted {sum} keys during the import; raise its maxmemory and import again")))
    }
}
