//! Streams between simulated nodes with different numbers of cores.

use crate::credits::WINDOW_BYTES;
use crate::dial::{Attempt, Called, LinkWish, Network, connect_soon};
use crate::dispatch::SNAPSHOT_TRIES;
use crate::inbox::Delivery;
use crate::stream::Stream;
use crate::{Notice, Order, Peers};
use ringkv_base::prng::{Prng, seeds};
use ringkv_cluster::groups::databases::Placement;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::{Faults, MachineId, World};
use ringkv_io::{Boxed, Class, Io, SocketAddr, Task};
use ringkv_wire::relay::Purpose;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const GROUPS: [GroupId; 3] = [300, 301, 302];
const STEP: Duration = Duration::from_millis(1);

/// Nodes 1 and 2. The hello is the wish.
struct Pair(Io, u64);

impl Network for Pair {
    fn me(&self) -> u64 {
        self.1
    }

    fn placement(&self, _: GroupId) -> Option<Arc<Placement>> {
        None
    }

    fn address(&self, node: u64) -> Option<SocketAddr> {
        Some(SocketAddr::from(([10, 0, 0, node as u8], 7)))
    }

    fn call(&self, node: u64, wish: LinkWish) -> Boxed<'_, Attempt> {
        Box::pin(async move {
            let socket = connect_soon(&self.0, self.address(node).unwrap()).await.ok_or(None)?;
            self.0.send(&socket, wish.id().to_le_bytes().to_vec()).await.map_err(|_| None)?;
            Ok(Called { socket, rest: Vec::new() })
        })
    }
}

async fn listen(io: Io, peers: Rc<Peers>) {
    let network = &peers.switch.network;
    let listener = io.listen(network.address(network.me()).unwrap()).await.unwrap();
    while let Ok((socket, _)) = io.accept(&listener).await {
        if let Ok(Some(chunk)) = io.receive_chunk(&socket).await {
            let (id, rest) = chunk.split_first_chunk().unwrap();
            peers.take_connection(3 - network.me(), LinkWish::of_id(u64::from_le_bytes(*id)).unwrap(), socket, rest.to_vec());
        }
    }
}

async fn echo(mut line: Stream) -> Option<()> {
    line.receive().await?;
    loop {
        let body = line.receive().await?.to_vec();
        line.send(|out| out.extend(body)).await?;
    }
}

/// A node whose replicas echo.
fn start(world: &World, me: u64, cores: u16) -> (MachineId, Vec<Rc<Peers>>) {
    let (machine, wakers, bridge) = (world.add_machine(Faults::default()), Wakers::new(cores.into()), Arc::default());
    let mail: Rc<[_]> = (0..cores).map(|_| RefCell::<Vec<(u16, Notice)>>::default()).collect();
    let start_core = |core: u16| {
        let (io, posted, mail) = (world.spawn_core(machine, core.into(), &wakers), mail.clone(), mail.clone());
        let post = Box::new(move |to: u16, notice| posted[usize::from(to)].borrow_mut().push((core, notice)));
        let peers = Peers::new(&io, Rc::new(Pair(io.clone(), me)), Arc::clone(&bridge), cores, post);
        let inboxes: Vec<_> = GROUPS.into_iter().filter(|group| peers.core_of(*group) == core).map(|group| peers.open(group)).collect();
        if core == 0 {
            drop(io.spawn(Class::Foreground, listen(io.clone(), peers.clone())));
        }
        let ours = peers.clone();
        drop(io.clone().spawn(Class::Foreground, async move {
            loop {
                mail[usize::from(core)].take().into_iter().for_each(|(from, notice)| ours.hear(from, notice));
                while let Some(Delivery::Stream { line, .. }) = inboxes.iter().find_map(|inbox| inbox.take()) {
                    drop(io.spawn(Class::Foreground, echo(line)));
                }
                ours.flush();
                io.sleep(STEP).await;
            }
        }));
        peers
    };
    (machine, (0..cores).map(start_core).collect())
}

/// Runs a test on a core of node 1. Afterwards no link and no end of a stream may be left.
fn run(seed: u64, test: impl AsyncFnOnce(Rc<Peers>, World, [MachineId; 2]) + 'static) {
    run_both(seed, async |world, machines, [ours, _]| test(ours[2].clone(), world, machines).await);
}

/// The same for a test that gets the cores of both nodes.
fn run_both(seed: u64, test: impl AsyncFnOnce(World, [MachineId; 2], [Vec<Rc<Peers>>; 2]) + 'static) {
    let world = World::new(seed);
    let [(here, ours), (there, theirs)] = [(1, 3), (2, 2)].map(|(me, cores)| start(&world, me, cores));
    world.run_for(10 * STEP);
    let task = ours[2].switch.io.spawn(Class::Foreground, test(world.clone(), [here, there], [ours.clone(), theirs.clone()]));
    world.run_until(Duration::from_secs(60), || task.is_done());
    assert!(task.is_done(), "seed {seed}");
    world.run_for(Duration::from_secs(15));
    assert_eq!(ours.iter().chain(&theirs).map(|peers| peers.switch.counts()).max(), Some((0, 0)));
    world.end();
}

async fn echoes(line: &mut Stream, body: &[u8]) -> bool {
    line.send(|out| out.extend_from_slice(body)).await.is_some() && line.receive().await == Some(body)
}

#[test]
fn streams_share_a_link_and_an_unread_one_holds_up_no_other() {
    for seed in seeds(3) {
        run(seed, async move |peers, _, _| {
            let (nodes, mut prng) = (&peers.watcher.nodes, Prng::new(seed));
            let (unread, mut sent) = (nodes.of_group(300).open(2, &Purpose::Reads).await.unwrap(), 0);
            while peers.switch.io.within(100 * STEP, unread.send(|out| out.extend([0; 10_000]))).await.is_some() {
                sent += 10_000;
                assert!(sent < 3 * WINDOW_BYTES);
            }
            let talk = async |(node, group, body): (u64, GroupId, Vec<u8>)| {
                let mut line = nodes.of_group(group).open(node, &Purpose::Reads).await.unwrap();
                assert!(echoes(&mut line, &body).await && echoes(&mut line, b"more").await);
            };
            let mut body = || (0..prng.below(3 * WINDOW_BYTES as u64)).map(|at| (at % 251) as u8).collect();
            ringkv_io::executor::signal::all((0..6).map(|at| (1 + at % 2, GROUPS[at as usize % 3], body())).map(&talk).collect()).await;
            assert_eq!(peers.switch.counts().0, 1);
        });
    }
}

#[test]
fn a_lost_path_ends_streams_and_a_short_loss_does_not() {
    run(1, async |peers, world, [here, there]| {
        let (nodes, io) = (peers.watcher.nodes.of_group(301), &peers.switch.io);
        let mut lines = [nodes.open(2, &Purpose::Status).await.unwrap(), nodes.open(2, &Purpose::Reads).await.unwrap()];
        for (ms, survives) in [(500, true), (6_000, false)] {
            world.cut(here, there);
            io.sleep(ms * STEP).await;
            world.heal(here, there);
            for line in &mut lines {
                assert_eq!((!io.has_ended(&line.socket), echoes(line, b"x").await), (survives, survives));
            }
        }
        io.sleep(1_000 * STEP).await;
        assert!(echoes(&mut nodes.open(2, &Purpose::Reads).await.unwrap(), b"x").await);
    });
}

/// Echoes a byte at the other node every 10 ms, 800 times. Returns whether the stream has lasted.
fn chat(peers: &Rc<Peers>) -> Task<bool> {
    let (peers, io) = (peers.clone(), peers.switch.io.clone());
    io.clone().spawn(Class::Foreground, async move {
        let mut line = peers.watcher.nodes.of_group(301).open(3 - peers.switch.network.me(), &Purpose::Reads).await.unwrap();
        for _ in 0..800 {
            io.sleep(10 * STEP).await;
            if !echoes(&mut line, b"x").await {
                return false;
            }
        }
        true
    })
}

#[test]
fn both_directions_share_a_link_whoever_begins_and_both_notice_its_loss() {
    for first in 0..2 {
        run_both(1, async move |world, [here, there], nodes| {
            let (io, cores) = (&nodes[0][2].switch.io, [&nodes[first][0], &nodes[1 - first][0]]);
            for is_cut in [false, true, false] {
                let mut chats = Vec::new();
                for core in cores {
                    chats.push(chat(core));
                    io.sleep(200 * STEP).await;
                }
                assert_eq!(cores.map(|core| core.switch.most_streams_of_a_link()), [2, 2]);
                if is_cut {
                    world.cut(here, there);
                }
                while !chats.iter().all(Task::is_done) {
                    io.sleep(100 * STEP).await;
                }
                assert!(chats.iter().all(|chat| chat.take_result() == Some(!is_cut)));
                world.heal(here, there);
                io.sleep(3_000 * STEP).await;
            }
        });
    }
}

#[test]
fn a_stream_on_a_twin_ends_when_its_node_cannot_be_dialled() {
    run_both(1, async |world, [here, _], [ours, theirs]| {
        let (io, outward) = (&ours[2].switch.io, chat(&ours[0]));
        io.sleep(200 * STEP).await;
        let inward = chat(&theirs[0]);
        io.sleep(200 * STEP).await;
        world.firewall(here, true);
        while !outward.is_done() || !inward.is_done() {
            io.sleep(100 * STEP).await;
        }
        assert_eq!([outward, inward].map(|chat| chat.take_result()), [Some(true), Some(false)]);
        world.firewall(here, false);
    });
}

#[test]
fn a_snapshot_is_asked_for_again_when_the_replica_restarts() {
    for restarts in 0..=SNAPSHOT_TRIES {
        run(1, async move |peers, _, _| {
            GROUPS.into_iter().for_each(|group| peers.forget(group));
            let (inbox, io) = (peers.open(FIRST), peers.switch.io.clone());
            let snapshot = io.spawn(Class::Foreground, async move { peers.snapshot("/to".as_ref()).await });
            for life in 0..=restarts {
                io.sleep(10 * STEP).await;
                if let Some(Delivery::Order(Order::Snapshot { done, .. })) = inbox.take().filter(|_| life == restarts) {
                    done.send(Ok(())).unwrap();
                }
            }
            assert_eq!(snapshot.await.is_ok(), restarts < SNAPSHOT_TRIES);
        });
    }
}
