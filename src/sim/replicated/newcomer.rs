//! A node to which the databases move loses its disk when it has a vote already, and before it owns them.

use super::Run;

/// No status that the newcomer gave with its old disk is believed after this.
const FORGOTTEN_MS: u64 = 3_000;

impl Run {
    /// Only the newcomer and one owner have the last writes. The newcomer comes back empty while that owner is cut off.
    pub(super) fn empty_newcomer(&mut self) -> Result<(), String> {
        self.settle_on_three()?;
        let mut staying = self.placement.owners.clone();
        let newcomer = *self.placement.nodes.iter().find(|node| !staying.contains(node)).expect("there are more nodes than owners");
        staying.remove(self.prng.below(3) as usize);
        self.is_flip_held = true;
        self.place(self.placement.owners.clone(), vec![staying[0], staying[1], newcomer]);
        self.wait("the newcomer gets no vote", |run| run.sites[0].1.has_moved(&run.placement))?;

        let (lagging, holder) = if self.prng.one_in(2) { (staying[0], staying[1]) } else { (staying[1], staying[0]) };
        self.note("newcomer", format!("node {lagging} lags; then node {newcomer} loses its disk, and node {holder} is cut off"));
        self.set_cut(lagging, true);
        let writes = self.history.writes.get();
        self.wait("no write is answered", |run| run.history.writes.get() > writes + 50)?;
        self.nodes[newcomer as usize - 1].lose_disk();
        self.set_cut(lagging, false);
        self.set_cut(holder, true);
        let cut_ms = FORGOTTEN_MS + self.prng.below(3_000);
        self.pass(cut_ms)?;
        self.set_cut(holder, false);
        self.is_flip_held = false;
        Ok(())
    }
}
