//! The life of a shard from opening to closing, the same in a node of threads and in the simulator.
//!
//! Core 0 opens the data folder's layout and tells the others; each opens its own part; when all are open the layout is settled, the
//! namespaces are read and told, and core 0 listens. At the end each core answers what is under way, and closes when all have.

use super::adopt::adopt_databases;
use crate::front::census::Census;
use crate::front::removed;
use crate::front::report::report;
use crate::front::route::carry_out_forwarded;
use crate::front::shard::Shard;
use crate::front::size_limits;
use crate::front::strict::{convert, opening};
use crate::front::{cells, emptying, for_redis, session, welcome};
use crate::warm_ups::WarmUps;
use ringkv_base::limits::{IDLE_TICK_MS, PEER_VERSION_MIN, VNODES_DEFAULT, cluster_version};
use ringkv_base::record::core_of;
use ringkv_base::time::hlc_ms;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_cluster::standing::Log;
use ringkv_cluster::topology::Topology;
use ringkv_cluster::topology::words;
use ringkv_engine::folder::recover::{NodeConfig, NodeStore, remove_all};
use ringkv_engine::format::Identity;
use ringkv_engine::{Engine, EngineConfig, EngineError, Planted};
use ringkv_io::executor::signal::{Either, either};
use ringkv_io::{Boxed, Class, Io, SocketAddr, Task};
use ringkv_keyspace::crossing::messages::Message;
use ringkv_keyspace::databases::Databases;
use ringkv_keyspace::leading::Leading;
use ringkv_keyspace::places::PARTITIONS;
use ringkv_keyspace::shared::Shared;
use ringkv_keyspace::upkeep;
use ringkv_peers::announce::Announcement;
use ringkv_peers::bridge::{ENDED_SUFFIX, group_in};
use ringkv_peers::stream::Stream;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_peers::{Notice, Peers};
use ringkv_quorum::cluster::Cluster;
use ringkv_quorum::merging::Merging;
use ringkv_quorum::metadata::folder;
use ringkv_quorum::metadata::namespace_changes;
use ringkv_quorum::moves::stalls;
use ringkv_quorum::regions::receive;
use ringkv_quorum::repair::hints::Handoff;
use ringkv_quorum::repair::witness;
use ringkv_quorum::serving::scan;
use ringkv_quorum::{metadata::decisions, metadata::standing, serving::replicate};
use ringkv_redis::client::rights::end_forbidden;
use ringkv_redis::jobs::lanes::Lanes;
use ringkv_redis::spread::{spread_in_cluster, spread_new_databases};
use ringkv_redis::{Port, Redis};
use ringkv_runtime::Common;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::account::Account;
use ringkv_runtime::flow::admit::{Admit, CommandLimits};
use ringkv_runtime::mailbox::{self, Letter, Mail, Mailbox, MailboxEnds};
use ringkv_runtime::namespaces::{Durability, NamespaceTable};
use ringkv_runtime::node::NodeInfo;
use ringkv_runtime::plan::ClusterPlan;
use ringkv_runtime::plan::{Plan, StartFailure};
use ringkv_runtime::table_key;
use std::any::Any;
use std::cell::Cell;
use std::io::ErrorKind;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

/// How often connections that hold up others are looked for.
const STALLED_EVERY: Duration = Duration::from_millis(500);
/// How often answers that wait for the log are looked through for passed deadlines.
const OVERDUE_EVERY: Duration = Duration::from_millis(10);
/// How long a starting shard waits until the wall clock is where its own is.
const CLOCK_WAIT_MS_MAX: u64 = 250;
/// The same in a cluster, where the clock's ceiling is laid further ahead.
const CLUSTER_CLOCK_WAIT_MS_MAX: u64 = 5_000;
/// A leader's buffers are at least those of a core with this much memory.
const LEADER_BYTES_MIN: usize = 16 << 20;
/// How long a closing shard waits for what is under way.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// Runs a core's replicas of the databases. It ends soon after the core has begun to close.
pub type Supervise = Box<dyn FnOnce(Rc<Shard>, Rc<Peers>) -> Boxed<'static, ()>>;

/// One core's whole life: returns when the node was stopped, or could not start.
pub fn run(io: Io, ends: MailboxEnds, plan: Arc<Plan>) -> Boxed<'static, Result<(), StartFailure>> {
    run_with(io, ends, plan, None)
}

/// The same with replicas.
pub fn run_with(io: Io, ends: MailboxEnds, plan: Arc<Plan>, supervise: Option<Supervise>) -> Boxed<'static, Result<(), StartFailure>> {
    Box::pin(async move {
        let mailbox = Rc::new(Mailbox::new(io.clone(), ends));
        let (inbox, stop) = (mailbox.clone(), plan.clone());
        let told = Rc::new(Cell::new(false));
        let heard = told.clone();
        // Ignore membership updates during startup. Nothing consumes them yet, so the mail loop would spin.
        let seen = Rc::new(Cell::new(None));
        let looked = seen.clone();
        io.set_inbox(Box::new(move || {
            let registry = stop.cluster.as_ref().and_then(|cluster| cluster.registry.as_ref());
            let has_news = looked.get().zip(registry).is_some_and(|(looked, registry)| registry.news() != looked);
            inbox.any_waiting() || has_news || (stop.stop.load(Ordering::Acquire) && !heard.get())
        }));
        let opened = open(&io, &mailbox, &plan).await;
        let shard = match opened {
            Ok(shard) => shard,
            // Every core sees the flag by itself; what is on disk is as after a crash.
            Err(StartFailure::Stopped) => return Ok(()),
            Err(failure) => {
                let failure = failure.about(&plan.data);
                mailbox.tell_failure(&failure);
                // Other cores may serve already, and wait for this one when they end.
                plan.drained.fetch_add(1, Ordering::AcqRel);
                return Err(failure);
            }
        };
        spawn_services(&shard, &plan);
        if io.core() == 0 {
            ringkv_quorum::metadata::users::begin(&shard.common, shard.cluster.as_ref()).await;
        }
        spawn_errands(&shard);
        if io.core() == 0
            && let Err(failure) = listen(&shard, &plan).await
        {
            // The other cores serve already, and end only when the requests of all are answered. This one has none.
            plan.drained.fetch_add(1, Ordering::AcqRel);
            return Err(failure);
        }
        let replicas = supervise.zip(shard.peers()).map(|(run, peers)| io.spawn(Class::Foreground, run(shard.clone(), peers.clone())));
        read_mail(&shard, &plan, &told, &seen).await;
        drain(&shard, &plan, replicas).await;
        if let Err(error) = shard.common.engine.close_with_short_log().await {
            plan.registry.stopped(shard.common.core(), &error.to_string());
        }
        shard.common.take_end().map_or(Ok(()), Err)
    })
}

/// The data folder's layout; an empty folder becomes a node's with names of its own.
async fn open_store(io: &Io, plan: &Plan) -> Result<Arc<NodeStore>, EngineError> {
    let identity = plan.cluster.as_ref().map(|cluster| Identity { cluster: cluster.founding.cluster(), node: cluster.node });
    let config = NodeConfig { cores: plan.cores, vnodes: plan.vnodes.unwrap_or(VNODES_DEFAULT), identity, core_of };
    NodeStore::open(io, &plan.data, config).await
}

/// Opens this core's part, in step with the others.
async fn open(io: &Io, mailbox: &Rc<Mailbox>, plan: &Arc<Plan>) -> Result<Rc<Shard>, StartFailure> {
    let others = 1..usize::from(plan.cores);
    let renewed = match plan.cluster.as_ref().filter(|_| io.core() == 0) {
        Some(cluster) => Box::pin(folder::prepare(io, &plan.data, cluster)).await?,
        None => None,
    };
    let layout = agree_on_layout(io, mailbox, plan).await?;
    let config = EngineConfig { core: io.core() as u16, ..plan.engine.clone() };
    let engine = open_engine(io, mailbox, plan, &layout, config).await?;
    wait_for_wall_clock(io, &engine, plan.cluster.is_some()).await;
    plan.cluster.iter().for_each(|cluster| cluster.taken.note(&engine.taken_over()));
    let (core, last, dir) = (io.core() as u16, engine.last(), layout.shard_dir(io.core() as u16));
    let shard = assemble(io, mailbox, plan, engine, &layout, None, None).await?;
    let check_log = || shard.check_log(Log::Core(core), &dir, last);
    if shard.cluster.is_none() {
        shard.redis.crossing.load().await?;
    }
    if io.core() == 0 {
        let mut clock = shard.common.engine.clock();
        for _ in others.clone() {
            let opened = |mail| if let Mail::Opened(Ok(clock)) = mail { Some(clock) } else { None };
            clock = clock.max(next_step(io, mailbox, plan, opened).await?);
        }
        agree_on_clocks(&shard, clock);
        if let Some(cluster) = &shard.cluster {
            ringkv_quorum::metadata::logs::check_layout(cluster, &plan.data, &layout, last).await?;
        }
        layout.commit(io).await.map_err(|error| no_room(error, layout.previous_cores(), layout.cores()))?;
        let keeper = match &shard.cluster {
            Some(cluster) => Some(standing::Keeper::open(cluster, &plan.data, layout.generation()).await?),
            None => None,
        };
        check_log().await?;
        let table = load_namespaces(&shard, plan.durability).await?;
        shard.publish_namespaces(Arc::new(table));
        let told = plan.cluster.iter().map(|cluster| &cluster.founding).chain(&renewed).max_by_key(|topology| topology.epoch());
        ringkv_quorum::metadata::users::load(&shard.common, told).await?;
        if let Some((told, keeper)) = plan.cluster.as_ref().zip(told).zip(keeper) {
            let topology = Arc::new(load_topology(&shard, told, keeper, layout.identity().node).await?);
            if renewed.is_some() {
                folder::end_healing(io, &plan.data).await?;
            }
            others.clone().for_each(|core| mailbox.send(core, Mail::Topology(topology.clone())));
            learn_topology(&shard, &topology);
        }
        // Older programs must refuse the folder from now on. On a full disk the next start tries again.
        match layout.raise_format(io, if plan.cluster.is_some() { PEER_VERSION_MIN } else { cluster_version() }).await {
            Err(error) if error.is_disk_full() => {}
            other => other?,
        }
        shard.common.node.set_version(shard.cluster.as_ref().map_or(shard.common.engine.format(), |cluster| cluster.topology().version()));
        others.for_each(|core| mailbox.send(core, Mail::Serve { clock }));
    } else {
        mailbox.send(0, Mail::Opened(Ok(shard.common.engine.clock())));
        mailbox.flush();
        loop {
            match next_mail(io, mailbox, plan).await? {
                (_, Mail::Namespaces(table)) => shard.set_namespaces(table),
                // Core 0 has read `STANDING` by then.
                (_, Mail::Topology(topology)) => check_log().await.map(|()| learn_topology(&shard, &topology))?,
                (_, Mail::Serve { clock }) => break agree_on_clocks(&shard, clock),
                (_, Mail::Opened(Err(why))) => return Err(StartFailure::Other(why)),
                _ => {}
            }
        }
    }
    mailbox.flush();
    open_databases(io, &shard, plan).await?;
    Ok(shard)
}

/// Core 0 reads what the node knows of its cluster, and checks that it may vote. `drawn` is the id that the folder was made with.
async fn load_topology(
    shard: &Shard,
    (plan, told): (&ClusterPlan, &Topology),
    mut keeper: standing::Keeper,
    drawn: u64,
) -> Result<Topology, StartFailure> {
    let (namespaces, version) = (&shard.common.namespaces(), shard.common.namespaces_version.get());
    decisions::check_founding(&shard.common.engine, told).await?;
    let loaded =
        decisions::load(&shard.common.io, &shard.common.engine, (plan, told), decisions::Whose { drawn, namespaces, version }).await;
    // An old folder may not fit the topology that was told. If a witness refuses it too, the node heals.
    keeper.check(loaded.as_ref().map_or(told, |(topology, _)| topology), plan.trusted.as_deref()).await?;
    let (topology, register) = loaded?;
    keeper.start();
    if let Some(cluster) = &shard.cluster {
        cluster.moves.set_register(register);
        cluster.load_namespaces_register().await?;
    }
    Ok(topology)
}

async fn open_databases(io: &Io, shard: &Rc<Shard>, plan: &Arc<Plan>) -> Result<(), StartFailure> {
    match shard.cluster.as_ref().zip(shard.peers()) {
        Some((cluster, peers)) => {
            adopt_databases(cluster, &peers.bridge, plan).await?;
            find_replicas(io, peers, plan).await?;
        }
        None => replay_changes(shard).await?,
    }
    Ok(())
}

/// Finds this core's replicas in the data folder. That comes before any stream, which would be told that there is none.
async fn find_replicas(io: &Io, peers: &Peers, plan: &Plan) -> Result<(), EngineError> {
    let (entries, is_here) = (io.list(&plan.data).await?, |group: &GroupId| usize::from(peers.core_of(*group)) == io.core());
    for group in entries.iter().filter_map(|entry| group_in(&entry.name)).chain([FIRST]).filter(is_here) {
        peers.open(group);
    }
    for entry in entries.iter().filter(|entry| entry.name.strip_suffix(ENDED_SUFFIX).and_then(group_in).filter(is_here).is_some()) {
        remove_all(io, &plan.data.join(&entry.name)).await?;
    }
    Ok(())
}

/// Core 0 opens the data folder, and tells the others of it.
async fn agree_on_layout(io: &Io, mailbox: &Rc<Mailbox>, plan: &Arc<Plan>) -> Result<Arc<NodeStore>, StartFailure> {
    let layout = if io.core() == 0 {
        let layout = open_store(io, plan).await?;
        if let Some(asked) = plan.vnodes.filter(|&asked| asked != layout.vnodes()) {
            let has = layout.vnodes();
            return Err(StartFailure::Contradiction(format!("vnodes {asked}: the data folder has {has}; that cannot be changed")));
        }
        (1..usize::from(plan.cores)).for_each(|core| mailbox.send(core, Mail::Open(layout.clone())));
        mailbox.flush();
        layout
    } else {
        loop {
            match next_mail(io, mailbox, plan).await? {
                (_, Mail::Open(layout)) => break layout,
                (_, Mail::Opened(Err(why))) => return Err(StartFailure::Other(why)),
                _ => {}
            }
        }
    };
    Ok(layout)
}

/// Collections get the last changes that are stored apart.
async fn replay_changes(shard: &Shard) -> Result<(), EngineError> {
    if shard.common.io.planted() != Some(Planted::ChangesForgotten) {
        for database in shard.redis.databases.all() {
            database.replay_changes().await?;
        }
    }
    Ok(())
}

/// This core's engine. Where the data comes from another list of cores, all shards read their shares of the old logs before any opens.
async fn open_engine(
    io: &Io,
    mailbox: &Mailbox,
    plan: &Plan,
    layout: &Arc<NodeStore>,
    config: EngineConfig,
) -> Result<Engine, StartFailure> {
    let before = layout.previous_cores();
    if before.is_none() {
        return Ok(Engine::open(io, layout, config).await?.0);
    }
    let in_words = |error| no_room(error, before, layout.cores());
    let moved = Engine::read_old_logs(io, layout, &config).await.map_err(in_words)?;
    let others = 1..usize::from(layout.cores());
    if io.core() == 0 {
        for _ in others.clone() {
            next_step(io, mailbox, plan, |mail| matches!(mail, Mail::LogsRead).then_some(())).await?;
        }
        others.for_each(|core| mailbox.send(core, Mail::LogsRead));
    } else {
        mailbox.send(0, Mail::LogsRead);
    }
    mailbox.flush();
    if io.core() != 0 {
        next_step(io, mailbox, plan, |mail| matches!(mail, Mail::LogsRead).then_some(())).await?;
    }
    let (engine, _) = Engine::open(io, layout, config).await.map_err(in_words)?;
    engine.count_flushes(moved.flushes);
    Ok(engine)
}

/// A move that a full disk ends has changed nothing, and says what can be done.
fn no_room(error: EngineError, before: Option<u16>, cores: u16) -> StartFailure {
    match before.filter(|_| error.is_disk_full()) {
        Some(before) => StartFailure::NoRoom { before, cores },
        None => StartFailure::Engine(error),
    }
}

/// The engine's clock starts above everything that it may have told before, a little ahead of the wall clock. Where the wall clock is there
/// at once it is waited for: a time to live counts from the engine's clock while that is less than `LEAD_MS_MIN` ahead. Where the wall
/// clock was set back, it is not. Nothing is stamped here: other nodes may know that the wall clock is wrong.
async fn wait_for_wall_clock(io: &Io, engine: &Engine, in_cluster: bool) {
    let now_ms = io.wall_ms();
    let ahead_ms = hlc_ms(engine.clock()).saturating_sub(now_ms);
    if ahead_ms <= if in_cluster { CLUSTER_CLOCK_WAIT_MS_MAX } else { CLOCK_WAIT_MS_MAX } {
        io.sleep(Duration::from_millis(ahead_ms)).await;
    }
}

/// A retry may come to another core than the one that gave its version before the start. Where the wall clock was set back meanwhile, only
/// the highest of all clocks tells that some core may have given it.
fn agree_on_clocks(shard: &Shard, highest: u64) {
    shard.common.engine.look_at_clock(hlc_ms(highest));
}

/// What this core knows of its cluster. The layout says whose the data is.
async fn open_cluster(common: &Rc<Common>, plan: &Plan, layout: &NodeStore) -> Result<Option<Rc<Cluster>>, StartFailure> {
    let Some(cluster) = &plan.cluster else { return Ok(None) };
    let identity = layout.identity();
    // A node that began alone drew a longer id than a cluster's nodes have, and may have another in its cluster: `decisions::load` knows.
    if identity.node != cluster.node && !words::is_drawn_alone(identity.node) {
        return Err(StartFailure::Contradiction(format!("node-id {}: the data folder is node {}'s", cluster.node, identity.node)));
    }
    // Nobody serves until core 0 has read what is stored. It may reject what the node was told, so the ring must not begin with that.
    let told = &cluster.founding;
    let topology = Arc::new(if told.is_founded() { Topology::unknown(told.cluster(), told.vnodes()) } else { told.clone() });
    let io = &common.io;
    let handoff = Handoff::open(io, &layout.shard_dir(common.core()), identity, plan.memory_bytes, io.random_u64()).await?;
    Ok(Some(Rc::new(Cluster::new(common.clone(), cluster, topology, plan.memory_bytes, handoff))))
}

/// Puts the parts of the core together.
async fn assemble(
    io: &Io,
    mailbox: &Rc<Mailbox>,
    plan: &Arc<Plan>,
    engine: Engine,
    layout: &Arc<NodeStore>,
    leading: Option<Leading>,
    watcher: Option<&Rc<LeaderWatcher>>,
) -> Result<Rc<Shard>, StartFailure> {
    let (seed, memory_bytes) = (io.random_u64(), plan.memory_bytes);
    // A leader's disk reads come on top of those of its core.
    let buffer_bytes = if leading.is_some() { (memory_bytes / 4).max(memory_bytes.min(LEADER_BYTES_MIN)) } else { memory_bytes };
    let account = leading.as_ref().and_then(|leading| leading.account.clone());
    let account = account.or_else(|| plan.account_bytes.map(|limit| Account::new(limit, None)));
    let limits = CommandLimits::of_core(memory_bytes, plan.strict_memory);
    let admit = Admit::new(account.unwrap_or_else(|| Account::of_core(io, memory_bytes, plan.cores)), buffer_bytes / 4, limits);
    let common = Rc::new(Common::new(io, engine, admit, mailbox.clone(), NodeInfo::new(plan, layout), seed));
    let cluster = open_cluster(&common, plan, layout).await?;
    let (core, node) = (common.core(), common.node.clone());
    let shared = Rc::new(Shared::new(common.clone(), seed, plan.memory_bytes));
    let group = leading.as_ref().map(|leading| leading.nodes.group());
    let databases = Rc::new(Databases::new(&shared, (core, node.cores), group, node.vnodes));
    let lanes = cluster.as_ref().and_then(|cluster| cluster.watcher.as_ref()).or(watcher).map(|it| Lanes::new(it, &common));
    let redis = Rc::new(Redis::new(databases, leading, lanes, common.io.wall_ms(), &plan.redis.settings));
    let merging = Rc::new(Merging::new(&common, cluster.as_ref(), seed, memory_bytes));
    let shard = Rc::new(Shard {
        lanes: Default::default(),
        routes: Default::default(),
        size_limits: Default::default(),
        census: Rc::new(Census::new(&common, cluster.as_ref())),
        common,
        cluster,
        redis,
        merging,
    });
    shard.redis.attach(Rc::<Shard>::downgrade(&shard), shard.peers());
    Ok(shard)
}

/// The shard that serves a group of a cluster's databases at its leader (`databases`). Its engine is open, and it listens on no port.
///
/// # Errors
/// Of the disk; the engine takes no writes any more.
pub fn serve_group<'a>(
    io: &'a Io,
    plan: &'a Arc<Plan>,
    engine: Engine,
    layout: &'a Arc<NodeStore>,
    leading: Leading,
) -> Boxed<'a, Result<Rc<Shard>, StartFailure>> {
    Box::pin(async move {
        let ends = mailbox::mesh(1).pop().expect("one core");
        let mailbox = Rc::new(Mailbox::new(io.clone(), ends));
        let shard = assemble(io, &mailbox, plan, engine, layout, Some(leading), None).await?;
        shard.redis.crossing.load().await?;
        shard.redis.load().await?;
        replay_changes(&shard).await?;
        spawn_services(&shard, plan);
        shard.redis.crossing.begin_leading().await?;
        drop(io.spawn(Class::Foreground, spread_in_cluster(shard.redis.clone())));
        drop(io.spawn(Class::Foreground, opening::keep_opening(shard.redis.clone())));
        drop(shard.common.io.spawn(Class::Foreground, removed::keep_emptying(shard.redis.clone())));
        Ok(shard)
    })
}

/// For the simulator: only the Redis port of a cluster's node, at `plan.listen`.
pub fn serve_clients<'a>(io: &'a Io, plan: &'a Arc<Plan>, watcher: &'a Rc<LeaderWatcher>) -> Boxed<'a, Result<(), StartFailure>> {
    Box::pin(async move {
        let (mailbox, layout) = (Rc::new(Mailbox::new(io.clone(), mailbox::mesh(1).remove(0))), open_store(io, plan).await?);
        let (engine, _) = Engine::open(io, &layout, plan.engine.clone()).await?;
        let shard = assemble(io, &mailbox, plan, engine, &layout, None, Some(watcher)).await?;
        let weak = Rc::downgrade(&shard);
        io.set_turn_end(Box::new(move |has_worked| weak.upgrade().is_some_and(|shard| settle(&shard, has_worked))));
        shard
            .redis
            .clone()
            .listen(io.listen(plan.listen).await.map_err(|error| StartFailure::Listen(plan.listen, error))?, Port::Redis)
            .await;
        Ok(())
    })
}

/// Serves a connection from the leader of another group.
pub fn take_link(shard: &Shard, from: GroupId, line: Stream) -> Boxed<'static, ()> {
    Box::pin(shard.redis.crossing.clone().take_link(from, line))
}

/// Makes older programs refuse the folder of a replica that has received maps or outbox rows. A disk that fails is tried again.
pub fn mark_partitions(engine: &Engine) -> Boxed<'_, ()> {
    Box::pin(async {
        if engine.has_namespace(PARTITIONS) && !engine.has_partitions() {
            let _ = engine.allow_partitions().await;
        }
    })
}

/// Prepares the databases of a cluster for another leader. Clients are served meanwhile.
pub fn prepare_hand_over(shard: &Shard) -> ringkv_io::Boxed<'_, ()> {
    Box::pin(ringkv_keyspace::collections::ranking::store_orders(&shard.redis.databases))
}

async fn next_mail(io: &Io, mailbox: &Mailbox, plan: &Plan) -> Result<(usize, Mail), StartFailure> {
    loop {
        // Core 0 leads the start. The mail of cores that serve already has to wait.
        for core in 0..if io.core() == 0 { mailbox.cores() } else { 1 } {
            if let Some(mail) = mailbox.pop(core) {
                return Ok((core, mail));
            }
        }
        // Perhaps because a core could not even begin, and the mail that is waited for never comes.
        if plan.stop.load(Ordering::Acquire) {
            return Err(StartFailure::Stopped);
        }
        io.yield_now().await;
        io.inbox().await;
    }
}

/// Waits for the mail that `pick` takes.
async fn next_step<T>(io: &Io, mailbox: &Mailbox, plan: &Plan, pick: impl Fn(Mail) -> Option<T>) -> Result<T, StartFailure> {
    loop {
        match next_mail(io, mailbox, plan).await?.1 {
            Mail::Opened(Err(why)) => return Err(StartFailure::Other(why)),
            mail => {
                if let Some(picked) = pick(mail) {
                    return Ok(picked);
                }
            }
        }
    }
}

/// The namespaces as stored; a fresh node stores its default one first.
async fn load_namespaces(shard: &Rc<Shard>, durability: Durability) -> Result<NamespaceTable, EngineError> {
    let key = table_key();
    if let Some(value) = shard.common.engine.read_value(key, shard.common.io.wall_ms()).await? {
        shard.common.namespaces_version.set(value.version);
        return NamespaceTable::decode(&value.bytes).map_err(|error| EngineError::corrupt("the namespace table", 0, error));
    }
    let table = NamespaceTable::fresh(durability);
    let version = if shard.cluster.is_some() { decisions::first_table() } else { shard.common.engine.stamp(shard.now_ms()) };
    shard.common.store_namespaces(&table, version).await?;
    Ok(table)
}

/// Everything a shard does beside answering: the log's news, deadlines, figures.
fn spawn_services(shard: &Rc<Shard>, plan: &Arc<Plan>) {
    let (weak, registry, core): (Weak<Shard>, _, _) = (Rc::downgrade(shard), plan.registry.clone(), shard.common.core());
    shard.common.engine.on_durable(Box::new(move |outcome| {
        if let Err(why) = &outcome {
            registry.stopped(core, why);
        }
        if let Some(shard) = weak.upgrade() {
            shard.redis.on_durable(outcome.as_ref().err().map(String::as_str));
            shard.common.on_durable(&outcome);
        }
    }));
    let registry = plan.registry.clone();
    shard.common.engine.on_room(Box::new(move |is_full| registry.full(core, is_full)));
    let io = &shard.common.io;
    if shard.cluster.is_none() {
        if !shard.redis.crossing.needs_recovery {
            upkeep::begin(&shard.redis.databases);
            shard.redis.crossing.begin_feed();
        }
        shard.redis.begin_expiring();
    }
    drop(io.spawn(Class::Background, removed::keep_voiding(shard.common.clone())));
    if plan.has_census {
        drop(io.spawn(Class::Background, shard.census.clone().keep()));
    }
    if plan.has_census && !shard.common.engine.has_journal() {
        drop(io.spawn(Class::Read, shard.census.clone().keep_limited()));
        drop(io.spawn(Class::Read, shard.census.clone().keep_hurried()));
    }
    if let Some(cluster) = shard.cluster.as_ref().filter(|_| plan.has_census && shard.common.core() == 0) {
        drop(io.spawn(Class::Foreground, size_limits::keep_reporting(shard.common.clone(), cluster.clone())));
    }
    let weak = Rc::downgrade(shard);
    io.set_turn_end(Box::new(move |has_worked| weak.upgrade().is_some_and(|shard| settle(&shard, has_worked))));
    drop(io.spawn(Class::Foreground, shard.common.pace.clone().run(io.clone())));
    if let Some(cluster) = &shard.cluster {
        ringkv_quorum::upkeep::begin(cluster);
        welcome::start(shard);
    }
    drop(io.spawn(Class::Foreground, tick(shard.clone())));
    if shard.common.engine.lendable_bytes().is_none() {
        drop(io.spawn(Class::Control, shard.common.engine.clone().keep_room_for_values()));
    }
    drop(io.spawn(Class::Background, cut_connections(shard.clone())));
    let (published, registry, every) = (shard.clone(), plan.registry.clone(), plan.publish_every);
    drop(io.spawn(Class::Background, async move {
        while !published.common.is_closing() {
            published.redis.note_memory();
            registry.health.publish_activity(published.common.core(), published.redis.activity());
            registry.publish(published.common.core(), report(&published));
            registry.take_from(&published.common.stats, &published.common.namespaces());
            registry.publish_files(published.common.core(), published.common.engine.live_files());
            if let Some(why) = registry.lost() {
                published.common.engine.give_up(&why);
            }
            // The log tells by itself when it fails; a flush or a merge that fails for good is seen here.
            if let Some(why) = published.common.engine.stopped() {
                registry.stopped(published.common.core(), &why);
            }
            published.common.io.tick(every).await;
        }
    }));
}

/// Periodic work: shows that the core turns, fails requests past their deadline, applies changes of users, and samples the rates for INFO.
async fn tick(shard: Rc<Shard>) {
    let mut generation = 0;
    while !shard.common.is_closing() {
        // The leader of a group holds no answers for native clients, so only users need the short period there.
        let may_idle = shard.common.engine.has_journal() && shard.common.users.table().is_empty();
        shard.common.io.tick(if may_idle { Duration::from_millis(IDLE_TICK_MS) } else { OVERDUE_EVERY }).await;
        shard.common.node.health().beat(shard.common.core(), &shard.common.io);
        shard.common.expire_pending();
        if std::mem::replace(&mut generation, shard.common.users.generation()) != generation {
            end_forbidden(&shard.redis);
        }
        shard.redis.tick();
        shard.common.engine.look_at_clock(shard.common.io.wall_ms());
    }
}

/// The upkeep of users, of strict namespaces and of those with a conflict policy, and what other nodes ask about them.
fn spawn_errands(shard: &Rc<Shard>) {
    if shard.common.core() == 0 {
        drop(shard.common.io.spawn(Class::Foreground, ringkv_quorum::metadata::users::keep(shard.common.clone(), shard.cluster.clone())));
        if let Some(cluster) = &shard.cluster {
            drop(shard.common.io.spawn(Class::Foreground, ringkv_quorum::metadata::usage::keep_reporting(cluster.clone())));
        }
        drop(shard.common.io.spawn(Class::Background, cells::keep_dropping_silent(shard.clone())));
    }
    drop(shard.common.io.spawn(Class::Background, shard.merging.clone().keep_sweeping()));
    drop(shard.common.io.spawn(Class::Foreground, convert::keep_converting(shard.clone())));
    if let Some(cluster) = &shard.cluster {
        let weak = Rc::downgrade(shard);
        let _ = cluster.on_errand.set(Box::new(move |ticket, head, bytes| {
            if let Some(shard) = weak.upgrade() {
                match Errand::decode(bytes) {
                    Ok(Errand::Users { table }) => ringkv_quorum::metadata::users::take(&shard.common, ticket, table),
                    Ok(Errand::FetchUsers { hash }) => {
                        shard.cluster.iter().for_each(|cluster| ringkv_quorum::metadata::users::give(cluster, &ticket, hash))
                    }
                    Ok(Errand::Usage { report }) => ringkv_quorum::metadata::usage::take(&shard.common, &ticket, report),
                    Ok(Errand::Partitions { bytes }) => convert::on_errand(&shard, ticket, bytes),
                    Ok(Errand::DecideNamespaces { bytes }) => {
                        shard.cluster.iter().for_each(|cluster| namespace_changes::answer_about_namespaces(cluster, &ticket, head, bytes));
                    }
                    Ok(Errand::ConfirmRemoval { namespace }) => emptying::confirm_removal(&shard, ticket, namespace),
                    Ok(Errand::Progress) => shard.cluster.iter().for_each(|cluster| stalls::tell_progress(cluster, &ticket)),
                    Ok(Errand::Announcement) => {
                        shard.cluster.iter().for_each(|cluster| ringkv_quorum::metadata::announce::give(cluster, &ticket))
                    }
                    Ok(Errand::Vitals) => shard.cluster.iter().for_each(|cluster| ringkv_quorum::metadata::vitals::give(cluster, &ticket)),
                    Ok(Errand::Sizes { report }) => size_limits::exchange(&shard.common, &ticket, report),
                    Ok(Errand::Lives { has_grown, lives }) => {
                        shard.cluster.iter().for_each(|cluster| standing::hear(cluster, &ticket, lives, has_grown))
                    }
                    Ok(Errand::Mend { question }) => {
                        shard.cluster.iter().for_each(|cluster| witness::give_remains(cluster, ticket.clone(), head, question))
                    }
                    Ok(Errand::Cells { question }) => {
                        shard.cluster.iter().for_each(|cluster| receive::answer_about_cells(cluster, ticket.clone(), head, question))
                    }
                    Ok(Errand::HandOver) => shard.cluster.iter().for_each(|cluster| for_redis::hand_over_for_peer(cluster, &ticket)),
                    Ok(Errand::List { question }) => {
                        shard.cluster.iter().for_each(|cluster| scan::give_listing(cluster, &ticket, head, question))
                    }
                    _ => shard.merging.on_errand(ticket, head, bytes),
                }
            }
        }));
    }
}

/// Ends connections that hold up others, and those that have been idle for too long.
async fn cut_connections(shard: Rc<Shard>) {
    while !shard.common.is_closing() {
        shard.common.io.tick(STALLED_EVERY).await;
        session::cut_stalled(&shard);
        let idle_seconds = shard.redis.idle_seconds();
        if idle_seconds > 0 {
            session::cut_idle(&shard, Duration::from_secs(idle_seconds));
        }
    }
}

async fn listen(shard: &Rc<Shard>, plan: &Plan) -> Result<(), StartFailure> {
    // A namespace may have been emptied while this node was away. A silent node delays the start by at most a second.
    if let Some(cluster) = shard.cluster.as_ref().filter(|cluster| cluster.topology().is_founded()) {
        cluster.spread_namespaces().await;
    }
    if shard.cluster.is_none() {
        shard.redis.load().await?;
        match either(Box::pin(open_partitions(shard)), read_mail_meanwhile(shard, plan)).await {
            Either::One(opened) => opened.map_err(StartFailure::from).inspect_err(|failure| shard.common.mailbox.tell_failure(failure))?,
            Either::Other(ended) => return ended,
        }
        drop(shard.common.io.spawn(Class::Foreground, opening::keep_opening(shard.redis.clone())));
        drop(shard.common.io.spawn(Class::Foreground, removed::keep_emptying(shard.redis.clone())));
    }
    let address = open_ports(shard, plan).await.inspect_err(|failure| shard.common.mailbox.tell_failure(failure))?;
    (plan.ready)(address);
    Ok(())
}

/// Delivers what crossing commands have left, and spreads new databases.
async fn open_partitions(shard: &Shard) -> Result<(), EngineError> {
    if shard.redis.crossing.needs_recovery {
        shard.redis.crossing.recover().await?;
    }
    spread_new_databases(&shard.redis).await
}

/// Reads mail before the node serves. Returns if the node is stopped, or another core cannot start.
async fn read_mail_meanwhile(shard: &Rc<Shard>, plan: &Plan) -> Result<(), StartFailure> {
    while !plan.stop.load(Ordering::Acquire) {
        if take_mail(shard) == MailEnd::Failed {
            return Err(StartFailure::Other("another core could not start".to_owned()));
        }
        shard.common.io.inbox().await;
    }
    Ok(())
}

/// Binds all ports, and then takes clients: their first answers may name any port. Returns the address of the native one.
async fn open_ports(shard: &Rc<Shard>, plan: &Plan) -> Result<SocketAddr, StartFailure> {
    let (io, redis) = (&shard.common.io, &plan.redis);
    let native = io.listen(plan.listen).await.map_err(|error| StartFailure::Listen(plan.listen, error))?;
    let (mut listeners, as_replica) = (Vec::new(), AtomicU16::new(0));
    for (port, address, bound) in [
        (Port::Redis, redis.listen, &plan.redis_port),
        (Port::Cluster, redis.slots.listen, &*redis.slots.bound),
        (Port::Replica, redis.slots.as_replica, &as_replica),
        (Port::Sentinel, redis.sentinel.listen, &*redis.sentinel.bound),
        (Port::Memcached { database: redis.memcached.database }, redis.memcached.listen, &*redis.memcached.bound),
    ] {
        let Some(address) = address else { continue };
        match io.listen(address).await {
            Ok(listener) => {
                bound.store(listener.address().port(), Ordering::Relaxed);
                listeners.push((listener, port));
            }
            // Told in the line about the ports.
            Err(error) if port == Port::Redis && redis.is_optional && error.kind() == ErrorKind::AddrInUse => {}
            Err(error) => return Err(StartFailure::Listen(address, error)),
        }
    }
    if let Some(socket) = &redis.unixsocket {
        listeners.push((io.listen_unix(socket).await.map_err(|error| StartFailure::ListenUnix(socket.path.clone(), error))?, Port::Redis));
    }
    let address = native.address();
    plan.announcements.set_bound(&Announcement {
        host: String::new(),
        native: address.port(),
        redis: plan.redis_port.load(Ordering::Relaxed),
        redis_cluster: redis.slots.port(),
        redis_replica: as_replica.into_inner(),
        sentinel: redis.sentinel.port(),
        ..Announcement::default()
    });
    plan.port.store(address.port(), Ordering::Release);
    drop(io.spawn(Class::Foreground, session::listen(shard.clone(), native)));
    for (listener, port) in listeners {
        drop(io.spawn(Class::Foreground, shard.redis.clone().listen(listener, port)));
    }
    Ok(address)
}

/// Carries out what other cores send, until the node is stopped.
async fn read_mail(shard: &Rc<Shard>, plan: &Plan, told: &Cell<bool>, seen: &Cell<Option<u64>>) {
    let registry = plan.cluster.as_ref().and_then(|cluster| cluster.registry.clone());
    seen.set(Some(0));
    let (io, mut warm_ups) = (&shard.common.io, None);
    loop {
        match warm_ups {
            Some(_) => _ = io.within(Duration::from_millis(1), io.inbox()).await,
            None => io.inbox().await,
        }
        if let Some(registry) = &registry {
            seen.set(Some(registry.news()));
            shard.cluster.iter().for_each(|cluster| cluster.look_at_members());
        }
        if plan.stop.load(Ordering::Acquire) {
            told.set(true);
            if warm_ups.get_or_insert_with(|| WarmUps::begin(shard)).are_over(io, plan) {
                shard.common.close();
                return;
            }
        }
        if take_mail(shard) == MailEnd::Failed {
            shard.common.close();
            return;
        }
    }
}

#[derive(PartialEq)]
enum MailEnd {
    Taken,
    Failed,
}

/// All that has come in, in one pass.
fn take_mail(shard: &Rc<Shard>) -> MailEnd {
    let mut end = MailEnd::Taken;
    for core in 0..shard.common.mailbox.cores() {
        while let Some(mail) = shard.common.mailbox.pop(core) {
            match mail {
                Mail::Requests(requests) => {
                    carry_out_forwarded(shard, core as u16, &requests);
                    shard.common.mailbox.give_back_requests(core, requests);
                }
                Mail::NeedsRoom { ticket, bytes, form, body } => {
                    let ticket = shard.common.mailbox.claim(core, ticket, true);
                    shard.ask_again(core, ticket, bytes, form, body);
                }
                Mail::Replies(replies) => {
                    for (reply, frame) in replies.iter() {
                        let ticket = shard.common.mailbox.claim(core, reply.ticket, reply.last);
                        shard.common.answer_frame(&ticket, frame, reply.last);
                    }
                    shard.common.mailbox.give_back_replies(core, replies);
                }
                Mail::Connection { parcel, greeting, rest } => {
                    drop(shard.common.io.spawn(Class::Foreground, session::adopt(shard.clone(), parcel, greeting, rest)));
                }
                Mail::Letter(letter) => open_letter(shard, core, letter),
                Mail::Peer(peer) => {
                    if let Some(cluster) = &shard.cluster {
                        drop(shard.common.io.spawn(Class::Replication, replicate::adopt(cluster.clone(), peer)));
                    }
                }
                Mail::Learn(topology) => shard.cluster.iter().for_each(|cluster| cluster.adopt_topology(topology.clone())),
                Mail::Topology(topology) => learn_topology(shard, &topology),
                Mail::Namespaces(table) => shard.set_namespaces(table),
                Mail::CompareAnew => shard.cluster.iter().for_each(|cluster| cluster.compare_anew()),
                Mail::Opened(Err(_)) => end = MailEnd::Failed,
                Mail::Open(_) | Mail::LogsRead | Mail::Opened(Ok(_)) | Mail::Serve { .. } => {}
            }
        }
    }
    end
}

/// What the clients' side of another core says.
fn open_letter(shard: &Rc<Shard>, core: usize, letter: Box<dyn Letter>) {
    let letter: Box<dyn Any> = letter;
    let letter = match letter.downcast::<Message>() {
        Ok(message) => return shard.redis.crossing.hear(core as u16, *message),
        Err(other) => other,
    };
    let letter = match letter.downcast::<Notice>() {
        Ok(notice) => return shard.peers().expect("all cores have them").hear(core as u16, *notice),
        Err(other) => other,
    };
    let letter = match letter.downcast() {
        Ok(dealt) => return drop(shard.common.io.spawn(Class::Foreground, session::greet_dealt(shard.clone(), *dealt))),
        Err(other) => other,
    };
    shard.redis.open_letter(core, letter);
}

fn learn_topology(shard: &Shard, topology: &Arc<Topology>) {
    shard.cluster.iter().for_each(|cluster| cluster.learn_topology(topology));
}

/// Ends a turn of the core, and nothing else calls it: what all of its tasks left to send goes out, a send a connection, and the cores that
/// they wrote to are woken. True: there are answers that wait for others of their connection, or writes whose turn has come.
fn settle(shard: &Shard, has_worked: bool) -> bool {
    let any_wait = shard.common.pace.end_turn(shard.common.io.now(), &shard.common.engine, |later| shard.write_now(later));
    if let Some(cluster) = &shard.cluster {
        cluster.settle();
    }
    if let Some(journal) = shard.common.engine.journal() {
        journal.hold_after(shard.redis.store_notes(&|| journal.room_bytes()));
        if shard.redis.may_commit() {
            journal.end_turn();
        }
    }
    let any_left = shard.common.answers.flush(shard.common.io.now(), has_worked);
    if let Some(peers) = shard.peers() {
        peers.flush();
    }
    shard.common.mailbox.flush();
    any_wait || any_left
}

/// Answers what is under way, here and for the other cores, and lets connections go.
async fn drain(shard: &Rc<Shard>, plan: &Plan, replicas: Option<Task<()>>) {
    let io = &shard.common.io;
    let step = Duration::from_millis(1);
    io.end_hold_at(io.now().plus(DRAIN_MAX));
    if let Some(peers) = shard.peers() {
        peers.opened.raise();
        shard.redis.say_bye();
    }
    // Leaders hand over meanwhile.
    while replicas.as_ref().is_some_and(|replicas| !replicas.is_done()) {
        take_mail(shard);
        io.sleep(step).await;
    }
    let until = io.now().plus(DRAIN_MAX);
    io.within(Duration::from_secs(1), shard.redis.await_visitors()).await;
    while (shard.common.admit.waiting() > 0 || shard.redis.crossing.is_busy()) && io.now() < until {
        take_mail(shard);
        io.sleep(step).await;
    }
    plan.drained.fetch_add(1, Ordering::AcqRel);
    while plan.drained.load(Ordering::Acquire) < usize::from(plan.cores) && io.now() < until {
        take_mail(shard);
        io.sleep(step).await;
    }
    let conns: Vec<Rc<Conn>> = shard.common.connections.all().into_iter().map(|(conn, _)| conn).collect();
    while conns.iter().any(|conn| !conn.closed.get() && conn.out_bytes() > 0) && io.now() < until {
        io.sleep(step).await;
    }
    conns.iter().for_each(|conn| conn.close());
    if let Some(cluster) = &shard.cluster {
        standing::testify_at_stop(cluster).await;
    }
    shard.common.connections.all().iter().for_each(|(_, socket)| io.close_tls(socket));
}
