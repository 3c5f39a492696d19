//! Hashes, lists, sets and the other data types of Redis, for the blocking client.

use crate::answer::{ClientError, TimeToLive};
use crate::batch::{Batch, explain_refusal, first_result, with_ttl};
use crate::blocking::{Client, Scan};
use crate::convert::FromData;
use crate::data::{self, Argument, Data, Field, keyed, words};
use crate::options::Options;
use crate::request::ms;
use crate::scan::DatabasePages;
use ringkv_wire::command::{Level, LevelsAsked};
use std::time::Duration;

/// A database, as the Redis port shows it; or a namespace with a conflict policy.
///
/// ```no_run
/// use ringkv_client::{Client, ClientConfig, Data};
///
/// # fn main() -> Result<(), ringkv_client::ClientError> {
/// let mut client = Client::connect(ClientConfig::default())?;
/// let mut database = client.database(0);
/// database.hset(b"user:1", &[(b"name", b"Ada"), (b"logins", b"3")])?;
/// assert_eq!(database.hget(b"user:1", b"name")?.as_deref(), Some(&b"Ada"[..]));
/// // Any other command: its name, then text, bytes and numbers.
/// assert_eq!(database.call("hincrby", &[&"user:1", &"logins", &1])?, Data::Number(4));
/// # Ok(())
/// # }
/// ```
pub struct Database<'c> {
    client: &'c mut Client,
    options: Options,
    /// None: the client's namespace.
    number: Option<u8>,
}

impl Client {
    /// A database, 0 to 15. It has nothing to do with the client's namespace.
    pub fn database(&mut self, number: u8) -> Database<'_> {
        Database { options: self.options, client: self, number: Some(number) }
    }

    /// The client's namespace in the words of Redis, if it is strict; or counters, lists, sets and hashes under the policy `crdt`.
    pub fn types(&mut self) -> Database<'_> {
        Database { options: self.options, client: self, number: None }
    }
}

impl Database<'_> {
    /// Any command but those about a connection, such as MULTI. One that waits, such as BLPOP, does so for most of the deadline or of
    /// `request_timeout`, and then answers `Null`.
    ///
    /// # Errors
    /// `Failed` with the command's own words, and `Unknown` if a command that may write got no answer. It never runs twice.
    pub fn call(&mut self, command: &str, arguments: &[&dyn Argument]) -> Result<Data, ClientError> {
        self.ask(&words(command, arguments))
    }

    /// A `call` that converts the answer, as in `call_as::<Vec<String>>("smembers", &[&"tags"])`. It also has the errors of [`Data::to`].
    pub fn call_as<T: FromData>(&mut self, command: &str, arguments: &[&dyn Argument]) -> Result<T, ClientError> {
        self.ask(&words(command, arguments))
    }

    /// Sends the commands together, and returns a result for each. Commands that share a key keep their order.
    pub fn pipeline(&mut self, batch: &Batch) -> Vec<Result<Data, ClientError>> {
        self.client.run(self.options, batch.calls(self.number)).into_iter().map(|outcome| outcome?.data()).collect()
    }

    /// Runs the commands as one atomic step, on any keys. As in Redis, a failed command gives a `Data::Error`, and the others still run.
    ///
    /// # Errors
    /// `Failed` if a command is malformed or not allowed; then none has run. After `Unknown`, all have run or none.
    pub fn transaction(&mut self, batch: &Batch) -> Result<Vec<Data>, ClientError> {
        if batch.is_empty() { Ok(Vec::new()) } else { self.ask(&batch.transaction()).map_err(explain_refusal) }
    }

    /// All keys that match a pattern such as `user:*`, from all partitions. A key that exists throughout comes at least once.
    pub fn scan(&mut self, pattern: &[u8]) -> Scan<'_, Vec<u8>> {
        Scan::new(self.options, DatabasePages::new(self.number, pattern), self.client)
    }

    /// A view of the database whose reads and writes have this level. The manual's page on guarantees says what each level means.
    #[must_use]
    pub fn with_level(&mut self, level: Level) -> Database<'_> {
        self.with_levels(LevelsAsked::both(level))
    }

    /// As `with_level`, for reads and writes apart. A missing level stays as it is.
    #[must_use]
    pub fn with_levels(&mut self, levels: LevelsAsked) -> Database<'_> {
        Database { options: Options { levels: levels.or(self.options.levels), ..self.options }, client: self.client, number: self.number }
    }

    /// A view of the database whose operations each end within this time, retries included. A late write is `Unknown`.
    #[must_use]
    pub fn with_deadline(&mut self, deadline: Duration) -> Database<'_> {
        Database { options: Options { deadline: Some(deadline), ..self.options }, client: self.client, number: self.number }
    }

    /// A view whose `hset`, `sadd`, `zadd`, pushes and increments also set their key's time to live, in the same step. That does not
    /// hold in pipelines and transactions.
    #[must_use]
    pub fn with_ttl(&mut self, ttl: Duration) -> Database<'_> {
        Database { options: Options { ttl: Some(ttl), ..self.options }, client: self.client, number: self.number }
    }

    fn ask<T: FromData>(&mut self, words: &[impl AsRef<[u8]>]) -> Result<T, ClientError> {
        let mut client = self.client.scoped(self.options);
        match with_ttl(words, self.options.ttl) {
            Some(pair) => first_result(client.command(data::call(self.number, &pair.transaction()))?.to()?)?.to(),
            None => client.command(data::call(self.number, words))?.to(),
        }
    }

    // Strings.

    /// `None` where the key is absent.
    pub fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.ask(&[b"get", key])
    }

    /// It gets the namespace's default time to live, or none; `expire` changes that.
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> Result<(), ClientError> {
        self.ask(&[b"set", key, value])
    }

    /// Keys of any type; whether the key was there.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, ClientError> {
        self.ask(&[b"del", key])
    }

    /// Counts up by `by`, from 0 where the key is absent: the new number.
    pub fn incr(&mut self, key: &[u8], by: i64) -> Result<i64, ClientError> {
        self.ask(&[b"incrby", key, by.to_string().as_bytes()])
    }

    // Hashes.

    /// Sets fields and their values; how many are new.
    pub fn hset(&mut self, key: &[u8], fields: &[(&[u8], &[u8])]) -> Result<u64, ClientError> {
        self.ask(&keyed("hset", key, fields.iter().flat_map(|(field, value)| [*field, *value])))
    }

    /// `None` where there is no such key or field.
    pub fn hget(&mut self, key: &[u8], field: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.ask(&[b"hget", key, field])
    }

    /// All fields with their values.
    pub fn hgetall(&mut self, key: &[u8]) -> Result<Vec<Field>, ClientError> {
        self.ask(&[b"hgetall", key])
    }

    /// Removes fields; how many there were.
    pub fn hdel(&mut self, key: &[u8], fields: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("hdel", key, fields.iter().copied()))
    }

    // Lists.

    /// Puts values in front, one after the other; how long the list is then.
    pub fn lpush(&mut self, key: &[u8], values: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("lpush", key, values.iter().copied()))
    }

    /// Puts values at the end; how long the list is then.
    pub fn rpush(&mut self, key: &[u8], values: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("rpush", key, values.iter().copied()))
    }

    /// Takes the first value.
    pub fn lpop(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.ask(&[b"lpop", key])
    }

    /// Takes the last value.
    pub fn rpop(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
        self.ask(&[b"rpop", key])
    }

    /// The values from one place to another, both included. Negative places count from the end: -1 is the last.
    pub fn lrange(&mut self, key: &[u8], first: i64, last: i64) -> Result<Vec<Vec<u8>>, ClientError> {
        self.ask(&[b"lrange", key, first.to_string().as_bytes(), last.to_string().as_bytes()])
    }

    /// How long the list is.
    pub fn llen(&mut self, key: &[u8]) -> Result<u64, ClientError> {
        self.ask(&[b"llen", key])
    }

    // Sets.

    /// Adds members; how many are new.
    pub fn sadd(&mut self, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("sadd", key, members.iter().copied()))
    }

    /// Removes members; how many there were.
    pub fn srem(&mut self, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("srem", key, members.iter().copied()))
    }

    /// Whether the set has a member.
    pub fn sismember(&mut self, key: &[u8], member: &[u8]) -> Result<bool, ClientError> {
        self.ask(&[b"sismember", key, member])
    }

    /// All members.
    pub fn smembers(&mut self, key: &[u8]) -> Result<Vec<Vec<u8>>, ClientError> {
        self.ask(&[b"smembers", key])
    }

    /// How many members there are.
    pub fn scard(&mut self, key: &[u8]) -> Result<u64, ClientError> {
        self.ask(&[b"scard", key])
    }

    // Sorted sets.

    /// Sets the scores of members; how many are new.
    pub fn zadd(&mut self, key: &[u8], members: &[(f64, &[u8])]) -> Result<u64, ClientError> {
        let scores: Vec<String> = members.iter().map(|(score, _)| score.to_string()).collect();
        let pairs = scores.iter().zip(members).flat_map(|(score, (_, member))| [score.as_bytes(), *member]);
        self.ask(&keyed("zadd", key, pairs))
    }

    /// The members from one rank to another, both included, with their scores. Negative ranks count from the end.
    pub fn zrange(&mut self, key: &[u8], first: i64, last: i64) -> Result<Vec<(Vec<u8>, f64)>, ClientError> {
        self.ask(&[b"zrange", key, first.to_string().as_bytes(), last.to_string().as_bytes(), b"withscores"])
    }

    /// How many members have a lower place.
    pub fn zrank(&mut self, key: &[u8], member: &[u8]) -> Result<Option<u64>, ClientError> {
        self.ask(&[b"zrank", key, member])
    }

    /// Removes members; how many there were.
    pub fn zrem(&mut self, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
        self.ask(&keyed("zrem", key, members.iter().copied()))
    }

    /// `None` where there is no such key or member.
    pub fn zscore(&mut self, key: &[u8], member: &[u8]) -> Result<Option<f64>, ClientError> {
        self.ask(&[b"zscore", key, member])
    }

    // Keys of any type.

    /// Gives a key a time to live, in whole milliseconds; false where it is absent.
    pub fn expire(&mut self, key: &[u8], ttl: Duration) -> Result<bool, ClientError> {
        self.ask(&[b"pexpire", key, ms(ttl).to_string().as_bytes()])
    }

    /// How long a key still lives.
    pub fn ttl(&mut self, key: &[u8]) -> Result<TimeToLive, ClientError> {
        self.ask(&[b"pttl", key])
    }
}
