//! Simulated clients of the native protocol, and the machines on which clients run.

pub(crate) mod routed;
pub(crate) mod scans;
pub(crate) mod tellers;
pub(crate) mod workload;
pub(crate) mod writers;

use ringkv_io::Io;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId, World};
use ringkv_wire::command::{Command, Hello, HelloWants, PROTOCOL_VERSION, PROTOCOL_VERSION_MIN};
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

/// Adds a machine with a quick network, and starts a core on it.
pub(crate) fn add_quick_core(world: &World) -> (MachineId, Io) {
    let machine = world.add_machine(Faults { net_us: 20, net_jitter_us: 5, ..Faults::default() });
    (machine, world.spawn_core(machine, 0, &Wakers::new(1)))
}

/// The first request of a native connection.
pub(crate) fn greeting(core: u16, client_name: &str) -> Command<'_> {
    let (version_min, version_max) = (PROTOCOL_VERSION_MIN, PROTOCOL_VERSION);
    Command::Hello(Hello { version_min, version_max, core, credential: b"", client_name, wants: HelloWants::default() })
}
