//! RESP2 and RESP3, the protocol of Redis: an incremental parser of requests, and an encoder of replies. There is no I/O here.
//!
//! A request is an array of bulk strings, or an inline line of words as people type it. The reader keeps an incomplete request and resumes
//! where it stopped, so a large request that arrives in many pieces is parsed once.

use super::number::{parse_i64, put_double, put_i64};
use ringkv_base::shorten::shorten;
use std::ops::Index;

/// The longest line: a count, a length, or an inline request.
const LINE_BYTES_MAX: usize = 64 * 1024;
/// Numbers with fewer digits than this take the fast path.
const PLAIN_DIGITS_MAX: usize = 10;
/// The most arguments of one request.
const ARGUMENTS_MAX: i64 = 1024 * 1024;
/// The longest argument that Redis accepts. A node has a lower limit for a whole request, which its error reply names.
const BULK_BYTES_MAX: i64 = 512 * 1024 * 1024;
/// The limits of a request from a client that has not authenticated.
const STRANGER_ARGUMENTS_MAX: i64 = 10;
const STRANGER_BYTES_MAX: i64 = 16 * 1024;
/// A buffer that grew for one large request is not kept for small ones.
const SPARE_BYTES_MAX: usize = 64 * 1024;
/// A larger one is given up even if the next request has begun in it.
const BEGUN_BYTES_MAX: usize = 1 << 20;
/// How many bytes `dismantle` frees at a time. That takes a fraction of a millisecond.
const DROPPED_BYTES: usize = 1024 * 1024;

/// The byte range of an argument.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    pub start: u32,
    pub end: u32,
}

/// The words of a request, the command's name first.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    pub fn new(bytes: &'a [u8], spans: &'a [Span]) -> Args<'a> {
        Args { bytes, spans }
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at an index, if there is one.
    #[inline]
    pub fn get(&self, at: usize) -> Option<&'a [u8]> {
        self.spans.get(at).map(|span| &self.bytes[span.start as usize..span.end as usize])
    }

    /// The arguments from `at` on.
    #[inline]
    pub fn from(&self, at: usize) -> Args<'a> {
        Args { bytes: self.bytes, spans: self.spans.get(at..).unwrap_or_default() }
    }

    /// The first `count` arguments.
    #[inline]
    pub fn first(&self, count: usize) -> Args<'a> {
        Args { bytes: self.bytes, spans: &self.spans[..count.min(self.spans.len())] }
    }

    pub fn iter(&self) -> impl Iterator<Item = &'a [u8]> + 'a {
        let bytes = self.bytes;
        self.spans.iter().map(move |span| &bytes[span.start as usize..span.end as usize])
    }

    /// The bytes of each argument.
    #[inline]
    pub fn lengths(&self) -> impl Iterator<Item = u32> + 'a {
        self.spans.iter().map(|span| span.end - span.start)
    }

    /// Whether an argument equals this word, ignoring case.
    #[inline]
    pub fn is(&self, at: usize, word: &str) -> bool {
        self.get(at).is_some_and(|argument| argument.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Bytes of all arguments.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.spans.iter().map(|span| (span.end - span.start) as usize).sum()
    }

    /// The bytes from the first argument to the last, including the framing between them. It takes constant time.
    #[inline]
    pub fn span_bytes(&self) -> usize {
        self.spans.last().map_or(0, |last| (last.end - self.spans[0].start) as usize)
    }

    /// The word that is most likely a key: the second, or a script's first key.
    #[inline(always)]
    pub fn likely_key(&self) -> &'a [u8] {
        let is_script = matches!(self.get(0).and_then(<[u8]>::first_chunk), Some(b"eval" | b"EVAL" | b"fcal" | b"FCAL"));
        self.get(if is_script { 3 } else { 1 }).unwrap_or_default()
    }

    /// Copies the arguments.
    pub fn to_owned(&self) -> OwnedArgs {
        let mut owned = OwnedArgs::default();
        self.iter().for_each(|argument| owned.push(argument));
        owned
    }
}

impl Index<usize> for Args<'_> {
    type Output = [u8];

    /// Panics if there is no such argument. A command's arity is checked before it runs.
    #[inline]
    fn index(&self, at: usize) -> &[u8] {
        self.get(at).expect("the arity was checked")
    }
}

/// An owned copy of a request's arguments.
#[derive(Clone, Debug, Default)]
pub struct OwnedArgs {
    bytes: Vec<u8>,
    spans: Vec<Span>,
}

impl OwnedArgs {
    /// No arguments, and room for so many with so many bytes in all.
    #[inline]
    pub fn with_capacity(arguments: usize, bytes: usize) -> OwnedArgs {
        OwnedArgs { bytes: Vec::with_capacity(bytes), spans: Vec::with_capacity(arguments) }
    }

    #[inline]
    pub fn push(&mut self, argument: &[u8]) {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(argument);
        self.spans.push(Span { start, end: self.bytes.len() as u32 });
    }

    pub fn len(&self) -> usize {
        self.spans.len()
    }

    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// All arguments, one behind the other.
    #[inline]
    pub fn joined(&self) -> &[u8] {
        &self.bytes
    }

    /// The memory that it has allocated.
    pub fn memory(&self) -> usize {
        self.bytes.capacity() + self.spans.capacity() * size_of::<Span>()
    }

    #[inline]
    pub fn args(&self) -> Args<'_> {
        Args { bytes: &self.bytes, spans: &self.spans }
    }

    /// Frees a piece of its memory. Returns false once nothing is left.
    pub fn dismantle(&mut self) -> bool {
        shorten(&mut self.spans, DROPPED_BYTES / size_of::<Span>()) | shorten(&mut self.bytes, DROPPED_BYTES)
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
    }
}

/// Where arguments lie in `OwnedArgs::joined`.
#[derive(Debug)]
pub struct Spans(Vec<Span>);

impl Spans {
    /// None: the lengths add up to 4 GiB or more.
    #[inline]
    pub fn of_lengths(lengths: impl Iterator<Item = u32>) -> Option<Spans> {
        let mut end = 0;
        let spans = Vec::from_iter(lengths.map(|len| {
            let start = end as u32;
            end += u64::from(len);
            Span { start, end: end as u32 }
        }));
        u32::try_from(end).is_ok().then_some(Spans(spans))
    }

    /// The bytes of all arguments.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.last().map_or(0, |last| last.end as usize)
    }

    /// The arguments at the start of a buffer. None: it is too short.
    #[inline]
    pub fn args<'a>(&'a self, bytes: &'a [u8]) -> Option<Args<'a>> {
        Some(Args { bytes: bytes.get(..self.bytes())?, spans: &self.0 })
    }

    /// Takes the buffer of the arguments over. None: it has another length.
    #[inline]
    pub fn with_bytes(self, bytes: Vec<u8>) -> Option<OwnedArgs> {
        (bytes.len() == self.bytes()).then_some(OwnedArgs { bytes, spans: self.0 })
    }
}

/// Why the rest of a stream cannot be parsed. The client gets this text, and its connection is closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtocolError(pub String);

fn lost<T>(what: impl Into<String>) -> Result<T, ProtocolError> {
    Err(ProtocolError(what.into()))
}

/// Buffers a connection's input and parses it into requests.
///
/// Call `feed` with each received chunk, then `next_request` until it returns `None`. To run several requests together, call `look_ahead`
/// and `args_ahead` for each, and then `skip`.
#[derive(Debug)]
pub struct RequestReader {
    bytes: Vec<u8>,
    /// The current request begins at `start`, and was parsed up to `at`.
    start: usize,
    at: usize,
    /// The number of arguments still to come, or `None` between requests.
    left: Option<i64>,
    /// The length of the argument that has not fully arrived.
    awaited: Option<usize>,
    spans: Vec<Span>,
    /// The words of an inline request, without their quotes.
    inline: OwnedArgs,
    request_bytes_max: usize,
    /// Whether the client has yet to authenticate.
    pub is_stranger: bool,
}

/// Requests that were parsed ahead but not consumed: see `RequestReader::look_ahead`.
#[derive(Debug, Default)]
pub struct Ahead {
    spans: Vec<Span>,
    ends: Vec<Ending>,
}

/// Where a request ends, in bytes and in spans.
#[derive(Clone, Copy, Debug)]
struct Ending {
    bytes: usize,
    spans: usize,
}

impl Ahead {
    /// The number of requests parsed ahead.
    pub fn count(&self) -> usize {
        self.ends.len()
    }

    /// Where a request lies in `RequestReader::rest`.
    #[inline]
    pub fn range(&self, at: usize) -> std::ops::Range<usize> {
        at.checked_sub(1).map_or(0, |before| self.ends[before].bytes)..self.ends[at].bytes
    }

    pub fn clear(&mut self) {
        self.spans.clear();
        self.ends.clear();
    }
}

enum Form {
    Array,
    Inline,
}

impl RequestReader {
    pub fn new(request_bytes_max: usize) -> RequestReader {
        RequestReader {
            bytes: Vec::new(),
            start: 0,
            at: 0,
            left: None,
            awaited: None,
            spans: Vec::new(),
            inline: OwnedArgs::default(),
            request_bytes_max,
            is_stranger: false,
        }
    }

    /// A reader with the same bound, and without input.
    pub fn emptied(&self) -> RequestReader {
        RequestReader::new(self.request_bytes_max)
    }

    pub fn feed(&mut self, chunk: &[u8]) {
        if self.left.is_none() && self.start == self.bytes.len() {
            self.bytes.clear();
            (self.start, self.at) = (0, 0);
            if self.bytes.capacity() > SPARE_BYTES_MAX {
                self.bytes = Vec::new();
            }
        }
        self.bytes.extend_from_slice(chunk);
    }

    /// The size that the incomplete request will have once its current argument has arrived.
    pub fn unfinished(&self) -> usize {
        let missing = self.awaited.map_or(0, |awaited| (self.at + awaited + 2).saturating_sub(self.bytes.len()));
        self.bytes.len() - self.start + missing
    }

    /// The unconsumed bytes, for handing over to another reader.
    pub fn rest(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Parses one more request into `ahead`, without consuming it. Returns false unless the request is complete, is a plain array, and ends
    /// within `bytes_max` of the read position.
    pub fn look_ahead(&self, ahead: &mut Ahead, bytes_max: usize) -> bool {
        let bytes = if self.left.is_none() { &self.bytes[self.at..] } else { &[] };
        let (begun, words) = (ahead.ends.last().map_or(0, |end| end.bytes), ahead.spans.len());
        let mut rest = &bytes[begun..bytes.len().min(bytes_max).max(begun)];
        let from = begun + rest.len();
        let mut read = || {
            for _ in 0..number_after(b'*', &mut rest)? {
                let len = number_after(b'$', &mut rest).or_else(|| empty_word(&mut rest))?;
                let start = from - rest.len();
                rest = rest.get(len..)?.strip_prefix(b"\r\n")?;
                ahead.spans.push(Span { start: start as u32, end: (start + len) as u32 });
            }
            Some(())
        };
        let is_whole = read().is_some();
        if is_whole {
            ahead.ends.push(Ending { bytes: from - rest.len(), spans: ahead.spans.len() });
        } else {
            ahead.spans.truncate(words);
        }
        is_whole
    }

    /// The arguments of a request that was parsed ahead.
    #[inline]
    pub fn args_ahead<'a>(&'a self, ahead: &'a Ahead, at: usize) -> Args<'a> {
        let first = if at == 0 { 0 } else { ahead.ends[at - 1].spans };
        Args { bytes: &self.bytes[self.at..], spans: &ahead.spans[first..ahead.ends[at].spans] }
    }

    /// Consumes the first `count` requests that were parsed ahead.
    pub fn skip(&mut self, ahead: &Ahead, count: usize) {
        if let Some(last) = ahead.ends[..count].last() {
            self.at += last.bytes;
            self.start = self.at;
        }
    }

    /// The next complete request. It is valid until the next call.
    ///
    /// # Errors
    /// The input violates the protocol. Nothing more can be read.
    pub fn next_request(&mut self) -> Result<Option<Args<'_>>, ProtocolError> {
        loop {
            match self.read()? {
                None => {
                    // Drop the consumed bytes.
                    if self.start > SPARE_BYTES_MAX {
                        self.bytes.drain(..self.start);
                        self.at -= self.start;
                        self.start = 0;
                        // The client may be silent for hours now.
                        if self.bytes.is_empty() || self.bytes.capacity() > BEGUN_BYTES_MAX.max(4 * self.unfinished()) {
                            self.bytes.shrink_to_fit();
                        }
                    }
                    return Ok(None);
                }
                Some(form) => {
                    let start = std::mem::replace(&mut self.start, self.at);
                    match form {
                        Form::Array if self.spans.is_empty() => {}
                        Form::Inline if self.inline.spans.is_empty() => {}
                        Form::Array => return Ok(Some(Args { bytes: &self.bytes[start..], spans: &self.spans })),
                        Form::Inline => return Ok(Some(self.inline.args())),
                    }
                }
            }
        }
    }

    fn read(&mut self) -> Result<Option<Form>, ProtocolError> {
        if self.left.is_none() {
            let Some(first) = self.bytes.get(self.at) else { return Ok(None) };
            if *first != b'*' {
                return self.read_inline();
            }
            let Some(count) = self.number(b'*', "too big mbulk count string")? else { return Ok(None) };
            match count {
                Some(count) if count > STRANGER_ARGUMENTS_MAX && self.is_stranger => return lost("unauthenticated multibulk length"),
                Some(count) if count <= ARGUMENTS_MAX => self.left = Some(count),
                _ => return lost("invalid multibulk length"),
            }
            self.spans.clear();
        }
        while self.left.is_some_and(|left| left > 0) {
            if !self.read_argument()? {
                return Ok(None);
            }
            self.left = self.left.map(|left| left - 1);
        }
        self.left = None;
        Ok(Some(Form::Array))
    }

    /// Returns false if the argument has not fully arrived.
    fn read_argument(&mut self) -> Result<bool, ProtocolError> {
        let len = match self.awaited {
            Some(len) => len,
            None => {
                let Some(first) = self.bytes.get(self.at) else { return Ok(false) };
                if *first != b'$' {
                    return lost(format!("expected '$', got '{}'", first.escape_ascii()));
                }
                let Some(len) = self.number(b'$', "too big bulk count string")? else { return Ok(false) };
                let Some(len) = len.filter(|len| *len >= 0) else { return lost("invalid bulk length") };
                if self.is_stranger && len > STRANGER_BYTES_MAX {
                    return lost("unauthenticated bulk length");
                }
                if len > BULK_BYTES_MAX {
                    return lost("invalid bulk length");
                }
                let so_far = (self.at - self.start) as u64;
                if so_far.saturating_add(len as u64) > self.request_bytes_max as u64 {
                    let hint = "with more --memory a node takes larger ones";
                    return lost(format!("invalid bulk length: a request has at most {} bytes; {hint}", self.request_bytes_max));
                }
                len as usize
            }
        };
        if self.bytes.len() < self.at + len + 2 {
            self.awaited = Some(len);
            return Ok(false);
        }
        self.awaited = None;
        let start = (self.at - self.start) as u32;
        self.spans.push(Span { start, end: start + len as u32 });
        self.at += len + 2;
        Ok(true)
    }

    /// Parses the number after `sign` on the line at `at`. Returns `None` if the line is incomplete, and `Some(None)` if it is no number.
    #[inline]
    fn number(&mut self, sign: u8, too_long: &str) -> Result<Option<Option<i64>>, ProtocolError> {
        let mut rest = &self.bytes[self.at..];
        if let Some(number) = number_after(sign, &mut rest) {
            self.at = self.bytes.len() - rest.len();
            return Ok(Some(Some(number as i64)));
        }
        let Some(line) = self.line(too_long)? else { return Ok(None) };
        Ok(Some(parse_i64(&self.bytes[line.start as usize + 1..line.end as usize])))
    }

    /// The line that begins at `at`, without its LF or CRLF.
    fn line(&mut self, too_long: &str) -> Result<Option<Span>, ProtocolError> {
        let rest = &self.bytes[self.at..];
        let Some(end) = rest.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
            return if rest.len() >= LINE_BYTES_MAX { lost(too_long) } else { Ok(None) };
        };
        let start = self.at;
        self.at += end + 1;
        let len = if end > 0 && rest[end - 1] == b'\r' { end - 1 } else { end };
        Ok(Some(Span { start: start as u32, end: (start + len) as u32 }))
    }

    fn read_inline(&mut self) -> Result<Option<Form>, ProtocolError> {
        let Some(line) = self.line("too big inline request")? else { return Ok(None) };
        self.inline.clear();
        if !split_words(&self.bytes[line.start as usize..line.end as usize], &mut self.inline) {
            return lost("unbalanced quotes in request");
        }
        Ok(Some(Form::Inline))
    }
}

/// The fast path: consumes a line of `sign` and a positive number. For any other input it returns `None` and leaves `rest` unchanged.
#[inline(always)]
fn number_after(sign: u8, rest: &mut &[u8]) -> Option<usize> {
    let (number, behind) = match rest.strip_prefix(&[sign])? {
        [one @ b'1'..=b'9', b'\r', b'\n', behind @ ..] => (usize::from(one - b'0'), behind),
        [ten @ b'1'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', behind @ ..] => (usize::from(10 * (ten - b'0') + (one - b'0')), behind),
        [hundred @ b'1'..=b'9', ten @ b'0'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', behind @ ..] => {
            (100 * usize::from(hundred - b'0') + usize::from(10 * (ten - b'0') + (one - b'0')), behind)
        }
        digits => plain_number(digits)?,
    };
    *rest = behind;
    Some(number)
}

/// Consumes the first line of an empty word, and returns its length.
#[cold]
fn empty_word(rest: &mut &[u8]) -> Option<usize> {
    *rest = rest.strip_prefix(b"$0\r\n")?;
    Some(0)
}

/// Parses a line that holds a positive number. Returns the number and the bytes after the line.
fn plain_number(digits: &[u8]) -> Option<(usize, &[u8])> {
    let mut number = usize::from(digits.first().filter(|digit| matches!(digit, b'1'..=b'9'))? - b'0');
    for at in 1..PLAIN_DIGITS_MAX {
        match digits.get(at)? {
            digit @ b'0'..=b'9' => number = 10 * number + usize::from(digit - b'0'),
            _ => return Some((number, digits[at..].strip_prefix(b"\r\n")?)),
        }
    }
    None
}

/// Splits an inline request into words. Double quotes allow C escapes; single quotes allow only `\'`. Returns false if quotes are
/// unbalanced.
pub fn split_words(line: &[u8], words: &mut OwnedArgs) -> bool {
    let mut rest = line;
    let mut word = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        let Some(first) = rest.first() else { return true };
        word.clear();
        let used = match first {
            b'"' => unquote(&rest[1..], &mut word),
            b'\'' => unquote_plain(&rest[1..], &mut word),
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                word.extend_from_slice(&rest[..end]);
                words.push(&word);
                rest = &rest[end..];
                continue;
            }
        };
        // A closing quote must be followed by a space or the end of the line.
        let Some(used) = used.filter(|used| rest.get(used + 1).is_none_or(u8::is_ascii_whitespace)) else { return false };
        words.push(&word);
        rest = &rest[used + 1..];
    }
}

/// Unescapes a double-quoted word into `word`. Returns the bytes consumed, including the closing quote.
fn unquote(text: &[u8], word: &mut Vec<u8>) -> Option<usize> {
    let hex = |at: usize| text.get(at).and_then(|digit| (*digit as char).to_digit(16));
    let mut at = 0;
    loop {
        match *text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => {
                if let (Some(b'x'), Some(high), Some(low)) = (text.get(at + 1), hex(at + 2), hex(at + 3)) {
                    word.push((high * 16 + low) as u8);
                    at += 4;
                    continue;
                }
                word.push(match *text.get(at + 1)? {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => other,
                });
                at += 2;
            }
            other => {
                word.push(other);
                at += 1;
            }
        }
    }
}

fn unquote_plain(text: &[u8], word: &mut Vec<u8>) -> Option<usize> {
    let mut at = 0;
    loop {
        match *text.get(at)? {
            b'\'' => return Some(at + 1),
            b'\\' if text.get(at + 1) == Some(&b'\'') => {
                word.push(b'\'');
                at += 2;
            }
            other => {
                word.push(other);
                at += 1;
            }
        }
    }
}

/// Encodes replies in the protocol version that the client uses.
#[derive(Debug)]
pub struct Answer<'a> {
    pub out: &'a mut Vec<u8>,
    pub is_resp3: bool,
}

impl Answer<'_> {
    fn head(&mut self, sign: u8, number: i64) {
        match number {
            // Most lengths and counts are small, and take a single copy.
            0..10 => self.out.extend_from_slice(&[sign, b'0' + number as u8, b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[sign, b'0' + number as u8 / 10, b'0' + number as u8 % 10, b'\r', b'\n']),
            100..1000 => {
                let digit = |unit: u16| b'0' + (number as u16 / unit % 10) as u8;
                self.out.extend_from_slice(&[sign, digit(100), digit(10), digit(1), b'\r', b'\n']);
            }
            _ => {
                self.out.push(sign);
                put_i64(self.out, number);
                self.out.extend_from_slice(b"\r\n");
            }
        }
    }

    fn line(&mut self, sign: u8, text: &[u8]) {
        self.out.push(sign);
        // A line feed would end the answer early.
        self.out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        self.out.extend_from_slice(b"\r\n");
    }

    pub fn status(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// Writes an error. `text` begins with the error code, as in `ERR syntax error`.
    pub fn error(&mut self, text: &str) {
        self.line(b'-', text.as_bytes());
    }

    #[inline]
    pub fn int(&mut self, number: i64) {
        self.head(b':', number);
    }

    /// Writes a boolean in RESP3, and 0 or 1 in RESP2.
    #[inline]
    pub fn boolean(&mut self, is_so: bool) {
        self.out.extend_from_slice([[b":0\r\n", b":1\r\n"], [b"#f\r\n", b"#t\r\n"]][usize::from(self.is_resp3)][usize::from(is_so)]);
    }

    pub fn count(&mut self, count: usize) {
        self.head(b':', count as i64);
    }

    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        self.begin_bulk(bytes.len());
        self.out.extend_from_slice(bytes);
        self.end_bulk();
    }

    /// Begins a bulk string. The caller appends exactly `len` bytes to `out`, and calls `end_bulk`.
    #[inline]
    pub fn begin_bulk(&mut self, len: usize) {
        self.begin_bulk_within(len, usize::MAX);
    }

    /// The same, but it makes room for at most `room` bytes of the string.
    #[inline]
    pub fn begin_bulk_within(&mut self, len: usize, room: usize) {
        self.head(b'$', len as i64);
        self.out.reserve(len.min(room) + 2);
    }

    #[inline]
    pub fn end_bulk(&mut self) {
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes the null reply for a missing value.
    pub fn null(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// Writes the null reply for a missing array.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    pub fn array(&mut self, len: usize) {
        self.head(b'*', len as i64);
    }

    /// Starts a map. The caller then writes each key and its value.
    pub fn map(&mut self, pairs: usize) {
        if self.is_resp3 { self.head(b'%', pairs as i64) } else { self.head(b'*', 2 * pairs as i64) }
    }

    pub fn set(&mut self, len: usize) {
        self.head(if self.is_resp3 { b'~' } else { b'*' }, len as i64);
    }

    /// Starts a push message, which the client has not requested.
    pub fn push(&mut self, len: usize) {
        self.head(if self.is_resp3 { b'>' } else { b'*' }, len as i64);
    }

    pub fn double(&mut self, number: f64) {
        // Most scores are whole numbers, whose length is known before they are written.
        let whole = number as i64;
        if (1..1 << 50).contains(&whole) && whole as f64 == number {
            if self.is_resp3 {
                return self.head(b',', whole);
            }
            self.head(b'$', i64::from(whole.ilog10()) + 1);
            put_i64(self.out, whole);
            return self.out.extend_from_slice(b"\r\n");
        }
        let mut text = Vec::new();
        put_double(&mut text, number);
        if self.is_resp3 { self.line(b',', &text) } else { self.bulk(&text) }
    }

    /// Writes a number that is already formatted, for more digits than `double` has. It is a double in RESP3.
    pub fn decimal(&mut self, text: &str) {
        if self.is_resp3 { self.line(b',', text.as_bytes()) } else { self.bulk(text.as_bytes()) }
    }

    /// Writes text for people to read. It is a verbatim string in RESP3.
    pub fn text(&mut self, text: &str) {
        if self.is_resp3 {
            self.head(b'=', text.len() as i64 + 4);
            self.out.extend_from_slice(b"txt:");
            self.out.extend_from_slice(text.as_bytes());
            self.out.extend_from_slice(b"\r\n");
        } else {
            self.bulk(text.as_bytes());
        }
    }

    /// Inserts an array header at offset `at`, for an array whose length is known only after its elements are written.
    pub fn array_from(&mut self, at: usize, len: usize) {
        self.head_from(at, b'*', len);
    }

    /// Like `array_from`, for a map.
    pub fn map_from(&mut self, at: usize, pairs: usize) {
        if self.is_resp3 { self.head_from(at, b'%', pairs) } else { self.head_from(at, b'*', 2 * pairs) }
    }

    /// Like `array_from`, for a set.
    pub fn set_from(&mut self, at: usize, len: usize) {
        self.head_from(at, if self.is_resp3 { b'~' } else { b'*' }, len);
    }

    fn head_from(&mut self, at: usize, sign: u8, len: usize) {
        let mut head = vec![sign];
        put_i64(&mut head, len as i64);
        head.extend_from_slice(b"\r\n");
        self.out.splice(at..at, head);
    }
}

impl<'a> FromIterator<&'a [u8]> for OwnedArgs {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(words: I) -> OwnedArgs {
        let mut args = OwnedArgs::default();
        words.into_iter().for_each(|word| args.push(word));
        args
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;

    fn words(reader: &mut RequestReader) -> Result<Vec<Vec<Vec<u8>>>, ProtocolError> {
        let mut all = Vec::new();
        while let Some(args) = reader.next_request()? {
            all.push(args.iter().map(<[u8]>::to_vec).collect());
        }
        Ok(all)
    }

    #[test]
    fn a_silent_client_holds_no_buffer_of_its_last_large_request() {
        for behind in ["", "*1\r\n$4\r\npi"] {
            let (mut reader, value) = (RequestReader::new(16 << 20), "v".repeat(2 << 20));
            reader.feed(format!("*2\r\n$4\r\necho\r\n${}\r\n{value}\r\n{behind}", value.len()).as_bytes());
            assert_eq!(words(&mut reader).unwrap().len(), 1);
            assert!(reader.bytes.capacity() <= SPARE_BYTES_MAX);
            reader.feed(&b"*1\r\n$4\r\nping\r\n"[behind.len()..]);
            assert_eq!(words(&mut reader).unwrap(), [[b"ping"]]);
        }
    }

    fn read(text: &[u8]) -> Result<Vec<Vec<Vec<u8>>>, ProtocolError> {
        let mut reader = RequestReader::new(1 << 20);
        reader.feed(text);
        words(&mut reader)
    }

    #[test]
    fn requests_are_read_whole_however_they_are_cut() {
        let text = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\na\r\nbc\r\n*0\r\nPING\r\n\r\n*-1\r\n*1\r\n$0\r\n\r\nset \"a\\x41\\n\" 'b\\'c' d\n";
        let whole = read(text).unwrap();
        let expected: [&[&[u8]]; 4] = [&[b"SET", b"k", b"a\r\nbc"], &[b"PING"], &[b""], &[b"set", b"aA\n", b"b'c", b"d"]];
        assert_eq!(whole, expected.map(|words| words.iter().map(|word| word.to_vec()).collect::<Vec<_>>()));
        let mut prng = Prng::new(7);
        for _ in 0..200 {
            let (mut reader, mut rest, mut all) = (RequestReader::new(1 << 20), &text[..], Vec::new());
            while !rest.is_empty() {
                let (chunk, behind) = rest.split_at(1 + prng.below(rest.len() as u64) as usize);
                reader.feed(chunk);
                all.extend(words(&mut reader).unwrap());
                rest = behind;
            }
            assert_eq!(all, whole);
        }
    }

    #[test]
    fn what_is_looked_at_ahead_is_what_comes() {
        let mut prng = Prng::new(3);
        for _ in 0..300 {
            let mut text = Vec::new();
            for _ in 0..prng.below(6) {
                let words: Vec<Vec<u8>> = (0..prng.between(1, 4)).map(|_| vec![prng.below(256) as u8; prng.below(12) as usize]).collect();
                text.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
                words.iter().for_each(|word| text.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat()));
            }
            text.truncate(text.len() - prng.below(4).min(text.len() as u64) as usize);
            let (mut reader, mut ahead, mut looked) = (RequestReader::new(1 << 20), Ahead::default(), Vec::new());
            reader.feed(&text);
            while reader.look_ahead(&mut ahead, 100) {
                looked.push(reader.args_ahead(&ahead, looked.len()).iter().map(<[u8]>::to_vec).collect::<Vec<_>>());
            }
            let (taken, all) = (prng.below(looked.len() as u64 + 1) as usize, read(&text).unwrap());
            assert_eq!(looked, all[..looked.len()]);
            assert!(looked.len() == all.len() || all[looked.len()].contains(&Vec::new()) || text.len() > 100);
            reader.skip(&ahead, taken);
            assert_eq!(words(&mut reader).unwrap(), all[taken..]);
        }
    }

    /// The likely keys of the requests that come next.
    fn keys(reader: &RequestReader) -> Vec<Vec<u8>> {
        let mut ahead = Ahead::default();
        while reader.look_ahead(&mut ahead, usize::MAX) {}
        (0..ahead.count()).map(|at| reader.args_ahead(&ahead, at).likely_key().to_vec()).collect()
    }

    #[test]
    fn keys_are_known_before_their_requests_are_read() {
        let mut reader = RequestReader::new(1 << 20);
        reader.feed(b"*1\r\n$4\r\nPING\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n");
        reader.feed(b"*3\r\n$3\r\nSET\r\n$2\r\nbc\r\n$2\r\n\r\n\r\n*2\r\n$3\r\nGET\r\n$1\r\n");
        assert_eq!(keys(&reader), [&b""[..], b"a", b"bc"]);
        assert!(reader.next_request().is_ok_and(|request| request.is_some()));
        assert_eq!(keys(&reader), [&b"a"[..], b"bc"]);
        let mut script = RequestReader::new(1 << 20);
        script.feed(b"*4\r\n$7\r\nEVALSHA\r\n$1\r\nh\r\n$1\r\n1\r\n$1\r\nk\r\n");
        assert_eq!(keys(&script), [b"k"]);
        assert_eq!(words(&mut reader).map(|words| words.len()), Ok(2));
        assert!(keys(&reader).is_empty(), "the last one is cut off");
    }

    #[test]
    fn what_makes_no_sense_is_named_and_nothing_panics() {
        let why = |text: &[u8]| read(text).unwrap_err().0;
        assert_eq!(why(b"*x\r\n"), "invalid multibulk length");
        assert_eq!(why(b"*1048577\r\n"), "invalid multibulk length");
        assert_eq!(why(b"*1\r\nGET\r\n"), "expected '$', got 'G'");
        assert_eq!(why(b"*1\r\n$-1\r\n"), "invalid bulk length");
        assert!(why(b"*1\r\n$9999999999999\r\n").starts_with("invalid bulk length"));
        assert_eq!(why(b"get \"a\r\n"), "unbalanced quotes in request");
        assert_eq!(why(b"get \"a\"b\r\n"), "unbalanced quotes in request");
        assert_eq!(why(&[b'a'; LINE_BYTES_MAX]), "too big inline request");
        let mut stranger = RequestReader::new(1 << 20);
        stranger.is_stranger = true;
        stranger.feed(b"*2\r\n$4\r\nAUTH\r\n$99999\r\n");
        assert_eq!(words(&mut stranger), lost("unauthenticated bulk length"));
        let mut prng = Prng::new(1);
        for _ in 0..20_000 {
            let any = |prng: &mut Prng| *prng.pick(b"*$-1290a\"'\\\r\n \n\r").expect("some");
            let text: Vec<u8> = (0..prng.below(40)).map(|_| any(&mut prng)).collect();
            let _ = read(&text);
            let mut reader = RequestReader::new(1 << 20);
            reader.feed(&text);
            assert!(keys(&reader).len() <= text.len());
        }
    }

    #[test]
    fn answers_differ_by_version_where_redis_does() {
        let write = |is_resp3: bool| {
            let mut out = Vec::new();
            let mut answer = Answer { out: &mut out, is_resp3 };
            answer.null();
            answer.null_array();
            answer.map(1);
            answer.set(2);
            answer.double(1.5);
            answer.error("ERR a\r\nb");
            let at = answer.out.len();
            answer.int(-1);
            answer.array_from(at, 1);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(write(false), "$-1\r\n*-1\r\n*2\r\n*2\r\n$3\r\n1.5\r\n-ERR a  b\r\n*1\r\n:-1\r\n");
        assert_eq!(write(true), "_\r\n_\r\n%1\r\n~2\r\n,1.5\r\n-ERR a  b\r\n*1\r\n:-1\r\n");
    }

    #[test]
    fn numbers_are_answered_alike_on_both_sides_of_each_power_of_ten() {
        let near = (0..16).flat_map(|power| [-1, 0, 1].map(|by| 10_i64.pow(power) + by));
        for number in near.flat_map(|number| [number, -number]) {
            let mut out = Vec::new();
            Answer { out: &mut out, is_resp3: false }.int(number);
            Answer { out: &mut out, is_resp3: false }.double(number as f64);
            Answer { out: &mut out, is_resp3: true }.double(number as f64);
            let digits = number.to_string().len();
            assert_eq!(String::from_utf8(out).unwrap(), format!(":{number}\r\n${digits}\r\n{number}\r\n,{number}\r\n"));
        }
    }
}
