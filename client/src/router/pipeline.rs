//! Feeds the commands of a pipeline to a router, and collects their results.

use super::operation::{Facts, Owner, transaction, words_of};
use super::topology::Topology;
use super::{BYTES_MAX, Options, Router, Ticket};
use crate::answer::{Answer, ClientError};
use crate::request::Outcome;
use ringkv_base::map::{Map, Seeded, Set};
use ringkv_base::time::Mono;
use ringkv_wire::command::Command;

/// Open commands of one pipeline. That fills several connections, so a slow core does not stop the others at once.
const OPEN_MAX: usize = 8192;

/// A pipeline under way. A driver calls `feed` and `take` until `is_done`.
///
/// Calls that share a key take effect in their order. A call without keys is ordered with all calls of its database.
pub struct PipelineRun<'a> {
    commands: std::vec::IntoIter<Command<'a>>,
    options: Options,
    started_at: Mono,
    first_tag: u64,
    lanes: Vec<Option<u64>>,
    tickets: Vec<Ticket>,
    outcomes: Vec<Option<Outcome>>,
    open: usize,
    /// The last result, if it says that no node could be reached.
    unreachable: Option<ClientError>,
}

impl<'a> PipelineRun<'a> {
    /// The commands get the tags from `first_tag` on. A deadline holds for all of them together.
    pub fn new(router: &mut Router, now: Mono, first_tag: u64, options: Options, commands: Vec<Command<'a>>) -> PipelineRun<'a> {
        let groups = dependent_groups(&commands, &router.topology, Seeded(router.prng.next_u64()));
        let lanes = groups.into_iter().map(|group| Some(router.serial + 1 + group? as u64)).collect();
        router.serial += commands.len() as u64;
        let (tickets, outcomes) = (Vec::with_capacity(commands.len()), Vec::with_capacity(commands.len()));
        let commands = commands.into_iter();
        PipelineRun { commands, options, started_at: now, first_tag, lanes, tickets, outcomes, open: 0, unreachable: None }
    }

    /// Submits the commands that have room.
    pub fn feed(&mut self, router: &mut Router, now: Mono) {
        if let Some(error) = self.unreachable.take().filter(|_| !router.is_connected()) {
            self.outcomes.extend(self.commands.by_ref().map(|_| Some(Err(error.clone()))));
        }
        let options = self.options.after(now.since(self.started_at));
        while (self.open == 0 || self.open < OPEN_MAX && router.has_room() && router.bytes < BYTES_MAX / 8)
            && let Some(command) = self.commands.next()
        {
            let index = self.outcomes.len();
            let owner = Owner::Program(self.first_tag + index as u64);
            self.tickets.push(router.step(now, |router| router.start(owner, &options, command, self.lanes[index])));
            self.outcomes.push(None);
            self.open += 1;
        }
    }

    /// Takes a result of `Router::poll_finished`. It ignores the tags of others.
    pub fn take(&mut self, tag: u64, outcome: Result<Answer, ClientError>) {
        let index = usize::try_from(tag.wrapping_sub(self.first_tag)).unwrap_or(usize::MAX);
        if let Some(entry @ None) = self.outcomes.get_mut(index) {
            self.unreachable = outcome.as_ref().err().filter(|error| matches!(error, ClientError::Disconnected(_))).cloned();
            *entry = Some(outcome);
            self.open -= 1;
        }
    }

    /// Whether a submitted command has no result yet.
    pub fn is_waiting(&self) -> bool {
        self.open > 0
    }

    /// Whether every command has its result.
    pub fn is_done(&self) -> bool {
        self.open == 0 && self.commands.len() == 0
    }

    /// The commands that were submitted so far, for `Router::cancel`.
    pub fn tickets(&self) -> &[Ticket] {
        &self.tickets
    }

    /// The results of a finished pipeline, in the order of its commands.
    pub fn into_results(self) -> Vec<Result<Answer, ClientError>> {
        self.outcomes.into_iter().flatten().collect()
    }
}

/// The keys of a call. `None`: it may touch any key.
fn keys_of<'a>(words: &'a [&'a [u8]], topology: &Topology) -> Option<Vec<&'a [u8]>> {
    let mut keys = Vec::new();
    for words in transaction(words).unwrap_or_else(|| vec![words]) {
        let before = keys.len();
        keys.extend(topology.commands.as_ref()?.find(words)?.keys(words));
        if keys.len() == before {
            return None;
        }
    }
    Some(keys)
}

fn root(parents: &mut [usize], mut at: usize) -> usize {
    while parents[at] != at {
        parents[at] = parents[parents[at]];
        at = parents[at];
    }
    at
}

/// Joins the calls that share keys, by union-find. A call gets the number of its group if the group has several calls and a write.
fn dependent_groups(commands: &[Command<'_>], topology: &Topology, seed: Seeded) -> Vec<Option<usize>> {
    let mut calls = Vec::new();
    for (index, command) in commands.iter().enumerate() {
        let Some(words) = words_of(command) else { continue };
        let database = if let Command::Call(call) = command { Some(call.database) } else { None };
        // The table lacks the commands of conflict policies. Their key is the second word.
        let is_unlisted = topology.commands.as_ref().is_none_or(|table| table.find(words).is_none()) && transaction(words).is_none();
        let keys = if is_unlisted { command.key().map(|key| vec![key]) } else { keys_of(words, topology) };
        calls.push((index, database, keys));
    }
    let fully_ordered: Set<_> = calls.iter().filter(|(_, _, keys)| keys.is_none()).map(|(_, database, _)| *database).collect();
    let (mut parents, mut first_users): (Vec<usize>, _) = ((0..commands.len()).collect(), Map::with_hasher(seed));
    for (index, database, keys) in &calls {
        for key in keys.as_deref().filter(|_| !fully_ordered.contains(database)).unwrap_or(&[b""]) {
            let own = root(&mut parents, *index);
            parents[own] = root(&mut parents, *first_users.entry((*database, *key)).or_insert(*index));
        }
    }
    let mut groups = vec![(0, false); commands.len()];
    for (index, ..) in &calls {
        let (size, writes) = &mut groups[root(&mut parents, *index)];
        *size += 1;
        *writes |= !Facts::of(&commands[*index], topology).only_reads;
    }
    (0..commands.len()).map(|index| Some(root(&mut parents, index)).filter(|group| matches!(groups[*group], (2.., true)))).collect()
}
