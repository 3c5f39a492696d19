//! The host of a script or a function: it runs the script's commands on the database, and pays for its work from the command's budget.

use super::flags::Flags;
use super::host::{Host, Work};
use super::machine::MEMORY_BYTES_MAX;
use ringkv_command::db::{CommandError, Db, Done, NOT_FOR_SCRIPTS};
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag, How, Server, left_out};
use ringkv_wire::resp::{Answer, Args, OwnedArgs};

/// Lines that a script may write into the log.
const LOGGED_MAX: usize = 100;

pub const NO_WRITES: &str = "ERR Write commands are not allowed from read-only scripts.";
pub const NO_WRITE_FLAG: &str = "ERR Can not execute a script with write flag using *_ro command.";
const NO_ROOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// What the commands of a script may do.
pub(crate) struct Rights {
    reads_only: bool,
    /// The database has reached its limit, and the script may not go past it.
    is_full: bool,
    /// It has written. From then on nothing is refused for want of room, since a part of a script is worse.
    has_written: bool,
    /// The error of a strict namespace at its limit of size. Neither a flag nor an earlier write lifts that limit.
    size_refusal: Option<String>,
}

impl Rights {
    /// # Errors
    /// The script may not run at all.
    pub(crate) fn new(flags: Option<Flags>, reads_only: bool, db: &Db<'_>) -> Result<Rights, CommandError> {
        let said = flags.unwrap_or_default();
        if flags.is_some() && reads_only && !said.reads_only() {
            return Err(NO_WRITE_FLAG.into());
        }
        let is_full = db.is_full();
        let size_refusal = if is_full { db.size_refusal() } else { None };
        let is_full = is_full && size_refusal.is_none() && !said.allows_oom();
        if flags.is_some() && is_full && !said.reads_only() {
            return Err(NO_ROOM.into());
        }
        Ok(Rights { reads_only: reads_only || said.reads_only(), is_full, has_written: false, size_refusal })
    }

    fn check(&mut self, row: &CommandSpec) -> Result<(), CommandError> {
        // Commands that wait do not wait here.
        if row.is_noscript && !matches!(row.how, How::Wait(..) | How::WaitIf(_)) {
            return Err(NOT_FOR_SCRIPTS.into());
        }
        // What others hear of counts as a write.
        if self.reads_only && (row.is_write || matches!(row.how, How::Own(Server::Publish | Server::Spublish))) {
            return Err(NO_WRITES.into());
        }
        if self.is_full && row.may_add && !self.has_written {
            return Err(NO_ROOM.into());
        }
        if let Some(refusal) = self.size_refusal.as_ref().filter(|_| row.may_add) {
            return Err(refusal.clone().into());
        }
        self.has_written |= row.is_write;
        Ok(())
    }
}

/// The host of the parser within `EVAL`.
impl Host for Db<'_> {
    fn pay(&mut self, work: Work) -> Done {
        self.work(work.cost)
    }
}

/// See the module.
pub(crate) struct Commands<'c, 'd> {
    db: &'c mut Db<'d>,
    rights: Rights,
    logged: Vec<String>,
    /// Memory of the keys that were noted for a client with `CLIENT TRACKING`.
    noted_bytes: usize,
}

impl<'c, 'd> Commands<'c, 'd> {
    pub(crate) fn new(db: &'c mut Db<'d>, rights: Rights) -> Commands<'c, 'd> {
        db.is_in_script = true;
        Commands { db, rights, logged: Vec::new(), noted_bytes: 0 }
    }

    /// Call this once it is clear that the script does not begin anew.
    pub(crate) fn write_log(self) {
        self.logged.iter().for_each(|line| self.db.log(line));
    }

    fn note_reads(&mut self, row: &CommandSpec, args: Args<'_>) -> Done {
        if self.noted_bytes > MEMORY_BYTES_MAX {
            return Err("ERR the script reads more keys than CLIENT TRACKING can note".into());
        }
        let key_places = || {
            let places = if row.has_flag(Flag::ReadOnly) { row.key_places(args) } else { Vec::new() };
            self.noted_bytes += places.iter().map(|at| args[*at].len() + size_of::<Vec<u8>>()).sum::<usize>();
            places
        };
        self.db.note_reads(key_places, args);
        Ok(())
    }
}

impl Host for Commands<'_, '_> {
    fn pay(&mut self, work: Work) -> Done {
        self.db.pay(work)
    }

    fn command(&mut self, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
        let row = row_of(args).ok_or_else(|| args.get(0).and_then(left_out).unwrap_or("ERR Unknown Redis command called from script"))?;
        if !row.takes(args.len()) {
            return Err("ERR Wrong number of args calling Redis command from script".into());
        }
        self.rights.check(row)?;
        self.db.gate.iter().try_for_each(|gate| gate.check(row, args, true)).map_err(|why| format!("ERR ACL failure in script: {why}"))?;
        self.db.work(1)?;
        self.db.set_silent(false);
        self.db.show(args);
        self.note_reads(row, args)?;
        match row.how {
            How::Run(run) | How::Wait(run, 0) | How::WaitIf(run) | How::Between(run) => self.db.run(run, args, answer),
            How::Wait(run, place) => {
                let mut rest = OwnedArgs::default();
                args.iter().enumerate().filter(|(at, _)| *at != place).for_each(|(_, word)| rest.push(word));
                self.db.run(run, rest.args(), answer)
            }
            How::Own(own) => ringkv_command::server::in_script(self.db, own, args, answer),
            How::Eval => Err(NOT_FOR_SCRIPTS.into()),
        }
    }

    fn allows(&mut self, row: &'static CommandSpec, args: Args<'_>) -> bool {
        self.db.gate.as_ref().is_none_or(|gate| gate.check(row, args, false).is_ok())
    }

    fn log(&mut self, line: &[u8]) {
        if self.logged.len() < LOGGED_MAX {
            self.logged.push(String::from_utf8_lossy(line).into_owned());
        }
    }
}
