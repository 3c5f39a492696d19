//! The routing table for clients: which node and core serve each key. `catalog routes` returns it.
//!
//! The table is a hint. Any core of any node serves any request, so a stale table costs only a hop.

use crate::key_map::KeyMap;
use crate::lists::{put_list, read_list, read_text};
use crate::native::{WireError, bad};
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader, put_bytes};
use ringkv_base::record::NamespaceId;

/// Stands for no database, and for no leader.
const NONE: u8 = u8::MAX;

/// A cluster as one of its nodes sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Routes {
    /// The epoch of the topology.
    pub epoch: u64,
    /// Whether all nodes deduplicate writes by [`CallId`](crate::call_id::CallId).
    pub takes_call_ids: bool,
    pub nodes: Vec<RouteNode>,
    /// The preference list of each vnode, as indexes of `nodes`.
    pub vnodes: Vec<Vec<u16>>,
    pub namespaces: Vec<RouteNamespace>,
    /// The map of each database, by its number.
    pub databases: Vec<KeyMap>,
    /// The partitions that the maps name, sorted by id.
    pub partitions: Vec<Partition>,
}

/// A node, and where clients reach it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouteNode {
    pub id: u64,
    pub host: String,
    /// 0 if it is not known.
    pub port: u16,
    pub cores: u16,
    /// Empty if it has none.
    pub rack: String,
    /// What gossip says.
    pub is_alive: bool,
}

/// How a namespace is replicated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum NamespaceKind {
    /// By quorums; the newest write wins.
    #[default]
    Plain = 0,
    /// By quorums, with a conflict policy.
    Merging = 1,
    /// By the leaders of its partitions.
    Strict = 2,
}

/// Where the keys of a namespace lie.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RouteNamespace {
    pub id: NamespaceId,
    pub kind: NamespaceKind,
    /// The number of replicas of each key. In a strict namespace, the partitions list them instead.
    pub replicas: u8,
    /// Calls to this database go to the namespace.
    pub database: Option<u8>,
    /// Only a strict namespace has one.
    pub map: Option<KeyMap>,
}

/// One core of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seat {
    /// An index of [`Routes::nodes`].
    pub node: u16,
    pub core: u16,
}

/// The data of databases and strict namespaces that has one leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Partition {
    pub id: u16,
    /// The leader's Raft term. If two tables differ, the higher term is newer.
    pub term: u64,
    /// One of `replicas`, or `None` if the node knows of no leader.
    pub leader: Option<Seat>,
    pub replicas: Vec<Seat>,
}

/// Names an encoded table. A client sends it back to learn whether its table is current.
pub fn digest(table: &[u8]) -> u64 {
    hash64(table)
}

impl Routes {
    /// The namespace with this id.
    #[inline]
    pub fn namespace(&self, id: NamespaceId) -> Option<&RouteNamespace> {
        self.namespaces.iter().find(|namespace| namespace.id == id)
    }

    /// The namespace that takes the calls to a database.
    #[inline]
    pub fn behind(&self, database: u32) -> Option<&RouteNamespace> {
        self.namespaces.iter().find(|namespace| namespace.database.map(u32::from) == Some(database))
    }

    /// The replicas of a vnode, as indexes of `nodes`. For an unknown namespace, that is only the first one.
    #[inline]
    pub fn replicas(&self, namespace: NamespaceId, vnode: u32) -> &[u16] {
        let all = self.vnodes.get(vnode as usize).map_or(&[][..], Vec::as_slice);
        &all[..all.len().min(self.namespace(namespace).map_or(1, |namespace| namespace.replicas.into()))]
    }

    /// The partition with this id.
    #[inline]
    pub fn partition(&self, id: u16) -> Option<&Partition> {
        self.partitions.get(self.partitions.binary_search_by_key(&id, |partition| partition.id).ok()?)
    }

    /// The partition of a key. Without a key it is one that has a leader, if there is such a one.
    #[inline]
    pub fn partition_in_database(&self, database: u32, key: Option<&[u8]>) -> Option<&Partition> {
        match self.behind(database) {
            Some(namespace) => self.partition_by(namespace.map.as_ref()?, key),
            None => self.partition_by(self.databases.get(database as usize)?, key),
        }
    }

    /// The same for a strict namespace.
    #[inline]
    pub fn partition_in_namespace(&self, namespace: NamespaceId, key: Option<&[u8]>) -> Option<&Partition> {
        self.partition_by(self.namespace(namespace)?.map.as_ref()?, key)
    }

    fn partition_by(&self, map: &KeyMap, key: Option<&[u8]>) -> Option<&Partition> {
        match key {
            Some(key) => self.partition(map.owner(key)),
            None => map.target().partitions().iter().filter_map(|id| self.partition(*id)).min_by_key(|it| it.leader.is_none()),
        }
    }

    /// The table's bytes, as `docs/reference/protocol.md` describes them.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = self.epoch.to_le_bytes().to_vec();
        out.push(self.takes_call_ids.into());
        put_list(&mut out, &self.nodes, RouteNode::put);
        put_list(&mut out, &self.vnodes, |nodes, out| put_list(out, nodes, |node, out| out.extend(node.to_le_bytes())));
        put_list(&mut out, &self.namespaces, RouteNamespace::put);
        put_list(&mut out, &self.databases, |map, out| put_map(Some(map), out));
        put_list(&mut out, &self.partitions, Partition::put);
        out
    }

    /// Reads a table, and ignores what later releases append. All its indexes of nodes and cores are valid.
    ///
    /// # Errors
    /// The bytes are no such table.
    pub fn decode(table: &[u8]) -> Result<Routes, WireError> {
        let routes = Routes::read(&mut Reader::new(table)).map_err(|Malformed(what)| bad(what))?;
        let has_core = |node: u16, core: u16| routes.nodes.get(usize::from(node)).is_some_and(|node| core < node.cores);
        let is_valid = routes.nodes.iter().all(|node| node.cores > 0)
            && routes.vnodes.len().is_power_of_two()
            && routes.vnodes.iter().flatten().all(|node| has_core(*node, 0))
            && routes.partitions.iter().flat_map(|partition| &partition.replicas).all(|seat| has_core(seat.node, seat.core))
            && routes.partitions.is_sorted_by(|a, b| a.id < b.id);
        if is_valid { Ok(routes) } else { Err(bad("the routing table contradicts itself")) }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Routes, Malformed> {
        Ok(Routes {
            epoch: reader.u64()?,
            takes_call_ids: reader.u8()? & 1 != 0,
            nodes: read_list(reader, RouteNode::read)?,
            vnodes: read_list(reader, |reader| read_list(reader, Reader::u16))?,
            namespaces: read_list(reader, RouteNamespace::read)?,
            databases: read_list(reader, |reader| KeyMap::decode(reader.bytes()?))?,
            partitions: read_list(reader, Partition::read)?,
        })
    }
}

fn put_map(map: Option<&KeyMap>, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    if let Some(map) = map {
        map.encode(&mut bytes);
    }
    put_bytes(out, &bytes);
}

impl RouteNode {
    /// A live node without a rack.
    pub fn new(id: u64, host: &str, port: u16, cores: u16) -> RouteNode {
        RouteNode { id, host: host.to_owned(), port, cores, rack: String::new(), is_alive: true }
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.id.to_le_bytes());
        out.extend(self.port.to_le_bytes());
        out.extend(self.cores.to_le_bytes());
        out.push(self.is_alive.into());
        put_bytes(out, self.host.as_bytes());
        put_bytes(out, self.rack.as_bytes());
    }

    fn read(reader: &mut Reader<'_>) -> Result<RouteNode, Malformed> {
        Ok(RouteNode {
            id: reader.u64()?,
            port: reader.u16()?,
            cores: reader.u16()?,
            is_alive: reader.u8()? & 1 != 0,
            host: read_text(reader)?,
            rack: read_text(reader)?,
        })
    }
}

impl RouteNamespace {
    /// A namespace without a database or a map.
    pub fn new(id: NamespaceId, kind: NamespaceKind, replicas: u8) -> RouteNamespace {
        RouteNamespace { id, kind, replicas, database: None, map: None }
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.id.to_le_bytes());
        out.extend([self.kind as u8, self.replicas, self.database.unwrap_or(NONE)]);
        put_map(self.map.as_ref(), out);
    }

    fn read(reader: &mut Reader<'_>) -> Result<RouteNamespace, Malformed> {
        let (id, [kind, replicas, database], map) = (reader.u32()?, reader.array()?, reader.bytes()?);
        let kind = match kind {
            0 => NamespaceKind::Plain,
            2 => NamespaceKind::Strict,
            // Clients repeat no write there, which is also safe for an unknown kind.
            _ => NamespaceKind::Merging,
        };
        let map = (!map.is_empty()).then(|| KeyMap::decode(map)).transpose()?;
        Ok(RouteNamespace { id, kind, replicas, database: (database != NONE).then_some(database), map })
    }
}

impl Partition {
    /// A partition without a known leader.
    pub fn new(id: u16, replicas: Vec<Seat>) -> Partition {
        Partition { id, term: 0, leader: None, replicas }
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend(self.id.to_le_bytes());
        out.extend(self.term.to_le_bytes());
        out.push(self.replicas.iter().take(NONE.into()).position(|seat| Some(*seat) == self.leader).map_or(NONE, |at| at as u8));
        put_list(out, &self.replicas, |seat, out| out.extend([seat.node, seat.core].into_iter().flat_map(u16::to_le_bytes)));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Partition, Malformed> {
        let (id, term, leader) = (reader.u16()?, reader.u64()?, reader.u8()?);
        let replicas = read_list(reader, |reader| Ok(Seat { node: reader.u16()?, core: reader.u16()? }))?;
        Ok(Partition { id, term, leader: replicas.get(usize::from(leader)).copied().filter(|_| leader != NONE), replicas })
    }
}
