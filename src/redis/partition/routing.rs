//! Where the commands of a client run if its database is spread, and on which core its connection belongs.
//!
//! Commands whose keys lie in one partition run there. All others are crossing commands. That is always right, so a wrong guess only costs
//! time.

use super::executor::{CommandRunner, Steps};
use crate::session::gate::Gate;
use crate::session::responder::SessionError;
use ringkv_command::table::Flag;
use ringkv_command::table::words::row_of;
use ringkv_keyspace::crossing::commands::{Commands, Ran};
use ringkv_keyspace::crossing::flags::Watch;
use ringkv_keyspace::crossing::messages::Wishes;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_keyspace::execution::run::storage_error;
use ringkv_keyspace::execution::run::{HasRoom, lacks_room};
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_keyspace::parts::Parts;
use ringkv_keyspace::places::Part;
use ringkv_spread::locks::Mode;
use ringkv_spread::map::Kind;

/// The place of a connection is decided anew after this many commands.
const WINDOW: u32 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// In `CommandRunner::database`.
    Here,
    There(Part),
    Crossing,
}

/// Which cores the last commands of a client have used.
#[derive(Default)]
pub(crate) struct Habit {
    commands: u32,
    here: u32,
    /// The other core that was used last, and how often since a third one was.
    other: u16,
    there: u32,
    /// The connection moves to this core when it next can.
    pub wanted: Option<u16>,
}

impl CommandRunner<'_> {
    /// Decides where commands run. For `Route::Here` it selects the part.
    pub(crate) fn route(&mut self, steps: Steps<'_>) -> Route {
        let (databases, volume) = (self.redis.databases.clone(), self.database.volume);
        let map = databases.map(volume);
        let (mut first, mut is_one) = (None, true);
        for at in 0..steps.len() {
            steps.get(at).for_each_key(|key| {
                if is_one {
                    let owner = map.owner(key);
                    is_one = first.get_or_insert((owner, key)).0 == owner;
                }
            });
            if !is_one {
                break;
            }
        }
        let Some((partition, key)) = first else { return Route::Here };
        self.note_use(is_one.then(|| databases.core_of_partition(partition)), key);
        let part = Part { partition, volume };
        if !is_one {
            Route::Crossing
        } else if databases.is_here(partition) {
            *self.database = databases.part(part).clone();
            Route::Here
        } else if self.redis.databases.spans_nodes() {
            // The note of a job must lie in the same log as its write.
            Route::Crossing
        } else if self.watched.is_empty() && self.client.about.borrow().tracking.is_none() {
            Route::There(part)
        } else {
            Route::Crossing
        }
    }

    /// Counts a command, with its core if it has only one. A connection goes where nearly all its commands run. The others are dealt out.
    #[inline]
    pub(crate) fn note_use(&mut self, core: Option<u16>, key: &[u8]) {
        let habit = &mut *self.habit;
        habit.commands += 1;
        match core {
            Some(core) if core == self.responder.redis.common.core() => habit.here += 1,
            Some(core) if core == habit.other => habit.there += 1,
            Some(core) => (habit.other, habit.there) = (core, 1),
            None => {}
        }
        if habit.commands == WINDOW || !self.client.about.borrow().is_placed {
            self.place(core, key);
        }
    }

    fn place(&mut self, core: Option<u16>, key: &[u8]) {
        let (habit, databases, common) = (std::mem::take(self.habit), &self.responder.redis.databases, &self.responder.redis.common);
        let (map, mut about) = (databases.map(self.database.volume), self.responder.client.about.borrow_mut());
        let partitions = map.target().partitions();
        // Core 0 accepts all connections, and its ids are one number of cores apart.
        let dealt = databases.core_of_partition(partitions[(about.id / u64::from(common.node.cores)) as usize % partitions.len()]);
        let wanted = if !std::mem::replace(&mut about.is_placed, true) {
            core.filter(|_| map.target().kind_of(key) != Kind::Spread).unwrap_or(dealt)
        } else if habit.there >= WINDOW / 8 * 7 {
            habit.other
        } else if habit.here >= WINDOW / 4 * 3 {
            common.core()
        } else {
            dealt
        };
        self.habit.wanted = (wanted != common.core()).then_some(wanted);
    }

    /// Whether the flags of the watched keys are right without a lock.
    pub(crate) fn are_watched_at_hand(&self) -> bool {
        self.watched.iter().all(|(volume, key)| {
            self.redis.databases.parts_of(*volume).any(|part| part.owns(key) && !part.turns.blocks(part.place(key), false))
        })
    }

    /// `run_unless` for commands that do not run in this part.
    pub(crate) async fn run_elsewhere(
        &mut self,
        route: Route,
        (is_lost, gate): (&dyn Fn() -> bool, &Gate),
        steps: Steps<'_>,
        writes: bool,
    ) -> Result<Option<usize>, SessionError> {
        let (mut replies, has_room) = (None, &|bytes| gate.admits(bytes));
        if let Route::There(part) = route {
            self.settle_here().await?;
            let mut job =
                Forwarded { writes, is_limited: writes, allowance: gate.allowance(&self.redis.common.admit, !writes), ..self.job() };
            (0..steps.len()).map(|at| steps.get(at)).for_each(|step| job.program.push(step.run, step.args.iter()));
            let ran = self.redis.crossing.forward(vec![(part, job)]).await.remove(0).1?;
            if let Some(text) = ran.refusal {
                return Err(SessionError::Refused(text.into()));
            }
            if ran.wanted > 0 || !writes && lacks_room(has_room, ran.bytes.len()) {
                return Err(SessionError::NoRoom(ran.wanted.max(ran.bytes.len())));
            }
            ran.times.iter().for_each(|(_, ns)| self.client.meter.before_ns.update(|before| before + ns));
            replies = (!ran.ends.is_empty()).then_some(ran.bytes);
        }
        if replies.is_none() {
            replies = self.cross((is_lost, has_room), steps, writes, None).await?.map(|ran| ran.replies);
        }
        let at = self.output.bytes.len();
        Ok(replies.map(|replies| self.take_replies(replies)).and(Some(at)))
    }

    /// `run` as a crossing command that leaves a flag on its keys.
    pub(crate) async fn run_watching(&mut self, watch: &Watch, steps: &[Step<'_>], writes: bool) -> Result<usize, SessionError> {
        let ran = self.cross((&|| false, &|_| true), Steps::Few(steps), writes, Some(watch.flag)).await?;
        Ok(self.add_replies(&ran.unwrap_or_default().replies))
    }

    /// Runs commands as a crossing command. The caller adds the replies to the output.
    pub(crate) async fn cross(
        &mut self,
        (is_lost, has_room): (&dyn Fn() -> bool, HasRoom<'_>),
        steps: Steps<'_>,
        writes: bool,
        flag: Option<u64>,
    ) -> Result<Option<Ran>, SessionError> {
        let client = self.client.about.borrow().id;
        let Forwarded { number, is_resp3, is_untouched, .. } = self.job();
        let commands = Commands {
            portion: steps.to_portion(),
            number,
            is_resp3,
            client,
            user: self.user(),
            watched: self.watched,
            is_lost,
            has_room,
            units: &[],
        };
        let reads =
            |step: Step<'_>| matches!(step.run, Work::Script(_)) || row_of(step.args).is_some_and(|row| row.has_flag(Flag::ReadOnly));
        let reader = (self.client.keeps_reads() && commands.portion.steps().any(reads)).then_some(client);
        let wishes = Wishes { is_silent: is_untouched, with_versions: false, reader, flag };
        let ran = self.redis.crossing.run(&commands, if writes { Mode::Exclusive } else { Mode::Shared }, wishes).await?;
        if let Some(ran) = &ran {
            self.output.depend_on(ran.receipt);
            if !ran.emptied.is_empty() {
                self.redis.tracking.void_all();
            }
        }
        Ok(ran)
    }

    /// `find_room` for a database of any core.
    pub(crate) async fn find_room_in(&mut self, number: u8) -> Result<(), String> {
        let redis = self.redis.clone();
        let Some(volume) = redis.databases.volumes().of(number).filter(|volume| redis.shared.has_limit(*volume)) else { return Ok(()) };
        let (fits, _) = redis.crossing.clone().make_room(volume, 0).await.map_err(|error| storage_error(&error))?;
        if fits { Ok(()) } else { Err(redis.shared.refuse_write(volume)) }
    }
}
