//! Keeps a pipeline in order after a `MOVED`. Pure.
//!
//! A client of Redis Cluster repeats redirected commands at another node once it has all answers. So no later command of the same slot may
//! run here, or it would overtake them. After a `MOVED`, the client's input passes this filter, which redirects every command whose first
//! key lies in a redirected slot. It never holds a large request whole.

use ringkv_base::limits::{KEY_BYTES_MAX, ROUND_BYTES_MAX};
use ringkv_base::record::slot_of;
use ringkv_base::time::Mono;
use ringkv_command::table::CommandSpec;
use ringkv_command::words::row_of;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{OwnedArgs, split_words};
use std::collections::BTreeSet;
use std::time::Duration;

/// A client has sent all of its pipeline by this long after its last `MOVED`.
const REMEMBERED: Duration = Duration::from_secs(60);
/// The longest line that has a count or a length.
const NUMBER_LINE_BYTES_MAX: usize = 32;

/// The input is not RESP. The session says so.
struct Malformed;

/// What has yet to come of a request.
#[derive(Clone, Copy, Default)]
struct Rest {
    words: usize,
    /// Of the current word, with its line end.
    bytes: usize,
    is_dropped: bool,
}

/// The number on the first line, behind `sign`, and the length of that line. None: the line is incomplete.
fn number(input: &[u8], sign: u8) -> Result<Option<(usize, usize)>, Malformed> {
    match input.windows(2).take(NUMBER_LINE_BYTES_MAX).position(|pair| pair == b"\r\n") {
        Some(end) if input[0] == sign => Ok(Some((parse_i64(&input[1..end]).ok_or(Malformed)?.max(0) as usize, end + 2))),
        None if input.len() <= NUMBER_LINE_BYTES_MAX => Ok(None),
        _ => Err(Malformed),
    }
}

impl Rest {
    fn is_over(self) -> bool {
        self.words == 0 && self.bytes == 0
    }

    /// Returns how many bytes of `input` belong to the request. `each` gets the words that lie in it whole.
    fn follow(&mut self, input: &[u8], mut each: impl FnMut(&[u8])) -> Result<usize, Malformed> {
        let mut at = 0;
        loop {
            let taken = self.bytes.min(input.len() - at);
            self.bytes -= taken;
            at += taken;
            let next = if self.words == 0 { None } else { number(&input[at..], b'$')? };
            let Some((len, line)) = next else { return Ok(at) };
            at += line;
            self.words -= 1;
            self.bytes = len + 2;
            if let Some(word) = input[at..].get(..len) {
                each(word);
            }
        }
    }
}

/// The first request of `input`, as far as it is there: its words, its bytes, and its rest. None: more of it should be awaited.
fn front_of(input: &[u8]) -> Result<Option<(OwnedArgs, usize, Rest)>, Malformed> {
    let (mut words, is_large) = (OwnedArgs::default(), input.len() >= ROUND_BYTES_MAX);
    if !input.starts_with(b"*") {
        return match input.iter().position(|byte| *byte == b'\n') {
            Some(end) if split_words(input[..end].trim_ascii_end(), &mut words) => Ok(Some((words, end + 1, Rest::default()))),
            None if !is_large => Ok(None),
            _ => Err(Malformed),
        };
    }
    let Some((count, line)) = number(input, b'*')? else { return Ok(None) };
    let mut rest = Rest { words: count, ..Rest::default() };
    let bytes = line + rest.follow(&input[line..], |word| words.push(if word.len() <= KEY_BYTES_MAX { word } else { b"" }))?;
    if !rest.is_over() && !is_large {
        return Ok(None);
    }
    // Where the keys stand depends on the number of words.
    while words.len() < count.min(ROUND_BYTES_MAX) {
        words.push(b"");
    }
    Ok(Some((words, bytes, rest)))
}

/// A command's row, and the slot of its first key.
fn slot_of_request(words: &OwnedArgs) -> Option<(&'static CommandSpec, u16)> {
    let (args, mut slot) = (words.args(), None);
    let row = args.get(0).and_then(|_| row_of(args)).filter(|row| row.takes(args.len()))?;
    row.for_each_key(args, |key| _ = slot.get_or_insert_with(|| slot_of(key)));
    Some((row, slot?))
}

/// The filter of one client. Call `note` for each `MOVED`, `take` for all input, and `next` before any of it is sent.
#[derive(Default)]
pub(super) struct Redirects {
    slots: BTreeSet<u16>,
    last: Mono,
    /// The input from `start` on has not passed.
    input: Vec<u8>,
    start: usize,
    rest: Rest,
}

impl Redirects {
    /// A command of this slot was redirected. No request behind it may have passed.
    pub(super) fn note(&mut self, slot: u16, now: Mono) {
        self.slots.insert(slot);
        self.last = now;
    }

    pub(super) fn held(&self) -> &[u8] {
        &self.input[self.start..]
    }

    /// Takes input. It goes straight to `passed` unless a slot was redirected lately.
    pub(super) fn take(&mut self, chunk: &[u8], passed: &mut Vec<u8>, now: Mono) {
        if !self.slots.is_empty() && self.held().is_empty() && self.rest.is_over() && passed.is_empty() && now.since(self.last) > REMEMBERED
        {
            *self = Redirects::default();
        }
        self.input.drain(..std::mem::take(&mut self.start));
        if self.slots.is_empty() { passed } else { &mut self.input }.extend_from_slice(chunk);
    }

    /// Moves requests to `passed`, up to the first for which `moved` has an error. Once `passed` is empty, that request is dropped, and its
    /// error is returned.
    pub(super) fn next(&mut self, passed: &mut Vec<u8>, now: Mono, moved: impl Fn(&CommandSpec, u16) -> Option<String>) -> Option<String> {
        match self.filter(passed, moved) {
            Ok(error) => error.inspect(|_| self.last = now),
            Err(Malformed) => {
                passed.extend_from_slice(if self.rest.is_dropped { b"*?\r\n" } else { self.held() });
                *self = Redirects::default();
                None
            }
        }
    }

    fn filter(&mut self, passed: &mut Vec<u8>, moved: impl Fn(&CommandSpec, u16) -> Option<String>) -> Result<Option<String>, Malformed> {
        loop {
            let bytes = self.rest.follow(&self.input[self.start..], |_| ())?;
            self.advance(bytes, passed);
            if !self.rest.is_over() {
                return Ok(None);
            }
            self.rest = Rest::default();
            let Some((words, bytes, rest)) = front_of(self.held())? else { return Ok(None) };
            let error = slot_of_request(&words).filter(|(_, slot)| self.slots.contains(slot)).and_then(|(row, slot)| moved(row, slot));
            if error.is_some() && !passed.is_empty() {
                return Ok(None);
            }
            self.rest = Rest { is_dropped: error.is_some(), ..rest };
            self.advance(bytes, passed);
            if error.is_some() {
                return Ok(error);
            }
        }
    }

    fn advance(&mut self, bytes: usize, passed: &mut Vec<u8>) {
        if !self.rest.is_dropped {
            passed.extend_from_slice(&self.held()[..bytes]);
        }
        self.start += bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::{Prng, seeds};
    use ringkv_wire::reply::Batch;

    /// What passes of `input` after a `MOVED` for the key `a`, with `!` for each redirected request.
    fn filtered(mut input: &[u8], prng: &mut Prng) -> Vec<u8> {
        let (mut redirects, mut passed, mut all) = (Redirects::default(), Vec::new(), Vec::new());
        redirects.note(slot_of(b"a"), Mono(0));
        while !input.is_empty() {
            let most = if prng.one_in(8) { 100_000 } else { 9 };
            let (chunk, rest) = input.split_at(input.len().min(prng.between(1, most) as usize));
            redirects.take(chunk, &mut passed, Mono(0));
            input = rest;
            loop {
                match redirects.next(&mut passed, Mono(0), |_, _| Some(String::new())) {
                    Some(_) => all.push(b'!'),
                    None if passed.is_empty() => break,
                    None => all.append(&mut passed),
                }
            }
            assert!(redirects.held().len() < ROUND_BYTES_MAX);
        }
        all
    }

    #[test]
    fn commands_of_a_redirected_slot_are_taken_out_however_the_input_is_cut() {
        let large = "v".repeat(400_000);
        let lines =
            ["get K", "eval x 1 K", "del K {K}2", "blpop K 0", "xread streams K 0", &format!("hset K f {large} g {large}"), "multi"];
        for seed in seeds(20) {
            let (mut prng, mut input, mut wanted) = (Prng::new(seed), Vec::new(), Vec::new());
            for _ in 0..12 {
                let (line, key) = (*prng.pick(&lines).unwrap(), *prng.pick(&["a", "b"]).unwrap());
                let (typed, mut batch) = (line.replace('K', key), Batch::default());
                batch.add(&typed.split(' ').map(str::as_bytes).collect::<Vec<_>>());
                let request = if typed.len() < 99 && prng.one_in(4) { format!("{typed}\r\n").into_bytes() } else { batch.bytes };
                input.extend_from_slice(&request);
                wanted.extend_from_slice(if key == "a" && line != "multi" { b"!" } else { &request });
            }
            assert!(filtered(&input, &mut prng) == wanted, "seed {seed}");
        }
    }

    #[test]
    fn odd_input_passes_unchanged() {
        let pieces = ["*", "$", "\r\n", "\r\n", "\n", "1", "2", "-1", "9223372036854775807", "get", " ", "\""];
        for seed in seeds(2_000) {
            let mut prng = Prng::new(seed);
            let input: String = (0..12).map(|_| *prng.pick(&pieces).unwrap()).collect();
            assert!(input.as_bytes().starts_with(&filtered(input.as_bytes(), &mut prng)), "{input:?}");
        }
    }
}
