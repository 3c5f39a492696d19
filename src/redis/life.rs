//! The calls by which a core drives its Redis port.
//!
//! 1. `attach` follows `Redis::new`. One that has databases then calls `load` and `begin_expiring`.
//! 2. `listen` takes clients.
//! 3. The core calls `open_letter` for mail, `on_durable` when its log has grown, and `tick` a hundred times a second.
//! 4. A leader also calls `store_notes` and `may_commit` at the end of each turn, and `stop_leading` at last.
//! 5. A node that stops calls `say_bye`, and then `await_visitors`.

use crate::client::Port;
use crate::cores::words::Word;
use crate::functions::stored_scripts::{load_scripts, store_scripts};
use crate::node::Node;
use crate::pubsub::tell::keep_telling_expired;
use crate::server::config::{follow_settings, load_settings};
use crate::session::accept::{self, Moved};
use crate::stats::count::core_memory;
use crate::swap::load_volumes;
use crate::{Redis, sentinel};
use ringkv_engine::EngineError;
use ringkv_engine::Seq;
use ringkv_io::{Boxed, Class, Listener};
use ringkv_peers::Peers;
use ringkv_runtime::conn::Conn;
use std::any::Any;
use std::rc::{Rc, Weak};

impl Redis {
    pub fn attach(self: &Rc<Redis>, node: Weak<dyn Node>, peers: Option<&Rc<Peers>>) {
        self.node.get_or_init(|| node);
        self.post.owner.get_or_init(|| Rc::<Redis>::downgrade(self));
        self.shared.set_observer(Rc::<Redis>::downgrade(self));
        if let Some(peers) = peers {
            let (redis, io) = (Rc::downgrade(self), self.common.io.clone());
            let serve =
                move |node, stream| drop(redis.upgrade().map(|redis| io.spawn(Class::Foreground, redis.serve_visitor(node, stream))));
            peers.on_visitor.get_or_init(|| Box::new(serve));
        }
    }

    /// Takes up the stored settings, scripts and volumes. Core 0 does that for a single node.
    pub fn load(self: &Rc<Redis>) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move {
            load_settings(self).await?;
            if self.databases.spans_nodes() {
                load_scripts(self).await?;
            }
            load_volumes(self).await
        })
    }

    /// Clients hear of expired keys from now on.
    pub fn begin_expiring(self: &Rc<Redis>) {
        let (redis, weak) = (self.clone(), Rc::downgrade(self));
        drop(self.common.io.spawn(Class::Foreground, async move { keep_telling_expired(&redis).await }));
        self.common.engine.on_expired(Box::new(move |namespace, key| {
            if let Some(redis) = weak.upgrade() {
                redis.on_expired(namespace, key);
            }
        }));
    }

    /// Takes clients until the core closes.
    pub fn listen(self: Rc<Redis>, listener: Listener, port: Port) -> Boxed<'static, ()> {
        if port == Port::Sentinel && self.has_databases_elsewhere() {
            drop(self.common.io.spawn(Class::Foreground, sentinel::events::keep_telling(self.clone())));
        }
        Box::pin(accept::listen(self, listener, port))
    }

    /// Takes what the Redis port of another core has sent.
    pub fn open_letter(self: &Rc<Redis>, core: usize, letter: Box<dyn Any>) {
        let letter = match letter.downcast() {
            Ok(dealt) => return drop(self.common.io.spawn(Class::Foreground, accept::enter_dealt(self.clone(), *dealt))),
            Err(other) => other,
        };
        match letter.downcast::<Word>() {
            Ok(word) => self.hear(core, *word),
            Err(letter) => {
                let moved = letter.downcast::<Moved>().expect("it sends three sorts of letters");
                drop(self.common.io.spawn(Class::Foreground, accept::adopt(self.clone(), *moved)));
            }
        }
    }

    /// More receipts are fulfilled, or the log has failed.
    pub fn on_durable(&self, failure: Option<&str>) {
        self.clients.on_fulfilled(failure);
        self.channels.send_held();
        match failure {
            None => self.partition.guests.on_fulfilled(&self.common.engine),
            Some(_) => self.stop_leading(),
        }
        self.crossing.on_durable(failure);
    }

    pub fn tick(&self) {
        self.figures.sample(self.common.io.now());
        follow_settings(self);
    }

    /// Ends clients that leave too much unread, and trims the table of cached keys.
    pub fn keep_within_limits(&self) {
        self.clients.cut_unread();
        self.tracking.keep_table_small();
    }

    /// The number of a native connection among those that have sent calls.
    #[inline]
    pub fn number_of(&self, conn: &Conn) -> u32 {
        self.port.calls.number_of(conn)
    }

    /// Samples the memory in use, for its peak in INFO.
    pub fn note_memory(&self) {
        self.figures.note_memory(core_memory(self).total());
    }

    /// The setting `timeout`.
    pub fn idle_seconds(&self) -> u64 {
        self.settings.values.idle_seconds.get() as u64
    }

    /// See `RoutingTable::settings`.
    pub fn shared_settings(&self, term: u64) -> Vec<u8> {
        self.settings.shared(term)
    }

    /// Adds what the next leader needs to the writes of this turn. `room_bytes` says how much more they can take. Returns the last
    /// record that may be proposed.
    pub fn store_notes(&self, room_bytes: &dyn Fn() -> usize) -> Seq {
        store_scripts(self);
        self.partition.guests.store_notes(&self.common, room_bytes());
        self.partition.guests.settle_shortened(&self.common, room_bytes)
    }

    /// Whether the writes so far may be committed now.
    pub fn may_commit(&self) -> bool {
        self.partition.guests.may_commit(self.common.io.now())
    }

    /// Ends all lanes that lead here.
    pub fn stop_leading(&self) {
        self.partition.guests.close();
        self.channels.drop_uncommitted();
    }

    /// Call it when no task of a former leader runs any more. The client of a job holds this `Redis`, so one that still waits would keep
    /// all of it in memory.
    pub fn drop_waiting_clients(&self) {
        self.clients.drop_waiting();
        self.partition.waiters.drop_all();
    }
}
