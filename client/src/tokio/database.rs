//! Hashes, lists, sets and the other data types of Redis, for the async client.

use super::{Client, Scan};
use crate::answer::{ClientError, TimeToLive};
use crate::batch::{Batch, explain_refusal, first_result, with_ttl};
use crate::convert::FromData;
use crate::data::{self, Argument, Data, Field, keyed, words};
use crate::options::Options;
use crate::request::ms;
use crate::scan::DatabasePages;
use ringkv_wire::command::{Level, LevelsAsked};
use std::time::Duration;

/// A database, as the Redis port shows it; or a namespace with a conflict policy. As cheap to clone as the client.
///
/// ```no_run
/// use ringkv_client::{ClientConfig, Data, tokio::Client};
///
/// # async fn run() -> Result<(), ringkv_client::ClientError> {
/// let database = Client::connect(ClientConfig::default()).await?.database(0);
/// database.rpush(b"jobs", &[b"first", b"second"]).await?;
/// assert_eq!(database.lpop(b"jobs").await?.as_deref(), Some(&b"first"[..]));
/// // Any other command: its name, then text, bytes and numbers.
/// assert_eq!(database.call("llen", &[&"jobs"]).await?, Data::Number(1));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Database {
    client: Client,
    /// None: the client's namespace.
    number: Option<u8>,
}

impl Client {
    /// A database, 0 to 15. It has nothing to do with the client's namespace.
    pub fn database(&self, number: u8) -> Database {
        Database { client: self.clone(), number: Some(number) }
    }

    /// The client's namespace in the words of Redis, if it has a conflict policy: counters, lists, sets and hashes under `crdt`.
    pub fn types(&self) -> Database {
        Database { client: self.clone(), number: None }
    }
}

impl Database {
    /// Any command but those about a connection, such as MULTI. One that waits, such as BLPOP, does so for most of the deadline or of
    /// `request_timeout`, and then answers `Null`.
    ///
    /// # Errors
    /// `Failed` with the command's own words, and `Unknown` if a command that may write got no answer. It never runs twice.
    pub async fn call(&self, command: &str, arguments: &[&dyn Argument]) -> Result<Data, ClientError> {
        self.ask(&words(command, arguments)).await
    }

    /// A `call` that converts the answer, as in `call_as::<Vec<String>>("smembers", &[&"tags"])`. It also has the errors of [`Data::to`].
    pub async fn call_as<T: FromData>(&self, command: &str, arguments: &[&dyn Argument]) -> Result<T, ClientError> {
        self.ask(&words(command, arguments)).await
    }

    /// Sends the commands together, and returns a result for each. Commands that share a key keep their order.
    pub async fn pipeline(&self, batch: &Batch) -> Vec<Result<Data, ClientError>> {
        self.client.run(self.client.options, batch.calls(self.number)).await.into_iter().map(|outcome| outcome?.data()).collect()
    }

    /// Runs the commands as one atomic step, on any keys. As in Redis, a failed command gives a `Data::Error`, and the others still run.
    ///
    /// # Errors
    /// `Failed` if a command is malformed or not allowed; then none has run. After `Unknown`, all have run or none.
    pub async fn transaction(&self, batch: &Batch) -> Result<Vec<Data>, ClientError> {
        if batch.is_empty() { Ok(Vec::new()) } else { self.ask(&batch.transaction()).await.map_err(explain_refusal) }
    }

    /// All keys that match a pattern such as `user:*`, from all partitions. A key that exists throughout comes at least once.
    pub fn scan(&self, pattern: &[u8]) -> Scan<Vec<u8>> {
        Scan::new(&self.client, DatabasePages::new(self.number, pattern))
    }

    /// A handle whose reads and writes have this level. The manual's page on guarantees says what each level means.
    #[must_use]
    pub fn with_level(&self, level: Level) -> Database {
        self.with_levels(LevelsAsked::both(level))
    }

    /// As `with_level`, for reads and writes apart. A missing level stays as it is.
    #[must_use]
    pub fn with_levels(&self, levels: LevelsAsked) -> Database {
        Database { client: self.client.with_levels(levels), number: self.number }
    }

    /// A handle whose operations each end within this time, retries included. A late write is `Unknown`.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Database {
        Database { client: self.client.with_deadline(deadline), number: self.number }
    }

    /// A handle whose `hset`, `sadd`, `zadd`, pushes and increments also set their key's time to live, in the same step. That does not
    /// hold in pipelines and transactions.
    #[must_use]
    pub fn with_ttl(&self, ttl: Duration) -> Database {
        Database { client: self.client.with(Options { ttl: Some(ttl), ..self.client.options }), number: self.number }
    }

    async fn ask<T: FromData>(&self, words: &[impl AsRef<[u8]>]) -> Result<T, ClientError> {
        match with_ttl(words, self.client.options.ttl) {
            Some(pair) => first_result(self.client.command(data::call(self.number, &pair.transaction())).await?.to()?)?.to(),
            None => self.client.command(data::call(self.number, words)).await?.to(),
        }
    }

    // Strings.

    /// `None` where the key is absent.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.ask(&[b"get", key]).await
    }

    /// It gets the namespace's default time to live, or none; `expire` changes that.
    pub async fn set(&self, key: &[u8], value: &[u8]) -> Result<(), ClientError> {
        self.ask(&[b"set", key, value]).await
    }

    /// Keys of any type; whether the key was there.
    pub async fn delete(&self, key: &[u8]) -> Result<bool, ClientError> {
        self.ask(&[b"del", key]).await
    }

    /// Counts up by `by`, from 0 where the key is absent: the new number.
    pub async fn incr(&self, key: &[u8], by: i64) -> Result<i64, ClientError> {
        self.ask(&[b"incrby", key, by.to_string().as_bytes()]).await
    }

    // Hashes.

    /// Sets fields and their values; how many are new.
    pub async fn hset(&self, key: &[u8], fields: &[(&[u8], &[u8])]) -> Result<u64, ClientError> {
        self.ask(&keyed("hset", key, fields.iter().flat_map(|(field, value)| [*field, *value]))).await
    }

    /// `None` where there is no such key or field.
    pub async fn hget(&self, key: &[u8], field: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.ask(&[b"hget", key, field]).await
    }

    /// All fields with their values.
    pub async fn hgetall(&self, key: &[u8]) -> Result<Vec<Field>, ClientError> {
        self.ask(&[b"hgetall", key]).await
    }

    /// Removes fields; how many there were.
    pub async fn hdel(&self, key: &[u8], fields: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("hdel", key, fields.iter().copied())).await
    }

    // Lists.

    /// Puts values in front, one after the other; how long the list is then.
    pub async fn lpush(&self, key: &[u8], values: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("lpush", key, values.iter().copied())).await
    }

    /// Puts values at the end; how long the list is then.
    pub async fn rpush(&self, key: &[u8], values: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("rpush", key, values.iter().copied())).await
    }

    /// Takes the first value.
    pub async fn lpop(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.ask(&[b"lpop", key]).await
    }

    /// Takes the last value.
    pub async fn rpop(&self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.ask(&[b"rpop", key]).await
    }

    /// The values from one place to another, both included. Negative places count from the end: -1 is the last.
    pub async fn lrange(&self, key: &[u8], first: i64, last: i64) -> Result<Vec<Vec<u8>>, ClientError> {
        self.ask(&[b"lrange", key, first.to_string().as_bytes(), last.to_string().as_bytes()]).await
    }

    /// How long the list is.
    pub async fn llen(&self, key: &[u8]) -> Result<u64, ClientError> {
        self.ask(&[b"llen", key]).await
    }

    // Sets.

    /// Adds members; how many are new.
    pub async fn sadd(&self, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("sadd", key, members.iter().copied())).await
    }

    /// Removes members; how many there were.
    pub async fn srem(&self, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("srem", key, members.iter().copied())).await
    }

    /// Whether the set has a member.
    pub async fn sismember(&self, key: &[u8], member: &[u8]) -> Result<bool, ClientError> {
        self.ask(&[b"sismember", key, member]).await
    }

    /// All members.
    pub async fn smembers(&self, key: &[u8]) -> Result<Vec<Vec<u8>>, ClientError> {
        self.ask(&[b"smembers", key]).await
    }

    /// How many members there are.
    pub async fn scard(&self, key: &[u8]) -> Result<u64, ClientError> {
        self.ask(&[b"scard", key]).await
    }

    // Sorted sets.

    /// Sets the scores of members; how many are new.
    pub async fn zadd(&self, key: &[u8], members: &[(f64, &[u8])]) -> Result<u64, ClientError> {
        let scores: Vec<String> = members.iter().map(|(score, _)| score.to_string()).collect();
        let pairs = scores.iter().zip(members).flat_map(|(score, (_, member))| [score.as_bytes(), *member]);
        self.ask(&keyed("zadd", key, pairs)).await
    }

    /// The members from one rank to another, both included, with their scores. Negative ranks count from the end.
    pub async fn zrange(&self, key: &[u8], first: i64, last: i64) -> Result<Vec<(Vec<u8>, f64)>, ClientError> {
        self.ask(&[b"zrange", key, first.to_string().as_bytes(), last.to_string().as_bytes(), b"withscores"]).await
    }

    /// How many members have a lower place.
    pub async fn zrank(&self, key: &[u8], member: &[u8]) -> Result<Option<u64>, ClientError> {
        self.ask(&[b"zrank", key, member]).await
    }

    /// Removes members; how many there were.
    pub async fn zrem(&self, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("zrem", key, members.iter().copied())).await
    }

    /// `None` where there is no such key or member.
    pub async fn zscore(&self, key: &[u8], member: &[u8]) -> Result<Option<f64>, ClientError> {
        self.ask(&[b"zscore", key, member]).await
    }

    // Keys of any type.

    /// Gives a key a time to live, in whole milliseconds; false where it is absent.
    pub async fn expire(&self, key: &[u8], ttl: Duration) -> Result<bool, ClientError> {
        self.ask(&[b"pexpire", key, ms(ttl).to_string().as_bytes()]).await
    }

    /// How long a key still lives.
    pub async fn ttl(&self, key: &[u8]) -> Result<TimeToLive, ClientError> {
        self.ask(&[b"pttl", key]).await
    }
}
