//! The ports of a node, as its page lists them.

use super::Figures;
use ringkv_control::overview::{Cell, Table};
use ringkv_io::SocketAddr;
use std::sync::atomic::Ordering;

/// Where the control core listens.
pub(crate) struct Bound {
    pub admin: SocketAddr,
    pub gossip: Option<SocketAddr>,
}

struct Port {
    serves: &'static str,
    flag: &'static str,
    /// None: the port is off.
    address: fn(&Figures) -> Option<String>,
}

const PORTS: &[Port] = &[
    Port {
        serves: "Redis clients",
        flag: "--redis-port",
        address: |node| at(node.plan.redis.listen, node.plan.redis_port.load(Ordering::Relaxed)),
    },
    Port {
        serves: "Redis clients on this machine",
        flag: "--unixsocket",
        address: |node| Some(node.plan.redis.unixsocket.as_ref()?.path.display().to_string()),
    },
    Port {
        serves: "Sentinel clients",
        flag: "--sentinel-port",
        address: |node| at(node.plan.redis.sentinel.listen, node.plan.redis.sentinel.port()),
    },
    Port {
        serves: "Redis Cluster clients",
        flag: "--redis-cluster-port",
        address: |node| at(node.plan.redis.slots.listen, node.plan.redis.slots.port()),
    },
    Port {
        serves: "memcached clients",
        flag: "--memcached-port",
        address: |node| at(node.plan.redis.memcached.listen, node.plan.redis.memcached.port()),
    },
    Port { serves: "native clients and other nodes", flag: "--port", address: |node| Some(node.native.to_string()) },
    Port { serves: "gossip between nodes", flag: "--gossip-port", address: |node| Some(node.bound.get()?.gossip?.to_string()) },
    Port { serves: "this page, metrics and health", flag: "--admin-port", address: |node| Some(node.bound.get()?.admin.to_string()) },
];

/// The address that was asked for, with the port that was bound. 0: none was.
fn at(wanted: Option<SocketAddr>, port: u16) -> Option<String> {
    wanted.filter(|_| port != 0).map(|wanted| SocketAddr::new(wanted.ip(), port).to_string())
}

pub(super) fn table(node: &Figures) -> Table {
    let row = |port: &Port| {
        let address = (port.address)(node).map_or_else(|| Cell::dim("off"), Cell::plain);
        vec![Cell::plain(port.serves), address, Cell::dim(port.flag)]
    };
    Table { title: "Ports", note: String::new(), heads: &["for", "address", "flag"], rows: PORTS.iter().map(row).collect() }
}
