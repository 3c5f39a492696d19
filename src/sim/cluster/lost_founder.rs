//! The only founder of a cluster that has grown loses its disk, and starts where it reaches nobody (rule I5).

use super::{COMPARED, Run, address};
use crate::checks::final_look::Quiet;
use crate::clients::workload::{FIRST_NAMESPACE, key_name};
use ringkv_base::limits::RF_DEFAULT;
use ringkv_base::prng::Prng;
use ringkv_wire::command::Command;

const FOUNDER: usize = 0;

impl Run {
    /// It has random numbers of its own, so other runs do not depend on it.
    pub(super) fn wants_lost_founder(&self) -> bool {
        let faults = self.setup.faults;
        let is_possible = self.founding.nodes().len() == 1 && self.air.is_some() && faults.crash && faults.moves;
        is_possible && Prng::new(self.setup.seed ^ 0xF0_07DE).one_in(3)
    }

    /// The founder has no data, so any answer to a get at QUORUM is a guess.
    pub(super) fn lose_founder(&mut self) -> Result<(), String> {
        self.resume_operator();
        let lacking = RF_DEFAULT.saturating_sub(self.operator.known().nodes().len());
        for node in Vec::from_iter(self.strangers().take(lacking)) {
            self.order_join(node);
            self.await_moves()?;
        }
        let known = self.operator.known();
        if known.index_of(FOUNDER as u64 + 1).is_none() || !self.may_lose(&known) {
            return Ok(());
        }
        self.lose_disk(FOUNDER);
        self.cut_off(FOUNDER);
        self.start(FOUNDER);
        if self.await_ready() && self.listens(FOUNDER) {
            self.world.run_for(COMPARED);
            let founder = address(self.nodes[FOUNDER].machine);
            let answer = self.converse("asking an emptied founder", async move |io| {
                Quiet::open(io, founder).await?.ask(FIRST_NAMESPACE, Command::Get { key: &key_name(0) }).await
            })?;
            answer.map_or(Ok(()), |answer| Err(format!("the founder has lost its disk, and answers a get with {answer:?}")))?;
        }
        self.calm();
        self.await_moves()
    }
}
