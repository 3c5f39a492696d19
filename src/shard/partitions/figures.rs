//! What the partitions of a core add to its metrics, and what operators are told of all partitions.

use super::Partitions;
use ringkv_base::metrics::{Meaning, Report, counter, gauge};
use ringkv_io::signal::all;

static HELD: Meaning = gauge("partitions", "Partitions of strict namespaces that this node has a replica of.");
static LEADING: Meaning = gauge("partitions_leading", "Partitions that this node leads.");
static LEADERLESS: Meaning = gauge("partitions_leaderless", "Partitions of this node that have no leader that it hears.");
static AWAKE: Meaning = gauge("partitions_awake", "Partitions of this node that have a timer. Idle ones have none.");
static TERMS: Meaning = gauge("partition_terms", "The sum of the Raft terms of this node's partitions. It rises with each election.");
static COPIES: Meaning = counter("partition_copies_total", "Times that a replica lacked too much of its log, and copied its partition.");
static PAGES: Meaning = counter("partition_copy_pages_total", "Pages of partitions that this node has copied and stored.");
static SWEPT: Meaning = counter("partition_swept_total", "Steps that removed expired fields, or nodes of large collections that are gone.");

impl Partitions {
    pub(crate) fn report(&self, report: &mut Report) {
        if !self.life.is_on.get() {
            return;
        }
        let (mut held, mut leading, mut leaderless, mut terms) = (0, 0, 0, 0u64);
        for state in self.replicas.borrow().iter().flatten().map(|replica| replica.state.borrow()) {
            held += u64::from(state.has_data());
            terms = terms.saturating_add(state.group.term());
            leading += u64::from(state.group.leads());
            leaderless += u64::from(state.group.leader().is_none() && state.group.members().is_voter(self.me));
        }
        let awake = self.work.awake.borrow().len() as u64;
        for (meaning, count) in [(&HELD, held), (&LEADING, leading), (&LEADERLESS, leaderless), (&AWAKE, awake), (&TERMS, terms)] {
            report.count(meaning, &[], count);
        }
        report.count(&COPIES, &[], self.work.copies.get());
        report.count(&PAGES, &[], self.work.pages.get());
        report.count(&SWEPT, &[], self.work.swept.get());
    }

    /// A line for each node, and how many partitions have no leader that is ready.
    pub(crate) async fn describe(&self) -> (String, usize) {
        let (nodes, mut is_led, mut text) = (self.nodes(), vec![false; self.node.vnodes as usize], String::new());
        for (node, seats) in nodes.iter().zip(all(nodes.iter().map(|node| self.seats_of(*node)).collect()).await) {
            let Some(seats) = seats else {
                text += &format!("node {node} does not answer\n");
                continue;
            };
            is_led.iter_mut().zip(&seats).for_each(|(is_led, seat)| *is_led |= seat.leader.is_some() && seat.is_ready);
            text += &format!("node {node} leads {} partitions\n", seats.iter().filter(|seat| seat.leader.is_some()).count());
        }
        let leaderless = is_led.iter().filter(|is_led| !**is_led).count();
        (format!("{text}{leaderless} of {} partitions have no leader\n", is_led.len()), leaderless)
    }
}
