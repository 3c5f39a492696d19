//! The names and ports by which clients reach the nodes (`--announce`). All answers that send a client to a node take them from here.
//!
//! Nodes call each other at the addresses of gossip, which may differ. `replica::announce` fetches what the other nodes announce.

use ringkv_base::codec::{Malformed, Reader, put_bytes};
use ringkv_io::IpAddr;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};

/// The longest host name (RFC 1123, 2.1).
const HOST_BYTES_MAX: usize = 255;

/// How clients reach one node. A port is 0 if the node does not have it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// A name or an IP address without brackets. Empty: a node by itself listens on every address.
    pub host: String,
    pub native: u16,
    pub redis: u16,
    pub redis_cluster: u16,
    pub sentinel: u16,
    pub redis_replica: u16,
    /// The number of its release. Empty if that is not known.
    pub release: String,
}

impl Announcement {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, self.host.as_bytes());
        for port in [self.native, self.redis, self.redis_cluster, self.sentinel] {
            out.extend_from_slice(&port.to_le_bytes());
        }
        put_bytes(&mut out, self.release.as_bytes());
        out.extend_from_slice(&self.redis_replica.to_le_bytes());
        out
    }

    /// A later program may append more.
    pub fn decode(bytes: &[u8]) -> Result<Announcement, Malformed> {
        let mut reader = Reader::new(bytes);
        Ok(Announcement {
            host: read_word(&mut reader)?,
            native: reader.u16()?,
            redis: reader.u16()?,
            redis_cluster: reader.u16()?,
            sentinel: reader.u16()?,
            release: read_word(&mut reader)?,
            redis_replica: reader.u16()?,
        })
    }
}

fn read_word(reader: &mut Reader<'_>) -> Result<String, Malformed> {
    let word = reader.bytes()?;
    if !(1..=HOST_BYTES_MAX).contains(&word.len()) || !word.iter().all(u8::is_ascii_graphic) {
        return Err(Malformed("an announced host or release"));
    }
    Ok(String::from_utf8_lossy(word).into_owned())
}

/// Where clients of Redis Cluster reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    pub host: String,
    pub port: u16,
    /// 0: it is not listed as a replica.
    pub replica_port: u16,
    pub is_alive: bool,
}

/// The nodes that have a port for Redis Cluster clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contacts {
    pub cluster: u64,
    pub epoch: u64,
    pub has_majority: bool,
    pub nodes: BTreeMap<u64, Contact>,
}

/// Announcements by node.
pub type Announced = BTreeMap<u64, Announcement>;

/// What this node and the others announce. All cores share it.
pub struct Announcements {
    /// What the operator has said. Here a port is 0 if clients use the one on which the node listens.
    wanted: Announcement,
    own: OnceLock<Announcement>,
    others: Mutex<Arc<Announced>>,
}

impl Announcements {
    pub fn new(wanted: Announcement) -> Announcements {
        Announcements { wanted, own: OnceLock::new(), others: Mutex::default() }
    }

    /// Of a node that clients reach where it listens.
    pub fn at(ip: IpAddr) -> Announcements {
        Announcements::new(Announcement { host: ip.to_string(), ..Announcement::default() })
    }

    /// Call it once, with the ports on which the node listens. The host of `bound` is not used.
    pub fn set_bound(&self, bound: &Announcement) {
        let port = |of: fn(&Announcement) -> u16| if of(bound) == 0 || of(&self.wanted) == 0 { of(bound) } else { of(&self.wanted) };
        let _ = self.own.set(Announcement {
            host: self.wanted.host.clone(),
            native: port(|it| it.native),
            redis: port(|it| it.redis),
            redis_cluster: port(|it| it.redis_cluster),
            sentinel: port(|it| it.sentinel),
            redis_replica: port(|it| it.redis_replica),
            release: env!("CARGO_PKG_VERSION").to_owned(),
        });
    }

    /// What this node announces. None: it does not listen yet.
    pub fn own(&self) -> Option<&Announcement> {
        self.own.get()
    }

    /// This node's host for a client at `client`. A node that listens on every address names the one that leads to that client.
    pub fn own_host(&self, client: IpAddr) -> String {
        if self.wanted.host.is_empty() { ringkv_io::net::names::own_address_for(client).to_string() } else { self.wanted.host.clone() }
    }

    /// The other nodes that have answered since this one started, and named founders. A node that is down keeps its entry.
    pub fn others(&self) -> Arc<Announced> {
        self.others.lock().expect("nobody panics with it").clone()
    }

    /// Changes what is known of the others.
    pub fn change_others(&self, change: impl FnOnce(&mut Announced)) {
        change(Arc::make_mut(&mut self.others.lock().expect("nobody panics with it")));
    }
}
