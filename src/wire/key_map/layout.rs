//! The partitions of a database, and the rules that place its keys on them. `key_map` describes the stored form.

use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::VNODES_MAX;
use ringkv_base::record::{SLOT_BITS, slot_of};
use std::collections::BTreeSet;

/// A partition is named by the number of a vnode.
pub type PartitionId = u16;

/// The most rules of a layout.
pub const RULES_MAX: usize = 256;
/// The longest prefix of a rule.
pub const PREFIX_BYTES_MAX: usize = 256;
/// The prefixes of BullMQ, RQ, arq, Huey, Sidekiq and Resque. Most of their commands have several keys.
pub const QUEUE_PREFIXES: [&[u8]; 6] = [b"bull:*:", b"rq:", b"arq:", b"huey.", b"queue:", b"resque:"];

pub(crate) const SLOTS: u32 = 1 << SLOT_BITS;

const _: () = assert!(VNODES_MAX <= u16::MAX as u32, "partitions and their count are encoded in 16 bits");

/// Which of `count` buckets has a slot. Buckets differ by at most one slot, and with one more bucket slots move only to the new one.
///
/// This is a jump consistent hash whose jumps are computed instead of drawn at random: 16,384 slots are too few for chance to be even.
/// Think of n buckets as the columns of a grid that is filled row by row, so a cell exists while `row * n + bucket < SLOTS`. A new
/// column removes the last cells, and takes their slots, last one first. A slot jumps about ln(`count`) times.
#[inline]
pub(crate) fn bucket_of(slot: u16, count: usize) -> usize {
    let mut bucket = 0;
    let mut row = u32::from(slot);
    while row * count as u32 + bucket >= SLOTS {
        let cells_after = SLOTS - 1 - bucket;
        (bucket, row) = (cells_after / row, cells_after % row);
    }
    bucket as usize
}

/// Where the keys under a prefix lie. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// By the key's Redis Cluster slot, so keys with one hash tag stay together.
    Spread = 0,
    /// By the slot of the matched prefix.
    Together = 1,
    /// At the database's home partition.
    Home = 2,
}

/// A rule for the keys under a prefix. The longest match wins; among equal ones, that with the most literal bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pub kind: Kind,
    /// A final `*:` matches any bytes up to the next colon: `bull:*:` matches `bull:mail:`. Any other `*` is literal.
    pub prefix: Vec<u8>,
}

impl Rule {
    /// The prefix without its wildcard.
    fn literal(&self) -> &[u8] {
        self.prefix.strip_suffix(b"*:").unwrap_or(&self.prefix)
    }

    /// How many bytes of the key the rule matches.
    fn matched_len(&self, key: &[u8]) -> Option<usize> {
        let literal = self.literal();
        let rest = key.strip_prefix(literal)?;
        if literal.len() == self.prefix.len() {
            return Some(literal.len());
        }
        Some(literal.len() + rest.iter().position(|byte| *byte == b':')? + 1)
    }
}

/// The partitions of a database, and the rules that place its keys on them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    partitions: Vec<PartitionId>,
    rules: Vec<Rule>,
    /// The kind of the rule with the empty prefix, or `Home`.
    fallback: Kind,
    /// A bit for each first byte of a key that another rule could match.
    first_bytes: [u64; 4],
}

impl Layout {
    /// All keys lie at `home`.
    pub fn plain(home: PartitionId) -> Layout {
        Layout { partitions: vec![home], rules: Vec::new(), fallback: Kind::Home, first_bytes: [0; 4] }
    }

    fn new(partitions: Vec<PartitionId>, rules: Vec<Rule>) -> Result<Layout, &'static str> {
        if rules.len() > RULES_MAX {
            return Err("a database can have at most 256 rules");
        }
        if rules.iter().any(|rule| rule.prefix.len() > PREFIX_BYTES_MAX) {
            return Err("a prefix can have at most 256 bytes");
        }
        if partitions.iter().any(|partition| u32::from(*partition) >= VNODES_MAX) {
            return Err("a partition must be the number of a vnode");
        }
        if partitions.iter().collect::<BTreeSet<_>>().len() < partitions.len() {
            return Err("a partition is named twice");
        }
        let mut fallback = Kind::Home;
        let mut first_bytes = [0; 4];
        for rule in &rules {
            match rule.literal().first() {
                Some(byte) => first_bytes[usize::from(byte / 64)] |= 1 << (byte % 64),
                None if rule.prefix.is_empty() => fallback = rule.kind,
                None => first_bytes = [u64::MAX; 4],
            }
        }
        Ok(Layout { partitions, rules, fallback, first_bytes })
    }

    #[inline]
    pub fn home(&self) -> PartitionId {
        self.partitions[0]
    }

    /// Home comes first. A plain layout has no other partition.
    #[inline]
    pub fn partitions(&self) -> &[PartitionId] {
        &self.partitions
    }

    /// The rules, sorted by prefix.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Whether there is no rule, so that all keys lie at home.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.rules.is_empty()
    }

    #[inline(always)]
    pub fn owner(&self, key: &[u8]) -> PartitionId {
        let hashed = match self.best_match(key) {
            (Kind::Home, _) => return self.home(),
            (Kind::Spread, _) => key,
            (Kind::Together, len) => &key[..len],
        };
        self.partition_of_slot(slot_of(hashed))
    }

    /// The partition that has the spread keys of a slot.
    #[inline]
    pub fn partition_of_slot(&self, slot: u16) -> PartitionId {
        self.partitions[bucket_of(slot, self.partitions.len())]
    }

    /// The kind of the rule that places a key; `Home` if there is none.
    #[inline]
    pub fn kind_of(&self, key: &[u8]) -> Kind {
        self.best_match(key).0
    }

    /// The winning rule's kind, and how many bytes it matches.
    #[inline]
    pub(crate) fn best_match(&self, key: &[u8]) -> (Kind, usize) {
        match key.first() {
            Some(byte) if self.first_bytes[usize::from(byte / 64)] & (1 << (byte % 64)) != 0 => self.search_rules(key),
            _ => (self.fallback, 0),
        }
    }

    fn search_rules(&self, key: &[u8]) -> (Kind, usize) {
        let candidates = self.rules.iter().filter(|rule| rule.prefix.first().is_some_and(|byte| *byte == key[0] || *byte == b'*'));
        let matches = candidates.filter_map(|rule| Some((rule, rule.matched_len(key)?)));
        matches.max_by_key(|(rule, len)| (*len, rule.literal().len())).map_or((self.fallback, 0), |(rule, len)| (rule.kind, len))
    }

    /// Like [`Layout::with_only_rule`], but a `Spread` rule also adds `Together` for each of the [`QUEUE_PREFIXES`] that lies strictly
    /// under its prefix and has no rule yet.
    pub fn with_rule(&self, rule: Rule, partitions: Vec<PartitionId>) -> Result<Layout, &'static str> {
        let mut rules = self.rules.clone();
        for queue in QUEUE_PREFIXES {
            let is_under = rule.matched_len(queue).is_some_and(|len| len < queue.len());
            if rule.kind == Kind::Spread && is_under && !rules.iter().any(|known| known.prefix == queue) {
                rules.push(Rule { kind: Kind::Together, prefix: queue.to_vec() });
            }
        }
        self.rebuilt(rules, rule, partitions)
    }

    /// Adds a rule, or replaces that of the same prefix. `Home` with the empty prefix gives the plain layout, as does a result with only
    /// `Home` rules.
    ///
    /// Home is put first in `partitions`, also if it is missing. The order of the others decides where keys lie: the fewest keys move if
    /// partitions are added or removed at the end. An error is a sentence for the operator.
    pub fn with_only_rule(&self, rule: Rule, partitions: Vec<PartitionId>) -> Result<Layout, &'static str> {
        self.rebuilt(self.rules.clone(), rule, partitions)
    }

    fn rebuilt(&self, mut rules: Vec<Rule>, rule: Rule, mut partitions: Vec<PartitionId>) -> Result<Layout, &'static str> {
        rules.retain(|known| known.prefix != rule.prefix);
        rules.push(rule);
        if gathers_all(&rules) {
            return Ok(Layout::plain(self.home()));
        }
        rules.sort_by(|a, b| a.prefix.cmp(&b.prefix));
        partitions.retain(|partition| *partition != self.home());
        partitions.insert(0, self.home());
        Layout::new(partitions, rules)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend((self.partitions.len() as u16).to_le_bytes());
        out.extend(self.partitions.iter().flat_map(|partition| partition.to_le_bytes()));
        out.extend((self.rules.len() as u16).to_le_bytes());
        for rule in &self.rules {
            out.push(rule.kind as u8);
            out.extend((rule.prefix.len() as u16).to_le_bytes());
            out.extend(&rule.prefix);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Layout, Malformed> {
        let partitions = (0..reader.u16()?).map(|_| reader.u16()).collect::<Result<Vec<_>, _>>()?;
        let mut rules = Vec::new();
        for _ in 0..reader.u16()? {
            let kind = match reader.u8()? {
                0 => Kind::Spread,
                1 => Kind::Together,
                2 => Kind::Home,
                _ => return Err(Malformed("unknown kind of rule")),
            };
            let len = reader.u16()?;
            rules.push(Rule { kind, prefix: reader.take(usize::from(len))?.to_vec() });
        }
        if partitions.is_empty() {
            return Err(Malformed("a layout has no partition"));
        }
        if !rules.is_sorted_by(|a, b| a.prefix < b.prefix) {
            return Err(Malformed("the rules are not sorted"));
        }
        if gathers_all(&rules) && (partitions.len() > 1 || !rules.is_empty()) {
            return Err(Malformed("a plain layout has rules or several partitions"));
        }
        Layout::new(partitions, rules).map_err(Malformed)
    }
}

/// Whether the rules stand for the plain layout.
fn gathers_all(rules: &[Rule]) -> bool {
    rules.iter().all(|rule| rule.kind == Kind::Home) || rules.iter().any(|rule| rule.kind == Kind::Home && rule.prefix.is_empty())
}
