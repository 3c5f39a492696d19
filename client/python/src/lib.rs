//! The extension module `ringkv._native`, which runs the async Rust client for Python. Routing and retries are the Rust client's.
//!
//! Python builds a `Request` and gives it to a `Session`. Requests and replies own their bytes, so nothing needs the GIL in between.
//! `ringkv/_native.pyi` has the Python types of this module.

mod arguments;
mod connection;
mod fork;
mod inbox;
mod operation;
mod reply;
mod request;
mod session;
mod taken;

use pyo3::prelude::*;

// Forks are only safe while the GIL guards the lock of a `Session`.
#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<inbox::Inbox>()?;
    module.add_class::<inbox::Task>()?;
    module.add_class::<request::Request>()?;
    module.add_class::<session::Session>()?;
    module.add_function(wrap_pyfunction!(arguments::milliseconds, module)?)
}
