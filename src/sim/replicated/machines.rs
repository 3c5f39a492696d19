//! Simulated machines for replicas of the databases and their clients: one core each, without plain values or gossip.

use super::clients::History;
use crate::faults::ages::draw_memtable_bytes;
use crate::scenario::small_engine;
use ringkv_base::limits::{CLOCK_SKEW_MS_MAX, GOSSIP_CLOCK_MS_MAX, RECLAIM_AFTER_MS};
use ringkv_base::prng::Prng;
use ringkv_cluster::groups::databases::Placement;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_databases::{Ended, Host, Replicas, Setup, live};
use ringkv_engine::EngineConfig;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId, World};
use ringkv_io::{Boxed, Class, Io, Socket, SocketAddr, Task};
use ringkv_peers::Peers;
use ringkv_peers::dial::{Attempt, Called, LinkWish, Network, connect_soon};
use ringkv_peers::inbox::ReplicaInbox;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::plan::{Plan, StartFailure};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// Nodes are the world's first machines.
fn address_of(node: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node as u8], 7400))
}

pub(crate) struct Machine {
    pub id: MachineId,
    /// 0: it has only clients.
    pub me: u64,
    pub placement: RefCell<Option<Arc<Placement>>>,
    pub blocked_leader: Cell<Option<u64>>,
    clock_off_ms: Cell<i64>,
    history: Rc<History>,
}

impl Machine {
    pub(crate) fn new(world: &World, me: u64, history: &Rc<History>) -> Rc<Machine> {
        let id =
            world.add_machine(Faults { sync_us: 500 + world.random_u64() % 4_000, net_us: 300, chunk_one_in: 20, ..Faults::default() });
        Rc::new(Machine {
            id,
            me,
            placement: RefCell::default(),
            blocked_leader: Cell::new(None),
            clock_off_ms: Cell::new(0),
            history: history.clone(),
        })
    }

    /// Starts a core for clients.
    pub(crate) fn watcher(self: Rc<Machine>) -> Rc<LeaderWatcher> {
        let io = self.history.world.spawn_core(self.id, 0, &Wakers::new(1));
        let watcher = self.peers(&io).watcher.clone();
        super::port::open(&watcher);
        watcher
    }

    fn peers(self: Rc<Machine>, io: &Io) -> Rc<Peers> {
        let network = Rc::new(Dialler { io: io.clone(), machine: self });
        let peers = Peers::new(io, network, Arc::default(), 1, Box::new(|_, _| unreachable!("there is no other core")));
        let flushed = peers.clone();
        io.set_turn_end(Box::new(move |_| {
            flushed.flush();
            false
        }));
        peers
    }

    pub(crate) fn set_clock_off(&self, ms: i64) {
        self.clock_off_ms.set(ms);
        self.history.world.set_wall_offset_ms(self.id, ms);
    }
}

impl Host for Machine {
    fn clock_trouble(&self) -> Option<String> {
        (self.clock_off_ms.get().unsigned_abs() > CLOCK_SKEW_MS_MAX).then(|| "its clock is off".to_owned())
    }

    fn folder_trouble(&self) -> Option<String> {
        None
    }

    fn warn(&self, sentence: &str) {
        self.history.note(&format!("node {}: {sentence}", self.me));
    }

    fn blocked_leader(&self) -> Option<u64> {
        self.blocked_leader.get()
    }
}

/// The hello of a link is one byte each way: the id of the node that dials with its wish, and whether that is granted.
struct Dialler {
    io: Io,
    machine: Rc<Machine>,
}

impl Network for Dialler {
    fn me(&self) -> u64 {
        self.machine.me
    }

    fn address(&self, node: u64) -> Option<SocketAddr> {
        Some(address_of(node))
    }

    fn placement(&self, _: GroupId) -> Option<Arc<Placement>> {
        self.machine.placement.borrow().clone()
    }

    fn why_refused(&self) -> Option<String> {
        self.machine.clock_trouble().filter(|_| self.machine.clock_off_ms.get().unsigned_abs() > GOSSIP_CLOCK_MS_MAX)
    }

    fn call(&self, node: u64, wish: LinkWish) -> Boxed<'_, Attempt> {
        let greeted = async move {
            let socket = connect_soon(&self.io, address_of(node)).await?;
            self.io.send(&socket, vec![(self.me() << 4 | wish.id()) as u8]).await.ok()?;
            let answer = self.io.receive_chunk(&socket).await.ok()??;
            Some(Called { socket, rest: answer[1..].to_vec() })
        };
        Box::pin(async { greeted.await.ok_or(None) })
    }
}

async fn listen(io: Io, me: u64, peers: Rc<Peers>) {
    let greet = async |io: Io, socket: Socket, peers: Rc<Peers>| {
        let hello = u64::from(io.receive_chunk(&socket).await.ok()??[0]);
        io.send(&socket, vec![1]).await.ok()?;
        peers.take_connection(hello >> 4, LinkWish::of_id(hello & 0xF)?, socket, Vec::new());
        Some(())
    };
    let Ok(listener) = io.listen(address_of(me)).await else { return };
    while let Ok((socket, _)) = io.accept(&listener).await {
        drop(io.spawn(Class::Foreground, greet(io.clone(), socket, peers.clone())));
    }
}

/// A machine with a replica.
pub(crate) struct Node {
    pub machine: Rc<Machine>,
    /// It is started whenever it does not run.
    pub is_wanted: bool,
    /// The size of its memtables. Where time passes, each start draws a multiple of it.
    pub memtable_bytes: usize,
    plan: Arc<Plan>,
    inbox: Rc<ReplicaInbox>,
    life: Option<Task<Result<(), StartFailure>>>,
}

impl Node {
    pub(crate) fn new(machine: Rc<Machine>, prng: &mut Prng) -> Node {
        let (writer, forget_after_ms) = (machine.me as u16, Some(10_000));
        let engine = EngineConfig { writer, forget_after_ms, reclaim_after_ms: RECLAIM_AFTER_MS, ..small_engine(prng, 1) };
        let plan = Arc::new(Plan::of_replica("/databases".into(), address_of(machine.me), 4 << 20, engine));
        Node { machine, is_wanted: true, memtable_bytes: plan.engine.memtable_bytes, plan, inbox: Rc::default(), life: None }
    }

    /// Starts the node, unless it runs.
    ///
    /// # Errors
    /// It has failed, or has not given back its memory.
    pub(crate) fn keep_alive(&mut self) -> Result<(), String> {
        let (machine, world) = (self.machine.clone(), &self.machine.history.world);
        if world.cores(machine.id) > 0 {
            return Ok(());
        }
        let last = self.life.take().and_then(|life| life.take_result()).transpose().map_err(|why| format!("node {}: {why}", machine.me))?;
        if last.is_some() && Arc::strong_count(&self.plan) > 1 {
            return Err(format!("node {}: a life has ended, and its shard or replica is still in memory", machine.me));
        }
        if self.is_wanted {
            machine.warn("begins");
            let Plan { data, listen: address, memory_bytes, engine, .. } = &*self.plan;
            let memtable_bytes = match machine.history.calendar.is_on() {
                true => draw_memtable_bytes(&mut Prng::new(world.random_u64()), self.memtable_bytes),
                false => self.memtable_bytes,
            };
            self.plan =
                Arc::new(Plan::of_replica(data.clone(), *address, *memory_bytes, EngineConfig { memtable_bytes, ..engine.clone() }));
            let (plan, resources) = (self.plan.clone(), Replicas::alike(&self.plan, self.plan.engine.clone()).resources);
            self.life = Some(world.start(machine.id, 0, &Wakers::new(1), |io| {
                let peers = machine.clone().peers(&io);
                drop(io.spawn(Class::Foreground, listen(io.clone(), machine.me, peers.clone())));
                self.inbox = peers.open(FIRST);
                let (nodes, watcher, inbox) = (peers.watcher.nodes.clone(), peers.watcher.clone(), self.inbox.clone());
                live(io, Setup { plan, nodes, watcher, host: machine, inbox, resources, last_life: Ended::Again })
            }));
        }
        Ok(())
    }

    /// It loses its power, or is killed.
    pub(crate) fn fall(&mut self, is_power: bool) {
        let world = &self.machine.history.world;
        if is_power {
            world.crash(self.machine.id)
        } else {
            world.kill(self.machine.id)
        }
        (self.life, self.is_wanted) = (None, false);
    }

    /// It loses its power, and starts again on an empty folder.
    pub(crate) fn lose_disk(&mut self) {
        self.fall(true);
        let Plan { listen, memory_bytes, engine, .. } = &*self.plan;
        self.plan = Arc::new(Plan::of_replica("/emptied".into(), *listen, *memory_bytes, engine.clone()));
        self.is_wanted = true;
    }

    pub(crate) fn stop(&mut self) {
        self.inbox.stop();
        self.is_wanted = false;
    }
}
