//! Makes a certificate authority and certificates of nodes, with keys of ECDSA P-256. All texts are PEM.

use rcgen::{BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use ringkv_base::checksum::hash64;
use std::ops::Range;
use std::time::Duration;

/// A certificate and its key.
pub struct Issued {
    pub cert: String,
    pub key: String,
}

/// The default of rcgen is P-384, whose handshakes take far more CPU.
fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// `valid`: seconds since 1970.
fn params(subject: &str, names: Vec<String>, valid: &Range<u64>) -> Result<CertificateParams, Error> {
    let (mut params, at) = (CertificateParams::new(names)?, |seconds| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds));
    params.distinguished_name.push(DnType::CommonName, subject);
    (params.not_before, params.not_after) = (at(valid.start), at(valid.end));
    Ok(params)
}

/// Its name follows from its key, so the key is all that signing needs.
fn authority_params(key: &KeyPair, valid: &Range<u64>) -> Result<CertificateParams, Error> {
    let mut params = params(&format!("ringkv CA {:016x}", hash64(key.public_key_raw())), Vec::new(), valid)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

pub fn authority(valid: &Range<u64>) -> Result<Issued, Error> {
    let key = new_key()?;
    Ok(Issued { cert: authority_params(&key, valid)?.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// For a node that has these names and addresses.
pub fn node(authority_key: &str, names: Vec<String>, valid: &Range<u64>) -> Result<Issued, Error> {
    let (signer, key) = (KeyPair::from_pem(authority_key)?, new_key()?);
    let issuer = Issuer::new(authority_params(&signer, valid)?, signer);
    let mut params = params("ringkv node", names, valid)?;
    (params.is_ca, params.use_authority_key_identifier_extension) = (IsCa::ExplicitNoCa, true);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(Issued { cert: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
}
