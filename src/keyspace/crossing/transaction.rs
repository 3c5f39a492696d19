//! The coordinator's side of one crossing command: its tries, their locks, and the runs of its job (rules X1, X2 and X8).
//!
//! A try that meets the lock of an older command frees everything. The next try keeps the age, and first waits for that lock. So every
//! command becomes the oldest in the end, and then none makes it give way.

use super::draft::{Draft, Section, Whole};
use super::fetched::{Fetched, Need, Wanted};
use super::groups::Tenure;
use super::hints::Extent;
use super::messages::{Message, Read, Reply, Request, Wishes};
use super::share::Share;
use super::{Answered, Crossing};
use crate::execution::long::{BUILT_BYTES_FREE, CommandCoroutine};
use crate::execution::run::{LOADED_BYTES_FREE, TOO_SLOW, storage_error};
use crate::execution::turns::{LOCKS_MAX, claim_of_all};
use crate::execution::yielder::{Want, Yielder};
use crate::figures::{Looks, RunCounts};
use crate::leading::Planted;
use crate::places::{PLACES, Part, is_strict};
use crate::shared::CROSSING_BYTES_MAX;
use corosensei::CoroutineResult;
use ringkv_base::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use ringkv_base::prng::Prng;
use ringkv_base::record::Version;
use ringkv_base::time::WallMs;
use ringkv_command::db::stress::{self, Size};
use ringkv_command::db::{CommandError, Listed, Page};
use ringkv_engine::EngineError;
use ringkv_feed::change::Recorded;
use ringkv_feed::state::Role;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::overdraft::{Builder, NO_MEMORY, Verdict};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::locks::{Claim, Mode, Owner};
use ringkv_wire::command::Durability;
use ringkv_wire::resp::OwnedArgs;
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// After so many rounds of fetches a job runs as a long command, which waits for values in place.
const ROUNDS_MAX: usize = 64;
/// A host's reply ends once it has this many bytes.
const REPLY_BYTES: usize = 1 << 20;

/// With more keys, locking the own ones first costs more than X8 saves.
const UNLOCKED_KEYS_MAX: usize = 64;

/// The pause before the next try, while a value has expired by this clock and not yet by that of its host.
const CLOCK_PAUSE: Duration = Duration::from_millis(5);

/// Why a try has ended. Nothing of it is stored.
#[derive(Debug)]
pub enum Stop {
    /// `Transaction::repeat` tries again.
    Again,
    TooLarge,
    /// There is no memory for a reply of this length.
    NoRoom(usize),
    /// The error reply for the client.
    Refused(String),
    Failed(EngineError),
}

impl From<EngineError> for Stop {
    fn from(error: EngineError) -> Stop {
        if matches!(error, EngineError::TooLarge) { Stop::TooLarge } else { Stop::Failed(error) }
    }
}

impl Stop {
    /// The error reply.
    pub fn text(&self) -> String {
        match self {
            Stop::Again => "TRYAGAIN another command has the keys".to_owned(),
            Stop::TooLarge => format!(
                "ERR a command over several partitions or databases writes at most what a core has of --memory, and {} MiB. \
                 This one writes more, or has run into another bound. Nothing of it has happened",
                CROSSING_BYTES_MAX >> 20
            ),
            Stop::NoRoom(bytes) => format!("TRYAGAIN there is no memory for a reply of {bytes} bytes"),
            Stop::Refused(text) => text.clone(),
            Stop::Failed(error) => storage_error(error),
        }
    }
}

/// What a job has come to.
pub struct Outcome {
    pub(super) shares: Vec<Share>,
    /// They have the events and messages.
    pub(super) sections: Vec<Section>,
    pub(super) ran: RunCounts,
    /// `None`: the feed was off when the job began.
    pub(super) recorded: Option<Recorded>,
}

/// A part at which the try may hold locks.
pub(super) struct Visited {
    pub part: Part,
    pub has_data: bool,
    pub is_disk_full: bool,
    /// Set if the part lies in another group.
    tenure: Option<Rc<Tenure>>,
}

/// X8: the last host of a read frees its locks as it answers. That saves a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unlock {
    No,
    /// The command has named all of its keys.
    Allowed,
    /// This part has done it. The try may take no further lock, beside those of its first so many keys.
    Done(Part, u32),
    /// A try has failed.
    Never,
}

/// `repeat` runs the tries. Each calls `want` and `fetch` or `lock`, then `compute` and `commit`. Dropping it frees its locks.
pub struct Transaction {
    pub(super) crossing: Rc<Crossing>,
    pub(super) owner: Owner,
    pub(super) mode: Mode,
    wishes: Wishes,
    pub(super) visited: Vec<Visited>,
    pub(super) fetched: Rc<RefCell<Fetched>>,
    /// Of all that the try has read in this core's log.
    pub(super) seen: Receipt,
    /// The volume and words of its script, and whether that is its only command. A long one is shown, and can be killed.
    pub(super) script: Option<(u8, OwnedArgs, bool)>,
    unlock: Unlock,
    /// What earlier tries have found out.
    whole: Whole,
    refused: Option<(Part, Claim)>,
    order: Option<(Part, Vec<u8>)>,
    /// In a cluster: the times at which the fetched values have expired just as their hosts' clocks say.
    agreed_ms: Range<WallMs>,
    /// The last try has met a host whose clock disagrees about a value.
    waits_for_clock: bool,
    /// The last try has turned out to be long while a cut was waiting.
    waits_for_cut: bool,
    pub(super) ignores_cuts: bool,
    /// It replays effects, so the clocks of its hosts do not count.
    pub(super) is_replay: bool,
    reserved: usize,
    reservation: Option<Lease>,
    /// Set once it has run as a long command.
    builder: Option<Box<Builder>>,
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.release();
    }
}

impl Transaction {
    pub fn new(crossing: &Rc<Crossing>, mode: Mode, wishes: Wishes) -> Transaction {
        let common = &crossing.common;
        Transaction {
            crossing: crossing.clone(),
            // The vnode with a core's number lies on that core.
            owner: Owner { age: common.io.wall_ms(), coordinator: crossing.databases.here(), number: 0 },
            mode,
            wishes,
            visited: Vec::new(),
            fetched: Rc::new(RefCell::new(Fetched::new(&crossing.databases, wishes.with_versions))),
            seen: Receipt::FULFILLED,
            script: None,
            unlock: Unlock::No,
            whole: Whole::default(),
            refused: None,
            order: None,
            agreed_ms: 0..WallMs::MAX,
            waits_for_clock: false,
            waits_for_cut: false,
            ignores_cuts: false,
            is_replay: false,
            reserved: LOADED_BYTES_FREE,
            reservation: None,
            builder: None,
        }
    }

    /// Repeats `each_try` until it ends otherwise than with `Stop::Again`.
    pub async fn repeat<T>(&mut self, mut each_try: impl AsyncFnMut(&mut Transaction) -> Result<T, Stop>) -> Result<T, Stop> {
        self.owner.number = self.crossing.next_number();
        let mut begun = Ok(());
        loop {
            let tried = match begun {
                Ok(()) => each_try(self).await.and_then(|done| self.check_locks().map(|()| done)),
                Err(stop) => Err(stop),
            };
            self.release();
            if !matches!(tried, Err(Stop::Again)) {
                self.builder = None;
                return tried;
            }
            begun = Box::pin(self.begin_again()).await;
        }
    }

    /// X6: a try begins anew if the line to one of its hosts has ended. Nothing may come between this check and its commit.
    pub(super) fn check_locks(&self) -> Result<(), Stop> {
        let is_lost = self.visited.iter().flat_map(|visited| &visited.tenure).any(|tenure| tenure.is_lost.get());
        if is_lost && self.crossing.common.io.planted() != Some(Planted::KeepsLostLocks) { Err(Stop::Again) } else { Ok(()) }
    }

    pub(super) fn release(&mut self) {
        let unlocked = if let Unlock::Done(part, _) = std::mem::replace(&mut self.unlock, Unlock::Never) { Some(part) } else { None };
        for Visited { part, .. } in self.visited.drain(..).filter(|visited| Some(visited.part) != unlocked) {
            self.crossing.tell(self.crossing.databases.core_of_partition(part.partition), Message::Release { owner: self.owner, part });
        }
    }

    /// Does what the last try has asked for.
    async fn begin_again(&mut self) -> Result<(), Stop> {
        let crossing = self.crossing.clone();
        if crossing.common.io.is_shutting_down() {
            return Err(Stop::Failed(EngineError::Stopped("the node stops".to_owned())));
        }
        self.fetched.replace(Fetched::new(&crossing.databases, self.wishes.with_versions));
        self.owner.number = crossing.next_number();
        self.agreed_ms = 0..WallMs::MAX;
        if std::mem::take(&mut self.waits_for_clock) {
            crossing.common.io.sleep(CLOCK_PAUSE).await;
        } else if self.refused.is_none() {
            crossing.common.io.yield_now().await;
        }
        if std::mem::take(&mut self.waits_for_cut) {
            self.reservation = None;
            self.ignores_cuts = crossing.databases.shared.cut_gate.wait(&crossing.common.io, self.script.is_some()).await;
        }
        if let Some((part, key)) = self.order.take() {
            crossing.ask(part, Request::StoreOrder(key)).await?;
        }
        if let Some(builder) = self.builder.as_mut().filter(|builder| builder.is_behind()) {
            self.reservation = None;
            builder.wait().await;
        }
        if self.reserved > LOADED_BYTES_FREE && self.reservation.is_none() {
            self.reservation = Some(crossing.common.admit.account.reserve(Stage::Fetch, self.reserved).await);
        }
        if let Some((part, claim)) = self.refused.take() {
            crossing.tally.borrow_mut().conflicts += 1;
            self.lock_parts(&[part], &claim).await?;
        }
        let Whole { volumes, empties } = self.whole;
        self.lock(&Vec::from_iter(volumes.iter()), &claim_of_all(empties)).await
    }

    /// The parts that may have keys at these places.
    pub(super) fn parts_at(&self, volume: u8, places: &Range<u64>) -> Vec<Part> {
        self.crossing.databases.map(volume).partitions_at(places).into_iter().map(|partition| Part { partition, volume }).collect()
    }

    /// When its writes are acknowledged.
    pub(super) fn durability(&self) -> Durability {
        let is_strict = self.visited.iter().any(|visited| is_strict(visited.part.volume));
        if is_strict { Durability::Sync } else { self.crossing.databases.shared.durability() }
    }

    /// Locks a range in all parts of these volumes that may have keys there. Call it before any key is fetched: it may bring newer maps.
    pub(super) async fn lock(&mut self, volumes: &[u8], claim: &Claim) -> Result<(), Stop> {
        let places = claim.range.as_ref().expect("the claim is for a range");
        let parts = |transaction: &Transaction| volumes.iter().flat_map(|volume| transaction.parts_at(*volume, places)).collect::<Vec<_>>();
        let locked = parts(self);
        self.lock_parts(&locked, claim).await?;
        if parts(self) == locked { Ok(()) } else { Err(Stop::Again) }
    }

    pub(super) async fn lock_parts(&mut self, parts: &[Part], claim: &Claim) -> Result<(), Stop> {
        let (owner, is_patient) = (self.owner, self.visited.is_empty() && parts.len() == 1);
        parts.iter().for_each(|part| _ = self.visit(*part));
        let requests = parts.iter().map(|part| (*part, Request::Lock { owner, is_patient, claim: claim.clone() }));
        for (part, answer) in self.crossing.ask_all(requests).await {
            let Reply::Locked { map, has_data, is_disk_full, seen, clock } = self.granted(part, answer)? else {
                unreachable!("the reply to `Lock`")
            };
            self.crossing.databases.learn_map(part.volume, &map);
            self.observe(clock);
            let visited = self.visit(part);
            visited.has_data = has_data;
            visited.is_disk_full = is_disk_full;
            self.seen = self.seen.and(seen);
        }
        Ok(())
    }

    pub(super) fn visit(&mut self, part: Part) -> &mut Visited {
        let at = self.visited.iter().position(|visited| visited.part == part).unwrap_or_else(|| {
            let (crossing, host) = (&self.crossing, self.crossing.databases.core_of_partition(part.partition));
            let tenure = (crossing.groups.is_some() && host != crossing.databases.here()).then(|| crossing.link(host).tenure());
            self.visited.push(Visited { part, has_data: true, is_disk_full: false, tenure });
            self.visited.len() - 1
        });
        &mut self.visited[at]
    }

    /// Hosts pass their clocks on through the coordinator's. So the versions of a key rise wherever it lies, also after it was deleted.
    fn observe(&self, clock: u64) {
        self.crossing.common.engine.observe(Version::put(clock, 0));
    }

    fn granted(&mut self, part: Part, answer: Answered) -> Result<Reply, Stop> {
        match answer? {
            Reply::GiveWay(claim) => self.refused = Some((part, claim)),
            Reply::NotOwner(map) => self.crossing.databases.learn_map(part.volume, &map),
            Reply::Again => {}
            Reply::TooManyLocks => {
                return Err(Stop::Refused(format!("ERR commands over several partitions lock at most {LOCKS_MAX} keys of one at a time")));
            }
            reply => return Ok(reply),
        }
        Err(Stop::Again)
    }

    /// The next `fetch` locks this key.
    pub(super) fn want(&self, volume: u8, key: &[u8], extent: Extent, element: Option<&[u8]>) {
        if key.len() <= KEY_BYTES_MAX {
            self.fetched.borrow_mut().want(volume, key, extent, element);
        }
    }

    fn is_full(&self) -> bool {
        self.fetched.borrow().bytes > self.crossing.databases.shared.pinned_bytes_max() + 2 * VALUE_BYTES_MAX
    }

    /// Locks all wanted keys. Fetches them and the wanted nodes, as far as memory allows.
    pub(super) async fn fetch(&mut self) -> Result<(), Stop> {
        let crossing = self.crossing.clone();
        while self.fetched.borrow().wants_more() {
            let mut round = self.fetched.borrow_mut().next_round(&crossing.hot_nodes.borrow());
            let (is_patient, is_last) = (self.visited.is_empty() && round.len() == 1, self.is_last(&round)?);
            let mut reads = Vec::from_iter(round.iter_mut().map(|wanted| (wanted.part, self.read_of(wanted, is_patient))));
            for (part, read) in reads.iter_mut().filter(|_| is_last) {
                read.hints.is_last = !crossing.databases.is_here(part.partition);
                if !read.hints.is_last {
                    self.visit(*part);
                    self.granted(*part, crossing.lock_here(*part, read).await)?;
                }
            }
            round.iter().for_each(|wanted| _ = self.visit(wanted.part));
            let answers = crossing.ask_all(reads.into_iter().map(|(part, read)| (part, Request::Read(read)))).await;
            for (part, answer) in answers {
                let Reply::Values(values) = self.granted(part, answer)? else { unreachable!("the reply to `Read`") };
                self.visit(part).is_disk_full = values.is_disk_full;
                self.seen = self.seen.and(values.seen);
                self.observe(values.clock);
                if values.hinted.is_unlocked {
                    self.unlock = Unlock::Done(part, self.fetched.borrow().names().args().len() as u32);
                }
                if !crossing.databases.is_here(part.partition) {
                    let tally = &mut *crossing.tally.borrow_mut();
                    tally.fetches += 1;
                    tally.fetched_bytes += values.bytes.len() as u64;
                }
                if crossing.groups.is_some() {
                    values.rows.iter().for_each(|value| self.agree_on(value.deadline_ms, values.now_ms));
                }
                self.fetched.borrow_mut().add(round.iter().find(|wanted| wanted.part == part).expect("it was asked"), values);
            }
            self.reserve(0)?;
            if self.fetched.borrow().wants_more() {
                crossing.common.io.yield_now().await;
            }
        }
        Ok(())
    }

    /// The command will probably want no other keys than it has so far.
    pub(super) fn expect_no_more_keys(&mut self) {
        // A host must not report a change of a key before the client has got its value.
        let is_watched = self.wishes.flag.is_some() || self.wishes.reader.is_some();
        if self.unlock == Unlock::No && self.mode == Mode::Shared && !is_watched {
            self.unlock = Unlock::Allowed;
        }
    }

    /// Whether X8 applies to a round: it is the first, and goes to one other core. After that a try can only read on in its own keys.
    fn is_last(&self, round: &[Wanted]) -> Result<bool, Stop> {
        if let Unlock::Done(part, keys) = self.unlock
            && round.iter().any(|wanted| wanted.part == part || wanted.keys.iter().any(|at| *at >= keys))
            && self.crossing.common.io.planted() != Some(Planted::ReadsOnUnlocked)
        {
            return Err(Stop::Again);
        }
        let others = round.iter().filter(|wanted| !self.crossing.databases.is_here(wanted.part.partition));
        let is_small = || round.len() <= 2 && self.fetched.borrow().names().args().len() <= UNLOCKED_KEYS_MAX;
        Ok(self.unlock == Unlock::Allowed && self.visited.is_empty() && is_small() && others.count() == 1)
    }

    /// Only a key's host judges its deadline. Otherwise a key that one coordinator has found expired could come back at another.
    fn agree_on(&mut self, deadline_ms: WallMs, host_ms: WallMs) {
        let Range { start, end } = &mut self.agreed_ms;
        if deadline_ms > host_ms {
            *end = deadline_ms.min(*end);
        } else {
            *start = deadline_ms.max(*start);
        }
    }

    fn read_of(&self, wanted: &mut Wanted, is_patient: bool) -> Read {
        if let Some(flag) = self.wishes.flag {
            self.crossing.flags.note_host(flag, self.crossing.databases.core_of_partition(wanted.part.partition));
        }
        let fetched = self.fetched.borrow();
        let mut keys = OwnedArgs::with_capacity(wanted.keys.len(), 32 * wanted.keys.len());
        wanted.keys.iter().for_each(|at| keys.push(&fetched.names().args()[*at as usize]));
        Read {
            owner: self.owner,
            mode: self.mode,
            is_patient,
            keys,
            nodes: wanted.nodes.clone(),
            bytes_max: if self.is_full() { 0 } else { stress::size(Size::Reply, REPLY_BYTES) },
            wishes: Wishes { with_versions: fetched.with_versions, ..self.wishes },
            hints: std::mem::take(&mut wanted.hints),
        }
    }

    /// Covers the fetched values, and what was built. A try never waits for memory, because those who hold it may wait for its locks.
    fn reserve(&mut self, built_bytes: usize) -> Result<(), Stop> {
        let names = self.fetched.borrow().names().memory();
        if names > self.crossing.databases.shared.quota_bytes() {
            return Err(Stop::TooLarge);
        }
        let held = self.fetched.borrow().bytes + names + built_bytes;
        if held <= self.reserved {
            return Ok(());
        }
        self.reserved = 2 * held;
        if let Some(debt) = self.reservation.as_ref().filter(|lease| lease.holder().is_debtor()) {
            debt.resize(self.reserved);
            return Ok(());
        }
        self.reservation = None;
        self.reservation = Some(self.crossing.common.admit.account.holder(Stage::Fetch).try_reserve(self.reserved).ok_or(Stop::Again)?);
        Ok(())
    }

    /// See `Builder::check`.
    async fn check_memory(&mut self, built_bytes: usize, due_bytes: usize) -> Result<(), Stop> {
        let builder = self.builder.get_or_insert_with(|| Box::new(Builder::new(&self.crossing.common)));
        match builder.check(built_bytes, due_bytes).await {
            Verdict::GoOn => Ok(()),
            Verdict::Wait => Err(Stop::Again),
            Verdict::Refuse => Err(Stop::Refused(NO_MEMORY.to_owned())),
        }
    }

    /// Gets everything that a job has stopped for.
    async fn load(&mut self) -> Result<(), Stop> {
        if std::mem::take(&mut self.fetched.borrow_mut().wants_functions)
            && let Some(observer) = self.crossing.databases.shared.observer()
        {
            observer.fetch_functions().await?;
        }
        let wanted_page = self.fetched.borrow_mut().wanted_page.take();
        if let Some((volume, from, limit)) = wanted_page {
            let (heads, next) = self.list(volume, from % PLACES..PLACES, limit).await?;
            let keys = heads.into_iter().map(|head| Listed { key: head.key, collection: head.collection, deadline_ms: head.deadline_ms });
            self.fetched.borrow_mut().page = Some(Page { keys: keys.collect(), next });
        }
        self.fetch().await
    }

    /// Runs a job until it has all values. It may run several times, and must not change anything but the draft.
    pub(super) async fn compute<T: 'static>(
        &mut self,
        job: impl Fn(&mut Draft<'_>) -> Result<T, CommandError> + 'static,
    ) -> Result<(T, Outcome), Stop> {
        let now_ms = self.crossing.common.io.wall_ms().max(self.agreed_ms.start);
        // Without its locks, a job may have read parts of different states. Its error means nothing then.
        let done = self.compute_at(now_ms, job).await.map_err(|stop| match stop {
            Stop::TooLarge | Stop::Refused(_) => self.check_locks().err().unwrap_or(stop),
            other => other,
        })?;
        self.seen = self.seen.and(self.fetched.borrow().seen);
        self.waits_for_clock = !self.is_replay && !self.agreed_ms.contains(&now_ms);
        if self.waits_for_clock { Err(Stop::Again) } else { Ok(done) }
    }

    async fn compute_at<T: 'static>(
        &mut self,
        now_ms: WallMs,
        job: impl Fn(&mut Draft<'_>) -> Result<T, CommandError> + 'static,
    ) -> Result<(T, Outcome), Stop> {
        let (databases, fetched, whole) = (self.crossing.databases.clone(), self.fetched.clone(), self.whole);
        // Time and seed stay, so that each run asks for the same keys.
        let (seed, mode) = (self.crossing.common.io.random_u64(), self.mode);
        let run = move |yielder: Option<&Yielder<'_>>| {
            let (random, looks, ran) = (Prng::new(seed), Looks::default(), RunCounts::default());
            let role = databases.shared.feed.role();
            let mut draft = Draft {
                databases: &databases,
                fetched: &fetched,
                yielder,
                whole,
                now_ms,
                random,
                sections: Vec::new(),
                looks,
                ran,
                recorder: (role != Role::Off).then(Box::default),
                role,
                recorded_volume: None,
                replay_ms: None,
            };
            let given = job(&mut draft)?;
            // A command that only reads may have removed an expired key.
            for section in draft.sections.iter_mut().filter(|_| mode == Mode::Shared) {
                section.writes.take_rows();
            }
            let recorded = draft.recorder.take().map(|it| if mode == Mode::Shared { Recorded::default() } else { it.recorded });
            Ok((given, Outcome { shares: draft.split()?, sections: draft.sections, ran: draft.ran, recorded }))
        };
        for _ in 0..ROUNDS_MAX {
            if let Some(done) = self.ended(run(None))? {
                return Ok(done);
            }
            if self.fetched.borrow().is_long || self.is_full() {
                break;
            }
            Box::pin(self.load()).await?;
        }
        self.waits_for_cut = !self.ignores_cuts && !self.crossing.databases.shared.cut_gate.is_open();
        if self.waits_for_cut {
            return Err(Stop::Again);
        }
        let running = CommandCoroutine::begin(move |yielder| run(Some(yielder))).map_err(EngineError::from)?;
        let ran = Box::pin(self.run_long(running)).await?;
        let (given, outcome) = self.ended(ran)?.ok_or(Stop::Failed(EngineError::Overloaded))?;
        // The commit encodes all writes into messages for their hosts.
        let written_bytes = outcome.shares.iter().map(Share::record_bytes).sum();
        Box::pin(self.check_memory(written_bytes, written_bytes)).await?;
        Ok((given, outcome))
    }

    /// Returns `None` if the job lacks values or time.
    fn ended<T>(&mut self, ran: Result<T, CommandError>) -> Result<Option<T>, Stop> {
        let need = self.fetched.borrow_mut().need.take();
        match (need, ran) {
            (Some(Need::Less), _) => return Err(Stop::TooLarge),
            (Some(Need::Order(part, key)), _) => self.order = Some((part, key)),
            (Some(Need::Whole { volumes, empties }), _) => {
                self.whole = Whole { volumes: self.whole.volumes.and(volumes), empties: self.whole.empties || empties };
                self.mode = Mode::Exclusive;
            }
            (None, Ok(done)) => return Ok(Some(done)),
            (None, Err(CommandError::Retry)) => return Ok(None),
            (None, Err(CommandError::Reply(text))) => return Err(Stop::Refused(text.into_owned())),
        }
        Err(Stop::Again)
    }

    async fn run_long<T>(&mut self, mut running: CommandCoroutine<T>) -> Result<T, Stop> {
        let (crossing, owner) = (self.crossing.clone(), self.owner);
        let mut noted = None;
        if let Some((volume, script, is_only)) = self.script.clone() {
            let busy = |visited: &Visited| (visited.part, Request::Busy { owner, script: script.clone(), is_only });
            noted =
                Some(crossing.databases.shared.scripting.note(volume, crossing.common.io.now(), (script.clone(), is_only), &running.ended));
            crossing.ask_all(self.visited.iter().map(busy)).await;
        }
        loop {
            self.check_memory(running.built_bytes(), 0).await?;
            self.reserve(running.built_bytes().saturating_sub(BUILT_BYTES_FREE))?;
            match running.resume() {
                CoroutineResult::Yield(_) if noted.as_ref().is_some_and(|script| script.is_overdue(crossing.common.io.now())) => {
                    return Err(Stop::Refused(TOO_SLOW.to_owned()));
                }
                CoroutineResult::Yield(Want::Turn) => crossing.common.io.yield_now().await,
                CoroutineResult::Yield(Want::Load(_)) => {
                    if self.is_full() {
                        self.fetched.borrow_mut().drop_values();
                    }
                    self.load().await?;
                }
                CoroutineResult::Yield(Want::Store(subtrees)) => {
                    let part = self.fetched.borrow().builds_in.expect("see `can_store_ahead`");
                    self.fetched.borrow_mut().add_nodes(part, None, subtrees.listed.iter().copied());
                    self.visit(part);
                    crossing.ask(part, Request::Build { owner, subtrees }).await?;
                }
                CoroutineResult::Yield(Want::Machine(reservation)) => {
                    let scripting = &crossing.databases.shared.scripting;
                    reservation.set(Some(scripting.reserve(scripting.ticket()).await));
                }
                CoroutineResult::Return(done) => return Ok(done),
            }
        }
    }
}
