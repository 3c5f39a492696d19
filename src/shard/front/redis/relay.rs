//! A Redis client of a node in a cluster. If this node leads the databases, they get the connection itself. Else the client is relayed to
//! the leader, and stays connected when another node takes over (`common::upstream`).

use super::client::{About, Client};
use crate::common::bridge::Delivery;
use crate::common::conn::Conn;
use crate::common::gateway::Gateway;
use crate::common::refusals::Reason;
use crate::common::upstream::{Event, Stranded, Upstream};
use crate::flow::receipt::Receipt;
use crate::front::shard::Shard;
use ringkv_base::limits::ROUND_BYTES_MAX;
use ringkv_io::Socket;
use ringkv_io::host::{Nudge, nudge};
use ringkv_io::signal::{Either, either};
use ringkv_wire::relay::Introduction;
use std::rc::Rc;
use std::time::Duration;

/// How long a refused client may take to read why. A connection that is closed with unread bytes is reset, and the reason is lost.
const LINGER: Duration = Duration::from_secs(1);

/// More of an export is taken from the leader only while the client has less than this unread.
const STREAMED_BYTES_MAX: usize = 256 * 1024;

/// Serves a client that has sent `said`, until it goes, or until it selects a database behind which a namespace stands. Then it comes
/// back with its state and its unread bytes.
pub(crate) async fn serve(
    shard: &Rc<Shard>,
    gateway: &Rc<Gateway>,
    socket: Socket,
    (mut about, is_new): (About, bool),
    mut said: Vec<u8>,
) -> Option<(Socket, About, Vec<u8>)> {
    let (io, address) = (&shard.common.io, about.address);
    // The databases cannot give a connection back.
    if is_new
        && !shard.common.node.redis().has_merging()
        && gateway.find().await.is_some_and(|leader| leader.node == gateway.nodes.me())
        && let Some(bridge) = shard.cluster.as_ref().and_then(|cluster| cluster.bridge.as_ref())
    {
        if let Ok((parcel, rest)) = io.detach(socket).await {
            said.append(&mut about.commands_of(&rest));
            bridge.deliver(Delivery::Client { parcel, address, translator: about.translator, rest: said });
        }
        return None;
    }
    let conn = Rc::new(Conn::new(&shard.common.admit, Some((io.clone(), socket.clone()))));
    shard.common.connections.add(&conn, &socket);
    let client = Rc::new(Client::new(about, conn.clone(), &shard.redis.clients));
    let _counted = gateway.count_client();
    let password = shard.common.node.redis().password_hash();
    let state = client.state();
    let introduction = Introduction { address: address.to_string(), password, state, ..Introduction::default() };
    let mut upstream = Upstream::new(gateway, introduction).with_budget(&shard.common.admit.queued);
    let ended = match upstream.connect().await {
        Ok(()) => relay(shard, &client, &socket, &mut upstream, &mut said).await,
        refused => refused,
    };
    // An error would say that an open round has not happened, and nobody knows that.
    if ended == Err(Stranded::NoLeader) && !upstream.is_busy() {
        shard.common.stats.refusals.add(Reason::NoLeader);
        client.give(Receipt::FULFILLED, &mut format!("-CLUSTERDOWN {}\r\n", gateway.trouble()).into_bytes());
        io.within(LINGER, async { while let Ok(Some(_)) = io.receive_chunk(&socket).await {} }).await;
    }
    let back = upstream.given_back().map(|(state, unread)| (client.about_to_leave().with_state(state), [unread, &said[..]].concat()));
    drop(upstream);
    conn.drained.until(|| conn.closed.get() || client.is_quiet() && !conn.is_sending()).await;
    let back = back.filter(|_| !conn.closed.get());
    conn.close();
    if back.is_none() {
        io.close(&socket);
    }
    back.map(|(about, unread)| (socket, about, unread))
}

/// Passes requests and answers on until either side ends.
async fn relay(shard: &Shard, client: &Rc<Client>, socket: &Socket, upstream: &mut Upstream, said: &mut Vec<u8>) -> Result<(), Stranded> {
    let mut answers = Vec::new();
    let (mut has_ended, mut waits) = (false, false);
    loop {
        client.room().await;
        if !upstream.is_busy() && !said.is_empty() {
            client.asked.set(shard.common.io.now());
            upstream.send(&std::mem::take(said)).await;
        }
        // A client that has ended its side still gets its answers, but nothing is taken from a queue for it.
        if client.conn.closed.get() || has_ended && (waits || !upstream.is_busy()) {
            return Ok(());
        }
        let heard = async {
            if has_ended {
                std::future::pending().await
            } else if said.len() < ROUND_BYTES_MAX {
                shard.common.io.receive_chunk(socket).await.ok().flatten()
            } else if waits {
                shard.common.io.ended(socket).await;
                None
            } else {
                std::future::pending().await
            }
        };
        // A client that is sending may not read before it is through, so it is never held back.
        let is_paced = upstream.is_streaming() && said.is_empty();
        let received = async {
            let conn = &client.conn;
            conn.drained.until(|| !is_paced || conn.closed.get() || conn.out_bytes() <= STREAMED_BYTES_MAX).await;
            upstream.receive(&mut answers).await
        };
        match either(heard, received).await {
            Either::One(Some(chunk)) => said.extend_from_slice(&client.commands_of(&chunk)),
            Either::One(None) => has_ended = true,
            Either::Other(event) => {
                waits = event == Event::Waits || waits && event == Event::Answers;
                client.give(Receipt::FULFILLED, &mut answers);
                match event {
                    Event::End if upstream.given_back().is_some() => return Ok(()),
                    Event::Answers | Event::Waits | Event::End => {}
                    Event::ShutDown => drop(nudge(std::process::id(), Nudge::Terminate)),
                    Event::Bye => return Ok(()),
                    Event::Lost => {
                        upstream.connect().await?;
                        // The new leader must not take anything for a client that has gone meanwhile.
                        if shard.common.io.has_ended(socket) {
                            return Ok(());
                        }
                        upstream.repeat().await;
                    }
                }
            }
        }
    }
}
