//! The pipeline of the blocking client.

use super::Client;
use crate::answer::{Answer, ClientError};
use crate::batch::{Queued, pipeline_methods};

/// Commands that are sent together, each to the node and core of its key.
pub struct Pipeline<'c, 'a> {
    pub(super) client: &'c mut Client,
    pub(super) commands: Vec<Queued<'a>>,
}

impl<'a> Pipeline<'_, 'a> {
    pipeline_methods!('a);

    /// Sends all commands, and returns a result for each. Commands that share a key take effect in their order.
    pub fn run(self) -> Vec<Result<Answer, ClientError>> {
        self.client.run(self.client.options, self.commands.iter().map(Queued::command).collect())
    }
}
