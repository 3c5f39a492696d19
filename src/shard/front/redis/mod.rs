//! The Redis port: its clients, its databases, and who listens for what.
//!
//! | files | what they have |
//! | --- | --- |
//! | `session`, `client` | connections: requests, answers, transactions |
//! | `tell` | what clients hear of commits: messages, events of keys |
//! | `wait`, `serve` | clients that wait for data, and how they get it |
//! | `channels`, `tracking`, `unread` | messages; clients that keep copies of keys; what clients leave unread |
//! | `swap`, `target` | SWAPDB; another server, to which MIGRATE sends keys |
//! | `functions` | scripts and functions of a node |
//! | `relay`, `relayed`, `stored_scripts` | in a cluster: clients of other nodes than the leader, and what the next leader needs for them |
//! | `slot_map` | what clients of Redis Cluster are told about slots |
//! | `ask` | what cores ask each other |
//! | `server`, `settings`, `facts` | answers about the server; what CONFIG knows; figures for INFO |
//! | `operate` | what operators ask of all cores: `pause`, `monitor`, `slowlog`, `latency`, and `times` of commands |

pub mod ask;
pub mod calls;
pub mod changes;
pub mod channels;
pub mod client;
pub mod count;
pub mod facts;
pub mod functions;
pub mod latency;
pub mod measure;
pub mod monitor;
pub mod operate;
pub mod pause;
pub mod put_back;
pub mod relay;
pub mod relayed;
pub mod secrets;
pub mod serve;
pub mod server;
pub mod session;
pub mod settings;
mod slot_map;
pub mod slowlog;
mod stored_scripts;
pub mod swap;
pub mod target;
pub mod tell;
pub mod times;
pub mod tracking;
pub mod unread;
pub mod wait;
pub mod words;

use crate::keyspace::databases::Databases;
use crate::keyspace::figures::{Count, Figures};
use crate::keyspace::places::volume_of;
use crate::keyspace::shared::Shared;
use channels::Channels;
use client::Clients;
use ringkv_base::record::NamespaceId;
use ringkv_base::time::WallMs;
use ringkv_command::db::Stop;
use ringkv_io::signal::Signal;
use ringkv_io::usage::wall_us;
use ringkv_script::Scripts;
use settings::Source;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use words::Pairs;

/// What a core has of the port.
pub struct Redis {
    pub databases: Rc<Databases>,
    pub shared: Rc<Shared>,
    pub swaps: changes::Swaps,
    pub clients: Rc<Clients>,
    pub channels: Rc<Channels>,
    /// Who keeps copies of which keys.
    pub tracking: tracking::Tracking,
    pub waiters: wait::Waiters,
    /// Of clients of the native protocol.
    pub calls: calls::Calls,
    pub settings: settings::Settings,
    pub figures: Rc<Figures>,
    /// What TIME said last.
    told_us: Cell<u64>,
    pub started_ms: WallMs,
    function_changes: changes::Changes,
    /// Keys that have expired, by volume, and nobody has told of.
    expired: RefCell<Vec<(u8, Vec<u8>)>>,
    has_expired: Signal,
    pub pause: pause::Pause,
    pub monitors: monitor::Monitors,
    pub times: times::Times,
    pub slow: slowlog::SlowLog,
    pub latency: latency::Latency,
    /// What other cores were asked.
    pub asked: words::Questions,
}

impl Redis {
    /// `settings` are those of the operator.
    pub fn new(databases: Rc<Databases>, now_ms: WallMs, settings: &Pairs) -> Redis {
        let shared = databases.shared.clone();
        let (clients, channels) = (Rc::new(Clients::new(&shared)), Rc::new(Channels::new(&shared.common)));
        let redis = Redis {
            swaps: Default::default(),
            tracking: tracking::Tracking::new(&clients, &channels),
            clients,
            channels,
            waiters: wait::Waiters::default(),
            calls: Default::default(),
            settings: settings::Settings::new(&databases),
            figures: shared.figures.clone(),
            told_us: Cell::new(0),
            started_ms: now_ms,
            function_changes: Default::default(),
            expired: RefCell::default(),
            has_expired: Signal::default(),
            pause: Default::default(),
            monitors: monitor::Monitors::new(&shared),
            times: Default::default(),
            slow: Default::default(),
            latency: Default::default(),
            asked: words::Questions::default(),
            databases,
            shared,
        };
        redis.settings.change(settings, Source::Operator).expect("the configuration was checked");
        redis
    }

    /// The time of day in microseconds. It never goes back, also where the clock was set back.
    pub fn time_us(&self) -> u64 {
        self.told_us.set(wall_us().max(self.told_us.get() + 1));
        self.told_us.get()
    }

    /// The scripts of this core.
    ///
    /// # Errors
    /// There is no memory for the machine that runs them.
    pub fn scripts(&self) -> Result<&Scripts, Stop> {
        self.shared.scripting.machine()
    }

    /// A key has expired. Clients are told in a turn of its own.
    pub fn on_expired(&self, namespace: NamespaceId, key: &[u8]) {
        let Some(volume) = volume_of(namespace) else { return };
        self.figures.add(Count::Expired, 1);
        self.shared.kept.borrow_mut().expire_head(volume, key, self.shared.common.io.wall_ms());
        let is_tracked = || self.tracking.is_on();
        if self.shared.events.borrow().contains('x') || self.waiters.of(volume).has_group_at(key) || is_tracked() {
            self.expired.borrow_mut().push((volume, key.to_vec()));
            self.has_expired.raise();
        }
    }
}
