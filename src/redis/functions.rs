//! Scripts and functions of a node: SCRIPT, FUNCTION, and what cores tell each other about them.
//!
//! Each core knows all scripts. Functions are data: core 0 has them on disk, each library under its name. It alone changes
//! them, and a change counts once every core has it.

pub(crate) mod stored_scripts;

use crate::Redis;
use crate::cores::words::{Question, Told, Word};
use crate::server;
use crate::server::alone::Copies;
use crate::server::info::info_text;
use crate::server::unknown_word;
use ringkv_base::record::{Kind, Record};
use ringkv_command::db::{CommandError, Done, NOT_FOR_SCRIPTS, Space};
use ringkv_command::keys::glob::{self, fits};
use ringkv_command::strings::integer;
use ringkv_command::table::{Action, Server};
use ringkv_engine::EngineError;
use ringkv_feed::change::{Mark, Recorded, row_of_command};
use ringkv_feed::state::Role;
use ringkv_keyspace::database::DatabasePart;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_script::library::{Change, Libraries, Library};
use ringkv_wire::resp::{Answer, Args, OwnedArgs};
use std::rc::Rc;
use std::sync::Arc;

/// The core that has the functions, and the volume with whose vnode they lie there.
const HOME_CORE: u16 = 0;
const HOME: u8 = 0;
const PAGE_LIBRARIES: usize = 512;
const DATABASES_END: i64 = ringkv_base::limits::DATABASES as i64;
const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";

/// SCRIPT KILL and FUNCTION KILL.
pub(crate) async fn kill_script(redis: &Rc<Redis>, is_function: bool) -> Result<Done, EngineError> {
    let told = redis.ask_cores(Question::EndScript(is_function)).await?;
    Ok(match told.text {
        _ if told.count > 0 => Ok(()),
        text if text.is_empty() => Err(NOT_BUSY.into()),
        text => Err(String::from_utf8_lossy(&text).into_owned().into()),
    })
}

/// What a script asks the server.
pub(crate) fn answer_script(redis: &Redis, database: u8, what: Server, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    match what {
        Server::Select => match integer(&args[1])? {
            number if number == i64::from(database) => {
                answer.ok();
                Ok(())
            }
            0..DATABASES_END => Err("ERR SELECT inside a script is not supported for another database".into()),
            _ => Err("ERR DB index is out of range".into()),
        },
        Server::Info => {
            let text = info_text(redis, args.from(1), &[]);
            answer.text(&text);
            Ok(())
        }
        Server::Command => ringkv_command::table::words::row_of(args).map_or(Ok(()), |row| server::command(row, args, answer)),
        // Nobody waits inside a script.
        Server::Wait | Server::Waitaof => {
            let receipt = Receipt::of_all(&redis.common.engine);
            Copies::parse(args)?.put(receipt.is_synced(&redis.common.engine), receipt.copies(&redis.common.engine).0, answer);
            Ok(())
        }
        Server::Lastsave | Server::Cluster => server::small_talk(what, Action::Other, args, redis.common.io.wall_ms(), answer),
        _ => Err(NOT_FOR_SCRIPTS.into()),
    }
}

pub(crate) fn script_word(redis: &Redis, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    let scripts = redis.scripts()?;
    if args.is(1, "load") {
        let name = scripts.load(&args[2])?;
        Word::Script { text: args[2].into(), is_loaded: true }.tell_others(&redis.common);
        answer.bulk(name.as_bytes());
    } else if args.is(1, "exists") {
        answer.array(args.len() - 2);
        args.from(2).iter().for_each(|name| answer.int(i64::from(scripts.has(name))));
    } else if args.is(1, "flush") {
        if args.len() > 3 || args.len() == 3 && !args.is(2, "sync") && !args.is(2, "async") {
            return Err("ERR SCRIPT FLUSH only support SYNC|ASYNC option".into());
        }
        scripts.forget();
        Word::ForgetScripts.tell_others(&redis.common);
        answer.ok();
    } else if args.is(1, "debug") {
        if args.is(2, "no") {
            answer.ok();
        } else if args.is(2, "yes") || args.is(2, "sync") {
            return Err("ERR SCRIPT DEBUG is not supported".into());
        } else {
            return Err("ERR Use SCRIPT DEBUG YES/SYNC/NO".into());
        }
    } else {
        return Err(unknown_word(args));
    }
    Ok(())
}

/// FUNCTION.
pub(crate) async fn function_word(redis: &Rc<Redis>, args: Args<'_>, answer: &mut Answer<'_>) -> Result<Done, EngineError> {
    match Change::of(args) {
        Err(text) => return Ok(Err(text.into())),
        Ok(Some(_)) => {
            let told = redis.ask_core(HOME_CORE, Question::ChangeFunctions(Arc::new(args.to_owned()))).await?;
            answer.out.extend_from_slice(&told.text);
            return Ok(Ok(()));
        }
        Ok(None) => {}
    }
    if args.is(1, "kill") {
        return Ok(kill_script(redis, true).await?.map(|()| answer.ok()));
    }
    know_functions(redis).await?;
    let libraries = redis.scripts().map(|scripts| scripts.libraries().unwrap_or_default());
    Ok(libraries.and_then(|libraries| {
        if args.is(1, "list") {
            return list(&libraries, args, answer);
        } else if args.is(1, "dump") {
            answer.bulk(&libraries.dump());
        } else if args.is(1, "stats") {
            put_stats(redis, &libraries, answer);
        } else {
            let word = args[1].escape_ascii();
            return Err(format!("ERR unknown subcommand or wrong number of arguments for '{word}'. Try FUNCTION HELP.").into());
        }
        Ok(())
    }))
}

/// Fetches the functions, if this core has not done so.
pub(crate) async fn know_functions(redis: &Rc<Redis>) -> Result<(), EngineError> {
    let is_known = || redis.scripts().is_ok_and(|scripts| scripts.libraries().is_some());
    if is_known() {
        return Ok(());
    }
    let codes = if redis.is_other_group() {
        functions_of_first_group(redis).await?
    } else if redis.common.core() == HOME_CORE {
        stored_functions(redis).await?
    } else {
        Box::pin(redis.ask_core(HOME_CORE, Question::Functions)).await?.codes
    };
    // A change may have come meanwhile, which has newer ones.
    if let (false, Ok(scripts)) = (is_known(), redis.scripts()) {
        scripts.adopt(&codes);
    }
    Ok(())
}

/// Asks again if they have changed meanwhile.
async fn functions_of_first_group(redis: &Redis) -> Result<Vec<Arc<[u8]>>, EngineError> {
    loop {
        let forgotten = redis.functions_forgotten.get();
        let told = Box::pin(redis.ask_groups(&Question::Functions)).await?;
        if forgotten == redis.functions_forgotten.get() {
            return Ok(told.codes);
        }
    }
}

async fn stored_functions(redis: &Redis) -> Result<Vec<Arc<[u8]>>, EngineError> {
    let Some(database) = redis.databases.at(HOME.into()) else { return Ok(Vec::new()) };
    let (mut codes, mut from) = (Vec::new(), Some(database.token_at(0)));
    while let Some(token) = from {
        let (heads, next) = database.page(Space::Functions, token, PAGE_LIBRARIES).await?;
        for head in heads {
            let found = redis.common.engine.read_value(database.key(Space::Functions, &head.key), 0).await?;
            codes.extend(found.map(|found| Arc::from(&found.bytes[..])));
        }
        from = next;
    }
    Ok(codes)
}

/// What another core wants to know about the functions that this one has.
pub(crate) async fn tell_functions(redis: &Rc<Redis>) -> Result<Told, EngineError> {
    know_functions(redis).await?;
    let codes = redis.scripts().map_or(Vec::new(), |scripts| scripts.libraries().unwrap_or_default().codes().cloned().collect());
    Ok(Told { codes, ..Told::default() })
}

/// Carries out FUNCTION LOAD and the like, where the functions are: the answer.
/// With a mark, a mirror replays the command.
pub(crate) async fn change_functions(redis: &Rc<Redis>, words: &OwnedArgs, mark: Option<Mark>) -> Result<Vec<u8>, EngineError> {
    let _turn = redis.partition.function_changes.turn().await;
    know_functions(redis).await?;
    let (mut out, args) = (Vec::new(), words.args());
    let mut answer = Answer { out: &mut out, is_resp3: false };
    let changed = redis.scripts().and_then(|scripts| match Change::of(args)? {
        Some(change) => Ok((scripts, scripts.changed(&change)?)),
        None => Err(unknown_word(args)),
    });
    match changed {
        Err(CommandError::Reply(text)) => answer.error(&text),
        Err(CommandError::Retry) => {}
        Ok((scripts, (libraries, name))) => {
            if let Some(database) = redis.databases.at(HOME.into()).cloned() {
                let is_copied = mark.is_some() || redis.shared.feed.role() == Role::Loading;
                let row = if is_copied { Vec::new() } else { row_of_command(redis.common.io.wall_ms(), &Vec::from_iter(args.iter())) };
                store_functions(&database, &scripts.libraries().unwrap_or_default(), &libraries, &Recorded { row, mark }).await?;
            }
            let codes: Arc<[Arc<[u8]>]> = libraries.codes().cloned().collect();
            scripts.set_libraries(libraries);
            redis.ask_others(Question::AdoptFunctions(codes)).await;
            Word::ForgetFunctions.tell_groups(&redis.common);
            redis.ask_groups(&Question::Nothing).await?;
            match name {
                Some(name) => answer.bulk(name.as_bytes()),
                None => answer.ok(),
            }
        }
    }
    Ok(out)
}

/// Stores what differs, as one record, and waits until it is durable: functions are never less so than that.
async fn store_functions(database: &DatabasePart, old: &Libraries, new: &Libraries, recorded: &Recorded) -> Result<(), EngineError> {
    let is_new = |library: &&Rc<Library>| old.by_name.get(&library.name).is_none_or(|known| known.code != library.code);
    let stored = database.shared.commit_beside_keys(recorded, |batch, version| {
        for name in old.by_name.keys().filter(|name| !new.by_name.contains_key(*name)) {
            batch.push(database.key(Space::Functions, name.as_bytes()), Kind::Head, b"", &Record::tombstone(version));
        }
        for library in new.by_name.values().filter(is_new) {
            batch.put_value(database.key(Space::Functions, library.name.as_bytes()), &library.code, version, 0);
        }
    });
    Receipt::of(stored.await?).fulfilled(&database.shared.common.engine).await
}

/// FUNCTION STATS. A function that runs is shown to the clients of its core.
fn put_stats(redis: &Redis, libraries: &Libraries, answer: &mut Answer<'_>) {
    answer.map(2);
    answer.bulk(b"running_script");
    match redis.shared.scripting.running_function() {
        None => answer.null(),
        Some(running) => {
            let words = running.words.args();
            answer.map(3);
            answer.bulk(b"name");
            answer.bulk(words.get(1).unwrap_or_default());
            answer.bulk(b"command");
            answer.array(words.len());
            words.iter().for_each(|word| answer.bulk(word));
            answer.bulk(b"duration_ms");
            answer.int(redis.common.io.now().since(running.since).as_millis() as i64);
        }
    }
    answer.bulk(b"engines");
    answer.map(1);
    answer.bulk(b"LUA");
    answer.map(2);
    for (word, count) in [("libraries_count", libraries.by_name.len()), ("functions_count", libraries.functions())] {
        answer.bulk(word.as_bytes());
        answer.count(count);
    }
}

fn list(libraries: &Libraries, args: Args<'_>, answer: &mut Answer<'_>) -> Done {
    let (mut has_code, mut pattern, mut at) = (false, None, 2);
    while at < args.len() {
        if !has_code && args.is(at, "withcode") {
            has_code = true;
        } else if pattern.is_none() && args.is(at, "libraryname") {
            at += 1;
            pattern = Some(args.get(at).ok_or("ERR library name argument was not given")?.to_ascii_lowercase());
        } else {
            return Err(format!("ERR Unknown argument {}", String::from_utf8_lossy(&args[at])).into());
        }
        at += 1;
    }
    pattern.as_deref().map_or(Ok(()), glob::check)?;
    let is_meant =
        |library: &&Rc<Library>| pattern.as_ref().is_none_or(|pattern| fits(pattern, library.name.to_ascii_lowercase().as_bytes()));
    let meant: Vec<&Rc<Library>> = libraries.by_name.values().filter(is_meant).collect();
    answer.array(meant.len());
    for library in meant {
        answer.map(if has_code { 4 } else { 3 });
        for (word, text) in [("library_name", &library.name[..]), ("engine", "LUA")] {
            answer.bulk(word.as_bytes());
            answer.bulk(text.as_bytes());
        }
        answer.bulk(b"functions");
        answer.array(library.functions.len());
        for function in library.functions.values() {
            answer.map(3);
            answer.bulk(b"name");
            answer.bulk(function.name.as_bytes());
            answer.bulk(b"description");
            answer.bulk_or_null(function.description.as_ref().map(|text| text.as_bytes()));
            answer.bulk(b"flags");
            answer.set(function.flags.names().count());
            function.flags.names().for_each(|name| answer.status(name));
        }
        if has_code {
            answer.bulk(b"library_code");
            answer.bulk(&library.code);
        }
    }
    Ok(())
}
