//! The ids of tree nodes and rank indexes. A crossing command holds nodes of several partitions, so no two partitions give the same id.
//!
//! On a single node an id is a value of the core's clock, and these clocks never meet. The clocks of a cluster's groups do. So once a
//! database is spread there, an id has its group in it.

use ringkv_base::record::Version;
use ringkv_base::time::WallMs;
use ringkv_cluster::groups::GroupId;
use ringkv_engine::Engine;

/// Ids from here on name a group.
pub(crate) const GROUP_IDS_FROM: u64 = 1 << 63;
/// Such an id has no room for these low bits of the clock.
const GAP: u64 = 63;
const CLOCK_BITS: u32 = 51;
const CLOCK_MASK: u64 = (1 << CLOCK_BITS) - 1;

/// A new id. `group` counts only in a cluster.
pub(crate) fn new_id(engine: &Engine, group: GroupId, now_ms: WallMs) -> u64 {
    let hlc = engine.stamp(now_ms).hlc();
    if !engine.has_journal() || !engine.has_partitions() {
        return hlc;
    }
    engine.observe(Version::put(hlc | GAP, 0));
    group_id(group, hlc)
}

fn group_id(group: GroupId, hlc: u64) -> u64 {
    debug_assert!(group < 1 << (63 - CLOCK_BITS));
    GROUP_IDS_FROM | u64::from(group) << CLOCK_BITS | (hlc / (GAP + 1)) & CLOCK_MASK
}

/// Whether this core or group may have given an id after its clock showed `hlc`.
pub(crate) fn is_given_since(id: u64, group: GroupId, hlc: u64) -> bool {
    if id < GROUP_IDS_FROM {
        return id >= hlc;
    }
    let first = group_id(group, hlc);
    // The clock's bits wrap after 69 years. Until then a higher id is always later: a new group's clock jumps from 0 to today.
    let is_later = hlc / (GAP + 1) <= CLOCK_MASK && id >= first;
    id >> CLOCK_BITS == first >> CLOCK_BITS && (is_later || id.wrapping_sub(first) & CLOCK_MASK <= CLOCK_MASK / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_ids_of_the_same_clock_count_as_given_since() {
        let wraps_at = (GAP + 1) << CLOCK_BITS;
        for hlc in [1 << 56, wraps_at - 1, wraps_at] {
            assert!(is_given_since(hlc, 0, hlc) && !is_given_since(hlc - 1, 0, hlc));
            assert!(is_given_since(group_id(300, hlc), 300, hlc) && is_given_since(group_id(300, hlc + 1_000), 300, hlc));
            assert!(!is_given_since(group_id(300, hlc - 1_000), 300, hlc));
            assert!(!is_given_since(group_id(301, hlc + 1_000), 300, hlc));
        }
    }

    #[test]
    fn ids_of_any_year_count_as_given_since_the_clock_of_a_new_group() {
        let wraps_at = (GAP + 1) << CLOCK_BITS;
        for hlc in (1..32).map(|step| wraps_at / 16 * step) {
            assert!(is_given_since(group_id(300, hlc), 300, 3), "{hlc}");
            assert!(!is_given_since(group_id(301, hlc), 300, 3), "{hlc}");
        }
    }
}
