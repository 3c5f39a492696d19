//! Python arguments as Rust values. A wrong one raises `TypeError` or `ValueError` before anything is sent.

use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBool, PyByteArray, PyBytes, PyFloat, PyInt, PyMemoryView, PyString};
use ringkv_client::{Compression, Durability, LevelsAsked, NEVER};
use std::time::Duration;

/// A longer timeout is cut to this, so that it can be added to any clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A key, a value or an argument of a command. Text becomes UTF-8, and a number its digits.
pub struct Word(pub Vec<u8>);

impl FromPyObject<'_, '_> for Word {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Word> {
        let py = object.py();
        if let Ok(bytes) = object.cast::<PyBytes>() {
            Ok(Word(bytes.as_bytes().to_vec()))
        } else if let Ok(text) = object.cast::<PyString>() {
            Ok(Word(text.to_str()?.into()))
        } else if object.is_instance_of::<PyInt>() && !object.is_instance_of::<PyBool>() {
            // A subclass, such as an enum, may print its name.
            py.get_type::<PyInt>().call_method1("__repr__", (object,))?.extract()
        } else if object.is_instance_of::<PyFloat>() {
            py.get_type::<PyFloat>().call_method1("__repr__", (object,))?.extract()
        } else if object.is_instance_of::<PyByteArray>() || object.is_instance_of::<PyMemoryView>() {
            Ok(Word(PyByteArray::from(&object)?.to_vec()))
        } else {
            Err(PyTypeError::new_err(format!("expected bytes, str, int or float, not {}", object.get_type().name()?)))
        }
    }
}

/// A positive number of seconds, or a `timedelta`. Infinity is `NEVER`.
#[derive(Clone, Copy)]
pub struct Seconds(pub Duration);

impl Seconds {
    /// Rounded up. `NEVER` is `u64::MAX`, as in the protocol.
    pub fn ms(self) -> u64 {
        self.0.as_micros().div_ceil(1000).max(1).try_into().unwrap_or(u64::MAX)
    }

    pub fn timeout(self) -> Duration {
        self.0.min(TIMEOUT_MAX)
    }

    /// As the default TTL of a namespace, where zero means none.
    pub fn default_ttl(self) -> Duration {
        if self.0 == NEVER { Duration::ZERO } else { Duration::from_millis(self.ms()) }
    }
}

impl FromPyObject<'_, '_> for Seconds {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Seconds> {
        let Ok(seconds) = object.extract::<f64>().or_else(|_| object.call_method0("total_seconds")?.extract()) else {
            return Err(PyTypeError::new_err(format!("expected seconds or a timedelta, not {}", object.get_type().name()?)));
        };
        if seconds > 0.0 {
            Ok(Seconds(Duration::try_from_secs_f64(seconds).unwrap_or(NEVER)))
        } else {
            Err(PyValueError::new_err(format!("a duration must be above 0 seconds, not {seconds}")))
        }
    }
}

/// A duration in whole milliseconds, or None if it is infinite.
#[pyfunction]
pub fn milliseconds(duration: Seconds) -> Option<u64> {
    (duration.0 != NEVER).then(|| duration.ms())
}

/// None, a level's name, a number of replicas, or a pair of levels for reads and writes.
#[derive(Clone, Copy)]
pub struct Levels(pub LevelsAsked);

impl FromPyObject<'_, '_> for Levels {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, '_, PyAny>) -> PyResult<Levels> {
        if object.is_none() {
            return Ok(Levels(LevelsAsked::default()));
        }
        let text = match object.extract::<(Bound<'_, PyAny>, Bound<'_, PyAny>)>() {
            Ok((read, write)) => format!("{read},{write}"),
            Err(_) => object.str()?.to_string(),
        };
        text.parse().map(Levels).map_err(PyValueError::new_err)
    }
}

pub fn durability(name: &str) -> PyResult<Durability> {
    match name {
        "sync" => Ok(Durability::Sync),
        "interval" => Ok(Durability::Interval),
        _ => Err(PyValueError::new_err(format!("durability is 'sync' or 'interval', not '{name}'"))),
    }
}

pub fn compression(compress: bool) -> Compression {
    if compress { Compression::Lz4 } else { Compression::None }
}
