//! The commands of a native call, and what clients are told about each command.

use ringkv_acl::UserId;
use ringkv_command::table::words::{WORDS, row_of};
use ringkv_command::table::{CommandSpec, Flag, How, Server, TABLE, find};
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_wire::commands::{CommandInfo, Commands};
use ringkv_wire::resp::{Args, OwnedArgs};
use ringkv_wire::transaction;
use std::ops::Range;

/// One command, or a transaction. Each command exists, and has a valid number of words.
pub struct CallCommands {
    pub words: OwnedArgs,
    row: &'static CommandSpec,
    /// The commands of a transaction, with the positions of their words.
    queued: Vec<(&'static CommandSpec, Range<usize>)>,
}

pub(crate) fn is_transaction(words: Args<'_>) -> bool {
    words.len() > 1 && words.is(0, "multi")
}

/// The error for a command that asks about a connection of the Redis port, or changes it.
pub(crate) fn connection_error(row: &CommandSpec) -> Option<String> {
    use Server::*;
    let is_refused = matches!(row.how, How::Own(Auth | Client | Hello | Monitor | Quit | Reset | Select))
        || matches!(row.how, How::Own(Multi | Exec | Discard | Watch | Unwatch))
        || matches!(row.how, How::Own(Subscribe | Psubscribe | Ssubscribe | Unsubscribe | Punsubscribe | Sunsubscribe));
    is_refused.then(|| format!("ERR {} is about a connection of the Redis port, and works only there", row.name.to_ascii_uppercase()))
}

fn checked_row(args: Args<'_>) -> Result<&'static CommandSpec, String> {
    let row = row_of(args).ok_or_else(|| format!("ERR unknown command '{}'", args[0][..args[0].len().min(128)].escape_ascii()))?;
    if row.takes(args.len()) { Ok(row) } else { Err(format!("ERR wrong number of arguments for '{}' command", row.name)) }
}

/// The error of a transaction that has not run.
pub fn aborted(why: &str) -> String {
    format!("EXECABORT Transaction discarded because of: {why}")
}

fn only_reads(row: &CommandSpec) -> bool {
    use Server::*;
    row.has_flag(Flag::ReadOnly) || matches!(row.how, How::Own(Command | Echo | Help | Info | Ping | Time))
}

fn may_block(row: &CommandSpec) -> bool {
    matches!(row.how, How::Wait(..) | How::WaitIf(_))
}

/// Whether a command is one job, which any partition can run.
fn takes_call_id(row: &CommandSpec) -> bool {
    !only_reads(row) && matches!(row.how, How::Run(_) | How::Between(_) | How::Eval | How::Own(Server::Flushdb | Server::Flushall))
}

impl CallCommands {
    /// # Errors
    /// The error reply.
    pub fn parse(words: OwnedArgs) -> Result<CallCommands, String> {
        let (args, mut queued) = (words.args(), Vec::new());
        if !is_transaction(args) {
            return Ok(CallCommands { row: checked_row(args)?, words, queued });
        }
        for range in transaction::ranges(args.iter()).map_err(|error| aborted(error.what))? {
            let row = checked_row(args.first(range.end).from(range.start)).and_then(|row| connection_error(row).map_or(Ok(row), Err));
            queued.push((row.map_err(|why| aborted(&why))?, range));
        }
        Ok(CallCommands { row: find(b"multi").expect("the table has it"), words, queued })
    }

    /// The command, unless this is a transaction.
    #[inline]
    pub fn single(&self) -> Option<(&'static CommandSpec, Args<'_>)> {
        self.queued.is_empty().then(|| (self.row, self.words.args()))
    }

    /// The commands, without MULTI and EXEC.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&'static CommandSpec, Args<'_>)> {
        let queued = self.queued.iter().map(|(row, range)| (*row, self.words.args().first(range.end).from(range.start)));
        self.single().into_iter().chain(queued)
    }

    pub fn only_reads(&self) -> bool {
        self.iter().all(|(row, _)| only_reads(row))
    }

    pub fn has_script(&self) -> bool {
        self.iter().any(|(row, _)| matches!(row.how, How::Eval))
    }

    /// Whether the commands need no dispatcher.
    pub fn are_plain(&self) -> bool {
        let may_queue = |row: &CommandSpec| self.queued.is_empty() || !row.has_flag(Flag::NoMulti);
        self.iter().all(|(row, _)| matches!(row.how, How::Run(_) | How::Eval) && !row.has_words && may_queue(row))
    }

    /// No command blocks inside a transaction.
    pub fn may_block(&self) -> bool {
        may_block(self.row)
    }

    pub fn takes_call_id(&self) -> bool {
        self.single().is_none_or(|(row, _)| takes_call_id(row))
    }

    /// How many rows `push_to` adds. The last one gets the reply.
    pub fn rows(&self) -> usize {
        if self.queued.is_empty() { 1 } else { self.queued.len() + 2 }
    }

    pub fn push_to(&self, job: &mut Forwarded, user: UserId) {
        if let Some((row, args)) = self.single() {
            return job.push(row, args, user);
        }
        job.push(self.row, self.words.args().first(1), user);
        for (row, args) in self.iter() {
            job.push(row, args, user);
        }
        job.push(find(b"exec").expect("the table has it"), OwnedArgs::from_iter([&b"exec"[..]]).args(), user);
    }
}

/// The command table for clients.
pub fn table_for_clients() -> Commands {
    let info = |row: &CommandSpec| {
        let mut info = CommandInfo::new(row.name, row.key_specs());
        // A cut keeps its reader's position, which a late copy of a request would set back.
        info.only_reads = only_reads(row) && !matches!(row.how, How::Own(Server::Cut | Server::Feed));
        info.may_block = row.has_flag(Flag::Blocking);
        info.reads_replica = row.has_flag(Flag::ReadOnly) && (matches!(row.how, How::Run(_)) || row.name == "eval_ro");
        info.takes_call_id = takes_call_id(row) || matches!(row.how, How::Own(Server::Multi));
        info.has_subcommands = row.has_words || matches!(row.how, How::Own(Server::Feed));
        info
    };
    // A late copy of these is refused or harmless, so a client may repeat them at another node. That is not so for ON, OFF and LOAD.
    let of_feed = "status state read piece report apply fence loaded follow promote".split(' ').map(|word| {
        let mut info = CommandInfo::new(&format!("feed|{word}"), Vec::new());
        info.only_reads = true;
        info
    });
    Commands::new(TABLE.iter().chain(WORDS).map(info).chain(of_feed).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_find_the_same_keys_as_the_node() {
        let table = Commands::decode(&table_for_clients().encode()).unwrap();
        for row in TABLE.iter().chain(WORDS).filter(|row| !row.has_words && !matches!(row.how, How::Own(_))) {
            let mut has_matched = false;
            for rest in ["1 2 a b c d e f g h", "2 1 a b c d store e", "group g c streams a b 0 0"] {
                let words = Vec::from_iter(row.name.split('|').chain(rest.split(' ')).map(str::as_bytes));
                let expected = row.key_places(OwnedArgs::from_iter(words.iter().copied()).args());
                let found = Vec::from_iter(table.find(&words).unwrap().keys(&words));
                // The node sees no key in a request that makes no sense.
                assert!(expected.is_empty() || expected.iter().map(|at| words[*at]).eq(found), "{} {rest}", row.name);
                has_matched |= !expected.is_empty();
            }
            assert_eq!(has_matched, !row.key_groups.is_empty(), "{}", row.name);
        }
    }

    #[test]
    fn clients_repeat_only_the_harmless_forms_of_feed() {
        let table = Commands::decode(&table_for_clients().encode()).unwrap();
        let may_repeat = |word: &str| table.find(&[b"FEED", word.as_bytes()]).unwrap().only_reads;
        assert_eq!(["READ", "apply", "off", "load"].map(may_repeat), [true, true, false, false]);
    }

    #[test]
    fn a_transaction_has_only_valid_commands_on_data() {
        let parse = |line: &str| CallCommands::parse(line.split(' ').map(str::as_bytes).collect()).map(|commands| commands.rows());
        assert_eq!([parse("get a"), parse("MULTI 2 get a 1 ping")], [Ok(1), Ok(4)]);
        for line in ["multi 1 exec", "multi 1 multi", "multi 2 select 1", "multi 1 get", "multi 1 nothing", "multi 3 get a"] {
            assert!(parse(line).unwrap_err().starts_with("EXECABORT"), "{line}");
        }
    }
}
