//! The elements of a waiting pop on their way to an asyncio task. If that task is cancelled first, they go back.

use crate::arguments::Word;
use crate::connection::{Connection, Job};
use crate::operation::{Operation, Single};
use crate::reply::{Outcome, Reply};
use ringkv_client::router::Pop;
use ringkv_client::{Answer, LevelsAsked};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

/// The request and its Python task share it. The later of the two decides.
pub struct Taken {
    connection: Weak<Connection>,
    pop: Pop,
    answer: OnceLock<Answer>,
    is_cancelled: AtomicBool,
}

impl Taken {
    /// `None` if the operation is no waiting pop.
    pub fn of(connection: &Arc<Connection>, operation: &Operation) -> Option<Arc<Taken>> {
        let Operation::Single(single) = operation else { return None };
        let (pop, connection) = (Pop::of(&single.command())?, Arc::downgrade(connection));
        Some(Arc::new(Taken { connection, pop, answer: OnceLock::new(), is_cancelled: AtomicBool::new(false) }))
    }

    pub fn note(&self, outcome: &Outcome) {
        if let Ok(Reply::Answer(answer)) = outcome {
            self.answer.get_or_init(|| answer.clone());
        }
    }

    pub fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let words = self.answer.take().filter(|_| *self.is_cancelled.get_mut()).and_then(|answer| self.pop.undo(answer));
        let Some((words, connection)) = words.zip(self.connection.upgrade()) else { return };
        let operation = Operation::Single(Arc::new(Single::Call(Some(self.pop.database), words.into_iter().map(Word).collect())));
        let job = Job { operation, namespace: None, levels: LevelsAsked::default(), timeout: None };
        connection.runtime().spawn(connection.clone().run(job));
    }
}
