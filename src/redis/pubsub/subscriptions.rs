//! The subscription table of a core: its own subscribers, and how many the other cores and nodes have. It does no I/O.
//!
//! Subscribing, unsubscribing and counting take one lookup. A message is also matched against every pattern, as in Redis.

use crate::client::Topic;
use ringkv_command::keys::glob::fits;
use std::collections::BTreeMap;

/// A peer is another core of this node, or from this number on a core of another node (`post`).
pub(crate) const VISITORS_FROM: usize = 1 << 20;

/// Which subscribers count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Core,
    Node,
    Cluster,
    /// Those of this node that came through its replica port.
    ReplicaPort,
    OtherPorts,
}

const SCOPES: [Scope; 5] = [Scope::Core, Scope::Node, Scope::Cluster, Scope::ReplicaPort, Scope::OtherPorts];

/// The subscribers of one channel, pattern or prefix.
pub(crate) struct Subscribers<C> {
    /// This core's clients, sorted by id.
    clients: Vec<(u64, C)>,
    /// Each peer that has some, with their number.
    peers: Vec<(usize, usize)>,
    at_replica_port: usize,
}

impl<C> Subscribers<C> {
    pub(crate) fn clients(&self) -> impl Iterator<Item = &C> {
        self.clients.iter().map(|(_, client)| client)
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = usize> {
        self.peers.iter().map(|(peer, _)| *peer)
    }

    pub(crate) fn count(&self, scope: Scope) -> usize {
        let peers_below = |end| self.peers.iter().filter(|(peer, _)| *peer < end).map(|(_, count)| count).sum::<usize>();
        match scope {
            Scope::Core => self.clients.len(),
            Scope::Node => self.clients.len() + peers_below(VISITORS_FROM),
            Scope::Cluster => self.clients.len() + peers_below(usize::MAX),
            Scope::ReplicaPort => self.at_replica_port,
            Scope::OtherPorts => self.count(Scope::Node).saturating_sub(self.at_replica_port),
        }
    }

    /// Applies a change, and keeps `totals` right. Returns whether a subscriber is left.
    fn change(&mut self, totals: &mut Totals, change: impl FnOnce(&mut Subscribers<C>)) -> bool {
        for scope in SCOPES {
            totals[scope as usize] -= usize::from(self.count(scope) > 0);
        }
        change(self);
        for scope in SCOPES {
            totals[scope as usize] += usize::from(self.count(scope) > 0);
        }
        self.count(Scope::Cluster) + self.at_replica_port > 0
    }
}

/// How many names have a subscriber, by scope.
type Totals = [usize; SCOPES.len()];

/// `C` is a client.
pub(crate) struct Subscriptions<C> {
    names: [BTreeMap<Vec<u8>, Subscribers<C>>; Topic::ALL.len()],
    totals: [Totals; Topic::ALL.len()],
}

impl<C> Default for Subscriptions<C> {
    fn default() -> Subscriptions<C> {
        Subscriptions { names: Default::default(), totals: Default::default() }
    }
}

impl<C> Subscriptions<C> {
    fn change(&mut self, kind: Topic, name: &[u8], change: impl FnOnce(&mut Subscribers<C>)) {
        let names = &mut self.names[kind as usize];
        let subscribers = names.entry(name.to_vec()).or_insert(Subscribers { clients: Vec::new(), peers: Vec::new(), at_replica_port: 0 });
        if !subscribers.change(&mut self.totals[kind as usize], change) {
            names.remove(name);
        }
    }

    /// Subscribes a client of this core, or with `None` unsubscribes it. Returns whether that has changed anything.
    pub(crate) fn set_client(&mut self, kind: Topic, name: &[u8], id: u64, client: Option<C>) -> bool {
        let mut has_changed = true;
        self.change(kind, name, |Subscribers { clients, .. }| match (clients.binary_search_by_key(&id, |(id, _)| *id), client) {
            (Err(at), Some(client)) => clients.insert(at, (id, client)),
            (Ok(at), None) => drop(clients.remove(at)),
            _ => has_changed = false,
        });
        has_changed
    }

    pub(crate) fn set_peer(&mut self, kind: Topic, name: &[u8], peer: usize, count: usize) {
        self.change(kind, name, |Subscribers { peers, .. }| {
            peers.retain(|(other, _)| *other != peer);
            peers.extend((count > 0).then_some((peer, count)));
        });
    }

    pub(crate) fn remove_peer(&mut self, peer: usize) {
        for (names, totals) in self.names.iter_mut().zip(&mut self.totals) {
            names.retain(|_, subscribers| subscribers.change(totals, |it| it.peers.retain(|(other, _)| *other != peer)));
        }
    }

    /// A client at this node's replica port has subscribed or unsubscribed.
    pub(crate) fn count_at_replica_port(&mut self, kind: Topic, name: &[u8], is_subscribed: bool) {
        self.change(kind, name, |it| it.at_replica_port = it.at_replica_port.saturating_add_signed(if is_subscribed { 1 } else { -1 }));
    }

    /// How many subscribers a name has.
    pub(crate) fn count(&self, kind: Topic, name: &[u8], scope: Scope) -> usize {
        self.names[kind as usize].get(name).map_or(0, |subscribers| subscribers.count(scope))
    }

    /// How many names have a subscriber.
    #[inline]
    pub(crate) fn total(&self, kind: Topic, scope: Scope) -> usize {
        self.totals[kind as usize][scope as usize]
    }

    /// Those names, in order.
    pub(crate) fn names(&self, kind: Topic, scope: Scope) -> impl Iterator<Item = (&[u8], &Subscribers<C>)> {
        self.names[kind as usize].iter().filter(move |(_, it)| it.count(scope) > 0).map(|(name, it)| (&name[..], it))
    }

    /// The receivers of a message: first those of its channel, then those of each matching pattern.
    pub(crate) fn matching(&self, kind: Topic, channel: &[u8]) -> impl Iterator<Item = (Option<&[u8]>, &Subscribers<C>)> {
        let patterns = self.names[Topic::Pattern as usize].iter().take_while(move |_| kind == Topic::Channel);
        let patterns = patterns.filter(|(pattern, _)| fits(pattern, channel)).map(|(pattern, it)| (Some(&pattern[..]), it));
        self.names[kind as usize].get(channel).map(|it| (None, it)).into_iter().chain(patterns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Topic::{Channel, Pattern, Shard};

    #[test]
    fn each_scope_counts_its_subscribers_and_the_last_one_takes_the_name_along() {
        let mut table = Subscriptions::default();
        assert_eq!([7, 3, 7].map(|id| table.set_client(Channel, b"a", id, Some(()))), [true, true, false]);
        table.count_at_replica_port(Channel, b"a", true);
        for (name, peer, count) in [(b"a", 1, 5), (b"a", 1, 10), (b"a", VISITORS_FROM, 100), (b"b", VISITORS_FROM, 1)] {
            table.set_peer(Channel, name, peer, count);
        }
        assert_eq!(SCOPES.map(|scope| table.count(Channel, b"a", scope)), [2, 12, 112, 1, 11]);
        assert_eq!(SCOPES.map(|scope| table.total(Channel, scope)), [1, 1, 2, 1, 1]);
        assert_eq!(SCOPES.map(|scope| table.names(Channel, scope).count()), [1, 1, 2, 1, 1]);
        table.remove_peer(VISITORS_FROM);
        table.set_peer(Channel, b"a", 1, 0);
        assert_eq!([3, 3, 7].map(|id| table.set_client(Channel, b"a", id, None)), [true, false, true]);
        table.count_at_replica_port(Channel, b"a", false);
        assert!(table.names.iter().all(BTreeMap::is_empty) && table.totals[Channel as usize] == Totals::default());
    }

    #[test]
    fn patterns_match_channels_but_not_sharded_ones() {
        let mut table = Subscriptions::default();
        for (kind, name, id) in [(Pattern, "n*", 1), (Pattern, "x*", 2), (Channel, "news", 3), (Shard, "news", 4)] {
            table.set_client(kind, name.as_bytes(), id, Some(id));
        }
        let receivers = |kind| table.matching(kind, b"news").flat_map(|(_, it)| it.clients().copied()).collect::<Vec<_>>();
        assert_eq!([Channel, Shard].map(receivers), [vec![3, 1], vec![4]]);
    }
}
