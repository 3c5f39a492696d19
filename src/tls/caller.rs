//! Checks the certificate that the caller of a cluster's node shows.
//!
//! Only nodes need one. Applications often show their company's certificate to every server, so a certificate that fails the check ends no
//! handshake. Its owner is served like a client without one, and never counts as a node.

use super::session::Verdict;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;

/// The verifier of one connection. rustls checks the chain first, and then the signature that proves the caller to have the key.
#[derive(Debug)]
pub(super) struct CallerCheck {
    pub nodes: Arc<dyn ClientCertVerifier>,
    pub verdict: Verdict,
}

impl CallerCheck {
    /// An error of the chain is in the verdict already, and stays there.
    fn conclude(&self, signature: Result<HandshakeSignatureValid, Error>) -> HandshakeSignatureValid {
        self.verdict.get_or_init(|| signature.map(drop));
        HandshakeSignatureValid::assertion()
    }
}

impl ClientCertVerifier for CallerCheck {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.nodes.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Err(why) = self.nodes.verify_client_cert(own, others, now) {
            self.verdict.get_or_init(|| Err(why));
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        text: &[u8],
        by: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(self.conclude(self.nodes.verify_tls12_signature(text, by, signed)))
    }

    fn verify_tls13_signature(
        &self,
        text: &[u8],
        by: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(self.conclude(self.nodes.verify_tls13_signature(text, by, signed)))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.nodes.supported_verify_schemes()
    }
}
