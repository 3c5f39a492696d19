//! Which releases of other nodes this one works with.

/// The oldest release that may run beside this one. It speaks the protocols of all earlier ones, too.
pub const OLDEST: &str = "0.1.3";
const OLDEST_COMMIT: &str = "02dbed85";

/// None: the release is not known.
fn numbers_of(release: &str) -> Option<Vec<u64>> {
    release.split(['.', '-', '+']).take(3).map(|number| number.parse().ok()).collect()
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
    /// See `Network::are_all_upgraded`.
    pub are_all_upgraded: bool,
}

impl Releases {
    /// A release that is not known is empty.
    pub fn of<'a>(mut nodes: impl Iterator<Item = (u64, &'a str)> + Clone) -> Releases {
        Releases {
            outdated: nodes.clone().filter(|(_, release)| is_outdated(release)).map(|(node, _)| node).collect(),
            are_all_upgraded: nodes.all(|(_, release)| numbers_of(release) > numbers_of(OLDEST)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_compare_by_number_and_an_unknown_one_is_neither_old_nor_new() {
        for (release, outdated, are_all_upgraded) in [
            ("0.1.0", vec![2], false),
            ("0.1.2", vec![2], false),
            ("0.1.3", vec![], false),
            ("", vec![], false),
            ("0.1.10-rc1", vec![], true),
        ] {
            let nodes = [(1, env!("CARGO_PKG_VERSION")), (2, release)];
            assert_eq!(Releases::of(nodes.into_iter()), Releases { outdated, are_all_upgraded }, "{release}");
        }
    }
}
