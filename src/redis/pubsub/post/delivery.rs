//! Passes on the words of a leader, and waits until messages have reached their subscribers.

use super::{HOST, Host};
use crate::Redis;
use crate::client::Topic;
use crate::cores::words::{News, OperatorWord, Question, Word};
use ringkv_runtime::flow::receipt::Receipt;
use std::rc::Rc;

impl Host for Redis {
    fn pass_on(self: Rc<Redis>, word: Word) {
        match word {
            Word::Message { kind, channel, text } => drop(self.channels.publish_as(kind, &channel, &text, Receipt::FULFILLED)),
            Word::Cached(News::Changed { keys, by }) => self.tracking.changed(keys.to_vec(), by, Receipt::FULFILLED),
            Word::Operator(OperatorWord::Command(line)) => self.monitors.spread_line(&line),
            word => {
                for core in self.common.other_cores() {
                    Word::For(None, Box::new(word.clone())).send_message(&self.common, core);
                }
                self.hear_for(None, word);
            }
        }
    }

    fn listeners(&self, kind: Topic, channel: &[u8]) -> Option<usize> {
        Some(self.channels.listeners(kind, channel)).filter(|count| *count > 0 || !self.post.visits.has_called())
    }

    fn has_prefixes(&self) -> bool {
        self.channels.has_prefixes()
    }

    fn is_ready(self: Rc<Redis>) -> bool {
        self.begin_call()
    }
}

impl Redis {
    /// See `Word::For`.
    pub(crate) fn hear_for(self: &Rc<Redis>, visitor: Option<usize>, word: Word) {
        match (visitor, &word) {
            (Some(_), _) => {}
            (None, Word::Missed) => self.on_gap(true),
            (None, _) => self.hear(HOST, word.clone()),
        }
        self.post.visitors.send(visitor, word);
    }

    /// Waits until the messages that were published here are queued for their subscribers. Only then is a publisher answered, so
    /// acknowledged messages keep their order.
    pub(crate) async fn deliver_published(self: &Rc<Redis>) {
        let (channels, published) = (&self.channels, self.channels.published.get());
        if let Some(receipt) = channels.last_held() {
            if let Some(host) = self.host() {
                host.call_visitors().await;
            }
            if receipt.fulfilled(&self.common.engine).await.is_err() {
                return;
            }
            channels.send_held();
        }
        if let Some(host) = self.host() {
            Box::pin(host.deliver_published()).await;
        }
        let owed = channels.owed.borrow().clone();
        let cores: Vec<usize> = self.common.other_cores().filter(|core| owed.contains_key(core)).collect();
        let ticket = self.ask(&cores, &Question::Delivered);
        self.await_visitors().await;
        self.answers(ticket).await;
        channels.owed.borrow_mut().retain(|core, last| owed.get(core) != Some(last));
        channels.delivered.update(|delivered| delivered.max(published));
    }

    /// At a leader: how many messages and new scripts it has told others of.
    pub(crate) fn told(&self) -> (u64, u64) {
        (self.channels.published.get(), self.learned.get())
    }

    /// Waits until they have what was told since `before`. A client may call its script by hash at another partition next.
    pub(crate) async fn settle_told(self: &Rc<Redis>, before: (u64, u64)) {
        if before.0 != self.told().0 {
            self.deliver_published().await;
        }
        if before.1 != self.told().1 {
            self.ask_others(Question::PassedOn).await;
        }
    }
}
