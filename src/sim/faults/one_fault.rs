//! The end of a cluster's seed: one fault at a time, and nobody who can reach a majority waits longer than a second.
//!
//! First nothing comes through between two members any more, one way or both, while they reach all others. Then that path is whole again,
//! and another member falls, so that the two need each other. Clients of the two ask all the while, and ask again where they are refused.
//! Messages that come late would be a fault beside it: there are none.

use crate::checks::final_look::Quiet;
use crate::clients::workload::{FIRST_NAMESPACE, key_name};
use crate::cluster::{Run, address};
use ringkv_base::time::Mono;
use ringkv_io::executor::wakers::Wakers;
use ringkv_io::sim::Faults;
use ringkv_io::{Class, Io, SocketAddr};
use ringkv_wire::command::{Command, Condition, Put, WriteOptions};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// From the first try to the answer.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Two that lose their path, and one that falls.
const MEMBERS_MIN: usize = 3;
const KEYS: u32 = 32;
const THOUGHT: Duration = Duration::from_millis(40);
const AGAIN: Duration = Duration::from_millis(10);

/// How the path is lost, how long it is whole again, and how the third node then falls.
pub(crate) struct LostPath {
    pub both_ways: bool,
    pub lost_ms: u64,
    pub whole_ms: u64,
    pub by_power: bool,
}

/// How long a client has waited.
#[derive(Default)]
struct Waits {
    /// For what it asks now.
    since: Cell<Option<Mono>>,
    longest: Cell<Duration>,
    /// When that began.
    at: Cell<Mono>,
}

impl Waits {
    fn end(&self, now: Mono) {
        let Some(since) = self.since.take() else { return };
        if now.since(since) > self.longest.get() {
            self.longest.set(now.since(since));
            self.at.set(since);
        }
    }
}

/// Puts and gets in turn, one after the other, for as long as the world lasts.
async fn ask(io: Io, node: SocketAddr, waits: Rc<Waits>) {
    let mut number = 0;
    let mut quiet = None;
    loop {
        io.sleep(THOUGHT).await;
        number += 1;
        let key = key_name(number / 2 % KEYS);
        waits.since.set(Some(io.now()));
        loop {
            let put = Put { key: &key, value: b"one fault", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
            let command = if number % 2 == 0 { Command::Put(put) } else { Command::Get { key: &key } };
            let mut open = match quiet.take() {
                Some(open) => open,
                None => match Quiet::open(io.clone(), node).await {
                    Ok(open) => open,
                    Err(_) => {
                        io.sleep(AGAIN).await;
                        continue;
                    }
                },
            };
            let answer = open.ask(FIRST_NAMESPACE, command).await;
            if answer.is_ok() {
                quiet = Some(open);
            }
            if let Ok(Ok(_)) = answer {
                break;
            }
            io.sleep(AGAIN).await;
        }
        waits.end(io.now());
    }
}

impl Run {
    /// See the head of this file.
    pub(crate) fn fail_one_by_one(&mut self) -> Result<(), String> {
        let topology = self.stop_operator();
        let replicas = topology.nodes().iter().filter(|node| node.spec.weight > 0);
        let mut members: Vec<usize> = replicas.map(|node| node.spec.id as usize - 1).collect();
        if members.len() < MEMBERS_MIN {
            return Ok(());
        }
        let mut draw = || members.swap_remove(self.prng.below(members.len() as u64) as usize);
        let (nodes, both_ways) = ([draw(), draw(), draw()], self.prng.one_in(2));
        let (lost_ms, whole_ms, by_power) = (self.prng.between(2_000, 9_000), self.prng.between(0, 1_000), self.prng.one_in(2));
        self.lose_path_then_node(nodes, LostPath { both_ways, lost_ms, whole_ms, by_power })
    }

    pub(crate) fn lose_path_then_node(&mut self, [one, other, third]: [usize; 3], path: LostPath) -> Result<(), String> {
        let LostPath { both_ways, lost_ms, whole_ms, by_power } = path;
        self.late.is_over.store(true, Ordering::Relaxed);
        let machine = self.world.add_machine(Faults::default());
        let io = self.world.spawn_core(machine, 0, &Wakers::new(1));
        let clients = [one, other].map(|node| {
            let waits = Rc::new(Waits::default());
            drop(io.spawn(Class::Foreground, ask(io.clone(), address(self.nodes[node].machine), waits.clone())));
            (node, waits)
        });
        self.world.run_for(Duration::from_millis(500));
        let (from, to) = (self.nodes[one].machine, self.nodes[other].machine);
        self.note(format!("the path from node {} to node {} is lost{}", one + 1, other + 1, if both_ways { ", and back" } else { "" }));
        self.world.cut(from, to);
        if both_ways {
            self.world.cut(to, from);
        }
        self.world.run_for(Duration::from_millis(lost_ms));
        self.note("it is whole again");
        self.world.heal(from, to);
        self.world.heal(to, from);
        self.world.run_for(Duration::from_millis(whole_ms));
        self.fall(third, by_power);
        self.world.run_for(Duration::from_secs(3));
        for (node, waits) in clients {
            waits.end(self.world.now());
            if waits.longest.get() > WAIT_MAX {
                let (longest, at_s) = (waits.longest.get(), waits.at.get().0 as f64 / 1e9);
                return Err(format!(
                    "a client of node {} waited for {longest:?}, from {at_s:.3} s on, though one fault came at a time",
                    node + 1
                ));
            }
        }
        Ok(())
    }
}
