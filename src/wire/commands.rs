//! What a client must know of each Redis command to route and retry it. `catalog commands` returns it from the node's command table.

use crate::lists::{put_list, read_list, read_text};
use crate::native::{WireError, bad};
use crate::number::parse_i64;
use ringkv_base::codec::{Malformed, Reader, put_bytes};
use std::iter::StepBy;
use std::ops::Range;

/// No command has a longer name, even with its subcommand.
const NAME_BYTES_MAX: usize = 64;

/// The commands of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Commands {
    /// Sorted by name.
    all: Vec<CommandInfo>,
}

/// One command or subcommand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommandInfo {
    /// In lower case. A subcommand follows its command and a bar, as in `xinfo|stream`.
    pub name: String,
    /// It changes nothing, so it may be sent again.
    pub only_reads: bool,
    /// It may wait for other clients, as `BLPOP` does.
    pub may_block: bool,
    /// At level `one`, any replica answers it.
    pub reads_replica: bool,
    /// With a [`CallId`](crate::call_id::CallId), it takes effect at most once.
    pub takes_call_id: bool,
    /// Its second word names a subcommand.
    pub has_subcommands: bool,
    pub key_specs: Vec<KeySpec>,
}

/// Where a run of keys stands among the words of a command. The name is word 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySpec {
    /// If this is not empty, the run begins behind its first occurrence from `first` on. Otherwise it begins at `first`.
    pub keyword: String,
    pub first: u8,
    pub extent: Extent,
    /// The distance from one key to the next.
    pub step: u8,
}

/// How far a run of keys goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Extent {
    /// It has this many words.
    Words(u8),
    /// It ends this many words before the end of the command.
    AllBut(u8),
    /// It has the remaining words divided by this.
    Share(u8),
    /// Its first word is the number of the keys that follow.
    Counted,
}

impl Commands {
    /// A table of these commands.
    pub fn new(mut all: Vec<CommandInfo>) -> Commands {
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Commands { all }
    }

    /// The command or subcommand that these words name, in any case.
    pub fn find(&self, words: &[&[u8]]) -> Option<&CommandInfo> {
        let command = self.named(words.get(..1)?)?;
        match words {
            [name, second, ..] if command.has_subcommands => self.named(&[name, b"|", second]).or(Some(command)),
            _ => Some(command),
        }
    }

    fn named(&self, parts: &[&[u8]]) -> Option<&CommandInfo> {
        let (mut name, mut len) = ([0; NAME_BYTES_MAX], 0);
        for part in parts {
            name.get_mut(len..len + part.len())?.copy_from_slice(part);
            len += part.len();
        }
        name[..len].make_ascii_lowercase();
        self.all.get(self.all.binary_search_by(|command| command.name.bytes().cmp(name[..len].iter().copied())).ok()?)
    }

    /// The table's bytes, as `docs/reference/protocol.md` describes them.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_list(&mut out, &self.all, CommandInfo::put);
        out
    }

    /// Reads a table, and ignores what later releases append.
    ///
    /// # Errors
    /// The bytes are no such table.
    pub fn decode(table: &[u8]) -> Result<Commands, WireError> {
        read_list(&mut Reader::new(table), CommandInfo::read).map(Commands::new).map_err(|Malformed(what)| bad(what))
    }
}

impl CommandInfo {
    /// A command that may write.
    pub fn new(name: &str, key_specs: Vec<KeySpec>) -> CommandInfo {
        CommandInfo { name: name.to_owned(), key_specs, ..CommandInfo::default() }
    }

    /// The keys that a request names. A script, or a pattern of `SORT`, may use others too.
    pub fn keys<'w>(&self, words: &[&'w [u8]]) -> impl Iterator<Item = &'w [u8]> {
        self.key_specs.iter().filter_map(|spec| spec.positions(words)).flatten().map(|at| words[at])
    }

    /// The key by which a request is routed.
    pub fn first_key<'w>(&self, words: &[&'w [u8]]) -> Option<&'w [u8]> {
        self.keys(words).next()
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.name.as_bytes());
        let flags = [self.only_reads, self.may_block, self.reads_replica, self.takes_call_id, self.has_subcommands];
        out.push((0..).zip(flags).map(|(bit, is_set)| u8::from(is_set) << bit).sum());
        put_list(out, &self.key_specs, KeySpec::put);
    }

    fn read(reader: &mut Reader<'_>) -> Result<CommandInfo, Malformed> {
        let (name, flags, key_specs) = (read_text(reader)?, reader.u8()?, read_list(reader, KeySpec::read)?);
        let [only_reads, may_block, reads_replica, takes_call_id, has_subcommands] = std::array::from_fn(|bit| flags >> bit & 1 != 0);
        Ok(CommandInfo { name, only_reads, may_block, reads_replica, takes_call_id, has_subcommands, key_specs })
    }
}

impl KeySpec {
    fn positions(&self, words: &[&[u8]]) -> Option<StepBy<Range<usize>>> {
        let (mut first, step) = (usize::from(self.first), usize::from(self.step.max(1)));
        if !self.keyword.is_empty() {
            first += 1 + words.get(first..)?.iter().position(|word| word.eq_ignore_ascii_case(self.keyword.as_bytes()))?;
        }
        let rest = words.len().checked_sub(first)?;
        let len = match self.extent {
            Extent::Words(count) => count.into(),
            Extent::AllBut(count) => rest.checked_sub(count.into())?,
            Extent::Share(divisor) => rest.checked_div(divisor.into())?,
            Extent::Counted => {
                first += 1;
                usize::try_from(parse_i64(words.get(first - 1)?)?).ok()?.checked_mul(step).filter(|len| *len < rest)?
            }
        };
        Some((first..words.len().min(first + len)).step_by(step))
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.keyword.as_bytes());
        let (extent, number) = match self.extent {
            Extent::Words(count) => (0, count),
            Extent::AllBut(count) => (1, count),
            Extent::Share(divisor) => (2, divisor),
            Extent::Counted => (3, 0),
        };
        out.extend([self.first, extent, number, self.step]);
    }

    fn read(reader: &mut Reader<'_>) -> Result<KeySpec, Malformed> {
        let (keyword, [first, extent, number, step]) = (read_text(reader)?, reader.array()?);
        let extent = match extent {
            0 => Extent::Words(number),
            1 => Extent::AllBut(number),
            2 => Extent::Share(number),
            3 => Extent::Counted,
            _ => Extent::Words(0),
        };
        Ok(KeySpec { keyword, first, extent, step })
    }
}
