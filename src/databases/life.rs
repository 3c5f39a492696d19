//! One *life* of a replica: the time from opening its folder to closing it, in a scope of its own.
//!
//! A leader's engine holds writes before they are committed. So the life ends when the leader is deposed, and the next life recovers from
//! disk, as after a restart. Tables never hold uncommitted writes. A life also ends when the replica switches to other data.

use super::figures::Summaries;
use super::folder::Start;
use super::lines::keep_pulsing;
use super::replica::reads::ReadFloor;
use super::replica::{Over, Replica};
use super::resources::Role;
use super::{Planted, Setup, copy, figures, folder, founding, lost_base, warm_up};
use ringkv_base::limits::HELLO_MS_MAX;
use ringkv_base::metrics::Report;
use ringkv_cluster::raft::codec::read_envelope;
use ringkv_cluster::raft::interval::Note;
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::{Either, either, race};
use ringkv_io::{Boxed, Class, Io};
use ringkv_keyspace::leading::Leading;
use ringkv_keyspace::readers::follower::Follower;
use ringkv_peers::Order;
use ringkv_peers::bridge::endpoint_of;
use ringkv_peers::inbox::Delivery;
use ringkv_peers::nodes::{LANE, LISTING, WARM_UP, WARM_UP_MAX};
use ringkv_peers::stream::Stream;
use ringkv_peers::summary::put_status;
use ringkv_peers::watcher::STATUS_EVERY;
use ringkv_redis::jobs::serve::serve_lane;
use ringkv_runtime::plan::StartFailure;
use ringkv_shard::front::shard::Shard;
use ringkv_shard::start;
use ringkv_wire::command::Durability;
use ringkv_wire::relay::{Purpose, Status};
use std::cell::OnceCell;
use std::rc::Rc;
use std::time::Duration;

/// Time for the last answers and messages to leave.
const DRAIN_PAUSE: Duration = Duration::from_millis(10);
/// A leader that is told to stop prepares its hand-over for at most this long.
const PREPARE_MAX: Duration = Duration::from_secs(2);
/// The pause before a replica starts again after its disk or log was full.
const FULL_PAUSE: Duration = Duration::from_secs(1);
const BEAT_EVERY: Duration = Duration::from_millis(100);

/// How a life has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    Again,
    /// The disk hung or was full.
    Sick,
    /// The next life is the first member of a new group.
    Founded,
}

struct Life {
    replica: Rc<Replica>,
    /// Set once this node leads.
    shard: OnceCell<Rc<Shard>>,
    follower: Rc<Follower>,
}

impl Drop for Life {
    fn drop(&mut self) {
        if let Some(shard) = self.shard.get() {
            shard.redis.drop_waiting_clients();
        }
    }
}

/// Runs one life of a replica after another, until its inbox is stopped.
///
/// # Errors
/// Damage; of the disk, unless it is only full.
pub fn live(io: Io, mut setup: Setup) -> Boxed<'static, Result<(), StartFailure>> {
    Box::pin(async move {
        let floor = Rc::new(ReadFloor::default());
        while !setup.inbox.is_stopping() {
            let holders = std::sync::Arc::strong_count(&setup.plan);
            let ended = io.scoped(async |io| run(&io, &setup, floor.clone()).await).await;
            debug_assert_eq!(std::sync::Arc::strong_count(&setup.plan), holders, "a life has ended, and is still in memory");
            setup.host.publish(Report::new());
            setup.last_life = match ended {
                Err(StartFailure::Engine(error)) if error.is_disk_full() || matches!(error, EngineError::Overloaded) => {
                    while setup.inbox.take().is_some() {}
                    setup.host.beat(&io);
                    io.sleep(FULL_PAUSE).await;
                    Ended::Sick
                }
                ended => ended?,
            };
        }
        Ok(())
    })
}

async fn keep_beating(io: Io, setup: Setup) {
    loop {
        setup.host.beat(&io);
        io.tick(BEAT_EVERY).await;
    }
}

async fn run(io: &Io, setup: &Setup, floor: Rc<ReadFloor>) -> Result<Ended, StartFailure> {
    drop(io.spawn(Class::Foreground, keep_beating(io.clone(), setup.clone())));
    if folder::adopt(io, &setup.plan.data, setup.nodes.me(), &setup.plan.engine).await? {
        return Ok(Ended::Again);
    }
    let replica = Replica::open(io, setup, floor).await?;
    let source = Rc::<Replica>::downgrade(&replica);
    let follower = Rc::new(Follower::new(io, replica.engine(), setup.nodes.group(), replica.store.vnodes(), replica.row_indexes(), source));
    setup.host.set_follower(&follower);
    let life = Rc::new(Life { replica: replica.clone(), shard: OnceCell::new(), follower });
    let noting = io.spawn(Class::Replication, replica.clone().keep_noting_start());
    drop(io.spawn(Class::Control, replica.clone().keep_time()));
    drop(io.spawn(Class::Control, replica.clone().keep_announcing_commits()));
    drop(io.spawn(Class::Foreground, replica.clone().keep_loading_bases()));
    drop(io.spawn(Class::Foreground, life.clone().keep_sharing()));
    drop(io.spawn(Class::Foreground, replica.clone().keep_writing_backlog()));
    drop(io.spawn(Class::Foreground, life.clone().keep_taking_in()));
    drop(io.spawn(Class::Replication, copy::keep_fetching(replica.clone())));
    drop(io.spawn(Class::Replication, lost_base::keep_mending(replica.clone())));
    drop(io.spawn(Class::Replication, crate::damage::keep_mending(replica.clone())));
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
        shard.redis.stop_leading();
    }
    // Only one task at a time writes `START`.
    noting.await;
    replica.close_log().await?;
    // Freeing large caches at once would hold up the core.
    replica.engine().resize_caches(0).await;
    let unmarked = replica.remove_mark().await;
    match replica.take_reason() {
        Over::Resigned => Ok(unmarked.map(|()| if replica.has_given_up() { Ended::Sick } else { Ended::Again })?),
        Over::Failed(error) => Err(error.into()),
        Over::Replaced(start) => {
            replica.begin_anew_at(Start { is_marked: replica.is_in_doubt(), ..start }).await?;
            Ok(Ended::Again)
        }
        Over::Mended(data) => {
            replica.switch_tables(data).await?;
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
        let leading = Leading {
            nodes: setup.nodes.clone(),
            watcher: setup.watcher.clone(),
            account: setup.host.account(),
            term,
            inbox: setup.inbox.clone(),
            replica: Rc::<Replica>::downgrade(replica),
        };
        let shard = match start::serve_group(&replica.io, &setup.plan, replica.engine().clone(), &replica.store, leading).await {
            Err(_) if replica.engine().has_damage() => {
                crate::damage::await_end(replica).await;
                return Ok(());
            }
            opened => opened?,
        };
        let (values, has_strict) = (shard.redis.shared.values.clone(), shard.redis.shared.has_named.clone());
        replica.follow_setting(move || values.durability() == Durability::Interval && !has_strict.get());
        replica.serve_probes(&shard.redis.crossing);
        self.shard.get_or_init(|| shard);
        setup.host.set_leader(self.serving());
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
            let members = self.replica.members();
            self.replica.setup.host.publish_learners(self.serving().map_or(&[], |_| members.learners()));
            self.replica.setup.plan.registry.take_warnings().iter().for_each(|line| self.replica.setup.host.warn(line));
            self.replica.engine().set_packed(&self.replica.setup.plan.redis.strict.packed());
            start::mark_partitions(self.replica.engine()).await;
            if self.serving().is_some() && self.replica.steadier().is_some() {
                let setup = &self.replica.setup;
                setup.host.warn(&format!("this node no longer leads {}: it stutters; look for swapping or a starved CPU", setup.name()));
                self.hand_over().await;
            } else if self.serving().is_some() && self.replica.is_due_to_hand_back() {
                self.warm_successor().await;
                if self.replica.is_due_to_hand_back() {
                    self.hand_over().await;
                }
            }
            self.replica.io.tick(self.replica.setup.plan.publish_every).await;
        }
    }

    async fn keep_sharing(self: Rc<Life>) {
        let replica = &self.replica;
        let role = || Role { is_replica: true, has_clients: replica.leader() == Some(replica.me), is_disk_full: replica.lacks_room() };
        let sharing = replica.setup.resources.keep_sharing(&replica.io, endpoint_of(replica.setup.nodes.group()), replica.engine(), role);
        race(replica.changed.until(|| replica.is_over()), sharing).await;
    }

    async fn keep_taking_in(self: Rc<Life>) {
        let inbox = &self.replica.setup.inbox;
        // Streams that arrive after this life has ended wait for the next one.
        while !inbox.is_stopping() && !self.replica.is_over() {
            match inbox.take() {
                Some(delivery) => drop(self.replica.io.spawn(Class::Foreground, self.clone().take_in(delivery))),
                None => inbox.changed.wait().await,
            }
        }
        self.hand_over().await;
    }

    async fn warm_successor(&self) {
        let replica = &self.replica;
        if let Some(shard) = self.serving() {
            let resigns = replica.changed.until(|| replica.is_resigning());
            replica.io.within(WARM_UP_MAX, either(resigns, Box::pin(warm_up::send(replica, &shard.redis.databases)))).await;
        }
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
        match delivery {
            Delivery::Stream { from, line } => _ = self.serve_line(from, line).await,
            Delivery::Order(Order::HandOver) if self.serving().is_some() => {
                self.warm_successor().await;
                self.hand_over().await;
            }
            Delivery::Order(Order::WarmUp(_until_done)) => self.warm_successor().await,
            Delivery::Order(Order::HandOver) => {}
            Delivery::Order(Order::Snapshot { to, done }) => drop(done.send(folder::snapshot(&self.replica, None, &to).await)),
        }
    }

    /// Sends the status whenever it has changed.
    async fn keep_telling(&self, line: &Stream) -> Option<()> {
        let (replica, io) = (&self.replica, &self.replica.io);
        let serves_now = || self.serving().is_some() && !replica.is_alone();
        let (mut summaries, mut last) = (Summaries::default(), None);
        while !replica.is_over() && !io.has_ended(&line.socket) {
            let serves = serves_now();
            let (status, summary) =
                (Status { serves, ..replica.status() }, self.serving().and_then(|shard| summaries.next(replica, shard)));
            if last.as_ref().is_none_or(|(told, summed)| (told, summed) != (&status, &summary)) {
                line.send(|out| put_status(out, &status, summary.as_ref())).await?;
                last = Some((status, summary));
            }
            race(replica.changed.until(|| serves_now() != serves), io.tick(STATUS_EVERY)).await;
        }
        Some(())
    }

    async fn serve_line(&self, from: u64, mut line: Stream) -> Option<()> {
        let replica = &self.replica;
        let io = &self.replica.io;
        let first = io.within(Duration::from_millis(HELLO_MS_MAX), line.receive()).await??;
        if first == LANE {
            let ignores_notes = Planted::NoteIgnored.is_in(replica.planted);
            return serve_lane(self.serving()?.redis.clone(), line, from != replica.me, replica.status().term, ignores_notes).await;
        }
        if first == WARM_UP {
            return io.within(WARM_UP_MAX, Box::pin(warm_up::receive(replica, line))).await?;
        }
        if first == LISTING {
            return Box::pin(self.follower.list(line)).await;
        }
        match Purpose::read(first).ok()? {
            Purpose::Letters => {
                io.set_class(Class::Control);
                drop(io.spawn(Class::Control, keep_pulsing(replica.clone(), from, line.socket.clone())));
                loop {
                    let frame = line.receive().await?;
                    match Note::read(frame).ok()? {
                        Some(note) => replica.on_note(from, note),
                        None => {
                            let envelope = read_envelope(frame).ok()?;
                            line.release();
                            replica.on_envelope(from, envelope);
                        }
                    }
                    if io.slice_is_over() {
                        io.yield_now().await;
                    }
                }
            }
            Purpose::Status => self.keep_telling(&line).await?,
            Purpose::Copy => {
                if let Err(error) = copy::send(replica, from, &mut line).await {
                    replica.setup.host.warn(&format!("a copy of {} for node {from} failed: {error}", replica.setup.name()));
                }
            }
            Purpose::Reads => Box::pin(self.follower.serve(line)).await?,
            Purpose::Group(group) => start::take_link(self.serving()?, group, line).await,
        }
        Some(())
    }
}
