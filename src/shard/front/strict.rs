//! Native requests of a strict namespace find their way here: to the core of their partition, or to `several` if they are about many.

use super::rights::row_for_rules;
use super::several;
use super::shard::Shard;
use crate::common::ticket::{Origin, Ticket};
use crate::partitions::job::{Program, carried, carrier, key_asked, key_of, only_reads};
use ringkv_acl::DEFAULT;
use ringkv_base::record::{core_of, token_of};
use ringkv_command::table::{How, Server};
use ringkv_wire::command::{Command, ErrorCode, Request};
use ringkv_wire::frame::HEADER_BYTES;
use ringkv_wire::native::{Form, encode_request};
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;

/// A request with keys, of a strict namespace.
pub(super) fn route_strict(shard: &Rc<Shard>, ticket: Ticket, request: &Request<'_>, form: Form, body: &[u8]) {
    let is_clients = matches!(ticket.origin, Origin::Connection(_));
    let owner = match (&request.command, key_asked(&request.command)) {
        (Command::NamespaceCall { words }, _) if is_clients || carried(&request.command).is_none() => {
            return call_strict(shard, ticket, request, words.iter().copied().collect(), (form, body));
        }
        (Command::Scan(scan), _) => core_of(scan.vnode, shard.common.node.cores),
        (_, Some(key)) => shard.common.owner(token_of(key)),
        (_, None) => return several::serve(shard, ticket, form, body),
    };
    if owner == shard.common.core() {
        shard.partitions.serve(ticket, request, form, body)
    } else {
        shard.pass_on(owner, ticket, form, body)
    }
}

/// Puts a command of Redis into a program, which runs with the rights of the client's user.
fn call_strict(shard: &Rc<Shard>, ticket: Ticket, request: &Request<'_>, words: OwnedArgs, (form, body): (Form, &[u8])) {
    let args = words.args();
    let Some(row) = row_for_rules(args) else {
        return shard.common.fail(&ticket, ErrorCode::Failed, &format!("ERR unknown command '{}'", args[0].escape_ascii()));
    };
    if matches!(row.how, How::Own(Server::Scan | Server::Keys | Server::Dbsize | Server::Flushdb)) {
        return several::serve(shard, ticket, form, body);
    }
    let key = match key_of(row, args) {
        Ok(key) => key.unwrap_or_default().to_vec(),
        Err(why) => return shard.common.fail(&ticket, ErrorCode::Failed, why),
    };
    let login = if let Origin::Connection(conn) = &ticket.origin { conn.login.get() } else { None };
    let user = login.map_or(DEFAULT, |(user, _)| user);
    let program = Program { user, only_reads: only_reads(row), steps: vec![words], ..Program::default() }.encode();
    let (request, mut frame) = (Request { command: carrier(&key, &program), ..*request }, Vec::new());
    encode_request(&mut frame, 0, &request);
    let (owner, form, body) = (shard.common.owner(token_of(&key)), Form::from(&request), &frame[HEADER_BYTES..]);
    if owner == shard.common.core() {
        shard.partitions.serve(ticket, &request, form, body)
    } else {
        shard.pass_on(owner, ticket, form, body)
    }
}
