//! The command `DATABASE`, which spreads a database or gathers it, and what `INFO` says about that. Core 0 answers it, or the first
//! group of a cluster.

use crate::Redis;
use crate::cores::words::Question;
use crate::stats::facts::Facts;
use ringkv_base::limits::DATABASES;
use ringkv_command::db::{CommandError, Done};
use ringkv_engine::EngineError;
use ringkv_io::Boxed;
use ringkv_keyspace::crossing::commands::number_of;
use ringkv_keyspace::parts::Parts;
use ringkv_keyspace::places::PLACES;
use ringkv_spread::map::{KeyMap, Kind, Rule};
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::rc::Rc;
use std::time::Duration;

static ALL: Rule = Rule { kind: Kind::Spread, prefix: Vec::new() };
const USAGE: &str = "ERR try DATABASE SPREAD index [prefix [ONLY]], TOGETHER index prefix, GATHER index [prefix], or SHOW [index]";
/// How long the setting `spread` waits before it tries again in a cluster.
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Returns the reply, which is the same in both versions of RESP.
pub(crate) async fn database_command(redis: &Rc<Redis>, args: Args<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    let answer = &mut Answer { out: &mut out, is_resp3: false };
    let done = if args.is(1, "show") && args.len() <= 3 {
        show(redis, args, answer).await
    } else if args.is(1, "map") && args.len() == 3 {
        show_map(redis, &args[2], answer)
    } else {
        change(redis, args).await.map(|()| answer.ok())
    };
    if let Err(CommandError::Reply(text)) = done {
        answer.error(&text);
    }
    out
}

async fn change(redis: &Rc<Redis>, args: Args<'_>) -> Done {
    let is_only = args.len() == 5 && args.is(4, "only");
    let kind = match args.len() - usize::from(is_only) {
        3 | 4 if args.is(1, "spread") => Kind::Spread,
        3 | 4 if args.is(1, "gather") && !is_only => Kind::Home,
        4 if args.is(1, "together") && !is_only => Kind::Together,
        _ => return Err(USAGE.into()),
    };
    let number = number_of(&args[2])?;
    if redis.common.node.redis().is_merging(number) {
        return Err(format!("ERR a namespace stands behind database {number}, and uses all cores already").into());
    }
    let rule = Rule { kind, prefix: args.get(3).unwrap_or_default().to_vec() };
    redis.crossing.change(volume_of(redis, number), Some(&rule), !is_only).await.map_err(|stop| stop.text().into())
}

fn volume_of(redis: &Redis, number: u8) -> u8 {
    redis.databases.volumes().of(number).expect("the number was checked")
}

/// The setting `spread`: spreads those of its databases that have no keys and never had a rule.
pub fn spread_new_databases(redis: &Rc<Redis>) -> Boxed<'_, Result<(), EngineError>> {
    Box::pin(async move {
        for number in redis.common.node.redis().spread.iter().copied() {
            let volume = volume_of(redis, number);
            if redis.databases.map(volume).epoch > 0 {
                continue;
            }
            let why = if redis.crossing.clone().page(volume, 0..PLACES, 1).await? == (Vec::new(), None) {
                redis.crossing.change(volume, Some(&ALL), true).await.err().map(|stop| stop.text())
            } else {
                Some(format!("it is in use already; run `ringkv database spread {number}`"))
            };
            if let Some(why) = why {
                redis.common.node.warn(&format!("the setting `spread` leaves database {number} on one core: {why}"));
            }
        }
        Ok(())
    })
}

/// The same at the leader of a cluster's first group. Clients do not wait for it there, so it also spreads databases that have keys.
pub fn spread_in_cluster(redis: Rc<Redis>) -> Boxed<'static, ()> {
    Box::pin(async move {
        for number in redis.common.node.redis().spread.iter().copied().filter(|_| !redis.is_other_group()) {
            let mut has_warned = false;
            while redis.databases.map(volume_of(&redis, number)).epoch == 0
                && !redis.common.is_ending()
                && let Err(stop) = redis.crossing.change(volume_of(&redis, number), Some(&ALL), true).await
            {
                if !std::mem::replace(&mut has_warned, true) {
                    redis.common.node.warn(&format!("the setting `spread` cannot spread database {number} yet: {}", stop.text()));
                }
                redis.common.io.sleep(AGAIN_AFTER).await;
            }
        }
    })
}

/// A prefix as one word that means nothing to a shell or to a parser of INFO. Other bytes are written as in a URL.
fn shown(prefix: &[u8]) -> String {
    let show = |byte: &u8| {
        if byte.is_ascii_alphanumeric() || b":._-/*".contains(byte) { char::from(*byte).to_string() } else { format!("%{byte:02X}") }
    };
    prefix.iter().map(show).collect()
}

/// For `ringkv restore`, which sends the keys of each partition together.
fn show_map(redis: &Redis, number: &[u8], answer: &mut Answer<'_>) -> Done {
    let mut map = Vec::new();
    redis.databases.map(volume_of(redis, number_of(number)?)).encode(&mut map);
    answer.bulk(&map);
    Ok(())
}

fn state_of(map: &KeyMap) -> &'static str {
    match (map.is_moving(), map.is_plain()) {
        (true, _) => "moving",
        (false, true) => "gathered",
        (false, false) => "spread",
    }
}

/// Lines of a name, a colon and a value. An empty line stands between two databases.
async fn show(redis: &Rc<Redis>, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    let only = args.get(2).map(number_of).transpose()?;
    // The maps come first: a move may end while the keys are counted.
    let maps: Vec<_> = (0..DATABASES).map(|number| volume_of(redis, number)).map(|volume| (volume, redis.databases.map(volume))).collect();
    let mut facts = Facts::default();
    let cores = Box::pin(redis.ask_cores(Question::Facts { needs_sizes: false })).await.map_err(|error| format!("ERR {error}"))?.facts;
    cores.iter().for_each(|of_core| facts.add(of_core));
    let mut text = String::new();
    for (number, (volume, map)) in (0..DATABASES).zip(maps) {
        let keys = |facts: &Facts| facts.sizes.iter().filter(|size| size.database == u16::from(volume)).map(|size| size.keys).sum::<u64>();
        if !only.map_or(number == 0 || !map.is_plain() || keys(&facts) > 0, |only| only == number) {
            continue;
        }
        _ = writeln!(text, "{}database:{number}\nstate:{}", if text.is_empty() { "" } else { "\n" }, state_of(&map));
        if map.is_moving() {
            _ = writeln!(text, "progress:{:.1}", map.progress_percent());
            redis.crossing.trouble(volume).iter().for_each(|why| _ = writeln!(text, "trouble:{why}"));
        }
        let is_cluster = redis.databases.spans_nodes();
        for core in map.partitions().into_iter().map(|it| redis.databases.core_of_partition(it)).collect::<BTreeSet<_>>() {
            let count = cores.iter().find(|of_core| of_core.core == core).map_or("no answer".to_owned(), |it| format!("{} keys", keys(it)));
            _ = writeln!(text, "{} {core}:{count}", if is_cluster { "partition" } else { "core" });
        }
        for Rule { kind, prefix } in map.target().rules() {
            let kind = match kind {
                Kind::Spread => "spread",
                Kind::Together => "together",
                Kind::Home => "gather",
            };
            _ = writeln!(text, "rule:{kind} '{}'", shown(prefix));
        }
        for counted in facts.crossings.prefixes.iter().filter(|counted| counted.database == number) {
            _ = writeln!(text, "crossing:{} commands on '{}'", counted.commands, shown(&counted.prefix));
            if counted.is_suggested(&map) {
                _ = writeln!(text, "suggestion:ringkv database together {number} '{}'", shown(&counted.prefix));
            }
        }
        if !is_cluster && map.target().partitions().len() > 1 && map.target().partitions() != redis.databases.partitions_for(volume) {
            _ = writeln!(
                text,
                "suggestion:it was spread for another number of cores; repeat `ringkv database spread {number}` to even it out"
            );
        }
    }
    answer.bulk(text.as_bytes());
    Ok(())
}

/// The section `Spread` of INFO.
pub(crate) fn info(redis: &Redis, facts: &Facts, text: &mut String) {
    let tally = &facts.crossings;
    let commands: u64 = tally.prefixes.iter().map(|counted| counted.commands).sum();
    _ = write!(text, "crossing_commands:{commands}\r\ncrossing_conflicts:{}\r\n", tally.conflicts);
    _ = write!(text, "crossing_locks:{}\r\ncrossing_outbox_rows:{}\r\n", facts.locks, facts.outbox_rows);
    let map_of = |number| redis.databases.map(volume_of(redis, number));
    for (number, map) in (0..DATABASES).map(|number| (number, map_of(number))).filter(|(_, map)| !map.is_plain()) {
        _ = write!(text, "spread_db{number}:state={},partitions={}\r\n", state_of(&map), map.partitions().len());
    }
}
