//! What clients ask about the server, the commands and themselves: INFO, CONFIG, COMMAND, CLIENT and the like. Libraries read parts of it
//! before they begin, so the names are those of Redis.

pub(crate) mod alone;
pub(crate) mod clients;
mod commands;
pub(crate) mod config;
pub(crate) mod debug;
pub(crate) mod info;
pub(crate) mod lolwut;
pub(crate) mod memory;

pub(crate) use clients::{Who, in_order};
pub(crate) use commands::command;
use ringkv_command::db::{CommandError, Done, SYNTAX};
use ringkv_command::table::{Action, Server};
use ringkv_wire::resp::{Answer, Args};

pub(crate) fn unknown_word(args: Args<'_>) -> CommandError {
    let (command, word) = (args[0].to_ascii_uppercase(), args[1].escape_ascii());
    format!("ERR unknown subcommand '{word}'. Try {} HELP.", command.escape_ascii()).into()
}

/// A word as errors show it: 128 bytes, and nothing behind a zero.
pub(crate) fn cut(word: &[u8]) -> String {
    let end = word.iter().take(128).position(|byte| *byte == 0).unwrap_or(word.len().min(128));
    String::from_utf8_lossy(&word[..end]).into_owned()
}

/// TIME: seconds since 1970, and microseconds of the next one.
pub(crate) fn time(now_us: u64, answer: &mut Answer<'_>) {
    answer.array(2);
    answer.bulk((now_us / 1_000_000).to_string().as_bytes());
    answer.bulk((now_us % 1_000_000).to_string().as_bytes());
}

/// ROLE, with the address of the master and the state of the link to it.
pub(crate) fn role_of_replica((host, port): (&str, u16), state: &str, answer: &mut Answer<'_>) {
    answer.array(5);
    answer.bulk(b"slave");
    answer.bulk(host.as_bytes());
    answer.int(port.into());
    answer.bulk(state.as_bytes());
    answer.int(if state == "connected" { 0 } else { -1 });
}

/// Commands that answer at once and need nothing but their arguments.
pub(crate) fn small_talk(what: Server, action: Action, args: Args<'_>, now_ms: u64, answer: &mut Answer<'_>) -> Done {
    match (what, action) {
        (Server::Echo, _) => answer.bulk(&args[1]),
        (Server::Role, _) => {
            answer.array(3);
            answer.bulk(b"master");
            answer.int(0);
            answer.array(0);
        }
        // All is on disk at any time.
        (Server::Lastsave, _) => answer.int((now_ms / 1000) as i64),
        (Server::Bgrewriteaof, _) => answer.status("Background append only file rewriting started"),
        (_, Action::Replicaof) => return alone::replicaof(args, answer),
        (_, Action::Sync) => return alone::replicate(),
        (_, Action::Failover) => return alone::failover(args),
        (Server::Cluster, _) => return alone::cluster(),
        (Server::Module, _) => return alone::module(args, answer),
        _ => return Err(SYNTAX.into()),
    }
    Ok(())
}
