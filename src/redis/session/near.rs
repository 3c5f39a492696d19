//! Reads that need no job: those of a partition that this core leads, and after READONLY those that a replica can answer.

use super::Session;
use crate::client::{About, Wants};
use crate::feed::reads_feed;
use crate::jobs::serve::looks_of;
use crate::routing::coordinator::only_key;
use crate::routing::nearest;
use arrayvec::ArrayVec;
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_command::table::words::row_of;
use ringkv_command::table::{CommandSpec, Flag, How};
use ringkv_engine::PREFETCH_MAX;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_keyspace::execution::run::{Attempt, Bundle};
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::readers::follower::Freshness;
use ringkv_wire::resp::{Args, RequestReader};

/// The most bytes of requests that are looked at.
const BYTES_MAX: usize = 16 * 1024;
const MASTER_DOWN: &str = "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.";

type Rows = ArrayVec<&'static CommandSpec, PREFETCH_MAX>;

impl Session {
    /// The group of the next request's first key, if that request only reads.
    pub(super) fn group_of_read(&mut self, reader: &RequestReader) -> Option<GroupId> {
        self.round.ahead.clear();
        let args = reader.look_ahead(&mut self.round.ahead, BYTES_MAX).then(|| reader.args_ahead(&self.round.ahead, 0))?;
        self.pipeline.last_row = self.pipeline.last_row.filter(|row| row.is_named(args)).or_else(|| row_of(args));
        let row = self.pipeline.last_row.filter(|row| row.has_flag(Flag::ReadOnly) && row.takes(args.len()) && !reads_feed(row, args))?;
        let routing = self.redis.lanes.as_ref()?.watcher.routing();
        let map = routing.as_ref().and_then(|routing| routing.map(self.client.about.borrow().database));
        let group = match only_key(row, args) {
            Some(key) => map.map_or(FIRST, |map| group_of(map.owner(key))),
            None => Some(self.redis.choose(map, [(row, args)].into_iter())).filter(|choice| !choice.is_crossing)?.group,
        };
        let is_plain = !self.client.conn.is_listening() && self.client.wants.get() == Wants::All && !self.redis.monitors.is_on();
        (is_plain && self.may_send_rounds()).then_some(group)
    }

    /// The rows of the next requests, as long as they are such reads.
    #[inline]
    fn rows_ahead(&mut self, reader: &RequestReader, count_max: usize, is_taken: impl Fn(&CommandSpec, Args<'_>) -> bool) -> Rows {
        let (mut rows, ahead) = (Rows::new(), &mut self.round.ahead);
        while rows.len() < count_max && (rows.len() < ahead.count() || reader.look_ahead(ahead, BYTES_MAX)) {
            let args = reader.args_ahead(ahead, rows.len());
            match rows.last().copied().or(self.pipeline.last_row).filter(|row| row.is_named(args)).or_else(|| row_of(args)) {
                Some(row) if row.takes(args.len()) && is_taken(row, args) && self.dispatcher.access.has_rights(row, args) => rows.push(row),
                _ => break,
            }
        }
        rows
    }

    /// Answers the next reads from the memory of a leader on this core, and returns how many they were.
    pub(super) fn read_here(&mut self, reader: &mut RequestReader, group: GroupId) -> Option<usize> {
        let redis = self.redis.clone();
        let leader = self.redis.leader_of(group).filter(|_| !self.client.tally.is_no_touch.get())?;
        let database = leader.databases.get(self.client.about.borrow().database).filter(|database| database.turns.admits(false))?;
        let is_quick = redis.profiler.may_be_quick(self.pipeline.last_row?, reader.args_ahead(&self.round.ahead, 0));
        // The pipeline of a plain client has keys of all partitions, and a round serves it better.
        let is_mixed =
            self.dispatcher.access.slots_node.is_none() && database.is_spread() && self.round.ahead.range(0).end < reader.rest().len();
        (!is_mixed || self.client.about.borrow().reads_anywhere).then_some(())?;
        let rows = self.rows_ahead(reader, if is_quick && !is_mixed { PREFETCH_MAX } else { 1 }, |row, args| {
            matches!(row.how, How::Run(_)) && !row.is_write && !row.has_words && (!is_quick || redis.profiler.may_be_quick(row, args))
        });
        let steps = rows.iter().enumerate().map(|(at, row)| match row.how {
            How::Run(run) => Step { run: Work::Pure(run), args: reader.args_ahead(&self.round.ahead, at) },
            _ => unreachable!("no other command is taken"),
        });
        if rows.is_empty() {
            return None;
        } else if rows.len() > 1 {
            database.prefetch(steps.clone().map(|step| step.args.likely_key()), false);
        }
        let (attempt, output, looks) =
            (Attempt::of_bundle(database, Bundle::Reads, &rows), &mut self.dispatcher.responder.output, looks_of(&leader));
        // All that this client has seen is durable. EXEC promises that the reads since WATCH were current.
        attempt.may_be_older.set(self.dispatcher.transaction.watching.is_none() && database.may_show_older());
        let begun = output.bytes.len();
        let receipt = database.run(steps, &attempt, &mut output.answer()).ok()?;
        // A fulfilled receipt includes the leader's lease.
        if !receipt.is_fulfilled(&leader.common.engine) || !output.try_cover(output.bytes.len() - begun) {
            output.drop_from(begun);
            return None;
        }
        let (hits, misses) = looks_of(&leader);
        redis.figures.add(Count::Hits, hits - looks.0);
        redis.figures.add(Count::Misses, misses - looks.1);
        Some(self.take_reads(reader, &rows[..attempt.ran.get()]))
    }

    fn take_reads(&mut self, reader: &mut RequestReader, rows: &[&'static CommandSpec]) -> usize {
        let (profiler, first) = (&self.redis.profiler, reader.args_ahead(&self.round.ahead, 0));
        match rows {
            [row] if !profiler.may_be_quick(row, first) => {
                profiler.took(&self.client, row, first, self.client.meter.since(self.redis.common.io.read_clock()))
            }
            _ => profiler.measured_together(&self.client, rows),
        }
        reader.skip(&self.round.ahead, rows.len());
        self.note_ran(rows.len(), rows.last().copied());
        rows.len()
    }

    fn freshness(&self) -> Freshness {
        if self.redis.settings.serves_stale() { Freshness::Monotonic } else { Freshness::Recent }
    }

    /// After READONLY: answers the next read from the memory of a replica on this core.
    pub(super) fn read_own_replica(&mut self, reader: &mut RequestReader, group: GroupId) -> Option<usize> {
        let (follower, row) = (self.redis.lanes.as_ref()?.followers.borrow().get(&group)?.upgrade()?, self.pipeline.last_row?);
        let (args, number) = (reader.args_ahead(&self.round.ahead, 0), self.client.about.borrow().database);
        let may_read = matches!(row.how, How::Run(_))
            && !row.has_words
            && self.dispatcher.transaction.watching.is_none()
            && self.dispatcher.access.has_rights(row, args);
        let begun = self.dispatcher.responder.output.bytes.len();
        let has_read =
            may_read && follower.read_at_once(number, self.freshness(), (row, args), &mut self.dispatcher.responder.output.answer());
        (has_read && self.dispatcher.responder.output.cover_or_drop(begun)).then_some(())?;
        self.redis.count_answer(&self.client, &self.dispatcher.responder.output.bytes[begun..]);
        Some(self.take_reads(reader, &[row]))
    }

    /// After READONLY: lets a replica answer the next reads, and returns how many they were.
    pub(super) async fn read_nearest(&mut self, reader: &mut RequestReader, group: GroupId) -> Option<usize> {
        let About { database, is_resp3, .. } = *self.client.about.borrow();
        // EXEC promises that the reads since WATCH were current.
        self.dispatcher.transaction.watching.is_none().then_some(())?;
        let (redis, lanes) = (self.redis.clone(), self.dispatcher.responder.lanes());
        let routing = lanes.watcher.routing();
        let rows = self.rows_ahead(reader, PREFETCH_MAX, |row, args| {
            let choice = || {
                redis.choose(routing.as_ref().and_then(|routing| routing.map(database)), row_of(args).map(|row| (row, args)).into_iter())
            };
            // Scripts run at the leader, which keeps them for EVALSHA_RO.
            nearest::may_read(row, args, false) && !reads_feed(row, args) && choice().group == group
        });
        let requests = Vec::from_iter((0..rows.len()).map(|at| reader.args_ahead(&self.round.ahead, at)));
        redis.profiler.settle(&self.client.meter);
        let (freshness, mut reserved) = (self.freshness(), None);
        let replies = loop {
            let replies = nearest::read(&redis, &lanes.watcher, (group, database), freshness, is_resp3, &requests).await;
            let bytes = replies.iter().flatten().map(Vec::len).sum();
            if self.dispatcher.responder.output.settle(bytes, reserved, || true) {
                break replies;
            }
            drop(replies);
            reserved = Some(self.dispatcher.responder.output.reserve(bytes).await?);
        };
        let is_refused = matches!(replies.first(), Some(None))
            && redis.settings.values.serves_stale.get() == 0
            && lanes.watcher.of(group).find().await.is_none();
        self.client.meter.begin(redis.common.io.now());
        if is_refused {
            redis.count_answer(&self.client, format!("-{MASTER_DOWN}").as_bytes());
            self.dispatcher.answer().error(MASTER_DOWN);
            return Some(self.take_reads(reader, &rows[..1]));
        }
        replies.iter().map_while(Option::as_ref).for_each(|reply| redis.count_answer(&self.client, reply));
        let count = replies.into_iter().map_while(|reply| Some(self.dispatcher.responder.add_replies(&reply?))).count();
        (count > 0).then(|| self.take_reads(reader, &rows[..count]))
    }
}
