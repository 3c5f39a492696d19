//! A node's certificate, key and authorities: checked, and ready for connections in both directions.

use super::caller::CallerCheck;
use super::pem::PemFile;
use super::session::{Session, Trust, Verdict, provider};
use super::x509::Certificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, ServerConnection, SignatureScheme};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// What the files of a node hold.
#[derive(Clone, PartialEq, Eq)]
pub struct Files {
    pub cert: PemFile,
    pub key: PemFile,
    /// A node by itself needs none.
    pub ca: Option<PemFile>,
}

/// See the module.
pub struct Credentials {
    server: Arc<ServerConfig>,
    /// In a cluster: verifies the certificates of nodes that call.
    callers: Option<Arc<dyn ClientCertVerifier>>,
    /// For other nodes.
    client: Option<Trust>,
    /// When the first certificate of its chain ends, or the last of its authorities; seconds since 1970.
    pub ends_s: i64,
}

/// Seconds since 1970 as people read them.
pub fn date(seconds: i64) -> String {
    let at = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.max(0) as u64);
    format!("{} {:02}:{:02} UTC", at.date(), at.hour(), at.minute())
}

/// When a certificate ends that is valid now.
fn end_of(certificate: &[u8], file: &PemFile, now_s: i64) -> Result<i64, String> {
    let (name, now) = (&file.name, date(now_s));
    let Certificate { from_s, until_s, .. } = Certificate::read(certificate).ok_or_else(|| file.unreadable())?;
    match () {
        () if now_s < from_s => Err(format!("{name} is not valid before {}, and it is {now} here", date(from_s))),
        () if now_s > until_s => Err(format!("{name} ended on {}, and it is {now} here", date(until_s))),
        () => Ok(until_s),
    }
}

/// The key with its chain. The key's own certificate comes first, wherever the file has it.
fn certified_key(cert: &PemFile, key: &PemFile) -> Result<(Arc<CertifiedKey>, Certificate), String> {
    let mut chain = cert.certificates()?;
    let read = chain.iter().map(|one| Certificate::read(one).ok_or_else(|| cert.unreadable())).collect::<Result<Vec<_>, _>>()?;
    let signer = provider().key_provider.load_private_key(key.key()?).map_err(|why| key.unusable(cert, &why))?;
    let is_own = |(_, one): &(usize, Certificate)| signer.public_key().is_none_or(|public| *public == one.public_key);
    let (at, own) = read.into_iter().enumerate().find(is_own).ok_or_else(|| key.is_not_key_of(cert))?;
    chain[..=at].rotate_right(1);
    Ok((Arc::new(CertifiedKey::new(chain, signer)), own))
}

/// What rustls cannot verify, although clients with OpenSSL do. Recipes for Redis make both kinds.
fn oddity(own: &Certificate) -> Option<&'static str> {
    match () {
        () if own.is_version_1 => Some("is of X.509 version 1"),
        () if own.issuer == own.subject => Some("is self-signed"),
        () => None,
    }
}

fn server_config(
    provider: Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
    shown: Arc<dyn ResolvesServerCert>,
) -> Result<ServerConfig, Error> {
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let mut server = builder.with_client_cert_verifier(clients).with_cert_resolver(shown);
    // Clients of databases keep their connections, and hardly any resumes a session.
    server.send_tls13_tickets = 0;
    Ok(server)
}

impl Credentials {
    /// # Errors
    /// A sentence that names the file and the cause.
    pub fn new(Files { cert, key, ca }: &Files, is_in_cluster: bool, now_s: i64) -> Result<Credentials, String> {
        let ((certified, own), said) = (certified_key(cert, key)?, |why: Error| why.to_string());
        let (chain, shown) = (&certified.cert, Arc::new(SingleCertAndKey::from(certified.clone())));
        let mut ends_s = end_of(&chain[0], cert, now_s)?;
        // A bundle may keep an ended certificate for old clients.
        ends_s = chain.iter().filter_map(|one| end_of(one, cert, now_s).ok()).fold(ends_s, i64::min);
        let (mut callers, mut client) = (None, None);
        if let Some(ca) = ca {
            let authorities = ca.certificates()?;
            let ends: Vec<_> = authorities.iter().map(|one| end_of(one, ca, now_s)).collect();
            ends_s = ends_s.min(ends.iter().flatten().copied().max().map_or_else(|| ends[0].clone(), Ok)?);
            let (roots, now) = (Arc::new(ca.roots()?), UnixTime::since_unix_epoch(Duration::from_secs(now_s as u64)));
            let nodes = Arc::new(AnyNode { roots: roots.clone(), algorithms: provider().signature_verification_algorithms });
            let is_issuer = |one: &CertificateDer<'_>| Certificate::read(one).is_some_and(|one| one.subject == own.issuer);
            match (nodes.verify(&chain[0], &chain[1..], now), oddity(&own).filter(|_| authorities.iter().chain(&chain[1..]).any(is_issuer)))
            {
                (Ok(()), _) => {}
                // A node by itself only shows its certificate. Its clients verify it.
                (Err(_), Some(_)) if !is_in_cluster => {}
                (Err(_), Some(odd)) => {
                    return Err(format!("{} {odd}, so other nodes cannot verify it; `ringkv certs` makes one", cert.name));
                }
                (Err(why), None) => return Err(format!("{} is not a server's certificate from {} ({why})", cert.name, ca.name)),
            }
            let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().map_err(said)?;
            let config = builder.dangerous().with_custom_certificate_verifier(nodes).with_client_cert_resolver(shown.clone());
            client = Some(Trust(Arc::new(config)));
            // Only nodes show certificates. A client that is asked for one, such as a browser, may go on without.
            if is_in_cluster {
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).allow_unauthenticated().build();
                let as_client = callers.insert(verifier.map_err(|why| why.to_string())?).verify_client_cert(&chain[0], &chain[1..], now);
                as_client.map_err(|_| format!("{} lacks the usage clientAuth, which a node of a cluster needs", cert.name))?;
            }
        } else if is_in_cluster {
            return Err("a node of a cluster needs tls-ca, to check the certificates of the others".to_owned());
        }
        let server = server_config(provider(), WebPkiClientVerifier::no_client_auth(), shown).map_err(said)?;
        Ok(Credentials { server: Arc::new(server), callers, client, ends_s })
    }

    pub fn accept(&self) -> io::Result<Session> {
        let Some(nodes) = self.callers.clone() else {
            return ServerConnection::new(self.server.clone()).map(Session::of).map_err(io::Error::other);
        };
        // The verifier keeps the verdict, so each connection has its own.
        let verdict = Verdict::default();
        let check = Arc::new(CallerCheck { nodes, verdict: verdict.clone() });
        let config = server_config(self.server.crypto_provider().clone(), check, self.server.cert_resolver.clone());
        let mut config = config.map_err(io::Error::other)?;
        // A resumed session shows no certificate, so it is never a node's.
        config.session_storage = self.server.session_storage.clone();
        let connection = ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?;
        Ok(Session::with_verdict(connection, Some(verdict)))
    }

    /// To another node.
    pub fn dial(&self, host: &str) -> io::Result<Session> {
        Session::client(self.client.as_ref().ok_or_else(|| io::Error::other("TLS: this node has no tls-ca"))?, host)
    }
}

/// Takes any server's certificate of the cluster's authorities. Nodes change their addresses, and prove with the cluster key who they are.
#[derive(Debug)]
struct AnyNode {
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl AnyNode {
    fn verify(&self, own: &CertificateDer<'_>, others: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        verify_server_cert_signed_by_trust_anchor(&ParsedCertificate::try_from(own)?, &self.roots, others, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(own, others, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        text: &[u8],
        by: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(text, by, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        text: &[u8],
        by: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(text, by, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
