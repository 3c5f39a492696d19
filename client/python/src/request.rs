//! The constructors with which Python builds an operation.

use crate::arguments::{self, Levels, Seconds, Word};
use crate::operation::{Compound, Cursor, Operation, Single};
use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use ringkv_client::{Batch, Condition, NEVER, NamespaceChanges, NamespaceOptions, ScanOptions, Version, WriteOptions};
use std::sync::Arc;

/// An operation with its arguments. Each run of a scan returns its next page.
#[pyclass(frozen, module = "ringkv._native")]
pub struct Request(pub Operation);

fn single(command: Single) -> Request {
    Request(Operation::Single(Arc::new(command)))
}

fn compound(operation: Compound) -> Request {
    Request(Operation::Compound(Arc::new(operation)))
}

/// From `if_absent`, `if_present` and `if_version`.
fn condition(conditions: (bool, bool, Option<u128>)) -> PyResult<Condition> {
    match conditions {
        (false, false, None) => Ok(Condition::Always),
        (true, false, None) => Ok(Condition::IfAbsent),
        (false, true, None) => Ok(Condition::IfPresent),
        (false, false, Some(version)) => Ok(Condition::IfVersion(Version(version))),
        _ => Err(PyValueError::new_err("a write takes at most one condition")),
    }
}

fn write(version: Option<u128>) -> WriteOptions {
    WriteOptions { version: version.map(Version), announce: false }
}

fn command_of(request: &Bound<'_, Request>) -> PyResult<Arc<Single>> {
    match &request.get().0 {
        Operation::Single(command) => Ok(command.clone()),
        Operation::Compound(_) => Err(PyTypeError::new_err("only single commands can be queued")),
    }
}

#[pymethods]
impl Request {
    #[staticmethod]
    fn ping() -> Request {
        single(Single::Ping)
    }

    #[staticmethod]
    fn info() -> Request {
        single(Single::Info)
    }

    #[staticmethod]
    fn get(key: Word) -> Request {
        single(Single::Get(key))
    }

    #[staticmethod]
    fn get_entry(key: Word) -> Request {
        single(Single::GetEntry(key))
    }

    #[staticmethod]
    fn put(key: Word, value: Word, ttl: Option<Seconds>, conditions: (bool, bool, Option<u128>), version: Option<u128>) -> PyResult<Self> {
        Ok(single(Single::Put { key, value, ttl_ms: ttl.map_or(0, Seconds::ms), condition: condition(conditions)?, write: write(version) }))
    }

    #[staticmethod]
    fn delete(key: Word, conditions: (bool, bool, Option<u128>), version: Option<u128>) -> PyResult<Request> {
        Ok(single(Single::Delete { key, condition: condition(conditions)?, write: write(version) }))
    }

    #[staticmethod]
    fn expire(key: Word, ttl: Seconds) -> Request {
        single(if ttl.0 == NEVER { Single::Persist(key) } else { Single::Expire { key, ttl_ms: ttl.ms() } })
    }

    #[staticmethod]
    fn ttl(key: Word) -> Request {
        single(Single::Ttl(key))
    }

    #[staticmethod]
    fn call(database: Option<u8>, words: Vec<Word>) -> Request {
        single(Single::Call(database, words))
    }

    #[staticmethod]
    fn pipeline(requests: Vec<Bound<'_, Request>>) -> PyResult<Request> {
        Ok(compound(Compound::Pipeline(requests.iter().map(command_of).collect::<PyResult<_>>()?)))
    }

    #[staticmethod]
    fn transaction(database: Option<u8>, requests: Vec<Bound<'_, Request>>) -> PyResult<Request> {
        let mut batch = Batch::new();
        for request in &requests {
            let Single::Call(_, words) = &*command_of(request)? else {
                return Err(PyTypeError::new_err("a transaction takes only Redis commands"));
            };
            if words.len() > 1 && words[0].0 == b"multi" {
                return Err(PyTypeError::new_err("in a transaction, queue expire() in place of the argument ttl"));
            }
            batch.add_words(words.iter().map(|word| word.0.clone()).collect::<Vec<_>>());
        }
        Ok(compound(Compound::Transaction(database, batch)))
    }

    #[staticmethod]
    fn multi_get(keys: Vec<Word>) -> Request {
        compound(Compound::MultiGet(keys))
    }

    #[staticmethod]
    fn multi_put(items: Vec<(Word, Word)>, ttl: Option<Seconds>) -> Request {
        compound(Compound::MultiPut { items, ttl_ms: ttl.map_or(0, Seconds::ms) })
    }

    #[staticmethod]
    fn scan_namespace(with_values: bool, page_size: u32, prefix: Word) -> Request {
        let options = ScanOptions::default().with_values(with_values).with_page_size(page_size).with_prefix(prefix.0);
        compound(Compound::ScanNamespace { options, cursor: Cursor::new(None.into()) })
    }

    #[staticmethod]
    fn scan_page(cursor: Option<String>, page_size: u32, prefix: Word) -> Request {
        compound(Compound::ScanPage { options: ScanOptions::default().with_page_size(page_size).with_prefix(prefix.0), cursor })
    }

    #[staticmethod]
    fn scan_database(database: Option<u8>, pattern: Word) -> Request {
        compound(Compound::ScanDatabase { number: database, pattern, cursor: Cursor::new(None.into()) })
    }

    #[staticmethod]
    fn namespaces() -> Request {
        compound(Compound::Namespaces)
    }

    #[staticmethod]
    fn create_namespace(
        name: String,
        policy: Option<String>,
        default_ttl: Seconds,
        default_level: Levels,
        durability: &str,
        compress: bool,
        replicas: Option<u8>,
    ) -> PyResult<Request> {
        if replicas.is_some_and(|count| ![1, 3, 5].contains(&count)) {
            return Err(PyValueError::new_err("a namespace has 1, 3 or 5 replicas"));
        }
        let (durability, compression) = (arguments::durability(durability)?, arguments::compression(compress));
        let options =
            NamespaceOptions { default_ttl: default_ttl.default_ttl(), durability, compression, levels: default_level.0, replicas };
        Ok(compound(Compound::CreateNamespace { name, policy, options }))
    }

    /// The same creation, which takes a namespace that exists.
    fn if_missing(&self) -> Request {
        if let Operation::Compound(operation) = &self.0
            && let Compound::CreateNamespace { name, policy, options } = &**operation
        {
            let policy = policy.clone().unwrap_or_else(|| "newest".to_owned());
            return compound(Compound::EnsureNamespace { name: name.clone(), policy, options: *options });
        }
        Request(self.0.clone())
    }

    #[staticmethod]
    fn alter_namespace(
        name: String,
        default_ttl: Option<Seconds>,
        default_level: Levels,
        durability: Option<&str>,
        compress: Option<bool>,
    ) -> PyResult<Request> {
        let changes = NamespaceChanges {
            default_ttl: default_ttl.map(Seconds::default_ttl),
            durability: durability.map(arguments::durability).transpose()?,
            compression: compress.map(arguments::compression),
            levels: default_level.0,
        };
        Ok(compound(Compound::AlterNamespace(name, changes)))
    }

    #[staticmethod]
    fn remove_namespace(name: String) -> Request {
        compound(Compound::RemoveNamespace(name))
    }

    #[staticmethod]
    fn set_merge_function(name: String, lua: Option<String>) -> Request {
        compound(Compound::SetMergeFunction(name, lua))
    }
}
