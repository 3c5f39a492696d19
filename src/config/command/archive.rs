//! The flags of `ringkv archive`, and those that `restore` and `verify` have for an archive.

use super::{moment, path};
use crate::parse;
use clap::Args;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

// Doc comments on these types would replace those of the commands.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    /// The S3 server of an archive, as in https://s3.example.com [default: $AWS_ENDPOINT_URL, or Amazon's]
    #[arg(long = "endpoint", value_name = "URL")]
    pub url: Option<String>,
}

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct ArchiveRun {
    /// A folder, or s3://BUCKET/PREFIX with the usual AWS_ variables
    #[arg(value_parser = path())]
    pub archive: PathBuf,
    #[command(flatten)]
    pub endpoint: Endpoint,
    /// How far back a restore must reach; older objects are removed. The archive remembers it, and begins with 7d
    #[arg(long, value_name = "DURATION", default_value = "same", value_parser = keep)]
    pub keep: Duration,
    /// The time between full backups
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = with_unit)]
    pub base_every: Duration,
    /// Also log this quorum namespace, so that it can be restored to any moment; may be repeated
    #[arg(long = "namespace", value_name = "NAME", conflicts_with_all = ["list", "find"])]
    pub namespaces: Vec<String>,
    /// Log all quorum namespaces, also later ones
    #[arg(long, conflicts_with_all = ["namespaces", "list", "find"])]
    pub all_namespaces: bool,
    /// Go on with an archive that another cluster has written, or whose last changes this cluster lacks
    #[arg(long)]
    pub take_over: bool,
    /// Do not save users and the hashes of their passwords
    #[arg(long)]
    pub no_users: bool,
    /// Do not save the settings that CONFIG GET shows
    #[arg(long)]
    pub no_settings: bool,
    /// Only print the times that can be restored
    #[arg(long, conflicts_with = "find")]
    pub list: bool,
    /// Only print the changes, with their ids, whose command or key matches, as in flushall or 'order:*'
    #[arg(long, value_name = "PATTERN")]
    pub find: Option<OsString>,
    /// Search from this time on, as in 14:05 or '2h ago'
    #[arg(long, value_name = "TIME", requires = "find", value_parser = moment::parse)]
    pub since: Option<u64>,
    /// Search up to this time
    #[arg(long, value_name = "TIME", requires = "find", value_parser = moment::parse)]
    pub until: Option<u64>,
}

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Restore an archive up to this time, as in '2027-01-31 14:05:09', 13:05Z or '10m ago' [default: its newest moment]
    #[arg(long, value_name = "TIME", value_parser = time_and_words)]
    pub at: Option<(u64, String)>,
    /// Restore an archive up to just before this change; `ringkv archive --find` prints ids
    #[arg(long, value_name = "ID", conflicts_with = "at", value_parser = change_id)]
    pub before: Option<(u64, u64)>,
    /// Delete all keys of databases and strict namespaces, and all functions, before an archive is restored
    #[arg(long)]
    pub replace: bool,
    /// Keep all quorum namespaces, replace the logged ones, or also put the base's keys over the others [default: restore, if empty]
    #[arg(long, value_name = "WHAT", value_parser = ["keep", "logged", "restore"])]
    pub quorum: Option<String>,
    /// Begin with this base of the archive [default: the last one before the moment]
    #[arg(long, value_name = "NAME")]
    pub base: Option<String>,
    #[command(flatten)]
    pub endpoint: Endpoint,
}

/// `--keep 7` must not mean seconds: it would remove nearly all.
fn with_unit(text: &str) -> Result<Duration, String> {
    if text.ends_with(char::is_alphabetic) { parse::duration(text) } else { Err("it needs a unit, as in 12h or 7d".to_owned()) }
}

/// Zero keeps what the archive says.
fn keep(text: &str) -> Result<Duration, String> {
    if text == "same" { Ok(Duration::ZERO) } else { with_unit(text) }
}

fn time_and_words(text: &str) -> Result<(u64, String), String> {
    Ok((moment::parse(text)?, text.to_ascii_lowercase().split_whitespace().collect()))
}

fn change_id(text: &str) -> Result<(u64, u64), String> {
    let (ms, sequence) = text.split_once('-').unwrap_or((text, "0"));
    ms.parse().ok().zip(sequence.parse().ok()).ok_or_else(|| "an id looks like 1798761600123-0; --at takes a time".to_owned())
}
