//! `redis.call`: a command that a script gives.

use super::flags::Flags;
use super::values::{number_of, put_argument};
use crate::command::db::{Db, NOT_FOR_SCRIPTS, Stop};
use crate::command::table::{How, Row};
use crate::command::words::row_of;
use crate::wire::resp::{Answer, OwnedArgs};
use mlua::Value;

pub const NO_ROOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// What the commands of a script may do.
pub struct Rights {
    reads_only: bool,
    /// The database has reached its limit, and the script may not go past it.
    is_full: bool,
    /// It has written. From then on nothing is refused for want of room, since a part of a script is worse.
    has_written: bool,
    pub is_resp3: bool,
}

impl Rights {
    /// # Errors
    /// The script may not run at all.
    pub fn new(flags: Option<Flags>, reads_only: bool, is_full: bool) -> Result<Rights, Stop> {
        let said = flags.unwrap_or_default();
        if flags.is_some() && reads_only && !said.reads_only() {
            return Err("ERR Can not execute a script with write flag using *_ro command.".into());
        }
        let is_full = is_full && !said.allows_oom();
        if flags.is_some() && is_full && !said.reads_only() {
            return Err(NO_ROOM.into());
        }
        Ok(Rights { reads_only: reads_only || said.reads_only(), is_full, has_written: false, is_resp3: false })
    }

    fn check(&mut self, row: &Row) -> Result<(), Stop> {
        // Commands that wait do not wait here.
        if row.is_noscript && !matches!(row.how, How::Wait(..) | How::WaitIf(_)) {
            return Err(NOT_FOR_SCRIPTS.into());
        }
        // What others hear of counts as a write.
        if self.reads_only && (row.is_write || matches!(row.name, "publish" | "spublish" | "pfcount")) {
            return Err("ERR Write commands are not allowed from read-only scripts.".into());
        }
        if self.is_full && row.may_add && !self.has_written {
            return Err(NO_ROOM.into());
        }
        self.has_written |= row.is_write;
        Ok(())
    }
}

/// Carries a command out: its answer is put into `out`.
///
/// # Errors
/// In the words of Redis, or something has to be loaded.
pub fn command(db: &mut Db<'_>, words: &[Value], asked: &mut OwnedArgs, out: &mut Vec<u8>, rights: &mut Rights) -> Result<(), Stop> {
    asked.clear();
    let mut number_text = Vec::new();
    for word in words {
        match word {
            Value::String(text) => asked.push(&text.as_bytes()),
            Value::Integer(_) | Value::Number(_) => {
                number_text.clear();
                put_argument(number_of(word).unwrap_or_default(), &mut number_text);
                asked.push(&number_text);
            }
            _ => return Err("ERR Lua redis lib command arguments must be strings or integers".into()),
        }
    }
    let args = asked.args();
    if args.is_empty() {
        return Err("ERR Please specify at least one argument for this redis lib call".into());
    }
    let row = row_of(args).ok_or("ERR Unknown Redis command called from script")?;
    if !row.takes(args.len()) {
        return Err("ERR Wrong number of args calling Redis command from script".into());
    }
    rights.check(row)?;
    db.gate.iter().try_for_each(|gate| gate(row, args, true)).map_err(|why| format!("ERR ACL failure in script: {why}"))?;
    db.work(1)?;
    db.set_silent(false);
    db.show(args);
    db.note_reads(|| if row.has_flag("readonly") { row.key_places(args) } else { Vec::new() }, args);
    let mut answer = Answer { out, is_resp3: rights.is_resp3 };
    match row.how {
        How::Run(run) | How::Wait(run, 0) | How::WaitIf(run) | How::Between(run) => run(db, args, &mut answer),
        How::Wait(run, place) => {
            let mut rest = OwnedArgs::default();
            args.iter().enumerate().filter(|(at, _)| *at != place).for_each(|(_, word)| rest.push(word));
            run(db, rest.args(), &mut answer)
        }
        How::Own(own) => crate::command::server::in_script(db, own, args, &mut answer),
        How::Eval => Err(NOT_FOR_SCRIPTS.into()),
    }
}
