//! Notifies clients of commits: Pub/Sub messages of scripts, keyspace notifications, invalidations for client-side caching, and the
//! commands of scripts for MONITOR. It also serves blocked clients. Messages and answers wait for the commit's receipt.

use crate::Redis;
use crate::blocking::serve::{serve_all_waiters, serve_ready, serve_waiters};
use crate::client::Topic;
use crate::cores::words::Word;
use crate::functions::{answer_script, know_functions};
use crate::pubsub::events::{channel_of_event, channel_of_key};
use crate::stats::monitor::Giver;
use ringkv_base::codec::Malformed;
use ringkv_base::time::Mono;
use ringkv_command::db::{Class, Done, Event, Space, Writes};
use ringkv_command::table::Server;
use ringkv_command::table::words::row_of;
use ringkv_engine::EngineError;
use ringkv_feed::change::Mark;
use ringkv_io::Boxed;
use ringkv_io::executor::signal::race;
use ringkv_keyspace::crossing::commands::number_of;
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::execution::run::storage_error;
use ringkv_keyspace::observer::Observer;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::OwnedArgs;
use ringkv_wire::resp::{Answer, Args};
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

/// During CLIENT PAUSE or a full window, notifications are held back for at most this many expired keys.
const EXPIRED_MAX: usize = 100_000;

impl Observer for Redis {
    fn committed(self: Rc<Redis>, database: &Rc<DatabasePart>, writes: &Writes, receipt: Receipt) {
        announce(&self, database.number.get(), writes, receipt);
        self.tracking.wrote(database, writes, receipt);
        serve_waiters(&self, database, writes);
    }

    fn announced(&self, volume: u8, writes: &Writes, receipt: Receipt) {
        announce(self, self.databases.volumes().number_of(volume), writes, receipt);
    }

    fn delivered(self: Rc<Redis>, database: &Rc<DatabasePart>, writes: &Writes, by: u64, receipt: Receipt) {
        self.tracking.wrote_as(by, database.volume, writes, receipt);
        serve_waiters(&self, database, writes);
    }

    fn emptied(self: Rc<Redis>, database: &Rc<DatabasePart>) {
        serve_all_waiters(&self, database);
    }

    fn moved(&self, database: &DatabasePart, places: &Range<u64>) {
        self.tracking.moved(database.volume, places, |key| !database.owns(key));
        self.partition.waiters.send_away_if(database.index, |waiter| !waiter.keys().all(|key| database.owns(key)));
    }

    fn has_read(&self, client: u64, volume: u8, key: &[u8]) {
        self.tracking.has_read(client, volume, key);
    }

    fn is_awaited(&self, index: u16, writes: &Writes) -> bool {
        let lines = self.partition.waiters.of(index);
        !lines.is_empty() && writes.rows().iter().any(|write| write.space == Space::Keys && lines.has_line_at(&write.key))
    }

    fn deliver_messages(self: Rc<Redis>) -> Option<Boxed<'static, ()>> {
        self.channels.is_owing().then(|| Box::pin(async move { self.deliver_published(None).await }) as Boxed<'static, ()>)
    }

    fn listeners(&self, channel: &[u8], is_sharded: bool) -> usize {
        self.channels.listeners(if is_sharded { Topic::Shard } else { Topic::Channel }, channel)
    }

    fn ask(&self, volume: u8, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
        answer_script(self, self.databases.volumes().number_of(volume), what, args, answer)
    }

    fn log(&self, line: &str) {
        self.common.node.warn(&format!("a script says: {line}"));
    }

    fn learned(&self, script: Arc<[u8]>) {
        self.learned.update(|count| count + 1);
        // Clients on other cores may call the script by its hash, too.
        Word::Script { text: script, is_loaded: false }.tell_others(&self.common);
    }

    fn fetch_functions(self: Rc<Redis>) -> Pin<Box<dyn Future<Output = Result<(), EngineError>>>> {
        Box::pin(async move { know_functions(&self).await })
    }

    fn replay_own(self: Rc<Redis>, words: OwnedArgs, mark: Mark) -> Boxed<'static, Result<(), String>> {
        Box::pin(async move {
            let args = words.args();
            let reply = match [1, 2].map(|at| args.get(at).and_then(|word| number_of(word).ok())) {
                [Some(one), Some(other)] if args.is(0, "swapdb") => crate::swap::swap(&self, one, other, Some(mark)).await,
                _ if args.is(0, "function") && row_of(args).is_some_and(|row| row.takes(args.len())) => {
                    crate::functions::change_functions(&self, &words, Some(mark)).await
                }
                _ => return Err("ERR that command cannot be replayed".to_owned()),
            };
            let reply = reply.map_err(|error| storage_error(&error))?;
            reply.strip_prefix(b"-").map_or(Ok(()), |error| Err(String::from_utf8_lossy(error).trim_end().to_owned()))
        })
    }

    fn greeting(&self) -> Vec<Vec<u8>> {
        self.greet()
    }

    fn hear_group(self: Rc<Redis>, word: &[u8]) -> Result<(), Malformed> {
        self.hear_other_group(word)
    }

    fn answer_group(self: Rc<Redis>, question: Vec<u8>) -> Boxed<'static, Result<Vec<u8>, EngineError>> {
        Box::pin(self.answer_other_group(question))
    }
}

/// Publishes the messages and events of a commit in the database `number`, and shows the commands of its scripts.
#[inline]
fn announce(redis: &Redis, number: u8, writes: &Writes, receipt: Receipt) {
    for shown in writes.shown.iter().flatten() {
        if let Some(row) = row_of(shown.args()) {
            redis.monitors.show(Giver::Script, number, row, shown.args());
        }
    }
    if !writes.messages.is_empty() || !writes.events.is_empty() {
        redis.channels.for_commit(|| publish_commit(redis, number, writes, receipt));
    }
}

fn publish_commit(redis: &Redis, number: u8, writes: &Writes, receipt: Receipt) {
    for (channel, text, is_sharded) in &writes.messages {
        redis.channels.publish_as(if *is_sharded { Topic::Shard } else { Topic::Channel }, channel, text, receipt);
    }
    tell_events(redis, number, &writes.events, receipt);
}

/// Notifies clients of expired keys, until the core ends.
pub(crate) async fn keep_telling_expired(redis: &Rc<Redis>) {
    while !redis.common.is_ending() {
        redis.partition.has_expired.until(|| !redis.partition.expired.borrow().is_empty()).await;
        // CLIENT PAUSE also holds these notifications back, unless there are too many.
        let are_few = |_: &Mono| redis.partition.expired.borrow().len() < EXPIRED_MAX;
        let paused = redis.host().unwrap_or_else(|| redis.clone());
        while let Some(until) = paused.pause.until(redis.common.io.now()).filter(are_few) {
            let changed = race(paused.pause.changed.wait(), redis.partition.has_expired.wait());
            race(changed, redis.common.io.sleep_until(until)).await;
        }
        let flow = redis.post.flow();
        for (index, key) in redis.partition.expired.take() {
            race(
                flow.until(|window| !window.is_full()),
                redis.partition.has_expired.until(|| redis.partition.expired.borrow().len() >= EXPIRED_MAX),
            )
            .await;
            if let Some(database) = redis.databases.at(index) {
                redis.tracking.changed(database.volume, vec![key.clone()], 0, Receipt::FULFILLED);
                redis.partition.waiters.of(index).changed(&key, false);
                serve_ready(redis, database);
                tell_events(redis, database.number.get(), &[Event { class: Class::Expired, name: "expired", key }], Receipt::FULFILLED);
            }
            // A million keys may expire at once.
            if redis.common.io.slice_is_over() {
                redis.common.io.yield_now().await;
            }
        }
    }
}

fn tell_events(redis: &Redis, number: u8, events: &[Event], receipt: Receipt) {
    if events.is_empty() {
        return;
    }
    let wanted = redis.shared.events.borrow().clone();
    let has = |letter: char| wanted.contains(letter);
    let number = redis.common.node.redis().strict.name_of(number).unwrap_or_else(|| number.to_string());
    for event in events.iter().filter(|event| has(event.class as u8 as char)) {
        if has('K') {
            redis.channels.notify(&channel_of_key(&number, &event.key), event.name.as_bytes(), receipt);
        }
        if has('E') {
            redis.channels.notify(channel_of_event(&number, event.name).as_bytes(), &event.key, receipt);
        }
    }
}
