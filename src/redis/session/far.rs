//! Commands that other cores take part in: MOVE, COPY to another database, FLUSHDB, FLUSHALL, DATABASE, CLIENT LIST and CLIENT KILL.

use super::executor::{Carried, CommandRunner, Steps};
use super::gate::Gate;
use super::output::End;
use super::routing::Route;
use crate::cores::words::Question;
use crate::server::{Who, in_order};
use ringkv_command::db::NOT_INTEGER;
use ringkv_command::table::{Command, CommandSpec};
use ringkv_keyspace::crossing::commands::target_of;
use ringkv_keyspace::program::{Step, Work};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;
use std::sync::Arc;

/// MOVE or COPY.
pub(super) async fn between(executor: &mut CommandRunner, row: &'static CommandSpec, run: Command, args: Args<'_>) -> Carried {
    let target = target_of(args);
    if target == Ok(None) {
        return executor.run(&[Step { run: Work::Pure(run), args }], Some(args.bytes())).await.map(drop);
    }
    if let Ok(Some(number)) = target
        && let Err(text) = executor.find_room_in(number).await
    {
        executor.output.answer().error(&text);
        return Ok(());
    }
    across(executor, row, args).await
}

/// Runs MOVE, COPY, FLUSHDB or FLUSHALL as a crossing command.
pub(super) async fn across(executor: &mut CommandRunner, row: &'static CommandSpec, args: Args<'_>) -> Carried {
    executor.output.give();
    let steps = [Step { run: Work::Own(row), args }];
    Box::pin(executor.run_elsewhere(Route::Crossing, (&|| false, &Gate::default()), Steps::Few(&steps), true)).await.map(drop)
}

/// DATABASE.
pub(super) async fn database(executor: &mut CommandRunner, args: Args<'_>) -> Carried {
    executor.output.give();
    let told = executor.redis.ask_core(0, Question::Database(Arc::new(args.to_owned()))).await?;
    executor.add_replies(&told.text);
    Ok(())
}

/// CLIENT LIST, CLIENT KILL and CLIENT UNBLOCK.
pub(super) async fn clients(executor: &mut CommandRunner, args: Args<'_>) -> Carried {
    let (redis, words) = (executor.redis.clone(), Arc::new(args.to_owned()));
    if args.is(1, "list") {
        match Who::parse(args, &redis) {
            Ok(who) => {
                let spared = who.spares_me.then(|| executor.client.about.borrow().id);
                let told = redis.ask_everybody(Question::Clients(words)).await?;
                executor.output.answer().text(&in_order(&String::from_utf8_lossy(&told.text), spared));
            }
            Err(text) => executor.output.answer().error(&text),
        }
        return Ok(());
    }
    if args.is(1, "unblock") {
        let is_error = args.is(3, "error");
        if args.len() > 4 {
            executor.output.answer().error("ERR unknown subcommand or wrong number of arguments for 'unblock'. Try CLIENT HELP.");
        } else if args.len() == 4 && !is_error && !args.is(3, "timeout") {
            executor.output.answer().error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        } else if let Some(id) = parse_i64(&args[2]) {
            let count = redis.ask_everybody(Question::Unblock { id, is_error }).await?.count;
            executor.output.answer().count(count);
        } else {
            executor.output.answer().error(NOT_INTEGER);
        }
        return Ok(());
    }
    let who = match Who::parse(args, &executor.redis) {
        Ok(who) => who,
        Err(text) => {
            executor.output.answer().error(&text);
            return Ok(());
        }
    };
    // Who ends itself gets its answer first.
    let (me, ends_me) = (executor.client.about.borrow().id, !who.spares_me && who.means(&executor.client, &redis));
    let count = redis.ask_everybody(Question::Kill(words, me)).await?.count + usize::from(ends_me);
    match (args.len() == 3, count) {
        (true, 0) => executor.output.answer().error("ERR No such client"),
        (true, _) => executor.output.answer().ok(),
        (false, count) => executor.output.answer().count(count),
    }
    if ends_me {
        executor.output.end = Some(End::Done);
    }
    Ok(())
}
