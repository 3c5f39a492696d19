//! Runs a job up to what it writes. A write leaves a note with its answer in the same batch, where a later try of it finds that (R13).

use super::job::{Identity, Program, carried};
use super::native;
use super::row::NOTES;
use super::steps::{self, ANSWER_TOO_LARGE, BUNDLE_TOO_LARGE, TOO_LARGE};
use super::view::{Attempt, Basis, Rows, View};
use crate::keyspace::yielder::Yielder;
use crate::merging::failure::Failure;
use ringkv_base::limits::{CLOCK_SKEW_MS_MAX, DEADLINE_MS_MAX, FRAME_BYTES_MAX, ROUND_ANSWER_BYTES_MAX};
use ringkv_base::record::{Body, Record, Version};
use ringkv_base::time::{HLC_COUNTER_BITS, WallMs};
use ringkv_cluster::coordinator::Planted;
use ringkv_command::db::CommandError;
use ringkv_wire::command::ErrorCode;
use ringkv_wire::native::encode_reply;

/// A note outlives every try of its write, whatever the clocks say.
const NOTE_MS: u64 = 6 * DEADLINE_MS_MAX as u64;

/// Why a job has not come to its end.
pub(crate) enum JobError {
    Load,
    Yield,
    Failed(Failure),
}

/// What a job comes to.
#[derive(Default)]
pub(crate) struct Computed {
    pub frames: Vec<u8>,
    pub rows: Rows,
    pub ran: steps::Ran,
    /// As in `View`.
    pub seen: u64,
    pub passed_ms: WallMs,
}

/// Runs a job up to what it writes.
pub(crate) fn compute(attempt: &Attempt, yielder: Option<&Yielder<'_>>) -> Result<Computed, JobError> {
    let (mut view, mut computed) = (View::new(attempt, yielder), Computed::default());
    match compute_once(&mut view, &mut computed) {
        Ok(()) => Ok(Computed { seen: view.seen, passed_ms: view.passed_ms, ..computed }),
        Err(CommandError::Retry) => Err(if view.is_long { JobError::Yield } else { JobError::Load }),
        Err(CommandError::Reply(text)) => {
            let is_size = [TOO_LARGE, ANSWER_TOO_LARGE, BUNDLE_TOO_LARGE].contains(&&*text);
            Err(JobError::Failed(Failure::new(if is_size { ErrorCode::TooLarge } else { ErrorCode::Failed }, text)))
        }
    }
}

fn compute_once(view: &mut View<'_>, Computed { frames, rows, ran, .. }: &mut Computed) -> Result<(), CommandError> {
    let Attempt { partitions, job, now_ms, basis, .. } = view.attempt;
    let identity = job.identity;
    // The first try at the coordinator itself is the only one so far.
    let may_have_run = |identity: &Identity| identity.is_repeated || !partitions.seats.are_of(identity);
    if let Some(answered) = identity.filter(may_have_run).map_or(Ok(None), |identity| recall(view, identity))? {
        *frames = answered;
        return Ok(());
    }
    let command = job.request().command;
    let stamp = || match basis {
        Basis::Leader(_) if partitions.is_planted(Planted::PartitionStampFalls) => {
            Version::put(partitions.now_ms() << HLC_COUNTER_BITS | partitions.engine.next_version().hlc() & 0xffff, 0)
        }
        Basis::Leader(_) => partitions.engine.stamp(*now_ms),
        Basis::Applied(_) => Version::ZERO,
    };
    if let Some(program) = carried(&command) {
        *ran = steps::run(view, &Program::decode(program).map_err(|why| why.0)?, stamp(), rows, frames)?;
    } else if !native::read(view, &command, frames)? {
        let reply;
        (reply, ran.sweep_ms) = native::write(view, &command, stamp(), rows)?;
        encode_reply(frames, job.id, &reply);
    }
    if rows.is_too_large() || frames.len() > FRAME_BYTES_MAX {
        return Err(if rows.is_too_large() { TOO_LARGE } else { ANSWER_TOO_LARGE }.into());
    }
    // A repeated job leaves a note even if it writes nothing: an earlier try may still be on its way.
    if let Some(identity) = identity.filter(|identity| identity.is_repeated || !rows.cells.is_empty()) {
        let note = [&identity.number.to_le_bytes()[..], if frames.len() <= ROUND_ANSWER_BYTES_MAX { frames } else { &[] }].concat();
        let life_ms = if partitions.is_planted(Planted::NoteDiesEarly) { CLOCK_SKEW_MS_MAX } else { NOTE_MS };
        rows.add(NOTES, &note_key(view, identity), &Record::value(stamp(), &note).with_deadline(now_ms + life_ms));
    }
    Ok(())
}

fn note_key(view: &View<'_>, identity: Identity) -> Vec<u8> {
    let Attempt { partitions, job, .. } = view.attempt;
    if partitions.is_planted(Planted::NoteBesideKey) { job.slot.unwrap_or(0).to_le_bytes().to_vec() } else { identity.key() }
}

/// The answer to an earlier try of a write. None: there was none.
fn recall(view: &mut View<'_>, identity: Identity) -> Result<Option<Vec<u8>>, CommandError> {
    let (id, seen) = (view.attempt.job.id, view.seen);
    let answered = view.live(NOTES, &note_key(view, identity), |cell| {
        let Some(Body::Bytes(note)) = cell.map(|cell| cell.body) else { return None };
        let (number, frames) = note.split_first_chunk().filter(|(number, _)| u64::from_le_bytes(**number) >= identity.number)?;
        let mut frames = if u64::from_le_bytes(*number) == identity.number { frames.to_vec() } else { Vec::new() };
        if frames.is_empty() {
            encode_reply(
                &mut frames,
                id,
                &Failure::new(ErrorCode::Unknown, "the write has happened, and its large answer was lost").reply(),
            );
        }
        Some(frames)
    })?;
    // The note of another write says nothing about the data.
    view.seen = if answered.is_some() { view.seen } else { seen };
    Ok(answered)
}
