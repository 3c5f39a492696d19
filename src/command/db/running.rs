//! Runs one command on a `Db`.

use crate::db::framing::is_one_reply;
use crate::db::{CommandError, Db, Done, damaged};
use crate::table::Command;
use ringkv_wire::resp::{Answer, Args};

impl Db<'_> {
    /// Runs one command of a transaction or script. If it fails after a write, its collection may be half changed. Then nothing of the
    /// transaction or script is stored.
    ///
    /// # Errors
    /// The command's error, or its reply has another length than its header says.
    #[inline]
    pub fn run(&mut self, command: Command, args: Args<'_>, out: &mut Answer<'_>) -> Done {
        match self.default_ttl_ms {
            None => self.run_as_given(command, args, out),
            Some(ttl_ms) => self.run_with_default_ttl(ttl_ms, command, args, out),
        }
    }

    #[inline(always)]
    pub(super) fn run_as_given(&mut self, command: Command, args: Args<'_>, out: &mut Answer<'_>) -> Done {
        if self.writes.recorder.is_some() { self.run_recorded(command, args, out) } else { self.run_unrecorded(command, args, out) }
    }

    #[inline(always)]
    pub(crate) fn run_unrecorded(&mut self, command: Command, args: Args<'_>, out: &mut Answer<'_>) -> Done {
        if self.writes.only_removes {
            self.writes.only_removes = !crate::table::words::adds_data(args);
        }
        let (revision, at) = (self.writes.revision, out.out.len());
        let mut done = command(self, args, out);
        if done.is_ok() && !is_one_reply(&out.out[at..]) {
            out.out.truncate(at);
            done = Err(damaged());
        }
        if matches!(done, Err(CommandError::Reply(_))) && self.writes.revision != revision {
            self.writes.abort();
        }
        done
    }
}
