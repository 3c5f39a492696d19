//! The bytes of a file or of a replication stream: a buffer that knows its offset and its checksum, and reads lines and commands.

use ringkv_base::checksum::crc64_after;
use ringkv_base::codec::Malformed;
use ringkv_base::limits::REDIS_REQUEST_BYTES_MAX;
use ringkv_command::rdb::decoder;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::OwnedArgs;
use std::borrow::Cow;
use std::io::{self, Read};

pub(super) const BUFFER_BYTES: usize = 256 * 1024;
/// A value up to this size is kept as it was read, so that RESTORE can take it.
const KEPT_BYTES_MAX: usize = 256 * 1024;
const LINE_BYTES_MAX: usize = 4096;
/// The most words of a request that a node reads.
const WORDS_MAX: u64 = 1024 * 1024;
/// Room for the words that an import adds to a command.
const ADDED_BYTES: usize = 1024;

const ENDED: Malformed = Malformed("the input has ended");
const NO_COMMAND: Malformed = Malformed("there is no command");

/// Why reading cannot go on.
#[derive(Debug)]
pub(super) enum Fault {
    /// The input ends at this offset, inside the record that begins at `record`.
    Cut {
        offset: u64,
        record: u64,
    },
    /// The bytes make no sense; the text says where.
    Damaged(String),
    Read(io::Error),
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Fault::Cut { offset, record } => {
                write!(f, "it is cut or damaged: it ends at offset {offset}, before the end of what begins at offset {record}")
            }
            Fault::Damaged(why) => f.write_str(why),
            Fault::Read(error) => error.fmt(f),
        }
    }
}

/// Methods that fail give only a `Malformed`. `fault` then tells the whole cause.
pub(super) struct Input<R> {
    pub from: R,
    buffer: Vec<u8>,
    /// The unread part of the buffer.
    at: usize,
    end: usize,
    /// The offset of the buffer's first byte.
    before: u64,
    /// A checksum that is being taken, and up to where in the buffer.
    sum: Option<(u64, usize)>,
    /// A value that is being kept, and up to where in the buffer.
    kept: Vec<u8>,
    kept_to: Option<usize>,
    failure: Option<io::Error>,
}

impl<R: Read> Input<R> {
    pub(super) fn new(from: R) -> Input<R> {
        Input { from, buffer: vec![0; BUFFER_BYTES], at: 0, end: 0, before: 0, sum: None, kept: Vec::new(), kept_to: None, failure: None }
    }

    /// The number of bytes that were taken.
    pub(super) fn offset(&self) -> u64 {
        self.before + self.at as u64
    }

    /// Offsets count from here on.
    pub(super) fn begin_counting(&mut self) {
        self.buffer.copy_within(self.at..self.end, 0);
        (self.before, self.at, self.end) = (0, 0, self.end - self.at);
    }

    /// The bytes that can be taken without waiting.
    pub(super) fn buffered(&self) -> &[u8] {
        &self.buffer[self.at..self.end]
    }

    /// Reads once if the buffer is empty. Returns false at the end of the input.
    pub(super) fn fill(&mut self) -> io::Result<bool> {
        if self.at == self.end {
            self.catch_up();
            self.before += self.end as u64;
            (self.at, self.end) = (0, 0);
            self.sum = self.sum.map(|(sum, _)| (sum, 0));
            self.kept_to = self.kept_to.map(|_| 0);
            self.end = self.from.read(&mut self.buffer)?;
        }
        Ok(self.at < self.end)
    }

    /// Adds the bytes that were taken to the checksum and to the kept value.
    fn catch_up(&mut self) {
        self.sum = self.sum.map(|(sum, to)| (crc64_after(sum, &self.buffer[to..self.at]), self.at));
        self.keep_up();
    }

    fn keep_up(&mut self) {
        self.kept_to = self.kept_to.filter(|to| self.kept.len() + self.at - to <= KEPT_BYTES_MAX).map(|to| {
            self.kept.extend_from_slice(&self.buffer[to..self.at]);
            self.at
        });
    }

    pub(super) fn begin_sum(&mut self) {
        self.sum = Some((0, self.at));
    }

    /// The CRC64 of the bytes since `begin_sum`.
    pub(super) fn end_sum(&mut self) -> u64 {
        self.catch_up();
        self.sum.take().map_or(0, |(sum, _)| sum)
    }

    /// Keeps `first` and the bytes that are taken from now on.
    pub(super) fn begin_keeping(&mut self, first: u8) {
        self.kept.clear();
        self.kept.push(first);
        self.kept_to = Some(self.at);
    }

    /// None: there were too many bytes.
    pub(super) fn end_keeping(&mut self) -> Option<&[u8]> {
        self.keep_up();
        self.kept_to.take().map(|_| &self.kept[..])
    }

    /// The cause of an error in the record that begins at offset `record`.
    pub(super) fn fault(&mut self, error: Malformed, record: u64) -> Fault {
        let offset = self.offset();
        match self.failure.take() {
            Some(failure) => Fault::Read(failure),
            None if error == ENDED => Fault::Cut { offset, record },
            None => Fault::Damaged(format!("it is damaged between offset {record} and offset {offset}: {error}")),
        }
    }

    /// Takes between one and `most` bytes.
    fn some(&mut self, most: u64) -> Result<&[u8], Malformed> {
        if self.at == self.end && !self.fill().map_err(|error| self.failure = Some(error)).unwrap_or(false) {
            return Err(ENDED);
        }
        let len = most.min((self.end - self.at) as u64) as usize;
        self.at += len;
        Ok(&self.buffer[self.at - len..self.at])
    }

    fn each_part(&mut self, mut len: u64, mut show: impl FnMut(&[u8])) -> Result<(), Malformed> {
        while len > 0 {
            let part = self.some(len)?;
            len -= part.len() as u64;
            show(part);
        }
        Ok(())
    }

    /// The next line, without its LF or CRLF.
    pub(super) fn line(&mut self) -> Result<Vec<u8>, Malformed> {
        let mut line = Vec::new();
        while line.len() < LINE_BYTES_MAX {
            match self.some(1)?[0] {
                b'\n' => {
                    line.pop_if(|last| *last == b'\r');
                    return Ok(line);
                }
                byte => line.push(byte),
            }
        }
        Err(NO_COMMAND)
    }

    /// Reads a command into `words`. An empty line and an annotation of an AOF give no words.
    ///
    /// Returns false if the command is too large for a node that takes `request_bytes_max`. Only its first words are kept then.
    pub(super) fn command(&mut self, words: &mut OwnedArgs, request_bytes_max: usize) -> Result<bool, Malformed> {
        let number = |line: &[u8], sign: &[u8]| u64::try_from(parse_i64(line.strip_prefix(sign)?)?).ok();
        let (began, line) = (self.offset(), self.line()?);
        words.clear();
        if line.is_empty() || line[0] == b'#' {
            return Ok(true);
        }
        let count = number(&line, b"*").filter(|count| *count > 0).ok_or(NO_COMMAND)?;
        let mut fits = true;
        for at in 0..count {
            let len = number(&self.line()?, b"$").ok_or(NO_COMMAND)?;
            fits &= at < WORDS_MAX - 2 && (self.offset() - began).saturating_add(len) <= (request_bytes_max - ADDED_BYTES) as u64;
            if !fits {
                self.each_part(len, |_| {})?;
            } else if (1..=self.buffered().len()).contains(&(len as usize)) {
                words.push(self.some(len)?);
            } else {
                words.push(&decoder::Input::take(&mut &mut *self, len as usize)?);
            }
            if decoder::Input::array(&mut &mut *self)? != *b"\r\n" {
                return Err(Malformed("a word has another length than it says"));
            }
        }
        Ok(fits)
    }
}

impl<R: Read> decoder::Input<'static> for &mut Input<R> {
    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        if let Some(bytes) = self.buffered().first_chunk().copied() {
            self.at += N;
            return Ok(bytes);
        }
        let mut bytes = [0; N];
        for byte in &mut bytes {
            *byte = self.some(1)?[0];
        }
        Ok(bytes)
    }

    fn take(&mut self, len: usize) -> Result<Cow<'static, [u8]>, Malformed> {
        // A damaged length must not take much memory.
        let mut bytes = Vec::with_capacity(len.min(REDIS_REQUEST_BYTES_MAX));
        self.each_part(len as u64, |part| bytes.extend_from_slice(part))?;
        Ok(bytes.into())
    }

    fn skip(&mut self, len: u64) -> Result<(), Malformed> {
        self.each_part(len, |_| {})
    }
}
