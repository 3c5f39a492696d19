//! What all modules of a core have in common: its driver, its engine, its budgets, mail to other cores, and the way back to whoever asked.
//!
//! A node makes one [`plan::Plan`] and one [`mailbox::mesh`]. Each core then builds a [`Common`]. This crate runs no command and has no
//! rule of replication. It is internal to ringkv and has no stable API.

pub mod activity;
pub mod answers;
pub mod conn;
pub mod connections;
pub mod errand;
pub mod flow;
pub mod grant;
pub mod health;
mod latency;
pub mod mailbox;
pub mod namespaces;
pub mod node;
pub mod node_connections;
pub(crate) mod own_writes;
pub mod plan;
pub mod pressure;
pub mod refusals;
pub mod replies;
pub mod sizes;
pub mod stats;
pub mod strict;
mod throttle;
pub mod ticket;
pub mod tls_acceptor;
pub mod upkeep;
pub mod usage;
pub mod users;
pub mod vitals;

use crate::flow::admit::Admit;
use crate::flow::locks::KeyLocks;
use crate::flow::pace::Pace;
use crate::flow::receipt::Receipt;
use answers::Answers;
use connections::Connections;
use mailbox::{Mail, Mailbox};
use namespaces::{Namespace, NamespaceTable, TABLE_KEY};
use node::NodeInfo;
use plan::StartFailure;
use ringkv_base::limits::{DEADLINE_MS_DEFAULT, DEADLINE_MS_MAX, DISK_WAIT_MS_MAX, INTERVAL_MS_MAX};
use ringkv_base::record::{Kind, NAMESPACE_DEFAULT, NAMESPACE_SYSTEM, Record, Token, Version, core_of, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::Levels;
use ringkv_conflict::policy::Policy;
use ringkv_engine::{Batch, Engine, EngineError, KeyRef, Seq};
use ringkv_io::Io;
use ringkv_regions::ties::SinkKind;
use ringkv_wire::command::{Durability, Level, LevelsAsked, Request};
use stats::Stats;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;
use ticket::PacedWrite;

/// How long acknowledging may run ahead of the log: under `INTERVAL_MS_MAX`, for an acknowledgement takes a moment to arrive.
const INTERVAL_AHEAD: Duration = Duration::from_millis(INTERVAL_MS_MAX * 8 / 10);

/// The way from the leader of one group of a cluster to the others. The first group talks to all, and they talk only to it.
pub trait OtherGroups {
    fn is_first(&self) -> bool;

    /// Sends what `encode` gives, if there is another group. It may be lost with a connection.
    fn tell(self: Rc<Self>, encode: &dyn Fn() -> Vec<u8>);
}

/// See the module.
pub struct Common {
    pub io: Io,
    pub engine: Engine,
    pub admit: Rc<Admit>,
    pub pace: Rc<Pace<PacedWrite>>,
    pub locks: Rc<KeyLocks>,
    pub mailbox: Rc<Mailbox>,
    pub stats: Stats,
    pub pressure: pressure::Pressure,
    pub node: Rc<NodeInfo>,
    pub answers: Answers,
    pub connections: Connections,
    pub tls_acceptor: tls_acceptor::TlsAcceptor,
    pub users: users::CoreUsers,
    /// Set in the shard of a group's leader.
    pub groups: OnceCell<Weak<dyn OtherGroups>>,
    core: u16,
    namespaces: RefCell<Arc<NamespaceTable>>,
    former_ids: RefCell<namespaces::FormerIds>,
    has_emptied: Cell<bool>,
    /// By the last byte of an id: whether a quorum namespace with such an id has a limit of size.
    limited: [Cell<bool>; 1 << u8::BITS],
    /// Of the table as it is stored; core 0 alone keeps it.
    pub namespaces_version: Cell<Version>,
    /// Epoch of the topology in use; 0: the node is alone.
    pub epoch: Cell<u64>,
    /// The oldest write that was acknowledged before it was durable, and when.
    ahead: Cell<(Receipt, Mono)>,
    closing: Cell<bool>,
    /// Why the node does not go on.
    ends_for: RefCell<Option<StartFailure>>,
}

impl Common {
    /// `seed` of the tables, see `base::map`.
    pub fn new(io: &Io, engine: Engine, admit: Rc<Admit>, mailbox: Rc<Mailbox>, node: NodeInfo, seed: u64) -> Common {
        Common {
            io: io.clone(),
            engine,
            admit,
            pace: Rc::default(),
            locks: KeyLocks::new(seed),
            mailbox,
            stats: Stats::default(),
            pressure: pressure::Pressure::default(),
            answers: Answers::default(),
            connections: Connections::new(node.redis().connections.clone()),
            tls_acceptor: tls_acceptor::TlsAcceptor::default(),
            users: users::CoreUsers::new(&node.redis().users),
            groups: OnceCell::new(),
            // The leader of a group is the only core that its engine has.
            core: if node.cores == 1 { 0 } else { io.core() as u16 },
            namespaces: RefCell::new(Arc::new(NamespaceTable::fresh(node.durability()))),
            former_ids: RefCell::default(),
            has_emptied: Cell::new(false),
            node: Rc::new(node),
            limited: [const { Cell::new(false) }; 1 << u8::BITS],
            namespaces_version: Cell::new(Version::ZERO),
            epoch: Cell::new(0),
            ahead: Cell::default(),
            closing: Cell::new(false),
            ends_for: RefCell::default(),
        }
    }

    pub fn core(&self) -> u16 {
        self.core
    }

    /// The other cores of the node.
    pub fn other_cores(&self) -> impl Iterator<Item = usize> + use<> {
        let here = usize::from(self.core);
        (0..self.mailbox.cores()).filter(move |core| *core != here)
    }

    /// No new requests from now on.
    pub fn close(&self) {
        self.closing.set(true);
        self.pace.over();
    }

    pub fn is_closing(&self) -> bool {
        self.closing.get()
    }

    /// The core ends, or its driver does: background work stops.
    pub fn is_ending(&self) -> bool {
        self.is_closing() || self.io.is_shutting_down()
    }

    /// Why this core cannot store anything, in words that follow "the disk".
    pub fn disk_fault(&self) -> Option<&'static str> {
        if self.engine.stopped().is_some() {
            Some("has failed")
        } else if self.io.disk_wait() >= Duration::from_millis(DISK_WAIT_MS_MAX) {
            Some("hangs")
        } else {
            matches!(self.engine.may_grow(), Err(EngineError::DiskFull)).then_some("is full")
        }
    }

    /// Core 0: the node does not go on, and its process says why.
    pub fn end_for(&self, why: StartFailure) {
        self.mailbox.tell_failure(&why);
        *self.ends_for.borrow_mut() = Some(why);
        self.node.stop();
    }

    pub fn take_end(&self) -> Option<StartFailure> {
        self.ends_for.take()
    }

    /// Which core owns a token.
    #[inline]
    pub fn owner(&self, token: Token) -> u16 {
        core_of(vnode_of(token, self.node.vnodes), self.node.cores)
    }

    /// The lowest token of a vnode.
    pub fn first_token(&self, vnode: u32) -> Token {
        Token::from(vnode) << (Token::BITS - self.node.vnodes.trailing_zeros())
    }

    /// A key with its token.
    #[inline]
    pub fn key<'a>(&self, namespace: u32, key: &'a [u8]) -> KeyRef<'a> {
        KeyRef { namespace, token: token_of(key), key }
    }

    /// A write of so many bytes (`pace::cost`) need not wait for flushes and merges; it is counted.
    #[inline]
    pub fn may_write(&self, bytes: usize) -> bool {
        self.pace.try_take(bytes, self.io.now(), &self.engine)
    }

    /// At the leader of a group: stores or deletes a small value as the next record, even if the log or the disk is full.
    pub fn store_beside(&self, key: KeyRef<'_>, value: Option<&[u8]>) {
        let (mut batch, version) = (self.engine.batch(true), self.engine.stamp(self.io.wall_ms()));
        match value {
            Some(value) => batch.put_value(key, value, version, 0),
            None => batch.push(key, Kind::Head, b"", &Record::tombstone(version)),
        }
        self.engine.write_beside(&batch);
        self.engine.give_back(batch);
    }

    /// Whether `store_beside` can take a long value in this turn.
    pub fn has_room_beside(&self, bytes: usize) -> bool {
        bytes < self.room_beside() / 4
    }

    /// How many more bytes can be committed together with the writes of this turn.
    pub fn room_beside(&self) -> usize {
        self.engine.journal().map_or(usize::MAX, |journal| journal.room_bytes())
    }

    /// # Errors
    /// Why the log of a group would refuse an ordinary write of this size.
    pub fn log_admits(&self, bytes: usize) -> Result<(), ringkv_engine::EngineError> {
        self.engine.journal().map_or(Ok(()), |journal| journal.admits(bytes))
    }

    /// The receipt of a write, by which its client is answered.
    #[inline]
    pub fn receipt(&self, seq: Seq, durability: Durability) -> Receipt {
        match durability {
            Durability::Sync => Receipt::of(seq),
            Durability::Interval => self.ahead_of_log(Receipt::of(seq)),
        }
    }

    /// A write under `interval` waits for nothing, unless the log is so far behind that more than `INTERVAL_MS_MAX` of acknowledged writes
    /// could be lost. While a disk does not answer, nothing is acknowledged ahead of it.
    fn ahead_of_log(&self, receipt: Receipt) -> Receipt {
        let (oldest, since) = self.ahead.get();
        let now = self.io.now();
        if oldest.is_fulfilled(&self.engine) {
            self.ahead.set((receipt, now));
            return Receipt::FULFILLED;
        }
        if now.since(since) < INTERVAL_AHEAD { Receipt::FULFILLED } else { receipt }
    }

    /// When a request that came now must be answered.
    #[inline]
    pub fn deadline(&self, deadline_ms: u32) -> Mono {
        let ms = if deadline_ms == 0 { DEADLINE_MS_DEFAULT } else { deadline_ms.min(DEADLINE_MS_MAX) };
        self.io.now().plus(Duration::from_millis(u64::from(ms)))
    }

    /// The namespace as it is now.
    pub fn namespace(&self, id: u32) -> Option<Namespace> {
        self.namespaces.borrow().get(id).cloned()
    }

    #[inline]
    pub fn has_namespace(&self, id: u32) -> bool {
        self.namespaces.borrow().get(id).is_some()
    }

    /// The present id of a namespace that was emptied while a request under `id` was under way.
    #[inline]
    pub fn successor(&self, id: u32) -> Option<u32> {
        self.former_ids.borrow().successor(id)
    }

    /// Searches the ids whose `successor` is `id`.
    pub fn find_former_id(&self, id: u32, is_it: impl FnMut(&u32) -> bool) -> Option<u32> {
        self.former_ids.borrow().of(id).find(is_it)
    }

    /// See `NamespaceTable::has_emptied`.
    #[inline]
    pub fn has_emptied(&self) -> bool {
        self.has_emptied.get()
    }

    /// Whether a namespace has a conflict policy. The default one never has.
    #[inline]
    pub fn is_merging(&self, id: u32) -> bool {
        id > NAMESPACE_DEFAULT && self.namespaces.borrow().get(id).is_some_and(|row| !matches!(row.policy, Policy::Newest | Policy::Strict))
    }

    #[inline]
    pub fn is_strict(&self, id: u32) -> bool {
        id > NAMESPACE_DEFAULT && self.namespaces.borrow().get(id).is_some_and(|row| row.policy == Policy::Strict)
    }

    /// False if `quorum_max_bytes` is `None`. Each request asks this.
    #[inline(always)]
    pub fn may_have_limit(&self, id: u32) -> bool {
        self.limited[usize::from(id as u8)].get()
    }

    /// The limit of size of a namespace that is not strict.
    pub fn quorum_max_bytes(&self, id: u32) -> Option<u64> {
        self.namespaces.borrow().max_bytes(id).filter(|_| !self.is_strict(id))
    }

    pub fn has_quorum_limits(&self) -> bool {
        self.limited.iter().any(Cell::get)
    }

    /// When a write of the namespace is acknowledged; the system's own are always on disk first.
    #[inline]
    pub fn namespace_durability(&self, id: u32) -> Option<Durability> {
        if id == NAMESPACE_SYSTEM { Some(Durability::Sync) } else { self.namespaces.borrow().get(id).map(|row| row.durability) }
    }

    /// The levels of a request: what it names, else what its namespace does, else a quorum.
    #[inline]
    pub fn levels(&self, request: &Request<'_>) -> Levels {
        let asked = match request.levels {
            LevelsAsked { read: Some(_), write: Some(_) } => request.levels,
            some => {
                let table = self.namespaces.borrow();
                let row = table.get(request.namespace).or_else(|| table.get(self.successor(request.namespace)?));
                some.or(row.map_or(LevelsAsked::default(), |row| row.levels))
            }
        };
        Levels { read: asked.read.unwrap_or(Level::Quorum), write: asked.write.unwrap_or(Level::Quorum) }
    }

    pub fn namespaces(&self) -> Arc<NamespaceTable> {
        self.namespaces.borrow().clone()
    }

    /// In a cluster, `Cluster::set_namespaces` does this.
    pub fn set_namespaces(&self, table: Arc<NamespaceTable>) {
        self.engine.set_packed(&table.packed());
        let with_sink = |kind| table.rows().iter().filter(|row| row.has_sink(kind)).map(|row| row.id).collect();
        self.engine.set_unforgotten(with_sink(SinkKind::Loader));
        self.engine.set_linked(with_sink(SinkKind::Region));
        self.limited.iter().for_each(|is_limited| is_limited.set(false));
        for row in table.rows().iter().filter(|row| row.policy != Policy::Strict && table.max_bytes(row.id).is_some()) {
            self.limited[usize::from(row.id as u8)].set(true);
        }
        self.former_ids.borrow_mut().follow(&self.namespaces.borrow(), &table);
        self.has_emptied.set(table.has_emptied());
        *self.namespaces.borrow_mut() = table;
    }

    /// Tells the other cores the namespaces as they are now.
    pub fn tell_namespaces(&self, table: &Arc<NamespaceTable>) {
        self.node.redis().set_merging(table.rows().iter().filter_map(|row| row.database));
        self.node.redis().strict.set_table(table);
        self.other_cores().for_each(|core| self.mailbox.send(core, Mail::Namespaces(table.clone())));
    }

    /// Makes a table of namespaces durable, under its version.
    ///
    /// # Errors
    /// Of the disk.
    pub async fn store_namespaces(&self, table: &NamespaceTable, version: Version) -> Result<(), EngineError> {
        let mut batch = Batch::new(true);
        batch.put_value(table_key(), &table.encode(), version, 0);
        Receipt::of(self.engine.write(&batch)?).fulfilled(&self.engine).await?;
        self.namespaces_version.set(version);
        Ok(())
    }
}

/// Where the table of namespaces lies: token 0 belongs to core 0 whatever the number of cores.
pub fn table_key() -> KeyRef<'static> {
    KeyRef { namespace: NAMESPACE_SYSTEM, token: 0, key: TABLE_KEY }
}
