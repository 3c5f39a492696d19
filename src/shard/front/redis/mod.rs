//! The Redis port: its clients, its databases, and who listens for what.
//!
//! | files | what they have |
//! | --- | --- |
//! | `session`, `client` | connections: requests, answers, transactions |
//! | `tell` | what clients hear of commits: messages, events of keys |
//! | `wait`, `serve` | clients that wait for data, and how they get it |
//! | `channels`, `tracking`, `unread` | messages; clients that keep copies of keys; what clients leave unread |
//! | `swap`, `target` | SWAPDB; another server, to which MIGRATE sends keys |
//! | `spread` | the command that spreads a database over the cores |
//! | `functions` | scripts and functions of a node |
//! | `relay`, `relayed`, `stored_scripts` | in a cluster: clients of other nodes than the leader, and what the next leader needs for them |
//! | `router`, `shared_lines`, `groups` | in a cluster with a spread database: where commands go, and what the groups tell each other |
//! | `nearest` | in a cluster: reads of a strict namespace that any replica may answer |
//! | `slot_map` | what clients of Redis Cluster are told about slots |
//! | `sentinel` | what clients of Redis Sentinel are told |
//! | `ask` | what cores ask each other |
//! | `server`, `settings`, `facts` | answers about the server; what CONFIG knows; figures for INFO |
//! | `origins` | at the leader of a cluster: the clients of each node are counted apart |
//! | `operate` | what operators ask of all cores: `pause` and `monitor` |
//! | `measure` | how long commands take: `times`, `slowlog` and `latency` |

pub(crate) mod ask;
pub(crate) mod calls;
pub(crate) mod changes;
pub(crate) mod channels;
pub(crate) mod client;
pub(crate) mod count;
pub(crate) mod facts;
pub(crate) mod functions;
mod groups;
pub(crate) mod latency;
mod local_reads;
pub(crate) mod measure;
pub(crate) mod monitor;
pub(crate) mod nearest;
pub(crate) mod operate;
pub mod origins;
pub(crate) mod pause;
pub(crate) mod put_back;
mod redirects;
pub(crate) mod relay;
pub(crate) mod relayed;
mod router;
pub(crate) mod secrets;
pub(crate) mod sentinel;
pub(crate) mod serve;
pub(crate) mod server;
pub mod session;
pub(crate) mod settings;
pub(crate) mod shared_lines;
mod slot_map;
pub(crate) mod slowlog;
pub(crate) mod spread;
pub(crate) mod stored_scripts;
pub(crate) mod swap;
pub(crate) mod target;
pub(crate) mod tell;
pub(crate) mod times;
pub(crate) mod tracking;
pub(crate) mod unread;
pub mod upstream;
pub(crate) mod wait;
pub(crate) mod words;

use channels::Channels;
use client::Clients;
use ringkv_base::record::NamespaceId;
use ringkv_base::time::WallMs;
use ringkv_cluster::groups::FIRST;
use ringkv_command::db::CommandError;
use ringkv_io::signal::Signal;
use ringkv_io::usage::wall_us;
use ringkv_keyspace::crossing::Crossing;
use ringkv_keyspace::databases::Databases;
use ringkv_keyspace::export::Exports;
use ringkv_keyspace::figures::{Count, Figures};
use ringkv_keyspace::leading::Leading;
use ringkv_keyspace::places::volume_of;
use ringkv_keyspace::shared::Shared;
use ringkv_runtime::Common;
use ringkv_script::Scripts;
use settings::Source;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use words::Pairs;

/// One core's part of the Redis port: its databases, its clients, and what they wait for or subscribe to.
pub struct Redis {
    pub(crate) common: Rc<Common>,
    pub(crate) databases: Rc<Databases>,
    pub shared: Rc<Shared>,
    pub(crate) crossing: Rc<Crossing>,
    pub(crate) swaps: changes::Swaps,
    pub(crate) exports: Exports,
    pub(crate) clients: Rc<Clients>,
    pub(crate) channels: Rc<Channels>,
    /// Which clients cache which keys.
    pub(crate) tracking: tracking::Tracking,
    pub(crate) waiters: wait::Waiters,
    /// Calls of native clients.
    pub(crate) calls: calls::Calls,
    pub(crate) settings: settings::Settings,
    pub(crate) figures: Rc<Figures>,
    /// The last answer to TIME.
    told_us: Cell<u64>,
    /// The Sentinel port has named this node for want of a leader, and subscribers have not heard of one since.
    is_stand_in: Cell<bool>,
    pub(crate) started_ms: WallMs,
    function_changes: changes::Changes,
    /// Expired keys, with the indexes of their databases, of which clients have not been notified yet.
    expired: RefCell<Vec<(u16, Vec<u8>)>>,
    has_expired: Signal,
    pub(crate) pause: pause::Pause,
    pub(crate) monitors: monitor::Monitors,
    pub(crate) profiler: measure::Profiler,
    /// Open questions to other cores.
    pub(crate) asked: words::Questions,
    /// At a node of a cluster: the lines that its clients share.
    pub(crate) shared_lines: Rc<shared_lines::SharedLines>,
    /// How often the first group has said that the functions have changed.
    functions_forgotten: Cell<u64>,
}

impl Redis {
    /// `settings` are those of the operator. `leading` is set at the leader of a cluster's group.
    pub(crate) fn new(databases: Rc<Databases>, leading: Option<Leading>, now_ms: WallMs, settings: &Pairs) -> Redis {
        let shared = databases.shared.clone();
        let group = leading.as_ref().map_or(FIRST, |leading| leading.nodes.group());
        let (clients, channels) = (Rc::new(Clients::new(&shared, group)), Rc::new(Channels::new(&shared.common, group != FIRST)));
        let redis = Redis {
            common: shared.common.clone(),
            crossing: Crossing::new(&databases, leading),
            swaps: Default::default(),
            exports: Exports::default(),
            tracking: tracking::Tracking::new(&clients, &channels),
            clients,
            channels,
            waiters: wait::Waiters::new(),
            calls: Default::default(),
            settings: settings::Settings::new(&databases),
            figures: shared.figures.clone(),
            told_us: Cell::new(0),
            is_stand_in: Cell::new(false),
            started_ms: now_ms,
            function_changes: Default::default(),
            expired: RefCell::default(),
            has_expired: Signal::default(),
            pause: Default::default(),
            monitors: monitor::Monitors::new(&shared),
            profiler: measure::Profiler::new(&shared),
            asked: words::Questions::default(),
            shared_lines: Rc::default(),
            functions_forgotten: Cell::new(0),
            databases,
            shared,
        };
        redis.settings.change(settings, Source::Operator).expect("the configuration was checked");
        redis
    }

    /// CONFIG RESETSTAT.
    fn reset_stats(&self) {
        self.profiler.times.reset();
        self.figures.reset();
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
        self.shared.kept.borrow_mut().expire_head(index, key, self.common.io.wall_ms());
        let is_tracked = || self.tracking.is_on();
        if self.shared.events.borrow().contains('x') || self.waiters.of(index).has_group_at(key) || is_tracked() {
            self.expired.borrow_mut().push((index, key.to_vec()));
            self.has_expired.raise();
        }
    }
}
