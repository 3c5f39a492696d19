//! Many commands of one caller at once.
//!
//! Those of one place (a core of a node) are sent in their order, and the places side by side: a connection that is still being opened, or
//! that has no room, holds up only what is meant for it.

use super::{Client, outcome_of};
use crate::answer::{Answer, ClientError};
use crate::request::{self, DeleteOptions, Outcome, PutOptions};
use ::tokio::sync::oneshot;
use ::tokio::time::sleep;
use ringkv_wire::command::Command;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// A command that was sent, or why it was not.
type Sent = Result<oneshot::Receiver<Outcome>, ClientError>;
type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Runs futures side by side in this task, to the end of the last.
async fn all<T>(mut futures: Vec<Boxed<'_, T>>) -> Vec<T> {
    let mut done: Vec<Option<T>> = futures.iter().map(|_| None).collect();
    poll_fn(|context| {
        for (future, done) in futures.iter_mut().zip(&mut done).filter(|(_, done)| done.is_none()) {
            if let Poll::Ready(output) = future.as_mut().poll(context) {
                *done = Some(output);
            }
        }
        if done.iter().all(Option::is_some) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    done.into_iter().flatten().collect()
}

impl Client {
    /// Runs many commands. Those that failed and cannot act twice are tried again together.
    pub(super) async fn run(&self, commands: Vec<Command<'_>>) -> Vec<Outcome> {
        let give_up = self.give_up();
        let mut commands: Vec<_> = commands.into_iter().map(|command| self.shared.config.prepared(command)).collect();
        let mut outcomes = self.run_once(&(0..commands.len()).collect::<Vec<_>>(), &commands, give_up).await;
        for attempt in 1..=self.shared.config.retries {
            let indexes = (0..commands.len()).filter(|&index| request::may_try_again(&mut commands[index], &outcomes[index]));
            let again: Vec<usize> = indexes.collect();
            if again.is_empty() || self.shared.clock.now() >= give_up {
                break;
            }
            sleep(self.shared.backoff(attempt)).await;
            let next = self.run_once(&again, &commands, give_up).await;
            for (index, next) in again.into_iter().zip(next) {
                let before = std::mem::replace(&mut outcomes[index], Err(ClientError::TimedOut));
                outcomes[index] = request::after_another(before, next);
            }
        }
        outcomes
    }

    /// One try of the commands at `indexes`, with outcomes in that order.
    async fn run_once(&self, indexes: &[usize], commands: &[Command<'_>], give_up: ringkv_base::time::Mono) -> Vec<Outcome> {
        let topology = self.shared.topology();
        let mut by_place = BTreeMap::<usize, Vec<usize>>::new();
        for (order, &index) in indexes.iter().enumerate() {
            by_place.entry(topology.ring.place_of(&commands[index])).or_default().push(order);
        }
        let send = |orders: Vec<usize>| -> Boxed<'_, Vec<(usize, Sent)>> {
            Box::pin(async move {
                let mut sent: Vec<(usize, Sent)> = Vec::with_capacity(orders.len());
                for order in orders {
                    let outcome = match sent.last() {
                        // Each would wait as long for the connection as the one before.
                        Some((_, Err(error @ ClientError::Disconnected(_)))) => Err(error.clone()),
                        _ => {
                            // From here on, since those before may have waited for room.
                            let deadline = self.shared.clock.now().plus(self.request_timeout).min(give_up);
                            self.send(&commands[indexes[order]], deadline).await
                        }
                    };
                    sent.push((order, outcome));
                }
                sent
            })
        };
        let mut sent: Vec<_> = all(by_place.into_values().map(send).collect()).await.into_iter().flatten().collect();
        sent.sort_unstable_by_key(|(order, _)| *order);
        let mut outcomes = Vec::with_capacity(sent.len());
        for (_, sent) in sent {
            outcomes.push(match sent {
                Ok(outcome) => outcome_of(outcome).await,
                Err(error) => Err(error),
            });
        }
        outcomes
    }
}

/// Commands gathered to be run together.
pub struct Pipeline<'a> {
    pub(super) client: Client,
    pub(super) commands: Vec<Command<'a>>,
}

impl<'a> Pipeline<'a> {
    /// Adds any command; its index in the results.
    pub fn add(&mut self, command: Command<'a>) -> usize {
        self.commands.push(command);
        self.commands.len() - 1
    }

    pub fn get(&mut self, key: &'a [u8]) -> usize {
        self.add(Command::Get { key })
    }

    pub fn put(&mut self, key: &'a [u8], value: &'a [u8]) -> usize {
        self.add(request::put(key, value, PutOptions::default()))
    }

    pub fn delete(&mut self, key: &'a [u8]) -> usize {
        self.add(request::delete(key, DeleteOptions::default()))
    }

    /// Sends all, waits for all. Commands on one key are executed in no promised order.
    pub async fn run(self) -> Vec<Result<Answer, ClientError>> {
        self.client.run(self.commands).await
    }
}
