//! Commands that other cores take part in: MOVE, COPY to another database, CLIENT LIST and CLIENT KILL.

use super::executor::{Carried, Executor, Steps};
use super::output::End;
use crate::front::redis::server::{KillWho, ListWho, in_order};
use crate::front::redis::words::Question;
use crate::keyspace::program::{Step, Work};
use ringkv_base::limits::{DATABASES, REDIS_REQUEST_BYTES_MAX};
use ringkv_command::db::{CommandError, NOT_INTEGER, SYNTAX};
use ringkv_command::dump::{leave, send};
use ringkv_command::table::Command;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Args, OwnedArgs, RequestReader};
use std::sync::Arc;
use std::time::Duration;

/// Where the other database was not free, the next try comes after up to so long.
const PAUSE_MS: u64 = 8;

/// The database that MOVE or COPY names.
fn target_of(args: Args<'_>) -> Result<Option<u8>, CommandError> {
    let number = |text: &[u8]| {
        let number = parse_i64(text).ok_or(NOT_INTEGER)?;
        u8::try_from(number).ok().filter(|number| *number < DATABASES).ok_or_else(|| CommandError::from("ERR DB index is out of range"))
    };
    if args.is(0, "move") {
        return number(&args[2]).map(Some);
    }
    let (mut target, mut at) = (None, 3);
    while at < args.len() {
        if args.is(at, "db") && at + 1 < args.len() {
            target = Some(number(&args[at + 1])?);
            at += 1;
        } else if !args.is(at, "replace") {
            return Err(SYNTAX.into());
        }
        at += 1;
    }
    Ok(target)
}

/// MOVE or COPY. The value goes as DUMP has it. Nobody else has this database meanwhile, so the key is never seen in both.
pub(super) async fn between(executor: &mut Executor, run: Command, args: Args<'_>) -> Carried {
    let (is_move, here) = (args.is(0, "move"), executor.database.number.get());
    let target = match target_of(args) {
        Ok(Some(target)) if target != here => target,
        Ok(Some(_)) if is_move => {
            executor.output.answer().error("ERR source and destination objects are the same");
            return Ok(());
        }
        Ok(_) => {
            let mut words = OwnedArgs::default();
            args.first(3).iter().for_each(|word| words.push(word));
            if (3..args.len()).any(|at| args.is(at, "replace")) {
                words.push(b"replace");
            }
            return executor.run(&[Step { run: Work::Pure(run), args: words.args() }], Some(args.bytes())).await.map(drop);
        }
        Err(CommandError::Reply(text)) => {
            executor.output.answer().error(&text);
            return Ok(());
        }
        Err(CommandError::Retry) => return Ok(()),
    };
    executor.output.give();
    let redis = executor.redis.clone();
    loop {
        let alone = executor.take_alone().await?;
        executor.run_alone(Steps::Few(&[Step { run: Work::Pure(send), args }]), None).await?;
        let Some(words) = words_of(&executor.output.bytes) else { return Ok(()) };
        executor.output.bytes.clear();
        let told = redis.ask_core_of(target, Question::Take(target, Arc::new(words))).await?.text;
        if told == b":1\r\n" && is_move {
            return executor.run_alone(Steps::Few(&[Step { run: Work::Pure(leave), args }]), Some(args.bytes())).await;
        }
        if !told.is_empty() {
            executor.output.bytes.extend_from_slice(&told);
            return Ok(());
        }
        drop(alone);
        redis.common.io.sleep(Duration::from_millis(1 + redis.common.io.random_u64() % PAUSE_MS)).await;
    }
}

/// CLIENT LIST, CLIENT KILL and CLIENT UNBLOCK.
pub(super) async fn clients(executor: &mut Executor, args: Args<'_>) -> Carried {
    let (redis, words) = (executor.redis.clone(), Arc::new(args.to_owned()));
    if args.is(1, "list") {
        match ListWho::parse(args) {
            Ok(_) => {
                let told = redis.ask_cores(Question::Clients(words)).await?;
                executor.output.answer().text(&in_order(&String::from_utf8_lossy(&told.text)));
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
            let count = redis.ask_cores(Question::Unblock { id, is_error }).await?.count;
            executor.output.answer().count(count);
        } else {
            executor.output.answer().error(NOT_INTEGER);
        }
        return Ok(());
    }
    let who = match KillWho::parse(args, &executor.redis) {
        Ok(who) => who,
        Err(text) => {
            executor.output.answer().error(&text);
            return Ok(());
        }
    };
    // Who ends itself gets its answer first.
    let (me, ends_me) = (executor.client.about.borrow().id, !who.spares_me && who.means(&executor.client, &redis));
    let count = redis.ask_cores(Question::Kill(words, me)).await?.count + usize::from(ends_me);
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

/// The words in an answer; none: it is no array.
fn words_of(answer: &[u8]) -> Option<OwnedArgs> {
    let mut reader = RequestReader::new(REDIS_REQUEST_BYTES_MAX);
    reader.feed(answer);
    if answer.first() == Some(&b'*') { reader.next_request().ok().flatten().map(|words| words.to_owned()) } else { None }
}
