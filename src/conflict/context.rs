//! What a client has read of a key, as text that it gives back with its write: a version vector in hexadecimal digits.
//!
//! A checksum binds it to its key and namespace. The context of another key would replace writes that nobody has read.

use super::edit::{EditError, Writer};
use super::share::Replaced;
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::limits::{CONTEXT_REPLICAS_MAX, GOSSIP_CLOCK_MS_MAX};
use ringkv_base::time::hlc_ms;

/// Digits of a number.
const DIGITS: usize = 16;
const FOREIGN: &str = "ERR this context was not read from this key";

fn checksum(vector: &[u8], writer: &Writer<'_>) -> String {
    format!("{:016x}", hash64_seeded(vector, hash64_seeded(writer.key, writer.realm)))
}

pub(crate) fn encode(seen: &[Replaced], writer: &Writer<'_>) -> String {
    let vector: String = seen.iter().map(|seen| format!("{:016x}{:016x}", seen.replica, seen.up_to)).collect();
    checksum(vector.as_bytes(), writer) + &vector
}

/// An empty text has read nothing.
pub(crate) fn decode(text: &[u8], writer: &Writer<'_>) -> Result<Vec<Replaced>, EditError> {
    let text = text.trim_ascii();
    if text.is_empty() {
        return Ok(Vec::new());
    }
    let (sum, vector) = text.split_at_checked(DIGITS).ok_or(FOREIGN)?;
    if vector.len() > CONTEXT_REPLICAS_MAX * 2 * DIGITS {
        return Err(EditError::TooLarge("a context names at most 64 replicas"));
    }
    if sum != checksum(vector, writer).as_bytes() || !vector.len().is_multiple_of(2 * DIGITS) {
        return Err(FOREIGN.into());
    }
    let number = |digits| std::str::from_utf8(digits).ok().and_then(|digits| u64::from_str_radix(digits, 16).ok()).ok_or(FOREIGN);
    let mut seen = Vec::new();
    for pair in vector.chunks(2 * DIGITS) {
        let (replica, up_to) = (number(&pair[..DIGITS])?, number(&pair[DIGITS..])?);
        if hlc_ms(up_to) > hlc_ms(writer.version.hlc()) + GOSSIP_CLOCK_MS_MAX {
            return Err("ERR this context lies ahead of this node's clock; read the key again".into());
        }
        seen.push(Replaced { replica, up_to, total: 0 });
    }
    Ok(seen)
}
