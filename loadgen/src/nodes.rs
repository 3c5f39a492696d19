//! Numbers for the addresses of nodes, so that a thread counts by node in a vector.

use std::sync::{Arc, Mutex, PoisonError};

/// Further addresses count as `NO_NODE`.
pub const NODES_MAX: usize = 1024;
/// Stands for the node of a request that never left, or that was still open at the end.
pub const NO_NODE: usize = 0;
pub const NO_NODE_NAME: &str = "unknown";

/// All clients of a phase share it.
#[derive(Clone, Default)]
pub struct Nodes(Arc<Mutex<Vec<String>>>);

impl Nodes {
    pub fn number(&self, address: &str) -> usize {
        let mut addresses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match addresses.iter().position(|known| known == address) {
            Some(index) => index + 1,
            None if addresses.len() == NODES_MAX => NO_NODE,
            None => {
                addresses.push(address.to_owned());
                addresses.len()
            }
        }
    }

    pub fn address(&self, number: usize) -> String {
        let addresses = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        number.checked_sub(1).map_or(NO_NODE_NAME, |index| &addresses[index]).to_owned()
    }
}

/// `host:port`, with brackets around an IPv6 address.
pub fn address_of(host: &str, port: u16) -> String {
    if host.contains(':') && !host.starts_with('[') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
