//! Deduplicates the writes of native clients at a leader. Unlike `notes`, this also works after the client's own node was lost.
//!
//! Each slot of a client (`ringkv_wire::call_id`) has one record: its last sequence number, and the reply. The record goes into the same
//! log entry as the write. A call that has changed nothing gets one too, because a late copy of it might change something.
//!
//! A job *claims* its slots before it reads their records, and until it has written them. So two copies of a call never run side by side.

use super::Job;
use super::notes::key_of;
use ringkv_base::limits::{CHUNK_BYTES, ROUND_NOTE_MS};
use ringkv_base::record::{Body, Record};
use ringkv_base::time::WallMs;
use ringkv_engine::EngineError;
use ringkv_keyspace::execution::run::DISK_FULL;
use ringkv_keyspace::messages::forwarded::Replies;
use ringkv_runtime::Common;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::call_id::{CallId, LIFE_MS};
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

/// The reply to a call that must not run, and whose outcome is not recorded.
pub const IN_DOUBT: &[u8] = b"-INDOUBT\r\n";
/// What the client is told then.
pub const NOT_RECORDED: &str = "an earlier try with this call id may have run, and its reply is not recorded";
/// An id is refused if its time is further than this from the leader's clock. Its record lives longer.
const AGE_MS_MAX: u64 = 120_000;
const _: () = assert!(LIFE_MS < AGE_MS_MAX && 2 * AGE_MS_MAX < ROUND_NOTE_MS);
/// A longer reply is not recorded.
const REPLY_BYTES_MAX: usize = 16 * 1024;
/// An upper bound for a record in the log, without its reply.
const RECORD_BYTES: usize = 112;
const _: () = assert!(REPLY_BYTES_MAX + RECORD_BYTES < CHUNK_BYTES, "a record is read in one piece");
/// Records of claimed slots may need 1 / this of a log entry. Ordinary writes leave twice as much free.
const ENTRY_PART: usize = 64;

/// The claimed slots of one leader.
pub(super) type Claimed = Rc<RefCell<BTreeSet<u128>>>;

/// The calls of one job that have no final record yet.
pub(super) struct Claims {
    claimed: Claimed,
    /// With the position of each one's reply.
    open: VecDeque<(usize, CallId)>,
    /// The first one is recorded as in doubt.
    is_doubted: bool,
}

/// For each claimed call: the reply that it gets instead of running, if any.
pub(super) type Verdicts = Vec<Option<Vec<u8>>>;

/// What to do with a job. Its sender sends the rest again.
pub(super) enum Screened {
    /// These first commands run.
    Run(Rc<Job>, Claims),
    /// The first commands have run before. Without any reply, the first slot or the log is busy.
    Replay(Replies),
}

/// No key of a note has this length.
fn name_of(id: &CallId) -> [u8; 17] {
    let mut name = [b'c'; 17];
    name[1..].copy_from_slice(&id.slot.to_le_bytes());
    name
}

/// None: the call is new, and may run.
fn verdict(id: &CallId, record: Option<&[u8]>, now_ms: WallMs) -> Option<Vec<u8>> {
    match record.and_then(<[u8]>::split_first_chunk).map(|(sequence, reply)| (u64::from_le_bytes(*sequence), reply)) {
        Some((sequence, reply)) if sequence == id.sequence && !reply.is_empty() => Some(reply.to_vec()),
        Some((sequence, _)) if sequence >= id.sequence => Some(IN_DOUBT.to_vec()),
        _ => (now_ms.abs_diff(id.issued_ms) > AGE_MS_MAX).then(|| IN_DOUBT.to_vec()),
    }
}

fn bytes_of<'a>(record: Option<&Record<'a>>) -> Option<&'a [u8]> {
    if let Body::Bytes(bytes) = record?.body { Some(bytes) } else { None }
}

impl Claims {
    /// Claims the slots of a job, up to the first that is busy.
    pub(super) fn new(claimed: &Claimed, common: &Common, job: &Job) -> Claims {
        let (mut all, count_max) = (claimed.borrow_mut(), common.room_beside() / ENTRY_PART / RECORD_BYTES);
        let open = job.ids.iter().copied().take_while(|(_, id)| all.len() < count_max && all.insert(id.slot)).collect();
        Claims { claimed: claimed.clone(), open, is_doubted: false }
    }

    /// None: a record may be on disk.
    pub(super) fn peek(&self, common: &Common) -> Option<Verdicts> {
        let now_ms = common.io.wall_ms();
        let peek = |id: &CallId| common.engine.peek(key_of(&name_of(id)), |record, _| verdict(id, bytes_of(record), now_ms));
        self.open.iter().map(|(_, id)| peek(id).ok()).collect()
    }

    pub(super) async fn load(&self, common: &Common) -> Result<Verdicts, EngineError> {
        let mut verdicts = Vec::new();
        for (_, id) in &self.open {
            let record = common.engine.read_value(key_of(&name_of(id)), 0).await?;
            verdicts.push(verdict(id, record.as_ref().map(|record| &record.bytes[..]), common.io.wall_ms()));
        }
        Ok(verdicts)
    }

    pub(super) fn screen(mut self, job: Rc<Job>, verdicts: &Verdicts, common: &Common) -> Screened {
        // Records bypass the checks of the log, so no call begins while it refuses writes.
        let admitted = common.log_admits(RECORD_BYTES * self.open.len());
        let refusal = matches!(admitted, Err(EngineError::DiskFull)).then(|| format!("-{DISK_FULL}\r\n").into_bytes());
        let new = verdicts.iter().take_while(|verdict| verdict.is_none() && admitted.is_ok()).count();
        let Some((barred, _)) = job.ids.get(new) else { return Screened::Run(job, self) };
        let units = || job.commands.units(0..job.commands.rows.len());
        if let Some(last) = units().take_while(|unit| unit.end <= *barred).last() {
            self.release_from(new);
            let mut commands = job.commands.emptied();
            for at in 0..last.end {
                commands.push(job.commands.rows[at], job.commands.program.step(at).args, job.caller.user);
            }
            return Screened::Run(Rc::new(Job::new(commands, job.caller)), self);
        }
        let mut replies = Replies::default();
        for (unit, ((at, _), verdict)) in units().zip(self.open.iter().zip(verdicts)) {
            let Some(reply) = verdict.as_ref().or(refusal.as_ref()).filter(|_| unit.contains(at)) else { break };
            replies.bytes.extend_from_slice(reply);
            replies.end_unit(&unit, 0);
        }
        Screened::Replay(replies)
    }

    /// Records the calls that have replies. Call it in the turn of their writes. With `is_cut`, the replies may be incomplete.
    pub(super) fn record(&mut self, common: &Common, replies: &mut Replies, is_cut: bool) {
        let count = self.open.iter().take_while(|(at, _)| *at < replies.ends.len()).count();
        if count > 0 {
            self.store(common, self.open.range(..count).map(|(at, id)| (id, replies.get(*at).filter(|_| !is_cut))));
            replies.receipt = replies.receipt.and(Receipt::of_all(&common.engine));
            self.is_doubted = false;
            for (_, id) in self.open.drain(..count) {
                self.claimed.borrow_mut().remove(&id.slot);
            }
        }
    }

    /// The call whose reply belongs at this position has written, and is not through.
    pub(super) fn record_doubt(&mut self, common: &Common, position: usize) {
        if let Some((_, id)) = self.open.front().filter(|(at, _)| *at == position && !self.is_doubted) {
            self.store(common, [(id, None)].into_iter());
            self.is_doubted = true;
        }
    }

    fn store<'a>(&self, common: &Common, calls: impl Iterator<Item = (&'a CallId, Option<&'a [u8]>)>) {
        let (engine, now_ms) = (&common.engine, common.io.wall_ms());
        let (mut batch, version, mut value) = (engine.batch(true), engine.stamp(now_ms), Vec::new());
        let spare_bytes = common.room_beside().saturating_sub(2 * RECORD_BYTES * self.claimed.borrow().len()) / 4;
        for (id, reply) in calls {
            let reply = reply.filter(|reply| reply.len() <= REPLY_BYTES_MAX && batch.bytes() + reply.len() <= spare_bytes);
            value.clear();
            value.extend(id.sequence.to_le_bytes());
            value.extend_from_slice(reply.unwrap_or_default());
            batch.put_value(key_of(&name_of(id)), &value, version, now_ms + ROUND_NOTE_MS);
        }
        engine.write_beside(&batch);
        engine.give_back(batch);
    }

    fn release_from(&mut self, first: usize) {
        for (_, id) in self.open.drain(first..) {
            self.claimed.borrow_mut().remove(&id.slot);
        }
    }
}

impl Drop for Claims {
    fn drop(&mut self) {
        self.release_from(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_call_above_the_last_one_runs() {
        let id = CallId { sequence: 5, issued_ms: 1_000_000, ..CallId::default() };
        let after = |sequence: u64, reply: &[u8]| verdict(&id, Some(&[&sequence.to_le_bytes(), reply].concat()), id.issued_ms);
        assert_eq!([verdict(&id, None, id.issued_ms), after(4, b":1")], [None, None]);
        assert_eq!(after(5, b":1").unwrap(), b":1");
        for refused in [after(5, b""), after(6, b":1"), verdict(&id, None, 0), verdict(&id, None, id.issued_ms + ROUND_NOTE_MS)] {
            assert_eq!(refused.unwrap(), IN_DOUBT);
        }
    }
}
