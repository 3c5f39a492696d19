//! Core 0 keeps the users on disk, in the aclfile and equal to those of the other nodes.
//!
//! It sends them at once when they change, and twice a second to any node whose hash differs. Nothing is sent while there are none. It
//! fetches them at the start, before `ACL LOAD`, and while the node is no member. `acl::files` says which aclfiles are old.

use crate::cluster::Cluster;
use crate::metadata::decisions;
use crate::store::records;
use ringkv_acl::audit::Deed;
use ringkv_acl::files::{FOUNDING_MS, file_hash};
use ringkv_acl::table::UserTable;
use ringkv_base::checksum::hash64;
use ringkv_base::codec::Malformed;
use ringkv_base::limits::TENANTS_VERSION;
use ringkv_base::time::Mono;
use ringkv_cluster::topology::Topology;
use ringkv_engine::{EngineError, KeyRef};
use ringkv_io::executor::signal::all;
use ringkv_io::{Class, host};
use ringkv_runtime::Common;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::peer::{Message, Refusal};
use std::rc::Rc;
use std::time::Duration;

const KEY: KeyRef<'static> = records::key_of(b"users");
/// How often it looks for changes: once there are users, and before.
const LOOK_EVERY: Duration = Duration::from_millis(10);
const IDLE_LOOK_EVERY: Duration = Duration::from_millis(100);
const COMPARE_EVERY: Duration = Duration::from_millis(500);
const ANSWER_MS_MAX: u32 = 500;
/// A new node asks for the cluster's users this often before it listens. After that it listens, and refuses logins until they come.
const FIRST_FETCHES: usize = 8;

/// Reads the stored users. Call it before the topology is stored: a folder without one is that of a new node.
/// `told` is the topology that a node of a cluster begins with.
pub async fn load(common: &Common, told: Option<&Topology>) -> Result<(), EngineError> {
    let (users, damaged) = (&common.users, |what| EngineError::corrupt("the users", 0, what));
    users.known().is_shared = told.is_some();
    if let Some(stored) = common.engine.read_value(KEY, 0).await? {
        let (file_hash, table) = stored.bytes.split_first_chunk().ok_or_else(|| damaged(Malformed("they are cut off")))?;
        if table.is_empty() {
            users.edit(None, UserTable::close);
        } else {
            users.change(None, |known| known.merge(table)).map_err(damaged)?;
        }
        let mut known = users.known();
        (known.file_hash, known.stored) = (u64::from_le_bytes(*file_hash), users.generation());
    } else if told.is_some_and(Topology::is_founded) && !decisions::has_topology(&common.engine).await? {
        users.edit(users.file.as_ref().map(|(_, text)| text.as_str()), UserTable::close);
        store(common).await?;
    }
    Ok(())
}

/// Runs before the node listens. It fetches the cluster's users, and loads the aclfile if that is new.
pub async fn begin(common: &Common, cluster: Option<&Rc<Cluster>>) {
    let users = &common.users;
    if let Some(cluster) = cluster.filter(|_| users.known().is_behind()) {
        for _ in 0..FIRST_FETCHES {
            fetch(cluster).await;
            if !users.table().is_closed() {
                break;
            }
            common.io.tick(IDLE_LOOK_EVERY).await;
        }
    }
    let Some((_, text)) = &users.file else { return };
    let (table, hash) = (users.table(), file_hash(text));
    let is_old = cluster.is_some() && (table.is_closed() || table.knows_file(hash));
    if is_old || hash == users.known().file_hash {
        return users.edit(Some(text), |table| table.note_unloaded_file(hash));
    }
    if cluster.is_some() && !common.node.has_version(TENANTS_VERSION) && UserTable::has_limits_in(text) {
        return common.node.warn("the aclfile is not loaded: its limits need release 0.1.16 on all nodes. Run ACL LOAD after the upgrade");
    }
    let is_founder = table.is_empty() && cluster.is_some_and(|cluster| !cluster.topology().is_founded());
    let now_ms = if is_founder { FOUNDING_MS } else { common.io.wall_ms() };
    users.change(Some(text), |table| table.load_file(text, false, now_ms)).expect("the text was loaded once before the start");
    for what in users.table().changes_since(&table) {
        users.audit(Deed { user: String::new(), from: "the aclfile".to_owned(), what }, common.io.wall_ms());
    }
}

/// Makes the users durable as they are now; their generation and their bytes. A closed table has no bytes.
async fn store(common: &Common) -> Result<(u64, Vec<u8>), EngineError> {
    let (generation, table, file_hash, stored) = {
        let known = common.users.known();
        let table = if known.table.is_closed() { Vec::new() } else { known.table.encode() };
        (common.users.generation(), table, known.file_hash, known.stored)
    };
    if stored < generation {
        let bytes = [&file_hash.to_le_bytes()[..], &table].concat();
        common.engine.wait_durable(records::put(&common.engine, KEY, &bytes, common.engine.stamp(common.io.wall_ms()))?).await?;
        let mut known = common.users.known();
        known.stored = known.stored.max(generation);
    }
    Ok((generation, table))
}

/// Writes the aclfile if it is older than the cluster's last `ACL SAVE`, then calls `store`. A file that fails is tried once for each save.
async fn save_and_store(common: &Common) -> Result<(u64, Vec<u8>), EngineError> {
    let (users, table) = (&common.users, common.users.table());
    let is_due = |version: &u64| users.known().last_save < *version;
    let missed = table.save_missed_by(users.known().file_hash);
    let (Some((path, _)), Some(version)) = (&users.file, missed.filter(is_due)) else { return store(common).await };
    let text = table.text();
    if let Ok(text) = &text {
        // The mark is durable first. After a crash the file must not look new.
        users.edit(None, |table| table.note_file(file_hash(text), version));
        store(common).await?;
    }
    if is_due(&version) {
        let written = text.map_err(str::to_owned).and_then(|text| host::replace_file(path, &text, true).map(|()| text));
        match &written {
            Ok(text) => users.edit(Some(text), |_| ()),
            Err(why) => common.node.warn(&format!("ACL SAVE cannot write this node's aclfile: {why}")),
        }
        let mut known = users.known();
        (known.last_save, known.save_error) = (version, written.err());
    }
    store(common).await
}

/// As long as the core lives.
pub async fn keep(common: Rc<Common>, cluster: Option<Rc<Cluster>>) {
    let users = &common.users;
    let (mut seen, mut due, mut has_compared_file) = ((0, 0), Mono::default(), false);
    while !common.is_ending() {
        common.io.tick(if users.table().is_empty() { IDLE_LOOK_EVERY } else { LOOK_EVERY }).await;
        let (asked, is_behind, settled) = {
            let known = users.known();
            (known.fetches_asked, known.is_behind(), known.settled)
        };
        // Members send only to each other.
        let is_outside = asked > 0 && cluster.as_ref().is_some_and(|cluster| cluster.topology().index_of(cluster.me).is_none());
        let must_fetch = is_behind || is_outside;
        let must_send = !users.table().is_empty() || settled < users.generation();
        if !(must_fetch || must_send) || (users.generation(), asked) == seen && common.io.now() < due {
            continue;
        }
        (seen, due) = ((users.generation(), asked), common.io.now().plus(COMPARE_EVERY));
        let is_current = match &cluster {
            Some(cluster) if must_fetch => fetch(cluster).await,
            _ => true,
        };
        if users.table().is_closed() {
            continue;
        }
        if !std::mem::replace(&mut has_compared_file, true) {
            compare_file(&common);
        }
        // A failure of the disk is told by those who write data, and by the command that waits for this.
        let Ok((generation, table)) = save_and_store(&common).await else { continue };
        if is_current {
            users.known().fetches_done = asked;
        }
        match &cluster {
            Some(cluster) if generation > 0 && !send(cluster, &table).await => {}
            _ => users.known().settled = generation,
        }
    }
}

/// Tells the operator if the node has started with a file whose users are not the cluster's.
fn compare_file(common: &Common) {
    if let Some((path, _)) = common.users.file.as_ref().filter(|(_, text)| common.users.table().differs_from(text, false)) {
        common.node.warn(&format!("aclfile {} differs from the cluster's users; this node takes the cluster's", path.display()));
    }
}

/// Asks all other members at once. True: with this node, a majority has succeeded. Nobody is asked before the cluster is founded, since a
/// founder that has lost its folder believes the same.
async fn ask_members(cluster: &Cluster, ask: impl AsyncFn(u64) -> bool) -> bool {
    let topology = cluster.topology();
    let answers = topology.nodes().iter().map(async |node| node.spec.id == cluster.me || ask(node.spec.id).await);
    topology.is_founded() && 2 * all(answers.collect()).await.into_iter().filter(|is_done| *is_done).count() > topology.nodes().len()
}

async fn ask(cluster: &Rc<Cluster>, node: u64, errand: Errand<'_>) -> Result<Vec<u8>, Option<Refusal>> {
    cluster.errand(node, 0, errand, cluster.deadline(ANSWER_MS_MAX)).await
}

async fn has_hash(cluster: &Rc<Cluster>, node: u64, hash: u64) -> Result<bool, Option<Refusal>> {
    ask(cluster, node, Errand::Users { table: b"" }).await.map(|theirs| theirs == hash.to_le_bytes())
}

/// True: a majority has these users on disk.
async fn send(cluster: &Rc<Cluster>, table: &[u8]) -> bool {
    let hash = hash64(table);
    let tell = async |node| match has_hash(cluster, node, hash).await {
        Ok(has_them) => has_them || ask(cluster, node, Errand::Users { table }).await.is_ok(),
        Err(_) => false,
    };
    ask_members(cluster, tell).await
}

/// Takes in the users of the other members. True: this node has those of a majority.
async fn fetch(cluster: &Rc<Cluster>) -> bool {
    let hash = hash64(&cluster.users.table().encode());
    let fetch_from = async |node| ask(cluster, node, Errand::FetchUsers { hash }).await.is_ok_and(|table| take_in(cluster, &table));
    ask_members(cluster, fetch_from).await && !cluster.users.table().is_closed()
}

/// Merges another node's users; empty: they equal ours. False: they are malformed.
fn take_in(common: &Common, table: &[u8]) -> bool {
    let merged = common.users.change(None, |known| {
        known.open();
        if table.is_empty() { Ok(()) } else { known.merge(table) }
    });
    merged.is_ok()
}

/// Answers `Errand::FetchUsers`.
pub fn give(cluster: &Cluster, ticket: &Ticket, hash: u64) {
    let table = cluster.users.table();
    if table.is_closed() || !cluster.topology().is_founded() {
        return cluster.refuse_peer(ticket, Refusal::Overloaded);
    }
    let table = table.encode();
    let bytes = if hash64(&table) == hash { &[] } else { &table[..] };
    cluster.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes });
}

/// Answers `Errand::Users`.
pub fn take(common: &Rc<Common>, ticket: Ticket, table: &[u8]) {
    if common.core() != 0 || !table.is_empty() && !take_in(common, table) || !common.admit.begin() {
        return common.refuse_peer(&ticket, Refusal::Overloaded);
    }
    let common = common.clone();
    drop(common.clone().io.spawn(Class::Foreground, async move {
        match save_and_store(&common).await.map(|(_, table)| hash64(&table).to_le_bytes()) {
            Ok(hash) => common.answer_peer(&ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &hash }),
            Err(_) => common.refuse_peer(&ticket, Refusal::Stopped),
        }
        common.admit.end();
    }));
}
