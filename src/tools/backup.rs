//! `ringkv backup` and `ringkv restore`: everything that a cluster holds, through the native client, into a file and from there into any
//! other cluster, while both serve. The other cluster may have more or fewer nodes, and later programs read older files.
//!
//! Databases and strict namespaces are saved as they were at one moment. Of other namespaces a backup has every write that was acknowledged
//! before it began, and some later ones. Both directions name each thing that they cannot copy, and go on with the rest.
//!
//! | file | what it copies |
//! | --- | --- |
//! | `catalog` | namespaces, their policies, and merge functions |
//! | `plain` | the keys of ordinary namespaces |
//! | `merging` | the keys of namespaces with a conflict policy |
//! | `cut`, `databases`, `loader` | the keys of databases and strict namespaces: into the file, and out of it |
//! | `rules` | how databases are spread |
//! | `server` | function libraries, users and settings |
//! | `base` | the same for archives and mirrors, at a point of the feed |
//! | `cells` | quorum namespaces with their versions, for an archive that logs them |
//! | `resume` | the keys that have changed since a base lost its cut |
//!
//! `compare` compares the cuts of two clusters.

mod base;
mod calls;
mod catalog;
mod cells;
mod check;
mod compare;
mod cut;
mod databases;
mod emptying;
mod evictions;
pub(crate) mod file;
mod loader;
mod merging;
mod plain;
mod restore;
mod resume;
mod rules;
pub(crate) mod server;

pub use base::{
    Base, Contents, define_namespace, define_strict, empty, load_base, load_catalog, quorum_keys, quorum_namespaces, save_catalog,
};
use calls::Home;
pub(crate) use calls::{free_databases, is_transient};
pub(crate) use catalog::make_way;
pub use cells::each_cell;
pub(crate) use cells::{CellLoader, check_unlinked};
pub use check::{check, namespaces_of};
pub use compare::{Image, compare};
pub use cut::Origin;
pub use emptying::empty_namespace;
use file::Writer;
pub use restore::{restore, restore_some};
use ringkv_client::{Client, ClientConfig, ClientError, NamespaceInfo, PolicyInfo};
use ringkv_wire::command::{Level, LevelsAsked};
use std::io::Write;

/// Values that are read or written together hold about so much.
const TOGETHER_BYTES: usize = 8 * 1024 * 1024;
/// Requests that are under way together.
const TOGETHER_MAX: usize = 512;
/// Of the first ones, while the size of values is not known.
const TOGETHER_FIRST: usize = 4;
/// Bytes of a key or name that a message shows.
const SHOWN_BYTES: usize = 200;

/// What was saved or restored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub namespaces: u64,
    /// Of Redis clients.
    pub databases: u64,
    pub keys: u64,
    /// Of the file.
    pub bytes: u64,
    /// Keys of the file whose deadline was over.
    pub expired: u64,
    pub libraries: u64,
    pub merge_functions: u64,
    pub users: u64,
    /// Users of the file, other than `default`, that the restore was not asked for.
    pub users_not_asked: u64,
    /// Namespaces that stay without a limit of size, although the file has one.
    pub limits_not_asked: u64,
    /// Keys of quorum namespaces that are not restored.
    pub quorum_keys_missed: u64,
    /// A restore counts only those that it has changed.
    pub settings: u64,
    /// No cut could be taken, so the databases were scanned.
    pub is_scanned: bool,
    /// Databases that are in use and spread otherwise than in the file, as a set of bits.
    pub rules_not_asked: u16,
}

/// The parts that are copied only if they are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extras {
    /// With the hashes of their passwords.
    pub users: bool,
    pub settings: bool,
}

/// What all steps of a backup or a restore share.
struct Job<'a> {
    config: &'a ClientConfig,
    now_ms: &'a dyn Fn() -> u64,
    /// Takes a sentence about one thing that is not copied.
    miss: &'a mut dyn FnMut(String),
    tally: Tally,
    restored: evictions::Restored,
}

impl<'a> Job<'a> {
    fn new(config: &'a ClientConfig, now_ms: &'a dyn Fn() -> u64, miss: &'a mut dyn FnMut(String)) -> Job<'a> {
        Job { config, now_ms, miss, tally: Tally::default(), restored: Default::default() }
    }

    /// Counts a key of a database or a strict namespace.
    fn count_restored(&mut self, home: &Home, row: &file::Row<'_>) {
        self.tally.keys += 1;
        self.restored.add(home, row);
    }

    fn leave_out(&mut self, what: &str, why: impl std::fmt::Display) {
        (self.miss)(format!("{what} is left out: {why}"));
    }

    fn fail(&mut self, what: &str, why: impl std::fmt::Display) {
        (self.miss)(format!("{what} is not restored: {why}"));
    }

    fn fail_quorum_key(&mut self, what: &str, why: impl std::fmt::Display) {
        self.tally.quorum_keys_missed += 1;
        self.fail(what, why);
    }
}

struct Namespace {
    row: NamespaceInfo,
    policy: Option<PolicyInfo>,
}

impl Namespace {
    /// The strict namespaces, and the others.
    fn list(client: &mut Client) -> Result<(Vec<Namespace>, Vec<Namespace>), String> {
        let (rows, policies) = (client.namespaces().map_err(say)?, client.policies().map_err(say)?);
        let all = rows.into_iter().map(|row| Namespace { policy: policies.iter().find(|it| it.namespace == row.name).cloned(), row });
        Ok(all.partition(|namespace| namespace.policy.as_ref().is_some_and(PolicyInfo::is_strict)))
    }

    /// Whether the user may list some of its keys. If he may not read all, the job reports that.
    fn may_list(&self, job: &mut Job<'_>) -> Result<bool, String> {
        let Some(why) = plain::refusal(job.config, &self.row, true)? else { return Ok(true) };
        job.leave_out(&format!("what the user may not read of namespace {}", self.row.name), why);
        Ok(plain::refusal(job.config, &self.row, false)?.is_none())
    }

    /// Writes the records that precede its keys.
    fn begin(&self, job: &mut Job<'_>, writer: &mut Writer<'_>) -> Result<(), String> {
        job.tally.namespaces += 1;
        self.policy.iter().try_for_each(|policy| writer.policy(policy)).and_then(|()| writer.namespace(&self.row)).map_err(cannot_write)
    }

    fn save_at_quorum(&self, job: &mut Job<'_>, writer: &mut Writer<'_>) -> Result<(), String> {
        match self.policy {
            Some(_) => plain::each_key(job.config, &self.row, &mut |client, keys| merging::save(job, client, &self.row.name, keys, writer)),
            None => plain::save(job, &self.row, writer),
        }
    }
}

/// Writes everything to `out`. `config` leads to any node; its namespace does not matter. `now_ms` is the wall clock. `leave_out` gets a
/// sentence for each thing that the backup lacks.
///
/// Errors: a sentence. What was written then has no end, and `restore` refuses it.
pub fn save(
    config: &ClientConfig,
    now_ms: &dyn Fn() -> u64,
    out: &mut dyn Write,
    leave_out: &mut dyn FnMut(String),
) -> Result<Tally, String> {
    save_with(config, Extras { users: true, settings: true }, now_ms, out, leave_out)
}

/// As `save`, with only these extras.
pub fn save_with(
    config: &ClientConfig,
    extras: Extras,
    now_ms: &dyn Fn() -> u64,
    out: &mut dyn Write,
    leave_out: &mut dyn FnMut(String),
) -> Result<Tally, String> {
    save_some(config, (extras, None), now_ms, out, leave_out)
}

/// As `save_with`. If a namespace is named, the file has only that, and its merge function.
pub fn save_some(
    config: &ClientConfig,
    (extras, only): (Extras, Option<&str>),
    now_ms: &dyn Fn() -> u64,
    out: &mut dyn Write,
    leave_out: &mut dyn FnMut(String),
) -> Result<Tally, String> {
    let (job, mut client) = (&mut Job::new(config, now_ms, leave_out), connect(config, "default")?);
    let (mut strict, mut others) = Namespace::list(&mut client)?;
    for namespaces in [&mut strict, &mut others] {
        namespaces.retain(|it| only.is_none_or(|name| it.row.name == name));
    }
    if let Some(name) = only.filter(|_| strict.is_empty() && others.is_empty()) {
        return Err(format!("there is no namespace {}", show(name.as_bytes())));
    }
    let mut writer = Writer::begin(out).map_err(cannot_write)?;
    if only.is_none() {
        catalog::save(job, &mut client, &mut writer)?;
        server::save_libraries(job, &mut client, &mut writer)?;
        server::save_extras(job, &mut client, extras, &mut writer)?;
    } else {
        catalog::save_options(&mut client, only, &mut writer)?;
        if let Some(name) = others.iter().find_map(|it| it.policy.as_ref()?.policy.strip_prefix("merge:")) {
            for (name, lua) in client.merge_functions().map_err(say)?.iter().filter(|(known, _)| known == name.as_bytes()) {
                writer.merge_function(name, lua).map_err(cannot_write)?;
            }
        }
    }
    for namespace in &others {
        if namespace.may_list(job)? {
            namespace.begin(job, &mut writer)?;
            namespace.save_at_quorum(job, &mut writer)?;
        }
    }
    let needs_cut = only.is_none() || !strict.is_empty();
    let mut cut = if needs_cut { cut::Cut::take(job)? } else { None };
    if let Some(cut) = &mut cut {
        if only.is_some() {
            cut.leave_out_databases();
        }
        cut.save_all(job, &strict, &mut writer)?;
    } else {
        for namespace @ Namespace { row, .. } in &strict {
            if namespace.may_list(job)? {
                namespace.begin(job, &mut writer)?;
                databases::save(job, &mut connect(config, &row.name)?, &Home::Namespace(row.name.clone()), &mut writer)?;
            }
        }
        if only.is_none() {
            databases::save_all(job, &mut client, &mut writer)?;
        }
    }
    let bytes = writer.end().map_err(cannot_write)?;
    Ok(Tally { bytes, is_scanned: needs_cut && cut.is_none(), ..job.tally })
}

/// Whether a backup has failed because a leader has changed. Another try may succeed.
pub fn has_lost_cut(why: &str) -> bool {
    why.contains("NOCUT ")
}

fn cannot_write(error: std::io::Error) -> String {
    format!("the backup cannot be written: {error}")
}

fn connect(config: &ClientConfig, namespace: &str) -> Result<Client, String> {
    let levels = config.levels.or(LevelsAsked::both(Level::Quorum));
    Client::connect(ClientConfig { namespace: namespace.to_owned(), levels, ..config.clone() }).map_err(say)
}

/// Adds the addresses of all nodes, so that later connections do not depend on the one that the user has named.
pub(crate) fn with_all_nodes(config: &ClientConfig, client: &Client) -> ClientConfig {
    let (mut all, nodes) = (config.clone(), &client.server().nodes);
    for node in nodes.iter().filter(|_| nodes.len() > 1) {
        all.addresses.extend(config.clone().with_address(&format!("{}:{}", node.host, node.port)).addresses);
    }
    all
}

/// An error as one line. A node's message may repeat a user's bytes.
pub(crate) fn say(error: ClientError) -> String {
    error.to_string().chars().flat_map(|sign| if sign.is_control() { sign.escape_default().collect() } else { vec![sign] }).collect()
}

/// A user's bytes for a message: escaped, and not too many.
pub(crate) fn show(bytes: &[u8]) -> String {
    match bytes.get(..SHOWN_BYTES) {
        Some(head) if bytes.len() > SHOWN_BYTES => format!("{}... ({} bytes)", head.escape_ascii(), bytes.len()),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// How many values are read, or vnodes scanned, together, so that they hold about `TOGETHER_BYTES` whatever their size.
struct Pace {
    count: usize,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { count: TOGETHER_FIRST }
    }
}

impl Pace {
    fn saw(&mut self, count: usize, bytes: usize) {
        let fitting = TOGETHER_BYTES / (bytes / count.max(1)).max(1);
        self.count = fitting.min(2 * self.count).clamp(1, TOGETHER_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_values_are_read_by_the_hundred_and_large_ones_alone() {
        let mut pace = Pace::default();
        (0..20).for_each(|_| pace.saw(pace.count, pace.count * 100));
        assert_eq!(pace.count, TOGETHER_MAX);
        pace.saw(512, 512 * 1024 * 1024);
        assert_eq!(pace.count, 8);
        pace.saw(8, 8 * 16 * 1024 * 1024);
        assert_eq!(pace.count, 1);
        pace.saw(1, 0);
        assert_eq!(pace.count, 2);
    }
}
