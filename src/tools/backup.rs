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

mod calls;
mod catalog;
mod check;
mod cut;
mod databases;
mod evictions;
pub(crate) mod file;
mod loader;
mod merging;
mod plain;
mod restore;
mod rules;
mod server;

use calls::Home;
pub(crate) use calls::free_databases;
pub use check::check;
use file::Writer;
pub use restore::{restore, restore_some};
use ringkv_client::{Client, ClientConfig, ClientError, PolicyInfo};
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

impl Job<'_> {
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
    let job = &mut Job { config, now_ms, miss: leave_out, tally: Tally::default(), restored: Default::default() };
    let mut client = connect(config, "default")?;
    let (namespaces, policies) = (client.namespaces().map_err(say)?, client.policies().map_err(say)?);
    let mut writer = Writer::begin(out).map_err(cannot_write)?;
    catalog::save_functions(job, &mut client, &mut writer)?;
    server::save(job, &mut client, extras, &mut writer)?;
    let with_policies = namespaces.iter().map(|row| (row, policies.iter().find(|policy| policy.namespace == row.name)));
    let (strict, others): (Vec<_>, Vec<_>) = with_policies.partition(|(_, policy)| policy.is_some_and(PolicyInfo::is_strict));
    let begin = |writer: &mut Writer<'_>, row, policy: Option<&PolicyInfo>| {
        policy.map_or(Ok(()), |policy| writer.policy(policy)).and_then(|()| writer.namespace(row)).map_err(cannot_write)
    };
    for (row, policy) in others {
        begin(&mut writer, row, policy)?;
        match policy {
            Some(_) => plain::each_key(config, row, &mut |client, keys| merging::save(job, client, &row.name, keys, &mut writer))?,
            None => plain::save(job, row, &mut writer)?,
        }
    }
    let mut cut = cut::Cut::take(job)?;
    for (row, policy) in strict {
        begin(&mut writer, row, policy)?;
        let home = Home::Namespace(row.name.clone());
        match &mut cut {
            Some(cut) => cut.save(job, &home, &mut writer)?,
            None => databases::save(job, &mut connect(config, &row.name)?, &home, &mut writer)?,
        }
    }
    match &mut cut {
        Some(cut) => cut.save_databases(job, &mut writer)?,
        None => databases::save_all(job, &mut client, &mut writer)?,
    }
    let bytes = writer.end().map_err(cannot_write)?;
    Ok(Tally { namespaces: namespaces.len() as u64, bytes, is_scanned: cut.is_none(), ..job.tally })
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

/// A client of each node that answers, over one connection, so that it alone is asked.
fn nodes<'a>(config: &'a ClientConfig, client: &Client, namespace: &'a str) -> impl Iterator<Item = Client> + use<'a> {
    let configs: Vec<ClientConfig> = match &client.server().nodes[..] {
        // The user's address has reached this node. Its own idea of it may be wrong behind NAT.
        [_] => vec![config.clone()],
        nodes => nodes.iter().map(|node| config.clone().with_address(&format!("{}:{}", node.host, node.port))).collect(),
    };
    configs.into_iter().filter_map(move |config| {
        let alone = ClientConfig { single_connection: true, follow_ring: false, retries: 0, ..config };
        connect(&alone, namespace).ok()
    })
}

/// An error as one line. A node's message may repeat a user's bytes.
fn say(error: ClientError) -> String {
    error.to_string().chars().flat_map(|sign| if sign.is_control() { sign.escape_default().collect() } else { vec![sign] }).collect()
}

/// A user's bytes for a message: escaped, and not too many.
fn show(bytes: &[u8]) -> String {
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
