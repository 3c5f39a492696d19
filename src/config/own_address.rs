//! Finds a node's own address by its name.
//!
//! Debian and Ubuntu list a machine's own name as 127.0.1.1 in `/etc/hosts`. No other machine reaches that address, so a node of a cluster
//! takes the one from which its packets go to the other nodes.

use super::{HostPort, Lookup, Refusal};
use ringkv_io::IpAddr;

/// What a starting node asks about the network.
#[derive(Clone, Copy, Debug)]
pub struct Network {
    pub lookup: Lookup,
    /// This machine's address on the route to another address.
    pub route_to: fn(IpAddr) -> Option<IpAddr>,
    /// This machine's address on its default route.
    pub main_address: fn() -> Option<IpAddr>,
    /// Pauses before names are looked up again, for the given reason. An error is the exit code with which the node gives up.
    pub wait: fn(&str) -> Result<(), i32>,
}

impl Network {
    /// No names and no routes.
    #[cfg(test)]
    pub(super) const NONE: Network =
        Network { lookup: |_| None, route_to: |_| None, main_address: || None, wait: |_| Err(super::exit::FAILED) };
}

/// Looks up the names of this node.
pub(super) struct OwnAddress {
    network: Network,
    /// The nodes in `--founders` or `--join`, which may include this one.
    listed: Vec<HostPort>,
    /// For the operator, if a name led to loopback.
    pub note: Option<String>,
}

impl OwnAddress {
    pub(super) fn new(network: Network, listed: Vec<HostPort>) -> OwnAddress {
        OwnAddress { network, listed, note: None }
    }

    /// The address at which other nodes reach `name`, the value of `setting`. `is_open`: the node listens on every address.
    ///
    /// # Errors
    /// `Refusal::not_yet`: DNS or a route is missing.
    pub(super) fn find(&mut self, setting: &str, name: &str, is_open: bool) -> Result<IpAddr, Refusal> {
        if let Ok(ip) = name.parse() {
            return Ok(ip);
        }
        let not_yet = |why: &str| Refusal::not_yet(format!("{setting}: the name {name} leads to {why}"));
        let found = (self.network.lookup)(name).ok_or_else(|| not_yet("no address"))?;
        if !found.is_loopback() || name == "localhost" {
            return Ok(found);
        }
        let others = self.listed.iter().filter(|other| !other.host.eq_ignore_ascii_case(name));
        let others: Vec<_> = others.map(|other| other.resolve(self.network.lookup).map(|address| address.ip())).collect();
        let remote: Vec<_> = others.iter().flatten().filter(|ip| !ip.is_loopback()).collect();
        let better = if !remote.is_empty() {
            let routed = remote.iter().find_map(|ip| (self.network.route_to)(**ip));
            Some(routed.ok_or_else(|| not_yet(&format!("{found}, and there is no route to the other nodes")))?)
        } else if others.contains(&None) && others.iter().flatten().all(|ip| *ip == found) {
            return Err(not_yet(&format!("{found}, and the names of the other nodes lead to no address")));
        } else if is_open && others.is_empty() && self.listed.len() == 1 {
            // Nodes of other machines may join the only founder.
            (self.network.main_address)()
        } else {
            None
        };
        let outcome = better.map_or("which no other machine reaches".to_owned(), |ip| format!("so this node uses {ip} instead"));
        self.note = Some(format!("{setting}: the name {name} leads to {found} here, {outcome}"));
        Ok(better.unwrap_or(found))
    }
}
