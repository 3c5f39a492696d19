//! A node that starts asks another for its topology, or to be renewed. It has no links then, so it makes one for this question. Both
//! show that they have the cluster's key. Zeros stand for the cluster and the node, which it may not know yet.

use ringkv_base::limits::{CLUSTER_VERSION_MIN, HELLO_BYTES_MAX, PEER_FRAME_BYTES_MAX, PEER_VERSION_MIN, STANDING_VERSION, TOO_OLD};
use ringkv_base::time::WallMs;
use ringkv_cluster::gossip::CLUSTER_UNKNOWN;
use ringkv_cluster::gossip::wire::{Key, RESTORES_MAX};
use ringkv_cluster::topology::Topology;
use ringkv_cluster::topology::codec as topology_codec;
use ringkv_io::{Boxed, Io, Socket, SocketAddr};
use ringkv_peers::witness::next_frame;
use ringkv_wire::command::Reply;
use ringkv_wire::frame::Frame;
use ringkv_wire::native::decode_reply;
use ringkv_wire::native::kind::ERROR;
use ringkv_wire::peer::{AnyMessage, Head, Message, decode_any, encode, encode_move};
use ringkv_wire::peer_hello;
use ringkv_wire::peer_hello::{PeerHello, peer_version, transcript};
use ringkv_wire::peer_moves::{MoveMessage, Renewal};
use std::time::Duration;

/// In a hello: whoever answers is meant.
pub(crate) const ANY_NODE: u64 = 0;
/// How long a node may take for all of it.
pub const VISIT_MAX: Duration = Duration::from_secs(3);
const HEAD: Head = Head { epoch: 0, deadline_ms: VISIT_MAX.as_millis() as u32 };

/// The topology of the node at `address`, and how often its cluster was restored. `key` is that of the file. If `restores` is given, a node
/// of another restore is not asked.
///
/// # Errors
/// A sentence: why it is not to be had.
pub fn fetch_topology<'a>(
    io: &'a Io,
    address: SocketAddr,
    key: &'a Key,
    restores: Option<u16>,
    wall_ms: WallMs,
) -> Boxed<'a, Result<(Topology, u16), String>> {
    Box::pin(async move {
        let visit = Visit::begin(io, address, (key, restores), wall_ms).await?;
        let (restores, mut question) = (visit.restores, Vec::new());
        encode(&mut question, 1, HEAD, &Message::FetchTopology);
        let topology = visit.ask(question, |message| match message {
            AnyMessage::Plain(Message::Topology { bytes }) => topology_codec::decode(bytes).map_err(|error| error.to_string()),
            _ => Err("its answer is no topology".to_owned()),
        });
        Ok((topology.await?, restores))
    })
}

/// Asks the member at `address` to have `Change::Renew` decided.
///
/// # Errors
/// A sentence: why there is no answer.
pub(crate) async fn ask_renewal(io: &Io, address: SocketAddr, key: &Key, renew: &MoveMessage) -> Result<Renewal, String> {
    let (visit, mut question) = (Visit::begin(io, address, (key, Some(key.restores())), io.wall_ms()).await?, Vec::new());
    if visit.version < STANDING_VERSION {
        return Err(format!("{address}: its release cannot do that"));
    }
    encode_move(&mut question, 1, HEAD, renew);
    let renewal = visit.ask(question, |message| match message {
        AnyMessage::Move(MoveMessage::Renewal(renewal)) => Ok(renewal),
        _ => Err("it refuses the question".to_owned()),
    });
    renewal.await
}

/// Whether an error of `fetch_topology` says that the node runs too old a release.
pub fn is_too_old(error: &str) -> bool {
    error.ends_with(TOO_OLD)
}

/// A link whose other end has the cluster's key.
struct Visit<'a> {
    io: &'a Io,
    address: SocketAddr,
    socket: Socket,
    /// Received and not yet taken.
    said: Vec<u8>,
    /// This end's proof, which leaves with the question.
    proof: Vec<u8>,
    version: u16,
    restores: u16,
}

impl<'a> Visit<'a> {
    async fn begin(io: &'a Io, address: SocketAddr, (key, restores): (&Key, Option<u16>), wall_ms: WallMs) -> Result<Visit<'a>, String> {
        let gone = |error: std::io::Error| format!("{address}: {error}");
        let socket = io.connect_node(address).await.map_err(gone)?;
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&io.random_u64().to_le_bytes());
        nonce[8..].copy_from_slice(&io.random_u64().to_le_bytes());
        let hello = PeerHello {
            // So an old node welcomes it too, and tells its version.
            version_min: CLUSTER_VERSION_MIN,
            version_max: peer_version(),
            cluster: CLUSTER_UNKNOWN,
            vnodes: 0,
            from: ANY_NODE,
            to: ANY_NODE,
            boot: io.random_u64(),
            core: 0,
            epoch: 0,
            wall_ms,
            nonce,
        };
        let mut bytes = Vec::new();
        peer_hello::encode_hello(&mut bytes, &hello);
        io.send(&socket, bytes).await.map_err(gone)?;
        let mut said = Vec::new();
        let welcome = next_frame(io, &socket, &mut said, HELLO_BYTES_MAX, |frame| {
            if frame.kind == ERROR {
                return Err(match decode_reply(frame.kind, frame.body) {
                    Ok(Reply::Error(error)) => error.message.to_owned(),
                    _ => "it refuses".to_owned(),
                });
            }
            peer_hello::decode_welcome(frame).map_err(|error| error.what.to_owned())
        });
        let welcome = welcome.await.map_err(|why| format!("{address}: {why}"))?;
        let is_its = |key: &Key| key.is_proven(&transcript(false, &hello, &welcome.nonce), &welcome.proof);
        // Only the key of the file leads to those of restores.
        let of_restores = (1..=RESTORES_MAX).filter(|_| key.restores() == 0).map(|count| key.of_restore(count));
        let Some(key) = [key.clone()].into_iter().chain(of_restores).find(is_its) else {
            return Err(format!("{address}: it has another cluster key"));
        };
        if let Some(ours) = restores.filter(|ours| *ours != key.restores()) {
            return Err(format!("{address}: it is of restore {}, and this node of restore {ours}; those are two clusters", key.restores()));
        }
        if welcome.version < PEER_VERSION_MIN {
            return Err(format!("{address}: {TOO_OLD}"));
        }
        let mut proof = Vec::new();
        peer_hello::encode_proof(&mut proof, &key.prove(&transcript(true, &hello, &welcome.nonce)));
        Ok(Visit { io, address, socket, said, proof, version: welcome.version, restores: key.restores() })
    }

    async fn ask<T>(self, question: Vec<u8>, read: impl Fn(AnyMessage<'_>) -> Result<T, String>) -> Result<T, String> {
        let Visit { io, address, socket, mut said, proof, .. } = self;
        io.send(&socket, [proof, question].concat()).await.map_err(|error| format!("{address}: {error}"))?;
        let take = |frame: &Frame<'_>| read(decode_any(frame).map_err(|error| error.what.to_owned())?.1);
        let answer = next_frame(io, &socket, &mut said, PEER_FRAME_BYTES_MAX, take).await;
        io.close(&socket);
        answer.map_err(|why| format!("{address}: {why}"))
    }
}
