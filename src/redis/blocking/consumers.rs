//! An `XREADGROUP` that finds nothing still creates its consumer, and resets its idle time. For clients in `queues`, one write does that
//! for all consumers of a stream. A new consumer waits for that write. The times of the others are stored once a second.

use super::queues::{KeyName, Ticket};
use crate::Redis;
use ringkv_base::time::WallMs;
use ringkv_command::blocking::record_consumers;
use ringkv_io::Class;
use ringkv_io::executor::signal::Signal;
use ringkv_keyspace::crossing::commands::Commands;
use ringkv_keyspace::crossing::messages::Wishes;
use ringkv_keyspace::execution::program::{Step, Work};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::locks::Mode;
use ringkv_wire::resp::OwnedArgs;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const STORED_EVERY: Duration = Duration::from_secs(1);

/// A group, and a consumer of it.
type Names = (Vec<u8>, Vec<u8>);

/// The next batch of each stream. A stream is listed while its task runs.
#[derive(Default)]
pub(crate) struct Consumers(RefCell<BTreeMap<KeyName, Rc<Batch>>>);

#[derive(Default)]
struct Batch {
    /// When each consumer has polled. A new one has no time.
    polls: RefCell<BTreeMap<Names, Option<WallMs>>>,
    is_awaited: Cell<bool>,
    /// `None` inside: the write has failed.
    stored: OnceCell<Option<Receipt>>,
    changed: Signal,
}

/// Records a poll of all streams of a checked ticket. `None`: the consumer could not be created along with others.
pub(crate) async fn record_poll(redis: &Rc<Redis>, ticket: &Ticket, (group, consumer): (&[u8], &[u8])) -> Option<Receipt> {
    let (io, mut awaited) = (&redis.common.io, Vec::new());
    for queue in ticket.queues() {
        let begin = || {
            drop(io.spawn(Class::Foreground, keep_storing(redis.clone(), queue.name.clone())));
            Rc::default()
        };
        let batch = redis.partition.consumers.0.borrow_mut().entry(queue.name.clone()).or_insert_with(begin).clone();
        let exists = queue.summary.borrow().as_ref().and_then(|it| it.0.group(group)).is_some_and(|it| it.consumers.contains(consumer));
        batch.polls.borrow_mut().insert((group.to_vec(), consumer.to_vec()), exists.then(|| io.wall_ms()));
        if !exists {
            if !batch.is_awaited.replace(true) {
                batch.changed.raise();
            }
            awaited.push(batch);
        }
    }
    let mut receipt = Receipt::FULFILLED;
    for batch in awaited {
        batch.changed.until(|| batch.stored.get().is_some()).await;
        receipt = receipt.and((*batch.stored.get()?)?);
    }
    Some(receipt)
}

async fn keep_storing(redis: Rc<Redis>, name: KeyName) {
    let (io, all) = (&redis.common.io, &redis.partition.consumers.0);
    loop {
        let batch = all.borrow()[&name].clone();
        if batch.polls.borrow().is_empty() {
            return drop(all.borrow_mut().remove(&name));
        }
        io.within(STORED_EVERY, batch.changed.until(|| batch.is_awaited.get())).await;
        all.borrow_mut().insert(name.clone(), Rc::default());
        // Nothing is written during CLIENT PAUSE, unless a command has begun before it.
        let is_held = redis.host().as_ref().unwrap_or(&redis).pause.until(io.now()).is_some() || redis.common.is_closing();
        let stored = if is_held && !batch.is_awaited.get() { None } else { Box::pin(store(&redis, &name, &batch)).await };
        batch.stored.get_or_init(|| stored);
        batch.changed.raise();
    }
}

async fn store(redis: &Redis, (number, key): &KeyName, batch: &Batch) -> Option<Receipt> {
    // A group that has retired commits nothing.
    let _admitted = if redis.crossing.groups.is_some() { Some(redis.crossing.admit_session()?) } else { None };
    let mut words: OwnedArgs = [&b"consumers"[..], key].into_iter().collect();
    for ((group, consumer), at_ms) in batch.polls.take() {
        words.push(&group);
        words.push(&consumer);
        words.push(at_ms.map(|ms| ms.to_string()).unwrap_or_default().as_bytes());
    }
    let commands = Commands::one(*number, Step { run: Work::Pure(record_consumers), args: words.args() });
    let ran = redis.crossing.run(&commands, Mode::Exclusive, Wishes::default()).await.ok()??;
    ran.replies.is_empty().then_some(ran.receipt)
}
