//! A node that is given a list of founders. Where no cluster exists yet, it begins one with them: what they all were told names the
//! cluster. Once it exists, the list only says where to look for it. So a founder starts with a longer or shorter list, at another address
//! and with other cores, and a new node of a longer list joins. A node that was alone until now begins a cluster with the data that it has.
//!
//! Nodes without `--node-id` can share their flags, as pods do. With `--standby`, one that has lost its folder draws a new id.

use super::join::{self, ask};
use super::restored::StartKey;
use super::run_briefly;
use super::{ClusterConfig, Settled, layout_of, make_folder};
use crate::Failure;
use ringkv_base::limits::CLUSTER_VERSION;
use ringkv_cluster::topology::founding::{self, founding_id};
use ringkv_cluster::topology::words;
use ringkv_cluster::topology::{NodeSpec, Topology};
use ringkv_config::{Config, Founder, exit};
use ringkv_control::gossip::to_address;
use ringkv_engine::format::Identity;
use ringkv_engine::format::layout::Layout;
use ringkv_io::SocketAddr;
use ringkv_io::driver::Backend;
use ringkv_quorum::metadata::folder::take_order;

/// Who this node is, and what it begins with.
pub(super) fn settle(
    config: &Config,
    cluster: &ClusterConfig,
    backend: Backend,
    key: &StartKey,
    warn: &dyn Fn(&str),
) -> Result<Settled, Failure> {
    let refuse = |why: String| Failure::new(exit::CONFIG, why);
    let listed_id = cluster.listed_as.as_ref().map(|founder| founder.node);
    if let Some(layout) = layout_of(config, cluster)? {
        if cluster.node_id.is_none() && words::is_drawn_alone(layout.identity.node) {
            return Err(refuse("founders: a node by itself has made this data folder, so node-id must give it an id".to_owned()));
        }
        let is_as_founded = cluster_id(config, cluster, layout.vnodes) == layout.identity.cluster;
        if !is_as_founded || listed_id != Some(layout.identity.node) || cluster.may_found(config.native).is_err() {
            let told = ask(&cluster.seeds, 1, Some(layout.identity.cluster), key, backend)?;
            // Who is alone in the list has nobody to ask.
            let warn: &dyn Fn(&str) = if cluster.seeds.is_empty() { &|_| () } else { warn };
            let settled = join::come_back("founders", &layout, told, warn)?;
            return Ok(Settled { alone: Some(alone(config, cluster, &layout)?), asks_in: !cluster.standby, ..settled });
        }
        let founding = founding_topology(config, cluster, layout.identity.cluster, layout.vnodes)?;
        return Ok(Settled { identity: layout.identity, vnodes: layout.vnodes, founding, alone: None, asks_in: false });
    }
    let vnodes = config.vnodes_at_creation();
    let identity = Identity { cluster: cluster_id(config, cluster, vnodes), node: listed_id.or(cluster.node_id).unwrap_or(0) };
    let told = match listed_id {
        Some(_) => ask(&cluster.seeds, 1, Some(identity.cluster), key, backend)?,
        None => join::ask_as_new("founders", cluster, key, backend)?,
    };
    match told {
        Ok(topology) if topology.is_founded() && cluster.standby && cluster.node_id.is_none() => {
            let settled = join::enter(config, cluster, topology, backend)?;
            let id = settled.identity.node;
            warn(&format!("this is the new node {id}, on standby: run `ringkv cluster join {id}` or `ringkv cluster replace DEAD {id}`"));
            Ok(settled)
        }
        // The cluster has gone on without this node: what it held is lost, and with it what it has promised (rule M3). Where nobody can
        // tell, it finds out before it may vote (`ringkv_quorum::cluster::lost_disk`).
        Ok(topology) if topology.is_founded() && topology.cluster() == identity.cluster && topology.index_of(identity.node).is_some() => {
            Err(refuse(words::lost_disk(identity.node, topology.epoch())))
        }
        Ok(topology) if topology.is_founded() => {
            warn(&format!("founders: their cluster {:016x} exists already, so this node joins it", topology.cluster()));
            join::enter(config, cluster, topology, backend)
        }
        Ok(topology) if topology.version() != CLUSTER_VERSION => Err(refuse(
            "founders: another founder has begun with another release; start all founders with one release, on empty folders".to_owned(),
        )),
        _ => {
            cluster.may_found(config.native).map_err(refuse)?;
            let founding = founding_topology(config, cluster, identity.cluster, vnodes)?;
            let (data, listed) = (config.data.clone(), founding.clone());
            run_briefly(backend, |io| async move { take_order(&io, &data, &listed, identity.node).await })?
                .map_err(|why| why.about(&config.data))?;
            make_folder(config, identity, vnodes, backend)?;
            Ok(Settled { identity, vnodes, founding, alone: None, asks_in: false })
        }
    }
}

/// What a cluster begins with that grows from the data of a node alone: that node.
fn alone(config: &Config, cluster: &ClusterConfig, layout: &Layout) -> Result<Topology, Failure> {
    let at = |port| SocketAddr::new(cluster.ip, port).to_string();
    let spec = NodeSpec {
        id: layout.identity.node,
        native: at(config.native.port()),
        gossip: at(cluster.gossip.port()),
        cores: config.cores.len() as u16,
        weight: cluster.weight,
        rack: cluster.rack.clone(),
    };
    let topology = Topology::found(layout.identity.cluster, layout.vnodes, vec![spec]);
    topology.map_err(|refused| Failure::new(exit::CONFIG, format!("founders: {refused}")))
}

/// All founders are alike: as many cores as this one, and gossip as far above the native port.
fn founding_topology(config: &Config, cluster: &ClusterConfig, id: u64, vnodes: u32) -> Result<Topology, Failure> {
    let (cores, away) = (config.cores.len() as u16, cluster.gossip_away(config.native));
    let spec = |founder: &Founder| {
        let gossip = founder.native.away(away).expect("the configuration has seen to it that this is a port");
        let (native, gossip) = (founder.native.to_string(), gossip.to_string());
        NodeSpec { id: founder.node, native, gossip, cores, weight: u32::from(cores), rack: String::new() }
    };
    let topology = Topology::found(id, vnodes, cluster.founders.iter().map(spec).collect());
    topology.map_err(|refused| Failure::new(exit::CONFIG, format!("founders: {refused}")))
}

/// The cluster that this list would found.
fn cluster_id(config: &Config, cluster: &ClusterConfig, vnodes: u32) -> u64 {
    let founder = |Founder { node, native, .. }: &Founder| match native.ip() {
        Some(ip) => founding::Founder { node: *node, native: to_address(SocketAddr::new(ip, native.port)) },
        None => founding::Founder::named(*node, &native.host, native.port),
    };
    let founders: Vec<founding::Founder> = cluster.founders.iter().map(founder).collect();
    founding_id(&founders, vnodes, config.cores.len() as u16)
}
