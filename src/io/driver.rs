//! The closed enum at the bottom of the seam: what carries operations out. The executor above it is the same for all.
//!
//! Contract of a driver: `submit` never fails by itself (a refusal is a completion); `poll` gives completions without waiting;
//! every operation but `Wake` gives exactly one completion with `more == false`, also after `cancel` (with an error or with what it
//! did all the same); completions of one operation come in order. Sends of one socket go out in the order of submission.

pub(crate) mod buffer_ring;
#[cfg(test)]
pub(crate) mod contract;
pub mod epoll;
pub(crate) mod epoll_ops;
pub(crate) mod file_pool;
pub(crate) mod files;
pub mod op;
pub(crate) mod stream;
pub(crate) mod sys;
#[cfg(test)]
mod tests;
pub(crate) mod uring;
pub(crate) mod uring_ops;

#[cfg(debug_assertions)]
use super::sim::SimDriver;
use crate::driver::epoll::{EpollConfig, EpollDriver};
use crate::driver::op::{Completion, Op, OpId};
use crate::driver::uring::{UringConfig, UringDriver, UringError};
use crate::executor::wakers::Wakers;
use crate::host;
use crate::memory::pool::Pool;
use ringkv_base::time::{Mono, WallMs};
use std::rc::Rc;
use std::time::Duration;

/// What a descriptor is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    Stream,
    Listener,
}

/// What carries a real core's I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    Uring,
    /// io_uring with short queues, where little memory may be locked.
    SmallUring,
    /// Sockets on epoll, files on helper threads.
    Epoll,
}

impl Backend {
    /// As an operator writes it.
    pub fn name(self) -> &'static str {
        match self {
            Backend::Uring | Backend::SmallUring => "uring",
            Backend::Epoll => "epoll",
        }
    }

    /// The backend that this host has for so many cores: the one that is wanted; without a wish io_uring, else epoll. A line says what is
    /// not as it should be, and why.
    ///
    /// # Errors
    /// io_uring is wanted and not to be had here.
    pub fn choose(wanted: Option<Backend>, cores: usize) -> Result<(Backend, Option<String>), UringError> {
        if wanted == Some(Backend::Epoll) {
            return Ok((Backend::Epoll, None));
        }
        let refused = match rings_fit(&UringConfig::default(), cores) {
            Ok(()) => return Ok((Backend::Uring, None)),
            Err(UringError::Memory) => match rings_fit(&UringConfig::small(), cores) {
                Ok(()) => return Ok((Backend::SmallUring, Some(SMALL_RINGS.to_owned()))),
                Err(error) => error,
            },
            Err(error) => error,
        };
        match wanted {
            None => Ok((Backend::Epoll, Some(format!("running on epoll and file threads, which costs more a disk access: {refused}")))),
            Some(_) => Err(refused),
        }
    }
}

const SMALL_RINGS: &str = "io_uring runs with short queues, since little memory may be locked: a higher memlock limit (ulimit -l) mends it";
/// The kernel takes a ring down by itself behind its end, or its process's, and its memory counts as locked until then. That took 12 to
/// 60 ms where it was measured.
const RING_PATIENCE: Duration = Duration::from_millis(250);
const RING_RETRY_EVERY: Duration = Duration::from_millis(10);

/// Whether rings of these sizes can be had for all cores together, and one more for the control core. Where the limit of locked memory
/// does not count, one tells for all.
fn rings_fit(config: &UringConfig, cores: usize) -> Result<(), UringError> {
    let rings = if host::memlock_bytes() == u64::MAX { 1 } else { cores + 1 };
    let config = UringConfig { fixed_buffers: false, direct: false, ..config.clone() };
    let rings: Result<Vec<_>, _> = (0..rings).map(|_| open_ring(&config, 0, &Wakers::new(1))).collect();
    rings.map(drop)
}

fn open_ring(config: &UringConfig, core: usize, wakers: &Wakers) -> Result<UringDriver, UringError> {
    let until = sys::mono().plus(RING_PATIENCE);
    loop {
        match UringDriver::new(config.clone(), core, wakers) {
            Err(UringError::Memory) if sys::mono() < until => host::sleep(RING_RETRY_EVERY),
            opened => return opened,
        }
    }
}

/// Why a core has no driver.
#[derive(Debug)]
pub enum DriverError {
    Uring(UringError),
    Epoll(std::io::Error),
}

impl std::fmt::Display for DriverError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DriverError::Uring(error) => error.fmt(f),
            DriverError::Epoll(error) => write!(f, "epoll cannot be set up: {error}"),
        }
    }
}

impl std::error::Error for DriverError {}

/// A driver; one a core.
pub enum Driver {
    /// The real world through io_uring.
    Uring(Box<UringDriver>),
    /// The real world where io_uring is forbidden.
    Epoll(Box<EpollDriver>),
    /// The simulated world. A release build lacks it.
    #[cfg(debug_assertions)]
    Sim(SimDriver),
}

impl Driver {
    /// A driver for core `core`, on the thread that will use it. Also what this host takes away, a line each with what it costs and what
    /// mends it.
    pub fn open(backend: Backend, core: usize, wakers: &Wakers) -> Result<(Driver, Vec<String>), DriverError> {
        ringkv_base::stopwatch::install(crate::driver::sys::mono);
        match backend {
            Backend::Uring => match open_ring(&UringConfig::default(), core, wakers) {
                Ok(driver) => Ok(Driver::of_ring(driver)),
                // Others have locked memory since the backend was chosen.
                Err(UringError::Memory) => {
                    let (driver, mut degraded) = Driver::open(Backend::SmallUring, core, wakers)?;
                    degraded.push(SMALL_RINGS.to_owned());
                    Ok((driver, degraded))
                }
                Err(error) => Err(DriverError::Uring(error)),
            },
            Backend::SmallUring => open_ring(&UringConfig::small(), core, wakers).map(Driver::of_ring).map_err(DriverError::Uring),
            Backend::Epoll => {
                let driver = EpollDriver::new(EpollConfig::default(), core, wakers).map_err(DriverError::Epoll)?;
                Ok((Driver::Epoll(Box::new(driver)), Vec::new()))
            }
        }
    }

    fn of_ring(driver: UringDriver) -> (Driver, Vec<String>) {
        let degraded = driver.degraded();
        (Driver::Uring(Box::new(driver)), degraded)
    }

    /// From now on, what is written, flushed and named goes into `recording` too. Of a real driver.
    pub fn record(&mut self, recording: crate::disk::recording::Recording) {
        match self {
            Driver::Uring(driver) => driver.record(recording),
            Driver::Epoll(driver) => driver.record(recording),
            #[cfg(debug_assertions)]
            Driver::Sim(_) => panic!("a simulated disk knows by itself what was flushed"),
        }
    }

    /// Takes an operation; its completions come from `poll` under `id`.
    pub(crate) fn submit(&mut self, id: OpId, op: Op) {
        match self {
            Driver::Uring(driver) => driver.submit(id, op),
            Driver::Epoll(driver) => driver.submit(id, op),
            #[cfg(debug_assertions)]
            Driver::Sim(driver) => driver.submit(id, op),
        }
    }

    /// Asks for an early end of an operation; unknown and ended ids are ignored. Its final completion still comes.
    pub(crate) fn cancel(&mut self, id: OpId) {
        match self {
            Driver::Uring(driver) => driver.cancel(id),
            Driver::Epoll(driver) => driver.cancel(id),
            #[cfg(debug_assertions)]
            Driver::Sim(driver) => driver.cancel(id),
        }
    }

    /// Lets the kernel begin the operations that wait for the next `poll`.
    pub(super) fn hand_over(&mut self) {
        match self {
            Driver::Uring(driver) => driver.hand_over(),
            Driver::Epoll(_) => {}
            #[cfg(debug_assertions)]
            Driver::Sim(_) => {}
        }
    }

    /// Hands the submitted operations over and appends what has completed. Never waits.
    pub(crate) fn poll(&mut self, out: &mut Vec<Completion>) {
        match self {
            Driver::Uring(driver) => driver.poll(out),
            Driver::Epoll(driver) => driver.poll(out),
            #[cfg(debug_assertions)]
            Driver::Sim(driver) => driver.poll(out),
        }
    }

    /// Waits until something completes, another core wakes this one, or `until` has come. May return early.
    /// It may sleep through the ends of sends that nobody awaits.
    pub(crate) fn park(&mut self, until: Option<Mono>, is_awaited: impl Fn(OpId) -> bool) {
        match self {
            Driver::Uring(driver) => driver.park(until, is_awaited),
            Driver::Epoll(driver) => driver.park(until),
            #[cfg(debug_assertions)]
            Driver::Sim(_) => panic!("the world turns a simulated core; it never parks"),
        }
    }

    /// The monotonic clock.
    pub(crate) fn now(&self) -> Mono {
        match self {
            Driver::Uring(driver) => driver.now(),
            Driver::Epoll(driver) => driver.now(),
            #[cfg(debug_assertions)]
            Driver::Sim(driver) => driver.now(),
        }
    }

    /// The CPU time of this thread. Simulated work takes none.
    pub(crate) fn cpu_time(&self) -> Duration {
        match self {
            Driver::Uring(_) | Driver::Epoll(_) => host::usage::thread_time(),
            #[cfg(debug_assertions)]
            Driver::Sim(_) => Duration::ZERO,
        }
    }

    /// The wall clock, milliseconds since 1970.
    pub(crate) fn wall_ms(&self) -> WallMs {
        match self {
            Driver::Uring(driver) => driver.wall_ms(),
            Driver::Epoll(driver) => driver.wall_ms(),
            #[cfg(debug_assertions)]
            Driver::Sim(driver) => driver.wall_ms(),
        }
    }

    /// Random bits; on the simulated driver from its seed.
    pub(crate) fn random_u64(&mut self) -> u64 {
        match self {
            Driver::Uring(driver) => driver.random_u64(),
            Driver::Epoll(driver) => driver.random_u64(),
            #[cfg(debug_assertions)]
            Driver::Sim(driver) => driver.random_u64(),
        }
    }

    /// The planted bug. Only the simulated world has a place for one.
    #[cfg(debug_assertions)]
    pub(crate) fn planted<B: Copy + 'static>(&self) -> Option<B> {
        match self {
            Driver::Uring(_) | Driver::Epoll(_) => None,
            Driver::Sim(driver) => driver.planted(),
        }
    }

    /// The pool of this core's disk buffers.
    pub(super) fn pool(&self) -> Rc<Pool> {
        match self {
            Driver::Uring(driver) => driver.pool.clone(),
            Driver::Epoll(driver) => driver.pool.clone(),
            #[cfg(debug_assertions)]
            Driver::Sim(driver) => driver.pool(),
        }
    }

    /// Operations whose final completion has not been given by `poll` yet.
    pub(crate) fn in_flight(&self) -> usize {
        match self {
            Driver::Uring(driver) => driver.in_flight(),
            Driver::Epoll(driver) => driver.in_flight(),
            #[cfg(debug_assertions)]
            Driver::Sim(driver) => driver.in_flight(),
        }
    }

    /// Threads beside this one have work of its operations, perhaps on its CPU.
    pub(super) fn lends_cpu(&self) -> bool {
        match self {
            Driver::Epoll(driver) => driver.lends_cpu(),
            Driver::Uring(_) => false,
            #[cfg(debug_assertions)]
            Driver::Sim(_) => false,
        }
    }
}
