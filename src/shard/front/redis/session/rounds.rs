//! The input of a client that another node relays. Its requests arrive in rounds (`wire::relay`). Their writes are noted for the next
//! leader (`relayed`).

use super::executor::Executor;
use super::output::End;
use super::transaction::Transaction;
use crate::common::line::Line;
use crate::front::redis::client::About;
use crate::front::redis::relayed::{Progress, Relayed, progress_of};
use crate::front::shard::Shard;
use ringkv_io::SocketAddr;
use ringkv_wire::relay::{Introduction, Reply};
use ringkv_wire::resp::RequestReader;
use std::rc::Rc;
use std::time::Duration;

/// Where the requests of a relayed client come from.
pub(super) struct Rounds {
    pub line: Line,
    pub relayed: Rc<Relayed>,
    /// How far earlier leaders got with the first round. It is taken when that round arrives.
    first: Option<Progress>,
    /// A native call blocks no longer than this.
    patience: Option<Duration>,
}

impl Rounds {
    /// Answers a node that introduces a client. Returns `None` if the client cannot continue.
    pub(super) async fn welcome(shard: &Shard, line: Line, client: &Introduction, term: u64) -> Option<(About, Rounds)> {
        let Ok(Some(progress)) = progress_of(&shard.common.engine, client).await else {
            line.send(|out| Reply::Bye.put(out)).await;
            return None;
        };
        line.send(|out| Reply::Welcome { term, kept: progress.answers.len() as u64 }.put(out)).await?;
        let address = client.address.parse().unwrap_or(SocketAddr::from(([0, 0, 0, 0], 0)));
        let about = About::new(shard.redis.clients.next_id(), address, shard.common.io.now()).with_state(&progress.state);
        let patience = (client.patience_ms > 0).then(|| Duration::from_millis(client.patience_ms.into()));
        Some((about, Rounds { line, relayed: Rc::new(Relayed::new(client, progress.requests)), first: Some(progress), patience }))
    }

    /// Ends the current round, receives the next one, and returns its size in bytes.
    pub(super) async fn next_round(
        &mut self,
        executor: &mut Executor,
        transaction: &mut Transaction,
        reader: &mut RequestReader,
    ) -> Result<usize, End> {
        if self.first.is_none() {
            executor.client.tell_node(&Reply::End { unfinished: reader.rest().len() as u64, state: executor.client.state() });
        }
        let bytes = self.line.receive().await.ok_or(End::Broken)?;
        reader.feed(bytes);
        executor.deadline = self.patience.map(|patience| executor.redis.common.io.now().plus(patience));
        match self.first.take() {
            None => self.relayed.next_round(),
            Some(Progress { requests, state, answers }) => {
                for _ in 0..requests {
                    reader.next_request().ok().flatten().ok_or(End::Broken)?;
                }
                executor.output.bytes = answers;
                if state.is_in_multi {
                    transaction.queue.get_or_insert_default().queued.is_void = true;
                    executor.client.queued.set(Some(0));
                }
            }
        }
        Ok(bytes.len())
    }
}
