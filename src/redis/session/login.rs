//! The commands with which a client opens and tests its connection: AUTH, HELLO and PING.

use super::access::Access;
use super::output::Output;
use crate::client::{Client, Port};
use ringkv_command::REDIS_VERSION;
use ringkv_command::db::{Done, SYNTAX};
use ringkv_command::strings::integer;
use ringkv_wire::resp::Args;

pub(super) fn ping(client: &Client, output: &mut Output, args: Args<'_>) -> Done {
    let is_plain = client.is_subscribed() && !client.about.borrow().is_resp3;
    let text = args.get(1);
    if args.len() > 2 {
        return Err("ERR wrong number of arguments for 'ping' command".into());
    }
    let mut answer = output.answer();
    if is_plain {
        answer.array(2);
        answer.bulk(b"pong");
        answer.bulk(text.unwrap_or_default());
    } else {
        match text {
            Some(text) => answer.bulk(text),
            None => answer.status("PONG"),
        }
    }
    Ok(())
}

pub(super) fn auth(access: &Access, client: &Client, output: &mut Output, args: Args<'_>) -> Done {
    if args.len() > 3 {
        return Err(SYNTAX.into());
    }
    if args.len() == 2 && access.is_open() {
        return Err("ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration \
                    is correct?"
            .into());
    }
    let name = if args.len() == 3 { &args[1] } else { b"default" };
    let user = access.log_in(name, &args[args.len() - 1])?;
    client.about.borrow_mut().user = user;
    client.about.borrow_mut().is_known = true;
    output.answer().ok();
    Ok(())
}

pub(super) fn hello(access: &Access, client: &Client, output: &mut Output, args: Args<'_>, is_read_only: bool) -> Done {
    let version = args.get(1).map(integer).transpose().map_err(|_| "ERR Protocol version is not an integer or out of range")?;
    if version.is_some_and(|version| !(2..=3).contains(&version)) {
        return Err("NOPROTO unsupported protocol version".into());
    }
    let (mut at, mut name, mut login) = (2, None, None);
    while at < args.len() {
        if args.is(at, "auth") && at + 2 < args.len() {
            login = Some(at);
            at += 3;
        } else if args.is(at, "setname") && at + 1 < args.len() {
            if !args[at + 1].iter().all(u8::is_ascii_graphic) {
                return Err("ERR Client names cannot contain spaces, newlines or special characters.".into());
            }
            name = Some(args[at + 1].to_vec());
            at += 2;
        } else {
            return Err(format!("ERR Syntax error in HELLO option '{}'", args[at].escape_ascii()).into());
        }
    }
    let user = login.map(|at| access.log_in(&args[at + 1], &args[at + 2])).transpose()?;
    if user.is_none() && !access.may_ask() {
        return Err("NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
                    option can be used to authenticate the client and select the RESP protocol version at the same time"
            .into());
    }
    let id = {
        let mut about = client.about.borrow_mut();
        (about.is_known, about.user) = (about.is_known || user.is_some(), user.unwrap_or(about.user));
        about.is_resp3 = version.map_or(about.is_resp3, |version| version == 3);
        about.name = name.unwrap_or_else(|| about.name.clone());
        about.id
    };
    let proto = if client.about.borrow().is_resp3 { 3 } else { 2 };
    let (mode, role) = match client.about.borrow().port {
        Port::Redis | Port::Memcached { .. } => ("standalone", if is_read_only { "replica" } else { "master" }),
        _ if access.is_at_replica_port => ("cluster", "replica"),
        Port::Cluster | Port::Replica | Port::Slots { .. } => ("cluster", "master"),
        Port::Sentinel => ("sentinel", "sentinel"),
    };
    let mut answer = output.answer();
    answer.map(7);
    for (word, text) in [("server", "redis"), ("version", REDIS_VERSION)] {
        answer.bulk(word.as_bytes());
        answer.bulk(text.as_bytes());
    }
    for (word, number) in [("proto", proto), ("id", id as i64)] {
        answer.bulk(word.as_bytes());
        answer.int(number);
    }
    for (word, text) in [("mode", mode), ("role", role)] {
        answer.bulk(word.as_bytes());
        answer.bulk(text.as_bytes());
    }
    answer.bulk(b"modules");
    answer.array(0);
    Ok(())
}
