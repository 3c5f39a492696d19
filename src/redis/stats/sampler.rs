//! Samples the keys in the input of this core's clients, for `ringkv_runtime::activity`.

use crate::Redis;
use crate::client::Client;
use ringkv_base::prng::Prng;
use ringkv_base::time::Mono;
use ringkv_command::table::words::row_of;
use ringkv_runtime::activity::Activity;
use ringkv_wire::resp::{Ahead, RequestReader};
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// A busy core looks at one in about so many reads from its sockets. A quiet one looks once between two reports.
const EVERY: u64 = 128;
/// A sample looks at so many requests, and takes one of their keys.
const REQUESTS_MAX: usize = 16;
const INPUT_BYTES_MAX: usize = 64 * 1024;
const SHOWN_BYTES: usize = 128;
const FADE_EVERY: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Sampler {
    /// The reads since the last sample, and after how many the next one is due.
    reads: Cell<u64>,
    due: Cell<u64>,
    faded_at: Cell<Mono>,
    activity: RefCell<Activity>,
}

/// A client's name and address, for people.
pub(crate) fn client_shown(name: &[u8], address: impl std::fmt::Display) -> String {
    format!("{} {address}", String::from_utf8_lossy(&name[..name.len().min(SHOWN_BYTES)])).trim_start().to_owned()
}

impl Sampler {
    /// Called after each read from a client's socket.
    #[inline]
    pub(crate) fn note(&self, client: &Client, reader: &RequestReader) {
        self.reads.set(self.reads.get() + 1);
        if self.reads.get() >= self.due.get() {
            self.sample(client, reader);
        }
    }

    #[cold]
    fn sample(&self, client: &Client, reader: &RequestReader) {
        let (about, reads) = (client.about.borrow(), self.reads.take());
        let (mut random, mut ahead, mut keys) = (Prng::new(client.asked.get().0), Ahead::default(), Vec::new());
        self.due.set(random.between(1, 2 * EVERY));
        while about.is_known && ahead.count() < REQUESTS_MAX && reader.look_ahead(&mut ahead, INPUT_BYTES_MAX) {}
        for args in (0..ahead.count()).map(|at| reader.args_ahead(&ahead, at)) {
            if let Some(row) = row_of(args).filter(|row| row.takes(args.len())) {
                row.for_each_key(args, |key| keys.push(key));
            }
        }
        if let Some(key) = random.pick(&keys) {
            let (key, client) = (key[..key.len().min(SHOWN_BYTES)].to_vec(), client_shown(&about.name, about.address.ip()));
            self.activity.borrow_mut().note_use((about.database, key), client, reads * keys.len() as u64);
        }
    }
}

impl Redis {
    /// The core calls this each time that it publishes its figures.
    pub fn activity(&self) -> Activity {
        let (sampler, now) = (&self.port.sampler, self.common.io.now());
        if now.since(sampler.faded_at.get()) >= FADE_EVERY {
            sampler.faded_at.set(now);
            sampler.activity.borrow_mut().fade();
        }
        sampler.due.set(0);
        Activity { slow: self.profiler.slow.newest(), ..sampler.activity.borrow().clone() }
    }
}
