//! Every command that a node knows: what clients may ask about it (COMMAND), and what carries it out. The facts are those of Redis 7.4.

pub mod docs;
mod facts;
pub mod key_groups;
pub mod words;

pub use facts::{Action, Flag};

use super::db::{Db, Done};
use super::migrate::dump_piece::dump_piece;
use super::migrate::restore_piece::{restore_keys, restore_piece, restore_staged};
use crate::effects::Form;
use crate::hashes::{field_expiry, field_values};
use crate::keys::audit::{mend_key, verify_key};
use crate::keys::sort;
use crate::keys::{dump, expiry};
use crate::sets::set_algebra;
use crate::sorted_sets::geo;
use crate::streams::{deletes as stream_deletes, groups, idempotent};
use crate::strings::{bits, compare, increx, pf};
use crate::{bloom, hashes, keys, lists};
use crate::{json, memcached, native, sets, sorted_sets, streams, strings};
use How::{Between, Eval, Own, Run, Wait, WaitIf};
use facts::Flags;
use ringkv_base::bytes::is_word;
use ringkv_wire::resp::{Answer, Args};

pub type Command = fn(&mut Db<'_>, Args<'_>, &mut Answer<'_>) -> Done;

/// Commands about the connection, the server, or a whole database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Acl,
    Auth,
    Bgrewriteaof,
    Bgsave,
    Client,
    Cluster,
    Command,
    Config,
    Cut,
    Database,
    Dbsize,
    Debug,
    Discard,
    Echo,
    Exec,
    Feed,
    Flushall,
    Flushdb,
    Function,
    Hello,
    /// HELP of a command that has several words.
    Help,
    Info,
    Keys,
    Lastsave,
    Latency,
    Lolwut,
    Memory,
    Migrate,
    Module,
    Monitor,
    Multi,
    NativeScan,
    Ping,
    Psubscribe,
    Publish,
    Pubsub,
    Punsubscribe,
    Quit,
    Randomkey,
    /// Commands of masters and replicas, which a node by itself refuses.
    Replication,
    Reset,
    Role,
    Save,
    Scan,
    Script,
    Select,
    Shutdown,
    Slowlog,
    Spublish,
    Ssubscribe,
    Subscribe,
    Sunsubscribe,
    Swapdb,
    Time,
    Unsubscribe,
    Unwatch,
    Wait,
    Waitaof,
    Watch,
}

#[derive(Clone, Copy, Debug)]
pub enum How {
    Run(Command),
    /// The same once there is something to give; until then it waits. Its time limit is the last argument, or the one of this place.
    Wait(Command, usize),
    /// The same where the request says BLOCK.
    WaitIf(Command),
    Own(Server),
    /// The same, unless the request names another database.
    Between(Command),
    /// A script.
    Eval,
}

#[derive(Clone, Copy, Debug)]
pub struct CommandSpec {
    pub name: &'static str,
    /// How many words it has, with its name; as a negative number, at least.
    pub arity: i8,
    /// The flags as COMMAND shows them, separated by spaces. Code asks `has_flag` instead.
    pub flags: &'static str,
    flag_set: Flags,
    /// The first key's place, the last one's, which may count from the end, and the step between two.
    pub keys: (i8, i8, i8),
    /// Beside those that follow from the flags.
    categories: &'static str,
    /// Groups of keys, see `crate::table::key_groups`.
    pub key_groups: &'static str,
    pub(crate) group: &'static str,
    pub(crate) since: &'static str,
    pub how: How,
    pub action: Action,
    /// How the change feed records it.
    pub form: Form,
    pub is_write: bool,
    /// It may add data to a database.
    pub may_add: bool,
    /// Clients may send it before they authenticate.
    pub is_open: bool,
    /// It takes a few microseconds at most, unless its arguments are large.
    pub is_quick: bool,
    /// It has several words, each with a row of its own (`crate::table::words`).
    pub has_words: bool,
    /// Scripts may not call it.
    pub is_noscript: bool,
    /// The place at which it usually names an element of its key's hash, set or sorted set; 0: none.
    pub element: u8,
}

impl CommandSpec {
    #[inline]
    pub fn has_flag(&self, flag: Flag) -> bool {
        self.flag_set.has(flag)
    }

    /// As the access rules of Redis name them.
    pub fn categories(&self) -> impl Iterator<Item = &'static str> {
        let implied = [
            ("write", self.has_flag(Flag::Write)),
            ("read", self.has_flag(Flag::ReadOnly) && !self.has_flag(Flag::InScriptingGroup)),
            ("admin", self.has_flag(Flag::Admin)),
            ("dangerous", self.has_flag(Flag::Admin)),
            ("pubsub", self.has_flag(Flag::PubSub)),
            ("blocking", self.has_flag(Flag::Blocking)),
            ("fast", self.has_flag(Flag::Fast)),
            ("slow", !self.has_flag(Flag::Fast)),
        ];
        let own = self.categories.split(' ').filter(|name| !name.is_empty());
        implied.into_iter().filter(|(_, is_so)| *is_so).map(|(name, _)| name).chain(own)
    }

    /// Whether a request names this command, which has no others of its name.
    #[inline]
    pub fn is_named(&self, args: Args<'_>) -> bool {
        !self.has_words && args.get(0).is_some_and(|name| is_word(name, self.name.as_bytes()))
    }

    pub fn takes(&self, words: usize) -> bool {
        let arity = usize::from(self.arity.unsigned_abs());
        if self.arity < 0 { words >= arity } else { words == arity }
    }
}

/// Rows add facts with these methods, at compile time.
impl CommandSpec {
    pub(super) const fn with(self, flag: Flag) -> CommandSpec {
        CommandSpec { flag_set: self.flag_set.with(flag, true), ..self }
    }

    pub(super) const fn does(self, action: Action) -> CommandSpec {
        CommandSpec { action, ..self }
    }

    pub(super) const fn subcommand_of(self, command: &CommandSpec) -> CommandSpec {
        CommandSpec { flag_set: self.flag_set.inherit(command.flag_set), ..self }
    }

    /// The command is quick, although Redis does not flag it `fast`.
    const fn quick(self) -> CommandSpec {
        CommandSpec { is_quick: true, ..self }
    }

    const fn recorded_as(self, form: Form) -> CommandSpec {
        CommandSpec { form, ..self }
    }

    const fn element_at(self, element: u8) -> CommandSpec {
        CommandSpec { element, ..self }
    }

    const fn with_words(self) -> CommandSpec {
        CommandSpec { has_words: true, ..self }
    }
}

#[allow(clippy::too_many_arguments)]
pub(super) const fn row(
    name: &'static str,
    arity: i8,
    flags: &'static str,
    keys: (i8, i8, i8),
    categories: &'static str,
    key_groups: &'static str,
    (group, since): (&'static str, &'static str),
    how: How,
) -> CommandSpec {
    // PFCOUNT keeps its estimate.
    let keeps_count = has_word(flags, "readonly") && has_word(flags, "may_replicate");
    let flag_set = Flags::NONE
        .with(Flag::Admin, has_word(flags, "admin"))
        .with(Flag::Blocking, has_word(flags, "blocking"))
        .with(Flag::Fast, has_word(flags, "fast"))
        .with(Flag::Loading, has_word(flags, "loading"))
        .with(Flag::MovableKeys, has_word(flags, "movablekeys"))
        .with(Flag::NoMandatoryKeys, has_word(flags, "no_mandatory_keys"))
        .with(Flag::NoMulti, has_word(flags, "no_multi"))
        .with(Flag::PubSub, has_word(flags, "pubsub"))
        .with(Flag::ReadOnly, has_word(flags, "readonly"))
        .with(Flag::Write, has_word(flags, "write"))
        .with(Flag::InConnectionGroup, has_word(group, "connection"))
        .with(Flag::InPubSubGroup, has_word(group, "pubsub"))
        .with(Flag::InScriptingGroup, has_word(group, "scripting"))
        .with(Flag::Subcommand, has_bar(name))
        .with(Flag::VariableKeyAccess, has_word(key_groups, "variable_flags"));
    CommandSpec {
        name,
        arity,
        flags,
        flag_set,
        keys,
        categories,
        key_groups,
        group,
        since,
        how,
        action: Action::Other,
        form: if has_word(group, "string") || !flag_set.has(Flag::Write) && !keeps_count { Form::Values } else { Form::Words },
        is_write: flag_set.has(Flag::Write) || keeps_count,
        may_add: has_word(flags, "denyoom") || matches!(how, Eval),
        is_open: has_word(flags, "no_auth"),
        is_noscript: has_word(flags, "noscript"),
        is_quick: flag_set.has(Flag::Fast),
        has_words: false,
        element: 0,
    }
}

/// The name of a subcommand has a bar, as in `client|kill`.
const fn has_bar(name: &str) -> bool {
    let mut rest = name.as_bytes();
    while let [first, tail @ ..] = rest {
        if *first == b'|' {
            return true;
        }
        rest = tail;
    }
    false
}

/// Whether a word stands among others behind spaces.
const fn has_word(text: &str, word: &str) -> bool {
    let (text, word, mut start) = (text.as_bytes(), word.as_bytes(), 0);
    while start + word.len() <= text.len() {
        let (mut same, end) = (0, start + word.len());
        while same < word.len() && text[start + same] == word[same] {
            same += 1;
        }
        let is_whole = (start == 0 || text[start - 1] == b' ') && (end == text.len() || text[end] == b' ');
        if same == word.len() && is_whole {
            return true;
        }
        start += 1;
    }
    false
}

/// In the order of their names.
#[rustfmt::skip]
pub static TABLE: &[CommandSpec] = &[
    row("acl", -2, "", (0, 0, 0), "", "", ("server", "6.0.0"), Own(Server::Acl))
        .with_words().with(Flag::AboutNode).with(Flag::OnClusterPort),
    row("append", 3, "write denyoom fast", (1, 1, 1), "string", "RW insert 1 0 1", ("string", "2.0.0"), Run(strings::append))
        .recorded_as(Form::Words),
    row("asking", 1, "fast", (0, 0, 0), "connection", "", ("cluster", "3.0.0"), Own(Server::Cluster)).does(Action::Asking),
    row("auth", -2, "noscript loading stale fast no_auth allow_busy", (0, 0, 0), "connection",
        "", ("connection", "1.0.0"), Own(Server::Auth)).with(Flag::Handshake),
    row("bf.add", 3, "write denyoom", (1, 1, 1), "bloom", "RW insert 1 0 1", ("bf", "1.0.0"), Run(bloom::add)).quick(),
    row("bf.card", 2, "readonly fast", (1, 1, 1), "bloom", "RO access 1 0 1", ("bf", "2.4.4"), Run(bloom::card)),
    row("bf.debug", 2, "readonly fast", (1, 1, 1), "bloom", "RO access 1 0 1", ("bf", "1.0.0"), Run(bloom::debug)),
    row("bf.exists", 3, "readonly fast", (1, 1, 1), "bloom", "RO access 1 0 1", ("bf", "1.0.0"), Run(bloom::exists)),
    row("bf.info", -2, "readonly fast", (1, 1, 1), "bloom", "RO access 1 0 1", ("bf", "1.0.0"), Run(bloom::info)),
    row("bf.insert", -4, "write denyoom", (1, 1, 1), "bloom", "RW insert 1 0 1", ("bf", "1.0.0"), Run(bloom::insert)).quick(),
    row("bf.loadchunk", 4, "write denyoom", (1, 1, 1), "bloom", "RW update 1 0 1", ("bf", "1.0.0"), Run(bloom::loadchunk)),
    row("bf.madd", -3, "write denyoom", (1, 1, 1), "bloom", "RW insert 1 0 1", ("bf", "1.0.0"), Run(bloom::madd)).quick(),
    row("bf.mexists", -3, "readonly fast", (1, 1, 1), "bloom", "RO access 1 0 1", ("bf", "1.0.0"), Run(bloom::mexists)),
    row("bf.reserve", -4, "write denyoom", (1, 1, 1), "bloom", "RW insert 1 0 1", ("bf", "1.0.0"), Run(bloom::reserve)).quick(),
    row("bf.scandump", 3, "readonly", (1, 1, 1), "bloom", "RO access 1 0 1", ("bf", "1.0.0"), Run(bloom::scandump)),
    row("bgrewriteaof", 1, "admin noscript no_async_loading", (0, 0, 0), "", "", ("server", "1.0.0"), Own(Server::Bgrewriteaof)),
    row("bgsave", -1, "admin noscript no_async_loading", (0, 0, 0), "", "", ("server", "1.0.0"), Own(Server::Bgsave)),
    row("bitcount", -2, "readonly", (1, 1, 1), "bitmap", "RO access 1 0 1", ("bitmap", "2.6.0"), Run(bits::bitcount)),
    row("bitfield", -2, "write denyoom", (1, 1, 1), "bitmap",
        "RW access update variable_flags 1 0 1", ("bitmap", "3.2.0"), Run(bits::bitfield)).does(Action::Bitfield),
    row("bitfield_ro", -2, "readonly fast", (1, 1, 1), "bitmap", "RO access 1 0 1", ("bitmap", "6.0.0"), Run(bits::bitfield_ro)),
    row("bitop", -4, "write denyoom", (2, -1, 1), "bitmap", "OW update 2 0 1;RO access 3 -1 1", ("bitmap", "2.6.0"), Run(bits::bitop)),
    row("bitpos", -3, "readonly", (1, 1, 1), "bitmap", "RO access 1 0 1", ("bitmap", "2.8.7"), Run(bits::bitpos)),
    row("blmove", 6, "write denyoom blocking", (1, 2, 1), "list", "RW access delete 1 0 1;RW insert 2 0 1", ("list", "6.2.0"),
        Wait(lists::lmove, 0)).does(Action::Blmove).with(Flag::MovesElement),
    row("blmpop", -5, "write blocking movablekeys", (0, 0, 0), "list", "RW access delete 2 n", ("list", "7.0.0"), Wait(lists::lmpop, 1))
        .does(Action::Blmpop).recorded_as(Form::Custom),
    row("blpop", -3, "write blocking", (1, -2, 1), "list", "RW access delete 1 -2 1", ("list", "2.0.0"), Wait(lists::blpop, 0))
        .does(Action::Blpop).recorded_as(Form::Custom),
    row("brpop", -3, "write blocking", (1, -2, 1), "list", "RW access delete 1 -2 1", ("list", "2.0.0"), Wait(lists::brpop, 0))
        .does(Action::Brpop).recorded_as(Form::Custom),
    row("brpoplpush", 4, "write denyoom blocking", (1, 2, 1), "list",
        "RW access delete 1 0 1;RW insert 2 0 1", ("list", "2.2.0"), Wait(lists::rpoplpush, 0)).does(Action::Blmove)
        .with(Flag::MovesElement),
    row("bzmpop", -5, "write blocking movablekeys", (0, 0, 0), "sortedset",
        "RW access delete 2 n", ("sorted-set", "7.0.0"), Wait(sorted_sets::zmpop, 1)).does(Action::Bzpop).recorded_as(Form::Custom),
    row("bzpopmax", -3, "write blocking fast", (1, -2, 1), "sortedset", "RW access delete 1 -2 1", ("sorted-set", "5.0.0"),
        Wait(sorted_sets::bzpopmax, 0)).does(Action::Bzpop).recorded_as(Form::Custom),
    row("bzpopmin", -3, "write blocking fast", (1, -2, 1), "sortedset", "RW access delete 1 -2 1", ("sorted-set", "5.0.0"),
        Wait(sorted_sets::bzpopmin, 0)).does(Action::Bzpop).recorded_as(Form::Custom),
    row("client", -2, "", (0, 0, 0), "", "", ("connection", "2.4.0"), Own(Server::Client)).with_words(),
    row("cluster", -2, "", (0, 0, 0), "", "", ("cluster", "3.0.0"), Own(Server::Cluster)).with_words(),
    row("command", -1, "loading stale", (0, 0, 0), "connection", "", ("server", "2.8.13"), Own(Server::Command))
        .with_words().with(Flag::AboutNode).with(Flag::OnClusterPort),
    row("config", -2, "", (0, 0, 0), "", "", ("server", "2.0.0"), Own(Server::Config)).with_words(),
    row("copy", -3, "write denyoom", (1, 2, 1), "keyspace", "RO access 1 0 1;OW update 2 0 1", ("generic", "6.2.0"), Between(keys::copy))
        .does(Action::Copy),
    row("cut", -2, "readonly admin noscript no_multi", (0, 0, 0), "", "", ("server", "7.4.0"), Own(Server::Cut)),
    row("database", -2, "admin noscript no_multi", (0, 0, 0), "", "", ("server", "7.4.0"), Own(Server::Database)),
    row("dbsize", 1, "readonly fast", (0, 0, 0), "keyspace", "", ("server", "1.0.0"), Own(Server::Dbsize)),
    row("debug", -2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "1.0.0"), Own(Server::Debug)),
    row("decr", 2, "write denyoom fast", (1, 1, 1), "string", "RW access update 1 0 1", ("string", "1.0.0"), Run(strings::decr)),
    row("decrby", 3, "write denyoom fast", (1, 1, 1), "string", "RW access update 1 0 1", ("string", "1.0.0"), Run(strings::decrby)),
    row("del", -2, "write", (1, -1, 1), "keyspace", "RM delete 1 -1 1", ("generic", "1.0.0"), Run(keys::del)).quick()
        .recorded_as(Form::Values),
    row("delex", -2, "write fast", (1, 1, 1), "string", "RW delete 1 0 1", ("string", "8.4.0"), Run(compare::delex)),
    row("delifeq", 3, "write fast", (1, 1, 1), "string", "RM delete 1 0 1", ("string", "9.0.0"), Run(compare::delifeq)),
    row("digest", 2, "readonly fast", (1, 1, 1), "string", "RO access 1 0 1", ("string", "8.4.0"), Run(compare::digest)),
    row("discard", 1, "noscript loading stale fast allow_busy", (0, 0, 0), "transaction",
        "", ("transactions", "2.0.0"), Own(Server::Discard)).with(Flag::OnClusterPort),
    row("dump", 2, "readonly", (1, 1, 1), "keyspace", "RO access 1 0 1", ("generic", "2.6.0"), Run(dump::dump)),
    row("dump-piece", -4, "readonly", (1, 1, 1), "keyspace", "RO access 1 0 1", ("generic", "7.4.0"), Run(dump_piece)),
    row("echo", 2, "loading stale fast", (0, 0, 0), "connection", "", ("connection", "1.0.0"), Own(Server::Echo)).with(Flag::Handshake),
    row("eval", -3, "noscript stale skip_monitor no_mandatory_keys movablekeys", (0, 0, 0), "scripting",
        "RW access update 2 n", ("scripting", "2.6.0"), Eval).with(Flag::MayWrite),
    row("eval_ro", -3, "readonly noscript stale skip_monitor no_mandatory_keys movablekeys", (0, 0, 0), "scripting",
        "RO access 2 n", ("scripting", "7.0.0"), Eval),
    row("evalsha", -3, "noscript stale skip_monitor no_mandatory_keys movablekeys", (0, 0, 0), "scripting",
        "RW access update 2 n", ("scripting", "2.6.0"), Eval).with(Flag::MayWrite).does(Action::Evalsha),
    row("evalsha_ro", -3, "readonly noscript stale skip_monitor no_mandatory_keys movablekeys", (0, 0, 0), "scripting",
        "RO access 2 n", ("scripting", "7.0.0"), Eval).does(Action::Evalsha),
    row("exec", 1, "noscript loading stale skip_slowlog", (0, 0, 0), "transaction", "", ("transactions", "1.2.0"), Own(Server::Exec)),
    row("exists", -2, "readonly fast", (1, -1, 1), "keyspace", "RO 1 -1 1", ("generic", "1.0.0"), Run(keys::exists)),
    row("expire", -3, "write fast", (1, 1, 1), "keyspace", "RW update 1 0 1", ("generic", "1.0.0"), Run(expiry::expire))
        .recorded_as(Form::Values),
    row("expireat", -3, "write fast", (1, 1, 1), "keyspace", "RW update 1 0 1", ("generic", "1.2.0"), Run(expiry::expireat))
        .recorded_as(Form::Values),
    row("expiretime", 2, "readonly fast", (1, 1, 1), "keyspace", "RO access 1 0 1", ("generic", "7.0.0"), Run(expiry::expiretime)),
    row("failover", -1, "admin noscript stale", (0, 0, 0), "", "", ("server", "6.2.0"), Own(Server::Replication)).does(Action::Failover),
    row("fcall", -3, "noscript stale skip_monitor no_mandatory_keys movablekeys", (0, 0, 0), "scripting",
        "RW access update 2 n", ("scripting", "7.0.0"), Eval).with(Flag::MayWrite).does(Action::Fcall),
    row("fcall_ro", -3, "readonly noscript stale skip_monitor no_mandatory_keys movablekeys", (0, 0, 0), "scripting",
        "RO access 2 n", ("scripting", "7.0.0"), Eval).does(Action::Fcall),
    row("feed", -2, "readonly admin noscript no_multi", (0, 0, 0), "", "", ("server", "7.4.0"), Own(Server::Feed))
        .with(Flag::AboutNode).with(Flag::OnClusterPort),
    row("flushall", -1, "write", (0, 0, 0), "keyspace dangerous", "", ("server", "1.0.0"), Own(Server::Flushall)),
    row("flushdb", -1, "write", (0, 0, 0), "keyspace dangerous", "", ("server", "1.0.0"), Own(Server::Flushdb)).recorded_as(Form::Values),
    row("function", -2, "", (0, 0, 0), "", "", ("scripting", "7.0.0"), Own(Server::Function)).with_words(),
    row("geoadd", -5, "write denyoom", (1, 1, 1), "geo", "RW update 1 0 1", ("geo", "3.2.0"), Run(geo::geoadd)),
    row("geodist", -4, "readonly", (1, 1, 1), "geo", "RO access 1 0 1", ("geo", "3.2.0"), Run(geo::geodist)),
    row("geohash", -2, "readonly", (1, 1, 1), "geo", "RO access 1 0 1", ("geo", "3.2.0"), Run(geo::geohash)),
    row("geopos", -2, "readonly", (1, 1, 1), "geo", "RO access 1 0 1", ("geo", "3.2.0"), Run(geo::geopos)),
    row("georadius", -6, "write denyoom movablekeys", (1, 1, 1), "geo",
        "RO access 1 0 1;OW update STORE@6 0 1;OW update STOREDIST@6 0 1", ("geo", "3.2.0"), Run(geo::georadius)).with(Flag::StoreOption)
        .recorded_as(Form::Custom),
    row("georadius_ro", -6, "readonly", (1, 1, 1), "geo", "RO access 1 0 1", ("geo", "3.2.10"), Run(geo::georadius_ro))
        .with(Flag::StoreOption),
    row("georadiusbymember", -5, "write denyoom movablekeys", (1, 1, 1), "geo",
        "RO access 1 0 1;OW update STORE@5 0 1;OW update STOREDIST@5 0 1", ("geo", "3.2.0"), Run(geo::georadiusbymember))
        .with(Flag::StoreOption).recorded_as(Form::Custom),
    row("georadiusbymember_ro", -5, "readonly", (1, 1, 1), "geo",
        "RO access 1 0 1", ("geo", "3.2.10"), Run(geo::georadiusbymember_ro)).with(Flag::StoreOption),
    row("geosearch", -7, "readonly", (1, 1, 1), "geo", "RO access 1 0 1", ("geo", "6.2.0"), Run(geo::geosearch)),
    row("geosearchstore", -8, "write denyoom", (1, 2, 1), "geo",
        "OW update 1 0 1;RO access 2 0 1", ("geo", "6.2.0"), Run(geo::geosearchstore)).recorded_as(Form::Custom),
    row("get", 2, "readonly fast", (1, 1, 1), "string", "RO access 1 0 1", ("string", "1.0.0"), Run(strings::get)).with(Flag::SmallRead)
        .with(Flag::Streams),
    row("getbit", 3, "readonly fast", (1, 1, 1), "bitmap", "RO access 1 0 1", ("bitmap", "2.2.0"), Run(bits::getbit)),
    row("getdel", 2, "write fast", (1, 1, 1), "string", "RW access delete 1 0 1", ("string", "6.2.0"), Run(strings::getdel))
        .with(Flag::CountsHits),
    row("getex", -2, "write fast", (1, 1, 1), "string", "RW access update 1 0 1", ("string", "6.2.0"), Run(strings::getex))
        .with(Flag::CountsHits),
    row("getrange", 4, "readonly", (1, 1, 1), "string", "RO access 1 0 1", ("string", "2.4.0"), Run(strings::getrange)).quick()
        .with(Flag::Streams),
    row("getset", 3, "write denyoom fast", (1, 1, 1), "string", "RW access update 1 0 1", ("string", "1.0.0"), Run(strings::getset))
        .with(Flag::CountsHits),
    row("hdel", -3, "write fast", (1, 1, 1), "hash", "RW delete 1 0 1", ("hash", "2.0.0"), Run(hashes::hdel)).element_at(2),
    row("hello", -1, "noscript loading stale fast no_auth allow_busy", (0, 0, 0), "connection",
        "", ("connection", "6.0.0"), Own(Server::Hello)).with(Flag::Handshake),
    row("hexists", 3, "readonly fast", (1, 1, 1), "hash", "RO 1 0 1", ("hash", "2.0.0"), Run(hashes::hexists))
        .element_at(2).with(Flag::SmallRead),
    row("hexpire", -6, "write denyoom fast", (1, 1, 1), "hash", "RW update 1 0 1", ("hash", "7.4.0"), Run(field_expiry::hexpire)),
    row("hexpireat", -6, "write denyoom fast", (1, 1, 1), "hash", "RW update 1 0 1", ("hash", "7.4.0"), Run(field_expiry::hexpireat)),
    row("hexpiretime", -5, "readonly fast", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "7.4.0"), Run(field_expiry::hexpiretime)),
    row("hget", 3, "readonly fast", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "2.0.0"), Run(hashes::hget))
        .element_at(2).with(Flag::SmallRead),
    row("hgetall", 2, "readonly", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "2.0.0"), Run(hashes::hgetall)).quick()
        .with(Flag::Streams),
    row("hgetdel", -5, "write fast", (1, 1, 1), "hash", "RW access delete 1 0 1", ("hash", "8.0.0"), Run(field_values::hgetdel)),
    row("hgetex", -5, "write fast", (1, 1, 1), "hash", "RW access update 1 0 1", ("hash", "8.0.0"), Run(field_values::hgetex)),
    row("hincrby", 4, "write denyoom fast", (1, 1, 1), "hash", "RW access update 1 0 1", ("hash", "2.0.0"), Run(hashes::hincrby))
        .element_at(2),
    row("hincrbyfloat", 4, "write denyoom fast", (1, 1, 1), "hash", "RW access update 1 0 1", ("hash", "2.6.0"), Run(hashes::hincrbyfloat))
        .element_at(2),
    row("hkeys", 2, "readonly", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "2.0.0"), Run(hashes::hkeys)).with(Flag::Streams),
    row("hlen", 2, "readonly fast", (1, 1, 1), "hash", "RO 1 0 1", ("hash", "2.0.0"), Run(hashes::hlen)).with(Flag::SmallRead),
    row("hmget", -3, "readonly fast", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "2.0.0"), Run(hashes::hmget)).element_at(2)
        .with(Flag::Streams),
    row("hmset", -4, "write denyoom fast", (1, 1, 1), "hash", "RW update 1 0 1", ("hash", "2.0.0"), Run(hashes::hmset)).element_at(2),
    row("hpersist", -5, "write fast", (1, 1, 1), "hash", "RW update 1 0 1", ("hash", "7.4.0"), Run(field_expiry::hpersist)),
    row("hpexpire", -6, "write denyoom fast", (1, 1, 1), "hash", "RW update 1 0 1", ("hash", "7.4.0"), Run(field_expiry::hpexpire)),
    row("hpexpireat", -6, "write denyoom fast", (1, 1, 1), "hash", "RW update 1 0 1", ("hash", "7.4.0"), Run(field_expiry::hpexpireat)),
    row("hpexpiretime", -5, "readonly fast", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "7.4.0"), Run(field_expiry::hpexpiretime)),
    row("hpttl", -5, "readonly fast", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "7.4.0"), Run(field_expiry::hpttl)),
    row("hrandfield", -2, "readonly", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "6.2.0"), Run(hashes::hrandfield)),
    row("hscan", -3, "readonly", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "2.8.0"), Run(hashes::hscan)),
    row("hset", -4, "write denyoom fast", (1, 1, 1), "hash", "RW update 1 0 1", ("hash", "2.0.0"), Run(hashes::hset)).element_at(2),
    row("hsetex", -6, "write denyoom fast", (1, 1, 1), "hash", "RW update 1 0 1", ("hash", "8.0.0"), Run(field_values::hsetex)),
    row("hsetnx", 4, "write denyoom fast", (1, 1, 1), "hash", "RW insert 1 0 1", ("hash", "2.0.0"), Run(hashes::hsetnx)).element_at(2),
    row("hstrlen", 3, "readonly fast", (1, 1, 1), "hash", "RO 1 0 1", ("hash", "3.2.0"), Run(hashes::hstrlen)),
    row("httl", -5, "readonly fast", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "7.4.0"), Run(field_expiry::httl)),
    row("hvals", 2, "readonly", (1, 1, 1), "hash", "RO access 1 0 1", ("hash", "2.0.0"), Run(hashes::hvals)).with(Flag::Streams),
    row("incr", 2, "write denyoom fast", (1, 1, 1), "string", "RW access update 1 0 1", ("string", "1.0.0"), Run(strings::incr)),
    row("incrby", 3, "write denyoom fast", (1, 1, 1), "string", "RW access update 1 0 1", ("string", "1.0.0"), Run(strings::incrby)),
    row("incrbyfloat", 3, "write denyoom fast", (1, 1, 1), "string",
        "RW access update 1 0 1", ("string", "2.6.0"), Run(strings::incrbyfloat)),
    row("increx", -2, "write denyoom fast", (1, 1, 1), "string", "RW access update 1 0 1", ("string", "8.8.0"), Run(increx::increx)),
    row("info", -1, "loading stale", (0, 0, 0), "dangerous", "", ("server", "1.0.0"), Own(Server::Info)).with(Flag::AboutNode),
    row("json.arrappend", -3, "write denyoom", (1, 1, 1), "json",
        "RW access update 1 0 1", ("json", "1.0.0"), Run(json::arrays::arrappend)),
    row("json.arrindex", -4, "readonly", (1, 1, 1), "json", "RO access 1 0 1", ("json", "1.0.0"), Run(json::reads::arrindex)),
    row("json.arrinsert", -5, "write denyoom", (1, 1, 1), "json",
        "RW access update 1 0 1", ("json", "1.0.0"), Run(json::arrays::arrinsert)),
    row("json.arrlen", -2, "readonly", (1, 1, 1), "json", "RO access 1 0 1", ("json", "1.0.0"), Run(json::reads::arrlen)),
    row("json.arrpop", -2, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "1.0.0"), Run(json::arrays::arrpop)),
    row("json.arrtrim", 5, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "1.0.0"), Run(json::arrays::arrtrim)),
    row("json.clear", -2, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "2.0.0"), Run(json::writes::clear)),
    row("json.debug", -2, "", (0, 0, 0), "", "", ("json", "1.0.0"), Run(json::reads::memory)).with_words(),
    row("json.del", -2, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "1.0.0"), Run(json::writes::del)),
    row("json.forget", -2, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "1.0.0"), Run(json::writes::del)),
    row("json.get", -2, "readonly", (1, 1, 1), "json", "RO access 1 0 1", ("json", "1.0.0"), Run(json::reads::get))
        .does(Action::JsonGet),
    row("json.merge", -4, "write denyoom", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "2.6.0"), Run(json::writes::merge)),
    row("json.mget", -3, "readonly", (1, -2, 1), "json", "RO access 1 -2 1", ("json", "1.0.0"), Run(json::reads::mget)),
    row("json.mset", -4, "write denyoom", (1, -1, 3), "json", "RW access update 1 -1 3", ("json", "2.6.0"), Run(json::writes::mset)),
    row("json.numincrby", 4, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "1.0.0"), Run(json::scalars::numincrby)),
    row("json.nummultby", 4, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "1.0.0"), Run(json::scalars::nummultby)),
    row("json.numpowby", 4, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "1.0.0"), Run(json::scalars::numpowby)),
    row("json.objkeys", -2, "readonly", (1, 1, 1), "json", "RO access 1 0 1", ("json", "1.0.0"), Run(json::reads::objkeys)),
    row("json.objlen", -2, "readonly", (1, 1, 1), "json", "RO access 1 0 1", ("json", "1.0.0"), Run(json::reads::objlen)),
    row("json.resp", -2, "readonly", (1, 1, 1), "json", "RO access 1 0 1", ("json", "1.0.0"), Run(json::reads::resp)),
    row("json.set", -4, "write denyoom", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "1.0.0"), Run(json::writes::set)),
    row("json.strappend", -3, "write denyoom", (1, 1, 1), "json",
        "RW access update 1 0 1", ("json", "1.0.0"), Run(json::scalars::strappend)),
    row("json.strlen", -2, "readonly", (1, 1, 1), "json", "RO access 1 0 1", ("json", "1.0.0"), Run(json::reads::strlen)),
    row("json.toggle", 3, "write", (1, 1, 1), "json", "RW access update 1 0 1", ("json", "2.0.0"), Run(json::scalars::toggle)),
    row("json.type", -2, "readonly", (1, 1, 1), "json", "RO access 1 0 1", ("json", "1.0.0"), Run(json::reads::type_of)),
    row("keys", 2, "readonly", (0, 0, 0), "keyspace dangerous", "", ("generic", "1.0.0"), Own(Server::Keys)),
    row("lastsave", 1, "loading stale fast", (0, 0, 0), "admin dangerous", "", ("server", "1.0.0"), Own(Server::Lastsave)),
    row("latency", -2, "", (0, 0, 0), "", "", ("server", "2.8.13"), Own(Server::Latency)).with_words().with(Flag::OnClusterPort),
    row("lcs", -3, "readonly", (1, 2, 1), "string", "RO access 1 1 1", ("string", "7.0.0"), Run(strings::lcs)),
    row("lindex", 3, "readonly", (1, 1, 1), "list", "RO access 1 0 1", ("list", "1.0.0"), Run(lists::lindex)).quick(),
    row("linsert", 5, "write denyoom", (1, 1, 1), "list", "RW insert 1 0 1", ("list", "2.2.0"), Run(lists::linsert)),
    row("llen", 2, "readonly fast", (1, 1, 1), "list", "RO 1 0 1", ("list", "1.0.0"), Run(lists::llen)),
    row("lmove", 5, "write denyoom", (1, 2, 1), "list", "RW access delete 1 0 1;RW insert 2 0 1", ("list", "6.2.0"), Run(lists::lmove))
        .with(Flag::MovesElement),
    row("lmpop", -4, "write movablekeys", (0, 0, 0), "list", "RW access delete 1 n", ("list", "7.0.0"), Run(lists::lmpop))
        .recorded_as(Form::Custom),
    row("lolwut", -1, "readonly fast", (0, 0, 0), "", "", ("server", "5.0.0"), Own(Server::Lolwut)).with(Flag::OnClusterPort),
    row("lpop", -2, "write fast", (1, 1, 1), "list", "RW access delete 1 0 1", ("list", "1.0.0"), Run(lists::lpop)),
    row("lpos", -3, "readonly", (1, 1, 1), "list", "RO access 1 0 1", ("list", "6.0.6"), Run(lists::lpos)),
    row("lpush", -3, "write denyoom fast", (1, 1, 1), "list", "RW insert 1 0 1", ("list", "1.0.0"), Run(lists::lpush)),
    row("lpushx", -3, "write denyoom fast", (1, 1, 1), "list", "RW insert 1 0 1", ("list", "2.2.0"), Run(lists::lpushx)),
    row("lrange", 4, "readonly", (1, 1, 1), "list", "RO access 1 0 1", ("list", "1.0.0"), Run(lists::lrange)).with(Flag::IndexRange)
        .with(Flag::Streams),
    row("lrem", 4, "write", (1, 1, 1), "list", "RW delete 1 0 1", ("list", "1.0.0"), Run(lists::lrem)),
    row("lset", 4, "write denyoom", (1, 1, 1), "list", "RW update 1 0 1", ("list", "1.0.0"), Run(lists::lset)).quick(),
    row("ltrim", 4, "write", (1, 1, 1), "list", "RW delete 1 0 1", ("list", "1.0.0"), Run(lists::ltrim)),
    row("memcached-get", -3, "readonly noscript fast", (1, -2, 1), "string", "RO access 1 -2 1", ("string", "7.4.0"), Run(memcached::get)),
    row("memcached-set", 4, "write denyoom noscript fast", (1, 1, 1), "string",
        "RW access update variable_flags 1 0 1", ("string", "7.4.0"), Run(memcached::set)),
    row("memcached-update", -3, "write noscript fast", (1, -2, 1), "string",
        "RW access update 1 -2 1", ("string", "7.4.0"), Run(memcached::update)),
    row("memory", -2, "", (0, 0, 0), "", "", ("server", "4.0.0"), Run(keys::memory)).with_words(),
    row("mend-key", 2, "write", (1, 1, 1), "keyspace dangerous", "RW update 1 0 1", ("generic", "7.4.0"), Run(mend_key))
        .recorded_as(Form::Custom),
    row("mget", -2, "readonly fast", (1, -1, 1), "string", "RO access 1 -1 1", ("string", "1.0.0"), Run(strings::mget)).with(Flag::Streams),
    row("migrate", -6, "write movablekeys", (3, 3, 1), "keyspace dangerous",
        "RW access delete 3 0 1;RW access delete incomplete KEYS@-2 -1 1", ("generic", "2.6.0"), Own(Server::Migrate)),
    row("module", -2, "", (0, 0, 0), "", "", ("server", "4.0.0"), Own(Server::Module)).with_words(),
    row("monitor", 1, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "1.0.0"), Own(Server::Monitor)),
    row("move", 3, "write fast", (1, 1, 1), "keyspace", "RW access update 1 0 1", ("generic", "1.0.0"), Between(dump::move_at_once))
        .does(Action::Move),
    row("mset", -3, "write denyoom", (1, -1, 2), "string", "OW update 1 -1 2", ("string", "1.0.1"), Run(strings::mset)),
    row("msetex", -4, "write denyoom movablekeys", (0, 0, 0), "string", "OW update 1 n 2", ("string", "8.4.0"), Run(strings::msetex)),
    row("msetnx", -3, "write denyoom", (1, -1, 2), "string", "OW insert 1 -1 2", ("string", "1.0.1"), Run(strings::msetnx)),
    row("multi", 1, "noscript loading stale fast allow_busy", (0, 0, 0), "transaction", "", ("transactions", "1.2.0"), Own(Server::Multi)),
    row("native-adopt", -3, "write admin noscript fast", (1, 1, 1), "keyspace",
        "OW update 1 0 1", ("generic", "7.4.0"), Run(native::adopt)).recorded_as(Form::Values),
    row("native-get", -2, "readonly noscript fast", (1, -1, 1), "string", "RO access 1 -1 1", ("string", "7.4.0"), Run(native::get)),
    row("native-put", -5, "write denyoom noscript fast", (1, -1, 4), "string", "OW update 1 -1 4", ("string", "7.4.0"), Run(native::put)),
    row("native-scan", 4, "readonly admin noscript no_multi", (0, 0, 0), "keyspace", "", ("generic", "7.4.0"), Own(Server::NativeScan)),
    row("native-update", 4, "write noscript fast", (1, 1, 1), "keyspace", "RW update 1 0 1", ("generic", "7.4.0"), Run(native::update))
        .recorded_as(Form::Values),
    row("object", -2, "", (0, 0, 0), "", "", ("generic", "2.2.3"), Run(keys::object)).with_words(),
    row("persist", 2, "write fast", (1, 1, 1), "keyspace", "RW update 1 0 1", ("generic", "2.2.0"), Run(expiry::persist))
        .recorded_as(Form::Values),
    row("pexpire", -3, "write fast", (1, 1, 1), "keyspace", "RW update 1 0 1", ("generic", "2.6.0"), Run(expiry::pexpire))
        .recorded_as(Form::Values),
    row("pexpireat", -3, "write fast", (1, 1, 1), "keyspace", "RW update 1 0 1", ("generic", "2.6.0"), Run(expiry::pexpireat))
        .recorded_as(Form::Values),
    row("pexpiretime", 2, "readonly fast", (1, 1, 1), "keyspace", "RO access 1 0 1", ("generic", "7.0.0"), Run(expiry::pexpiretime)),
    row("pfadd", -2, "write denyoom fast", (1, 1, 1), "hyperloglog", "RW insert 1 0 1", ("hyperloglog", "2.8.9"), Run(pf::pfadd)),
    row("pfcount", -2, "readonly may_replicate", (1, -1, 1), "hyperloglog",
        "RW access 1 -1 1", ("hyperloglog", "2.8.9"), Run(pf::pfcount)).with(Flag::MayWrite),
    row("pfdebug", 3, "write denyoom admin", (2, 2, 1), "hyperloglog", "RW access 2 0 1", ("hyperloglog", "2.8.9"), Run(pf::pfdebug)),
    row("pfmerge", -2, "write denyoom", (1, -1, 1), "hyperloglog",
        "RW access insert 1 0 1;RO access 2 -1 1", ("hyperloglog", "2.8.9"), Run(pf::pfmerge)),
    row("pfselftest", 1, "admin", (0, 0, 0), "hyperloglog", "", ("hyperloglog", "2.8.9"), Run(pf::pfselftest)),
    row("ping", -1, "fast", (0, 0, 0), "connection", "", ("connection", "1.0.0"), Own(Server::Ping)).with(Flag::Handshake),
    row("psetex", 4, "write denyoom", (1, 1, 1), "string", "OW update 1 0 1", ("string", "2.6.0"), Run(strings::psetex)).quick(),
    row("psubscribe", -2, "pubsub noscript loading stale", (0, 0, 0), "", "", ("pubsub", "2.0.0"), Own(Server::Psubscribe)),
    row("psync", -3, "admin noscript no_async_loading no_multi", (0, 0, 0), "", "", ("server", "2.8.0"), Own(Server::Replication))
        .does(Action::Sync),
    row("pttl", 2, "readonly fast", (1, 1, 1), "keyspace", "RO access 1 0 1", ("generic", "2.6.0"), Run(expiry::pttl))
        .with(Flag::SmallRead),
    row("publish", 3, "pubsub loading stale fast", (0, 0, 0), "", "", ("pubsub", "2.0.0"), Own(Server::Publish)).with(Flag::MayWrite),
    row("pubsub", -2, "", (0, 0, 0), "", "", ("pubsub", "2.8.0"), Own(Server::Pubsub)).with_words(),
    row("punsubscribe", -1, "pubsub noscript loading stale", (0, 0, 0), "", "", ("pubsub", "2.0.0"), Own(Server::Punsubscribe)),
    row("quit", -1, "noscript loading stale fast no_auth allow_busy", (0, 0, 0), "connection",
        "", ("connection", "1.0.0"), Own(Server::Quit)).with(Flag::Handshake),
    row("randomkey", 1, "readonly", (0, 0, 0), "keyspace", "", ("generic", "1.0.0"), Own(Server::Randomkey)),
    row("readonly", 1, "loading stale fast", (0, 0, 0), "connection", "", ("cluster", "3.0.0"), Own(Server::Cluster))
        .does(Action::Readonly),
    row("readwrite", 1, "loading stale fast", (0, 0, 0), "connection", "", ("cluster", "3.0.0"), Own(Server::Cluster))
        .does(Action::Readwrite),
    row("rename", 3, "write", (1, 2, 1), "keyspace", "RW access delete 1 0 1;OW update 2 0 1", ("generic", "1.0.0"), Run(keys::rename)),
    row("renamenx", 3, "write fast", (1, 2, 1), "keyspace",
        "RW access delete 1 0 1;OW insert 2 0 1", ("generic", "1.0.0"), Run(keys::renamenx)),
    row("replconf", -1, "admin noscript loading stale allow_busy", (0, 0, 0), "", "", ("server", "3.0.0"), Own(Server::Replication))
        .does(Action::Sync),
    row("replicaof", 3, "admin noscript stale no_async_loading", (0, 0, 0), "", "", ("server", "5.0.0"), Own(Server::Replication))
        .does(Action::Replicaof),
    row("reset", 1, "noscript loading stale fast no_auth allow_busy", (0, 0, 0), "connection",
        "", ("connection", "6.2.0"), Own(Server::Reset)).with(Flag::Handshake),
    row("restore", -4, "write denyoom", (1, 1, 1), "keyspace dangerous", "OW update 1 0 1", ("generic", "2.6.0"), Run(dump::restore)),
    row("restore-asking", -4, "write denyoom asking", (1, 1, 1), "keyspace dangerous", "OW update 1 0 1", ("server", "3.0.0"),
        Run(dump::restore)),
    row("restore-keys", -4, "write denyoom", (1, -1, 3), "keyspace dangerous", "OW update 1 -1 3", ("generic", "7.4.0"), Run(restore_keys)),
    row("restore-piece", -4, "write denyoom", (1, 1, 1), "keyspace dangerous", "OW update 1 0 1", ("generic", "7.4.0"), Run(restore_piece)),
    row("restore-staged", -4, "write denyoom", (1, 3, 2), "keyspace dangerous", "OW update 1 0 1;RO access 3 0 1", ("generic", "7.4.0"),
        Run(restore_staged)),
    row("role", 1, "noscript loading stale fast", (0, 0, 0), "admin dangerous", "", ("server", "2.8.12"), Own(Server::Role)),
    row("rpop", -2, "write fast", (1, 1, 1), "list", "RW access delete 1 0 1", ("list", "1.0.0"), Run(lists::rpop)),
    row("rpoplpush", 3, "write denyoom", (1, 2, 1), "list",
        "RW access delete 1 0 1;RW insert 2 0 1", ("list", "1.2.0"), Run(lists::rpoplpush)).with(Flag::MovesElement),
    row("rpush", -3, "write denyoom fast", (1, 1, 1), "list", "RW insert 1 0 1", ("list", "1.0.0"), Run(lists::rpush)),
    row("rpushx", -3, "write denyoom fast", (1, 1, 1), "list", "RW insert 1 0 1", ("list", "2.2.0"), Run(lists::rpushx)),
    row("sadd", -3, "write denyoom fast", (1, 1, 1), "set", "RW insert 1 0 1", ("set", "1.0.0"), Run(sets::sadd)).element_at(2),
    row("save", 1, "admin noscript no_async_loading no_multi", (0, 0, 0), "", "", ("server", "1.0.0"), Own(Server::Save)),
    row("scan", -2, "readonly", (0, 0, 0), "keyspace", "", ("generic", "2.8.0"), Own(Server::Scan)),
    row("scard", 2, "readonly fast", (1, 1, 1), "set", "RO 1 0 1", ("set", "1.0.0"), Run(sets::scard)).with(Flag::SmallRead),
    row("script", -2, "", (0, 0, 0), "", "", ("scripting", "2.6.0"), Own(Server::Script)).with_words().with(Flag::OnClusterPort),
    row("sdiff", -2, "readonly", (1, -1, 1), "set", "RO access 1 -1 1", ("set", "1.0.0"), Run(sets::sdiff)),
    row("sdiffstore", -3, "write denyoom", (1, -1, 1), "set", "OW update 1 0 1;RO access 2 -1 1", ("set", "1.0.0"), Run(sets::sdiffstore)),
    row("select", 2, "loading stale fast", (0, 0, 0), "connection", "", ("connection", "1.0.0"), Own(Server::Select)).with(Flag::Handshake),
    row("set", -3, "write denyoom", (1, 1, 1), "string", "RW access update variable_flags 1 0 1", ("string", "1.0.0"), Run(strings::set))
        .quick().does(Action::Set),
    row("setbit", 4, "write denyoom", (1, 1, 1), "bitmap", "RW access update 1 0 1", ("bitmap", "2.2.0"), Run(bits::setbit)).quick(),
    row("setex", 4, "write denyoom", (1, 1, 1), "string", "OW update 1 0 1", ("string", "2.0.0"), Run(strings::setex)).quick(),
    row("setnx", 3, "write denyoom fast", (1, 1, 1), "string", "OW insert 1 0 1", ("string", "1.0.0"), Run(strings::setnx)),
    row("setrange", 4, "write denyoom", (1, 1, 1), "string", "RW update 1 0 1", ("string", "2.2.0"), Run(strings::setrange))
        .recorded_as(Form::Words),
    row("shutdown", -1, "admin noscript loading stale no_multi allow_busy", (0, 0, 0), "", "", ("server", "1.0.0"),
        Own(Server::Shutdown)),
    row("sinter", -2, "readonly", (1, -1, 1), "set", "RO access 1 -1 1", ("set", "1.0.0"), Run(sets::sinter)),
    row("sintercard", -3, "readonly movablekeys", (0, 0, 0), "set", "RO access 1 n", ("set", "7.0.0"), Run(sets::sintercard)),
    row("sinterstore", -3, "write denyoom", (1, -1, 1), "set", "OW update 1 0 1;RO access 2 -1 1", ("set", "1.0.0"),
        Run(sets::sinterstore)),
    row("sismember", 3, "readonly fast", (1, 1, 1), "set", "RO 1 0 1", ("set", "1.0.0"), Run(sets::sismember))
        .element_at(2).with(Flag::SmallRead),
    row("slaveof", 3, "admin noscript stale no_async_loading", (0, 0, 0), "", "", ("server", "1.0.0"), Own(Server::Replication))
        .does(Action::Replicaof),
    row("slowlog", -2, "", (0, 0, 0), "", "", ("server", "2.2.12"), Own(Server::Slowlog)).with_words().with(Flag::OnClusterPort),
    row("smembers", 2, "readonly", (1, 1, 1), "set", "RO access 1 0 1", ("set", "1.0.0"), Run(sets::smembers)).with(Flag::Streams),
    row("smismember", -3, "readonly fast", (1, 1, 1), "set", "RO access 1 0 1", ("set", "6.2.0"), Run(sets::smismember)),
    row("smove", 4, "write fast", (1, 2, 1), "set", "RW access delete 1 0 1;RW insert 2 0 1", ("set", "1.0.0"), Run(sets::smove)),
    row("sort", -2, "write denyoom movablekeys", (1, 1, 1), "set sortedset list dangerous",
        "RO access 1 0 1;RO access ?;OW update STORE?", ("generic", "1.0.0"), Run(sort::sort))
        .with(Flag::ReadsByPattern).with(Flag::StoreOption).recorded_as(Form::Custom),
    row("sort_ro", -2, "readonly movablekeys", (1, 1, 1), "set sortedset list dangerous", "RO access 1 0 1;RO access ?",
        ("generic", "7.0.0"), Run(sort::sort_ro)).with(Flag::ReadsByPattern),
    row("spop", -2, "write fast", (1, 1, 1), "set", "RW access delete 1 0 1", ("set", "1.0.0"), Run(sets::spop)).recorded_as(Form::Custom),
    row("spublish", 3, "pubsub loading stale fast", (1, 1, 1), "", "not_key 1 0 1", ("pubsub", "7.0.0"), Own(Server::Spublish))
        .with(Flag::MayWrite),
    row("srandmember", -2, "readonly", (1, 1, 1), "set", "RO access 1 0 1", ("set", "1.0.0"), Run(sets::srandmember)),
    row("srem", -3, "write fast", (1, 1, 1), "set", "RW delete 1 0 1", ("set", "1.0.0"), Run(sets::srem)).element_at(2),
    row("sscan", -3, "readonly", (1, 1, 1), "set", "RO access 1 0 1", ("set", "2.8.0"), Run(sets::sscan)),
    row("ssubscribe", -2, "pubsub noscript loading stale", (1, -1, 1), "",
        "not_key 1 -1 1", ("pubsub", "7.0.0"), Own(Server::Ssubscribe)),
    row("strlen", 2, "readonly fast", (1, 1, 1), "string", "RO 1 0 1", ("string", "2.2.0"), Run(strings::strlen)),
    row("subscribe", -2, "pubsub noscript loading stale", (0, 0, 0), "", "", ("pubsub", "2.0.0"), Own(Server::Subscribe)),
    row("substr", 4, "readonly", (1, 1, 1), "string", "RO access 1 0 1", ("string", "1.0.0"), Run(strings::getrange)).with(Flag::Streams),
    row("sunion", -2, "readonly", (1, -1, 1), "set", "RO access 1 -1 1", ("set", "1.0.0"), Run(sets::sunion)),
    row("sunionstore", -3, "write denyoom", (1, -1, 1), "set",
        "OW update 1 0 1;RO access 2 -1 1", ("set", "1.0.0"), Run(sets::sunionstore)),
    row("sunsubscribe", -1, "pubsub noscript loading stale", (1, -1, 1), "",
        "not_key 1 -1 1", ("pubsub", "7.0.0"), Own(Server::Sunsubscribe)),
    row("swapdb", 3, "write fast", (0, 0, 0), "keyspace dangerous", "", ("server", "4.0.0"), Own(Server::Swapdb)),
    row("sync", 1, "admin noscript no_async_loading no_multi", (0, 0, 0), "", "", ("server", "1.0.0"), Own(Server::Replication))
        .does(Action::Sync),
    row("time", 1, "loading stale fast", (0, 0, 0), "", "", ("server", "2.6.0"), Own(Server::Time))
        .with(Flag::AboutNode).with(Flag::OnClusterPort),
    row("touch", -2, "readonly fast", (1, -1, 1), "keyspace", "RO 1 -1 1", ("generic", "3.2.1"), Run(keys::touch)),
    row("ttl", 2, "readonly fast", (1, 1, 1), "keyspace", "RO access 1 0 1", ("generic", "1.0.0"), Run(expiry::ttl)).with(Flag::SmallRead),
    row("type", 2, "readonly fast", (1, 1, 1), "keyspace", "RO 1 0 1", ("generic", "1.0.0"), Run(keys::type_of)).with(Flag::SmallRead),
    row("unlink", -2, "write fast", (1, -1, 1), "keyspace", "RM delete 1 -1 1", ("generic", "4.0.0"), Run(keys::del))
        .recorded_as(Form::Values),
    row("unsubscribe", -1, "pubsub noscript loading stale", (0, 0, 0), "", "", ("pubsub", "2.0.0"), Own(Server::Unsubscribe)),
    row("unwatch", 1, "noscript loading stale fast allow_busy", (0, 0, 0), "transaction",
        "", ("transactions", "2.2.0"), Own(Server::Unwatch)),
    row("verify-key", 2, "readonly", (1, 1, 1), "keyspace", "RO access 1 0 1", ("generic", "7.4.0"), Run(verify_key)),
    row("wait", 3, "blocking", (0, 0, 0), "connection", "", ("generic", "3.0.0"), Own(Server::Wait)),
    row("waitaof", 4, "blocking", (0, 0, 0), "connection", "", ("generic", "7.2.0"), Own(Server::Waitaof)),
    row("watch", -2, "noscript loading stale fast allow_busy", (1, -1, 1), "transaction",
        "RO 1 -1 1", ("transactions", "2.2.0"), Own(Server::Watch)),
    row("xack", -4, "write fast", (1, 1, 1), "stream", "RW update 1 0 1", ("stream", "5.0.0"), Run(groups::xack)),
    row("xackdel", -6, "write fast", (1, 1, 1), "stream", "RW update delete 1 0 1", ("stream", "8.2.0"), Run(stream_deletes::xackdel)),
    row("xadd", -5, "write denyoom fast", (1, 1, 1), "stream", "RW update 1 0 1", ("stream", "5.0.0"), Run(streams::xadd)),
    row("xautoclaim", -6, "write fast", (1, 1, 1), "stream", "RW delete 1 0 1", ("stream", "6.2.0"), Run(groups::xautoclaim)),
    row("xcfgset", -2, "write fast", (1, 1, 1), "stream", "RW update 1 0 1", ("stream", "8.6.0"), Run(idempotent::xcfgset)),
    row("xclaim", -6, "write fast", (1, 1, 1), "stream", "RW update 1 0 1", ("stream", "5.0.0"), Run(groups::xclaim)),
    row("xdel", -3, "write fast", (1, 1, 1), "stream", "RW delete 1 0 1", ("stream", "5.0.0"), Run(streams::xdel)),
    row("xdelex", -5, "write fast", (1, 1, 1), "stream", "RW delete 1 0 1", ("stream", "8.2.0"), Run(stream_deletes::xdelex)),
    row("xgroup", -2, "", (0, 0, 0), "", "", ("stream", "5.0.0"), Run(groups::xgroup)).with_words(),
    row("xidmprecord", 5, "write denyoom fast", (1, 1, 1), "stream", "RW update 1 0 1", ("stream", "8.6.2"), Run(idempotent::xidmprecord)),
    row("xinfo", -2, "", (0, 0, 0), "", "", ("stream", "5.0.0"), Run(groups::xinfo)).with_words().with(Flag::ReadsFeed),
    row("xlen", 2, "readonly fast", (1, 1, 1), "stream", "RO 1 0 1", ("stream", "5.0.0"), Run(streams::xlen)),
    row("xnack", -7, "write fast", (1, 1, 1), "stream", "RW update 1 0 1", ("stream", "8.8.0"), Run(groups::xnack)),
    row("xpending", -3, "readonly", (1, 1, 1), "stream", "RO access 1 0 1", ("stream", "5.0.0"), Run(groups::xpending)),
    row("xrange", -4, "readonly", (1, 1, 1), "stream", "RO access 1 0 1", ("stream", "5.0.0"), Run(streams::xrange)).with(Flag::ReadsFeed)
        .with(Flag::Streams),
    row("xread", -4, "readonly blocking movablekeys", (0, 0, 0), "stream",
        "RO access STREAMS@1 -1 1 2", ("stream", "5.0.0"), WaitIf(streams::xread)).with(Flag::ReadsFeed),
    row("xreadgroup", -7, "write blocking movablekeys", (0, 0, 0), "stream",
        "RO access STREAMS@4 -1 1 2", ("stream", "5.0.0"), WaitIf(groups::xreadgroup)),
    row("xrevrange", -4, "readonly", (1, 1, 1), "stream", "RO access 1 0 1", ("stream", "5.0.0"), Run(streams::xrevrange))
        .with(Flag::Streams),
    row("xsetid", -3, "write denyoom fast", (1, 1, 1), "stream", "RW update 1 0 1", ("stream", "5.0.0"), Run(streams::xsetid)),
    row("xtrim", -4, "write", (1, 1, 1), "stream", "RW delete 1 0 1", ("stream", "5.0.0"), Run(streams::xtrim)),
    row("zadd", -4, "write denyoom fast", (1, 1, 1), "sortedset", "RW update 1 0 1", ("sorted-set", "1.2.0"), Run(sorted_sets::zadd))
        .element_at(3),
    row("zcard", 2, "readonly fast", (1, 1, 1), "sortedset", "RO 1 0 1", ("sorted-set", "1.2.0"), Run(sorted_sets::zcard)),
    row("zcount", 4, "readonly fast", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "2.0.0"), Run(sorted_sets::zcount)),
    row("zdiff", -3, "readonly movablekeys", (0, 0, 0), "sortedset", "RO access 1 n", ("sorted-set", "6.2.0"), Run(set_algebra::zdiff)),
    row("zdiffstore", -4, "write denyoom movablekeys", (1, 1, 1), "sortedset",
        "OW update 1 0 1;RO access 2 n", ("sorted-set", "6.2.0"), Run(set_algebra::zdiffstore)),
    row("zincrby", 4, "write denyoom fast", (1, 1, 1), "sortedset",
        "RW access update 1 0 1", ("sorted-set", "1.2.0"), Run(sorted_sets::zincrby)).element_at(3),
    row("zinter", -3, "readonly movablekeys", (0, 0, 0), "sortedset", "RO access 1 n", ("sorted-set", "6.2.0"), Run(set_algebra::zinter)),
    row("zintercard", -3, "readonly movablekeys", (0, 0, 0), "sortedset",
        "RO access 1 n", ("sorted-set", "7.0.0"), Run(set_algebra::zintercard)),
    row("zinterstore", -4, "write denyoom movablekeys", (1, 1, 1), "sortedset",
        "OW update 1 0 1;RO access 2 n", ("sorted-set", "2.0.0"), Run(set_algebra::zinterstore)),
    row("zlexcount", 4, "readonly fast", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "2.8.9"), Run(sorted_sets::zlexcount)),
    row("zmpop", -4, "write movablekeys", (0, 0, 0), "sortedset", "RW access delete 1 n", ("sorted-set", "7.0.0"), Run(sorted_sets::zmpop))
        .recorded_as(Form::Custom),
    row("zmscore", -3, "readonly fast", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "6.2.0"), Run(sorted_sets::zmscore)),
    row("zpopmax", -2, "write fast", (1, 1, 1), "sortedset", "RW access delete 1 0 1", ("sorted-set", "5.0.0"), Run(sorted_sets::zpopmax)),
    row("zpopmin", -2, "write fast", (1, 1, 1), "sortedset", "RW access delete 1 0 1", ("sorted-set", "5.0.0"), Run(sorted_sets::zpopmin)),
    row("zrandmember", -2, "readonly", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "6.2.0"), Run(sorted_sets::zrandmember)),
    row("zrange", -4, "readonly", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "1.2.0"), Run(sorted_sets::zrange))
        .with(Flag::IndexRange).with(Flag::Streams),
    row("zrangebylex", -4, "readonly", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "2.8.9"), Run(sorted_sets::zrangebylex))
        .with(Flag::Streams),
    row("zrangebyscore", -4, "readonly", (1, 1, 1), "sortedset",
        "RO access 1 0 1", ("sorted-set", "1.0.5"), Run(sorted_sets::zrangebyscore)).with(Flag::Streams),
    row("zrangestore", -5, "write denyoom", (1, 2, 1), "sortedset",
        "OW update 1 0 1;RO access 2 0 1", ("sorted-set", "6.2.0"), Run(sorted_sets::zrangestore)),
    row("zrank", -3, "readonly fast", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "2.0.0"), Run(sorted_sets::zrank))
        .element_at(2),
    row("zrem", -3, "write fast", (1, 1, 1), "sortedset", "RW delete 1 0 1", ("sorted-set", "1.2.0"), Run(sorted_sets::zrem)).element_at(2),
    row("zremrangebylex", 4, "write", (1, 1, 1), "sortedset", "RW delete 1 0 1", ("sorted-set", "2.8.9"), Run(sorted_sets::zremrangebylex)),
    row("zremrangebyrank", 4, "write", (1, 1, 1), "sortedset",
        "RW delete 1 0 1", ("sorted-set", "2.0.0"), Run(sorted_sets::zremrangebyrank)),
    row("zremrangebyscore", 4, "write", (1, 1, 1), "sortedset",
        "RW delete 1 0 1", ("sorted-set", "1.2.0"), Run(sorted_sets::zremrangebyscore)),
    row("zrevrange", -4, "readonly", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "1.2.0"), Run(sorted_sets::zrevrange))
        .with(Flag::IndexRange).with(Flag::Streams),
    row("zrevrangebylex", -4, "readonly", (1, 1, 1), "sortedset",
        "RO access 1 0 1", ("sorted-set", "2.8.9"), Run(sorted_sets::zrevrangebylex)).with(Flag::Streams),
    row("zrevrangebyscore", -4, "readonly", (1, 1, 1), "sortedset",
        "RO access 1 0 1", ("sorted-set", "2.2.0"), Run(sorted_sets::zrevrangebyscore)).with(Flag::Streams),
    row("zrevrank", -3, "readonly fast", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "2.0.0"), Run(sorted_sets::zrevrank))
        .element_at(2),
    row("zscan", -3, "readonly", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "2.8.0"), Run(sorted_sets::zscan)),
    row("zscore", 3, "readonly fast", (1, 1, 1), "sortedset", "RO access 1 0 1", ("sorted-set", "1.2.0"), Run(sorted_sets::zscore))
        .element_at(2),
    row("zunion", -3, "readonly movablekeys", (0, 0, 0), "sortedset", "RO access 1 n", ("sorted-set", "6.2.0"), Run(set_algebra::zunion)),
    row("zunionstore", -4, "write denyoom movablekeys", (1, 1, 1), "sortedset",
        "OW update 1 0 1;RO access 2 n", ("sorted-set", "2.0.0"), Run(set_algebra::zunionstore)),
];

/// The row of a command, whose name may be in any case.
pub fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    let mut slot = slot_of(name);
    while INDEX[slot] != NO_ROW {
        let row = &TABLE[usize::from(INDEX[slot])];
        if is_word(name, row.name.as_bytes()) {
            return Some(row);
        }
        slot = (slot + 1) % SLOTS;
    }
    None
}

/// The error for a command of Redis 8 that is left out on purpose, if this is one.
pub fn left_out(name: &[u8]) -> Option<&'static str> {
    let is_search = name.get(..3).is_some_and(|start| start.eq_ignore_ascii_case(b"ft."));
    is_search.then_some("ERR unknown command: search (FT.*) is not part of ringkv")
}

const SLOTS: usize = 1024;
const NO_ROW: u16 = u16::MAX;
const _: () = assert!(2 * TABLE.len() <= SLOTS);
/// The row of each name, at its slot or behind it.
static INDEX: [u16; SLOTS] = index();

/// Letters of both cases count the same.
const fn slot_of(name: &[u8]) -> usize {
    let (mut hash, mut at) = (0_u32, 0);
    while at < name.len() && at < NAME_BYTES_MAX {
        hash = (hash ^ (name[at] | 0x20) as u32).wrapping_mul(0x0100_0193);
        at += 1;
    }
    (hash >> 16) as usize % SLOTS
}

/// No command has a longer name.
pub(crate) const NAME_BYTES_MAX: usize = 24;

const fn index() -> [u16; SLOTS] {
    let (mut index, mut at) = ([NO_ROW; SLOTS], 0);
    while at < TABLE.len() {
        assert!(TABLE[at].name.len() <= NAME_BYTES_MAX);
        let mut slot = slot_of(TABLE[at].name.as_bytes());
        while index[slot] != NO_ROW {
            slot = (slot + 1) % SLOTS;
        }
        index[slot] = at as u16;
        at += 1;
    }
    index
}

/// What a user who may not do everything is allowed in the database of a `Db`.
pub trait Rules {
    /// Says why he may not give a command. With `is_logged`, a refusal goes into the log.
    fn check(&self, row: &CommandSpec, args: Args<'_>, is_logged: bool) -> Result<(), String>;
    /// Whether he may know the name of a key. Without a key: all names.
    fn sees(&self, key: Option<&[u8]>) -> bool;
}

pub type Gate = std::rc::Rc<dyn Rules>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_any_case() {
        assert!(TABLE.is_sorted_by_key(|row| row.name));
        assert!(TABLE.iter().all(|row| find(row.name.to_uppercase().as_bytes()).is_some_and(|found| found.name == row.name)));
        assert!(find(b"").is_none() && find(b"nope").is_none() && find(&[b'a'; 99]).is_none());
    }

    fn all() -> impl Iterator<Item = &'static CommandSpec> {
        TABLE.iter().chain(crate::table::words::WORDS)
    }

    #[test]
    fn typed_flags_agree_with_what_command_shows() {
        let flags = [
            (Flag::Admin, "admin"),
            (Flag::Blocking, "blocking"),
            (Flag::Fast, "fast"),
            (Flag::Loading, "loading"),
            (Flag::MovableKeys, "movablekeys"),
            (Flag::NoMandatoryKeys, "no_mandatory_keys"),
            (Flag::NoMulti, "no_multi"),
            (Flag::PubSub, "pubsub"),
            (Flag::ReadOnly, "readonly"),
            (Flag::Write, "write"),
        ];
        for row in all() {
            for (flag, text) in flags {
                assert_eq!(row.has_flag(flag), row.flags.split(' ').any(|word| word == text), "{} {text}", row.name);
            }
            assert_eq!(row.has_flag(Flag::Subcommand), row.name.contains('|'), "{}", row.name);
        }
    }

    #[test]
    fn subcommands_inherit_the_flags_that_their_command_adds() {
        for row in all() {
            let command = row.name.split('|').next().expect("a name");
            assert_eq!(row.has_flag(Flag::AboutNode), ["acl", "command", "feed", "info", "time"].contains(&command), "{}", row.name);
        }
    }

    /// A blocking pop without an action would wait for the wrong type, and would lose its element if the client left.
    #[test]
    fn each_blocking_pop_says_what_it_pops() {
        for row in all() {
            let pops = matches!(row.action, Action::Blmove | Action::Blmpop | Action::Blpop | Action::Brpop | Action::Bzpop);
            assert_eq!(pops, matches!(row.how, Wait(..)), "{}", row.name);
        }
    }
}
