//! The shell client's words on a database of Redis clients: `--database N`, and `call`, which takes any command.

use super::{Failure, Listing, Screen, absent, duration, say, write};
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_client::{Client, ClientError, Data, Database, TimeToLive};
use ringkv_config::Word;
use ringkv_wire::command::Condition;
use std::time::Duration;

/// Keys that one page of a scan looks at.
const PAGE_KEYS: &str = "512";
const RANGE_BYTES: i64 = 4 << 20;

/// Carries out a word on a database. `input`: the value to put.
pub(super) fn run(client: &mut Client, number: u8, word: &Word, input: &[u8], out: &mut Screen<'_>) -> Result<(), Failure> {
    let mut database = client.database(number);
    let text = match word {
        Word::Get { key } => {
            if let Ok(Data::Number(len)) = database.call("strlen", &[key])
                && len > VALUE_BYTES_MAX as i64
            {
                return get_in_ranges(&mut database, key, len, out);
            }
            let found = database.get(key).map_err(|error| typed(error, key))?;
            let Some(mut value) = found else { return Err(absent_here(client, number, key)) };
            if out.is_terminal {
                value.push(b'\n');
            }
            return write(out.out, &value);
        }
        Word::Put { key, ttl, condition, .. } => put(&mut database, key, input, *ttl, *condition)?,
        Word::Del { key } => {
            if !database.delete(key).map_err(say)? {
                return Err(absent_here(client, number, key));
            }
            "OK".to_owned()
        }
        Word::Ttl { key } => match database.ttl(key).map_err(say)? {
            TimeToLive::Absent => return Err(absent_here(client, number, key)),
            TimeToLive::Never => "never".to_owned(),
            TimeToLive::Remaining(left) => duration(left),
        },
        Word::Expire { key, after } => {
            if !database.expire(key, *after).map_err(say)? {
                return Err(absent_here(client, number, key));
            }
            "OK".to_owned()
        }
        Word::Persist { key } => {
            if database.ttl(key).map_err(say)? == TimeToLive::Absent {
                return Err(absent_here(client, number, key));
            }
            database.call("persist", &[key]).map_err(say)?;
            "OK".to_owned()
        }
        Word::Scan { vnode: Some(_), .. } => return Err("a database has no vnodes; leave out --vnode".to_owned()),
        Word::Scan { limit, prefix, form, .. } => {
            return scan(&mut database, &mut Listing { left: *limit, prefix, form: *form, is_odd: false }, out);
        }
        Word::Call { words } => return call(&mut database, words, out),
        _ => return Err("this command is about namespaces; leave out --database".to_owned()),
    };
    write(out.out, format!("{text}\n").as_bytes())
}

/// Prints a string that is too long for one answer. Others may write to it between two ranges.
fn get_in_ranges(database: &mut Database<'_>, key: &[u8], len: i64, out: &mut Screen<'_>) -> Result<(), Failure> {
    for start in (0..len).step_by(RANGE_BYTES as usize) {
        let end = len.min(start + RANGE_BYTES);
        match database.call("getrange", &[&key, &start.to_string(), &(end - 1).to_string()]).map_err(say)? {
            Data::Bytes(range) if range.len() as i64 == end - start => write(out.out, &range)?,
            _ => return Err("the value has changed while it was read".to_owned()),
        }
    }
    write(out.out, if out.is_terminal { b"\n" } else { b"" })
}

fn put(database: &mut Database<'_>, key: &[u8], value: &[u8], ttl: Option<Duration>, condition: Condition) -> Result<String, Failure> {
    let ms = ttl.filter(|ttl| *ttl != Duration::MAX).map(|ttl| ttl.as_millis().to_string());
    let mut words: Vec<&[u8]> = vec![key, value];
    ms.iter().for_each(|ms| words.extend([&b"px"[..], ms.as_bytes()]));
    match condition {
        Condition::Always => {}
        Condition::IfAbsent => words.push(b"nx"),
        Condition::IfPresent => words.push(b"xx"),
        Condition::IfVersion(_) => return Err("values of a database have no version; leave out --if-version".to_owned()),
    }
    let arguments: Vec<&dyn ringkv_client::Argument> = words.iter().map(|word| word as _).collect();
    match database.call("set", &arguments).map_err(say)? {
        Data::Null => Err("the condition is not met".to_owned()),
        _ => Ok("OK".to_owned()),
    }
}

/// Keys that contain the letters of patterns are meant as they are.
fn pattern(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in prefix {
        if b"*?[]\\^-".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}

/// The next keys that pass a filter of SCAN. It advances the cursor.
pub(super) fn scan_page(
    database: &mut Database<'_>,
    cursor: &mut Vec<u8>,
    (filter, wanted): (&str, &[u8]),
) -> Result<Vec<Vec<u8>>, Failure> {
    let page = database.call("scan", &[&*cursor, &filter, &wanted, &"count", &PAGE_KEYS]).map_err(say)?;
    let parts = if let Data::Array(parts) = page { <[Data; 2]>::try_from(parts).ok() } else { None };
    let Some([Data::Bytes(next), Data::Array(keys)]) = parts else { return Err("the node's answer to SCAN makes no sense".to_owned()) };
    *cursor = next;
    Ok(keys.into_iter().filter_map(|key| if let Data::Bytes(key) = key { Some(key) } else { None }).collect())
}

fn scan(database: &mut Database<'_>, listing: &mut Listing<'_>, out: &mut Screen<'_>) -> Result<(), Failure> {
    let (wanted, mut cursor) = (pattern(listing.prefix), b"0".to_vec());
    while listing.left > 0 {
        let mut lines = Vec::new();
        for key in scan_page(database, &mut cursor, ("match", &wanted))? {
            if listing.left > 0 {
                listing.put(&key, &mut lines);
            }
        }
        write(out.out, &lines)?;
        if cursor == b"0" {
            break;
        }
    }
    listing.warn(out);
    Ok(())
}

/// An answer as lines: a value each, what is nested in its order.
fn show(data: &Data, is_terminal: bool, lines: &mut Vec<u8>) {
    match data {
        Data::Null => lines.extend_from_slice(if is_terminal { b"(nil)" } else { b"" }),
        Data::Number(number) => lines.extend_from_slice(number.to_string().as_bytes()),
        Data::Bytes(bytes) => lines.extend_from_slice(bytes),
        Data::Error(text) => lines.extend_from_slice(text.as_bytes()),
        Data::Array(items) => return items.iter().for_each(|item| show(item, is_terminal, lines)),
        Data::Map(pairs) => {
            return pairs.iter().for_each(|(key, value)| {
                show(key, is_terminal, lines);
                show(value, is_terminal, lines);
            });
        }
    }
    lines.push(b'\n');
}

/// A hash is not printed by `get`; another command does.
fn typed(error: ClientError, key: &[u8]) -> Failure {
    let text = say(error);
    if !text.contains("WRONGTYPE") {
        return text;
    }
    format!("the key holds another type than text; `ringkv call type {}` says which", String::from_utf8_lossy(key))
}

fn absent_here(client: &mut Client, number: u8, key: &[u8]) -> Failure {
    match client.get(key) {
        Ok(Some(_)) => format!("no such key in database {number}; the namespace has it: leave out --database"),
        _ => absent(),
    }
}

/// Why a namespace lacks a key that somebody looks for.
pub(super) fn absent_in_namespace(client: &mut Client, key: &[u8]) -> Failure {
    match client.database(0).call("exists", &[&key]) {
        Ok(Data::Number(1)) => format!("{}; database 0 of the Redis port has it: --database 0", absent()),
        _ => absent(),
    }
}

/// Any command.
pub(super) fn call(database: &mut Database<'_>, words: &[Vec<u8>], out: &mut Screen<'_>) -> Result<(), Failure> {
    let (name, rest) = words.split_first().ok_or("call needs a command of Redis behind it, as in `ringkv call hgetall user:1`")?;
    let arguments: Vec<&dyn ringkv_client::Argument> = rest.iter().map(|word| word as _).collect();
    let mut lines = Vec::new();
    show(&database.call(&String::from_utf8_lossy(name), &arguments).map_err(say)?, out.is_terminal, &mut lines);
    write(out.out, &lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_meant_as_it_is_written_and_answers_are_lines() {
        assert_eq!(pattern(b"a*[b"), b"a\\*\\[b*");
        let map = Data::Map(vec![(Data::Bytes(b"a".into()), Data::Number(1)), (Data::Bytes(b"b".into()), Data::Null)]);
        let mut lines = Vec::new();
        show(&Data::Array(vec![map, Data::Error("x".into())]), false, &mut lines);
        assert_eq!(lines, b"a\n1\nb\n\nx\n");
    }
}
