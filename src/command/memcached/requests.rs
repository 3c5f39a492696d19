//! Cuts a client's bytes into memcached's requests, and writes a Redis command for each. It checks only what it needs to stay in step.
//!
//! It holds at most one line. A data block is passed on as it arrives, and a long `get` is passed on in parts.

use super::binary;
use super::meta::is_change;
use super::replies::{Awaited, Replies};
use super::stats::{self, Counted};
use super::{BAD_LINE, VALUE_BYTES_MAX, VERSION, Words, number, put_number};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::borrow::Cow;

pub(super) const KEY_BYTES_MAX: usize = 250;
/// The longest line. That of `get` and `gat` may have any length.
const LINE_BYTES_MAX: usize = 8192;
/// The longest user name and password together.
pub(super) const LOGIN_BYTES_MAX: usize = 2048;
const UNKNOWN: &str = "ERROR\r\n";
const TOO_LARGE: &str = "SERVER_ERROR object too large for cache\r\n";
pub(super) const GET: &[u8] = b"memcached-get";
pub(super) const SET: &[u8] = b"memcached-set";
pub(super) const UPDATE: &[u8] = b"memcached-update";

/// What the next bytes are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Line,
    /// So many bytes of a data block, with its line end.
    Data(usize),
    /// The same of a block that is dropped.
    RefusedData(usize),
    /// The same of a login.
    Login(usize),
    /// The rest of a line that is too long.
    RefusedLine,
    /// The client speaks the binary protocol from here on.
    Binary,
    /// The connection is closing.
    Closed,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Requests {
    state: State,
    /// The beginning of a line or of a login.
    begun: Vec<u8>,
    /// A part of this line's keys was passed on.
    has_parts: bool,
    binary: binary::Requests,
}

/// Where commands go, and what their replies will mean.
pub(super) struct Commands<'a> {
    pub(super) out: &'a mut Vec<u8>,
    pub(super) replies: &'a mut Replies,
    /// Of the next command.
    counted: Option<Counted>,
}

impl Commands<'_> {
    /// Begins an array (`*`) or a bulk string (`$`). Inlined, the heads of a command and of its name are constants.
    #[inline(always)]
    fn head(&mut self, sign: u8, len: usize) {
        self.out.push(sign);
        put_number(self.out, len as u64);
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline(always)]
    fn bulk(&mut self, word: &[u8]) {
        self.head(b'$', word.len());
        self.out.extend_from_slice(word);
        self.out.extend_from_slice(b"\r\n");
    }

    pub(super) fn send(&mut self, words: &[&[u8]], awaited: Awaited) {
        self.head(b'*', words.len());
        for word in words {
            self.bulk(word);
        }
        self.replies.expect(awaited, self.counted.take());
    }

    pub(super) fn counted(&mut self, counted: Counted) -> &mut Self {
        self.counted = Some(counted);
        self
    }

    /// The value must follow, and two line ends.
    #[inline]
    pub(super) fn begin_storage(&mut self, key: &[u8], line: &[u8], length: usize, awaited: Awaited) {
        self.head(b'*', 4);
        self.bulk(SET);
        self.bulk(key);
        self.bulk(line);
        self.head(b'$', length + 2);
        self.replies.expect(awaited, self.counted.take());
    }

    fn reply(&mut self, text: &'static str) {
        self.send(&[b"ping"], Awaited::Fixed(Cow::Borrowed(text.as_bytes())));
    }
}

/// What the flags of a meta command say about its key, and about the command that runs it.
#[derive(Default)]
struct Routing {
    is_base64: bool,
    creates: bool,
    changes: bool,
    compares: bool,
    decrements: bool,
}

impl Routing {
    #[inline]
    fn of(flags: Words<'_>) -> Routing {
        let mut routing = Routing::default();
        for flag in flags {
            routing.is_base64 |= flag[0] == b'b';
            routing.creates |= flag[0] == b'N';
            routing.changes |= is_change(flag);
            routing.compares |= flag[0] == b'C';
            routing.decrements |= matches!(flag, [b'M', b'D' | b'd' | b'-']);
        }
        routing
    }
}

fn counted(verb: &[u8]) -> Option<Counted> {
    match verb {
        b"delete" | b"md" => Some(Counted::Delete),
        b"incr" | b"ma" => Some(Counted::Incr),
        b"decr" => Some(Counted::Decr),
        b"touch" => Some(Counted::Touch),
        _ => None,
    }
}

/// The key of a meta command.
#[inline]
fn meta_key(key: Option<&[u8]>, is_base64: bool) -> Result<Cow<'_, [u8]>, &'static str> {
    let key = key.filter(|key| key.len() <= KEY_BYTES_MAX).ok_or(BAD_LINE)?;
    if !is_base64 {
        return Ok(key.into());
    }
    STANDARD.decode(key).map(Cow::Owned).map_err(|_| "CLIENT_ERROR error decoding key\r\n")
}

/// Splits the line of a retrieval into what stands before its keys, and the keys.
#[inline]
fn retrieval(line: &[u8]) -> Option<(&[u8], Words<'_>)> {
    let mut words = Words(line);
    match words.next()? {
        b"get" | b"gets" => {}
        b"gat" | b"gats" => _ = words.next()?,
        _ => return None,
    }
    Some((line[..line.len() - words.0.len()].trim_ascii_start(), words))
}

impl Requests {
    pub(super) fn feed(&mut self, mut chunk: &[u8], replies: &mut Replies, out: &mut Vec<u8>) {
        let commands = &mut Commands { out, replies, counted: None };
        while !chunk.is_empty() {
            let used = match self.state {
                State::Line => self.read_line(chunk, commands),
                State::Data(left) | State::RefusedData(left) | State::Login(left) => self.read_data(chunk, left, commands),
                State::RefusedLine => memchr::memchr(b'\n', chunk).map_or(chunk.len(), |end| {
                    self.state = State::Line;
                    end + 1
                }),
                State::Binary => return self.binary.feed(chunk, commands),
                State::Closed => return,
            };
            chunk = &chunk[used..];
        }
    }

    /// Returns the bytes that it has used.
    fn read_data(&mut self, chunk: &[u8], left: usize, commands: &mut Commands<'_>) -> usize {
        let data = &chunk[..left.min(chunk.len())];
        let left = left - data.len();
        self.state = match self.state {
            State::Data(_) => {
                commands.out.extend_from_slice(data);
                if left == 0 {
                    commands.out.extend_from_slice(b"\r\n");
                }
                State::Data(left)
            }
            State::Login(_) => {
                self.begun.extend_from_slice(data);
                if left == 0 {
                    log_in(&std::mem::take(&mut self.begun), commands);
                }
                State::Login(left)
            }
            _ => State::RefusedData(left),
        };
        if left == 0 {
            self.state = State::Line;
        }
        data.len()
    }

    /// Returns the bytes that it has used.
    fn read_line(&mut self, chunk: &[u8], commands: &mut Commands<'_>) -> usize {
        if self.begun.is_empty() && chunk[0] == binary::MAGIC {
            self.state = State::Binary;
            return 0;
        }
        let chunk = &chunk[..chunk.len().min(LINE_BYTES_MAX - self.begun.len())];
        let Some(end) = memchr::memchr(b'\n', chunk) else {
            self.begun.extend_from_slice(chunk);
            if self.begun.len() == LINE_BYTES_MAX {
                self.long_line(commands);
            }
            return chunk.len();
        };
        let line = if self.begun.is_empty() {
            Cow::from(&chunk[..end])
        } else {
            [&std::mem::take(&mut self.begun), &chunk[..end]].concat().into()
        };
        self.line(line.strip_suffix(b"\r").unwrap_or(&line), commands);
        end + 1
    }

    /// The buffer is full. Passes on the complete keys of a retrieval, or refuses the line.
    fn long_line(&mut self, commands: &mut Commands<'_>) {
        let line = std::mem::take(&mut self.begun);
        let (whole, last) = line.split_at(line.iter().rposition(|byte| *byte == b' ').unwrap_or(0));
        let found = retrieval(whole).filter(|(head, keys)| head.len() + last.len() < line.len() / 2 && keys.clone().next().is_some());
        match found.filter(|_| !commands.replies.needs_login) {
            Some((head, keys)) => {
                retrieve(head, keys, false, commands);
                self.begun = [head, last].concat();
                self.has_parts = true;
            }
            None => {
                commands.send(&[b"ping"], Awaited::Refusal { text: "CLIENT_ERROR line too long\r\n", is_last: true });
                self.has_parts = false;
                self.state = State::RefusedLine;
            }
        }
    }

    fn close(&mut self, reply: Vec<u8>, commands: &mut Commands<'_>) {
        commands.send(&[b"quit"], Awaited::Fixed(reply.into()));
        self.state = State::Closed;
    }

    fn line(&mut self, line: &[u8], commands: &mut Commands<'_>) {
        let has_parts = std::mem::take(&mut self.has_parts);
        // A web page can make a browser post to this port. The body must not run as commands.
        if line.ends_with(b" HTTP/1.1") || line.ends_with(b" HTTP/1.0") || line.starts_with(b"Host:") {
            return self.close(Vec::new(), commands);
        }
        let mut words = Words(line);
        let verb = words.next().unwrap_or_default();
        match verb {
            b"get" | b"gets" | b"gat" | b"gats" => match retrieval(line) {
                Some((head, keys)) if has_parts || keys.0.iter().any(|byte| *byte != b' ') => retrieve(head, keys, true, commands),
                _ => commands.reply(UNKNOWN),
            },
            b"mg" | b"md" | b"ma" => {
                let key = words.next();
                let routing = Routing::of(words);
                let key = meta_key(key, routing.is_base64);
                commands.counted = counted(if routing.decrements && verb == b"ma" { b"decr" } else { verb }).filter(|_| key.is_ok());
                match key {
                    Ok(key) if verb != b"md" && routing.creates => commands.send(&[SET, &key, line, b""], Awaited::Text),
                    Ok(key) => commands.send(&[if verb == b"mg" && !routing.changes { GET } else { UPDATE }, &key, line], Awaited::Text),
                    Err(why) => commands.reply(why),
                }
            }
            b"ms" => {
                let (key, length) = (words.next(), words.next());
                let routing = Routing::of(words);
                let counted = if routing.compares { Counted::Cas } else { Counted::Set };
                self.storage(line, meta_key(key, routing.is_base64), length, false, counted, commands);
            }
            b"mn" => commands.reply("MN\r\n"),
            b"quit" => self.close(Vec::new(), commands),
            _ => self.classic(line, verb, words, commands),
        }
    }

    /// A request that may end with `noreply`.
    fn classic(&mut self, line: &[u8], verb: &[u8], words: Words<'_>, commands: &mut Commands<'_>) {
        let (mut count, mut first, mut length, mut last) = (0, &[][..], None, &[][..]);
        for word in words {
            count += 1;
            last = word;
            match count {
                1 => first = word,
                // A storage request has the length of its data block here.
                4 => length = Some(word),
                _ => {}
            }
        }
        let is_silent = last == b"noreply" && (count > 1 || verb != b"delete");
        let key = if first.len() <= KEY_BYTES_MAX { Ok(Cow::from(first)) } else { Err(BAD_LINE) };
        let unless_silent = |awaited| if is_silent { Awaited::Nothing } else { awaited };
        let fixed = |text: &'static str| unless_silent(Awaited::Fixed(Cow::Borrowed(text.as_bytes())));
        match (verb, count) {
            (b"set", 4 | 5) if commands.replies.needs_login => match length.and_then(number::<u32>).map(|len| len as usize + 2) {
                Some(len) if len <= LOGIN_BYTES_MAX => self.state = State::Login(len),
                _ => self.close(BAD_LINE.into(), commands),
            },
            (b"set" | b"add" | b"replace" | b"append" | b"prepend", 4 | 5) | (b"cas", 5 | 6) => {
                self.storage(line, key, length, is_silent, if verb == b"cas" { Counted::Cas } else { Counted::Set }, commands);
            }
            (b"delete", 1..=3) | (b"incr" | b"decr" | b"touch", 2 | 3) => match key {
                Ok(key) => {
                    commands.counted = counted(verb);
                    commands.send(&[UPDATE, &key, line], unless_silent(Awaited::Text));
                }
                Err(why) => commands.send(&[b"ping"], fixed(why)),
            },
            (b"flush_all", 0..=2) => match if count == usize::from(is_silent) { Some(0) } else { number::<i64>(first) } {
                Some(..=0) => commands.counted(Counted::Flush).send(&[b"flushdb"], unless_silent(Awaited::Status("OK\r\n"))),
                Some(_) => commands.send(&[b"ping"], fixed("CLIENT_ERROR ringkv has no flush_all with a delay\r\n")),
                None => commands.send(&[b"ping"], fixed("CLIENT_ERROR invalid exptime argument\r\n")),
            },
            (b"verbosity", 1 | 2) => commands.send(&[b"ping"], fixed("OK\r\n")),
            (b"version", _) => commands.send(&[b"ping"], Awaited::Fixed(format!("VERSION {VERSION}\r\n").into_bytes().into())),
            (b"stats", _) => match stats::command(first) {
                Some((words, _)) if first == b"reset" => commands.send(words, Awaited::Status("RESET\r\n")),
                Some((words, group)) => commands.send(words, Awaited::Stats(group)),
                None => commands.reply(UNKNOWN),
            },
            _ => commands.reply(UNKNOWN),
        }
    }

    /// A line with a data block behind it. The block of a refused line is dropped, so that it does not run as commands.
    fn storage(
        &mut self,
        line: &[u8],
        key: Result<Cow<'_, [u8]>, &'static str>,
        length: Option<&[u8]>,
        is_silent: bool,
        counted: Counted,
        commands: &mut Commands<'_>,
    ) {
        let refusal = |text: &'static str| if is_silent { Awaited::Nothing } else { Awaited::Fixed(Cow::Borrowed(text.as_bytes())) };
        let Some(length) = length.and_then(number::<i32>).and_then(|length| usize::try_from(length).ok()) else {
            return commands.send(&[b"ping"], refusal(BAD_LINE));
        };
        self.state = State::RefusedData(length + 2);
        match key {
            Err(why) => commands.send(&[b"ping"], refusal(why)),
            // The old value must not outlive a set that failed.
            Ok(key) if length > VALUE_BYTES_MAX && matches!(Words(line).next(), Some(b"set" | b"ms")) => {
                commands.send(&[UPDATE, &key, b"delete"], refusal(TOO_LARGE));
            }
            Ok(_) if length > VALUE_BYTES_MAX => commands.send(&[b"ping"], refusal(TOO_LARGE)),
            Ok(key) => {
                commands.counted(counted).begin_storage(&key, line, length, if is_silent { Awaited::Nothing } else { Awaited::Text });
                self.state = State::Data(length + 2);
            }
        }
    }
}

/// `is_last` is false for a part of a long line that has more keys.
fn retrieve(head: &[u8], keys: Words<'_>, is_last: bool, commands: &mut Commands<'_>) {
    let (count, longest) = keys.clone().fold((0, 0), |(count, longest), key| (count + 1, key.len().max(longest)));
    if longest > KEY_BYTES_MAX {
        return commands.send(&[b"ping"], Awaited::Refusal { text: BAD_LINE, is_last });
    }
    if count == 0 {
        return commands.send(&[b"ping"], Awaited::Refusal { text: "END\r\n", is_last });
    }
    commands.head(b'*', count + 2);
    commands.bulk(if head.starts_with(b"gat") { UPDATE } else { GET });
    for key in keys {
        commands.bulk(key);
    }
    commands.bulk(head);
    commands.replies.expect(Awaited::Values { is_last }, None);
}

/// `data` is a user's name, a space, the password and a line end.
fn log_in(data: &[u8], commands: &mut Commands<'_>) {
    let login = data.strip_suffix(b"\r\n").and_then(|login| Some(login.split_at(login.iter().position(|byte| *byte == b' ')?)));
    let Some((user, password)) = login else { return commands.reply("CLIENT_ERROR bad authentication token format\r\n") };
    // Requests behind the login need not wait for its answer. If it fails, the session refuses them.
    commands.replies.needs_login = false;
    commands.send(&[b"auth", user, &password[1..]], Awaited::Login);
}
