//! What clients hear of commits: messages that scripts publish, events of keys, changes of keys that they keep copies of, commands of
//! scripts. Waiting clients are served. All of it is held by the commit's receipt.

use super::client::Topic;
use super::monitor::Giver;
use super::words::Word;
use crate::flow::receipt::Receipt;
use crate::front::shard::Shard;
use crate::keyspace::computed::Computed;
use crate::keyspace::database::Database;
use crate::keyspace::observer::Observer;
use ringkv_base::time::Mono;
use ringkv_command::db::{Class, Done, Event};
use ringkv_command::table::Server;
use ringkv_command::words::row_of;
use ringkv_engine::EngineError;
use ringkv_io::signal::race;
use ringkv_wire::resp::{Answer, Args};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

/// Expired keys of which clients are not told yet because of CLIENT PAUSE.
const EXPIRED_MAX: usize = 100_000;

impl Observer for Shard {
    fn committed(self: Rc<Shard>, volume: u8, Computed { writes, .. }: &Computed, receipt: Receipt) {
        let Some(database) = self.redis.databases.volume(volume) else { return };
        for shown in writes.shown.iter().flatten() {
            if let Some(row) = row_of(shown.args()) {
                self.redis.monitors.show(Giver::Script, database.number.get(), row, shown.args());
            }
        }
        for (channel, text, is_sharded) in &writes.messages {
            self.redis.channels.publish_as(if *is_sharded { Topic::Shard } else { Topic::Channel }, channel, text, receipt);
        }
        self.tell_events(database, &writes.events, receipt);
        self.redis.tracking.wrote(database, writes, receipt);
        self.serve_waiters(database, writes);
    }

    fn listeners(&self, channel: &[u8], is_sharded: bool) -> usize {
        self.redis.channels.listeners(if is_sharded { Topic::Shard } else { Topic::Channel }, channel)
    }

    fn ask(&self, volume: u8, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
        self.answer_script(self.redis.databases.volumes().number_of(volume), what, args, answer)
    }

    fn log(&self, line: &str) {
        self.node.warn(&format!("a script says: {line}"));
    }

    fn learned(&self, script: Arc<[u8]>) {
        // Clients of databases on other cores call it by its name, too.
        Word::Script { text: script, is_loaded: false }.tell_others(&self.common);
    }

    fn fetch_functions(self: Rc<Shard>) -> Pin<Box<dyn Future<Output = Result<(), EngineError>>>> {
        Box::pin(async move { self.know_functions().await })
    }
}

impl Shard {
    /// Tells clients of keys that have expired, as long as the core lives.
    pub(crate) async fn keep_telling_expired(self: Rc<Shard>) {
        while !self.is_ending() {
            self.redis.has_expired.until(|| !self.redis.expired.borrow().is_empty()).await;
            // A pause holds back what expires, too, unless that becomes too much.
            let are_few = |_: &Mono| self.redis.expired.borrow().len() < EXPIRED_MAX;
            while let Some(until) = self.redis.pause.until(self.io.now()).filter(are_few) {
                let changed = race(self.redis.pause.changed.wait(), self.redis.has_expired.wait());
                race(changed, self.io.sleep_until(until)).await;
            }
            for (volume, key) in self.redis.expired.take() {
                self.redis.tracking.changed(vec![key.clone()], 0, Receipt::FULFILLED);
                if let Some(database) = self.redis.databases.volume(volume) {
                    self.redis.waiters.of(volume).changed(&key, false);
                    self.serve_ready(database);
                    self.tell_events(database, &[Event { class: Class::Expired, name: "expired", key }], Receipt::FULFILLED);
                }
                // A million keys may expire at once.
                if self.io.slice_is_over() {
                    self.io.yield_now().await;
                }
            }
        }
    }

    fn tell_events(&self, database: &Database, events: &[Event], receipt: Receipt) {
        if events.is_empty() {
            return;
        }
        let wanted = self.redis.shared.events.borrow().clone();
        let has = |letter: char| wanted.contains(letter);
        for event in events.iter().filter(|event| has(event.class as u8 as char)) {
            if has('K') {
                let channel = [format!("__keyspace@{}__:", database.number.get()).as_bytes(), &event.key].concat();
                self.redis.channels.publish(&channel, event.name.as_bytes(), receipt);
            }
            if has('E') {
                self.redis.channels.publish(
                    format!("__keyevent@{}__:{}", database.number.get(), event.name).as_bytes(),
                    &event.key,
                    receipt,
                );
            }
        }
    }
}
