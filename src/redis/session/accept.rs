//! How a connection gets its session: from the port, or from another core.

use super::Session;
use super::access::TOO_MANY_CLIENTS;
use super::messages::stop_listening;
use super::moving::SessionState;
use super::output::End;
use crate::Redis;
use crate::client::{About, Client, Port};
use ringkv_base::limits::CORE_CONNECTIONS_MAX;
use ringkv_cluster::groups::{FIRST, core_of_group};
use ringkv_command::memcached::Translator;
use ringkv_io::net::tls::{NodeTls, PLAIN_REFUSED};
use ringkv_io::net::unix::UNIX_ADDRESS;
use ringkv_io::{Class, Listener, Parcel, Socket, SocketAddr, within};
use ringkv_keyspace::execution::run::CLUSTER_DOWN;
use ringkv_keyspace::figures::Count;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::connections::{Counted, LOGIN_TIME};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::{Letter, Mail};
use ringkv_runtime::refusals::Reason;
use ringkv_runtime::tls_acceptor::Dealt;
use ringkv_runtime::users::NO_USERS_YET;
use ringkv_wire::resp::RequestReader;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// While a core takes no more connections, one that is to move there looks again after this long.
const MOVE_PAUSE: Duration = Duration::from_millis(1);
const GOODBYE_TIME: Duration = Duration::from_millis(100);

const NO_PASSWORD: &str = "DENIED this node has no password for Redis clients, so it serves those of its own machine only: give it a \
                           --redis-password-file";

/// A connection on its way to another core, with what it has sent and nobody has read.
pub(crate) struct Moved {
    pub parcel: Parcel,
    pub about: About,
    session_state: SessionState,
    pub rest: Vec<u8>,
}

impl Letter for Moved {}

/// Takes connections in until the core closes.
pub(crate) async fn listen(redis: Rc<Redis>, listener: Listener, port: Port) {
    let io = redis.common.io.clone();
    while !redis.common.is_closing() {
        match io.accept(&listener).await {
            Ok((socket, address)) if redis.common.node.redis().is_protected && !address.ip().is_loopback() => {
                drop(io.spawn(Class::Foreground, deny(redis.clone(), socket, port, Reason::NoPassword)));
            }
            // A Unix socket has no TLS.
            Ok((socket, UNIX_ADDRESS)) => begin(&redis, socket, (UNIX_ADDRESS, port), Vec::new()),
            Ok((socket, address)) if NodeTls::current().is_some() && redis.common.connections.room() > 0 => {
                drop(io.spawn(Class::Foreground, deal_or_enter(redis.clone(), Counted::new(&redis.common), socket, (address, port))));
            }
            Ok((socket, address)) => begin(&redis, socket, (address, port), Vec::new()),
            Err(_) if !redis.common.is_closing() => {
                redis.common.stats.refusals.add(Reason::Connections);
                io.sleep(Duration::from_millis(10)).await;
            }
            Err(_) => return,
        }
    }
}

/// Only core 0 serves Sentinel's clients.
async fn deal_or_enter(redis: Rc<Redis>, counted: Counted, socket: Socket, (address, port): (SocketAddr, Port)) {
    let kept =
        if port == Port::Sentinel { Some(socket) } else { redis.common.tls_acceptor.deal(&redis.common, socket, address, port).await };
    if let Some(socket) = kept {
        enter(redis, counted, socket, (address, port)).await;
    }
}

/// A new connection from core 0.
pub(crate) async fn enter_dealt(redis: Rc<Redis>, Dealt { parcel, from, port }: Dealt<Port>) {
    match redis.common.io.attach(parcel).await {
        Ok(socket) if redis.common.connections.room() <= 0 => deny(redis, socket, port, Reason::Connections).await,
        Ok(socket) => enter(redis.clone(), Counted::new(&redis.common), socket, (from, port)).await,
        Err(_) => {}
    }
}

/// A new connection to a node with TLS.
async fn enter(redis: Rc<Redis>, counted: Counted, socket: Socket, (address, port): (SocketAddr, Port)) {
    let Some(entered) = redis.common.tls_acceptor.enter(&redis.common, &socket, address).await else { return };
    if entered.is_refused {
        redis.figures.add(Count::Rejected, 1);
        redis.common.io.within(Duration::from_secs(1), redis.common.io.send(&socket, port.error(&format!("DENIED {PLAIN_REFUSED}")))).await;
        return super::listen_on(&redis.common.io, &socket).await;
    }
    drop(counted);
    begin(&redis, socket, (address, port), entered.said);
}

/// Says why a client is not served.
async fn deny(redis: Rc<Redis>, socket: Socket, port: Port, reason: Reason) {
    redis.figures.add(Count::Rejected, 1);
    redis.common.stats.refusals.add(reason);
    let why = match reason {
        Reason::NoPassword => NO_PASSWORD,
        Reason::Credentials => &format!("{CLUSTER_DOWN}{NO_USERS_YET}"),
        _ => TOO_MANY_CLIENTS,
    };
    let _ =
        within(&redis.common.io, redis.common.io.now().plus(Duration::from_secs(1)), redis.common.io.send(&socket, port.error(why))).await;
    redis.common.io.close(&socket);
}

/// A new connection, and the bytes that came over it already.
fn begin(redis: &Rc<Redis>, socket: Socket, (address, port): (SocketAddr, Port), said: Vec<u8>) {
    if redis.common.users.table().is_closed() {
        return drop(redis.common.io.spawn(Class::Foreground, deny(redis.clone(), socket, port, Reason::Credentials)));
    }
    let mut about = about_new(redis, address, port);
    let rest = about.commands_of(&said);
    begin_as(redis, socket, about, rest);
}

fn about_new(redis: &Redis, address: SocketAddr, port: Port) -> About {
    let mut about = About {
        is_known: redis.common.node.redis().password.is_none() && redis.common.users.table().is_open(),
        port: if port == Port::Replica { Port::Cluster } else { port },
        // A single node has no replicas.
        is_at_replica_port: port == Port::Replica && redis.has_databases_elsewhere(),
        ..About::new(redis.clients.next_id(), address, redis.common.io.now())
    };
    if let Port::Memcached { database } = port {
        about.database = database;
        about.translator = Some(Box::new(Translator::new(database, !about.is_known)));
    }
    about
}

fn begin_as(redis: &Rc<Redis>, socket: Socket, about: About, rest: Vec<u8>) {
    let port = about.port;
    let io = &redis.common.io;
    if redis.common.connections.room() <= 0 {
        return drop(io.spawn(Class::Foreground, deny(redis.clone(), socket, port, Reason::Connections)));
    }
    let counted = Counted::new(&redis.common);
    if let Some(core) = core_for(redis, &about) {
        return drop(io.spawn(Class::Foreground, deal_out(redis.clone(), core, socket, about, rest)));
    }
    drop(io.spawn(Class::Foreground, serve(redis.clone(), counted, socket, (about, SessionState::none(), rest))));
}

/// The other core that is to serve a new client of a cluster. While this node leads the client's whole database, that is
/// the leader's core. Otherwise all cores take their share.
fn core_for(redis: &Redis, about: &About) -> Option<usize> {
    let (watcher, cores) = (redis.first_watcher().filter(|_| about.port != Port::Sentinel)?, u64::from(redis.common.node.cores));
    let is_plain = about.port != Port::Cluster && watcher.routing().is_none_or(|routing| routing.map(about.database).is_none());
    let is_led = is_plain && watcher.leader().is_some_and(|leader| leader.node == redis.me());
    // The ids of one core are one number of cores apart.
    let core = if is_led {
        core_of_group(FIRST, redis.common.node.cores)
    } else {
        ((about.id / cores + u64::from(redis.common.core())) % cores) as u16
    };
    (core != redis.common.core() && redis.common.mailbox.has_room_for_connections(core.into())).then_some(core.into())
}

async fn deal_out(redis: Rc<Redis>, core: usize, socket: Socket, mut about: About, mut rest: Vec<u8>) {
    if let Ok((parcel, unread)) = redis.common.io.detach(socket).await {
        rest.append(&mut about.commands_of(&unread));
        send_moved(&redis, core, Moved { parcel, about, session_state: SessionState::none(), rest });
    }
}

/// A connection from another core.
pub(crate) async fn adopt(redis: Rc<Redis>, moved: Moved) {
    let counted = Counted::new(&redis.common);
    match redis.common.io.attach(moved.parcel).await {
        Ok(socket) if redis.common.connections.count() > CORE_CONNECTIONS_MAX => {
            deny(redis, socket, moved.about.port, Reason::Connections).await
        }
        Ok(socket) => {
            serve(redis, counted, socket, (moved.about, moved.session_state, moved.rest)).await;
        }
        Err(_) => {}
    }
}

async fn serve(redis: Rc<Redis>, _counted: Counted, socket: Socket, (about, session_state, rest): (About, SessionState, Vec<u8>)) {
    let conn = Rc::new(Conn::new(&redis.common.admit, Some((redis.common.io.clone(), socket.clone()))));
    conn.is_client.set(true);
    redis.common.connections.add(&conn, &socket);
    let client = Rc::new(Client::new(about, conn.clone(), &redis.clients));
    redis.clients.add(&client);
    if redis.common.connections.is_in_reserve() {
        drop(redis.common.io.spawn(Class::Foreground, keep_reserve_free(redis.clone(), Rc::downgrade(&client))));
    }
    let mut reader = RequestReader::new(redis.common.node.request_bytes_max());
    reader.feed(&rest);
    drop(rest);
    let (end, mut session_state) = match Session::open(redis.clone(), client.clone()).await {
        Ok(mut session) => {
            session.unpack(session_state);
            let end = session.read(&socket, &mut reader).await;
            stop_listening(&redis, &client);
            if end == End::Refused {
                super::listen_on(&redis.common.io, &socket).await;
            } else if matches!(end, End::Moves(_)) {
                // A spool stays with its core. After an error, EXEC answers that the transaction was discarded.
                _ = Box::pin(session.dispatcher.load_transaction()).await;
            }
            (end, session.pack(&client))
        }
        // SWAPDB has moved it since the connection came or left for here.
        Err(core) => (End::Moves(usize::from(core)), session_state),
    };
    if !matches!(end, End::Moves(_)) {
        (reader, session_state) = (reader.emptied(), SessionState::none());
    }
    conn.input.resize(0);
    let (id, is_target) = (client.about.borrow().id, client.about.borrow().is_target);
    if is_target && !matches!(end, End::Moves(_)) {
        redis.tracking.target_gone(id);
    }
    if end != End::Broken {
        conn.drained.until(|| conn.closed.get() || client.is_quiet()).await;
    }
    if let End::Moves(core) = end
        && has_room_at(&redis, &conn, core).await
    {
        let mut about = client.about_to_leave();
        if let Ok((parcel, unread)) = redis.common.io.detach(socket).await {
            let rest = [reader.rest(), &about.commands_of(&unread)].concat();
            send_moved(&redis, core, Moved { parcel, about, session_state, rest });
        }
        return conn.close();
    }
    conn.close();
    let until = redis.common.io.now().plus(Duration::from_secs(1));
    let _ = within(&redis.common.io, until, conn.drained.until(|| !conn.is_sending())).await;
    redis.common.io.close(&socket);
}

fn send_moved(redis: &Redis, core: usize, moved: Moved) {
    redis.common.mailbox.send(core, Mail::Letter(Box::new(moved)));
}

/// Waits until a core takes another connection: after SWAPDB, all clients of a database may come at once. False: the client has gone.
async fn has_room_at(redis: &Redis, conn: &Conn, core: usize) -> bool {
    let has_room = || redis.common.mailbox.has_room_for_connections(core);
    while !conn.closed.get() && !redis.common.is_closing() && !has_room() {
        redis.common.io.sleep(MOVE_PAUSE).await;
    }
    !conn.closed.get() && !redis.common.is_closing()
}

/// Ends a connection that has come when only the reserve was free, unless it is an administrator's by now.
async fn keep_reserve_free(redis: Rc<Redis>, client: Weak<Client>) {
    redis.common.io.sleep(LOGIN_TIME).await;
    let Some(client) = client.upgrade() else { return };
    let (user, is_known, port) = {
        let about = client.about.borrow();
        (about.user, about.is_known, about.port)
    };
    if redis.common.connections.is_in_reserve() && !(is_known && redis.common.grant(user).may_connect()) {
        redis.common.stats.refusals.add(Reason::Connections);
        if !matches!(port, Port::Memcached { .. }) {
            client.push(Receipt::FULFILLED, &mut port.error(TOO_MANY_CLIENTS));
            redis.common.io.sleep(GOODBYE_TIME).await;
        }
        client.end();
    }
}
