//! Bugs that `cargo sim --regions` must find. They reach nodes only through `Io::planted`, so a serving node has none.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    VersionWithoutRegion,
    ClockNotRaised,
    OnlyFirstReplicaOwes,
    NoRelay,
    ConfirmedByOne,
    OverflowFromNow,
    RestartOwesNothing,
    NewOwnerOwesNothing,
    ResolvedByOne,
    FloorWithoutRegions,
    RefusalConfirms,
    ShippedPassesFence,
    FenceUsedTwice,
    ComparesBeforeDrained,
    TidiesAsOneRegion,
    ScanCountsAsHistory,
    EachQuorumDoesNotWait,
    LaterBatchConfirms,
    FloorBeforeArchives,
}

ringkv_base::plantable!(pub Planted);

impl Planted {
    /// Each with its name in docs/internals/regions.md.
    pub const NAMED: [(Planted, &str); 19] = [
        (Planted::VersionWithoutRegion, "version_without_region"),
        (Planted::ClockNotRaised, "clock_not_raised"),
        (Planted::OnlyFirstReplicaOwes, "only_first_replica_owes"),
        (Planted::NoRelay, "no_relay"),
        (Planted::ConfirmedByOne, "confirmed_by_one"),
        (Planted::OverflowFromNow, "overflow_from_now"),
        (Planted::RestartOwesNothing, "restart_owes_nothing"),
        (Planted::NewOwnerOwesNothing, "new_owner_owes_nothing"),
        (Planted::ResolvedByOne, "resolved_by_one"),
        (Planted::FloorWithoutRegions, "floor_without_regions"),
        (Planted::RefusalConfirms, "refusal_confirms"),
        (Planted::ShippedPassesFence, "shipped_passes_fence"),
        (Planted::FenceUsedTwice, "fence_used_twice"),
        (Planted::ComparesBeforeDrained, "compares_before_drained"),
        (Planted::TidiesAsOneRegion, "tidies_as_one_region"),
        (Planted::ScanCountsAsHistory, "scan_counts_as_history"),
        (Planted::EachQuorumDoesNotWait, "each_quorum_does_not_wait"),
        (Planted::LaterBatchConfirms, "later_batch_confirms"),
        (Planted::FloorBeforeArchives, "floor_before_archives"),
    ];

    pub const ALL: [Planted; 19] = {
        let (mut all, mut at) = ([Planted::NoRelay; 19], 0);
        while at < all.len() {
            all[at] = Planted::NAMED[at].0;
            at += 1;
        }
        all
    };

    pub fn name(self) -> &'static str {
        Planted::NAMED[self as usize].1
    }
}
