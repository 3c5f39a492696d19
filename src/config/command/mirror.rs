//! The arguments of `ringkv mirror`.

use super::{OtherLogin, path};
use crate::target::{NodeFlags, Whole};
use crate::{Refusal, parse};
use clap::{Args, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorRun {
    pub task: MirrorTask,
    /// A node of the mirror.
    pub target: Whole,
    /// Nodes of the source. A promotion has none.
    pub sources: Vec<Whole>,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum MirrorTask {
    /// Make the cluster at --host a read-only copy of SOURCE, until Ctrl-C or SIGTERM
    ///
    /// It keeps no state, and resumes where the mirror stands. While its own cluster is the source of the other one, it waits.
    Follow {
        #[command(flatten)]
        flags: FollowFlags,
        #[command(flatten)]
        catalog: CatalogFlags,
        #[command(flatten)]
        source: SourceFlags,
    },
    /// Swap the roles of SOURCE and of its mirror at --host; no write of databases or strict namespaces is lost
    ///
    /// It catches up, fences the source, replays the rest, and promotes the mirror. It also waits until linked namespaces have
    /// arrived. After a failure, run it again.
    Switch {
        /// Give up if the mirror has not caught up by then
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse::duration)]
        timeout: Duration,
        /// Switch although quorum namespaces without a link have keys, which stay in the old region
        #[arg(long)]
        leave_quorum_keys: bool,
        #[command(flatten)]
        catalog: CatalogFlags,
        #[command(flatten)]
        source: SourceFlags,
    },
    /// Let the mirror at --host take writes, because its source is lost
    Promote {
        /// Also promote a mirror that cannot finish its last changes, or a fenced source
        #[arg(long)]
        force: bool,
        /// Let the archivers of this cluster go on with the source's archives; it can be given later, too
        #[arg(long)]
        take_archive: bool,
        /// Only rehearse: the source is never fenced, and keeps its archives
        #[arg(long, conflicts_with_all = ["force", "take_archive"])]
        rehearse: bool,
    },
    /// Compare all keys of the mirror at --host with those of SOURCE, at one moment, while both serve
    Verify {
        #[command(flatten)]
        source: SourceFlags,
    },
}

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct FollowFlags {
    /// If the mirror needs a base now, delete its databases, strict keys and functions first
    #[arg(long)]
    pub replace: bool,
    /// End once the mirror has caught up
    #[arg(long)]
    pub once: bool,
    /// The mirror's name in the status and the metrics [default: the address of its first node]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// The folder in which a lost source saves the changes that its mirror never got
    #[arg(long, value_name = "D", default_value = ".", value_parser = path())]
    pub unreplayed_dir: PathBuf,
}

#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatalogFlags {
    /// Do not copy users
    #[arg(long)]
    pub no_users: bool,
    /// Do not copy the settings that CONFIG GET shows
    #[arg(long)]
    pub no_settings: bool,
}

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct SourceFlags {
    /// Nodes of the other cluster, as in 10.1.0.5:7400,10.1.0.6:7400
    source: String,
    /// Log in at SOURCE as this user [default: as at the mirror]
    #[arg(long, value_name = "NAME")]
    source_user: Option<String>,
    /// File with the secret or password for SOURCE [default: as at the mirror]
    #[arg(long, value_name = "FILE", value_parser = path())]
    source_secret_file: Option<PathBuf>,
    /// Connect to SOURCE with TLS, and trust the CAs of this system
    #[arg(long)]
    source_tls: bool,
    /// Connect to SOURCE with TLS, and trust this CA [default: as at the mirror]
    #[arg(long, value_name = "FILE", value_parser = path())]
    source_tls_ca: Option<PathBuf>,
    /// Connect to SOURCE without TLS
    #[arg(long, conflicts_with_all = ["source_tls", "source_tls_ca"])]
    source_plain: bool,
}

impl SourceFlags {
    /// What is not set for the source is as for the mirror.
    fn resolve(&self, mirror: &Whole) -> Result<Vec<Whole>, Refusal> {
        let login = OtherLogin {
            other_user: self.source_user.clone(),
            other_secret_file: self.source_secret_file.clone(),
            other_tls: self.source_tls,
            other_tls_ca: self.source_tls_ca.clone(),
            other_plain: self.source_plain,
        };
        login.nodes("source", &self.source, mirror)
    }
}

#[derive(Args)]
#[command(mut_args(|arg| arg.global(true).help_heading("Mirror")))]
pub(super) struct MirrorFlags {
    #[command(subcommand)]
    task: MirrorTask,
    #[command(flatten)]
    target: NodeFlags,
}

impl MirrorFlags {
    pub(super) fn resolve(self) -> Result<MirrorRun, Refusal> {
        let target = super::whole(self.target)?;
        let sources = match &self.task {
            MirrorTask::Follow { source, .. } | MirrorTask::Switch { source, .. } | MirrorTask::Verify { source } => {
                source.resolve(&target)?
            }
            MirrorTask::Promote { .. } => Vec::new(),
        };
        Ok(MirrorRun { task: self.task, target, sources })
    }
}
