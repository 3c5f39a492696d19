//! Feeds the commands of a pipeline to a router, and collects their results.

use super::operation::{Facts, Owner, transaction, words_of};
use super::topology::Topology;
use super::{BYTES_MAX, Options, Router, Ticket};
use crate::answer::{Answer, ClientError};
use crate::request::Outcome;
use ringkv_base::map::{Map, Seeded, Set};
use ringkv_base::record::NamespaceId;
use ringkv_base::time::Mono;
use ringkv_wire::command::Command;

/// Open commands of one pipeline. That fills several connections, so a slow core does not stop the others at once.
const OPEN_MAX: usize = 8192;

/// A pipeline under way. A driver calls `feed` and `take` until `is_done`.
///
/// Commands that share a key take effect in their order. A call without keys is ordered with all calls of its database.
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
        let groups = dependent_groups(&commands, router.namespace_of(&options), &router.topology, Seeded(router.prng.next_u64()));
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

/// One key of a command: the command's index, its database unless that is the namespace, and the key. No key stands for all.
type Use<'a> = (usize, Option<u32>, Option<&'a [u8]>);

fn uses<'a>(commands: &'a [Command<'_>], namespace: NamespaceId, topology: &Topology) -> Vec<Use<'a>> {
    let mut uses = Vec::with_capacity(commands.len());
    let alias = topology.routes.as_ref().and_then(|routes| routes.namespace(namespace)?.database).map(u32::from);
    // The table lacks the commands of conflict policies. Their key is the second word.
    let is_listed =
        |words: &&[&[u8]]| topology.commands.as_ref().is_none_or(|table| table.find(words).is_some()) || transaction(words).is_some();
    for (index, command) in commands.iter().enumerate() {
        let database = if let Command::Call(call) = command { Some(call.database).filter(|it| Some(*it) != alias) } else { None };
        let mut add = |key| uses.push((index, database, key));
        match (command, words_of(command).filter(is_listed).map(|words| keys_of(words, topology))) {
            (_, Some(Some(keys))) => keys.into_iter().map(Some).for_each(add),
            (_, Some(None)) | (Command::Call(_), _) => add(None),
            (Command::MultiGet { keys }, _) => keys.iter().copied().map(Some).for_each(add),
            (Command::MultiPut(multi), _) => multi.items.iter().map(|item| Some(item.key)).for_each(add),
            _ if command.row().has_keys => add(command.key()),
            _ => {}
        }
    }
    uses
}

/// Joins the commands that share keys, by union-find. A command gets the number of its group if that has several commands and a write.
fn dependent_groups(commands: &[Command<'_>], namespace: NamespaceId, topology: &Topology, seed: Seeded) -> Vec<Option<usize>> {
    if commands.len() < 2 || !commands.iter().any(Command::may_write) {
        return vec![None; commands.len()];
    }
    let uses = uses(commands, namespace, topology);
    let fully_ordered: Set<_> = uses.iter().filter(|(.., key)| key.is_none()).map(|(_, database, _)| *database).collect();
    let (mut parents, mut first_users) = (Vec::from_iter(0..commands.len()), Map::with_capacity_and_hasher(uses.len(), seed));
    for (index, database, key) in uses {
        let (own, key) = (root(&mut parents, index), key.filter(|_| !fully_ordered.contains(&database)));
        parents[own] = root(&mut parents, *first_users.entry((database, key)).or_insert(index));
    }
    let mut groups = vec![(0, false); commands.len()];
    for (index, command) in commands.iter().enumerate() {
        let (size, writes) = &mut groups[root(&mut parents, index)];
        *size += 1;
        *writes |= !Facts::of(command, topology).only_reads;
    }
    (0..commands.len()).map(|index| Some(root(&mut parents, index)).filter(|group| matches!(groups[*group], (2.., true)))).collect()
}
