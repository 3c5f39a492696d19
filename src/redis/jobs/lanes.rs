//! Sends the jobs of all clients of a core to the leaders of their partitions.
//!
//! A *lane* leads to one group. It calls a leader on this core, and has a stream to any other. The leader answers jobs in any order, so one
//! that waits holds up no other. A new leader gets the open jobs again, and `notes` makes each run once.

use super::clock::LaneClock;
use super::frames::{CONGESTED, FromLeader, Greeting, Hello, KEEPS_REPLIES, LARGE_JOBS, LaneId, RELIEVED, TAKES_SHARED, ToLeader};
use super::gathering::Gathering;
use super::sharing::Sharing;
use super::{Answered, Caller, Cancel, Job, Outcome, Unanswered, kept};
use crate::blocking::wait::can_go_back;
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, ROUND_BYTES_MAX, ROUND_NOTE_MS};
use ringkv_base::time::{Mono, WallMs};
use ringkv_cluster::groups::{GroupId, group_of};
use ringkv_command::table::words::row_of;
use ringkv_io::executor::signal::{Signal, either, race};
use ringkv_io::{Class, Io};
use ringkv_keyspace::execution::run::CLUSTER_DOWN;
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_keyspace::messages::outgoing::{Outgoing, put_message, receive_archived, receive_message};
use ringkv_keyspace::readers::follower::Follower;
use ringkv_peers::watcher::{Leader, LeaderWatcher};
use ringkv_runtime::Common;
use ringkv_runtime::flow::account::{Account, Stage};
use ringkv_spread::map::KeyMap;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// A connection ends after this long without a job or a watch.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// How long leaders may turn a lane away, and the pause between two attempts.
const CONNECT_MAX: Duration = Duration::from_secs(20);
const CONNECT_PAUSE: Duration = Duration::from_millis(20);
/// An older job is not repeated, because its note may have expired.
const REPEATED_AGE_MAX: Duration = Duration::from_millis(ROUND_NOTE_MS * 4 / 5);
/// A job under which so many leaders were lost may be the cause, and is not tried again. Quick reads get twice as many tries.
const LOST_LEADERS_MAX: usize = 2;
/// The same for connections.
const CONNECTIONS_MAX: usize = 8;

/// A leader on this core.
pub(crate) trait LocalLeader {
    /// None: it does not lead in that term.
    fn connect(self: Rc<Self>, term: u64, hello: Hello, lane: &Rc<Lane>) -> Option<Weak<dyn LocalGuest>>;
}

/// Its end of a lane.
pub(crate) trait LocalGuest {
    fn hear(self: Rc<Self>, message: ToLeader) -> Option<()>;
    fn is_closed(&self) -> bool;
    /// Blocked jobs end. Others go on and keep their notes, because the next leader may get them again.
    fn close(&self);
}

/// A job on its way.
pub struct Sent {
    lane: Weak<Lane>,
    number: u64,
    state: RefCell<State>,
    /// Raised when the job blocks, has a piece, or ends, and when its group is to end.
    pub changed: Signal,
}

struct State {
    job: Rc<Job>,
    /// The last connection that has got it, with the term of its leader; and the connections before that one.
    last: Option<(LaneId, u64)>,
    earlier: Vec<LaneId>,
    since: Mono,
    /// Set once it has blocked: the leader's time of the last such news, and when it times out.
    wait: Option<(WallMs, Mono)>,
    /// The leaders that have got it since it last blocked.
    tries: usize,
    cancel: Option<Cancel>,
    piece: Option<Vec<u8>>,
    /// See `fan_out`.
    shared: Option<Rc<Vec<u8>>>,
    /// See `kept`.
    kept: Option<Box<Replies>>,
    outcome: Option<Outcome>,
}

impl Sent {
    pub(super) fn edit<T>(&self, edit: impl FnOnce(&mut Job) -> T) -> T {
        edit(Rc::get_mut(&mut self.state.borrow_mut().job).expect("it has not left"))
    }

    /// Whether its lane leads to this core.
    pub(super) fn is_local(&self) -> bool {
        self.lane.upgrade().is_some_and(|lane| lane.connection.borrow().as_ref().is_some_and(|it| it.guest.is_some()))
    }

    pub(super) fn launch(self: &Rc<Sent>) {
        if self.state.borrow().pops_for_nobody() {
            return self.end(Err(Unanswered::Unknown));
        }
        let lane = self.lane.upgrade().expect("a core keeps its lanes");
        self.state.borrow_mut().since = lane.watcher.io.now();
        lane.open.borrow_mut().insert(self.number, self.clone());
        lane.open_max.update(|max| max.max(lane.open.borrow().len()));
        match lane.current() {
            Some(connection) => lane.transmit(self, &connection),
            None => {
                lane.has_unsent.set(true);
                lane.work.raise();
            }
        }
    }

    /// When it was launched.
    pub(super) fn since(&self) -> Mono {
        self.state.borrow().since
    }

    /// The outcome of a job that is over. It stays for the other clients.
    pub(crate) fn shared_outcome(&self) -> RefMut<'_, Outcome> {
        RefMut::map(self.state.borrow_mut(), |state| state.outcome.as_mut().expect("it is over"))
    }

    pub async fn outcome(&self) -> Outcome {
        self.changed.until(|| self.is_over()).await;
        self.state.borrow_mut().outcome.take().expect("it is over")
    }

    fn end(&self, outcome: Outcome) {
        self.state.borrow_mut().outcome = Some(outcome);
        self.changed.raise();
    }

    pub fn is_over(&self) -> bool {
        self.state.borrow().outcome.is_some()
    }

    pub fn has_blocked(&self) -> bool {
        self.state.borrow().wait.is_some()
    }

    /// The job as it would be sent now.
    pub fn job(&self, now: Mono) -> Rc<Job> {
        let state = self.state.borrow();
        let Some((_, until)) = state.wait else { return state.job.clone() };
        let caller = Caller { left_ms: Some(until.since(now).as_nanos().div_ceil(1_000_000) as u64), ..state.job.caller };
        Rc::new(Job::new(state.job.commands.clone(), caller))
    }

    pub(crate) fn has_piece(&self) -> bool {
        self.state.borrow().piece.is_some()
    }

    /// The next bytes of an export or a streamed reply. The leader then sends more.
    pub fn take_piece(&self) -> Option<Vec<u8>> {
        let piece = self.state.borrow_mut().piece.take()?;
        self.lane.upgrade()?.tell(ToLeader::More { number: self.number });
        Some(piece)
    }

    /// The reply, if it has come apart from the outcome.
    pub(crate) fn take_shared(&self) -> Option<Rc<Vec<u8>>> {
        self.state.borrow_mut().shared.take()
    }

    pub fn cancel(&self, why: Cancel) {
        self.state.borrow_mut().cancel = Some(why);
        if let Some(lane) = self.lane.upgrade() {
            lane.tell(ToLeader::Cancel { number: self.number, why });
        }
    }

    /// Takes the job back, unless a leader may have it.
    pub fn withdraw(&self) -> bool {
        self.state.borrow().last.is_none() && self.lane.upgrade().is_some_and(|lane| lane.open.borrow_mut().remove(&self.number).is_some())
    }
}

impl State {
    /// Whether the client of a blocking pop has gone. The element would be lost.
    fn pops_for_nobody(&self) -> bool {
        self.cancel == Some(Cancel::Gone) && self.job.commands.rows.iter().any(|row| can_go_back(row.action))
    }

    /// Whether the leader of `term` may get the job.
    fn may_go_to(&self, term: u64, io: &Io) -> bool {
        let Some((_, last_term)) = self.last else { return self.cancel != Some(Cancel::Gone) };
        // Notes expire by the wall clock, so the news of a wait is dated by it.
        let is_recent = |(at_ms, _): (WallMs, Mono)| Duration::from_millis(io.wall_ms().saturating_sub(at_ms)) < REPEATED_AGE_MAX;
        let is_young = io.now().since(self.since) < REPEATED_AGE_MAX || self.wait.is_some_and(is_recent);
        let is_harmless = self.job.only_reads() && self.job.commands.rows.iter().all(|row| row.is_quick);
        let has_tries = self.tries - usize::from(term == last_term).min(self.tries) < LOST_LEADERS_MAX << usize::from(is_harmless);
        (self.job.only_reads() || is_young) && has_tries && self.earlier.len() < CONNECTIONS_MAX && self.cancel != Some(Cancel::Gone)
    }
}

/// The keys that one client watches at a leader. Dropping it ends the watch.
pub struct Watching {
    lane: Rc<Lane>,
    pub group: GroupId,
    pub name: u64,
    pub keys: usize,
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.lane.watches.update(|watches| watches - 1);
        if self.keys > 0 {
            self.lane.tell(ToLeader::Unwatch { name: self.name });
        }
    }
}

#[derive(Clone)]
struct Connection {
    id: LaneId,
    term: u64,
    /// Set if this core leads.
    guest: Option<Weak<dyn LocalGuest>>,
}

pub(crate) struct Lane {
    watcher: Rc<LeaderWatcher>,
    account: Rc<Account>,
    clock: LaneClock,
    is_large: bool,
    told_congested: Cell<bool>,
    open: RefCell<BTreeMap<u64, Rc<Sent>>>,
    last_number: Cell<u64>,
    /// The most jobs that were ever open. No connection has used more slots than one above this.
    open_max: Cell<usize>,
    watches: Cell<usize>,
    connection: RefCell<Option<Connection>>,
    /// Some open jobs may not have been sent over it.
    has_unsent: Cell<bool>,
    acknowledged: Cell<u64>,
    repeated: Cell<u64>,
    out: Outgoing,
    /// The replies that the leader may name again, by their first jobs.
    shared: RefCell<BTreeMap<u64, Rc<Vec<u8>>>>,
    pub(super) work: Signal,
}

/// The lanes of a core.
pub struct Lanes {
    /// That of the first group, which has the others.
    pub watcher: Rc<LeaderWatcher>,
    account: Rc<Account>,
    clock: LaneClock,
    /// Large jobs have lanes of their own.
    lanes: RefCell<BTreeMap<(GroupId, bool), Rc<Lane>>>,
    pub(crate) leaders: RefCell<BTreeMap<GroupId, Weak<dyn LocalLeader>>>,
    pub(crate) followers: RefCell<BTreeMap<GroupId, Weak<Follower>>>,
    pub(super) sharing: Sharing,
    pub(super) gathering: Gathering,
}

impl Lanes {
    pub fn new(watcher: &Rc<LeaderWatcher>, common: &Common) -> Rc<Lanes> {
        let (account, clock) = (common.admit.account.clone(), LaneClock::new(common));
        let (lanes, leaders, followers, sharing, gathering) = Default::default();
        Rc::new(Lanes { watcher: watcher.clone(), account, clock, lanes, leaders, followers, sharing, gathering })
    }

    fn leader_of(&self, group: GroupId) -> Option<Rc<dyn LocalLeader>> {
        self.leaders.borrow().get(&group)?.upgrade()
    }

    /// Whether this core leads a group.
    pub(crate) fn leads(&self, group: GroupId) -> bool {
        self.leader_of(group).is_some()
    }

    /// A group that this core leads, and that has keys of a database. The first group has other work, so it is the last choice.
    pub(crate) fn led_group_of(&self, map: &KeyMap) -> Option<GroupId> {
        let is_fit = |group: &GroupId| self.leads(*group) && map.target().partitions().iter().any(|one| group_of(*one) == *group);
        self.leaders.borrow().keys().copied().rfind(is_fit)
    }

    fn lane(self: &Rc<Lanes>, group: GroupId, is_large: bool) -> Rc<Lane> {
        let new = || {
            let lane = Rc::new(Lane::new(self.watcher.of(group), self.account.clone(), self.clock.clone(), is_large));
            drop(self.watcher.io.spawn(Class::Foreground, lane.clone().keep_connected(self.clone())));
            lane
        };
        self.lanes.borrow_mut().entry((group, is_large)).or_insert_with(new).clone()
    }

    /// A leader on this core may answer at once.
    pub fn send(self: &Rc<Lanes>, group: GroupId, job: Rc<Job>) -> Rc<Sent> {
        let sent = self.prepare(group, job);
        sent.launch();
        sent
    }

    /// The job waits for `Sent::launch`.
    pub(super) fn prepare(self: &Rc<Lanes>, group: GroupId, job: Rc<Job>) -> Rc<Sent> {
        let lane = self.lane(group, job.caller.watch.is_none() && job.commands.program.word_bytes() > ROUND_BYTES_MAX);
        lane.last_number.update(|last| last + 1);
        let (last, earlier, wait, tries, cancel, piece, shared, kept, outcome) = Default::default();
        let state =
            RefCell::new(State { job, since: self.watcher.io.now(), last, earlier, wait, tries, cancel, piece, shared, kept, outcome });
        Rc::new(Sent { lane: Rc::downgrade(&lane), number: lane.last_number.get(), state, changed: Signal::new() })
    }

    /// How many jobs were sent again.
    pub fn repeated(&self) -> u64 {
        self.lanes.borrow().values().map(|lane| lane.repeated.get()).sum()
    }

    pub fn watch(self: &Rc<Lanes>, group: GroupId) -> Watching {
        let lane = self.lane(group, false);
        lane.watches.update(|watches| watches + 1);
        Watching { lane, group, name: self.watcher.io.random_u64(), keys: 0 }
    }
}

impl Lane {
    fn new(watcher: Rc<LeaderWatcher>, account: Rc<Account>, clock: LaneClock, is_large: bool) -> Lane {
        let (open, last_number, open_max, watches, connection, has_unsent, acknowledged, repeated, out, shared, work) = Default::default();
        Lane {
            watcher,
            account,
            clock,
            is_large,
            told_congested: Cell::new(false),
            open,
            last_number,
            open_max,
            watches,
            connection,
            has_unsent,
            acknowledged,
            repeated,
            out,
            shared,
            work,
        }
    }

    /// A job that has blocked gets a long reply only while this is false.
    pub(super) fn is_congested(&self) -> bool {
        self.account.spare(Stage::Reply) == 0 || self.account.is_full(Stage::Call)
    }

    fn tell_congestion(&self) {
        let is_congested = self.is_congested();
        if self.told_congested.replace(is_congested) != is_congested {
            self.tell(ToLeader::More { number: if is_congested { CONGESTED } else { RELIEVED } });
        }
    }

    /// The connection, if its leader still serves.
    fn current(&self) -> Option<Connection> {
        self.connection.borrow().clone().filter(|it| self.watcher.leader().is_some_and(|leader| leader.term == it.term))
    }

    /// Without a connection the message is lost.
    fn tell(&self, message: ToLeader) {
        let connection = self.connection.borrow().clone();
        match connection {
            Some(Connection { guest: Some(guest), .. }) => drop(guest.upgrade().map(|guest| guest.hear(message))),
            Some(_) => self.out.send_archived(message),
            None => {}
        }
    }

    fn transmit(&self, sent: &Sent, Connection { id, term, .. }: &Connection) {
        let (number, job) = (sent.number, sent.job(self.watcher.io.now()));
        let (is_repeated, cancel) = {
            let state = &mut *sent.state.borrow_mut();
            self.repeated.update(|count| count + u64::from(state.last.is_some()));
            state.shared = None;
            state.tries += usize::from(state.last.is_none_or(|(_, last)| last != *term));
            state.earlier.extend(state.last.replace((*id, *term)).map(|(id, _)| id));
            (!state.earlier.is_empty(), state.cancel)
        };
        self.tell_congestion();
        if let Some(stamp) = self.clock.news() {
            self.tell(ToLeader::Clock(stamp));
        }
        self.tell(ToLeader::Run { number, acknowledged: self.acknowledged.get(), is_repeated, job });
        if let Some(why) = cancel {
            self.tell(ToLeader::Cancel { number, why });
        }
    }

    fn all_open(&self) -> Vec<Rc<Sent>> {
        self.open.borrow().values().cloned().collect()
    }

    fn end(&self, number: u64, outcome: Outcome) -> Option<()> {
        let sent = self.open.borrow_mut().remove(&number)?;
        sent.end(outcome);
        Some(())
    }

    /// None: the message is about no open job.
    pub(super) fn hear(&self, message: FromLeader) -> Option<()> {
        let sent = |number| self.open.borrow().get(&number).cloned().inspect(|sent: &Rc<Sent>| sent.changed.raise());
        match message {
            FromLeader::Done { number, mut answered } => {
                self.acknowledged.update(|count| count + 1);
                let sent = self.open.borrow_mut().remove(&number)?;
                let restored = kept::restore(&mut answered.replies, sent.state.borrow_mut().kept.take());
                if answered.replies.bytes.len() > CONNECTION_OUT_BYTES_FREE {
                    self.tell_congestion();
                }
                sent.end(restored.map(|()| answered).ok_or(Unanswered::Unknown));
            }
            FromLeader::Keep { number, replies } => {
                self.open.borrow().get(&number)?.state.borrow_mut().kept = Some(Box::new(replies));
                self.tell_congestion();
                self.tell(ToLeader::Kept);
            }
            FromLeader::Share { number, bytes } => {
                self.shared.borrow_mut().insert(number, Rc::new(bytes));
                self.hear(FromLeader::Same { number, first: number })?;
            }
            FromLeader::Same { number, first } => sent(number)?.state.borrow_mut().shared = Some(self.shared.borrow().get(&first)?.clone()),
            FromLeader::Unshare { first } => drop(self.shared.borrow_mut().remove(&first)),
            FromLeader::Clock(stamp) => self.clock.hear(stamp),
            FromLeader::InDoubt { number } => self.end(number, Err(Unanswered::Unknown))?,
            FromLeader::Waits { number, at_ms, left_ms, words } => {
                let sent = sent(number)?;
                let state = &mut *sent.state.borrow_mut();
                state.wait = Some((at_ms, after_ms(self.watcher.io.now(), left_ms)));
                state.tries = 0;
                state.earlier.clear();
                if !words.is_empty() {
                    let mut job = Job::new(state.job.commands.emptied(), state.job.caller);
                    job.commands.push(row_of(words.args())?, words.args(), job.caller.user);
                    state.job = Rc::new(job);
                }
            }
            FromLeader::Piece { number, bytes } => {
                let sent = sent(number)?;
                let state = &mut *sent.state.borrow_mut();
                // Another leader would begin again.
                (state.piece, state.tries) = (Some(bytes), usize::MAX);
            }
        }
        Some(())
    }

    async fn keep_connected(self: Rc<Lane>, lanes: Rc<Lanes>) {
        let (io, watcher) = (&self.watcher.io, &self.watcher);
        // The connections that open jobs may name, oldest first.
        let mut earlier = Vec::new();
        loop {
            self.work.until(|| !self.open.borrow().is_empty()).await;
            let (until, mut was_connected) = (io.now().plus(CONNECT_MAX), false);
            while !was_connected
                && let Some(leader) = watcher.find().await.filter(|_| io.now() < until && watcher.nodes.why_refused().is_none())
            {
                let hello = self.hello(&mut earlier);
                let is_over = || watcher.leader().map_or_else(|| watcher.is_down(), |next| next.term > leader.term);
                either(self.run(&lanes, leader, hello), watcher.changed.until(is_over)).await;
                self.out.clear();
                self.shared.take();
                let connection = self.connection.take();
                was_connected = connection.is_some();
                earlier.extend(connection.as_ref().map(|connection| connection.id));
                if let Some(guest) = connection.and_then(|connection| connection.guest?.upgrade()) {
                    guest.close();
                }
                if !is_over() {
                    either(watcher.changed.wait(), io.sleep(CONNECT_PAUSE)).await;
                }
            }
            if !was_connected {
                self.refuse_all();
            }
        }
    }

    fn hello(&self, earlier: &mut Vec<LaneId>) -> Hello {
        // The leader closes the last one, even if its jobs were given up.
        let mut named = BTreeSet::from_iter(earlier.last().copied());
        for sent in self.open.borrow().values() {
            let state = sent.state.borrow();
            named.extend(state.earlier.iter().copied().chain(state.last.map(|(id, _)| id)));
        }
        earlier.retain(|id| named.contains(id));
        let id = (self.watcher.io.random_u64(), self.watcher.io.random_u64());
        Hello { id, earlier: earlier.clone(), slots: self.open_max.get() as u32 + 1 }
    }

    fn refuse_all(&self) {
        let refusal = Unanswered::Refused(format!("{CLUSTER_DOWN}{}", self.watcher.trouble()));
        for sent in self.all_open() {
            let outcome = match &*sent.state.borrow() {
                state if state.last.is_some() && !state.job.only_reads() => Err(Unanswered::Unknown),
                // The keys lie elsewhere by now.
                _ if self.watcher.is_ending() => Ok(Answered::default()),
                _ => Err(refusal.clone()),
            };
            self.end(sent.number, outcome);
        }
    }

    /// Connects, and returns when the connection ends.
    async fn run(self: &Rc<Lane>, lanes: &Lanes, leader: Leader, hello: Hello) -> Option<()> {
        let (io, id) = (&self.watcher.io, hello.id);
        if leader.node == self.watcher.nodes.me()
            && let Some(guest) = lanes.leader_of(self.watcher.group()).map(|local| local.connect(leader.term, hello.clone(), self))
        {
            let guest = guest?;
            let closed = self.work.until(|| guest.upgrade().is_none_or(|guest| guest.is_closed()));
            let connection = Connection { id, term: leader.term, guest: Some(guest.clone()) };
            race(closed, self.keep_transmitting(connection)).await;
            return Some(());
        }
        let greeting = async {
            let mut stream = self.watcher.nodes.open_lane(leader.node).await.ok()?;
            let mut first = Vec::new();
            put_message(&Greeting(hello), &mut first);
            io.send(&stream.socket, first).await.ok()?;
            let Greeting::<u64>(term) = receive_message(&mut stream).await?;
            (term == leader.term).then_some(stream)
        };
        let mut stream = io.within(CONNECT_MAX, greeting).await??;
        let socket = stream.socket.clone();
        let receiving = async { while receive_archived(&mut stream, None).await.and_then(|message| self.hear(message)).is_some() {} };
        let transmitting = self.keep_transmitting(Connection { id, term: leader.term, guest: None });
        race(transmitting, race(receiving, self.out.keep_sending(io, &socket))).await;
        Some(())
    }

    /// Sends the jobs that have waited for a leader. Returns when the lane is idle.
    async fn keep_transmitting(&self, connection: Connection) {
        let io = &self.watcher.io;
        self.connection.replace(Some(connection.clone()));
        self.tell(ToLeader::More { number: KEEPS_REPLIES });
        self.tell(ToLeader::More { number: TAKES_SHARED });
        if self.is_large {
            self.tell(ToLeader::More { number: LARGE_JOBS });
        }
        self.acknowledged.set(0);
        self.clock.reset();
        self.told_congested.set(false);
        self.has_unsent.set(true);
        loop {
            if self.current().is_some() && self.has_unsent.take() {
                for sent in self.all_open().iter().filter(|sent| sent.state.borrow().last.is_none_or(|(id, _)| id != connection.id)) {
                    let may_go = sent.state.borrow().may_go_to(connection.term, io);
                    if may_go { self.transmit(sent, &connection) } else { _ = self.end(sent.number, Err(Unanswered::Unknown)) }
                }
            }
            if self.watcher.is_ending() {
                // The sessions of blocked jobs call them back.
                self.open.borrow().values().for_each(|sent| sent.changed.raise());
            }
            let last = self.last_number.get();
            let is_quiet = io.within(IDLE_MAX, self.watcher.changed.wait()).await.is_none() && last == self.last_number.get();
            if is_quiet && self.open.borrow().is_empty() && self.watches.get() == 0 {
                return;
            }
        }
    }
}

/// A time that cannot overflow. A wait of more than a century never ends.
pub(crate) fn after_ms(now: Mono, ms: u64) -> Mono {
    if ms < 1 << 42 { now.plus(Duration::from_millis(ms)) } else { Mono(u64::MAX) }
}
