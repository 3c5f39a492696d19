//! Where the keys of a request are, and what a command does with them.
//!
//! A row has a text for each group of keys, behind semicolons. It names flags first, such as `RW access delete`, then where the group is:
//!
//! | text | the keys |
//! | --- | --- |
//! | `1 0 1` | begin at place 1; the last one is 0 places behind the first, or counts from the end if negative; each is 1 place on |
//! | `2 n`, `1 n 2` | their number stands at that place, and they follow; each is 1 place on, or 2 |
//! | `STREAMS@1 -1 1 2` | follow a word that is looked for from place 1 on (negative: from the end); only the first half of what comes |
//! | `STORE?` | one follows the word, which may be anywhere. Clients are told that the place is unknown |
//! | `?` | are not known before the command runs |

use crate::table::{Action, CommandSpec, Flag, How, Server};
use ringkv_wire::commands::{Extent, KeySpec};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};

/// Where a group begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Begin {
    At(i64),
    /// Behind this word, which is looked for from a place on.
    Behind(&'static str, i64),
    /// Behind this word, if there is one. Clients cannot know.
    Unknown(Option<&'static str>),
}

/// Which words of it are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Span {
    Range { last: i64, step: i64, limit: i64 },
    Counted { step: usize },
    Unknown,
}

#[derive(Clone, Copy, Debug)]
struct KeyGroup {
    flags: &'static str,
    begin: Begin,
    span: Span,
}

impl KeyGroup {
    fn parse(text: &'static str) -> KeyGroup {
        let is_place = |word: &str| word == "?" || word.contains(['@', '?']) || parse_i64(word.as_bytes()).is_some();
        let flags = text.split(' ').take_while(|word| !is_place(word)).map(|word| word.len() + 1).sum::<usize>();
        let (flags, place) = text.split_at(flags.min(text.len()));
        let mut words = place.split(' ');
        let first = words.next().unwrap_or_default();
        let number = |word: Option<&str>| word.and_then(|word| parse_i64(word.as_bytes())).unwrap_or(0);
        let begin = match (first.split_once('@'), first.strip_suffix('?')) {
            (Some((word, from)), _) => Begin::Behind(word, number(Some(from))),
            (None, Some(word)) => Begin::Unknown(Some(word).filter(|word| !word.is_empty())),
            (None, None) => Begin::At(number(Some(first))),
        };
        let span = match words.next() {
            None => Span::Unknown,
            Some("n") => Span::Counted { step: number(words.next()).max(1) as usize },
            last => Span::Range { last: number(last), step: number(words.next()), limit: number(words.next()) },
        };
        KeyGroup { flags: flags.trim_end(), begin, span }
    }

    /// The places of its keys in a request.
    fn places(&self, args: Args<'_>) -> Vec<usize> {
        let find = |word: &str, mut places: Box<dyn Iterator<Item = usize>>| places.find(|at| args.is(*at, word)).map(|at| at + 1);
        let first = match self.begin {
            Begin::At(at) => Some(at as usize),
            Begin::Behind(word, _) if args.is(0, "xreadgroup") => find(word, Box::new(options(args, 1).into_iter())),
            Begin::Behind(word, from @ 0..) => find(word, Box::new(from as usize..args.len())),
            Begin::Behind(word, _) => find(word, Box::new(options(args, 6).into_iter())),
            Begin::Unknown(Some(word)) => find(word, Box::new((2..args.len().saturating_sub(1)).rev())),
            Begin::Unknown(None) => None,
        };
        let Some(first) = first.filter(|first| *first < args.len()) else { return Vec::new() };
        let behind = args.len() - first;
        match self.span {
            Span::Unknown => vec![first],
            Span::Counted { step } => {
                let count = args.get(first).and_then(parse_i64).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
                if count.saturating_mul(step) < behind { (first + 1..).step_by(step).take(count).collect() } else { Vec::new() }
            }
            Span::Range { last, step, limit } => {
                let count = match (last, limit) {
                    (0.., _) => last + 1,
                    (_, 0..=1) => behind as i64 + last + 1,
                    _ => behind as i64 / limit + last + 1,
                };
                (first..args.len()).take(count.max(0) as usize).step_by(step.max(1) as usize).collect()
            }
        }
    }

    /// The group as native clients get it. None: its keys are not known in advance.
    fn spec(&self) -> Option<KeySpec> {
        let (keyword, first) = match self.begin {
            Begin::At(at) => ("", at),
            Begin::Behind(word, from) => (word, from.max(1)),
            Begin::Unknown(word) => (word?, 2),
        };
        let (extent, step) = match self.span {
            Span::Unknown => (Extent::Words(1), 1),
            Span::Counted { step } => (Extent::Counted, step as u8),
            Span::Range { last: last @ 0.., step, .. } => (Extent::Words(last as u8 + 1), step as u8),
            Span::Range { last, step, limit: ..=1 } => (Extent::AllBut((-1 - last) as u8), step as u8),
            Span::Range { step, limit, .. } => (Extent::Share(limit as u8), step as u8),
        };
        Some(KeySpec { keyword: keyword.to_owned(), first: first as u8, extent, step: step.max(1) })
    }

    fn put(&self, answer: &mut Answer<'_>) {
        answer.map(3);
        answer.bulk(b"flags");
        put_flags(self.flags, answer);
        answer.bulk(b"begin_search");
        match self.begin {
            Begin::At(at) => put_kind("index", &[("index", at)], answer),
            Begin::Behind(word, from) => {
                put_head("keyword", 2, answer);
                answer.bulk(b"keyword");
                answer.bulk(word.as_bytes());
                answer.bulk(b"startfrom");
                answer.int(from);
            }
            Begin::Unknown(_) => put_kind("unknown", &[], answer),
        }
        answer.bulk(b"find_keys");
        match self.span {
            Span::Range { last, step, limit } => put_kind("range", &[("lastkey", last), ("keystep", step), ("limit", limit)], answer),
            Span::Counted { step } => put_kind("keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", step as i64)], answer),
            Span::Unknown => put_kind("unknown", &[], answer),
        }
    }
}

fn put_head(kind: &str, numbers: usize, answer: &mut Answer<'_>) {
    answer.map(2);
    answer.bulk(b"type");
    answer.bulk(kind.as_bytes());
    answer.bulk(b"spec");
    answer.map(numbers);
}

fn put_kind(kind: &str, numbers: &[(&str, i64)], answer: &mut Answer<'_>) {
    put_head(kind, numbers.len(), answer);
    for (name, number) in numbers {
        answer.bulk(name.as_bytes());
        answer.int(*number);
    }
}

/// The words of a text as a set of statuses.
pub fn put_flags(flags: &str, answer: &mut Answer<'_>) {
    let words = flags.split(' ').filter(|word| !word.is_empty());
    answer.set(words.clone().count());
    words.for_each(|word| answer.status(word));
}

impl CommandSpec {
    fn groups(&self) -> impl Iterator<Item = KeyGroup> {
        self.key_groups.split(';').filter(|group| !group.is_empty()).map(KeyGroup::parse)
    }

    /// The places of the keys in a request.
    pub fn key_places(&self, args: Args<'_>) -> Vec<usize> {
        self.keys_with_flags(args).into_iter().map(|(place, _)| place).collect()
    }

    /// Calls `each` with the keys of a request. For the usual commands this is quick, and allocates nothing.
    #[inline]
    pub fn for_each_key<'a>(&self, args: Args<'a>, each: impl FnMut(&'a [u8])) {
        let (first, last, step) = self.keys;
        let (places, step) = match self.how {
            How::Eval => {
                let count = args.get(2).and_then(parse_i64).unwrap_or(0).clamp(0, args.len() as i64);
                (3..3 + count as usize, 1)
            }
            How::Own(_) => return,
            _ if self.has_flag(Flag::MovableKeys) => return self.key_places(args).into_iter().filter_map(|at| args.get(at)).for_each(each),
            _ if first == 0 => return,
            _ if last < 0 => (first as usize..args.len().saturating_add_signed(isize::from(last) + 1), step),
            _ => (first as usize..last as usize + 1, step),
        };
        places.step_by(step as usize).filter_map(|at| args.get(at)).for_each(each);
    }

    /// The same as `key_places`, with what the command does with each.
    pub fn keys_with_flags(&self, args: Args<'_>) -> Vec<(usize, &'static str)> {
        let has = |words: &[&str]| {
            (if self.action == Action::Set { 3 } else { 2 }..args.len()).any(|at| words.iter().any(|word| args.is(at, word)))
        };
        let mut found = Vec::new();
        for group in self.groups() {
            let flags = match self.action {
                Action::Set if !has(&["get", "ifeq", "ifne", "ifdeq", "ifdne"]) => "OW update",
                Action::Bitfield if !has(&["set", "incrby"]) => "RO access",
                Action::Set | Action::Bitfield => "RW access update",
                _ if self.name == "memcached-set" && args.get(2).is_some_and(crate::memcached::only_stores) => "RW update",
                _ => group.flags,
            };
            let places = group.places(args);
            if places.is_empty() && matches!(group.span, Span::Counted { .. }) {
                // The request makes no sense, so none of its words is a key.
                return Vec::new();
            }
            found.extend(places.into_iter().map(|place| (place, flags)));
        }
        // MIGRATE has its keys behind the word KEYS if it names none before.
        found.retain(|(place, _)| !matches!(self.how, How::Own(Server::Migrate)) || *place != 3 || !args[3].is_empty());
        found
    }

    /// Where native clients find its keys.
    pub fn key_specs(&self) -> Vec<KeySpec> {
        self.groups().filter(|group| !group.flags.contains("not_key")).filter_map(|group| group.spec()).collect()
    }

    /// Its groups of keys as COMMAND has them.
    pub fn put_key_groups(&self, answer: &mut Answer<'_>) {
        answer.set(self.groups().count());
        self.groups().for_each(|group| group.put(answer));
    }
}

/// Where the options of XREADGROUP or MIGRATE stand. A name or a password may be spelled like one.
fn options(args: Args<'_>, first: usize) -> Vec<usize> {
    let values = |at| if args.is(at, "group") || args.is(at, "auth2") { 2 } else { usize::from(args.is(at, "auth")) };
    std::iter::successors(Some(first), |at| Some(at + 1 + values(*at))).take_while(|at| *at < args.len()).collect()
}

#[cfg(test)]
mod tests {
    use crate::table::words::row_of;
    use ringkv_wire::resp::OwnedArgs;

    #[test]
    fn the_keys_of_a_request_are_found() {
        let keys = |line: &str| {
            let mut args = OwnedArgs::default();
            line.split(' ').for_each(|word| args.push(word.as_bytes()));
            let args = args.args();
            let found = row_of(args).expect("a command").keys_with_flags(args);
            let show = |(at, flags): (usize, &str)| format!("{} {flags}", args[at].escape_ascii());
            found.into_iter().map(show).collect::<Vec<_>>().join(", ")
        };
        for (line, found) in [
            ("get a", "a RO access"),
            ("ping a", ""),
            ("mset a 1 b 2", "a OW update, b OW update"),
            ("blpop a b 0", "a RW access delete, b RW access delete"),
            ("zunionstore to 2 a b weights 1 2", "to OW update, a RO access, b RO access"),
            ("zunionstore to 9 a b", ""),
            ("lmpop 1 a left", "a RW access delete"),
            ("lmpop 9 a left", ""),
            ("eval x -1 a", ""),
            ("eval x 1 a b", "a RW access update"),
            ("xread count 1 streams a b 0 0", "a RO access, b RO access"),
            ("xreadgroup group streams x streams a >", "a RO access"),
            ("sort a by x* get # store b", "a RO access, b OW update"),
            ("set a 1", "a OW update"),
            ("set a 1 nx get", "a RW access update"),
            ("bitfield a get u8 0", "a RO access"),
            ("memory usage a", "a RO"),
            ("xinfo stream a", "a RO access"),
        ] {
            assert_eq!(keys(line), found, "{line}");
        }
    }
}
