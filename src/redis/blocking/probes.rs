//! Runs the probes that `queues` asks for. A probe reads one key under a shared lock, and leaves a watch on it. While that watch is not
//! raised, the next probe is only a round trip to the key's partition, and carries no value.

use super::queues::{Probed, Queue, Request, Ticket};
use super::replies::Reply;
use crate::Redis;
use ringkv_command::blocking::{Summary, summarize};
use ringkv_io::{Class, Io};
use ringkv_keyspace::crossing::commands::Commands;
use ringkv_keyspace::crossing::messages::Wishes;
use ringkv_keyspace::crossing::transaction::Stop;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_runtime::flow::budget::Budget;
use ringkv_spread::locks::Mode;
use ringkv_wire::resp::OwnedArgs;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

/// So many probes are under way at a time, without those that have lost their permits.
const PROBES_MAX: usize = 256;
/// Work that takes longer waits for a lock or a leader. It must not hold up the work on other keys.
const PERMIT_MAX: Duration = Duration::from_millis(50);

/// Awaits `work`, and holds the permits of semaphores meanwhile, for at most `PERMIT_MAX`.
pub(crate) async fn with_permits<P, T>(io: &Io, permits: P, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let done = io.within(PERMIT_MAX, work.as_mut()).await;
    drop(permits);
    match done {
        Some(done) => done,
        None => work.await,
    }
}

/// Puts a client into the queues of its keys.
pub(crate) fn enqueue(redis: &Rc<Redis>, request: Request) -> Rc<Ticket> {
    if !redis.partition.queues.has_prober.replace(true) {
        drop(redis.common.io.spawn(Class::Foreground, keep_probing(redis.clone())));
    }
    redis.partition.queues.join(request)
}

/// Runs as long as a client waits.
async fn keep_probing(redis: Rc<Redis>) {
    let (io, queues, permits) = (&redis.common.io, &redis.partition.queues, Budget::new(PROBES_MAX));
    loop {
        let (permit, redis) = (permits.take(1).await, redis.clone());
        match queues.begin_probe() {
            Some(probe) => drop(io.spawn(Class::Foreground, async move {
                let probed = with_permits(&redis.common.io, permit, Box::pin(run_probe(&redis, &probe.queue))).await;
                let failed = |stop: Stop| Probed::Failed(Reply::error(&stop.text()));
                redis.partition.queues.end_probe(probe, probed.unwrap_or_else(failed));
            })),
            None if queues.is_empty() => return queues.has_prober.set(false),
            None => queues.work.wait().await,
        }
    }
}

async fn run_probe(redis: &Redis, queue: &Rc<Queue>) -> Result<Probed, Stop> {
    let (number, key) = &queue.name;
    // A key that expires raises no watch.
    if let Some((watch, has_deadline @ false)) = queue.watch.take()
        && watch.is_unchanged(*number, key).await?
    {
        queue.watch.set(Some((watch, has_deadline)));
        return Ok(Probed::Unchanged);
    }
    let (watch, words): (_, OwnedArgs) = (redis.crossing.new_watch(), [&b"watch"[..], key].into_iter().collect());
    let commands = Commands::one(*number, Step { run: Work::Trial(summarize), args: words.args() });
    let wishes = Wishes { is_silent: true, flag: Some(watch.flag), ..Wishes::default() };
    let ran = Box::pin(redis.crossing.run(&commands, Mode::Shared, wishes)).await?.unwrap_or_default();
    let Ok((summary, has_deadline)) = Summary::decode(&ran.replies) else { return Ok(Probed::Failed(Reply::small(ran.replies))) };
    let (queues, watched) = (Rc::downgrade(&redis.partition.queues), Rc::downgrade(queue));
    watch.touched.on_raise(move || {
        if let Some((queues, queue)) = queues.upgrade().zip(watched.upgrade()) {
            queues.key_changed(&queue);
        }
    });
    queue.watch.set(Some((watch, has_deadline)));
    Ok(Probed::Read(summary, ran.receipt))
}
