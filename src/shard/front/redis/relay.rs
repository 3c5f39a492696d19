//! A Redis client of a node in a cluster. If this node leads the databases, they get the connection itself. Else the client is relayed to
//! the leader, and stays connected when another node takes over (`redis::upstream`). While a database is spread, every client is relayed,
//! and `router` says to which group each command goes.
//!
//! This way is used only while some node has a release before 0.1.3, which takes no `jobs`.

use super::client::{ALL_NODES, About, Client};
use super::local_reads::{LocalReads, has_rights};
use super::nearest;
use super::redirects::Redirects;
use super::router::{Next, Router, Simple, Wish};
use super::shared_lines::{LineKey, LineUse, Messages, Outcome};
use super::slot_map::answer_cluster;
use crate::front::redis::upstream::{Event, Stranded, Upstream};
use crate::front::shard::Shard;
use ringkv_base::checksum::hash64;
use ringkv_base::limits::REDIS_REQUEST_BYTES_MAX;
use ringkv_base::limits::ROUND_BYTES_MAX;
use ringkv_base::time::Mono;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_command::table::{CommandSpec, Flag, How, Server};
use ringkv_command::words::row_of;
use ringkv_io::Socket;
use ringkv_io::host::{Nudge, nudge};
use ringkv_io::signal::{Either, either};
use ringkv_keyspace::places::is_strict;
use ringkv_peers::masters::{group_of_slot, reachable_leader};
use ringkv_peers::routing::RoutingTable;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::refusals::Reason;
use ringkv_wire::relay::{Introduction, SessionState, Sharing};
use ringkv_wire::resp::{Answer, Args, RequestReader};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

/// How long a refused client may take to read why. A connection that is closed with unread bytes is reset, and the reason is lost.
const LINGER: Duration = Duration::from_secs(1);

/// A client whose own line is lost looks this often whether its group has a leader again.
const LOST_PAUSE: Duration = Duration::from_millis(100);

/// More of an export is taken from the leader only while the client has less than this unread.
const STREAMED_BYTES_MAX: usize = 256 * 1024;

/// An unknown command. It takes the place of one that is redirected inside MULTI, so that EXEC fails.
const ABORT: &[u8] = b"*1\r\n$5\r\nMOVED\r\n";

/// Serves a client that has sent `said`, until it goes, or until it selects a database behind which a namespace stands. Then it comes
/// back with its state and its unread bytes.
pub(crate) async fn serve(
    shard: &Rc<Shard>,
    watcher: &Rc<LeaderWatcher>,
    socket: Socket,
    about: About,
    said: Vec<u8>,
) -> Option<(Socket, About, Vec<u8>)> {
    let (io, address) = (&shard.common.io, about.address);
    let conn = Rc::new(Conn::new(&shard.common.admit, Some((io.clone(), socket.clone()))));
    shard.common.connections.add(&conn, &socket);
    let client = Rc::new(Client::new(about, conn.clone(), &shard.redis.clients));
    let _counted = watcher.count_client();
    let password = shard.common.node.redis().password_hash();
    let state = client.state();
    let slots_node = client.about.borrow().port.slots_node();
    let introduction = Introduction { address: address.to_string(), password, state, slots_node, ..Introduction::default() };
    let upstream = Upstream::new(watcher, introduction).with_budget(&shard.common.admit.queued);
    let (router, pieces) = (Router::new(slots_node.is_some_and(|node| node != ALL_NODES)), VecDeque::new());
    let mut relay = Relay {
        shard,
        watcher,
        client: &client,
        upstream,
        lost_at: None,
        used_at: io.now(),
        said,
        router,
        pieces,
        redirects: Redirects::default(),
        abort: None,
        local_reads: LocalReads::default(),
    };
    let ended = relay.run(&socket).await;
    let goes_on = ended.is_ok() && relay.is_outdated() && !relay.upstream.state().is_bound && !io.has_ended(&socket);
    let Relay { upstream, said, redirects, .. } = relay;
    // An error would say that an open round has not happened, and nobody knows that.
    if ended == Err(Stranded::NoLeader) && !upstream.is_busy() {
        shard.common.stats.refusals.add(Reason::NoLeader);
        client.give(Receipt::FULFILLED, &mut format!("-CLUSTERDOWN {}\r\n", upstream.watcher().trouble()).into_bytes());
        io.within(LINGER, async { while let Ok(Some(_)) = io.receive_chunk(&socket).await {} }).await;
    }
    let back = upstream
        .given_back()
        .or(goes_on.then(|| (upstream.state(), &[][..])))
        .map(|(state, unread)| (client.about_to_leave().with_state(state), [unread, &said[..], redirects.held()].concat()));
    drop(upstream);
    conn.drained.until(|| conn.closed.get() || client.is_quiet() && !conn.is_sending()).await;
    let back = back.filter(|_| !conn.closed.get());
    conn.close();
    if back.is_none() {
        io.close(&socket);
    }
    back.map(|(about, unread)| (socket, about, unread))
}

/// What comes next for a client, ahead of its unread input.
enum Piece {
    Answers(Vec<u8>),
    /// A round for its own line.
    Requests(Vec<u8>),
}

/// One relayed client. `run` is its loop.
struct Relay<'a> {
    shard: &'a Shard,
    /// That of the first group.
    watcher: &'a Rc<LeaderWatcher>,
    client: &'a Rc<Client>,
    /// The client's own line.
    upstream: Upstream,
    /// Since when that line has no connection, while no round needs one.
    lost_at: Option<Mono>,
    /// When its last round began.
    used_at: Mono,
    /// Input that has not been sent.
    said: Vec<u8>,
    router: Router,
    local_reads: LocalReads,
    pieces: VecDeque<Piece>,
    redirects: Redirects,
    /// The open round is `ABORT`, and the client gets this error in place of its answer.
    abort: Option<String>,
}

impl Relay<'_> {
    /// Passes requests and answers on until either side ends.
    async fn run(&mut self, socket: &Socket) -> Result<(), Stranded> {
        let (io, client) = (&self.shard.common.io, self.client);
        let mut answers = Vec::new();
        let (mut has_ended, mut waits) = (false, false);
        self.begin().await?;
        loop {
            client.room().await;
            if self.is_outdated() {
                return Ok(());
            }
            if !self.upstream.is_busy() && !client.conn.closed.get() && self.advance().await? {
                continue;
            }
            let (upstream, said, is_lost) = (&mut self.upstream, &mut self.said, self.lost_at.is_some());
            // A client that has ended its side still gets its answers, but nothing is taken from a queue for it.
            if client.conn.closed.get() || has_ended && (waits || !upstream.is_busy()) {
                return Ok(());
            }
            let heard = async {
                if has_ended {
                    std::future::pending().await
                } else if said.len().max(self.redirects.held().len()) < ROUND_BYTES_MAX {
                    io.receive_chunk(socket).await.ok().flatten()
                } else if waits {
                    io.ended(socket).await;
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
                if is_lost {
                    io.sleep(LOST_PAUSE).await;
                    return Event::Answers;
                }
                io.within(LINGER, upstream.receive(&mut answers)).await.unwrap_or(Event::Answers)
            };
            match either(heard, received).await {
                Either::One(Some(chunk)) => self.redirects.take(&client.commands_of(&chunk), said, io.now()),
                Either::One(None) => has_ended = true,
                Either::Other(event) => {
                    waits = event == Event::Waits || waits && event == Event::Answers;
                    answers = self.abort.take_if(|_| !answers.is_empty()).map_or(answers, String::into_bytes);
                    client.give(Receipt::FULFILLED, &mut answers);
                    match event {
                        Event::End if upstream.given_back().is_some() => return Ok(()),
                        Event::Answers | Event::Waits | Event::End => {}
                        Event::ShutDown => drop(nudge(std::process::id(), Nudge::Terminate)),
                        Event::Bye => return Err(Stranded::Ended),
                        // Commands for other partitions do not wait for this group's election.
                        Event::Lost if self.can_move() && self.upstream.unfinished() == 0 && self.is_spread() => {
                            self.lost_at = Some(io.now())
                        }
                        Event::Lost => {
                            self.upstream.connect().await?;
                            // The new leader must not take anything for a client that has gone meanwhile.
                            if io.has_ended(socket) {
                                return Ok(());
                            }
                            self.upstream.repeat().await;
                        }
                    }
                }
            }
        }
    }

    /// Whether all nodes take jobs by now, and the client is between two requests. A subscriber is disconnected then.
    fn is_outdated(&self) -> bool {
        let is_at_rest =
            !self.upstream.is_busy() && self.pieces.is_empty() && self.upstream.unfinished() == 0 && !self.upstream.state().is_in_multi;
        is_at_rest && !self.shard.redis.has_older_nodes()
    }

    /// Opens the client's own line.
    async fn begin(&mut self) -> Result<(), Stranded> {
        if !self.is_spread() && !self.shows_slots() {
            return self.upstream.connect().await;
        }
        self.move_to(self.dealt().unwrap_or(FIRST));
        Ok(())
    }

    fn shows_slots(&self) -> bool {
        self.client.about.borrow().port.slots_node().is_some()
    }

    fn is_spread(&self) -> bool {
        self.watcher.routing().is_some_and(|routing| routing.map(self.upstream.state().database).is_some())
    }

    /// Whether the session can go on at another group. Watched keys would make its next transaction fail there.
    fn can_move(&self) -> bool {
        let state = self.upstream.state();
        !self.upstream.is_busy() && !state.is_bound && !state.is_in_multi && self.upstream.unfinished() < ROUND_BYTES_MAX
    }

    fn takes_sessions(&self, group: GroupId) -> bool {
        let watcher = self.watcher.of(group);
        watcher.leader().is_some() && !watcher.is_ending()
    }

    /// A group of the client's database that has a leader. Clients get different ones.
    fn dealt(&self) -> Option<GroupId> {
        let mut groups = RoutingTable::groups_of(self.watcher.routing()?.map(self.upstream.state().database)?);
        groups.retain(|group| self.takes_sessions(*group));
        let number = hash64(&self.client.about.borrow().id.to_le_bytes());
        groups.get(number as usize % groups.len().max(1)).copied()
    }

    /// The next round, or the next look at the lost line, connects.
    fn move_to(&mut self, group: GroupId) {
        let unfinished = self.upstream.moved_to(&self.watcher.of(group));
        self.said.splice(..0, unfinished);
        self.lost_at = Some(Mono::default());
    }

    /// Does the next thing that needs no answer over the client's own line. Returns whether there may be more. Only while no round is open.
    async fn advance(&mut self) -> Result<bool, Stranded> {
        match self.pieces.pop_front() {
            Some(Piece::Answers(mut answers)) => {
                self.client.give(Receipt::FULFILLED, &mut answers);
                return Ok(true);
            }
            Some(Piece::Requests(requests)) => return self.send(&requests, Wish::Stay).await.map(|()| false),
            None if self.upstream.must_leave() => self.move_to(self.dealt().unwrap_or(FIRST)),
            None => self.mend().await?,
        }
        if !self.redirects.held().is_empty() && self.redirect() {
            return Ok(true);
        }
        if self.said.is_empty() {
            return Ok(false);
        }
        self.client.asked.set(self.shard.common.io.now());
        let (own, routing) = (self.upstream.watcher().group(), self.watcher.routing().filter(|routing| !routing.maps.is_empty()));
        if routing.is_some() && self.upstream.unfinished() > 0 && self.can_move() {
            self.move_to(own);
        }
        if self.client.about.borrow().reads_anywhere && Box::pin(self.read_nearest(routing.as_deref())).await {
            return Ok(true);
        }
        let state = self.upstream.state();
        let map = routing.as_ref().and_then(|routing| routing.map(state.database)).filter(|_| state.is_known);
        if let Some(map) = map.filter(|_| !state.is_bound && !state.is_in_multi && self.upstream.unfinished() == 0)
            && let Some(bytes) = self.local_reads.run(self.shard, self.client, state, map, &self.said)
        {
            self.said.drain(..bytes);
            self.keep_alive(routing.map_or(0, |routing| routing.idle_seconds));
            return Ok(true);
        }
        let next = if state.is_bound || self.upstream.unfinished() > 0 || own == FIRST && routing.is_none() && !self.shows_slots() {
            Next::Round(self.said.len(), Wish::Stay)
        } else {
            self.router.next(&self.said, map, own, state.is_in_multi)
        };
        match next {
            Next::Wait => Ok(false),
            Next::Rewrite(bytes, arrays) => {
                self.said.splice(..bytes, arrays);
                Ok(true)
            }
            Next::Round(bytes, wish) => {
                let rest = self.said.split_off(bytes);
                let round = std::mem::replace(&mut self.said, rest);
                self.send(&round, wish).await.map(|()| false)
            }
            Next::Here(bytes) => {
                let request: Vec<u8> = self.said.drain(..bytes).collect();
                if Box::pin(self.answer_here(&request)).await { Ok(true) } else { self.send(&request, Wish::Stay).await.map(|()| false) }
            }
            Next::Scatter(simple) => {
                self.scatter(&simple).await?;
                self.keep_alive(routing.map_or(0, |routing| routing.idle_seconds));
                Ok(true)
            }
        }
    }

    /// Answers a command about the slots, or a PING, without a leader. False: it is for the session.
    async fn answer_here(&mut self, request: &[u8]) -> bool {
        let (mut reader, mut out) = (RequestReader::new(REDIS_REQUEST_BYTES_MAX), Vec::new());
        reader.feed(request);
        let Some((args, row)) = reader.next_request().ok().flatten().and_then(|args| Some((args, row_of(args)?))) else { return false };
        let answer = &mut Answer { out: &mut out, is_resp3: self.upstream.state().is_resp3 };
        match row.how {
            How::Own(Server::Reset) => self.client.about.borrow_mut().reads_anywhere = false,
            _ if row.has_words || !has_rights(self.shard, self.upstream.state(), row, args) => {}
            How::Own(Server::Cluster) => answer_cluster(self.shard, self.client, self.shard.me(), (row, args), answer).await,
            _ if args.len() == 1 => answer.status("PONG"),
            _ => {}
        }
        if !out.is_empty() {
            self.add_piece(true, &out);
            self.keep_alive(self.watcher.routing().map_or(0, |routing| routing.idle_seconds));
        }
        !out.is_empty()
    }

    /// After READONLY: lets a replica answer the next reads of a strict namespace. Returns whether it has answered any.
    async fn read_nearest(&mut self, routing: Option<&RoutingTable>) -> bool {
        let SessionState { database, is_resp3, user, is_in_multi, watches, is_bound, .. } = *self.upstream.state();
        // The requests of a bound client pass unseen, and READWRITE may be among them.
        self.client.about.borrow_mut().reads_anywhere &= !is_bound;
        // EXEC promises that the reads since WATCH were current.
        if !is_strict(database) || is_in_multi || watches || is_bound || self.upstream.unfinished() > 0 {
            return false;
        }
        let is_taken = |row: &CommandSpec, args: Args<'_>| {
            nearest::may_read(row, args, self.shard.common.users.is_unbounded(user))
                && has_rights(self.shard, self.upstream.state(), row, args)
        };
        let (group, ends) = Router::default().front_of(&self.said, routing.and_then(|routing| routing.map(database)), is_taken);
        let Some(&end) = ends.last() else { return false };
        let requests = Messages::new(ends, self.said[..end].to_vec());
        let replies = nearest::read(self.shard, self.watcher, (group, database), is_resp3, &requests).await;
        let mut taken = 0;
        for (request, reply) in requests.iter().zip(replies.into_iter().map_while(|reply| reply)) {
            self.add_piece(true, &reply);
            taken += request.len();
        }
        self.said.drain(..taken);
        self.keep_alive(routing.map_or(0, |routing| routing.idle_seconds));
        taken > 0
    }

    /// Connects the client's own line again once its group has a leader. That shows whether the last one has ended it on purpose.
    async fn mend(&mut self) -> Result<(), Stranded> {
        if self.lost_at.is_none_or(|at| self.shard.common.io.now().since(at) < LOST_PAUSE) {
            return Ok(());
        }
        let watcher = self.upstream.watcher().clone();
        if watcher.leader().is_some() {
            match self.connect().await {
                // The leader has gone meanwhile. No command waits for this line, so the client stays.
                Err(Stranded::NoLeader) if watcher.leader().is_none() => {}
                connected => return connected,
            }
        }
        if let Some(group) = self.dealt().filter(|_| watcher.is_down()) {
            self.move_to(group);
        }
        Ok(())
    }

    async fn connect(&mut self) -> Result<(), Stranded> {
        self.upstream.connect().await?;
        self.lost_at = None;
        Ok(())
    }

    /// Begins a round of the client's own line.
    async fn send(&mut self, round: &[u8], wish: Wish) -> Result<(), Stranded> {
        let own = self.upstream.watcher().group();
        let is_led = |group: &GroupId| self.takes_sessions(*group);
        let wanted = match wish {
            _ if !self.can_move() || self.upstream.unfinished() > 0 => None,
            Wish::First => Some(FIRST),
            _ if self.upstream.state().watches => None,
            Wish::Group(group) if is_led(&group) => Some(group),
            Wish::Dealt => self.dealt(),
            Wish::Group(_) | Wish::Stay => self.lost_at.filter(|_| !is_led(&own)).and_then(|_| self.dealt()),
        };
        if let Some(group) = wanted.filter(|group| *group != own) {
            self.move_to(group);
        }
        if self.lost_at.is_some() {
            self.connect().await?;
        }
        self.used_at = self.shard.common.io.now();
        self.upstream.send(round).await;
        Ok(())
    }

    /// Runs single-key commands in their partitions, and lines up their answers.
    async fn scatter(&mut self, simple: &[Simple]) -> Result<(), Stranded> {
        let mut requests: Vec<(GroupId, Sharing, Messages)> = Vec::new();
        let moved = self.redirections(simple);
        for (_, Simple { group, is_write, bytes, .. }) in simple.iter().enumerate().filter(|(at, _)| !moved.contains_key(at)) {
            let at = requests.iter().position(|(known, ..)| known == group).unwrap_or_else(|| {
                requests.push((*group, Sharing::Reads, Messages::default()));
                requests.len() - 1
            });
            let (_, sharing, messages) = &mut requests[at];
            *sharing = if *is_write { Sharing::Writes } else { *sharing };
            messages.push(&self.said[bytes.clone()]);
        }
        self.said.drain(..simple.last().map_or(0, |last| last.bytes.end));
        let SessionState { database, is_resp3, user, .. } = *self.upstream.state();
        let send = |(group, sharing, messages)| {
            let key = LineKey { group, used: LineUse::Shared(sharing), database, is_resp3, user };
            (group, self.shard.redis.shared_lines.send(self.watcher, key, messages))
        };
        let mut jobs = Vec::with_capacity(requests.len());
        for (group, job) in requests.into_iter().map(send).collect::<Vec<_>>() {
            jobs.push((group, job.outcome().await, job, 0));
        }
        for (at, Simple { group, .. }) in simple.iter().enumerate() {
            if let Some(error) = moved.get(&at) {
                self.add_piece(true, error.as_bytes());
                continue;
            }
            let (_, outcome, job, next) = jobs.iter_mut().find(|(known, ..)| known == group).expect("it was sent");
            let at = std::mem::replace(next, *next + 1);
            match (job.answers.borrow().get(at), &*outcome) {
                (Some(answer), _) => self.add_piece(true, answer),
                (None, Outcome::Returned) => self.add_piece(false, job.requests.get(at).expect("it was sent")),
                (None, Outcome::Refused(why)) => {
                    self.shard.common.stats.refusals.add(Reason::NoLeader);
                    self.add_piece(true, format!("-{why}\r\n").as_bytes());
                }
                // An error would say that the command has not happened.
                (None, Outcome::Unknown) => return Err(Stranded::Ended),
            }
        }
        Ok(())
    }

    /// For a client of Redis Cluster: gives the `MOVED` of a slot, if another node leads it.
    fn mover(&self) -> impl Fn(u16) -> Option<String> + use<> {
        let (watcher, database) = (self.watcher.clone(), self.upstream.state().database);
        let known = watcher.nodes.contacts().zip(watcher.routing());
        move |slot| {
            let (contacts, routing) = known.as_ref()?;
            let leader = reachable_leader(&watcher.of(group_of_slot(routing.map(database)?.target(), slot)), contacts);
            let contact = &contacts.nodes[&leader.filter(|node| *node != watcher.nodes.me())?];
            Some(format!("-MOVED {slot} {}:{}\r\n", contact.host, contact.port))
        }
    }

    /// The commands that are redirected, by their index, each with its `MOVED`. None is if other requests are here behind them: those may
    /// name any keys, and must not overtake them.
    fn redirections(&mut self, simple: &[Simple]) -> BTreeMap<usize, String> {
        if simple.last().is_none_or(|last| last.slot.is_none() || last.bytes.end < self.said.len()) {
            return BTreeMap::new();
        }
        let mover = self.mover();
        let moved = |(at, simple): (usize, &Simple)| {
            let error = mover(simple.slot?)?;
            self.redirects.note(simple.slot?, self.shard.common.io.now());
            Some((at, error))
        };
        simple.iter().enumerate().filter_map(moved).collect()
    }

    /// Lets input pass `redirects`. Returns whether the next request is redirected.
    fn redirect(&mut self) -> bool {
        let (mover, state) = (self.mover(), self.upstream.state());
        let reads_here = self.client.about.borrow().reads_anywhere && is_strict(state.database);
        let moved = |row: &CommandSpec, slot| mover(slot).filter(|_| !reads_here || !row.has_flag(Flag::ReadOnly));
        let Some(error) = self.redirects.next(&mut self.said, self.shard.common.io.now(), moved) else { return false };
        if state.is_in_multi {
            // A bound client may get a message before the answer.
            self.abort = Some(error).filter(|_| !state.is_bound);
            self.add_piece(false, ABORT);
        } else {
            self.add_piece(true, error.as_bytes());
        }
        true
    }

    fn add_piece(&mut self, is_answer: bool, bytes: &[u8]) {
        match (self.pieces.back_mut(), is_answer) {
            (Some(Piece::Answers(last)), true) | (Some(Piece::Requests(last)), false) => last.extend_from_slice(bytes),
            (_, true) => self.pieces.push_back(Piece::Answers(bytes.to_vec())),
            (_, false) => self.pieces.push_back(Piece::Requests(bytes.to_vec())),
        }
    }

    /// Under the setting `timeout`, an empty round shows the session's group that the client is not idle.
    fn keep_alive(&mut self, idle_seconds: u64) {
        let quiet = self.shard.common.io.now().since(self.used_at);
        if idle_seconds > 0 && self.lost_at.is_none() && quiet >= Duration::from_secs(idle_seconds) / 8 {
            self.pieces.push_back(Piece::Requests(Vec::new()));
        }
    }
}
