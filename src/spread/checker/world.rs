//! One run: the clients, the network, the faults, and a scheduler that picks one small step at a time.

mod planted_tests;

use super::commands::{Attempt, next_layout};
use super::history::{self, Command, Operation};
use super::leader::{Leader, ToCoordinator, ToHost};
use super::log::State;
use super::{Bug, KEYS, Key, PARTITIONS, Violation};
use crate::PartitionId;
use crate::line::{Fence, LineId};
use crate::map::{KeyMap, Layout, PLACES};
use ringkv_base::prng::Prng;
use std::collections::{BTreeMap, VecDeque};

const COMMANDS: usize = 48;
const FAULTS_MAX: u64 = 60;
const DEPOSED_MAX: usize = 3;
const STALL_STEPS_MAX: u64 = 1000;
/// A run that takes more steps than this counts as stuck.
const STEPS_MAX: u64 = 200_000;

const _: () = assert!(COMMANDS <= 64, "a set of commands is one u64");

/// The messages in flight on one line.
pub(super) struct Wire {
    coordinator: usize,
    host: usize,
    fence: Fence,
    pub(super) to_host: VecDeque<ToHost>,
    pub(super) to_coordinator: VecDeque<ToCoordinator>,
    /// A broken wire takes no more messages. Each end learns of it after the last one that it gets.
    is_broken: bool,
    /// Until which step nothing reaches the host.
    stalled_until: u64,
}

impl Wire {
    pub(super) fn new(coordinator: usize, host: usize, fence: Fence) -> Wire {
        Wire { coordinator, host, fence, to_host: VecDeque::new(), to_coordinator: VecDeque::new(), is_broken: false, stalled_until: 0 }
    }
}

/// What a script chooses for the moves of its run. Such a run has no random stalls.
pub(super) struct Choices {
    pub(super) layout: Layout,
    pub(super) step: u64,
    pub(super) turns: bool,
}

/// Everything outside the leaders.
pub(super) struct Context {
    pub(super) prng: Prng,
    pub(super) now: u64,
    pub(super) tries: u64,
    pub(super) bug: Option<Bug>,
    pub(super) choices: Option<Choices>,
    /// Whether a deposed leader loses its lease.
    pub(super) leases_end: bool,
    pub(super) commands: Vec<Command>,
    pub(super) counts: BTreeMap<&'static str, u64>,
    pub(super) violation: Option<Violation>,
    wires: Vec<Wire>,
}

impl Context {
    pub(super) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_insert(0) += 1;
    }

    /// Whether something rare happens. Under a script it never does.
    pub(super) fn happens(&mut self, one_in: u64) -> bool {
        self.choices.is_none() && self.prng.one_in(one_in)
    }

    pub(super) fn index(&mut self, len: usize) -> usize {
        self.prng.below(len as u64) as usize
    }

    /// Adds a wire, and breaks the same leader's earlier one to that host.
    pub(super) fn connect(&mut self, mut new: Wire) {
        for old in &mut self.wires {
            old.is_broken |= (old.coordinator, old.host, old.fence.line.term) == (new.coordinator, new.host, new.fence.line.term);
        }
        if self.happens(10) {
            new.stalled_until = self.stall();
        }
        self.wires.push(new);
    }

    pub(super) fn wire(&mut self, coordinator: usize, host: usize, line: Option<LineId>) -> Option<&mut Wire> {
        self.wires
            .iter_mut()
            .find(|wire| !wire.is_broken && (wire.coordinator, wire.host, Some(wire.fence.line)) == (coordinator, host, line))
    }

    /// The step at which a stall ends that begins now.
    pub(super) fn stall(&mut self) -> u64 {
        self.now + self.prng.below(STALL_STEPS_MAX)
    }
}

struct Node {
    leader: Leader,
    attempts: Vec<Attempt>,
    /// Until which step its log decides nothing.
    stalled_until: u64,
    /// The step at which a deposed leader stops.
    stops_at: u64,
    /// Whether it is deposed when the stall ends.
    is_failing: bool,
    /// The term of each partition's leader, as it was last told. That may be wrong for a long time.
    known_terms: [u64; PARTITIONS],
}

impl Node {
    fn new(leader: Leader) -> Node {
        Node { leader, attempts: Vec::new(), stalled_until: 0, stops_at: u64::MAX, is_failing: false, known_terms: [0; PARTITIONS] }
    }
}

#[derive(Clone, Copy)]
enum Fault {
    /// All leaders stop at once, as on a lone node.
    PowerCut,
    LostLeader,
    StalledLog,
    StalledLine,
    BrokenLine,
}

/// Each run has its own mix of commands and faults. One even mix would hardly ever reach some states.
struct Mix {
    /// With 0, clients neither send nor repeat anything.
    commands: usize,
    clients: usize,
    /// The keys that commands name.
    keys: Vec<Key>,
    commands_per_scan: u64,
    read_percent: u64,
    faults: Vec<Fault>,
    steps_per_fault: u64,
    /// The mean number of chances that an idle line lets pass before it closes.
    chances_per_close: u64,
    /// The same before a leader believes in another leader of a host.
    chances_per_news: u64,
}

impl Mix {
    fn new(prng: &mut Prng) -> Mix {
        let mut faults = vec![Fault::LostLeader];
        for (fault, weights) in
            [(Fault::PowerCut, [0, 0, 1]), (Fault::StalledLog, [0, 1, 2]), (Fault::StalledLine, [0, 1, 3]), (Fault::BrokenLine, [0, 2, 8])]
        {
            faults.extend(std::iter::repeat_n(fault, weights[prng.below(3) as usize]));
        }
        let mut keys: Vec<Key> = (0..KEYS.len()).collect();
        keys.sort_by_cached_key(|_| prng.next_u64());
        keys.truncate(prng.between(3, 10) as usize);
        Mix {
            commands: COMMANDS,
            clients: prng.between(2, 9) as usize,
            keys,
            commands_per_scan: 2 << prng.below(5),
            read_percent: prng.between(10, 80),
            faults,
            steps_per_fault: 100 << prng.below(5),
            chances_per_close: 8 << prng.below(7),
            chances_per_news: 1 << prng.below(5),
        }
    }
}

pub(super) struct World {
    pub(super) context: Context,
    /// The present leaders by partition, and then the deposed ones.
    nodes: Vec<Node>,
    mix: Mix,
    /// A bit for each answered command.
    answered: u64,
    faults_left: u64,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<Bug>, choices: Option<Choices>) -> World {
        let mut context = Context {
            prng: Prng::new(seed),
            now: 0,
            tries: 0,
            bug,
            choices,
            leases_end: seed % 4 != 3,
            commands: Vec::new(),
            counts: BTreeMap::new(),
            violation: None,
            wires: Vec::new(),
        };
        let begun = KeyMap::plain(0).begin(next_layout(&Layout::plain(0), &mut context));
        let map = if begun.is_moving() { begun.advanced(PLACES) } else { begun };
        World {
            nodes: (0..PARTITIONS).map(|at| Node::new(Leader::new(at, 1, State::new(at, map.clone()), &context))).collect(),
            mix: Mix::new(&mut context.prng),
            answered: 0,
            faults_left: context.prng.below(FAULTS_MAX),
            context,
        }
    }

    pub(super) fn run(&mut self) -> Result<(), Violation> {
        let is_idle = |node: &Node| node.attempts.is_empty() && node.leader.is_idle();
        while (self.answered.count_ones() as usize) < self.mix.commands || self.nodes.len() > PARTITIONS || !self.nodes.iter().all(is_idle)
        {
            self.step();
            if let Some(violation) = self.context.violation {
                return Err(violation);
            }
            if self.context.now == STEPS_MAX {
                return Err(Violation::NeverEnds);
            }
        }
        let states: Vec<&State> = self.nodes.iter().map(|node| &node.leader.log.state).collect();
        let map = states.iter().fold(KeyMap::plain(0), |map, state| map.merged(&state.map));
        let owner = |key: Key| usize::from(map.owner(KEYS[key]));
        for (partition, state) in states.iter().enumerate() {
            let is_right = |key: Key| [state.values[key].is_some(), state.owner(key) == partition] == [owner(key) == partition; 2];
            if state.map.epoch != map.epoch || !(0..KEYS.len()).all(is_right) {
                return Err(Violation::MisplacedKey);
            }
        }
        let values: Vec<_> = (0..KEYS.len()).filter_map(|key| states[owner(key)].values[key].clone()).collect();
        history::check(&self.context.commands, &values)
    }

    fn step(&mut self) {
        self.context.now += 1;
        if self.faults_left > 0 && self.context.prng.one_in(self.mix.steps_per_fault) {
            self.faults_left -= 1;
            return self.fault();
        }
        let at = self.context.index(self.nodes.len());
        let node = &mut self.nodes[at];
        match self.context.index(16) {
            _ if node.stops_at <= self.context.now => drop(self.nodes.swap_remove(at)),
            0 if node.leader.is_deposed || self.context.now < node.stalled_until => {}
            0 if node.is_failing => self.depose(at),
            0 => node.leader.log.decide_one(),
            1 if self.mix.commands == 0 => {}
            1 => self.submit(at),
            2..=3 => node.leader.serve(&mut self.context),
            4..=6 => self.advance(at),
            7..=9 => self.tend(at),
            _ => self.carry(),
        }
    }

    /// A client sends a new command to this leader, or repeats one.
    fn submit(&mut self, at: usize) {
        let partition = self.nodes[at].leader.partition;
        let begun = self.context.commands.len();
        if begun < self.mix.commands && begun - (self.answered.count_ones() as usize) < self.mix.clients {
            let operation = self.operation(at);
            self.context.commands.push(Command { operation, partition, after: self.answered, answer: None });
        }
        let attempts = &mut self.nodes[at].attempts;
        let commands = &self.context.commands;
        let mut open = (0..commands.len()).filter(|name| commands[*name].answer.is_none() && commands[*name].partition == partition);
        if let Some(name) = open.rfind(|name| attempts.iter().all(|attempt| attempt.name != *name)) {
            attempts.push(Attempt::new(name, &mut self.context));
        }
    }

    fn operation(&mut self, at: usize) -> Operation {
        let leader = &self.nodes[at].leader;
        let context = &mut self.context;
        let is_moving = context.commands.iter().any(|command| command.answer.is_none() && matches!(command.operation, Operation::Move));
        if leader.map().open_sources().any(|(source, _)| usize::from(source) == leader.partition) && context.prng.one_in(2) {
            return Operation::Step;
        }
        if leader.partition == 0 && !is_moving && context.prng.one_in(2) {
            return Operation::Move;
        }
        if context.leases_end && context.prng.one_in(self.mix.commands_per_scan) {
            let start = context.prng.below(PLACES / 2);
            return Operation::Scan { range: start..start + PLACES / 2, stops_local: context.prng.one_in(2) };
        }
        let mut keys = self.mix.keys.clone();
        keys.sort_by_cached_key(|_| context.prng.next_u64());
        if context.prng.one_in(2) {
            keys.sort_by_key(|key| leader.log.state.owner(*key) != leader.partition);
            keys.truncate(1);
        }
        keys.truncate(2 + context.index(3));
        let writes =
            if context.leases_end && context.prng.below(100) < self.mix.read_percent { 0 } else { keys.len().min(1 + context.index(5)) };
        Operation::Keys { keys, writes, is_script: context.prng.one_in(3) }
    }

    fn advance(&mut self, at: usize) {
        let Node { leader, attempts, .. } = &mut self.nodes[at];
        for (host, owner, reply) in std::mem::take(&mut leader.replies) {
            if let Some(attempt) = attempts.iter_mut().find(|attempt| attempt.is_of(owner)) {
                attempt.hear(host, reply, leader, &mut self.context);
            }
        }
        if attempts.is_empty() || !leader.guests.is_serving() {
            return;
        }
        let index = self.context.index(attempts.len());
        if let Some(answer) = attempts[index].advance(leader, &mut self.context) {
            let name = attempts.swap_remove(index).name;
            self.context.commands[name].answer.get_or_insert(answer);
            self.answered |= 1 << name;
        }
    }

    /// A leader hears of another one, which may be deposed and may call it.
    fn tend(&mut self, at: usize) {
        let partition = self.nodes[at].leader.partition;
        let other = &self.nodes[self.context.index(self.nodes.len())].leader;
        let Leader { partition: host, term, .. } = *other;
        if host == partition {
            return;
        }
        if other.guests.missing().any(|guest| usize::from(guest) == partition) && !self.context.has(Bug::NeverCalls) {
            self.nodes[at].leader.lines[host].want();
        }
        let known = self.nodes[at].known_terms[host];
        let is_running = self.nodes.iter().any(|node| (node.leader.partition, node.leader.term) == (host, known));
        let Node { leader, attempts, known_terms, .. } = &mut self.nodes[at];
        if !is_running || self.context.prng.one_in(self.mix.chances_per_news) {
            known_terms[host] = term;
        }
        leader.tend(host, known_terms[host], &mut self.context);
        let may_close = self.faults_left > 0
            && self.context.prng.one_in(self.mix.chances_per_close)
            && !attempts.iter().any(|attempt| attempt.uses(host));
        if may_close && leader.lines[host].close() {
            self.context.count("closed line");
            leader.send(host, ToHost::Close, &mut self.context);
        }
    }

    /// Delivers one message, or the news that a line is broken.
    fn carry(&mut self) {
        let context = &mut self.context;
        if context.wires.is_empty() {
            return;
        }
        let index = context.index(context.wires.len());
        let wire = &mut context.wires[index];
        let Wire { coordinator, host, fence: Fence { line, host_term }, .. } = *wire;
        let find = |partition, term| self.nodes.iter().position(|node| (node.leader.partition, node.leader.term) == (partition, term));
        let from = find(coordinator, line.term);
        let to = find(host, host_term);
        wire.is_broken |= from.is_none() || to.is_none();
        if context.prng.one_in(3) {
            match (from, wire.to_coordinator.pop_front()) {
                (Some(from), Some(message)) => self.nodes[from].leader.hear_host(host, message),
                (Some(from), None) if wire.is_broken => self.nodes[from].leader.lines[host].broke(line),
                _ => {}
            }
        } else if wire.stalled_until <= context.now {
            match (to, wire.to_host.pop_front()) {
                (Some(to), Some(message)) => self.nodes[to].leader.hear_coordinator(coordinator, line, message, context),
                (_, None) if wire.is_broken => {
                    if let Some(to) = to {
                        self.nodes[to].leader.lose_coordinator(coordinator as PartitionId, line, context);
                    }
                    if from.is_none() || context.prng.one_in(2) {
                        context.wires.swap_remove(index);
                        if let Some(from) = from {
                            self.nodes[from].leader.lines[host].broke(line);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    fn fault(&mut self) {
        let context = &mut self.context;
        let partition = context.index(PARTITIONS);
        let until = context.stall();
        match self.mix.faults[context.index(self.mix.faults.len())] {
            Fault::PowerCut => {
                for partition in 0..PARTITIONS {
                    self.depose(partition);
                }
                self.nodes.truncate(PARTITIONS);
            }
            Fault::LostLeader => {
                self.nodes[partition].is_failing = true;
                self.nodes[partition].stalled_until = if context.prng.one_in(2) { until } else { 0 };
            }
            Fault::StalledLog => self.nodes[partition].stalled_until = until,
            _ if context.wires.is_empty() => {}
            fault => {
                let index = context.index(context.wires.len());
                let wire = &mut context.wires[index];
                if matches!(fault, Fault::StalledLine) || context.prng.one_in(3) {
                    wire.stalled_until = until;
                }
                if matches!(fault, Fault::BrokenLine) {
                    wire.is_broken = true;
                    wire.to_host.truncate(context.prng.below(wire.to_host.len() as u64 + 2) as usize);
                    wire.to_coordinator.truncate(context.prng.below(3) as usize);
                    context.count("broken line");
                }
            }
        }
    }

    fn depose(&mut self, partition: usize) {
        let log = &self.nodes[partition].leader.log;
        let position = self.context.prng.between(log.decided, log.last() + 1);
        self.depose_at(partition, position);
    }

    /// The successor has the log up to `position`.
    fn depose_at(&mut self, partition: usize, position: u64) {
        self.context.count("lost leader");
        let Leader { log, term, .. } = &self.nodes[partition].leader;
        let state = log.state_at(position);
        let successor = Node::new(Leader::new(partition, term + 1, state, &self.context));
        let mut old = std::mem::replace(&mut self.nodes[partition], successor);
        old.leader.is_deposed = true;
        old.stops_at = self.context.now + (1 << self.context.prng.between(8, 15));
        self.nodes.push(old);
        if self.nodes.len() > PARTITIONS + DEPOSED_MAX {
            self.nodes.remove(PARTITIONS);
        }
    }
}
