//! Orders of sorted sets in memory: loading one that somebody needs, and what the background does for them. See `command/rank_indexes.rs`.

use crate::database::DatabasePart;
use crate::databases::Databases;
use crate::execution::program::{Step, Work as Run};
use crate::execution::run::{Attempt, Retry, RunError};
use crate::execution::view::Guard;
use ringkv_command::sorted_sets::lift::{fill, has_rank_index, lift, settle};
use ringkv_command::sorted_sets::rank_indexes::Work;
use ringkv_engine::EngineError;
use ringkv_io::executor::signal::race;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const COMMIT_PAUSE: Duration = Duration::from_millis(2);
/// What `lift` and `fill` answer while there is something left to do, and `has_rank_index` for yes.
const MORE: &[u8] = b":1\r\n";

impl DatabasePart {
    /// Makes the order of a set in memory. This writes nothing, so it does not matter who has the database alone.
    ///
    /// # Errors
    /// Of the disk.
    pub(crate) async fn fill_ranks(self: &Rc<DatabasePart>, key: &[u8]) -> Result<(), EngineError> {
        let (mut attempt, mut said, words) = (Attempt::new(self), Vec::new(), words_of(key));
        loop {
            said.clear();
            // A page of members is bounded by itself.
            attempt.bytes_max = usize::MAX;
            attempt.set_guard(Guard::None, &self.shared);
            let steps = [Step { run: Run::Pure(fill), args: words.args() }];
            match self.run(steps.into_iter(), &attempt, &mut Answer { out: &mut said, is_resp3: false }) {
                Ok(_) if said == MORE => attempt = attempt.lightened(self),
                Ok(_) => {
                    self.lend(&mut self.shared.kept.borrow_mut());
                    return Ok(());
                }
                Err(RunError::Retry(Retry::Load(missing))) => Box::pin(attempt.load(self, missing)).await?,
                Err(RunError::Failed(error)) => return Err(error),
                Err(RunError::Retry(_)) => return Err(EngineError::Overloaded),
            }
            if self.io().slice_is_over() {
                self.io().yield_now().await;
            }
        }
    }

    /// A set gets an order in memory, and what is stored of its order goes.
    async fn lift(self: &Rc<DatabasePart>, key: &[u8]) -> Result<(), EngineError> {
        while self.run_for_node(lift, &words_of(key)).await? == MORE {
            self.fill_ranks(key).await?;
            if self.io().slice_is_over() {
                self.io().yield_now().await;
            }
        }
        Ok(())
    }

    /// Stores the order of a set, so that another partition can read it.
    pub(crate) async fn store_order(self: &Rc<DatabasePart>, key: &[u8]) -> Result<(), EngineError> {
        self.shared.rank_indexes.borrow_mut().keep_stored(self.index, key, self.io().wall_ms());
        let said = self.run_for_node(settle, &words_of(key)).await?;
        if said.starts_with(b"-ERR") { Err(EngineError::TooLarge) } else { Ok(()) }
    }

    /// Gives the memory of an order back.
    async fn drop_ranks(&self, index_id: u64) {
        let mut ranks = self.shared.rank_indexes.borrow_mut().take(index_id);
        while ranks.dismantle() {
            self.io().yield_now().await;
        }
        self.lend(&mut self.shared.kept.borrow_mut());
    }

    /// The same for all of this database.
    pub(crate) async fn drop_all_ranks(&self) {
        let all = self.shared.rank_indexes.borrow().of(self.index);
        for index_id in all {
            self.drop_ranks(index_id).await;
        }
    }
}

fn words_of(key: &[u8]) -> OwnedArgs {
    let mut words = OwnedArgs::default();
    [b"ranks", key].into_iter().for_each(|word| words.push(word));
    words
}

fn words_with(key: &[u8], index_id: u64) -> OwnedArgs {
    let mut words = words_of(key);
    words.push(&index_id.to_be_bytes());
    words
}

/// Does what is to be done for the sets of a core, as long as it lives.
pub(crate) async fn keep_ranking(databases: Rc<Databases>) {
    let (shared, common) = (&databases.shared, &databases.shared.common);
    while !common.is_ending() {
        let work = shared.rank_indexes.borrow_mut().next_work();
        match work {
            Some(work) => carry_out(&databases, work).await,
            None => race(common.io.tick(LOOK_EVERY), shared.has_ranking.wait()).await,
        }
    }
}

/// Stores the orders of busy large sets, so that the next leader need not read all their members before it answers. Each is committed
/// before the next begins, so writers wait for one at a time.
pub async fn store_orders(databases: &Databases) {
    let common = &databases.shared.common;
    let tasks = databases.shared.rank_indexes.borrow_mut().close(common.io.wall_ms());
    for work in tasks {
        carry_out(databases, work).await;
        let stored = Receipt::of_all(&common.engine);
        while !stored.is_fulfilled(&common.engine) {
            common.io.sleep(COMMIT_PAUSE).await;
        }
    }
}

/// Errors of the disk are dropped here. Commands that ask for data report them.
async fn carry_out(databases: &Databases, work: Work) {
    let (Work::Lift { database, .. } | Work::Settle { database, .. } | Work::Check { database, .. }) = work;
    let Some(database) = databases.at(database) else { return };
    match work {
        Work::Lift { key, .. } => _ = database.lift(&key).await,
        Work::Settle { key, index_id, .. } => {
            let _ = database.run_for_node(settle, &words_with(&key, index_id)).await;
            database.drop_ranks(index_id).await;
        }
        Work::Check { key, index_id, .. } => {
            if !database.run_for_node(has_rank_index, &words_with(&key, index_id)).await.is_ok_and(|said| said == MORE) {
                database.drop_ranks(index_id).await;
            }
        }
    }
}
