//! The cluster as clients of Redis Sentinel see it (Redis's "Sentinel client spec"). Each node is a Sentinel.
//!
//! The master is the leader of the databases. Every node reaches the leader, so a node names itself if it has no better answer: during an
//! election, or if the leader has no Redis port. A node that hears no majority names no master: it hangs up, like a dead Sentinel.
//!
//! No replicas are listed. Every Redis port takes writes and says `master` to ROLE, and clients reject a replica that does so.
//!
//! `answers` has the commands, and `events` what subscribers hear. Both read a `View`. In a cluster all of it runs on core 0.

pub(crate) mod answers;
pub(crate) mod events;

use crate::Redis;
use ringkv_cluster::quorum::majority;
use ringkv_io::IpAddr;
use ringkv_peers::announce::Announcement;

/// One node.
#[derive(Clone)]
struct Instance {
    node: u64,
    host: String,
    /// Its ports, or 0.
    redis: u16,
    sentinel: u16,
    is_up: bool,
}

impl Instance {
    fn new(node: u64, announced: &Announcement, is_up: bool) -> Instance {
        Instance { node, host: announced.host.clone(), redis: announced.redis, sentinel: announced.sentinel, is_up }
    }
}

/// What this node knows at one moment.
struct View {
    me: Instance,
    others: Vec<Instance>,
    /// Or why there is none.
    master: Result<Instance, String>,
    /// The leader of the databases, if this node hears one.
    leader: Option<u64>,
    /// Its term, or 0.
    term: u64,
    /// How many nodes with the databases are a majority, and how many answer.
    quorum: usize,
    usable: usize,
}

impl View {
    /// `client` is the address of who asks.
    fn of(redis: &Redis, client: IpAddr) -> View {
        let (node, announcements) = (redis.common.node.node_id, redis.common.node.announcements());
        let own = announcements.own().cloned().unwrap_or_default();
        let me = Instance { host: announcements.own_host(client), ..Instance::new(node, &own, true) };
        let Some(watcher) = redis.first_watcher() else {
            return View { master: Ok(me.clone()), me, others: Vec::new(), leader: Some(node), term: 0, quorum: 1, usable: 1 };
        };
        let placement = watcher.nodes.placement();
        let owners = placement.as_ref().map_or(&[][..], |placement| &placement.owners);
        let is_up = |other: u64| if owners.contains(&other) { watcher.hears(other) } else { redis.node().is_alive(other) };
        let others: Vec<_> = announcements.others().iter().map(|(other, it)| Instance::new(*other, it, is_up(*other))).collect();
        let has_majority = placement.as_ref().is_some_and(|placement| placement.most_owners(|owner| watcher.hears(owner)));
        let leader = watcher.leader().filter(|leader| has_majority && watcher.hears(leader.node));
        let master = if leader.is_none() && redis.common.node.health().serves_without_first_group() {
            Ok(me.clone())
        } else if !has_majority {
            Err("this node hears no majority of the nodes that have the databases".to_owned())
        } else if watcher.is_down() {
            Err(watcher.trouble())
        } else {
            let leads = |other: &&Instance| other.redis != 0 && leader.is_some_and(|leader| leader.node == other.node);
            Ok(others.iter().find(leads).unwrap_or(&me).clone())
        };
        View {
            me,
            others,
            master,
            leader: leader.map(|leader| leader.node),
            term: leader.map_or(0, |leader| leader.term),
            quorum: majority(owners.len()),
            usable: owners.iter().filter(|owner| watcher.hears(**owner)).count(),
        }
    }

    /// The other nodes with a Sentinel port.
    fn sentinels(&self) -> impl Iterator<Item = &Instance> {
        self.others.iter().filter(|it| it.sentinel != 0)
    }
}
