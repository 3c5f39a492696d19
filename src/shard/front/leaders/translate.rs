//! Turns a native request into a command of `ringkv_command::native`, and that command's reply back. Pure.

use ringkv_base::limits::TTL_MS_MAX;
use ringkv_base::record::Version;
use ringkv_cluster::quorum::majority;
use ringkv_command::db::{TOO_MUCH, WRONG_TYPE};
use ringkv_command::native::ANSWER_TOO_LARGE;
use ringkv_keyspace::execution::run::{CLUSTER_DOWN, DISK_FULL};
use ringkv_quorum::merging::failure::Failure;
use ringkv_redis::jobs::call_ids::{IN_DOUBT, NOT_RECORDED};
use ringkv_wire::call::{Item, encode_called, items};
use ringkv_wire::command::{Command, Condition, ErrorCode, Reply, TTL_NEVER, Value, VersionedValue};
use ringkv_wire::native::{encode_reply, encode_values};
use ringkv_wire::resp::OwnedArgs;

/// What kind of reply the client expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Value,
    Values,
    Ttl,
    /// Of a put or a delete.
    Written,
    /// Of an expire or a persist.
    Touched,
    Call,
    /// Of a call to a database. All its errors are items.
    Database,
}

/// The version that clients see for a clock. Conditions compare only clocks, so those of an earlier release still match.
pub(crate) fn version_of(clock: i64) -> Version {
    Version::put(clock as u64, u16::MAX)
}

fn push_number(words: &mut OwnedArgs, number: u64) {
    let mut digits = Vec::with_capacity(20);
    ringkv_wire::number::put_i64(&mut digits, number.min(i64::MAX as u64) as i64);
    words.push(&digits);
}

fn push_ttl(words: &mut OwnedArgs, ttl_ms: u64) {
    if ttl_ms == 0 || ttl_ms == TTL_NEVER { words.push(b"0") } else { push_number(words, ttl_ms.min(TTL_MS_MAX)) }
}

fn push_condition(words: &mut OwnedArgs, condition: Condition) {
    match condition {
        Condition::Always => words.push(b"any"),
        Condition::IfAbsent => words.push(b"absent"),
        Condition::IfPresent => words.push(b"present"),
        Condition::IfVersion(version) => push_number(words, version.hlc()),
    }
}

/// The command for a request with keys. `default_ttl_ms` is that of the namespace.
pub(crate) fn command_of(command: &Command<'_>, default_ttl_ms: u64) -> (Shape, OwnedArgs) {
    let value_bytes = if let Command::Put(put) = command { put.value.len() } else { 0 };
    let mut words = OwnedArgs::with_capacity(5, 48 + command.key().map_or(0, <[u8]>::len) + value_bytes);
    let put = |words: &mut OwnedArgs, key: &[u8], value: &[u8], ttl_ms: u64, condition| {
        [key, value].into_iter().for_each(|word| words.push(word));
        push_ttl(words, if ttl_ms == 0 { default_ttl_ms } else { ttl_ms });
        push_condition(words, condition);
    };
    let (shape, name): (_, &[u8]) = match command {
        Command::Get { .. } => (Shape::Value, b"native-get"),
        Command::MultiGet { .. } => (Shape::Values, b"native-get"),
        Command::Ttl { .. } => (Shape::Ttl, b"pttl"),
        Command::Put(_) | Command::MultiPut(_) => (Shape::Written, b"native-put"),
        Command::Delete(_) => (Shape::Written, b"native-update"),
        Command::Expire { .. } | Command::Persist { .. } => (Shape::Touched, b"native-update"),
        Command::NamespaceCall { words } => return (Shape::Call, words.iter().copied().collect()),
        _ => unreachable!("no other request has keys"),
    };
    words.push(name);
    match command {
        Command::Put(one) => put(&mut words, one.key, one.value, one.ttl_ms, one.condition),
        Command::MultiPut(all) => all.items.iter().for_each(|item| put(&mut words, item.key, item.value, item.ttl_ms, Condition::Always)),
        Command::MultiGet { keys } => keys.iter().for_each(|key| words.push(key)),
        _ => words.push(command.key().unwrap_or_default()),
    }
    match command {
        Command::Delete(delete) => {
            words.push(b"-1");
            push_condition(&mut words, delete.condition);
        }
        Command::Expire { .. } | Command::Persist { .. } => {
            push_ttl(&mut words, if let Command::Expire { ttl_ms, .. } = command { *ttl_ms } else { 0 });
            push_condition(&mut words, Condition::IfPresent);
        }
        _ => {}
    }
    (shape, words)
}

/// The native error for an error reply that is about the node and not about the command. Nothing has happened then.
fn failure_of(text: &str, replicas: impl Fn() -> usize) -> Option<Failure> {
    let is_too_large = [TOO_MUCH, ANSWER_TOO_LARGE, "ERR a command over several partitions"].iter().any(|known| text.starts_with(known));
    if let Some(why) = text.strip_prefix(CLUSTER_DOWN) {
        let need = majority(replicas()) as u16;
        Some(Failure { message: why.to_owned().into(), ..Failure::unavailable((need, need - 1)) })
    } else if text == DISK_FULL {
        Some(Failure::new(ErrorCode::DiskFull, "the disk is full"))
    } else {
        is_too_large.then(|| Failure::new(ErrorCode::TooLarge, text.to_owned()))
    }
}

/// A key as `NATIVE-GET` shows it, if it is a string.
fn string_of<'a>(found: &[Item<'a>]) -> Option<Value<'a>> {
    let &[Item::Number(clock), Item::Number(left_ms), Item::Bytes(value)] = found else { return None };
    Some(Value { version: version_of(clock), remaining_ms: (left_ms > 0).then_some(left_ms as u64), value })
}

/// The frames for the client. `replicas` gives the size of the group.
pub(super) fn frames_of(shape: Shape, id: u64, answer: &[u8], replicas: impl Fn() -> usize) -> Result<Vec<u8>, Failure> {
    if answer == IN_DOUBT {
        return Err(Failure::new(ErrorCode::Unknown, NOT_RECORDED));
    }
    let items = items(answer).map_err(|error| Failure::new(error.code, error.what))?;
    let mut frames = Vec::with_capacity(answer.len() + 128);
    if let [Item::Error(text)] = items[..]
        && shape != Shape::Database
        && let Some(failure) = failure_of(text, replicas).or_else(|| (shape != Shape::Call).then(|| text.to_owned().into()))
    {
        return Err(failure);
    }
    let reply = match (shape, &items[..]) {
        (Shape::Call | Shape::Database, [_, ..]) => {
            encode_called(&mut frames, id, &items);
            return Ok(frames);
        }
        (Shape::Values, [Item::Array(_), found @ ..]) => {
            let versioned = |found| string_of(found).map(|Value { version, value, .. }| VersionedValue { version, value });
            encode_values(&mut frames, id, &found.chunks(3).map(versioned).collect::<Vec<_>>());
            return Ok(frames);
        }
        (Shape::Value, [Item::Array(3), Item::Number(0), ..]) | (Shape::Ttl, [Item::Number(-2)]) => Reply::Absent,
        (Shape::Value, [Item::Array(3), found @ ..]) => Reply::Value(string_of(found).ok_or(WRONG_TYPE)?),
        (Shape::Ttl, &[Item::Number(left_ms)]) => Reply::Ttl { remaining_ms: u64::try_from(left_ms).ok().map(|ms| ms.max(1)) },
        (Shape::Written | Shape::Touched, &[Item::Array(2), Item::Number(1), Item::Number(clock)]) => {
            Reply::Done { version: version_of(clock) }
        }
        (Shape::Written, &[Item::Array(2), _, Item::Number(clock)]) => Reply::NotMet { present: (clock != 0).then(|| version_of(clock)) },
        (Shape::Touched, [Item::Array(2), ..]) => Reply::Absent,
        _ => return Err(Failure::new(ErrorCode::Unknown, "the partition gave no answer")),
    };
    encode_reply(&mut frames, id, &reply);
    Ok(frames)
}
