//! Passes on the words of a leader, and waits until messages have reached their subscribers.

use super::{HOST, Host};
use crate::Redis;
use crate::client::Topic;
use crate::cores::words::{News, OperatorWord, Question, Word};
use crate::pubsub::flow::Flow;
use ringkv_runtime::conn::Conn;
use ringkv_runtime::flow::account::Stage;
use ringkv_runtime::flow::receipt::Receipt;
use std::rc::Rc;

impl Host for Redis {
    fn pass_on(self: Rc<Redis>, word: Word) {
        match word {
            Word::Message { kind, ref channel, ref text } => {
                let peers = self.channels.deliver(kind, channel, text, Receipt::FULFILLED).peers;
                self.post.send(peers, &word);
            }
            Word::Cached(News::Changed { keys, by }) => self.tracking.broadcast(None, keys, by, Receipt::FULFILLED),
            Word::Cached(News::ChangedIn { volume, keys, by }) => self.tracking.broadcast(Some(volume), keys, by, Receipt::FULFILLED),
            Word::Operator(OperatorWord::Command(line)) => self.monitors.spread_line(&line),
            word => {
                self.post.count_sent(&word);
                self.post.send(self.common.other_cores(), &Word::For(None, Box::new(word.clone())));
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

    fn flow(&self) -> Rc<Flow> {
        self.post.own_flow.clone()
    }

    fn regulate(self: Rc<Redis>) {
        self.start_backpressure();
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
    /// acknowledged messages keep their order. It also waits for congested receivers, and `publisher` counts as slowed meanwhile.
    pub(crate) async fn deliver_published(self: &Rc<Redis>, publisher: Option<&Conn>) {
        let (channels, published) = (&self.channels, self.channels.published.get());
        let (bytes, host) = ((published - channels.delivered.get()) as usize, self.host().unwrap_or_else(|| self.clone()));
        if let Some(receipt) = channels.last_held() {
            host.call_visitors().await;
            if receipt.fulfilled(&self.common.engine).await.is_err() {
                return channels.drop_uncommitted();
            }
            channels.send_held();
        }
        host.await_acks().await;
        channels.delivered.update(|delivered| delivered.max(published));
        let room = host.post.own_flow.until(|window| window.may_reply(bytes));
        match publisher {
            Some(conn) => _ = conn.slowed(Stage::Message, room).await,
            None => room.await,
        }
    }

    /// Waits until all cores and visitors have taken the words that this core has sent so far.
    pub(super) async fn await_acks(&self) {
        let (unacknowledged, position) = (&self.post.unacknowledged, self.post.own_flow.window().position());
        let cores: Vec<usize> = self.common.other_cores().filter(|core| unacknowledged.borrow().contains_key(core)).collect();
        let ticket = self.ask(&cores, &Question::Delivered);
        self.await_visitors().await;
        self.answers(ticket).await;
        unacknowledged.borrow_mut().retain(|_, last| *last > position);
        self.post.own_flow.update(|window| window.acknowledge(position));
    }

    /// At a leader: how many bytes of messages, and how many new scripts, it has told others of.
    pub(crate) fn told(&self) -> (u64, u64) {
        (self.channels.published.get(), self.learned.get())
    }

    /// Waits until they have what was told since `before`. A client may call its script by hash at another partition next.
    pub(crate) async fn settle_told(self: &Rc<Redis>, before: (u64, u64)) {
        if before.0 != self.told().0 {
            self.deliver_published(None).await;
        }
        if before.1 != self.told().1 {
            self.ask_others(Question::PassedOn).await;
        }
    }
}
