//! Commands that go to the partition of their keys, their replies, and the bytes of both.

use crate::execution::program::{Program, Work};
use crate::messages::coded::{Coded, Decoded};
use ringkv_acl::UserId;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::VOLUMES;
use ringkv_command::server::publish;
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_runtime::conn::MOVED_BYTES_MIN;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::{Answer, Args};
use std::ops::Range;

/// Commands of a client whose keys seem to lie in one partition.
#[derive(Clone, Default)]
pub struct Forwarded {
    /// The database as the client knows it.
    pub number: u8,
    pub program: Program,
    /// The row of each command. A *unit* runs atomically: one command, or all from MULTI to EXEC. Without rows, all are one transaction.
    pub rows: Vec<&'static CommandSpec>,
    pub writes: bool,
    pub is_resp3: bool,
    /// The commands do not count as a use of their keys.
    pub is_untouched: bool,
    /// The client watches keys, so a read must not skip a write that waits for the log.
    pub sees_newest: bool,
    /// The transaction is a client's, so `maxmemory` may refuse it. The session's own part may not know that the database is full.
    pub is_limited: bool,
    /// The sender has no room for a longer reply. Such a unit does not run: see `Replies::wanted`.
    pub allowance: Option<usize>,
}

/// The allowance of a single read whose sender passes the reply on in pieces.
pub const TAKES_PIECES: usize = usize::MAX - 1;

#[inline]
pub(crate) fn may_write(row: &CommandSpec) -> bool {
    row.is_write || matches!(row.how, How::Eval)
}

/// The commands of a unit, without MULTI and EXEC.
pub fn steps_of(unit: &Range<usize>) -> Range<usize> {
    if unit.len() > 1 { unit.start + 1..unit.end - 1 } else { unit.clone() }
}

#[inline]
fn work_of(row: &'static CommandSpec, user: UserId) -> Work {
    match row.how {
        How::Run(run) => Work::Pure(run),
        How::Eval => Work::Script(user),
        How::Own(Server::Publish) => Work::Pure(publish),
        _ => Work::Own(row),
    }
}

impl Forwarded {
    pub fn push(&mut self, row: &'static CommandSpec, args: Args<'_>, user: UserId) {
        self.program.push(work_of(row, user), args.iter());
        self.rows.push(row);
        self.writes |= may_write(row);
    }

    #[inline]
    pub fn reply_bytes_max(&self) -> usize {
        self.allowance.unwrap_or(usize::MAX)
    }

    /// The same without commands.
    pub fn emptied(&self) -> Forwarded {
        Forwarded { program: Program::default(), rows: Vec::new(), writes: false, ..*self }
    }

    /// The rows of the unit that begins at `at`.
    pub fn unit_at(&self, at: usize) -> Range<usize> {
        let exec = || self.rows[at..].iter().position(|row| matches!(row.how, How::Own(Server::Exec))).expect("a transaction is whole");
        at..at + 1 + if matches!(self.rows[at].how, How::Own(Server::Multi)) { exec() } else { 0 }
    }

    pub fn units(&self, rows: Range<usize>) -> impl Iterator<Item = Range<usize>> {
        let from = move |at| (at < rows.end).then(|| self.unit_at(at));
        std::iter::successors(from(rows.start), move |unit| from(unit.end))
    }

    /// Finds the commands of a job that has arrived. `Program::set_words` must follow, with the same words.
    ///
    /// It takes only known commands with a right number of words, and whole transactions.
    pub fn read_commands(&mut self, words: Args<'_>, word_counts: impl ExactSizeIterator<Item = u32>, user: UserId) -> Option<()> {
        (self.program, self.rows) = (Program::with_capacity(word_counts.len(), 0, 0), Vec::with_capacity(word_counts.len()));
        let (mut first, mut is_in_multi) = (0, false);
        for count in word_counts {
            let args = Some(words.from(first).first(count as usize)).filter(|args| !args.is_empty())?;
            let row = self.rows.last().copied().filter(|row| row.is_named(args)).or_else(|| row_of(args))?;
            if let How::Own(what @ (Server::Multi | Server::Exec)) = row.how {
                is_in_multi = Some(what == Server::Multi).filter(|begins| *begins != is_in_multi)?;
            }
            self.rows.push(row);
            self.writes |= may_write(row);
            self.program.add_step(row.takes(args.len()).then(|| work_of(row, user))?, first);
            first += count as usize;
        }
        (self.number < VOLUMES && first > 0 && first == words.len() && !is_in_multi).then_some(())
    }
}

/// The replies to the first of those commands. The others have not run.
#[derive(Default)]
pub struct Replies {
    pub bytes: Vec<u8>,
    /// Where the reply to each row ends. In a unit, all but the last are empty. A transaction without rows has one end.
    pub ends: Vec<usize>,
    /// How many nanoseconds each command took that ran by itself, by its position.
    pub times: Vec<(usize, u64)>,
    /// The replies wait for it.
    pub receipt: Receipt,
    /// The error reply to a transaction that has not run, because the database is full.
    pub refusal: Option<String>,
    /// The length of the next unit's reply, if that exceeds `Forwarded::allowance`. Otherwise 0.
    pub wanted: usize,
}

impl Replies {
    #[inline]
    pub fn with_room_for(job: &Forwarded) -> Replies {
        let bytes = Vec::with_capacity(if job.writes { 8 } else { 128 } * job.rows.len());
        Replies { bytes, ends: Vec::with_capacity(job.rows.len()), ..Replies::default() }
    }

    /// How long a command took, if it ran by itself.
    #[inline]
    pub fn time_of(&self, at: usize) -> Option<u64> {
        self.times.binary_search_by_key(&at, |(position, _)| *position).ok().map(|found| self.times[found].1)
    }

    #[inline]
    pub fn get(&self, at: usize) -> Option<&[u8]> {
        let end = *self.ends.get(at)?;
        Some(&self.bytes[at.checked_sub(1).map_or(0, |before| self.ends[before])..end])
    }

    /// Appends a reply to `out`. A large one that is alone takes its buffer along, so no reply may be read twice.
    #[inline]
    pub fn pass_on(&mut self, at: usize, out: &mut Vec<u8>) -> Option<()> {
        let reply = self.get(at)?;
        if reply.len() >= MOVED_BYTES_MIN && reply.len() == self.bytes.len() && self.ends.len() == 1 && out.is_empty() {
            *out = std::mem::take(&mut self.bytes);
        } else {
            out.extend_from_slice(reply);
        }
        Some(())
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..).map_while(|at| self.get(at))
    }

    /// Appends what stands before the replies to the commands of a unit.
    pub fn begin_unit(&mut self, unit: &Range<usize>) {
        if unit.len() > 1 {
            Answer { out: &mut self.bytes, is_resp3: false }.array(unit.len() - 2);
        }
    }

    /// The bytes behind the last end are the reply to this unit.
    pub fn end_unit(&mut self, unit: &Range<usize>, ns: u64) {
        self.ends.resize(unit.end - 1, self.ends.last().copied().unwrap_or(0));
        self.ends.push(self.bytes.len());
        self.times.push((unit.end - 1, ns));
    }

    /// Appends the replies with these ends.
    pub fn put_first(ends: &[usize], bytes: &[u8], out: &mut Vec<u8>) {
        usize::put_list(ends, out);
        out.extend_from_slice(&bytes[..ends.last().copied().unwrap_or(0)]);
    }

    pub fn read_first(reader: &mut Reader<'_>) -> Decoded<Replies> {
        let ends = Some(usize::read_list(reader)?).filter(|ends| ends.is_sorted()).ok_or(Malformed("replies that overlap"))?;
        Ok(Replies { bytes: reader.take(ends.last().copied().unwrap_or(0))?.to_vec(), ends, ..Replies::default() })
    }
}
