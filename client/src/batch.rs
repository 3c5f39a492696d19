//! Lists of commands: for the pipelines of both clients, and for pipelines and transactions of a database.

use crate::answer::ClientError;
use crate::data::{self, Argument, Data};
use crate::request::{NEVER, UNEXPECTED, ms};
use ringkv_wire::command::{Command, ErrorCode};
use ringkv_wire::transaction::MULTI;
use std::borrow::Cow;
use std::time::Duration;

/// Commands of Redis, for `Database::pipeline` and `Database::transaction`.
///
/// ```no_run
/// use ringkv_client::{Batch, Client, ClientConfig};
///
/// # fn main() -> Result<(), ringkv_client::ClientError> {
/// let mut client = Client::connect(ClientConfig::default())?;
/// let mut transfer = Batch::new();
/// transfer.add("decrby", &[&"alice", &10]).add("incrby", &[&"bob", &10]);
/// let balances = client.database(0).transaction(&transfer)?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    commands: Vec<Vec<Vec<u8>>>,
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Adds a command, as `Database::call` takes it.
    pub fn add(&mut self, command: &str, arguments: &[&dyn Argument]) -> &mut Batch {
        self.add_words(owned_words(command, arguments))
    }

    /// Adds a command as its name and its arguments.
    pub fn add_words(&mut self, words: Vec<Vec<u8>>) -> &mut Batch {
        self.commands.push(words);
        self
    }

    /// The number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Whether it has no command.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(crate) fn calls(&self, database: Option<u8>) -> Vec<Command<'_>> {
        self.commands.iter().map(|words| data::call(database, words)).collect()
    }

    /// The words of the one call that is the transaction.
    pub(crate) fn transaction(&self) -> Vec<Cow<'_, [u8]>> {
        let mut all = vec![Cow::Borrowed(MULTI)];
        for words in &self.commands {
            all.push(Cow::Owned(words.len().to_string().into_bytes()));
            all.extend(words.iter().map(|word| Cow::Borrowed(&word[..])));
        }
        all
    }
}

/// The commands that `Database::with_ttl` covers.
const ADDING: [&str; 12] = ["hset", "hmset", "hsetnx", "hincrby", "sadd", "zadd", "lpush", "rpush", "incr", "incrby", "decr", "decrby"];

/// A command that adds to a key, and the one that gives the key its time to live. `None` for any other command.
pub(crate) fn with_ttl(words: &[impl AsRef<[u8]>], ttl: Option<Duration>) -> Option<Batch> {
    let (ttl, key, mut batch) = (ttl?, words.get(1)?.as_ref(), Batch::new());
    ADDING.iter().find(|name| words[0].as_ref().eq_ignore_ascii_case(name.as_bytes()))?;
    batch.add_words(words.iter().map(|word| word.as_ref().to_vec()).collect());
    _ = if ttl == NEVER { batch.add("persist", &[&key]) } else { batch.add("pexpire", &[&key, &ms(ttl).max(1)]) };
    Some(batch)
}

/// The result of such a pair.
pub(crate) fn first_result(results: Vec<Data>) -> Result<Data, ClientError> {
    match <[Data; 2]>::try_from(results).map_err(|_| UNEXPECTED)? {
        [Data::Error(message), _] | [_, Data::Error(message)] => Err(ClientError::Failed { code: ErrorCode::Failed, message }),
        [first, _] => Ok(first),
    }
}

pub(crate) fn owned_words(command: &str, arguments: &[&dyn Argument]) -> Vec<Vec<u8>> {
    data::words(command, arguments).into_iter().map(Cow::into_owned).collect()
}

/// A command of a client's pipeline.
pub(crate) enum Queued<'a> {
    Command(Command<'a>),
    /// A database, or none for the client's namespace, and the words.
    Call(Option<u8>, Vec<Vec<u8>>),
}

impl Queued<'_> {
    pub(crate) fn command(&self) -> Command<'_> {
        match self {
            Queued::Command(command) => command.clone(),
            Queued::Call(database, words) => data::call(*database, words),
        }
    }
}

/// The methods that fill the pipelines of both clients.
macro_rules! pipeline_methods {
    ($a:lifetime) => {
        fn push(&mut self, command: Queued<$a>) -> usize {
            self.commands.push(command);
            self.commands.len() - 1
        }

        /// Adds any command. Like the other methods, it returns the index of the result.
        pub fn add(&mut self, command: $crate::Command<$a>) -> usize {
            self.push(Queued::Command(command))
        }

        /// Adds a get.
        pub fn get(&mut self, key: &$a [u8]) -> usize {
            self.add($crate::Command::Get { key })
        }

        /// Adds a put.
        pub fn put(&mut self, key: &$a [u8], value: &$a [u8]) -> usize {
            self.put_with(key, value, $crate::PutOptions::default())
        }

        /// Adds a put with a time to live or a condition.
        pub fn put_with(&mut self, key: &$a [u8], value: &$a [u8], options: $crate::PutOptions) -> usize {
            self.add($crate::request::put(key, value, options))
        }

        /// Adds a delete.
        pub fn delete(&mut self, key: &$a [u8]) -> usize {
            self.add($crate::request::delete(key, $crate::DeleteOptions::default()))
        }

        /// Adds a change of a key's time to live.
        pub fn expire(&mut self, key: &$a [u8], ttl: std::time::Duration) -> usize {
            self.add($crate::request::expire(key, ttl))
        }

        /// Adds a command of Redis on a database. `Answer::to` reads its result.
        pub fn call(&mut self, database: u8, command: &str, arguments: &[&dyn $crate::Argument]) -> usize {
            self.push(Queued::Call(Some(database), $crate::batch::owned_words(command, arguments)))
        }

        /// Adds a command of Redis in the client's namespace, as `Client::types` runs it.
        pub fn call_in_namespace(&mut self, command: &str, arguments: &[&dyn $crate::Argument]) -> usize {
            self.push(Queued::Call(None, $crate::batch::owned_words(command, arguments)))
        }
    };
}
pub(crate) use pipeline_methods;
