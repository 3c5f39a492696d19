//! The flags of `restore` and `snapshot`.

use super::database_number;
use clap::Args;
use std::ffi::OsString;

// The part of a backup that is restored. A doc comment here would replace that of the command.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Restore only the keys of this database
    #[arg(long, value_name = "N", value_parser = database_number())]
    pub database: Option<u8>,
    /// Put them into this database instead
    #[arg(long, value_name = "N", value_parser = database_number(), requires = "database")]
    pub into: Option<u8>,
    /// Restore only this namespace
    #[arg(long, value_name = "NAME", conflicts_with = "database")]
    pub namespace: Option<String>,
    /// Restore only the keys that match this pattern, as in KEYS
    #[arg(long = "match", value_name = "PATTERN")]
    pub pattern: Option<OsString>,
}

#[derive(Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotFlags {
    /// Take one on every node, with all databases at one moment
    #[arg(long)]
    pub cluster: bool,
    /// As --cluster, but add the time to the name, and then remove all but the last N of that name
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub keep: Option<u16>,
    /// Remove the snapshot from every node instead
    #[arg(long, conflicts_with = "keep")]
    pub remove: bool,
}
