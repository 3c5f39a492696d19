//! The pipeline of the async client.

use super::Client;
use crate::answer::{Answer, ClientError};
use crate::batch::{Queued, pipeline_methods};

/// Commands that are sent together, each to the node and core of its key.
pub struct Pipeline<'a> {
    pub(super) client: Client,
    pub(super) commands: Vec<Queued<'a>>,
}

impl<'a> Pipeline<'a> {
    pipeline_methods!('a);

    /// Sends all commands, and returns a result for each. Commands that share a key take effect in their order.
    pub async fn run(self) -> Vec<Result<Answer, ClientError>> {
        self.client.run(self.client.options, self.commands.iter().map(Queued::command).collect()).await
    }
}
