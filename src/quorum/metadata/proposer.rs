//! Drives one Paxos proposal (`ringkv_cluster::topology::decide`) on core 0: sends its questions, and gathers the answers.

use crate::cluster::Cluster;
use ringkv_base::time::Mono;
use ringkv_cluster::topology::decide::{Answer, Ask, Effect, Outcome, Proposer};
use ringkv_io::Class;
use ringkv_io::executor::signal::{Signal, race};
use ringkv_peers::links::At;
use ringkv_wire::peer_moves::MoveMessage;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// How long another node may take to answer a question.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How often a proposal checks its timers.
pub(crate) const TICK: Duration = Duration::from_millis(10);

/// What is decided.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Topology,
    /// Only these acceptors are asked. The others are down, or their program would not understand the question.
    Namespaces(&'a [u64]),
}

/// Answers of acceptors to one proposal.
#[derive(Default)]
struct Inbox {
    answers: RefCell<VecDeque<(u64, Answer)>>,
    came: Signal,
}

/// Proposes to the acceptors that `value` follows the epoch.
pub(crate) async fn decide(cluster: &Rc<Cluster>, subject: Subject<'_>, among: (u64, Vec<u64>), value: Vec<u8>, deadline: Mono) -> Outcome {
    let (inbox, mut effects) = (Rc::new(Inbox::default()), Vec::new());
    let (epoch, nonce) = (among.0, cluster.io.random_u64());
    let mut proposer = Proposer::among(cluster.io.now(), (cluster.me, nonce), among, value, deadline, &mut effects);
    loop {
        for effect in effects.drain(..) {
            match (effect, subject) {
                (Effect::Ask { to, .. }, Subject::Namespaces(asked)) if !asked.contains(&to) => {}
                (Effect::Ask { to, ask }, _) => ask_acceptor(cluster, subject, to, ask, &inbox),
                (Effect::Correct { node }, Subject::Topology) => cluster.correct(node),
                (Effect::Correct { node }, Subject::Namespaces(_)) => drop(cluster.begin_comparing_namespaces(node)),
                (Effect::Over(outcome), _) => return outcome,
            }
        }
        race(inbox.came.wait(), cluster.io.sleep(TICK)).await;
        while let Some((node, answer)) = { inbox.answers.borrow_mut().pop_front() } {
            proposer.on_answer(cluster.io.now(), node, answer, cluster.io.random_u64(), &mut effects);
        }
        proposer.on_tick(cluster.io.now(), &mut effects);
        let known = match subject {
            Subject::Topology => cluster.epoch(),
            Subject::Namespaces(_) => cluster.namespaces_epoch(),
        };
        if known > epoch && !effects.iter().any(|effect| matches!(effect, Effect::Over(_))) {
            // This node has learned the decision in another way.
            return Outcome::Newer { node: cluster.me };
        }
    }
}

fn ask_acceptor(cluster: &Rc<Cluster>, subject: Subject<'_>, to: u64, ask: Ask, inbox: &Rc<Inbox>) {
    let (ours, inbox) = (cluster.clone(), inbox.clone());
    let is_topology = matches!(subject, Subject::Topology);
    drop(cluster.io.spawn(Class::Foreground, async move {
        let deadline = ours.io.now().plus(ANSWER_MAX);
        let question = MoveMessage::Decide(ask);
        let answer = if is_topology {
            ours.requests.ask_move(&ours, At { node: to, core: 0 }, &question, deadline).await
        } else {
            ours.ask_about_namespaces(to, &question, deadline).await
        };
        if let Some(MoveMessage::Decided(answer)) = answer {
            inbox.answers.borrow_mut().push_back((to, answer));
            inbox.came.raise();
        }
    }));
}
