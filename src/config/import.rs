//! The arguments of `ringkv import`.

use super::command::path;
use super::{Access, HOST_DEFAULT, REDIS_PORT_DEFAULT, parse};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

/// A Redis server or file that is copied, and the node that takes it in.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct ImportRun {
    /// A server, as in redis://10.0.0.1:6379 or redis://USER:PASSWORD@HOST:PORT/DATABASE (without a database all are copied); or a
    /// dump.rdb, an append-only file, an appendonlydir, or - for standard input
    #[arg(value_name = "SOURCE")]
    pub source: String,
    /// Copy the server and then apply its writes, as a replica does, until Ctrl-C or SIGTERM
    #[arg(long)]
    pub follow: bool,
    /// The server is a node of a Redis Cluster: copy or follow all its masters
    #[arg(long)]
    pub all_masters: bool,
    /// With --follow: end when the node has everything and the server has had no write for so long, as in 2s
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, requires = "follow")]
    pub until_idle: Option<Duration>,
    /// File with the server's password, which others on this machine could see in the URL
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub source_secret_file: Option<PathBuf>,
    /// For rediss://: trust this CA, and not those of this system
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub source_tls_ca: Option<PathBuf>,
    /// For rediss://: a certificate to show, if the server asks for one
    #[arg(long, value_name = "FILE", value_parser = path(), requires = "source_tls_key")]
    pub source_tls_cert: Option<PathBuf>,
    /// Its key
    #[arg(long, value_name = "FILE", value_parser = path(), requires = "source_tls_cert")]
    pub source_tls_key: Option<PathBuf>,
    #[command(flatten)]
    pub access: Access,
    /// Also delete keys of the node that the source does not have, in the copied databases; a file and --follow empty them first
    #[arg(long)]
    pub delete: bool,
    /// Name or address of the node
    #[arg(long, value_name = "ADDR", default_value = HOST_DEFAULT)]
    pub host: String,
    /// Its Redis port
    #[arg(long, value_name = "N", default_value_t = REDIS_PORT_DEFAULT)]
    pub port: u16,
    /// File with the password of that port
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub secret_file: Option<PathBuf>,
}
