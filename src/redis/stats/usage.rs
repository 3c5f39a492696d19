//! Counts a client's commands and errors for the namespace that it uses.

use crate::Redis;
use crate::client::{About, Client, Port};
use ringkv_keyspace::figures::Count;
use ringkv_runtime::usage::Target;

impl Redis {
    /// A client that stands for a native call or for a job has no connection, and counts where that came in.
    #[inline]
    fn target_of(&self, client: &Client) -> Option<Target> {
        let About { database, port, .. } = *client.about.borrow();
        (client.conn.is_client.get() && port != Port::Sentinel).then(|| Target::of_database(&self.common, database))
    }

    /// Counts commands for INFO and for the client's namespace.
    #[inline]
    pub(crate) fn count_commands(&self, client: &Client, commands: usize) {
        self.figures.add(Count::Commands, commands as u64);
        if let Some(target) = self.target_of(client) {
            client.conn.usage.count(&self.common, target, commands);
        }
    }

    /// Counts the answer to a command in the same way, if it is an error.
    #[inline]
    pub(crate) fn count_answer(&self, client: &Client, answer: &[u8]) {
        if answer.first() == Some(&b'-') {
            self.count_error(client, answer);
        }
    }

    #[cold]
    fn count_error(&self, client: &Client, answer: &[u8]) {
        self.figures.answered(answer);
        if let Some(target) = self.target_of(client) {
            client.conn.usage.count_error(&self.common, target);
        }
    }
}
