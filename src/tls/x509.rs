//! The fields of a certificate that a node looks at itself (RFC 5280, 4.1). rustls gives no dates, and reads only version 3.

/// The tag of the field that has the version. Version 1 lacks the field.
const VERSION_TAG: u8 = 0xA0;

/// Names and the key are DER.
pub(super) struct Certificate {
    pub is_version_1: bool,
    pub issuer: Vec<u8>,
    pub subject: Vec<u8>,
    pub public_key: Vec<u8>,
    /// When it is valid, in seconds since 1970.
    pub from_s: i64,
    pub until_s: i64,
}

/// The elements of a sequence.
pub(super) fn parts(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    yasna::parse_der(der, |reader| reader.collect_sequence_of(|part| part.read_der())).ok()
}

fn time(der: &[u8]) -> Option<i64> {
    let short = yasna::parse_der(der, |reader| reader.read_utctime()).map(|time| time.datetime().unix_timestamp());
    short.or_else(|_| yasna::parse_der(der, |reader| reader.read_generalized_time()).map(|time| time.datetime().unix_timestamp())).ok()
}

impl Certificate {
    /// None: it is no certificate. The signature is not checked.
    pub(crate) fn read(der: &[u8]) -> Option<Certificate> {
        let fields = parts(parts(der)?.first()?)?;
        let is_version_1 = !fields.first()?.starts_with(&[VERSION_TAG]);
        let [_serial, _algorithm, issuer, validity, subject, public_key, ..] = &fields[usize::from(!is_version_1)..] else { return None };
        let [from, until] = &parts(validity)?[..] else { return None };
        let (issuer, subject, public_key) = (issuer.clone(), subject.clone(), public_key.clone());
        Some(Certificate { is_version_1, issuer, subject, public_key, from_s: time(from)?, until_s: time(until)? })
    }
}
