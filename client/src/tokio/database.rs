//! Hashes, lists, sets and the other data types of Redis, for the async client.

use super::{Client, Scan};
use crate::answer::ClientError;
use crate::batch::{Batch, first_result, with_ttl};
use crate::convert::FromData;
use crate::data::{self, Data};
use crate::options::Options;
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

    /// The client's namespace in the words of Redis, if it is strict; or counters, lists, sets and hashes under the policy `crdt`.
    pub fn types(&self) -> Database {
        Database { client: self.clone(), number: None }
    }
}

impl Database {
    /// Sends the commands together, and returns a result for each. Commands that share a key keep their order.
    pub async fn pipeline(&self, batch: &Batch) -> Vec<Result<Data, ClientError>> {
        self.client.run(self.client.options, batch.calls(self.number)).await.into_iter().map(|outcome| outcome?.data()).collect()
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

    pub(crate) async fn ask<T: FromData>(&self, words: &[impl AsRef<[u8]>]) -> Result<T, ClientError> {
        match with_ttl(words, self.client.options.ttl) {
            Some(pair) => first_result(self.client.command(data::call(self.number, &pair.transaction())).await?.to()?)?.to(),
            None => self.client.command(data::call(self.number, words)).await?.to(),
        }
    }
}
