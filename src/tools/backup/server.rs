//! What a Redis server has beside its keys, in a backup: function libraries, users and settings.

use super::calls::{Home, ask, free_databases, is_transient, says};
use super::file::Writer;
use super::{Extras, Job, cannot_write, say, show};
use ringkv_client::{Client, Data, Field};
use ringkv_command::rdb::{decode_libraries, encode_libraries};

/// `CONFIG GET` shows only stars for it. The password belongs to the user `default`.
const PASSWORD_SETTING: &[u8] = b"requirepass";

/// Where commands about the whole server are sent.
pub(super) fn home(client: &mut Client) -> Result<Home, String> {
    Ok(Home::Database(free_databases(client)?.first().copied().unwrap_or(0)))
}

/// None: it is left out.
fn read(job: &mut Job<'_>, client: &mut Client, what: &str, words: &[&[u8]], advice: &str) -> Result<Option<Data>, String> {
    let home = home(client)?;
    match ask(client, &home, words)? {
        Ok(answer) => Ok(Some(answer)),
        Err(error) if is_transient(&error) => Err(format!("{what}: {}", say(error))),
        Err(error) => {
            job.leave_out(what, format!("{}{advice}", say(error)));
            Ok(None)
        }
    }
}

pub(super) fn save_libraries(job: &mut Job<'_>, client: &mut Client, writer: &mut Writer<'_>) -> Result<(), String> {
    let Some(answer) = read(job, client, "every function library", &[b"function", b"dump"], "")? else { return Ok(()) };
    write_libraries(job, &text(answer).ok_or("the node's answer to FUNCTION DUMP makes no sense")?, writer)
}

pub(super) fn write_libraries(job: &mut Job<'_>, dump: &[u8], writer: &mut Writer<'_>) -> Result<(), String> {
    job.tally.libraries = decode_libraries(dump).map_err(|_| "the node's function libraries are damaged")?.len() as u64;
    if job.tally.libraries > 0 { writer.libraries(dump).map_err(cannot_write) } else { Ok(()) }
}

pub(super) fn save_extras(job: &mut Job<'_>, client: &mut Client, extras: Extras, writer: &mut Writer<'_>) -> Result<(), String> {
    if extras.users
        && let Some(answer) = read(job, client, "every user", &[b"acl", b"list"], "; give the user that right, or use --no-users")?
    {
        let lines = texts(answer).ok_or("the node's answer to ACL LIST makes no sense")?;
        job.tally.users = lines.len() as u64;
        writer.users(&lines).map_err(cannot_write)?;
    }
    if extras.settings
        && let Some(answer) = read(job, client, "every setting", &[b"config", b"get", b"*"], "; allow +config|get, or use --no-settings")?
    {
        let mut settings = pairs(answer).ok_or("the node's answer to CONFIG GET makes no sense")?;
        settings.retain(|(name, _)| name != PASSWORD_SETTING);
        job.tally.settings = settings.len() as u64;
        writer.settings(&settings).map_err(cannot_write)?;
    }
    Ok(())
}

fn text(data: Data) -> Option<Vec<u8>> {
    if let Data::Bytes(bytes) = data { Some(bytes) } else { None }
}

pub(crate) fn texts(answer: Data) -> Option<Vec<Vec<u8>>> {
    if let Data::Array(all) = answer { all.into_iter().map(text).collect() } else { None }
}

pub(crate) fn pairs(answer: Data) -> Option<Vec<Field>> {
    if let Data::Map(all) = answer { all.into_iter().map(|(name, value)| text(name).zip(text(value))).collect() } else { None }
}

/// Loads the libraries of a `FUNCTION DUMP` in place of those with the same names.
pub(super) fn restore_libraries(job: &mut Job<'_>, client: &mut Client, dump: &[u8]) -> Result<(), String> {
    let (home, codes) = (home(client)?, decode_libraries(dump).map_err(|_| "the backup is damaged: its function libraries")?);
    if ask(client, &home, &[b"function", b"restore", dump, b"replace"])?.is_ok() {
        job.tally.libraries += codes.len() as u64;
        return Ok(());
    }
    // One library that is refused must not keep the others out.
    for code in &codes {
        let dump = encode_libraries([&code[..]].into_iter());
        // A new library needs fewer rights than one that replaces another.
        let restored = match ask(client, &home, &[b"function", b"restore", &dump])? {
            Err(_) => ask(client, &home, &[b"function", b"restore", &dump, b"replace"])?,
            added => added,
        };
        match restored {
            Ok(_) => job.tally.libraries += 1,
            Err(error) => {
                let first_line = code.split(|byte| *byte == b'\n').next().unwrap_or_default();
                job.fail(&format!("the function library '{}'", show(first_line)), say(error));
            }
        }
    }
    Ok(())
}

/// Sets what differs, and makes it outlast a restart. Facts of a node, such as its port, cannot be set and stay.
pub(super) fn restore_settings(job: &mut Job<'_>, client: &mut Client, settings: &[Field]) -> Result<(), String> {
    let home = home(client)?;
    let current = ask(client, &home, &[b"config", b"get", b"*"])?.ok().and_then(pairs).unwrap_or_default();
    let mut has_changed = false;
    for (name, value) in settings.iter().filter(|setting| !current.contains(setting) && setting.0 != PASSWORD_SETTING) {
        match ask(client, &home, &[b"config", b"set", name, value])? {
            Ok(_) => (job.tally.settings, has_changed) = (job.tally.settings + 1, true),
            Err(error) if says(&error, "can't set immutable config") => {}
            Err(error) => job.fail(&format!("the setting {}", show(name)), say(error)),
        }
    }
    if has_changed && let Err(error) = ask(client, &home, &[b"config", b"rewrite"])? {
        (job.miss)(format!("not all restored settings will outlast a restart: {}", say(error)));
    }
    Ok(())
}

/// The words of a line of `ACL LIST`: the user's name, then its rules.
pub(crate) fn words_of(line: &[u8]) -> Vec<&[u8]> {
    line.split(|byte| *byte == b' ').filter(|word| !word.is_empty()).skip(1).collect()
}

/// The users of these lines other than `default`.
pub(super) fn count_named(lines: &[Vec<u8>]) -> u64 {
    lines.iter().filter(|line| !line.starts_with(b"user default ")).count() as u64
}

/// Gives users the rules and passwords of these lines. Other users stay.
pub(super) fn restore_users(job: &mut Job<'_>, client: &mut Client, lines: &[Vec<u8>]) -> Result<(), String> {
    let home = home(client)?;
    let own = ask(client, &home, &[b"acl", b"whoami"])?.ok().and_then(text).unwrap_or_else(|| b"default".to_vec());
    let mut users: Vec<Vec<&[u8]>> = lines.iter().map(|line| words_of(line)).collect();
    // The user who restores comes last, since it may lose its rights.
    users.sort_by_key(|words| words.first() == Some(&&own[..]));
    for words in &users {
        let (name, rules) = words.split_first().ok_or("the backup is damaged: a user has no name")?;
        match ask(client, &home, &[&[&b"acl"[..], b"setuser", name, b"reset"], rules].concat())? {
            Ok(_) => job.tally.users += 1,
            Err(error) => job.fail(&format!("the user {}", show(name)), say(error)),
        }
    }
    Ok(())
}
