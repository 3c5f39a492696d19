//! Different members that a command gathers from several sets, each with a score.

use crate::db::quota::Quota;
use crate::db::{CommandError, Db};
use crate::sorted_sets::Scored;
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Room for more members is taken only as the quota grants it.
const RESERVED_MAX: u64 = 16 * 1024;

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
    /// It will get `least` members or more.
    pub(crate) fn new(db: &Db<'_>, least: u64) -> Gathered {
        let expected = least.min(RESERVED_MAX) as usize;
        Gathered {
            members: Vec::with_capacity(expected),
            index: HashTable::with_capacity(expected),
            seed: db.writes.seed,
            quota: db.quota(),
        }
    }

    pub(crate) fn into_members(self) -> Vec<Scored> {
        self.members
    }

    /// Adds a new member. For one that is there already, gives the score that it has.
    ///
    /// # Errors
    /// The members take too much memory.
    pub(crate) fn add(&mut self, member: &[u8], score: f64) -> Result<Option<&mut f64>, CommandError> {
        let half = xxh3_64_with_seed(member, self.seed) as u32;
        let is_it = |(other, at): &(u32, u32)| *other == half && self.members[*at as usize].0 == member;
        if let Some((_, at)) = self.index.find(widened(half), is_it) {
            return Ok(Some(&mut self.members[*at as usize].1));
        }
        self.quota.hold(member.len())?;
        let at = u32::try_from(self.members.len()).map_err(|_| "ERR too many members")?;
        self.index.insert_unique(widened(half), (half, at), |(half, _)| widened(*half));
        self.members.push((member.to_vec(), score));
        Ok(None)
    }
}
