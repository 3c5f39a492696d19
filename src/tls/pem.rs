//! Certificates and keys as people keep them: PEM with any line ends, a byte order mark, indentation or text around it; or DER.

use ringkv_base::credential::utf16;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Several times a system's list of authorities.
pub const FILE_BYTES_MAX: usize = 4 << 20;

/// The content of a file, and what messages call it.
#[derive(Clone, PartialEq, Eq)]
pub struct PemFile {
    pub name: String,
    pub bytes: Vec<u8>,
}

impl PemFile {
    /// Reads up to the bound.
    pub fn read(name: String, from: impl std::io::Read) -> std::io::Result<PemFile> {
        let mut bytes = Vec::new();
        match std::io::Read::read_to_end(&mut from.take(FILE_BYTES_MAX as u64 + 1), &mut bytes)? {
            ..=FILE_BYTES_MAX => Ok(PemFile { name, bytes }),
            _ => Err(std::io::Error::other("it has more than 4 MiB")),
        }
    }

    /// With each mark on a line of its own.
    fn text(&self) -> String {
        let text = utf16(&self.bytes).unwrap_or_else(|| String::from_utf8_lossy(&self.bytes).into_owned());
        let text = text.replace("\\n", "\n").replace("-----BEGIN", "\n-----BEGIN").replace("-----END", "\n-----END");
        let text = text.replace("KEY-----", "KEY-----\n").replace("CERTIFICATE-----", "CERTIFICATE-----\n");
        text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect()
    }

    fn is_der(&self) -> bool {
        self.bytes.starts_with(&[0x30]) && !self.text().contains("-----BEGIN")
    }

    /// At least one.
    pub(super) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        if self.is_der() {
            return Ok(vec![self.bytes.clone().into()]);
        }
        let (name, text) = (&self.name, self.text());
        match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
            Err(_) => Err(format!("{name} is cut off or damaged")),
            Ok(found) if !found.is_empty() => Ok(found),
            Ok(_) if text.contains("PRIVATE KEY") => Err(format!("{name} has a key and no certificate")),
            Ok(_) => Err(format!("{name} has no certificate: no line says -----BEGIN CERTIFICATE-----")),
        }
    }

    pub(super) fn roots(&self) -> Result<RootCertStore, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.certificates()?);
        if roots.is_empty() { Err(self.unreadable()) } else { Ok(roots) }
    }

    pub(super) fn key(&self) -> Result<PrivateKeyDer<'static>, String> {
        let (name, text) = (&self.name, self.text());
        if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
            return Err(format!("{name} is protected by a password; `openssl pkey -in OLD -out NEW` takes that off"));
        }
        let key = if self.is_der() { self.bytes.clone().try_into().ok() } else { PrivateKeyDer::from_pem_slice(text.as_bytes()).ok() };
        key.ok_or_else(|| format!("{name} has no whole private key in PEM or DER"))
    }

    pub(super) fn unreadable(&self) -> String {
        let hint = if self.is_der() { "; if it is PKCS #12, `openssl pkcs12 -in OLD -nodes -out NEW` makes PEM of it" } else { "" };
        format!("{} has no certificate that can be read{hint}", self.name)
    }

    pub(super) fn is_not_key_of(&self, cert: &PemFile) -> String {
        format!("{} is not the key of {}", self.name, cert.name)
    }

    /// Why this key cannot be used with a certificate.
    pub(super) fn unusable(&self, cert: &PemFile, error: &rustls::Error) -> String {
        match error {
            rustls::Error::InconsistentKeys(_) => self.is_not_key_of(cert),
            rustls::Error::InvalidCertificate(_) => format!("{} is no certificate of X.509 version 3", cert.name),
            _ => format!("{} must be a key of RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519", self.name),
        }
    }
}
