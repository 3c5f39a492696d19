//! `--announce`: the name and the ports by which clients reach a node.

use super::{ClusterConfig, Refusal, Settings, parse};
use ringkv_io::{IpAddr, SocketAddr};

/// What clients are told about this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announce {
    /// A name or an IP address. None: the node listens on every address and knows no better.
    pub host: Option<String>,
    /// Ports that differ from those on which the node listens.
    pub native: Option<u16>,
    pub redis: Option<u16>,
    pub redis_cluster: Option<u16>,
    pub redis_replica: Option<u16>,
    pub sentinel: Option<u16>,
}

impl Announce {
    /// Reads `db1.example.net`, `db1.example.net:17400` or `db1.example.net,redis=16379,sentinel=26379`.
    fn parse(text: &str) -> Result<Announce, String> {
        let mut announce = Announce::default();
        for part in text.split(',').map(str::trim) {
            match part.split_once('=') {
                Some((name, port)) => announce.set_port(name.trim(), port.trim())?,
                None => announce.set_host(part)?,
            }
        }
        Ok(announce)
    }

    fn set_host(&mut self, text: &str) -> Result<(), String> {
        let bare = |host: &str| host.trim_start_matches('[').trim_end_matches(']').to_ascii_lowercase();
        let mut host = bare(text);
        if let Some((before, port)) = text.rsplit_once(':').filter(|_| host.parse::<IpAddr>().is_err() && !text.contains('/')) {
            self.set_port("native", port)?;
            host = bare(before);
        }
        match host.parse::<IpAddr>() {
            Ok(ip) if ip.is_unspecified() => return Err(format!("no client can connect to {ip}; name one address of this node")),
            Err(_) if !parse::is_name(&host) => return Err(format!("`{text}` is neither a host name nor an IP address")),
            _ => {}
        }
        match self.host.replace(host) {
            Some(_) => Err("it names two hosts; a node has one".to_owned()),
            None => Ok(()),
        }
    }

    /// Ports are named as in the ready line, or as their flags.
    fn set_port(&mut self, name: &str, text: &str) -> Result<(), String> {
        let known = match name.to_ascii_lowercase().replace('_', "-").trim_end_matches("-port") {
            "native" | "port" => &mut self.native,
            "redis" => &mut self.redis,
            "redis-cluster" => &mut self.redis_cluster,
            "redis-replica" => &mut self.redis_replica,
            "sentinel" => &mut self.sentinel,
            _ => return Err(format!("`{name}` is none of native, redis, redis-cluster, redis-replica and sentinel")),
        };
        let port = text.parse().ok().filter(|port| *port != 0).ok_or_else(|| format!("`{text}` is no port from 1 to 65535"))?;
        match known.replace(port) {
            Some(_) => Err(format!("the port {name} is named twice")),
            None => Ok(()),
        }
    }

    /// What the operator has said.
    pub(super) fn of(settings: &Settings) -> Result<Announce, Refusal> {
        let refused = |why: String| Refusal::config(format!("announce: {why}"));
        let announce = settings.announce.as_deref().map(Announce::parse).transpose().map_err(refused)?.unwrap_or_default();
        let ports = [
            ("redis", announce.redis, settings.redis_port != Some(parse::Port::Off)),
            ("redis-cluster", announce.redis_cluster, settings.redis_cluster_port.is_some()),
            ("redis-replica", announce.redis_replica, settings.redis_replica_port.is_some()),
            ("sentinel", announce.sentinel, settings.sentinel_port.is_some()),
        ];
        match ports.into_iter().find(|(_, port, is_open)| port.is_some() && !is_open) {
            Some((name, ..)) => Err(refused(format!("{name} is announced, but this node has no {name}-port"))),
            None => Ok(announce),
        }
    }

    /// Without a host, a node announces the name by which it was started: among the founders, or in `--host`. Else its address.
    pub(super) fn or_own_host(self, named: &str, native: SocketAddr, cluster: Option<&ClusterConfig>) -> Announce {
        let founder = cluster.and_then(|cluster| cluster.listed_as.as_ref());
        let names = [founder.and_then(|founder| founder.name.as_deref()), Some(named)];
        let name = names.into_iter().flatten().find(|name| parse::is_name(name)).map(str::to_ascii_lowercase);
        let ip = Some(cluster.map_or(native.ip(), |cluster| cluster.ip)).filter(|ip| !ip.is_unspecified());
        Announce { host: self.host.or(ip.map(|ip| name.unwrap_or_else(|| ip.to_string()))), ..self }
    }
}
