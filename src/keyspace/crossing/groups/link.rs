//! A coordinator's connection to the leader of one other group, and the lines over it (rule X6).
//!
//! The connection follows the leader for as long as this one leads. A *line* is opened when a command needs locks there, and closed when it
//! has been idle. So the host's next leader waits only for coordinators that have used it lately.

use super::super::delivery::Posted;
use super::super::messages::{Delivery, Reply, Request};
use super::super::{Answered, Crossing, Slot};
use super::cluster_down;
use super::frames::{Expected, Frame, expected};
use crate::places::Part;
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::{Signal, either, race};
use ringkv_io::{Class, Socket};
use ringkv_peers::watcher::{Leader, LeaderWatcher};
use ringkv_spread::line::{Due, Fence, LockEpochs};
use ringkv_spread::map::KeyMap;
use ringkv_spread::outbox::Outbox;
use ringkv_wire::relay::Purpose;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(20);
const DOWN_PAUSE: Duration = Duration::from_millis(100);
/// Requests fail if a leader takes no connection for this long.
const CONNECT_MAX: Duration = Duration::from_secs(15);
/// A line is closed after so many looks without a command.
const IDLE_LOOKS: u32 = 5;
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Words are dropped while this many bytes wait. The connection then begins anew.
const WORD_BYTES_MAX: usize = 32 << 20;

/// The locks that a host has granted so far. A command holds this while it relies on them.
#[derive(Default)]
pub(in crate::crossing) struct Tenure {
    /// The line has ended, so the next one frees these locks.
    pub is_lost: Cell<bool>,
}

/// A request without an answer.
struct Asked {
    slot: Rc<Slot>,
    expected: Expected,
    /// Its bytes, if it takes no lock. It is then sent again over the next connection.
    frame: Option<Vec<u8>>,
}

/// See the module. `Crossing::link` creates it, and its task does the rest.
pub(in crate::crossing) struct Link {
    group: GroupId,
    pub(super) watcher: Rc<LeaderWatcher>,
    pub line: RefCell<LockEpochs<Posted>>,
    tenure: RefCell<Rc<Tenure>>,
    is_up: Cell<bool>,
    /// It has been up, or an earlier leader has logged a line to the group.
    was_up: Cell<bool>,
    /// What is sent next. Without a connection it has only words for the first group.
    out: RefCell<Vec<u8>>,
    /// `send` has put only releases into it.
    may_linger: Cell<bool>,
    /// Words have been dropped.
    has_missed: Cell<bool>,
    /// Requests that wait until a line is open, and what follows them.
    held: RefCell<Vec<u8>>,
    asked: RefCell<BTreeMap<u64, Asked>>,
    /// At the first group: the maps as of the fence.
    maps: RefCell<Vec<(u8, KeyMap)>>,
    idle_looks: Cell<u32>,
    work: Signal,
}

impl Link {
    pub(super) fn is_up(&self) -> bool {
        self.is_up.get()
    }

    pub(in crate::crossing) fn tenure(&self) -> Rc<Tenure> {
        self.idle_looks.set(0);
        self.tenure.borrow().clone()
    }

    pub(super) fn on_durable(&self) {
        let line = self.line.borrow();
        if !line.outbox.is_empty() || line.current().is_none() {
            self.work.raise();
        }
    }

    pub(super) fn want_line(&self) {
        self.line.borrow_mut().want();
        self.work.raise();
    }

    /// It is lost if there is no connection.
    pub(super) fn send(&self, frame: &Frame) {
        if self.is_up() {
            let out = &mut *self.out.borrow_mut();
            self.may_linger.update(|may| matches!(frame, Frame::Release { .. } | Frame::Clock(_)) && (may || out.is_empty()));
            frame.send(out);
            self.work.raise();
        }
    }

    /// Sends a message behind the requests for locks. If their line has ended, the next one does what it asks for.
    pub(super) fn send_in_line(&self, frame: &Frame) {
        if !self.held.borrow().is_empty() {
            frame.send(&mut self.held.borrow_mut());
        } else if self.line.borrow().current().is_some() || matches!(frame, Frame::Unwatch(_)) {
            self.send(frame);
        }
    }

    /// Words for the first group wait for a connection. Its own words need not: each connection begins with all that it has to say.
    pub(super) fn send_word(&self, word: &Frame) {
        if self.out.borrow().len() > WORD_BYTES_MAX {
            self.has_missed.set(true);
        } else if self.is_up() || self.group == FIRST {
            word.send(&mut self.out.borrow_mut());
        }
        self.work.raise();
    }

    pub(super) fn ask(&self, ticket: u64, part: Part, swaps: u64, request: Request) -> Rc<Slot> {
        let (slot, expected, takes_locks) = (Rc::new(Slot::default()), expected(&request), request.owner().is_some());
        let (request, mut frame) = (Frame::Request { ticket, part, swaps, request }, None);
        if !takes_locks {
            request.send(frame.insert(Vec::new()));
            self.send(&request);
        } else if self.line.borrow().current().is_some() {
            self.send(&request);
        } else {
            request.send(&mut self.held.borrow_mut());
            self.want_line();
        }
        self.asked.borrow_mut().insert(ticket, Asked { slot: slot.clone(), expected, frame });
        slot
    }

    /// None: it is no answer to that request.
    fn take_reply(&self, ticket: u64, answer: Answered) -> Option<()> {
        let mut asked = self.asked.borrow_mut();
        if asked.get(&ticket).is_some_and(|asked| answer.as_ref().is_ok_and(|reply| !(asked.expected)(reply))) {
            return None;
        }
        if let Some(Asked { slot, .. }) = asked.remove(&ticket) {
            slot.fill(answer);
        }
        Some(())
    }

    /// The commands that rely on locks of this host begin anew, or fail for a reason. With one, the other requests fail, too.
    fn end_tenure(&self, why: Option<&str>) {
        self.tenure.take().is_lost.set(true);
        self.held.take();
        self.asked.borrow_mut().retain(|_, Asked { slot, frame, .. }| {
            match why {
                Some(why) => slot.fill(Err(EngineError::Stopped(why.to_owned()))),
                None if frame.is_none() => slot.fill(Ok(Reply::Again)),
                None => return true,
            }
            false
        });
    }
}

impl Crossing {
    /// The link to another group.
    pub(in crate::crossing) fn link(self: &Rc<Crossing>, group: GroupId) -> Rc<Link> {
        let known = self.groups().links.borrow().get(&group).cloned();
        known.unwrap_or_else(|| self.open_link(group, None, Outbox::default()))
    }

    /// The same with what earlier leaders have logged.
    pub(in crate::crossing) fn open_link(self: &Rc<Crossing>, group: GroupId, fence: Option<Fence>, outbox: Outbox<Posted>) -> Rc<Link> {
        let groups = self.groups();
        debug_assert_ne!(group, groups.me);
        let (tenure, is_up, out, may_linger, has_missed, held, asked, maps, idle_looks, work) = Default::default();
        let was_up = Cell::new(fence.is_some());
        let (watcher, line) = (groups.watcher.of(group), RefCell::new(LockEpochs::new(groups.leading.term, fence, outbox)));
        let link =
            Rc::new(Link { group, watcher, line, tenure, is_up, was_up, out, may_linger, has_missed, held, asked, maps, idle_looks, work });
        groups.links.borrow_mut().insert(group, link.clone());
        drop(self.common.io.spawn(Class::Foreground, self.clone().keep_linked(link.clone())));
        link
    }

    /// At the first group: whether a group may ever have run a command. It gets its first map over a line, and commands follow the maps.
    pub(in crate::crossing) fn has_begun(&self, group: GroupId) -> bool {
        self.groups().links.borrow().get(&group).is_some_and(|link| link.was_up.get())
            || self.databases.changed_maps().iter().any(|(_, map)| map.partitions().contains(&group))
    }

    async fn keep_linked(self: Rc<Crossing>, link: Rc<Link>) {
        let (io, watcher) = (&self.common.io, &link.watcher);
        let mut up_at = io.now();
        while !self.common.is_ending() {
            if self.groups().has_ended(link.group) {
                return self.drop_link(&link).await;
            }
            let leader = watcher.find().await;
            if let Some(leader) = leader {
                let is_over = || watcher.leader().map_or_else(|| watcher.is_down(), |next| next.term > leader.term);
                let fence = Cell::new(None);
                either(self.run_link(&link, leader, &fence), watcher.changed.until(is_over)).await;
                if link.is_up.replace(false) {
                    up_at = io.now();
                    link.out.take();
                    fence.get().inspect(|fence: &Fence| link.line.borrow_mut().broke(fence.line));
                    link.end_tenure(None);
                    self.flags.raise_all_at(link.group);
                }
            }
            let is_down = leader.is_none() || io.now().since(up_at) > CONNECT_MAX;
            if is_down && !self.groups().has_ended(link.group) {
                link.end_tenure(Some(&cluster_down(watcher)));
            }
            io.sleep(if is_down { DOWN_PAUSE } else { RETRY }).await;
        }
    }

    /// The host has ended. Its keys have moved on since it stored the rows that are left.
    async fn drop_link(self: &Rc<Crossing>, link: &Link) {
        self.databases.forget_maps_with(link.group);
        link.line.borrow_mut().outbox.acknowledge(u64::MAX);
        self.wake_lines();
        self.common.io.sleep(RETRY).await;
        self.groups().changed.until(|| link.line.borrow().outbox.is_empty()).await;
        link.end_tenure(None);
        link.end_tenure(Some(&cluster_down(&link.watcher)));
        self.store_fence(link.group, None);
        self.groups().links.borrow_mut().remove(&link.group);
    }

    /// Runs until the connection ends. `fence` gets that of its last line.
    async fn run_link(self: &Rc<Crossing>, link: &Link, leader: Leader, fence: &Cell<Option<Fence>>) -> Option<()> {
        let (io, groups) = (&self.common.io, self.groups());
        let mut connection = link.watcher.nodes.open(leader.node, &Purpose::Group(groups.me)).await.ok()?;
        let (socket, mut first) = (connection.socket.clone(), Vec::new());
        Frame::Hello(groups.leading.term).send(&mut first);
        first = io.send(&socket, first).await.ok()?;
        let Frame::Hello(host_term) = Frame::receive(&mut connection).await? else { return None };
        if let Some(state) = self.feed_greeting() {
            Frame::Feed(state).send(&mut first);
        }
        if groups.me == FIRST || link.group == FIRST {
            let words = self.databases.shared.observer()?.greeting();
            link.has_missed.set(false);
            words.into_iter().for_each(|word| Frame::Word(word).send(&mut first));
        }
        first.append(&mut link.out.borrow_mut());
        first.extend(link.asked.borrow().values().flat_map(|asked| asked.frame.iter().flatten()));
        link.out.replace(first);
        link.is_up.set(true);
        link.was_up.set(true);
        if groups.me == FIRST {
            // A group that has lost all its data gets its maps from this line.
            link.want_line();
        }
        let receiving = async { while self.hear_host(link, Frame::receive(&mut connection).await).is_some() {} };
        race(race(self.keep_sending(link, &socket, host_term, fence), self.keep_closing(link)), receiving).await;
        Some(())
    }

    async fn keep_sending(&self, link: &Link, socket: &Socket, host_term: u64, fence: &Cell<Option<Fence>>) {
        while !link.has_missed.get() {
            // The end of one batch starts the next, two tasks later. Its requests then leave in one send with the releases.
            if link.may_linger.take() {
                self.common.io.yield_now().await;
                self.common.io.yield_now().await;
            }
            let woken = link.work.wait();
            if link.line.borrow().wants(host_term) {
                fence.set(Some(self.open_line(link, host_term)));
            }
            self.send_due(link);
            let out = link.out.take();
            if out.is_empty() {
                woken.await;
            } else if self.common.io.send(socket, out).await.is_err() {
                return;
            }
        }
    }

    /// Logs the fence of a new line.
    fn open_line(&self, link: &Link, host_term: u64) -> Fence {
        let engine = &self.common.engine;
        let fence = link.line.borrow_mut().open(host_term, engine.last() + 1);
        self.store_fence(link.group, Some(&fence));
        if self.groups().me == FIRST {
            let maps = self.databases.changed_maps().into_iter();
            link.maps.replace(maps.filter(|(_, map)| map.partitions().contains(&link.group)).collect());
        }
        fence
    }

    pub(super) fn send_due(&self, link: &Link) {
        let (mut line, out, decided) = (link.line.borrow_mut(), &mut *link.out.borrow_mut(), self.common.engine.synced());
        while let Some(due) = line.next_due(decided) {
            match due {
                Due::Open(fence) => Frame::Open(fence).send(out),
                Due::Row(number, Posted { delivery: Delivery { line, owner, by, bytes, .. }, .. }) => {
                    Frame::Row { host: line.host, number, owner: *owner, by: *by, bytes: bytes.clone() }.send(out);
                }
                Due::Settle => {
                    if let Some(clock) = self.clock_for_host(ringkv_feed::Planted::SettleWithoutClock) {
                        Frame::Clock(clock).send(out);
                    }
                    Frame::Settle(link.maps.take()).send(out);
                    out.append(&mut link.held.borrow_mut());
                    link.idle_looks.set(0);
                }
            }
        }
    }

    /// Closes the line when it is idle.
    async fn keep_closing(&self, link: &Link) {
        while !self.common.is_ending() {
            self.common.io.sleep(LOOK_EVERY).await;
            let is_used = Rc::strong_count(&link.tenure.borrow()) > 1 || link.asked.borrow().values().any(|asked| asked.frame.is_none());
            link.idle_looks.update(|looks| if is_used { 0 } else { looks.saturating_add(1) });
            if link.idle_looks.get() >= IDLE_LOOKS && link.line.borrow_mut().close() {
                link.send(&Frame::Close);
            }
        }
    }

    /// None: the connection ends.
    fn hear_host(self: &Rc<Crossing>, link: &Link, frame: Option<Frame>) -> Option<()> {
        match frame? {
            Frame::Reply { ticket, answer } => link.take_reply(ticket, answer)?,
            Frame::Acknowledge(number) => {
                link.line.borrow_mut().outbox.acknowledge(number);
                self.wake_lines();
            }
            Frame::Raise(flag) => self.flags.raise(flag),
            Frame::Feed(state) => self.hear_feed_greeting(state).ok()?,
            _ => return None,
        }
        Some(())
    }
}
