//! Replies as plain Python values, and errors as the exceptions of `ringkv/_errors.py`.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};
use ringkv_client::{Answer, Cause, ClientError, Compression, Data, ErrorCode, KeyInfo, NamespaceInfo, PolicyInfo, ScanPage, Version};
use std::time::Duration;

pub type Outcome = Result<Reply, ClientError>;
type Object<'py> = Bound<'py, PyAny>;

pub enum Reply {
    Answer(Answer),
    Data(Data),
    Many(Vec<Outcome>),
    Versions(Vec<Version>),
    /// A page of a scan, or `None` at its end.
    Entries(Option<Vec<KeyInfo>>),
    Page(ScanPage),
    Keys(Option<Vec<Vec<u8>>>),
    Namespaces(Vec<NamespaceInfo>, Vec<PolicyInfo>),
}

/// The outcome of a Redis command or transaction. Its own error becomes a `CommandError`.
pub fn of_command(result: Result<Data, ClientError>) -> Outcome {
    match result {
        Err(ClientError::Failed { code: ErrorCode::Failed, message }) => Ok(Reply::Data(Data::Error(message))),
        other => other.map(Reply::Data),
    }
}

pub fn value(py: Python<'_>, outcome: Outcome) -> PyResult<Object<'_>> {
    match outcome.map_err(|error| exception(py, error))? {
        Reply::Answer(reply) => answer(py, reply),
        Reply::Data(Data::Error(message)) => Err(command_error(py, &message)),
        Reply::Data(reply) => data(py, reply),
        Reply::Many(outcomes) => list(py, outcomes.into_iter().map(|outcome| value_or_exception(py, outcome))),
        Reply::Versions(versions) => list(py, versions.iter().map(|version| version.0)),
        Reply::Entries(None) => Ok(py.None().into_bound(py)),
        Reply::Entries(Some(page)) => list(py, page.into_iter().map(|one| (one.key, (one.value, one.version.0, seconds(one.remaining))))),
        Reply::Page(page) => (Vec::from_iter(page.entries.into_iter().map(|entry| entry.key)), page.cursor).into_bound_py_any(py),
        Reply::Keys(page) => page.into_bound_py_any(py),
        Reply::Namespaces(rows, policies) => {
            let fields = |row: NamespaceInfo| {
                let policy = policies.iter().find(|policy| policy.namespace == row.name).map_or("newest", |found| &found.policy);
                let (ttl, compress) = (seconds(Some(row.default_ttl).filter(|ttl| !ttl.is_zero())), row.compression == Compression::Lz4);
                (row.name, policy, ttl, row.levels.to_string(), row.durability.to_string(), compress, row.replicas)
            };
            list(py, rows.into_iter().map(fields))
        }
    }
}

pub fn value_or_exception(py: Python<'_>, outcome: Outcome) -> Object<'_> {
    value(py, outcome).unwrap_or_else(|error| error.into_value(py).into_bound(py).into_any())
}

fn list<'py>(py: Python<'py>, items: impl ExactSizeIterator<Item: IntoPyObject<'py>>) -> PyResult<Object<'py>> {
    PyList::new(py, items).map(Bound::into_any)
}

fn seconds(ttl: Option<Duration>) -> f64 {
    ttl.map_or(f64::INFINITY, |ttl| ttl.as_secs_f64())
}

fn answer(py: Python<'_>, answer: Answer) -> PyResult<Object<'_>> {
    match answer {
        Answer::Pong | Answer::Absent => Ok(py.None().into_bound(py)),
        Answer::Text(text) => text.into_bound_py_any(py),
        Answer::Done(version) => version.0.into_bound_py_any(py),
        Answer::Value(found) => (found.value, found.version.0, seconds(found.remaining)).into_bound_py_any(py),
        Answer::Values(values) => list(py, values.into_iter().map(|found| found.map(|(_, value)| value))),
        Answer::Ttl(ttl) => seconds(ttl).into_bound_py_any(py),
        other => value(py, of_command(other.data())),
    }
}

/// The Rust client bounds the depth of a reply.
fn data(py: Python<'_>, reply: Data) -> PyResult<Object<'_>> {
    match reply {
        Data::Null => Ok(py.None().into_bound(py)),
        Data::Number(number) => number.into_bound_py_any(py),
        Data::Bytes(bytes) => bytes.into_bound_py_any(py),
        Data::Array(items) => items.into_iter().map(|item| data(py, item)).collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py),
        // A script can return keys that a dict cannot hash.
        Data::Map(pairs) if pairs.iter().any(|(key, _)| matches!(key, Data::Array(_) | Data::Map(_))) => {
            data(py, Data::Array(pairs.into_iter().map(|(key, value)| Data::Array(vec![key, value])).collect()))
        }
        Data::Map(pairs) => {
            let map = PyDict::new(py);
            for (key, value) in pairs {
                map.set_item(data(py, key)?, data(py, value)?)?;
            }
            Ok(map.into_any())
        }
        Data::Error(message) => command_error(py, &message).into_bound_py_any(py),
    }
}

/// An exception of the class with this name.
pub fn error<'py, T: IntoPyObject<'py> + Copy>(py: Python<'py>, class: &str, message: &str, attributes: &[(&str, T)]) -> PyErr {
    let made = || {
        let error = py.import("ringkv._errors")?.call_method1(class, (message,))?;
        for &(name, value) in attributes {
            error.setattr(name, value)?;
        }
        Ok(PyErr::from_value(error))
    };
    made().unwrap_or_else(|failure| failure)
}

fn command_error(py: Python<'_>, message: &str) -> PyErr {
    let class = match Cause::of_message(message) {
        Cause::Unavailable => "CommandUnavailableError",
        Cause::Overloaded => "CommandOverloadedError",
        Cause::Unauthorized => "CommandUnauthorizedError",
        Cause::TooLarge => "CommandTooLargeError",
        Cause::DiskFull => "CommandDiskFullError",
        _ => "CommandError",
    };
    error(py, class, message, &[("code", message.split(' ').next())])
}

fn exception(py: Python<'_>, cause: ClientError) -> PyErr {
    let text = cause.to_string();
    let plain = |class| error::<()>(py, class, &text, &[]);
    match cause {
        ClientError::Unknown { version } => error(py, "UnknownOutcomeError", &text, &[("version", version.map(|version| version.0))]),
        ClientError::NotMet { present } => error(py, "ConditionError", &text, &[("version", present.map(|version| version.0))]),
        ClientError::Unavailable { need, alive } => error(py, "UnavailableError", &text, &[("need", need), ("alive", alive)]),
        ClientError::TimedOut | ClientError::Failed { code: ErrorCode::DeadlinePassed, .. } => plain("TimedOutError"),
        ClientError::Disconnected(_) | ClientError::Failed { code: ErrorCode::ShuttingDown, .. } => plain("DisconnectedError"),
        ClientError::Full | ClientError::Failed { code: ErrorCode::Overloaded, .. } => plain("OverloadedError"),
        ClientError::Protocol(_) => plain("ProtocolError"),
        ClientError::Failed { code: ErrorCode::Failed, ref message } if message.starts_with("ERR ") || cause.why() != Cause::Other => {
            command_error(py, message)
        }
        ClientError::Failed { code, message } => {
            let class = match code {
                ErrorCode::Unauthorized => "UnauthorizedError",
                ErrorCode::NoSuchNamespace => "NoSuchNamespaceError",
                ErrorCode::TooLarge => "TooLargeError",
                ErrorCode::DiskFull => "DiskFullError",
                _ => "ServerError",
            };
            error(py, class, &message, &[("code", &format!("{code:?}"))])
        }
    }
}
