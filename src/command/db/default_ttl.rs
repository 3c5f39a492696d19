//! The default time to live of a strict namespace, for keys of all types.
//!
//! A command gives it to each key that it creates or replaces without a deadline. That is a `PEXPIREAT` of its own, so the change feed has
//! it, and a replay needs no default.

use crate::db::{Db, Done, SYNTAX};
use crate::keys::expiry::pexpireat;
use crate::table::Command;
use crate::table::words::row_of;
use ringkv_base::limits::TTL_MS_MAX;
use ringkv_feed::state::Role;
use ringkv_wire::resp::{Answer, Args, OwnedArgs};

/// How the names of commands begin that state a key's deadline, or carry it along.
const EXEMPT: [&str; 7] = ["persist", "getex", "restore", "rename", "copy", "move", "native-"];

fn is_set_with(args: Args<'_>, options: &[&str]) -> bool {
    args.is(0, "set") && (3..args.len()).any(|at| options.iter().any(|option| args.is(at, option)))
}

impl Db<'_> {
    /// `Db::run` in a strict namespace. A `SET` may end with `PERSIST` there, which goes before the default.
    pub(super) fn run_with_default_ttl(&mut self, ttl_ms: u64, command: Command, args: Args<'_>, out: &mut Answer<'_>) -> Done {
        if args.len() > 3 && args.is(0, "set") && args.is(args.len() - 1, "persist") && !args.is(args.len() - 2, "ifeq") {
            let has_other = is_set_with(args, &["ex", "px", "exat", "pxat", "keepttl"]);
            return if has_other { Err(SYNTAX.into()) } else { self.run_as_given(command, args.first(args.len() - 1), out) };
        }
        let row = (ttl_ms > 0 && !matches!(self.keys.feed_role(), Role::Loading)).then(|| row_of(args)).flatten();
        let Some(row) = row.filter(|row| {
            (row.may_add || row.name == "smove") && row.takes(args.len()) && !EXEMPT.iter().any(|name| row.name.starts_with(name))
        }) else {
            return self.run_as_given(command, args, out);
        };
        let replaces = matches!(row.name, "set" | "mset" | "getset") && !is_set_with(args, &["keepttl"]);
        let (places, mut keys) = (row.key_places(args), Vec::new());
        self.want(places.iter().map(|at| &args[*at]))?;
        for at in places {
            if replaces || self.deadline(&args[at])? != Some(0) {
                keys.push(&args[at]);
            }
        }
        let revision = self.writes.revision;
        self.run_as_given(command, args, out)?;
        if self.writes.revision == revision {
            return Ok(());
        }
        let deadline = (self.now_ms + ttl_ms.min(TTL_MS_MAX)).to_string();
        for key in keys {
            if self.deadline(key)? == Some(0) {
                let words = OwnedArgs::from_iter([b"pexpireat", key, deadline.as_bytes()]);
                self.run_as_given(pexpireat, words.args(), &mut Answer { out: &mut Vec::new(), is_resp3: true })?;
            }
        }
        Ok(())
    }
}
