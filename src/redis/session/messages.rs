//! SUBSCRIBE and its kin.

use super::output::Output;
use crate::Redis;
use crate::client::rights::has_channel;
use crate::client::{About, Client, Topic};
use crate::cores::words::Question;
use crate::pubsub::events::Subject;
use crate::pubsub::post::GATEWAY;
use crate::pubsub::subscriptions::Scope;
use ringkv_command::db::Done;
use ringkv_command::keys::glob;
use ringkv_wire::resp::Args;
use std::rc::Rc;

/// A command with more names lets other clients go on in between.
const NAMES_AT_ONCE: usize = 1024;

pub(super) async fn subscribe(redis: &Rc<Redis>, client: &Rc<Client>, output: &mut Output, args: Args<'_>, kind: Topic) {
    if let Err(why) = args.from(1).iter().filter(|_| kind == Topic::Pattern).try_for_each(glob::check) {
        return output.answer().error(why);
    }
    client.answers_by_push.set(true);
    for name in args.from(1).iter() {
        client.about.borrow_mut().names(kind).insert(name.to_vec());
        redis.channels.listen_to(client, kind, name);
        tell_count(client, output, kind.word(false), Some(name), kind);
        yield_within(redis, args).await;
    }
    // The client receives all that is published once it has its reply.
    if redis.has_databases_elsewhere() {
        let _ = Box::pin(redis.ask_core(GATEWAY, Question::Announced)).await;
    }
    redis.ask_others(Question::Nothing).await;
}

/// Called between the names of a command. If they are many, other clients go on when the slice is over.
pub(crate) async fn yield_within(redis: &Rc<Redis>, args: Args<'_>) {
    if args.len() > NAMES_AT_ONCE && redis.common.io.slice_is_over() {
        redis.common.io.yield_now().await;
    }
}

/// Waits until all cores and nodes know of a new tracking client or monitor.
pub(super) async fn be_known(redis: &Rc<Redis>) {
    redis.ask_nodes(None, Question::Nothing).await;
    redis.ask_others(Question::Nothing).await;
}

pub(super) fn unsubscribe(redis: &Rc<Redis>, client: &Rc<Client>, output: &mut Output, args: Args<'_>, kind: Topic) {
    client.answers_by_push.set(true);
    let all = if args.len() == 1 { client.about.borrow_mut().names(kind).clone() } else { Default::default() };
    let named: Vec<Vec<u8>> = args.from(1).iter().map(<[u8]>::to_vec).collect();
    let names: Vec<Option<Vec<u8>>> = match (named.is_empty(), all.is_empty()) {
        (false, _) => named.into_iter().map(Some).collect(),
        (true, false) => all.into_iter().map(Some).collect(),
        (true, true) => vec![None],
    };
    for name in names {
        if let Some(name) = &name {
            client.about.borrow_mut().names(kind).remove(name);
            redis.channels.stop_listening(client, kind, name);
        }
        tell_count(client, output, kind.word(true), name.as_deref(), kind);
    }
}

/// Answers with how many names the client listens to. Sharded channels are counted apart.
fn tell_count(client: &Rc<Client>, output: &mut Output, word: &[u8], name: Option<&[u8]>, kind: Topic) {
    let count = {
        let about = client.about.borrow();
        if kind == Topic::Shard { about.shard_channels.len() } else { about.channels.len() + about.patterns.len() }
    };
    let mut answer = output.answer();
    answer.push(3);
    answer.bulk(word);
    answer.bulk_or_null(name);
    answer.count(count);
}

/// Ends its part in messages and in MONITOR.
pub(super) fn stop_listening(redis: &Rc<Redis>, client: &Rc<Client>) {
    if redis.monitors.has(client) {
        redis.monitors.set(client, false);
        redis.show_scripts_of_leaders();
    }
    redis.tracking.set_caching(client.about.borrow().id, false);
    let names = client.about.borrow().all_names();
    names.iter().for_each(|(kind, name)| redis.channels.stop_listening(client, *kind, name));
}

/// A client of Redis Cluster asks every master and replica and adds up the answers, so it gets only the counts of its address.
pub(super) fn pubsub(redis: &Rc<Redis>, client: &Client, output: &mut Output, args: Args<'_>) -> Done {
    let About { port, is_at_replica_port, user, .. } = *client.about.borrow();
    let scope = match (port.is_for_cluster_clients(), is_at_replica_port) {
        (false, _) => Scope::Cluster,
        (true, true) => Scope::ReplicaPort,
        (true, false) => Scope::OtherPorts,
    };
    let table = redis.channels.table.borrow();
    let kind = if args.is(1, "shardchannels") || args.is(1, "shardnumsub") { Topic::Shard } else { Topic::Channel };
    let mut answer = output.answer();
    if (args.is(1, "channels") || args.is(1, "shardchannels")) && args.len() <= 3 {
        args.get(2).map_or(Ok(()), glob::check)?;
        let matches = |name: &&[u8]| args.get(2).is_none_or(|pattern| glob::fits(pattern, name));
        let is_shown = |name: &&[u8]| {
            redis.common.grant(user).has(|user| has_channel(user, kind, name))
                && Subject::of(name, b"").is_none_or(|subject| subject.is_shown_to(&redis.common, user))
        };
        let names: Vec<_> = table.names(kind, scope).map(|(name, _)| name).filter(matches).filter(is_shown).collect();
        answer.array(names.len());
        for name in names {
            answer.bulk(name);
        }
    } else if args.is(1, "numsub") || args.is(1, "shardnumsub") {
        answer.array(2 * (args.len() - 2));
        for name in args.from(2).iter() {
            answer.bulk(name);
            answer.count(table.count(kind, name, scope));
        }
    } else if args.is(1, "numpat") && args.len() == 2 {
        answer.count(table.total(Topic::Pattern, scope));
    } else {
        return Err(format!("ERR unknown subcommand '{}'. Try PUBSUB HELP.", args[1].escape_ascii()).into());
    }
    Ok(())
}
