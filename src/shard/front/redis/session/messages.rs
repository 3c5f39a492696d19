//! SUBSCRIBE and its kin.

use super::Session;
use crate::front::redis::client::Topic;
use crate::front::redis::words::Question;
use ringkv_command::db::Done;
use ringkv_command::glob;
use ringkv_command::table::Action;
use ringkv_wire::resp::Args;

/// A command with more names lets other clients go on in between.
const NAMES_AT_ONCE: usize = 1024;

impl Session {
    /// The answer is whole, or the client waits: messages that came meanwhile follow.
    pub(super) fn end_answer(&mut self) {
        let (receipt, mut pushed) = self.client.end_answer();
        self.needed = self.needed.and(receipt);
        self.out.append(&mut pushed);
        // CLIENT CACHING is about one command, or one transaction.
        if self.client.names_kept.get()
            && self.queue.is_none()
            && self.client.last_command.get().is_none_or(|row| row.action != Action::ClientCaching)
        {
            self.client.names_kept.set(false);
        }
    }

    pub(super) async fn subscribe(&mut self, args: Args<'_>, kind: Topic) {
        let (shard, client) = (self.shard.clone(), self.client.clone());
        if let Err(why) = args.from(1).iter().filter(|_| kind == Topic::Pattern).try_for_each(glob::check) {
            return self.answer().error(why);
        }
        client.answers_by_push.set(true);
        for name in args.from(1).iter() {
            client.about.borrow_mut().names(kind).insert(name.to_vec());
            shard.redis.channels.listen_to(&client, kind, name);
            self.tell_count(kind.word(false), Some(name), kind);
            self.yield_within(args).await;
        }
        self.be_known().await;
    }

    /// Called between the names of a command. If they are many, other clients go on when the slice is over.
    pub(super) async fn yield_within(&self, args: Args<'_>) {
        if args.len() > NAMES_AT_ONCE && self.shard.common.io.slice_is_over() {
            self.shard.common.io.yield_now().await;
        }
    }

    /// Waits until the other cores know to what this client listens: it hears all that is sent once it has its answer.
    pub(super) async fn be_known(&self) {
        self.shard.redis.ask_others(Question::Nothing).await;
    }

    pub(super) fn unsubscribe(&mut self, args: Args<'_>, kind: Topic) {
        let (shard, client) = (self.shard.clone(), self.client.clone());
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
                shard.redis.channels.stop_listening(&client, kind, name);
            }
            self.tell_count(kind.word(true), name.as_deref(), kind);
        }
    }

    /// Answers with how many names the client listens to. Sharded channels are counted apart.
    fn tell_count(&mut self, word: &[u8], name: Option<&[u8]>, kind: Topic) {
        let count = {
            let about = self.client.about.borrow();
            if kind == Topic::Shard { about.shard_channels.len() } else { about.channels.len() + about.patterns.len() }
        };
        let mut answer = self.answer();
        answer.push(3);
        answer.bulk(word);
        answer.bulk_or_null(name);
        answer.count(count);
    }

    /// Ends its part in messages and in MONITOR.
    pub(super) fn stop_listening(&self) {
        self.shard.redis.monitors.set(&self.client, false);
        let names = self.client.about.borrow().all_names();
        names.iter().for_each(|(kind, name)| self.shard.redis.channels.stop_listening(&self.client, *kind, name));
    }

    pub(super) fn pubsub(&mut self, args: Args<'_>) -> Done {
        let shard = self.shard.clone();
        let channels = &shard.redis.channels;
        let kind = if args.is(1, "shardchannels") || args.is(1, "shardnumsub") { Topic::Shard } else { Topic::Channel };
        let mut answer = self.answer();
        if (args.is(1, "channels") || args.is(1, "shardchannels")) && args.len() <= 3 {
            args.get(2).map_or(Ok(()), glob::check)?;
            let active = channels.active_as(kind, args.get(2));
            answer.array(active.len());
            active.keys().for_each(|name| answer.bulk(name));
        } else if args.is(1, "numsub") || args.is(1, "shardnumsub") {
            let active = channels.active_as(kind, None);
            answer.array(2 * (args.len() - 2));
            for name in args.from(2).iter() {
                answer.bulk(name);
                answer.count(active.get(name).copied().unwrap_or(0));
            }
        } else if args.is(1, "numpat") && args.len() == 2 {
            answer.count(channels.patterns());
        } else {
            return Err(format!("ERR unknown subcommand '{}'. Try PUBSUB HELP.", args[1].escape_ascii()).into());
        }
        Ok(())
    }
}
