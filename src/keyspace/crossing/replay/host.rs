//! What the first host of a mirror asks of the others, and their answers. Each request may come twice, late, or from a former leader.

use super::damaged;
use super::runner::{Context, Runner};
use crate::crossing::Crossing;
use crate::crossing::messages::{Reply, Request};
use crate::messages::coded::{Coded, coded_enum};
use crate::places::Part;
use ringkv_base::codec::Reader;
use ringkv_base::time::WallMs;
use ringkv_engine::EngineError;
use ringkv_feed::window::Batch;
use ringkv_io::Boxed;
use ringkv_io::executor::signal::all;
use ringkv_spread::PartitionId;
use std::rc::Rc;

/// The answer is an error reply, or empty.
enum ReplayRequest {
    /// The bytes of a batch follow.
    Run(Context),
    RaiseHorizon {
        successor: u64,
        horizon_ms: WallMs,
    },
}

coded_enum!(ReplayRequest { 0 => Run(context), 1 => RaiseHorizon { successor, horizon_ms } });

impl Crossing {
    /// Returns once all changes of a batch have run and are synced.
    pub(super) async fn send_batch(self: &Rc<Crossing>, context: &Context, batch: &Batch<'_>) -> Result<(), String> {
        if self.databases.is_here(batch.site.partition) {
            return self.serve_batch(context, batch).await;
        }
        self.ask_replay(batch.site.partition, [&ReplayRequest::Run(context.clone()).encoded(), batch.bytes].concat()).await
    }

    /// Returns whether all hosts have it.
    pub(super) async fn send_horizon(self: &Rc<Crossing>, successor: u64, horizon_ms: WallMs) -> bool {
        let ask = |host| self.ask_replay(host, ReplayRequest::RaiseHorizon { successor, horizon_ms }.encoded());
        all(self.feed_hosts().into_iter().map(ask).collect()).await.iter().all(Result::is_ok)
    }

    async fn ask_replay(self: &Rc<Crossing>, partition: PartitionId, request: Vec<u8>) -> Result<(), String> {
        let answer = Box::pin(self.ask(Part { partition, volume: 0 }, Request::Replay(request))).await;
        let Reply::Told(text) = answer.map_err(|error| self.feed_error(&error))? else { unreachable!("the reply to `Replay`") };
        if text.is_empty() { Ok(()) } else { Err(String::from_utf8_lossy(&text).into_owned()) }
    }

    pub(in crate::crossing) async fn serve_replay(self: &Rc<Crossing>, part: Part, bytes: Vec<u8>) -> Result<Vec<u8>, EngineError> {
        let (_lease, reader) = (self.charge_replay(bytes.len()), &mut Reader::new(&bytes));
        let served = match (ReplayRequest::read(reader), Batch::read(reader)) {
            (Ok(ReplayRequest::RaiseHorizon { successor, horizon_ms }), _) => self.raise_horizon(successor, horizon_ms),
            (Ok(ReplayRequest::Run(context)), Ok(batch)) if batch.site.partition == part.partition => {
                self.serve_batch(&context, &batch).await
            }
            (Err(what), _) | (_, Err(what)) => Err(damaged(what)),
            _ => Err("ERR a batch has come to the wrong partition".to_owned()),
        };
        Ok(served.err().unwrap_or_default().into_bytes())
    }

    fn serve_batch<'a>(self: &'a Rc<Crossing>, context: &'a Context, batch: &'a Batch<'a>) -> Boxed<'a, Result<(), String>> {
        Box::pin(async move {
            let turns = self.replay.sites.borrow_mut().entry(batch.site).or_default().clone();
            let _turn = turns.lock(turns.ticket()).await;
            let ran = Runner { crossing: self, context, batch }.run().await;
            // An error waits, too: a former leader may have compared the source with outdated data.
            self.sync_replay().await.and(ran)
        })
    }

    fn raise_horizon(&self, successor: u64, horizon_ms: WallMs) -> Result<(), String> {
        let engine = &self.common.engine;
        self.check_mirror(successor)?;
        if engine.horizon_ms().is_some_and(|had_ms| had_ms < horizon_ms) {
            let logged = self.write(&[], true, |batch, version| {
                engine.put_horizon(batch, Some(horizon_ms), version);
                // This may give a full disk its room back.
                batch.admit_like_deletes();
            });
            logged.map_err(|error| self.feed_error(&error))?;
        }
        Ok(())
    }
}
