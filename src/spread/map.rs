//! Which partition owns a key.
//!
//! A [`Layout`] has a database's partitions and its prefix rules. A [`KeyMap`] has two layouts and a cursor, so it also describes a
//! database whose keys are moving. Placement is a disk format: a key is looked for only where these functions put it.
//!
//! An encoded map has these fields. Integers are little-endian.
//!
//! | part | fields |
//! | --- | --- |
//! | map | order `u8`, epoch `u64`, plan `u64`, cursor `u64`, is_undoing `u8`, old layout, new layout |
//! | layout | count `u16`, partitions `u16` with home first, count `u16`, rules sorted by prefix |
//! | rule | kind `u8`, length `u16`, prefix |

#[cfg(test)]
#[path = "map_tests.rs"]
mod tests;

use crate::PartitionId;
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::VNODES_MAX;
use ringkv_base::record::{SLOT_BITS, slot_of, token_of};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// How many places there are.
pub const PLACES: u64 = 1 << (64 - SLOT_BITS);
/// The most rules of a layout.
pub const RULES_MAX: usize = 256;
/// The longest prefix of a rule.
pub const PREFIX_BYTES_MAX: usize = 256;
/// The prefixes of BullMQ, RQ, arq, Huey, Sidekiq and Resque. Most of their commands have several keys.
pub const QUEUE_PREFIXES: [&[u8]; 6] = [b"bull:*:", b"rq:", b"arq:", b"huey.", b"queue:", b"resque:"];

const SLOTS: u32 = 1 << SLOT_BITS;

const _: () = assert!(VNODES_MAX <= u16::MAX as u32, "partitions and their count are encoded in 16 bits");

/// The place of a key among those of its database. Scans and moves go through keys in this order.
#[inline]
pub fn place_of(key: &[u8]) -> u64 {
    hash64(key) >> SLOT_BITS
}

/// The order in which a database stores its keys. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// By `place_of`. Keys are spread evenly over the places.
    Hash = 1,
    /// By their tokens, so the keys of a slot or a vnode lie side by side.
    Slot = 2,
}

impl Order {
    /// A number for a key, whose upper bits are its place.
    #[inline]
    pub fn hash(self, key: &[u8]) -> u64 {
        if self == Order::Hash { hash64(key) } else { token_of(key) }
    }

    #[inline]
    pub fn place(self, key: &[u8]) -> u64 {
        self.hash(key) >> SLOT_BITS
    }
}

/// The slot of a place in `Order::Slot`.
pub fn slot_at(place: u64) -> u16 {
    (place / (PLACES / u64::from(SLOTS))) as u16
}

/// Which of `count` buckets has a slot. Buckets differ by at most one slot, and with one more bucket slots move only to the new one.
///
/// This is a jump consistent hash whose jumps are computed instead of drawn at random: 16,384 slots are too few for chance to be even.
/// Think of n buckets as the columns of a grid that is filled row by row, so a cell exists while `row * n + bucket < SLOTS`. A new
/// column removes the last cells, and takes their slots, last one first. A slot jumps about ln(`count`) times.
#[inline]
fn bucket_of(slot: u16, count: usize) -> usize {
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

    #[inline]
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
    fn best_match(&self, key: &[u8]) -> (Kind, usize) {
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

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend((self.partitions.len() as u16).to_le_bytes());
        out.extend(self.partitions.iter().flat_map(|partition| partition.to_le_bytes()));
        out.extend((self.rules.len() as u16).to_le_bytes());
        for rule in &self.rules {
            out.push(rule.kind as u8);
            out.extend((rule.prefix.len() as u16).to_le_bytes());
            out.extend(&rule.prefix);
        }
    }

    fn decode(reader: &mut Reader) -> Result<Layout, Malformed> {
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

/// Where the keys of a database lie now. A move is `begin`, then `advanced` until the map is at rest; `turned` reverses it.
///
/// At rest, `old` equals `new` and the cursor is 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyMap {
    /// Rises with every change.
    pub epoch: u64,
    /// Rises when a move begins and when it ends.
    pub plan: u64,
    pub old: Arc<Layout>,
    pub new: Arc<Layout>,
    /// Places below the cursor follow `new`, the others `old`.
    pub cursor: u64,
    /// Whether the cursor is going back to 0.
    pub is_undoing: bool,
    pub order: Order,
}

impl KeyMap {
    /// The map of a database that was never spread.
    pub fn plain(home: PartitionId) -> KeyMap {
        let layout = Arc::new(Layout::plain(home));
        KeyMap { epoch: 0, plan: 0, old: layout.clone(), new: layout, cursor: 0, is_undoing: false, order: Order::Hash }
    }

    /// Whether the map is at rest with all keys at home.
    #[inline]
    pub fn is_plain(&self) -> bool {
        self.old.is_plain() && self.new.is_plain()
    }

    #[inline]
    pub fn is_moving(&self) -> bool {
        self.cursor != 0 || self.old != self.new
    }

    #[inline]
    pub fn home(&self) -> PartitionId {
        self.old.home()
    }

    #[inline]
    pub fn owner(&self, key: &[u8]) -> PartitionId {
        self.layout_of(key).owner(key)
    }

    /// The layout that places a key now.
    #[inline]
    pub fn layout_of(&self, key: &[u8]) -> &Layout {
        if self.cursor != 0 && self.order.place(key) < self.cursor { &self.new } else { &self.old }
    }

    /// The partitions of both layouts, sorted.
    pub fn partitions(&self) -> Vec<PartitionId> {
        let mut all = [self.old.partitions(), self.new.partitions()].concat();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The partitions that may have keys at these places, sorted.
    pub fn partitions_at(&self, places: &Range<u64>) -> Vec<PartitionId> {
        let is_by_slot = |layout: &Layout| matches!(layout.rules(), [Rule { kind: Kind::Spread, prefix }] if prefix.is_empty());
        if self.order == Order::Hash || self.is_moving() || !is_by_slot(&self.new) || places.is_empty() || places.end == PLACES {
            return self.partitions();
        }
        let slots = slot_at(places.start)..=slot_at(places.end - 1);
        slots.map(|slot| self.new.partition_of_slot(slot)).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The layout at which the map will come to rest.
    pub fn target(&self) -> &Layout {
        if self.is_undoing { &self.old } else { &self.new }
    }

    /// Begins a move. If `layout` is the present one, the result is at rest.
    ///
    /// # Panics
    /// If keys are moving, or `layout` has another home.
    pub fn begin(&self, layout: Layout) -> KeyMap {
        assert!(!self.is_moving(), "a move begins at rest");
        assert_eq!(layout.home(), self.home(), "a move keeps the home");
        KeyMap { epoch: self.epoch + 1, plan: self.plan + 1, new: shared(&self.old, layout), ..self.clone() }
    }

    /// Reverses a move. Even at cursor 0, only `advanced` ends it.
    ///
    /// # Panics
    /// If the map is at rest.
    pub fn turned(&self) -> KeyMap {
        assert!(self.is_moving(), "only a move can turn");
        KeyMap { epoch: self.epoch + 1, is_undoing: !self.is_undoing, ..self.clone() }
    }

    /// Sets the cursor. The move ends at [`PLACES`], or at 0 while undoing.
    ///
    /// # Panics
    /// If the map is at rest, or `cursor` is not between the present one and the end.
    pub fn advanced(&self, cursor: u64) -> KeyMap {
        assert!(self.is_moving(), "only a move can advance");
        let (end, target) = if self.is_undoing { (0, &self.old) } else { (PLACES, &self.new) };
        assert!((self.cursor.min(end)..=self.cursor.max(end)).contains(&cursor), "the cursor goes the wrong way");
        if cursor != end {
            return KeyMap { epoch: self.epoch + 1, cursor, ..self.clone() };
        }
        KeyMap {
            epoch: self.epoch + 1,
            plan: self.plan + 1,
            old: target.clone(),
            new: target.clone(),
            cursor: 0,
            is_undoing: false,
            order: self.order,
        }
    }

    /// The share of places that follow [`KeyMap::target`], from 0 to 100. At rest it is 100.
    pub fn progress_percent(&self) -> f64 {
        let done = if self.is_moving() && !self.is_undoing { self.cursor } else { PLACES - self.cursor };
        done as f64 / PLACES as f64 * 100.0
    }

    /// Appends the map's stored form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.order as u8);
        for number in [self.epoch, self.plan, self.cursor] {
            out.extend(number.to_le_bytes());
        }
        out.push(u8::from(self.is_undoing));
        self.old.encode(out);
        self.new.encode(out);
    }

    /// Reads exactly one map, and refuses states that no move can reach.
    pub fn decode(bytes: &[u8]) -> Result<KeyMap, Malformed> {
        let mut reader = Reader::new(bytes);
        let order = match reader.u8()? {
            1 => Order::Hash,
            2 => Order::Slot,
            _ => return Err(Malformed("unknown format of a key map")),
        };
        let epoch = reader.u64()?;
        let plan = reader.u64()?;
        let cursor = reader.u64()?;
        let is_undoing = match reader.u8()? {
            0 => false,
            1 => true,
            _ => return Err(Malformed("unknown direction of a move")),
        };
        let old = Arc::new(Layout::decode(&mut reader)?);
        let new = shared(&old, Layout::decode(&mut reader)?);
        reader.end()?;
        if cursor >= PLACES || epoch.max(plan) > u64::MAX / 2 {
            return Err(Malformed("a number in a key map is too large"));
        }
        if old.home() != new.home() {
            return Err(Malformed("a key map has two homes"));
        }
        if old == new && (cursor != 0 || is_undoing) {
            return Err(Malformed("a key map moves between equal layouts"));
        }
        Ok(KeyMap { epoch, plan, old, new, cursor, is_undoing, order })
    }
}

/// Equal layouts share one allocation, so that `is_moving` compares only pointers at rest.
fn shared(known: &Arc<Layout>, layout: Layout) -> Arc<Layout> {
    if **known == layout { known.clone() } else { Arc::new(layout) }
}
