//! The options of one operation, the options of routing, and the counters of a client.

use crate::router::NameId;
use ringkv_base::record::{NAMESPACE_DEFAULT, NamespaceId};
use ringkv_wire::command::LevelsAsked;
use std::time::Duration;

/// The options of one operation. The clients set them with `with_level`, `with_deadline` and `with_namespace`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The namespace of the keys. After `Router::bind` its name counts instead.
    pub namespace: NamespaceId,
    pub(crate) name: Option<NameId>,
    /// Of the keys that calls add to.
    pub(crate) ttl: Option<Duration>,
    /// In a namespace, a missing level is that of `ClientConfig::levels`.
    pub levels: LevelsAsked,
    /// The time for all tries together. It replaces the timeout of a try.
    pub deadline: Option<Duration>,
    /// The time for one try, in place of `ClientConfig::request_timeout`.
    pub timeout: Option<Duration>,
}

impl Default for Options {
    fn default() -> Options {
        Options { namespace: NAMESPACE_DEFAULT, name: None, ttl: None, levels: LevelsAsked::default(), deadline: None, timeout: None }
    }
}

impl Options {
    /// The same, with `spent` taken off the deadline.
    pub(crate) fn after(self, spent: Duration) -> Options {
        Options { deadline: self.deadline.map(|deadline| deadline.saturating_sub(spent)), ..self }
    }
}

/// The cluster that a client belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expected {
    /// The one that answers first.
    First,
    Named(u64),
    Any,
}

/// How a client chooses among the nodes of a cluster. `Client::connect_with` takes it.
#[derive(Clone, Debug)]
pub struct Routing {
    pub(crate) cluster: Expected,
    pub(crate) rack: Option<String>,
    pub(crate) hedges: bool,
    pub(crate) stamps: bool,
    pub(crate) failover_after: Duration,
}

impl Default for Routing {
    fn default() -> Routing {
        Routing { cluster: Expected::First, rack: None, hedges: true, stamps: true, failover_after: Duration::from_millis(30) }
    }
}

impl Routing {
    /// Connects only to this cluster: see [`ServerInfo::cluster`](crate::ServerInfo::cluster). By default a client keeps to the cluster
    /// that answers first.
    #[must_use]
    pub fn with_cluster(self, cluster: u64) -> Routing {
        Routing { cluster: Expected::Named(cluster), ..self }
    }

    /// Goes on with whichever cluster answers at the configured addresses. That suits a cache which may start again without its folder.
    #[must_use]
    pub fn with_any_cluster(self) -> Routing {
        Routing { cluster: Expected::Any, ..self }
    }

    /// Names the client's rack, as `--rack` does for a node. Reads at level `one` prefer a replica there.
    #[must_use]
    pub fn with_rack(self, rack: impl Into<String>) -> Routing {
        Routing { rack: Some(rack.into()), ..self }
    }

    /// Whether a late request is also sent to a second replica. It is on by default, for at most one request in a hundred.
    #[must_use]
    pub fn with_hedging(self, hedges: bool) -> Routing {
        Routing { hedges, ..self }
    }

    /// Whether a write to a plain namespace fetches its version first. It is on by default.
    ///
    /// Turning it off saves a round trip. A write whose node fails is then `Unknown`, since no other node can repeat it.
    #[must_use]
    pub fn with_stamps(self, stamps: bool) -> Routing {
        Routing { stamps, ..self }
    }

    /// How long a node may leave a ping unanswered before its requests go elsewhere: 30 ms by default. A slow network raises it.
    #[must_use]
    pub fn with_failover_after(self, failover_after: Duration) -> Routing {
        Routing { failover_after, ..self }
    }
}

/// What a client has done since it connected. Clones of a client count together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counters {
    /// Requests of the program. Each command of a pipeline and each part of a multi-key operation is one.
    pub requests: u64,
    /// Requests that ended with an error.
    pub errors: u64,
    /// Further tries after a try had failed.
    pub retries: u64,
    /// Further tries while a try was still open, because it was late or its node was silent.
    pub hedges: u64,
    /// Answers from a node or core that had to pass the request on.
    pub hops: u64,
    /// Pauses after `Overloaded`.
    pub backoffs: u64,
    /// Connections that were opened.
    pub connects: u64,
}

impl Counters {
    /// Each counter with its name, for export as metrics.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        let Counters { requests, errors, retries, hedges, hops, backoffs, connects } = *self;
        let names = ["requests", "errors", "retries", "hedges", "hops", "backoffs", "connects"];
        names.into_iter().zip([requests, errors, retries, hedges, hops, backoffs, connects])
    }
}
