//! Addresses of names, for who must not wait for them: the system's resolver blocks, so a thread of its own asks it.

use crate::{Io, host};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Threads of the process that ask for a name. One whose asker has given up goes on until the resolver answers.
static ASKING: AtomicUsize = AtomicUsize::new(0);
const ASKING_MAX: usize = 16;
const LOOK_EVERY: Duration = Duration::from_millis(1);

struct Asking;

impl Asking {
    fn begin() -> Option<Asking> {
        let begun = ASKING.try_update(Ordering::Relaxed, Ordering::Relaxed, |asking| (asking < ASKING_MAX).then_some(asking + 1));
        begun.is_ok().then_some(Asking)
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        ASKING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// As `route_to`, and loopback if there is no route.
pub fn own_address_for(other: IpAddr) -> IpAddr {
    route_to(other).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// The address of this machine from which packets go to `other`. It sends nothing, and does not wait.
pub fn route_to(other: IpAddr) -> Option<IpAddr> {
    let other = other.to_canonical();
    let any = if other.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { IpAddr::from(Ipv6Addr::UNSPECIFIED) };
    // Connecting a UDP socket only chooses a route. Any port but 0 will do.
    let routed = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((other, 1)).and_then(|()| socket.local_addr()));
    routed.ok().map(|address| address.ip())
}

/// This machine's address on its default route, or else on its first IPv4 route. The service may not open netlink sockets, so this reads
/// the kernel's table as a file.
pub fn main_address() -> Option<IpAddr> {
    let table = std::fs::read_to_string("/proc/self/net/route").ok()?;
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace().skip(1).map(|hex| u32::from_str_radix(hex, 16).ok().map(u32::from_be));
        let (network, gateway) = (fields.next()??, fields.next()??);
        route_to(Ipv4Addr::from(if gateway == 0 { network | 1 } else { gateway }).into()).filter(|own| !own.is_loopback())
    })
}

/// The address that a name leads to, or that it is. None: there is none, nobody answers in time, or too many others ask.
pub async fn address_of(io: &Io, name: &str, limit: Duration) -> Option<IpAddr> {
    if let Ok(address) = name.parse() {
        return Some(address);
    }
    let (asking, name) = (Asking::begin()?, name.to_owned());
    let thread = host::spawn_thread("lookup", move || {
        let _asking = asking;
        host::lookup(&name)
    });
    let (thread, until) = (thread.ok()?, io.now().plus(limit));
    while !thread.is_finished() {
        if io.now() >= until {
            return None;
        }
        io.sleep(LOOK_EVERY).await;
    }
    thread.join().ok()?
}
