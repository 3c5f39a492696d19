//! Takes in a native request for a strict namespace. The core of its connection does that, whichever partition has its keys.

use super::opening::map_of;
use super::queue::{Job, Lane};
use super::translate::command_of;
use super::{lanes, scan};
use crate::front::several;
use crate::front::shard::Shard;
use ringkv_acl::{DEFAULT, NODE};
use ringkv_base::record::slot_of;
use ringkv_command::db::TOO_NEW;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_command::words::row_of;
use ringkv_quorum::merging::failure::Failure;
use ringkv_redis::nearest;
use ringkv_runtime::answers::{ANSWER_BYTES_GUESS, TOO_MANY_WAIT};
use ringkv_runtime::namespaces::PAUSED;
use ringkv_runtime::ticket::{Origin, Ticket};
use ringkv_wire::command::{Command, ErrorCode, Level, Request};
use ringkv_wire::native::Form;
use ringkv_wire::resp::Args;
use std::cell::Cell;
use std::rc::Rc;

/// A request with keys.
pub(crate) fn route_strict(shard: &Rc<Shard>, ticket: Ticket, request: &Request<'_>, form: Form, body: &[u8]) {
    let table = shard.common.namespaces();
    // The node's own requests convert the data.
    if table.is_paused() && matches!(ticket.origin, Origin::Connection(_)) {
        return shard.common.fail(&ticket, ErrorCode::Overloaded, PAUSED);
    }
    let Some((volume, namespace)) = table.volumes().find(|(_, row)| row.id == request.namespace) else {
        return shard.common.fail(&ticket, ErrorCode::Failed, "a node serves at most 239 strict namespaces");
    };
    match &request.command {
        Command::Scan(_) => scan::serve(shard, ticket, form, body),
        Command::MultiGet { keys } if !have_one_slot(keys.iter().copied()) => several::serve(shard, ticket, form, body),
        Command::MultiPut(put) if !have_one_slot(put.items.iter().map(|item| item.key)) => several::serve(shard, ticket, form, body),
        _ => {
            if let Err(failure) = begin(shard, &ticket, request, volume, namespace.default_ttl_ms) {
                failure.tell(&shard.common, &ticket);
            }
        }
    }
}

fn have_one_slot<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
    keys.next().map(slot_of).is_some_and(|slot| keys.all(|key| slot_of(key) == slot))
}

/// The row of a command that is about the keys of the namespace.
fn offered(args: Args<'_>) -> Result<&'static CommandSpec, Failure> {
    use Server::{Dbsize, Echo, Flushdb, Keys, NativeScan, Ping, Randomkey, Scan};
    let row = row_of(args).ok_or_else(|| format!("ERR unknown command '{}'", args[0].escape_ascii()))?;
    match row.how {
        _ if !row.takes(args.len()) => Err(format!("ERR wrong number of arguments for '{}' command", row.name).into()),
        How::Own(Dbsize | Echo | Flushdb | Keys | NativeScan | Ping | Randomkey | Scan) => Ok(row),
        How::Own(_) => Err(format!("ERR a strict namespace has no {}", row.name.to_ascii_uppercase()).into()),
        _ => Ok(row),
    }
}

fn begin(shard: &Rc<Shard>, ticket: &Ticket, request: &Request<'_>, volume: u8, default_ttl_ms: u64) -> Result<(), Failure> {
    let (shape, words) = command_of(&request.command, default_ttl_ms);
    let (args, row) = (words.args(), offered(words.args())?);
    if shard.redis.is_too_new(row) {
        return Err(TOO_NEW.to_owned().into());
    }
    let (connection, login) = match &ticket.origin {
        Origin::Connection(conn) => (shard.redis.number_of(conn), conn.login.get().map_or(DEFAULT, |(user, _)| user)),
        _ => (0, NODE),
    };
    let is_plain = matches!(row.how, How::Run(_) | How::Eval) && row.takes(args.len()) && !row.has_words;
    let (partition, is_one) = map_of(shard, volume, |map| {
        let (mut first, mut is_one) = (None, true);
        if is_plain {
            row.for_each_key(args, |key| is_one &= *first.get_or_insert(map.owner(key)) == map.owner(key));
        } else if !matches!(row.how, How::Own(_)) {
            first = args.get(1).map(|key| map.owner(key));
        }
        (first.unwrap_or(map.home()), is_one)
    });
    let is_nearest = shard.cluster.is_some()
        && is_one
        && nearest::may_read(row, args, shard.common.users.is_unbounded(login))
        && shard.common.levels(request).read == Level::One;
    if !shard.common.admit.begin() {
        return Err(Failure::new(ErrorCode::Overloaded, TOO_MANY_WAIT));
    }
    let job = Job {
        _bytes: shard.common.keep(ticket, args.bytes() + ANSWER_BYTES_GUESS),
        ticket: ticket.clone(),
        shape,
        row,
        user: if matches!(row.how, How::Eval) && !shard.common.users.is_unbounded(login) { login } else { NODE },
        deadline: shard.common.deadline(request.deadline_ms),
        is_apart: !is_plain || !is_one,
        may_go_back: is_nearest,
        is_over: Cell::new(false),
        args: words,
    };
    lanes::push(shard, Lane { connection, volume, partition, is_nearest }, job);
    Ok(())
}
