//! Names that lead to other nodes, looked up again and again: pods and machines with DHCP come back at other addresses. A lookup may take
//! seconds, so it has a thread of its own.

use ringkv_cluster::registry::MemberRegistry;
use ringkv_config::HostPort;
use ringkv_io::host;
use std::sync::Arc;
use std::time::Duration;

/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_secs(2);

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
