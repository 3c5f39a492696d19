//! Opens a link to another node: to one of its cores, or to its databases.

use super::announce::Contacts;
use super::witness::Gate;
use ringkv_base::drill;
use ringkv_base::limits::{HELLO_BYTES_MAX, LINK_ATTEMPT_MS, LINK_CONNECT_MS_MAX, PEER_VERSION_MIN, STANDING_VERSION};
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::groups::databases::Placement;
use ringkv_cluster::groups::{GroupId, PlacementPlan};
use ringkv_cluster::standing::SharedStanding;
use ringkv_io::{Boxed, Io, Socket, SocketAddr};
use ringkv_wire::command::Reply;
use ringkv_wire::frame::{FrameReader, HEADER_BYTES};
use ringkv_wire::native::decode_reply;
use ringkv_wire::peer_hello::{self, PeerHello, peer_version, transcript};
use ringkv_wire::peer_stream::set_frame_id;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// What a node says of itself when it calls another.
#[derive(Clone)]
pub struct Caller {
    pub me: u64,
    /// Tells this process from another that claims the same id.
    pub boot: u64,
    pub key: Key,
    pub cluster: u64,
    pub vnodes: u32,
    pub epoch: u64,
    /// Of the cluster. A node of an older release gets no link.
    pub version: u16,
    pub standing: Arc<SharedStanding>,
}

/// Each class of streams has its own links, so that leases wait neither for clients nor for copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficClass {
    /// Raft and status.
    Control,
    Requests,
    Copies,
}

impl TrafficClass {
    pub(crate) const ALL: [TrafficClass; 3] = [TrafficClass::Control, TrafficClass::Requests, TrafficClass::Copies];
}

/// A core asks for a link that carries streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkWish {
    pub core: u16,
    pub traffic: TrafficClass,
}

impl LinkWish {
    /// As the frame id of a hello. It is not 0.
    pub fn id(self) -> u64 {
        u64::from(self.core) << 4 | (self.traffic as u64 + 1)
    }

    pub fn of_id(id: u64) -> Option<LinkWish> {
        Some(LinkWish { core: (id >> 4).try_into().ok()?, traffic: *TrafficClass::ALL.get((id as usize & 0xF).checked_sub(1)?)? })
    }
}

/// A connection behind its hello.
pub struct Called {
    pub socket: Socket,
    /// What came over it already.
    pub rest: Vec<u8>,
}

/// The error is a sentence where the other side refuses.
pub type Attempt = Result<Called, Option<String>>;

/// Why there is no stream to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreached {
    Silent,
    /// No connection to it can be made, or it refuses the hello.
    Blocked,
    /// The TLS handshake fails.
    Tls,
}

impl Unreached {
    pub(crate) fn of(refusal: Option<&str>) -> Unreached {
        match refusal {
            Some(why) if why.starts_with("TLS: ") => Unreached::Tls,
            _ => Unreached::Blocked,
        }
    }
}

/// The cluster as one core sees it. Real nodes have `Published`; the simulator can also play the topology.
pub trait Network {
    fn me(&self) -> u64;

    /// None until the cluster is founded.
    fn placement(&self, group: GroupId) -> Option<Arc<Placement>>;

    fn address(&self, node: u64) -> Option<SocketAddr>;

    /// Connects to a node's databases, with `connect_soon`.
    fn call(&self, node: u64, wish: LinkWish) -> Boxed<'_, Attempt>;

    /// Where groups can be led. None while vnodes move.
    fn seats(&self) -> Option<PlacementPlan> {
        None
    }

    /// Why this node gets no new connection to the leader: its wall clock is far off, its certificate has ended, or the way is blocked.
    fn why_refused(&self) -> Option<String> {
        None
    }

    /// Whether a node is known to run, even if this one cannot reach it.
    fn is_alive(&self, _node: u64) -> bool {
        false
    }

    /// Where clients of Redis Cluster reach the nodes. None until that is known.
    fn contacts(&self) -> Option<Arc<Contacts>> {
        None
    }
}

/// Opens a TCP connection. TCP repeats a lost SYN only after a second, so further attempts begin beside a slow one. The first one counts.
pub async fn connect_soon(io: &Io, address: SocketAddr) -> Option<Socket> {
    let mut attempts = Vec::new();
    for _ in 0..LINK_CONNECT_MS_MAX / LINK_ATTEMPT_MS {
        attempts.push(Box::pin(io.connect(address)));
        let first =
            poll_fn(|context| attempts.iter_mut().map(|it| it.as_mut().poll(context)).find(Poll::is_ready).unwrap_or(Poll::Pending));
        if let Some(connected) = io.within(Duration::from_millis(LINK_ATTEMPT_MS), first).await {
            return connected.ok();
        }
    }
    None
}

/// Opens a link. The error is a sentence where the other refuses, or is not whom it should be.
pub async fn call(io: &Io, caller: &Caller, address: SocketAddr, (node, core): (u64, u16), wish: Option<LinkWish>) -> Attempt {
    let (Called { socket, mut rest }, is_witness) = say_hello(io, caller, address, (node, core), wish).await?;
    if is_witness {
        Gate { io, standing: &caller.standing, socket: &socket, node, said: &mut rest }.pass_as_dialler().await.ok_or(None)?;
    }
    Ok(Called { socket, rest })
}

/// Checks this node's data folder against what another node has witnessed. `Standing::set_back` has the result.
pub async fn ask_witness(io: &Io, caller: &Caller, address: SocketAddr, node: u64) {
    if let Ok((Called { socket, mut rest }, is_witness)) = say_hello(io, caller, address, (node, 0), None).await {
        if is_witness {
            Gate { io, standing: &caller.standing, socket: &socket, node, said: &mut rest }.ask().await;
        }
        io.close(&socket);
    }
}

/// Connects, and both ends prove that they have the cluster key. Also returns whether the other end is a witness. This node itself is
/// none, and neither is a node of release 0.1.15.
async fn say_hello(
    io: &Io,
    caller: &Caller,
    address: SocketAddr,
    (node, core): (u64, u16),
    wish: Option<LinkWish>,
) -> Result<(Called, bool), Option<String>> {
    if drill::is_cut_off() {
        return Err(None);
    }
    let of_tls = |why: std::io::Error| matches!(why.kind(), ErrorKind::Unsupported | ErrorKind::InvalidData).then(|| why.to_string());
    let socket = io.secure_to_node(connect_soon(io, address).await.ok_or(None)?, address).await.map_err(of_tls)?;
    let (one, two) = (io.random_u64().to_le_bytes(), io.random_u64().to_le_bytes());
    let mut nonce = [0; 16];
    nonce[..8].copy_from_slice(&one);
    nonce[8..].copy_from_slice(&two);
    let hello = PeerHello {
        version_min: PEER_VERSION_MIN.max(caller.version),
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
    set_frame_id(&mut bytes, wish.map_or(0, LinkWish::id));
    io.send(&socket, bytes).await.map_err(|_| None)?;
    let mut said = Vec::new();
    let (welcome, granted) = loop {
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
        let (used, granted) = (HEADER_BYTES + frame.body.len(), LinkWish::of_id(frame.id));
        said.drain(..used);
        break (welcome, granted);
    };
    if welcome.from != node {
        return Err(Some(format!("at {address} is node {}", welcome.from)));
    }
    if !caller.key.is_proven(&transcript(false, &hello, &welcome.nonce), &welcome.proof) {
        return Err(Some("it has another cluster key, or one node is of a restored cluster".to_owned()));
    }
    if granted != wish {
        return Err(Some("it does not grant this kind of link".to_owned()));
    }
    let mut proof = Vec::new();
    peer_hello::encode_proof(&mut proof, &caller.key.prove(&transcript(true, &hello, &welcome.nonce)));
    io.send(&socket, proof).await.map_err(|_| None)?;
    Ok((Called { socket, rest: said }, welcome.version >= STANDING_VERSION && node != caller.me))
}
