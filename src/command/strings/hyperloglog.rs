//! HyperLogLog: how many different elements there were, to within 0.81 %, in 12 KiB at most. The bytes are those of Redis, so that values
//! move between both as strings.
//!
//! Each element has a hash: 14 bits name one of 16,384 registers, which keeps the longest run of zeros (plus one) that the rest began with.
//! The header has `HYLL`, a byte for the form, three that are 0, and the last estimate (8 bytes, the highest bit set if it is outdated).
//! In the **dense** form follow registers of 6 bits. The **sparse** one has runs of equal registers:
//!
//! | bits | meaning |
//! | --- | --- |
//! | `00xxxxxx` | x + 1 zeros |
//! | `01xxxxxx yyyyyyyy` | xy + 1 zeros |
//! | `1vvvvvxx` | x + 1 times v + 1 |

mod union;

use crate::db::{CommandError, Done};
pub(crate) use union::Union;

const REGISTERS: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 14;
/// Of a hash, what a register looks at.
const RUN_BITS: usize = 64 - INDEX_BITS as usize;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * 6 / 8;
/// A word of the dense form has eight registers in six bytes.
const WORD_BYTES: usize = 6;
const WORD_REGISTERS: usize = 8;
/// A sparse form that would be longer becomes a dense one (`hll-sparse-max-bytes` of Redis).
const SPARSE_BYTES_MAX: usize = 3000;
/// The highest number of a run, its longest, and the longest run of zeros that takes one byte.
const RUN_VALUE_MAX: u8 = 32;
const RUN_LEN_MAX: usize = 4;
const SHORT_ZEROS_MAX: usize = 64;
const IS_OUTDATED: u8 = 0x80;
/// The first run, and its first register.
const START: (usize, usize) = (HEADER_BYTES, 0);
const DENSE: u8 = 0;
const SPARSE: u8 = 1;

const NOT_ONE: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const DAMAGED: &str = "INVALIDOBJ Corrupted HLL object detected";

/// MurmurHash64A (Austin Appleby), with the seed of Redis.
fn hash(element: &[u8]) -> u64 {
    const MULTIPLIER: u64 = 0xC6A4_A793_5BD1_E995;
    let mut hash = 0xADC8_3B19 ^ (element.len() as u64).wrapping_mul(MULTIPLIER);
    let (words, rest) = element.as_chunks::<8>();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        word ^= word >> 47;
        hash = (hash ^ word.wrapping_mul(MULTIPLIER)).wrapping_mul(MULTIPLIER);
    }
    if !rest.is_empty() {
        let last = rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ last).wrapping_mul(MULTIPLIER);
    }
    hash = (hash ^ hash >> 47).wrapping_mul(MULTIPLIER);
    hash ^ hash >> 47
}

/// The register that an element belongs to, and what it says there.
fn place_of(element: &[u8]) -> (usize, u8) {
    let hash = hash(element);
    let run = (hash >> INDEX_BITS | 1 << RUN_BITS).trailing_zeros() + 1;
    (hash as usize % REGISTERS, run as u8)
}

fn dense_register(bytes: &[u8], index: usize) -> u8 {
    let (at, shift) = (HEADER_BYTES + index * 6 / 8, index * 6 % 8);
    let both = u16::from(bytes[at]) | u16::from(bytes.get(at + 1).copied().unwrap_or(0)) << 8;
    (both >> shift) as u8 & 63
}

/// Whether these bytes are a dense HyperLogLog that the element would not change.
pub(crate) fn has_counted(bytes: &[u8], element: &[u8]) -> bool {
    let (index, value) = place_of(element);
    is_dense(bytes) && dense_register(bytes, index) >= value
}

fn is_dense(bytes: &[u8]) -> bool {
    bytes.len() == DENSE_BYTES && bytes.starts_with(b"HYLL") && bytes[4] == DENSE
}

fn word_of(bytes: &[u8; WORD_BYTES]) -> u64 {
    let [a, b, c, d, e, f] = *bytes;
    u64::from(u32::from_le_bytes([a, b, c, d])) | u64::from(u16::from_le_bytes([e, f])) << 32
}

/// Equal registers, as they stand in the sparse form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    value: u8,
    len: usize,
    /// Bytes that it takes.
    size: usize,
}

impl Run {
    fn read(bytes: &[u8], at: usize) -> Run {
        let byte = bytes[at];
        match byte >> 6 {
            0 => Run { value: 0, len: usize::from(byte) + 1, size: 1 },
            1 => {
                let low = bytes.get(at + 1).copied().unwrap_or(0);
                Run { value: 0, len: (usize::from(byte & 0x3F) << 8 | usize::from(low)) + 1, size: 2 }
            }
            _ => Run { value: (byte >> 2 & 31) + 1, len: usize::from(byte & 3) + 1, size: 1 },
        }
    }

    fn put(out: &mut Vec<u8>, value: u8, len: usize) {
        match len.checked_sub(1) {
            None => {}
            Some(less) if value > 0 => out.push(0x80 | (value - 1) << 2 | less as u8),
            Some(less) if len <= SHORT_ZEROS_MAX => out.push(less as u8),
            Some(less) => out.extend_from_slice(&[0x40 | (less >> 8) as u8, less as u8]),
        }
    }
}

/// One as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HyperLogLog(Vec<u8>);

impl Default for HyperLogLog {
    /// One that has counted nothing.
    fn default() -> HyperLogLog {
        let mut bytes = b"HYLL\x01".to_vec();
        bytes.resize(HEADER_BYTES, 0);
        Run::put(&mut bytes, 0, REGISTERS);
        HyperLogLog(bytes)
    }
}

impl HyperLogLog {
    /// # Errors
    /// These bytes are something else.
    pub(crate) fn of(bytes: Vec<u8>) -> Result<HyperLogLog, CommandError> {
        let is_right = bytes.len() >= HEADER_BYTES && bytes.starts_with(b"HYLL") && bytes[4] <= SPARSE;
        if !is_right || bytes[4] == DENSE && bytes.len() != DENSE_BYTES {
            return Err(NOT_ONE.into());
        }
        // No run takes more than two bytes.
        if bytes.len() > HEADER_BYTES + 2 * REGISTERS { Err(DAMAGED.into()) } else { Ok(HyperLogLog(bytes)) }
    }

    /// Bytes that `add` may have to go through.
    pub(crate) fn searched_bytes(&self) -> usize {
        if self.is_dense() { 0 } else { self.0.len() }
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    pub(crate) fn is_dense(&self) -> bool {
        self.0[4] == DENSE
    }

    fn runs(&self) -> impl Iterator<Item = Run> {
        let mut at = HEADER_BYTES;
        std::iter::from_fn(move || {
            let run = (at < self.0.len()).then(|| Run::read(&self.0, at))?;
            at += run.size;
            Some(run)
        })
    }

    /// The runs of the sparse form, for people.
    pub(crate) fn runs_text(&self) -> String {
        let text = |run: Run| match run {
            Run { value: 0, len, size: 1 } => format!("z:{len}"),
            Run { value: 0, len, .. } => format!("Z:{len}"),
            Run { value, len, .. } => format!("v:{value},{len}"),
        };
        self.runs().map(text).collect::<Vec<_>>().join(" ")
    }

    fn set_dense(&mut self, index: usize, value: u8) -> bool {
        if dense_register(&self.0, index) >= value {
            return false;
        }
        let (at, shift) = (HEADER_BYTES + index * 6 / 8, index * 6 % 8);
        let (mask, bits) = (!(63_u16 << shift), u16::from(value) << shift);
        self.0[at] = self.0[at] & mask as u8 | bits as u8;
        if let Some(next) = self.0.get_mut(at + 1) {
            *next = *next & (mask >> 8) as u8 | (bits >> 8) as u8;
        }
        true
    }

    /// An empty one in the dense form.
    pub(crate) fn new_dense() -> HyperLogLog {
        let mut bytes = b"HYLL".to_vec();
        bytes.resize(DENSE_BYTES, 0);
        HyperLogLog(bytes)
    }

    /// Calls `show` with the index and value of each register above 0, in their order.
    ///
    /// # Errors
    /// The runs do not make up all registers. Those of `show`.
    fn each_raised(&self, mut show: impl FnMut(usize, u8) -> Done) -> Done {
        if self.is_dense() {
            let words = self.0[HEADER_BYTES..].as_chunks().0.iter().map(word_of).enumerate();
            for (at, word) in words.filter(|(_, word)| *word != 0) {
                let registers = (0..WORD_REGISTERS).map(|index| (at * WORD_REGISTERS + index, (word >> (6 * index)) as u8 & 63));
                registers.filter(|(_, value)| *value > 0).try_for_each(|(index, value)| show(index, value))?;
            }
            return Ok(());
        }
        let mut first = 0;
        for Run { value, len, .. } in self.runs() {
            if len > REGISTERS - first {
                return Err(DAMAGED.into());
            }
            if value > 0 {
                (first..first + len).try_for_each(|index| show(index, value))?;
            }
            first += len;
        }
        if first == REGISTERS { Ok(()) } else { Err(DAMAGED.into()) }
    }

    /// All registers.
    ///
    /// # Errors
    /// The runs do not make up as many.
    pub(crate) fn registers(&self) -> Result<Vec<u8>, CommandError> {
        let mut registers = vec![0; REGISTERS];
        self.each_raised(|index, value| {
            registers[index] = value;
            Ok(())
        })?;
        Ok(registers)
    }

    /// Takes the dense form; false if it has it already.
    ///
    /// # Errors
    /// As `registers`.
    pub(crate) fn make_dense(&mut self) -> Result<bool, CommandError> {
        if self.is_dense() {
            return Ok(false);
        }
        let mut dense = HyperLogLog::new_dense();
        dense.merge(self)?;
        self.replace_registers(dense);
        Ok(true)
    }

    /// Takes the form and the registers of another one. The rest of the header stays.
    pub(crate) fn replace_registers(&mut self, mut other: HyperLogLog) {
        other.0[5..HEADER_BYTES].copy_from_slice(&self.0[5..HEADER_BYTES]);
        *self = other;
    }

    /// Raises a register; false if it is as high already.
    ///
    /// # Errors
    /// The runs end before it.
    pub(crate) fn raise(&mut self, index: usize, value: u8) -> Result<bool, CommandError> {
        let mut place = START;
        self.raise_behind(&mut place, index, value)
    }

    /// Raises all registers to those of another one.
    ///
    /// # Errors
    /// One of them is damaged.
    pub(crate) fn merge(&mut self, other: &HyperLogLog) -> Done {
        let mut place = START;
        other.each_raised(|index, value| self.raise_behind(&mut place, index, value).map(drop))
    }

    /// `place`: where a run begins that lies before the register, and its first register. It gets the run before the one that has changed.
    fn raise_behind(&mut self, place: &mut (usize, usize), index: usize, value: u8) -> Result<bool, CommandError> {
        if self.is_dense() {
            return Ok(self.set_dense(index, value));
        }
        let ((mut at, mut first), mut before) = (*place, *place);
        let run = loop {
            if at >= self.0.len() {
                return Err(DAMAGED.into());
            }
            let run = Run::read(&self.0, at);
            if index < first + run.len {
                break run;
            }
            (before, at, first) = ((at, first), at + run.size, first + run.len);
        };
        if at == place.0 && *place != START {
            // The run before this one matters, too.
            *place = START;
            return self.raise_behind(place, index, value);
        }
        *place = before;
        if run.value >= value {
            return Ok(false);
        }
        // The run is cut in two around the register.
        let mut new = Vec::with_capacity(5);
        Run::put(&mut new, run.value, index - first);
        Run::put(&mut new, value, 1);
        Run::put(&mut new, run.value, first + run.len - index - 1);
        let is_too_long = new.len() > run.size && self.0.len() + new.len() - run.size > SPARSE_BYTES_MAX;
        if value > RUN_VALUE_MAX || is_too_long {
            self.make_dense()?;
            return Ok(self.set_dense(index, value));
        }
        let end = self.0.len().min(at + run.size);
        self.0.splice(at..end, new);
        self.join_runs(before.0);
        Ok(true)
    }

    /// Joins equal runs that have become neighbours, from one on. Redis looks at five, and the bytes are to be the same.
    fn join_runs(&mut self, mut at: usize) {
        for _ in 0..5 {
            if at >= self.0.len() {
                return;
            }
            let run = Run::read(&self.0, at);
            let next = (run.value > 0 && at + 1 < self.0.len()).then(|| Run::read(&self.0, at + 1));
            match next.filter(|next| next.value == run.value && next.len + run.len <= RUN_LEN_MAX) {
                Some(next) => {
                    let mut both = Vec::with_capacity(1);
                    Run::put(&mut both, run.value, run.len + next.len);
                    self.0.splice(at..at + 2, both);
                }
                None => at += run.size,
            }
        }
    }

    /// Counts an element; false if that changes nothing.
    ///
    /// # Errors
    /// As `raise`.
    pub(crate) fn add(&mut self, element: &[u8]) -> Result<bool, CommandError> {
        let (index, value) = place_of(element);
        self.raise(index, value)
    }

    /// The estimate has to be made anew.
    pub(crate) fn outdate(&mut self) {
        self.0[HEADER_BYTES - 1] |= IS_OUTDATED;
    }

    /// The estimate, and whether it had to be made anew.
    ///
    /// # Errors
    /// As `registers`.
    pub(crate) fn count(&mut self) -> Result<(u64, bool), CommandError> {
        let kept = u64::from_le_bytes(*self.0[HEADER_BYTES - 8..].first_chunk().expect("of() has looked"));
        if kept >> 63 == 0 {
            return Ok((kept, false));
        }
        let mut union = Union::new();
        union.add(self)?;
        let count = union.estimate();
        self.0[HEADER_BYTES - 8..HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
        Ok((count, true))
    }
}

/// How many elements make registers like these.
pub(crate) fn estimate(registers: &[u8]) -> u64 {
    let mut counts = [0_u32; 64];
    registers.iter().for_each(|value| counts[usize::from(value & 63)] += 1);
    estimate_of(&counts)
}

/// The same from their histogram: Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", algorithm 6.
fn estimate_of(counts: &[u32; 64]) -> u64 {
    let all = REGISTERS as f64;
    let mut sum = all * tau((all - f64::from(counts[RUN_BITS + 1])) / all);
    for value in (1..=RUN_BITS).rev() {
        sum = (sum + f64::from(counts[value])) * 0.5;
    }
    sum += all * sigma(f64::from(counts[0]) / all);
    // 1 / (2 ln 2)
    (0.721_347_520_444_481_7 * all * all / sum).round() as u64
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut sum) = (1.0, x);
    loop {
        x *= x;
        let before = sum;
        sum += x * power;
        power += power;
        if before == sum {
            return sum;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut power, mut sum) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = sum;
        power *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * power;
        if before == sum {
            return sum / 3.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn both_forms_hold_the_same_and_the_estimate_is_near() {
        let (mut sparse, mut dense) = (HyperLogLog::default(), HyperLogLog::default());
        dense.make_dense().unwrap();
        for count in 1..=40_000_u64 {
            let element = count.to_le_bytes();
            assert_eq!(sparse.add(&element), dense.add(&element));
            if [1, 10, 100, 1_000, 10_000, 40_000].contains(&count) {
                assert_eq!(sparse.registers(), dense.registers());
                let estimate = estimate(&dense.registers().unwrap());
                assert!(estimate.abs_diff(count) <= count / 30, "{estimate} instead of {count}");
                assert_eq!(sparse.is_dense(), count >= 10_000);
            }
        }
        let mut merged = HyperLogLog::default();
        (0..900_u32).for_each(|element| drop(merged.add(&element.to_be_bytes())));
        let (mut one_by_one, registers) = (HyperLogLog::default(), merged.registers().unwrap());
        let mut at_once = one_by_one.clone();
        registers.iter().enumerate().for_each(|(index, value)| drop(one_by_one.raise(index, *value)));
        at_once.merge(&merged).unwrap();
        assert_eq!(at_once, one_by_one);
        let mut union = Union::new();
        union.add(&merged).unwrap();
        assert_eq!((union.estimate(), union.to_dense().registers()), (estimate(&registers), Ok(registers)));
        sparse.outdate();
        assert_eq!(sparse.count(), Ok((estimate(&dense.registers().unwrap()), true)));
        assert!(!sparse.count().unwrap().1);
    }

    #[test]
    fn a_union_gives_the_higher_of_each_register() {
        let (mut one, mut other) = (HyperLogLog::new_dense(), HyperLogLog::new_dense());
        // Every pair of values, at four places in a word.
        let values = |index: usize| ((index / 4 % 64) as u8, (index / 256) as u8);
        for index in 0..REGISTERS {
            one.raise(index, values(index).0).unwrap();
            other.raise(index, values(index).1).unwrap();
        }
        let mut union = Union::new();
        [one, other].iter().try_for_each(|counter| union.add(counter)).unwrap();
        assert!(union.to_dense().registers().unwrap().into_iter().eq((0..REGISTERS).map(|index| values(index).0.max(values(index).1))));
    }

    #[test]
    fn damaged_ones_are_refused() {
        let mut prng = Prng::new(1);
        let mut whole = HyperLogLog::default();
        (0..300_u32).for_each(|element| drop(whole.add(&element.to_le_bytes())));
        whole.outdate();
        for _ in 0..1_000 {
            let mut bytes = whole.0.clone();
            bytes.truncate(if prng.one_in(2) { bytes.len() } else { prng.below(bytes.len() as u64) as usize });
            for _ in 0..prng.below(4) {
                let at = prng.below(bytes.len().max(1) as u64) as usize;
                if let Some(byte) = bytes.get_mut(at) {
                    *byte = prng.next_u64() as u8;
                }
            }
            let Ok(mut damaged) = HyperLogLog::of(bytes) else { continue };
            _ = damaged.clone().count();
            _ = damaged.clone().make_dense();
            _ = damaged.runs_text();
            (0..20_u32).for_each(|element| drop(damaged.add(&element.to_be_bytes())));
        }
        assert_eq!(HyperLogLog::of(b"HYLL".to_vec()), Err(NOT_ONE.into()));
    }

    #[test]
    fn a_look_at_the_dense_form_foretells_whether_an_element_changes_it() {
        let mut counter = HyperLogLog::default();
        for element in (0..50_000_u32).map(|number| (number / 2).to_le_bytes()) {
            let (was_dense, is_known) = (counter.is_dense(), has_counted(&counter.0, &element));
            assert_eq!(is_known, !counter.add(&element).unwrap() && was_dense);
        }
        assert!(counter.is_dense() && !has_counted(&[0xFF; DENSE_BYTES], b"other") && !has_counted(b"HYLL", b"short"));
    }
}
