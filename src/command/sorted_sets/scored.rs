//! Sorted sets: members by score, and by bytes among equal ones. A small one is a sorted tree in its key's cell. A large one has a hashed
//! tree from members to scores, too.
//!
//! A large, heavily used set has only the second tree and the id of its rank index (`rank_indexes`). While the index is being built, the
//! set has all three.

use crate::db::slices::{mapped, sorted};
use crate::db::stress::{self, Path};
use crate::db::{CommandError, Db, Done, damaged};
use crate::keys::audit::Audit;
use crate::sorted_sets::Scored;
use crate::sorted_sets::rank_indexes::{MEMBERS_LEAST, drawn, score_at};
use crate::storage::collection::{HASH, RANKED_LAYOUT, SCORE_BYTES, SCORES, body, score_bytes, score_of, scored, start_body};
use crate::storage::order::{ORDERED_LEN_MAX, is_short};
use crate::storage::tree::{Builder, PLACES, Tree, is_same, place_of};
use ringkv_base::checksum::hash64;
use ringkv_base::codec::{Reader, put_bytes};
use ringkv_base::record::CollectionType;
use ringkv_base::time::WallMs;
use std::collections::BTreeMap;

/// Members of an order in memory that are shown without a pause, and what they cost in lookups.
const SHOWN_AT_ONCE: usize = 64;
const SHOWN_COST: u32 = 8;
/// Leaves of a page of members. However long its members are, a page then fits into the first slice of a command.
const PAGE_LEAVES_MAX: usize = 64;

/// Bytes of members that are copied out of an order in memory at a time.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// Is shown a member and its score, and says whether it wants more.
pub(crate) type Show<'s> = dyn FnMut(&[u8], f64) -> Result<bool, CommandError> + 's;

/// See the head of this file.
#[derive(Debug)]
pub(crate) struct SortedSet {
    /// Empty where only memory has the order.
    by_score: Tree,
    /// Only where the set is large: a small one is looked through.
    by_member: Option<Tree>,
    /// The number of its order in memory.
    index_id: Option<u64>,
    /// Of a large one; none: it belongs to no key.
    key: Vec<u8>,
    /// What its key holds.
    stored: Vec<u8>,
    /// The outline that it had then.
    was: Outline,
}

/// Members, the number of its order in memory, and the highest nodes of a large set: all that its key holds.
type Outline = (u64, Option<u64>, [Option<(u64, u8)>; 2]);

impl SortedSet {
    /// One that no key has yet.
    pub(crate) fn empty() -> SortedSet {
        SortedSet {
            by_score: Tree::new(SCORES),
            by_member: None,
            index_id: None,
            key: Vec::new(),
            stored: Vec::new(),
            was: Outline::default(),
        }
    }

    /// One that no key has yet, of different members.
    pub(crate) fn build(db: &mut Db<'_>, members: Vec<(Vec<u8>, f64)>) -> Result<SortedSet, CommandError> {
        let members = sorted(db, members, by_score)?;
        let mut builder = Builder::new(SCORES, members.len() as u64);
        members.iter().try_for_each(|(member, score)| builder.push(db, (scored(*score, member), Vec::new())))?;
        let by_score = builder.finish(db)?;
        if by_score.root().is_none() {
            return Ok(SortedSet { by_score, ..SortedSet::empty() });
        }
        let named = mapped(db, members, |(member, score)| (member, score_bytes(score).to_vec()))?;
        Ok(SortedSet { by_score, by_member: Some(Tree::build(db, HASH, named)?), ..SortedSet::empty() })
    }

    /// The highest nodes of its trees, and their heights.
    pub(crate) fn roots(&self) -> Vec<(u64, u8)> {
        [Some(&self.by_score), self.by_member.as_ref()].into_iter().flatten().filter_map(Tree::root).collect()
    }

    /// The tree from members to scores, where there is one.
    pub(crate) fn by_member(&self) -> Option<&Tree> {
        self.by_member.as_ref()
    }

    pub(crate) fn into_members(self) -> Option<Tree> {
        self.by_member
    }

    /// The same with nodes of its own.
    pub(crate) fn copied(mut self, db: &mut Db<'_>) -> Result<SortedSet, CommandError> {
        let by_score = if self.stores_order() { self.by_score.copied(db)? } else { self.ordered(db)? };
        let by_member = self.by_member.take().filter(|_| by_score.root().is_some()).map(|tree| tree.copied(db)).transpose()?;
        Ok(SortedSet { by_score, by_member, ..SortedSet::empty() })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<SortedSet, CommandError> {
        let ranked = bytes.strip_prefix(&[RANKED_LAYOUT]).and_then(|rest| rest.split_first_chunk());
        let (index_id, mut reader) = match ranked {
            Some((index_id, rest)) => (Some(u64::from_be_bytes(*index_id)), Reader::new(rest)),
            None => (None, body(bytes)?),
        };
        let by_score = Tree::decode(SCORES, reader.bytes().map_err(|_| damaged())?)?;
        let by_member = if reader.is_empty() { None } else { Some(Tree::decode(HASH, reader.rest())?) };
        Ok(SortedSet { by_score, by_member, index_id, ..SortedSet::empty() })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = match self.index_id {
            Some(index_id) => [&[RANKED_LAYOUT][..], &index_id.to_be_bytes()].concat(),
            None => start_body(std::iter::once(&self.by_score)),
        };
        let mut tree = Vec::with_capacity(self.by_score.leaf_bytes().map_or(0, <[u8]>::len) + 20);
        self.by_score.encode(&mut tree);
        out.reserve(tree.len() + 2);
        put_bytes(&mut out, &tree);
        if let Some(tree) = &self.by_member {
            tree.encode(&mut out);
        }
        out
    }

    /// With when it expires; none: there is no such key.
    ///
    /// # Errors
    /// `Retry`; the key holds something else.
    pub(crate) fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(SortedSet, WallMs)>, CommandError> {
        let found = db.collection(key, CollectionType::SortedSet)?;
        let Some((bytes, deadline_ms)) = found else { return Ok(None) };
        let set = SortedSet::decode(&bytes)?;
        Ok(Some((SortedSet { stored: bytes, was: set.outline(), ..set.of_key(key) }, deadline_ms)))
    }

    /// A large set needs its key to load its order into memory.
    pub(crate) fn of_key(mut self, key: &[u8]) -> SortedSet {
        if self.by_member.is_some() {
            self.key = key.to_vec();
        }
        self
    }

    pub(crate) fn len(&self) -> u64 {
        self.by_member.as_ref().map_or(self.by_score.len(), Tree::len)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn outline(&self) -> Outline {
        (self.len(), self.index_id, [self.by_score.root(), self.by_member.as_ref().and_then(Tree::root)])
    }

    /// Only nodes have changed.
    fn is_as_stored(&self) -> bool {
        let outline = self.outline();
        // An order without nodes lies in the head, where the outline does not show its changes.
        outline.2[1].is_some() && outline == self.was && (outline.2[0].is_some() || self.by_score.is_empty())
    }

    // Its order in memory.

    /// The number of its order in memory, which may not be there yet.
    pub(crate) fn index_id(&self) -> Option<u64> {
        self.index_id
    }

    /// The order is stored, too. It always is where there is no number.
    pub(crate) fn stores_order(&self) -> bool {
        self.index_id.is_none() || !self.by_score.is_empty()
    }

    /// Whether it has a tree by member. A set that fits into its head has none, however many members it has.
    pub(crate) fn is_large(&self) -> bool {
        self.by_member.is_some()
    }

    /// Gives a large set a number for its order in memory.
    pub(crate) fn set_rank_index(&mut self, index_id: u64) {
        assert!(self.is_large(), "only a large set has a rank index");
        self.index_id = Some(index_id);
    }

    /// The order is whole in memory, and need not be stored any more.
    pub(crate) fn drop_order(&mut self, db: &mut Db<'_>) {
        if let Some((id, height)) = self.by_score.root().filter(|_| self.index_id.is_some()) {
            db.drop_tree(id, height);
            self.by_score = Tree::new(SCORES);
            stress::took(Path::RankIndexed);
        }
    }

    /// Stores the order, and needs none in memory.
    pub(crate) fn settle(&mut self, db: &mut Db<'_>) -> Done {
        if !self.stores_order() {
            self.by_score = self.ordered(db)?;
        }
        if let Some(index_id) = self.index_id.take() {
            db.leave_rank_index(index_id, &self.key);
        }
        self.tidy(db);
        Ok(())
    }

    /// A long command writes trees: others may not see yet what it changes.
    fn begin_change(&mut self, db: &mut Db<'_>) -> Done {
        if self.index_id.is_some() && db.keys.is_long() { self.settle(db) } else { Ok(()) }
    }

    /// Shows the members of a large set from a place on, a page of them; the place where the next ones begin.
    pub(crate) fn members_from(&self, db: &mut Db<'_>, from: u64, count: u64, page: &mut Vec<(Vec<u8>, f64)>) -> Result<u64, CommandError> {
        let Some(tree) = &self.by_member else { return Ok(PLACES) };
        let next = tree.scan_leaves(db, from, (count, PAGE_LEAVES_MAX), &mut |item| {
            if place_of(item.first) >= from {
                page.push((item.first.to_vec(), score_of(item.second)));
            }
            Ok(())
        })?;
        Ok(if next == 0 { PLACES } else { next })
    }

    /// Makes a tree of the order that only memory has.
    fn ordered(&self, db: &mut Db<'_>) -> Result<Tree, CommandError> {
        let (mut builder, mut from, mut page) = (Builder::new(SCORES, self.len()), 0, Vec::new());
        while from < self.len() {
            let mut bytes = 0;
            self.walk(db, from, false, &mut |member, score| {
                page.push(scored(score, member));
                bytes += SCORE_BYTES + member.len();
                Ok(bytes < COPIED_BYTES_MAX)
            })?;
            from += page.len() as u64;
            if page.is_empty() || from > self.len() {
                return Err(damaged());
            }
            page.drain(..).try_for_each(|first| builder.push(db, (first, Vec::new())))?;
        }
        builder.finish(db)
    }

    // Members.

    pub(crate) fn score(&self, db: &mut Db<'_>, member: &[u8]) -> Result<Option<f64>, CommandError> {
        if let Some(tree) = &self.by_member {
            return Ok(tree.get(db, member)?.map(|score| score_of(&score)));
        }
        let mut found = None;
        self.by_score.walk(db, 0, false, &mut |item| {
            found = item.first.split_at_checked(SCORE_BYTES).filter(|(_, other)| is_same(other, member)).map(|(score, _)| score_of(score));
            Ok(found.is_none())
        })?;
        Ok(found)
    }

    /// Gives a member a score; `had` is the one that it has.
    pub(crate) fn put(&mut self, db: &mut Db<'_>, member: &[u8], score: f64, had: Option<f64>) -> Result<(), CommandError> {
        self.begin_change(db)?;
        if self.stores_order() {
            self.note_use(db);
            if let Some(had) = had {
                self.by_score.remove(db, &scored(had, member))?;
            }
            self.by_score.put(db, &scored(score, member), b"")?;
        }
        match &mut self.by_member {
            Some(tree) => drop(tree.put(db, member, &score_bytes(score))?),
            None if self.by_score.root().is_some() => {
                let members = self.range(db, 0, self.len(), false)?;
                let named = members.into_iter().map(|(member, score)| (member, score_bytes(score).to_vec())).collect();
                self.by_member = Some(Tree::build(db, HASH, named)?);
            }
            None => {}
        }
        if let Some(index_id) = self.index_id {
            db.change_rank_index((index_id, &self.key), member, had, Some(score));
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, db: &mut Db<'_>, member: &[u8], score: f64) -> Result<(), CommandError> {
        self.begin_change(db)?;
        if self.stores_order() {
            self.by_score.remove(db, &scored(score, member))?;
        }
        if let Some(tree) = &mut self.by_member {
            tree.remove(db, member)?;
        }
        if let Some(index_id) = self.index_id {
            db.change_rank_index((index_id, &self.key), member, Some(score), None);
            if self.len() < drawn(MEMBERS_LEAST) {
                return self.settle(db);
            }
        }
        self.tidy(db);
        Ok(())
    }

    /// What is small again lies in the key's cell, and needs no second tree.
    fn tidy(&mut self, db: &mut Db<'_>) {
        if self.stores_order() && self.by_score.root().is_none() {
            if let Some((id, height)) = self.by_member.as_ref().and_then(Tree::root) {
                db.drop_tree(id, height);
            }
            (self.by_member, self.index_id) = (None, None);
        }
    }

    // Its order.

    /// A large set whose order is used much gets one in memory.
    fn note_use(&self, db: &mut Db<'_>) {
        if !self.key.is_empty() {
            db.use_order(&self.key, self.len());
        }
    }

    /// How many members lie before this one, which need not be there.
    pub(crate) fn rank(&self, db: &mut Db<'_>, score: f64, member: &[u8]) -> Result<u64, CommandError> {
        self.rank_of(db, u64::from_be_bytes(score_bytes(score)), member)
    }

    /// The same of a score as a number, which need not be one.
    pub(crate) fn rank_of(&self, db: &mut Db<'_>, score: u64, member: &[u8]) -> Result<u64, CommandError> {
        let Some(index_id) = self.index_id.filter(|_| !self.stores_order()) else {
            self.note_use(db);
            return self.by_score.rank(db, &[&score.to_be_bytes()[..], member].concat());
        };
        let mut rank = 0;
        db.see_rank_index(index_id, &self.key, &mut |ranks| rank = ranks.rank(score, member))?;
        Ok(rank)
    }

    /// Shows members from a rank on, backwards if so said, until `show` says false.
    pub(crate) fn walk(&self, db: &mut Db<'_>, from: u64, is_back: bool, show: &mut Show<'_>) -> Done {
        let Some(index_id) = self.index_id.filter(|_| !self.stores_order()) else {
            self.note_use(db);
            return self.by_score.walk(db, from, is_back, &mut |item| {
                let (score, member) = item.first.split_at_checked(SCORE_BYTES).ok_or_else(damaged)?;
                show(member, score_of(score))
            });
        };
        let (mut from, len) = (from, self.len());
        while from < len {
            let (mut shown, mut bytes, mut said) = (0, 0, Ok(true));
            db.see_rank_index(index_id, &self.key, &mut |ranks| {
                ranks.walk(from, is_back, |score, member| {
                    said = show(member, score_at(score));
                    shown += 1;
                    bytes += member.len();
                    shown < SHOWN_AT_ONCE && said == Ok(true)
                });
            })?;
            db.writes.pay_for(bytes);
            if !said? {
                return Ok(());
            }
            let next = if is_back { from.checked_sub(shown as u64) } else { Some(from + shown as u64) };
            let Some(next) = next.filter(|_| shown > 0) else { return Ok(()) };
            from = next;
            db.work(SHOWN_COST)?;
        }
        Ok(())
    }

    /// Shows all members without a rank index, until `show` says false. They are in order only if the set stores its order.
    pub(crate) fn walk_stored(&self, db: &mut Db<'_>, show: &mut Show<'_>) -> Done {
        match self.by_member.as_ref().filter(|_| !self.stores_order()) {
            Some(tree) => tree.walk(db, 0, false, &mut |item| show(item.first, score_of(item.second))),
            None => self.walk(db, 0, false, show),
        }
    }

    /// Up to `count` members with their scores, from a rank on.
    pub(crate) fn range(&self, db: &mut Db<'_>, from: u64, count: u64, is_back: bool) -> Result<Vec<(Vec<u8>, f64)>, CommandError> {
        let mut found = Vec::new();
        if count == 0 {
            return Ok(found);
        }
        let mut quota = db.quota();
        self.walk(db, from, is_back, &mut |member, score| {
            quota.hold(member.len())?;
            found.push((member.to_vec(), score));
            Ok((found.len() as u64) < count)
        })?;
        Ok(found)
    }

    /// As `Tree::scan`. A small one is shown whole, in its order.
    pub(crate) fn scan(&self, db: &mut Db<'_>, from: u64, count: u64, show: &mut impl FnMut(&[u8], f64)) -> Result<u64, CommandError> {
        if let Some(tree) = &self.by_member {
            if let Some(all) = self.few_and_short(db)? {
                all.iter().for_each(|(member, score)| show(member, *score));
                return Ok(0);
            }
            return tree.scan(db, from, count, &mut |item| {
                show(item.first, score_of(item.second));
                Ok(())
            });
        }
        self.range(db, 0, self.len(), false)?.iter().for_each(|(member, score)| show(member, *score));
        Ok(0)
    }

    /// All members, if Redis would keep them in one piece.
    fn few_and_short(&self, db: &mut Db<'_>) -> Result<Option<Vec<Scored>>, CommandError> {
        let mut all = Vec::new();
        if let Some(tree) = self.by_member.as_ref().filter(|_| self.len() <= ORDERED_LEN_MAX && !self.stores_order()) {
            // A cut has no rank indexes.
            tree.walk(db, 0, false, &mut |item| {
                all.extend(is_short(item.first, b"").then(|| (item.first.to_vec(), score_of(item.second))));
                Ok(is_short(item.first, b""))
            })?;
            all.sort_by_cached_key(|(member, score)| scored(*score, member));
        } else if self.len() <= ORDERED_LEN_MAX {
            self.walk(db, 0, false, &mut |member, score| {
                all.extend(is_short(member, b"").then(|| (member.to_vec(), score)));
                Ok(is_short(member, b""))
            })?;
        }
        Ok((all.len() as u64 == self.len()).then_some(all))
    }

    /// See `Audit`. Both trees must have the same members and scores, so the sums of their hashes must be equal.
    pub(crate) fn audit(&mut self, db: &mut Db<'_>, audit: &mut Audit) -> Done {
        let (stores_order, mut sum) = (self.stores_order(), 0_u64);
        self.by_score.audit(db, audit, "members", &mut |item| {
            sum = sum.wrapping_add(hash64(item.first));
            Ok(())
        })?;
        let Some(by_member) = &mut self.by_member else { return Ok(()) };
        by_member.audit(db, audit, "members", &mut |item| {
            sum = sum.wrapping_sub(hash64(&[item.second, item.first].concat()));
            Ok(())
        })?;
        if !stores_order || sum == 0 {
            return Ok(());
        }
        audit.found("its order and its members differ");
        if audit.mends { self.rebuild(db) } else { Ok(()) }
    }

    /// Builds the set from the members of both trees. If they disagree on a score, the one that ZSCORE shows stays.
    fn rebuild(&mut self, db: &mut Db<'_>) -> Done {
        let (mut members, mut quota) = (BTreeMap::new(), db.quota());
        for tree in std::iter::once(&self.by_score).chain(&self.by_member) {
            tree.walk(db, 0, false, &mut |item| {
                let parts = if tree.shape() == SCORES { item.first.split_at_checked(SCORE_BYTES) } else { Some((item.second, item.first)) };
                let (score, member) = parts.ok_or_else(damaged)?;
                if members.insert(member.to_vec(), score_of(score)).is_none() {
                    quota.hold(member.len())?;
                }
                Ok(true)
            })?;
        }
        self.roots().into_iter().for_each(|(id, height)| db.drop_tree(id, height));
        if let Some(index_id) = self.index_id {
            db.leave_rank_index(index_id, &self.key);
        }
        *self = SortedSet::build(db, members.into_iter().collect())?;
        Ok(())
    }

    // Storing.

    /// After a change: without members there is no key. True if it has gone with that.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn save(&self, db: &mut Db<'_>, key: &[u8], deadline_ms: WallMs) -> Result<bool, CommandError> {
        if self.is_empty() {
            db.forget(key);
            return Ok(true);
        }
        if self.is_as_stored() {
            db.save_parts(key, deadline_ms);
            return Ok(false);
        }
        let bytes = self.encode();
        if bytes == self.stored {
            db.save_parts(key, deadline_ms);
        } else {
            db.save(key, CollectionType::SortedSet, bytes, deadline_ms)?;
        }
        Ok(false)
    }

    /// Stores it under a key in place of whatever is there.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn replace(&self, db: &mut Db<'_>, key: &[u8]) -> Result<(), CommandError> {
        if self.is_empty() { db.remove(key).map(|_| ()) } else { db.set_collection(key, CollectionType::SortedSet, self.encode(), 0) }
    }
}

/// The order of a sorted set. Both zeros are the same score.
pub(crate) fn by_score(one: &Scored, other: &Scored) -> std::cmp::Ordering {
    (score_bytes(one.1), &one.0).cmp(&(score_bytes(other.1), &other.0))
}
