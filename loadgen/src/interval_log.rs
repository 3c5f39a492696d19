//! The latencies of all counted requests, by kind and by the second of their answer. Its text is HdrHistogram's interval log, version 1.3.
//!
//! A report's percentiles are sums over this log, so merging logs gives the percentiles of all samples.

use crate::histogram::{Latencies, Packed};
use crate::plan::KINDS;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// A longer run gets intervals that are twice as long.
pub const INTERVALS_MAX: u64 = 2048;

#[derive(Clone, Debug, Default, PartialEq, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct IntervalLog {
    doublings: u32,
    /// By the first second of the interval, and the index in `KINDS`. Seconds count from the start of the warm-up.
    entries: BTreeMap<(u64, usize), Packed>,
}

impl IntervalLog {
    pub fn interval_s(&self) -> u64 {
        1 << self.doublings
    }

    pub fn add(&mut self, second: u64, kind: usize, packed: Packed) {
        while second >> self.doublings >= INTERVALS_MAX {
            self.widen(self.doublings + 1);
        }
        let add_to = |known: &mut Packed| {
            let mut sum = known.unpack();
            sum.add_packed(&packed);
            *known = sum.pack();
        };
        self.entries.entry((second - second % self.interval_s(), kind)).and_modify(add_to).or_insert(packed);
    }

    fn widen(&mut self, doublings: u32) {
        if doublings > self.doublings {
            let narrow = std::mem::replace(self, IntervalLog { doublings, entries: BTreeMap::new() });
            self.merge(&narrow, 0);
        }
    }

    /// Adds the log of a run that began `later_s` after this one.
    pub fn merge(&mut self, other: &IntervalLog, later_s: u64) {
        self.widen(other.doublings);
        for (&(second, kind), packed) in &other.entries {
            self.add(second + later_s, kind, packed.clone());
        }
    }

    pub fn total(&self, kind: usize) -> Latencies {
        sum(self.entries.iter().filter(|((_, of), _)| *of == kind).map(|(_, packed)| packed))
    }

    /// All kinds in the interval that begins at this second.
    pub fn interval(&self, second: u64) -> Latencies {
        sum(self.entries.range((second, 0)..(second, KINDS.len())).map(|(_, packed)| packed))
    }

    /// Each interval has a line for each kind, which is its tag.
    pub fn text(&self, started_unix_ms: u64) -> String {
        let start = started_unix_ms as f64 / 1e3;
        let mut out = String::from("#[Histogram log format version 1.3]\n#[Values are nanoseconds, and Interval_Max is milliseconds]\n");
        let _ = writeln!(out, "#[StartTime: {start:.3} (seconds since epoch)]\n#[BaseTime: {start:.3} (seconds since epoch)]");
        out.push_str("\"StartTimestamp\",\"Interval_Length\",\"Interval_Max\",\"Interval_Compressed_Histogram\"\n");
        for (&(second, kind), packed) in &self.entries {
            let (length_s, max_ms) = (self.interval_s(), packed.unpack().max_us() / 1e3);
            let _ = writeln!(out, "Tag={},{second}.000,{length_s}.000,{max_ms:.3},{}", KINDS[kind], packed.encode());
        }
        out
    }

    fn add_line(&mut self, line: &str) -> Option<()> {
        let [tag, start, length, _, histogram] = line.split(',').collect::<Vec<_>>()[..] else { return None };
        let seconds = |text: &str| text.strip_suffix(".000")?.parse::<u32>().ok();
        self.widen(seconds(length)?.checked_ilog2()?);
        self.add(seconds(start)?.into(), KINDS.iter().position(|kind| *kind == tag)?, Packed::decode(histogram)?);
        Some(())
    }
}

fn sum<'a>(parts: impl Iterator<Item = &'a Packed>) -> Latencies {
    let mut sum = Latencies::default();
    parts.for_each(|packed| sum.add_packed(packed));
    sum
}

impl TryFrom<String> for IntervalLog {
    type Error = &'static str;

    fn try_from(text: String) -> Result<IntervalLog, &'static str> {
        let mut log = IntervalLog::default();
        for line in text.lines().filter_map(|line| line.strip_prefix("Tag=")) {
            log.add_line(line).ok_or("a damaged interval log")?;
        }
        Ok(log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_run_gets_longer_intervals_and_keeps_every_sample() {
        let (mut log, mut one) = (IntervalLog::default(), Latencies::default());
        one.record(1500);
        for second in [0, 1, 3, 4, 4 * INTERVALS_MAX - 1] {
            log.add(second, 1, one.pack());
        }
        assert_eq!((log.interval_s(), log.entries.len(), log.interval(0).count(), log.total(1).count()), (4, 3, 3, 5));
        let text = log.text(1_700_000_000_250);
        assert!(text.contains("#[StartTime: 1700000000.250 ") && text.contains("\nTag=put,4.000,4.000,0.002,HISTF"), "{text}");
        assert_eq!(IntervalLog::try_from(text), Ok(log));
    }
}
