//! A node does not start beside one whose release it cannot work with. It finds that out before it changes anything.

use super::restored::StartKey;
use super::run_briefly;
use crate::Failure;
use ringkv_config::{HostPort, exit};
use ringkv_io::driver::Backend;
use ringkv_io::executor::signal::all;
use ringkv_io::{SocketAddr, host};
use ringkv_quorum::metadata::visit::{fetch_topology, is_too_old};
use std::time::Duration;

/// A node that takes longer counts as down. If it is too old, its gossip and its links are refused later.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Asks the nodes that the operator has named.
pub(super) fn check(seeds: &[HostPort], key: &StartKey, backend: Backend) -> Result<(), Failure> {
    let addresses: Vec<SocketAddr> = seeds.iter().filter_map(|seed| seed.resolve(host::lookup)).collect();
    let (key, restores) = (key.of_file.clone(), key.restores.get());
    let outdated = run_briefly(backend, move |io| async move {
        let ask = async |address| {
            let error = io.within(ANSWER_MAX, fetch_topology(&io, address, &key, restores, host::wall_ms())).await?.err()?;
            is_too_old(&error).then_some(error)
        };
        all(addresses.into_iter().map(&ask).collect()).await.into_iter().flatten().next()
    })?;
    outdated.map_or(Ok(()), |why| Err(Failure::new(exit::CONFIG, format!("this node cannot work with the one at {why}"))))
}
