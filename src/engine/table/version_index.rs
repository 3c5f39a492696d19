//! The versions of a table's native keys, packed in memory: about 14 bytes a key. It answers digests (rule V1), and tells a write what it
//! replaces (rule V2). It is never stored.
//!
//! Keys lie in groups of 16, in the table's order. A key's token finds its group, and 48 bits of a seeded hash find it there. Keys of the
//! table that these cannot tell apart are not answered. Another key passes for one of the table's once in 2^44 lookups that the Bloom
//! filter has let through.
//!
//! ```text
//! entry:       length of the rest << 2 | form, u8 | fingerprint 6 | rest
//! short rest:  ms since the first entry's, zigzag varint | counter varint | region << 16 | writer, varint | [ms until the deadline varint]
//! other rest:  the cell without its value
//! ```

use crate::format::key_blocks::{is_head, is_native, without_payload};
use crate::format::search::{Ends, partition_near};
use crate::format::table::{unzigzag, zigzag};
use crate::format::{key_prefix_len, parse_cell, place_namespace_token, put_cell};
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::prefetch::prefetch;
use ringkv_base::record::{Body, NamespaceId, Record, Token, Version};
use ringkv_base::time::{HLC_COUNTER_BITS, WallMs, hlc_ms};

/// About what a key without a deadline takes.
pub(crate) const KEY_BYTES: usize = 14;
const GROUP_KEYS: usize = 16;
const FINGERPRINT_BYTES: usize = 6;
const FORM_BITS: u32 = 2;
const SHORT_VALUE: u8 = 0;
const SHORT_TOMBSTONE: u8 = 1;
const WHOLE: u8 = 2;

/// What an index says of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Indexed {
    /// The head without its value, or `None` if the table has none.
    Known(Option<Record<'static>>),
    Unknown,
}

/// Call `add` for each entry of a table in order, then `finish`, then `get`.
#[derive(Debug, Default)]
pub(crate) struct VersionIndex {
    seed: u64,
    /// The index knows nothing before this place. A merge has consumed that part of the table.
    from: Box<[u8]>,
    base_ms: WallMs,
    /// Each namespace with its first group, and the ends of its `tokens`.
    namespaces: Vec<(NamespaceId, usize, Ends)>,
    /// For each group: its first token, and where it begins in `entries`.
    tokens: Vec<Token>,
    starts: Vec<u32>,
    entries: Vec<u8>,
    /// The tokens that several keys have, in order.
    shared: Vec<(NamespaceId, Token)>,
    /// The last key that was added, and how many its group has.
    last: Option<(NamespaceId, Token)>,
    in_group: usize,
}

impl VersionIndex {
    /// Clients must not know `seed`, so that they cannot choose keys that collide.
    pub(crate) fn new(seed: u64, from: &[u8]) -> VersionIndex {
        VersionIndex { seed, from: from.into(), ..VersionIndex::default() }
    }

    fn fingerprint(&self, place: &[u8]) -> [u8; FINGERPRINT_BYTES] {
        let [fingerprint @ .., _, _] = hash64_seeded(place, self.seed).to_le_bytes();
        fingerprint
    }

    /// Takes the table's next entry. Only native heads are kept.
    pub(crate) fn add(&mut self, place: &[u8], cell: &[u8]) -> Result<(), Malformed> {
        if !is_native(place) || !is_head(place, key_prefix_len(place)?) {
            return Ok(());
        }
        let (cell, key @ (namespace, token)) = (parse_cell(cell)?, place_namespace_token(place));
        let before = self.last.replace(key);
        if before == Some(key) {
            self.shared.extend(Some(key).filter(|key| self.shared.last() != Some(key)));
            return Ok(());
        }
        if before.is_none() {
            self.base_ms = hlc_ms(cell.newest().hlc());
        }
        let is_new_namespace = before.is_none_or(|(other, _)| other != namespace);
        if is_new_namespace {
            self.namespaces.push((namespace, self.tokens.len(), Ends::default()));
        }
        let start = self.entries.len();
        if is_new_namespace || self.in_group == GROUP_KEYS {
            self.tokens.push(token);
            let (_, first, ends) = self.namespaces.last_mut().expect("the key's namespace is listed");
            *ends = Ends::of(&self.tokens[*first..]);
            self.starts.push(u32::try_from(start).map_err(|_| Malformed("a table has too many keys"))?);
            self.in_group = 0;
        }
        self.in_group += 1;
        let fingerprint = self.fingerprint(place);
        self.entries.push(0);
        self.entries.extend_from_slice(&fingerprint);
        let form = self.pack(&cell);
        let rest = self.entries.len() - start - 1 - FINGERPRINT_BYTES;
        self.entries[start] = u8::try_from(rest << FORM_BITS).expect("a cell without its value has at most 58 bytes") | form;
        Ok(())
    }

    /// Appends the rest of an entry, and returns its form.
    fn pack(&mut self, cell: &Record<'_>) -> u8 {
        let (version, deadline_ms, ms) = (cell.version, cell.expiry.deadline_ms, hlc_ms(cell.version.hlc()));
        let is_plain_put =
            version == Version::put(version.hlc(), version.writer()).in_region(version.region()) && cell.expiry.version == version;
        let is_short = is_plain_put && (deadline_ms == 0 || deadline_ms >= ms);
        let form = match cell.body {
            Body::Bytes(_) if is_short => SHORT_VALUE,
            Body::Tombstone if is_short => SHORT_TOMBSTONE,
            _ => {
                put_cell(&mut self.entries, &without_payload(cell));
                return WHOLE;
            }
        };
        let writer = u64::from(version.region()) << u16::BITS | u64::from(version.writer());
        for number in [zigzag(self.base_ms, ms), version.hlc() - (ms << HLC_COUNTER_BITS), writer] {
            put_varint(&mut self.entries, number);
        }
        if deadline_ms > 0 {
            put_varint(&mut self.entries, deadline_ms - ms);
        }
        form
    }

    fn unpack(&self, form: u8, rest: &[u8]) -> Result<Record<'static>, Malformed> {
        if form == WHOLE {
            return Ok(without_payload(&parse_cell(rest)?));
        }
        let mut reader = Reader::new(rest);
        let ms = unzigzag(self.base_ms, reader.varint()?);
        let (hlc, writer) = (ms << HLC_COUNTER_BITS | reader.varint()?, reader.varint()?);
        let version = Version::put(hlc, writer as u16).in_region((writer >> u16::BITS) as u16);
        let deadline_ms = if reader.is_empty() { 0 } else { ms + reader.varint()? };
        Ok(if form == SHORT_VALUE { Record::value(version, b"") } else { Record::tombstone(version) }.with_deadline(deadline_ms))
    }

    /// Gives back the memory that was reserved for growth. It copies, because the allocator does not shrink a block by less than half.
    pub(crate) fn finish(self) -> VersionIndex {
        VersionIndex { tokens: self.tokens.to_vec(), starts: self.starts.to_vec(), entries: self.entries.to_vec(), ..self }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let lists = size_of_val(&*self.namespaces) + size_of_val(&*self.tokens) + size_of_val(&*self.starts) + size_of_val(&*self.shared);
        self.from.len() + lists + self.entries.len()
    }

    /// The entries of the only group that can have a token.
    fn group(&self, namespace: NamespaceId, token: Token) -> Option<&[u8]> {
        let at = self.namespaces.binary_search_by_key(&namespace, |(namespace, ..)| *namespace).ok()?;
        let (first, end) = (self.namespaces[at].1, self.namespaces.get(at + 1).map_or(self.tokens.len(), |(_, first, _)| *first));
        let near = self.namespaces[at].2.guess(end - first, token);
        prefetch(&self.starts[first + near..]);
        // This mostly hits the group's page, whose translation takes longest.
        prefetch(&self.entries[self.entries.len() * (first + near) / self.starts.len()..]);
        let group = first + partition_near(&self.tokens[first..end], near, |start| *start <= token).checked_sub(1)?;
        Some(&self.entries[self.starts[group] as usize..self.starts.get(group + 1).map_or(self.entries.len(), |end| *end as usize)])
    }

    pub(crate) fn get(&self, place: &[u8]) -> Indexed {
        let (namespace, token) = place_namespace_token(place);
        let is_kept = is_native(place) && key_prefix_len(place).is_ok_and(|len| is_head(place, len));
        if !is_kept || *place < *self.from || self.shared.binary_search(&(namespace, token)).is_ok() {
            return Indexed::Unknown;
        }
        let (mut group, wanted, mut found) = (self.group(namespace, token).unwrap_or_default(), self.fingerprint(place), None);
        group.chunks(64).for_each(prefetch);
        while let Some(([head, fingerprint @ ..], behind)) = group.split_first_chunk::<{ 1 + FINGERPRINT_BYTES }>() {
            let (rest, next) = behind.split_at(usize::from(head >> FORM_BITS));
            if *fingerprint == wanted && found.replace((head & ((1 << FORM_BITS) - 1), rest)).is_some() {
                return Indexed::Unknown;
            }
            group = next;
        }
        Indexed::Known(found.map(|(form, rest)| self.unpack(form, rest).expect("an entry that was packed here")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeyRef;
    use ringkv_base::prng::{Prng, seeds};
    use ringkv_base::record::{CollectionType, Expiry, Kind};
    use std::collections::BTreeMap;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn place(namespace: NamespaceId, token: Token, key: &[u8]) -> Vec<u8> {
        KeyRef { namespace, token, key }.place(Kind::Head, b"")
    }

    fn index_of(cells: &BTreeMap<Vec<u8>, Record<'_>>, from: &[u8]) -> VersionIndex {
        let mut index = VersionIndex::new(7, from);
        for (place, cell) in cells.range(from.to_vec()..) {
            let mut bytes = Vec::new();
            put_cell(&mut bytes, cell);
            index.add(place, &bytes).unwrap();
        }
        index.finish()
    }

    fn put_of_today(prng: &mut Prng) -> Version {
        Version::put((NOW_MS + prng.below(86_400_000)) << HLC_COUNTER_BITS | prng.below(100), prng.below(20) as u16)
    }

    fn any_cell(prng: &mut Prng) -> Record<'static> {
        let mut version = || [put_of_today(prng), Version(prng.below(u64::MAX).into()), Version::MAX][prng.below(3) as usize];
        let (version, other) = (version(), version());
        let collection = Body::Collection { of: CollectionType::Set, floor: other, context: b"members" };
        let body = [Body::Bytes(b"value"), Body::Tombstone, Body::Chunked { len: 1 << 20 }, collection][prng.below(4) as usize];
        let deadline_ms = [0, 1, hlc_ms(version.hlc()), 2 * NOW_MS, u64::MAX][prng.below(5) as usize];
        let expiry = [Expiry { version, deadline_ms }, Expiry { version: other, deadline_ms }, Expiry::default()][prng.below(3) as usize];
        if prng.one_in(9) { Record::expire(other, deadline_ms) } else { Record { version, body, expiry } }
    }

    #[test]
    fn it_has_each_head_without_its_value_and_no_other() {
        for seed in seeds(100) {
            let prng = &mut Prng::new(seed);
            let any_place = |prng: &mut Prng| place(prng.below(4) as u32, prng.below(u64::MAX), b"key");
            let cells = (0..prng.below(300)).map(|_| (any_place(prng), any_cell(prng))).collect();
            let from = if prng.one_in(2) { Vec::new() } else { any_place(prng) };
            let index = index_of(&cells, &from);
            for place in cells.keys().cloned().chain((0..100).map(|_| any_place(prng))) {
                let expected = if place < from { Indexed::Unknown } else { Indexed::Known(cells.get(&place).map(without_payload)) };
                assert_eq!(index.get(&place), expected, "seed {seed}");
            }
        }
    }

    #[test]
    fn keys_that_it_cannot_tell_apart_are_unknown() {
        let cell = Record::tombstone(Version::put(1, 1));
        let places = [place(1, 3, b"a"), place(1, 4, b"b"), place(1, 5, b"c"), place(1, 5, b"d")];
        let mut index = index_of(&places.iter().map(|place| (place.clone(), cell)).collect(), b"");
        let (known, unknown) = (Indexed::Known(Some(cell)), Indexed::Unknown);
        assert_eq!(places.each_ref().map(|place| index.get(place)), [known, known, unknown, unknown]);
        assert_eq!(index.get(&KeyRef { namespace: 1, token: 3, key: b"a" }.place(Kind::Field, b"\0")), unknown);
        let second = index.fingerprint(&places[1]);
        index.entries[1..=FINGERPRINT_BYTES].copy_from_slice(&second);
        assert_eq!(index.get(&places[1]), unknown);
    }

    #[test]
    fn a_key_of_one_day_takes_fourteen_bytes() {
        let prng = &mut Prng::new(1);
        let cells = (0..2000).map(|token| (place(1, token, b"key"), Record::value(put_of_today(prng), b"value"))).collect();
        assert!(index_of(&cells, b"").memory_bytes() <= 2000 * KEY_BYTES);
    }
}
