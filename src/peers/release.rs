//! Which releases of other nodes this one works with.

use ringkv_base::limits::{
    CLUSTER_VERSION, FEED_VERSION, GROUP_REPLICAS_VERSION, NEW_TYPES_VERSION, PORT_CHOICE_VERSION, STREAM_INDEXES_VERSION, TENANTS_VERSION,
};

/// The oldest release that may run beside this one. Older clusters pass through it.
pub const OLDEST: &str = "0.1.9";
const OLDEST_COMMIT: &str = "4de23035";

/// The three numbers of a release.
pub type Release = [u64; 3];
/// Each cluster version with the first release that knows it.
const VERSIONS: [(u16, Release); 6] = [
    (NEW_TYPES_VERSION, [0, 1, 6]),
    (STREAM_INDEXES_VERSION, [0, 1, 10]),
    (GROUP_REPLICAS_VERSION, [0, 1, 12]),
    (FEED_VERSION, [0, 1, 13]),
    (PORT_CHOICE_VERSION, [0, 1, 15]),
    (TENANTS_VERSION, [0, 1, 16]),
];
/// The first release that reports its load and health to other nodes. Status asks each such node, also during an upgrade.
pub const VITALS: Release = [0, 1, 12];

/// The newest cluster version that a release knows. An unknown release may know only the first.
fn version_of(release: &str) -> u16 {
    VERSIONS.iter().rfind(|(_, first)| Some(*first) <= numbers_of(release)).map_or(1, |(version, _)| *version)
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
    /// All of them know this cluster version. A node that has been down since this one started has an unknown release.
    pub version: u16,
}

impl Releases {
    /// A release that is not known is empty.
    pub fn of<'a>(nodes: impl Iterator<Item = (u64, &'a str)> + Clone) -> Releases {
        Releases {
            outdated: nodes.clone().filter(|(_, release)| is_outdated(release)).map(|(node, _)| node).collect(),
            version: nodes.map(|(_, release)| version_of(release)).min().unwrap_or(CLUSTER_VERSION),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_known_from_its_first_release_on() {
        let known = |release| [2, 3].map(|version| Releases::of([(1, release)].into_iter()).version >= version);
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
            assert_eq!((releases.outdated, releases.version >= STREAM_INDEXES_VERSION), (outdated, are_all_upgraded), "{release}");
        }
    }
}
