//! The Rust client of one process, and the tokio runtime that drives it.
//!
//! Blocking callers drive the runtime themselves, so a get crosses no thread. For asyncio one thread drives it.

use crate::operation::Operation;
use crate::reply::Outcome;
use ringkv_client::tokio::Client;
use ringkv_client::{ClientConfig, ClientError, Counters, LevelsAsked, Routing};
use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{SetOnce, oneshot};

/// No lock of this crate guards a change of several steps, so a panic leaves nothing half done.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// An operation and its options.
pub struct Job {
    pub operation: Operation,
    /// `None` is the default namespace.
    pub namespace: Option<String>,
    pub levels: LevelsAsked,
    pub timeout: Option<Duration>,
}

/// A runtime whose end does not wait for DNS lookups.
struct Driver(Option<Runtime>);

impl Driver {
    fn runtime(&self) -> &Runtime {
        self.0.as_ref().expect("only `drop` takes it")
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// One attempt to connect. All callers that need it share its outcome.
type Attempt = Arc<SetOnce<Result<Client, ClientError>>>;

pub struct Connection {
    config: Mutex<ClientConfig>,
    routing: Routing,
    attempt: Mutex<Option<Attempt>>,
    /// A handle for each namespace in use.
    handles: Mutex<HashMap<Option<String>, Client>>,
    driver: Arc<Driver>,
    /// Dropping it ends the thread, if there is one.
    _stop: oneshot::Sender<()>,
}

impl Connection {
    /// Opens no socket yet.
    pub fn new(config: ClientConfig, routing: Routing, has_thread: bool) -> io::Result<Connection> {
        let driver = Arc::new(Driver(Some(Builder::new_current_thread().enable_all().build()?)));
        let (stop, stopped) = oneshot::channel();
        if has_thread {
            let driver = driver.clone();
            std::thread::Builder::new().name("ringkv".into()).spawn(move || driver.runtime().block_on(stopped))?;
        }
        Ok(Connection { config: config.into(), routing, attempt: Mutex::default(), handles: Mutex::default(), driver, _stop: stop })
    }

    pub fn runtime(&self) -> &Runtime {
        self.driver.runtime()
    }

    pub fn counters(&self) -> Counters {
        let attempt = lock(&self.attempt).clone();
        attempt.and_then(|attempt| Some(attempt.get()?.as_ref().ok()?.counters())).unwrap_or_default()
    }

    pub fn set_credential(&self, credential: &[u8]) {
        let attempt = lock(&self.attempt);
        lock(&self.config).credential = credential.to_vec();
        let connected = attempt.iter().filter_map(|attempt| attempt.get()?.as_ref().ok());
        connected.for_each(|client| client.set_password(None, credential));
    }

    pub async fn run(self: Arc<Self>, mut job: Job) -> Outcome {
        let known = lock(&self.handles).get(&job.namespace).cloned();
        let client = match known {
            Some(client) => client,
            None => Box::pin(self.open(&mut job)).await?,
        };
        let mut client = client.with_levels(job.levels);
        if let Some(timeout) = job.timeout {
            client = client.with_deadline(timeout);
        }
        job.operation.run(&client).await
    }

    /// Connects if needed, and finds the job's namespace. The time for that is taken from the job's timeout.
    async fn open(&self, job: &mut Job) -> Result<Client, ClientError> {
        let (began, attempt) = (Instant::now(), self.attempt());
        let opening = async {
            let client = attempt.wait().await.clone()?;
            // It may have changed during the attempt.
            client.set_password(None, &lock(&self.config).credential);
            match &job.namespace {
                Some(name) => client.with_namespace(name).await,
                None => Ok(client),
            }
        };
        let client = tokio::time::timeout(job.timeout.unwrap_or(Duration::MAX), opening).await.map_err(|_| ClientError::TimedOut)??;
        lock(&self.handles).insert(job.namespace.clone(), client.clone());
        job.timeout = job.timeout.map(|timeout| timeout.checked_sub(began.elapsed()).ok_or(ClientError::TimedOut)).transpose()?;
        Ok(client)
    }

    /// The attempt that runs or has succeeded, or else a new one. It is a task, so it outlives a caller with a short timeout.
    fn attempt(&self) -> Attempt {
        let mut current = lock(&self.attempt);
        current.take_if(|attempt| matches!(attempt.get(), Some(Err(_))));
        let start = || {
            let (attempt, connecting) = (Attempt::default(), Client::connect_with(lock(&self.config).clone(), self.routing.clone()));
            let shared = attempt.clone();
            tokio::spawn(async move { shared.set(connecting.await).is_ok() });
            attempt
        };
        current.get_or_insert_with(start).clone()
    }
}
