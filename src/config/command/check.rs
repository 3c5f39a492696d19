//! `ringkv config`: its arguments, and the check of a node's configuration file.

use super::{path, settings};
use crate::{Config, Host, Refusal, Settings};
use clap::Args;
use std::path::{Path, PathBuf};

/// A configuration file to check, or files of Redis to convert.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
#[group(required = true, multiple = false)]
pub struct ConfigRun {
    /// Print the configuration that does what this redis.conf does; a sentinel.conf may follow. Exit code 1 if a line has no equal
    #[arg(long, value_name = "FILE", num_args = 1.., value_parser = path())]
    pub from_redis: Vec<PathBuf>,
    /// Check a node's configuration file, and the secrets, certificates and users that it names, without starting a node
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub check: Option<PathBuf>,
}

/// The configuration that a node would make of a file with this text, whose lines end in `\n`.
///
/// # Errors
/// As at a node's start. A line that names no setting may hold a password, so only its first word is shown.
pub fn check(text: &str, file: &Path, host: &Host) -> Result<Config, Refusal> {
    let known = settings();
    let without_values = |mut refusal: Refusal| {
        for line in text.lines().map(str::trim) {
            let name = line.split([' ', '\t', '=']).next().unwrap_or_default();
            if line != name && !known.contains(&name.to_ascii_lowercase().replace('_', "-")) && refusal.text.contains(&format!("`{line}`"))
            {
                refusal.text = refusal.text.replace(line, &format!("{name} ..."));
            }
        }
        if !text.lines().any(|line| line.contains('=') && !line.trim_start().starts_with('#')) {
            refusal.text += "; if this is a file of Redis, `ringkv config --from-redis` converts it";
        }
        refusal
    };
    Settings::from_toml(text, file).map_err(without_values)?.resolve(host)
}
