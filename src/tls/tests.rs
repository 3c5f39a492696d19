//! Files as people have them, and sessions in memory.

use super::issue;
use super::node::{Credentials, Files};
use super::pem::PemFile;
use super::session::{Session, Trust};
use super::x509::parts;
use std::io;
use std::sync::Arc;

/// From 2001 to 2128.
const VALID: std::ops::Range<u64> = 1_000_000_000..5_000_000_000;
const NOW_S: i64 = 2_000_000_000;

fn file(name: &str, bytes: impl Into<Vec<u8>>) -> PemFile {
    PemFile { name: name.into(), bytes: bytes.into() }
}

fn files() -> Files {
    let ca = issue::authority(&VALID).unwrap();
    let node = issue::node(&ca.key, vec!["db1".into()], &VALID).unwrap();
    Files { cert: file("C", node.cert), key: file("K", node.key), ca: Some(file("A", ca.cert)) }
}

#[test]
fn files_are_read_however_they_were_saved() {
    let good = files();
    let ways: [fn(String) -> Vec<u8>; 7] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| format!("Bag Attributes\n  subject=CN = db1\n{text}\nsent from my phone").into(),
        |text| text.replace('\n', " \n    ").into(),
        |text| text.replace('\n', "\r").into(),
        |text| text.replace('\n', " ").into(),
        |text| text.replace('\n', "\\n").into(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ];
    for way in ways {
        let saved = |one: &PemFile| file("F", way(String::from_utf8(one.bytes.clone()).unwrap()));
        let files = Files { cert: saved(&good.cert), key: saved(&good.key), ca: good.ca.as_ref().map(saved) };
        assert_eq!(Credentials::new(&files, true, NOW_S).map(|found| found.ends_s), Ok(VALID.end as i64));
    }
    let der =
        Files { cert: file("C", &*good.cert.certificates().unwrap()[0]), key: file("K", good.key.key().unwrap().secret_der()), ..good };
    assert!(Credentials::new(&der, true, NOW_S).is_ok());
}

#[test]
fn a_wrong_file_is_named_with_its_cause() {
    let (good, other) = (files(), files());
    let locked = String::from_utf8_lossy(&good.key.bytes).replace("PRIVATE", "ENCRYPTED PRIVATE");
    for (files, now_s, cause) in [
        (Files { key: other.key, ..good.clone() }, NOW_S, "K is not the key of C"),
        (Files { ca: other.ca, ..good.clone() }, NOW_S, "C is not a server's certificate from A"),
        (Files { key: file("K", locked), ..good.clone() }, NOW_S, "K is protected by a password"),
        (Files { cert: good.key.clone(), ..good.clone() }, NOW_S, "K has a key and no certificate"),
        (Files { cert: file("C", &good.cert.bytes[..200]), ..good.clone() }, NOW_S, "C is cut off"),
        (Files { key: file("K", ""), ..good.clone() }, NOW_S, "K has no whole private key"),
        (Files { ca: None, ..good.clone() }, NOW_S, "a node of a cluster needs tls-ca"),
        (good.clone(), 0, "C is not valid before 2001-09-09 01:46 UTC"),
        (good.clone(), 6_000_000_000, "C ended on 2128-"),
    ] {
        let said = Credentials::new(&files, true, now_s).err().unwrap_or_default();
        assert!(said.starts_with(cause), "{cause}: {said}");
    }
}

fn sequence(parts: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_sequence(|writer| parts.iter().for_each(|part| writer.next().write_der(part))))
}

#[test]
fn a_node_by_itself_shows_certificates_that_only_openssl_verifies() {
    let (good, ca) = (files(), issue::authority(&VALID).unwrap());
    // Version 1 has neither the first field nor the extensions.
    let mut whole = parts(&good.cert.certificates().unwrap()[0]).unwrap();
    whole[0] = sequence(&parts(&whole[0]).unwrap()[1..7]);
    let old = Files { cert: file("C", sequence(&whole)), ..good };
    let self_signed = Files { cert: file("C", ca.cert.clone()), key: file("K", ca.key), ca: Some(file("A", ca.cert)) };
    for (odd, cause) in [(old, "C is of X.509 version 1, so other nodes"), (self_signed, "C is self-signed, so other nodes")] {
        let said = |files: &Files, is_in_cluster| Credentials::new(files, is_in_cluster, NOW_S).err().unwrap_or_default();
        assert_eq!(said(&odd, false), "");
        assert!(said(&odd, true).starts_with(cause), "{}", said(&odd, true));
        assert!(said(&Files { key: files().key, ..odd.clone() }, false).starts_with("K is not the key of C"));
        assert!(said(&Files { ca: files().ca, ..odd.clone() }, false).starts_with("C is not a server's certificate from A"));
        let client = Session::client(&Trust::new(odd.ca.as_ref().unwrap(), None).unwrap(), "db1").unwrap();
        let refused = meet(client, &Credentials::new(&odd, false, NOW_S).unwrap()).unwrap_err().to_string();
        assert!(refused.contains("must be of X.509 version 3"), "{refused}");
    }
}

#[test]
fn a_chain_may_begin_with_its_ca() {
    let good = files();
    let cert = file("C", [&good.ca.as_ref().unwrap().bytes[..], &good.cert.bytes].concat());
    let node = Credentials::new(&Files { cert, ..good }, true, NOW_S).unwrap();
    assert!(meet(node.dial("db1").unwrap(), &node).unwrap());
}

/// Carries bytes from one side to the other in small pieces.
fn carry(from: &mut Session, to: &mut Session, text: &[u8]) -> io::Result<Vec<u8>> {
    let (mut wire, mut plain) = (Vec::new(), Vec::new());
    from.seal(text, &mut wire)?;
    wire.chunks(777).try_for_each(|piece| to.open(piece, &mut plain)).map(|()| plain)
}

/// Whether the server knows the client for a node.
fn meet(mut client: Session, node: &Credentials) -> io::Result<bool> {
    let (mut server, text) = (node.accept()?, vec![7; 200_000]);
    for _ in 0..2 {
        carry(&mut client, &mut server, b"")?;
        carry(&mut server, &mut client, b"")?;
    }
    assert!(carry(&mut client, &mut server, &text)? == text);
    Ok(server.is_certified())
}

#[test]
fn both_sides_check_certificates() {
    let (ours, theirs) = (files(), files());
    let [node, stranger] = [&ours, &theirs].map(|files| Credentials::new(files, true, NOW_S).unwrap());
    let client = |host, own| Session::client(&Trust::new(ours.ca.as_ref().unwrap(), own).unwrap(), host).unwrap();
    assert!(meet(node.dial("10.0.0.9").unwrap(), &node).unwrap());
    assert!(!meet(client("db1", None), &node).unwrap());
    assert!(meet(client("db2", None), &node).unwrap_err().to_string().contains("db2"));
    assert!(meet(client("db1", Some((&theirs.cert, &theirs.key))), &node).is_ok_and(|is_node| !is_node));
    assert!(meet(node.dial("db1").unwrap(), &stranger).unwrap_err().to_string().contains("not from a CA"));
}

#[test]
fn only_the_owner_of_a_nodes_certificate_counts_as_a_node() {
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    let (ours, theirs) = (files(), files());
    let node = Credentials::new(&ours, true, NOW_S).unwrap();
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let why_no_node = |cert: &Files, key: &Files| {
            let key = super::session::provider().key_provider.load_private_key(key.key.key().unwrap()).unwrap();
            let shown = SingleCertAndKey::from(CertifiedKey::new(cert.cert.certificates().unwrap(), key));
            let builder =
                rustls::ClientConfig::builder_with_provider(super::session::provider()).with_protocol_versions(&[version]).unwrap();
            let config =
                builder.with_root_certificates(ours.ca.as_ref().unwrap().roots().unwrap()).with_client_cert_resolver(Arc::new(shown));
            let (mut client, mut server) = (Session::client(&Trust(Arc::new(config)), "db1").unwrap(), node.accept().unwrap());
            for _ in 0..2 {
                carry(&mut client, &mut server, b"").unwrap();
                carry(&mut server, &mut client, b"").unwrap();
            }
            assert_eq!(carry(&mut client, &mut server, b"ping").unwrap(), b"ping");
            assert_eq!(server.is_certified(), server.why_no_node().is_none());
            server.why_no_node()
        };
        assert_eq!(why_no_node(&ours, &ours), None);
        assert!(why_no_node(&theirs, &theirs).unwrap().contains("not from a CA"));
        assert!(why_no_node(&ours, &theirs).is_some(), "it lacks the key");
    }
}

#[test]
fn an_endless_handshake_is_ended() {
    let mut server = Credentials::new(&files(), true, NOW_S).unwrap().accept().unwrap();
    // A ClientHello of 60 KB, in records of one byte.
    server.open(&[0x16, 3, 1, 0, 4, 1, 0, 0xF0, 0], &mut Vec::new()).unwrap();
    assert!((0..11_000).any(|_| server.open(&[0x16, 3, 1, 0, 1, 0], &mut Vec::new()).is_err()));
}

#[test]
fn new_keys_are_p256_even_below_an_older_authority() {
    let old = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap().serialize_pem();
    for issued in [issue::authority(&VALID), issue::node(&old, vec!["db1".into()], &VALID)] {
        assert!(rcgen::KeyPair::from_pem(&issued.unwrap().key).unwrap().is_compatible(&rcgen::PKCS_ECDSA_P256_SHA256));
    }
}
