//! Answers the reads of a relayed client at once, if its own core leads their partition and has their values in memory.

use super::client::Client;
use super::coordinator::only_key;

use super::shared_lines::JOB_ANSWER_BYTES_MAX;
use crate::front::shard::Shard;
use ringkv_acl::selector::AclRequest;
use ringkv_base::limits::REDIS_REQUEST_BYTES_MAX;
use ringkv_cluster::groups::group_of;
use ringkv_command::table::{CommandSpec, How};
use ringkv_command::words::row_of;
use ringkv_engine::PREFETCH_MAX;
use ringkv_keyspace::figures::Count;
use ringkv_keyspace::program::{Step, Work};
use ringkv_keyspace::run::{Attempt, Bundle};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::map::KeyMap;
use ringkv_wire::relay::SessionState;
use ringkv_wire::resp::{Ahead, Answer, Args, RequestReader};
use std::rc::Rc;

/// The most bytes of requests that are looked at.
const INPUT_BYTES_MAX: usize = 2048;

/// The buffers of one client.
#[derive(Default)]
pub(super) struct LocalReads {
    ahead: Ahead,
    rows: Vec<&'static CommandSpec>,
    answers: Vec<u8>,
}

impl LocalReads {
    /// Gives the client the answers to the first requests of `input`, and returns the bytes of those. None: they must be sent.
    pub(super) fn run(&mut self, shard: &Shard, client: &Rc<Client>, state: &SessionState, map: &KeyMap, input: &[u8]) -> Option<usize> {
        let mut reader = RequestReader::new(REDIS_REQUEST_BYTES_MAX);
        reader.feed(&input[..input.len().min(INPUT_BYTES_MAX)]);
        let leader = self.find_leader(shard, state, map, &reader)?;
        let (redis, rows) = (&leader.redis, &self.rows);
        let database = redis.databases.get(state.database).filter(|database| database.turns.admits(false))?;
        if redis.monitors.is_on() || redis.pause.is_on() {
            return None;
        }
        let steps = rows.iter().enumerate().map(|(at, row)| match row.how {
            How::Run(run) => Step { run: Work::Pure(run), args: reader.args_ahead(&self.ahead, at) },
            _ => unreachable!("`only_key` takes no other command"),
        });
        if rows.len() > 1 {
            database.prefetch(steps.clone().map(|step| step.args.likely_key()), false);
        }
        client.meter.begin(shard.common.io.read_clock());
        let attempt = Attempt::of_bundle(database, Bundle::Reads, rows);
        // All that a relayed client has seen is durable. EXEC promises that the reads since WATCH were current.
        attempt.may_be_older.set(!state.watches && database.may_show_older());
        let ran = database.run(steps, &attempt, &mut Answer { out: &mut self.answers, is_resp3: state.is_resp3 });
        // A fulfilled receipt includes the leader's lease.
        let is_answered = ran.is_ok_and(|receipt| receipt.is_fulfilled(&leader.common.engine));
        let count = if is_answered && self.answers.len() <= JOB_ANSWER_BYTES_MAX { attempt.ran.get() } else { 0 };
        if count == 0 {
            self.answers = Vec::new();
            return None;
        }
        redis.figures.add(Count::Commands, count as u64);
        redis.profiler.measured_together(client, &rows[..count]);
        redis.profiler.settle(&client.meter);
        client.give(Receipt::FULFILLED, &mut self.answers);
        Some(self.ahead.range(count - 1).end)
    }

    /// Parses the next requests. Returns their leader if all are quick reads of one partition, and this core leads it.
    fn find_leader(&mut self, shard: &Shard, state: &SessionState, map: &KeyMap, reader: &RequestReader) -> Option<Rc<Shard>> {
        self.ahead.clear();
        let (mut found, mut last) = (None, self.rows.last().copied());
        self.rows.clear();
        while self.rows.len() < PREFETCH_MAX && reader.look_ahead(&mut self.ahead, INPUT_BYTES_MAX) {
            let args = Some(reader.args_ahead(&self.ahead, self.rows.len())).filter(|args: &Args<'_>| !args.is_empty())?;
            last = last.filter(|row| row.is_named(args)).or_else(|| row_of(args));
            let row = last.filter(|row| !row.is_write && row.takes(args.len()))?;
            let group = group_of(map.owner(only_key(row, args)?));
            let (first, leader) = match &found {
                Some(found) => found,
                None => &*found.insert((group, shard.leader_of(group)?)),
            };
            if group != *first || !leader.redis.profiler.may_be_quick(row, args) || !has_rights(leader, state, row, args) {
                return None;
            }
            self.rows.push(row);
        }
        found.map(|(_, leader)| leader)
    }
}

/// Whether a session would run a command. If not, it has the error.
pub(super) fn has_rights(shard: &Shard, state: &SessionState, row: &CommandSpec, args: Args<'_>) -> bool {
    let common = &shard.common;
    let is_allowed = || {
        let namespace = common.node.redis().strict.name_of(state.database);
        common.users.check(state.user, AclRequest { row, args, namespace: namespace.as_deref() }).is_ok()
    };
    state.is_known && (common.users.is_unbounded(state.user) || is_allowed())
}
