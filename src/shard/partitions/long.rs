//! Brings a job to its end. It begins anew after what it missed is loaded. If it takes long, it runs on a stack of its own and stops after
//! each slice, so that only its partition waits.

use super::compute::{Computed, JobError, compute};
use super::view::Attempt;
use crate::keyspace::scripting::Ended;
use crate::keyspace::yielder::{Want, Yielder};
use crate::merging::failure::Failure;
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};
use ringkv_base::limits::{CHUNK_BYTES, STRICT_RUN_MS_MAX, VALUE_BYTES_MAX};
use ringkv_base::time::Mono;
use ringkv_engine::format::put_cell;
use ringkv_io::signal::all;
use ringkv_wire::command::ErrorCode;
use std::rc::Rc;
use std::time::Duration;

/// Libraries of scripts call each other deeply.
const STACK_BYTES: usize = 2 * 1024 * 1024;
/// A job that still misses something after so many loads waits in place for what it needs.
const LOADS_MAX: usize = 4;
/// What one job may load from the disk.
const LOADED_BYTES_MAX: usize = 4 * VALUE_BYTES_MAX;

/// A job on its own stack.
struct CommandCoroutine {
    coroutine: Coroutine<(), Want, Result<Computed, JobError>, DefaultStack>,
    ended: Ended,
}

impl Drop for CommandCoroutine {
    /// What lies on its stack must be dropped by its own code: it is told to end, and each further step fails.
    fn drop(&mut self) {
        self.ended.set(Some("ERR the command was given up"));
        while !self.coroutine.done() {
            let _ = self.coroutine.resume(());
        }
    }
}

/// What a job comes to. Nothing has happened yet.
pub(crate) async fn finish(attempt: Attempt, deadline: Mono) -> Result<Computed, Failure> {
    let mut loaded = 0;
    for _ in 0..=LOADS_MAX {
        match compute(&attempt, None) {
            Ok(computed) => return Ok(computed),
            Err(JobError::Failed(failure)) => return Err(failure),
            Err(JobError::Load) => Box::pin(load(&attempt, &mut loaded)).await?,
            Err(JobError::Yield) => break,
        }
    }
    Box::pin(in_slices(Rc::new(attempt), deadline, loaded)).await
}

async fn in_slices(attempt: Rc<Attempt>, deadline: Mono, mut loaded: usize) -> Result<Computed, Failure> {
    let (io, ended) = (&attempt.partitions.io, Ended::default());
    let (ours, to_end, limit) = (attempt.clone(), ended.clone(), io.now().plus(Duration::from_millis(STRICT_RUN_MS_MAX)));
    let stack = DefaultStack::new(STACK_BYTES).map_err(|error| Failure::new(ErrorCode::Overloaded, error.to_string()))?;
    let run = move |inner: &corosensei::Yielder<(), Want>, ()| compute(&ours, Some(&Yielder { inner, ended: &to_end }));
    let mut running = CommandCoroutine { coroutine: Coroutine::with_stack(stack, run), ended };
    loop {
        match running.coroutine.resume(()) {
            CoroutineResult::Return(Err(JobError::Failed(failure))) => return Err(failure),
            CoroutineResult::Return(computed) => return computed.map_err(|_| Failure::late()),
            CoroutineResult::Yield(_) if io.now() >= limit => {
                return Err(
                    format!("ERR a command of a strict namespace may take {} s; nothing was written", STRICT_RUN_MS_MAX / 1000).into()
                );
            }
            CoroutineResult::Yield(_) if io.now() >= deadline => return Err(Failure::late()),
            CoroutineResult::Yield(Want::Turn) => io.yield_now().await,
            CoroutineResult::Yield(Want::Load(_)) => load(&attempt, &mut loaded).await?,
            CoroutineResult::Yield(Want::Store(_)) => unreachable!("the view of a strict namespace cannot store ahead"),
        }
    }
}

/// Reads what the job has missed. `loaded` counts its bytes.
async fn load(attempt: &Attempt, loaded: &mut usize) -> Result<(), Failure> {
    let (partitions, missing) = (&attempt.partitions, attempt.missing.take());
    for some in missing.chunks(partitions.admit.elements_at_once()) {
        let _permit = partitions.admit.read(CHUNK_BYTES * some.len()).await;
        let reads = some.iter().map(|(namespace, key)| partitions.engine.read_whole(attempt.replica.token_range.key(*namespace, key)));
        for ((namespace, key), whole) in some.iter().zip(all(reads.collect()).await) {
            let mut bytes = Vec::new();
            whole?.cell().iter().for_each(|cell| put_cell(&mut bytes, cell));
            *loaded += key.len() + bytes.len();
            attempt.pins.borrow_mut().insert(*namespace, key.clone(), 0, bytes);
        }
        if *loaded > LOADED_BYTES_MAX {
            return Err(Failure::new(ErrorCode::TooLarge, format!("the command reads more than {} MiB", LOADED_BYTES_MAX >> 20)));
        }
    }
    Ok(())
}
