//! `ringkv archive`, and `restore` and `verify` of an archive. `ringkv_feed::archive` has the rules and the terms.
//!
//! | file | job |
//! | --- | --- |
//! | `storage` | the names of objects; reading and writing them |
//! | `archiver` | appends the feed to the log |
//! | `tracker` | gathers the cells of quorum namespaces for the archiver |
//! | `upkeep` | takes bases and prunes, beside the archiver |
//! | `restore` | loads a base, and replays the log |
//! | `namespaces` | the part of a restore that loads cells |
//! | `inspect` | `--list`, `--find` and `verify` |
//! | `progress` | lines about long work |

mod archiver;
mod inspect;
mod namespaces;
mod progress;
mod restore;
mod storage;
mod tracker;
mod upkeep;

use crate::local::Screen;
pub use inspect::verify;
pub use restore::restore;
use ringkv_client::ClientConfig;
use ringkv_config::command::{ArchiveRun, Recovery, Selection};
use std::path::Path;
use storage::Archive;
pub use storage::is_archive;

/// Some flags of `restore` are only for archives, and some only for files.
pub fn check_flags(place: &Path, selection: &Selection, recovery: &Recovery) -> Result<(), String> {
    match is_archive(place) {
        true if *selection != Selection::default() => {
            Err("an archive is restored whole; restore it into a spare node, and select from a backup of that node".to_owned())
        }
        false if *recovery != Recovery::default() => {
            Err(format!("{} is no archive, so --at, --before, --replace, --quorum, --base and --endpoint do not apply", place.display()))
        }
        _ => Ok(()),
    }
}

/// Returns its last sentence. `print` takes the lines of `--list` and `--find`.
pub fn run(run: &ArchiveRun, config: &ClientConfig, print: fn(&str), screen: Screen) -> Result<String, String> {
    let open = || Archive::open(&run.archive, &run.endpoint);
    match &run.find {
        Some(pattern) => {
            let times = run.since.unwrap_or(0)..=run.until.unwrap_or(u64::MAX);
            inspect::find(&open()?, pattern.as_encoded_bytes(), times, print, screen.warn)
        }
        None if run.list => inspect::list(&open()?, print),
        None => archiver::run(run, config, screen),
    }
}
