//! The native half of a Python client: its settings, and the two ways to wait for a request.

use crate::arguments::{Levels, Seconds, Word};
use crate::connection::{Connection, Job, lock};
use crate::fork::ProcessBound;
use crate::inbox::{Inbox, Task};
use crate::reply;
use crate::request::Request;
use crate::taken::Taken;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use ringkv_client::{ClientConfig, ClientError, Routing};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How often a blocked caller runs Python's signal handlers.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(FromPyObject)]
#[pyo3(from_item_all)]
struct Settings {
    addresses: Vec<String>,
    user: Option<String>,
    password: Word,
    tls: bool,
    tls_ca: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
    cluster: Option<String>,
    rack: Option<String>,
    name: String,
    retries: u32,
    hedging: bool,
    stamps: bool,
    announce: bool,
    follow_ring: bool,
}

enum State {
    New,
    Open(ProcessBound<Arc<Connection>>),
    Closed,
}

/// Connects on first use, and again in each forked child.
#[pyclass(frozen, module = "ringkv._native")]
pub struct Session {
    /// Locked as `state` is.
    config: Mutex<ClientConfig>,
    user: Option<String>,
    routing: Routing,
    has_thread: bool,
    /// Locked only under the GIL, and never while Python code runs. So it is free at every fork.
    state: Mutex<State>,
}

impl Session {
    fn connection(&self, py: Python<'_>) -> PyResult<Arc<Connection>> {
        let mut state = lock(&self.state);
        if let State::Open(bound) = &*state
            && let Some(connection) = bound.get()
        {
            return Ok(connection.clone());
        }
        if matches!(*state, State::Closed) {
            drop(state);
            return Err(reply::error::<()>(py, "ClosedError", "the client is closed", &[]));
        }
        let connection = Arc::new(Connection::new(lock(&self.config).clone(), self.routing.clone(), self.has_thread)?);
        *state = State::Open(ProcessBound::new(connection.clone()));
        Ok(connection)
    }
}

fn job(request: &Request, namespace: Option<String>, level: Levels, timeout: Option<Seconds>) -> Job {
    Job { operation: request.0.clone(), namespace, levels: level.0, timeout: timeout.map(Seconds::timeout) }
}

/// Drives the runtime without the GIL, until the future is ready or signals are due.
fn drive<F: Future<Output: Send> + Send>(py: Python<'_>, connection: &Connection, future: Pin<&mut F>) -> Option<F::Output> {
    py.detach(|| connection.runtime().block_on(async { tokio::time::timeout(SIGNAL_INTERVAL, future).await.ok() }))
}

#[pymethods]
impl Session {
    #[new]
    fn new(
        settings: Settings,
        connect_timeout: Seconds,
        attempt_timeout: Seconds,
        failover_after: Seconds,
        has_thread: bool,
    ) -> PyResult<Session> {
        let mut config = ClientConfig {
            addresses: settings.addresses,
            credential: settings.password.0.clone(),
            client_name: settings.name,
            connect_timeout: connect_timeout.timeout(),
            request_timeout: attempt_timeout.timeout(),
            retries: settings.retries,
            announce: settings.announce,
            follow_ring: settings.follow_ring,
            ..ClientConfig::default()
        };
        if let Some(user) = &settings.user {
            config = config.with_user(user, &settings.password.0);
        }
        if settings.tls || settings.tls_ca.is_some() {
            config = config.with_tls(settings.tls_ca.as_deref());
        }
        if let Some((certificate, key)) = &settings.certificate {
            config = config.with_certificate(certificate, key);
        }
        let mut routing =
            Routing::default().with_hedging(settings.hedging).with_stamps(settings.stamps).with_failover_after(failover_after.timeout());
        if let Some(rack) = settings.rack {
            routing = routing.with_rack(&rack);
        }
        let no_id = |_| PyValueError::new_err("cluster is 'any', or the 16 hexadecimal digits that `ringkv info` shows");
        routing = match settings.cluster.as_deref().map(str::trim) {
            None => routing,
            Some("any") => routing.with_any_cluster(),
            Some(id) => routing.with_cluster(u64::from_str_radix(id, 16).map_err(no_id)?),
        };
        Ok(Session { config: config.into(), user: settings.user, routing, has_thread, state: Mutex::new(State::New) })
    }

    fn set_password(&self, py: Python<'_>, password: Word) -> PyResult<()> {
        let of_user = self.user.as_ref().map(|user| ClientConfig::default().with_user(user, &password.0).credential);
        let credential = of_user.unwrap_or(password.0);
        self.connection(py)?.set_credential(&credential);
        lock(&self.config).credential = credential;
        Ok(())
    }

    /// Waits for the reply. An exception of a signal handler ends the wait.
    fn run<'py>(
        &self,
        py: Python<'py>,
        request: &Request,
        namespace: Option<String>,
        level: Levels,
        timeout: Option<Seconds>,
    ) -> PyResult<Bound<'py, PyAny>> {
        let connection = self.connection(py)?;
        let mut future = Box::pin(connection.clone().run(job(request, namespace, level, timeout)));
        if let Some(outcome) = drive(py, &connection, future.as_mut()) {
            return reply::value(py, outcome);
        }
        // A signal handler may fork.
        let mut waiting = ProcessBound::new((future, connection));
        loop {
            if let Err(raised) = py.check_signals() {
                let connection = waiting.get().map(|(_, connection)| connection.clone());
                drop(waiting);
                // Nobody else may drive the runtime, and a cancelled wait must reach its node.
                connection.and_then(|connection| drive(py, &connection, std::pin::pin!(std::future::pending::<()>())));
                return Err(raised);
            }
            let Some((future, connection)) = waiting.get_mut() else {
                return reply::value(py, Err(ClientError::Unknown { version: None }));
            };
            if let Some(outcome) = drive(py, connection, future.as_mut()) {
                return reply::value(py, outcome);
            }
        }
    }

    /// Starts the request on the session's thread. Its reply arrives in the inbox.
    fn start(
        &self,
        inbox: &Bound<'_, Inbox>,
        request: &Request,
        namespace: Option<String>,
        level: Levels,
        timeout: Option<Seconds>,
    ) -> PyResult<Task> {
        let connection = self.connection(inbox.py())?;
        let taken = Taken::of(&connection, &request.0);
        Ok(inbox.get().spawn(connection.runtime(), connection.clone().run(job(request, namespace, level, timeout)), taken))
    }

    fn counters(&self, py: Python<'_>) -> PyResult<Vec<(&'static str, u64)>> {
        Ok(self.connection(py)?.counters().named().collect())
    }

    /// Refuses new requests. The sockets close when the running ones have ended.
    fn close(&self) {
        *lock(&self.state) = State::Closed;
    }
}
