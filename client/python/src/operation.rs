//! Operations that own their arguments, and the methods of the Rust client that run them.

use crate::arguments::Word;
use crate::fork::ProcessBound;
use crate::reply::{Outcome, Reply, of_command};
use ringkv_client::tokio::{Client, Database, Scan};
use ringkv_client::{
    Answer, Batch, Call, ClientError, Command, Condition, Data, Delete, KeyInfo, NamespaceChanges, NamespaceOptions, PolicyInfo, Put,
    PutItem, ScanOptions, WriteOptions,
};
use std::sync::Arc;
use tokio::sync::Mutex;

/// One command of the protocol. In a call, no database means the namespace.
pub enum Single {
    Ping,
    Info,
    Get(Word),
    GetEntry(Word),
    Put { key: Word, value: Word, ttl_ms: u64, condition: Condition, write: WriteOptions },
    Delete { key: Word, condition: Condition, write: WriteOptions },
    Expire { key: Word, ttl_ms: u64 },
    Persist(Word),
    Ttl(Word),
    Call(Option<u8>, Vec<Word>),
}

impl Single {
    fn reply(&self, outcome: Result<Answer, ClientError>) -> Outcome {
        Ok(match (self, outcome?) {
            (Single::Get(_), Answer::Value(found)) => Reply::Data(Data::Bytes(found.value)),
            (_, answer) => Reply::Answer(answer),
        })
    }

    pub fn command(&self) -> Command<'_> {
        match *self {
            Single::Ping => Command::Ping,
            Single::Info => Command::Info,
            Single::Get(ref key) | Single::GetEntry(ref key) => Command::Get { key: &key.0 },
            Single::Put { ref key, ref value, ttl_ms, condition, write } => {
                Command::Put(Put { key: &key.0, value: &value.0, ttl_ms, condition, write })
            }
            Single::Delete { ref key, condition, write } => Command::Delete(Delete { key: &key.0, condition, write }),
            Single::Expire { ref key, ttl_ms } => Command::Expire { key: &key.0, ttl_ms, write: WriteOptions::default() },
            Single::Persist(ref key) => Command::Persist { key: &key.0, write: WriteOptions::default() },
            Single::Ttl(ref key) => Command::Ttl { key: &key.0 },
            Single::Call(Some(number), ref words) => Command::Call(Call { database: number.into(), words: slices(words).into() }),
            Single::Call(None, ref words) => Command::NamespaceCall { words: slices(words).into() },
        }
    }
}

/// A scan that starts when its first page is read.
pub type Cursor<T> = ProcessBound<Mutex<Option<Box<Scan<T>>>>>;

/// An operation that is more than one command.
pub enum Compound {
    Pipeline(Vec<Arc<Single>>),
    Transaction(Option<u8>, Batch),
    MultiGet(Vec<Word>),
    MultiPut { items: Vec<(Word, Word)>, ttl_ms: u64 },
    ScanNamespace { options: ScanOptions, cursor: Cursor<KeyInfo> },
    ScanPage { options: ScanOptions, cursor: Option<String> },
    ScanDatabase { number: Option<u8>, pattern: Word, cursor: Cursor<Vec<u8>> },
    Namespaces,
    CreateNamespace { name: String, policy: Option<String>, options: NamespaceOptions },
    EnsureNamespace { name: String, policy: String, options: NamespaceOptions },
    AlterNamespace(String, NamespaceChanges),
    RemoveNamespace(String),
    SetMergeFunction(String, Option<String>),
}

impl Compound {
    async fn run(&self, client: &Client) -> Outcome {
        match self {
            Compound::Pipeline(commands) => {
                let mut pipeline = client.pipeline();
                for single in commands {
                    pipeline.add(single.command());
                }
                Ok(Reply::Many(pipeline.run().await.into_iter().zip(commands).map(|(outcome, single)| single.reply(outcome)).collect()))
            }
            Compound::Transaction(number, batch) => of_command(database(client, *number).transaction(batch).await.map(Data::Array)),
            Compound::MultiGet(keys) => Ok(Reply::Answer(Answer::Values(client.multi_get(&slices(keys)).await?))),
            Compound::MultiPut { items, ttl_ms } => {
                let items: Vec<_> = items.iter().map(|(key, value)| PutItem { key: &key.0, value: &value.0, ttl_ms: *ttl_ms }).collect();
                client.multi_put(&items).await.map(Reply::Versions)
            }
            Compound::ScanNamespace { options, cursor } => {
                let mut scan = cursor.get().ok_or_else(forked)?.lock().await;
                scan.get_or_insert_with(|| client.scan_all(options.clone()).into()).next_page().await.transpose().map(Reply::Entries)
            }
            Compound::ScanPage { options, cursor } => client.scan_page(options, cursor.as_deref()).await.map(Reply::Page),
            Compound::ScanDatabase { number, pattern, cursor } => {
                let mut scan = cursor.get().ok_or_else(forked)?.lock().await;
                scan.get_or_insert_with(|| database(client, *number).scan(&pattern.0).into()).next_page().await.transpose().map(Reply::Keys)
            }
            Compound::Namespaces => Ok(Reply::Namespaces(client.namespaces().await?, client.policies().await?)),
            Compound::CreateNamespace { name, policy: None, options } => client.namespace_create_with(name, *options).await.map(done),
            Compound::CreateNamespace { name, policy: Some(policy), options } => {
                let policy = PolicyInfo { namespace: name.clone(), policy: policy.clone(), redis_database: None };
                client.namespace_create_merging(&policy, *options).await.map(done)
            }
            Compound::EnsureNamespace { name, policy, options } => client.namespace_ensure(name, policy, *options).await.map(done),
            Compound::AlterNamespace(name, changes) => client.namespace_alter_with(name, *changes).await.map(done),
            Compound::RemoveNamespace(name) => client.namespace_remove(name).await.map(done),
            Compound::SetMergeFunction(name, lua) => client.set_merge_function(name, lua.as_deref().map(str::as_bytes)).await.map(done),
        }
    }
}

#[derive(Clone)]
pub enum Operation {
    Single(Arc<Single>),
    Compound(Arc<Compound>),
}

impl Operation {
    pub async fn run(&self, client: &Client) -> Outcome {
        match self {
            Operation::Single(single) => single.reply(client.command(single.command()).await),
            // Boxed, so that the future of a get stays small.
            Operation::Compound(compound) => Box::pin(compound.run(client)).await,
        }
    }
}

fn slices(words: &[Word]) -> Vec<&[u8]> {
    words.iter().map(|word| &word.0[..]).collect()
}

fn database(client: &Client, number: Option<u8>) -> Database {
    number.map_or_else(|| client.types(), |number| client.database(number))
}

fn done<T>(_: T) -> Reply {
    Reply::Data(Data::Null)
}

fn forked() -> ClientError {
    ClientError::Disconnected("this scan began in the parent process".into())
}
