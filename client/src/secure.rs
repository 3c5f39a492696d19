//! TLS and users, for both clients and the tools.

use super::request::ClientConfig;
use ringkv_base::credential;
use ringkv_tls::pem::PemFile;
use ringkv_tls::pipe::Pipe;
use ringkv_tls::session::{Session, Trust};
use std::io;
use std::path::{Path, PathBuf};

const SCHEME: &str = "tls://";
const CA: &str = "?ca=";
const CERT: &str = "&cert=";
const KEY: &str = "&key=";
/// Where systems keep the authorities that they trust.
const SYSTEM_CAS: [&str; 4] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem"];

fn read(path: &Path) -> io::Result<PemFile> {
    let read = std::fs::File::open(path).and_then(|file| PemFile::read(path.display().to_string(), file));
    read.map_err(|why| io::Error::other(format!("TLS: {} cannot be read: {why}", path.display())))
}

/// Whom a client trusts, and what it shows. The files are read for each connection, so new ones count at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// None: `$SSL_CERT_FILE`, or the system's.
    pub ca: Option<PathBuf>,
    /// A certificate and its key.
    pub own: Option<(PathBuf, PathBuf)>,
}

impl TlsFiles {
    /// For a new connection to `host:port`.
    pub fn pipe(&self, address: &str) -> io::Result<Pipe> {
        let system = || SYSTEM_CAS.into_iter().find(|path| Path::new(path).exists()).unwrap_or(SYSTEM_CAS[0]).into();
        let ca = read(&self.ca.clone().or_else(|| std::env::var_os("SSL_CERT_FILE").map(PathBuf::from)).unwrap_or_else(system))?;
        let own = self.own.as_ref().map(|(cert, key)| io::Result::Ok((read(cert)?, read(key)?))).transpose()?;
        let trust = Trust::new(&ca, own.as_ref().map(|(cert, key)| (cert, key))).map_err(|why| io::Error::other(format!("TLS: {why}")))?;
        Session::client(&trust, address.rsplit_once(':').map_or(address, |(host, _)| host)).map(Pipe::new)
    }
}

/// `host:port` of an address.
pub(super) fn bare(address: &str) -> &str {
    address.strip_prefix(SCHEME).map_or(address, |rest| rest.split_once(CA).map_or(rest, |(bare, _)| bare))
}

impl ClientConfig {
    /// All connections have TLS. A node's certificate must be for the host by which it is reached, and from the CA in this file, or without
    /// one from a CA of the system. Set the addresses first.
    #[must_use]
    pub fn with_tls(self, ca: Option<&Path>) -> ClientConfig {
        let own = self.tls().and_then(|tls| tls.own);
        self.with_files(&TlsFiles { ca: ca.map(Path::to_owned), own })
    }

    /// All connections have TLS, and show this certificate if the other side asks for one. Set the addresses first.
    #[must_use]
    pub fn with_certificate(self, certificate: &Path, key: &Path) -> ClientConfig {
        let files = TlsFiles { own: Some((certificate.into(), key.into())), ..self.tls().unwrap_or_default() };
        self.with_files(&files)
    }

    fn with_files(mut self, TlsFiles { ca, own }: &TlsFiles) -> ClientConfig {
        let mut files = ca.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
        files.extend(own.iter().map(|(cert, key)| format!("{CERT}{}{KEY}{}", cert.display(), key.display())));
        let mark = if files.is_empty() { "" } else { CA };
        self.addresses.iter_mut().for_each(|address| *address = format!("{SCHEME}{}{mark}{files}", bare(address)));
        self
    }

    /// Logs in as a user.
    #[must_use]
    pub fn with_user(self, name: &str, password: &[u8]) -> ClientConfig {
        ClientConfig { credential: credential::of_user(name.as_bytes(), password), ..self }
    }

    /// The same for another node, with TLS if this has it.
    #[must_use]
    pub fn with_address(self, address: &str) -> ClientConfig {
        let (tls, other) = (self.tls(), ClientConfig { addresses: vec![address.to_owned()], ..self });
        tls.iter().fold(other, ClientConfig::with_files)
    }

    fn tls(&self) -> Option<TlsFiles> {
        let rest = self.addresses.iter().find_map(|address| address.strip_prefix(SCHEME))?;
        let files = rest.split_once(CA).map_or("", |(_, files)| files);
        let (ca, own) = files.split_once(CERT).and_then(|(ca, own)| Some((ca, Some(own.split_once(KEY)?)))).unwrap_or((files, None));
        Some(TlsFiles { ca: (!ca.is_empty()).then(|| ca.into()), own: own.map(|(cert, key)| (cert.into(), key.into())) })
    }

    pub(super) fn pipe(&self, address: &str) -> io::Result<Pipe> {
        self.tls().map_or(Ok(Pipe::default()), |tls| tls.pipe(bare(address)))
    }
}
