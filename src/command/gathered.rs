//! Different members that a command gathers from several sets, each with a score.

use super::db::{CommandError, Db};
use super::quota::Quota;
use super::sorted_sets::Scored;
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Members in the order in which they were first added.
pub(crate) struct Gathered {
    members: Vec<Scored>,
    /// Half of each member's hash, so that the table grows without a look at the members, and its place.
    index: HashTable<(u32, u32)>,
    /// Of the hashes, so that no client can choose members that collide.
    seed: u64,
    quota: Quota,
}

fn widened(half: u32) -> u64 {
    u64::from(half) << 32 | u64::from(half)
}

impl Gathered {
    pub(crate) fn new(db: &Db<'_>) -> Gathered {
        Gathered { members: Vec::new(), index: HashTable::new(), seed: db.writes.seed, quota: db.quota() }
    }

    pub(crate) fn members(&self) -> &[Scored] {
        &self.members
    }

    pub(crate) fn into_members(self) -> Vec<Scored> {
        self.members
    }

    fn hash(&self, member: &[u8]) -> u32 {
        xxh3_64_with_seed(member, self.seed) as u32
    }

    /// Where a member stands in `members`.
    pub(crate) fn place(&self, member: &[u8]) -> Option<usize> {
        let half = self.hash(member);
        let is_it = |(other, at): &(u32, u32)| *other == half && self.members[*at as usize].0 == member;
        self.index.find(widened(half), is_it).map(|(_, at)| *at as usize)
    }

    /// Adds a new member. For one that is there already, gives the score that it has.
    ///
    /// # Errors
    /// The members take too much memory.
    pub(crate) fn add(&mut self, member: &[u8], score: f64) -> Result<Option<&mut f64>, CommandError> {
        if let Some(at) = self.place(member) {
            return Ok(Some(&mut self.members[at].1));
        }
        self.quota.hold(member.len())?;
        let (half, at) = (self.hash(member), u32::try_from(self.members.len()).map_err(|_| "ERR too many members")?);
        self.index.insert_unique(widened(half), (half, at), |(half, _)| widened(*half));
        self.members.push((member.to_vec(), score));
        Ok(None)
    }
}
