//! The main thread writes the audit log: one JSON object on each line. Refusals have a file of their own, so that a flood of them pushes
//! out no change.

use ringkv_acl::audit::{Deed, Entry};
use ringkv_base::time::Mono;
use ringkv_cluster::topology::{NodeState, Topology};
use ringkv_config::command::moment::show;
use ringkv_io::host;
use ringkv_runtime::plan::Plan;
use std::sync::Arc;
use std::time::Duration;

const FOLDER: &str = "audit";
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Equal refusals within this time are one line.
const REFUSALS_EVERY: Duration = Duration::from_secs(1);
/// So much text is kept while a file cannot be written.
const UNWRITTEN_BYTES_MAX: usize = 1 << 20;

/// One of the two files.
struct File {
    name: &'static str,
    unwritten: String,
    has_failed: bool,
}

impl File {
    fn new(name: &'static str) -> File {
        File { name, unwritten: String::new(), has_failed: false }
    }

    fn add(&mut self, plan: &Plan, entries: Vec<Entry>, warn: &dyn Fn(&str)) {
        for Entry { at_ms, deed: Deed { user, from, what }, count } in entries {
            let [user, from, what] = [user, from, what].map(serde_json::Value::String);
            let line = format!("{{\"time\":\"{}\",\"user\":{user},\"from\":{from},\"what\":{what},\"count\":{count}}}\n", show(at_ms));
            if self.has_failed && self.unwritten.len() > UNWRITTEN_BYTES_MAX {
                break;
            }
            self.unwritten += &line;
        }
        if self.unwritten.is_empty() {
            return;
        }
        let written = host::log_file::append(&plan.data.join(FOLDER).join(self.name), &self.unwritten, FILE_BYTES_MAX);
        match (std::mem::replace(&mut self.has_failed, written.is_err()), written) {
            (_, Ok(())) => self.unwritten = String::new(),
            (false, Err(why)) => warn(&format!("the audit log is not written, and only its next MiB is kept: {why}")),
            (true, Err(_)) => {}
        }
    }
}

/// See the module.
pub(crate) struct AuditLog {
    changes: File,
    refusals: File,
    refusals_due: Mono,
    topology: Option<Arc<Topology>>,
}

impl AuditLog {
    pub(crate) fn new() -> AuditLog {
        AuditLog { changes: File::new("changes.log"), refusals: File::new("refusals.log"), refusals_due: Mono::default(), topology: None }
    }

    /// Call it often, and with `is_last` when the node ends.
    pub(crate) fn turn(&mut self, plan: &Plan, is_last: bool, warn: &dyn Fn(&str)) {
        let (users, now_ms) = (&plan.redis.users, host::wall_ms());
        if let Some(after) = plan.registry.health.members().map(|members| members.topology)
            && let Some(before) = self.topology.replace(after.clone()).filter(|before| !Arc::ptr_eq(before, &after))
        {
            for what in changes_of_members(&before, &after) {
                users.audit(Deed { user: String::new(), from: "the cluster".to_owned(), what }, now_ms);
            }
        }
        // The cores must not wait for the disk, so the lock is free before a file is written.
        let changes = users.known().audit.take_changes(now_ms);
        self.changes.add(plan, changes, warn);
        if is_last || host::mono() >= self.refusals_due {
            self.refusals_due = host::mono().plus(REFUSALS_EVERY);
            let refusals = users.known().audit.take_refusals(now_ms);
            self.refusals.add(plan, refusals, warn);
        }
    }
}

/// Nodes also join by themselves, and a change ends long after its order. So each node logs what it sees.
fn changes_of_members(before: &Topology, after: &Topology) -> Vec<String> {
    let state_in = |topology: &Topology, id: u64| topology.nodes().iter().find(|node| node.spec.id == id).map(|node| node.state);
    let gone = before.nodes().iter().filter(|node| state_in(after, node.spec.id).is_none()).map(|node| (node, "is no member any more"));
    let changed = after.nodes().iter().filter(|node| state_in(before, node.spec.id) != Some(node.state)).map(|node| match node.state {
        NodeState::Joining => (node, "begins to join"),
        NodeState::Member => (node, "is a member"),
        NodeState::Leaving => (node, "begins to leave"),
    });
    gone.chain(changed).map(|(node, what)| format!("node {} at {} {what}", node.spec.id, node.spec.native)).collect()
}
