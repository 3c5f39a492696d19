//! The arguments of `ringkv export`.

use super::path;
use crate::target::{NodeFlags, Whole};
use crate::{Access, REDIS_PORT_DEFAULT, Refusal};
use clap::Args;
use std::path::PathBuf;

/// An export of the Redis databases to a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportRun {
    /// `-` is standard output.
    pub file: PathBuf,
    /// `redis`, `valkey` or `drop`.
    pub field_deadlines: String,
    /// Its port is the Redis port.
    pub target: Whole,
}

#[derive(Args)]
pub(super) struct ExportFlags {
    /// As in dump.rdb; `-` is standard output
    #[arg(value_parser = path())]
    file: PathBuf,
    /// If hash fields have deadlines: write them for Redis 7.4 and later, for Valkey 9 and later, or drop them so that older servers load
    /// the file
    #[arg(long, value_name = "FORM", default_value = "redis", value_parser = ["redis", "valkey", "drop"])]
    field_deadlines: String,
    /// Any node, as in 10.0.0.1 or db1:7379 [default: the host of $RINGKV_ADDRESS, or 127.0.0.1]
    #[arg(long, value_name = "ADDR")]
    host: Option<String>,
    /// Its Redis port [default: 7379]
    #[arg(long, value_name = "N")]
    port: Option<u16>,
    /// File with the password of that port [default: $RINGKV_SECRET_FILE]. Or $RINGKV_SECRET holds the password itself
    #[arg(long, value_name = "FILE", value_parser = path())]
    secret_file: Option<PathBuf>,
    #[command(flatten)]
    access: Access,
}

impl ExportFlags {
    pub(super) fn resolve(self) -> Result<ExportRun, Refusal> {
        let ExportFlags { file, field_deadlines, host, port, secret_file, access } = self;
        // The port in the environment is a native one.
        let port = port.or((!host.as_deref().is_some_and(crate::target::names_port)).then_some(REDIS_PORT_DEFAULT));
        Ok(ExportRun { file, field_deadlines, target: super::whole(NodeFlags { host, port, secret_file, access })? })
    }
}
