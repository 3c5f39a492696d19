//! Limits of size: refusing writes to quorum namespaces that have reached theirs, and telling other nodes the sizes.
//!
//! A write is checked once, on the core of its client, before anything of it has happened. What replicas send each other is never
//! checked, so a limit loses no acknowledged write. A strict namespace is checked by its leaders, as `maxmemory` is
//! (`ringkv_keyspace::capacity`).

use super::census::{HURRY, IDLE_LOOK_EVERY, LOOK_EVERY};
use ringkv_base::limits::TENANTS_VERSION;
use ringkv_base::record::NamespaceId;
use ringkv_base::time::Mono;
use ringkv_conflict::commands;
use ringkv_engine::space::usage::ROW_BYTES;
use ringkv_io::Class;
use ringkv_quorum::cluster::Cluster;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::Common;
use ringkv_runtime::errand::Errand;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::sizes::{SizeReport, size_refusal};
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::command::{Command, Request};
use ringkv_wire::peer::{Message, Refusal};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

/// A namespace is hurried if the writes of this time could use up half of its room.
const WINDOW: Duration = Duration::from_secs(4);
/// Its room counts as at least 1 / this of its limit, so that a trickle of writes does not hurry it.
const ROOM_PART_MIN: u64 = 32;
/// For each node of the cluster: the least time between two reports of a node, and the most.
const REPORT_PAUSE_MIN: Duration = Duration::from_millis(5);
const REPORT_PAUSE_MAX: Duration = Duration::from_millis(500);
const REPLY_MS_MAX: u32 = 1000;

/// The writes of one core to one namespace.
#[derive(Debug, Default)]
struct Writes {
    /// The namespace's size, and the generation of `Sizes` that it is from.
    size_bytes: u64,
    generation: Option<u64>,
    window_end: Mono,
    written_bytes: u64,
    /// The namespace is not hurried again before this.
    calm_until: Mono,
}

impl Writes {
    /// Notes an admitted write, and tells whether to hurry the namespace. A write to a full one is a delete. `writers` counts the cores of
    /// the cluster.
    fn note(&mut self, bytes: u64, max_bytes: u64, writers: u64, now: Mono) -> bool {
        if now >= self.window_end {
            (self.window_end, self.written_bytes) = (now.plus(WINDOW), 0);
        }
        self.written_bytes += bytes;
        let room_bytes = max_bytes.saturating_sub(self.size_bytes).max(max_bytes / ROOM_PART_MIN);
        let hurries = now >= self.calm_until && (self.size_bytes >= max_bytes || self.written_bytes > room_bytes / 2 / writers);
        if hurries {
            self.calm_until = now.plus(HURRY / 2);
        }
        hurries
    }
}

/// The bytes that a command may add. None: it only reads or removes.
fn added_bytes(command: &Command<'_>) -> Option<usize> {
    match command {
        Command::Put(put) => Some(ROW_BYTES + put.key.len() + put.value.len()),
        Command::MultiPut(put) => Some(put.items.iter().map(|item| ROW_BYTES + item.key.len() + item.value.len()).sum()),
        Command::NamespaceCall { words } => {
            let name = words.first()?;
            let is = |own: &str| name.eq_ignore_ascii_case(own.as_bytes());
            // A command that no conflict policy has gets that as its error.
            let may_add = |name: &[u8]| {
                (commands::named(name).is_some() || is("mset")) && ringkv_command::table::find(name).is_some_and(|row| row.may_add)
            };
            // A `resolve` without a value deletes. The only transaction of a conflict policy begins with a command that adds to a key.
            let adds = is("import") || is("resolve") && words.len() > 3 || is("multi") && words.get(2).is_some_and(|first| may_add(first));
            let adds = adds || may_add(name);
            adds.then(|| ROW_BYTES + words.iter().map(|word| word.len()).sum::<usize>())
        }
        _ => None,
    }
}

/// What a core knows of the quorum namespaces that have a limit.
#[derive(Default)]
pub(crate) struct SizeLimits(RefCell<BTreeMap<NamespaceId, Writes>>);

impl SizeLimits {
    /// Answers a request with an error if its namespace has no room for it. Callers check `Common::may_have_limit` first.
    pub(super) fn refuses(&self, common: &Common, cluster: Option<&Cluster>, ticket: &Ticket, request: &Request<'_>) -> bool {
        // The Redis port calls a namespace by a request of the node. All other such requests are parts of one that was admitted.
        let is_new = match ticket.origin {
            Origin::Connection(_) => true,
            Origin::Part(_) => matches!(request.command, Command::NamespaceCall { .. }),
            _ => false,
        };
        let is_write = || is_new && request.command.row().has_keys && request.command.may_write();
        let Some(max_bytes) = common.quorum_max_bytes(request.namespace).filter(|_| is_write()) else { return false };
        let (sizes, mut all) = (&common.node.redis().sizes, self.0.borrow_mut());
        if !all.contains_key(&request.namespace) {
            all.retain(|id, _| common.quorum_max_bytes(*id).is_some());
        }
        let (writes, generation) = (all.entry(request.namespace).or_default(), Some(sizes.generation()));
        if writes.generation != generation {
            (writes.generation, writes.size_bytes) = (generation, sizes.total_bytes(request.namespace));
        }
        let added = added_bytes(&request.command);
        if added.is_some() && writes.size_bytes >= max_bytes {
            drop(all);
            let name = common.namespace(request.namespace).map(|row| row.name).unwrap_or_default();
            Failure::from(size_refusal(&name, max_bytes)).tell(common, ticket);
            return true;
        }
        let writers = u64::from(common.node.cores) * cluster.map_or(1, |cluster| cluster.ring.node_count().max(1) as u64);
        if writes.note(added.unwrap_or(0) as u64, max_bytes, writers, common.io.now()) {
            sizes.hurry(request.namespace);
        }
        false
    }
}

/// Whether the nodes of a cluster tell each other their sizes.
pub(super) fn shares_sizes(cluster: &Cluster) -> bool {
    cluster.node.has_version(TENANTS_VERSION)
}

/// Core 0 sends this node's sizes to the nodes that are up, and gets theirs. Limits need that, and so do the metrics of strict namespaces.
pub(crate) async fn keep_reporting(common: Rc<Common>, cluster: Rc<Cluster>) {
    let (io, sizes, mut reported) = (&common.io, &common.node.redis().sizes, None::<Mono>);
    while !common.is_ending() {
        let has_limits = common.has_quorum_limits();
        io.tick(if has_limits { LOOK_EVERY } else { IDLE_LOOK_EVERY }).await;
        let pause = if has_limits && sizes.has_news() { REPORT_PAUSE_MIN } else { REPORT_PAUSE_MAX } * cluster.ring.node_count() as u32;
        let is_needed = shares_sizes(&cluster) && (has_limits || common.namespaces().has_strict());
        if !is_needed || reported.is_some_and(|at| io.now().since(at) < pause) {
            continue;
        }
        let nodes = Vec::from_iter(cluster.topology().nodes().iter().map(|node| node.spec.id));
        let up = BTreeSet::from_iter(nodes.into_iter().filter(|node| *node != cluster.me && cluster.is_alive(*node)));
        sizes.keep_nodes(|node| up.contains(&node));
        reported = Some(io.now());
        let bytes: Rc<[u8]> = sizes.report(cluster.me, true).encode().into();
        for node in up {
            let (common, cluster, bytes) = (common.clone(), cluster.clone(), bytes.clone());
            drop(io.spawn(Class::Foreground, async move {
                // A node that misses a report gets the next one.
                let reply = cluster.errand(node, 0, Errand::Sizes { report: &bytes }, common.deadline(REPLY_MS_MAX)).await;
                if let Some(report) = reply.ok().and_then(|reply| SizeReport::decode(&reply).ok()) {
                    common.node.redis().sizes.learn(report);
                }
            }));
        }
    }
}

/// Replies to `Errand::Sizes`.
pub(crate) fn exchange(common: &Common, ticket: &Ticket, report: &[u8]) {
    let Ok(report) = SizeReport::decode(report) else { return common.refuse_peer(ticket, Refusal::NotReplica) };
    let sizes = &common.node.redis().sizes;
    sizes.learn(report);
    let bytes = sizes.report(common.node.node_id, false).encode();
    common.answer_peer(ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &bytes });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_commands_that_may_add_data_are_refused() {
        let adds = |line: &str| added_bytes(&Command::NamespaceCall { words: Vec::from_iter(line.split(' ').map(str::as_bytes)).into() });
        for line in ["SET k v", "mset k v", "incr k", "sadd k m", "hset k f v", "rpush k v", "resolve k context v", "import k v"] {
            assert!(adds(line).is_some(), "{line}");
        }
        assert!(adds("MULTI 2 incr k 3 expire k 1").is_some());
        assert_eq!([adds("MULTI 2 del k"), adds("eval script 0")], [None, None]);
        for line in
            ["get k", "del k", "srem k m", "hdel k f", "lpop k", "ltrim k 0 1", "expire k 1", "flushdb", "resolve k context", "stamp k"]
        {
            assert_eq!(adds(line), None, "{line}");
        }
    }

    #[test]
    fn a_namespace_is_hurried_near_its_limit_and_by_deletes_when_it_is_full() {
        let hurries = |size_bytes, bytes_a_second: u64| {
            let mut writes = Writes { size_bytes, ..Writes::default() };
            (0..100).filter(|tenth| writes.note(bytes_a_second / 10, 1 << 30, 4, Mono(tenth * 100_000_000))).count()
        };
        assert_eq!([hurries(0, 10 << 20), hurries((1 << 30) - 1, 1000), hurries(1 << 30, 0)], [0, 0, 20]);
        assert!((10..=20).contains(&hurries(1000 << 20, 10 << 20)));
    }
}
