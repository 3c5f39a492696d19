//! Commands by which operators look at the node and steer it: those that wait for other cores or for the disk.

use super::messages::be_known;
use super::output::End;
use super::responder::{Responder, SessionError};
use crate::cores::operate::tell_all;
use crate::cores::words::{OperatorQuestion, OperatorWord, Question};
use crate::server::alone::timeout_of;
use crate::server::memory::memory;
use crate::server::{debug, lolwut};
use crate::stats::facts::Facts;
use crate::stats::measure::KEEPER;
use crate::stats::times::add_times;
use ringkv_acl::user::User;
use ringkv_command::db::{CommandError, Done, SYNTAX};
use ringkv_command::table::{Action, CommandSpec, Server};
use ringkv_io::host::{Nudge, nudge};
use ringkv_wire::number::parse_f64;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Seconds that DEBUG SLEEP may take.
const SLEEP_S_MAX: f64 = 60.0;
const OLD_DUMP: &str = "ERR the dump.rdb in the data folder is not updated by this server; all writes are in its own files. Use `ringkv \
                        export FILE` for an RDB backup, and move dump.rdb away";

/// Carries out commands of this file. False: it is another one.
pub(super) async fn operate(responder: &mut Responder, what: Server, row: &CommandSpec, args: Args<'_>) -> Result<bool, SessionError> {
    let done = match what {
        Server::Monitor => monitor(responder).await?,
        Server::Slowlog => ask_log(responder, args).await?,
        Server::Latency if row.action == Action::LatencyHistogram => histogram(responder, args).await?,
        Server::Latency => ask_log(responder, args).await?,
        Server::Client if matches!(row.action, Action::ClientPause | Action::ClientUnpause) => pause(responder, args).await?,
        Server::Save | Server::Bgsave => save(responder, args).await?,
        Server::Shutdown => shut_down(responder, args).await?,
        Server::Debug => debug(responder, args).await?,
        Server::Memory => node_memory(responder, args).await?,
        Server::Lolwut => {
            let (seed, mut answer) = (responder.redis.common.io.random_u64(), responder.output.answer());
            lolwut::draw(args, seed, &mut answer)
        }
        _ => return Ok(false),
    };
    if let Err(CommandError::Reply(text)) = done {
        responder.output.answer().error(&text);
    }
    Ok(true)
}

async fn monitor(responder: &mut Responder) -> Result<Done, SessionError> {
    responder.output.give();
    let (redis, client) = (responder.redis.clone(), responder.client.clone());
    client.about.borrow_mut().is_monitor = true;
    client.conn.set_listening(true);
    redis.monitors.set(&client, true);
    // What others do from the answer on is shown.
    redis.show_scripts_of_leaders();
    be_known(&redis).await;
    responder.output.answer().ok();
    Ok(Ok(()))
}

/// SLOWLOG and LATENCY: the core that keeps them for the node answers.
async fn ask_log(responder: &mut Responder, args: Args<'_>) -> Result<Done, SessionError> {
    responder.redis.profiler.settle(&responder.client.meter);
    responder.output.give();
    let is_resp3 = responder.client.about.borrow().is_resp3;
    let shows_arguments = responder.grant().has(User::reads_everything);
    let question = OperatorQuestion::Log { words: Arc::new(args.to_owned()), is_resp3, shows_arguments };
    let told = responder.redis.ask_core(KEEPER, Question::Operator(question)).await?;
    responder.output.bytes.extend_from_slice(&told.text);
    Ok(Ok(()))
}

/// LATENCY HISTOGRAM, of all cores together.
async fn histogram(responder: &mut Responder, args: Args<'_>) -> Result<Done, SessionError> {
    responder.redis.profiler.settle(&responder.client.meter);
    responder.output.give();
    let told = responder.redis.ask_cores(Question::Operator(OperatorQuestion::Times)).await?;
    let mut all = Vec::new();
    add_times(&mut all, told.times);
    let is_asked = |name: &str| {
        let command = name.split('|').next().unwrap_or_default();
        args.len() == 2 || args.from(2).iter().any(|asked| [name, command].iter().any(|name| asked.eq_ignore_ascii_case(name.as_bytes())))
    };
    let is_tracked = responder.redis.settings.values.latency_tracking.get() != 0;
    all.retain(|(name, figure)| is_tracked && figure.calls > 0 && is_asked(name));
    all.sort_by_key(|(name, _)| *name);
    let mut answer = responder.output.answer();
    answer.map(all.len());
    for (name, figure) in all {
        answer.bulk(name.as_bytes());
        figure.put(&mut answer);
    }
    Ok(Ok(()))
}

/// CLIENT PAUSE and UNPAUSE. Clients of all cores have stopped when it answers.
async fn pause(responder: &mut Responder, args: Args<'_>) -> Result<Done, SessionError> {
    let word = if args.is(1, "unpause") {
        OperatorWord::Unpause
    } else {
        if args.len() > 4 {
            return Ok(Err(SYNTAX.into()));
        }
        if args.len() == 4 && !args.is(3, "write") && !args.is(3, "all") {
            return Ok(Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()));
        }
        match timeout_of(&args[2]) {
            Ok(ms) => OperatorWord::Pause { ms, is_for_all: !args.is(3, "write") },
            Err(error) => return Ok(Err(error)),
        }
    };
    responder.output.give();
    tell_all(&responder.redis, word).await?;
    responder.output.answer().ok();
    Ok(Ok(()))
}

/// SAVE and BGSAVE. All is in the log anyway; SAVE waits until it is on the disk, too.
async fn save(responder: &mut Responder, args: Args<'_>) -> Result<Done, SessionError> {
    // After an answer of success, a backup job would copy the old file.
    if responder.redis.common.node.redis().has_redis_dump.load(Ordering::Relaxed) {
        return Ok(Err(OLD_DUMP.into()));
    }
    if args.is(0, "bgsave") {
        if args.len() > 2 || args.len() == 2 && !args.is(1, "schedule") {
            return Ok(Err(SYNTAX.into()));
        }
        responder.output.answer().status("Background saving started");
        return Ok(Ok(()));
    }
    responder.output.give();
    responder.redis.ask_cores(Question::Operator(OperatorQuestion::Save)).await?;
    responder.output.answer().ok();
    Ok(Ok(()))
}

/// SHUTDOWN: the process ends as after SIGTERM. Its data is on disk with SAVE, and with NOSAVE, too.
async fn shut_down(responder: &mut Responder, args: Args<'_>) -> Result<Done, SessionError> {
    let is_said = |word: &str| (1..args.len()).any(|at| args.is(at, word));
    let known = ["nosave", "save", "now", "force", "abort"];
    let is_odd = (1..args.len()).any(|at| !known.iter().any(|word| args.is(at, word)));
    if is_odd || is_said("abort") && args.len() > 2 || is_said("save") && is_said("nosave") {
        return Ok(Err(SYNTAX.into()));
    }
    if is_said("abort") {
        return Ok(Err("ERR No shutdown in progress.".into()));
    }
    responder.output.give();
    responder.redis.ask_cores(Question::Operator(OperatorQuestion::Save)).await?;
    match nudge(std::process::id(), Nudge::Terminate) {
        Ok(()) => responder.output.end = Some(End::Done),
        Err(error) => return Ok(Err(format!("ERR the node cannot end itself: {error}").into())),
    }
    Ok(Ok(()))
}

/// The words of MEMORY about the whole node.
async fn node_memory(responder: &mut Responder, args: Args<'_>) -> Result<Done, SessionError> {
    responder.output.give();
    let redis = responder.redis.clone();
    let mut all = OwnedArgs::default();
    ["client", "list"].into_iter().for_each(|word| all.push(word.as_bytes()));
    let lines = redis.ask_cores(Question::Clients(Arc::new(all))).await?.text;
    let bytes = |word: &str| word.strip_prefix("tot-mem=").and_then(|text| text.parse::<u64>().ok());
    let clients = String::from_utf8_lossy(&lines).split_whitespace().filter_map(bytes).sum();
    let mut facts = Facts::default();
    if args.is(1, "stats") {
        redis.ask_cores(Question::Facts { needs_sizes: true }).await?.facts.iter().for_each(|of_core| facts.add(of_core));
    }
    Ok(memory(&redis, args, &facts, clients, &mut responder.output.answer()))
}

async fn debug(responder: &mut Responder, args: Args<'_>) -> Result<Done, SessionError> {
    if args.is(1, "sleep") && args.len() == 3 {
        let pause = Duration::from_secs_f64(parse_f64(&args[2]).unwrap_or(0.0).clamp(0.0, SLEEP_S_MAX));
        responder.output.give();
        responder.redis.common.io.sleep(pause).await;
        // It stands for a command that keeps the core busy for so long.
        responder.client.meter.add(pause);
        responder.output.answer().ok();
    } else if args.is(1, "reload") || args.is(1, "loadaof") && args.len() == 2 {
        responder.output.give();
        responder.redis.ask_cores(Question::Operator(OperatorQuestion::Save)).await?;
        responder.output.answer().ok();
    } else {
        return Ok(debug::at_once(args, &mut responder.output.answer()));
    }
    Ok(Ok(()))
}
