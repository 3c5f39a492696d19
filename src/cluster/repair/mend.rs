//! The rules by which a replica gets back a range that it has lost to damage (M5 and M6 in `docs/internals/replication.md`).
//!
//! The other owners are its *witnesses*. Each lists all that it has in the range, tombstones included, and tells its floor. A witness is
//! *sound* unless it has lost the same tokens.

use crate::quorum::majority;
use ringkv_base::record::{Body, Record, Version};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Witness {
    /// From before its list was made.
    pub floor: Version,
    pub is_sound: bool,
}

/// What the witnesses that have answered are good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// They must have each acknowledged write.
    Enough,
    /// An owner that has not answered may have more.
    TooFew,
    /// All have answered, and a write may have been only on replicas that have lost it. Only the operator can give that up (I8).
    Unproven,
}

/// M5. No lost cell was newer than `newest`. Of the vnode's `owners`, `silent` have not answered and may still do so.
pub fn weigh(witnesses: &[Witness], owners: usize, silent: usize, newest: Version) -> Evidence {
    let sound = || witnesses.iter().filter(|witness| witness.is_sound);
    // Each replica has all that lies below a floor (G2).
    let is_old = sound().any(|witness| witness.floor >= newest);
    // A write is sure to be only on enough owners to meet every majority. After one of three owners has left, that is one of two.
    if is_old || sound().count() >= majority(owners) {
        Evidence::Enough
    } else if silent > 0 {
        Evidence::TooFew
    } else {
        Evidence::Unproven
    }
}

/// What to do at one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Store the cells of these witnesses.
    Fetch(Vec<usize>),
    /// Store a tombstone of this version.
    Bury(Version),
}

fn has_value(cell: &Record<'_>) -> bool {
    !matches!(cell.body, Body::Tombstone | Body::Silent)
}

/// Decides from cells without their payloads. `theirs` has one entry for each witness.
pub fn step(ours: Option<Record<'_>>, theirs: &[Option<Record<'_>>], witnesses: &[Witness]) -> Step {
    let value = |cell: &Option<Record<'_>>| cell.map_or((Version::ZERO, false), |cell| (cell.version, has_value(&cell)));
    let deadline = |cell: &Option<Record<'_>>| cell.map_or(Version::ZERO, |cell| cell.expiry.version);
    let newest = theirs.iter().map(value).fold(value(&ours), Ord::max);
    let sound = || theirs.iter().zip(witnesses).filter(|(_, witness)| witness.is_sound);
    // M6: its tombstone was in the bad block, and the others have dropped theirs.
    if let Some(floor) = sound().map(|(_, witness)| witness.floor).max().filter(|floor| *floor > newest.0)
        && sound().all(|(cell, _)| value(cell).0 < newest.0)
    {
        return match value(&ours) {
            (version, true) => Step::Bury(Version::put(version.hlc() + 1, 0).min(floor)),
            _ => Step::Fetch(Vec::new()),
        };
    }
    // The head of a large string says nothing of its chunks.
    let may_lack_chunks = matches!(ours, Some(Record { body: Body::Chunked { .. }, .. }));
    let with_value = (0..theirs.len()).filter(|at| value(&theirs[*at]) == newest && (newest > value(&ours) || may_lack_chunks));
    let with_value = with_value.max_by_key(|at| witnesses[*at].is_sound);
    let known = deadline(&ours).max(deadline(&with_value.and_then(|at| theirs[at])));
    let with_deadline = (0..theirs.len()).filter(|at| deadline(&theirs[*at]) > known).max_by_key(|at| deadline(&theirs[*at]));
    Step::Fetch(with_value.into_iter().chain(with_deadline).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::record::join;

    fn at(hlc: u64) -> Version {
        Version::put(hlc, 0)
    }

    #[test]
    fn recent_writes_need_a_majority_of_witnesses_and_old_ones_one_sound_witness() {
        let [sound, damaged] = [true, false].map(|is_sound| Witness { floor: at(10), is_sound });
        assert_eq!(weigh(&[sound], 3, 1, at(9)), Evidence::Enough);
        assert_eq!(weigh(&[sound], 3, 1, at(11)), Evidence::TooFew);
        assert_eq!(weigh(&[sound, damaged], 3, 0, at(11)), Evidence::Unproven);
        assert_eq!(weigh(&[sound], 3, 0, at(11)), Evidence::Unproven);
        assert_eq!(weigh(&[sound], 2, 0, at(11)), Evidence::Unproven, "a third owner that has left may have had the other copy");
        assert_eq!(weigh(&[sound], 2, 0, at(9)), Evidence::Enough);
        assert_eq!(weigh(&[sound, sound], 4, 1, at(11)), Evidence::TooFew);
        assert_eq!(weigh(&[sound, sound, damaged], 5, 1, at(11)), Evidence::TooFew);
        assert_eq!(weigh(&[sound, sound, sound], 5, 1, at(11)), Evidence::Enough);
        assert_eq!(weigh(&[damaged], 3, 1, at(9)), Evidence::TooFew);
        assert_eq!(weigh(&[damaged, damaged], 3, 0, at(9)), Evidence::Unproven);
    }

    /// Each history of three writes, each floor, and each set of them that two damaged replicas have left.
    #[test]
    fn a_mended_replica_shows_what_the_sound_one_does() {
        for (kinds, floor, left) in (0..27).flat_map(|kinds| (0..4 * 64).map(move |rest| (kinds, at(5 + rest / 64 * 10), rest % 64))) {
            let write = |number: u32| {
                let version = at(u64::from(number + 1) * 10);
                [Record::value(version, b""), Record::tombstone(version), Record::expire(version, 1 << 50)][kinds / 3usize.pow(number) % 3]
            };
            let with = |set: u64| (0..3).filter(|number| set >> number & 1 == 1).map(write).reduce(join);
            let (ours, sound) = (with(left), with(7).filter(|cell| has_value(cell) || cell.newest() > floor));
            let theirs = [with(left >> 3), sound];
            let added = match step(ours, &theirs, &[false, true].map(|is_sound| Witness { floor, is_sound })) {
                Step::Fetch(from) => from.into_iter().map(|from| theirs[from].unwrap()).collect(),
                Step::Bury(version) => vec![Record::tombstone(version)],
            };
            let mended = ours.into_iter().chain(added).reduce(join);
            assert_eq!(mended.filter(has_value), sound.filter(has_value), "{ours:?} with {theirs:?} at {floor:?}");
        }
    }
}
