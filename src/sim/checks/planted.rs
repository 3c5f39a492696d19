//! What the directed tests of planted bugs share.

use ringkv_base::prng::seeds;
use std::fmt::Debug;

/// Runs a script twice with a world's seed. It must pass without the bug. With the bug, its complaint must contain `broken`.
pub(crate) fn assert_breaks<B: Copy + Debug>(bug: B, broken: &str, script: impl Fn(u64, Option<B>) -> Result<(), String>) {
    for seed in seeds(1) {
        let found = [None, Some(bug)].map(|planted| script(seed, planted));
        assert!(matches!(&found, [Ok(()), Err(why)] if why.contains(broken)), "{bug:?}, seed {seed}: {found:?}");
    }
}
