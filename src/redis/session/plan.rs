//! Decides which of a client's next requests run as one round of jobs, and in which partitions. `scatter` runs them.
//!
//! A *simple* command has one key and never blocks. A round of those goes to many partitions at once. Any other round goes to one
//! partition, which keeps its order.

use super::Session;
use super::access::Access;
use super::bundle::may_bundle;
use super::round_size::RoundSize;
use crate::client::Wants;
use crate::partition::executor::Selected;
use crate::routing::coordinator::{Choice, only_key};
use ringkv_base::limits::VNODES_MAX;
use ringkv_base::record::{SLOT_BITS, slot_of};
use ringkv_cluster::groups::{FIRST, group_of};
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag, How, Server};
use ringkv_keyspace::execution::run::Bundle;
use ringkv_spread::PartitionId;
use ringkv_spread::map::{KeyMap, Kind, Layout};
use ringkv_wire::reply::Batch;
use ringkv_wire::resp::{Ahead, Args, RequestReader};

/// The limits of one round: its commands, and the bytes of their requests.
const COMMANDS_MAX: usize = 1024;
pub(super) const BYTES_MAX: usize = 256 * 1024;
const CROSSING_READS_MAX: usize = 16;
/// In the place of a partition: the client gets `MOVED`.
pub(super) const REDIRECTED: PartitionId = PartitionId::MAX;

/// Added to a group: the request goes into that group's second job, which only reads.
pub(super) const APART: PartitionId = 1 << 15;
/// Fewer reads before a write are not worth a job.
const READS_APART_MIN: usize = 4;

const _: () = assert!(2 * VNODES_MAX <= APART as u32, "no group has that bit");

/// So many commands behind a write may go along with it.
const ALONG_MAX: usize = 8;

/// Whether a command needs no partition, but can run at one. Between the writes of a pipeline it does, or each would wait for its commit.
fn goes_along(row: &CommandSpec) -> bool {
    matches!(row.how, How::Own(Server::Publish | Server::Ping | Server::Echo | Server::Time))
}

/// The next round of a session.
#[derive(Default)]
pub(super) struct Round {
    pub ahead: Ahead,
    /// Each request with its partition, or in a cluster with its group.
    pub planned: Vec<(&'static CommandSpec, PartitionId)>,
    /// It has reads of several keys, which run as one crossing command of this core.
    pub is_crossing: bool,
    /// The errors of the requests that are redirected, in their order.
    pub redirections: Vec<String>,
    /// In a cluster: the first request names keys of several groups.
    pub begins_crossing: bool,
    pub size: RoundSize,
}

impl Round {
    #[inline]
    fn is_full(&self) -> bool {
        self.planned.len() > 1 && self.size.is_full(self.planned.len(), self.ahead.range(self.planned.len() - 1).end)
    }

    /// The request at `at`, if it is whole and the client may run it.
    #[inline(always)]
    fn request<'a>(
        &'a mut self,
        reader: &'a RequestReader,
        at: usize,
        access: &Access,
        last: Option<&'static CommandSpec>,
    ) -> Option<(&'static CommandSpec, Args<'a>)> {
        (at < COMMANDS_MAX && (at < self.ahead.count() || reader.look_ahead(&mut self.ahead, BYTES_MAX))).then_some(())?;
        let args = reader.args_ahead(&self.ahead, at);
        let row = self.planned.last().map(|(row, _)| *row).or(last).filter(|row| row.is_named(args)).or_else(|| row_of(args))?;
        let is_for_master = access.is_at_replica_port && !row.has_flag(Flag::ReadOnly);
        (row.takes(args.len()) && !row.has_words && !is_for_master && !access.needs_session(row, args) && access.has_rights(row, args))
            .then_some((row, args))
    }

    /// A job's note has all replies up to its last write, so the values of reads would go into the log. But a pipeline keeps its order only
    /// within a slot. So the reads of slots that this round of simple commands does not write get jobs of their own.
    fn set_reads_apart(&mut self, reader: &RequestReader, layout: &Layout) {
        let reads = |(row, _): &(&CommandSpec, PartitionId)| row.has_flag(Flag::ReadOnly);
        if self.planned.iter().rev().skip_while(|it| reads(it)).filter(|it| reads(it)).count() < READS_APART_MIN {
            return;
        }
        let (mut written, key_at) = ([0_u64; (1 << SLOT_BITS) / 64], |at| reader.args_ahead(&self.ahead, at).get(1).unwrap_or_default());
        for at in (0..self.planned.len()).filter(|at| !reads(&self.planned[*at])) {
            let slot = usize::from(slot_of(key_at(at)));
            written[slot / 64] |= 1 << (slot % 64);
        }
        for (at, (_, group)) in self.planned.iter_mut().enumerate() {
            let slot = usize::from(slot_of(key_at(at)));
            if written[slot / 64] & (1 << (slot % 64)) == 0 && layout.kind_of(key_at(at)) == Kind::Spread {
                *group |= APART;
            }
        }
    }
}

impl Session {
    /// Looks at the next requests. Returns true if `scatter` is to run them.
    pub(super) fn plan_round(&mut self, reader: &RequestReader) -> bool {
        let is_far = self.dispatcher.access.has_databases_elsewhere;
        if reader.rest().is_empty() || !if is_far { self.may_send_rounds() } else { self.may_scatter_here() } {
            return false;
        }
        let (number, routing) = (self.client.about.borrow().database, self.redis.lanes.as_ref().and_then(|lanes| lanes.watcher.routing()));
        let own = self.dispatcher.selected.as_ref().map(|selected| self.redis.databases.map(selected.database.volume));
        let map = own.as_deref().or_else(|| routing.as_ref()?.map(number));
        let round = &mut self.round;
        // In a cluster, `group_of_read` has just begun to look ahead.
        if !is_far {
            round.ahead.clear();
        }
        round.planned.clear();
        round.begins_crossing = false;
        round.size.begin(self.redis.port.single_reads.get());
        while !round.is_full()
            && let Some((row, args)) = round.request(reader, round.planned.len(), &self.dispatcher.access, self.pipeline.last_row)
            && let Some(key) = only_key(row, args)
        {
            let owner = map.map_or(FIRST, |map| map.owner(key));
            round.planned.push((row, if is_far { group_of(owner) } else { owner }));
        }
        round.is_crossing = !is_far && round.planned.is_empty();
        if round.is_crossing {
            self.plan_reads(reader);
        } else if is_far && !self.plan_redirections(reader) {
            let simple = self.round.planned.len();
            while !self.round.is_full() && self.plan_unit(reader, map) {}
            if let Some(map) = map.filter(|map| simple > READS_APART_MIN && simple == self.round.planned.len() && !map.is_moving()) {
                self.round.set_reads_apart(reader, map.target());
            }
        }
        let is_single_read = is_far && matches!(self.round.planned[..], [(row, _)] if row.has_flag(Flag::ReadOnly));
        self.redis.port.single_reads.update(|reads| reads + u64::from(is_single_read));
        self.round.size.end(self.redis.port.single_reads.get());
        self.round.planned.len() > usize::from(!is_far)
    }

    fn may_scatter_here(&self) -> bool {
        let Some(Selected { database, .. }) = &self.dispatcher.selected else { return false };
        may_bundle((&self.dispatcher.responder, database), &self.dispatcher.access, &self.dispatcher.transaction, Bundle::Reads)
            && database.turns.admits(true)
            && !self.redis.profiler.wants_each_time()
    }

    /// Whether the client's commands need nothing of `handle`.
    pub(super) fn may_send_rounds(&mut self) -> bool {
        let (client, about) = (&self.client, self.client.about.borrow());
        let may_use_keys =
            about.is_known && about.port.shows_databases() && !about.is_monitor && (about.is_resp3 || !client.is_subscribed());
        let is_plain =
            !self.dispatcher.transaction.is_open() && matches!(client.wants.get(), Wants::All | Wants::None) && !client.names_kept.get();
        let reads_anywhere = about.reads_anywhere;
        drop(about);
        may_use_keys
            && is_plain
            && !self.redis.pause.is_on()
            && !self.dispatcher.access.is_merging()
            && (reads_anywhere || !self.dispatcher.access.is_at_replica_port && self.dispatcher.is_admitted())
    }

    /// Consecutive quick reads of several keys, such as MGET, share their messages.
    fn plan_reads(&mut self, reader: &RequestReader) {
        let (partition, round) = (self.dispatcher.runner().database.part().partition, &mut self.round);
        while round.planned.len() < CROSSING_READS_MAX
            && let Some((row, args)) = round.request(reader, round.planned.len(), &self.dispatcher.access, None)
            && only_key(row, args).is_none()
            && matches!(row.how, How::Run(_))
            && !row.is_write
            && self.redis.profiler.may_be_quick(row, args)
        {
            round.planned.push((row, partition));
        }
    }

    /// Adds the next command or transaction, if the round has one partition and that suits it.
    fn plan_unit(&mut self, reader: &RequestReader, map: Option<&KeyMap>) -> bool {
        let start = self.round.planned.len();
        let group = self.read_unit(reader).and_then(|()| {
            let (before, round) = (&self.round.planned[..start], &self.round);
            let unit = || (start..round.planned.len()).map(|at| (round.planned[at].0, reader.args_ahead(&round.ahead, at)));
            let Choice { group, is_crossing } = self.redis.choose(map, unit());
            let first = before.first().map_or(group, |(_, first)| *first);
            let suits =
                (group == first || is_crossing || goes_along(round.planned[start].0)) && before.iter().all(|(_, other)| *other == first);
            (suits && unit().all(|(row, args)| self.dispatcher.redirection(row, args).is_none())).then_some((first, is_crossing))
        });
        self.round.begins_crossing |= start == 0 && matches!(group, Some((_, true)));
        match group {
            Some((group, _)) => self.round.planned[start..].iter_mut().for_each(|(_, planned)| *planned = group),
            None => self.round.planned.truncate(start),
        }
        group.is_some()
    }

    /// Appends the rows of a command that does not block, or of a whole transaction of such.
    fn read_unit(&mut self, reader: &RequestReader) -> Option<()> {
        let (round, mut is_in_multi) = (&mut self.round, false);
        loop {
            let (row, args) = round.request(reader, round.planned.len(), &self.dispatcher.access, self.pipeline.last_row)?;
            match row.how {
                How::Run(_) | How::Eval if !row.has_flag(Flag::NoMulti) => {}
                How::Own(Server::Multi) if !is_in_multi && self.dispatcher.transaction.watching.is_none() => is_in_multi = true,
                How::Own(Server::Publish) if is_in_multi => {}
                How::WaitIf(_) if !(1..args.len()).any(|at| args.is(at, "block")) => {}
                _ if goes_along(row)
                    && round.planned.iter().rev().take(ALONG_MAX).any(|(row, _)| row.is_write || matches!(row.how, How::Eval)) => {}
                How::Own(Server::Exec) if is_in_multi => is_in_multi = false,
                _ => return None,
            }
            round.planned.push((row, FIRST));
            if !is_in_multi {
                return Some(());
            }
        }
    }
}

/// Turns the inline commands at the front of the input into arrays, so that they can be planned. Files for `redis-cli --pipe` have them.
pub(super) fn spell_out(reader: &mut RequestReader) {
    let (mut copy, mut arrays, mut left) = (reader.emptied(), Batch::default(), 0);
    copy.feed(reader.rest());
    while !copy.rest().is_empty()
        && let Ok(Some(args)) = copy.next_request()
    {
        arrays.begin(args.len());
        args.iter().for_each(|word| arrays.word(word));
        left = copy.rest().len();
    }
    if !arrays.bytes.is_empty() {
        arrays.bytes.extend_from_slice(&reader.rest()[reader.rest().len() - left..]);
        *reader = reader.emptied();
        reader.feed(&arrays.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_spread::map::Rule;

    /// The positions of the requests that are set apart.
    fn apart(lines: &str) -> Vec<usize> {
        let (mut reader, mut round) = (RequestReader::new(BYTES_MAX), Round::default());
        reader.feed(lines.replace(';', "\r\n").as_bytes());
        spell_out(&mut reader);
        while reader.look_ahead(&mut round.ahead, BYTES_MAX) {
            round.planned.push((row_of(reader.args_ahead(&round.ahead, round.planned.len())).unwrap(), FIRST));
        }
        round.set_reads_apart(&reader, &Layout::plain(0).with_rule(Rule { kind: Kind::Spread, prefix: Vec::new() }, vec![300]).unwrap());
        (0..round.planned.len()).filter(|at| round.planned[*at].1 == APART).collect()
    }

    #[test]
    fn reads_stay_with_the_writes_of_their_slot_or_group() {
        assert_eq!(apart("get a;get {b}1;get rq:x;get c;incr {b}2;incr rq:y;get {b}3;get a;"), [0, 3, 7]);
        assert_eq!(apart("incr x;get a;get b;get c;get d;"), [0; 0], "reads behind the last write are in no note");
    }
}
