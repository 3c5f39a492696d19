//! What a client says about itself before it works: AUTH, HELLO, RESET.

use super::{Session, Wants};
use ringkv_acl::{DEFAULT, UserId};
use ringkv_command::REDIS_VERSION;
use ringkv_command::db::{Done, SYNTAX};
use ringkv_command::strings::integer;
use ringkv_wire::resp::Args;

impl Session {
    pub(super) fn ping(&mut self, args: Args<'_>) -> Done {
        let is_plain = self.client.is_subscribed() && !self.client.about.borrow().is_resp3;
        let text = args.get(1);
        if args.len() > 2 {
            return Err("ERR wrong number of arguments for 'ping' command".into());
        }
        let mut answer = self.answer();
        if is_plain {
            answer.array(2);
            answer.bulk(b"pong");
            answer.bulk(text.unwrap_or_default());
        } else {
            match text {
                Some(text) => answer.bulk(text),
                None => answer.status("PONG"),
            }
        }
        Ok(())
    }

    /// The user of this name and password.
    fn log_in(&self, name: &[u8], password: &[u8]) -> Result<UserId, &'static str> {
        // Hashes are compared in constant time.
        let by_file = self.password().map(|wanted| blake3::hash(password) == wanted);
        self.shard.common.users.table().log_in(name, password, by_file).ok_or_else(|| {
            let from = self.client.about.borrow().address;
            self.shard.common.users.note_refused_login(name, from, ("toplevel", &self.line_for_log()), self.shard.common.io.wall_ms());
            "WRONGPASS invalid username-password pair or user is disabled."
        })
    }

    /// A new client is the user `default` without a password.
    fn is_open(&self) -> bool {
        self.password().is_none() && self.shard.common.users.table().is_open()
    }

    /// The hash of the password that the client's own node asks for.
    pub(super) fn password(&self) -> Option<[u8; 32]> {
        self.client.relayed.as_ref().map_or_else(|| self.shard.common.node.redis().password_hash(), |relayed| relayed.password)
    }

    pub(super) fn auth(&mut self, args: Args<'_>) -> Done {
        if args.len() > 3 {
            return Err(SYNTAX.into());
        }
        if args.len() == 2 && self.is_open() {
            return Err(
                "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration \
                        is correct?"
                    .into(),
            );
        }
        let name = if args.len() == 3 { &args[1] } else { b"default" };
        let user = self.log_in(name, &args[args.len() - 1])?;
        self.client.about.borrow_mut().user = user;
        self.client.about.borrow_mut().is_known = true;
        self.answer().ok();
        Ok(())
    }

    pub(super) fn hello(&mut self, args: Args<'_>) -> Done {
        let version = args.get(1).map(integer).transpose().map_err(|_| "ERR Protocol version is not an integer or out of range")?;
        if version.is_some_and(|version| !(2..=3).contains(&version)) {
            return Err("NOPROTO unsupported protocol version".into());
        }
        let (mut at, mut name, mut login) = (2, None, None);
        while at < args.len() {
            if args.is(at, "auth") && at + 2 < args.len() {
                login = Some(at);
                at += 3;
            } else if args.is(at, "setname") && at + 1 < args.len() {
                if !args[at + 1].iter().all(u8::is_ascii_graphic) {
                    return Err("ERR Client names cannot contain spaces, newlines or special characters.".into());
                }
                name = Some(args[at + 1].to_vec());
                at += 2;
            } else {
                return Err(format!("ERR Syntax error in HELLO option '{}'", args[at].escape_ascii()).into());
            }
        }
        let user = login.map(|at| self.log_in(&args[at + 1], &args[at + 2])).transpose()?;
        if user.is_none() && !self.client.about.borrow().is_known {
            return Err(
                "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
                        option can be used to authenticate the client and select the RESP protocol version at the same time"
                    .into(),
            );
        }
        let id = {
            let mut about = self.client.about.borrow_mut();
            (about.is_known, about.user) = (true, user.unwrap_or(about.user));
            about.is_resp3 = version.map_or(about.is_resp3, |version| version == 3);
            about.name = name.unwrap_or_else(|| about.name.clone());
            about.id
        };
        let proto = if self.client.about.borrow().is_resp3 { 3 } else { 2 };
        let mode = if self.shows_slots() { "cluster" } else { "standalone" };
        let mut answer = self.answer();
        answer.map(7);
        for (word, text) in [("server", "redis"), ("version", REDIS_VERSION)] {
            answer.bulk(word.as_bytes());
            answer.bulk(text.as_bytes());
        }
        for (word, number) in [("proto", proto), ("id", id as i64)] {
            answer.bulk(word.as_bytes());
            answer.int(number);
        }
        for (word, text) in [("mode", mode), ("role", "master")] {
            answer.bulk(word.as_bytes());
            answer.bulk(text.as_bytes());
        }
        answer.bulk(b"modules");
        answer.array(0);
        Ok(())
    }

    pub(super) fn reset(&mut self) {
        self.forget_transaction();
        self.stop_listening();
        self.slots.iter_mut().for_each(|slots| slots.reads_anywhere = false);
        {
            let mut about = self.client.about.borrow_mut();
            about.channels.clear();
            about.patterns.clear();
            about.shard_channels.clear();
            about.tracking = None;
            about.is_monitor = false;
            about.name.clear();
            (about.is_resp3, about.is_known, about.user) = (false, self.is_open(), DEFAULT);
        }
        self.client.conn.set_listening(false);
        self.client.wants.set(Wants::All);
        self.answer().status("RESET");
        self.go_to(0);
    }
}
