//! SLOWLOG: commands that kept their core busy for long.

use crate::client::Client;
use crate::stats::sampler::client_shown;
use crate::stats::secrets::without_secrets;
use ringkv_base::time::WallMs;
use ringkv_command::db::Done;
use ringkv_command::table::CommandSpec;
use ringkv_runtime::activity::SlowCommand;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

/// Arguments of an entry, and bytes of each. What is beyond is only counted.
const ARGUMENTS_MAX: usize = 32;
const ARGUMENT_BYTES_MAX: usize = 128;
const LISTED: usize = 10;
/// The most entries, whatever `slowlog-max-len` says: some hundred MB.
const ENTRIES_MAX: usize = 100_000;

/// A slow command.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    at_s: u64,
    us: u64,
    words: Vec<Vec<u8>>,
    /// See `SlowCommand::words`.
    brief: Vec<u8>,
    address: String,
    name: Vec<u8>,
}

impl Entry {
    pub(crate) fn new(client: &Client, row: &CommandSpec, args: Args<'_>, now_ms: WallMs, us: u64) -> Entry {
        let shown = if args.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { args.len() };
        let cut = |word: &[u8]| match word.len().checked_sub(ARGUMENT_BYTES_MAX) {
            Some(more @ 1..) => [&word[..ARGUMENT_BYTES_MAX], format!("... ({more} more bytes)").as_bytes()].concat(),
            _ => word.to_vec(),
        };
        let mut words: Vec<Vec<u8>> = without_secrets(row, args).take(shown).map(cut).collect();
        if shown < args.len() {
            words.push(format!("... ({} more arguments)", args.len() - shown).into_bytes());
        }
        let mut key = None;
        if row.takes(args.len()) {
            row.for_each_key(args, |found| key = key.or(Some(found)));
        }
        let brief = [row.name.to_ascii_uppercase().into_bytes(), key.map(cut).unwrap_or_default()].join(&b' ');
        let about = client.about.borrow();
        Entry { at_s: now_ms / 1000, us, words, brief, address: about.address.to_string(), name: about.name.clone() }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.words.iter().map(Vec::len).sum::<usize>() + self.name.len()
    }
}

/// The log, on the core that keeps it.
#[derive(Default)]
pub(crate) struct SlowLog {
    entries: RefCell<VecDeque<(u64, Entry)>>,
    next: Cell<u64>,
}

impl SlowLog {
    /// Takes an entry in, and lets go of the oldest ones beyond `slowlog-max-len`.
    pub(crate) fn add(&self, entry: Entry, len_max: i64) {
        let (number, mut entries) = (self.next.get(), self.entries.borrow_mut());
        self.next.set(number + 1);
        entries.push_front((number, entry));
        entries.truncate(usize::try_from(len_max).unwrap_or(0).min(ENTRIES_MAX));
    }

    pub(crate) fn newest(&self) -> Vec<SlowCommand> {
        let shown = |(_, it): &(u64, Entry)| SlowCommand {
            at_s: it.at_s,
            us: it.us,
            words: it.brief.clone(),
            client: client_shown(&it.name, &it.address),
        };
        self.entries.borrow().iter().take(LISTED).map(shown).collect()
    }

    /// SLOWLOG and its words.
    pub(crate) fn command(&self, args: Args<'_>, shows_arguments: bool, answer: &mut Answer<'_>) -> Done {
        let mut entries = self.entries.borrow_mut();
        if args.is(1, "len") {
            answer.count(entries.len());
            return Ok(());
        }
        if args.is(1, "reset") {
            entries.clear();
            answer.ok();
            return Ok(());
        }
        let count = match args.get(2).map(|text| parse_i64(text).filter(|count| *count >= -1)) {
            None => LISTED,
            Some(Some(-1)) => usize::MAX,
            Some(Some(count)) => count as usize,
            Some(None) => return Err("ERR count should be greater than or equal to -1".into()),
        };
        answer.array(entries.len().min(count));
        for (number, entry) in entries.iter().take(count) {
            answer.array(6);
            [*number, entry.at_s, entry.us].into_iter().for_each(|number| answer.int(number as i64));
            let words = if shows_arguments { &entry.words } else { &entry.words[..1] };
            answer.array(words.len());
            words.iter().for_each(|word| answer.bulk(word));
            answer.bulk(entry.address.as_bytes());
            answer.bulk(&entry.name);
        }
        Ok(())
    }
}
