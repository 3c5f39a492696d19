//! Turns a request into a job, and chooses its lane.

use super::lanes;
use super::maps::{is_served_here, map_of, watcher_of};
use super::order::Use;
use super::queue::{Job, Lane};
use super::translate::Shape;
use crate::front::shard::Shard;
use ringkv_acl::NODE;
use ringkv_base::checksum::hash64;
use ringkv_base::limits::DATABASES;
use ringkv_cluster::groups::{FIRST, GroupId, group_of};
use ringkv_command::table::{How, Server};
use ringkv_peers::routing::RoutingTable;
use ringkv_quorum::merging::failure::Failure;
use ringkv_redis::calls::Terms;
use ringkv_redis::calls::commands::CallCommands;
use ringkv_redis::calls::replicas::Wanted;
use ringkv_redis::routing::nearest;
use ringkv_redis::session::call::{lacks_password, serve_call};
use ringkv_runtime::answers::{ANSWER_BYTES_GUESS, TOO_MANY_WAIT};
use ringkv_runtime::stats::DataKind;
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_spread::PartitionId;
use ringkv_spread::map::KeyMap;
use ringkv_wire::call_id::CallId;
use ringkv_wire::command::{Call, ErrorCode, Level, Request};
use ringkv_wire::frame::FLAG_CALL_ID;
use ringkv_wire::native::Form;
use std::cell::Cell;
use std::rc::Rc;

pub(crate) const NO_CALL_ID: &str = "this request takes no call id";
/// A request with more keys is ordered as if it used all.
const ORDERED_KEYS_MAX: usize = 128;

/// A request as it has arrived.
pub(crate) struct Intake<'a> {
    pub shard: &'a Rc<Shard>,
    pub ticket: Ticket,
    pub request: &'a Request<'a>,
    pub form: Form,
    pub body: &'a [u8],
}

/// The keys and partitions of a request.
struct Footprint {
    /// That of the first key.
    first: Option<PartitionId>,
    /// See `Lane`.
    partition: PartitionId,
    others: u64,
    uses: Vec<Use>,
    is_spread: bool,
}

impl Footprint {
    fn of(commands: &CallCommands, map: &KeyMap) -> Footprint {
        let (mut first, mut others, mut uses, mut uses_all) = (None, 0, Vec::new(), false);
        for (row, args) in commands.iter() {
            let before = uses.len();
            row.for_each_key(args, |key| {
                let owner = map.owner(key);
                others |= u64::from(*first.get_or_insert(owner) != owner) << (owner % 64);
                uses.push(Use::Key(hash64(key)));
            });
            uses_all |= uses.len() == before;
        }
        if uses_all || uses.len() > ORDERED_KEYS_MAX {
            uses = vec![if commands.only_reads() { Use::ReadsAll } else { Use::WritesAll }];
        }
        let is_spread = !map.is_plain();
        Footprint {
            first,
            partition: first.unwrap_or(map.home()),
            others: if uses_all && is_spread { u64::MAX } else { others },
            uses,
            is_spread,
        }
    }
}

/// The groups to which commands may write. While keys move, that is any of them.
fn written_groups(commands: &CallCommands, map: &KeyMap) -> Vec<GroupId> {
    let mut groups = Vec::new();
    for (row, args) in commands.iter().filter(|(row, _)| row.is_write || matches!(row.how, How::Eval)) {
        let before = groups.len();
        row.for_each_key(args, |key| groups.push(group_of(map.owner(key))));
        if groups.len() == before || map.is_moving() {
            return RoutingTable::groups_of(map);
        }
    }
    groups.sort_unstable();
    groups.dedup();
    groups
}

impl Intake<'_> {
    pub(crate) fn has_call_id(&self) -> bool {
        self.form.flags & FLAG_CALL_ID != 0
    }

    /// Takes in a call to a database. `serve_call` gets those of a single node, and answers the invalid ones of a cluster.
    pub(crate) fn call(self, call: &Call<'_>) {
        let (redis, common) = (&self.shard.redis, &self.shard.common);
        let is_valid = || call.database < DATABASES.into() && !lacks_password(redis, self.ticket.user());
        let needs_check = redis.lanes.is_some() || self.has_call_id() || matches!(self.request.levels.write, Some(Level::Exactly(_)));
        if needs_check
            && is_valid()
            && let Ok(commands) = CallCommands::parse(call.words.iter().copied().collect())
        {
            let database = call.database as u8;
            if redis.lanes.is_some() {
                return self.begin(database, Shape::Database, commands).unwrap_or_else(|failure| failure.tell(common, &self.ticket));
            } else if let Err(failure) = self.terms(database, &commands) {
                return failure.tell(common, &self.ticket);
            }
        }
        serve_call(redis, self.ticket, self.request, call);
    }

    fn call_id(&self, commands: &CallCommands) -> Result<Option<CallId>, Failure> {
        let Some(id) = CallId::of(self.form.flags, self.body).map_err(|error| Failure::new(error.code, error.what))? else {
            return Ok(None);
        };
        let watcher = watcher_of(self.shard).filter(|_| commands.takes_call_id()).ok_or(Failure::new(ErrorCode::BadRequest, NO_CALL_ID))?;
        let group = group_of(id.partition);
        let exists = group == FIRST || watcher.routing().is_some_and(|it| it.groups.contains(&group) && !it.ended.contains(&group));
        if exists { Ok(Some(id)) } else { Err(Failure::new(ErrorCode::Overloaded, lanes::NO_PARTITION)) }
    }

    fn terms(&self, volume: u8, commands: &CallCommands) -> Result<Terms, Failure> {
        if commands.only_reads() {
            return Ok(Terms::default());
        }
        let (shard, id) = (self.shard, self.call_id(commands)?);
        let groups = || {
            let leaves_database = commands.iter().any(|(row, args)| {
                matches!(row.how, How::Own(Server::Flushall | Server::Swapdb)) || ringkv_redis::session::leaves_namespace(row, args)
            });
            match watcher_of(shard).and_then(|watcher| watcher.routing()).filter(|_| leaves_database) {
                Some(routing) => routing.groups.iter().copied().filter(|group| !routing.ending.contains(group)).chain([FIRST]).collect(),
                None => map_of(shard, volume, |map| written_groups(commands, map)),
            }
        };
        let replicas = Wanted::of(&shard.redis, shard.common.levels(self.request).write, groups).map_err(Failure::unavailable)?;
        Ok(Terms { id, replicas, ..Terms::default() })
    }

    /// Queues the commands for a strict namespace, or for a database of a cluster.
    pub(crate) fn begin(&self, volume: u8, shape: Shape, commands: CallCommands) -> Result<(), Failure> {
        let Intake { shard, ticket, request, .. } = self;
        let (common, login, is_database) = (&shard.common, self.ticket.user(), shape == Shape::Database);
        let Footprint { first, partition, others, mut uses, is_spread } = map_of(shard, volume, |map| Footprint::of(&commands, map));
        let mut terms = self.terms(volume, &commands)?;
        let is_plain = commands.are_plain() && !commands.iter().any(|(row, args)| shard.redis.needs_session(row, args));
        let is_nearest = shard.cluster.is_some()
            && is_plain
            && others == 0
            && common.levels(request).read == Level::One
            && commands.single().is_some_and(|(row, args)| nearest::may_read(row, args, common.grant(login).is_unbounded()));
        if !common.admit.begin() {
            return Err(Failure::new(ErrorCode::Overloaded, TOO_MANY_WAIT));
        }
        let mut lane = Lane { connection: 0, volume, partition: terms.id.map_or(partition, |id| id.partition), others, is_nearest };
        let mut position = None;
        if let Origin::Connection(conn) = &ticket.origin {
            lane.connection = shard.redis.number_of(conn);
            uses.extend((!is_spread && !is_nearest).then_some(Use::Leader));
            position =
                Some(shard.lanes.orders.borrow_mut().entry((lane.connection, volume)).or_default().join(uses, !commands.only_reads()));
            if first.is_some() {
                terms.is_forwarded = !is_served_here(shard, partition, is_nearest) || group_of(lane.partition) != group_of(partition);
                common.stats.routed(if is_database { DataKind::Database } else { DataKind::Strict }, !terms.is_forwarded);
            }
        }
        let job = Job {
            _bytes: common.keep(ticket, commands.words.args().bytes() + if is_database { 0 } else { ANSWER_BYTES_GUESS }),
            ticket: ticket.clone(),
            shape,
            // The commands behind get, put and the like have other names, and reach only the keys that the gate has checked.
            user: if is_database || shape == Shape::Call && !common.grant(login).is_unbounded() { login } else { NODE },
            deadline: common.deadline(request.deadline_ms),
            terms,
            position,
            is_apart: !is_plain || !is_database && (others != 0 || shard.cluster.is_none() && commands.single().is_none()),
            may_go_back: is_nearest,
            is_over: Cell::new(false),
            wanted: 0,
            room: Cell::new(None),
            commands,
        };
        lanes::submit(shard, lane, job);
        Ok(())
    }
}
