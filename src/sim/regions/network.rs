//! How the tools of `regions` reach nodes, and the operator's `region link`.

use crate::checks::final_look::Quiet;
use crate::cluster::{Pace, STUCK};
use ringkv_base::prng::Prng;
use ringkv_base::time::{Mono, WallMs};
use ringkv_client::{Answer, Data};
use ringkv_io::sim::World;
use ringkv_io::{Io, SocketAddr};
use ringkv_regions::link::{Candidate, plan};
use ringkv_regions::source;
use ringkv_regions::wire::Wire;
use ringkv_regions::words::{Ask, CELLS, Description, PIECE_BYTES};
use ringkv_wire::command::Command;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(2);
const AGAIN: Duration = Duration::from_millis(100);

/// One region, as its tools know it.
#[derive(Default)]
pub(super) struct Site {
    /// By node id, from 1 on.
    pub nodes: RefCell<Vec<SocketAddr>>,
    pub members: RefCell<Vec<u64>>,
    /// The nodes that no tool reaches, and until when.
    pub unseen: RefCell<BTreeMap<u64, Mono>>,
    /// The member id of each namespace, once the operator has linked it.
    pub linked: RefCell<BTreeMap<&'static str, u64>>,
    idle: RefCell<BTreeMap<u64, Vec<Quiet>>>,
}

pub(super) struct Network {
    pub io: Io,
    world: World,
    pub pace: Pace,
    pub sites: Vec<Site>,
    /// This region reaches no other one, and none reaches it.
    pub cut: Cell<Option<usize>>,
    /// Between two regions, one way.
    delay: Duration,
    /// Whether deliveries still go astray, and come again.
    pub is_rough: Cell<bool>,
    /// Whether many of them fail during that time.
    pub has_busy_sinks: Cell<bool>,
    /// All clusters have recovered from their faults.
    pub is_calm: Cell<bool>,
    /// A tool ends when this changes.
    pub generation: Cell<u64>,
    pub prng: RefCell<Prng>,
    pub shipped: Cell<u64>,
    /// For each namespace, sender and receiver: the highest resolved point that a shipper has told.
    pub resolved: RefCell<BTreeMap<(&'static str, usize, usize), WallMs>>,
    pub phantoms: RefCell<super::phantoms::Phantoms>,
    pub timeline: RefCell<Vec<String>>,
    pub faults: RefCell<BTreeMap<String, u64>>,
    pub failures: RefCell<Vec<String>>,
}

impl Network {
    pub(super) fn new(io: Io, world: &World, regions: usize, pace: Pace, mut prng: Prng) -> Network {
        let (sites, delay) = ((0..regions).map(|_| Site::default()).collect(), Duration::from_millis(prng.between(1, 40)));
        let (cut, has_busy_sinks, is_calm, generation, shipped, resolved, phantoms, timeline, faults, failures) = Default::default();
        let (world, is_rough, prng) = (world.clone(), Cell::new(true), RefCell::new(prng));
        Network {
            io,
            world,
            pace,
            sites,
            cut,
            delay,
            is_rough,
            has_busy_sinks,
            is_calm,
            generation,
            prng,
            shipped,
            resolved,
            phantoms,
            timeline,
            faults,
            failures,
        }
    }

    pub(super) fn note(&self, what: String) {
        self.timeline.borrow_mut().push(format!("{:>12.6} s  {what}", self.world.now().0 as f64 / 1e9));
    }

    pub(super) fn fail(&self, why: String) {
        self.note(format!("FAILED: {why}"));
        self.failures.borrow_mut().push(why);
    }

    pub(super) fn happened(&self, what: &str, has: bool) {
        *self.faults.borrow_mut().entry(what.to_owned()).or_default() += u64::from(has);
    }

    pub(super) fn has_happened(&self, what: &str) -> bool {
        self.faults.borrow().get(what).is_some_and(|count| *count > 0)
    }

    pub(super) fn one_in(&self, count: u64) -> bool {
        self.prng.borrow_mut().one_in(count)
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.prng.borrow_mut().below(bound)
    }

    pub(super) fn restart_tools(&self) {
        self.generation.update(|generation| generation + 1);
        self.note("the tools start again".to_owned());
    }

    /// Asks a core of a region's node, or any member.
    pub(super) async fn call(&self, region: usize, at: Option<source::Core>, ask: &Ask) -> source::Answer {
        let site = &self.sites[region];
        let node = at.map_or_else(|| *self.prng.borrow_mut().pick(&site.members.borrow()).expect("there are members"), |(node, _)| node);
        if site.unseen.borrow().get(&node).is_some_and(|until| self.io.now() < *until) {
            return Err("no route to the node".to_owned());
        }
        let (address, idle) = (site.nodes.borrow()[node as usize - 1], site.idle.borrow_mut().entry(node).or_default().pop());
        let (core, bytes) = (at.map_or_else(String::new, |(_, core)| core.to_string()), ask.encode());
        let exchange = async {
            let mut quiet = if let Some(quiet) = idle { quiet } else { Quiet::open(self.io.clone(), address).await? };
            quiet.set_patience(PATIENCE / 2);
            let words = Vec::from_iter([CELLS, core.as_bytes()].into_iter().chain(bytes.chunks(PIECE_BYTES)));
            let answer = quiet.ask(0, Command::Catalog { words: words.into() }).await?;
            site.idle.borrow_mut().entry(node).or_default().push(quiet);
            Ok(answer)
        };
        match self.io.within(PATIENCE, exchange).await.unwrap_or_else(|| Err("no answer in time".to_owned())) {
            Ok(Ok(Answer::Called(called))) => match called.data() {
                Ok(Data::Array(pieces)) => Ok(pieces
                    .into_iter()
                    .flat_map(|piece| if let Data::Bytes(bytes) = piece { bytes } else { panic!("a piece is {piece:?}") })
                    .collect()),
                other => panic!("cells are answered with {other:?}"),
            },
            Ok(Err(ringkv_client::ClientError::Failed { message, .. })) => Err(message),
            Ok(other) => Err(format!("{other:?}")),
            Err(why) => {
                site.idle.borrow_mut().remove(&node);
                Err(why)
            }
        }
    }

    /// The same from another region. A cut loses the request, or the answer.
    pub(super) async fn call_afar(&self, (from, to): (usize, usize), ask: &Ask) -> source::Answer {
        let cross = async || {
            self.io.sleep(self.delay).await;
            if self.cut.get().is_some_and(|cut| cut == from || cut == to) { Err("the regions are cut apart".to_owned()) } else { Ok(()) }
        };
        cross().await?;
        let answer = self.call(to, None, ask).await;
        cross().await.and(answer)
    }

    pub(super) async fn describe(&self, region: usize, name: &str) -> Result<Description, String> {
        Description::decode(&self.call(region, None, &Ask::Describe { name: name.to_owned() }).await?).map_err(|why| why.to_string())
    }

    /// The same from a node that knows the last link.
    pub(super) async fn describe_linked(&self, region: usize, name: &str) -> Result<Description, String> {
        let (map, id) = (self.describe(region, name).await?, self.sites[region].linked.borrow().get(name).copied());
        let others = self.sites.iter().filter_map(|site| site.linked.borrow().get(name).copied()).filter(|other| Some(*other) != id);
        let knows_all = id.is_none() || Some(map.ties.own.id) == id && others.into_iter().all(|other| map.ties.sink(other).is_some());
        if knows_all { Ok(map) } else { Err("the node does not know the last link".to_owned()) }
    }

    /// Tries until it works. It gives up only in calm times.
    pub(super) async fn insist<T>(&self, mut work: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
        let mut until = self.io.now().plus(STUCK);
        loop {
            until = if self.is_calm.get() { until } else { self.io.now().plus(STUCK) };
            match work().await {
                Err(_) if self.io.now() < until || !self.is_calm.get() => self.io.sleep(AGAIN).await,
                last => return last,
            }
        }
    }
}

/// Links the namespaces of the first `count` regions, and waits until each has what the others had. `replaces`: the last one joins anew.
pub(super) async fn link(network: Rc<Network>, names: Vec<&'static str>, count: usize, replaces: bool) -> Result<(), String> {
    for &name in &names {
        let mut all = Vec::new();
        for region in 0..count {
            let map = network.insist(async || network.describe_linked(region, name).await).await?;
            let must_join = replaces && region + 1 == count;
            all.push(Candidate {
                name: format!("region{}", region + 1),
                may_be_replaced: must_join || region > 0 && map.ties.own.id == 0,
                must_join,
                map,
            });
        }
        for (region, change) in plan(&all, || network.prng.borrow_mut().next_u64())? {
            let ask = Ask::Change { name: name.to_owned(), change };
            let map = network.insist(async || network.call(region, None, &ask).await).await?;
            network.sites[region].linked.borrow_mut().insert(name, Description::decode(&map).map_err(|why| why.to_string())?.ties.own.id);
        }
    }
    network.restart_tools();
    network.cut.set(None);
    network.resolved.borrow_mut().retain(|(_, from, to), _| ![*from, *to].contains(&(count - 1)));
    // After the first round, a majority of each vnode's owners knows the link. The second one brings what they had acknowledged until then.
    for _ in 0..2 {
        await_resolved(&network, &names, count).await?;
    }
    Ok(())
}

/// Waits until the first `count` regions have all that each other has acknowledged by now.
pub(super) async fn await_resolved(network: &Network, names: &[&'static str], count: usize) -> Result<(), String> {
    let now_ms = network.io.wall_ms() + network.pace.skew_ms;
    let ways = (0..count).flat_map(|from| (0..count).map(move |to| (from, to))).filter(|(from, to)| from != to);
    let ways = Vec::from_iter(ways.flat_map(|(from, to)| names.iter().map(move |name| (*name, from, to))));
    let is_behind = |way: &&(&str, usize, usize)| network.resolved.borrow().get(*way).is_none_or(|resolved_ms| *resolved_ms <= now_ms);
    let look = async || ways.iter().find(is_behind).map_or(Ok(()), |way| Err(format!("the resolved point of {way:?} does not advance")));
    network.insist(look).await
}
