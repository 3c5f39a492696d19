//! Namespaces with a conflict policy, for both clients: siblings and their contexts, policies and merge functions.

use super::answer::ClientError;
use super::data::{self, Data, Field, Read};
use super::request::{NEVER, NamespaceOptions, ms};
use ringkv_wire::command::{Command, Compression, FEATURE_POLICIES, LevelsAsked};
use std::time::Duration;

/// What a read of a key has seen. It is text, so it can go into a form or a header. The default has seen nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Context(pub String);

/// The concurrent values of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Siblings {
    /// The oldest first; none if the key is absent.
    pub values: Vec<Vec<u8>>,
    pub context: Context,
}

/// The conflict policy of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyInfo {
    pub namespace: String,
    /// `siblings`, `crdt`, `merge:NAME`, or `strict`.
    pub policy: String,
    /// The number under which the Redis port shows it.
    pub redis_database: Option<u8>,
}

impl PolicyInfo {
    /// The namespace is strict, so it has no conflicts.
    pub fn is_strict(&self) -> bool {
        self.policy == "strict"
    }
}

fn text(data: Data) -> Option<String> {
    String::from_utf8(Read::read(data)?).ok()
}

impl Read for Siblings {
    fn read(data: Data) -> Option<Siblings> {
        let Data::Array(all) = data else { return None };
        let mut all = all.into_iter();
        Some(Siblings { context: Context(text(all.next()?)?), values: all.map(Read::read).collect::<Option<_>>()? })
    }
}

impl Read for Vec<PolicyInfo> {
    fn read(data: Data) -> Option<Vec<PolicyInfo>> {
        let row = |row| {
            let Data::Array(row) = row else { return None };
            let [namespace, policy, database] = row.try_into().ok()?;
            Some(PolicyInfo { namespace: text(namespace)?, policy: text(policy)?, redis_database: i64::read(database)?.try_into().ok() })
        };
        if let Data::Array(rows) = data { rows.into_iter().map(row).collect() } else { None }
    }
}

fn catalog(words: &[impl AsRef<[u8]>]) -> Command<'_> {
    Command::Catalog { words: words.iter().map(AsRef::as_ref).collect::<Vec<_>>().into() }
}

fn number(database: Option<u8>) -> String {
    database.map(|number| number.to_string()).unwrap_or_default()
}

fn create(policy: &PolicyInfo, options: NamespaceOptions) -> [String; 9] {
    let spec = options.spec(&policy.namespace);
    [
        "create".into(),
        spec.name.into(),
        policy.policy.clone(),
        number(policy.redis_database),
        spec.default_ttl_ms.to_string(),
        spec.durability.to_string(),
        if spec.compression == Compression::Lz4 { "lz4" } else { "none" }.into(),
        if spec.levels == LevelsAsked::default() { String::new() } else { spec.levels.to_string() },
        spec.replicas.to_string(),
    ]
}

/// The same methods for the blocking and the async client.
macro_rules! methods {
    ($client:ty, $this:ty, [$($async:tt)?], [$($wait:tt)*]) => {
        impl $client {
            /// All concurrent values of a key, in a namespace with the policy `siblings` or `merge`.
            pub $($async)? fn siblings(self: $this, key: &[u8]) -> Result<Siblings, ClientError> {
                data::read(self.command(data::call(None, &[b"siblings", key]))$($wait)*?)
            }

            /// Stores a value in place of those that were read with `context`. Values that others wrote meanwhile stay. `ttl` is as in
            /// `PutOptions`.
            pub $($async)? fn resolve(
                self: $this, key: &[u8], context: &Context, value: &[u8], ttl: Option<Duration>,
            ) -> Result<(), ClientError> {
                let ttl_ms = ttl.map_or(0, ms).max(1).to_string();
                let mut words = vec![b"resolve", key, context.0.as_bytes(), value];
                match ttl {
                    Some(NEVER) => words.push(b"persist"),
                    Some(_) => words.extend([b"px", ttl_ms.as_bytes()]),
                    None => {}
                }
                data::read(self.command(data::call(None, &words))$($wait)*?)
            }

            /// Deletes the values that were read with `context`.
            pub $($async)? fn delete_read(self: $this, key: &[u8], context: &Context) -> Result<(), ClientError> {
                data::read(self.command(data::call(None, &[b"resolve", key, context.0.as_bytes()]))$($wait)*?)
            }

            /// Makes a namespace with a conflict policy. Its levels are `one` unless `options` names others.
            pub $($async)? fn namespace_create_merging(
                self: $this, policy: &PolicyInfo, options: NamespaceOptions,
            ) -> Result<(), ClientError> {
                data::read(self.command(catalog(&create(policy, options)))$($wait)*?)
            }

            /// Makes a strict namespace: each key has one leader, so conditions and all commands of `data` work in a cluster.
            pub $($async)? fn namespace_create_strict(self: $this, name: &str, options: NamespaceOptions) -> Result<(), ClientError> {
                let policy = PolicyInfo { namespace: name.to_owned(), policy: "strict".to_owned(), redis_database: None };
                self.namespace_create_merging(&policy, options)$($wait)*
            }

            /// Lets a namespace with a conflict policy stand behind a database of the Redis port, or behind none.
            pub $($async)? fn set_redis_database(self: $this, namespace: &str, database: Option<u8>) -> Result<(), ClientError> {
                data::read(self.command(catalog(&["database", namespace, &number(database)]))$($wait)*?)
            }

            /// Removes a namespace with all its keys. The nodes free their disks in the background.
            pub $($async)? fn namespace_remove(self: $this, name: &str) -> Result<(), ClientError> {
                data::read(self.command(catalog(&["remove", name]))$($wait)*?)
            }

            /// The namespaces that have a conflict policy.
            pub $($async)? fn policies(self: $this) -> Result<Vec<PolicyInfo>, ClientError> {
                if self.server().features & FEATURE_POLICIES == 0 {
                    return Ok(Vec::new());
                }
                data::read(self.command(catalog(&["policies"]))$($wait)*?)
            }

            /// Names and Lua texts of the stored merge functions.
            pub $($async)? fn merge_functions(self: $this) -> Result<Vec<Field>, ClientError> {
                data::read(self.command(catalog(&["functions"]))$($wait)*?)
            }

            /// Stores or replaces a merge function; without a text it is removed.
            pub $($async)? fn set_merge_function(self: $this, name: &str, lua: Option<&[u8]>) -> Result<(), ClientError> {
                data::read(self.command(catalog(&data::keyed("function", name.as_bytes(), lua)))$($wait)*?)
            }
        }
    };
}

methods!(super::Client, &mut Self, [], []);
#[cfg(feature = "tokio")]
methods!(super::tokio::Client, &Self, [async], [.await]);
