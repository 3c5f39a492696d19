//! Keeps a client with its cluster, and a handle with its namespace (rule T12).
//!
//! The first hello names the cluster, and each later one must name the same. That is not enough for namespaces: a cluster that is founded
//! again with the same list has the same id, and other numbers. So a handle holds a name. A request goes out only with the number that the
//! node has given for that name on the same connection.

use super::links::Purpose;
use super::operation::{Guard, Wait};
use super::topology::Target;
use super::{LinkId, Options, Router, Ticket};
use crate::answer::{ClientError, NamespaceInfo, ServerInfo};
use crate::options::Expected;
use crate::request::{self, Outcome, gone};
use ringkv_base::map::Map;
use ringkv_base::record::{NAMESPACE_DEFAULT, NamespaceId};
use ringkv_wire::command::{Command, ErrorCode, FEATURE_TTL_COVERS_ALL};

/// Stands for a name in `Names`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NameId(u32);

/// The names that the program has used.
#[derive(Default)]
pub(super) struct Names {
    /// Each with the number that it had last.
    all: Vec<(String, NamespaceId)>,
    ids: Map<String, NameId>,
}

impl Names {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}

/// The numbers of the namespaces, as one connection has heard them.
pub(super) type Numbers = Map<String, NamespaceId>;

pub(super) fn numbers_of(rows: &[NamespaceInfo]) -> Numbers {
    rows.iter().map(|row| (row.name.clone(), row.id)).collect()
}

fn shown(cluster_id: [u8; 16]) -> String {
    let id = u128::from_be_bytes(cluster_id);
    if id >> 64 == 0 { format!("cluster {id:016x}") } else { format!("restore {} of cluster {:016x}", id >> 64, id as u64) }
}

/// Refuses the hello of a node that is too old. Release 0.1.15 is the first to send this feature bit.
pub(super) fn check_release(address: &str, told: &ServerInfo) -> Result<(), ClientError> {
    if told.features & FEATURE_TTL_COVERS_ALL != 0 {
        return Ok(());
    }
    let message = format!("the node at {address} runs a release before 0.1.15; upgrade the nodes first");
    Err(ClientError::Failed { code: ErrorCode::UnsupportedVersion, message })
}

impl Router {
    /// The options for the namespace of this name among `rows`. They keep to the name, also if it gets another number.
    ///
    /// # Errors
    /// `NoSuchNamespace`.
    pub fn bind(&mut self, options: Options, name: &str, rows: &[NamespaceInfo]) -> Result<Options, ClientError> {
        let (namespace, Names { all, ids }) = (request::find_namespace(name, rows)?, &mut self.names);
        if namespace == NAMESPACE_DEFAULT {
            return Ok(Options { namespace, name: None, ..options });
        }
        let id = *ids.entry(name.to_owned()).or_insert_with(|| {
            all.push((name.to_owned(), namespace));
            NameId(all.len() as u32 - 1)
        });
        all[id.0 as usize].1 = namespace;
        Ok(Options { namespace, name: Some(id), ..options })
    }

    /// The number that the namespace of these options had last.
    #[inline]
    pub fn namespace_of(&self, options: &Options) -> NamespaceId {
        options.name.map_or(options.namespace, |id| self.names.all[id.0 as usize].1)
    }

    /// Refuses the hello of a stranger.
    pub(super) fn check_cluster(&self, address: &str, told: &ServerInfo) -> Result<(), ClientError> {
        let own = match (self.routing.cluster, self.server()) {
            (Expected::Any, _) => return Ok(()),
            (_, Some(known)) if known.cluster_id != told.cluster_id => shown(known.cluster_id),
            (Expected::Named(id), None) if id != told.cluster() => format!("cluster {id:016x}"),
            _ => return Ok(()),
        };
        Err(gone(format!("{address} belongs to {}, and this client to {own}", shown(told.cluster_id))))
    }

    /// Whether the connection has yet to hear the number of a request's namespace. Then this asks for it.
    pub(super) fn awaits_number(&mut self, ticket: Ticket, id: LinkId) -> bool {
        let Some((name, sent)) = self.operations[&ticket].namespace else { return false };
        match self.links[&id].numbers.get(&self.names.all[name.0 as usize].0) {
            Some(number) if *number == sent => return false,
            Some(&number) => self.renumber(ticket, id, (name, number)),
            None => {
                self.ask_once(id, Purpose::Names, Command::NamespaceList);
                return true;
            }
        }
        false
    }

    /// The namespace was made again, perhaps with another policy. So the request's route and guard no longer hold.
    #[cold]
    fn renumber(&mut self, ticket: Ticket, link: LinkId, (name, namespace): (NameId, NamespaceId)) {
        let node = self.links[&link].seat.node;
        self.names.all[name.0 as usize].1 = namespace;
        self.topology.refresh.wanted_from = Some(node);
        let operation = self.operation(ticket);
        if operation.is_in_doubt || operation.writes() && !operation.flights.is_empty() {
            return self.fail(ticket, ClientError::Unknown { version: None });
        }
        operation.flights.clear();
        operation.set_namespace(namespace);
        (operation.namespace, operation.target, operation.stamp) = (Some((name, namespace)), Target::Any(node), None);
        operation.guard = if operation.guard == Guard::Read { Guard::Read } else { Guard::None };
    }

    /// Takes a connection's list of namespaces. It decides about the requests that are older than the question.
    pub(super) fn take_numbers(&mut self, id: LinkId, asked: u64, outcome: Outcome) {
        let rows = outcome.and_then(request::namespaces);
        let link = self.link(id);
        rows.iter().for_each(|rows| link.numbers = numbers_of(rows));
        let node = link.seat.node;
        for ticket in link.queue.clone().into_iter().filter(|ticket| ticket.0 < asked) {
            let waiting = self.operations.get(&ticket).filter(|operation| operation.wait == Wait::Room(id));
            let Some((name, _)) = waiting.and_then(|operation| operation.namespace) else { continue };
            let name = &self.names.all[name.0 as usize].0;
            if !self.links[&id].numbers.contains_key(name) {
                let error = rows.as_ref().err().cloned().unwrap_or_else(|| request::no_such_namespace(name));
                self.operation(ticket).wait = Wait::Answer;
                self.try_failed(ticket, node, error);
            }
        }
    }

    /// A node does not know a request's namespace, so connections ask for its number again. Returns whether to try again.
    pub(super) fn forget_number(&mut self, ticket: Ticket) -> bool {
        let Some((name, sent)) = self.operations[&ticket].namespace else { return false };
        let name = &self.names.all[name.0 as usize].0;
        self.links.values_mut().for_each(|link| link.numbers.retain(|known, number| known != name || *number != sent));
        self.operations[&ticket].first_node.is_some()
    }
}
