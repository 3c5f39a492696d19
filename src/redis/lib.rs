//! The Redis port: its clients, its databases, and who listens for what. This crate is internal to ringkv and has no stable API.
//!
//! It does not know Raft. A write gives a receipt, and its answer waits for that. A partition that lies elsewhere takes jobs, and its
//! leader may change.
//!
//! Each core has one [`Redis`] for its clients, and one more for each group that it leads. `life` has the calls that drive them.
//!
//! | module | contents |
//! | --- | --- |
//! | `life`, `node` | what a core calls here; what is called there |
//! | `session`, `client`, `port` | the port: connections, requests, replies, rights |
//! | `partition` | where commands run on data, whoever has sent them |
//! | `blocking` | clients that wait for data, and how they get it |
//! | `pubsub` | Pub/Sub, keyspace notifications and client-side caching |
//! | `jobs`, `routing` | in a cluster: how commands reach the leader of a partition, and which leader or replica serves them |
//! | `cores` | messages between cores, and between groups |
//! | `server`, `settings`, `stats` | INFO, CONFIG, CLIENT, SLOWLOG and the like |
//! | `feed` | the command FEED, the stream `__feed__`, and their metrics |
//! | `functions` | the scripts and functions of a node |
//! | `spread`, `swap`, `target` | DATABASE; SWAPDB; the server to which MIGRATE sends keys |
//! | `calls`, `sentinel` | Redis commands of native clients; the Sentinel port |

mod blocking;
pub mod calls;
pub mod client;
mod cores;
mod feed;
mod functions;
pub mod jobs;
mod life;
pub mod node;
mod partition;
mod port;
mod pubsub;
pub mod routing;
mod sentinel;
mod server;
pub mod session;
mod settings;
pub mod spread;
mod stats;
mod swap;
mod target;

pub use client::Port;
pub use sentinel::answers::SUBCOMMANDS as SENTINEL_WORDS;

pub use routing::port_choice::first_choice;

use client::Clients;
use cores::words::Pairs;
use jobs::lanes::Lanes;
use jobs::lanes::LocalLeader;
use pubsub::channels::Channels;
use pubsub::post::{HOST, Post};
use ringkv_base::record::NamespaceId;
use ringkv_base::time::WallMs;
use ringkv_cluster::groups::GroupId;
use ringkv_command::db::CommandError;
use ringkv_command::table::{CommandSpec, Flag};
use ringkv_io::host::usage::wall_us;
use ringkv_keyspace::crossing::Crossing;
use ringkv_keyspace::databases::Databases;
use ringkv_keyspace::figures::{Count, Figures};
use ringkv_keyspace::leading::Leading;
use ringkv_keyspace::places::volume_of;
use ringkv_keyspace::readers::follower::Follower;
use ringkv_keyspace::shared::Shared;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::Common;
use ringkv_script::Scripts;
use ringkv_wire::resp::Args;
use settings::Source;
use std::cell::{Cell, OnceCell};
use std::rc::{Rc, Weak};

/// One core's part of the Redis port, or the leader of one group. A single node uses both `port` and `partition`. In a cluster, a core
/// uses only its `port`, and a leader only its `partition`. The other fields serve both.
pub struct Redis {
    pub common: Rc<Common>,
    pub databases: Rc<Databases>,
    pub shared: Rc<Shared>,
    pub crossing: Rc<Crossing>,
    port: port::PortState,
    partition: partition::state::Partition,
    pub(crate) clients: Rc<Clients>,
    pub(crate) channels: Rc<Channels>,
    /// Which clients cache which keys.
    pub(crate) tracking: pubsub::tracking::Tracking,
    pub(crate) pause: client::pause::Pause,
    pub(crate) settings: settings::Settings,
    pub figures: Rc<Figures>,
    /// The last answer to TIME.
    told_us: Cell<u64>,
    pub(crate) started_ms: WallMs,
    pub(crate) monitors: stats::monitor::Monitors,
    pub(crate) profiler: stats::measure::Profiler,
    /// Open questions to other cores.
    pub(crate) asked: cores::words::Questions,
    /// How often the first group has said that the functions have changed.
    functions_forgotten: Cell<u64>,
    /// How many scripts its clients have brought.
    learned: Cell<u64>,
    pub(crate) post: Rc<Post>,
    /// Set at a node of a cluster, whose databases lie at the leaders of their groups.
    pub lanes: Option<Rc<Lanes>>,
    node: OnceCell<Weak<dyn node::Node>>,
    feed: feed::Feed,
}

impl Redis {
    /// `settings` are those of the operator. `leading` is set at the leader of a cluster's group.
    pub fn new(databases: Rc<Databases>, leading: Option<Leading>, lanes: Option<Rc<Lanes>>, now_ms: WallMs, settings: &Pairs) -> Redis {
        let shared = databases.shared.clone();
        let clients = Rc::new(Clients::new(&shared, lanes.as_ref().map_or(0, |lanes| lanes.watcher.nodes.me())));
        let post = Rc::new(Post::new(&shared.common, &clients.in_transit));
        let exposure = routing::exposure::Exposure(lanes.as_ref().map(|lanes| lanes.watcher.clone()));
        let channels = Rc::new(Channels::new(&shared.common, &post, exposure));
        let redis = Redis {
            common: shared.common.clone(),
            crossing: Crossing::new(&databases, leading),
            port: Default::default(),
            partition: Default::default(),
            tracking: pubsub::tracking::Tracking::new(&clients, &channels),
            pause: Default::default(),
            clients,
            channels,
            settings: settings::Settings::new(&databases),
            figures: shared.figures.clone(),
            told_us: Cell::new(0),
            started_ms: now_ms,
            monitors: stats::monitor::Monitors::new(&shared, &post),
            profiler: stats::measure::Profiler::new(&shared),
            asked: cores::words::Questions::default(),
            functions_forgotten: Cell::new(0),
            learned: Cell::new(0),
            post,
            lanes,
            node: OnceCell::new(),
            feed: feed::Feed::default(),
            databases,
            shared,
        };
        redis.settings.change(settings, Source::Operator).expect("the configuration was checked");
        redis
    }

    /// Says who takes the jobs of a group on this core.
    pub fn set_leader(self: &Rc<Redis>, group: GroupId, leader: Option<&Rc<Redis>>) {
        let Some(lanes) = &self.lanes else { return };
        self.port.leaders.borrow_mut().remove(&group);
        if let Some(leader) = leader {
            self.port.leaders.borrow_mut().insert(group, Rc::downgrade(leader));
            let host = leader.partition.host.get_or_init(|| Rc::downgrade(self));
            leader.post.host.get_or_init(|| host.clone());
        }
        lanes
            .leaders
            .replace(self.port.leaders.borrow().iter().map(|(group, leader)| (*group, leader.clone() as Weak<dyn LocalLeader>)).collect());
        self.show_scripts_of_leaders();
    }

    /// Clients may read there after READONLY, as long as it lives.
    pub fn set_follower(&self, group: GroupId, follower: &Rc<Follower>) {
        if let Some(lanes) = &self.lanes {
            lanes.followers.borrow_mut().insert(group, Rc::downgrade(follower));
        }
    }

    fn leader_of(&self, group: GroupId) -> Option<Rc<Redis>> {
        self.port.leaders.borrow().get(&group)?.upgrade()
    }

    fn node(&self) -> Rc<dyn node::Node> {
        self.node.get().and_then(Weak::upgrade).expect("a node outlives its clients")
    }

    /// In a cluster: the watcher of the first group, which has the others.
    fn first_watcher(&self) -> Option<&Rc<LeaderWatcher>> {
        Some(&self.lanes.as_ref()?.watcher)
    }

    /// This node's id in its cluster; 0 for a single node.
    pub fn me(&self) -> u64 {
        self.first_watcher().map_or(0, |watcher| watcher.nodes.me())
    }

    /// Whether the databases lie at the leaders of their groups.
    fn has_databases_elsewhere(&self) -> bool {
        self.lanes.is_some()
    }

    /// Whether CLIENT PAUSE or MONITOR is on.
    #[inline]
    pub fn is_paused_or_monitored(&self) -> bool {
        self.pause.is_on() || self.monitors.is_on()
    }

    /// Whether a command on keys must pass its client's session before any partition gets it. Most fail one test of their flags.
    #[inline(always)]
    pub fn needs_session(&self, row: &CommandSpec, args: Args<'_>) -> bool {
        row.has_flag(Flag::ReadsFeed) && feed::reads_feed(row, args)
    }

    pub fn leaders(&self) -> Vec<Rc<Redis>> {
        self.port.leaders.borrow().values().filter_map(Weak::upgrade).collect()
    }

    fn host(&self) -> Option<Rc<Redis>> {
        self.partition.host.get()?.upgrade()
    }

    /// A leader on this core follows its monitors.
    pub(crate) fn show_scripts_of_leaders(&self) {
        self.leaders().iter().for_each(|leader| leader.monitors.set_elsewhere(HOST, self.monitors.is_on().into()));
    }

    /// CONFIG RESETSTAT.
    fn reset_stats(&self) {
        self.profiler.times.reset();
        self.figures.reset();
        self.leaders().iter().for_each(|leader| leader.reset_stats());
    }

    /// The time of day in microseconds. It never goes back, also where the clock was set back.
    fn time_us(&self) -> u64 {
        self.told_us.set(wall_us().max(self.told_us.get() + 1));
        self.told_us.get()
    }

    /// The scripts of this core.
    ///
    /// # Errors
    /// There is no memory for the machine that runs them.
    fn scripts(&self) -> Result<&Scripts, CommandError> {
        self.shared.scripting.machine()
    }

    /// Called when a key has expired. Clients are notified in a later turn.
    pub(crate) fn on_expired(&self, namespace: NamespaceId, key: &[u8]) {
        let owner = volume_of(namespace).and_then(|volume| self.databases.parts_of(volume).find(|part| part.owns(key)));
        let Some(index) = owner.or_else(|| self.databases.parts_of(volume_of(namespace)?).next()).map(|part| part.index) else { return };
        self.figures.add(Count::Expired, 1);
        if let Some(owner) = owner {
            owner.record_expiry(key);
        }
        self.shared.kept.borrow_mut().expire_head(index, key, self.shared.reclaim_ms());
        let is_tracked = || self.tracking.is_on();
        if self.shared.events.borrow().contains('x') || self.partition.waiters.of(index).has_group_at(key) || is_tracked() {
            self.partition.expired.borrow_mut().push((index, key.to_vec()));
            self.partition.has_expired.raise();
        }
    }
}
