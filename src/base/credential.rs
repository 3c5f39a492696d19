//! Secrets and cluster keys, as files hold them.
//!
//! Editors put a byte-order mark before a text and white space behind it. Neither is part of a credential, so two credentials are compared
//! in their plain form. What is *sent* stays what earlier programs made of the same file, which took only the end of its line away: they
//! compare every byte.

/// UTF-8's byte-order mark.
const MARK: &[u8] = b"\xEF\xBB\xBF";

/// What counts of a credential: all of it without a byte-order mark and without white space at its end.
pub fn plain(credential: &[u8]) -> &[u8] {
    credential.strip_prefix(MARK).unwrap_or(credential).trim_ascii_end()
}

/// The credential in a file with this content; empty if nothing of it counts.
pub fn of_file(content: &[u8]) -> Vec<u8> {
    let decoded = utf16(content);
    let content = decoded.as_ref().map_or(content, String::as_bytes);
    match std::str::from_utf8(content) {
        _ if plain(content).is_empty() => Vec::new(),
        Ok(text) => text.trim_end_matches(['\n', '\r']).into(),
        Err(_) => plain(content).to_vec(),
    }
}

/// The text of a file in UTF-16, which begins with a mark of its own; some shells write their output like this.
pub fn utf16(content: &[u8]) -> Option<String> {
    let (mark, units) = content.split_first_chunk::<2>()?;
    let unit = match mark {
        [0xFF, 0xFE] => u16::from_le_bytes,
        [0xFE, 0xFF] => u16::from_be_bytes,
        _ => return None,
    };
    let (units, rest) = units.as_chunks::<2>();
    let text = char::decode_utf16(units.iter().map(|bytes| unit(*bytes))).collect::<Result<String, _>>().ok();
    text.filter(|_| rest.is_empty())
}

/// The same credential as a file spelled otherwise gives it: with a byte-order mark, with a blank or a tab at its end. Whoever checks a
/// proof made with a credential cannot compare plain forms, and tries these.
pub fn spellings(credential: &[u8]) -> Vec<Vec<u8>> {
    let plain = plain(credential);
    if plain.is_empty() {
        return Vec::new();
    }
    let all = [&b""[..], MARK].into_iter().flat_map(|mark| [&b""[..], b" ", b"\t"].map(|end| [mark, plain, end].concat()));
    all.filter(|spelled| spelled != credential).collect()
}

/// The credential of a user, as in SASL PLAIN (RFC 4616): a zero, the name, a zero, the password.
pub fn of_user(name: &[u8], password: &[u8]) -> Vec<u8> {
    [b"\0", name, b"\0", password].concat()
}

/// Takes such a credential apart.
pub fn user_and_password(credential: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut parts = credential.strip_prefix(b"\0")?.splitn(2, |byte| *byte == 0);
    parts.next().zip(parts.next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_and_white_space_do_not_count_and_any_bytes_may_be_a_credential() {
        let utf16: Vec<u8> = "\u{feff}geheim\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for content in [&b"geheim"[..], b"geheim\n", b"geheim \n", b"\xEF\xBB\xBFgeheim\r\n", b"geheim\t\r\n\r\n", &utf16] {
            assert_eq!(plain(&of_file(content)), b"geheim", "{content:?}");
        }
        assert_eq!(of_file(b"\x00\xFF\x80 \n"), b"\x00\xFF\x80");
        assert_eq!(of_file(b"\xFF\xFE\x00\xD8\x00"), b"\xFF\xFE\x00\xD8\x00", "it only begins like UTF-16");
        assert_eq!(of_file(b" inner  blanks\n"), b" inner  blanks");
        for empty in [&b""[..], b"\n", b" \t\r\n", b"\xEF\xBB\xBF\n", b"\xFF\xFE"] {
            assert_eq!(of_file(empty), b"", "{empty:?}");
        }
    }

    #[test]
    fn a_file_that_worked_before_gives_the_bytes_that_it_gave() {
        for content in ["geheim \n", "\u{feff}geheim\r\n", "a\tb\t\n\n", "ungewöhnlich"] {
            assert_eq!(of_file(content.as_bytes()), content.trim_end_matches(['\n', '\r']).as_bytes());
        }
    }

    #[test]
    fn every_spelling_is_found_from_every_other() {
        let files = [&b"key\n"[..], b"key \n", b"\xEF\xBB\xBFkey\r\n", b"\xEF\xBB\xBFkey\t\n"].map(of_file);
        for ours in &files {
            for theirs in files.iter().filter(|theirs| *theirs != ours) {
                assert!(spellings(ours).contains(theirs), "{ours:?} {theirs:?}");
            }
        }
        assert_eq!(spellings(b""), Vec::<Vec<u8>>::new());
    }
}
