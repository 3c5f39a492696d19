//! What flags and settings say about TLS and logins: of a node, of its clients, and of `ringkv certs`.

use super::command::path;
use super::{Refusal, Settings};
use clap::Args;
use ringkv_io::net::tls::Plain;
use std::path::PathBuf;

/// When the admin port asks for a login.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AdminLogin {
    #[default]
    Auto,
    Always,
    Never,
}

/// The values of `--tls-plain`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TlsPlain {
    Never,
    Local,
    Anywhere,
}

impl From<TlsPlain> for Plain {
    fn from(value: TlsPlain) -> Plain {
        match value {
            TlsPlain::Never => Plain::Never,
            TlsPlain::Local => Plain::Local,
            TlsPlain::Anywhere => Plain::Anywhere,
        }
    }
}

/// The security settings of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    pub dir: Option<PathBuf>,
    /// Certificate, key and CA, where they are not those of the folder.
    pub files: [Option<PathBuf>; 3],
    pub plain: Plain,
    pub aclfile: Option<PathBuf>,
    pub admin_login: AdminLogin,
}

impl Security {
    pub(super) fn of(settings: &Settings) -> Result<Security, Refusal> {
        let security = Security {
            dir: settings.tls_dir.clone(),
            files: [&settings.tls_cert, &settings.tls_key, &settings.tls_ca].map(Clone::clone),
            plain: settings.tls_plain.map(Plain::from).unwrap_or_default(),
            aclfile: settings.aclfile.clone(),
            admin_login: settings.admin_login.unwrap_or_default(),
        };
        let is_meant = settings.tls_plain.is_some() || security.files.iter().any(Option::is_some);
        if is_meant && !security.has_tls() { Err(Refusal::config("TLS needs tls-cert and tls-key, or tls-dir")) } else { Ok(security) }
    }

    pub fn has_tls(&self) -> bool {
        self.dir.is_some() || self.files[..2].iter().all(Option::is_some)
    }
}

/// How a client gets in.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Log in as this user; the secret is its password [default: $RINGKV_USER]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Connect with TLS, and trust the CAs of this system
    #[arg(long)]
    pub tls: bool,
    /// Connect with TLS, and trust this CA [default: $RINGKV_TLS_CA]
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub tls_ca: Option<PathBuf>,
}

impl Access {
    /// What flags do not say, the environment may.
    pub(super) fn or(self, variable: impl Fn(&str) -> Option<std::ffi::OsString>) -> Access {
        let set = |name| variable(name).filter(|text| !text.is_empty());
        let user = self.user.or_else(|| Some(set("RINGKV_USER")?.to_string_lossy().into_owned()));
        let tls_ca = self.tls_ca.or_else(|| set("RINGKV_TLS_CA").map(PathBuf::from));
        Access { user, tls: self.tls || tls_ca.is_some(), tls_ca }
    }
}

/// Certificates to make.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct CertsRun {
    /// For each node the names and addresses by which clients reach it, as in db1,10.0.0.1. The first one names its folder
    #[arg(value_name = "NODE", default_value = "localhost")]
    pub nodes: Vec<String>,
    /// Where they go. A CA that is there already signs them
    #[arg(long, value_name = "D", default_value = "./ringkv-certs", value_parser = path())]
    pub dir: PathBuf,
    /// How long the certificates of nodes are valid
    #[arg(long, value_name = "N", default_value_t = 825, value_parser = clap::value_parser!(u64).range(1..=3650))]
    pub days: u64,
}
