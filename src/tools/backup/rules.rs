//! Spreads a database by the rules of its backup, over the partitions that the cluster has now.

use super::calls::{Home, ask, data, is_transient, says};
use super::{Job, say};
use ringkv_client::{Client, Data};
use ringkv_spread::map::{KeyMap, Kind, QUEUE_PREFIXES, Rule};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A move that stands still for so many looks is not waited for.
const LOOKS_MAX: u32 = 3_000;

/// None: the node does not tell this user.
pub(super) fn map_of(client: &mut Client, number: u8) -> Result<Option<KeyMap>, String> {
    let answer = ask(client, &Home::Database(number), &[b"database", b"map", number.to_string().as_bytes()])?;
    Ok(if let Ok(Data::Bytes(map)) = answer { KeyMap::decode(&map).ok() } else { None })
}

/// A database that has keys or rules of its own stays as it is, unless the rules are `asked` for.
pub(super) fn restore(job: &mut Job<'_>, client: &mut Client, number: u8, rules: &[Rule], is_asked: bool) -> Result<(), String> {
    let (home, map) = (Home::Database(number), map_of(client, number)?);
    if map.as_ref().is_some_and(|map| rules.iter().all(|rule| map.target().rules().contains(rule))) {
        return Ok(());
    }
    let is_new = map.is_some_and(|map| map.is_plain()) && ask(client, &home, &[b"randomkey"])? == Ok(Data::Null);
    if !is_new && !is_asked {
        job.tally.rules_not_asked |= 1 << number;
    } else if let Err(why) = apply(client, number, rules) {
        job.fail(&format!("the spreading of {home}"), why);
    }
    Ok(())
}

fn apply(client: &mut Client, number: u8, rules: &[Rule]) -> Result<(), String> {
    // A spread brings the rules of queues in the same move. A rule that gathers counts only beside another one.
    let has_queues = QUEUE_PREFIXES.iter().all(|queue| rules.iter().any(|rule| rule.prefix == *queue));
    for (kind, word) in [(Kind::Spread, "spread"), (Kind::Together, "together"), (Kind::Home, "gather")] {
        for rule in rules.iter().filter(|rule| rule.kind == kind) {
            if !map_at_rest(client, number)?.target().rules().contains(rule) {
                let index = number.to_string();
                let mut words = vec![b"database", word.as_bytes(), index.as_bytes(), &rule.prefix];
                words.extend((kind == Kind::Spread && !has_queues).then_some(&b"only"[..]));
                give_rule(client, &Home::Database(number), &words)?;
            }
        }
    }
    map_at_rest(client, number).map(drop)
}

/// The cluster waits a while for a node that is down before it refuses a rule. That refusal is final here, so that the keys follow.
fn give_rule(client: &mut Client, home: &Home, words: &[&[u8]]) -> Result<(), String> {
    match client.command(home.call(words)).and_then(data) {
        Err(error) if is_transient(&error) && !says(&error, "from every node") => ask(client, home, words)?.map(drop).map_err(say),
        given => given.map(drop).map_err(say),
    }
}

fn map_at_rest(client: &mut Client, number: u8) -> Result<KeyMap, String> {
    let (mut last, mut looks) = (None, 0);
    while looks < LOOKS_MAX {
        let map = map_of(client, number)?.ok_or("it needs the command DATABASE")?;
        if !map.is_moving() {
            return Ok(map);
        }
        looks = if last.as_ref() == Some(&map) { looks + 1 } else { 0 };
        last = Some(map);
        ringkv_io::host::sleep(LOOK_EVERY);
    }
    Err(format!("its keys do not move; `ringkv database show {number}` says why"))
}
