//! `ringkv mirror`: keeps a cluster a copy of another one, and changes their roles. `ringkv_feed::switch` decides each step.
//!
//! | file | job |
//! | --- | --- |
//! | `pair` | the links to both clusters; reading and applying pages |
//! | `follow`, `switch`, `verify` | the commands; `switch` also has the promotion |
//! | `base` | the first copy |
//! | `catalog` | users, settings and namespaces, which the feed does not carry |
//! | `reports` | lag and progress, for both clusters |
//! | `unreplayed` | the file with the last changes of a lost source |

mod base;
mod catalog;
mod follow;
mod pair;
mod reports;
mod switch;
mod unreplayed;
mod verify;

use crate::backup::Extras;
use crate::feed::service::{exit_code, until_signal};
use crate::local::Screen;
use pair::Clusters;
pub(crate) use pair::show_every;
use ringkv_client::ClientConfig;
use ringkv_config::command::{CatalogFlags, MirrorTask};

/// `own` leads to the mirror, and `source` to some nodes of the other cluster. Returns the exit code.
pub fn run(task: MirrorTask, own: &ClientConfig, source: &ClientConfig, screen: Screen, is_terminal: bool) -> i32 {
    let clusters = |flags: CatalogFlags| {
        let extras = Extras { users: !flags.no_users, settings: !flags.no_settings };
        Clusters { own: own.clone(), other: source.clone(), extras, screen, is_terminal }
    };
    match task {
        MirrorTask::Follow { flags, catalog, .. } => {
            let clusters = clusters(catalog);
            until_signal(screen, flags.once, move || follow::run(&clusters, flags))
        }
        MirrorTask::Switch { timeout, leave_quorum_keys, catalog, .. } => {
            exit_code(screen, switch::run(&clusters(catalog), timeout, leave_quorum_keys))
        }
        MirrorTask::Promote { rehearse: true, .. } => exit_code(screen, switch::rehearse(own, screen)),
        MirrorTask::Promote { force, take_archive, .. } => exit_code(screen, switch::promote(own, force, take_archive, screen)),
        MirrorTask::Verify { .. } => exit_code(screen, verify::run(&clusters(CatalogFlags::default()))),
    }
}
