//! Names that lead to other nodes, looked up again and again: pods and machines with DHCP come back at other addresses. A lookup may take
//! seconds, so it has a thread of its own. A node that cannot start without a name waits for it.

use ringkv_base::time::Mono;
use ringkv_cluster::liveness::registry::MemberRegistry;
use ringkv_config::{Config, HostPort, Network, exit};
use ringkv_io::host;
use ringkv_io::net::names::{main_address, route_to};
use ringkv_peers::announce::{Announcement, Announcements};
use std::io::Write;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A starting node waits this long for names. The systemd unit gives up after ten starts in five minutes, so this must be above 30 s.
const WAIT_MAX: Duration = Duration::from_secs(60);
const WAIT_PAUSE: Duration = Duration::from_millis(500);

/// The network of this machine.
pub const NETWORK: Network = Network { lookup: host::lookup, route_to, main_address, wait };

/// See `Network::wait`.
pub(super) fn wait(why: &str) -> Result<(), i32> {
    static BEGAN: OnceLock<Mono> = OnceLock::new();
    // The first process of a container gets only the signals that it asks for.
    host::block_signals().map_err(|_| exit::FAILED)?;
    let began = *BEGAN.get_or_init(|| {
        let _ = writeln!(std::io::stderr(), "{why}; waiting up to {} s", WAIT_MAX.as_secs());
        host::mono()
    });
    if host::mono().since(began) > WAIT_MAX {
        return Err(exit::FAILED);
    }
    host::wait_for_signal(Some(WAIT_PAUSE)).map_or(Ok(()), |_| Err(exit::CLEAN))
}

/// What clients are told about the nodes. Until another founder has said what it announces, they get its name from the list: the topology
/// has only its address, which its certificate may lack.
pub(crate) fn announcements(config: &Config) -> Announcements {
    let said = &config.announce;
    let announcements = Announcements::new(Announcement {
        host: said.host.clone().unwrap_or_default(),
        native: said.native.unwrap_or(0),
        redis: said.redis.unwrap_or(0),
        redis_cluster: said.redis_cluster.unwrap_or(0),
        redis_replica: said.redis_replica.unwrap_or(0),
        sentinel: said.sentinel.unwrap_or(0),
        ..Announcement::default()
    });
    let Some(cluster) = &config.cluster else { return announcements };
    for founder in cluster.founders.iter().filter(|founder| Some(*founder) != cluster.listed_as.as_ref()) {
        let Some(host) = founder.name.clone() else { continue };
        let listed = Announcement { host, native: founder.native.port, ..Announcement::default() };
        announcements.change_others(|others| _ = others.insert(founder.node, listed));
    }
    announcements
}

/// Tells gossip where `names` lead, as long as the registry is in use. Nobody is asked while a live member is at each of them.
pub(super) fn keep_looking(names: Vec<HostPort>, registry: &Arc<MemberRegistry>) -> std::io::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let registry = Arc::downgrade(registry);
    let look = move || {
        let mut known: Vec<String> = Vec::new();
        while let Some(registry) = registry.upgrade() {
            let members = registry.get();
            let is_live = |at: &String| members.list().iter().any(|one| one.state.is_live() && one.profile.gossip.to_string() == *at);
            if known.len() < names.len() || !known.iter().all(is_live) {
                known = names.iter().filter_map(|name| name.resolve(host::lookup)).map(|at| at.to_string()).collect();
                registry.set_named(known.clone());
            }
            drop(registry);
            host::sleep(LOOK_EVERY);
        }
    };
    host::spawn_thread("ringkv-names", look).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_is_told_where_a_name_leads() {
        let registry = Arc::new(MemberRegistry::new(Box::new(|| {})));
        keep_looking(vec![HostPort { host: "localhost".to_owned(), port: 7490 }], &registry).expect("a thread");
        let told = (0..2_000).find_map(|_| {
            host::sleep(Duration::from_millis(5));
            registry.take_homes()
        });
        assert_eq!(told, Some(vec!["127.0.0.1:7490".to_owned()]));
    }
}
