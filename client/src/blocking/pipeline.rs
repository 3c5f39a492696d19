//! Many commands at once, each on the connection of its key's core.
//!
//! Every connection that owes an answer is looked after in turn, so a slow core holds up neither the answers of the others nor what is
//! still to be sent to them. A connection that owes nothing is never read: there would be nothing to wait for.

use super::connection::Connection;
use super::{Client, mono};
use crate::answer::{Answer, ClientError};
use crate::core::backoff;
use crate::request::{self, DeleteOptions, Outcome, PutOptions, gone};
use ringkv_base::map::{Map, Seeded};
use ringkv_base::record::NamespaceId;
use ringkv_base::time::Mono;
use ringkv_wire::command::Command;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Output that may wait before answers are read again.
const OUTPUT_BYTES_MAX: usize = 256 * 1024;
/// Longest sleep on one connection while others owe answers too.
const NAP: Duration = Duration::from_millis(5);

/// What is still to be sent on, and answered by, one connection.
struct Queue {
    waiting: VecDeque<usize>,
    /// The index of the command, by request id.
    flying: Map<u64, usize>,
}

/// What all queues of a run share.
struct Run<'r, 'c> {
    commands: &'r [Command<'c>],
    outcomes: Vec<Option<Outcome>>,
    namespace: NamespaceId,
    /// How long each command waits for its answer.
    patience: Duration,
}

impl Queue {
    fn new() -> Queue {
        Queue { waiting: VecDeque::new(), flying: Map::with_hasher(Seeded(0)) }
    }

    /// Nothing more will come of it.
    fn is_over(&self, connection: &Connection) -> bool {
        self.flying.is_empty() && (self.waiting.is_empty() || connection.lost)
    }

    /// Sends a window and takes answers, without sleeping. Whether it is worth while to call again at once.
    fn advance(&mut self, connection: &mut Connection, run: &mut Run<'_, '_>, now: Mono) -> bool {
        let is_submitted = self.submit(connection, run, now);
        let has_read = connection.exchange();
        for (id, outcome) in connection.said.take_finished() {
            if let Some(index) = self.flying.remove(&id) {
                run.outcomes[index] = Some(outcome);
            }
        }
        has_read || is_submitted && !self.waiting.is_empty() && connection.core.output().is_empty()
    }

    /// Queues commands until the window is full; whether there was room for any.
    fn submit(&mut self, connection: &mut Connection, run: &mut Run<'_, '_>, now: Mono) -> bool {
        let before = self.waiting.len();
        while !connection.lost && connection.core.output().len() < OUTPUT_BYTES_MAX {
            let Some(&index) = self.waiting.front() else { break };
            match connection.core.submit(now, now.plus(run.patience), run.namespace, run.commands[index].clone()) {
                Ok(id) => _ = self.flying.insert(id, index),
                Err(ClientError::Full) => break,
                Err(error) => run.outcomes[index] = Some(Err(error)),
            }
            self.waiting.pop_front();
        }
        self.waiting.len() < before
    }
}

impl Client {
    /// Runs many commands. Those that failed and cannot act twice are tried again together.
    pub(super) fn run(&mut self, commands: Vec<Command<'_>>) -> Vec<Outcome> {
        let give_up = self.give_up();
        let mut commands: Vec<_> = commands.into_iter().map(|command| self.config.prepared(command)).collect();
        let mut outcomes = self.run_once(&commands, give_up);
        for attempt in 1..=self.config.retries {
            let indexes = (0..commands.len()).filter(|&index| request::may_try_again(&mut commands[index], &outcomes[index]));
            let again: Vec<usize> = indexes.collect();
            if again.is_empty() || mono(self.start) >= give_up {
                break;
            }
            std::thread::sleep(backoff(attempt, self.config.backoff_min, self.config.backoff_max, self.prng.unit()));
            let next = self.run_once(&again.iter().map(|&index| commands[index].clone()).collect::<Vec<_>>(), give_up);
            for (index, next) in again.into_iter().zip(next) {
                let before = std::mem::replace(&mut outcomes[index], Err(ClientError::TimedOut));
                outcomes[index] = request::after_another(before, next);
            }
        }
        outcomes
    }

    /// One try of each command.
    fn run_once(&mut self, commands: &[Command<'_>], give_up: Mono) -> Vec<Outcome> {
        self.take_news();
        let patience = self.config.request_timeout;
        let by = mono(self.start).plus(patience).min(give_up);
        let mut run = Run { commands, outcomes: commands.iter().map(|_| None).collect(), namespace: self.namespace, patience };
        // Each place is connected once: while its connection is being opened, another may serve for all of its commands.
        let (mut serving, mut queues) = (BTreeMap::new(), BTreeMap::new());
        for (index, command) in commands.iter().enumerate() {
            let place = self.ring.place_of(command);
            match serving.entry(place).or_insert_with(|| self.ensure(place, by)) {
                Ok(at) => queues.entry(*at).or_insert_with(Queue::new).waiting.push_back(index),
                Err(error) => run.outcomes[index] = Some(Err(error.clone())),
            }
        }
        self.exchange(queues, &mut run);
        let lost = || Err(gone("the connection was lost before it was sent"));
        run.outcomes.into_iter().map(|outcome| outcome.unwrap_or_else(lost)).collect()
    }

    /// Looks after the queues, by the slots of their connections, until each command is answered or its connection is lost.
    fn exchange(&mut self, queues: BTreeMap<usize, Queue>, run: &mut Run<'_, '_>) {
        let mut busy: VecDeque<(usize, Queue)> = queues.into_iter().collect();
        while !busy.is_empty() {
            let (mut is_moving, now) = (false, mono(self.start));
            busy.retain_mut(|(at, queue)| {
                // It was found lost before anything was sent, while another place was being connected.
                let Some(connection) = &mut self.slots[*at].connection else { return false };
                is_moving |= queue.advance(connection, run, now);
                let is_over = queue.is_over(connection);
                if is_over {
                    self.look_at(*at);
                }
                !is_over
            });
            if is_moving {
                continue;
            }
            // Each in turn, since there is no telling which of them answers first.
            let nap = if busy.len() > 1 { NAP } else { run.patience };
            busy.rotate_left(usize::from(busy.len() > 1));
            if let Some(connection) = busy.front().and_then(|(at, _)| self.slots[*at].connection.as_mut()) {
                connection.turn(nap);
            }
        }
    }
}

/// Commands gathered to be run together.
pub struct Pipeline<'c, 'a> {
    pub(super) client: &'c mut Client,
    pub(super) commands: Vec<Command<'a>>,
}

impl<'a> Pipeline<'_, 'a> {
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
    pub fn run(self) -> Vec<Result<Answer, ClientError>> {
        self.client.run(self.commands)
    }
}
