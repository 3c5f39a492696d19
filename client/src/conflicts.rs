//! Namespaces with a conflict policy, for both clients: siblings and their contexts, policies and merge functions.

use super::answer::ClientError;
use super::cause::Cause;
use super::convert::FromData;
use super::data::{self, Data, Field};
use super::request::{NEVER, NamespaceOptions, ms};
use ringkv_wire::call::TTL_COVERS_ALL;
use ringkv_wire::command::{Command, Compression, ErrorCode, LevelsAsked};
use std::collections::BTreeMap;
use std::time::Duration;

/// What the catalog of release 0.1.15 answers to a later word.
const UNKNOWN_WORDS: &str = "the catalog does not know these words";

/// What a read of a key has seen. It is text, so it can go into a form or a header. The default has seen nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Context(pub String);

/// The concurrent values of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Siblings {
    /// The oldest first; none if the key is absent.
    pub values: Vec<Vec<u8>>,
    /// What `resolve` needs to replace exactly these values.
    pub context: Context,
}

/// The conflict policy of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyInfo {
    /// The name of the namespace.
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

impl FromData for Siblings {
    fn from_data(data: Data) -> Option<Siblings> {
        let mut all = Vec::<Vec<u8>>::from_data(data)?.into_iter();
        Some(Siblings { context: Context(String::from_utf8(all.next()?).ok()?), values: all.collect() })
    }
}

impl FromData for PolicyInfo {
    fn from_data(data: Data) -> Option<PolicyInfo> {
        let (namespace, policy, database): (_, _, i64) = FromData::from_data(data)?;
        Some(PolicyInfo { namespace, policy, redis_database: database.try_into().ok() })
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
                self.command(data::call(None, &[b"siblings", key]))$($wait)*?.to()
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
                self.command(data::call(None, &words))$($wait)*?.to()
            }

            /// Deletes the values that were read with `context`.
            pub $($async)? fn delete_read(self: $this, key: &[u8], context: &Context) -> Result<(), ClientError> {
                self.command(data::call(None, &[b"resolve", key, context.0.as_bytes()]))$($wait)*?.to()
            }

            /// Makes a namespace with a conflict policy. Its levels are `one` unless `options` names others.
            pub $($async)? fn namespace_create_merging(
                self: $this, policy: &PolicyInfo, options: NamespaceOptions,
            ) -> Result<(), ClientError> {
                self.namespace_create_as(policy, options, policy.is_strict())$($wait)*
            }

            /// For restores, which keep what the default time to live of a strict namespace covers.
            #[doc(hidden)]
            pub $($async)? fn namespace_create_as(
                self: $this, policy: &PolicyInfo, options: NamespaceOptions, ttl_covers_all: bool,
            ) -> Result<(), ClientError> {
                let mut words = create(policy, options).to_vec();
                if ttl_covers_all {
                    words.push(TTL_COVERS_ALL.to_owned());
                }
                self.command(catalog(&words))$($wait)*?.to()
            }

            /// Makes a namespace unless it exists. One that exists keeps its options, and must have this policy: `newest`, `strict`,
            /// `crdt`, `siblings` or `merge:NAME`. Many clients may call it at once.
            pub $($async)? fn namespace_ensure(
                self: $this, name: &str, policy: &str, options: NamespaceOptions,
            ) -> Result<(), ClientError> {
                let wanted = PolicyInfo { namespace: name.to_owned(), policy: policy.to_owned(), redis_database: None };
                let is_among = |rows: Vec<crate::NamespaceInfo>| rows.iter().any(|row| row.name == name);
                if !is_among(self.namespaces()$($wait)*?) {
                    let Err(error) = self.namespace_create_merging(&wanted, options)$($wait)* else { return Ok(()) };
                    if !is_among(self.namespaces()$($wait)*?) {
                        return Err(error);
                    }
                }
                let found = self.policies()$($wait)*?.into_iter().find(|found| found.namespace == name);
                let has = found.map_or("newest".to_owned(), |found| found.policy);
                let message = format!("the namespace '{name}' exists with the policy {has}, not {policy}");
                if has.eq_ignore_ascii_case(policy) { Ok(()) } else { Err(ClientError::Failed { code: ErrorCode::Failed, message }) }
            }

            /// The strict namespaces whose default time to live covers all types. In those of earlier releases it covers only puts.
            pub $($async)? fn ttl_covers_all(self: $this) -> Result<Vec<String>, ClientError> {
                self.command(catalog(&[TTL_COVERS_ALL]))$($wait)*?.to()
            }

            /// Makes a strict namespace: each key has one leader, so conditions and all commands of `data` work in a cluster.
            pub $($async)? fn namespace_create_strict(self: $this, name: &str, options: NamespaceOptions) -> Result<(), ClientError> {
                let policy = PolicyInfo { namespace: name.to_owned(), policy: "strict".to_owned(), redis_database: None };
                self.namespace_create_merging(&policy, options)$($wait)*
            }

            /// Lets a namespace with a conflict policy stand behind a database of the Redis port, or behind none.
            pub $($async)? fn set_redis_database(self: $this, namespace: &str, database: Option<u8>) -> Result<(), ClientError> {
                self.command(catalog(&["database", namespace, &number(database)]))$($wait)*?.to()
            }

            /// Limits one copy of a namespace's live keys and values to so many bytes. `None` or 0 removes the limit. Past it, writes
            /// fail with [`Cause::SizeLimit`], and reads and deletes go on.
            pub $($async)? fn set_max_size(self: $this, namespace: &str, bytes: Option<u64>) -> Result<(), ClientError> {
                match self.command(catalog(&["max-size", namespace, &bytes.unwrap_or(0).to_string()]))$($wait)* {
                    Err(ClientError::Failed { code: ErrorCode::BadRequest, message }) if message == UNKNOWN_WORDS => {
                        let message = "a size limit needs release 0.1.16 on all nodes; finish the upgrade first".to_owned();
                        Err(ClientError::Failed { code: ErrorCode::Failed, message })
                    }
                    answer => answer?.to(),
                }
            }

            /// The namespaces that have a limit of size, each with its bytes.
            pub $($async)? fn max_sizes(self: $this) -> Result<BTreeMap<String, u64>, ClientError> {
                match self.command(catalog(&["max-sizes"]))$($wait)* {
                    // A node of 0.1.15 has answered, so the cluster has no limits. It takes unknown words for those of an administrator.
                    Err(error) if error.why() == Cause::Unauthorized => Ok(BTreeMap::new()),
                    Err(ClientError::Failed { code: ErrorCode::BadRequest, .. }) => Ok(BTreeMap::new()),
                    answer => answer?.to(),
                }
            }

            /// Removes a namespace with all its keys. The nodes free their disks in the background.
            pub $($async)? fn namespace_remove(self: $this, name: &str) -> Result<(), ClientError> {
                self.command(catalog(&["remove", name]))$($wait)*?.to()
            }

            /// The namespaces that have a conflict policy.
            pub $($async)? fn policies(self: $this) -> Result<Vec<PolicyInfo>, ClientError> {
                self.command(catalog(&["policies"]))$($wait)*?.to()
            }

            /// Names and Lua texts of the stored merge functions.
            pub $($async)? fn merge_functions(self: $this) -> Result<Vec<Field>, ClientError> {
                self.command(catalog(&["functions"]))$($wait)*?.to()
            }

            /// Stores or replaces a merge function; without a text it is removed.
            pub $($async)? fn set_merge_function(self: $this, name: &str, lua: Option<&[u8]>) -> Result<(), ClientError> {
                self.command(catalog(&data::keyed("function", name.as_bytes(), lua)))$($wait)*?.to()
            }
        }
    };
}

methods!(super::Client, &mut Self, [], []);
#[cfg(feature = "tokio")]
methods!(super::tokio::Client, &Self, [async], [.await]);
