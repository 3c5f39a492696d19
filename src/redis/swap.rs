//! SWAPDB: two databases exchange their volumes (`volumes`), however large they are.
//!
//! Core 0 does so, one swap after the other:
//!
//! 1. It holds both volumes, on whichever cores they lie. What runs there ends first; what comes waits.
//! 2. It stores the new table. A crash before this record is durable leaves all as it was, and a later one finds the swap done.
//! 3. It tells all cores, and waits until they have heard it.
//! 4. It lets go of both volumes.
//!
//! So no client sees one database swapped and the other not. A session looks before each command whether its database has another volume
//! now (`CommandRunner::follow_swap`), and a command that has waited for the volume begins anew with the other one.

use crate::Redis;
use crate::cores::words::{Question, SwapQuestion, Told, Word};
use ringkv_engine::{Batch, EngineError};
use ringkv_feed::change::{Mark, Recorded, row_of_command};
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::volumes::{VOLUMES_KEY, Volumes};
use std::rc::Rc;

const IS_SPREAD: &str = "ERR a cluster cannot swap a spread database; gather it first with `ringkv database gather`";

/// A database of this core, or the core that has it. Waits for the end of a swap.
pub(crate) async fn find_database(redis: &Redis, number: u8) -> Result<Rc<DatabasePart>, u16> {
    let swaps = &redis.partition.swaps;
    swaps.over.until(|| swaps.held.borrow().is_empty()).await;
    redis.databases.get(number).cloned().ok_or_else(|| redis.databases.core_of(number))
}

pub(crate) async fn answer_swap(redis: &Rc<Redis>, question: SwapQuestion) -> Result<Told, EngineError> {
    let swaps = &redis.partition.swaps;
    match question {
        SwapQuestion::Swap(one, other) => return Ok(Told { text: swap(redis, one, other, None).await?, ..Told::default() }),
        SwapQuestion::Hold(volume) => {
            for database in redis.databases.parts_of(volume) {
                let held = database.turns.take().await?;
                swaps.held.borrow_mut().push(held);
            }
        }
        SwapQuestion::LetGo => {
            swaps.held.take();
            swaps.over.raise();
        }
    }
    Ok(Told::default())
}

/// Returns the error reply, if there is one. With a mark, a mirror replays the command.
pub(crate) async fn swap(redis: &Rc<Redis>, one: u8, other: u8, mark: Option<Mark>) -> Result<Vec<u8>, EngineError> {
    let swaps = &redis.partition.swaps;
    let _turn = swaps.turns.turn().await;
    let before = redis.databases.volumes();
    let mut both = [one, other].map(|number| before.of(number).expect("the session has checked the numbers"));
    // Whoever holds several volumes takes them in this order, so two never wait for each other.
    both.sort_unstable();
    let count = if one == other { 1 } else { 2 };
    let after = before.swapped(one, other);
    let stored = match hold(redis, &both[..count]).await {
        // No move can begin while the homes are held.
        Ok(()) if redis.databases.spans_nodes() && count == 2 && both.iter().any(|volume| !redis.databases.map(*volume).is_plain()) => {
            redis.ask_cores(Question::Swap(SwapQuestion::LetGo)).await?;
            return Ok(format!("-{IS_SPREAD}\r\n").into_bytes());
        }
        Ok(()) => store_volumes(redis, &after, [one, other], mark).await,
        failed => failed,
    };
    if stored.is_ok() {
        tell_volumes(redis, after);
        redis.ask_cores(Question::Nothing).await?;
        // Nobody knows which keys have copies.
        redis.tracking.void_all();
    }
    redis.ask_cores(Question::Swap(SwapQuestion::LetGo)).await?;
    stored.map(|()| Vec::new())
}

async fn hold(redis: &Rc<Redis>, volumes: &[u8]) -> Result<(), EngineError> {
    for volume in volumes {
        // The home comes first: no move can add a part once that is held.
        let home = redis.databases.core_of_volume(*volume);
        let others = (0..redis.common.node.cores).filter(|core| *core != home && redis.databases.map(*volume).epoch > 0);
        for core in std::iter::once(home).chain(others) {
            let refusal = redis.ask_core(core, Question::Swap(SwapQuestion::Hold(*volume))).await?.text;
            if !refusal.is_empty() {
                return Err(EngineError::Stopped(format!("core {core} has keys that stay locked until the next start")));
            }
        }
    }
    Ok(())
}

async fn store_volumes(redis: &Redis, volumes: &Volumes, numbers: [u8; 2], mark: Option<Mark>) -> Result<(), EngineError> {
    let [one, other] = numbers.map(|number| number.to_string().into_bytes());
    let row = if mark.is_some() { Vec::new() } else { row_of_command(redis.common.io.wall_ms(), &[b"SWAPDB", &one, &other]) };
    let put = |batch: &mut Batch, version| batch.put_value(VOLUMES_KEY, &volumes.encode(), version, 0);
    redis.common.engine.wait_synced(redis.shared.commit_beside_keys(&Recorded { row, mark }, put).await?).await
}

/// Another group keeps the table of the first, with the records of this turn.
pub(crate) fn store_volumes_beside(redis: &Redis, volumes: &Volumes) {
    redis.common.store_beside(VOLUMES_KEY, Some(&volumes.encode()));
}

fn tell_volumes(redis: &Redis, volumes: Volumes) {
    adopt_volumes(redis, volumes);
    Word::Volumes(volumes).tell_others(&redis.common);
}

/// The databases have these volumes from now on. Who watches a key of a database that was swapped, or waits for one, finds another
/// database: the transaction fails, and the waiting command begins anew.
pub(crate) fn adopt_volumes(redis: &Redis, volumes: Volumes) {
    redis.databases.set_volumes(volumes, |database| redis.partition.waiters.send_away(database.index));
}

/// Takes up the table that was stored. Core 0 does so before it serves.
///
/// # Errors
/// Of the disk.
pub(crate) async fn load_volumes(redis: &Rc<Redis>) -> Result<(), EngineError> {
    let Some(value) = redis.common.engine.read_value(VOLUMES_KEY, redis.common.io.wall_ms()).await? else { return Ok(()) };
    let volumes = Volumes::decode(&value.bytes).map_err(|error| EngineError::corrupt("the databases' volumes", 0, error))?;
    // The other cores read this before any client comes to them.
    tell_volumes(redis, volumes);
    Ok(())
}
