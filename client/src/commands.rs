//! The commands of a database, with their types. The blocking and the async client have the same ones.

use crate::answer::{ClientError, TimeToLive};
use crate::batch::Batch;
use crate::convert::FromData;
use crate::data::{Argument, Data, Field, keyed, words};
use crate::request::ms;
use std::time::Duration;

macro_rules! methods {
    ($database:ty, $this:ty, [$($async:tt)?], [$($wait:tt)*]) => {
        impl $database {
            /// Any command but those about a connection, such as MULTI. One that waits, such as BLPOP, does so for most of the deadline
            /// or of `request_timeout`, and then answers `Null`.
            ///
            /// # Errors
            /// `Failed` with the command's own words, and `Unknown` if a command that may write got no answer. It never runs twice.
            pub $($async)? fn call(self: $this, command: &str, arguments: &[&dyn Argument]) -> Result<Data, ClientError> {
                self.ask(&words(command, arguments))$($wait)*
            }

            /// A `call` that converts the answer, as in `call_as::<Vec<String>>("smembers", &[&"tags"])`. It also has the errors
            /// of [`Data::to`].
            pub $($async)? fn call_as<T: FromData>(self: $this, command: &str, arguments: &[&dyn Argument]) -> Result<T, ClientError> {
                self.ask(&words(command, arguments))$($wait)*
            }

            /// Runs the commands as one atomic step, on any keys. As in Redis, a failed command gives a `Data::Error`, and the others
            /// still run.
            ///
            /// # Errors
            /// `Failed` if a command is malformed or not allowed; then none has run. After `Unknown`, all have run or none.
            pub $($async)? fn transaction(self: $this, batch: &Batch) -> Result<Vec<Data>, ClientError> {
                if batch.is_empty() { Ok(Vec::new()) } else { self.ask(&batch.transaction())$($wait)* }
            }

            // Strings.

            /// `None` where the key is absent.
            pub $($async)? fn get(self: $this, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
                self.ask(&[b"get", key])$($wait)*
            }

            /// It gets the namespace's default time to live, or none; `expire` changes that.
            pub $($async)? fn set(self: $this, key: &[u8], value: &[u8]) -> Result<(), ClientError> {
                self.ask(&[b"set", key, value])$($wait)*
            }

            /// Keys of any type; whether the key was there.
            pub $($async)? fn delete(self: $this, key: &[u8]) -> Result<bool, ClientError> {
                self.ask(&[b"del", key])$($wait)*
            }

            /// Counts up by `by`, from 0 where the key is absent: the new number.
            pub $($async)? fn incr(self: $this, key: &[u8], by: i64) -> Result<i64, ClientError> {
                self.ask(&[b"incrby", key, by.to_string().as_bytes()])$($wait)*
            }

            // Hashes.

            /// Sets fields and their values; how many are new.
            pub $($async)? fn hset(self: $this, key: &[u8], fields: &[(&[u8], &[u8])]) -> Result<u64, ClientError> {
                self.ask(&keyed("hset", key, fields.iter().flat_map(|(field, value)| [*field, *value])))$($wait)*
            }

            /// `None` where there is no such key or field.
            pub $($async)? fn hget(self: $this, key: &[u8], field: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
                self.ask(&[b"hget", key, field])$($wait)*
            }

            /// All fields with their values.
            pub $($async)? fn hgetall(self: $this, key: &[u8]) -> Result<Vec<Field>, ClientError> {
                self.ask(&[b"hgetall", key])$($wait)*
            }

            /// Removes fields; how many there were.
            pub $($async)? fn hdel(self: $this, key: &[u8], fields: &[&[u8]]) -> Result<u64, ClientError> {
                self.ask(&keyed("hdel", key, fields.iter().copied()))$($wait)*
            }

            // Lists.

            /// Puts values in front, one after the other; how long the list is then.
            pub $($async)? fn lpush(self: $this, key: &[u8], values: &[&[u8]]) -> Result<u64, ClientError> {
                self.ask(&keyed("lpush", key, values.iter().copied()))$($wait)*
            }

            /// Puts values at the end; how long the list is then.
            pub $($async)? fn rpush(self: $this, key: &[u8], values: &[&[u8]]) -> Result<u64, ClientError> {
                self.ask(&keyed("rpush", key, values.iter().copied()))$($wait)*
            }

            /// Takes the first value.
            pub $($async)? fn lpop(self: $this, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
                self.ask(&[b"lpop", key])$($wait)*
            }

            /// Takes the last value.
            pub $($async)? fn rpop(self: $this, key: &[u8]) -> Result<Option<Vec<u8>>, ClientError> {
                self.ask(&[b"rpop", key])$($wait)*
            }

            /// The values from one place to another, both included. Negative places count from the end: -1 is the last.
            pub $($async)? fn lrange(self: $this, key: &[u8], first: i64, last: i64) -> Result<Vec<Vec<u8>>, ClientError> {
                self.ask(&[b"lrange", key, first.to_string().as_bytes(), last.to_string().as_bytes()])$($wait)*
            }

            /// How long the list is.
            pub $($async)? fn llen(self: $this, key: &[u8]) -> Result<u64, ClientError> {
                self.ask(&[b"llen", key])$($wait)*
            }

            // Sets.

            /// Adds members; how many are new.
            pub $($async)? fn sadd(self: $this, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
                self.ask(&keyed("sadd", key, members.iter().copied()))$($wait)*
            }

            /// Removes members; how many there were.
            pub $($async)? fn srem(self: $this, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
                self.ask(&keyed("srem", key, members.iter().copied()))$($wait)*
            }

            /// Whether the set has a member.
            pub $($async)? fn sismember(self: $this, key: &[u8], member: &[u8]) -> Result<bool, ClientError> {
                self.ask(&[b"sismember", key, member])$($wait)*
            }

            /// All members.
            pub $($async)? fn smembers(self: $this, key: &[u8]) -> Result<Vec<Vec<u8>>, ClientError> {
                self.ask(&[b"smembers", key])$($wait)*
            }

            /// How many members there are.
            pub $($async)? fn scard(self: $this, key: &[u8]) -> Result<u64, ClientError> {
                self.ask(&[b"scard", key])$($wait)*
            }

            // Sorted sets.

            /// Sets the scores of members; how many are new.
            pub $($async)? fn zadd(self: $this, key: &[u8], members: &[(f64, &[u8])]) -> Result<u64, ClientError> {
                let scores: Vec<String> = members.iter().map(|(score, _)| score.to_string()).collect();
                let pairs = scores.iter().zip(members).flat_map(|(score, (_, member))| [score.as_bytes(), *member]);
                self.ask(&keyed("zadd", key, pairs))$($wait)*
            }

            /// The members from one rank to another, both included, with their scores. Negative ranks count from the end.
            pub $($async)? fn zrange(self: $this, key: &[u8], first: i64, last: i64) -> Result<Vec<(Vec<u8>, f64)>, ClientError> {
                self.ask(&[b"zrange", key, first.to_string().as_bytes(), last.to_string().as_bytes(), b"withscores"])$($wait)*
            }

            /// How many members have a lower place.
            pub $($async)? fn zrank(self: $this, key: &[u8], member: &[u8]) -> Result<Option<u64>, ClientError> {
                self.ask(&[b"zrank", key, member])$($wait)*
            }

            /// Removes members; how many there were.
            pub $($async)? fn zrem(self: $this, key: &[u8], members: &[&[u8]]) -> Result<u64, ClientError> {
                self.ask(&keyed("zrem", key, members.iter().copied()))$($wait)*
            }

            /// `None` where there is no such key or member.
            pub $($async)? fn zscore(self: $this, key: &[u8], member: &[u8]) -> Result<Option<f64>, ClientError> {
                self.ask(&[b"zscore", key, member])$($wait)*
            }

            // Keys of any type.

            /// Gives a key a time to live, in whole milliseconds; false where it is absent.
            pub $($async)? fn expire(self: $this, key: &[u8], ttl: Duration) -> Result<bool, ClientError> {
                self.ask(&[b"pexpire", key, ms(ttl).to_string().as_bytes()])$($wait)*
            }

            /// How long a key still lives.
            pub $($async)? fn ttl(self: $this, key: &[u8]) -> Result<TimeToLive, ClientError> {
                self.ask(&[b"pttl", key])$($wait)*
            }
        }
    };
}

methods!(crate::Database<'_>, &mut Self, [], []);
#[cfg(feature = "tokio")]
methods!(crate::tokio::Database, &Self, [async], [.await]);
