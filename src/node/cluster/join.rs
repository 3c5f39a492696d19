//! A node that joins a running cluster: before it has shards it asks one of the nodes that it was told of for the topology, and with that
//! settles who it is. Its folder is made for that cluster, for good.

use super::restored::StartKey;
use super::{ClusterConfig, Settled, layout_of, make_folder, names, run_briefly};
use crate::Failure;
use ringkv_cluster::gossip::wire::Key;
use ringkv_cluster::topology::Topology;
use ringkv_config::{Config, HostPort, exit};
use ringkv_engine::format::Identity;
use ringkv_engine::format::layout::Layout;
use ringkv_io::driver::Backend;
use ringkv_io::{Class, Io, SocketAddr, host, within};
use ringkv_quorum::metadata::visit;
use ringkv_quorum::metadata::visit::VISIT_MAX;
use std::time::Duration;

/// A new node asks so many times, with a pause between: members may be starting, too.
const ROUNDS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(500);

/// Who this node is, and what it begins with.
pub(super) fn settle(
    config: &Config,
    cluster: &ClusterConfig,
    backend: Backend,
    key: &StartKey,
    warn: &dyn Fn(&str),
) -> Result<Settled, Failure> {
    if let Some(layout) = layout_of(config, cluster)? {
        let told = ask(&cluster.seeds, 1, Some(layout.identity.cluster), key, backend)?;
        let settled = come_back("join", &layout, told, warn)?;
        return Ok(Settled { asks_in: !cluster.standby, ..settled });
    }
    let told = ask_as_new("join", cluster, key, backend)?;
    let topology = told.map_err(|why| Failure::new(exit::FAILED, format!("join: no member tells the topology: {why}")))?;
    enter(config, cluster, topology, backend)
}

/// As `ask`, for a node that cannot start without an answer. While none comes and a name is unknown, it waits for DNS.
pub(super) fn ask_as_new(
    flag: &str,
    cluster: &ClusterConfig,
    key: &StartKey,
    backend: Backend,
) -> Result<Result<Topology, String>, Failure> {
    loop {
        let unknown = cluster.seeds.iter().find(|seed| seed.resolve(host::lookup).is_none());
        let told = ask(&cluster.seeds, if unknown.is_some() { 1 } else { ROUNDS }, None, key, backend)?;
        let (Err(_), Some(unknown)) = (&told, unknown) else { return Ok(told) };
        let why = format!("{flag}: the name {} leads to no address, and no member answers", unknown.host);
        names::wait(&why).map_err(|code| Failure::new(code, why))?;
    }
}

/// A node that has a folder already. `flag` is what it was given addresses by; where nobody answers there, it goes by what it has stored.
pub(super) fn come_back(flag: &str, layout: &Layout, told: Result<Topology, String>, warn: &dyn Fn(&str)) -> Result<Settled, Failure> {
    let (identity, vnodes) = (layout.identity, layout.vnodes);
    let founding = match told {
        Ok(topology) if topology.cluster() != identity.cluster => {
            let (theirs, ours) = (topology.cluster(), identity.cluster);
            let why = format!(
                "{flag}: that is cluster {theirs:016x}, and the data folder belongs to cluster {ours:016x}. To let a cluster grow from \
                 the data of a node alone, start that one with --founders and its own address, and then the others, empty, with --join"
            );
            return Err(Failure::new(exit::CONFIG, why));
        }
        Ok(topology) => topology,
        Err(why) => {
            warn(&format!("{flag}: no member answers ({why}); this node goes by what it knew last"));
            Topology::unknown(identity.cluster, vnodes)
        }
    };
    Ok(Settled { identity, vnodes, founding, alone: None, asks_in: true })
}

/// A new node of a cluster that exists: its folder is made.
pub(super) fn enter(config: &Config, cluster: &ClusterConfig, topology: Topology, backend: Backend) -> Result<Settled, Failure> {
    let refuse = |why: String| Failure::new(exit::CONFIG, why);
    if let Some(asked) = config.vnodes.filter(|asked| *asked != topology.vnodes()) {
        return Err(refuse(format!("vnodes {asked}: the cluster has {}, and keeps them for its life", topology.vnodes())));
    }
    let node = match cluster.node_id {
        Some(id) => is_free(&topology, id).map(|()| id).map_err(refuse)?,
        None => draw_id(&topology),
    };
    let identity = Identity { cluster: topology.cluster(), node };
    make_folder(config, identity, topology.vnodes(), backend)?;
    Ok(Settled { identity, vnodes: topology.vnodes(), founding: topology, alone: None, asks_in: !cluster.standby })
}

/// The newest topology that any of these nodes has, one of cluster `ours` before all others. All are asked at once, so many times while
/// none answers; else why the last did not.
pub(super) fn ask(
    nodes: &[HostPort],
    rounds: u32,
    ours: Option<u64>,
    key: &StartKey,
    backend: Backend,
) -> Result<Result<Topology, String>, Failure> {
    let (nodes, of_file, restores) = (nodes.to_vec(), key.of_file.clone(), key.restores.get());
    let told = run_briefly(backend, move |io| async move {
        let (mut told, mut last) = (Vec::new(), "nobody was asked".to_owned());
        for round in 0..rounds {
            if round > 0 {
                io.sleep(PAUSE).await;
            }
            // Names may lead elsewhere each time.
            let found: Vec<(String, Option<SocketAddr>)> =
                nodes.iter().map(|node| (node.to_string(), node.resolve(host::lookup))).collect();
            let visits: Vec<_> = found
                .into_iter()
                .map(|(name, at)| io.spawn(Class::Foreground, visit(io.clone(), name, at, of_file.clone(), restores)))
                .collect();
            for visit in visits {
                match visit.await {
                    Ok(topology) => told.push(topology),
                    Err(why) => last = why,
                }
            }
            if !told.is_empty() {
                break;
            }
        }
        told.into_iter().max_by_key(|(topology, _): &(Topology, u16)| (Some(topology.cluster()) == ours, topology.epoch())).ok_or(last)
    })?;
    Ok(told.inspect(|(_, restores)| key.restores.set(Some(*restores))).map(|(topology, _)| topology))
}

async fn visit(io: Io, name: String, at: Option<SocketAddr>, key: Key, restores: Option<u16>) -> Result<(Topology, u16), String> {
    let Some(at) = at else { return Err(format!("{name}: nobody knows this name")) };
    let fetch = visit::fetch_topology(&io, at, &key, restores, host::wall_ms());
    within(&io, io.now().plus(VISIT_MAX), fetch).await.unwrap_or_else(|| Err(format!("{at}: no answer in time")))
}

/// Whether a node with an empty folder may have this id. A member's is taken, by the member or by what it held: a node that lost its disk
/// comes back under another id (rule M3).
fn is_free(topology: &Topology, id: u64) -> Result<(), String> {
    match topology.nodes().iter().find(|node| node.spec.id as u16 == id as u16) {
        None => Ok(()),
        Some(node) if node.spec.id == id => Err(format!(
            "node-id {id} is taken: it is that of the member at {}. If that node lost its data, start it under another id with \
             --join and --standby, and say: ringkv cluster replace {id} NEW",
            node.spec.native
        )),
        Some(node) => Err(format!("node-id {id}: its low 16 bits are those of node {}; take another id", node.spec.id)),
    }
}

/// A free id of at most 16 bits.
fn draw_id(topology: &Topology) -> u64 {
    loop {
        let id = host::random_u64() & u64::from(u16::MAX);
        if id != 0 && is_free(topology, id).is_ok() {
            return id;
        }
    }
}
