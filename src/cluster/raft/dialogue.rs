//! The golden dialogue of a group (`raft_dialogue.txt`): an election, a batch, a leader that is lost and replaced, and a change of members.
//! Lines behind `>` are what a node does; the others are what happens to it.

use super::members::Members;
use super::message::{Body, Change, Data, EntryId, Message, NodeId, Record};
use super::recover::Start;
use super::seal::{Durable, Output, Promise, Sealed, Seq};
use super::{Group, leader::Progress};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::rc::Rc;

type Batch = &'static str;

#[derive(Default)]
struct Nodes {
    groups: BTreeMap<NodeId, Group<Batch>>,
    out: Output<Batch>,
    logged: Seq,
    /// Messages that were sent, and promises that wait for the log.
    net: VecDeque<(NodeId, NodeId, Message<Batch>)>,
    held: VecDeque<(NodeId, Sealed<Batch>)>,
    away: Option<NodeId>,
    text: String,
}

impl Nodes {
    fn say(&mut self, line: &str) {
        _ = writeln!(self.text, "{line}");
    }

    /// Something happens at a node, and everything that follows from it.
    fn at(&mut self, node: NodeId, event: &str, act: impl FnOnce(&mut Group<Batch>, &mut Output<Batch>)) {
        self.say(&format!("\n{event}"));
        act(self.groups.get_mut(&node).expect("a node"), &mut self.out);
        self.settle(node);
        loop {
            if let Some((from, to, message)) = self.net.pop_front() {
                let body = body(&message.body);
                if self.away.is_some_and(|away| away == from || away == to) {
                    self.say(&format!("{from} → {to}, term {}: {body} (lost)", message.term));
                    continue;
                }
                self.say(&format!("{from} → {to}, term {}: {body}", message.term));
                let group = self.groups.get_mut(&to).expect("a node");
                group.on_message(from, message, &mut self.out).expect("a sound message");
                self.settle(to);
            } else if let Some((node, sealed)) = self.held.pop_front() {
                // Nothing is on its way, so the logs have time.
                match sealed.open(Durable::up_to(self.logged)).expect("all is flushed") {
                    Promise::Send { to, message } => self.net.push_back((node, to, message)),
                    Promise::Own(own) => {
                        self.groups.get_mut(&node).expect("a node").on_durable(own, &mut self.out);
                        self.settle(node);
                    }
                }
            } else {
                return;
            }
        }
    }

    fn settle(&mut self, node: NodeId) {
        let group = self.groups.get_mut(&node).expect("a node");
        let (text, logged) = (&mut self.text, &mut self.logged);
        let sealed = group.persist(&mut self.out, |written| {
            _ = writeln!(text, "> {node} logs {}", record(&written));
            *logged += 1;
            Ok::<Seq, ()>(*logged)
        });
        self.held.extend(sealed.expect("it cannot fail").map(|sealed| (node, sealed)));
        self.net.extend(self.out.messages.drain(..).map(|(to, message)| (node, to, message)));
        while let Some((id, data)) = group.next_committed() {
            _ = writeln!(text, "> {node} applies {}: {}", place(id), what(data));
        }
    }
}

fn place(id: EntryId) -> String {
    format!("{}.{}", id.term, id.index)
}

fn what(data: &Data<Batch>) -> String {
    match data {
        Data::Empty => "nothing".to_owned(),
        Data::Batch(batch) => format!("`{batch}`"),
        Data::Members(members) if members.is_joint() => format!("members {:?} and {:?}", members.voters, members.next),
        Data::Members(members) if members.learners.is_empty() => format!("members {:?}", members.voters),
        Data::Members(members) => format!("members {:?}, learners {:?}", members.voters, members.learners),
    }
}

fn record(record: &Record<Batch>) -> String {
    match &record.change {
        Change::None => format!("term {}, {}", record.term, record.vote.map_or("no vote".to_owned(), |node| format!("vote for {node}"))),
        Change::Entry { index, entry } => format!("{}.{index}: {}", entry.term, what(&entry.data)),
        Change::Base { base, .. } => format!("that it begins behind {} and lacks data", place(*base)),
    }
}

fn body(body: &Body<Batch>) -> String {
    match body {
        Body::RequestPreVote { last } => format!("would you vote for me? I have {}", place(*last)),
        Body::PreVote => "I would".to_owned(),
        Body::RequestVote { last, .. } => format!("vote for me, I have {}", place(*last)),
        Body::Vote => "you have my vote".to_owned(),
        Body::Append { prev, entry: None, commit, .. } => format!("I have {}, committed up to {commit}", place(*prev)),
        Body::Append { prev, entry: Some(entry), commit, .. } => {
            format!("behind {} comes {}.{}: {}; committed up to {commit}", place(*prev), entry.term, prev.index + 1, what(&entry.data))
        }
        Body::Install { base, .. } => format!("begin behind {}", place(*base)),
        Body::Appended { match_index, has_all_data: true, .. } => format!("I have all up to {match_index}"),
        Body::Appended { match_index, .. } => format!("I have the log up to {match_index}, but not all data"),
        Body::Mismatch { prev, retry } => format!("I lack {prev}, try {retry}"),
        Body::Newer => "my term is newer".to_owned(),
        Body::Confirm { round } => format!("do you follow me? ({round})"),
        Body::Confirmed { round } => format!("I do ({round})"),
        Body::Freed { successor } => format!("{successor} takes over"),
    }
}

#[test]
fn a_dialogue_of_a_group() {
    let start = Start { members: Rc::new(Members::new(1, &[1, 2, 3])), ..Start::default() };
    let mut nodes = Nodes::default();
    for node in 1..=3 {
        nodes.groups.insert(node, Group::new(node, start.clone()));
    }
    nodes.groups.insert(4, Group::new(4, Start::default()));
    nodes.say("nodes 1, 2 and 3 have a new group; entries are told as term.index");
    nodes.at(1, "1 stands for election", |group, out| group.campaign(out).expect("a voter"));
    nodes.at(1, "1 is given `a`", |group, out| _ = group.propose("a", out).expect("it leads"));
    nodes.at(1, "1 has time", |group, out| _ = group.heartbeat(out));
    nodes.away = Some(1);
    nodes.at(1, "1 is cut off and is given `b`", |group, out| _ = group.propose("b", out).expect("it leads"));
    nodes.at(3, "3 notices and stands for election, but 2 has not noticed", |group, out| {
        group.on_silent(1);
        group.campaign(out).expect("a voter");
    });
    nodes.at(2, "2 notices as well and stands for election", |group, out| {
        group.on_silent(1);
        group.campaign(out).expect("a voter");
    });
    nodes.away = None;
    nodes.at(2, "1 is back; 2 has time", |group, out| _ = group.heartbeat(out));
    let change = |group: &mut Group<Batch>, out: &mut Output<Batch>| group.reconfigure(2, &[2, 3, 4], out).expect("it leads");
    nodes.at(2, "epoch 2 of the topology names the owners 2, 3 and 4", |group, out| assert_eq!(change(group, out), Progress::UnderWay));
    nodes.at(4, "4 has copied the data from 3", |group, out| group.on_copied(group.missing().expect("it lacks some"), out));
    nodes.at(2, "2 looks again", |group, out| assert_eq!(change(group, out), Progress::UnderWay));
    nodes.at(2, "2 looks again", |group, out| assert_eq!(change(group, out), Progress::Done));
    nodes.at(2, "2 is to stop and hands over to 4", |group, out| group.hand_over(4, out).expect("it leads"));
    assert_eq!(nodes.text, include_str!("raft_dialogue.txt"), "\n{}", nodes.text);
}
