//! Gossip in a simulated cluster: each node has the production shell of `control::gossip`, and this carries its datagrams and streams.
//!
//! A datagram is lost, repeated and delayed for itself; what a cut link or a fallen node would have to take in is lost, streams included.
//! As in life a node's gossip ends with its process and knows nobody when that begins again.

use crate::cluster::{GOSSIP_PORT, PORT, Run, gossip_address, key};
use ringkv_base::limits::PEER_VERSION_MIN;
use ringkv_base::prng::Prng;
use ringkv_base::time::Mono;
use ringkv_cluster::gossip::member::{Address, Profile, Rack, Versions};
use ringkv_cluster::gossip::{Me, Now, Timing};
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_cluster::topology::NodeSpec;
use ringkv_control::gossip::{GossipSetup, Shell, Todo, to_address};
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId, World};
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_runtime::plan::Plan;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// Who begins is noticed within this time.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A datagram takes this long at most.
const DELAY_US_MAX: u64 = 3_000;

/// What a datagram meets in one seed.
#[derive(Clone, Copy, Debug, Default)]
struct Weather {
    /// Of a thousand.
    pub lost: u64,
    pub twice: u64,
    /// None at all comes through, nor a stream, as where a firewall is in the way: nodes know of each other by their links alone.
    pub is_blocked: bool,
}

impl Weather {
    /// Half of the seeds lose and repeat some, where anything befalls the network; in half nothing comes through.
    fn draw(prng: &mut Prng, is_rough: bool) -> Weather {
        let is_lossy = is_rough && prng.one_in(2);
        let mut up_to = |most: u64| if is_lossy { prng.below(most) } else { 0 };
        let (lost, twice) = (up_to(50), up_to(50));
        Weather { lost, twice, is_blocked: is_rough && prng.one_in(2) }
    }
}

/// What is on its way.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Datagram(Vec<u8>),
    /// One asks another for its table over a stream.
    Question(Vec<u8>),
    Answer(Vec<u8>),
}

/// When it arrives, a number that orders what arrives together, from whom and to whom.
type Queued = (Mono, u64, SocketAddr, SocketAddr, Event);

/// Gossip of one life of a node.
struct Speaker {
    shell: Shell,
    registry: Arc<MemberRegistry>,
    machine: MachineId,
    cores: usize,
    /// Of the registry's news its cores were woken for.
    woken_for: u64,
}

struct Sky {
    world: World,
    prng: Prng,
    weather: Weather,
    speakers: BTreeMap<SocketAddr, Speaker>,
    queue: BinaryHeap<Reverse<Queued>>,
    order: u64,
    lost: u64,
    carried: u64,
    was_blocked: bool,
}

/// Carries the gossip of a run's nodes.
#[derive(Clone)]
pub(crate) struct Air(Rc<RefCell<Sky>>);

impl Air {
    pub(crate) fn draw(world: &World, prng: &mut Prng, is_rough: bool) -> Air {
        let (weather, prng) = (Weather::draw(prng, is_rough), prng.fork());
        let (world, speakers, queue) = (world.clone(), BTreeMap::new(), BinaryHeap::new());
        Air(Rc::new(RefCell::new(Sky {
            world,
            prng,
            weather,
            speakers,
            queue,
            order: 0,
            lost: 0,
            carried: 0,
            was_blocked: weather.is_blocked,
        })))
    }

    /// From here on nothing is lost or comes twice.
    pub(crate) fn clear(&self) {
        self.0.borrow_mut().weather = Weather::default();
    }

    /// Until the weather cleared nothing came through.
    pub(crate) fn was_blocked(&self) -> bool {
        self.0.borrow().was_blocked
    }

    /// Datagrams that arrived, and that were lost.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let sky = self.0.borrow();
        (sky.carried, sky.lost)
    }

    /// A node's process begins.
    fn begin(&self, machine: MachineId, cores: usize, setup: GossipSetup) {
        let mut sky = self.0.borrow_mut();
        let (local, registry, seed) = (setup.listen, setup.registry.clone(), sky.prng.next_u64());
        let shell = Shell::new(setup, local, sky.now(machine), seed);
        sky.speakers.insert(local, Speaker { shell, registry, machine, cores, woken_for: 0 });
    }

    /// One asks another over a stream, whether or not its own gossip has begun; none where nobody answers.
    pub(crate) fn ask(&self, machine: MachineId, to: SocketAddr, question: &[u8]) -> Option<Vec<u8>> {
        let sky = &mut *self.0.borrow_mut();
        let speaker = sky.speakers.get(&to)?;
        let is_there = sky.world.is_up(speaker.machine) && sky.world.cores(speaker.machine) > 0;
        let is_open = !sky.weather.is_blocked && !sky.world.is_cut(machine, speaker.machine) && !sky.world.is_cut(speaker.machine, machine);
        let from = gossip_address(machine);
        (is_there && is_open).then(|| sky.speak(to, |shell, now| shell.take_stream(now, from, question))).flatten()
    }

    /// Carries on until the world ends; on a machine of its own.
    pub(crate) async fn run(self, io: Io) {
        loop {
            let at = self.0.borrow_mut().step();
            io.sleep(at.since(io.now()).clamp(Duration::from_micros(50), LOOK_EVERY)).await;
        }
    }
}

impl Sky {
    fn now(&self, machine: MachineId) -> Now {
        Now { mono: self.world.now(), wall_ms: self.world.wall_ms(machine) }
    }

    /// Does what is due; when the next is.
    fn step(&mut self) -> Mono {
        let now = self.world.now();
        let world = &self.world;
        self.speakers.retain(|_, speaker| world.is_up(speaker.machine) && world.cores(speaker.machine) > 0);
        // What has come is taken in before a tick: an unread answer must not become a suspicion.
        while self.queue.peek().is_some_and(|Reverse((at, ..))| *at <= now) {
            let Reverse((_, _, from, to, event)) = self.queue.pop().expect("just seen");
            self.deliver(from, to, event);
        }
        let due: Vec<SocketAddr> = self.speakers.iter().filter(|(_, speaker)| speaker.shell.wakes_at() <= now).map(|(at, _)| *at).collect();
        for at in due {
            self.speak(at, |shell, now| (None, shell.tick(now)));
        }
        let ticks = self.speakers.values().map(|speaker| speaker.shell.wakes_at()).min();
        let next = self.queue.peek().map(|Reverse((at, ..))| *at);
        ticks.into_iter().chain(next).min().unwrap_or(now.plus(LOOK_EVERY))
    }

    fn deliver(&mut self, from: SocketAddr, to: SocketAddr, event: Event) {
        match event {
            Event::Datagram(bytes) => {
                self.carried += 1;
                self.speak(to, |shell, now| (None, shell.take_datagram(now, from, &bytes)));
            }
            Event::Question(bytes) => {
                let answer = self.speak(to, |shell, now| shell.take_stream(now, from, &bytes));
                if let Some(answer) = answer {
                    self.send(to, from, Event::Answer(answer));
                }
            }
            Event::Answer(bytes) => _ = self.speak(to, |shell, now| (None, shell.take_stream(now, from, &bytes).1)),
        }
    }

    /// One call of a node's shell and what follows from it; nothing where the node has fallen.
    fn speak(&mut self, at: SocketAddr, call: impl FnOnce(&mut Shell, Now) -> (Option<Vec<u8>>, Todo)) -> Option<Vec<u8>> {
        let now = self.now(self.speakers.get(&at)?.machine);
        let speaker = self.speakers.get_mut(&at)?;
        let (answer, Todo { sends, syncs }) = call(&mut speaker.shell, now);
        let questions: Vec<_> = syncs.into_iter().map(|with| (with, speaker.shell.sync_request(now))).collect();
        let (news, machine, cores) = (speaker.registry.news(), speaker.machine, speaker.cores);
        if std::mem::replace(&mut speaker.woken_for, news) != news {
            (0..cores).for_each(|core| self.world.wake(machine, core));
        }
        sends.into_iter().for_each(|(to, bytes)| self.send(at, to, Event::Datagram(bytes)));
        questions.into_iter().for_each(|(with, bytes)| self.send(at, with, Event::Question(bytes)));
        answer
    }

    fn send(&mut self, from: SocketAddr, to: SocketAddr, event: Event) {
        let ends = self.speakers.get(&from).zip(self.speakers.get(&to));
        let is_open = !self.weather.is_blocked && ends.is_some_and(|(from, to)| !self.world.is_cut(from.machine, to.machine));
        let is_datagram = matches!(event, Event::Datagram(_));
        let is_lost = is_datagram && self.prng.below(1_000) < self.weather.lost;
        if !is_open || is_lost {
            self.lost += u64::from(is_lost);
            return;
        }
        if let Event::Datagram(bytes) = &event
            && self.prng.below(1_000) < self.weather.twice
        {
            self.queue(from, to, Event::Datagram(bytes.clone()));
        }
        self.queue(from, to, event);
    }

    fn queue(&mut self, from: SocketAddr, to: SocketAddr, event: Event) {
        let at = self.world.now().plus(Duration::from_micros(self.prng.between(50, DELAY_US_MAX)));
        self.order += 1;
        self.queue.push(Reverse((at, self.order, from, to, event)));
    }
}

impl Run {
    /// Starts the task that carries datagrams, if the run has gossip.
    pub(crate) fn carry_gossip(&self) {
        if let Some(air) = self.air.clone() {
            let io = self.world.spawn_core(self.world.add_machine(Faults::default()), 0, &Wakers::new(1));
            drop(io.spawn(Class::Foreground, air.run(io.clone())));
        }
    }

    /// As `node` does, before its shards have replayed their logs.
    pub(crate) fn begin_gossip(&mut self, node: usize, plan: &Plan) {
        let registry = plan.cluster.as_ref().and_then(|cluster| cluster.registry.clone());
        let Some((air, registry)) = self.air.as_ref().zip(registry) else { return };
        let (machine, said) = (self.nodes[node].machine, self.said.clone());
        let setup = GossipSetup {
            listen: gossip_address(machine),
            cluster: self.founding.cluster(),
            vnodes: self.founding.vnodes(),
            key: key(),
            me: self.gossip_me(node),
            seeds: self.seeds_of(node),
            timing: Timing::default(),
            registry,
            figures: Arc::default(),
            warn: Arc::new(move |what| said.lock().unwrap_or_else(PoisonError::into_inner).push(what.to_owned())),
        };
        air.begin(machine, usize::from(self.specs[node].cores), setup);
    }

    /// The founders' first addresses. If no member is left at any of them, the operator gives a new node those of today's members.
    fn seeds_of(&self, node: usize) -> Vec<Address> {
        let (known, founders) = (self.operator.known(), self.founding.nodes());
        let members = known.nodes().iter().map(|member| member.spec.id as usize - 1).filter(|member| !self.nodes[*member].is_dead);
        let current = Vec::from_iter(members.map(|member| at(&self.specs[member], GOSSIP_PORT)));
        let first = Vec::from_iter(founders.iter().map(|founder| at(&founder.spec, GOSSIP_PORT)));
        let is_new = known.index_of(node as u64 + 1).is_none();
        if is_new && !first.iter().any(|seed| current.contains(seed)) { current } else { first }
    }

    pub(crate) fn gossip_me(&self, node: usize) -> Me {
        let spec = &self.specs[node];
        let versions = Versions { min: PEER_VERSION_MIN, max: self.nodes[node].knows };
        let profile = Profile {
            native: at(spec, PORT),
            gossip: at(spec, GOSSIP_PORT),
            cores: spec.cores,
            weight: spec.weight,
            rack: Rack::new(&spec.rack).expect("it is short"),
            protocol: versions,
            format: versions,
        };
        Me { node: spec.id, profile }
    }
}

fn at(spec: &NodeSpec, port: u16) -> Address {
    to_address(SocketAddr::new(spec.native.parse::<SocketAddr>().expect("an address").ip(), port))
}
