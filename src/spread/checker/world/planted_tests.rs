//! A script for each planted bug. It begins with keys on all three partitions and all lines open. After each step the scheduler does all
//! that can be done, so its order does not matter. At the end all stalls are over, and the checker judges the run.

use super::{Attempt, Bug, Choices, Command, KEYS, Operation, PARTITIONS, ToHost, Violation, World};
use crate::PartitionId;
use crate::map::{Kind, Layout, PLACES, Rule};
use crate::plant::Planted::*;
use Step::*;
use ringkv_base::prng::seeds;

/// Several times what the scheduler needs to come to rest.
const STEPS_TO_REST: usize = 4_000;
const SPREAD: &[PartitionId] = &[0, 1, 2];
/// Partitions 1 and 2 begin to swap their keys.
const SWAP: Step = Move(&[0, 2, 1]);
/// The index of the deposed leader.
const DEPOSED: usize = PARTITIONS;

#[derive(Clone, Copy)]
enum Step {
    /// A command at a leader, with one key of each of these partitions.
    Write(usize, &'static [PartitionId]),
    Read(usize, &'static [PartitionId]),
    Scan,
    /// Begins a move to these partitions, or ends it.
    Move(&'static [PartitionId]),
    Turn,
    /// A source moves its keys of so many places.
    Give(usize, u64),
    /// The command looks at the map, and then stalls.
    Slow(&'static Step),
    /// A log decides nothing until `Resume`.
    Stall(usize),
    Resume(usize),
    /// A coordinator's messages on its present line to a host wait until `Pass`.
    Hold(usize, usize),
    Pass(usize, usize),
    Break(usize, usize),
    Close(usize, usize),
    /// A leader stops, and its undecided log is lost.
    Crash(usize),
    /// A leader runs on beside a successor that has its whole log.
    Depose(usize),
    /// A coordinator believes in the deposed leader, which keeps its lease.
    Mislead(usize),
}

fn case(bug: Bug) -> (Violation, &'static [Step]) {
    use Bug::*;
    use Violation::*;
    /// Two writes of one key of partition 1.
    const CROSSING: Step = Write(0, &[1]);
    const LOCAL: Step = Write(1, &[1]);
    match bug {
        AlwaysWaits | PatientAtSeveral => (NeverEnds, &[Hold(0, 1), Write(0, &[0, 1]), Write(1, &[0, 1])]),
        GetPassesLock => (NotSerializable, &[Stall(0), CROSSING, Hold(0, 1), Resume(0), Read(1, &[1])]),
        UnlocksAtSeveral => (NotSerializable, &[Hold(0, 2), Read(0, &[1, 2]), Write(1, &[1, 2])]),
        NoNote => (NotExactlyOnce, &[Stall(1), LOCAL, Depose(1)]),
        NoLease => (NotSerializable, &[Depose(1), LOCAL, Read(DEPOSED, &[1, 1])]),
        UnlocksAtBreak | LockEpochs(SettlesEarly) => (NotExactlyOnce, &[Stall(0), CROSSING, Break(0, 1), LOCAL]),
        ForgetsRowNumber => (NotExactlyOnce, &[CROSSING, Crash(0), CROSSING]),
        NeverCalls => (NeverEnds, &[Stall(1), Close(0, 1), Crash(1)]),
        ChecksOwnerEarly => (MisplacedKey, &[SWAP, Hold(1, 2), Give(1, PLACES), CROSSING]),
        ScansOldPartitions => {
            (MisplacedKey, &[Move(&[0, 1]), Give(2, PLACES), Move(&[0, 1]), Slow(&Scan), Move(SPREAD), Give(0, PLACES), Give(1, PLACES)])
        }
        ReplacesMap => (MisplacedKey, &[SWAP, Give(1, PLACES), Give(2, PLACES)]),
        StepsByOldMap => (MisplacedKey, &[SWAP, Slow(&Give(1, PLACES)), Turn]),
        TurnsUnlocked => (MisplacedKey, &[SWAP, Give(1, 2), Stall(0), Turn, Give(1, PLACES)]),
        LockEpochs(ShowsUndecided) => (NotExactlyOnce, &[Stall(1), LOCAL, CROSSING, Crash(1)]),
        LockEpochs(GuestNotLogged) => {
            (NotExactlyOnce, &[Close(0, 1), Stall(1), Hold(0, 2), Write(0, &[1, 2]), Stall(0), Pass(0, 2), Crash(1), LOCAL])
        }
        LockEpochs(DeliversUndecided) => (NotExactlyOnce, &[Stall(0), CROSSING, Crash(0), CROSSING]),
        LockEpochs(NoMark) => (NotExactlyOnce, &[Stall(1), CROSSING, LOCAL, Break(0, 1)]),
        LockEpochs(AcknowledgesEarly) => (NotExactlyOnce, &[Stall(1), CROSSING, Crash(1)]),
        LockEpochs(KeepsRunning) => (NotExactlyOnce, &[Hold(0, 2), Write(0, &[1, 2]), Break(0, 1), LOCAL]),
        LockEpochs(OldLineTaken) => (NeverEnds, &[Stall(0), Break(0, 1), Hold(0, 1), Resume(0), Break(0, 1), Pass(0, 1), CROSSING]),
        LockEpochs(NoFence) => (NotExactlyOnce, &[Depose(1), LOCAL, Mislead(0), Break(0, 1), CROSSING]),
        LockEpochs(ServesUnsettled) => (NotExactlyOnce, &[Stall(0), CROSSING, Crash(1), LOCAL]),
    }
}

fn spread_over(partitions: &[PartitionId]) -> Layout {
    Layout::plain(0).with_rule(Rule { kind: Kind::Spread, prefix: Vec::new() }, partitions.into()).expect("the rule is within all bounds")
}

impl World {
    fn begin(&mut self, at: usize, operation: Operation) {
        let (name, partition) = (self.context.commands.len(), self.nodes[at].leader.partition);
        self.context.commands.push(Command { operation, partition, after: self.answered, answer: None });
        self.nodes[at].attempts.push(Attempt::new(name, &mut self.context));
    }

    fn take(&mut self, step: Step) {
        let key = |host| KEYS.iter().position(|key| spread_over(SPREAD).owner(key) == host).expect("each partition has a key");
        let of = |hosts: &[_], writes| Operation::Keys { keys: hosts.iter().copied().map(key).collect(), writes, is_script: false };
        let choices = self.context.choices.as_mut().expect("the run has a script");
        match step {
            Move(partitions) => choices.layout = spread_over(partitions),
            Turn => choices.turns = true,
            Give(_, places) => choices.step = places / 2,
            _ => {}
        }
        match step {
            Write(at, hosts) => self.begin(at, of(hosts, hosts.len())),
            Read(at, hosts) => self.begin(at, of(hosts, 0)),
            Scan => self.begin(0, Operation::Scan { range: 0..PLACES, stops_local: true }),
            Move(_) | Turn => self.begin(0, Operation::Move),
            Give(source, _) => self.begin(source, Operation::Step),
            Slow(command) => {
                self.take(*command);
                let at = self.context.commands.last().expect("the step is a command").partition;
                self.advance(at);
                self.nodes[at].attempts[0].stalled_until = u64::MAX;
            }
            Stall(at) => self.nodes[at].stalled_until = u64::MAX,
            Resume(at) => self.nodes[at].stalled_until = 0,
            Hold(from, to) | Pass(from, to) | Break(from, to) => {
                for wire in self.context.wires.iter_mut().filter(|wire| (wire.coordinator, wire.host) == (from, to)) {
                    match step {
                        Hold(..) => wire.stalled_until = u64::MAX,
                        Pass(..) => wire.stalled_until = 0,
                        _ => wire.is_broken = true,
                    }
                }
            }
            Close(from, to) => {
                assert!(self.nodes[from].leader.lines[to].close());
                self.nodes[from].leader.send(to, ToHost::Close, &mut self.context);
            }
            Crash(at) => {
                self.depose_at(at, self.nodes[at].leader.log.decided);
                self.nodes.truncate(PARTITIONS);
            }
            Depose(at) => {
                self.depose_at(at, self.nodes[at].leader.log.last());
                self.nodes[DEPOSED].stops_at = u64::MAX;
            }
            Mislead(at) => {
                let host = self.nodes[DEPOSED].leader.partition;
                self.nodes[at].known_terms[host] = self.nodes[DEPOSED].leader.term;
                (self.mix.chances_per_news, self.context.leases_end) = (u64::MAX, false);
            }
        }
    }
}

fn verdict(seed: u64, script: &[Step], bug: Option<Bug>) -> Result<(), Violation> {
    let mut world = World::new(seed, bug, Some(Choices { layout: spread_over(SPREAD), step: PLACES, turns: false }));
    (world.faults_left, world.mix.commands, world.mix.chances_per_news, world.context.leases_end) = (0, 0, 1, true);
    world.nodes.iter_mut().flat_map(|node| &mut node.leader.lines).for_each(|line| line.want());
    (0..STEPS_TO_REST).for_each(|_| world.step());
    for step in script {
        world.take(*step);
        (0..STEPS_TO_REST).for_each(|_| world.step());
    }
    world.nodes.truncate(PARTITIONS);
    world.context.wires.iter_mut().for_each(|wire| wire.stalled_until = 0);
    for node in &mut world.nodes {
        node.stalled_until = 0;
        node.attempts.iter_mut().for_each(|attempt| attempt.stalled_until = 0);
    }
    // Clients now repeat the commands that have no answer.
    world.mix.commands = world.context.commands.len();
    world.run()
}

#[test]
fn each_planted_bug_breaks_its_promise() {
    use Bug::*;
    let of_commands =
        [AlwaysWaits, PatientAtSeveral, GetPassesLock, NoNote, NoLease, UnlocksAtBreak, ForgetsRowNumber, NeverCalls, UnlocksAtSeveral];
    let of_moves = [ChecksOwnerEarly, ScansOldPartitions, ReplacesMap, StepsByOldMap, TurnsUnlocked];
    let of_hosts = [ShowsUndecided, GuestNotLogged, NoMark, AcknowledgesEarly, OldLineTaken, ServesUnsettled].map(LockEpochs);
    let of_coordinators = [DeliversUndecided, SettlesEarly, KeepsRunning, NoFence].map(LockEpochs);
    for bug in [&of_commands[..], &of_moves, &of_hosts, &of_coordinators].concat() {
        let (broken, script) = case(bug);
        for seed in seeds(1) {
            assert_eq!([None, Some(bug)].map(|bug| verdict(seed, script, bug)), [Ok(()), Err(broken)], "{bug:?}, seed {seed}");
        }
    }
}
