//! Connections of the native protocol. Core 0 accepts them, reads the hello, and hands each to the core that it asks for. There, one task
//! per connection reads its requests.

use super::limited::Queue;
use super::rights::{Unbounded, run_if_allowed};
use super::route::RequestFrame;
use super::shard::Shard;
use super::welcome::welcome;
use arrayvec::ArrayVec;
use ringkv_acl::UserId;
use ringkv_base::limits::{CORE_REFUSALS_MAX, FRAME_BYTES_MAX, HELLO_BYTES_MAX, HELLO_MS_MAX, UNFINISHED_BYTES_FREE};
use ringkv_engine::{KeyRef, PREFETCH_MAX};
use ringkv_io::SocketAddr;
use ringkv_io::net::tls::PLAIN_REFUSED;
use ringkv_io::{Class, Listener, Parcel, Socket, within};
use ringkv_peers::bridge::group_at;
use ringkv_quorum::metadata::bridge;
use ringkv_quorum::serving::replicate;
use ringkv_quorum::serving::replicate::FirstFrame;
use ringkv_redis::session::call::end_calls;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::connections::{Counted, LOGIN_TIME};
use ringkv_runtime::flow::account::Lease;
use ringkv_runtime::flow::priority::Priority;
use ringkv_runtime::mailbox::{Greeting, Mail, PeerConnection};
use ringkv_runtime::pressure::{Cut, verdicts};
use ringkv_runtime::refusals::Reason;
use ringkv_runtime::tls_acceptor::{Dealt, Entered};
use ringkv_runtime::users::NO_USERS_YET;
use ringkv_wire::command::{CORE_ANY, Command, ErrorCode, ErrorReply, Hello, PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, Reply};
use ringkv_wire::frame::{FrameError, FrameReader, Frames, HEADER_BYTES};
use ringkv_wire::native::{Form, decode_request, encode_reply, put_goodbye};
use ringkv_wire::peer_hello;
use ringkv_wire::peer_hello::PeerHello;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Accepts connections until the shard closes.
pub(crate) async fn listen(shard: Rc<Shard>, listener: Listener) {
    let io = shard.common.io.clone();
    let mut next_core = 0u16;
    while !shard.common.is_closing() {
        match io.accept(&listener).await {
            Ok((socket, from)) if shard.common.connections.room() > -(CORE_REFUSALS_MAX as isize) => {
                let turn = next_core;
                next_core = (next_core + 1) % shard.common.node.cores;
                let shard = shard.clone();
                drop(io.spawn(Class::Foreground, async move {
                    if let Some(socket) = shard.common.tls_acceptor.deal(&shard.common, socket, from, NativePort { turn }).await {
                        greet(shard, socket, from, turn).await;
                    }
                }));
            }
            Ok((socket, _)) => {
                shard.common.stats.refusals.add(Reason::Connections);
                io.close(&socket);
            }
            // For example, there are no file descriptors left. Existing connections go on; accepting is retried after a pause.
            Err(_) if !shard.common.is_closing() => {
                shard.common.stats.refusals.add(Reason::Connections);
                io.sleep(Duration::from_millis(10)).await;
            }
            Err(_) => return,
        }
    }
}

pub(crate) struct NativePort {
    /// See `Caller`.
    turn: u16,
}

/// A new connection from core 0.
pub(crate) async fn greet_dealt(shard: Rc<Shard>, Dealt { parcel, from, port }: Dealt<NativePort>) {
    if shard.common.connections.room() <= -(CORE_REFUSALS_MAX as isize) {
        shard.common.stats.refusals.add(Reason::Connections);
    } else if let Ok(socket) = shard.common.io.attach(parcel).await {
        greet(shard, socket, from, port.turn).await;
    }
}

/// Reads the hello, which says who the caller is and which core it wants. A connection that sends none in time is closed.
async fn greet(shard: Rc<Shard>, socket: Socket, from: SocketAddr, turn: u16) {
    let io = shard.common.io.clone();
    let _counted = Counted::new(&shard.common);
    let until = io.now().plus(if shard.common.connections.is_in_reserve() { LOGIN_TIME } else { Duration::from_millis(HELLO_MS_MAX) });
    let Some(Some(Entered { mut said, is_refused })) =
        within(&io, until, Box::pin(shard.common.tls_acceptor.enter(&shard.common, &socket, from))).await
    else {
        return io.close(&socket);
    };
    let verdict = loop {
        if let Some(verdict) = judge(&shard, &said, Caller { from, turn, is_refused, why_no_node: socket.why_no_node() }) {
            break verdict;
        }
        // Requests may follow the hello at once, and no account pays for them yet.
        match within(&io, until, io.receive_chunk(&socket)).await {
            Some(Ok(Some(chunk))) => said.extend_from_slice(&chunk),
            _ => return io.close(&socket),
        }
    };
    match verdict {
        Welcomed::Refuse(bytes) => {
            let _ = within(&io, until, io.send(&socket, bytes)).await;
            io.close(&socket);
        }
        Welcomed::Peer { hello, nonce, welcome, used, wish } => {
            let rest = said.split_off(used);
            if !matches!(within(&io, until, io.send(&socket, welcome)).await, Some(Ok(_))) {
                return io.close(&socket);
            }
            if let Some(wish) = group_at(hello.core).and(wish)
                && let Some(cluster) = &shard.cluster
            {
                bridge::pass_link(cluster, wish, socket, &hello, &nonce, rest).await;
            } else if hello.core == shard.common.core()
                && let Some(cluster) = &shard.cluster
            {
                replicate::serve(cluster, socket, &hello, &nonce, rest).await;
            } else if let Ok((parcel, unread)) = io.detach(socket).await {
                let mut rest = rest;
                rest.extend_from_slice(&unread);
                let core = usize::from(hello.core);
                if shard.common.mailbox.has_room_for_connections(core) {
                    shard.common.mailbox.send(core, Mail::Peer(PeerConnection { parcel, hello: *hello, nonce, rest }));
                }
            }
        }
        Welcomed::Welcome { core, greeting, used } => {
            let rest = said.split_off(used);
            if core == shard.common.core() {
                serve(&shard, socket, greeting, rest).await;
            } else if let Ok((parcel, unread)) = io.detach(socket).await {
                let mut rest = rest;
                rest.extend_from_slice(&unread);
                // If that core is behind with taking connections over, this one is dropped, which closes it.
                if shard.common.mailbox.has_room_for_connections(usize::from(core)) {
                    shard.common.mailbox.send(usize::from(core), Mail::Connection { parcel, greeting, rest });
                }
            }
        }
    }
}

/// What is known of a connection before its hello.
struct Caller {
    from: SocketAddr,
    /// The core that it gets if it names none.
    turn: u16,
    /// It has no TLS, although the node requires it.
    is_refused: bool,
    /// Set if it has TLS, but showed no certificate of a node.
    why_no_node: Option<String>,
}

enum Welcomed {
    Refuse(Vec<u8>),
    /// A client. `core` will serve it, and its hello took `used` bytes.
    Welcome {
        core: u16,
        greeting: Greeting,
        used: usize,
    },
    /// A link of another node.
    Peer {
        hello: Box<PeerHello>,
        wish: Option<ringkv_peers::dial::LinkWish>,
        nonce: [u8; 16],
        welcome: Vec<u8>,
        used: usize,
    },
}

/// The answer to a client above the limit of connections.
fn too_many(shard: &Shard, greeting: Greeting) -> Vec<u8> {
    shard.common.stats.refusals.add(Reason::Connections);
    let mut bytes = Vec::new();
    encode_reply(&mut bytes, greeting.id, &Reply::Error(ErrorReply::new(ErrorCode::Overloaded, "too many clients are connected")));
    bytes
}

/// Decides about a connection by its first frame. Returns `None` if that frame is incomplete.
fn judge(shard: &Shard, said: &[u8], Caller { from, turn, is_refused, why_no_node }: Caller) -> Option<Welcomed> {
    let mut reader = FrameReader::new(HELLO_BYTES_MAX);
    let frame = match reader.feed(said).next()? {
        Ok(frame) => frame,
        Err(error) => {
            let mut bytes = Vec::new();
            put_goodbye(&mut bytes, &error);
            return Some(Welcomed::Refuse(bytes));
        }
    };
    let refuse = |code, message: &str| {
        shard.common.stats.error(code);
        let mut bytes = Vec::new();
        encode_reply(&mut bytes, frame.id, &Reply::Error(ErrorReply::new(code, message)));
        Some(Welcomed::Refuse(bytes))
    };
    if is_refused {
        return refuse(ErrorCode::Unauthorized, PLAIN_REFUSED);
    }
    if frame.kind == peer_hello::kind::HELLO {
        if let Some(why) = why_no_node {
            shard.common.users.say(format!("a node that calls from {from} is refused: {why}"));
            return refuse(ErrorCode::Unauthorized, &why);
        }
        let used = HEADER_BYTES + frame.body.len();
        let Some(cluster) = &shard.cluster else { return refuse(ErrorCode::Unauthorized, "this node is in no cluster") };
        return Some(match replicate::greet_peer(cluster, &frame) {
            FirstFrame::Refuse(bytes) => Welcomed::Refuse(bytes),
            FirstFrame::Welcome { hello, nonce, welcome, wish } => Welcomed::Peer { hello: Box::new(hello), nonce, welcome, used, wish },
        });
    }
    let hello = match decode_request(&frame, frame.body) {
        Ok(request) => request,
        Err(error) => return refuse(error.code, error.what),
    };
    let Command::Hello(hello) = hello.command else {
        return refuse(ErrorCode::Unauthorized, "the first frame of a connection is a hello");
    };
    match check_hello(shard, &hello, from) {
        Err((code, message)) => refuse(code, message),
        Ok(user) => {
            let core = if hello.core == CORE_ANY { turn } else { hello.core };
            let greeting = Greeting { id: frame.id, wants: hello.wants, login: (user, from) };
            Some(Welcomed::Welcome { core, greeting, used: HEADER_BYTES + frame.body.len() })
        }
    }
}

fn check_hello(shard: &Shard, hello: &Hello<'_>, from: SocketAddr) -> Result<UserId, (ErrorCode, &'static str)> {
    if hello.version_min > PROTOCOL_VERSION || hello.version_max < PROTOCOL_VERSION_MIN {
        return Err((ErrorCode::UnsupportedVersion, "no protocol version in common"));
    }
    if shard.common.users.table().is_closed() {
        return Err((ErrorCode::Overloaded, NO_USERS_YET));
    }
    let user = shard.common.users.log_in_native(shard.common.node.secret.as_deref(), hello.credential, from, shard.common.io.wall_ms());
    let user = user.ok_or((ErrorCode::Unauthorized, "the credential is wrong"))?;
    if hello.core != CORE_ANY && hello.core >= shard.common.node.cores {
        return Err((ErrorCode::BadRequest, "no core of that number"));
    }
    Ok(user)
}

/// Takes over a connection from core 0.
pub(crate) async fn adopt(shard: Rc<Shard>, parcel: Parcel, greeting: Greeting, rest: Vec<u8>) {
    let _counted = Counted::new(&shard.common);
    if let Ok(socket) = shard.common.io.attach(parcel).await {
        serve(&shard, socket, greeting, rest).await;
    }
}

/// Serves a connection after its hello, until either side closes it.
async fn serve(shard: &Rc<Shard>, socket: Socket, greeting: Greeting, rest: Vec<u8>) {
    if shard.common.connections.room() < 0 || !shard.common.grant(greeting.login.0).may_connect() {
        let until = shard.common.io.now().plus(Duration::from_secs(1));
        let _ = within(&shard.common.io, until, shard.common.io.send(&socket, too_many(shard, greeting))).await;
        return shard.common.io.close(&socket);
    }
    let conn = Rc::new(Conn::new(&shard.common.admit, Some((shard.common.io.clone(), socket.clone()))));
    conn.is_client.set(true);
    conn.login.set(Some(greeting.login));
    conn.meter.replace(shard.common.users.meter(greeting.login.0));
    welcome(shard, &conn, greeting.id, greeting.wants, greeting.login.1.ip());
    shard.common.mark_dirty(&conn);
    shard.common.connections.add(&conn, &socket);
    let queue = Rc::<Queue>::default();
    let is_whole = read(shard, &socket, &conn, &queue, rest).await;
    conn.input.resize(0);
    conn.drained.until(|| !is_whole || !queue.is_busy()).await;
    end_calls(&shard.redis, &conn);
    shard.lanes.end_connection(conn.calls_as.get());
    if is_whole {
        // The client has closed its sending side. Its pending requests are still answered.
        conn.drained.until(|| conn.closed.get() || conn.pending() == 0 && conn.out_bytes() == 0).await;
    }
    conn.close();
    // Give the last send a second to finish. A client that does not read cannot keep the connection longer.
    let until = shard.common.io.now().plus(Duration::from_secs(1));
    let _ = within(&shard.common.io, until, conn.drained.until(|| !conn.is_sending())).await;
    shard.common.io.close(&socket);
}

/// The receiving state of a connection.
struct Intake {
    reader: FrameReader,
    /// About how much of a large request has arrived.
    arrived_bytes: usize,
    priority: Priority,
    queue: Rc<Queue>,
}

/// Reads and runs requests. Returns true if the client ended its stream, and false if the connection failed or was closed.
async fn read(shard: &Rc<Shard>, socket: &Socket, conn: &Rc<Conn>, queue: &Rc<Queue>, rest: Vec<u8>) -> bool {
    let mut intake =
        Intake { reader: FrameReader::new(FRAME_BYTES_MAX), arrived_bytes: 0, priority: Priority::default(), queue: queue.clone() };
    if !take_in(shard, conn, &mut intake, &rest).await {
        return false;
    }
    drop(rest);
    loop {
        intake.reader.release();
        conn.room().await;
        room_for_the_rest(conn, &intake).await;
        if conn.closed.get() {
            return false;
        }
        match shard.common.io.receive_chunk(socket).await {
            Err(_) => return false,
            Ok(None) => return true,
            Ok(Some(chunk)) if take_in(shard, conn, &mut intake, &chunk).await => {}
            Ok(Some(_)) => return false,
        }
    }
}

/// Runs the requests that a chunk completes. Returns false if the connection has to end; the client was told why, if possible.
async fn take_in(shard: &Rc<Shard>, conn: &Rc<Conn>, intake: &mut Intake, chunk: &[u8]) -> bool {
    conn.has_heard.set(true);
    conn.awaits_input.set(false);
    let (mut frames, mut reserved) = (intake.reader.feed(chunk), None);
    loop {
        match carry_out(shard, conn, reserved.take(), (&mut intake.priority, &intake.queue), &mut frames) {
            ChunkEnd::End => break,
            ChunkEnd::Closed => return false,
            ChunkEnd::Lost(error) => {
                say_goodbye(shard, conn, &error).await;
                return false;
            }
            ChunkEnd::Full { bytes } => {
                conn.room().await;
                reserved = Box::pin(conn.room_to_keep(bytes)).await;
            }
        }
    }
    shard.common.io.set_class(intake.priority.end_chunk());
    intake.arrived_bytes = chunk.len() + if conn.incoming.get().is_some() { intake.arrived_bytes } else { 0 };
    true
}

/// Why `carry_out` stopped.
enum ChunkEnd {
    /// The chunk has no further complete request.
    End,
    /// There is no room yet for the next request, which has this many bytes.
    Full {
        bytes: usize,
    },
    Lost(FrameError),
    Closed,
}

/// Runs a chunk's requests while there is room for them. `reserved` is the room for the first.
fn carry_out(
    shard: &Rc<Shard>,
    conn: &Rc<Conn>,
    mut reserved: Option<Lease>,
    (priority, queue): (&mut Priority, &Rc<Queue>),
    frames: &mut Frames<'_>,
) -> ChunkEnd {
    loop {
        let mut at = frames.clone();
        // Prefetch for several requests at a time: a CPU cache miss costs as much as the rest of a small request.
        let mut ahead = ArrayVec::<_, PREFETCH_MAX>::new();
        let mut error = None;
        while error.is_none() && !ahead.is_full() {
            match frames.next() {
                Some(Ok(frame)) => ahead.push((frame.id, RequestFrame::new(Form::from(&frame), frame.body))),
                Some(Err(lost)) => error = Some(lost),
                None => break,
            }
        }
        let is_limited = queue.is_needed(shard, conn);
        let unbounded = Unbounded::of(shard, conn).filter(|_| !is_limited);
        let here = |key: &KeyRef<'_>| shard.common.owner(key.token) == shard.common.core();
        shard.common.engine.prefetch(ahead.iter().filter_map(|(_, asked)| asked.lookup()).filter(here));
        for (id, asked) in &ahead {
            let bytes = asked.body_bytes();
            if conn.closed.get() {
                return ChunkEnd::Closed;
            }
            let reserved = reserved.take();
            // A reservation may itself take the room for replies. Giving it back and asking again would never end.
            if reserved.is_none() && !(conn.has_room() && conn.may_keep(bytes)) {
                *frames = at;
                return ChunkEnd::Full { bytes };
            }
            at.next();
            conn.incoming.set(None);
            conn.input.resize(0);
            conn.begin_request();
            priority.note(matches!(&asked.request, Ok(request) if matches!(request.command, Command::Get { .. })));
            match unbounded {
                Some(unbounded) => unbounded.run(shard, conn, *id, asked),
                None if is_limited => queue.take(shard, conn, *id, asked),
                None => run_if_allowed(shard, conn, *id, asked),
            }
        }
        match error {
            Some(error) => return ChunkEnd::Lost(error),
            None if !ahead.is_full() => return ChunkEnd::End,
            None => {}
        }
    }
}

/// Waits for memory for the next bytes of a large request.
async fn room_for_the_rest(conn: &Rc<Conn>, intake: &Intake) {
    if let Some((id, bytes)) = intake.reader.unfinished().filter(|(_, bytes)| *bytes > UNFINISHED_BYTES_FREE) {
        conn.incoming.set(Some(id));
        Box::pin(conn.reserve_input(intake.arrived_bytes.min(bytes), bytes)).await;
    }
}

/// Closes stalled connections of all ports whose memory is needed, and logs slowed ones.
pub(crate) fn cut_stalled(shard: &Rc<Shard>) {
    let (common, now) = (&shard.common, shard.common.io.now());
    shard.redis.keep_within_limits();
    common.admit.account.make_room();
    let owed_bytes = common.node.redis().overdraft.owed_bytes.load(Relaxed) as usize;
    common.admit.account.make_room_for(owed_bytes / usize::from(common.node.cores));
    if common.admit.account.held() == 0 {
        return;
    }
    let open = common.connections.all();
    open.iter().for_each(|(conn, _)| conn.yield_if_paused(now));
    let patience = common.pressure.upload_patience(now);
    let verdicts = verdicts(&common.admit.account, &Vec::from_iter(open.iter().map(|(conn, _)| &**conn)), now, patience);
    for ((conn, socket), verdict) in open.into_iter().zip(verdicts) {
        let Some(why) = verdict else {
            common.pressure.note_if_slowed(&common.node, now, &conn);
            continue;
        };
        common.pressure.note_cut(&common.node, now, &conn, why);
        conn.awaits_input.set(false);
        if let Some(id) = conn.incoming.take().filter(|_| why == Cut::NotSending) {
            let shard = shard.clone();
            drop(common.io.spawn(Class::Foreground, async move {
                refuse_rest(&shard, &conn, id, "others wait, and the rest of the request did not come").await;
                conn.close();
                shard.common.io.close(&socket);
            }));
        } else {
            conn.abandon();
            common.io.close(&socket);
        }
    }
}

/// Closes client connections that have been idle for `idle_max`.
pub(crate) fn cut_idle(shard: &Rc<Shard>, idle_max: Duration) {
    let now = shard.common.io.now();
    for (conn, socket) in shard.common.connections.all().into_iter().filter(|(conn, _)| conn.is_idle(now, idle_max)) {
        conn.close();
        shard.common.io.close(&socket);
    }
}

/// Answers an unfinished request with an error. The caller then closes the connection.
async fn refuse_rest(shard: &Rc<Shard>, conn: &Rc<Conn>, id: u64, message: &str) {
    shard.common.stats.error(ErrorCode::Overloaded);
    encode_reply(&mut conn.out.borrow_mut(), id, &Reply::Error(ErrorReply::new(ErrorCode::Overloaded, message)));
    send_last(shard, conn).await;
}

async fn say_goodbye(shard: &Rc<Shard>, conn: &Rc<Conn>, error: &FrameError) {
    put_goodbye(&mut conn.out.borrow_mut(), error);
    send_last(shard, conn).await;
}

/// Flushes the output before a connection closes, for at most a second.
async fn send_last(shard: &Rc<Shard>, conn: &Rc<Conn>) {
    shard.common.mark_dirty(conn);
    let until = shard.common.io.now().plus(Duration::from_secs(1));
    let _ = within(&shard.common.io, until, conn.drained.until(|| conn.closed.get() || conn.out_bytes() == 0)).await;
}
