//! One side of a TLS connection, without I/O.

use super::pem::PemFile;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::{CertificateError, ClientConfig, ClientConnection, Connection, Error};
use std::io::{self, BufRead, ErrorKind, Write};
use std::sync::{Arc, OnceLock};

/// What the other side may send before the handshake is over.
const HANDSHAKE_BYTES_MAX: usize = 64 * 1024;
/// What is encrypted at a time.
const PIECE_BYTES: usize = 32 * 1024;

/// Whether a client begins with TLS. None: too few bytes have come. No request of our protocols begins like a ClientHello.
pub fn is_hello(first: &[u8]) -> Option<bool> {
    match first {
        [] | [0x16] | [0x16, 3] => None,
        _ => Some(matches!(first, [0x16, 3, 1..=4, ..])),
    }
}

#[allow(deprecated, reason = "ring has no post-quantum key exchange; the provider that has one is a large C library to build")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The certificate authorities that a client trusts.
#[derive(Clone, Debug)]
pub struct Trust(pub(super) Arc<ClientConfig>);

impl Trust {
    /// `own`: a certificate and its key, for servers that ask for one.
    ///
    /// # Errors
    /// A sentence that names the file.
    pub fn new(ca: &PemFile, own: Option<(&PemFile, &PemFile)>) -> Result<Trust, String> {
        let builder =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().map_err(|why| why.to_string())?;
        let builder = builder.with_root_certificates(ca.roots()?);
        let Some((cert, key)) = own else { return Ok(Trust(Arc::new(builder.with_no_client_auth()))) };
        let config = builder.with_client_auth_cert(cert.certificates()?, key.key()?).map_err(|why| key.unusable(cert, &why))?;
        Ok(Trust(Arc::new(config)))
    }
}

/// Whether a caller's certificate is a node's. It is empty if the caller has shown none.
pub(super) type Verdict = Arc<OnceLock<Result<(), Error>>>;

/// See the module.
#[derive(Debug)]
pub struct Session {
    connection: Connection,
    /// Set where a certificate that fails the check ends no handshake.
    verdict: Option<Verdict>,
    handshake_bytes: usize,
    has_ended: bool,
}

impl Session {
    pub(super) fn of(connection: impl Into<Connection>) -> Session {
        Session::with_verdict(connection, None)
    }

    pub(super) fn with_verdict(connection: impl Into<Connection>, verdict: Option<Verdict>) -> Session {
        Session { connection: connection.into(), verdict, handshake_bytes: 0, has_ended: false }
    }

    /// The client's side. The server's certificate must be for `host`, a name or an address.
    pub fn client(trust: &Trust, host: &str) -> io::Result<Session> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        ClientConnection::new(trust.0.clone(), name).map(Session::of).map_err(io::Error::other)
    }

    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// The other side has shown a certificate of a trusted authority.
    pub fn is_certified(&self) -> bool {
        match &self.verdict {
            Some(verdict) => matches!(verdict.get(), Some(Ok(()))),
            None => self.connection.peer_certificates().is_some(),
        }
    }

    /// Why the caller does not count as a node, in a sentence for the logs of both sides. None: it has shown a node's certificate.
    #[cfg(feature = "server")]
    pub fn why_no_node(&self) -> Option<String> {
        let why = match self.verdict.as_ref().map(|verdict| verdict.get()) {
            Some(Some(Ok(()))) => return None,
            None => "the called node is in no cluster".to_owned(),
            Some(None) => "the caller has shown no certificate, and a node needs one of the cluster's CA".to_owned(),
            Some(Some(Err(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)))) => {
                "the caller's certificate is not from a CA that the called node trusts".to_owned()
            }
            Some(Some(Err(why))) => format!("the caller's certificate is refused: {why}"),
        };
        Some(format!("TLS: {why}"))
    }

    /// The other side has said that it sends no more.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Takes in what has come, and appends what its whole records hold.
    ///
    /// # Errors
    /// `Unsupported`: the other side speaks no TLS. `InvalidData`: all else; `seal` then gives the alert for the other side.
    pub fn open(&mut self, mut received: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        while !received.is_empty() && !self.has_ended {
            let (taken, is_first) = (self.connection.read_tls(&mut received)?, self.handshake_bytes == 0);
            self.handshake_bytes += if self.is_handshaking() { taken } else { 0 };
            if self.handshake_bytes > HANDSHAKE_BYTES_MAX {
                return Err(io::Error::new(ErrorKind::InvalidData, "TLS: the handshake is over 64 KiB"));
            }
            self.has_ended = self.connection.process_new_packets().map_err(|error| in_words(&error, is_first))?.peer_has_closed();
            let mut reader = self.connection.reader();
            while let Ok(piece @ [_, ..]) = reader.fill_buf() {
                plain.extend_from_slice(piece);
                let bytes = piece.len();
                reader.consume(bytes);
            }
        }
        Ok(())
    }

    /// Appends what TLS itself has to send, and the records of `plain`. That must be empty during the handshake.
    pub fn seal(&mut self, plain: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        out.reserve(plain.len() + plain.len() / 256 + 32);
        let mut pieces = plain.chunks(PIECE_BYTES);
        loop {
            while self.connection.wants_write() {
                self.connection.write_tls(out)?;
            }
            let Some(piece) = pieces.next() else { return Ok(()) };
            self.connection.writer().write_all(piece)?;
        }
    }

    /// The error if the connection ends during the handshake. A node without TLS ends it without a word.
    pub fn cut_short(&self) -> io::Error {
        if self.handshake_bytes == 0 {
            return io::Error::new(ErrorKind::Unsupported, "TLS: the other side has not answered the handshake; it may have no TLS");
        }
        io::Error::new(ErrorKind::UnexpectedEof, "TLS: the other side has ended the handshake")
    }

    /// The next `seal` says that nothing follows.
    pub fn end(&mut self) {
        self.connection.send_close_notify();
    }
}

fn in_words(error: &Error, is_first: bool) -> io::Error {
    match error {
        Error::InvalidMessage(_) if is_first => io::Error::new(ErrorKind::Unsupported, "TLS: the other side does not speak it"),
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            io::Error::new(ErrorKind::InvalidData, "TLS: the other side's certificate is not from a CA that is trusted here")
        }
        Error::InvalidCertificate(CertificateError::Other(why)) => {
            let need = "it must be of X.509 version 3, and not a CA's own";
            io::Error::new(ErrorKind::InvalidData, format!("TLS: the other side's certificate cannot be verified ({why}); {need}"))
        }
        other => io::Error::new(ErrorKind::InvalidData, format!("TLS: {other}")),
    }
}
