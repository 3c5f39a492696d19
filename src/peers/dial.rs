//! Opens a link to another node: to one of its cores, or to its databases.

use super::announce::Contacts;
use super::bridge::{Caller, DatabasesBridge, core_of_group};
use super::line::{Dialled, Line, Nodes, Unreached};
use ringkv_base::drill;
use ringkv_base::limits::{HELLO_BYTES_MAX, LINK_CONNECT_MS_MAX, PEER_FRAME_BYTES_MAX};
use ringkv_cluster::databases::Placement;
use ringkv_cluster::groups::{GroupId, Seats, vnode_of};
use ringkv_io::{Io, Socket, SocketAddr};
use ringkv_wire::command::Reply;
use ringkv_wire::frame::{FrameReader, HEADER_BYTES};
use ringkv_wire::native::decode_reply;
use ringkv_wire::peer_hello::{self, PEER_VERSION_MIN, PeerHello, peer_version, transcript};
use std::cell::RefCell;
use std::io::ErrorKind;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A link, and what came over it already. The error is a sentence where the other side refuses.
pub type Attempt = Result<(Socket, FrameReader, Vec<u8>), Option<String>>;

/// Connects and says hello. The error is a sentence where the other refuses, or is not whom it should be.
pub async fn call(io: &Io, caller: &Caller, address: SocketAddr, (node, core): (u64, u16)) -> Attempt {
    if drill::is_cut_off() {
        return Err(None);
    }
    let of_tls = |why: std::io::Error| matches!(why.kind(), ErrorKind::Unsupported | ErrorKind::InvalidData).then(|| why.to_string());
    let socket = io.connect_node(address).await.map_err(of_tls)?;
    let (one, two) = (io.random_u64().to_le_bytes(), io.random_u64().to_le_bytes());
    let mut nonce = [0; 16];
    nonce[..8].copy_from_slice(&one);
    nonce[8..].copy_from_slice(&two);
    let hello = PeerHello {
        version_min: PEER_VERSION_MIN,
        version_max: peer_version(),
        cluster: caller.cluster,
        vnodes: caller.vnodes,
        from: caller.me,
        to: node,
        boot: caller.boot,
        core,
        epoch: caller.epoch,
        wall_ms: io.host_wall_ms(),
        nonce,
    };
    let mut bytes = Vec::new();
    peer_hello::encode_hello(&mut bytes, &hello);
    io.send(&socket, bytes).await.map_err(|_| None)?;
    let mut said = Vec::new();
    let welcome = loop {
        // With TLS 1.3, the other side rejects this node's certificate only after the handshake.
        let chunk = io.receive_chunk(&socket).await.map_err(of_tls)?.ok_or(None)?;
        said.extend_from_slice(&chunk);
        let mut reader = FrameReader::new(HELLO_BYTES_MAX);
        let Some(frame) = reader.feed(&said).next() else { continue };
        let frame = frame.map_err(|_| Some("what answers there is no node of ringkv".to_owned()))?;
        if frame.kind == ringkv_wire::native::kind::ERROR {
            let why = match decode_reply(frame.kind, frame.body) {
                Ok(Reply::Error(error)) => error.message.to_owned(),
                _ => "it refuses".to_owned(),
            };
            return Err(Some(why));
        }
        let welcome = peer_hello::decode_welcome(&frame).map_err(|error| Some(error.what.to_owned()))?;
        let used = HEADER_BYTES + frame.body.len();
        said.drain(..used);
        break welcome;
    };
    if welcome.from != node {
        return Err(Some(format!("at {address} is node {}", welcome.from)));
    }
    if !caller.key.is_proven(&transcript(false, &hello, &welcome.nonce), &welcome.proof) {
        return Err(Some("it has another cluster key, or one node is of a restored cluster".to_owned()));
    }
    let mut proof = Vec::new();
    peer_hello::encode_proof(&mut proof, &caller.key.prove(&transcript(true, &hello, &welcome.nonce)));
    io.send(&socket, proof).await.map_err(|_| None)?;
    Ok((socket, FrameReader::new(PEER_FRAME_BYTES_MAX), said))
}

/// The nodes of a real cluster, as core 0 has published them.
pub struct Published {
    io: Io,
    me: u64,
    group: GroupId,
    bridge: Arc<DatabasesBridge>,
    /// As of the last topology that was looked at.
    placement: RefCell<Option<Arc<Placement>>>,
}

impl Published {
    pub fn of(io: &Io, me: u64, group: GroupId, bridge: Arc<DatabasesBridge>) -> Rc<dyn Nodes> {
        Rc::new(Published { io: io.clone(), me, group, bridge, placement: RefCell::default() })
    }
}

impl Nodes for Published {
    fn me(&self) -> u64 {
        self.me
    }

    fn group(&self) -> GroupId {
        self.group
    }

    fn of_group(&self, group: GroupId) -> Rc<dyn Nodes> {
        Published::of(&self.io, self.me, group, self.bridge.clone())
    }

    fn seats(&self) -> Option<Seats> {
        Seats::of(&self.bridge.directory()?.topology)
    }

    fn placement(&self) -> Option<Arc<Placement>> {
        let (directory, mut known) = (self.bridge.directory()?, self.placement.borrow_mut());
        let (topology, vnode) = (&directory.topology, vnode_of(self.group));
        if vnode < topology.vnodes() && known.as_ref().is_none_or(|known| known.epoch != topology.epoch()) {
            *known = Placement::of_vnode(topology, vnode).map(Arc::new);
        }
        known.clone()
    }

    fn why_refused(&self) -> Option<String> {
        self.bridge.directory()?.why_refused.clone()
    }

    fn contacts(&self) -> Option<Arc<Contacts>> {
        Some(self.bridge.directory()?.contacts.clone())
    }

    fn is_alive(&self, node: u64) -> bool {
        self.bridge.directory().is_some_and(|directory| !directory.doubted.contains(&node))
    }

    fn dial(&self, node: u64) -> Dialled<'_> {
        Box::pin(async move {
            let directory = self.bridge.directory().ok_or(Unreached::Silent)?;
            let (_, address) = directory.addresses.iter().find(|(id, _)| *id == node).ok_or(Unreached::Silent)?;
            let core = core_of_group(self.group);
            let called = call(&self.io, &directory.caller, *address, (node, core));
            match self.io.within(Duration::from_millis(LINK_CONNECT_MS_MAX), called).await {
                Some(Ok((socket, _, rest))) => Ok(Line::new(&self.io, socket, &rest)),
                // Released programs say it with these words.
                Some(Err(Some(why))) if why.ends_with(&format!("core {core} is wanted")) => Err(Unreached::Older),
                Some(Err(Some(why))) if why.starts_with("TLS: ") => Err(Unreached::Tls),
                _ => Err(Unreached::Blocked),
            }
        })
    }
}
