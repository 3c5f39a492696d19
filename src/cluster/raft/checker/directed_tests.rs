//! Schedules that are written step by step: one for each planted bug, and some that few seeds reach. The checker judges them.
//!
//! Each begins with the voters A, B and C. A leads, and all have its first entry. A step names the nodes that hear each other; the first
//! of them acts. All other messages are lost.

use super::wipe::WIPED;
use super::{Body, Planted, Theme, World, id};
use ringkv_base::prng::{Prng, seeds};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const E: usize = WIPED;
const ALL: &[usize] = &[A, B, C, D, E];

type Script = fn(&mut World) -> &mut World;

impl World {
    fn then(&mut self, action: fn(&mut World, usize), at: usize) -> &mut World {
        action(self, at);
        self
    }

    /// Flushes logs and delivers messages in order, until there are none or `is_done`.
    fn talk_until(&mut self, nodes: &[usize], is_done: impl Fn(&World) -> bool) -> &mut World {
        while !is_done(self) && self.wrong.is_none() {
            nodes.iter().for_each(|at| self.flush(*at, true));
            self.net.retain(|(from, to, _)| [from, to].iter().all(|node| nodes.contains(&(**node as usize - 1))));
            if self.net.is_empty() {
                break;
            }
            let (from, to, message) = self.net.remove(0);
            self.deliver(from, to, message);
        }
        self
    }

    fn talk(&mut self, nodes: &[usize]) -> &mut World {
        self.talk_until(nodes, |_| false)
    }

    /// Stops when the follower has an entry in memory.
    fn replicate(&mut self, [leader, follower]: [usize; 2], index: u64) -> &mut World {
        self.talk_until(&[leader, follower], |world| world.nodes[follower].group.last().index == index)
    }

    fn lose(&mut self, is_lost: fn(&Body<u64>) -> bool) -> &mut World {
        self.net.retain(|(.., message)| !is_lost(&message.body));
        self
    }

    /// Wins the pre-vote. The requests for votes have not left yet.
    fn stand(&mut self, nodes: &[usize]) -> &mut World {
        let term = self.nodes[nodes[0]].group.term();
        self.then(World::usurp, nodes[0]).talk_until(nodes, |world| world.nodes[nodes[0]].group.term() > term)
    }

    /// Stops when the node leads. Its first try may only tell it the term.
    fn elect(&mut self, nodes: &[usize]) -> &mut World {
        let leads = |world: &World| world.nodes[nodes[0]].group.leads();
        self.then(World::usurp, nodes[0]).talk_until(nodes, leads).then(World::usurp, nodes[0]).talk_until(nodes, leads)
    }

    fn catch_up(&mut self, nodes: &[usize]) -> &mut World {
        self.talk(nodes);
        nodes.iter().for_each(|at| self.copy(*at));
        self.talk(nodes)
    }

    fn lead(&mut self, nodes: &[usize]) -> &mut World {
        self.elect(nodes).catch_up(nodes)
    }

    fn write(&mut self, nodes: &[usize]) -> &mut World {
        self.then(World::propose, nodes[0]).talk(nodes)
    }

    /// The leader drops its applied entries, so a follower that lacks them is sent `Install`.
    fn install(&mut self, nodes: &[usize]) -> &mut World {
        self.then(World::forget, nodes[0]).then(World::heartbeat, nodes[0]).lose(|body| !matches!(body, Body::Install { .. })).talk(nodes)
    }

    /// The node loses all that is not flushed, and starts again.
    fn reboot(&mut self, at: usize) -> &mut World {
        let node = &mut self.nodes[at];
        node.log.truncate((node.flushed + 1 - node.first) as usize);
        self.then(World::crash, at).then(World::restart, at)
    }

    fn name_successor(&mut self, to: usize) -> &mut World {
        let leader = &mut self.nodes[A];
        leader.group.hand_over(id(to), &mut leader.out).expect("the successor is a voter");
        self.then(World::settle, A)
    }

    fn name_owners(&mut self, owners: [usize; 3]) -> &mut World {
        self.owners.push(owners.map(id).into());
        self
    }

    /// One step towards the owners of an epoch: the first adds learners, and the second makes them voters.
    fn change(&mut self, epoch: usize, nodes: &[usize]) -> &mut World {
        self.become_owners(nodes[0], epoch);
        self.catch_up(nodes)
    }

    /// E takes the place of C.
    fn join(&mut self) -> &mut World {
        self.has_wipes = true;
        self.name_owners([A, B, E]).change(1, ALL).then(World::admit, A).then(World::heartbeat, A).talk(ALL).change(1, ALL)
    }

    fn lose_disk(&mut self) -> &mut World {
        self.wipe();
        self
    }
}

/// What the checker finds during a script, or while the group comes to rest after it.
fn verdict(seed: u64, script: Script, planted: Option<Planted>) -> Option<String> {
    let mut world = World::among(Prng::new(seed), vec![1, 2, 3], Theme::Any, planted);
    if script(world.lead(ALL)).wrong.is_none() {
        world.heal();
    }
    world.wrong
}

/// What the checker says of a bug, and the script that shows it.
fn case(bug: Planted) -> (&'static str, Script) {
    match bug {
        // Figure 8 of the paper.
        Planted::CountsOldTerm => ("entry 2 was Batch(1) and is Empty", |world| {
            world.write(&[A]).elect(&[C, B]).talk(&[C]);
            world.reboot(A).elect(&[A, B]).replicate([A, B], 2).lose(|_| true).talk(&[A, B]);
            world.reboot(C).lead(&[C, B])
        }),
        Planted::VotesBlindly => ("entry 2 was Batch(1) and is Empty", |world| world.stand(&[C, B]).write(&[A, B]).talk(&[C, B])),
        Planted::VotesTwice => ("2 and 3 lead term 2", |world| {
            world.reboot(A).stand(&[B, A]).stand(&[C, A]).talk_until(&[B, A], |world| world.nodes[B].group.leads()).talk(&[C, A])
        }),
        Planted::AcknowledgesEarly => ("2 acknowledged entry 2 in term 1 and lost it", |world| {
            world.then(World::propose, A).replicate([A, B], 2).then(World::keep_promises, B).reboot(B)
        }),
        Planted::IgnoresPrevious => ("entry 2 was Empty and is Batch(1)", |world| world.write(&[A]).lead(&[B, C]).write(&[B, A])),
        // C has two entries, and its acknowledgements are lost. B has the first of them.
        Planted::InstallClears => ("3 acknowledged entry 3 in term 1 and lost it", |world| {
            world.then(World::propose, A).then(World::propose, A).replicate([A, C], 3).talk(&[C]);
            world.then(World::heartbeat, A).replicate([A, B], 2).lose(|_| true).talk(&[A, B]).install(&[A, C])
        }),
        Planted::ResumesAfterHandOver => ("it freed its followers", |world| world.name_successor(B).then(World::heartbeat, A).write(&[A])),
        Planted::LearnerCounts => ("entry 2 was Members", |world| world.name_owners([A, B, D]).change(1, &[A, D]).lead(&[B, C])),
        Planted::LeavesJointEarly => {
            ("entry 3 was Members", |world| world.name_owners([A, D, E]).change(1, ALL).change(1, &[A, D, E]).lead(&[B, C]))
        }
        Planted::IgnoresEpoch => ("epoch 0 follow those of epoch 1", |world| world.name_owners([A, B, C]).change(1, ALL).change(0, ALL)),
        Planted::MissingDataCounts => ("3 leads term 2 and lacks data", |world| world.write(&[A, B]).install(&[A, C]).elect(&[C, B])),
        Planted::KilledVotes => ("was answered, and 3 leads term 2 without it", |world| {
            for at in [A, B] {
                world.turn(at, true);
                world.write_mark(at);
            }
            world.then(World::propose, A).replicate([A, B], 2).heal_early();
            world.reboot(B).lead(&[C, B])
        }),
        Planted::NewcomerVotes => ("entry 5 was Batch(1) and is Empty", |world| world.join().write(&[A, E]).lose_disk().lead(&[B, E])),
    }
}

#[test]
fn each_planted_bug_breaks_its_promise() {
    use Planted::*;
    let of_votes = [VotesBlindly, VotesTwice, KilledVotes, NewcomerVotes, ResumesAfterHandOver];
    let of_logs = [CountsOldTerm, AcknowledgesEarly, IgnoresPrevious, InstallClears, MissingDataCounts];
    for bug in of_votes.into_iter().chain(of_logs).chain([LearnerCounts, LeavesJointEarly, IgnoresEpoch]) {
        let (broken, script) = case(bug);
        for seed in seeds(1) {
            let found = [None, Some(bug)].map(|planted| verdict(seed, script, planted));
            assert!(matches!(&found, [None, Some(why)] if why.contains(broken)), "{bug:?}, seed {seed}: {found:?}");
        }
    }
}

#[test]
fn a_group_goes_on_whenever_a_joining_node_loses_its_disk() {
    let scripts: [Script; 3] = [
        // The leader hands over to it.
        |world| world.join().write(&[A, B]).name_successor(E).lose_disk(),
        // It leads, and only a learner has its last entry. A counts that learner as a voter.
        |world| world.join().name_owners([A, D, E]).change(2, ALL).change(2, &[A]).elect(&[E, B]).talk(&[E, D]).lose_disk(),
        // It leads. B lacks data that A does not know to be committed.
        |world| world.join().reboot(A).lead(&[E, A, B]).write(&[E, A]).install(&[E, B]).lose_disk(),
    ];
    for seed in seeds(1) {
        assert_eq!(scripts.map(|script| verdict(seed, script, None)), [None, None, None], "seed {seed}");
    }
}
