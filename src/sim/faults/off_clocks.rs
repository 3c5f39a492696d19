//! A node whose wall clock is hours off when it starts, and is set right while it runs.
//!
//! It is the same node all through a seed: what its clock lets expire too early, the others still have. Until its clock is right the others
//! take no link of it, so clients that ask it get no answer from a majority. After that it must be as useful as any other at once, although
//! its hybrid clock may be ahead, and the others have known a later life of it.

use crate::cluster::Run;
use ringkv_base::prng::Prng;
use ringkv_base::time::{Mono, WallMs};
use ringkv_io::sim::{MachineId, World};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// It happened.
pub(crate) const CLOCK_OFF: &str = "clock hours off at a start";

/// How far a clock is off: always too far for links.
const OFF_MS_MIN: u64 = 60_000;
const OFF_MS_MAX: u64 = 4 * 3_600_000;

pub(crate) type Wrong = Rc<WrongClock>;

/// A wrong clock shows no time of the cluster. But a request may meet that clock before it goes wrong, or after it is set right.
#[derive(Default)]
pub(crate) struct WrongClock {
    /// Whose clock is wrong now, and by how much.
    off: Cell<Option<(MachineId, i64)>>,
    /// The most that it showed before it went wrong.
    last_sound_ms: Cell<WallMs>,
}

impl WrongClock {
    fn sound_ms(&self, world: &World, machine: MachineId) -> WallMs {
        let by_ms = self.off.get().filter(|(wrong, _)| *wrong == machine).map_or(0, |(_, by_ms)| by_ms);
        world.wall_ms(machine).saturating_add_signed(-by_ms)
    }

    /// No sound clock will show less.
    pub(crate) fn earliest_ms(&self, world: &World, machines: &[MachineId]) -> WallMs {
        machines.iter().map(|machine| self.sound_ms(world, *machine)).min().unwrap_or_default()
    }

    /// No sound clock has shown more.
    pub(crate) fn latest_ms(&self, world: &World, machines: &[MachineId]) -> WallMs {
        machines.iter().map(|machine| self.sound_ms(world, *machine)).fold(self.last_sound_ms.get(), WallMs::max)
    }
}

/// See the head of this file.
pub(crate) struct OffClock {
    node: usize,
    /// Its own: seeds are otherwise as they were.
    prng: Prng,
    until: Option<Mono>,
    wrong: Wrong,
}

impl OffClock {
    /// For one of the first `nodes`; in some seeds none.
    pub(crate) fn draw(seed: u64, nodes: usize, wrong: &Wrong) -> Option<OffClock> {
        let mut prng = Prng::new(seed ^ 0x0FF_C10C);
        let node = prng.below(nodes as u64) as usize;
        (!prng.one_in(3)).then(|| OffClock { node, prng, until: None, wrong: wrong.clone() })
    }
}

impl Run {
    /// The node starts again, perhaps with a wrong clock.
    pub(crate) fn perhaps_set_clock_off(&mut self, node: usize) {
        let machine = self.nodes[node].machine;
        let Some(off) = self.off_clock.as_mut().filter(|off| off.node == node && off.until.is_none()) else { return };
        if off.prng.one_in(4) {
            return;
        }
        let far_ms = off.prng.between(OFF_MS_MIN, OFF_MS_MAX) as i64;
        let by_ms = if off.prng.one_in(2) { far_ms } else { -far_ms };
        off.until = Some(self.world.now().plus(Duration::from_millis(off.prng.between(50, 3_000))));
        off.wrong.off.set(Some((machine, by_ms)));
        off.wrong.last_sound_ms.update(|last_ms| last_ms.max(self.world.wall_ms(machine)));
        self.world.set_wall_offset_ms(machine, by_ms);
        self.note(format!("node {} starts with a clock that is {by_ms} ms off", node + 1));
        self.happened(CLOCK_OFF);
    }

    /// Sets the clock right when it is time.
    pub(crate) fn look_at_clock(&mut self) {
        let now = self.world.now();
        if self.off_clock.as_ref().is_some_and(|off| off.until.is_some_and(|until| until <= now)) {
            self.set_clock_right();
        }
    }

    /// A replica refuses the fence of a leader whose clock leads by half of the lag (G1). The lag is so short here that the drift of a few
    /// minutes comes to that. So this does a time service's job, and sets such a replica's clock forward.
    pub(crate) fn correct_drift(&mut self) {
        let latest_ms = (self.shared.latest_ms)();
        for node in 0..self.nodes.len() {
            let machine = self.nodes[node].machine;
            if self.world.wall_ms(machine) + self.pace.lag_ms / 2 < latest_ms {
                self.world.set_wall_offset_ms(machine, 0);
                self.world.set_wall_offset_ms(machine, latest_ms as i64 - self.world.wall_ms(machine) as i64);
                self.note(format!("the clock of node {} has drifted, and is set forward", node + 1));
            }
        }
    }

    pub(crate) fn set_clock_right(&mut self) {
        let Some(off) = self.off_clock.as_mut().filter(|off| off.until.is_some()) else { return };
        off.until = None;
        let node = off.node;
        off.wrong.off.set(None);
        self.world.set_wall_offset_ms(self.nodes[node].machine, 0);
        self.note(format!("the clock of node {} is set right", node + 1));
    }
}
