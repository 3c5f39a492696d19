//! What was refused lately, for ACL LOG. Refusals of one kind within a minute are one entry.

use ringkv_base::time::WallMs;
use ringkv_wire::resp::Answer;
use std::collections::{BTreeMap, VecDeque};

/// Whatever `acllog-max-len` says.
const ENTRIES_MAX: usize = 10_000;
const TEXT_BYTES_MAX: usize = 1024;
const GROUPED_MS: u64 = 60_000;
/// So many of the last entries are looked through for one of the same kind.
const GROUPED_ENTRIES: usize = 10;

/// One refusal.
pub struct Refused<'a> {
    /// `auth`, `command`, `key`, `channel` or `namespace`.
    pub reason: &'static str,
    /// `toplevel`, `multi`, `lua`, `native` or `page`.
    pub context: &'static str,
    pub object: &'a [u8],
    pub user: &'a [u8],
    /// As in CLIENT LIST.
    pub client: &'a str,
}

#[derive(Debug)]
struct Entry {
    /// Reason, context, object and user.
    kind: [Vec<u8>; 4],
    client: Vec<u8>,
    id: u64,
    count: u64,
    first_ms: WallMs,
    last_ms: WallMs,
}

/// See the module.
#[derive(Debug)]
pub struct Log {
    /// The newest first.
    entries: VecDeque<Entry>,
    next_id: u64,
    pub entries_max: usize,
    /// Of all refusals, by reason.
    pub counts: BTreeMap<&'static str, u64>,
}

impl Default for Log {
    fn default() -> Log {
        Log { entries: VecDeque::new(), next_id: 0, entries_max: 128, counts: BTreeMap::new() }
    }
}

impl Log {
    pub fn add(&mut self, refused: &Refused<'_>, now_ms: WallMs) {
        *self.counts.entry(refused.reason).or_default() += 1;
        let short = |text: &[u8]| text[..text.len().min(TEXT_BYTES_MAX)].to_vec();
        let kind = [refused.reason.as_bytes(), refused.context.as_bytes(), refused.object, refused.user].map(short);
        let same = self.entries.iter().take(GROUPED_ENTRIES).position(|old| old.kind == kind && old.last_ms.abs_diff(now_ms) <= GROUPED_MS);
        let (id, count, first_ms) =
            same.and_then(|at| self.entries.remove(at)).map_or((self.next_id, 0, now_ms), |old| (old.id, old.count, old.first_ms));
        self.next_id = self.next_id.max(id + 1);
        self.entries.push_front(Entry { kind, client: short(refused.client.as_bytes()), id, count: count + 1, first_ms, last_ms: now_ms });
        self.entries.truncate(self.entries_max.min(ENTRIES_MAX));
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// The newest entries.
    pub fn answer(&self, count: usize, now_ms: WallMs, out: &mut Answer<'_>) {
        out.array(count.min(self.entries.len()));
        for entry in self.entries.iter().take(count) {
            out.map(10);
            out.bulk(b"count");
            out.int(entry.count as i64);
            for (name, text) in ["reason", "context", "object", "username"].iter().zip(&entry.kind) {
                out.bulk(name.as_bytes());
                out.bulk(text);
            }
            out.bulk(b"age-seconds");
            out.double(now_ms.saturating_sub(entry.last_ms) as f64 / 1000.0);
            out.bulk(b"client-info");
            out.bulk(&entry.client);
            for (name, number) in [("entry-id", entry.id), ("timestamp-created", entry.first_ms), ("timestamp-last-updated", entry.last_ms)]
            {
                out.bulk(name.as_bytes());
                out.int(number as i64);
            }
        }
    }
}
