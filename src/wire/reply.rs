//! RESP as a client sees it, in version 2: requests are written into a batch, and replies are read one by one from a stream.

use super::number::{parse_i64, put_i64};
use std::io::{self, BufRead, Read};

/// The longest line of a reply: a status, an error or a length.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// Arrays inside of arrays. `XRANGE` in a transaction has four levels.
const DEPTH_MAX: u8 = 8;
/// What is kept of a string that is too long.
const HEAD_BYTES: u64 = 64;

/// Requests that are sent together.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub bytes: Vec<u8>,
    /// How many replies will come.
    pub count: usize,
}

impl Batch {
    pub fn add(&mut self, words: &[&[u8]]) {
        self.begin(words.len());
        words.iter().for_each(|word| self.word(word));
    }

    /// Begins a request of so many words, each of which `word` adds.
    pub fn begin(&mut self, words: usize) {
        self.count += 1;
        self.head(b'*', words);
    }

    pub fn word(&mut self, word: &[u8]) {
        self.head(b'$', word.len());
        self.bytes.extend_from_slice(word);
        self.bytes.extend_from_slice(b"\r\n");
    }

    fn head(&mut self, sign: u8, number: usize) {
        self.bytes.push(sign);
        put_i64(&mut self.bytes, number as i64);
        self.bytes.extend_from_slice(b"\r\n");
    }
}

/// The length of the reply with which `bytes` begin, in RESP2 or RESP3. None: it is incomplete, or no reply.
pub fn reply_len(bytes: &[u8]) -> Option<usize> {
    let (mut at, mut left) = (0_usize, 1_usize);
    while left > 0 {
        let (sign, rest) = bytes.get(at..)?.split_first()?;
        let line = &rest[..rest.iter().position(|byte| *byte == b'\r')?];
        let count = || parse_i64(line).map(|count| usize::try_from(count).ok());
        at += line.len() + 3;
        left -= 1;
        match sign {
            b'+' | b'-' | b':' | b',' | b'_' | b'#' | b'(' => {}
            b'$' | b'=' | b'!' => at = at.checked_add(count()?.map_or(0, |len| len + 2))?,
            b'*' | b'~' | b'>' => left = left.checked_add(count()?.unwrap_or(0))?,
            b'%' => left = left.checked_add(count()??.checked_mul(2)?)?,
            _ => return None,
        }
    }
    (at <= bytes.len()).then_some(at)
}

/// What a server answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Status(Vec<u8>),
    Error(Vec<u8>),
    Int(i64),
    Bulk(Vec<u8>),
    /// A string above the reader's limit, of which only the beginning was kept.
    Long {
        head: Vec<u8>,
        len: u64,
    },
    Null,
    Array(Vec<Reply>),
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the answer is not in the protocol of Redis")
}

/// Reads the next reply. Of a string above `bytes_max` only the beginning is kept, so that a reply takes little memory whatever is stored.
///
/// # Errors
/// Those of the stream; `InvalidData` if this is not RESP.
pub fn read(from: &mut impl BufRead, bytes_max: usize) -> io::Result<Reply> {
    read_at(from, bytes_max as u64, 0)
}

fn read_at(from: &mut impl BufRead, bytes_max: u64, depth: u8) -> io::Result<Reply> {
    let mut line = Vec::new();
    Read::take(&mut *from, LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let text = line.strip_suffix(b"\r\n").ok_or_else(malformed)?;
    let (sign, text) = text.split_first().ok_or_else(malformed)?;
    match sign {
        b'+' => return Ok(Reply::Status(text.to_vec())),
        b'-' => return Ok(Reply::Error(text.to_vec())),
        _ => {}
    }
    let number = parse_i64(text).ok_or_else(malformed)?;
    match sign {
        b':' => Ok(Reply::Int(number)),
        b'$' | b'*' if number == -1 => Ok(Reply::Null),
        b'$' => read_bulk(from, u64::try_from(number).map_err(|_| malformed())?, bytes_max),
        b'*' if depth < DEPTH_MAX && number >= 0 => (0..number).map(|_| read_at(from, bytes_max, depth + 1)).collect(),
        _ => Err(malformed()),
    }
}

impl FromIterator<Reply> for Reply {
    fn from_iter<I: IntoIterator<Item = Reply>>(replies: I) -> Reply {
        Reply::Array(replies.into_iter().collect())
    }
}

fn read_bulk(from: &mut impl BufRead, len: u64, bytes_max: u64) -> io::Result<Reply> {
    let kept = if len > bytes_max { len.min(HEAD_BYTES) } else { len };
    let mut bytes = Vec::new();
    let read = Read::take(&mut *from, kept).read_to_end(&mut bytes)? as u64;
    let passed = io::copy(&mut Read::take(&mut *from, len - kept), &mut io::sink())?;
    if read + passed < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut end = [0; 2];
    from.read_exact(&mut end)?;
    match &end {
        b"\r\n" if kept < len => Ok(Reply::Long { head: bytes, len }),
        b"\r\n" => Ok(Reply::Bulk(bytes)),
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::resp::RequestReader;
    use super::*;
    use ringkv_base::prng::Prng;

    #[test]
    fn requests_are_read_by_a_server_as_they_were_meant() {
        let mut batch = Batch::default();
        batch.add(&[b"SET", b"k\r\n", b""]);
        batch.begin(1);
        batch.word(b"PING");
        let mut reader = RequestReader::new(1 << 20);
        reader.feed(&batch.bytes);
        let first: Vec<Vec<u8>> = reader.next_request().unwrap().unwrap().iter().map(<[u8]>::to_vec).collect();
        assert_eq!(first, [&b"SET"[..], b"k\r\n", b""]);
        assert_eq!((reader.next_request().unwrap().unwrap().len(), batch.count), (1, 2));
    }

    #[test]
    fn replies_are_read_one_by_one_and_long_strings_are_cut() {
        let mut stream = &b"+OK\r\n-ERR no\r\n:-7\r\n$4\r\na\r\nb\r\n$-1\r\n*3\r\n$0\r\n\r\n*-1\r\n:1\r\n$100\r\n"[..];
        let mut next = || read(&mut stream, 99).unwrap();
        assert_eq!([next(), next(), next()], [Reply::Status(b"OK".into()), Reply::Error(b"ERR no".into()), Reply::Int(-7)]);
        assert_eq!([next(), next()], [Reply::Bulk(b"a\r\nb".into()), Reply::Null]);
        assert_eq!(next(), Reply::Array(vec![Reply::Bulk(Vec::new()), Reply::Null, Reply::Int(1)]));
        let long = [&b"$100\r\n"[..], &[b'x'; 100], b"\r\n:1\r\n"].concat();
        let mut stream = &long[..];
        assert_eq!(read(&mut stream, 99).unwrap(), Reply::Long { head: vec![b'x'; 64], len: 100 });
        assert_eq!(read(&mut stream, 99).unwrap(), Reply::Int(1));
        assert_eq!(read(&mut &long[..], 100).unwrap(), Reply::Bulk(vec![b'x'; 100]));
    }

    #[test]
    fn the_length_of_a_reply_is_known_once_it_is_whole() {
        for reply in ["+OK\r\n", "$-1\r\n", "*-1\r\n", "*0\r\n", "$3\r\na\r\n\r\n", "%1\r\n$1\r\nf\r\n~2\r\n,1.5\r\n_\r\n"] {
            assert_eq!(reply_len(format!("{reply}:1\r\n").as_bytes()), Some(reply.len()), "{reply:?}");
            assert!((0..reply.len()).all(|len| reply_len(&reply.as_bytes()[..len]).is_none()), "{reply:?}");
        }
        assert_eq!([&b"?\r\n"[..], b"$9223372036854775807\r\n", b"%9223372036854775807\r\n"].map(reply_len), [None; 3]);
    }

    #[test]
    fn what_is_cut_off_or_no_reply_is_an_error() {
        for text in ["", "+OK", "$5\r\nab\r\n", "$2\r\nabcd", "*1\r\n", ":x\r\n", "$-2\r\n", "*-2\r\n", "HTTP/1.1 400\r\n", "\r\n"] {
            assert!(read(&mut text.as_bytes(), 99).is_err(), "{text}");
        }
        assert!(read(&mut "*1\r\n".repeat(1000).as_bytes(), 99).is_err_and(|error| error.kind() == io::ErrorKind::InvalidData));
        let mut prng = Prng::new(1);
        for _ in 0..20_000 {
            let text: Vec<u8> = (0..prng.below(40)).map(|_| *prng.pick(b"*$:+-129\r\n\r\n").expect("some")).collect();
            let _ = read(&mut &text[..], 99);
        }
    }
}
