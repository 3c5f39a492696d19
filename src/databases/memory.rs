//! Divides a node's memory among its engines: those of its cores, and those of its replicas. Pure.
//!
//! Memtables come first. Engines that take writes get equal shares, and the others the least. Version indexes come next. The rest is for
//! caches. They follow the reads, and no engine gets more than its data could fill. A follower that nobody reads gets none.

use std::ops::RangeInclusive;

/// Of the budget, so many fifteenths are for one memtable of each engine. That is the share on a node by itself.
const MEMTABLE_FIFTEENTHS: usize = 2;
/// Version indexes leave the caches 1 / this of what the memtables have left.
const CACHES_PART: usize = 8;
/// Of the caches, 1 / this is divided evenly, so a quiet leader keeps some.
const EVEN_PART: f64 = 4.0;
/// Memory has about so many copies of a large value on its way through a node.
const VALUE_COPIES: usize = 10;
/// Engines keep at least 1 / this of the budget.
const LEAST_PART: usize = 8;

/// What engines may take.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub all_bytes: usize,
    /// Of that, the most for replicas.
    pub replicas_bytes: usize,
}

impl Budget {
    /// What is left beside the copies of large values: see `Io::large_excess_bytes`.
    pub(crate) fn beside(self, excess_bytes: usize) -> Budget {
        let left = self.all_bytes.saturating_sub(VALUE_COPIES * excess_bytes);
        Budget { all_bytes: left.max(self.all_bytes / LEAST_PART), ..self }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Demand {
    pub is_replica: bool,
    pub is_written: bool,
    /// Recent lookups.
    pub reads: f64,
    pub memtable_bytes: RangeInclusive<usize>,
    pub cache_bytes_max: usize,
    pub version_bytes: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Share {
    pub memtable_bytes: usize,
    pub cache_bytes: usize,
    /// It may be more than the engine needs. The caches have the difference meanwhile.
    pub version_bytes_max: usize,
}

impl Share {
    /// An engine has up to three memtables. A replica's recent entries take half of one more.
    fn bytes(self, demand: &Demand) -> usize {
        let version_bytes = demand.version_bytes.min(self.version_bytes_max);
        version_bytes + 3 * self.memtable_bytes + if demand.is_replica { self.memtable_bytes / 2 } else { 0 } + self.cache_bytes
    }
}

/// A share for each demand. They exceed the budget only if the smallest memtables do.
pub(crate) fn divide(budget: Budget, demands: &[&Demand]) -> Vec<Share> {
    let shares = divide_within(budget.all_bytes, demands);
    let of_replicas: usize = demands.iter().zip(&shares).filter(|(it, _)| it.is_replica).map(|(demand, share)| share.bytes(demand)).sum();
    if of_replicas <= budget.replicas_bytes {
        return shares;
    }
    let (replicas, cores): (Vec<&Demand>, Vec<&Demand>) = demands.iter().partition(|demand| demand.is_replica);
    let mut replicas = divide_within(budget.replicas_bytes, &replicas).into_iter();
    let mut cores = divide_within(budget.all_bytes.saturating_sub(budget.replicas_bytes), &cores).into_iter();
    demands.iter().filter_map(|demand| if demand.is_replica { replicas.next() } else { cores.next() }).collect()
}

fn divide_within(bytes: usize, demands: &[&Demand]) -> Vec<Share> {
    let least: usize = demands.iter().map(|demand| demand.memtable_bytes.start()).sum();
    let writers = demands.iter().filter(|demand| demand.is_written).count();
    let extra = (bytes / 15 * MEMTABLE_FIFTEENTHS).saturating_sub(least) / writers.max(1);
    let (mut shares, mut left) = (Vec::new(), bytes);
    for demand in demands {
        let memtable_bytes = (demand.memtable_bytes.start() + if demand.is_written { extra } else { 0 }).min(*demand.memtable_bytes.end());
        let share = Share { memtable_bytes, ..Share::default() };
        left = left.saturating_sub(share.bytes(demand));
        shares.push(share);
    }
    let (room, wanted) = (left - left / CACHES_PART, demands.iter().map(|demand| demand.version_bytes).sum::<usize>());
    for (share, demand) in shares.iter_mut().zip(demands) {
        let spare = room.checked_sub(wanted).map(|spare| demand.version_bytes + spare);
        share.version_bytes_max = spare.unwrap_or_else(|| (room as u128 * demand.version_bytes as u128 / wanted as u128) as usize);
    }
    left -= wanted.min(room);
    let mut readers: Vec<usize> = (0..demands.len()).filter(|at| demands[*at].cache_bytes_max > 0).collect();
    let even = (1.0 + demands.iter().map(|demand| demand.reads).sum::<f64>()) / (EVEN_PART - 1.0) / readers.len() as f64;
    let weight = |at: &usize| even + demands[*at].reads;
    // The modest ones go first, and leave their rest to the others.
    let modesty = |at: &usize| demands[*at].cache_bytes_max as f64 / weight(at);
    readers.sort_by(|one, other| modesty(one).total_cmp(&modesty(other)));
    let mut weights: f64 = readers.iter().map(weight).sum();
    for at in &readers {
        shares[*at].cache_bytes = ((left as f64 * weight(at) / weights) as usize).min(demands[*at].cache_bytes_max).min(left);
        left -= shares[*at].cache_bytes;
        weights -= weight(at);
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::{Prng, seeds};

    const MIB: usize = 1 << 20;
    const IDLE: Demand =
        Demand { is_replica: false, is_written: false, reads: 0.0, memtable_bytes: MIB..=64 * MIB, cache_bytes_max: MIB, version_bytes: 0 };

    #[test]
    fn the_only_busy_replica_gets_nearly_all_unless_it_is_capped() {
        let busy = Demand { is_replica: true, is_written: true, reads: 1e6, cache_bytes_max: usize::MAX, ..IDLE };
        let of_busy = |mib: usize| divide(Budget { all_bytes: 1000 * MIB, replicas_bytes: mib * MIB }, &[&IDLE, &busy, &IDLE])[1];
        assert_eq!(of_busy(1000).memtable_bytes, 64 * MIB);
        assert_eq!([1000, 200].map(|mib| of_busy(mib).bytes(&busy).div_ceil(MIB)), [992, 200]);
    }

    #[test]
    fn caches_follow_reads() {
        let [hot, cold] = [1e6, 0.0].map(|reads| Demand { reads, cache_bytes_max: usize::MAX, ..IDLE });
        let shares = divide(Budget { all_bytes: 807 * MIB, replicas_bytes: 0 }, &[&hot, &cold]);
        assert_eq!([shares[0].cache_bytes / MIB, shares[1].cache_bytes / MIB], [700, 100]);
    }

    #[test]
    fn versions_come_before_caches_and_leave_them_an_eighth() {
        let caches_beside = |mib: usize| {
            let demand = Demand { cache_bytes_max: usize::MAX, version_bytes: mib * MIB, ..IDLE };
            let share = divide(Budget { all_bytes: 803 * MIB, replicas_bytes: 0 }, &[&demand])[0];
            assert_eq!(share.version_bytes_max, 700 * MIB);
            share.cache_bytes.div_ceil(MIB)
        };
        assert_eq!([0, 300, 5000].map(caches_beside), [800, 500, 100]);
    }

    #[test]
    fn shares_stay_within_the_budget() {
        for seed in seeds(500) {
            let mut prng = Prng::new(seed);
            let draw = |_| Demand {
                is_replica: prng.one_in(2),
                is_written: prng.one_in(2),
                reads: prng.below(3).pow(12) as f64,
                cache_bytes_max: prng.below(5).pow(6) as usize * MIB,
                version_bytes: prng.below(4).pow(6) as usize * MIB,
                ..IDLE
            };
            let demands: Vec<Demand> = (0..1 + seed % 64).map(draw).collect();
            let [replicas_bytes, rest] = [(); 2].map(|()| prng.between(256, 9_000) as usize * MIB);
            let shares = divide(Budget { all_bytes: replicas_bytes + rest, replicas_bytes }, &Vec::from_iter(&demands));
            let taken = || demands.iter().zip(&shares).map(|(demand, share)| (demand.is_replica, share.bytes(demand)));
            assert!(shares.len() == demands.len() && taken().map(|(_, bytes)| bytes).sum::<usize>() <= replicas_bytes + rest, "{seed}");
            assert!(taken().filter(|(is_replica, _)| *is_replica).map(|(_, bytes)| bytes).sum::<usize>() <= replicas_bytes, "{seed}");
        }
    }
}
