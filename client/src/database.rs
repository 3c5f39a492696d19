//! Hashes, lists, sets and the other data types of Redis, for the blocking client.

use crate::answer::ClientError;
use crate::batch::{Batch, first_result, with_ttl};
use crate::blocking::{Client, Scan};
use crate::convert::FromData;
use crate::data::{self, Data};
use crate::options::Options;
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
    /// Sends the commands together, and returns a result for each. Commands that share a key keep their order.
    pub fn pipeline(&mut self, batch: &Batch) -> Vec<Result<Data, ClientError>> {
        self.client.run(self.options, batch.calls(self.number)).into_iter().map(|outcome| outcome?.data()).collect()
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

    pub(crate) fn ask<T: FromData>(&mut self, words: &[impl AsRef<[u8]>]) -> Result<T, ClientError> {
        let mut client = self.client.scoped(self.options);
        match with_ttl(words, self.options.ttl) {
            Some(pair) => first_result(client.command(data::call(self.number, &pair.transaction()))?.to()?)?.to(),
            None => client.command(data::call(self.number, words))?.to(),
        }
    }
}
