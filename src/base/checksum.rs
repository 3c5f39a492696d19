//! Checksums and hashes: xxh3 for both. Checksums guard against rot and torn writes, not against an enemy.

pub use xxhash_rust::xxh3::Xxh3Default;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

/// The checksum of a block of bytes on disk or in a peer frame.
#[inline]
pub fn checksum(bytes: &[u8]) -> u64 {
    xxh3_64(bytes)
}

/// The 64-bit hash that tokens and filters use. Part of the disk format: it never changes.
#[inline]
pub fn hash64(bytes: &[u8]) -> u64 {
    xxh3_64(bytes)
}

/// `hash64` of these parts, one behind the other.
pub fn hash64_of_parts(parts: &[&[u8]]) -> u64 {
    let mut hasher = Xxh3Default::new();
    parts.iter().for_each(|part| hasher.update(part));
    hasher.digest()
}

/// A hash whose seed a client cannot know, for tables in memory.
#[inline]
pub fn hash64_seeded(bytes: &[u8], seed: u64) -> u64 {
    xxh3_64_with_seed(bytes, seed)
}

/// `hash64_seeded` of these parts, one behind the other.
pub fn hash64_seeded_of_parts(parts: &[&[u8]], seed: u64) -> u64 {
    let mut hasher = Xxh3::with_seed(seed);
    parts.iter().for_each(|part| hasher.update(part));
    hasher.digest()
}

/// CRC16/XMODEM (polynomial 0x1021, start 0), as Redis Cluster uses for slots (cluster specification, appendix A). Eight bytes at a time:
/// byte by byte, each would wait for the last one's lookup.
pub fn crc16(bytes: &[u8]) -> u16 {
    static TABLES: [[u16; 256]; 8] = crc16_tables();
    let add = |crc: u16, b: &[u8; 8]| {
        let at = |table: usize, byte: u8| TABLES[table][usize::from(byte)];
        let (high, low) = (b[0] ^ (crc >> 8) as u8, b[1] ^ crc as u8);
        (at(7, high) ^ at(6, low)) ^ (at(5, b[2]) ^ at(4, b[3])) ^ (at(3, b[4]) ^ at(2, b[5])) ^ (at(1, b[6]) ^ at(0, b[7]))
    };
    // Leading zeros do not change the sum. So the first bytes are padded to eight, without a loop whose end would be mispredicted.
    let (first, eights) = bytes.split_at(bytes.len().min(bytes.len().wrapping_sub(1) % 8 + 1));
    let padded = match (bytes.first_chunk(), first.first_chunk().zip(first.last_chunk())) {
        (Some(eight), _) => u64::from_be_bytes(*eight) >> (64 - 8 * first.len()),
        (None, Some((high, low))) => u64::from(u32::from_be_bytes(*high)) << (8 * first.len() - 32) | u64::from(u32::from_be_bytes(*low)),
        (None, None) => first.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    eights.as_chunks().0.iter().fold(add(0, &padded.to_be_bytes()), add)
}

/// Of table k, entry i: what byte i does to the sum when k more bytes follow.
const fn crc16_tables() -> [[u16; 256]; 8] {
    let mut tables = [[0u16; 256]; 8];
    let mut index = 0;
    while index < 256 {
        let mut crc = (index as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { (crc << 1) ^ 0x1021 } else { crc << 1 };
            bit += 1;
        }
        tables[0][index] = crc;
        index += 1;
    }
    let mut table = 1;
    while table < 8 {
        let mut index = 0;
        while index < 256 {
            let before = tables[table - 1][index];
            tables[table][index] = (before << 8) ^ tables[0][(before >> 8) as usize];
            index += 1;
        }
        table += 1;
    }
    tables
}

/// CRC64 with Jones' polynomial, as Redis has it behind what DUMP gives. Eight bytes at a time, too.
pub fn crc64(bytes: &[u8]) -> u64 {
    crc64_after(0, bytes)
}

/// The CRC64 of earlier bytes, whose CRC64 is `before`, together with these.
pub fn crc64_after(before: u64, bytes: &[u8]) -> u64 {
    static TABLES: [[u64; 256]; 8] = crc64_tables();
    let (eights, rest) = bytes.as_chunks::<8>();
    let crc = eights.iter().fold(before, |crc, eight| {
        let mixed = (crc ^ u64::from_le_bytes(*eight)).to_le_bytes();
        (0..8).fold(0, |crc, at| crc ^ TABLES[7 - at][usize::from(mixed[at])])
    });
    rest.iter().fold(crc, |crc, &byte| (crc >> 8) ^ TABLES[0][usize::from(crc as u8 ^ byte)])
}

const fn crc64_tables() -> [[u64; 256]; 8] {
    let (mut tables, mut index) = ([[0u64; 256]; 8], 0);
    while index < 256 {
        let (mut crc, mut bit) = (index as u64, 0);
        while bit < 8 {
            crc = if crc & 1 != 0 { (crc >> 1) ^ 0x95AC_9329_AC4B_C9B5 } else { crc >> 1 };
            bit += 1;
        }
        tables[0][index] = crc;
        index += 1;
    }
    let mut at = 256;
    while at < 8 * 256 {
        let before = tables[at / 256 - 1][at % 256];
        tables[at / 256][at % 256] = (before >> 8) ^ tables[0][before as u8 as usize];
        at += 1;
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crc64_matches_its_check_value_at_every_length() {
        assert_eq!(crc64(b"123456789"), 0xE9C6_D914_C4B8_D9CA);
        let bytes: Vec<u8> = (0..60u32).map(|i| (i * 151 + 7) as u8).collect();
        for len in 0..bytes.len() {
            let shift = |crc: u64, _| if crc & 1 != 0 { (crc >> 1) ^ 0x95AC_9329_AC4B_C9B5 } else { crc >> 1 };
            let divided = bytes[..len].iter().fold(0u64, |crc, &byte| (0..8).fold(crc ^ u64::from(byte), shift));
            assert_eq!(crc64(&bytes[..len]), divided, "{len} bytes");
        }
    }

    #[test]
    fn crc16_matches_the_check_value_of_the_specification() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(crc16(b""), 0);
    }

    #[test]
    fn crc16_of_every_length_is_the_polynomial_division() {
        let bytes: Vec<u8> = (0..100u32).map(|i| (i * 151 + 7) as u8).collect();
        for len in 0..bytes.len() {
            let divided = bytes[..len].iter().fold(0u16, |crc, &byte| {
                let shift = |crc: u16, _| if crc & 0x8000 != 0 { (crc << 1) ^ 0x1021 } else { crc << 1 };
                (0..8).fold(crc ^ u16::from(byte) << 8, shift)
            });
            assert_eq!(crc16(&bytes[..len]), divided, "{len} bytes");
        }
    }
}
