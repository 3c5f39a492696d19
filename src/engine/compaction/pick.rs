//! Which runs to merge next: a pure function of the tree's shape.
//!
//! Leveled below, tiered above (Dayan and Idreos, "Dostoevsky", 2018, call it lazy leveling). Level 0 collects flushes. When it is full
//! it goes straight into the last level if it is large against it, else it becomes one run of level 1; level 1 goes into the last level
//! when together they reach a good half of it. So the last level, most of the data, is rewritten only when the data has grown that much or
//! what lies above makes it garbage, and each cell is written about three times in all up to some GiB a core (a test simulates it).
//!
//! While the disk has room, overwritten values may take as much of it as the live ones. That more than halves what overwriting writes.
//! Deleted and expired values get no such allowance.
//!
//! A merge into a large last level takes minutes. It takes in level 1 alone, and so that level 0 need not hold all that is written
//! meanwhile, that is merged into a new run of level 1 between two slices of the large merge, which then goes on.

use crate::format::manifest::{Level, MergeRecord};

/// One run, as the picker sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunShape {
    pub id: u64,
    pub level: Level,
    /// Of what is not carried elsewhere yet.
    pub bytes: u64,
    /// Known to be dead: expired, or of vnodes that were dropped.
    pub dead_bytes: u64,
}

/// The tree, as the picker sees it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TreeShape {
    /// Newest first.
    pub runs: Vec<RunShape>,
    /// Merges that were begun, each within the one before it.
    pub merges: Vec<MergeRecord>,
    /// Bytes of places and cells that the first of them still has to go through.
    pub left: u64,
    /// Of the bytes that merges into the last level took from above, the share that replaced something. 0 until one is measured.
    pub overwritten_share: f64,
    /// What compression saves of the last level. A merge goes through these bytes, too.
    pub saved_bytes: u64,
    /// Whether free disk is spent on fewer merges.
    pub has_room: bool,
}

/// What the picker strives for.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Flushes that level 0 collects.
    pub level0_runs: usize,
    /// Level 0 goes straight into the last level from this share of it on.
    pub direct_share: f64,
    /// Levels 0 and 1 go into the last level from this share of it on.
    pub above_share: f64,
    /// Runs of about one size that level 1 collects before they become one.
    pub level1_runs: usize,
    /// Dead bytes over live bytes that start a merge into the last level.
    pub dead_share: f64,
    /// While the disk has room, this takes the place of `above_share`, and of `dead_share` for overwritten bytes.
    pub roomy_share: f64,
    /// Garbage is not worth a merge below this.
    pub dead_bytes_min: u64,
    /// The same for garbage that a survey has found: see `garbage`.
    pub surveyed_bytes_min: u64,
    /// A full level 0 goes before a merge of levels 1 and last that still has more to go through than this.
    pub nest_bytes: u64,
    /// What is written during such a merge may take this share of the last level in level 1, and what level 0 holds.
    pub above_room_share: f64,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            level0_runs: 12,
            direct_share: 0.5,
            above_share: 0.6,
            level1_runs: 6,
            dead_share: 0.2,
            roomy_share: 1.0,
            dead_bytes_min: 8 << 20,
            surveyed_bytes_min: 256 << 10,
            nest_bytes: u64::MAX,
            above_room_share: 0.2,
        }
    }
}

impl Policy {
    /// For memtables of so many bytes. Going first costs a level 0 to be written once more, so it has to spare it a long wait.
    pub(crate) fn new(memtable_bytes: u64) -> Policy {
        let policy = Policy::default();
        Policy { nest_bytes: 10 * policy.level0_runs as u64 * memtable_bytes, ..policy }
    }

    /// Uniform writes fill the memtables of all cores together. So each core but the first has thresholds that are up to a fifth lower.
    pub(crate) fn of_core(self, core: u16) -> Policy {
        // Multiples of the golden ratio spread evenly, however many there are.
        let scale = 1.0 - 0.2 * (f64::from(core) * 0.618).fract();
        let level0_runs = (self.level0_runs as f64 * scale).round() as usize;
        Policy { level0_runs, above_share: self.above_share * scale, roomy_share: self.roomy_share * scale, ..self }
    }

    /// Flushes that level 0 may hold, of those that are consumed in part the rest: writes are slowed so that it never holds more.
    pub(crate) fn pace_runs(&self) -> usize {
        self.level0_runs * 3
    }

    /// Flushes in level 0 from which on writes are refused: the pace did not hold.
    pub(crate) fn stall_runs(&self) -> usize {
        self.level0_runs * 4
    }

    /// The share of false positives that the filters of a new run may have, so that all of a tree's filters together stay below 1 % with
    /// the least memory: above the last level in proportion to the run's size (Dayan, Athanassoulis and Idreos, "Monkey", 2017, section 4).
    /// `run` and `last` are entries of the run and of the last level, 0 where there is none.
    pub(crate) fn false_positives(&self, level: Level, run: u64, last: u64) -> f64 {
        if level == Level::Last {
            return 0.0055;
        }
        let last = if last == 0 { run.saturating_mul(self.level0_runs as u64) } else { last };
        (0.0049 * (run as f64 / last.max(1) as f64).min(1.0)).max(0.0001)
    }
}

/// What to merge, and where to. `run` is None where a new run begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    pub inputs: Vec<u64>,
    pub level: Level,
    pub run: Option<u64>,
}

/// The next merge, if one is due.
pub(crate) fn choose(shape: &TreeShape, policy: &Policy) -> Option<Choice> {
    let is_input = |run: &RunShape| shape.merges.iter().any(|merge| merge.inputs.contains(&run.id));
    let free: Vec<&RunShape> = shape.runs.iter().filter(|run| !is_input(run)).collect();
    let of = |level| free.iter().filter(move |run| run.level == level);
    let full = is_full(of(Level::Zero).map(|run| run.bytes).collect(), policy);
    if let Some(merge) = shape.merges.last() {
        if full && gives_way(shape, policy) {
            return Some(into_level1(&free, policy));
        }
        return Some(Choice { inputs: merge.inputs.clone(), level: merge.level, run: Some(merge.run) });
    }
    let bytes = |level| of(level).map(|run| run.bytes).sum::<u64>();
    let (above0, above1, last) = (bytes(Level::Zero), bytes(Level::One), bytes(Level::Last));
    // A long merge leaves level 0 alone, and gives way to it.
    let is_long = above1 > 0 && last + shape.saved_bytes > policy.nest_bytes;
    let whole = || into_last(shape, |run| !(is_long && run.level == Level::Zero));
    if of(Level::Last).count() > 1 && full || is_worn(shape, policy, above0 + above1, last) {
        return whole();
    }
    if !full {
        return None;
    }
    // A node that has just joined has most of its data in one run of level 1. That run is rewritten as seldom as a last level.
    let base = of(Level::One).map(|run| run.bytes).fold(last, u64::max);
    let reaches = |bytes: u64, share: f64| bytes as f64 >= share * base as f64;
    let above_share = if shape.has_room { policy.roomy_share } else { policy.above_share };
    if reaches(above0, policy.direct_share) || reaches(above0 + above1 + last - base, above_share) {
        return whole();
    }
    Some(into_level1(&free, policy))
}

/// Whether level 0 is due, given the bytes of its runs. A pause or a stop flushes a memtable early. A few such runs bring no merge nearer.
fn is_full(mut bytes: Vec<u64>, policy: &Policy) -> bool {
    bytes.sort_unstable();
    let usual = bytes.get(bytes.len() / 2).copied().unwrap_or(0);
    let early = bytes.partition_point(|bytes| *bytes < usual - usual / 16);
    bytes.len() - early.min(policy.level0_runs / 4) >= policy.level0_runs
}

/// A merge that is wanted for the room that it gives back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Major {
    /// Of all runs, in one merge.
    AtOnce,
    /// Of all runs. In a large tree, level 0 goes into level 1 first, so that the long merge can give way to new flushes.
    InSteps,
    /// The second of these steps.
    BelowLevel0,
}

/// The next step of a major merge, and what is left of it. None where a merge was begun, which goes on first, or where there is no run.
pub(crate) fn choose_major(shape: &TreeShape, policy: &Policy, major: Major) -> Option<(Choice, Option<Major>)> {
    if !shape.merges.is_empty() {
        return None;
    }
    let of = |level| shape.runs.iter().filter(move |run| run.level == level);
    let is_long = of(Level::Last).map(|run| run.bytes).sum::<u64>() + shape.saved_bytes > policy.nest_bytes;
    if major == Major::InSteps && is_long && of(Level::Zero).next().is_some() {
        return Some((into_level1(&Vec::from_iter(&shape.runs), policy), Some(Major::BelowLevel0)));
    }
    Some((into_last(shape, |run| major != Major::BelowLevel0 || run.level != Level::Zero)?, None))
}

/// The merge under way is one of levels 1 and last alone that has long to go.
fn gives_way(shape: &TreeShape, policy: &Policy) -> bool {
    let [merge] = &shape.merges[..] else { return false };
    let takes_level0 = shape.runs.iter().any(|run| run.level == Level::Zero && merge.inputs.contains(&run.id));
    merge.level == Level::Last && !takes_level0 && shape.left > policy.nest_bytes
}

/// Level 0 becomes a run of level 1. Runs of that which are not larger than what is merged with them join in, so that a byte is rewritten
/// once a size class.
fn into_level1(free: &[&RunShape], policy: &Policy) -> Choice {
    let of = |level| free.iter().filter(move |run| run.level == level);
    let mut inputs: Vec<u64> = of(Level::Zero).map(|run| run.id).collect();
    if of(Level::One).count() >= policy.level1_runs {
        let (mut bytes, mut joined) = (of(Level::Zero).map(|run| run.bytes).sum::<u64>(), Vec::new());
        for run in of(Level::One) {
            if joined.len() > 1 && run.bytes > bytes {
                break;
            }
            joined.push(run.id);
            bytes += run.bytes;
        }
        inputs.extend(joined);
    }
    Choice { inputs, level: Level::One, run: None }
}

/// So much is dead that rewriting all of it pays.
fn is_worn(shape: &TreeShape, policy: &Policy, above: u64, last: u64) -> bool {
    let replaced = (above as f64 * shape.overwritten_share.clamp(0.0, 1.0)).min(last as f64);
    let dead = shape.runs.iter().map(|run| run.dead_bytes).sum::<u64>() as f64 + replaced;
    let live = ((above + last) as f64 - dead).max(0.0);
    let spared = if shape.has_room { replaced * (1.0 - policy.dead_share / policy.roomy_share) } else { 0.0 };
    dead >= policy.dead_bytes_min as f64 && dead - spared >= policy.dead_share * live
}

fn into_last(shape: &TreeShape, takes: impl Fn(&RunShape) -> bool) -> Option<Choice> {
    // One last run goes on under its number; of several, none.
    let mut last = shape.runs.iter().filter(|run| run.level == Level::Last);
    let run = last.next().map(|run| run.id).filter(|_| last.next().is_none());
    let inputs: Vec<u64> = shape.runs.iter().filter(|run| takes(run)).map(|run| run.id).collect();
    (!inputs.is_empty()).then_some(Choice { inputs, level: Level::Last, run })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// A tree of sizes alone. `keys_bytes`: how much distinct data there is (writes are uniform over it), or none where all keys are new.
    struct Sim {
        shape: TreeShape,
        /// Of each run, by its number.
        false_positives: std::collections::BTreeMap<u64, f64>,
        policy: Policy,
        keys_bytes: Option<u64>,
        next: u64,
        put: u64,
        written: u64,
        runs_max: usize,
        space_max: f64,
    }

    impl Sim {
        fn new(keys_bytes: Option<u64>) -> Sim {
            let (shape, policy) = (TreeShape::default(), Policy::default());
            let false_positives = Default::default();
            Sim { shape, false_positives, policy, keys_bytes, next: 1, put: 0, written: 0, runs_max: 0, space_max: 0.0 }
        }

        /// Distinct bytes among so many written at random.
        fn distinct(&self, bytes: u64) -> u64 {
            self.keys_bytes.map_or(bytes, |keys| (keys as f64 * (1.0 - (-(bytes as f64) / keys as f64).exp())) as u64)
        }

        /// How many bytes had to be written to leave so many distinct ones.
        fn drawn(&self, distinct: u64) -> u64 {
            self.keys_bytes.map_or(distinct, |keys| (-(keys as f64) * (1.0 - (distinct as f64 / keys as f64).min(0.999_99)).ln()) as u64)
        }

        fn flush(&mut self, bytes: u64) {
            let written = self.distinct(bytes);
            self.shape.runs.insert(0, RunShape { id: self.next, level: Level::Zero, bytes: written, dead_bytes: 0 });
            self.filter(self.next, Level::Zero, written);
            self.next += 1;
            self.put += bytes;
            self.written += written;
            self.look();
            while let Some(choice) = choose(&self.shape, &self.policy) {
                self.carry_out(&choice);
                self.look();
            }
        }

        fn carry_out(&mut self, choice: &Choice) {
            let (inputs, kept): (Vec<RunShape>, Vec<RunShape>) = self.shape.runs.iter().partition(|run| choice.inputs.contains(&run.id));
            assert!(!inputs.is_empty());
            let bytes = self.distinct(inputs.iter().map(|run| self.drawn(run.bytes)).sum());
            if choice.level == Level::Last {
                let above: u64 = inputs.iter().filter(|run| run.level != Level::Last).map(|run| run.bytes).sum();
                let total: u64 = inputs.iter().map(|run| run.bytes).sum();
                self.shape.overwritten_share = (total - bytes) as f64 / above.max(1) as f64;
            }
            self.written += bytes;
            self.shape.runs = kept;
            let id = choice.run.unwrap_or(self.next);
            self.filter(id, choice.level, bytes);
            self.next += 1;
            self.shape.runs.push(RunShape { id, level: choice.level, bytes, dead_bytes: 0 });
            self.shape.runs.sort_by_key(|run| (run.level, std::cmp::Reverse(run.id)));
        }

        fn filter(&mut self, run: u64, level: Level, bytes: u64) {
            let last = self.shape.runs.iter().filter(|run| run.level == Level::Last).map(|run| run.bytes).sum();
            self.false_positives.insert(run, self.policy.false_positives(level, bytes, last));
        }

        /// The sum of false positives, and the bytes that filters take, a KiB of data.
        fn filters(&self) -> (f64, f64) {
            let runs = self.shape.runs.iter().map(|run| (run.bytes as f64, self.false_positives[&run.id]));
            let bits = |share: f64| -share.ln() / std::f64::consts::LN_2.powi(2);
            let (sum, bytes, all) = runs.fold((0.0, 0.0, 0.0), |a, (n, share)| (a.0 + share, a.1 + n * bits(share) / 8.0, a.2 + n));
            (sum, bytes / all)
        }

        fn look(&mut self) {
            self.runs_max = self.runs_max.max(self.shape.runs.len());
            let total: u64 = self.shape.runs.iter().map(|run| run.bytes).sum();
            let live = self.keys_bytes.map_or(self.put, |_| self.distinct(self.put));
            // Small trees are noise.
            if live > 512 * MIB {
                self.space_max = self.space_max.max(total as f64 / live as f64);
            }
        }

        fn amplification(&self) -> f64 {
            self.written as f64 / self.put as f64
        }
    }

    #[test]
    fn filling_with_new_keys_writes_each_byte_at_most_four_times_and_in_a_large_tree_seven() {
        for flush in [24 * MIB, 32 * MIB, 40 * MIB, 48 * MIB] {
            let mut sim = Sim::new(None);
            while sim.put < 64 << 30 {
                sim.flush(flush);
                let bound = if sim.put <= 4 << 30 { 4.0 } else { 6.5 };
                if sim.put > 1 << 30 && sim.put <= 4 << 30 {
                    let (share, bytes) = sim.filters();
                    assert!(share <= 0.01, "{share} false positives");
                    assert!(bytes <= 1.7, "{bytes} bytes of filter a key of 1 KiB");
                }
                if sim.put > 1 << 30 {
                    assert!(sim.amplification() <= bound, "{} at {} MiB of {}", sim.amplification(), sim.put / MIB, flush / MIB);
                }
            }
            assert!(sim.space_max <= 1.0, "nothing is stored twice but a slice of a merge under way");
            assert!(sim.runs_max <= 24, "{} runs", sim.runs_max);
        }
    }

    #[test]
    fn overwriting_the_same_keys_for_ever_keeps_space_below_one_and_a_half_of_what_lives() {
        let mut sim = Sim::new(Some(2 << 30));
        while sim.put < 32 << 30 {
            sim.flush(32 * MIB);
        }
        assert!(sim.space_max <= 1.5, "space {}", sim.space_max);
        assert!(sim.amplification() <= 8.0, "writes {}", sim.amplification());
    }

    #[test]
    fn with_room_on_the_disk_overwriting_ten_gb_writes_each_byte_at_most_four_times() {
        for core in 0..16 {
            let mut sim = Sim::new(Some(10_000_000_000));
            (sim.policy, sim.shape.has_room) = (Policy::new(64 * MIB).of_core(core), true);
            (0..800).for_each(|_| sim.flush(60 * MIB));
            (sim.put, sim.written) = (1 << 40, 0);
            (0..3200).for_each(|_| sim.flush(60 * MIB));
            let amplification = sim.written as f64 / (3200 * 60 * MIB) as f64;
            assert!(amplification <= 4.0 && sim.space_max <= 2.1, "core {core}: {amplification} times, space {}", sim.space_max);
        }
    }

    #[test]
    fn a_merge_that_was_begun_goes_on_before_anything_else() {
        let merge = MergeRecord { inputs: vec![3, 2], level: Level::One, run: 9, done: Vec::new() };
        let shape = TreeShape { merges: vec![merge], ..TreeShape::default() };
        let expected = Choice { inputs: vec![3, 2], level: Level::One, run: Some(9) };
        assert_eq!(choose(&shape, &Policy::default()), Some(expected));
        assert_eq!(choose(&TreeShape::default(), &Policy::default()), None);
    }

    #[test]
    fn a_full_level_0_goes_before_a_long_merge_into_the_last_level_and_nothing_else_does() {
        let zero = |id| RunShape { id, level: Level::Zero, bytes: MIB, dead_bytes: 0 };
        let policy = Policy { level0_runs: 2, nest_bytes: 100, ..Policy::default() };
        let outer = MergeRecord { inputs: vec![1], level: Level::Last, run: 1, done: Vec::new() };
        let with_level0 = MergeRecord { inputs: vec![2, 1], ..outer.clone() };
        let shape = |runs: &[u64], merges: &[&MergeRecord], left| TreeShape {
            has_room: false,
            saved_bytes: 0,
            runs: runs.iter().map(|id| zero(*id)).collect(),
            merges: merges.iter().map(|merge| (*merge).clone()).collect(),
            left,
            overwritten_share: 0.0,
        };
        let on = |merge: &MergeRecord| Some(Choice { inputs: merge.inputs.clone(), level: merge.level, run: Some(merge.run) });
        assert_eq!(choose(&shape(&[3], &[&outer], 101), &policy), on(&outer), "level 0 is not full");
        assert_eq!(choose(&shape(&[4, 3], &[&outer], 100), &policy), on(&outer), "it ends soon");
        assert_eq!(choose(&shape(&[4, 3, 2], &[&with_level0], 101), &policy), on(&with_level0), "it frees level 0 itself");
        let first = Choice { inputs: vec![4, 3], level: Level::One, run: None };
        assert_eq!(choose(&shape(&[4, 3], &[&outer], 101), &policy), Some(first));
        let nested = MergeRecord { inputs: vec![4, 3], level: Level::One, run: 5, done: Vec::new() };
        assert_eq!(choose(&shape(&[7, 6, 4, 3], &[&outer, &nested], 101), &policy), on(&nested));
        assert_eq!(choose(&shape(&[7, 6, 4, 3], &[&nested], 101), &policy), on(&nested), "it is none into the last level");
    }

    #[test]
    fn a_long_merge_into_the_last_level_leaves_level_0_alone() {
        let run = |id, level, mib: u64| RunShape { id, level, bytes: mib * MIB, dead_bytes: 0 };
        let runs = vec![run(4, Level::Zero, 50), run(3, Level::Zero, 50), run(2, Level::One, 50), run(1, Level::Last, 100)];
        let shape = TreeShape { runs, ..TreeShape::default() };
        let inputs_at = |nest_mib: u64| {
            let policy = Policy { level0_runs: 2, nest_bytes: nest_mib * MIB, ..Policy::default() };
            choose(&shape, &policy).expect("level 0 is full and large").inputs
        };
        assert_eq!((inputs_at(100), inputs_at(99)), (vec![4, 3, 2, 1], vec![2, 1]));
    }

    #[test]
    fn everything_becomes_one_run_unless_a_merge_was_begun() {
        let run = |id, level| RunShape { id, level, bytes: MIB, dead_bytes: 0 };
        let mut shape = TreeShape { runs: vec![run(3, Level::Zero), run(2, Level::One), run(1, Level::Last)], ..TreeShape::default() };
        let expected = Choice { inputs: vec![3, 2, 1], level: Level::Last, run: Some(1) };
        let choose_everything = |shape: &TreeShape| choose_major(shape, &Policy::default(), Major::AtOnce).map(|(choice, _)| choice);
        let large = Policy { nest_bytes: 1, ..Policy::default() };
        let step = |major| choose_major(&shape, &large, major).map(|(choice, rest)| (choice.inputs, rest));
        assert_eq!([Major::InSteps, Major::BelowLevel0].map(step), [Some((vec![3], Some(Major::BelowLevel0))), Some((vec![2, 1], None))]);
        assert_eq!((choose(&shape, &Policy::default()), choose_everything(&shape)), (None, Some(expected)));
        shape.merges.push(MergeRecord { inputs: vec![2], level: Level::One, run: 9, done: Vec::new() });
        assert_eq!((choose_everything(&shape), choose_everything(&TreeShape::default())), (None, None));
    }

    #[test]
    fn dead_bytes_alone_start_a_merge() {
        let run = RunShape { id: 1, level: Level::Last, bytes: 100 * MIB, dead_bytes: 10 * MIB };
        let mut shape = TreeShape { runs: vec![run], ..TreeShape::default() };
        assert_eq!(choose(&shape, &Policy::default()), None);
        shape.runs[0].dead_bytes = 40 * MIB;
        assert_eq!(choose(&shape, &Policy::default()), Some(Choice { inputs: vec![1], level: Level::Last, run: Some(1) }));
    }

    fn tree_of(runs: &[(Level, u64, usize)]) -> TreeShape {
        let each = runs.iter().flat_map(|&(level, bytes, count)| std::iter::repeat_n((level, bytes), count));
        let runs = (0..).zip(each).map(|(id, (level, bytes))| RunShape { id, level, bytes, dead_bytes: 0 }).collect();
        TreeShape { runs, ..TreeShape::default() }
    }

    #[test]
    fn a_few_early_flushes_make_no_merge_due() {
        let is_due = |early, whole| choose(&tree_of(&[(Level::Zero, 60, early), (Level::Zero, 100, whole)]), &Policy::default()).is_some();
        assert!(!is_due(1, 11) && !is_due(3, 11));
        assert!(is_due(0, 12) && is_due(4, 11) && is_due(12, 0));
    }

    #[test]
    fn the_run_that_a_join_brought_stays_until_much_lies_above_it() {
        let level = |above| {
            let shape = tree_of(&[(Level::Zero, 10, 12), (Level::One, above, 1), (Level::One, 10_000, 1), (Level::Last, 100, 1)]);
            choose(&shape, &Policy::default()).unwrap().level
        };
        assert_eq!((level(1000), level(6000)), (Level::One, Level::Last));
    }
}
