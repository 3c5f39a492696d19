//! One *life* of a replica: the time from opening its folder to closing it, on an executor of its own.
//!
//! A leader's engine holds writes before they are committed. So the life ends when the leader is deposed, and the next life recovers from
//! disk, as after a restart. Tables never hold uncommitted writes. A life also ends when the replica switches to other data.

use super::figures::Summaries;
use super::folder::Start;
use super::lines::keep_pulsing;
use super::replica::{Over, Replica};
use super::{Planted, Setup, copy, figures, folder, founding};
use ringkv_base::limits::HELLO_MS_MAX;
use ringkv_cluster::raft::codec::read_envelope;
use ringkv_cluster::raft::interval::Note;
use ringkv_engine::EngineError;
use ringkv_io::signal::{Either, either, race};
use ringkv_io::{Boxed, Class, Io};
use ringkv_peers::bridge::{Delivery, Leading};
use ringkv_peers::gateway::STATUS_EVERY;
use ringkv_peers::line::Line;
use ringkv_peers::summary::put_status;
use ringkv_runtime::plan::StartFailure;
use ringkv_shard::Follower;
use ringkv_shard::front::redis::origins;
use ringkv_shard::front::redis::session::accept;
use ringkv_shard::front::shard::Shard;
use ringkv_shard::start;
use ringkv_wire::command::Durability;
use ringkv_wire::relay::{Purpose, Status};
use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

/// Time for the last answers and messages to leave.
const DRAIN_PAUSE: Duration = Duration::from_millis(10);
/// A leader that is told to stop prepares its hand-over for at most this long.
const PREPARE_MAX: Duration = Duration::from_secs(2);
/// The pause before a replica starts again after its disk or log was full.
const FULL_PAUSE: Duration = Duration::from_secs(1);

/// How a life has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Stopped,
    /// The caller must start another life.
    Again,
    /// The caller must start another life. This one ended because the disk hung or was full.
    Sick,
    /// The caller must start another life, as the first member of a new group.
    Founded,
}

struct Life {
    replica: Rc<Replica>,
    /// Set once this node leads.
    shard: OnceCell<Rc<Shard>>,
    follower: Follower,
}

/// Runs a replica until its life ends.
///
/// # Errors
/// Damage; of the disk, unless it is only full.
pub fn live(io: Io, setup: Setup) -> Boxed<'static, Result<Ended, StartFailure>> {
    Box::pin(async move {
        match run(&io, &setup).await {
            Err(StartFailure::Engine(error)) if error.is_disk_full() || matches!(error, EngineError::Overloaded) => {
                while setup.inbox.take().is_some() {}
                io.sleep(FULL_PAUSE).await;
            }
            Ok(_) if setup.inbox.is_stopping() => {}
            ended => return ended,
        }
        Ok(if setup.inbox.is_stopping() { Ended::Stopped } else { Ended::Sick })
    })
}

async fn run(io: &Io, setup: &Setup) -> Result<Ended, StartFailure> {
    if folder::adopt(io, &setup.plan.data, setup.nodes.me(), &setup.plan.engine).await? {
        return Ok(Ended::Again);
    }
    let replica = Replica::open(io, setup).await?;
    let follower = Follower::new(io, replica.engine(), setup.nodes.group(), replica.store.vnodes());
    let life = Rc::new(Life { replica: replica.clone(), shard: OnceCell::new(), follower });
    let noting = io.spawn(Class::Replication, replica.clone().keep_noting_start());
    drop(io.spawn(Class::Foreground, replica.clone().keep_time()));
    drop(io.spawn(Class::Foreground, life.clone().keep_taking_in()));
    drop(io.spawn(Class::Replication, copy::keep_fetching(replica.clone())));
    drop(io.spawn(Class::Replication, founding::keep_looking(replica.clone())));
    drop(io.spawn(Class::Background, replica.clone().keep_checking_space()));
    drop(io.spawn(Class::Background, life.clone().keep_publishing()));
    let is_over = || replica.changed.until(|| replica.is_over());
    if let Either::Other(served) = either(is_over(), life.serve()).await {
        served?;
    }
    is_over().await;
    // The last figures stay if no other life follows.
    figures::publish(&replica, None);
    io.sleep(DRAIN_PAUSE).await;
    if let Some(shard) = life.shard.get() {
        start::disconnect(shard);
    }
    // Only one task at a time writes `START`.
    noting.await;
    replica.close_log().await?;
    let unmarked = replica.remove_mark().await;
    match replica.take_reason() {
        Over::Resigned => Ok(unmarked.map(|()| if replica.has_given_up() { Ended::Sick } else { Ended::Again })?),
        Over::Failed(error) => Err(error.into()),
        Over::Replaced(start) => {
            replica.begin_anew_at(Start { is_marked: replica.is_in_doubt(), ..start }).await?;
            Ok(Ended::Again)
        }
        Over::Founds(start) => {
            replica.store_whole_log().await?;
            // All nodes have answered, and none has a newer log.
            replica.begin_anew_at(Start { is_marked: false, ..start }).await?;
            Ok(Ended::Founded)
        }
    }
}

impl Life {
    /// Waits until this node leads, and opens the databases for clients.
    async fn serve(&self) -> Result<(), StartFailure> {
        let replica = &self.replica;
        replica.changed.until(|| replica.may_serve()).await;
        replica.begin_serving();
        let (setup, term) = (&replica.setup, replica.status().term);
        let leading = Leading { nodes: setup.nodes.clone(), term, inbox: setup.inbox.clone() };
        let shard = start::serve_group(&replica.io, &setup.plan, replica.engine().clone(), &replica.store, leading).await?;
        let (values, has_strict) = (shard.redis.shared.values.clone(), shard.redis.shared.has_named.clone());
        replica.follow_setting(move || values.durability() == Durability::Interval && !has_strict.get());
        self.shard.get_or_init(|| shard);
        setup.host.warn(&format!("node {} leads {}, in term {term}", setup.nodes.me(), setup.name()));
        replica.changed.raise();
        Ok(())
    }

    /// The shard, while it takes new clients.
    fn serving(&self) -> Option<&Rc<Shard>> {
        self.shard.get().filter(|_| !self.replica.is_resigning())
    }

    async fn keep_publishing(self: Rc<Life>) {
        loop {
            figures::publish(&self.replica, self.serving().map(|shard| &**shard));
            self.replica.setup.plan.registry.take_warnings().iter().for_each(|line| self.replica.setup.host.warn(line));
            self.replica.engine().set_packed(&self.replica.setup.plan.redis.strict.packed());
            start::mark_partitions(self.replica.engine()).await;
            if self.serving().is_some() && self.replica.is_due_to_hand_back() {
                self.hand_over().await;
            }
            self.replica.io.tick(self.replica.setup.plan.publish_every).await;
        }
    }

    async fn keep_taking_in(self: Rc<Life>) {
        let io = &self.replica.io;
        let bridge = &self.replica.setup.inbox;
        let is_told = Rc::new(Cell::new(false));
        let inbox = bridge.clone();
        let told = is_told.clone();
        io.set_inbox(Box::new(move || !told.get() && (inbox.is_stopping() || inbox.has_deliveries())));
        // Connections that arrive after this life has ended wait for the next one.
        while !bridge.is_stopping() && !self.replica.is_over() {
            match bridge.take() {
                Some(delivery) => drop(io.spawn(Class::Foreground, self.clone().take_in(delivery))),
                None => io.inbox().await,
            }
        }
        is_told.set(true);
        self.hand_over().await;
    }

    /// Resigns as planned. A leader first stores what its successor would have to rebuild.
    async fn hand_over(&self) {
        let replica = &self.replica;
        if let Some(shard) = self.serving().filter(|_| !replica.is_over()) {
            replica.io.within(PREPARE_MAX, either(replica.changed.until(|| replica.is_over()), start::prepare_hand_over(shard))).await;
        }
        replica.resign();
    }

    async fn take_in(self: Rc<Life>, delivery: Delivery) {
        let io = &self.replica.io;
        match delivery {
            Delivery::Peer { from, parcel, rest } => {
                if let Ok(socket) = io.attach(parcel).await {
                    self.serve_line(from, Line::new(io, socket, &rest)).await;
                }
            }
            Delivery::Client { parcel, address, translator, rest } => {
                if let (Ok(socket), Some(shard)) = (io.attach(parcel).await, self.serving()) {
                    accept::take_in(shard, socket, address, translator, rest);
                }
            }
            Delivery::HandOver if self.serving().is_some() => self.hand_over().await,
            Delivery::HandOver => {}
            Delivery::Snapshot { to, done } => drop(done.send(folder::snapshot(&self.replica, &to).await)),
        }
    }

    async fn serve_line(&self, from: u64, mut line: Line) -> Option<()> {
        let replica = &self.replica;
        let io = &self.replica.io;
        match Purpose::read(io.within(Duration::from_millis(HELLO_MS_MAX), line.receive()).await??).ok()? {
            Purpose::Letters => {
                drop(io.spawn(Class::Foreground, keep_pulsing(replica.clone(), from, line.socket.clone())));
                loop {
                    let frame = line.receive().await?;
                    match Note::read(frame).ok()? {
                        Some(note) => replica.on_note(from, note),
                        None => replica.on_envelope(from, read_envelope(frame).ok()?),
                    }
                }
            }
            Purpose::Status => {
                let serves_now = || self.serving().is_some() && !replica.is_alone();
                let mut summaries = Summaries::new(from, self.serving().map(|shard| &**shard));
                while !replica.is_over() {
                    let serves = serves_now();
                    let summary = self.serving().and_then(|shard| summaries.next(replica, shard));
                    line.send(|out| put_status(out, &Status { serves, ..replica.status() }, summary.as_ref())).await?;
                    race(replica.changed.until(|| serves_now() != serves), io.tick(STATUS_EVERY)).await;
                }
            }
            Purpose::Copy => {
                if let Err(error) = copy::send(replica, from, &line).await {
                    replica.setup.host.warn(&format!("a copy of {} for node {from} failed: {error}", replica.setup.name()));
                }
            }
            Purpose::Reads => Box::pin(self.follower.serve(line, &|| replica.has_applied_any())).await?,
            Purpose::Group(group) => start::take_link(self.serving()?, group, line).await,
            Purpose::Client(mut client) => {
                client.is_repeated &= replica.planted != Some(Planted::NoteIgnored);
                let shard = self.serving()?;
                let session = accept::take_relayed(shard.clone(), line, &client, replica.status().term);
                if from == replica.me { session.await } else { origins::count_for(shard, from, session).await }
            }
        }
        Some(())
    }
}
