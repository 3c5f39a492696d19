//! The effects of another cluster as steps of a program (rule F8). It commits all of them with its mark, or nothing.
//!
//! The first word of a step says where and when its effect runs, and which keys it found. The effect's words follow. A step with only one
//! word is the mark. `crossing::effects` runs such a program over several partitions.

use crate::database::DatabasePart;
use crate::execution::program::{Program, Work};
use crate::execution::run::{Barred, Retry, RunError};
use crate::shared::Shared;
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_command::db::{CommandError, Db, Done, TOO_MUCH};
use ringkv_engine::EngineError;
use ringkv_feed::Planted;
use ringkv_feed::change::{Effect, Found, Kind, Mark, Target, put_effect};
use ringkv_feed::id::Id;
use ringkv_wire::resp::Args;
use std::iter::once;

/// How the error begins if the data differs from that of the source. The id of the change follows.
pub(crate) const DIVERGED: &str = "DIVERGED ";
const CROSSES: &str = "ERR the effect needs other partitions";
/// No command has a name that begins like the first word of a step.
const NO_NAME: u8 = 0;
/// An error shows at most so much of a command's name.
const SHOWN_BYTES_MAX: usize = 32;

impl Program {
    /// Adds an effect of the change `id`. `number` is that of its database, or the volume of its strict namespace.
    pub fn push_effect(&mut self, id: Id, number: u8, effect: &Effect<'_>) {
        if effect.kind != Kind::Command {
            return;
        }
        let is_wide = effect.other_key().is_some() || effect.keys().next().is_none();
        let mut head = Vec::with_capacity(128);
        head.extend([NO_NAME, number, is_wide.into()]);
        id.put(&mut head);
        put_effect(&mut head, (Kind::Command, Target::Database(0), effect.now_ms), effect.keys(), once(&b""[..]));
        self.push(Work::Replay, once(&head[..]).chain(effect.words()));
    }

    pub fn push_mark(&mut self, Mark { partition, batch, window, changes }: Mark) {
        let mut word = vec![NO_NAME];
        for number in [partition.into(), batch.into(), window, changes.into()] {
            put_varint(&mut word, number);
        }
        self.push(Work::Replay, once(&word[..]));
    }
}

pub(crate) enum ReplayStep<'a> {
    Effect(Replayed<'a>),
    Mark(Mark),
}

pub(crate) struct Replayed<'a> {
    pub number: u8,
    /// It writes in another database, or empties one.
    pub is_wide: bool,
    id: Id,
    /// It has the time and the keys.
    pub head: Effect<'a>,
    pub args: Args<'a>,
}

impl<'a> ReplayStep<'a> {
    pub(crate) fn of(words: Args<'a>) -> ReplayStep<'a> {
        let (reader, args) = (&mut Reader::new(words.get(0).unwrap_or_default()), words.from(1));
        let mut read = || {
            reader.u8()?;
            if args.is_empty() {
                let (partition, batch) = (reader.varint()? as u16, reader.varint()? as u16);
                return Ok(ReplayStep::Mark(Mark { partition, batch, window: reader.varint()?, changes: reader.varint()? as u32 }));
            }
            let (number, is_wide) = (reader.u8()?, reader.u8()? != 0);
            Ok::<_, Malformed>(ReplayStep::Effect(Replayed { number, is_wide, id: Id::read(reader)?, head: Effect::read(reader)?, args }))
        };
        read().expect("`push_effect` or `push_mark` has made the step")
    }
}

impl Replayed<'_> {
    /// Runs an effect that is not wide.
    pub(crate) fn run(&self, shared: &Shared, db: &mut Db<'_>, out: &mut Vec<u8>) -> Done {
        let keys = self.head.keys().filter(|(_, found)| *found != Found::Missing || !shared.feed.is_planted(Planted::TrustsDeadlines));
        db.replay(self.head.now_ms, keys, self.args, out)
    }

    /// Adds the id of the change to an error, unless fewer changes would avoid it.
    pub(crate) fn explain(&self, error: CommandError) -> CommandError {
        match error {
            CommandError::Reply(why) if why != TOO_MUCH => {
                let name = self.args[0][..self.args[0].len().min(SHOWN_BYTES_MAX)].escape_ascii();
                format!("{DIVERGED}{} {name}: {why}", self.id).into()
            }
            other => other,
        }
    }
}

/// What an error of `replay_step` means for its program.
#[cold]
pub(super) fn failure(text: &str) -> RunError {
    match text {
        CROSSES => RunError::Retry(Retry::Barred(Barred::Foreign)),
        TOO_MUCH => RunError::Failed(EngineError::TooLarge),
        _ => RunError::Failed(EngineError::Stopped(text.to_owned())),
    }
}

impl DatabasePart {
    #[inline(never)]
    pub(super) fn replay_step(&self, db: &mut Db<'_>, words: Args<'_>, out: &mut Vec<u8>) -> Done {
        match ReplayStep::of(words) {
            ReplayStep::Mark(mark) => db.set_mark(mark),
            ReplayStep::Effect(effect) if effect.is_wide || effect.number != self.number.get() => return Err(CROSSES.into()),
            ReplayStep::Effect(effect) => effect.run(&self.shared, db, out).map_err(|error| effect.explain(error))?,
        }
        Ok(())
    }
}
