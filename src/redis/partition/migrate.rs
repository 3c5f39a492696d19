//! MIGRATE: keys go to another server, and are deleted here once it has them.
//!
//! From the first key that is read to the last one that is deleted, nobody writes to the database, so what is deleted is what was sent.
//! Reads go on. Should the connection break, the target may have keys that stay here, too; none is lost.

use super::executor::{CommandRunner, Steps};
use crate::session::responder::{Carried, SessionError};
use crate::target::{Lost, Target};
use ringkv_command::db::CommandError;
use ringkv_command::keys::{del, exists};
use ringkv_command::migrate::{Migrate, depart};
use ringkv_keyspace::crossing::commands::Commands;
use ringkv_keyspace::crossing::messages::Wishes;
use ringkv_keyspace::crossing::transaction::Transaction;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_spread::locks::Mode;
use ringkv_wire::resp::{Args, OwnedArgs};

/// Keys are sent until they have so many bytes, or are so many. Then their answers are read.
const TOGETHER_BYTES: usize = 256 * 1024;
const TOGETHER_KEYS: usize = 256;

/// A command with these words.
fn words<'a>(first: &'a [u8], more: impl IntoIterator<Item = &'a [u8]>) -> OwnedArgs {
    let mut words = OwnedArgs::default();
    std::iter::once(first).chain(more).for_each(|word| words.push(word));
    words
}

/// The same as it is sent.
fn request(words: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    let mut answer = ringkv_wire::resp::Answer { out: &mut out, is_resp3: false };
    answer.array(words.len());
    words.iter().for_each(|word| answer.bulk(word));
    out
}

pub(crate) async fn migrate(executor: &mut CommandRunner<'_>, args: Args<'_>) -> Carried {
    let asked = match Migrate::parse(args) {
        Ok(asked) => asked,
        Err(CommandError::Reply(text)) => {
            executor.output.answer().error(&text);
            return Ok(());
        }
        Err(CommandError::Retry) => return Ok(()),
    };
    executor.output.give();
    if asked.keys.is_empty() || !has_any(executor, asked.keys).await? {
        executor.output.answer().status("NOKEY");
        return Ok(());
    }
    match send_keys(executor, &asked).await? {
        Ok(None) => executor.output.answer().ok(),
        Ok(Some(refused)) => executor.output.answer().error(&refused),
        Err(lost) => executor.output.answer().error(lost.text()),
    }
    Ok(())
}

async fn has_any(executor: &mut CommandRunner<'_>, keys: Args<'_>) -> Result<bool, SessionError> {
    let words = words(b"exists", keys.iter());
    let at = executor.run(&[Step { run: Work::Pure(exists), args: words.args() }], None).await?;
    Ok(executor.output.bytes.split_off(at) != b":0\r\n")
}

/// Sends keys, and deletes those that the target has taken: the first error, if there was one.
async fn send_keys(executor: &mut CommandRunner<'_>, asked: &Migrate<'_>) -> Result<Result<Option<String>, Lost>, SessionError> {
    let redis = executor.redis.clone();
    let mut target = match Target::connect(&redis.common.io, asked.host, asked.port, asked.patience).await {
        Ok(target) => target,
        Err(lost) => return Ok(Err(lost)),
    };
    match log_in(&mut target, asked).await {
        Ok(None) => {}
        ended => return Ok(ended),
    }
    redis.shared.cut_gate.wait(&redis.common.io, false).await;
    if executor.database.is_spread() {
        return Box::pin(send_spread_keys(executor, asked, &mut target)).await;
    }
    let _quiet = executor.database.turns.take_writes(redis.common.io.wall_ms()).await?;
    if executor.is_swapped() || executor.database.is_spread() {
        return Err(SessionError::Swapped);
    }
    let (mut keys, mut refused) = (asked.keys.iter().peekable(), None);
    while keys.peek().is_some() {
        let (mut sent, mut bytes) = (Vec::new(), Vec::new());
        while sent.len() < TOGETHER_KEYS && bytes.len() < TOGETHER_BYTES {
            let Some(key) = keys.next() else { break };
            match packed(executor, key, asked.replaces).await? {
                Ok(Some(mut request)) => {
                    bytes.append(&mut request);
                    sent.push(key);
                }
                Ok(None) => {}
                Err(text) => refused = refused.or(Some(text)),
            }
        }
        let (taken, ended) = deliver(&mut target, &sent, &bytes, &mut refused).await;
        if !asked.copies && !taken.is_empty() {
            let words = words(b"del", taken);
            executor.run_alone(Steps::Few(&[Step { run: Work::Pure(del), args: words.args() }]), Some(words.args().bytes())).await?;
            executor.output.bytes.clear();
        }
        if let Err(lost) = ended {
            return Ok(refused.map_or(Err(lost), |text| Ok(Some(text))));
        }
    }
    Ok(Ok(refused))
}

/// The request that stores a key at the target. None: there is no such key. An error: it cannot be sent.
async fn packed(executor: &mut CommandRunner<'_>, key: &[u8], replaces: bool) -> Result<Result<Option<Vec<u8>>, String>, SessionError> {
    let words = words(b"migrate", [key].into_iter().chain(replaces.then_some(&b"REPLACE"[..])));
    executor.run_alone(Steps::Few(&[Step { run: Work::Pure(depart), args: words.args() }]), None).await?;
    Ok(request_in(std::mem::take(&mut executor.output.bytes)))
}

/// What `depart` has answered.
fn request_in(said: Vec<u8>) -> Result<Option<Vec<u8>>, String> {
    match said.first() {
        Some(b'*') => Ok(Some(said)),
        Some(b'-') => Err(String::from_utf8_lossy(&said[1..]).trim_end().to_owned()),
        _ => Ok(None),
    }
}

/// `send_keys` for a spread database. Each key stays locked until the target has answered.
async fn send_spread_keys(
    executor: &mut CommandRunner<'_>,
    asked: &Migrate<'_>,
    target: &mut Target,
) -> Result<Result<Option<String>, Lost>, SessionError> {
    let (redis, number, mut refused) = (executor.redis.clone(), executor.client.about.borrow().database, None);
    for key in asked.keys.iter() {
        let one = |run, words: OwnedArgs| Commands::one(number, Step { run: Work::Pure(run), args: words.args() });
        let each_try = async |transaction: &mut Transaction| {
            let packed = transaction
                .run(&one(depart, words(b"migrate", [key].into_iter().chain(asked.replaces.then_some(&b"REPLACE"[..])))))
                .await?;
            let deleted = transaction.run(&one(del, words(b"del", [key]))).await?;
            let request = request_in(packed.map(|(ran, _)| ran.replies).unwrap_or_default());
            let Ok(Some(request)) = request.map_err(|text| refused = refused.take().or(Some(text))) else { return Ok(Ok(())) };
            let (taken, ended) = deliver(target, &[key], &request, &mut refused).await;
            if let Some((_, outcome)) = deleted.filter(|_| !asked.copies && !taken.is_empty()) {
                executor.output.depend_on(transaction.commit(outcome, 0).await?);
            }
            Ok(ended)
        };
        if let Err(lost) = Transaction::new(&redis.crossing, Mode::Exclusive, Wishes::default()).repeat(each_try).await? {
            return Ok(refused.map_or(Err(lost), |text| Ok(Some(text))));
        }
    }
    Ok(Ok(refused))
}

fn refusal(text: &str) -> String {
    format!("ERR Target instance replied with error: {text}")
}

/// Says the password and selects the database: the error, if the target refuses.
async fn log_in(target: &mut Target, asked: &Migrate<'_>) -> Result<Option<String>, Lost> {
    let auth = asked.login.map(|(user, password)| {
        let words: Vec<&[u8]> = std::iter::once(&b"AUTH"[..]).chain(user).chain([password]).collect();
        request(&words)
    });
    let select = request(&[b"SELECT", asked.database.to_string().as_bytes()]);
    for request in auth.into_iter().chain([select]) {
        target.send(&request).await?;
        if let Err(text) = target.answer().await? {
            return Ok(Some(refusal(&text)));
        }
    }
    Ok(None)
}

/// Sends requests for these keys: those that the target has taken, and how the connection ended if it did.
async fn deliver<'k>(
    target: &mut Target,
    keys: &[&'k [u8]],
    requests: &[u8],
    refused: &mut Option<String>,
) -> (Vec<&'k [u8]>, Result<(), Lost>) {
    let mut taken = Vec::new();
    if let Err(lost) = target.send(requests).await {
        return (taken, Err(lost));
    }
    for key in keys {
        match target.answer().await {
            Ok(Ok(())) => taken.push(*key),
            Ok(Err(text)) => *refused = refused.take().or_else(|| Some(refusal(&text))),
            Err(lost) => return (taken, Err(lost)),
        }
    }
    (taken, Ok(()))
}
