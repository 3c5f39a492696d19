//! A core's streams to the other nodes. It keeps them while its clients listen, and for a while after a question.
//!
//! Clients may have missed an acknowledged message (`gaps`) in these cases:
//!
//! - A node that led a group has gone without a `Bye`. Its last commits may have had messages.
//! - A node has published while this core had no stream to it, or may do so because it runs and takes no stream.
//! - This node reaches no leader.
//!
//! A node that starts calls all visitors before its first message. So its restart disconnects nobody.

use super::{Frame, HOST, Post};
use crate::Redis;
use crate::cores::words::{News, OperatorWord, Question, Told, Word};
use ringkv_base::time::Mono;
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::all;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_io::{Boxed, Class, Io};
use ringkv_keyspace::messages::outgoing::{Outgoing, receive_message};
use ringkv_peers::stream::Stream;
use ringkv_peers::watcher::LeaderWatcher;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::mailbox::Letter;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_millis(250);
const ANSWER_MAX: Duration = Duration::from_secs(4);
/// Without listening clients, a stream ends this long after the last question.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// A node still counts as a leader for this long. Its silence takes less to end its stream.
const LED_LATELY: Duration = Duration::from_secs(10);
/// How long a node that runs may take no stream.
const UNREACHED_MAX: Duration = Duration::from_secs(15);
/// Words are acknowledged after this many bytes, even if more have arrived.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// The ticket of the question that follows a gap.
const AFTER_GAP: u64 = u64::MAX;

#[derive(Default)]
struct Visit {
    out: Outgoing,
    is_up: Cell<bool>,
    /// How often its stream has ended, or could not be opened.
    failures: Cell<u64>,
    /// Clients may have listened while the node did not know of them.
    has_gap: Cell<bool>,
    led_at: Cell<Option<Mono>>,
    is_over: Cell<bool>,
    last_ticket: Cell<u64>,
    answers: RefCell<BTreeMap<u64, Option<Told>>>,
    changed: Signal,
    /// Ends the pause before the next attempt.
    called: Signal,
}

#[derive(Default)]
pub(crate) struct Visits {
    /// By node. `keep_visiting` runs while `is_kept`.
    all: RefCell<BTreeMap<u64, Rc<Visit>>>,
    is_kept: Cell<bool>,
    asked_at: Cell<Mono>,
    /// This core has called the visitors of its node: false while that is under way.
    has_called: Cell<Option<bool>>,
    call_ended: Signal,
}

impl Visits {
    pub(crate) fn tell(&self, word: Word) {
        self.send(&Frame::Word(word));
    }

    pub(super) fn send(&self, frame: &Frame) {
        self.all.borrow().values().filter(|visit| visit.is_up.get()).for_each(|visit| visit.out.send(frame));
    }

    /// Whether this core knows who listens at other nodes.
    pub(crate) fn has_called(&self) -> bool {
        self.has_called.get() == Some(true)
    }
}

impl Visit {
    /// Sends a word, if there is one, and then a question. Without a stream it waits for the next attempt if it `is_patient`.
    async fn ask(&self, io: &Io, word: Option<&Word>, question: &Question, is_patient: bool) -> Option<Told> {
        let (failures, ticket) = (self.failures.get(), self.last_ticket.replace(self.last_ticket.get() + 1));
        let has_failed = || self.failures.get() != failures || self.is_over.get();
        if is_patient {
            self.called.raise();
            self.changed.until(|| self.is_up.get() || has_failed()).await;
        }
        if !self.is_up.get() {
            self.has_gap.set(true);
            return None;
        }
        word.inspect(|word| self.out.send(&Frame::Word((*word).clone())));
        self.out.send(&Frame::Ask(ticket, question.clone()));
        self.answers.borrow_mut().insert(ticket, None);
        io.within(ANSWER_MAX, self.changed.until(|| has_failed() || self.answers.borrow()[&ticket].is_some())).await;
        self.answers.borrow_mut().remove(&ticket)?
    }
}

impl Redis {
    /// The other nodes of the cluster.
    fn other_nodes(&self) -> Vec<u64> {
        let Some(nodes) = self.lanes.as_ref().map(|lanes| &lanes.watcher.nodes) else { return Vec::new() };
        nodes.placement().iter().flat_map(|placement| &placement.nodes).copied().filter(|node| *node != nodes.me()).collect()
    }

    fn watcher(&self) -> &Rc<LeaderWatcher> {
        &self.lanes.as_ref().expect("only a cluster has other nodes").watcher
    }

    fn has_listeners(&self) -> bool {
        self.channels.has_announcements() || self.monitors.count() > 0 || self.tracking.has_clients()
    }

    fn visit(self: &Rc<Redis>, node: u64, has_gap: bool) -> Rc<Visit> {
        let (visits, io) = (&self.post.visits, &self.common.io);
        if !visits.is_kept.replace(true) {
            drop(io.spawn(Class::Foreground, self.clone().keep_visiting()));
        }
        let new = || {
            let visit = Rc::new(Visit { has_gap: Cell::new(has_gap), ..Visit::default() });
            drop(io.spawn(Class::Foreground, self.clone().keep_open(node, visit.clone())));
            visit
        };
        visits.all.borrow_mut().entry(node).or_insert_with(new).clone()
    }

    /// Tells all cores of the other nodes a word, if there is one, and then asks them. Nodes that are down are left out.
    pub(crate) fn ask_nodes<'a>(self: &'a Rc<Redis>, word: Option<Word>, question: Question) -> Boxed<'a, Told> {
        Box::pin(async move {
            self.post.visits.asked_at.set(self.common.io.now());
            let ask = async |node: u64| {
                let is_patient = self.watcher().nodes.is_alive(node) || matches!(question, Question::Visit(_));
                self.visit(node, false).ask(&self.common.io, word.as_ref(), &question, is_patient).await
            };
            let mut sum = Told::default();
            all(self.other_nodes().into_iter().map(&ask).collect()).await.into_iter().flatten().for_each(|told| sum.add(told));
            sum
        })
    }

    /// Asks all cores of all nodes.
    pub(crate) async fn ask_everybody(self: &Rc<Redis>, question: Question) -> Result<Told, EngineError> {
        let mut told = self.ask_cores(question.clone()).await?;
        told.add(self.ask_nodes(None, question).await);
        Ok(told)
    }

    /// Answers `Question::Visit`.
    pub(crate) async fn visit_now(self: &Rc<Redis>, node: u64) {
        if self.has_listeners() {
            let visit = self.visit(node, true);
            // The first attempt may have begun before that node did.
            for _ in 0..2 {
                visit.ask(&self.common.io, None, &Question::Nothing, true).await;
            }
        }
    }

    /// Begins `call_visitors`. Returns whether it is over.
    pub(crate) fn begin_call(self: &Rc<Redis>) -> bool {
        if self.lanes.is_some() && self.post.visits.has_called.get().is_none() {
            self.post.visits.has_called.set(Some(false));
            let redis = self.clone();
            drop(self.common.io.spawn(Class::Foreground, async move {
                redis.ask_nodes(None, Question::Visit(redis.watcher().nodes.me())).await;
                redis.post.visits.has_called.set(Some(true));
                redis.leaders().iter().for_each(|leader| leader.channels.send_held());
                redis.post.visits.call_ended.raise();
            }));
        }
        self.lanes.is_none() || self.post.visits.has_called()
    }

    /// Before this core's first message: waits until all who listen at other nodes have said so.
    pub(crate) async fn call_visitors(self: &Rc<Redis>) {
        self.post.visits.call_ended.until(|| self.begin_call()).await;
    }

    /// Follows the nodes and the leaders, until no visit is needed.
    fn keep_visiting(self: Rc<Redis>) -> Boxed<'static, ()> {
        Box::pin(async move {
            let (visits, io, watcher) = (&self.post.visits, &self.common.io, self.watcher());
            let leaders_now = || watcher.others().iter().chain([watcher]).map(|group| group.leader()).collect::<Vec<_>>();
            let mut leaders = leaders_now();
            while self.has_listeners() || io.now().since(visits.asked_at.get()) < IDLE_MAX {
                let nodes = self.other_nodes();
                for node in &nodes {
                    let visit = self.visit(*node, true);
                    if leaders.iter().flatten().any(|leader| leader.node == *node) {
                        visit.led_at.set(Some(io.now()));
                    }
                }
                self.end_visits(|node, visit| !nodes.contains(&node) && !visit.is_up.get());
                io.tick(LOOK_EVERY).await;
                // Only a leader knows who has read its keys.
                let before = std::mem::replace(&mut leaders, leaders_now());
                if before != leaders && self.tracking.has_clients() {
                    // A new leader may have committed writes whose invalidations were lost.
                    if leaders.iter().zip(&before).any(|(now, before)| now.is_some() && now != before) {
                        self.channels.exposure.of_change(None);
                    }
                    self.tracking.hear(News::AllVoid);
                }
                if watcher.is_down() && !watcher.has_any_leader() {
                    self.on_isolation();
                }
            }
            self.end_visits(|_, _| true);
            visits.is_kept.set(false);
        })
    }

    fn end_visits(&self, is_meant: impl Fn(u64, &Visit) -> bool) {
        for (_, visit) in self.post.visits.all.borrow_mut().extract_if(.., |node, visit| is_meant(*node, visit)) {
            visit.is_over.set(true);
            visit.changed.raise();
        }
    }

    fn keep_open(self: Rc<Redis>, node: u64, visit: Rc<Visit>) -> Boxed<'static, ()> {
        Box::pin(async move {
            let (io, nodes) = (&self.common.io, &self.watcher().nodes);
            let mut reached_at = io.now();
            while !visit.is_over.get() {
                if let Ok(stream) = nodes.visit(node).await {
                    let is_clean = self.run_visit(&visit, stream).await;
                    if !is_clean && visit.led_at.take().is_some_and(|at| io.now().since(at) < LED_LATELY) {
                        self.on_stream_gap();
                    }
                    reached_at = io.now();
                } else if !nodes.is_alive(node) {
                    reached_at = io.now();
                } else if io.now().since(reached_at) > UNREACHED_MAX {
                    self.on_stream_gap();
                    reached_at = io.now();
                }
                visit.is_up.set(false);
                visit.has_gap.set(true);
                visit.out.clear();
                visit.failures.update(|failures| failures + 1);
                visit.changed.raise();
                race(visit.called.wait(), io.sleep(RETRY)).await;
            }
        })
    }

    /// Takes a word of another node. A message is relayed to the other cores with subscribers, which are added to `cores`.
    fn take_word(self: &Rc<Redis>, word: Word, cores: &mut BTreeSet<usize>) {
        let Word::Message { kind, channel, text } = &word else { return self.hear(HOST, word) };
        let peers = self.channels.deliver(*kind, channel, text, Receipt::FULFILLED).peers;
        for core in peers.into_iter().filter(|peer| !Post::is_visitor(*peer)) {
            word.clone().send(&self.common, core);
            cores.insert(core);
        }
    }

    /// Returns when the stream ends, and whether that was planned.
    async fn run_visit(self: &Rc<Redis>, visit: &Visit, mut stream: Stream) -> bool {
        for word in self.channels.announcements().into_iter().chain([OperatorWord::Monitors { count: self.monitors.count() }.into()]) {
            visit.out.send(&Frame::Word(word));
        }
        visit.out.send(&self.post.congestion_frame());
        if visit.has_gap.take() && self.has_listeners() {
            visit.out.send(&Frame::Ask(AFTER_GAP, Question::HasCalled));
        }
        visit.is_up.set(true);
        visit.changed.raise();
        let (io, socket, mut is_clean) = (&self.common.io, stream.socket.clone(), false);
        let receiving = async {
            let (mut taken, mut told, mut bytes, mut cores) = (0, 0, 0, BTreeSet::new());
            while let Some(frame) = receive_message(&mut stream).await {
                taken += u64::from(matches!(frame, Frame::Word(_)));
                match frame {
                    Frame::Word(Word::Missed) | Frame::Told(AFTER_GAP, Told { count: 1.., .. }) => self.on_stream_gap(),
                    Frame::Word(word) => {
                        bytes += word.bytes();
                        self.take_word(word, &mut cores);
                    }
                    Frame::Told(AFTER_GAP, _) => self.hear(HOST, Word::Cached(News::AllVoid)),
                    Frame::Told(ticket, told) => {
                        visit.answers.borrow_mut().entry(ticket).and_modify(|answer| *answer = Some(told));
                        visit.changed.raise();
                    }
                    Frame::Bye => is_clean = true,
                    Frame::Ask(..) | Frame::Taken(_) => return,
                }
                if (!stream.has_frame() || bytes >= BATCH_BYTES_MAX) && told != taken {
                    (told, bytes) = (taken, 0);
                    stream.release();
                    // Once the publisher has its reply, no later message may overtake these on another core.
                    self.answers(self.ask(&Vec::from_iter(std::mem::take(&mut cores)), &Question::Capacity)).await;
                    visit.out.send(&Frame::Taken(taken));
                    self.post.own_flow.await_capacity().await;
                }
                if io.slice_is_over() {
                    io.yield_now().await;
                }
            }
        };
        let sending = async {
            visit.out.keep_sending(io, &socket).await;
            // The last words of a node that has stopped may still be unread.
            std::future::pending().await
        };
        race(race(receiving, sending), visit.changed.until(|| visit.is_over.get())).await;
        is_clean || visit.is_over.get()
    }
}
