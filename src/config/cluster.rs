//! What an operator says about the cluster that a node belongs to: who founds it, or whom to ask.

use super::{Announce, GOSSIP_PORT_DEFAULT, Lookup, OwnAddress, Refusal, Settings, parse};
use ringkv_base::limits::{RACK_BYTES_MAX, SEEDS_MAX, WEIGHT_MAX};
use ringkv_io::{IpAddr, SocketAddr};
use std::fmt;
use std::path::PathBuf;

/// Where something is to be reached: an IP address, or a name that may lead elsewhere tomorrow; and a port, not 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostPort {
    /// As `IpAddr` spells it, or a name in small letters.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// None: it is a name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// The same host, `away` ports further; None: there is no such port.
    pub fn away(&self, away: i32) -> Option<HostPort> {
        let port = u16::try_from(i32::from(self.port) + away).ok().filter(|port| *port != 0)?;
        Some(HostPort { host: self.host.clone(), port })
    }

    /// Where it leads now; a name is looked up, which may take seconds.
    pub fn resolve(&self, lookup: Lookup) -> Option<SocketAddr> {
        self.ip().or_else(|| lookup(&self.host)).map(|ip| SocketAddr::new(ip, self.port))
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> HostPort {
        HostPort { host: address.ip().to_string(), port: address.port() }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') { write!(f, "[{}]:{}", self.host, self.port) } else { write!(f, "{}:{}", self.host, self.port) }
    }
}

/// One of the nodes that a cluster begins with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founder {
    /// Not 0.
    pub node: u64,
    /// Where clients and peers connect.
    pub native: HostPort,
    /// Its host, if that was given as a name. For `localhost`, `native` has the address.
    pub name: Option<String>,
}

/// A node's place in a cluster, checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// `None`: whatever the data folder has, and a new one draws. A new founder takes that of `listed_as`.
    pub node_id: Option<u64>,
    /// With whom the cluster begins, as they were listed; empty for a node that joins. `may_found` says whether this node can be one of
    /// them.
    pub founders: Vec<Founder>,
    /// This node among the founders: by its id, or without one by the host that it announces.
    pub listed_as: Option<Founder>,
    /// Where members are asked for the topology: the native ports of the other founders, or of those whom this node joins by.
    pub seeds: Vec<HostPort>,
    /// As a new node of a running cluster, it holds nothing until an operator lets it in.
    pub standby: bool,
    /// Its folder may be a copy: all nodes are set back to theirs.
    pub restored: bool,
    /// Where gossip's sockets are bound. Port 0 draws a free one.
    pub gossip: SocketAddr,
    /// The address under which others reach this node's ports.
    pub ip: IpAddr,
    /// Empty: none.
    pub rack: String,
    /// At least 1.
    pub weight: u32,
    /// `None` only on loopback.
    pub key_file: Option<PathBuf>,
}

/// `None` where neither founders nor join is said.
pub(super) fn resolve(
    settings: &Settings,
    (native, admin): (SocketAddr, SocketAddr),
    announce: &Announce,
    cores: usize,
    own_address: &mut OwnAddress,
) -> Result<Option<ClusterConfig>, Refusal> {
    let (founders, join) = match (&settings.founders, &settings.join) {
        (Some(_), Some(_)) => return Err(Refusal::config("founders and join contradict each other: a node founds a cluster or joins one")),
        (None, None) => return alone(settings).map(|()| None),
        (founders, join) => (founders.as_deref(), join.as_deref()),
    };
    if settings.node_id == Some(0) {
        return Err(Refusal::config("node-id must not be 0"));
    }
    let gossip = SocketAddr::new(native.ip(), settings.gossip_port.unwrap_or(GOSSIP_PORT_DEFAULT));
    for (name, other) in [("port", native.port()), ("admin-port", admin.port()), ("sentinel-port", settings.sentinel_port.unwrap_or(0))] {
        if gossip.port() == other && other != 0 {
            return Err(Refusal::config(format!("{name} and gossip-port are both {other}; give them different ones")));
        }
    }
    let founders = founders.map(|list| founding(list, native, gossip)).transpose()?.unwrap_or_default();
    let listed_as = own_entry(&founders, settings.node_id, announce, native)?;
    let seeds = match join {
        Some(list) => joining(list)?,
        None => founders.iter().filter(|founder| Some(*founder) != listed_as.as_ref()).map(|founder| founder.native.clone()).collect(),
    };
    if settings.cluster_key.is_none() && !native.ip().is_loopback() {
        return Err(Refusal::config(format!("host {} is reachable from other machines, so cluster-key must name a key", native.ip())));
    }
    let standby = settings.standby.unwrap_or(false);
    let rack = settings.rack.clone().unwrap_or_default();
    if rack.len() > RACK_BYTES_MAX {
        return Err(Refusal::config(format!("rack `{rack}` is longer than {RACK_BYTES_MAX} bytes")));
    }
    if rack.contains(char::is_whitespace) {
        return Err(Refusal::config(format!("rack `{rack}` has a space in its name")));
    }
    let weight = settings.weight.unwrap_or(cores as u32);
    if weight == 0 || weight > WEIGHT_MAX {
        return Err(Refusal::config(format!("weight must lie between 1 and {WEIGHT_MAX}, and {weight} does not")));
    }
    let (node_id, key_file, restored) = (settings.node_id, settings.cluster_key.clone(), settings.restored.unwrap_or(false));
    let ip = reachable(native, listed_as.as_ref(), announce, own_address)?;
    Ok(Some(ClusterConfig { node_id, founders, listed_as, seeds, standby, restored, gossip, ip, rack, weight, key_file }))
}

/// Without a cluster nothing is said about one.
fn alone(settings: &Settings) -> Result<(), Refusal> {
    let said = [
        ("node-id", settings.node_id.is_some()),
        ("rack", settings.rack.is_some()),
        ("weight", settings.weight.is_some()),
        ("gossip-port", settings.gossip_port.is_some()),
        ("cluster-key", settings.cluster_key.is_some()),
        ("standby", settings.standby.is_some()),
        ("restored", settings.restored.is_some()),
    ];
    match said.into_iter().find(|(_, said)| *said) {
        Some((name, _)) => Err(Refusal::config(format!("{name} is for a node of a cluster; give founders or join as well"))),
        None => Ok(()),
    }
}

impl ClusterConfig {
    /// How far gossip's port lies above the native one: as far as at the other nodes.
    pub fn gossip_away(&self, native: SocketAddr) -> i32 {
        i32::from(self.gossip.port()) - i32::from(native.port())
    }

    /// Why this node, at `native`, cannot begin a cluster with the founders that were listed. Where the cluster exists it does not matter.
    ///
    /// # Errors
    /// A sentence.
    pub fn may_found(&self, native: SocketAddr) -> Result<(), String> {
        let Some(Founder { node: id, native: own, .. }) = &self.listed_as else {
            let this = self.node_id.map_or("the announced host".to_owned(), |id| format!("node-id {id}"));
            return Err(format!("founders: {this} is not among them, and none of them knows an existing cluster"));
        };
        let is_elsewhere = own.ip().is_some_and(|ip| ip != native.ip() && !native.ip().is_unspecified());
        if own.port != native.port() || is_elsewhere {
            return Err(format!("founders: node {id} is at {own} there, and at {native} by host and port"));
        }
        Ok(())
    }
}

/// The nodes in `--founders` or `--join`. `resolve` refuses a list that cannot be read.
pub(super) fn listed(settings: &Settings) -> Vec<HostPort> {
    let founders = settings.founders.as_deref().and_then(|list| parse::founders(list).ok()).unwrap_or_default();
    let seeds = settings.join.as_deref().and_then(|list| joining(list).ok()).unwrap_or_default();
    founders.into_iter().map(|founder| founder.native).chain(seeds).collect()
}

fn founding(list: &str, native: SocketAddr, gossip: SocketAddr) -> Result<Vec<Founder>, Refusal> {
    let refuse = |why: String| Err(Refusal::config(format!("founders: {why}")));
    let founders = parse::founders(list).map_err(|why| Refusal::config(format!("founders: {why}")))?;
    if let Some(founder) = founders.iter().find(|founder| founder.node > u64::from(u16::MAX)) {
        return refuse(format!("ids are at most {}, and {} is not", u16::MAX, founder.node));
    }
    if gossip.port() == 0 {
        return refuse("gossip-port must not be 0: the other founders derive it from --port".to_owned());
    }
    let away = i32::from(gossip.port()) - i32::from(native.port());
    if let Some(founder) = founders.iter().find(|founder| founder.native.away(away).is_none()) {
        return refuse(format!("gossip-port is {away} from port, and from {} that leads to no port", founder.native));
    }
    Ok(founders)
}

/// See `ClusterConfig::listed_as`.
fn own_entry(founders: &[Founder], node_id: Option<u64>, announce: &Announce, native: SocketAddr) -> Result<Option<Founder>, Refusal> {
    let found = match (node_id, &announce.host) {
        (Some(id), _) => founders.iter().find(|founder| founder.node == id),
        (None, Some(host)) => {
            let has_host = |founder: &Founder| founder.native.host == *host || founder.name.as_ref() == Some(host);
            founders.iter().find(|founder| has_host(founder) && founder.native.port == native.port())
        }
        (None, None) if founders.is_empty() => None,
        (None, None) => return Err(Refusal::config("founders: node-id or announce must say which of them this node is")),
    };
    Ok(found.cloned())
}

fn joining(list: &str) -> Result<Vec<HostPort>, Refusal> {
    let seeds = parse::addresses(list).map_err(|why| Refusal::config(format!("join: {why}")))?;
    if seeds.len() > SEEDS_MAX {
        return Err(Refusal::config(format!("join names more than {SEEDS_MAX} addresses")));
    }
    Ok(seeds)
}

/// The address at which other nodes call this one. A node that listens on every address is called at its host among the founders, or else
/// at the host that it announces, unless its native port is another one there.
fn reachable(
    native: SocketAddr,
    listed_as: Option<&Founder>,
    announce: &Announce,
    own_address: &mut OwnAddress,
) -> Result<IpAddr, Refusal> {
    if !native.ip().is_unspecified() {
        return Ok(native.ip());
    }
    match (listed_as, &announce.host) {
        (Some(founder), _) => own_address.find("founders", &founder.native.host, true),
        (None, Some(host)) if announce.native.is_none_or(|port| port == native.port()) => own_address.find("announce", host, true),
        _ => {
            let why = "and a node that joins must be told by which of them it is reached: name it in host or announce";
            Err(Refusal::config(format!("host {} is every address of this machine, {why}", native.ip())))
        }
    }
}
