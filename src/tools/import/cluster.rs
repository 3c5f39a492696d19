//! A Redis Cluster as a source: finds its masters, and finds them again after a failover. All nodes get the source's login.

use super::Signals;
use super::link::{Link, Server};
use super::masters::{MOVED, Member, Slots, masters, members};
use super::state::State;
use ringkv_base::limits::DATABASES;
use ringkv_wire::reply::Reply;

/// A master and the slots that it is read for.
#[derive(Clone)]
pub(super) struct Master {
    pub server: Server,
    pub slots: Slots,
    id: String,
}

pub(super) struct Cluster {
    /// As they were at the start.
    pub masters: Vec<Master>,
    /// Redis has one, and Valkey may have more.
    pub databases: u8,
    /// Masters and replicas, with their ids.
    nodes: Vec<(String, Server)>,
}

fn server_of(member: &Member, asked: &Server) -> Server {
    member.address.clone().map_or_else(|| asked.clone(), |(host, port)| Server { host, port, ..asked.clone() })
}

fn master_of(member: Member, asked: &Server) -> Master {
    Master { server: server_of(&member, asked), slots: member.slots, id: member.id }
}

impl Cluster {
    /// # Errors
    /// A slot is not served or is moving, or a master cannot be trusted.
    pub(super) fn find(seed: &Server, signals: &Signals) -> Result<Cluster, String> {
        let mut link = Link::connect(seed, signals.after(1))?;
        let text = State::ask(&mut link, true)?.nodes;
        let masters: Vec<Master> = masters(&text)?.into_iter().map(|master| master_of(master, seed)).collect();
        for Master { server, slots, .. } in &masters {
            State::ask(&mut Link::connect(server, signals.after(1))?, true)?.check(Some(slots))?;
        }
        let mut databases = 1;
        while databases < DATABASES && !matches!(link.one(&[b"SELECT", databases.to_string().as_bytes()])?, Reply::Error(_)) {
            databases += 1;
        }
        Ok(Cluster {
            masters,
            databases,
            nodes: members(&text)?.iter().map(|member| (member.id.clone(), server_of(member, seed))).collect(),
        })
    }

    /// The node that has taken over from a master, in the view of the first other node that answers. The master itself may be cut off,
    /// and then does not know.
    ///
    /// # Errors
    /// `MOVED`: no master has exactly its slots.
    pub(super) fn successor(&self, old: &Master, signals: &Signals) -> Result<Option<Master>, String> {
        for (_, node) in self.nodes.iter().filter(|(id, _)| *id != old.id) {
            if signals.count() > 1 {
                return Err("interrupted".to_owned());
            }
            if let Some(Ok(masters)) = State::ask_other(node, true).map(|state| masters(&state.nodes)) {
                let now = masters.into_iter().find(|master| master.slots == old.slots).ok_or(MOVED)?;
                return Ok((now.id != old.id).then(|| master_of(now, node)));
            }
        }
        Ok(None)
    }

    /// Fails if a master that was read has lost or gained slots.
    pub(super) fn confirm(&self, master: &Master, signals: &Signals) -> Result<(), String> {
        let successor = self.successor(master, signals)?;
        successor.map_or(Ok(()), |new| Err(format!("{} has taken over from {}", new.server.address(), master.server.address())))
    }
}
