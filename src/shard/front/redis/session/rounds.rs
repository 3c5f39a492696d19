//! The session of a client that another node relays: its requests come in rounds (`wire::relay`), and what they write is noted for the next
//! leader (`relayed`).

use super::{End, Rounds, Session};
use crate::common::line::Line;
use crate::front::redis::client::About;
use crate::front::redis::relayed::{Progress, Relayed, progress_of};
use crate::front::shard::Shard;
use ringkv_io::SocketAddr;
use ringkv_wire::relay::{Introduction, Reply};
use ringkv_wire::resp::{Args, RequestReader};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

impl Rounds {
    /// Answers a node that introduces a client. None: the client cannot go on.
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
}

impl Session {
    /// Ends the round, and takes in the next one: how many bytes it has.
    pub(super) async fn next_round(&mut self, rounds: &mut Rounds, reader: &mut RequestReader) -> Result<usize, End> {
        if rounds.first.is_none() {
            self.client.tell_node(&Reply::End { unfinished: reader.rest().len() as u64, state: self.client.state() });
        }
        let bytes = rounds.line.receive().await.ok_or(End::Broken)?;
        reader.feed(bytes);
        self.waits_until = rounds.patience.map(|patience| self.shard.common.io.now().plus(patience));
        match rounds.first.take() {
            None => rounds.relayed.next_round(),
            Some(Progress { requests, state, answers }) => {
                for _ in 0..requests {
                    reader.next_request().ok().flatten().ok_or(End::Broken)?;
                }
                self.out = answers;
                if state.is_in_multi {
                    self.queue.get_or_insert_default().queued.is_void = true;
                    self.client.queued.set(Some(0));
                }
            }
        }
        Ok(bytes.len())
    }

    /// As `handle`. If the command writes, the same turn notes its answer, or that it has none yet.
    pub(super) async fn handle_relayed(&mut self, args: Args<'_>) {
        let (shard, client) = (self.shard.clone(), self.client.clone());
        let mut has_written = false;
        {
            let mut handled = pin!(self.handle(args));
            poll_fn(|context| {
                let before = shard.common.engine.last();
                let polled = handled.as_mut().poll(context);
                // A command that waits for others notes its answer when it is given one.
                if shard.common.engine.last() != before && !(polled.is_pending() && client.is_served.get()) {
                    has_written = true;
                    client.note_doubt();
                }
                polled
            })
            .await;
        }
        client.is_served.set(false);
        if self.again.is_none() && self.end.is_none() {
            self.note_requests(1, has_written);
        }
    }

    /// So many requests are through, and their answers are the last in `out`.
    pub(super) fn note_requests(&self, requests: usize, has_written: bool) {
        let Some(relayed) = &self.client.relayed else { return };
        if has_written {
            self.client.note_answers(requests, &self.out);
        }
        relayed.ran(requests);
    }
}
