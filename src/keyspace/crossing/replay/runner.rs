//! Runs one batch from its mark on. Each commit has some whole changes, and the new mark.
//!
//! A commit should fit into one turn of the core, because only then are large collections edited in place. So its size adapts. Changes
//! whose keys have moved away run as a crossing command, and their mark stays here.

use super::damaged;
use super::shape::{Names, number_in};
use crate::crossing::Crossing;
use crate::crossing::commands::Commands;
use crate::crossing::messages::Wishes;
use crate::crossing::transaction::Stop;
use crate::database::DatabasePart;
use crate::execution::long::Checks;
use crate::execution::program::{Portion, Program};
use crate::execution::run::{Attempt, Retry, RunError};
use crate::execution::task::{Ended, Rules, Task};
use crate::execution::view::Guard;
use crate::messages::coded::coded_struct;
use crate::places::Part;
use ringkv_base::codec::Malformed;
use ringkv_base::limits::{KEY_BYTES_MAX, VOLUMES};
use ringkv_command::db::Space;
use ringkv_engine::{EngineError, PREFETCH_MAX};
use ringkv_feed::Planted;
use ringkv_feed::change::{Change, Found, Kind, Mark};
use ringkv_feed::id::Id;
use ringkv_feed::window::{Batch, Site};
use ringkv_runtime::flow::pace;
use ringkv_spread::locks::Mode;
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::rc::Rc;

/// The most changes of a commit. A crossing one has more, because it waits for the disks of its hosts.
const LOCAL_CHANGES_MAX: usize = 64;
const CROSSING_CHANGES_MAX: usize = 256;
/// A longer change has a commit alone.
const COMMIT_BYTES_MAX: usize = 128 << 10;
/// All changes of a commit begin again after each load. After this many, fewer run together.
const SHARED_LOADS_MAX: u16 = 4;
/// So many keys of a commit are prefetched.
const KEYS_AHEAD_MAX: usize = 256;
/// How many effects are copied between two checks of the time slice.
const EFFECTS_AT_ONCE: usize = 256;
const IS_BEHIND: &str = "TRYAGAIN a partition has not heard of the last change of the mirror's role or databases";

/// What all batches of a window have in common.
#[derive(Clone)]
pub(super) struct Context {
    pub successor: u64,
    pub first_round: u64,
    /// See `Volumes::swaps`.
    pub swaps: u64,
    pub names: Names,
}

coded_struct!(Context { successor, first_round, swaps, names });

type Changes<'a> = &'a [(Id, Change<'a>)];

pub(super) struct Runner<'a> {
    pub crossing: &'a Rc<Crossing>,
    pub context: &'a Context,
    pub batch: &'a Batch<'a>,
}

impl Runner<'_> {
    /// The caller keeps other runners of the site out.
    pub(super) async fn run(&self) -> Result<(), String> {
        let (crossing, site, changes) = (self.crossing, self.batch.site, self.batch.changes().map_err(damaged)?);
        let round = self.context.first_round.saturating_add(self.batch.round);
        let stored = crossing.feed().read_mark(site.partition, site.slot).await.map_err(|error| crossing.feed_error(&error))?;
        // A later round begins only when this one is complete.
        let done_of = |mark: Mark| if mark.window == round { mark.changes as usize } else { changes.len() };
        let mut done = stored.filter(|mark| mark.window >= round).map_or(0, done_of);
        let count_max = if site == Site::CROSSING { CROSSING_CHANGES_MAX } else { LOCAL_CHANGES_MAX };
        let mut count = count_max;
        while done < changes.len() {
            let (some, bytes) = first_of(&changes[done..], count);
            let mark = Mark { partition: site.partition, batch: site.slot, window: round, changes: (done + some.len()) as u32 };
            crossing.databases.shared.wait_for_pace(pace::cost(bytes, some.len())).await;
            match self.commit(some, bytes, mark).await {
                Ok(()) => {
                    crossing.tally.borrow_mut().replayed += some.len() as u64;
                    (done, count) = (done + some.len(), count_max.min(count + count / 8 + 1));
                }
                Err(Stop::TooLarge) if some.len() > 1 => count = some.len() / 2,
                Err(Stop::TooLarge) => return Err(format!("ERR the change {} is too large for this mirror; raise --memory", some[0].0)),
                Err(Stop::Failed(error)) => return Err(crossing.feed_error(&error)),
                Err(stop) => return Err(stop.text()),
            }
            if crossing.common.io.slice_is_over() {
                crossing.common.io.yield_now().await;
            }
        }
        Ok(())
    }

    /// Whether this host and the sender disagree about the mirror. It is asked after each wait for locks.
    fn is_outdated(&self) -> bool {
        self.crossing.check_mirror(self.context.successor).is_err() || self.crossing.databases.volumes().swaps() != self.context.swaps
    }

    /// `Stop::TooLarge` asks for fewer changes.
    async fn commit(&self, changes: Changes<'_>, bytes: usize, mark: Mark) -> Result<(), Stop> {
        let (databases, site) = (&self.crossing.databases, self.batch.site);
        if self.is_outdated() {
            return Err(outdated());
        }
        if site == Site::SERVER {
            return self.commit_on_server(changes[0].1, mark).await;
        }
        self.crossing.common.io.expect_value(bytes);
        let (mut program, mut keys) =
            (Program::with_capacity(changes.len() + 1, 8 * changes.len(), bytes + 32 * changes.len()), Vec::new());
        for (id, change) in changes {
            for effect in change.effects().filter(|effect| effect.kind == Kind::Command) {
                let number = number_in(&self.context.names, effect.target).filter(|number| *number < VOLUMES);
                program.push_effect(*id, number.ok_or_else(|| Stop::Refused(damaged(Malformed("an unknown namespace"))))?, &effect);
                keys.extend(effect.keys().take(KEYS_AHEAD_MAX - keys.len()).filter(|(key, _)| key.len() <= KEY_BYTES_MAX));
                if program.len().is_multiple_of(EFFECTS_AT_ONCE) && self.crossing.common.io.slice_is_over() {
                    self.crossing.common.io.yield_now().await;
                }
            }
        }
        if !self.crossing.feed().is_planted(Planted::ReplaysTwice) {
            program.push_mark(mark);
        }
        let portion = Portion { range: 0..program.len(), source: Rc::new(program) };
        let part = site.volume().filter(|volume| *volume < VOLUMES).map(|volume| Part { partition: site.partition, volume });
        if let Some(part) = part
            && self.commit_in(databases.part(part), &portion, keys, changes.len() == 1).await?
        {
            return Ok(());
        }
        let is_lost = &|| self.is_outdated();
        let commands = Commands {
            portion,
            number: 0,
            is_resp3: false,
            client: 0,
            user: ringkv_acl::NODE,
            watched: &[],
            is_lost,
            has_room: &|_| true,
            units: &[],
        };
        Box::pin(self.crossing.run(&commands, Mode::Exclusive, Wishes::default())).await?.map(drop).ok_or_else(outdated)
    }

    /// Returns false if another part owns a key. `keys` are the first ones of the program.
    async fn commit_in(
        &self,
        database: &Rc<DatabasePart>,
        portion: &Portion,
        keys: Vec<(&[u8], Found)>,
        is_one_change: bool,
    ) -> Result<bool, Stop> {
        keys.chunks(PREFETCH_MAX).for_each(|some| database.prefetch(some.iter().map(|(key, _)| *key), true));
        let loads_max = if is_one_change { Rules::new(true).loads_max } else { SHARED_LOADS_MAX };
        let mut task = Replay { runner: self, database, portion, keys, is_one_change };
        match database.run_task(&mut task, Rules { loads_max, ..Rules::new(true) }).await? {
            Ended::Done(done) => done.map(|()| true),
            Ended::Foreign | Ended::NoRoom(_) => Ok(false),
        }
    }

    async fn commit_on_server(&self, change: Change<'_>, mark: Mark) -> Result<(), Stop> {
        let mut words = OwnedArgs::default();
        change.effects().filter(|effect| effect.kind == Kind::Command).flat_map(|effect| effect.words()).for_each(|word| words.push(word));
        let observer = self.crossing.databases.shared.observer().ok_or(EngineError::Overloaded)?;
        observer.replay_own(words, mark).await.map_err(Stop::Refused)
    }
}

/// The changes of one commit, in the part that has their keys.
struct Replay<'a> {
    runner: &'a Runner<'a>,
    database: &'a Rc<DatabasePart>,
    portion: &'a Portion,
    /// The first load takes these along.
    keys: Vec<(&'a [u8], Found)>,
    is_one_change: bool,
}

impl Task for Replay<'_> {
    type Done = Result<(), Stop>;

    fn ends_early(&mut self) -> Option<Ended<Self::Done>> {
        self.runner.is_outdated().then(|| Ended::Done(Err(outdated())))
    }

    fn try_now(&mut self, attempt: &Attempt, _loads: usize) -> Result<Self::Done, RunError> {
        let mut ran = self.database.run(self.portion.steps(), attempt, &mut Answer { out: &mut Vec::new(), is_resp3: false });
        if let Err(RunError::Retry(Retry::Load(missing))) = &mut ran {
            add_cold_keys(self.database, std::mem::take(&mut self.keys), missing);
        }
        ran.map(|_| Ok(()))
    }

    async fn run_long(&mut self) -> Result<Self::Done, RunError> {
        if !self.is_one_change {
            return Ok(Err(Stop::TooLarge));
        }
        let is_lost = || self.runner.is_outdated();
        let ran = self.database.run_long(self.portion.clone(), (false, false), Guard::Owner, Checks::new(&is_lost, &|_| true)).await?;
        Ok(ran.map(drop).ok_or_else(outdated))
    }
}

fn outdated() -> Stop {
    Stop::Refused(IS_BEHIND.to_owned())
}

/// The changes of the next commit, and their bytes.
fn first_of(changes: Changes<'_>, count_max: usize) -> (Changes<'_>, usize) {
    let (mut count, mut bytes) = (1, changes[0].1.0.len());
    while let Some((_, next)) = changes.get(count).filter(|(_, next)| count < count_max && bytes + next.0.len() <= COMMIT_BYTES_MAX) {
        (count, bytes) = (count + 1, bytes + next.0.len());
    }
    (&changes[..count], bytes)
}

/// A run stops at its first key on disk. This adds its later ones, so that they are read together.
fn add_cold_keys(database: &DatabasePart, mut keys: Vec<(&[u8], Found)>, missing: &mut Vec<(Space, Vec<u8>)>) {
    // A write looks for the nodes of the value that it replaces.
    let reads_all = database.has(Space::Nodes) || database.has(Space::Times);
    keys.retain(|(key, found)| (reads_all || *found != Found::Unread) && missing.first().is_none_or(|(_, first)| first != key));
    keys.sort_unstable_by_key(|(key, _)| *key);
    keys.dedup_by_key(|(key, _)| *key);
    let cold = keys.into_iter().filter(|(key, _)| database.engine().peek(database.key(Space::Keys, key), |_, _| ()).is_err());
    missing.extend(cold.map(|(key, _)| (Space::Keys, key.to_vec())));
}
