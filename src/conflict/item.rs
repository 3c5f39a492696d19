//! The shares of one item, read together: which writes are still there, and what value they make.

use super::share::{Entry, Payload, Replaced, ReplicaName, Share};
use ringkv_base::record::Version;
use ringkv_base::time::WallMs;
use std::borrow::Cow;

/// Which writes have expired.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Horizon {
    pub now_ms: WallMs,
    /// The key last expired then, with all that was written before.
    pub expired_ms: WallMs,
}

impl Horizon {
    pub(crate) fn shows(self, entry: &Entry<'_>) -> bool {
        match entry.payload {
            Payload::Deadline { .. } => true,
            Payload::Value { deadline_ms, .. } if (1..=self.now_ms).contains(&deadline_ms) => false,
            _ => entry.written_ms >= self.expired_ms,
        }
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct Item<'a> {
    pub shares: Vec<(ReplicaName, Version, Share<'a>)>,
}

impl<'a> Item<'a> {
    /// How far others have replaced a replica's writes.
    fn replaced(&self, replica: ReplicaName) -> Replaced {
        let all = self.shares.iter().flat_map(|(.., share)| &share.replaced).filter(|replaced| replaced.replica == replica);
        all.max_by_key(|replaced| replaced.up_to).copied().unwrap_or_default()
    }

    /// The writes that nobody has replaced. A count is without the part that was reset.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Entry<'a>> {
        self.shares.iter().flat_map(|(replica, _, share)| {
            let replaced = self.replaced(*replica);
            share.entries.iter().filter(move |entry| entry.dot > replaced.up_to).map(move |entry| match entry.payload {
                Payload::Count { since, total } if since <= replaced.up_to => {
                    Entry { payload: Payload::Count { since, total: total.wrapping_sub(replaced.total) }, ..*entry }
                }
                _ => *entry,
            })
        })
    }

    /// A replica's share without the writes that are replaced or expired.
    pub(crate) fn kept(&self, replica: ReplicaName, horizon: Horizon) -> Share<'a> {
        let mut share = self.shares.iter().find(|(name, ..)| *name == replica).map(|(.., share)| share.clone()).unwrap_or_default();
        let up_to = self.replaced(replica).up_to;
        share.entries.retain(|entry| entry.dot > up_to && horizon.shows(entry));
        share
    }

    /// The version vector of all that is known of the item: what a write replaces that has read it.
    pub(crate) fn seen(&self) -> Vec<Replaced> {
        let mut all = Share::default();
        for (replica, version, share) in &self.shares {
            let count = |entry: &Entry<'_>| if let Payload::Count { total, .. } = entry.payload { Some(total) } else { None };
            all.replace(Replaced { replica: *replica, up_to: version.hlc(), total: share.entries.iter().find_map(count).unwrap_or(0) });
        }
        self.shares.iter().flat_map(|(.., share)| &share.replaced).for_each(|replaced| all.replace(*replaced));
        all.replaced
    }

    /// As a register and counter: the newest value, plus the increments that it has not replaced. Text goes before increments.
    pub(crate) fn value(&self, horizon: Horizon) -> Option<Cow<'a, [u8]>> {
        let (mut newest, mut count) = (None, None::<i128>);
        for entry in self.entries().filter(|entry| horizon.shows(entry)) {
            match entry.payload {
                Payload::Value { bytes, .. } => newest = newest.max(Some((entry.written_ms, entry.dot, bytes))),
                Payload::Count { total, .. } => count = Some(count.unwrap_or(0).wrapping_add(total)),
                Payload::Deadline { .. } => {}
            }
        }
        let text = newest.map(|(.., bytes)| bytes);
        match (text.map_or(Some(0), number_of), count) {
            (Some(base), Some(count)) => Some(base.wrapping_add(count).to_string().into_bytes().into()),
            _ => text.map(Cow::Borrowed),
        }
    }
}

/// An integer as Redis writes it. Concurrent increments can add up to more than 64 bits.
pub(crate) fn number_of(text: &[u8]) -> Option<i128> {
    let wide = || std::str::from_utf8(text).ok()?.parse::<i128>().ok().filter(|number| number.to_string().as_bytes() == text);
    ringkv_wire::number::parse_i64(text).map(i128::from).or_else(wide)
}
