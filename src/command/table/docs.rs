//! What people and tools are told about commands: COMMAND DOCS, the tips of COMMAND, and the HELP of commands with several words.
//!
//! `docs.txt` has every command of Redis 7.4. An entry begins with the name and, behind semicolons, what it costs, since when other
//! commands replace it, and tips. Indented lines follow: a sentence, then the arguments. An argument is a name with signs behind it:
//!
//! | sign | meaning |
//! | --- | --- |
//! | `:s :i :d :k :p :u` | a string, an integer, a double, a key, a pattern, a time; without, a string or a mere token |
//! | `=EX` | the token in front of it |
//! | `#0` | its group of keys |
//! | `~text` | how people are shown it |
//! | `@6.2.0`, `!6.2.0` | since when it is there, and deprecated |
//! | `?`, `*`, `+` | it is optional, may come several times, each time with its token |
//! | `[…]`, `(…)` | one of these, or all of these |

use crate::table::words::words_of;
use crate::table::{CommandSpec, find};
use ringkv_wire::resp::Answer;
use std::collections::BTreeMap;
use std::sync::OnceLock;

static TEXT: &str = include_str!("docs.txt");

/// An entry.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    head: &'static str,
    summary: &'static str,
    arguments: &'static str,
}

impl Entry {
    /// What stands behind a word in the first line.
    fn fact(&self, word: &str) -> Option<&'static str> {
        self.head.split("; ").skip(1).find_map(|part| part.strip_prefix(word))
    }
}

fn entries() -> &'static BTreeMap<&'static str, Entry> {
    static ENTRIES: OnceLock<BTreeMap<&'static str, Entry>> = OnceLock::new();
    ENTRIES.get_or_init(|| {
        let parts = TEXT.match_indices('\n').filter(|(at, _)| TEXT.as_bytes().get(at + 1) != Some(&b' ')).map(|(at, _)| at);
        let (mut start, mut entries) = (0, BTreeMap::new());
        for end in parts {
            let (head, rest) = TEXT[start..end].split_once('\n').unwrap_or_default();
            let (summary, arguments) = rest.split_once('\n').unwrap_or((rest, ""));
            entries.insert(head.split(';').next().unwrap_or_default(), Entry { head, summary: summary.trim(), arguments });
            start = end + 1;
        }
        entries
    })
}

/// The names of all commands and words of Redis 7.4.
#[cfg(test)]
fn names() -> impl Iterator<Item = &'static str> {
    entries().keys().copied()
}

/// The tokens of all options of a command.
#[cfg(test)]
pub(crate) fn tokens(row: &CommandSpec) -> Vec<&'static str> {
    let (mut tokens, mut left) = (Vec::new(), parse(&mut { entry(row).arguments }));
    while let Some(argument) = left.pop() {
        tokens.extend(argument.token);
        left.extend(argument.parts);
    }
    tokens
}

fn entry(row: &CommandSpec) -> Entry {
    entries().get(row.name).copied().unwrap_or_default()
}

pub fn tips(row: &CommandSpec) -> impl Iterator<Item = &'static str> {
    entry(row).fact("tips ").unwrap_or_default().split(' ').filter(|tip| !tip.is_empty())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    One(&'static str),
    OneOf,
    AllOf,
}

#[derive(Debug)]
struct Argument {
    name: &'static str,
    kind: Kind,
    token: Option<&'static str>,
    key_group: Option<&'static str>,
    shown: Option<&'static str>,
    since: Option<&'static str>,
    deprecated: Option<&'static str>,
    flags: Vec<&'static str>,
    parts: Vec<Argument>,
}

/// Reads arguments up to the end of the text or a closing bracket.
fn parse(rest: &mut &'static str) -> Vec<Argument> {
    let mut arguments = Vec::new();
    loop {
        *rest = rest.trim_start();
        if let Some(behind) = rest.strip_prefix([']', ')']) {
            *rest = behind;
            return arguments;
        }
        if rest.is_empty() {
            return arguments;
        }
        arguments.push(parse_one(rest));
    }
}

fn parse_one(rest: &mut &'static str) -> Argument {
    let name = value(rest);
    let (kind, flags, parts) = (Kind::One("string"), Vec::new(), Vec::new());
    let mut one = Argument { name, kind, token: None, key_group: None, shown: None, since: None, deprecated: None, flags, parts };
    let mut has_kind = false;
    while let Some(sign) = rest.chars().next().filter(|sign| !sign.is_whitespace() && !matches!(sign, ']' | ')')) {
        *rest = &rest[1..];
        match sign {
            ':' => {
                let kinds = [("i", "integer"), ("d", "double"), ("k", "key"), ("p", "pattern"), ("u", "unix-time")];
                let letter = value(rest);
                one.kind = Kind::One(kinds.iter().find(|(short, _)| *short == letter).map_or("string", |(_, kind)| kind));
                has_kind = true;
            }
            '=' => {
                one.token = Some(value(rest));
                if !has_kind {
                    one.kind = Kind::One("pure-token");
                }
            }
            '#' => one.key_group = Some(value(rest)),
            '~' => one.shown = Some(value(rest)),
            '@' => one.since = Some(value(rest)),
            '!' => one.deprecated = Some(value(rest)),
            '?' => one.flags.push("optional"),
            '*' => one.flags.push("multiple"),
            '+' => one.flags.push("multiple_token"),
            '[' => (one.kind, one.parts) = (Kind::OneOf, parse(rest)),
            _ => (one.kind, one.parts) = (Kind::AllOf, parse(rest)),
        }
        if !one.parts.is_empty() {
            break;
        }
    }
    one
}

/// A word, or what stands in quotes.
fn value(rest: &mut &'static str) -> &'static str {
    let (value, behind) = match rest.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
        None => rest.split_at(rest.find(|sign: char| !sign.is_ascii_alphanumeric() && !"_.-".contains(sign)).unwrap_or(rest.len())),
    };
    *rest = behind;
    value
}

impl Argument {
    fn put(&self, answer: &mut Answer<'_>) {
        let (at, mut pairs) = (answer.out.len(), 0);
        let kind = match self.kind {
            Kind::One(kind) => kind,
            Kind::OneOf => "oneof",
            Kind::AllOf => "block",
        };
        let shown = matches!(self.kind, Kind::One(_)).then(|| self.shown.unwrap_or(self.name));
        let mut put = |name: &str, value: Option<&str>| {
            let Some(value) = value else { return };
            answer.bulk(name.as_bytes());
            match value.parse() {
                Ok(number) if name == "key_spec_index" => answer.int(number),
                _ => answer.bulk(value.as_bytes()),
            }
            pairs += 1;
        };
        put("name", Some(self.name));
        put("type", Some(kind));
        put("display_text", shown);
        put("key_spec_index", self.key_group);
        put("token", self.token);
        put("since", self.since);
        put("deprecated_since", self.deprecated);
        if !self.flags.is_empty() {
            answer.bulk(b"flags");
            crate::table::key_groups::put_flags(&self.flags.join(" "), answer);
            pairs += 1;
        }
        if !self.parts.is_empty() {
            answer.bulk(b"arguments");
            put_arguments(&self.parts, answer);
            pairs += 1;
        }
        answer.map_from(at, pairs);
    }

    /// As people write it, such as `[EX seconds | PX milliseconds]`.
    fn syntax(&self) -> String {
        let own = match self.kind {
            Kind::One("pure-token") => String::new(),
            Kind::One(_) => self.shown.unwrap_or(self.name).to_owned(),
            Kind::OneOf => self.parts.iter().map(Argument::syntax).collect::<Vec<_>>().join(" | "),
            Kind::AllOf => syntax(&self.parts),
        };
        let is_optional = self.flags.contains(&"optional");
        let own = if self.kind == Kind::OneOf && (!is_optional || self.token.is_some()) { format!("<{own}>") } else { own };
        let with_token = |own: &str| [self.token.unwrap_or_default(), own].join(" ").trim().to_owned();
        let once = with_token(&own);
        let again = if self.flags.contains(&"multiple_token") { &once } else { &own };
        let text = if self.flags.contains(&"multiple") { format!("{once} [{again} ...]") } else { once.clone() };
        if is_optional { format!("[{text}]") } else { text }
    }
}

fn syntax(arguments: &[Argument]) -> String {
    arguments.iter().map(Argument::syntax).collect::<Vec<_>>().join(" ")
}

fn put_arguments(arguments: &[Argument], answer: &mut Answer<'_>) {
    answer.array(arguments.len());
    arguments.iter().for_each(|argument| argument.put(answer));
}

/// A command as COMMAND DOCS has it: its name and a map.
pub fn put_docs(row: &CommandSpec, answer: &mut Answer<'_>) {
    answer.bulk(row.name.as_bytes());
    let (entry, at, mut pairs) = (entry(row), answer.out.len(), 2);
    let mut put = |name: &str, value: &str| {
        answer.bulk(name.as_bytes());
        answer.bulk(value.as_bytes());
    };
    if !entry.summary.is_empty() {
        put("summary", entry.summary);
        pairs += 1;
    }
    put("since", row.since);
    put("group", row.group);
    if let Some(cost) = entry.fact("O(") {
        put("complexity", &format!("O({cost}"));
        pairs += 1;
    }
    let replaced = entry.fact("deprecated ").map(|text| text.split_once(' ').unwrap_or((text, "")));
    let flag = if replaced.is_some() { Some("deprecated") } else { entry.fact("syscmd").map(|_| "syscmd") };
    if let Some(flag) = flag {
        answer.bulk(b"doc_flags");
        crate::table::key_groups::put_flags(flag, answer);
        pairs += 1;
    }
    if let Some((since, by)) = replaced {
        let by: Vec<String> = by.split(' ').filter(|name| !name.is_empty()).map(|name| format!("`{}`", name.replace('/', " "))).collect();
        for (name, value) in [("deprecated_since", since.to_owned()), ("replaced_by", by.join(", "))] {
            if !value.is_empty() {
                answer.bulk(name.as_bytes());
                answer.bulk(value.as_bytes());
                pairs += 1;
            }
        }
    }
    let (arguments, words) = (parse(&mut { entry.arguments }), words_of(row));
    if !arguments.is_empty() {
        answer.bulk(b"arguments");
        put_arguments(&arguments, answer);
        pairs += 1;
    }
    if !words.is_empty() {
        answer.bulk(b"subcommands");
        answer.map(words.len());
        words.iter().for_each(|word| put_docs(word, answer));
        pairs += 1;
    }
    answer.map_from(at, pairs);
}

/// Carries out the word HELP, whose row this is.
pub fn help(row: &CommandSpec, answer: &mut Answer<'_>) {
    let Some(row) = row.name.strip_suffix("|help").and_then(|name| find(name.as_bytes())) else { return };
    let words = words_of(row);
    answer.array(1 + 2 * words.len());
    answer.status(&format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", row.name.to_ascii_uppercase()));
    for word in words {
        let (name, entry) = (word.name[row.name.len() + 1..].to_ascii_uppercase(), entry(word));
        answer.status(format!("{name} {}", syntax(&parse(&mut { entry.arguments }))).trim_end());
        answer.status(&format!("    {}", entry.summary));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::TABLE;
    use crate::table::words::WORDS;

    #[test]
    fn every_command_and_word_is_documented() {
        for row in TABLE.iter().chain(WORDS) {
            let entry = entry(row);
            assert!(entry.summary.ends_with('.') && entry.summary.len() < 100, "{}", row.name);
            assert!(parse(&mut { entry.arguments }).iter().all(|argument| !argument.name.is_empty()), "{}", row.name);
        }
    }

    #[test]
    fn every_command_of_redis_is_there() {
        let is_there = |name: &&str| crate::table::words::named(name.as_bytes()).is_some();
        let lacking: Vec<&str> = names().filter(|name| !is_there(name)).collect();
        assert!(lacking.is_empty(), "{lacking:?}");
    }

    #[test]
    fn arguments_are_shown_as_people_write_them() {
        let shown = |name: &str| syntax(&parse(&mut { entry(find(name.as_bytes()).expect("a command")).arguments }));
        assert_eq!(shown("getex"), "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]");
        assert_eq!(shown("mset"), "key value [key value ...]");
        assert_eq!(shown("lmpop"), "numkeys key [key ...] <LEFT | RIGHT> [COUNT count]");
    }
}
