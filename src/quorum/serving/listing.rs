//! The pages that replicas list for a scan: their bytes, and how several become one (rule P7). `scan` does the I/O.

use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::record::{NamespaceId, Token, Version, token_of};
use ringkv_base::time::WallMs;
use std::collections::BTreeMap;

/// Asks for a page of the vnode that has the token `first`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PageWanted {
    pub namespace: NamespaceId,
    /// Under a conflict policy a page begins at this token. Otherwise it begins behind the key `after`.
    pub first: Token,
    pub after: Option<Vec<u8>>,
    pub limit: u32,
    pub with_values: bool,
    /// The coordinator's clock decides what has expired.
    pub now_ms: WallMs,
}

/// What a replica holds for a live key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub version: Version,
    pub deadline_ms: WallMs,
    /// Empty unless values are wanted.
    pub value: Vec<u8>,
}

/// A page of keys, in the order of (token, key).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    /// A key without `Held` may exist. Only a read of it can tell.
    pub keys: Vec<(Vec<u8>, Option<Held>)>,
    /// The page is complete up to this key. None: up to the end of the vnode.
    pub last: Option<Vec<u8>>,
}

fn put_key(out: &mut Vec<u8>, key: Option<&[u8]>) {
    out.push(key.is_some().into());
    put_bytes(out, key.unwrap_or_default());
}

fn read_key(reader: &mut Reader<'_>) -> Result<Option<Vec<u8>>, Malformed> {
    let (is_there, key) = (reader.u8()? != 0, reader.bytes()?);
    Ok(is_there.then(|| key.to_vec()))
}

impl PageWanted {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = [self.namespace, self.limit].map(u32::to_le_bytes).concat();
        out.extend([self.first, self.now_ms].map(u64::to_le_bytes).concat());
        out.push(self.with_values.into());
        put_key(&mut out, self.after.as_deref());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<PageWanted, Malformed> {
        let reader = &mut Reader::new(bytes);
        let (namespace, limit, first, now_ms) = (reader.u32()?, reader.u32()?, reader.u64()?, reader.u64()?);
        Ok(PageWanted { namespace, limit, first, now_ms, with_values: reader.u8()? != 0, after: read_key(reader)? })
    }
}

impl Listing {
    /// A page of keys that all have to be read.
    pub(crate) fn of_names(keys: Vec<Vec<u8>>, has_more: bool) -> Listing {
        Listing { last: keys.last().filter(|_| has_more).cloned(), keys: keys.into_iter().map(|key| (key, None)).collect() }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_key(&mut out, self.last.as_deref());
        put_varint(&mut out, self.keys.len() as u64);
        for (key, held) in &self.keys {
            put_bytes(&mut out, key);
            out.push(held.is_some().into());
            if let Some(held) = held {
                out.extend_from_slice(&held.version.to_bytes());
                put_varint(&mut out, held.deadline_ms);
                put_bytes(&mut out, &held.value);
            }
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Listing, Malformed> {
        let reader = &mut Reader::new(bytes);
        let mut listing = Listing { last: read_key(reader)?, keys: Vec::new() };
        for _ in 0..reader.varint()? {
            let (key, mut held) = (reader.bytes()?.to_vec(), None);
            if reader.u8()? != 0 {
                let version = Version::from_bytes(reader.array()?);
                held = Some(Held { version, deadline_ms: reader.varint()?, value: reader.bytes()?.to_vec() });
            }
            listing.keys.push((key, held));
        }
        Ok(listing)
    }

    /// Joins the pages of several replicas, up to where the shortest ends. A key keeps its `Held` only if all agree on it.
    ///
    /// `by_tokens`: each page has all keys of its last token, and so has the result.
    pub(crate) fn join(pages: Vec<Listing>, by_tokens: bool) -> Listing {
        let end = pages.iter().filter_map(|page| page.last.clone()).map(|key| (token_of(&key), key)).min();
        let (count, mut all) = (pages.len(), BTreeMap::<_, Vec<Held>>::new());
        for (key, held) in pages.into_iter().flat_map(|page| page.keys) {
            let place = (token_of(&key), key);
            if end.as_ref().is_none_or(|end| place <= *end || by_tokens && place.0 == end.0) {
                all.entry(place).or_default().extend(held);
            }
        }
        let agreed = |mut all: Vec<Held>| all.pop().filter(|one| all.len() + 1 == count && all.iter().all(|other| other == one));
        Listing { keys: all.into_iter().map(|((_, key), held)| (key, agreed(held))).collect(), last: end.map(|(_, key)| key) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key at this position in the order of a scan.
    fn key(at: usize) -> Vec<u8> {
        let mut keys: Vec<_> = (0..8).map(|length| vec![0; length]).collect();
        keys.sort_by_key(|key| token_of(key));
        keys.swap_remove(at)
    }

    /// Version 0 stands for a key that has to be read.
    fn page(keys: &[(usize, u64)], last: Option<usize>) -> Listing {
        let held = |clock| (clock > 0).then(|| Held { version: Version::put(clock, 1), deadline_ms: 7, value: vec![1] });
        Listing { keys: keys.iter().map(|(at, clock)| (key(*at), held(*clock))).collect(), last: last.map(key) }
    }

    #[test]
    fn a_joined_page_ends_with_the_shortest_and_trusts_only_what_all_say() {
        let long = page(&[(0, 5), (1, 5), (2, 5), (4, 5), (6, 5)], None);
        let short = page(&[(0, 5), (1, 6), (3, 5), (4, 0)], Some(5));
        assert_eq!(Listing::join(vec![long.clone(), short], false), page(&[(0, 5), (1, 0), (2, 0), (3, 0), (4, 0)], Some(5)));
        assert_eq!(Listing::join(vec![long.clone(), page(&[], Some(0))], false), page(&[(0, 0)], Some(0)));
        assert_eq!(Listing::join(vec![long.clone(), long.clone()], false), long);
    }

    #[test]
    fn messages_are_read_back_and_cut_ones_are_refused() {
        let listing = page(&[(0, 5), (1, 0)], Some(3));
        let wanted = PageWanted { namespace: 1, first: 2, after: Some(Vec::new()), limit: 3, with_values: true, now_ms: 4 };
        let (answer, question) = (listing.encode(), wanted.encode());
        assert_eq!((Listing::decode(&answer), PageWanted::decode(&question)), (Ok(listing), Ok(wanted)));
        assert!((0..answer.len()).all(|len| Listing::decode(&answer[..len]).is_err()));
        assert!((0..question.len()).all(|len| PageWanted::decode(&question[..len]).is_err()));
    }
}
