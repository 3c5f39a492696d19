//! What memory alone can answer, in the connection's turn: no await, no task. One arm a command; what needs a disk, a lock or the clock's
//! ceiling answers `Progress::Wait` and goes to `perform`.

use super::shard::Shard;
use ringkv_base::limits::{CHUNK_BYTES, RF_DEFAULT};
use ringkv_base::record::{Kind, Record, Token, Version};
use ringkv_base::time::{Mono, WallMs};
use ringkv_engine::{Batch, EngineError, KeyRef};
use ringkv_quorum::serving::replicate::BAD_VERSION;
use ringkv_runtime::answers::{JUST_EMPTIED, shown_after};
use ringkv_runtime::flow::pace;
use ringkv_runtime::namespaces::{Compression, Durability, Namespace};
use ringkv_runtime::replies::{ttl_reply, value_bytes, value_reply};
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{
    Command, Condition, ErrorCode, LevelsAsked, List, MultiPut, Namespace as WireNamespace, Put, PutItem, Reply, Request, TTL_NEVER,
    WriteOptions,
};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// A version from a client may lie below what is forgotten for good: nobody can say any more whether it was there (rule G1).
const FORGOTTEN: &str = "that version is so old that its key may have been deleted since";

/// A clock of this node may have given `version`.
pub(crate) fn may_have_given(shard: &Shard, version: Version) -> bool {
    version != Version::ZERO && shard.common.engine.may_have_given(version, shard.now_ms())
}

/// Refuses a version from a client that no clock can have given.
pub(crate) fn refuse_version(shard: &Shard, ticket: &Ticket) {
    match &shard.cluster {
        Some(cluster) => cluster.refuse_version(ticket),
        None => shard.common.fail(ticket, ErrorCode::BadRequest, BAD_VERSION),
    }
}

/// How a request went on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Answered, or held until the log has it.
    Done,
    /// It has to wait for something: nothing happened yet.
    Wait,
    /// A write of one key that has to wait for flushes and merges, and for nothing else.
    WaitTurn {
        /// As `pace::cost` says.
        bytes: usize,
    },
}

/// Carries out what this core owns, if memory is enough. `token`: of the command's one key.
pub(crate) fn execute(shard: &Shard, ticket: &Ticket, request: &Request<'_>, token: Token) -> Progress {
    let key_ref = |key| KeyRef { namespace: request.namespace, token, key };
    match &request.command {
        Command::Ping => answer(shard, ticket, &Reply::Pong),
        Command::Info => answer(shard, ticket, &Reply::Text(&info(shard))),
        Command::Get { key } => {
            let room = ticket.room();
            let reply = |reply: &Reply<'_>| value_bytes(reply) <= room;
            read_in_memory(shard, ticket, request, key_ref(key), |cell, now_ms| value_reply(cell, now_ms).filter(reply))
        }
        Command::Ttl { key } => read_in_memory(shard, ticket, request, key_ref(key), |cell, now_ms| Some(ttl_reply(cell, now_ms))),
        Command::Put(_) | Command::Delete(_) => plain_write(shard, ticket, request, token),
        Command::MultiPut(put) => multi_put(shard, ticket, request, put),
        Command::NamespaceList | Command::NamespaceDetails | Command::NamespaceTerms => {
            let table = shard.common.namespaces();
            let rows: Vec<_> = table.rows_by_age().into_iter().map(|row| shard.shown(row)).collect();
            answer(shard, ticket, &namespaces_reply(&request.command, rows.into()))
        }
        Command::MultiGet { .. }
        | Command::Expire { .. }
        | Command::Persist { .. }
        | Command::Scan(_)
        | Command::NamespaceCreate { .. }
        | Command::NamespaceAlter { .. }
        | Command::NamespaceMake(_)
        | Command::NamespaceChange(_)
        | Command::Snapshot { .. }
        | Command::Catalog { .. }
        | Command::Cluster { .. } => Progress::Wait,
        Command::Hello(_) | Command::Call(_) | Command::NamespaceCall { .. } | Command::Stamp { .. } => {
            unreachable!("route refuses a second hello, and has calls carried out by themselves")
        }
    }
}

fn answer(shard: &Shard, ticket: &Ticket, reply: &Reply<'_>) -> Progress {
    shard.common.answer(ticket, reply);
    Progress::Done
}

fn read_in_memory(
    shard: &Shard,
    ticket: &Ticket,
    request: &Request<'_>,
    key: KeyRef<'_>,
    reply: impl for<'a> FnOnce(Option<&Record<'a>>, WallMs) -> Option<Reply<'a>>,
) -> Progress {
    let Some(namespace) = shard.common.namespace_durability(request.namespace) else { return Progress::Wait };
    let (now_ms, is_older) = (shard.now_ms(), Cell::new(false));
    // A write that is not durable here counts as not having arrived, except for the client that sent it. In a cluster this is a read at
    // ONE: only a write that this replica has acknowledged must be shown, and that one is durable.
    let has_no_write = ticket.client().is_some_and(|conn| conn.own_writes.receipt(key.token).is_fulfilled(&shard.common.engine));
    let durable = (has_no_write && namespace == Durability::Sync).then_some(&is_older);
    let peeked = shard.common.engine.peek_as(key, durable, |cell, settled| match reply(cell, now_ms) {
        None => Progress::Wait,
        Some(reply) => {
            shard.common.answer_when(ticket, shown_after(namespace, settled), shard.common.deadline(request.deadline_ms), &reply, None);
            Progress::Done
        }
    });
    shard.common.stats.peeked(peeked.is_ok());
    peeked.unwrap_or(Progress::Wait)
}

/// A write that needs no look at what is there.
fn is_blind(condition: Condition, write: WriteOptions) -> bool {
    condition == Condition::Always && !write.announce
}

fn plain_write(shard: &Shard, ticket: &Ticket, request: &Request<'_>, token: Token) -> Progress {
    let (condition, options, bytes) = match &request.command {
        Command::Put(put) => (put.condition, put.write, put.key.len() + put.value.len()),
        Command::Delete(delete) => (delete.condition, delete.write, delete.key.len()),
        _ => unreachable!("the writes of one key"),
    };
    if !is_blind(condition, options) || shard.common.locks.is_held_alone(token) {
        return Progress::Wait;
    }
    let bytes = pace::cost(bytes, 1);
    // Behind those of its key that wait in the line.
    if shard.common.locks.is_held(token) || !shard.common.may_write(bytes) {
        return Progress::WaitTurn { bytes };
    }
    write_blindly(shard, ticket, request, token, shard.common.deadline(request.deadline_ms));
    Progress::Done
}

/// A put or a delete that needs no look at what is there, and whose turn has come.
pub(crate) fn write_blindly(shard: &Shard, ticket: &Ticket, request: &Request<'_>, token: Token, deadline: Mono) {
    let (key, options) = match &request.command {
        Command::Put(put) => (put.key, put.write),
        Command::Delete(delete) => (delete.key, delete.write),
        _ => unreachable!("the writes of one key"),
    };
    let Some(write) = Write::begin(shard, ticket, request, options.version, deadline) else { return };
    let key = KeyRef { namespace: request.namespace, token, key };
    match &request.command {
        Command::Put(put) => write.put(key, put),
        _ => write.delete(key),
    }
}

fn multi_put(shard: &Shard, ticket: &Ticket, request: &Request<'_>, put: &MultiPut<'_>) -> Progress {
    let held = |key: &[u8]| shard.common.locks.is_held(ringkv_base::record::token_of(key));
    let bytes = || put.items.iter().map(|item| pace::cost(item.key.len() + item.value.len(), 1)).sum();
    if put.write.announce
        || (!shard.common.locks.is_empty() && put.items.iter().any(|item| held(item.key)))
        || !shard.common.may_write(bytes())
    {
        return Progress::Wait;
    }
    if let Some(write) = Write::begin(shard, ticket, request, put.write.version, shard.common.deadline(request.deadline_ms)) {
        write.multi_put(put);
    }
    Progress::Done
}

/// All items get one version, and versions cannot order two values of a key. So only the last is stored.
pub(super) fn last_of_each_key<'a>(put: &MultiPut<'a>) -> Vec<PutItem<'a>> {
    let last = BTreeMap::from_iter(put.items.iter().enumerate().map(|(at, item)| (item.key, at)));
    put.items.iter().enumerate().filter(|(at, item)| last[item.key] == *at).map(|(_, item)| *item).collect()
}

/// What the node tells about itself, and its namespaces.
fn info(shard: &Shard) -> String {
    let mut text = shard.common.node.info(&shard.common.io);
    for row @ Namespace { first_id: id, name, default_ttl_ms, durability, compression, levels, .. } in
        shard.common.namespaces().rows_by_age()
    {
        let compression = match compression {
            Compression::None => "",
            Compression::Lz4 => " compression=lz4",
        };
        _ = write!(text, "namespace_{name}:id={id} ttl_ms={default_ttl_ms} durability={durability}{compression}");
        // Levels are nothing to a node that is alone.
        _ = match &shard.cluster {
            Some(_) => writeln!(text, " rf={} level={levels}", shard.shown(row).replicas),
            None => writeln!(text),
        };
    }
    text
}

/// As much of namespaces as whoever sent the command knows of.
pub(crate) fn namespaces_reply<'a>(command: &Command<'_>, rows: List<'a, WireNamespace<'a>>) -> Reply<'a> {
    match command {
        Command::NamespaceTerms => Reply::NamespaceTerms(rows),
        command if command.levels().is_some_and(|levels| levels != LevelsAsked::default()) => Reply::NamespaceTerms(rows),
        command if command.replicas().is_some_and(|replicas| usize::from(replicas) != RF_DEFAULT) => Reply::NamespaceTerms(rows),
        Command::NamespaceDetails | Command::NamespaceMake(_) | Command::NamespaceChange(_) => Reply::NamespaceDetails(rows),
        _ => Reply::Namespaces(rows),
    }
}

/// One write on its way: stamped, then stored, then answered when it is durable.
pub(crate) struct Write<'a> {
    shard: &'a Shard,
    ticket: &'a Ticket,
    namespace: Namespace,
    deadline: Mono,
    pub version: Version,
}

impl<'a> Write<'a> {
    /// Stamps a write, or takes the version of an earlier try. None: it was refused, and answered.
    /// It is answered by `deadline`.
    pub(crate) fn begin(
        shard: &'a Shard,
        ticket: &'a Ticket,
        request: &Request<'_>,
        again: Option<Version>,
        deadline: Mono,
    ) -> Option<Write<'a>> {
        let Some(namespace) = shard.common.namespace(request.namespace) else {
            match shard.common.successor(request.namespace) {
                Some(_) => shard.common.fail(ticket, ErrorCode::Overloaded, JUST_EMPTIED),
                None => shard.common.fail(ticket, ErrorCode::NoSuchNamespace, "no namespace of that number"),
            }
            return None;
        };
        let now_ms = shard.common.io.wall_ms();
        // What another core sends of a request of many keys, it has checked by its own clock, which gave the version.
        let is_checked = ticket.is_from_within() && matches!(request.command, Command::MultiPut(_));
        let version = match again {
            None => shard.common.engine.stamp(now_ms),
            Some(version) if !is_checked && !may_have_given(shard, version) => {
                refuse_version(shard, ticket);
                return None;
            }
            Some(version) => {
                shard.common.engine.observe(version);
                version
            }
        };
        Some(Write { shard, ticket, namespace, deadline, version })
    }

    fn batch(&self) -> Batch {
        self.shard.common.engine.batch(self.namespace.durability == Durability::Sync)
    }

    /// The same for every try of a write: counted from when its version was given, not from when it arrived.
    pub(crate) fn deadline_ms(&self, ttl_ms: u64) -> WallMs {
        let ttl_ms = if ttl_ms == 0 { self.namespace.default_ttl_ms } else { ttl_ms };
        if ttl_ms == 0 || ttl_ms == TTL_NEVER { 0 } else { self.shard.common.engine.deadline_ms(self.version, ttl_ms) }
    }

    pub(crate) fn put(&self, key: KeyRef<'_>, put: &Put<'_>) {
        let mut batch = self.batch();
        batch.put_value(key, put.value, self.version, self.deadline_ms(put.ttl_ms));
        self.store(batch, &[key.token]);
    }

    pub(crate) fn delete(&self, key: KeyRef<'_>) {
        let mut batch = self.batch();
        batch.push(key, Kind::Head, b"", &Record::tombstone(self.version));
        self.store(batch, &[key.token]);
    }

    /// Only the deadline; 0 takes it away.
    pub(crate) fn expire(&self, key: KeyRef<'_>, deadline_ms: WallMs) {
        let mut batch = self.batch();
        batch.push(key, Kind::Head, b"", &Record::expire(self.version, deadline_ms));
        self.store(batch, &[key.token]);
    }

    pub(crate) fn multi_put(&self, put: &MultiPut<'_>) {
        let mut batch = self.batch();
        let mut tokens = Vec::with_capacity(put.items.len());
        for item in last_of_each_key(put) {
            let key = self.shard.common.key(self.namespace.id, item.key);
            batch.put_value(key, item.value, self.version, self.deadline_ms(item.ttl_ms));
            tokens.push(key.token);
        }
        self.store(batch, &tokens);
    }

    /// `tokens` are those of the batch's keys.
    fn store(&self, batch: Batch, tokens: &[Token]) {
        let shard = self.shard;
        let written = shard.common.engine.write(&batch);
        shard.common.engine.give_back(batch);
        match written {
            Err(EngineError::Superseded) => shard.common.unknown(self.ticket, self.version, FORGOTTEN),
            Ok(seq) => {
                let reply = Reply::Done { version: self.version };
                let receipt = shard.common.receipt(seq, self.namespace.durability);
                tokens.iter().for_each(|token| self.ticket.note_write(*token, receipt));
                shard.common.answer_when(self.ticket, receipt, self.deadline, &reply, Some(self.version));
            }
            Err(error) => shard.common.fail_by_engine(self.ticket, &error),
        }
    }
}

const _: () = assert!(CHUNK_BYTES <= 64 * 1024);
