//! What each operation reaches, and so which places and keys its user needs beside the command's own rule.
//!
//! A command that gets a `Db` reaches only the keys that it names. Every other one has a row here, or the crate does not compile.

use super::commands::{READ, WRITE, number_of};
use ringkv_command::table::words::WORDS;
use ringkv_command::table::{CommandSpec, How, Server, TABLE};
use ringkv_wire::resp::Args;

/// The databases and namespaces that an operation reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Places {
    None,
    /// The database or namespace of the request.
    Selected,
    Databases,
    /// The databases, and each strict namespace.
    Ordered,
    /// The same, and the strict namespaces that were removed.
    History,
    /// It changes or shows the whole cluster, so a user with `ns:` or `databases` may not run it.
    Everywhere,
}

/// The keys that it reaches there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    /// Those that the request names. One that lists keys leaves out what its user may not see.
    Named,
    /// Every key, with this access. With 0 it shows only names.
    All(u8),
    /// It reads every key, and its rule alone allows that. A user with patterns is still kept to them.
    Exported,
    /// It counts every key. The right to run INFO is enough for that, too.
    Counted,
}

/// See the module.
#[derive(Debug)]
pub struct Right {
    pub places: Places,
    pub(crate) keys: Keys,
    /// Whether the rule of the request's own command counts.
    pub(crate) has_own_rule: bool,
    /// Further commands that the user must be allowed.
    pub(crate) commands: &'static [&'static str],
    /// What a refused user is told that he lacks.
    pub(crate) needs: &'static str,
}

const fn right(places: Places, keys: Keys, needs: &'static str) -> Right {
    Right { places, keys, has_own_rule: true, commands: &[], needs }
}

const BACKUP: &[&str] = &["save", "scan"];

/// It concerns the connection, or its own rule is the whole right, as for INFO.
pub static PLAIN: Right = right(Places::None, Keys::Named, "");
pub static NAMED_KEYS: Right = right(Places::Selected, Keys::Named, "");
/// The keys of any write, whichever command that is.
pub static ANY_WRITE: Right = Right { has_own_rule: false, ..right(Places::Selected, Keys::Named, "") };
static ALL_NAMES: Right = right(Places::Selected, Keys::All(0), "a pattern for all keys");
pub static ALL_READS: Right = right(Places::Selected, Keys::All(READ), "the right to read all keys");
pub static ALL_WRITES: Right = right(Places::Selected, Keys::All(WRITE), "the right to write all keys");
static COUNT: Right = right(Places::Selected, Keys::Counted, "a pattern for all keys, or +info");
static NODE_COUNTS: Right = right(Places::Everywhere, Keys::Counted, "a pattern for all keys everywhere, or +info");
pub static DATABASES: Right = right(Places::Databases, Keys::Named, "");
static DATABASE_NAMES: Right = right(Places::Databases, Keys::All(0), "a pattern for all keys");
static SWAP: Right = right(Places::Databases, Keys::All(WRITE), "the right to write all keys");
static EXPORT: Right = right(Places::Databases, Keys::Exported, "the right to read all keys");
/// Others run this code with their own rights, in databases and in strict namespaces.
static SHARED_CODE: Right = right(Places::Ordered, Keys::All(WRITE), "the right to write all keys of all databases and strict namespaces");
static RUNNING_CODE: Right = right(Places::Ordered, Keys::All(READ), "the right to read all keys of all databases and strict namespaces");
pub static NAMESPACE_BACKUP: Right = Right { commands: BACKUP, ..right(Places::Selected, Keys::All(READ), "role:backup") };
static CUT: Right =
    Right { commands: BACKUP, ..right(Places::Ordered, Keys::All(READ), "role:backup for all databases and strict namespaces") };
pub static FEED: Right = Right {
    has_own_rule: false,
    commands: BACKUP,
    ..right(Places::History, Keys::All(READ), "role:backup for all databases and strict namespaces, also removed ones")
};
static FEED_READER: Right = Right { has_own_rule: true, ..FEED };
static FEED_ADMIN: Right = Right { commands: &["acl|setuser"], ..right(Places::Everywhere, Keys::All(READ), "role:admin everywhere") };
pub static CLUSTER: Right = right(Places::Everywhere, Keys::Named, "rules without ns: and databases");
static SNAPSHOT: Right = Right { commands: &["save"], ..right(Places::Everywhere, Keys::Named, "+save everywhere") };
/// Whoever can make users or set the password of `default` can get any right.
static ADMINISTRATOR: Right = Right { commands: &["acl|setuser"], ..right(Places::Everywhere, Keys::Named, "+acl|setuser everywhere") };
pub static CLUSTER_NAMES: Right = right(Places::Everywhere, Keys::All(0), "a pattern for all keys everywhere");
pub static CLUSTER_READS: Right = right(Places::Everywhere, Keys::All(READ), "the right to read all keys everywhere");
pub static CLUSTER_WRITES: Right = right(Places::Everywhere, Keys::All(WRITE), "the right to write all keys everywhere");

/// The words of FEED. Any other word needs an administrator.
pub static FEED_WORDS: [&str; 8] = ["status", "state", "overview", "read", "piece", "report", "forget", "note"];

/// The subcommands of the commands that differ by subcommand.
static SUBCOMMANDS: &[(&Right, &[&str])] = &[
    (&PLAIN, &["acl|cat", "acl|genpass", "acl|whoami", "config|get", "slowlog|get", "slowlog|len", "memory|malloc-stats", "memory|purge"]),
    (&PLAIN, &["client|caching", "client|getname", "client|getredir", "client|id", "client|info", "client|list", "client|no-evict"]),
    (&PLAIN, &["client|no-touch", "client|reply", "client|setinfo", "client|setname", "client|tracking", "client|trackinginfo"]),
    (&PLAIN, &["latency|doctor", "latency|graph", "latency|histogram", "latency|history", "latency|latest"]),
    (&NAMED_KEYS, &["script|debug", "script|exists", "script|load"]),
    (&NODE_COUNTS, &["memory|doctor", "memory|stats"]),
    (&DATABASES, &["function|dump", "function|list"]),
    (&SHARED_CODE, &["function|delete", "function|flush", "function|kill", "function|load", "function|restore"]),
    (&SHARED_CODE, &["script|flush", "script|kill"]),
    (&RUNNING_CODE, &["function|stats"]),
    (&CLUSTER, &["acl|deluser", "acl|dryrun", "acl|getuser", "acl|list", "acl|load", "acl|save", "acl|setuser", "acl|users"]),
    (&CLUSTER, &["client|kill", "client|pause", "client|unblock", "client|unpause"]),
    (&CLUSTER, &["config|resetstat", "config|rewrite", "config|set", "latency|reset", "slowlog|reset"]),
    (&CLUSTER_NAMES, &["acl|log"]),
];

const fn of_subcommand(name: &str) -> &'static Right {
    let mut group = 0;
    while group < SUBCOMMANDS.len() {
        let (right, mut names) = SUBCOMMANDS[group];
        while let [first, rest @ ..] = names {
            if first.as_bytes().eq_ignore_ascii_case(name.as_bytes()) {
                return right;
            }
            names = rest;
        }
        group += 1;
    }
    panic!("a subcommand has no right");
}

const fn of_row(row: &CommandSpec) -> &'static Right {
    use Server::*;
    let what = match row.how {
        How::Run(_) | How::Wait(..) | How::WaitIf(_) | How::Between(_) | How::Eval => return &NAMED_KEYS,
        // Without a subcommand it does nothing.
        How::Own(_) if row.has_words => return &PLAIN,
        How::Own(what) => what,
    };
    match what {
        Acl | Client | Config | Function | Latency | Memory | Script | Slowlog => of_subcommand(row.name),
        Auth | Command | Discard | Echo | Exec | Hello | Help | Multi | Ping | Quit | Reset | Select | Unwatch | Wait | Waitaof => &PLAIN,
        Bgrewriteaof | Bgsave | Cluster | Info | Lastsave | Lolwut | Module | Role | Save | Time => &PLAIN,
        Psubscribe | Publish | Pubsub | Punsubscribe | Spublish | Ssubscribe | Subscribe | Sunsubscribe | Unsubscribe => &PLAIN,
        Keys | Migrate | Scan | Watch => &NAMED_KEYS,
        NativeScan | Randomkey => &ALL_NAMES,
        Dbsize => &COUNT,
        Flushall | Flushdb => &ALL_WRITES,
        Swapdb => &SWAP,
        Database => &DATABASE_NAMES,
        Replication if matches!(row.action, ringkv_command::table::Action::Sync) => &EXPORT,
        Replication | Shutdown => &CLUSTER,
        Debug => &CLUSTER_NAMES,
        Monitor => &CLUSTER_READS,
        Cut => &CUT,
        Feed => &FEED_ADMIN,
    }
}

/// In the order of `commands::all`.
static RIGHTS: [&Right; TABLE.len() + WORDS.len()] = {
    let (mut rights, mut at) = ([&CLUSTER_WRITES; TABLE.len() + WORDS.len()], 0);
    while at < rights.len() {
        rights[at] = of_row(if at < TABLE.len() { &TABLE[at] } else { &WORDS[at - TABLE.len()] });
        at += 1;
    }
    rights
};

/// The right that a command of Redis needs.
#[inline]
pub(crate) fn of_command(row: &CommandSpec, args: Args<'_>) -> &'static Right {
    match row.how {
        How::Own(Server::Feed) if FEED_WORDS.iter().any(|word| args.is(1, word)) => &FEED_READER,
        How::Own(Server::Database) if args.is(1, "map") => &DATABASES,
        How::Own(Server::Cut) if args.is(1, "snapshot") => &SNAPSHOT,
        How::Own(Server::Config) if args.is(1, "set") && args.is(2, "requirepass") => &ADMINISTRATOR,
        // A new library changes no function that others call.
        How::Own(Server::Function) if args.len() == 3 && (args.is(1, "load") || args.is(1, "restore")) => &DATABASES,
        _ => RIGHTS[number_of(row)],
    }
}
