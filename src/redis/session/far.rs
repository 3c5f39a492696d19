//! Commands that other cores take part in: DATABASE, CLIENT LIST, CLIENT KILL and CLIENT UNBLOCK.

use super::output::End;
use super::responder::{Carried, Responder};
use crate::cores::words::Question;
use crate::server::{Who, in_order};
use ringkv_command::db::NOT_INTEGER;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;
use std::sync::Arc;

/// DATABASE.
pub(super) async fn database(responder: &mut Responder, args: Args<'_>) -> Carried {
    responder.output.give();
    let told = responder.redis.ask_core(0, Question::Database(Arc::new(args.to_owned()))).await?;
    responder.add_replies(&told.text);
    Ok(())
}

/// CLIENT LIST, CLIENT KILL and CLIENT UNBLOCK.
pub(super) async fn clients(responder: &mut Responder, args: Args<'_>) -> Carried {
    let (redis, words) = (responder.redis.clone(), Arc::new(args.to_owned()));
    if args.is(1, "list") {
        match Who::parse(args, &redis) {
            Ok(who) => {
                let spared = who.spares_me.then(|| responder.client.about.borrow().id);
                let told = redis.ask_everybody(Question::Clients(words)).await?;
                responder.output.answer().text(&in_order(&String::from_utf8_lossy(&told.text), spared));
            }
            Err(text) => responder.output.answer().error(&text),
        }
        return Ok(());
    }
    if args.is(1, "unblock") {
        let is_error = args.is(3, "error");
        if args.len() > 4 {
            responder.output.answer().error("ERR unknown subcommand or wrong number of arguments for 'unblock'. Try CLIENT HELP.");
        } else if args.len() == 4 && !is_error && !args.is(3, "timeout") {
            responder.output.answer().error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        } else if let Some(id) = parse_i64(&args[2]) {
            let count = redis.ask_everybody(Question::Unblock { id, is_error }).await?.count;
            responder.output.answer().count(count);
        } else {
            responder.output.answer().error(NOT_INTEGER);
        }
        return Ok(());
    }
    let who = match Who::parse(args, &responder.redis) {
        Ok(who) => who,
        Err(text) => {
            responder.output.answer().error(&text);
            return Ok(());
        }
    };
    // Who ends itself gets its answer first.
    let (me, ends_me) = (responder.client.about.borrow().id, !who.spares_me && who.means(&responder.client, &redis));
    let count = redis.ask_everybody(Question::Kill(words, me)).await?.count + usize::from(ends_me);
    match (args.len() == 3, count) {
        (true, 0) => responder.output.answer().error("ERR No such client"),
        (true, _) => responder.output.answer().ok(),
        (false, count) => responder.output.answer().count(count),
    }
    if ends_me {
        responder.output.end = Some(End::Done);
    }
    Ok(())
}
