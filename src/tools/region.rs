//! `ringkv region`: links quorum namespaces between clusters, and carries their writes. `ringkv_regions` has the rules.
//!
//! | file | job |
//! | --- | --- |
//! | `link`, `unlink` | changing the links |
//! | `ship` | the process that carries writes |
//! | `status`, `verify` | looking at the links, and at the data |
//! | `arrival` | waiting for writes to arrive; `ringkv mirror` uses it too |

pub(crate) mod arrival;
mod link;
mod ship;
mod status;
mod unlink;
mod verify;

use crate::cells::{Caller, Cluster};
use crate::feed::link::Failure;
use crate::feed::service::{exit_code, until_signal};
use crate::local::Screen;
use ringkv_client::ClientConfig;
use ringkv_config::command::RegionTask;
use ringkv_io::host;
use ringkv_regions::ties::Sink;
use ringkv_regions::words::{Description, PARTS_MAX, Part, Progress};

const _: () = assert!(PARTS_MAX == ringkv_config::command::PARTS_MAX);

/// A cluster, as the command line names it.
#[derive(Clone)]
pub(crate) struct Region {
    /// Its first address.
    name: String,
    config: ClientConfig,
    cluster: Cluster,
}

impl Region {
    pub(crate) fn new(config: &ClientConfig) -> Region {
        let address = config.addresses.first().map_or("", |address| address.trim_start_matches("tls://"));
        let config = ClientConfig { client_name: "ringkv-region".to_owned(), ..config.clone() };
        Region { name: address.split('?').next().unwrap_or_default().to_owned(), cluster: Cluster::new(&config), config }
    }

    /// Adds to an error which region it comes from.
    fn blame(&self, mut failure: Failure) -> Failure {
        let (Failure::Unavailable(text) | Failure::Refused(text)) = &mut failure;
        text.push_str(&format!(" (at {})", self.name));
        failure
    }

    fn describe(&self, caller: &mut Caller, name: &str) -> Result<Option<Description>, Failure> {
        caller.describe(name).map_err(|failure| self.blame(failure))
    }
}

/// `own` leads to a node of the own region, and each of `others` to some nodes of another one. Returns the exit code.
pub fn run(task: RegionTask, own: &ClientConfig, others: &[ClientConfig], screen: Screen, is_terminal: bool) -> i32 {
    let (own, others) = (Region::new(own), Vec::from_iter(others.iter().map(Region::new)));
    // A shipper has two connections for each core. If the limit stays low, the connects say so.
    _ = host::raise_nofile();
    let outcome = match (task, &others[..]) {
        (RegionTask::Link { namespace, replace, .. }, _) => link::run(own, &others, &namespace, replace, screen),
        (RegionTask::Ship { part, namespace, .. }, _) => {
            let part = part.map_or(Part::default(), |(index, count)| Part { index, count });
            let orders = ship::Orders { part, namespace, screen, is_terminal };
            return until_signal(screen, false, move || exit_code(screen, ship::run(&own, &others, &orders)));
        }
        (RegionTask::Status { namespace, json }, _) => status::run(&own, namespace.as_deref(), json, screen),
        (RegionTask::Unlink { name, namespace, .. }, [login]) => unlink::run(&own, &login.config, &name, namespace.as_deref(), screen),
        (RegionTask::Verify { namespace, .. }, [other]) => verify::run([&own, other], namespace.as_deref(), screen, is_terminal),
        (RegionTask::Unlink { .. } | RegionTask::Verify { .. }, _) => refused("name exactly one other region"),
    };
    exit_code(screen, outcome)
}

fn refused<T>(why: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Refused(why.into()))
}

/// The namespaces that have sinks: all of them, or `only` this one.
fn with_sinks(caller: &mut Caller, only: Option<&str>) -> Result<Vec<(String, Description)>, Failure> {
    let (rows, policies) = caller.with_client(|client| Ok((client.namespaces()?, client.policies()?)))?;
    let is_quorum = |name: &String| !policies.iter().any(|policy| policy.namespace == *name && policy.is_strict());
    let names = Vec::from_iter(rows.into_iter().map(|row| row.name).filter(is_quorum).filter(|name| only.is_none_or(|only| name == only)));
    if let Some(name) = only.filter(|_| names.is_empty()) {
        return refused(format!("there is no quorum namespace {}", name.escape_debug()));
    }
    let mut found = Vec::new();
    for name in names {
        let described = caller.describe(&name).map_err(|failure| match failure {
            Failure::Refused(why) if only.is_none() => Failure::Refused(format!("{why}; --namespace chooses one namespace")),
            failure => failure,
        });
        found.extend(described?.filter(|map| !map.ties.sinks.is_empty()).map(|map| (name, map)));
    }
    Ok(found)
}

/// The sink of `ours` that is the region of `theirs`, if each names the other (rule T12). The error says why it is not.
fn sink_of<'a>(ours: &'a Description, theirs: Option<&Description>) -> Result<&'a Sink, &'static str> {
    let theirs = theirs.ok_or("that cluster has no such namespace")?;
    let sink = ours.ties.regions().find(|sink| sink.id == theirs.ties.own.id).ok_or("that cluster is not one of its linked regions")?;
    let back = theirs.ties.sink(ours.ties.own.id).ok_or("that region has unlinked this one; see `ringkv region link --replace`")?;
    if sink.lineage != ours.lineage {
        return Err("this cluster was restored or has lost data, so it must join anew; run `ringkv region link --replace` here");
    }
    if back.lineage != theirs.lineage {
        return Err("that cluster was restored or has lost data, so it must join anew; run `ringkv region link --replace` there");
    }
    Ok(sink)
}

fn progress_of(map: &Description, sink: u64) -> Progress {
    map.progress.iter().find(|progress| progress.sink == sink).cloned().unwrap_or_default()
}

fn seconds(ms: u64) -> String {
    format!("{:.1} s", ms as f64 / 1000.0)
}
