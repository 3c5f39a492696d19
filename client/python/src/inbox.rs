//! Carries replies from a session's thread to an asyncio event loop.
//!
//! The loop watches a socket, which gets one byte for each batch of replies. So the thread never takes the GIL, and cannot disturb
//! the interpreter's exit.

use crate::connection::lock;
use crate::fork::ProcessBound;
use crate::reply::{self, Outcome};
use crate::taken::Taken;
use pyo3::prelude::*;
use ringkv_client::ClientError;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::runtime::Runtime;
use tokio::task::AbortHandle;

struct Queue {
    /// At most one for each task.
    replies: Mutex<Vec<(u64, Outcome)>>,
    reader: UnixStream,
    writer: UnixStream,
}

/// Delivers its outcome when it is dropped, so a task that panics still wakes its caller.
struct Delivery {
    queue: Arc<Queue>,
    id: u64,
    outcome: Option<Outcome>,
}

impl Delivery {
    async fn send(mut self, outcome: impl Future<Output = Outcome>, taken: Option<Arc<Taken>>) {
        let outcome = self.outcome.insert(outcome.await);
        taken.iter().for_each(|taken| taken.note(outcome));
        drop(self);
    }
}

impl Drop for Delivery {
    fn drop(&mut self) {
        let mut replies = lock(&self.queue.replies);
        replies.push((self.id, self.outcome.take().unwrap_or(Err(ClientError::Unknown { version: None }))));
        if replies.len() == 1 {
            drop(replies);
            // This only fails if the socket is full, and then the loop wakes anyway.
            let _ = (&self.queue.writer).write(&[0]);
        }
    }
}

/// The replies for one event loop.
#[pyclass(frozen, module = "ringkv._native")]
pub struct Inbox {
    queue: Arc<Queue>,
    next_id: AtomicU64,
}

impl Inbox {
    pub fn spawn(&self, runtime: &Runtime, outcome: impl Future<Output = Outcome> + Send + 'static, taken: Option<Arc<Taken>>) -> Task {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let delivery = Delivery { queue: self.queue.clone(), id, outcome: None };
        let handle = runtime.spawn(delivery.send(outcome, taken.clone())).abort_handle();
        Task { id, handle: ProcessBound::new((handle, Mutex::new(taken))) }
    }
}

#[pymethods]
impl Inbox {
    #[new]
    fn new() -> PyResult<Inbox> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Inbox { queue: Arc::new(Queue { replies: Mutex::default(), reader, writer }), next_id: AtomicU64::new(0) })
    }

    /// Readable when replies wait.
    fn fileno(&self) -> RawFd {
        self.queue.reader.as_raw_fd()
    }

    /// The id and the value or exception of each task that has ended.
    fn take<'py>(&self, py: Python<'py>) -> Vec<(u64, Bound<'py, PyAny>)> {
        // Read first: a reply that arrives after the queue is emptied must leave its byte.
        let _ = (&self.queue.reader).read(&mut [0; 16]);
        let replies = std::mem::take(&mut *lock(&self.queue.replies));
        replies.into_iter().map(|(id, outcome)| (id, reply::value_or_exception(py, outcome))).collect()
    }
}

/// A request that was started.
#[pyclass(frozen, module = "ringkv._native")]
pub struct Task {
    #[pyo3(get)]
    id: u64,
    handle: ProcessBound<(AbortHandle, Mutex<Option<Arc<Taken>>>)>,
}

#[pymethods]
impl Task {
    /// Stops waiting and retrying. A write may still take effect.
    fn cancel(&self) {
        if let Some((handle, taken)) = self.handle.get() {
            lock(taken).take().iter().for_each(|taken| taken.cancel());
            handle.abort();
        }
    }
}
