//! Draws commands from `commands.txt`. Those of one step meet on two or three keys.

use super::oracle::Oracle;
use super::reply::{DEADLINE_STEP_MS, Reply};
use ringkv_base::prng::Prng;
use std::sync::LazyLock;

pub(crate) type Word = Vec<u8>;
pub(crate) type Command = Vec<Word>;

/// The time to live of what a client lets expire.
pub(super) const SOON_MS: u64 = 20;
/// The keys of each type. The last one is `$spare`.
const KEYS: usize = 4;
/// Entries of streams lie in the far future, so their idempotent ids do not expire.
const FIRST_ID: u64 = 9_000_000_000_000;
/// Far deadlines repeat after so many. It is a prime.
const DEADLINES: u64 = 1_000_003;
/// A near deadline is at most so many days away. Far ones lie behind the day `FAR_DAY` of a run, which no run reaches.
const NEAR_DAYS: u64 = 40;
const FAR_DAY: u64 = 100_000;

/// The commands for one type.
#[derive(Default)]
struct Section {
    whole: &'static str,
    /// Each as often as its weight says.
    lines: Vec<&'static str>,
}

/// The first is for keys of any type.
static SECTIONS: LazyLock<Vec<Section>> = LazyLock::new(|| {
    let mut sections: Vec<Section> = Vec::new();
    for line in include_str!("commands.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match (line.split_once(' '), sections.last_mut()) {
            _ if line.starts_with('[') => sections.push(Section::default()),
            (Some(("whole", rest)), Some(section)) => section.whole = rest,
            (Some((weight, rest)), Some(section)) => section.lines.extend(std::iter::repeat_n(rest, weight.parse().expect("a weight"))),
            _ => panic!("commands.txt has the line {line}"),
        }
    }
    sections
});

pub(crate) fn command(line: &str) -> Command {
    line.split(' ').map(Word::from).collect()
}

struct Key {
    name: Word,
    section: usize,
}

/// Commands that are sent together.
#[derive(Default)]
pub(super) struct Step {
    pub commands: Vec<Command>,
    /// The numbers of the keys that they name.
    pub keys: Vec<usize>,
    /// The last command lets something expire within `SOON_MS`.
    pub expires: bool,
}

/// Draws the commands of one client, which has keys of its own. Each client has only a few types, so each key gets many commands.
pub(super) struct Writer {
    prng: Prng,
    client: u64,
    keys: Vec<Key>,
    /// The first key of the current type, and the current `$k` and `$#`.
    first: usize,
    key: usize,
    count: u64,
    /// How many different members there are, and the length of most of them.
    members: u64,
    member_bytes: usize,
    /// One of so many commands is one for any type.
    any_one_in: u64,
    /// One of so many values is long.
    long_one_in: u64,
    /// These make key names, deadlines and the ids of stream entries unique.
    serial: u64,
    last_id: u64,
    /// The command that is being drawn may compare two deadlines.
    compares: bool,
    /// The whole days that have passed in this run.
    pub passed_ms: u64,
    step: Step,
}

impl Writer {
    pub(super) fn new(client: u64, mut prng: Prng) -> Writer {
        let sections: Vec<usize> = (0..prng.between(1, 4)).map(|_| prng.between(1, SECTIONS.len() as u64) as usize).collect();
        let keys = sections.iter().flat_map(|section| [*section; KEYS]).map(|section| Key { name: Word::new(), section }).collect();
        let mut any_of = |choices: &[u64]| *prng.pick(choices).expect("there are choices");
        let mut writer = Writer {
            members: any_of(&[12, 40, 40, 150, 150, 600]),
            member_bytes: any_of(&[0, 6, 6, 24, 90]) as usize,
            any_one_in: any_of(&[4, 8, 8, 30]),
            long_one_in: any_of(&[300, 3_000, 3_000]),
            prng,
            client,
            keys,
            first: 0,
            key: 0,
            count: 1,
            serial: 0,
            last_id: FIRST_ID,
            compares: false,
            passed_ms: 0,
            step: Step::default(),
        };
        writer.all_keys().into_iter().for_each(|key| writer.replace_key(key));
        writer
    }

    pub(super) fn all_keys(&self) -> Vec<usize> {
        (0..self.keys.len()).collect()
    }

    /// Gives a key a name that no command has used. Every second client has its keys in one slot.
    pub(super) fn replace_key(&mut self, key: usize) {
        self.serial += 1;
        let Writer { client, serial, .. } = self;
        self.keys[key].name =
            if client.is_multiple_of(2) { format!("{{c{client}}}{serial}") } else { format!("c{client}:{serial}") }.into();
    }

    /// Turns to another key.
    pub(super) fn pick_key(&mut self) {
        self.first = KEYS * self.prng.below((self.keys.len() / KEYS) as u64) as usize;
        self.key = self.other();
    }

    /// Draws up to so many lines, mostly for the current key.
    pub(super) fn step(&mut self, lines: u64, oracle: &mut Oracle) -> Step {
        for _ in 0..lines {
            if self.prng.one_in(40) {
                self.pick_key();
            } else if self.prng.one_in(5) {
                self.key = self.other();
            }
            let section = if self.prng.one_in(self.any_one_in) { 0 } else { self.keys[self.key].section };
            let line = self.prng.pick(&SECTIONS[section].lines).expect("each section has lines");
            self.write(line, oracle);
            if self.step.expires {
                break;
            }
        }
        std::mem::take(&mut self.step)
    }

    /// The commands that show all of a key.
    pub(super) fn whole(&mut self, key: usize, oracle: &mut Oracle) -> Vec<Command> {
        (self.first, self.key) = (key - key % KEYS, key);
        self.write(SECTIONS[0].whole, oracle);
        self.write(SECTIONS[self.keys[key].section].whole, oracle);
        std::mem::take(&mut self.step).commands
    }

    fn write(&mut self, line: &str, oracle: &mut Oracle) {
        for pattern in line.split("; ") {
            self.count = if self.prng.one_in(12) { self.prng.between(1, self.members.min(120)) } else { self.prng.between(1, 3) };
            let mut words = Command::new();
            self.compares = pattern.contains("GT");
            for part in pattern.split(' ') {
                match part.strip_prefix('*') {
                    Some(repeated) => (0..self.count).for_each(|_| words.extend(repeated.split(',').map(|name| self.word(name, oracle)))),
                    // Their number, and then all of them.
                    None if part == "$members" => {
                        words.push(self.members.to_string().into());
                        words.extend((0..self.members).map(|number| self.member(number).into()));
                    }
                    None => {
                        let at = self.prng.below(part.split('|').count() as u64) as usize;
                        words.extend(part.split('|').nth(at).filter(|name| *name != "_").map(|name| self.word(name, oracle)));
                    }
                }
            }
            self.step.commands.push(words);
        }
    }

    fn word(&mut self, name: &str, oracle: &mut Oracle) -> Word {
        let (other, any) = (self.other(), self.prng.next_u64() >> 1);
        let text = match name {
            "$k" => return self.named(self.key),
            // A key of the same type, one that is mostly missing, and one of any type.
            "$o" => return self.named(other),
            "$spare" => return self.named(self.first + KEYS - 1),
            "$foreign" => return self.named(any as usize % self.keys.len()),
            "$dump" => {
                let Reply::Bytes(payload) = oracle.run(&[b"DUMP".into(), self.keys[other].name.clone()]) else { return Word::new() };
                return payload;
            }
            "$#" => self.count.to_string(),
            "$m" => self.member(any % self.members),
            "$lex" => format!("[{}", self.member(any % self.members)),
            "$field" => format!("$.o.f{}", any % self.members),
            "$v" => self.value(),
            "$long" => format!("{any:016x}").repeat(1 << self.prng.between(5, 14)),
            "$json" => self.json(),
            // A small count, and a position or score of either sign.
            "$n" => (1 + any % [3, 3, 20][self.prng.below(3) as usize]).to_string(),
            "$i" => ((any % (2 * self.members)) as i64 - self.members as i64).to_string(),
            "$degrees" => format!("{}.{:04}", any % 40, any / 40 % 10_000),
            "$offset" => (any % (100 * self.members)).to_string(),
            "$bit" => (any % (800 * self.members)).to_string(),
            // The id of a new stream entry, of the last one, and of a recent one.
            "$new" => {
                self.last_id += 1;
                self.last_id.to_string()
            }
            "$last" => self.last_id.to_string(),
            "$id" => self.last_id.saturating_sub(any % self.members).to_string(),
            "$ms" => self.time_to_live_ms().to_string(),
            "$s" => (self.time_to_live_ms() / 1_000).to_string(),
            "$at_ms" => (oracle.now_ms + self.time_to_live_ms()).to_string(),
            "$at_s" => ((oracle.now_ms + self.time_to_live_ms()) / 1_000).to_string(),
            "$soon" => {
                self.step.expires = true;
                SOON_MS.to_string()
            }
            literal => literal.to_owned(),
        };
        text.into()
    }

    fn other(&mut self) -> usize {
        self.first + self.prng.below(KEYS as u64 - 1) as usize
    }

    fn named(&mut self, key: usize) -> Word {
        if !self.step.keys.contains(&key) {
            self.step.keys.push(key);
        }
        self.keys[key].name.clone()
    }

    fn member(&self, number: u64) -> String {
        let bytes = if number % 97 == 96 { 16 * self.member_bytes } else { self.member_bytes };
        format!("{number:m>bytes$}")
    }

    fn value(&mut self) -> String {
        let doublings = if self.prng.one_in(self.long_one_in) { self.prng.between(8, 16) } else { self.prng.below(7) * self.prng.below(2) };
        format!("{:04x}", self.prng.below(1 << 16)).repeat(self.prng.between(1, 2 + (1 << doublings)) as usize)
    }

    fn json(&mut self) -> String {
        match self.prng.below(5) {
            0 | 1 => self.prng.below(20).to_string(),
            2 => format!("\"{}\"", self.value()),
            3 => format!("[{},true]", self.json()),
            _ => format!("{{\"t\":{},\"u\":{}}}", self.json(), self.json()),
        }
    }

    /// Time passes in whole days, and deadlines lie halfway between. So the clocks do not decide what has expired. No two far deadlines are
    /// alike, so the clocks do not decide their order either.
    fn time_to_live_ms(&mut self) -> u64 {
        self.serial += 1;
        let far_ms = (FAR_DAY + self.serial * 618_034 % DEADLINES) * DEADLINE_STEP_MS - self.passed_ms;
        let near_ms = self.prng.below(NEAR_DAYS) * DEADLINE_STEP_MS;
        DEADLINE_STEP_MS / 2 + if self.compares || self.prng.one_in(4) { far_ms } else { near_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_command::table::{How, TABLE};

    /// These belong to other ports and tools, need a second database, or have no key.
    const LEFT_OUT: [&str; 7] = ["memcached-", "native-", "restore-", "dump-piece", "bf.loadchunk", "move", "pfselftest"];

    #[test]
    fn each_command_on_keys_has_a_line() {
        let patterns = SECTIONS.iter().flat_map(|section| &section.lines).flat_map(|line| line.split("; "));
        let drawn: Vec<String> =
            patterns.flat_map(|pattern| pattern.split(' ').next().unwrap().split('|')).map(str::to_lowercase).collect();
        let names = TABLE.iter().filter(|row| !matches!(row.how, How::Own(_) | How::Eval)).map(|row| row.name);
        let is_covered = |name: &&str| drawn.iter().any(|word| word == name) || LEFT_OUT.iter().any(|prefix| name.starts_with(prefix));
        assert_eq!(names.filter(|name| !is_covered(name)).collect::<Vec<_>>(), [""; 0], "add them to commands.txt");
    }
}
