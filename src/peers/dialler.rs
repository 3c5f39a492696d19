//! Keeps a core's outgoing links connected. A link is opened on first use. If it breaks, it is tried again after a pause. If it stays
//! silent, it is checked, and replaced if it is stuck (`ringkv_cluster::liveness::pulse`).

use super::dial::{Attempt, Called};
use super::links::{At, Link, LinkState, Links};
use ringkv_base::limits::{HELLO_MS_MAX, LINK_CONNECT_MS_MAX, LINK_RETRY_MS, LINK_RETRY_MS_MAX};
use ringkv_cluster::liveness::pulse::{CONNECTED_WITHIN, Pulse};
use ringkv_io::executor::signal::race;
use ringkv_io::{Chunk, Class, Io, Socket, SocketAddr, within};
use std::rc::Rc;
use std::time::Duration;

const DOUBLINGS_MAX: u32 = 3;
const _: () = assert!(LINK_CONNECT_MS_MAX << DOUBLINGS_MAX <= HELLO_MS_MAX, "the other side waits no longer");

/// The owner of some links.
pub trait Dialler: 'static {
    fn io(&self) -> &Io;

    fn links(&self) -> &Links;

    fn address(&self, node: u64) -> Option<SocketAddr>;

    /// Whether a link that is down should be tried again.
    fn wants(&self, at: At) -> bool;

    /// Connects with `connect_soon`, and says hello.
    fn greet(&self, at: At) -> impl Future<Output = Attempt>;

    fn on_up(self: &Rc<Self>, link: &Rc<Link>);

    /// Takes the chunks of one connection. None: a frame is malformed, and the link ends.
    fn reader(self: &Rc<Self>, link: &Rc<Link>) -> impl FnMut(Chunk) -> Option<()>;

    fn on_malformed(&self, node: u64);

    /// The connection has ended, or could not be made. `refusal` is what the other side said.
    fn on_down(self: &Rc<Self>, link: &Rc<Link>, refusal: Option<String>);
}

/// Begins to connect an idle link. Its frames are handled in a task of this class.
pub fn connect(dialler: &Rc<impl Dialler>, link: &Rc<Link>, class: Class) {
    dialler.links().set_state(link, LinkState::Connecting);
    // Messages wait in this state, so it must end soon.
    link.doublings.set(0);
    let (ours, link) = (dialler.clone(), link.clone());
    drop(dialler.io().spawn(class, async move {
        let mut pause_ms = LINK_RETRY_MS;
        while !ours.io().is_shutting_down() && ours.wants(link.at) {
            let was_up = dial(&ours, &link).await;
            pause_ms = if was_up { LINK_RETRY_MS } else { (pause_ms * 2).min(LINK_RETRY_MS_MAX) };
            race(ours.io().sleep(Duration::from_millis(pause_ms)), link.redial.wait()).await;
        }
        ours.links().set_state(&link, LinkState::Idle);
    }));
}

/// Finds out in the background why a link is silent, and closes it if it is stuck.
pub fn check(dialler: &Rc<impl Dialler>, link: Rc<Link>) {
    if !link.doubted.replace(true) {
        let ours = dialler.clone();
        drop(dialler.io().spawn(Class::Foreground, async move {
            if is_stuck(&ours, &link).await {
                link.close();
            }
            link.doubted.set(false);
        }));
    }
}

/// Whether a silent link must be replaced: the network path is lost, or the node answers on a new connection but still not on this one. A
/// node that is only slow answers on neither, and keeps its link.
async fn is_stuck(dialler: &Rc<impl Dialler>, link: &Link) -> bool {
    let (io, life) = (dialler.io(), link.life.get());
    let Some(address) = dialler.address(link.at.node) else { return true };
    if let Some(Ok(socket)) = within(io, io.now().plus(CONNECTED_WITHIN), io.connect(address)).await {
        io.close(&socket);
        if greet_in_time(dialler, link).await.is_none() {
            return false;
        }
        // A node that has just woken up may answer the new connection first.
        io.sleep(Duration::from_millis(LINK_RETRY_MS)).await;
    }
    link.life.get() == life && link.pulse.get().is_silent()
}

/// Connects a link and reads from it until it breaks. Returns whether the connection was made.
async fn dial(dialler: &Rc<impl Dialler>, link: &Rc<Link>) -> bool {
    let attempt = greet_in_time(dialler, link).await.unwrap_or(Err(None));
    if let Ok(Called { socket, rest, .. }) = &attempt {
        link.begin(dialler.io(), socket);
        dialler.links().set_state(link, LinkState::Up);
        dialler.on_up(link);
        link.flush();
        listen(dialler, link, socket, rest).await;
    }
    link.end();
    dialler.links().set_state(link, LinkState::Down);
    let was_up = attempt.is_ok();
    dialler.on_down(link, attempt.err().flatten());
    was_up
}

/// Makes one handshake. Returns `None` if it does not end in time. The next one then gets twice as long: a starved node would otherwise
/// spend all its time on handshakes that their callers have given up.
async fn greet_in_time(dialler: &Rc<impl Dialler>, link: &Link) -> Option<Attempt> {
    let (ours, at, doublings) = (dialler.clone(), link.at, link.doublings.get());
    let until = dialler.io().now().plus(Duration::from_millis(LINK_CONNECT_MS_MAX << doublings));
    let attempt = dialler.io().spawn(Class::Replication, async move { within(ours.io(), until, ours.greet(at)).await }).await;
    link.doublings.set(if attempt.is_some() { doublings.saturating_sub(1) } else { DOUBLINGS_MAX.min(doublings + 1) });
    attempt
}

/// Handles frames until the connection ends. `rest` has come already.
pub(crate) async fn listen(dialler: &Rc<impl Dialler>, link: &Rc<Link>, socket: &Socket, rest: &[u8]) {
    let mut read = dialler.reader(link);
    let mut take_in = |chunk: Chunk| {
        link.feel(Pulse::heard);
        read(chunk).is_some()
    };
    let mut is_sound = take_in(rest.to_vec().into());
    while is_sound && let Ok(Some(chunk)) = dialler.io().receive_chunk(socket).await {
        is_sound = take_in(chunk);
    }
    if !is_sound {
        dialler.on_malformed(link.at.node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dial::connect_soon;
    use ringkv_io::executor::wakers::Wakers;
    use ringkv_io::sim::{Faults, MachineId, World};
    use std::cell::Cell;

    /// Its handshake is one byte in each direction.
    struct Caller {
        io: Io,
        links: Links,
        address: SocketAddr,
        handshakes: Cell<usize>,
    }

    impl Dialler for Caller {
        fn io(&self) -> &Io {
            &self.io
        }

        fn links(&self) -> &Links {
            &self.links
        }

        fn address(&self, _: u64) -> Option<SocketAddr> {
            Some(self.address)
        }

        fn wants(&self, _: At) -> bool {
            true
        }

        async fn greet(&self, _: At) -> Attempt {
            let socket = connect_soon(&self.io, self.address).await.ok_or(None)?;
            self.handshakes.update(|count| count + 1);
            self.io.send(&socket, vec![1]).await.map_err(|_| None)?;
            self.io.receive_chunk(&socket).await.ok().flatten().ok_or(None)?;
            Ok(Called { socket, rest: Vec::new() })
        }

        fn on_up(self: &Rc<Self>, _: &Rc<Link>) {}

        fn reader(self: &Rc<Self>, _: &Rc<Link>) -> impl FnMut(Chunk) -> Option<()> {
            |chunk| chunk.is_empty().then_some(())
        }

        fn on_malformed(&self, _: u64) {}

        fn on_down(self: &Rc<Self>, _: &Rc<Link>, _: Option<String>) {}
    }

    /// Opens links to a node that takes so long for each handshake in turn, also for one that was given up.
    fn dial_node(world: &World, links: u16, cost: Duration) -> (Rc<Caller>, [MachineId; 2]) {
        let machines = [(); 2].map(|()| world.add_machine(Faults::default()));
        let [io, server] = machines.map(|machine| world.spawn_core(machine, 0, &Wakers::new(1)));
        let address = SocketAddr::new(World::ip(machines[1]), 7);
        drop(server.clone().spawn(Class::Foreground, async move {
            let (listener, mut open) = (server.listen(address).await.unwrap(), Vec::new());
            while let Ok((socket, _)) = server.accept(&listener).await {
                server.sleep(cost).await;
                let _ = server.send(&socket, vec![1]).await;
                open.push(socket);
            }
        }));
        let caller = Rc::new(Caller { io, links: Links::new(1), address, handshakes: Cell::new(0) });
        (0..links).for_each(|core| connect(&caller, &caller.links.get(At { node: 2, core }).unwrap(), Class::Foreground));
        (caller, machines)
    }

    #[test]
    fn links_to_a_starved_node_come_up_with_few_handshakes() {
        for (links, cost_ms) in [(30, 100), (1, 1_500)] {
            let world = World::new(1);
            let (caller, _) = dial_node(&world, links, Duration::from_millis(cost_ms));
            world.run_for(Duration::from_millis(1_200));
            assert!(!caller.links.is_reachable(2), "nobody waits for a slow link");
            world.run_for(Duration::from_secs(20));
            assert_eq!(caller.links.up(), usize::from(links));
            assert!(caller.handshakes.get() <= 4 * usize::from(links), "{}", caller.handshakes.get());
            world.end();
        }
    }

    #[test]
    fn a_long_partition_does_not_delay_the_next_connection() {
        for tenths in 200..230 {
            let world = World::new(tenths);
            let (caller, [here, there]) = dial_node(&world, 1, Duration::ZERO);
            world.cut(here, there);
            world.run_for(Duration::from_millis(100 * tenths));
            world.heal(here, there);
            world.run_for(Duration::from_secs(1));
            assert_eq!(caller.links.up(), 1, "{tenths}");
            world.end();
        }
    }
}
