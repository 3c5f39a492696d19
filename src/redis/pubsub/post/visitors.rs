//! The streams that cores of other nodes have opened to this one.

use super::{CONGESTED, Frame, UNCONGESTED, VISITORS_FROM, cost};
use crate::Redis;
use crate::client::is_client_of;
use crate::cores::words::{News, Question, Word};
use ringkv_io::Class;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_keyspace::messages::outgoing::{Outgoing, receive_message};
use ringkv_peers::stream::Stream;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

/// Words are encoded only while fewer bytes wait for the stream. Until then, all visitors share their payloads.
const ENCODED_BYTES_MAX: usize = 128 * 1024;
/// MONITOR slows nobody down. A visitor misses its lines while so many bytes are queued.
const MONITOR_BYTES_MAX: usize = 8 << 20;

#[derive(Default)]
struct Visitor {
    node: u64,
    out: Outgoing,
    /// The words that were sent, and those that it has taken. After the end of its stream, that is all.
    sent: Cell<u64>,
    taken: Cell<u64>,
    /// The words that a gap has replaced. They count as taken.
    dropped: Cell<u64>,
    /// The frames that follow `out`, with their sizes. The windows of the senders bound them.
    queue: RefCell<VecDeque<(Frame, usize)>>,
    queued_bytes: Cell<usize>,
    /// Reads cause some words too, such as `keymiss` events, and they never wait. Beyond this size, the visitor is told of a gap.
    queued_bytes_max: usize,
    queued: Signal,
    changed: Signal,
}

#[derive(Default)]
pub(super) struct Visitors {
    all: RefCell<BTreeMap<usize, Rc<Visitor>>>,
    count: Cell<usize>,
}

impl Visitor {
    fn send(&self, word: Word) {
        if self.queued_bytes.get() > self.queued_bytes_max {
            let dropped = self.queue.take().iter().filter(|(frame, _)| matches!(frame, Frame::Word(_))).count();
            self.dropped.update(|before| before + dropped as u64);
            self.queued_bytes.set(0);
            self.send(Word::Missed);
        }
        if !matches!(word, Word::Operator(_)) || self.queued_bytes.get() < MONITOR_BYTES_MAX {
            self.sent.update(|sent| sent + 1);
            self.enqueue(cost(&word), Frame::Word(word));
        }
    }

    fn enqueue(&self, bytes: usize, frame: Frame) {
        if self.queue.borrow().is_empty() && self.out.waiting_bytes() < ENCODED_BYTES_MAX {
            return self.out.send(&frame);
        }
        self.queue.borrow_mut().push_back((frame, bytes));
        self.queued_bytes.update(|queued| queued + bytes);
        self.queued.raise();
    }

    async fn keep_encoding(&self) {
        loop {
            self.queued.until(|| !self.queue.borrow().is_empty()).await;
            self.out.until_below(ENCODED_BYTES_MAX).await;
            let queue = &mut *self.queue.borrow_mut();
            if let Some((frame, bytes)) = queue.pop_front() {
                self.queued_bytes.update(|queued| queued - bytes);
                self.out.send(&frame);
            }
            if queue.is_empty() {
                queue.shrink_to_fit();
            }
        }
    }
}

impl Visitors {
    /// Sends a word to one visitor, or to all that it may concern.
    pub(super) fn send(&self, to: Option<usize>, word: Word) {
        let all = self.all.borrow();
        if let Some(to) = to {
            return all.get(&to).map_or((), |visitor| visitor.send(word));
        }
        let is_meant = |visitor: &&Rc<Visitor>| match &word {
            Word::Cached(News::Read { clients, .. }) => clients.iter().any(|id| is_client_of(*id, visitor.node)),
            _ => true,
        };
        for visitor in all.values().filter(is_meant) {
            visitor.send(word.clone());
        }
    }
}

impl Redis {
    /// Serves a visitor until its stream ends.
    pub(crate) async fn serve_visitor(self: Rc<Redis>, node: u64, mut stream: Stream) {
        let (visitors, common, socket) = (&self.post.visitors, &self.common, stream.socket.clone());
        let number = VISITORS_FROM + visitors.count.replace(visitors.count.get() + 1) * common.mailbox.cores() + usize::from(common.core());
        let visitor = Rc::new(Visitor { node, queued_bytes_max: 2 * common.admit.account.limit(), ..Visitor::default() });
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
                    Some(Frame::Ask(ticket @ (CONGESTED | UNCONGESTED), _)) => tell_cores(Word::Congested(ticket == CONGESTED)),
                    Some(Frame::Ask(ticket, question)) => self.answer_visitor(visitor.clone(), ticket, question),
                    Some(Frame::Taken(count)) => {
                        visitor.taken.set(count.saturating_add(visitor.dropped.get()));
                        visitor.changed.raise();
                    }
                    _ => return,
                }
            }
        };
        race(race(receiving, visitor.keep_encoding()), visitor.out.keep_sending(&common.io, &socket)).await;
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
        self.post.visitors.all.borrow().values().for_each(|visitor| visitor.enqueue(0, Frame::Bye));
    }
}
