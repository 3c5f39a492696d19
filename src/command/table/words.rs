//! The words of commands that have several, such as `CLIENT KILL`: a row for each, beside that of the command itself.

use crate::table::{Action, CommandSpec, Flag, How, Server, TABLE, find, row};
use ringkv_wire::resp::Args;

/// In the order of their names.
#[rustfmt::skip]
pub static WORDS: &[CommandSpec] = &[
    word("acl|cat", -2, "noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclCat),
    word("acl|deluser", -3, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclDeluser),
    word("acl|dryrun", -4, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "7.0.0")).does(Action::AclDryrun),
    word("acl|genpass", -2, "noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclGenpass),
    word("acl|getuser", 3, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclGetuser),
    word("acl|help", 2, "loading stale", (0, 0, 0), "", "", ("server", "6.0.0")),
    word("acl|list", 2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclList),
    word("acl|load", 2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclLoad),
    word("acl|log", -2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclLog),
    word("acl|save", 2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclSave),
    word("acl|setuser", -3, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclSetuser),
    word("acl|users", 2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclUsers),
    word("acl|whoami", 2, "noscript loading stale", (0, 0, 0), "", "", ("server", "6.0.0")).does(Action::AclWhoami),
    word("client|caching", 3, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "6.0.0")).does(Action::ClientCaching),
    word("client|getname", 2, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "2.6.9")),
    word("client|getredir", 2, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "6.0.0")),
    word("client|help", 2, "loading stale", (0, 0, 0), "connection", "", ("connection", "5.0.0")),
    word("client|id", 2, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "5.0.0")),
    word("client|info", 2, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "6.2.0")),
    word("client|kill", -3, "admin noscript loading stale", (0, 0, 0), "connection", "", ("connection", "2.4.0")).does(Action::ClientKill),
    word("client|list", -2, "admin noscript loading stale", (0, 0, 0), "connection", "", ("connection", "2.4.0")).does(Action::ClientList),
    word("client|no-evict", 3, "admin noscript loading stale", (0, 0, 0), "connection", "", ("connection", "7.0.0")),
    word("client|no-touch", 3, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "7.2.0")),
    word("client|pause", -3, "admin noscript loading stale", (0, 0, 0), "connection", "", ("connection", "3.0.0"))
        .does(Action::ClientPause),
    word("client|reply", 3, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "3.2.0")),
    word("client|setinfo", 4, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "7.2.0")).with(Flag::Handshake),
    word("client|setname", 3, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "2.6.9")).with(Flag::Handshake),
    word("client|tracking", -3, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "6.0.0"))
        .does(Action::ClientTracking),
    word("client|trackinginfo", 2, "noscript loading stale", (0, 0, 0), "connection", "", ("connection", "6.2.0")),
    word("client|unblock", -3, "admin noscript loading stale", (0, 0, 0), "connection", "", ("connection", "5.0.0"))
        .does(Action::ClientUnblock),
    word("client|unpause", 2, "admin noscript loading stale", (0, 0, 0), "connection", "", ("connection", "6.2.0"))
        .does(Action::ClientUnpause),
    word("cluster|addslots", -3, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|addslotsrange", -4, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "7.0.0")),
    word("cluster|bumpepoch", 2, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|count-failure-reports", 3, "admin stale", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|countkeysinslot", 3, "stale", (0, 0, 0), "", "", ("cluster", "3.0.0")).does(Action::ClusterKeysInSlot),
    word("cluster|delslots", -3, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|delslotsrange", -4, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "7.0.0")),
    word("cluster|failover", -2, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|flushslots", 2, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|forget", 3, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|getkeysinslot", 4, "stale", (0, 0, 0), "", "", ("cluster", "3.0.0")).does(Action::ClusterKeysInSlot),
    word("cluster|help", 2, "loading stale", (0, 0, 0), "", "", ("cluster", "5.0.0")),
    word("cluster|info", 2, "stale", (0, 0, 0), "", "", ("cluster", "3.0.0")).does(Action::ClusterInfo),
    word("cluster|keyslot", 3, "stale", (0, 0, 0), "", "", ("cluster", "3.0.0")).does(Action::ClusterKeyslot),
    word("cluster|links", 2, "stale", (0, 0, 0), "", "", ("cluster", "7.0.0")).does(Action::ClusterLinks),
    word("cluster|meet", -4, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|myid", 2, "stale", (0, 0, 0), "", "", ("cluster", "3.0.0")).does(Action::ClusterMyid),
    word("cluster|myshardid", 2, "stale", (0, 0, 0), "", "", ("cluster", "7.2.0")).does(Action::ClusterMyid),
    word("cluster|nodes", 2, "stale", (0, 0, 0), "", "", ("cluster", "3.0.0")).does(Action::ClusterNodes),
    word("cluster|replicas", 3, "admin stale", (0, 0, 0), "", "", ("cluster", "5.0.0")).does(Action::ClusterReplicas),
    word("cluster|replicate", 3, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|reset", -2, "admin noscript stale", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|saveconfig", 2, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|set-config-epoch", 3, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|setslot", -4, "admin stale no_async_loading", (0, 0, 0), "", "", ("cluster", "3.0.0")),
    word("cluster|shards", 2, "loading stale", (0, 0, 0), "", "", ("cluster", "7.0.0")).does(Action::ClusterShards),
    word("cluster|slaves", 3, "admin stale", (0, 0, 0), "", "", ("cluster", "3.0.0")).does(Action::ClusterReplicas),
    word("cluster|slots", 2, "loading stale", (0, 0, 0), "", "", ("cluster", "3.0.0")).does(Action::ClusterSlots),
    word("command|count", 2, "loading stale", (0, 0, 0), "connection", "", ("server", "2.8.13")).does(Action::CommandCount),
    word("command|docs", -2, "loading stale", (0, 0, 0), "connection", "", ("server", "7.0.0")).does(Action::CommandDocs),
    word("command|getkeys", -3, "loading stale", (0, 0, 0), "connection", "", ("server", "2.8.13")).does(Action::CommandGetkeys),
    word("command|getkeysandflags", -3, "loading stale", (0, 0, 0), "connection", "", ("server", "7.0.0"))
        .does(Action::CommandGetkeysandflags),
    word("command|help", 2, "loading stale", (0, 0, 0), "connection", "", ("server", "5.0.0")),
    word("command|info", -2, "loading stale", (0, 0, 0), "connection", "", ("server", "2.8.13")).does(Action::CommandInfo),
    word("command|list", -2, "loading stale", (0, 0, 0), "connection", "", ("server", "7.0.0")).does(Action::CommandList),
    word("config|get", -3, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.0.0")).with(Flag::OnClusterPort),
    word("config|help", 2, "loading stale", (0, 0, 0), "", "", ("server", "5.0.0")),
    word("config|resetstat", 2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.0.0")),
    word("config|rewrite", 2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.8.0")),
    word("config|set", -4, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.0.0")).does(Action::ConfigSet),
    word("function|delete", 3, "write noscript", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("function|dump", 2, "noscript", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("function|flush", -2, "write noscript", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("function|help", 2, "loading stale", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("function|kill", 2, "noscript allow_busy", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("function|list", -2, "noscript", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("function|load", -3, "write denyoom noscript", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("function|restore", -3, "write denyoom noscript", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("function|stats", 2, "noscript allow_busy", (0, 0, 0), "scripting", "", ("scripting", "7.0.0")),
    word("json.debug|help", 2, "loading stale", (0, 0, 0), "json", "", ("json", "1.0.0")),
    word("json.debug|memory", -3, "readonly", (2, 2, 1), "json", "RO access 2 0 1", ("json", "1.0.0")),
    word("latency|doctor", 2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.8.13")),
    word("latency|graph", 3, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.8.13")),
    word("latency|help", 2, "loading stale", (0, 0, 0), "", "", ("server", "2.8.13")),
    word("latency|histogram", -2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "7.0.0")).does(Action::LatencyHistogram),
    word("latency|history", 3, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.8.13")),
    word("latency|latest", 2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.8.13")),
    word("latency|reset", -2, "admin noscript loading stale", (0, 0, 0), "", "", ("server", "2.8.13")),
    row("memory|doctor", 2, "", (0, 0, 0), "", "", ("server", "4.0.0"), How::Own(Server::Memory)),
    word("memory|help", 2, "loading stale", (0, 0, 0), "", "", ("server", "4.0.0")),
    row("memory|malloc-stats", 2, "", (0, 0, 0), "", "", ("server", "4.0.0"), How::Own(Server::Memory)),
    row("memory|purge", 2, "", (0, 0, 0), "", "", ("server", "4.0.0"), How::Own(Server::Memory)),
    row("memory|stats", 2, "", (0, 0, 0), "", "", ("server", "4.0.0"), How::Own(Server::Memory)),
    word("memory|usage", -3, "readonly", (2, 2, 1), "", "RO 2 0 1", ("server", "4.0.0")),
    word("module|help", 2, "loading stale", (0, 0, 0), "", "", ("server", "5.0.0")),
    word("module|list", 2, "admin noscript", (0, 0, 0), "", "", ("server", "4.0.0")),
    word("module|load", -3, "admin noscript no_async_loading", (0, 0, 0), "", "", ("server", "4.0.0")),
    word("module|loadex", -3, "admin noscript no_async_loading", (0, 0, 0), "", "", ("server", "7.0.0")),
    word("module|unload", 3, "admin noscript no_async_loading", (0, 0, 0), "", "", ("server", "4.0.0")),
    word("object|encoding", 3, "readonly", (2, 2, 1), "keyspace", "RO 2 0 1", ("generic", "2.2.3")),
    word("object|freq", 3, "readonly", (2, 2, 1), "keyspace", "RO 2 0 1", ("generic", "4.0.0")),
    word("object|help", 2, "loading stale", (0, 0, 0), "keyspace", "", ("generic", "6.2.0")),
    word("object|idletime", 3, "readonly", (2, 2, 1), "keyspace", "RO 2 0 1", ("generic", "2.2.3")),
    word("object|refcount", 3, "readonly", (2, 2, 1), "keyspace", "RO 2 0 1", ("generic", "2.2.3")),
    word("pubsub|channels", -2, "pubsub loading stale", (0, 0, 0), "", "", ("pubsub", "2.8.0")),
    word("pubsub|help", 2, "loading stale", (0, 0, 0), "", "", ("pubsub", "6.2.0")),
    word("pubsub|numpat", 2, "pubsub loading stale", (0, 0, 0), "", "", ("pubsub", "2.8.0")),
    word("pubsub|numsub", -2, "pubsub loading stale", (0, 0, 0), "", "", ("pubsub", "2.8.0")),
    word("pubsub|shardchannels", -2, "pubsub loading stale", (0, 0, 0), "", "", ("pubsub", "7.0.0")),
    word("pubsub|shardnumsub", -2, "pubsub loading stale", (0, 0, 0), "", "", ("pubsub", "7.0.0")),
    word("script|debug", 3, "noscript", (0, 0, 0), "scripting", "", ("scripting", "3.2.0")),
    word("script|exists", -3, "noscript", (0, 0, 0), "scripting", "", ("scripting", "2.6.0")),
    word("script|flush", -2, "noscript", (0, 0, 0), "scripting", "", ("scripting", "2.6.0")),
    word("script|help", 2, "loading stale", (0, 0, 0), "scripting", "", ("scripting", "5.0.0")),
    word("script|kill", 2, "noscript allow_busy", (0, 0, 0), "scripting", "", ("scripting", "2.6.0")),
    word("script|load", 3, "noscript stale", (0, 0, 0), "scripting", "", ("scripting", "2.6.0")),
    word("slowlog|get", -2, "admin loading stale", (0, 0, 0), "", "", ("server", "2.2.12")),
    word("slowlog|help", 2, "loading stale", (0, 0, 0), "", "", ("server", "6.2.0")),
    word("slowlog|len", 2, "admin loading stale", (0, 0, 0), "", "", ("server", "2.2.12")),
    word("slowlog|reset", 2, "admin loading stale", (0, 0, 0), "", "", ("server", "2.2.12")),
    word("xgroup|create", -5, "write denyoom", (2, 2, 1), "stream", "RW insert 2 0 1", ("stream", "5.0.0")),
    word("xgroup|createconsumer", 5, "write denyoom", (2, 2, 1), "stream", "RW insert 2 0 1", ("stream", "6.2.0")),
    word("xgroup|delconsumer", 5, "write", (2, 2, 1), "stream", "RW delete 2 0 1", ("stream", "5.0.0")),
    word("xgroup|destroy", 4, "write", (2, 2, 1), "stream", "RW delete 2 0 1", ("stream", "5.0.0")),
    word("xgroup|help", 2, "loading stale", (0, 0, 0), "stream", "", ("stream", "5.0.0")),
    word("xgroup|setid", -5, "write", (2, 2, 1), "stream", "RW update 2 0 1", ("stream", "5.0.0")),
    word("xinfo|consumers", 4, "readonly", (2, 2, 1), "stream", "RO access 2 0 1", ("stream", "5.0.0")),
    word("xinfo|groups", 3, "readonly", (2, 2, 1), "stream", "RO access 2 0 1", ("stream", "5.0.0")),
    word("xinfo|help", 2, "loading stale", (0, 0, 0), "stream", "", ("stream", "5.0.0")),
    word("xinfo|stream", -3, "readonly", (2, 2, 1), "stream", "RO access 2 0 1", ("stream", "5.0.0")),
];

/// Carried out as its command is.
#[allow(clippy::too_many_arguments)]
const fn word(
    name: &'static str,
    arity: i8,
    flags: &'static str,
    keys: (i8, i8, i8),
    categories: &'static str,
    key_groups: &'static str,
    facts: (&'static str, &'static str),
) -> CommandSpec {
    let command = command_of(name.as_bytes());
    let how = if is_help(name.as_bytes()) { How::Own(Server::Help) } else { command.how };
    row(name, arity, flags, keys, categories, key_groups, facts, how).subcommand_of(command)
}

const fn command_of(name: &[u8]) -> &'static CommandSpec {
    let mut at = 0;
    while at < TABLE.len() {
        if is_word_of(name, TABLE[at].name.as_bytes()) {
            return &TABLE[at];
        }
        at += 1;
    }
    panic!("a word without a command");
}

const fn is_help(name: &[u8]) -> bool {
    matches!(name, [.., b'|', b'h', b'e', b'l', b'p'])
}

/// `client|kill` is one of `client`.
const fn is_word_of(name: &[u8], command: &[u8]) -> bool {
    let mut at = 0;
    while at < command.len() {
        if at >= name.len() || name[at] != command[at] {
            return false;
        }
        at += 1;
    }
    at < name.len() && name[at] == b'|'
}

/// All words of a command.
pub fn words_of(row: &CommandSpec) -> &'static [CommandSpec] {
    let command = row.name.as_bytes();
    let start = WORDS.partition_point(|word| word.name.as_bytes() < command);
    let count = WORDS[start..].iter().take_while(|word| is_word_of(word.name.as_bytes(), command)).count();
    &WORDS[start..start + count]
}

/// The row of a request: of the command, or of its word if the command has several. An unknown word gives the command's own row.
pub fn row_of(args: Args<'_>) -> Option<&'static CommandSpec> {
    let row = find(args.get(0)?)?;
    let Some(asked) = args.get(1).filter(|_| row.has_words) else { return Some(row) };
    let is_asked = |word: &&CommandSpec| word.name.as_bytes()[row.name.len() + 1..].eq_ignore_ascii_case(asked);
    Some(words_of(row).iter().find(is_asked).unwrap_or(row))
}

/// Whether a full disk refuses a command. The node's own commands have no row, and go on.
pub(crate) fn adds_data(args: Args<'_>) -> bool {
    row_of(args).is_some_and(|row| row.may_add && !row.has_flag(Flag::MovesElement) || row.has_flag(Flag::Admin))
}

/// The row with a name as lists have it, such as `client|kill`.
pub fn named(name: &[u8]) -> Option<&'static CommandSpec> {
    let Some(at) = name.iter().position(|byte| *byte == b'|') else { return find(name) };
    words_of(find(&name[..at])?).iter().find(|word| word.name.as_bytes().eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::resp::OwnedArgs;

    #[test]
    fn each_command_with_words_has_them_and_no_other_has() {
        assert!(WORDS.is_sorted_by_key(|word| word.name));
        assert_eq!(TABLE.iter().map(|row| words_of(row).len()).sum::<usize>(), WORDS.len());
        assert!(TABLE.iter().all(|row| row.has_words != words_of(row).is_empty()));
        let name = |line: &str| {
            let mut args = OwnedArgs::default();
            line.split(' ').for_each(|word| args.push(word.as_bytes()));
            row_of(args.args()).map(|row| row.name)
        };
        assert_eq!((name("Client KILL x"), name("client nope"), name("nope kill")), (Some("client|kill"), Some("client"), None));
        assert_eq!((name("get kill"), named(b"XINFO|stream").map(|row| row.arity)), (Some("get"), Some(-3)));
    }
}
