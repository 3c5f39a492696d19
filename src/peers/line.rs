//! A connection to the databases of a node, in frames (`wire::relay`), and the seam through which such connections are made.

use super::announce::Contacts;
use ringkv_base::drill;
use ringkv_cluster::databases::Placement;
use ringkv_cluster::groups::{FIRST, GroupId, Seats};
use ringkv_io::{Io, Socket};
use ringkv_wire::relay::{Frames, Purpose, put_frame};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

/// Why there is no line to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreached {
    Silent,
    /// No connection to it can be made, or it refuses the hello.
    Blocked,
    /// The TLS handshake fails.
    Tls,
    /// Its program knows no such group.
    Older,
}

pub type Dialled<'a> = Pin<Box<dyn Future<Output = Result<Line, Unreached>> + 'a>>;

/// The cluster as one group of the databases sees it. Real nodes and the simulator each have one.
pub trait Nodes {
    fn me(&self) -> u64;

    fn group(&self) -> GroupId {
        FIRST
    }

    /// The same for another group.
    fn of_group(&self, group: GroupId) -> Rc<dyn Nodes>;

    /// Where groups can be led. None while vnodes move.
    fn seats(&self) -> Option<Seats> {
        None
    }

    /// None until the cluster is founded.
    fn placement(&self) -> Option<Arc<Placement>>;

    /// Why this node gets no new connection to the leader: its wall clock is far off, its certificate has ended, or the way is blocked.
    fn why_refused(&self) -> Option<String>;

    /// Whether a node is known to run, even if this one cannot reach it.
    fn is_alive(&self, _node: u64) -> bool {
        false
    }

    /// Where clients of Redis Cluster reach the nodes. None until that is known.
    fn contacts(&self) -> Option<Arc<Contacts>> {
        None
    }

    /// Connects to a node's replica of the group, within a second.
    fn dial(&self, node: u64) -> Dialled<'_>;
}

/// See the module. Dropping it ends the connection.
pub struct Line {
    io: Io,
    pub socket: Socket,
    frames: Frames,
}

impl Line {
    /// `rest`: what came over the socket already.
    pub fn new(io: &Io, socket: Socket, rest: &[u8]) -> Line {
        let mut frames = Frames::default();
        frames.feed(rest);
        Line { io: io.clone(), socket, frames }
    }

    /// Dials a node and says what for.
    pub async fn open(nodes: &dyn Nodes, node: u64, purpose: &Purpose) -> Result<Line, Unreached> {
        let line = nodes.dial(node).await?;
        line.send(|out| purpose.put(out)).await.ok_or(Unreached::Silent)?;
        Ok(line)
    }

    /// Sends a frame whose body `fill` appends. None: the connection has ended.
    pub async fn send(&self, fill: impl FnOnce(&mut Vec<u8>)) -> Option<()> {
        if drill::is_cut_off() {
            return None;
        }
        let mut out = Vec::new();
        put_frame(&mut out, fill);
        self.io.send(&self.socket, out).await.ok().map(drop)
    }

    /// The body of the next frame. None: the connection has ended, or the frame is damaged. Nothing is lost if this is dropped early.
    pub async fn receive(&mut self) -> Option<&[u8]> {
        while !self.frames.is_ready() {
            self.frames.feed(&self.io.receive_chunk(&self.socket).await.ok()??);
        }
        self.frames.take().ok().filter(|_| !drill::is_cut_off())
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.io.close(&self.socket);
    }
}
