//! Histograms of latencies, and their text in HdrHistogram's compressed V2 encoding.
//!
//! That text is base64 of a cookie, a length and a zlib stream. The stream has a header, and then the count of each bucket as a ZigZag
//! LEB128 number. A negative number stands for so many empty buckets.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hdrhistogram::Histogram;
use ringkv::base::codec::{Reader, put_varint};
use zlib_rs::{DeflateConfig, InflateConfig, ReturnCode};

/// Latencies above this many nanoseconds count as this many.
pub const LATENCY_NS_MAX: u64 = 600_000_000_000;

const DIGITS: u8 = 3;
/// Three digits need 2^10 buckets for each power of two.
const BUCKET_BITS: u32 = 10;
const COOKIE: u32 = 0x1C84_9313;
const COMPRESSED_COOKIE: u32 = 0x1C84_9314;
const HEADER_BYTES: usize = 40;
const ENCODED_BYTES_MAX: usize = HEADER_BYTES + 9 * (bucket_of(LATENCY_NS_MAX) as usize + 1);
/// A larger count in a file is damage.
const COUNT_MAX: u64 = 1 << 44;

/// A histogram of nanoseconds, three digits exact.
#[derive(Clone, PartialEq, serde::Deserialize)]
#[serde(try_from = "String")]
pub struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(Histogram::new_with_bounds(1, LATENCY_NS_MAX, DIGITS).expect("bounds are constant and right"))
    }
}

impl Latencies {
    #[inline]
    pub fn record(&mut self, ns: u64) {
        self.record_many(ns, 1);
    }

    #[inline]
    pub fn record_many(&mut self, ns: u64, count: u64) {
        self.0.saturating_record_n(ns.clamp(1, LATENCY_NS_MAX), count);
    }

    pub fn merge(&mut self, other: &Latencies) {
        self.0.add(&other.0).expect("bounds are the same");
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    pub fn count_within(&self, ns: u64) -> u64 {
        self.0.count_between(0, ns.min(LATENCY_NS_MAX))
    }

    /// The value that `share` of all do not exceed, in microseconds; 0 where nothing was recorded.
    pub fn quantile_us(&self, share: f64) -> f64 {
        if self.0.is_empty() { 0.0 } else { self.0.value_at_quantile(share) as f64 / 1e3 }
    }

    pub fn max_us(&self) -> f64 {
        self.0.max() as f64 / 1e3
    }

    pub fn pack(&self) -> Packed {
        let (mut counts, mut next) = (Vec::new(), 0);
        for recorded in self.0.iter_recorded() {
            let bucket = bucket_of(recorded.value_iterated_to());
            if bucket > next {
                put_varint(&mut counts, 2 * (bucket - next) - 1);
            }
            put_varint(&mut counts, 2 * recorded.count_at_value());
            next = bucket + 1;
        }
        Packed(counts.into())
    }

    pub fn add_packed(&mut self, packed: &Packed) {
        packed.visit(|bucket, count| self.0.saturating_record_n(lowest_in(bucket), count)).expect("the counts were checked");
    }
}

impl TryFrom<String> for Latencies {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Latencies, &'static str> {
        Packed::decode(&text).map(|packed| packed.unpack()).ok_or("a damaged histogram")
    }
}

const fn bucket_of(ns: u64) -> u64 {
    let shift = (ns | 1 << BUCKET_BITS).ilog2() - BUCKET_BITS;
    ((shift as u64) << BUCKET_BITS) + (ns >> shift)
}

fn lowest_in(bucket: u64) -> u64 {
    let shift = (bucket >> BUCKET_BITS).saturating_sub(1);
    (bucket - (shift << BUCKET_BITS)) << shift
}

/// The counts of a histogram in a few KiB.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Packed(Box<[u8]>);

impl Packed {
    pub fn unpack(&self) -> Latencies {
        let mut latencies = Latencies::default();
        latencies.add_packed(self);
        latencies
    }

    /// Calls `take` with each bucket that has a count. None: the counts are damaged.
    fn visit(&self, mut take: impl FnMut(u64, u64)) -> Option<()> {
        let (mut reader, mut bucket) = (Reader::new(&self.0), 0);
        while !reader.is_empty() {
            let number = reader.varint().ok().filter(|number| number / 2 <= COUNT_MAX && bucket <= bucket_of(LATENCY_NS_MAX))?;
            if number % 2 == 1 {
                bucket += number / 2;
            } else if number > 0 {
                take(bucket, number / 2);
            }
            bucket += 1;
        }
        Some(())
    }

    pub fn encode(&self) -> String {
        let plain = [&header(self.0.len()), &self.0[..]].concat();
        let mut buffer = vec![0; zlib_rs::compress_bound(plain.len())];
        let (stream, code) = zlib_rs::compress_slice(&mut buffer, &plain, DeflateConfig::default());
        assert_eq!(code, ReturnCode::Ok, "the buffer has room");
        STANDARD.encode([&COMPRESSED_COOKIE.to_be_bytes()[..], &(stream.len() as u32).to_be_bytes(), stream].concat())
    }

    /// Reads what `encode` has written.
    pub fn decode(text: &str) -> Option<Packed> {
        let (bytes, mut buffer) = (STANDARD.decode(text).ok()?, vec![0; ENCODED_BYTES_MAX]);
        let stream = bytes.strip_prefix(&COMPRESSED_COOKIE.to_be_bytes())?.get(4..)?;
        let (plain, code) = zlib_rs::decompress_slice(&mut buffer, stream, InflateConfig::default());
        let (head, counts) = plain.split_at_checked(HEADER_BYTES).filter(|_| code == ReturnCode::Ok)?;
        Some(Packed(counts.into())).filter(|packed| head == header(counts.len()) && packed.visit(|_, _| ()).is_some())
    }
}

/// Cookie, length, index offset, digits, lowest and highest value, and the ratio of integers to doubles.
fn header(counts_bytes: usize) -> Vec<u8> {
    let words = [COOKIE, counts_bytes as u32, 0, DIGITS.into()].map(u32::to_be_bytes);
    [words.as_flattened(), [1, LATENCY_NS_MAX, 1f64.to_bits()].map(u64::to_be_bytes).as_flattened()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_keeps_every_count_and_damage_is_refused() {
        let mut latencies = Latencies::default();
        for ns in (0..64).flat_map(|bit| [(1 << bit) - 1, 1 << bit, (1 << bit) + 1]) {
            latencies.record(ns);
        }
        let text = latencies.pack().encode();
        assert!(text.starts_with("HISTF") && Packed::decode(&text).unwrap().unpack() == latencies);
        assert!((0..text.len()).all(|cut| Packed::decode(&text[..cut]).is_none()));
        assert_eq!(Packed::decode(&Packed([0xFF, 0xFF, 0x7F, 2].into()).encode()), None, "a bucket beyond the last");
        assert_eq!(Packed::decode(&Packed::default().encode()), Some(Packed::default()));
    }

    #[test]
    fn the_encoding_is_that_of_hdrhistogram_for_python() {
        let mut latencies = Latencies::default();
        [1, 2047, 2048, 1_000_000, 1_000_000, 5_000_000_000].into_iter().for_each(|ns| latencies.record(ns));
        assert!(Packed::decode("HISTFAAAAC54nJNpmSzMwMDAxwABzFCaEYi7N50sYLD/ABVg+inPxLS/j5Gl+wgjEwC59AjB").unwrap().unpack() == latencies);
    }
}
