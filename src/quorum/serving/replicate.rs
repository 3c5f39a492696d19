//! The replica's side of a request: stores and reads for coordinators on other cores and on this one.
//!
//! `ringkv_cluster::replica` holds the rules; this module gives them storage. An answer is encoded at once, and waits in `commits` until
//! the data that it reports is durable. A read that memory cannot answer runs as a task.

use crate::cluster::Cluster;
use crate::merging::failure::Failure;
use crate::metadata::decisions;
use crate::metadata::visit::ANY_NODE;
use crate::moves;
use crate::repair;
use crate::repair::forget;
use crate::serving::large::Arrival;
use crate::serving::late;
use crate::store::{Incoming, PACE_MAX, held_of, key_at, refusal_of};
use arrayvec::ArrayVec;
use ringkv_base::drill;
use ringkv_base::limits::{
    CHUNK_BYTES, CORE_CONNECTIONS_MAX, DEADLINE_MS_MAX, GOSSIP_CLOCK_MS_MAX, HELLO_BYTES_MAX, HELLO_MS_MAX, KEY_BYTES_MAX,
    LARGE_VALUE_BYTES, PEER_FRAME_BYTES_MAX, PEER_VERSION_MIN, STANDING_VERSION, TOO_OLD,
};
use ringkv_base::record::{Body, Kind, NAMESPACE_SYSTEM, NamespaceId, Record, Token, Version, token_of};
use ringkv_base::time::{Mono, WallMs};
use ringkv_cluster::coordinator::Outcome;
use ringkv_cluster::gossip::CLUSTER_UNKNOWN;
use ringkv_cluster::replica::{Held, Replica};
use ringkv_cluster::topology::{FOUNDING_EPOCH, codec as topology_codec};
use ringkv_engine::{Cause, PREFETCH_MAX, Wanted};
use ringkv_io::{Class, Socket, within};
use ringkv_peers::bridge::group_at;
use ringkv_peers::dial::LinkWish;
use ringkv_peers::witness::Gate;
use ringkv_runtime::answers::shown_after;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::connections::Counted;
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::flow::budget::Reservation;
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::PeerConnection;
use ringkv_runtime::ticket::{Origin, RequestId, Ticket};
use ringkv_wire::command::{ErrorCode, ErrorReply, Reply};
use ringkv_wire::frame::{Frame, FrameReader, HEADER_BYTES};
use ringkv_wire::peer::{AnyMessage, Head, Message, OwnedCell, Place, Refusal, decode, decode_any, encode};
use ringkv_wire::peer_hello;
use ringkv_wire::peer_hello::{PeerHello, PeerWelcome, negotiate, transcript};
use ringkv_wire::peer_repair::{ForgetBody, RepairMessage};
use ringkv_wire::peer_stream::set_frame_id;
use std::rc::Rc;
use std::time::Duration;

/// How a record is read: in full or as a digest, and at which wall time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AsAsked {
    pub full: bool,
    pub small_only: bool,
    pub now_ms: WallMs,
    /// The version to report for an absent key, taken before the lookup (G4).
    pub absent: Version,
}

impl AsAsked {
    pub(crate) fn new(full: bool, small_only: bool, now_ms: WallMs) -> AsAsked {
        AsAsked { full, small_only, now_ms, absent: Version::ZERO }
    }
}

/// Why a version from a client is refused.
pub const BAD_VERSION: &str = "this version was not issued by this cluster";

/// The size of a record's value.
fn cell_bytes(cell: &Record<'_>) -> usize {
    if let Body::Bytes(value) = cell.body { value.len() } else { 0 }
}

/// The response to the hello, which is a link's first frame.
pub enum FirstFrame {
    /// Send this error and close the link.
    Refuse(Vec<u8>),
    Welcome {
        hello: PeerHello,
        nonce: [u8; 16],
        welcome: Vec<u8>,
        wish: Option<LinkWish>,
    },
}

impl Cluster {
    /// Stores a record in this core's replica. Returns the answer, and the receipt that it must wait for.
    ///
    /// Returns `None` if the record is so old that only a disk read can tell whether it may be stored. A task then answers the ticket that
    /// `later` gives.
    pub(crate) fn replicate_store(
        self: &Rc<Cluster>,
        incoming: &Incoming<'_>,
        later: impl FnOnce() -> (Ticket, Mono),
    ) -> Option<(Message<'static>, Receipt)> {
        let place = incoming.place;
        if !self.log_takes(place.key.len() + cell_bytes(incoming.cell)) {
            return Some((Message::Refused { why: Refusal::Overloaded }, Receipt::FULFILLED));
        }
        let held = self.store.known_of(key_at(place, incoming.token), place.kind, place.element);
        match self.store.put(incoming, held, false) {
            Some(answer) => Some(answer),
            None => {
                let Some(reservation) = self.repair.room_for(place.key.len() + cell_bytes(incoming.cell)).filter(|_| self.admit.begin())
                else {
                    return Some((Message::Refused { why: Refusal::Overloaded }, Receipt::FULFILLED));
                };
                let (ticket, deadline) = later();
                store_when_read(self, incoming, ticket, deadline, reservation);
                None
            }
        }
    }

    /// A link waits only briefly for a log that is behind, because it carries reads too. So the log takes only so much more (rule O1).
    /// Large values have their turns instead.
    #[inline]
    fn log_takes(&self, bytes: usize) -> bool {
        let taken = &self.requests.late_log_bytes;
        if !self.engine.is_log_behind() {
            taken.set(0);
            return true;
        }
        bytes > LARGE_VALUE_BYTES || taken.replace(taken.get() + pace::cost(bytes, 1)) <= self.admit.account.cap(Stage::Peer) / 4
    }

    /// Holds an answer to this core's own coordinator until its receipt is fulfilled.
    pub(crate) fn hold_local(&self, id: RequestId, attempt: u32, deadline: Mono, receipt: Receipt, message: &Message<'_>) {
        let mut frame = Vec::new();
        encode(&mut frame, 0, Head { epoch: 0, deadline_ms: 0 }, message);
        self.answer_frames_when(&Ticket { origin: Origin::Local(id), id: u64::from(attempt) }, receipt, deadline, &frame);
    }

    /// Passes a held answer to this core's own coordinator.
    pub(crate) fn on_local_frame(self: &Rc<Cluster>, id: RequestId, attempt: u32, frame: &[u8]) {
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        for frame in reader.feed(frame) {
            let frame = frame.expect("our own frame");
            let (_, message) = decode(&frame).expect("our own message");
            self.requests.on_local(self, id, attempt, &message);
        }
    }

    /// Reads from disk in a task, for a request that this core coordinates.
    pub(crate) fn read_later(
        self: &Rc<Cluster>,
        id: RequestId,
        attempt: u32,
        namespace: NamespaceId,
        key: Vec<u8>,
        asked: AsAsked,
        deadline: Mono,
    ) {
        let cluster = self.clone();
        drop(self.io.spawn(Class::Read, async move {
            let place = Place { namespace, key: &key, kind: Kind::Head, element: b"" };
            let ticket = Ticket { origin: Origin::Local(id), id: u64::from(attempt) };
            read_for(&cluster, &ticket, &place, asked, deadline).await;
        }));
    }

    /// Refuses a client's version that no clock of the cluster can have issued. A node that has not verified its own clock cannot tell
    /// that, and answers `Unavailable`.
    pub fn refuse_version(&self, ticket: &Ticket) {
        if self.clock.is_known() {
            self.fail(ticket, ErrorCode::BadRequest, BAD_VERSION);
        } else {
            self.fail(ticket, ErrorCode::Unavailable, "this node is still comparing its clock with the other nodes'");
        }
    }

    /// Answers a client of the native protocol with the outcome of its request.
    pub fn answer_outcome(&self, ticket: &Ticket, outcome: Outcome) {
        match outcome {
            Outcome::Done { version } | Outcome::Stamped { version } => self.answer(ticket, &Reply::Done { version }),
            Outcome::Unknown { version, why } => self.unknown(ticket, version, unknown_because(why)),
            Outcome::Unavailable { need, alive, version } => {
                self.stats.error(ErrorCode::Unavailable);
                let message = format!("{need} replicas are needed, and {alive} can be reached");
                self.answer(
                    ticket,
                    &Reply::Error(ErrorReply { need, alive, version, ..ErrorReply::new(ErrorCode::Unavailable, &message) }),
                );
            }
            Outcome::Damaged { node } => Failure::damaged(node).tell(self, ticket),
            Outcome::DeadlinePassed => {
                self.fail(ticket, ErrorCode::DeadlinePassed, "the deadline passed before enough replicas had answered")
            }
            Outcome::BadVersion { .. } => self.refuse_version(ticket),
            Outcome::Overloaded => self.fail(ticket, ErrorCode::Overloaded, "too many requests are in flight"),
            Outcome::Emptied => self.fail(ticket, ErrorCode::Overloaded, ringkv_runtime::answers::JUST_EMPTIED),
            Outcome::TooLarge { .. } => self.fail(ticket, ErrorCode::Overloaded, "a large value found no room in time"),
            Outcome::Read => unreachable!("a get's answer has its cell"),
        }
    }
}

/// Checks the hello of an incoming link.
pub fn greet_peer(cluster: &Cluster, frame: &Frame<'_>) -> FirstFrame {
    let refuse = |message: &str| {
        let mut bytes = Vec::new();
        ringkv_wire::native::encode_reply(&mut bytes, frame.id, &Reply::Error(ErrorReply::new(ErrorCode::Unauthorized, message)));
        FirstFrame::Refuse(bytes)
    };
    let hello = match peer_hello::decode_hello(frame) {
        Ok(hello) => hello,
        Err(error) => return refuse(error.what),
    };
    let wish = LinkWish::of_id(frame.id);
    if let Err(why) = judge_peer(cluster, &hello, wish) {
        cluster.notice(hello.from, "turned away", || format!("a link of node {} is refused: {why}", hello.from));
        return refuse(&why);
    }
    let mut nonce = [0; 16];
    nonce[..8].copy_from_slice(&cluster.io.random_u64().to_le_bytes());
    nonce[8..].copy_from_slice(&cluster.io.random_u64().to_le_bytes());
    let proof = cluster.key.prove(&transcript(false, &hello, &nonce));
    let version = negotiate(hello.version_min, hello.version_max).expect("just judged");
    let epoch = cluster.epoch();
    let wall_ms = cluster.io.wall_ms();
    let mut welcome = Vec::new();
    peer_hello::encode_welcome(&mut welcome, &PeerWelcome { version, from: cluster.me, boot: cluster.boot, epoch, wall_ms, nonce, proof });
    set_frame_id(&mut welcome, wish.map_or(0, LinkWish::id));
    FirstFrame::Welcome { hello, nonce, welcome, wish }
}

/// Checks whether a link is acceptable. The error is shown on both nodes.
fn judge_peer(cluster: &Cluster, hello: &PeerHello, wish: Option<LinkWish>) -> Result<(), String> {
    let topology = cluster.topology();
    let me = cluster.me;
    let off_ms = hello.wall_ms.abs_diff(cluster.io.wall_ms());
    if drill::is_cut_off() {
        return Err("`ringkv local --cut` has cut it off".into());
    }
    if hello.version_max < PEER_VERSION_MIN {
        return Err(TOO_OLD.into());
    }
    if negotiate(hello.version_min, hello.version_max).is_none() {
        return Err("no version of the messages between nodes in common".into());
    }
    if off_ms > GOSSIP_CLOCK_MS_MAX {
        return Err(format!("the clocks differ by {off_ms} ms: set them (at most {GOSSIP_CLOCK_MS_MAX} ms)"));
    }
    // A node without a cluster may connect to ask for the topology. Its cluster key is checked afterwards.
    if (hello.cluster, hello.from, hello.to, hello.core) == (CLUSTER_UNKNOWN, ANY_NODE, ANY_NODE, 0) {
        return Ok(());
    }
    let is_ours = hello.cluster == topology.cluster();
    if !is_ours && !may_be_former_cluster(cluster, hello) {
        return Err(format!(
            "this is a node of cluster {:016x}, not of {:016x}; were both founded with the same list?",
            topology.cluster(),
            hello.cluster
        ));
    }
    if is_ours && hello.version_max < topology.version() {
        return Err(format!("the cluster is at version {}, which this node's release does not know", topology.version()));
    }
    if is_ours && hello.vnodes != topology.vnodes() {
        return Err(format!("this cluster has {} vnodes, not {}, and keeps them for its life", topology.vnodes(), hello.vnodes));
    }
    if hello.to != me {
        return Err(format!("this is node {me}, not {}: the address in the topology is another node's", hello.to));
    }
    if hello.from == me && hello.boot != cluster.boot {
        return Err(format!("node id {me} is taken: this node has it"));
    }
    let is_for_databases = group_at(hello.core).is_some() && cluster.peers.is_some();
    if is_for_databases && wish.is_none() {
        return Err("a link to the databases must name its traffic".into());
    }
    if !is_for_databases && hello.core >= cluster.node.cores {
        return Err(format!("this node has {} cores, and core {} is wanted", cluster.node.cores, hello.core));
    }
    Ok(())
}

/// The folder of an only member may stand for a lost disk, whatever has made it. So the node hears a founded cluster out, and `prove`
/// reports that the cluster still counts on it (rule I5).
fn may_be_former_cluster(cluster: &Cluster, hello: &PeerHello) -> bool {
    cluster.topology().has_only(cluster.me) && hello.epoch > FOUNDING_EPOCH
}

/// In a task, reads the record's place from disk, then checks and stores the record, and answers.
fn store_when_read(cluster: &Rc<Cluster>, incoming: &Incoming<'_>, ticket: Ticket, deadline: Mono, reservation: Reservation) {
    let ours = cluster.clone();
    let &Incoming { head, place, token, road, cell } = incoming;
    let namespace = place.namespace;
    let kind = place.kind;
    let cell = OwnedCell::new(cell);
    let key = place.key.to_vec();
    let element = place.element.to_vec();
    drop(cluster.io.spawn(Class::Replication, async move {
        let _reservation = reservation;
        let place = Place { namespace, key: &key, kind, element: &element };
        let permit = ours.admit.read(CHUNK_BYTES).await;
        let found = ours.engine.read_element(ours.key(namespace, &key), kind, &element).await;
        drop(permit);
        let (answer, receipt) = match found {
            Ok(found) => {
                let of = ours.key(namespace, &key);
                let is_kept = |cell: &Record<'_>| !ours.engine.may_forget(namespace, ours.engine.vnode_of(of), cell);
                let on_disk = found.cell().filter(is_kept).map(|cell| held_of(&cell, found.settled));
                // What was stored meanwhile is in memory.
                let held = on_disk.into_iter().chain(ours.store.known_of(of, kind, &element)).reduce(Held::join);
                let incoming = Incoming { head, place: &place, token, road, cell: &cell.as_cell() };
                let answer = ours.store.put(&incoming, held, true);
                answer.unwrap_or((Message::Refused { why: Refusal::Fenced }, Receipt::FULFILLED))
            }
            Err(error) => (Message::Refused { why: refusal_of(&ours.engine, &error) }, Receipt::FULFILLED),
        };
        ours.answer_peer(&ticket, receipt, deadline, &answer);
        ours.admit.end();
    }));
}

/// Reads a record, and answers once it is durable.
async fn read_for(cluster: &Rc<Cluster>, ticket: &Ticket, place: &Place<'_>, asked: AsAsked, deadline: Mono) {
    let permit = cluster.admit.read(CHUNK_BYTES).await;
    if cluster.io.now() >= deadline {
        return cluster.refuse_peer(ticket, Refusal::DeadlinePassed);
    }
    let key = cluster.key(place.namespace, place.key);
    let asked = AsAsked { absent: cluster.store.absent(place), ..asked };
    let durability = cluster.namespace_durability(place.namespace).unwrap_or_default();
    if !asked.full {
        return match Box::pin(cluster.engine.read_versions(&key.place(place.kind, place.element), Cause::Lookup)).await {
            Ok(found) => show_peer(cluster, ticket, asked, found.cell, shown_after(durability, found.settled), deadline),
            Err(error) => cluster.refuse_peer(ticket, refusal_of(&cluster.engine, &error)),
        };
    }
    let found = match place.kind {
        Kind::Head => cluster.engine.read(key).await,
        kind => cluster.engine.read_element(key, kind, place.element).await,
    };
    let found = match found {
        Ok(found) => found,
        Err(error) => return cluster.refuse_peer(ticket, refusal_of(&cluster.engine, &error)),
    };
    match found.cell() {
        Some(cell @ Record { body: Body::Chunked { len }, .. }) if !cell.is_expired(asked.now_ms) => {
            drop(permit);
            Box::pin(read_large(cluster, ticket, place, (len as usize, asked), deadline)).await;
        }
        cell => show_read(cluster, ticket, asked, cell, shown_after(durability, found.settled), deadline).await,
    }
}

/// Reads a large string that is stored in chunks, once the connection has room for it.
async fn read_large(cluster: &Rc<Cluster>, ticket: &Ticket, place: &Place<'_>, (len, asked): (usize, AsAsked), deadline: Mono) {
    if asked.small_only && len > LARGE_VALUE_BYTES {
        return cluster.refuse_peer(ticket, Refusal::TooLarge { bytes: len as u64 });
    }
    let room = match &ticket.origin {
        Origin::Peer(conn) => match within(&cluster.io, deadline, conn.promise(len)).await {
            Some(Some(promise)) => Some(promise),
            _ => return cluster.refuse_peer(ticket, Refusal::Overloaded),
        },
        _ => None,
    };
    let _permit = cluster.admit.read(len).await;
    match cluster.engine.read_whole(cluster.key(place.namespace, place.key)).await {
        Ok(whole) => {
            let durability = cluster.namespace_durability(place.namespace).unwrap_or_default();
            let receipt = shown_after(durability, whole.settled());
            // An answer that waits for the log is copied twice more.
            drop(within(&cluster.io, deadline, receipt.fulfilled(&cluster.engine)).await);
            show_read(cluster, ticket, asked, whole.cell(), receipt, deadline).await;
        }
        Err(error) => cluster.refuse_peer(ticket, refusal_of(&cluster.engine, &error)),
    }
    // The answer keeps the turn until it has left.
    if let Origin::Peer(conn) = &ticket.origin {
        conn.recount();
    }
    drop(room);
}

/// This core's own coordinator gets a value while the read's permit pays for it. Nothing would pay for a queued reply.
async fn show_read(cluster: &Rc<Cluster>, ticket: &Ticket, asked: AsAsked, cell: Option<Record<'_>>, receipt: Receipt, deadline: Mono) {
    if let Origin::Local(id) = ticket.origin
        && let Some(Ok(_)) = within(&cluster.io, deadline, receipt.fulfilled(&cluster.engine)).await
    {
        let shown = Replica::shown(cell, asked.now_ms, || asked.absent);
        return cluster.requests.on_local(cluster, id, ticket.id as u32, &Replica::read_answer(asked.full, shown, asked.now_ms));
    }
    show_peer(cluster, ticket, asked, cell, receipt, deadline);
}

fn show_peer(cluster: &Cluster, ticket: &Ticket, asked: AsAsked, cell: Option<Record<'_>>, receipt: Receipt, deadline: Mono) {
    let shown = Replica::shown(cell, asked.now_ms, || asked.absent);
    let message = Replica::read_answer(asked.full, shown, asked.now_ms);
    cluster.answer_peer(ticket, receipt, deadline, &message);
}

fn unknown_because(why: Option<Refusal>) -> &'static str {
    match why {
        None => "too few replicas confirmed the write in time; it may still happen",
        Some(Refusal::DiskFull) => "a replica's disk is full; the write may still happen",
        Some(Refusal::Fenced) => "the write is so old that replicas may have forgotten what came after it",
        Some(Refusal::ClockAhead { .. }) => "a replica's clock is behind the write's version; the write may still happen",
        Some(Refusal::Damaged) => "a replica has lost this key to damage on disk; the write may still happen",
        Some(Refusal::Stopped) => "a replica has stopped acknowledging; the write may still happen",
        Some(_) => "replicas refused the write; it may still happen",
    }
}

/// Takes over an incoming link that core 0 has accepted.
pub async fn adopt(cluster: Rc<Cluster>, peer: PeerConnection) {
    let PeerConnection { parcel, hello, nonce, rest } = peer;
    let _counted = Counted::new(cluster.common());
    match cluster.io.attach(parcel).await {
        Ok(socket) if cluster.connections.count() <= CORE_CONNECTIONS_MAX => serve(&cluster, socket, &hello, &nonce, rest).await,
        Ok(socket) => cluster.io.close(&socket),
        Err(_) => {}
    }
}

/// Serves a link after its hello: checks the proof of the cluster key, then handles messages until the link ends.
pub async fn serve(cluster: &Rc<Cluster>, socket: Socket, hello: &PeerHello, nonce: &[u8; 16], rest: Vec<u8>) {
    let until = cluster.io.now().plus(Duration::from_millis(HELLO_MS_MAX));
    let proven = within(&cluster.io, until, prove(cluster, &socket, hello, nonce, rest)).await;
    let Some(Proven::Yes(rest)) = proven else {
        if matches!(proven, Some(Proven::No)) {
            cluster.notice(hello.from, "unproven", || format!("a link of node {} is refused: it has another cluster key", hello.from));
        }
        return cluster.io.close(&socket);
    };
    serve_proven(cluster, socket, hello.from, rest).await;
}

/// Serves a link of the node `from` until it ends.
pub(crate) async fn serve_proven(cluster: &Rc<Cluster>, socket: Socket, from: u64, rest: Vec<u8>) {
    let conn = Rc::new(Conn::of_peer(&cluster.admit, (cluster.io.clone(), socket.clone())));
    cluster.connections.add(&conn, &socket);
    // Another node has admitted this work, so it does not queue behind new requests (O2).
    cluster.io.set_class(Class::Read);
    read(cluster, &socket, &conn, from, rest).await;
    cluster.catch_up_around(from);
    conn.close();
    let until = cluster.io.now().plus(Duration::from_secs(1));
    let _ = within(&cluster.io, until, conn.drained.until(|| !conn.is_sending())).await;
    cluster.io.close(&socket);
}

/// Whether the connecting node has proven that it has the cluster key, and both data folders have passed their check.
pub(crate) enum Proven {
    /// It has. These are the bytes that followed the proof.
    Yes(Vec<u8>),
    No,
    /// The connection ended before that.
    Gone,
}

pub(crate) async fn prove(cluster: &Cluster, socket: &Socket, hello: &PeerHello, nonce: &[u8; 16], mut said: Vec<u8>) -> Proven {
    const FRAME_BYTES: usize = HEADER_BYTES + peer_hello::PROOF_BYTES;
    while said.len() < FRAME_BYTES {
        match cluster.io.receive_chunk(socket).await {
            Ok(Some(chunk)) => said.extend_from_slice(&chunk),
            _ => return Proven::Gone,
        }
    }
    let mut reader = FrameReader::new(HELLO_BYTES_MAX);
    let proof = match reader.feed(&said[..FRAME_BYTES]).next() {
        Some(Ok(frame)) => peer_hello::decode_proof(&frame),
        _ => return Proven::No,
    };
    if !proof.is_ok_and(|proof| cluster.key.is_proven(&transcript(true, hello, nonce), &proof)) {
        return Proven::No;
    }
    if hello.to == cluster.me && hello.cluster != cluster.topology().cluster() {
        cluster.standing.lock().stranger = Some(hello.from);
        return Proven::Gone;
    }
    let mut rest = said.split_off(FRAME_BYTES);
    let is_witness = hello.version_max >= STANDING_VERSION && ![ANY_NODE, cluster.me].contains(&hello.from);
    let gate = Gate { io: &cluster.io, standing: &cluster.standing, socket, node: hello.from, said: &mut rest };
    if is_witness && gate.pass_as_acceptor().await.is_none() { Proven::Gone } else { Proven::Yes(rest) }
}

async fn read(cluster: &Rc<Cluster>, socket: &Socket, conn: &Rc<Conn>, from: u64, rest: Vec<u8>) {
    let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
    if take_in(cluster, conn, &mut reader, from, &rest).is_none() {
        return;
    }
    drop(rest);
    let mut large = Arrival::default();
    loop {
        let input = async {
            conn.room().await;
            if conn.closed.get() || cluster.is_closing() { Ok(None) } else { cluster.io.receive_chunk(socket).await }
        };
        let Some(received) = large.watch(cluster, input).await else {
            Box::pin(large.see_to(cluster, conn, &mut reader)).await;
            continue;
        };
        let Ok(Some(chunk)) = received else { return };
        let Some(written_bytes) = take_in(cluster, conn, &mut reader, from, large.wanted(&chunk)) else { return };
        reader.release();
        drop(chunk);
        if large.is_under_way(&reader) {
            Box::pin(large.see_to(cluster, conn, &mut reader)).await;
        }
        if written_bytes > 0 {
            // These writes are stored already, so the next read from the link pays for them. Their coordinators pace them too.
            let turn = cluster.pace.join(written_bytes, cluster.io.now(), &cluster.engine);
            let _ = within(&cluster.io, cluster.io.now().plus(PACE_MAX), turn.come()).await;
        }
    }
}

/// What a request counts for in the pace of writes. Reads are free, and repair pays when it stores.
fn write_cost(message: &AnyMessage<'_>) -> usize {
    match message {
        AnyMessage::Plain(Message::Store { place, cell, .. }) => pace::cost(place.key.len() + place.element.len() + cell_bytes(cell), 1),
        AnyMessage::Plain(Message::Errand { bytes }) => pace::cost(bytes.len(), 1),
        _ => 0,
    }
}

/// Handles the requests in a chunk, and returns their `write_cost`. `None` if it has a malformed frame or one that is not a request.
fn take_in(cluster: &Rc<Cluster>, conn: &Rc<Conn>, reader: &mut FrameReader, from: u64, chunk: &[u8]) -> Option<usize> {
    if drill::is_cut_off() {
        return None;
    }
    let (mut frames, mut written_bytes) = (reader.feed(chunk), 0);
    loop {
        // As for clients, the lookups of several requests are prefetched together.
        let mut ahead = ArrayVec::<_, PREFETCH_MAX>::new();
        let mut is_sound = true;
        while is_sound && !ahead.is_full() {
            let Some(frame) = frames.next() else { break };
            match frame.map(|frame| (frame.id, decode_any(&frame))) {
                Ok((id, Ok((head, message)))) if is_question(&message) => ahead.push((id, head, token_in(&message), message)),
                _ => is_sound = false,
            }
        }
        cluster.engine.prefetch_cells(ahead.iter().filter_map(|(_, _, token, message)| lookup_of(message, *token)));
        let is_last = !ahead.is_full();
        for (id, head, token, message) in ahead.drain(..) {
            written_bytes += write_cost(&message);
            conn.begin_request();
            let ticket = Ticket { origin: Origin::Peer(conn.clone()), id };
            if !late::is_held_up(cluster, &ticket, from, head, &message) {
                handle_question(cluster, ticket, from, head, token, message);
            }
        }
        if !is_sound {
            cluster.stats.malformed();
            cluster.notice(from, "malformed", || format!("a link of node {from} is closed: what came over it is no question"));
            return None;
        }
        if is_last {
            return Some(written_bytes);
        }
    }
}

/// The token of a request's key, or 0 if it has none.
pub(crate) fn token_in(message: &AnyMessage<'_>) -> Token {
    match message {
        AnyMessage::Plain(Message::Store { place, .. } | Message::Read { place, .. }) => token_of(place.key),
        _ => 0,
    }
}

/// The record that a request looks up in memory.
fn lookup_of<'a>(message: &AnyMessage<'a>, token: Token) -> Option<Wanted<'a>> {
    match message {
        AnyMessage::Plain(asked @ (Message::Store { place, .. } | Message::Read { place, .. })) => {
            let key = key_at(place, token);
            Some(Wanted { key, kind: place.kind, element: place.element, is_written: matches!(asked, Message::Store { .. }) })
        }
        _ => None,
    }
}

/// Whether a message is a valid request. A large string must come whole: never as a head that refers to chunks, or as a single chunk.
fn is_question(message: &AnyMessage<'_>) -> bool {
    let message = match message {
        AnyMessage::Plain(message) => message,
        AnyMessage::Repair(RepairMessage::Ask(_)) => return true,
        AnyMessage::Repair(RepairMessage::Forget(forget)) => return matches!(forget.body, ForgetBody::Fence | ForgetBody::Floor),
        AnyMessage::Repair(RepairMessage::Answer(_)) => return false,
        AnyMessage::Move(message) => return message.is_question(),
    };
    match message {
        Message::Store { place, cell, .. } => {
            place.kind != Kind::Chunk && !matches!(cell.body, Body::Chunked { .. }) && place.key.len() <= KEY_BYTES_MAX
        }
        Message::Read { place, .. } => place.kind != Kind::Chunk,
        Message::AskClock | Message::Correct | Message::FetchTopology | Message::Topology { .. } | Message::Namespaces { .. } => true,
        Message::NamespacesNext { .. } | Message::Errand { .. } => true,
        _ => false,
    }
}

pub(crate) fn handle_question(cluster: &Rc<Cluster>, ticket: Ticket, from: u64, head: Head, token: Token, message: AnyMessage<'_>) {
    match message {
        AnyMessage::Plain(message) => handle_peer(cluster, ticket, from, head, token, &message),
        AnyMessage::Repair(RepairMessage::Ask(ask)) => repair::handle_repair(cluster, ticket, from, head, ask),
        AnyMessage::Repair(RepairMessage::Forget(forget)) => forget::handle_forget(cluster, ticket, from, head, forget),
        AnyMessage::Move(message) => moves::handle_move(cluster, ticket, from, head, message),
        AnyMessage::Repair(RepairMessage::Answer(_)) => unreachable!("only questions come this far"),
    }
}

fn handle_peer(cluster: &Rc<Cluster>, ticket: Ticket, from: u64, head: Head, token: Token, message: &Message<'_>) {
    let deadline = cluster.io.now().plus(Duration::from_millis(u64::from(head.deadline_ms.min(DEADLINE_MS_MAX))));
    match message {
        Message::AskClock => {
            let (answer, side) = cluster.store.as_replica(NAMESPACE_SYSTEM, |replica| replica.on_ask_clock(head));
            cluster.store.on_side(side);
            cluster.answer_peer(&ticket, Receipt::FULFILLED, deadline, &answer);
        }
        Message::Store { .. } | Message::Read { .. } if cluster.owner(token) != cluster.core() => {
            return cluster.refuse_peer(&ticket, Refusal::NotReplica);
        }
        Message::Store { place, road, cell } => {
            let incoming = Incoming { head, place, token, road: *road, cell };
            if let Some((answer, receipt)) = cluster.replicate_store(&incoming, || (ticket.clone(), deadline)) {
                cluster.answer_peer(&ticket, receipt, deadline, &answer);
            }
        }
        Message::Read { place, full, small_only, now_ms } => match cluster.store.may_read(head, key_at(place, token)) {
            Err(why) => cluster.refuse_peer(&ticket, why),
            Ok(()) => read_for_peer(cluster, ticket, place, token, AsAsked::new(*full, *small_only, *now_ms), deadline),
        },
        Message::FetchTopology => {
            let mut bytes = Vec::new();
            topology_codec::encode(&cluster.topology(), &mut bytes);
            cluster.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::Topology { bytes: &bytes });
        }
        Message::Correct if cluster.ring.address_of(from).is_some() => {
            cluster.fetch_topology(from);
            end_question(cluster, &ticket);
        }
        // The sender is not in this node's topology, so it can be asked only over the link that it opened.
        Message::Correct => {
            if cluster.may_ask_topology() {
                cluster.answer_peer(&ticket, Receipt::FULFILLED, deadline, &Message::FetchTopology);
            } else {
                end_question(cluster, &ticket);
            }
        }
        Message::Topology { bytes } => {
            cluster.on_topology_bytes(bytes);
            end_question(cluster, &ticket);
        }
        Message::Namespaces { bytes } | Message::NamespacesNext { bytes } => decisions::take_namespaces(cluster, ticket, bytes, deadline),
        Message::Errand { bytes } => match cluster.on_errand.get() {
            Some(hook) => hook(ticket, head, bytes),
            None => cluster.refuse_peer(&ticket, Refusal::NotVoting),
        },
        _ => unreachable!("only questions come this far"),
    }
    if cluster.ring.wanted_epoch.take().max(head.epoch) > cluster.epoch() {
        cluster.fetch_topology(from);
    }
}

fn read_for_peer(cluster: &Rc<Cluster>, ticket: Ticket, place: &Place<'_>, token: Token, asked: AsAsked, deadline: Mono) {
    if place.kind == Kind::Head {
        let durability = cluster.namespace_durability(place.namespace).unwrap_or_default();
        let peeked = cluster.store.peek(key_at(place, token), asked.full, |cell, settled| {
            if asked.full && matches!(cell, Some(Record { body: Body::Chunked { .. }, .. })) {
                return false;
            }
            let receipt = shown_after(durability, settled);
            let is_live = cell.is_some_and(|cell| cell.is_live(asked.now_ms));
            let asked = if is_live { asked } else { AsAsked { absent: cluster.store.absent(place), ..asked } };
            show_peer(cluster, &ticket, asked, cell.copied(), receipt, deadline);
            true
        });
        if peeked == Some(true) {
            return;
        }
    }
    if !cluster.admit.begin() {
        return cluster.refuse_peer(&ticket, Refusal::Overloaded);
    }
    let ours = cluster.clone();
    let namespace = place.namespace;
    let kind = place.kind;
    let key = place.key.to_vec();
    let element = place.element.to_vec();
    drop(cluster.io.spawn(Class::Read, async move {
        let place = Place { namespace, key: &key, kind, element: &element };
        read_for(&ours, &ticket, &place, asked, deadline).await;
        ours.admit.end();
    }));
}

/// Ends a request that gets no answer.
pub(crate) fn end_question(cluster: &Cluster, ticket: &Ticket) {
    cluster.answer_frame(ticket, Vec::new(), true);
}
