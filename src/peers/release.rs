//! Which releases of other nodes this one works with.

use ringkv_base::limits::{FEED_VERSION, GROUP_REPLICAS_VERSION, NEW_TYPES_VERSION, PORT_CHOICE_VERSION, STREAM_INDEXES_VERSION};

/// The oldest release that may run beside this one. Older clusters pass through it.
pub const OLDEST: &str = "0.1.9";
const OLDEST_COMMIT: &str = "4de23035";

/// The three numbers of a release.
pub type Release = [u64; 3];
/// Each cluster version with the first release that knows it.
const VERSIONS: [(u16, Release); 5] = [
    (NEW_TYPES_VERSION, [0, 1, 6]),
    (STREAM_INDEXES_VERSION, [0, 1, 10]),
    (GROUP_REPLICAS_VERSION, [0, 1, 12]),
    (FEED_VERSION, [0, 1, 13]),
    (PORT_CHOICE_VERSION, [0, 1, 15]),
];
/// The first release that knows `masters::replica_id`.
pub const REPLICA_SHARES: Release = [0, 1, 10];
/// The first release whose leaders deduplicate native calls by their ids.
pub const CALL_IDS: Release = [0, 1, 12];
/// The first release that reports its load and health to other nodes.
pub const VITALS: Release = [0, 1, 12];

/// The first release whose followers load their caches before a hand-over.
pub const WARM_UPS: Release = [0, 1, 12];

/// The oldest release among the other nodes. A node that has been down since this one started has an unknown release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Oldest {
    pub known: Option<Release>,
    pub has_unknown: bool,
    /// No node runs an earlier release, also none that is down: the cluster's version refuses those.
    pub floor: Release,
}

impl Oldest {
    pub(crate) fn at_version(self, version: u16) -> Oldest {
        let floor = VERSIONS.iter().rfind(|(known, _)| *known <= version).map(|(_, release)| *release);
        Oldest { floor: floor.unwrap_or_default(), ..self }
    }

    /// Whether a node is known to run an earlier release. Check this before sending a new message.
    pub fn is_before(self, release: Release) -> bool {
        self.known.is_some_and(|known| known < release)
    }

    /// Whether all nodes are known to run this release or a later one. Check this before writing a new format.
    pub fn has_reached(self, release: Release) -> bool {
        (!self.has_unknown || self.floor >= release) && !self.is_before(release)
    }

    /// Whether all nodes are known to run a release that has this cluster version.
    pub(crate) fn knows(self, version: u16) -> bool {
        VERSIONS.iter().any(|(known, release)| *known >= version && self.has_reached(*release))
    }
}

/// None: the release is not known.
pub fn numbers_of(release: &str) -> Option<Release> {
    release.split(['.', '-', '+']).take(3).map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

/// Whether a release is known, and older than `OLDEST`.
pub fn is_outdated(release: &str) -> bool {
    numbers_of(release).is_some() && numbers_of(release) < numbers_of(OLDEST)
}

/// What an operator is told about a node with such a release.
pub fn too_old() -> String {
    format!(
        "it runs a release before {OLDEST}. Upgrade every node to {OLDEST} (commit {OLDEST_COMMIT}) first, or stop all older nodes and \
         upgrade them at once"
    )
}

/// What a node knows of the releases of the others.
#[derive(Debug, PartialEq, Eq)]
pub struct Releases {
    pub outdated: Vec<u64>,
    pub oldest: Oldest,
}

impl Releases {
    /// A release that is not known is empty.
    pub fn of<'a>(mut nodes: impl Iterator<Item = (u64, &'a str)> + Clone) -> Releases {
        Releases {
            outdated: nodes.clone().filter(|(_, release)| is_outdated(release)).map(|(node, _)| node).collect(),
            oldest: Oldest {
                known: nodes.clone().filter_map(|(_, release)| numbers_of(release)).min(),
                has_unknown: nodes.any(|(_, release)| numbers_of(release).is_none()),
                floor: Release::default(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_known_from_its_first_release_on() {
        let known = |release| [2, 3].map(|version| Releases::of([(1, release)].into_iter()).oldest.knows(version));
        assert_eq!(["", "0.1.5", "0.1.9", "0.1.10"].map(known), [[false, false], [false, false], [true, false], [true, true]]);
    }

    #[test]
    fn releases_compare_by_number_and_an_unknown_one_is_neither_old_nor_new() {
        for (release, outdated, are_all_upgraded) in [
            ("0.1.0", vec![2], false),
            ("0.1.8", vec![2], false),
            ("0.1.9", vec![], false),
            ("", vec![], false),
            ("0.1.10-rc1", vec![], true),
        ] {
            let nodes = [(1, env!("CARGO_PKG_VERSION")), (2, release)];
            let releases = Releases::of(nodes.into_iter());
            assert_eq!((releases.outdated, releases.oldest.has_reached(REPLICA_SHARES)), (outdated, are_all_upgraded), "{release}");
        }
    }
}
