//! `multi_get` and `multi_put` of both clients: how they are cut into requests, and how the answers are joined.

use crate::answer::{Answer, ClientError, VersionedBytes};
use crate::request::{self, Outcome, UNEXPECTED};
use crate::router::{Options, Router};
use ringkv_base::limits::FRAME_BYTES_MAX;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::record::Version;
use ringkv_wire::command::{Command, Condition, ErrorCode, MultiPut, Put, PutItem, WriteOptions};
use ringkv_wire::native::body::ArchivedPutItem;

/// Puts go in requests of about this size, unless one frame can make them atomic.
const PART_BYTES: usize = 1 << 20;
/// What a frame needs beside its items.
const FRAME_OWN_BYTES: usize = 128;

/// Requests that are sent together. Each has the indexes of its items.
type Wave = Vec<Vec<usize>>;

/// The requests, and for each item the one that is sent in its place. The pieces of a cut request are in successive waves, so a
/// large load does not flood the nodes.
fn cut_puts(router: &Router, options: &Options, items: &[PutItem<'_>]) -> (Vec<Wave>, Vec<usize>) {
    let mut sent_as = Vec::from_iter(0..items.len());
    // The requests of a wave have no order, so only the last put of a key is sent.
    if router.keeps_newest(options) {
        let mut last = Map::with_hasher(Seeded(crate::blocking::driver::random_seed() as u64));
        sent_as.iter_mut().rev().for_each(|at| *at = *last.entry(items[*at].key).or_insert(*at));
    }
    let bytes_of = |at: &usize| size_of::<ArchivedPutItem>() + items[*at].key.len() + items[*at].value.len();
    let mut waves = Vec::new();
    for mut part in router.parts(options, true, items.iter().map(|item| item.key)) {
        part.retain(|at| sent_as[*at] == *at);
        let fits = FRAME_OWN_BYTES + part.iter().map(bytes_of).sum::<usize>() <= FRAME_BYTES_MAX;
        let (stays_whole, mut bytes) = (fits && router.may_be_atomic(options), 0);
        let goes_on = |one: &usize, next: &usize| {
            bytes = Some(bytes + bytes_of(one)).filter(|bytes| stays_whole || bytes + bytes_of(next) <= PART_BYTES).unwrap_or(0);
            bytes > 0
        };
        for (at, piece) in part.chunk_by(goes_on).enumerate() {
            waves.resize_with(waves.len().max(at + 1), Wave::new);
            waves[at].push(piece.to_vec());
        }
    }
    (waves, sent_as)
}

fn picked<T: Copy>(all: &[T], part: &[usize]) -> Vec<T> {
    part.iter().map(|at| all[*at]).collect()
}

/// Fills in the values that have come. Returns the parts to ask for again: the halves of those that were too large.
fn take_values(
    values: &mut [Option<VersionedBytes>],
    parts: &[Vec<usize>],
    outcomes: Vec<Outcome>,
) -> Result<Vec<Vec<usize>>, ClientError> {
    let mut again = Vec::new();
    for (part, outcome) in parts.iter().zip(outcomes) {
        match outcome {
            Ok(Answer::Values(found)) if found.len() == part.len() => part.iter().zip(found).for_each(|(at, value)| values[*at] = value),
            Err(ClientError::Failed { code: ErrorCode::TooLarge, .. }) if part.len() > 1 => {
                again.extend(part.chunks(part.len().div_ceil(2)).map(<[usize]>::to_vec));
            }
            other => return Err(other.err().unwrap_or(UNEXPECTED)),
        }
    }
    Ok(again)
}

/// The same methods for the blocking and the async client.
macro_rules! methods {
    ($client:ty, $this:ty, [$($async:tt)?], [$($wait:tt)*]) => {
        impl $client {
            /// The values of any number of keys, in their order. It is not one snapshot.
            pub $($async)? fn multi_get(self: $this, keys: &[&[u8]]) -> Result<Vec<Option<VersionedBytes>>, ClientError> {
                let (mut values, options, began) = (vec![None; keys.len()], self.options, self.now());
                let mut parts = self.router(|router| router.parts(&options, false, keys.iter().copied()));
                while !parts.is_empty() {
                    let commands = parts.iter().map(|part| Command::MultiGet { keys: picked(keys, part).into() }).collect();
                    let outcomes = self.run(options.after(self.now().since(began)), commands)$($wait)*;
                    parts = take_values(&mut values, &parts, outcomes)?;
                }
                Ok(values)
            }

            /// Any number of puts, and the version of each. Puts of one key take effect in their order. It is not one transaction:
            /// if parts fail, the first error is returned, and other parts may have been stored.
            pub $($async)? fn multi_put(self: $this, items: &[PutItem<'_>]) -> Result<Vec<Version>, ClientError> {
                let (mut versions, options, write) = (vec![Version::ZERO; items.len()], self.options, WriteOptions::default());
                let (began, (waves, sent_as)) = (self.now(), self.router(|router| cut_puts(router, &options, items)));
                for parts in waves {
                    let puts = parts.iter().map(|part| Command::MultiPut(MultiPut { items: picked(items, part).into(), write })).collect();
                    for (part, outcome) in parts.iter().zip(self.run(options.after(self.now().since(began)), puts)$($wait)*) {
                        let version = request::done(outcome?)?;
                        part.iter().for_each(|at| versions[*at] = version);
                    }
                }
                Ok(picked(&versions, &sent_as))
            }

            /// As `multi_get`, with a result for each key. Each is a request of its own.
            pub $($async)? fn multi_get_each(self: $this, keys: &[&[u8]]) -> Vec<Result<Option<crate::OwnedValue>, ClientError>> {
                let outcomes = self.run(self.options, keys.iter().map(|key| Command::Get { key }).collect())$($wait)*;
                outcomes.into_iter().map(|outcome| request::value(outcome?)).collect()
            }

            /// As `multi_put`, with a result for each item. Each is a request of its own.
            pub $($async)? fn multi_put_each(self: $this, items: &[PutItem<'_>]) -> Vec<Result<Version, ClientError>> {
                let (condition, write) = (Condition::Always, WriteOptions::default());
                let puts = items.iter().map(|&PutItem { key, value, ttl_ms }| Command::Put(Put { key, value, ttl_ms, condition, write }));
                let puts = puts.collect();
                self.run(self.options, puts)$($wait)*.into_iter().map(|outcome| request::done(outcome?)).collect()
            }
        }
    };
}

methods!(crate::Client, &mut Self, [], []);
#[cfg(feature = "tokio")]
methods!(crate::tokio::Client, &Self, [async], [.await]);
