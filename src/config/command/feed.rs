//! The arguments of `ringkv feed`.

use super::database_number;
use crate::Refusal;
use crate::parse::{self, Size};
use crate::target::{NodeFlags, Whole};
use clap::{Args, Subcommand};
use std::ffi::OsString;
use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedRun {
    pub task: FeedTask,
    pub target: Whole,
}

#[derive(Subcommand, Clone, Debug, PartialEq, Eq)]
pub enum FeedTask {
    /// Record all changes of databases and strict namespaces, or change the limits
    On {
        /// How long changes are kept, as in 6h or 7d [default: as it is; 24h at first]
        #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
        keep: Option<Duration>,
        /// The most disk space for them, as in 20GiB; 0 is a tenth of the disk [default: as it is; 0 at first]
        #[arg(long, value_name = "SIZE", value_parser = bytes)]
        bytes: Option<u64>,
    },
    /// Stop recording, and drop the feed; mirrors and archives then need a new base
    Off,
    /// Print the role of the cluster, the range of its feed, and its mirrors and archives
    Status {
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Remove a mirror or an archive from the status, the metrics and the alerts
    Forget {
        #[arg(value_parser = ["mirror", "archive"])]
        kind: String,
        /// As `feed status` prints it
        name: String,
    },
    /// Copy changes into an ordinary stream, for consumer groups, until Ctrl-C or SIGTERM
    Copy(CopyFlags),
}

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct CopyFlags {
    /// The key of the stream. The copy resumes after its last id
    pub stream: OsString,
    /// Copy the values of this quorum namespace instead, with their versions, at least once; the present ones come first
    #[arg(long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// Copy only changes with a key that matches this pattern, as in KEYS
    #[arg(long = "match", value_name = "PATTERN")]
    pub pattern: Option<OsString>,
    /// The database of the stream
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = database_number())]
    pub database: u8,
    /// Begin after this id, unless the stream is further; 0 is the oldest change [default for a new stream: now]
    #[arg(long, value_name = "ID")]
    pub after: Option<String>,
    /// Trim the stream to about this many entries
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub maxlen: Option<u32>,
    /// End once the copy has caught up
    #[arg(long)]
    pub once: bool,
}

fn bytes(text: &str) -> Result<u64, String> {
    if let Ok(Size::Bytes(bytes)) = parse::size(text) { Ok(bytes) } else { Err(format!("`{text}` is no size; write 256MiB or 20G")) }
}

#[derive(Args)]
#[command(mut_args(|arg| arg.global(true).help_heading("Node")))]
pub(super) struct FeedFlags {
    #[command(subcommand)]
    task: FeedTask,
    #[command(flatten)]
    target: NodeFlags,
}

impl FeedFlags {
    pub(super) fn resolve(self) -> Result<FeedRun, Refusal> {
        Ok(FeedRun { task: self.task, target: super::whole(self.target)? })
    }
}
