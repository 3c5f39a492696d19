//! What has to wait: for a disk, a key's lock, the clock's ceiling. One task a request, over its own copy of the frame's body.

use super::catalog::{answer_catalog, change_catalog};
use super::execute;
use super::execute::Write;
use super::shard::Shard;
use super::snapshots;
use ringkv_base::limits::{
    CHUNK_BYTES, KEY_BYTES_MAX, LARGE_VALUE_BYTES, MULTI_BYTES_MAX, RF_DEFAULT, SCAN_ENTRIES_MAX, SCRUB_BYTES_A_SECOND, VALUE_BYTES_MAX,
};
use ringkv_base::record::{Body, Record, token_of, vnode_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::{Levels, Outcome};
use ringkv_cluster::topology::settings::Work;
use ringkv_cluster::topology::words::{self, Words};
use ringkv_engine::{KeyRef, Seq, Value as Found, store::scan as store_scan};
use ringkv_io::{Class, within};
use ringkv_quorum::metadata::admin;
use ringkv_quorum::serving::quorum::Trouble;
use ringkv_quorum::serving::requests::Detail;
use ringkv_runtime::answers::{ANSWER_BYTES_GUESS, NO_ROOM, TOO_LATE, TOO_MANY_WAIT, shown_after};
use ringkv_runtime::conn::Promise;
use ringkv_runtime::flow::pace;
use ringkv_runtime::flow::pace::InLine;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::Mail;
use ringkv_runtime::namespaces::{NamespaceError, NamespaceTable};
use ringkv_runtime::replies::{remaining, ttl_reply, value_bytes, value_reply};
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::command::{
    Access, Command, Compression, Condition, Durability, ErrorCode, LevelsAsked, MultiPut, NamespaceChange, NamespaceSpec, Page, Reply,
    Request, Scan, ScanEntry, Value, VersionedValue, WriteOptions, command_row,
};
use ringkv_wire::native::{Form, decode_request, encode_values};
use ringkv_wire::peer::OwnedCell;
use std::rc::Rc;
use std::task::Poll;

/// Keys of one multi-get that are read from disk at a time.
const READS_AT_ONCE: usize = 32;

/// The same for each key of a multi-get.
const MULTI_VALUE_BYTES_GUESS: usize = 2048;
/// The same for a page of a scan.
const PAGE_BYTES_GUESS: usize = 8 * CHUNK_BYTES;
/// How often a multi-get is tried anew because its values have grown meanwhile.
pub(crate) const MULTI_GET_ROUNDS: usize = 4;

/// The cursor of a scan is its last key, but an empty cursor ends it. This one stands for the empty key. It lies in the other half of the
/// ring, so it is no key of that vnode.
pub(super) const AFTER_EMPTY_KEY: &[u8] = b"a";

/// Why a multi-get has no answer.
pub(crate) const MULTI_TOO_LARGE: &str = "the values do not fit into one answer: ask for fewer keys";
pub(crate) const MULTI_GROWS: &str = "the values grow faster than they can be read";

/// Bytes of an answer to a multi-get for one value of `len` bytes, or none.
pub(crate) fn multi_value_bytes(len: usize) -> usize {
    64 + len
}

/// What the answer to a multi-get of so many keys may have before anybody has looked.
pub(crate) fn multi_get_guess(keys: usize) -> usize {
    (keys * MULTI_VALUE_BYTES_GUESS).min(MULTI_BYTES_MAX)
}

/// Carries a request out in a task of its own, or refuses it where too many wait already.
pub(crate) fn spawn(shard: &Rc<Shard>, ticket: Ticket, form: Form, body: &[u8], deadline: Mono) {
    if !shard.common.admit.begin() {
        return shard.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
    }
    let (shard, body) = (shard.clone(), Rc::<[u8]>::from(body));
    let io = shard.common.io.clone();
    let kept = shard.common.keep(&ticket, body.len());
    let access = command_row(form.kind).map(|row| row.access);
    // Taken now, in the order in which requests came.
    let turn = (access == Some(Access::Write)).then(|| shard.common.pace.join(pace::cost(body.len(), 1), io.now(), &shard.common.engine));
    let class = if access == Some(Access::Read) { Class::Read } else { Class::Foreground };
    drop(io.spawn(class, async move {
        let _kept = kept;
        let request = decode_request(form, &body).expect("decoded once before");
        let task = Task { shard: &shard, ticket: &ticket, request: &request, form, body: &body, deadline, turn };
        task.run().await;
        shard.common.admit.end();
    }));
}

pub(crate) fn tell_trouble(shard: &Shard, ticket: &Ticket, trouble: Trouble) {
    match trouble {
        Trouble::Engine(error) => shard.common.fail_by_engine(ticket, &error),
        Trouble::Outcome(outcome) => shard.cluster.iter().for_each(|cluster| cluster.answer_outcome(ticket, outcome)),
        Trouble::Clock(why) => shard.common.fail(ticket, ErrorCode::Failed, &why),
    }
}

/// Ends a page before a value that would make it too large for a frame.
fn fit_into_frame(page: &mut store_scan::Page) {
    let mut bytes = 0;
    let fitting = page.entries.iter().take_while(|entry| {
        bytes += entry.key.len() + multi_value_bytes(entry.value.len());
        bytes <= VALUE_BYTES_MAX
    });
    let count = fitting.count().max(1);
    if count < page.entries.len() {
        page.entries.truncate(count);
        page.next = Some(page.entries[count - 1].key.clone());
    }
}

struct Task<'a> {
    shard: &'a Rc<Shard>,
    ticket: &'a Ticket,
    request: &'a Request<'a>,
    form: Form,
    body: &'a Rc<[u8]>,
    deadline: Mono,
    /// Its place among the writes that wait.
    turn: Option<InLine>,
}

impl Task<'_> {
    async fn run(&self) {
        let outcome = match &self.request.command {
            Command::Get { key } => self.get(key).await,
            // A task is as large as its largest branch. The box keeps that of a get small.
            _ => Box::pin(self.run_other()).await,
        };
        if let Err(trouble) = outcome {
            tell_trouble(self.shard, self.ticket, trouble);
        }
    }

    async fn run_other(&self) -> Result<(), Trouble> {
        match &self.request.command {
            Command::Get { .. } => unreachable!("`run` has taken it"),
            Command::Ttl { key } => self.ttl(key).await,
            Command::MultiGet { keys } => self.multi_get(keys).await,
            Command::Put(put) => self.write(put.key, put.condition, put.write, |write, key| write.put(key, put)).await,
            Command::Delete(delete) => self.write(delete.key, delete.condition, delete.write, |write, key| write.delete(key)).await,
            Command::MultiPut(put) => self.multi_put(put).await,
            Command::Expire { key, ttl_ms, write } => self.expire(key, *ttl_ms, *write).await,
            Command::Persist { key, write } => self.expire(key, 0, *write).await,
            Command::Scan(scan) => self.scan(scan).await,
            &Command::NamespaceCreate { name, default_ttl_ms, durability } => {
                self.make_namespace(&NamespaceSpec {
                    name,
                    default_ttl_ms,
                    durability,
                    compression: Compression::None,
                    levels: LevelsAsked::default(),
                    replicas: RF_DEFAULT as u8,
                })
                .await
            }
            Command::NamespaceMake(spec) => self.make_namespace(spec).await,
            &Command::NamespaceAlter { name, default_ttl_ms, durability } => {
                self.change_namespace(&NamespaceChange {
                    name,
                    default_ttl_ms,
                    durability,
                    compression: None,
                    levels: LevelsAsked::default(),
                })
                .await
            }
            Command::NamespaceChange(change) => self.change_namespace(change).await,
            Command::Snapshot { name } => {
                match Box::pin(snapshots::take(self.shard, name)).await {
                    Ok(text) => self.shard.common.answer(self.ticket, &Reply::Text(&text)),
                    Err(failure) => failure.tell(&self.shard.common, self.ticket),
                }
                Ok(())
            }
            Command::Catalog { words } => {
                answer_catalog(self.shard, self.ticket, words, self.deadline).await;
                Ok(())
            }
            Command::Cluster { words } => {
                self.answer_words(words).await;
                Ok(())
            }
            Command::Hello(_)
            | Command::Call(_)
            | Command::NamespaceCall { .. }
            | Command::Stamp { .. }
            | Command::Ping
            | Command::Info
            | Command::NamespaceList
            | Command::NamespaceDetails
            | Command::NamespaceTerms => {
                unreachable!("answered in the connection's turn")
            }
        }
    }

    fn levels(&self) -> Levels {
        self.shard.common.levels(self.request)
    }

    fn key<'k>(&self, key: &'k [u8]) -> KeyRef<'k> {
        self.shard.common.key(self.request.namespace, key)
    }

    fn durability(&self) -> Durability {
        self.shard.common.namespace_durability(self.request.namespace).unwrap_or(Durability::Sync)
    }

    /// Room on the client's connection for an answer of about `bytes`; where the client is another core's, or the answer a part of a
    /// whole's, the room was given beforehand, and who gave it asks again for a larger answer. `None`, and answered: the client is gone,
    /// waits no more, or is asked for room.
    async fn room(&self, bytes: usize) -> Option<Option<Promise>> {
        let conn = match &self.ticket.origin {
            Origin::Connection(conn) => conn,
            Origin::Part(gather) if bytes > self.ticket.room() => {
                gather.needs_room(self.ticket.id as usize, bytes);
                return None;
            }
            Origin::Core { core, ticket, room } if bytes > *room => {
                let (ticket, body) = (*ticket, self.body.to_vec());
                self.shard.common.mailbox.send(usize::from(*core), Mail::NeedsRoom { ticket, bytes, form: self.form, body });
                return None;
            }
            _ => return Some(None),
        };
        match within(&self.shard.common.io, self.deadline, conn.promise(bytes)).await {
            Some(None) => {
                self.shard.common.fail(self.ticket, ErrorCode::ShuttingDown, "the connection ended");
                None
            }
            None => {
                self.shard.common.fail(self.ticket, ErrorCode::DeadlinePassed, NO_ROOM);
                None
            }
            Some(promise) => (!self.too_late()).then_some(promise),
        }
    }

    /// Answers a read once what it saw may be shown.
    fn show(&self, settled: Seq, reply: &Reply<'_>) {
        self.shard.common.answer_when(self.ticket, shown_after(self.durability(), settled), self.deadline, reply, None);
    }

    /// Waits until flushes and merges keep up with another write. The key stays locked meanwhile.
    async fn turn_comes(&self) {
        if let Some(turn) = &self.turn {
            let _ = within(&self.shard.common.io, self.deadline, turn.come()).await;
        }
    }

    /// True, and answered, where the client does not wait any more.
    fn too_late(&self) -> bool {
        let late = self.shard.common.io.now() >= self.deadline;
        if late {
            self.shard.common.fail(self.ticket, ErrorCode::DeadlinePassed, TOO_LATE);
        }
        late
    }

    async fn get(&self, key: &[u8]) -> Result<(), Trouble> {
        let shard = self.shard;
        let key = self.key(key);
        let Some(room) = self.room(ANSWER_BYTES_GUESS).await else { return Ok(()) };
        if let Some(cluster) = &shard.cluster
            && !cluster.reads_here(self.request, key.token)
        {
            cluster.quorum_get(self.ticket.clone(), self.request, (key.key, key.token, Detail::Value), room, self.deadline);
            return Ok(());
        }
        let permit = shard.common.admit.read(CHUNK_BYTES).await;
        if self.too_late() {
            return Ok(());
        }
        let found = match (shard.common.engine.read(key).await, &shard.cluster) {
            // Another replica has the key.
            (Err(error), Some(cluster)) if error.is_damage() => {
                cluster.quorum_get(self.ticket.clone(), self.request, (key.key, key.token, Detail::Value), room, self.deadline);
                return Ok(());
            }
            (found, _) => found?,
        };
        let now_ms = shard.now_ms();
        let cell = found.cell();
        if let Some(reply) = value_reply(cell.as_ref(), now_ms) {
            let bytes = value_bytes(&reply);
            if bytes > self.ticket.room() {
                self.room(bytes).await;
                return Ok(());
            }
            self.show(found.settled, &reply);
            return Ok(());
        }
        let Some(Record { body: Body::Chunked { len }, .. }) = cell else {
            shard.common.fail(self.ticket, ErrorCode::BadRequest, "that key holds no string");
            return Ok(());
        };
        drop((permit, room));
        let Some(_room) = self.room(len as usize).await else { return Ok(()) };
        let _permit = shard.common.admit.read(len as usize).await;
        match Box::pin(shard.common.engine.read_value(key, shard.now_ms())).await? {
            None => self.show(found.settled, &Reply::Absent),
            Some(value) => {
                let remaining_ms = remaining(value.deadline_ms, shard.now_ms());
                self.show(value.settled, &Reply::Value(Value { version: value.version, remaining_ms, value: &value.bytes }));
            }
        }
        Ok(())
    }

    async fn ttl(&self, key: &[u8]) -> Result<(), Trouble> {
        let _permit = self.shard.common.admit.read(CHUNK_BYTES).await;
        if !self.too_late() {
            let found = self.shard.common.engine.read(self.key(key)).await?;
            self.show(found.settled, &ttl_reply(found.cell().as_ref(), self.shard.now_ms()));
        }
        Ok(())
    }

    /// First with room for small values; where they are larger, once more with room for what they have.
    async fn multi_get(&self, keys: &[&[u8]]) -> Result<(), Trouble> {
        // A part, and what another core sends, has its room already.
        let mut bytes = self.ticket.room().min(MULTI_BYTES_MAX);
        if let Origin::Connection(_) = self.ticket.origin {
            bytes = multi_get_guess(keys.len());
        }
        for _ in 0..MULTI_GET_ROUNDS {
            if self.multi_get_within(keys, bytes).await? {
                return Ok(());
            }
            bytes = self.answer_bytes(keys).await?;
            if bytes > MULTI_BYTES_MAX {
                self.shard.common.fail(self.ticket, ErrorCode::TooLarge, MULTI_TOO_LARGE);
                return Ok(());
            }
            if self.too_late() {
                return Ok(());
            }
        }
        self.shard.common.fail(self.ticket, ErrorCode::Overloaded, MULTI_GROWS);
        Ok(())
    }

    /// Bytes of the answer to a multi-get as things stand. It may stop counting above `MULTI_BYTES_MAX`.
    async fn answer_bytes(&self, keys: &[&[u8]]) -> Result<usize, Trouble> {
        let mut bytes = 0;
        if let Some(cluster) = &self.shard.cluster {
            for some in keys.chunks(READS_AT_ONCE) {
                let mut cells = cluster.quorum_cells(self.request.namespace, some, self.levels(), self.deadline).await;
                for _ in some {
                    let len = |cell: OwnedCell| if let Body::Bytes(value) = cell.as_cell().body { value.len() } else { 0 };
                    bytes += multi_value_bytes(cells.next_cell().await?.map_or(0, len));
                    if bytes > MULTI_BYTES_MAX {
                        return Ok(bytes);
                    }
                }
            }
            return Ok(bytes);
        }
        for key in keys {
            let _permit = self.shard.common.admit.read(CHUNK_BYTES).await;
            let found = self.shard.common.engine.read(self.key(key)).await?;
            bytes += multi_value_bytes(match found.cell().map(|cell| cell.body) {
                Some(Body::Bytes(value)) => value.len(),
                Some(Body::Chunked { len }) => len as usize,
                _ => 0,
            });
        }
        Ok(bytes)
    }

    /// The values of some keys, each as its own disk or its own replicas give it. It may stop once they have over `bytes_max`.
    async fn values_of(&self, keys: &[&[u8]], bytes_max: usize) -> Result<Vec<Option<Found>>, Trouble> {
        let shard = self.shard;
        if let Some(cluster) = &shard.cluster {
            let mut cells = cluster.quorum_cells(self.request.namespace, keys, self.levels(), self.deadline).await;
            let (mut values, mut bytes) = (Vec::with_capacity(keys.len()), 0);
            while values.len() < keys.len() && bytes <= bytes_max {
                let value = cells.next_cell().await?.and_then(|cell| value_of(&cell.as_cell(), shard.now_ms()));
                bytes += value.as_ref().map_or(0, |value| value.bytes.len());
                values.push(value);
            }
            return Ok(values);
        }
        let read = async |key: &&[u8]| {
            let _permit = shard.common.admit.read(CHUNK_BYTES).await;
            shard.common.engine.read_value(self.key(key), shard.now_ms()).await
        };
        all(keys.iter().map(read)).await.into_iter().map(|value| Ok(value?)).collect()
    }

    /// False, and not answered: the values have more than `bytes_max` bytes.
    async fn multi_get_within(&self, keys: &[&[u8]], bytes_max: usize) -> Result<bool, Trouble> {
        let shard = self.shard;
        let Some(_room) = self.room(bytes_max).await else { return Ok(true) };
        let mut values = Vec::with_capacity(keys.len());
        let mut settled = 0;
        let mut bytes = 0;
        for some in keys.chunks(READS_AT_ONCE) {
            for value in self.values_of(some, bytes_max - bytes).await? {
                settled = settled.max(value.as_ref().map_or(0, |value| value.settled));
                bytes += multi_value_bytes(value.as_ref().map_or(0, |value| value.bytes.len()));
                values.push(value);
            }
            if self.too_late() {
                return Ok(true);
            }
            if bytes > bytes_max {
                return Ok(false);
            }
        }
        let found = values.iter().map(|value| value.as_ref().map(|value| VersionedValue { version: value.version, value: &value.bytes }));
        let mut frames = Vec::new();
        encode_values(&mut frames, self.ticket.id, &found.collect::<Vec<_>>());
        drop(values);
        shard.common.answer_frames_when(self.ticket, shown_after(self.durability(), settled), self.deadline, &frames);
        Ok(true)
    }

    /// A write that has to look first, or to tell its version first. The key is locked from the look to the write, so nothing comes
    /// between.
    async fn write(
        &self,
        key: &[u8],
        condition: Condition,
        options: WriteOptions,
        store: impl FnOnce(&Write<'_>, KeyRef<'_>),
    ) -> Result<(), Trouble> {
        let shard = self.shard;
        let key = self.key(key);
        let _guard = shard.common.locks.lock(key.token).await;
        self.turn_comes().await;
        if self.too_late() {
            return Ok(());
        }
        if condition != Condition::Always {
            let _permit = shard.common.admit.read(CHUNK_BYTES).await;
            let found = shard.common.engine.read(key).await?;
            let cell = found.cell();
            let live = cell.filter(|cell| cell.is_live(shard.now_ms())).map(|cell| cell.version);
            if let Some(version) = options.version.filter(|version| cell.is_some_and(|cell| cell.version == *version)) {
                shard.common.answer_when(self.ticket, Receipt::of(found.settled), self.deadline, &Reply::Done { version }, Some(version));
                return Ok(());
            }
            // Below what is there, a deleted value included, a retry stores nothing: nobody can say that its first try won.
            let is_late = cell.is_some_and(|cell| options.version.is_some_and(|version| version < cell.version));
            if is_late || !condition.is_met(live) {
                self.show(found.settled, &Reply::NotMet { present: live });
                return Ok(());
            }
        }
        let Some(write) = Write::begin(shard, self.ticket, self.request, options.version, self.deadline) else { return Ok(()) };
        self.tell_version(&write, options).await?;
        store(&write, key);
        Ok(())
    }

    async fn tell_version(&self, write: &Write<'_>, options: WriteOptions) -> Result<(), Trouble> {
        if options.announce {
            // A version that was told must never be given again, not even when the power fails before the write.
            self.shard.common.engine.make_ceiling_durable(write.version).await?;
            self.shard.common.announce(self.ticket, write.version);
        }
        Ok(())
    }

    async fn multi_put(&self, put: &MultiPut<'_>) -> Result<(), Trouble> {
        let shard = self.shard;
        if let Some(cluster) = &shard.cluster {
            // In a long line each request would come to its turn just before its deadline, and store a few items in vain (O2).
            if let Some(turn) = &self.turn {
                within(&cluster.io, cluster.half_way_to(self.deadline), turn.come()).await.ok_or(Outcome::Overloaded)?;
            }
            let version = match put.write.version {
                Some(version) => version,
                None => cluster.quorum_stamp(self.request, &Vec::from_iter(put.items.iter().map(|item| item.key)), self.deadline).await?,
            };
            if put.write.announce {
                shard.common.announce(self.ticket, version);
            }
            let outcome =
                cluster.quorum_puts(self.request, (&super::execute::last_of_each_key(put), self.body), version, self.deadline).await;
            put.items.iter().for_each(|item| self.ticket.note_write(token_of(item.key), Receipt::of_all(&shard.common.engine)));
            cluster.answer_outcome(self.ticket, outcome);
            return Ok(());
        }
        let mut tokens: Vec<_> = put.items.iter().map(|item| token_of(item.key)).collect();
        // In one order everywhere, so that two of them cannot wait for each other.
        tokens.sort_unstable();
        tokens.dedup();
        let mut guards = Vec::with_capacity(tokens.len());
        for token in tokens {
            guards.push(shard.common.locks.lock(token).await);
        }
        self.turn_comes().await;
        if self.too_late() {
            return Ok(());
        }
        if let Some(write) = Write::begin(shard, self.ticket, self.request, put.write.version, self.deadline) {
            self.tell_version(&write, put.write).await?;
            write.multi_put(put);
        }
        Ok(())
    }

    /// A new deadline `ttl_ms` from now; 0 takes it away.
    async fn expire(&self, key: &[u8], ttl_ms: u64, options: WriteOptions) -> Result<(), Trouble> {
        let shard = self.shard;
        if let Some(cluster) = &shard.cluster {
            self.turn_comes().await;
            cluster.clock.stamps_are_safe().await?;
            let mut cells = cluster.quorum_cells(self.request.namespace, &[key], self.levels(), self.deadline).await;
            match cells.next_cell().await?.filter(|cell| cell.as_cell().is_live(shard.now_ms())) {
                None => shard.common.answer(self.ticket, &Reply::Absent),
                Some(cell) => cluster.quorum_expire(self.ticket, self.request, (key, ttl_ms), (&cell, cells.room), self.deadline),
            }
            return Ok(());
        }
        let key = self.key(key);
        let _guard = shard.common.locks.lock(key.token).await;
        self.turn_comes().await;
        if self.too_late() {
            return Ok(());
        }
        let _permit = shard.common.admit.read(CHUNK_BYTES).await;
        let found = shard.common.engine.read(key).await?;
        if !found.cell().is_some_and(|cell| cell.is_live(shard.now_ms())) {
            self.show(found.settled, &Reply::Absent);
            return Ok(());
        }
        let Some(write) = Write::begin(shard, self.ticket, self.request, options.version, self.deadline) else { return Ok(()) };
        self.tell_version(&write, options).await?;
        let deadline_ms = if ttl_ms == 0 { 0 } else { write.deadline_ms(ttl_ms) };
        write.expire(key, deadline_ms);
        Ok(())
    }

    async fn scan(&self, scan: &Scan<'_>) -> Result<(), Trouble> {
        let common = &self.shard.common;
        let is_of_vnode = |key: &[u8]| key.len() <= KEY_BYTES_MAX && vnode_of(token_of(key), common.node.vnodes) == scan.vnode;
        let after = match scan.cursor {
            [] => None,
            key if is_of_vnode(key) => Some(key),
            AFTER_EMPTY_KEY if is_of_vnode(b"") => Some(&b""[..]),
            _ => {
                common.fail(self.ticket, ErrorCode::BadRequest, "that cursor is of another vnode");
                return Ok(());
            }
        };
        let limit = if scan.limit == 0 { SCAN_ENTRIES_MAX } else { (scan.limit as usize).min(SCAN_ENTRIES_MAX) };
        let scan = &Scan { limit: limit as u32, ..*scan };
        let mut room_bytes = if let Origin::Core { room, .. } = self.ticket.origin { room.max(PAGE_BYTES_GUESS) } else { PAGE_BYTES_GUESS };
        // A page with a large value is read again if the client has no room for it.
        let (page, now_ms) = loop {
            let Some(room) = self.room(room_bytes).await else { return Ok(()) };
            let Some((mut page, now_ms)) = self.page(scan, after).await? else { return Ok(()) };
            if scan.with_values {
                fit_into_frame(&mut page);
            }
            drop(room);
            let bytes: usize = page.entries.iter().map(|entry| entry.value.len()).sum();
            let has_room = || match &self.ticket.origin {
                Origin::Connection(conn) => conn.try_cover(bytes).is_some(),
                _ => bytes <= self.ticket.room(),
            };
            if bytes.saturating_sub(room_bytes) <= 2 * LARGE_VALUE_BYTES || has_room() {
                break (page, now_ms);
            }
            room_bytes = bytes;
        };
        let entries = page.entries.iter().map(|entry| ScanEntry {
            key: &entry.key,
            version: entry.version,
            remaining_ms: remaining(entry.deadline_ms, now_ms),
            value: scan.with_values.then_some(&entry.value[..]),
        });
        let cursor = page.next.as_deref().map(|key| if key.is_empty() { AFTER_EMPTY_KEY } else { key }).unwrap_or_default();
        self.show(page.settled, &Reply::Page(Page { cursor, entries: entries.collect::<Vec<_>>().into() }));
        Ok(())
    }

    /// A page, and the time of its reading. `None`, and answered: the client waits no more.
    async fn page(&self, scan: &Scan<'_>, after: Option<&[u8]>) -> Result<Option<(store_scan::Page, u64)>, Trouble> {
        let (shard, common) = (self.shard, &self.shard.common);
        let coordinator = || shard.cluster.as_ref().filter(|cluster| !cluster.reads_here(self.request, common.first_token(scan.vnode)));
        loop {
            if let Some(cluster) = coordinator() {
                return Ok(Some((cluster.quorum_scan(self.request, scan, after, self.deadline).await?, shard.now_ms())));
            }
            let _permit = common.admit.read(CHUNK_BYTES * 16).await;
            if self.too_late() {
                return Ok(None);
            }
            let (now_ms, wanted) = (shard.now_ms(), (scan.limit as usize, scan.with_values));
            let page = common.engine.scan(self.request.namespace, scan.vnode, after, wanted, now_ms).await?;
            // The vnode may have left this node meanwhile.
            if coordinator().is_none() {
                return Ok(Some((page, now_ms)));
            }
        }
    }

    async fn make_namespace(&self, spec: &NamespaceSpec<'_>) -> Result<(), Trouble> {
        self.change_namespaces(spec.name, |table| table.with(spec)).await
    }

    /// Answers an operator's words to the cluster.
    async fn answer_words(&self, text: &str) {
        let shard = self.shard;
        if let Some(cluster) = &shard.cluster {
            return Box::pin(admin::answer_words(cluster, self.ticket, text, self.deadline)).await;
        }
        let said = match (words::parse(text), shard.common.node.care()) {
            (Ok(Words::Partitions), _) => {
                let partitions = shard.redis.databases.changed_maps().iter().flat_map(|(_, map)| map.partitions()).collect();
                ringkv_quorum::status::partitions_alone(&partitions, text.starts_with(words::AS_JSON))
            }
            (Ok(Words::Care { word, .. }), _) => ringkv_quorum::metadata::care::at_this_node(&shard.common, word, "this node"),
            (Ok(Words::Rates), Some(care)) => Work::Scrub.show(care.scrub_rate() as usize),
            (Ok(Words::Change(words::Asked::Rate(Work::Scrub, mib))), Some(care)) => {
                care.set_scrub_rate(mib.map_or(SCRUB_BYTES_A_SECOND as u64, |mib| mib << 20));
                Work::Scrub.show(care.scrub_rate() as usize) + ", until it restarts"
            }
            _ => return shard.common.fail(self.ticket, ErrorCode::Failed, "this node is in no cluster"),
        };
        shard.common.answer(self.ticket, &Reply::Text(&said));
    }

    async fn change_namespace(&self, change: &NamespaceChange<'_>) -> Result<(), Trouble> {
        self.change_namespaces(change.name, |table| table.altered(change)).await
    }

    /// Changes the table, and answers with one of its namespaces.
    async fn change_namespaces(
        &self,
        name: &str,
        change: impl Fn(&NamespaceTable) -> Result<NamespaceTable, NamespaceError>,
    ) -> Result<(), Trouble> {
        let shard = self.shard;
        if let Err(failure) = change_catalog(shard, self.deadline, &change).await {
            failure.tell(&shard.common, self.ticket);
            return Ok(());
        }
        let table = shard.common.namespaces();
        let Some(row) = table.by_name(name) else {
            shard.common.fail(self.ticket, ErrorCode::Failed, "the namespace was removed meanwhile");
            return Ok(());
        };
        let rows = vec![shard.shown(row)].into();
        shard.common.answer(self.ticket, &execute::namespaces_reply(&self.request.command, rows));
        Ok(())
    }
}

/// All of the futures' results, in their order. For a few: each wake looks at all that are not done.
async fn all<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut running: Vec<_> = futures.map(|future| Some(Box::pin(future))).collect();
    let mut results: Vec<Option<F::Output>> = running.iter().map(|_| None).collect();
    std::future::poll_fn(|context| {
        for (slot, result) in running.iter_mut().zip(&mut results) {
            if let Some(future) = slot
                && let Poll::Ready(value) = future.as_mut().poll(context)
            {
                *result = Some(value);
                *slot = None;
            }
        }
        if running.iter().all(Option::is_none) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    results.into_iter().map(|result| result.expect("all have ended")).collect()
}

/// A live string as it came from its replicas.
fn value_of(cell: &Record<'_>, now_ms: u64) -> Option<Found> {
    match cell.body {
        Body::Bytes(bytes) if cell.is_live(now_ms) => {
            Some(Found { version: cell.version, bytes: bytes.to_vec(), deadline_ms: cell.expiry.deadline_ms, settled: 0 })
        }
        _ => None,
    }
}
