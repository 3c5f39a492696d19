//! The Redis port of a site, and connections to it. A site has no replica, so all commands of its clients become jobs.

use crate::databases::Talk;
use crate::scenario::small_engine;
use ringkv_base::prng::Prng;
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::plan::Plan;
use ringkv_shard::start;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Shorter than any timeout of a client.
const CONNECT_PAUSE: Duration = Duration::from_millis(5);

pub(super) fn address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 6379))
}

/// Runs the port on the core of a watcher.
pub(super) fn open(watcher: &Rc<LeaderWatcher>) {
    let (io, watcher) = (watcher.io.clone(), watcher.clone());
    let plan = Arc::new(Plan::of_replica("/site".into(), address(), 64 << 20, small_engine(&mut Prng::new(1), 1)));
    drop(io.clone().spawn(Class::Foreground, async move {
        io.scoped(async |io| start::serve_clients(&io, &plan, &watcher).await).await.expect("a site has no faults");
    }));
}

/// Waits until the port is open.
pub(super) async fn connect(io: &Io) -> Talk {
    loop {
        match Talk::open(io, address()).await {
            Some(talk) => return talk,
            None => io.sleep(CONNECT_PAUSE).await,
        }
    }
}
