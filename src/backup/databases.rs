//! The databases of Redis clients and strict namespaces in a backup: each key as `DUMP` writes it, with its deadline.
//!
//! A node would take long over a large collection at once, and refuse some that it has given out. So those are put back in pieces, under a
//! temporary name until they are complete. In a strict namespace another name would lie in another slot, so there they grow in place.

use super::{Pace, TOGETHER_MAX, say};
use crate::backup::file::{Row, Writer};
use crate::client::{Answer, Argument, Client, ClientError, Data, Database};
use crate::command::rdb::{Plain, decode};
use crate::limits::DATABASES;
use crate::wire::command::{Call, Command, ErrorCode};

/// Value and deadline in one step, so that they belong together.
const READ: &[u8] = b"return {redis.call('dump', KEYS[1]), redis.call('pexpiretime', KEYS[1])}";
/// Keys of one page of a scan.
const SCAN_KEYS: &str = "1000";
/// A collection whose dump is longer is put back in pieces. Streams are not, so longer ones are left out.
const WHOLE_BYTES_MAX: usize = 64 * 1024;
const STREAM_BYTES_MAX: usize = 1024 * 1024;
/// Of one piece, about.
const PIECE_BYTES: usize = 256 * 1024;
const PIECE_WORDS: usize = 1024;
/// A collection that is being put back. It expires by itself, in case nobody completes it.
const TEMPORARY: &[u8] = b"ringkv-restore";
const TEMPORARY_MS: u64 = 3_600_000;

/// Where keys lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Home {
    Database(u8),
    /// The client's namespace.
    Strict,
}

impl Home {
    fn of(self, client: &mut Client) -> Database<'_> {
        match self {
            Home::Database(number) => client.database(number),
            Home::Strict => client.types(),
        }
    }
}

impl std::fmt::Display for Home {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Home::Database(number) => write!(f, "database {number}"),
            Home::Strict => f.write_str("a strict namespace"),
        }
    }
}

fn call<'a>(home: Home, words: &[&'a [u8]]) -> Command<'a> {
    match home {
        Home::Database(number) => Command::Call(Call { database: number.into(), words: words.to_vec().into() }),
        Home::Strict => Command::NamespaceCall { words: words.to_vec().into() },
    }
}

/// How often SWAPDB has swapped databases. None: the node cannot swap any, or lets nobody look into them.
pub(super) fn swaps(client: &mut Client) -> Result<Option<u64>, String> {
    let Some(&number) = strict(client)?.first() else { return Ok(None) };
    match client.database(number).call("info", &[&"persistence"]) {
        Ok(Data::Bytes(text)) => {
            let text = String::from_utf8_lossy(&text);
            let count = text.lines().find_map(|line| line.strip_prefix("ringkv_databases_swapped:"));
            Ok(count.and_then(|count| count.parse().ok()))
        }
        Ok(_) | Err(ClientError::Failed { code: ErrorCode::UnknownKind | ErrorCode::Unauthorized, .. }) => Ok(None),
        Err(error) => Err(format!("the databases: {error}")),
    }
}

/// The databases that hold something. `leave_out` is told if nobody may look into them.
pub(super) fn in_use(client: &mut Client, leave_out: &mut dyn FnMut(String)) -> Result<Vec<u8>, String> {
    let mut found = Vec::new();
    for number in strict(client)? {
        match client.database(number).call("randomkey", &[]) {
            Ok(Data::Null) => {}
            Ok(_) => found.push(number),
            // Earlier programs have no databases, or none in a cluster.
            Err(ClientError::Failed { code: ErrorCode::UnknownKind, .. }) => return Ok(found),
            Err(ClientError::Failed { message, .. }) if message.contains("one of a cluster") => return Ok(found),
            Err(ClientError::Failed { code: ErrorCode::Unauthorized, message }) => {
                leave_out(format!("what Redis clients have stored is left out: {message}"));
                return Ok(found);
            }
            Err(error) => return Err(format!("database {number}: {error}")),
        }
    }
    Ok(found)
}

/// Writes all keys of a database. `leave_out` is told of those that are too large for it.
pub(super) fn save(client: &mut Client, home: Home, writer: &mut Writer<'_>, leave_out: &mut dyn FnMut(String)) -> Result<(), String> {
    let (mut cursor, mut pace) = (b"0".to_vec(), Pace::default());
    loop {
        let page = home.of(client).call("scan", &[&cursor, &"count", &SCAN_KEYS]).map_err(say)?;
        let keys;
        (cursor, keys) = scanned(page).ok_or("the node's answer to SCAN makes no sense")?;
        let mut left = &keys[..];
        while !left.is_empty() {
            let (some, others) = left.split_at(pace.count.min(left.len()));
            left = others;
            let mut bytes = 0;
            for (key, found) in some.iter().zip(values(client, home, some)) {
                match found {
                    Ok(Some((value, _))) if value.len() > STREAM_BYTES_MAX && matches!(decode(&value), Ok(Plain::Stream(_))) => {
                        let key = key.escape_ascii();
                        leave_out(format!("{key} of {home} is left out: a stream has at most {} MiB there", STREAM_BYTES_MAX >> 20));
                    }
                    Ok(Some((value, deadline_ms))) => {
                        writer.key(Row { key, value: &value, deadline_ms }).map_err(super::cannot_write)?;
                        bytes += value.len();
                    }
                    Ok(None) => {}
                    Err(ClientError::Failed { code, message })
                        if code == ErrorCode::TooLarge || message.contains("is given out at once") =>
                    {
                        leave_out(format!("{} of {home} is left out: {message}", key.escape_ascii()));
                    }
                    Err(error) => return Err(format!("{} of {home}: {error}", key.escape_ascii())),
                }
            }
            pace.saw(some.len(), bytes);
        }
        if cursor == b"0" {
            return Ok(());
        }
    }
}

/// The next cursor, and the keys of a page.
fn scanned(page: Data) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let Data::Array(parts) = page else { return None };
    let Ok([Data::Bytes(cursor), Data::Array(keys)]) = <[Data; 2]>::try_from(parts) else { return None };
    let key = |key| if let Data::Bytes(key) = key { Some(key) } else { None };
    Some((cursor, keys.into_iter().map(key).collect::<Option<_>>()?))
}

type Found = Result<Option<(Vec<u8>, u64)>, ClientError>;

/// What these keys hold: values as `DUMP` writes them, and deadlines.
fn values(client: &mut Client, home: Home, keys: &[Vec<u8>]) -> Vec<Found> {
    let mut pipeline = client.pipeline();
    keys.iter().for_each(|key| _ = pipeline.add(call(home, &[b"eval_ro", READ, b"1", key])));
    let outcomes = pipeline.run();
    let again = |client: &mut Client, key: &Vec<u8>| home.of(client).call("eval_ro", &[&READ, &"1", key]);
    let outcomes = keys.iter().zip(outcomes).map(|(key, outcome)| match outcome {
        Ok(Answer::Called(called)) => called.data(),
        // Reading twice does no harm.
        _ => again(client, key),
    });
    outcomes.map(|outcome| outcome.map(found)).collect()
}

fn found(answer: Data) -> Option<(Vec<u8>, u64)> {
    let Data::Array(parts) = answer else { return None };
    match &parts[..] {
        [Data::Bytes(value), Data::Number(deadline_ms)] => Some((value.clone(), u64::try_from(*deadline_ms).unwrap_or(0))),
        // It is gone.
        _ => None,
    }
}

/// Puts keys back, over what is there.
pub(super) fn restore(client: &mut Client, home: Home, rows: &[Row<'_>]) -> Result<(), String> {
    let (small, large): (Vec<Row<'_>>, Vec<Row<'_>>) = rows.iter().partition(|row| row.value.len() <= WHOLE_BYTES_MAX);
    for rows in small.chunks(TOGETHER_MAX) {
        let deadlines: Vec<String> = rows.iter().map(|row| row.deadline_ms.to_string()).collect();
        let mut pipeline = client.pipeline();
        for (row, deadline) in rows.iter().zip(&deadlines) {
            pipeline.add(call(home, &[b"restore", row.key, deadline.as_bytes(), row.value, b"replace", b"absttl"]));
        }
        let outcomes = pipeline.run();
        for (row, outcome) in rows.iter().zip(outcomes) {
            let done = match outcome {
                Ok(Answer::Called(called)) => called.data().map(drop),
                // A second time does no harm, whatever became of the first.
                _ => restore_whole(client, home, row),
            };
            done.map_err(|error| about(row, home, &error))?;
        }
    }
    for row in &large {
        let done = match decode(row.value).map_err(|_| format!("{} of {home} is damaged", row.key.escape_ascii()))? {
            Plain::String(_) | Plain::Stream(_) => restore_whole(client, home, row),
            // Its fields get their deadlines in the same step.
            Plain::Hash(fields) if fields.iter().any(|(.., at_ms)| *at_ms != 0) => restore_whole(client, home, row),
            value => restore_in_pieces(client, home, row, value),
        };
        done.map_err(|error| about(row, home, &error))?;
    }
    Ok(())
}

fn about(row: &Row<'_>, home: Home, error: &ClientError) -> String {
    format!("{} of {home}: {error}", row.key.escape_ascii())
}

fn restore_whole(client: &mut Client, home: Home, row: &Row<'_>) -> Result<(), ClientError> {
    home.of(client).call("restore", &[&row.key, &row.deadline_ms, &row.value, &"replace", &"absttl"]).map(drop)
}

fn restore_in_pieces(client: &mut Client, home: Home, row: &Row<'_>, value: Plain) -> Result<(), ClientError> {
    let (command, step, words): (_, _, Vec<Vec<u8>>) = match value {
        Plain::List(values) => ("rpush", 1, values),
        Plain::Set(members) => ("sadd", 1, members),
        Plain::Hash(fields) => ("hset", 2, fields.into_iter().flat_map(|(field, value, _)| [field, value]).collect()),
        Plain::SortedSet(members) => {
            ("zadd", 2, members.into_iter().flat_map(|(member, score)| [score.to_string().into_bytes(), member]).collect())
        }
        Plain::String(_) | Plain::Stream(_) => return restore_whole(client, home, row),
    };
    let mut database = home.of(client);
    let name = if home == Home::Strict { row.key } else { TEMPORARY };
    database.call("unlink", &[&name])?;
    let mut rest = &words[..];
    while !rest.is_empty() {
        let (mut count, mut bytes) = (0, 0);
        while count < rest.len().min(PIECE_WORDS) && bytes < PIECE_BYTES {
            bytes += rest[count..count + step].iter().map(Vec::len).sum::<usize>();
            count += step;
        }
        let (piece, behind) = rest.split_at(count);
        let words: Vec<&dyn Argument> = std::iter::once(&name as &dyn Argument).chain(piece.iter().map(|word| word as _)).collect();
        database.call(command, &words)?;
        database.call("pexpire", &[&name, &TEMPORARY_MS])?;
        rest = behind;
    }
    match row.deadline_ms {
        0 => database.call("persist", &[&name])?,
        deadline_ms => database.call("pexpireat", &[&name, &deadline_ms])?,
    };
    if home == Home::Strict { Ok(()) } else { database.call("rename", &[&name, &row.key]).map(drop) }
}

/// The databases behind which no namespace stands.
fn strict(client: &mut Client) -> Result<Vec<u8>, String> {
    let policies = client.policies().map_err(super::say)?;
    Ok((0..DATABASES).filter(|number| policies.iter().all(|policy| policy.redis_database != Some(*number))).collect())
}
