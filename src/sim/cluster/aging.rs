//! Time passes in a simulated cluster (`faults::ages`), nodes restart after that, and at the end the cluster must come to rest.

use super::{Run, address};
use crate::checks::equal::all_equal;
use crate::checks::rest;
use crate::faults::ages::{Ages, Turn, draw_memtable_bytes};
use ringkv_engine::EngineConfig;

/// An age begins in one of so many turns.
const AGE_ONE_IN: u64 = 120;

impl Run {
    /// From now on time passes in multiples of `unit_ms`, unless the setup leaves that out. Each client must use the calendar.
    pub(crate) fn let_time_pass(&mut self, unit_ms: u64) {
        self.ages = self.setup.faults.time.then(|| Ages::new(self.setup.seed, &self.shared.calendar, unit_ms).with_gossip());
    }

    /// Called in each turn.
    pub(super) fn age(&mut self) {
        let Some(ages) = &mut self.ages else { return };
        if ages.prng.one_in(AGE_ONE_IN) {
            ages.begin(&self.world);
        }
        match ages.turn(&self.world) {
            Turn::Nothing => {}
            Turn::Leapt(said) => self.note(said),
            Turn::Ended if self.setup.faults.crash => {
                let restarted: Vec<usize> = (0..self.nodes.len()).filter(|_| ages.prng.one_in(2)).collect();
                restarted.into_iter().for_each(|node| self.fall(node, false));
            }
            Turn::Ended => {}
        }
    }

    /// Lets this much time pass while no client works, if time passes in this run.
    pub(crate) fn leap(&mut self, span_ms: u64) {
        if let Some(said) = self.ages.as_mut().map(|ages| ages.leap(&self.world, span_ms)) {
            self.note(said);
        }
    }

    /// The engine of a node's replicas, for one start.
    pub(super) fn replica_engine(&mut self) -> Option<EngineConfig> {
        let mut engine = self.databases.clone()?;
        if let Some(ages) = &mut self.ages {
            engine.memtable_bytes = draw_memtable_bytes(&mut ages.prng, engine.memtable_bytes);
        }
        Some(engine)
    }

    /// Clients see only the leaders, so this compares the other replicas with them.
    pub(crate) fn compare_replicas(&mut self) -> Result<(), String> {
        let node = address(self.nodes[self.operator.known().nodes()[0].spec.id as usize - 1].machine);
        self.converse("comparing the replicas", move |io| all_equal(io, node))
    }

    /// Checks that the idle cluster comes to rest while months pass. Returns false if no time passes in this run.
    pub(crate) fn await_rest(&mut self) -> Result<bool, String> {
        self.note("months pass without clients");
        let machines = Vec::from_iter(self.nodes.iter().filter(|node| node.life.is_some()).map(|node| node.machine));
        let Some(ages) = &mut self.ages else { return Ok(false) };
        rest::await_rest(&self.world, &machines, ages)?;
        Ok(true)
    }
}
