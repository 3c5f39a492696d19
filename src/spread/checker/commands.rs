//! A command at its coordinator. Hosts lock and return stored values, the coordinator computes, and outbox rows carry the new values.
//!
//! A command asks several hosts at once. It is patient only if it holds nothing and asks one host. After `Die` it releases everything,
//! and asks the refusing host first and alone.

use super::history::{Answer, Operation};
use super::leader::{Leader, Reply, Request, ToHost};
use super::log::{Change, Row};
use super::world::Context;
use super::{Bug, KEYS, Key, Name, PARTITIONS};
use crate::PartitionId;
use crate::line::LineId;
use crate::locks::{Claim, Mode, Owner};
use crate::map::{KeyMap, Kind, Layout, PLACES, Rule, place_of};
use std::collections::BTreeMap;
use std::ops::Range;

/// What a command has at one partition. Its own partition needs no line.
#[derive(Default)]
struct Visit {
    line: Option<LineId>,
    is_awaited: bool,
    values: Answer,
}

/// One try of a command.
pub(super) struct Attempt {
    pub(super) name: Name,
    operation: Operation,
    owner: Owner,
    refused_by: Option<usize>,
    visits: BTreeMap<usize, Visit>,
    /// The map at the first step.
    map: Option<KeyMap>,
    range: Option<Range<u64>>,
    /// The answer waits until the coordinator's log is decided up to here.
    shown: u64,
    answer: Option<Answer>,
    pub(super) stalled_until: u64,
}

impl Attempt {
    pub(super) fn new(name: Name, context: &mut Context) -> Attempt {
        context.tries += 1;
        let command = &context.commands[name];
        let owner = Owner { age: name as u64, coordinator: command.partition as PartitionId, number: context.tries };
        let operation = command.operation.clone();
        Attempt {
            name,
            operation,
            owner,
            refused_by: None,
            visits: BTreeMap::new(),
            map: None,
            range: None,
            shown: 0,
            answer: None,
            stalled_until: 0,
        }
    }

    pub(super) fn uses(&self, host: usize) -> bool {
        self.visits.contains_key(&host)
    }

    /// Takes one step. Returns the answer when the client may have it.
    pub(super) fn advance(&mut self, leader: &mut Leader, context: &mut Context) -> Option<Answer> {
        if context.now < self.stalled_until {
            return None;
        }
        if self.visits.is_empty() && context.happens(40) {
            self.stalled_until = context.stall();
        }
        let is_lost = |(host, visit): (&usize, &Visit)| {
            let end = &leader.lines[*host];
            visit.line.is_some_and(|line| !end.keeps_locks_of(line) || (visit.is_awaited && end.current() != Some(line)))
        };
        if self.answer.is_some() {
            let progress = leader.progress(context);
            let skips_lease = context.has(Bug::NoLease) && self.map.is_some();
            return self.answer.take_if(|_| self.shown <= progress.decided && (progress.has_lease || skips_lease));
        } else if self.visits.iter().any(is_lost) {
            self.restart(leader, context);
        } else if self.map.is_none() {
            self.begin(leader, context);
        } else if self.visits.values().all(|visit| !visit.is_awaited) {
            let wanted = self.wanted(leader, context);
            if self.is_overtaken(leader, context) {
                self.restart(leader, context)
            } else if wanted.is_empty() {
                self.commit(leader, context)
            } else {
                self.ask(wanted, leader, context)
            }
        }
        None
    }

    /// Whether the move has changed since this step chose its range.
    fn is_overtaken(&self, leader: &Leader, context: &Context) -> bool {
        let position = |map: &KeyMap| (map.epoch, map.cursor_of(self.owner.coordinator));
        match self.operation {
            Operation::Move => self.map.as_ref().is_some_and(|map| map.epoch != leader.map().epoch),
            Operation::Step => !context.has(Bug::StepsByOldMap) && self.map.as_ref().map(position) != Some(position(&leader.map())),
            _ => false,
        }
    }

    /// The map that it commits.
    fn next_map(&self, leader: &Leader, context: &mut Context) -> Option<KeyMap> {
        let (range, map) = (self.range.as_ref()?, leader.map());
        let must_turn = context.choices.as_ref().is_some_and(|choices| choices.turns);
        Some(match self.operation {
            Operation::Step => {
                context.count("step of a source");
                self.map.as_ref()?.stepped(self.owner.coordinator, range.end)
            }
            _ if !map.is_moving() => {
                let begun = map.begin(next_layout(map.target(), context));
                if context.happens(4) { begun } else { begun.divided() }
            }
            _ if (range.end > PLACES || map.is_divided()) && (must_turn || context.happens(3)) => map.turned(),
            _ if map.is_divided() && map.open_sources().next().is_none() => {
                context.count("end of a divided move");
                map.advanced(PLACES)
            }
            _ if range.end > PLACES || map.is_divided() => map,
            _ => map.advanced(if map.is_undoing { range.start } else { range.end }),
        })
    }

    fn begin(&mut self, leader: &mut Leader, context: &mut Context) {
        let state = &leader.log.state;
        if let Some(answer) = state.notes.get(&self.name) {
            context.count("note");
            self.answer = Some(answer.clone());
            self.shown = leader.log.last();
            return;
        }
        match &self.operation {
            Operation::Keys { keys, .. } if keys.len() == 1 && state.owner(keys[0]) == leader.partition => {
                self.run_alone(keys[0], leader, context)
            }
            Operation::Keys { .. } => self.map = Some(state.map.clone()),
            Operation::Scan { range, .. } => {
                self.map = Some(state.map.clone());
                self.range = Some(range.clone());
            }
            Operation::Move | Operation::Step => {
                let map = leader.map();
                self.range = range_of(&self.operation, &map, self.owner.coordinator, context);
                self.answer = self.range.is_none().then(Vec::new);
                self.map = Some(map);
            }
        }
    }

    /// A command of one local key takes no lock.
    fn run_alone(&mut self, key: Key, leader: &mut Leader, context: &mut Context) {
        let writes = !self.operation.only_reads();
        if leader.locks.blocks(place_of(KEYS[key]), writes) && (writes || !context.has(Bug::GetPassesLock)) {
            return;
        }
        self.visits.entry(leader.partition).or_default().values.push((key, leader.read(key, context)));
        self.shown = leader.log.changed_at[key];
        self.commit(leader, context);
    }

    /// The partitions to ask next, each with its keys.
    fn wanted(&self, leader: &Leader, context: &Context) -> BTreeMap<usize, Vec<Key>> {
        let state = &leader.log.state;
        let routing = leader.map();
        let owner = |key: Key| usize::from(routing.owner(KEYS[key]));
        let mut wanted = BTreeMap::<usize, Vec<Key>>::new();
        let unvisited = |host| (!self.uses(host)).then_some((host, Vec::new()));
        match &self.operation {
            Operation::Keys { keys, .. } => {
                for key in keys {
                    if !self.visits.values().flat_map(|visit| &visit.values).any(|(known, _)| known == key) {
                        wanted.entry(owner(*key)).or_default().push(*key);
                    }
                }
            }
            Operation::Scan { .. } => {
                // The coordinator's map is right for the range only once it holds the lock at its own partition.
                let map = self.map.as_ref().filter(|_| context.has(Bug::ScansOldPartitions)).unwrap_or(&state.map);
                wanted.extend(map.partitions().into_iter().map(usize::from).chain([leader.partition]).filter_map(unvisited));
            }
            Operation::Move => wanted.extend((0..PARTITIONS).filter_map(unvisited)),
            Operation::Step if !self.uses(leader.partition) && self.refused_by.is_none() => wanted.extend(unvisited(leader.partition)),
            Operation::Step => {
                let targets = self.map.iter().flat_map(|map| map.targets_of(self.owner.coordinator)).map(usize::from);
                wanted.extend(targets.chain([leader.partition]).filter_map(unvisited));
            }
        }
        if let Some(first) = self.refused_by.and_then(|host| wanted.remove_entry(&host)) {
            return BTreeMap::from([first]);
        }
        if let Operation::Keys { keys, is_script: true, .. } = &self.operation
            && let Some(key) = keys.iter().find(|key| wanted.values().any(|missing| missing.contains(key)))
        {
            return BTreeMap::from([(owner(*key), vec![*key])]);
        }
        if self.is_last(&wanted) && wanted.len() == 2 && wanted.contains_key(&leader.partition) {
            wanted.retain(|host, _| *host == leader.partition);
        }
        wanted
    }

    /// Whether the command only reads, and has all of its keys with these.
    fn is_last(&self, wanted: &BTreeMap<usize, Vec<Key>>) -> bool {
        let has = |key: &Key| self.visits.values().flat_map(|visit| &visit.values).any(|(known, _)| known == key);
        let is_covered = |key: &Key| has(key) || wanted.values().any(|keys| keys.contains(key));
        self.operation.only_reads() && matches!(&self.operation, Operation::Keys { keys, .. } if keys.iter().all(is_covered))
    }

    fn ask(&mut self, wanted: BTreeMap<usize, Vec<Key>>, leader: &mut Leader, context: &mut Context) {
        if let Some(host) = wanted.keys().find(|host| **host != leader.partition && leader.lines[**host].current().is_none()) {
            return leader.lines[*host].want();
        }
        let is_patient = self.visits.is_empty() && (wanted.len() == 1 || context.has(Bug::PatientAtSeveral));
        let is_last = self.is_last(&wanted) && (wanted.len() == 1 || context.has(Bug::UnlocksAtSeveral));
        self.refused_by = None;
        for (host, keys) in wanted {
            let claim = Claim {
                mode: if self.operation.only_reads() { Mode::Shared } else { Mode::Exclusive },
                places: keys.iter().map(|key| place_of(KEYS[*key])).collect(),
                range: self.range.clone(),
                stops_local: !matches!(self.operation, Operation::Scan { stops_local: false, .. }),
            };
            let visit = self.visits.entry(host).or_default();
            visit.line = leader.lines[host].current();
            visit.is_awaited = true;
            leader.send(
                host,
                ToHost::Ask(Request { owner: self.owner, keys, claim, is_patient, is_last: is_last && host != leader.partition }),
                context,
            );
        }
    }

    pub(super) fn is_of(&self, owner: Owner) -> bool {
        self.owner == owner
    }

    pub(super) fn hear(&mut self, host: usize, reply: Reply, leader: &mut Leader, context: &mut Context) {
        match reply {
            Reply::Granted { values, shown, map } => {
                if let Some(map) = map {
                    leader.heard = leader.heard.merged(&map);
                }
                let visit = self.visits.get_mut(&host).expect("the host was asked");
                visit.is_awaited = false;
                visit.values.extend(values);
                if host == leader.partition {
                    self.shown = self.shown.max(shown);
                }
            }
            Reply::Die => {
                self.restart(leader, context);
                self.refused_by = Some(host);
            }
            Reply::NotOwner(map) => {
                leader.heard = leader.heard.merged(&map);
                self.restart(leader, context);
            }
        }
    }

    fn restart(&mut self, leader: &mut Leader, context: &mut Context) {
        self.release(leader, context);
        *self = Attempt::new(self.name, context);
    }

    /// Locks of a lost line are left to the next line.
    fn release(&mut self, leader: &mut Leader, context: &mut Context) {
        for (host, visit) in std::mem::take(&mut self.visits) {
            if visit.line == leader.lines[host].current() {
                leader.send(host, ToHost::Release(self.owner), context);
            }
        }
    }

    /// Logs the local writes, the note and all rows in one batch. A host with a row keeps its locks until the row arrives.
    fn commit(&mut self, leader: &mut Leader, context: &mut Context) {
        let answer: Answer = self.visits.values().flat_map(|visit| visit.values.clone()).collect();
        if !self.operation.only_reads() {
            let mut writes = self.writes(self.next_map(leader, context).as_ref(), context);
            let mut batch = std::mem::take(&mut writes[leader.partition]);
            let number = leader.log.state.last_row_number + if context.choices.is_some() { 1 } else { context.prng.between(1, 9) };
            self.shown = leader.log.last() + 1;
            for (host, writes) in writes.into_iter().enumerate().filter(|(_, writes)| !writes.is_empty()) {
                let row = Row { owner: self.owner, writes };
                leader.lines[host].outbox.push(number, self.shown, row.writes.len(), row.clone());
                batch.push(Change::Row { host, number, row });
                self.visits.remove(&host);
            }
            if !context.has(Bug::NoNote) {
                batch.push(Change::Note(self.name, answer.clone()));
            }
            leader.log.append(batch);
        }
        self.release(leader, context);
        self.answer = Some(answer);
    }

    fn writes(&self, new_map: Option<&KeyMap>, context: &mut Context) -> [Vec<Change>; PARTITIONS] {
        let mut writes: [Vec<Change>; PARTITIONS] = Default::default();
        let is_step = matches!(self.operation, Operation::Step);
        let source = usize::from(self.owner.coordinator);
        if new_map.is_some_and(|map| map.is_undoing) {
            context.count("undo");
        }
        for (host, visit) in &self.visits {
            writes[*host].extend(new_map.cloned().map(if context.has(Bug::ReplacesMap) { Change::MapUnmerged } else { Change::Map }));
            for (key, value) in &visit.values {
                let may_move = |map: &&KeyMap| !is_step || *host == source && usize::from(map.old.owner(KEYS[*key])) == source;
                let owner = new_map.filter(may_move).map_or(*host, |map| usize::from(map.owner(KEYS[*key])));
                if owner != *host {
                    context.count("moved key");
                    writes[*host].push(Change::Value(*key, None));
                    writes[owner].push(Change::Value(*key, Some(value.clone())));
                } else if self.operation.written().contains(key) {
                    writes[*host].push(Change::Value(*key, Some([&value[..], &[self.name]].concat())));
                }
            }
        }
        writes
    }
}

/// The places that a change of the map locks. None: the partition has no step to take.
fn range_of(operation: &Operation, map: &KeyMap, partition: PartitionId, context: &mut Context) -> Option<Range<u64>> {
    let step = context.choices.as_ref().map_or_else(|| context.prng.between(PLACES / 8, PLACES), |choices| choices.step);
    Some(match operation {
        Operation::Step => {
            map.open_sources().find(|(source, _)| *source == partition).map(|(_, from)| from..PLACES.min(from + 2 * step))?
        }
        _ if map.is_divided() && context.has(Bug::TurnsUnlocked) => 0..1,
        _ if !map.is_moving() || map.is_divided() || context.happens(5) => 0..PLACES + 1,
        _ if map.is_undoing => map.cursor.saturating_sub(step)..map.cursor,
        _ => map.cursor..PLACES.min(map.cursor + step),
    })
}

pub(super) fn next_layout(layout: &Layout, context: &mut Context) -> Layout {
    if let Some(choices) = &context.choices {
        return choices.layout.clone();
    }
    let (kind, prefix) = match context.index(8) {
        0 => (Kind::Home, ""),
        1 => (Kind::Spread, "rq:"),
        _ => (Kind::Spread, ""),
    };
    let mut partitions = if context.prng.one_in(2) { vec![0, 1, 2] } else { vec![0, 2, 1] };
    if context.prng.one_in(3) {
        partitions.pop();
    }
    layout.with_rule(Rule { kind, prefix: prefix.into() }, partitions).expect("the rule is within all bounds")
}
