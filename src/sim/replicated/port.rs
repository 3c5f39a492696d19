//! The Redis port of a site, and connections to it. A site has no replica, so all commands of its clients become jobs.

use crate::scenario::small_engine;
use ringkv_base::prng::Prng;
use ringkv_io::{Class, Io, Socket, SocketAddr};
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::plan::Plan;
use ringkv_shard::start;
use ringkv_wire::call::AnswerEnds;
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

pub(super) struct Connection {
    io: Io,
    socket: Socket,
}

impl Connection {
    pub(super) async fn open(io: &Io) -> Connection {
        loop {
            match io.connect(address()).await {
                Ok(socket) => return Connection { io: io.clone(), socket },
                Err(_) => io.sleep(CONNECT_PAUSE).await,
            }
        }
    }

    /// Sends bytes, and receives so many replies. None: the connection has ended.
    pub(super) async fn ask(&self, bytes: &[u8], replies: usize) -> Option<Vec<u8>> {
        self.io.send(&self.socket, bytes.to_vec()).await.ok()?;
        let (mut said, mut at, mut ends) = (Vec::new(), 0, AnswerEnds::default());
        for _ in 0..replies {
            at += loop {
                match ends.next(&said[at..]) {
                    Some(len) => break len,
                    None => said.extend_from_slice(&self.io.receive_chunk(&self.socket).await.ok()??),
                }
            };
        }
        Some(said)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.io.close(&self.socket);
    }
}
