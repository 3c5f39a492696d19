//! Compares two cuts in bounded memory, whatever the shapes of their clusters.
//!
//! Each key has a digest of its name, deadline and elements. The first pass adds the digests up in buckets. If some buckets differ, a
//! second pass names their keys.

use super::base::Base;
use super::calls::Home;
use super::cut::Cut;
use super::file::{Part, Row};
use super::restore::damaged;
use super::{Job, connect, server};
use ringkv_base::checksum::{hash64, hash64_seeded};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::time::WallMs;
use ringkv_client::{ClientConfig, Data};
use ringkv_command::migrate::piece::Item;
use ringkv_io::host::{self, wall_ms};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const BUCKETS: usize = 1 << 20;
/// The keys of so many buckets are named.
const NAMED_MAX: usize = 20;
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// The elements of one key, in a form that does not depend on how they are stored or divided into pieces.
#[derive(Default)]
struct Digest {
    sum: u64,
    items: u64,
    string_len: u64,
}

impl Digest {
    /// Zeros add nothing, since slices may leave them out.
    fn of_bytes(offset: u64, bytes: &[u8]) -> u64 {
        let mix = |number: u64| (number ^ number >> 31).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let terms = (offset..).zip(bytes).filter(|(_, byte)| **byte != 0).map(|(at, byte)| mix(mix(mix(at << 8 | u64::from(*byte)))));
        terms.fold(0, u64::wrapping_add)
    }

    /// It leaves out the fields that have expired by `now_ms`.
    fn add(&mut self, piece: &[u8], now_ms: WallMs) -> Result<(), Malformed> {
        let mut reader = Reader::new(piece);
        while !reader.is_empty() {
            let rest = reader.rest();
            let (term, string_len) = match Item::read(&mut reader)? {
                Item::Field { deadline_ms, .. } if (1..=now_ms).contains(&deadline_ms) => continue,
                Item::String(bytes) => (Digest::of_bytes(0, bytes), bytes.len() as u64),
                Item::Slice { len, offset, bytes } => (Digest::of_bytes(offset, bytes), len),
                Item::FilterSlice { offset, bytes } => (Digest::of_bytes(offset, bytes), 0),
                Item::ListValue(value) => (hash64_seeded(value, self.items + 1), 0),
                _ => (hash64(&rest[..rest.len() - reader.rest().len()]), 0),
            };
            *self = Digest { sum: self.sum.wrapping_add(term), items: self.items + 1, string_len };
        }
        Ok(())
    }

    /// None: the key has expired.
    fn end(self, row: &Row<'_>, name: u64, now_ms: WallMs) -> Option<u64> {
        let all = [self.sum, self.string_len, row.deadline_ms].map(u64::to_le_bytes);
        (self.items > 0 && !row.has_expired(now_ms)).then(|| hash64_seeded(all.as_flattened(), name))
    }
}

/// The databases, strict namespaces and functions of a cluster at one moment.
pub struct Image {
    config: ClientConfig,
    cut: Cut,
    libraries: Vec<u8>,
}

#[derive(Default)]
struct Pass {
    keys: u64,
    sums: Vec<u64>,
    named: BTreeMap<(Home, Vec<u8>), u64>,
}

/// What a comparison has found.
pub struct Compared {
    pub keys: u64,
    /// At least so many things differ.
    pub differing: usize,
    /// A sentence for each of the first ones.
    pub lines: Vec<String>,
}

impl Image {
    pub fn of_base(Base { config, cut, origin, .. }: Base) -> Image {
        Image { config, cut, libraries: origin.libraries }
    }

    /// Of a cluster that does not change meanwhile.
    pub fn take(config: &ClientConfig) -> Result<Image, String> {
        let cut = Cut::take(&Job::new(config, &wall_ms, &mut drop))?.ok_or("this user may not read all keys")?;
        let mut client = connect(config, "default")?;
        let home = server::home(&mut client)?;
        match super::calls::ask(&mut client, &home, &[b"function", b"dump"])?.map_err(super::say)? {
            Data::Bytes(libraries) => Ok(Image { config: config.clone(), cut, libraries }),
            _ => Err("the node's answer to FUNCTION DUMP makes no sense".to_owned()),
        }
    }

    /// `running` counts the passes that have not ended. This cut stays open for all of them.
    fn pass(&mut self, wanted: &BTreeSet<usize>, now_ms: WallMs, running: &AtomicU64) -> Result<Pass, String> {
        let (mut pass, mut digest, ignore) = (Pass { sums: vec![0; BUCKETS], ..Pass::default() }, Digest::default(), &mut drop);
        let job = Job::new(&self.config, &wall_ms, ignore);
        let read = self.cut.each_row(&job, &mut |home, part, row| {
            digest.add(row.value, now_ms).map_err(damaged)?;
            let name = hash64_seeded(row.key, hash64(home.to_string().as_bytes()));
            if matches!(part, Part::Whole | Part::Last)
                && let Some(sum) = std::mem::take(&mut digest).end(&row, name, now_ms)
            {
                let bucket = name as usize % BUCKETS;
                (pass.keys, pass.sums[bucket]) = (pass.keys + 1, pass.sums[bucket].wrapping_add(sum));
                pass.named.extend(wanted.contains(&bucket).then(|| ((home.clone(), row.key.to_vec()), sum)));
            }
            Ok(())
        });
        running.fetch_sub(1, Ordering::Relaxed);
        while running.load(Ordering::Relaxed) > 0 {
            self.cut.keep(&job);
            host::sleep(LOOK_EVERY);
        }
        read.map(|()| pass)
    }
}

/// Compares a source with its mirror, but for what expires by `now_ms`. `show` gets the progress in percent.
pub fn compare(mut both: [Image; 2], now_ms: WallMs, show: &mut dyn FnMut(u64)) -> Result<Compared, String> {
    let mut lines = Vec::from_iter((both[0].libraries != both[1].libraries).then(|| "the function libraries differ".to_owned()));
    let mut pass = |wanted: &BTreeSet<usize>| {
        let (running, percents) = (&AtomicU64::new(2), both.each_ref().map(|image| image.cut.percent.clone()));
        host::scope(|threads| {
            let readers = both.each_mut().map(|image| threads.spawn(move || image.pass(wanted, now_ms, running)));
            while readers.iter().any(|reader| !reader.is_finished()) {
                show(percents.iter().map(|percent| percent.load(Ordering::Relaxed)).sum::<u64>() / 2);
                host::sleep(LOOK_EVERY);
            }
            let [source, mirror] = readers.map(|reader| reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            Ok::<_, String>((source?, mirror?))
        })
    };
    let (source, mirror) = pass(&BTreeSet::new())?;
    let buckets = Vec::from_iter((0..BUCKETS).filter(|bucket| source.sums[*bucket] != mirror.sums[*bucket]));
    let differing = lines.len() + buckets.len();
    if !buckets.is_empty() {
        let (source, mirror) = pass(&buckets.into_iter().take(NAMED_MAX).collect())?;
        for place @ (home, key) in BTreeSet::from_iter(source.named.keys().chain(mirror.named.keys())) {
            let what = match (source.named.get(place), mirror.named.get(place)) {
                (ours, theirs) if ours == theirs => continue,
                (None, _) => "exists only at the mirror",
                (_, None) => "is missing at the mirror",
                _ => "has another value or deadline at the mirror",
            };
            lines.push(format!("{} {what}", home.name(key)));
        }
    }
    Ok(Compared { keys: source.keys, differing, lines })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(items: &[Item<'_>], deadline_ms: WallMs) -> Option<u64> {
        let mut digest = Digest::default();
        for item in items {
            let mut piece = Vec::new();
            item.put(&mut piece);
            digest.add(&piece, 5).unwrap();
        }
        digest.end(&Row { key: b"k", value: b"", deadline_ms }, 1, 5)
    }

    #[test]
    fn only_the_stored_form_and_expired_data_may_differ() {
        let slices = [(1, b"a"), (3, b"b")].map(|(offset, bytes)| Item::Slice { len: 5, offset, bytes });
        assert_eq!(digest(&[Item::String(b"\0a\0b\0")], 0), digest(&slices, 0));
        let (up, down): ([&[u8]; 2], [&[u8]; 2]) = ([b"a", b"b"], [b"b", b"a"]);
        assert_eq!(digest(&up.map(Item::SetMember), 0), digest(&down.map(Item::SetMember), 0));
        assert_eq!((digest(&slices, 5), digest(&[Item::Field { name: b"f", value: b"v", deadline_ms: 5 }], 0)), (None, None));
        let mut all = BTreeSet::from([&b""[..], b"\0", b"ab", b"ba", b"ab\0"].map(|text| digest(&[Item::String(text)], 0)));
        all.extend([up.map(Item::ListValue), down.map(Item::ListValue), up.map(Item::SetMember)].map(|items| digest(&items, 0)));
        all.extend([0, 5, 6, 7].map(|deadline_ms| digest(&slices, deadline_ms)));
        assert_eq!(all.len(), 12);
    }
}
