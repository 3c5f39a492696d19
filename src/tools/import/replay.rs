//! Replays the commands of an AOF or a replication stream on the node.
//!
//! Commands are gathered by database, and keep their order within it. A transaction of the source is gathered only when it is complete, so
//! it goes into one batch. A command that involves several databases, or none, runs alone after all that came before it.

use super::NO_FILTER;
use super::deadlines::{Deadlines, Place};
use super::json::{self, Replayed};
use super::masters::{MOVED, Slots};
use super::rewrite::{Rewriter, unchanged};
use super::target::{Change, Stop, Target, describe};
use ringkv_base::limits::DATABASES;
use ringkv_command::streams::stream::number;
use ringkv_command::table::{self, How, Server};
use ringkv_io::host;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::collections::BTreeMap;
use std::ops::Range;

/// The bounds of what is gathered.
const COMMANDS_MAX: usize = 4096;
const BYTES_MAX: usize = 1024 * 1024;
/// A transaction of the source that takes more memory is applied in parts.
const OPEN_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Commands that change no data.
const IGNORED: [&str; 4] = ["ping", "replconf", "publish", "spublish"];

/// Call `take` for each command, and `flush` when the node is to have all of them.
#[derive(Default)]
pub(super) struct Replay {
    /// The database that the log has selected.
    database: u64,
    /// The offset of a MULTI whose EXEC has not come yet, and the commands since, each with its offset.
    pub open_at: Option<u64>,
    open: Vec<(OwnedArgs, u64)>,
    open_bytes: usize,
    gathered: BTreeMap<u8, Vec<Change>>,
    commands: usize,
    bytes: usize,
    /// The number of writes to copied databases that the log has had.
    pub writes: u64,
}

impl Replay {
    /// A log that begins in this database.
    pub(super) fn beginning_in(database: u64) -> Replay {
        Replay { database, ..Replay::default() }
    }

    /// Takes what `Input::command` has read at `offset`.
    pub(super) fn take(&mut self, target: &mut Target<'_>, args: Args<'_>, fits: bool, offset: u64) -> Result<(), Stop> {
        if !fits {
            if target.takes_all() || target.database(self.database).is_some() {
                let why = format!("the node takes commands of {} bytes; more --memory raises that", target.request_bytes_max);
                target.tally.leave_out(&describe(args, Some(offset)), &why);
            }
        } else if args.is(0, "multi") {
            self.open_at = Some(offset);
        } else if args.is(0, "exec") {
            self.open_at = None;
            self.close(target)?;
        } else if self.open_at.is_some() {
            let words = args.to_owned();
            self.open_bytes += words.memory() + size_of::<(OwnedArgs, u64)>();
            self.open.push((words, offset));
            if self.open_bytes > OPEN_BYTES_MAX {
                self.close(target)?;
            }
        } else {
            self.command(target, args, offset)?;
        }
        if self.commands >= COMMANDS_MAX || self.bytes >= BYTES_MAX { self.flush(target) } else { Ok(()) }
    }

    fn close(&mut self, target: &mut Target<'_>) -> Result<(), Stop> {
        self.open_bytes = 0;
        std::mem::take(&mut self.open).into_iter().try_for_each(|(words, offset)| self.command(target, words.args(), offset))
    }

    /// Applies all but an open transaction.
    pub(super) fn flush(&mut self, target: &mut Target<'_>) -> Result<(), Stop> {
        for (database, changes) in std::mem::take(&mut self.gathered) {
            target.apply(database, &changes)?;
        }
        target.tally.commands += std::mem::take(&mut self.commands) as u64;
        self.bytes = 0;
        Ok(())
    }

    fn command(&mut self, target: &mut Target<'_>, args: Args<'_>, offset: u64) -> Result<(), Stop> {
        if args.is_empty() || IGNORED.iter().any(|name| args.is(0, name)) {
            return Ok(());
        }
        let (row, database) = (table::find(&args[0]).filter(|row| row.takes(args.len())), target.database(self.database));
        if let Some(slots) = trimmed_slots(args) {
            return self.delete_slots(target, target.databases.clone(), &slots);
        }
        if let (Some(row), Some(slots)) = (row, &target.slots) {
            let mut is_foreign = false;
            row.for_each_key(args, |key| is_foreign |= !slots.have(key));
            match (row.how, database) {
                _ if is_foreign => return Err(Stop::Fatal(MOVED.to_owned())),
                (How::Own(Server::Flushall), _) => return self.delete_slots(target, target.databases.clone(), &slots.clone()),
                (How::Own(Server::Flushdb), Some(database)) => return self.delete_slots(target, database..database + 1, &slots.clone()),
                _ => {}
            }
        }
        let why = match (row.map(|row| (row.name, row.how)), database) {
            (Some((_, How::Own(Server::Select))), _) => {
                self.database = number(&args[1]).unwrap_or(u64::MAX);
                return Ok(());
            }
            (Some((_, How::Own(Server::Flushall))), _) => {
                let (first, all) = (target.databases.start, target.takes_all());
                return self.alone(target, first, Change::of(&[if all { b"FLUSHALL" } else { b"FLUSHDB" }]), offset, &[first]);
            }
            (Some((_, How::Own(Server::Flushdb))), Some(database)) => {
                return self.alone(target, database, Change::of(&[b"FLUSHDB"]), offset, &[database]);
            }
            (Some((_, How::Own(Server::Function | Server::Script))), _) => {
                return self.alone(target, target.databases.start, replacing(args), offset, &[]);
            }
            (Some((_, How::Own(Server::Swapdb))), _) => return self.swap(target, args, offset),
            (Some((name, How::Between(_))), _) if destination(args).is_some_and(|to| to != self.database) => {
                return self.carry(target, name == "copy", args, offset);
            }
            (_, None) if !target.takes_all() => return Ok(()),
            (_, None) => format!("a node has databases 0 to {}", DATABASES - 1),
            (None | Some((_, How::Own(_))), _) => "a node cannot replay this command".to_owned(),
            (Some(("bf.loadchunk", _)), _) => {
                target.lacks_filter = true;
                NO_FILTER.to_owned()
            }
            (Some(("bf.add" | "bf.madd" | "bf.insert", _)), _) if target.lacks_filter => {
                "a Bloom filter was skipped before, so this command could create one that lacks items".to_owned()
            }
            (Some((name, _)), Some(database)) => {
                for mut change in changes_for(target, database, name, args) {
                    change.offset = Some(offset);
                    self.bytes += change.bytes();
                    self.gathered.entry(database).or_default().push(change);
                }
                self.commands += 1;
                self.writes += 1;
                return Ok(());
            }
        };
        self.writes += 1;
        target.tally.leave_out(&format!("{} of database {}", describe(args, Some(offset)), self.database), &why);
        Ok(())
    }

    /// `changed`: the databases that the command changes.
    fn alone(&mut self, target: &mut Target<'_>, database: u8, mut change: Change, offset: u64, changed: &[u8]) -> Result<(), Stop> {
        self.flush(target)?;
        change.offset = Some(offset);
        self.writes += 1;
        target.apply_alone(database, change, changed)?;
        target.tally.commands += 1;
        Ok(())
    }

    fn delete_slots(&mut self, target: &mut Target<'_>, mut databases: Range<u8>, slots: &Slots) -> Result<(), Stop> {
        self.flush(target)?;
        self.writes += 1;
        target.tally.commands += 1;
        databases.try_for_each(|database| target.delete_slots(database, slots))
    }

    fn swap(&mut self, target: &mut Target<'_>, args: Args<'_>, offset: u64) -> Result<(), Stop> {
        match [1, 2].map(|at| number(&args[at]).and_then(|number| target.database(number))) {
            [Some(one), Some(other)] => {
                self.alone(target, one, unchanged(args), offset, &[one, other])?;
                target.deadlines.get_or_insert_with(Deadlines::new).swap(one, other);
                Ok(())
            }
            [None, None] => Ok(()),
            _ => Err(brings_in(args, offset)),
        }
    }

    /// MOVE, or COPY to another database.
    fn carry(&mut self, target: &mut Target<'_>, is_copy: bool, args: Args<'_>, offset: u64) -> Result<(), Stop> {
        match (target.database(self.database), destination(args).and_then(|number| target.database(number))) {
            (Some(from), Some(to)) => {
                self.alone(target, from, unchanged(args), offset, &[from, to])?;
                let (old, new) = (Place::of_key(from, &args[1]), Place::of_key(to, &args[1 + usize::from(is_copy)]));
                target.deadlines.get_or_insert_with(Deadlines::new).carry(&old, &new, is_copy);
                Ok(())
            }
            (None, Some(_)) => Err(brings_in(args, offset)),
            (from, None) => {
                if target.takes_all() {
                    target.tally.leave_out(&describe(args, Some(offset)), &format!("a node has databases 0 to {}", DATABASES - 1));
                }
                let from = from.filter(|_| !is_copy);
                from.map_or(Ok(()), |from| self.alone(target, from, Change::of(&[b"UNLINK", &args[1]]), offset, &[]))
            }
        }
    }
}

/// What the node gets for a command on keys of one database.
fn changes_for(target: &mut Target<'_>, database: u8, name: &str, args: Args<'_>) -> Vec<Change> {
    if name.starts_with("json.") {
        let Replayed { changes, doubts } = json::replay(target.dialect, name, args);
        doubts.into_iter().for_each(|(key, why)| target.tally.doubt(database, key, why));
        return changes;
    }
    let deadlines = target.deadlines.get_or_insert_with(Deadlines::new);
    Rewriter { deadlines, database, now_ms: host::wall_ms() }.rewrite(name, args)
}

/// FUNCTION or SCRIPT. The node may have a library already, from an earlier import or from another master.
fn replacing(args: Args<'_>) -> Change {
    match args.get(2).filter(|_| args.is(0, "function")) {
        Some(_) if args.is(1, "load") => Change::of(&[b"FUNCTION", b"LOAD", b"REPLACE", &args[args.len() - 1]]),
        Some(payload) if args.is(1, "restore") && !args.is(3, "flush") => Change::of(&[b"FUNCTION", b"RESTORE", payload, b"REPLACE"]),
        _ => unchanged(args),
    }
}

/// From `TRIMSLOTS RANGES count first last ...`, with which Redis 8.4 deletes the slots that it has handed over.
fn trimmed_slots(args: Args<'_>) -> Option<Slots> {
    if !args.is(0, "trimslots") || !args.is(1, "ranges") {
        return None;
    }
    let slot = |at: usize| u16::try_from(number(args.get(at)?)?).ok();
    (3..args.len()).step_by(2).map(|at| slot(at).zip(slot(at + 1))).collect::<Option<_>>().map(Slots)
}

/// The database that MOVE or COPY names.
fn destination(args: Args<'_>) -> Option<u64> {
    let at = if args.is(0, "move") { 2 } else { (3..args.len()).find(|at| args.is(*at, "db"))? + 1 };
    number(args.get(at)?)
}

fn brings_in(args: Args<'_>, offset: u64) -> Stop {
    Stop::Node(format!("{} brings in keys of a database that is not copied", describe(args, Some(offset))))
}
