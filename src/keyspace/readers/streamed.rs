//! Streams the large reply of one read from a snapshot, at its reader's pace (rule B7). It keeps no writer out, and holds a few MiB.
//!
//! The command runs twice. The first run only measures the reply. So a limit, a disk error or damage gives an ordinary error reply, before
//! the client has got a byte.

use crate::database::DatabasePart;
use crate::execution::program::{Portion, Work};
use crate::execution::run::storage_error;
use crate::readers::frozen::{FrozenDatabase, LOADED_BYTES_MAX};
use crate::readers::moment::PIECE_BYTES;
use ringkv_base::time::WallMs;
use ringkv_command::db::outlet::Outlet;
use ringkv_command::db::stress::{self, Size};
use ringkv_command::db::{CommandError, Db, Done};
use ringkv_engine::Frozen;
use ringkv_runtime::flow::account::{Account, Lease, Stage};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Answer;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// What a stream holds beside its memtables: loaded values, and pieces on their way. Its connection pays for the pieces that it has.
const HELD_BYTES: usize = 2 * LOADED_BYTES_MAX + 2 * PIECE_BYTES;
/// A snapshot with larger memtables is worth a flush. It would keep them for as long as its client reads.
const MEMTABLE_BYTES_USUAL: usize = 2 << 20;
const FLUSH_MAX: Duration = Duration::from_secs(2);
/// Streams last long, so they leave 1 / this of the memory for replies to others.
const SPARED_PART: usize = 8;

/// `StreamedRead::send` leaves out this end of the reply. It is sent as replies usually are, so that the command ends as usual.
pub const REPLY_END: &[u8] = b"\r\n";

/// A reply is streamed once its command has built more than this.
pub fn streamed_from(account: &Account) -> usize {
    let bytes = account.command_bytes();
    // Stress mode streams the replies of small tests.
    if stress::is_on() { stress::size(Size::Reply, bytes.min(1 << 20)) } else { bytes }
}

/// One read command, with the data of its moment. Call `measure`, and then `send`.
pub struct StreamedRead {
    database: Rc<DatabasePart>,
    command: Portion,
    is_resp3: bool,
    frozen: Frozen,
    now_ms: WallMs,
    receipt: Receipt,
    _lease: Lease,
}

impl StreamedRead {
    /// The caller keeps writers out. None: a key lies elsewhere, or there is no room for another snapshot.
    /// `replaced` is the room for a built reply, which the caller gives up.
    pub fn begin(database: &Rc<DatabasePart>, command: &Portion, is_resp3: bool, replaced: Option<&Lease>) -> Option<StreamedRead> {
        assert!(!database.turns.admits(true), "no commit of this database is under way");
        let (account, engine, mut is_own) = (&database.shared.common.admit.account, database.engine(), true);
        let freed = replaced.filter(|lease| lease.holder().stage == Stage::Reply && !lease.holder().is_debtor()).map_or(0, Lease::bytes);
        let needed = (HELD_BYTES + account.cap(Stage::Reply) / SPARED_PART).saturating_sub(freed);
        (needed == 0 || account.fits(Stage::Reply, needed)).then_some(())?;
        command.steps().for_each(|step| step.for_each_key(|key| is_own &= database.owns(key)));
        let frozen = is_own.then(|| engine.freeze_for_reads())??;
        let lease = account.charge(Stage::Reply, HELD_BYTES + frozen.memory_bytes());
        let (now_ms, receipt) = (database.io().wall_ms(), Receipt::of_all(engine));
        Some(StreamedRead { database: database.clone(), command: command.clone(), is_resp3, frozen, now_ms, receipt, _lease: lease })
    }

    /// Whether the caller should call `flush_instead`, and begin again (rule O6).
    pub fn holds_large_memtables(&self) -> bool {
        self.frozen.memory_bytes() > MEMTABLE_BYTES_USUAL
    }

    /// Gives up the snapshot, and flushes the memtables. A full or slow disk must not prevent the read, so it may leave them.
    pub async fn flush_instead(self) {
        let database = self.database.clone();
        drop(self);
        drop(database.io().within(FLUSH_MAX, database.engine().flush()).await);
    }

    /// Returns the length of the reply, once all that it shows is durable. It stops early if `is_wanted` says false.
    ///
    /// # Errors
    /// The command's error reply. `Retry`: it cannot run on a snapshot.
    pub async fn measure(&self, is_wanted: &dyn Fn() -> bool) -> Result<usize, CommandError> {
        let len = Cell::new(0);
        let done = self.run(async |piece| {
            len.update(|len| len + piece.len());
            is_wanted()
        });
        let done = done.await;
        self.receipt.fulfilled(self.database.engine()).await.map_err(|error| storage_error(&error))?;
        done.map(|()| len.get())
    }

    /// Gives the pieces of the reply to `take`, up to `REPLY_END`. It stops if `take` returns false.
    ///
    /// # Errors
    /// The reply has broken off.
    pub async fn send(&self, len: usize, take: impl AsyncFn(Vec<u8>) -> bool) -> Done {
        self.database.shared.common.admit.account.count_streamed();
        let left = Cell::new(len - REPLY_END.len());
        let cut = async |mut piece: Vec<u8>| {
            piece.truncate(left.get());
            left.update(|left| left - piece.len());
            piece.is_empty() || take(piece).await
        };
        self.run(cut).await?;
        assert_eq!(left.get(), 0, "two runs on one snapshot give the same reply");
        Ok(())
    }

    async fn run(&self, take: impl AsyncFn(Vec<u8>) -> bool) -> Done {
        let (outlet, quota_bytes) = (Rc::<Outlet>::default(), self.database.shared.quota_bytes());
        let (command, is_resp3, inlet) = (self.command.clone(), self.is_resp3, outlet.clone());
        let read = move |db: &mut Db<'_>| {
            let (step, mut rest) = (command.program().step(command.range.start), Vec::new());
            let Work::Pure(run) = step.run else { unreachable!("no other command has `Flag::Streams`") };
            db.stream_to(inlet.clone(), quota_bytes);
            run(db, step.args, &mut Answer { out: &mut rest, is_resp3 }).map(|()| inlet.push(&mut rest))
        };
        let drain = async || {
            while let Some(piece) = outlet.pop() {
                if !take(piece).await {
                    return false;
                }
            }
            true
        };
        let database = FrozenDatabase { database: self.database.stored(), frozen: &self.frozen, grace: None, now_ms: self.now_ms };
        database.read(move |db, _| read(db), &drain).await?;
        if !drain().await {
            return Err("ERR the client has gone".into());
        }
        outlet.check()
    }
}
