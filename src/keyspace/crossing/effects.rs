//! Runs a program of effects (`execution::replay`) over several partitions and databases, and records the one effect that has no
//! command.

use super::Crossing;
use super::commands::{Ran, target_of, volume_of};
use super::draft::Draft;
use super::hints::Extent;
use super::messages::Wishes;
use super::transaction::{Stop, Transaction};
use crate::execution::program::Portion;
use crate::execution::replay::{ReplayStep, Replayed};
use crate::places::{VolumeSet, is_strict};
use crate::volumes::Volumes;
use ringkv_command::db::{CommandError, Done, Page, TOO_MUCH};
use ringkv_command::table::words::row_of;
use ringkv_command::table::{Action, How, Server};
use ringkv_feed::state::Role;
use ringkv_spread::locks::Mode;
use ringkv_wire::resp::{Answer, Args};
use std::rc::Rc;

impl Crossing {
    /// Records FLUSHDB for a new strict namespace, if it is still empty. It may have the name of a removed one, whose keys a mirror has.
    pub async fn record_new_namespace(self: &Rc<Crossing>, volume: u8) -> Result<(), Stop> {
        if self.databases.shared.feed.role() != Role::Source || self.common.node.redis().strict.removed_volumes().is_empty() {
            return Ok(());
        }
        let record = move |draft: &mut Draft<'_>| {
            draft.need_whole(VolumeSet::of(volume), true)?;
            if draft.with(volume, |db| db.page(0, 1))? == Page::default() {
                draft.with(volume, |db| db.record_own(&[], &[b"FLUSHDB"]));
            }
            Ok(())
        };
        let each_try = async |transaction: &mut Transaction| {
            let ((), outcome) = transaction.compute(record).await?;
            transaction.commit(outcome, 0).await.map(drop)
        };
        Transaction::new(self, Mode::Exclusive, Wishes::default()).repeat(each_try).await
    }
}

impl Transaction {
    pub(super) fn want_keys_of_effect(&mut self, volumes: &Volumes, words: Args<'_>) {
        self.is_replay = true;
        let ReplayStep::Effect(Replayed { number, head, args, .. }) = ReplayStep::of(words) else { return };
        let Some(row) = row_of(args) else { return };
        let (first, later) = Extent::of(row, args);
        let element = args.get(row.element.into()).filter(|_| row.element > 0);
        for (key, _) in head.keys() {
            self.want(volume_of(volumes, number), key, if args.get(1) == Some(key) { first } else { later }, element);
        }
    }
}

impl Draft<'_> {
    pub(super) fn replay_all(&mut self, portion: &Portion, volumes: &Volumes) -> Result<Ran, CommandError> {
        let (mut ran, mut replies) = (Ran::default(), Vec::new());
        for step in portion.steps() {
            match ReplayStep::of(step.args) {
                ReplayStep::Mark(mark) => self.recorder.get_or_insert_default().recorded.mark = Some(mark),
                ReplayStep::Effect(effect) => {
                    let done = self.replay(&effect, volumes, &mut ran, &mut replies);
                    if done.is_ok() || done == Err(TOO_MUCH.into()) {
                        self.check_bounds(0)?;
                    }
                    done.map_err(|error| effect.explain(error))?;
                }
            }
        }
        for volume in Vec::from_iter(self.sections.iter().map(|section| section.volume).filter(|volume| is_strict(*volume))) {
            self.with(volume, |db| db.write_whole())?;
        }
        Ok(ran)
    }

    fn replay(&mut self, effect: &Replayed<'_>, volumes: &Volumes, ran: &mut Ran, out: &mut Vec<u8>) -> Done {
        let (shared, volume, args) = (&self.databases.shared, volume_of(volumes, effect.number), effect.args);
        self.replay_ms = Some(effect.head.now_ms);
        let row = effect.is_wide.then(|| row_of(args)).flatten().filter(|row| row.takes(args.len()));
        let Some(row) = row.filter(|row| matches!(row.how, How::Between(_) | How::Own(Server::Flushdb | Server::Flushall))) else {
            return self.with(volume, |db| effect.run(shared, db, out));
        };
        self.with(volume, |db| db.match_keys(effect.head.keys()))?;
        // MOVE is recorded only if the key was missing in the other database.
        if row.action == Action::Move
            && let Some(number) = target_of(args)?
        {
            self.with(volume_of(volumes, number), |db| db.remove(&args[1]))?;
        }
        ran.number = effect.number;
        self.run_own((row.how, ringkv_acl::NODE), args, volumes, ran, &mut Answer { out, is_resp3: false })
    }
}
