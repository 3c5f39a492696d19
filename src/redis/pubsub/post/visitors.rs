//! The streams that cores of other nodes have opened to this one.

use super::{Frame, VISITORS_FROM};
use crate::Redis;
use crate::client::is_client_of;
use crate::cores::words::{News, Question, Word};
use ringkv_io::Class;
use ringkv_io::signal::{Signal, race};
use ringkv_keyspace::outgoing::{Outgoing, receive_message};
use ringkv_peers::stream::Stream;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// A visitor that has so many bytes waiting misses messages, and is told so.
const WAITING_BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
struct Visitor {
    node: u64,
    out: Outgoing,
    /// The words that were sent, and those that it has taken. After the end of its stream, that is all.
    sent: Cell<u64>,
    taken: Cell<u64>,
    has_missed: Cell<bool>,
    changed: Signal,
}

#[derive(Default)]
pub(super) struct Visitors {
    all: RefCell<BTreeMap<usize, Rc<Visitor>>>,
    count: Cell<usize>,
}

impl Visitor {
    fn send(&self, word: Word) -> bool {
        let is_full = self.out.waiting_bytes() > WAITING_BYTES_MAX;
        if !self.has_missed.replace(is_full) || !is_full {
            self.sent.update(|sent| sent + 1);
            self.out.send(&Frame::Word(if is_full { Word::Missed } else { word }));
        }
        !is_full
    }
}

impl Visitors {
    /// Sends a word to one visitor, or to all that it may concern. False: it was lost.
    pub(super) fn send(&self, to: Option<usize>, word: Word) -> bool {
        let all = self.all.borrow();
        if let Some(to) = to {
            return all.get(&to).is_some_and(|visitor| visitor.send(word));
        }
        let is_meant = |visitor: &&Rc<Visitor>| match &word {
            Word::Cached(News::Read { clients, .. }) => clients.iter().any(|id| is_client_of(*id, visitor.node)),
            _ => true,
        };
        for visitor in all.values().filter(is_meant) {
            visitor.send(word.clone());
        }
        true
    }
}

impl Redis {
    /// Serves a visitor until its stream ends.
    pub(crate) async fn serve_visitor(self: Rc<Redis>, node: u64, mut stream: Stream) {
        let (visitors, common, socket) = (&self.post.visitors, &self.common, stream.socket.clone());
        let number = VISITORS_FROM + visitors.count.replace(visitors.count.get() + 1) * common.mailbox.cores() + usize::from(common.core());
        let visitor = Rc::new(Visitor { node, ..Visitor::default() });
        visitors.all.borrow_mut().insert(number, visitor.clone());
        if common.is_closing() {
            visitor.out.send(&Frame::Bye);
        }
        let tell_cores = |word: Word| {
            Word::From(number, Box::new(word.clone())).tell_others(common);
            self.hear(number, word);
        };
        let receiving = async {
            loop {
                match receive_message(&mut stream).await {
                    Some(Frame::Word(word)) => tell_cores(word),
                    Some(Frame::Ask(ticket, question)) => self.answer_visitor(visitor.clone(), ticket, question),
                    Some(Frame::Taken(count)) => {
                        visitor.taken.set(count);
                        visitor.changed.raise();
                    }
                    _ => return,
                }
            }
        };
        race(receiving, visitor.out.keep_sending(&common.io, &socket)).await;
        visitors.all.borrow_mut().remove(&number);
        visitor.taken.set(u64::MAX);
        visitor.changed.raise();
        tell_cores(Word::Left);
    }

    fn answer_visitor(self: &Rc<Redis>, visitor: Rc<Visitor>, ticket: u64, question: Question) {
        let redis = self.clone();
        drop(self.common.io.spawn(Class::Foreground, async move {
            visitor.out.send(&Frame::Told(ticket, redis.ask_cores(question).await.unwrap_or_default()));
        }));
    }

    /// Waits until this core's visitors have taken the words that were sent so far.
    pub async fn await_visitors(&self) {
        let is_behind = |visitor: &&Rc<Visitor>| visitor.taken.get() < visitor.sent.get();
        let behind: Vec<_> = self.post.visitors.all.borrow().values().filter(is_behind).map(|it| (it.clone(), it.sent.get())).collect();
        for (visitor, sent) in behind {
            visitor.changed.until(|| visitor.taken.get() >= sent).await;
        }
    }

    /// This node stops cleanly, so the subscribers of other nodes can stay.
    pub fn say_bye(&self) {
        self.post.visitors.all.borrow().values().for_each(|visitor| visitor.out.send(&Frame::Bye));
    }
}
