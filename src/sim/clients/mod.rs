//! Simulated clients of the native protocol, and the machines on which clients run.

pub(crate) mod routed;
pub(crate) mod scans;
pub(crate) mod tellers;
pub(crate) mod workload;
pub(crate) mod writers;

use ringkv_io::Io;
use ringkv_io::sim::{Faults, World};
use ringkv_io::wakers::Wakers;
use std::time::Duration;

/// Runs a client on a new machine. `None`: it has not ended within `time`.
pub(crate) fn run_client<T: 'static, F>(world: &World, time: Duration, client: impl FnOnce(Io) -> F + 'static) -> Option<T>
where
    F: Future<Output = T> + 'static,
{
    let task = world.start(world.add_machine(Faults::default()), 0, &Wakers::new(1), |io| async move { client(io).await });
    world.run_until(time, || task.is_done());
    task.take_result()
}
