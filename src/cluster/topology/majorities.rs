//! Whether a change keeps a live majority of every vnode's replicas and of the nodes that decide.
//!
//! Without a majority of its replicas a vnode takes no writes at QUORUM. Without a majority of the members nothing is decided any more, not
//! even the change that would undo the mistake. So a change that takes a live majority away is refused before it is proposed. A vnode
//! whose majority is gone already is no reason to refuse: the change may be the one that brings it back. But while most members are down
//! nothing is decided, and nobody can tell what a change would do that waits for them.

use crate::quorum::{Replicas, majority};
use crate::topology::{Change, Node, NodeState, Proposal, Topology};

/// What a change would take the live majority from.
struct Lost {
    /// The nodes that decide about changes, at once or when everything has moved.
    deciders: bool,
    /// Too few of them are up now.
    already: bool,
    vnodes: usize,
    /// Nodes that do not answer, in the order of their ids.
    down: Vec<u64>,
}

/// Refuses a change that takes a live majority away. A change that cannot be made at all passes: whoever makes it says why.
///
/// # Errors
/// A sentence for the operator: who is down, and which change was probably meant.
pub fn check(topology: &Topology, change: &Change, is_up: impl Fn(u64) -> bool) -> Result<(), String> {
    // Such a move would wait for that node, and keep it from being replaced.
    let grows_groups = matches!(change, Change::GroupSize { replicas } if *replicas > topology.least_group_size());
    if (grows_groups || matches!(change, Change::Copies(..)))
        && let Some(down) = topology.nodes().iter().find(|node| node.spec.weight > 0 && !is_up(node.spec.id))
        && topology.apply(&proposal(topology, change)).is_ok()
    {
        return Err(format!("refused: node {} is down, and would get new replicas; start or replace it first", down.spec.id));
    }
    let Some(lost) = lost(topology, change, &is_up) else { return Ok(()) };
    let ids: Vec<String> = lost.down.iter().map(u64::to_string).collect();
    let (down, which) = match &ids[..] {
        [node] => (format!("node {node} is down"), "this node"),
        nodes => (format!("nodes {} are down", nodes.join(", ")), "one of these nodes"),
    };
    if lost.already {
        return Err(format!("refused: {down}, and without a live majority of its members a cluster decides nothing; start {which} first"));
    }
    let what = match lost.deciders {
        true => "the cluster".to_owned(),
        false => format!("{} of {} vnodes", lost.vnodes, topology.vnodes()),
    };
    let is_sound = |meant: &Change| topology.apply(&proposal(topology, meant)).is_ok() && self::lost(topology, meant, &is_up).is_none();
    let meant = lost.down.iter().filter_map(|node| same_for(change, *node)).find(|(_, meant)| is_sound(meant));
    let hint = meant.map(|(words, _)| format!("did you mean `{words}`? If not, ")).unwrap_or_default();
    Err(format!("refused: {down}, and this change would leave {what} without a live majority; {hint}start {which} again first"))
}

fn proposal(topology: &Topology, change: &Change) -> Proposal {
    Proposal { cluster: topology.cluster(), vnodes: topology.vnodes(), epoch: topology.epoch(), change: change.clone() }
}

/// The same change of another node, and the words that ask for it.
fn same_for(change: &Change, node: u64) -> Option<(String, Change)> {
    match change {
        Change::Around(outage, change) => same_for(change, node).map(|(words, meant)| (words, meant.around(outage.clone()))),
        Change::Leave { .. } => Some((format!("leave {node}"), Change::Leave { node })),
        Change::Weight { weight, .. } => Some((format!("weight {node} {weight}"), Change::Weight { node, weight: *weight })),
        Change::Replace { new, .. } => Some((format!("replace {node} {}", new.id), Change::Replace { dead: node, new: new.clone() })),
        _ => None,
    }
}

fn lost(before: &Topology, change: &Change, is_up: &impl Fn(u64) -> bool) -> Option<Lost> {
    let after = before.apply(&proposal(before, change)).ok()?;
    let up = |topology: &Topology| topology.nodes().iter().map(|node| is_up(node.spec.id)).collect::<Vec<bool>>();
    let (up_before, up_after) = (up(before), up(&after));
    let decide_now = |node: &Node| node.state != NodeState::Joining;
    let decide_then = |node: &Node| node.state != NodeState::Leaving;
    let already = !decides(before, &up_before, decide_now);
    let deciders = already || !(decides(&after, &up_after, decide_now) && decides(&after, &up_after, decide_then));
    let takes = |old: Replicas<'_>, new: Replicas<'_>| {
        is_live(old.owners, &up_before)
            && !(is_live(new.owners, &up_after) && new.pending.is_none_or(|pending| is_live(pending, &up_after)))
    };
    let loses = |&vnode: &u32| {
        takes(before.group_replicas(vnode), after.group_replicas(vnode))
            || before.factors().any(|rf| takes(before.replicas(vnode, rf), after.replicas(vnode, rf)))
    };
    let vnodes = (0..before.vnodes()).filter(loses).count();
    if !deciders && vnodes == 0 {
        return None;
    }
    let mut down: Vec<u64> = before.nodes().iter().chain(after.nodes()).map(|node| node.spec.id).filter(|node| !is_up(*node)).collect();
    down.sort_unstable();
    down.dedup();
    Some(Lost { deciders, already, vnodes, down })
}

/// A majority of the nodes that `has_say` picks is up.
fn decides(topology: &Topology, up: &[bool], has_say: impl Fn(&Node) -> bool) -> bool {
    let say: Vec<bool> = topology.nodes().iter().zip(up).filter(|(node, _)| has_say(node)).map(|(_, up)| *up).collect();
    say.iter().filter(|up| **up).count() >= majority(say.len())
}

fn is_live(group: &[u16], up: &[bool]) -> bool {
    group.iter().filter(|index| up[usize::from(**index)]).count() >= majority(group.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::NodeSpec;

    fn spec(id: u64) -> NodeSpec {
        let address = |port| format!("10.0.0.{id}:{port}");
        NodeSpec { id, native: address(7400), gossip: address(7490), cores: 2, weight: 2, rack: String::new() }
    }

    fn apply(topology: &Topology, change: Change) -> Topology {
        topology.apply(&proposal(topology, &change)).expect("it can be made")
    }

    fn cluster(nodes: u64) -> Topology {
        apply(&Topology::found(1, 256, (1..=nodes).map(spec).collect()).expect("a sound cluster"), Change::Found)
    }

    fn refused(topology: &Topology, change: Change, down: &[u64]) -> Option<String> {
        check(topology, &change, |node| !down.contains(&node)).err()
    }

    #[test]
    fn a_live_node_is_not_taken_away_beside_a_dead_one() {
        let three = cluster(3);
        let said = refused(&three, Change::Leave { node: 2 }, &[3]).expect("1 would be alone");
        assert!(said.contains("node 3 is down") && said.contains("the cluster") && said.contains("did you mean `leave 3`?"), "{said}");
        let said = refused(&three, Change::Weight { node: 2, weight: 0 }, &[3]).expect("1 would be alone");
        assert!(said.contains("256 of 256 vnodes") && said.contains("did you mean `weight 3 0`?"), "{said}");
        let five = cluster(5);
        let said = refused(&five, Change::Leave { node: 1 }, &[4, 5]).expect("2 of 4 would decide");
        assert!(said.contains("nodes 4, 5 are down") && said.contains("`leave 4`"), "{said}");
        let said = refused(&three, Change::Replace { dead: 2, new: spec(4) }, &[3, 4]).expect("neither 3 nor 4 is there");
        assert!(said.contains("nodes 3, 4 are down") && said.contains("`replace 3 4`"), "{said}");
    }

    #[test]
    fn what_gets_rid_of_a_dead_node_goes_on() {
        for nodes in [3, 4, 5, 7] {
            let topology = apply(&apply(&cluster(nodes), Change::Factor { rf: 1 }), Change::Factor { rf: 5 });
            for dead in 1..=nodes {
                for change in
                    [Change::Leave { node: dead }, Change::Weight { node: dead, weight: 0 }, Change::Replace { dead, new: spec(nodes + 1) }]
                {
                    assert_eq!(refused(&topology, change.clone(), &[dead]), None, "{change:?} in a cluster of {nodes}");
                }
            }
        }
        let five = cluster(5);
        assert_eq!(refused(&five, Change::Leave { node: 4 }, &[4, 5]), None);
        assert_eq!(refused(&cluster(3), Change::Leave { node: 2 }, &[]), None);
        assert_eq!(refused(&cluster(3), Change::Join(spec(4)), &[3]), None, "3 of 4 decide");
        let said = refused(&cluster(3), Change::Leave { node: 2 }, &[1, 3]).expect("2 decides nothing alone");
        assert!(said.contains("nodes 1, 3 are down") && said.contains("decides nothing"), "{said}");
        assert_eq!(refused(&cluster(3), Change::Leave { node: 9 }, &[3]), None, "there is no such node, as the proposer says");
    }

    #[test]
    fn a_node_that_nobody_sees_gets_no_say_where_it_would_be_missed() {
        let unseen = Change::Join(NodeSpec { weight: 0, ..spec(4) });
        let said = refused(&cluster(3), unseen.clone(), &[3, 4]).expect("2 of 4 would decide");
        assert!(said.contains("nodes 3, 4 are down") && !said.contains("did you mean"), "{said}");
        assert_eq!(refused(&cluster(3), unseen, &[4]), None);
    }

    #[test]
    fn a_leave_does_not_end_while_the_one_who_leaves_is_needed() {
        let leaving = apply(&cluster(5), Change::Leave { node: 1 });
        let done = Change::MoveDone { vnodes: leaving.moving().collect() };
        assert_eq!(refused(&leaving, done.clone(), &[4]), None);
        assert!(refused(&leaving, done, &[4, 5]).expect("2 of 4 would decide").contains("nodes 4, 5 are down"));
        assert_eq!(refused(&leaving, Change::Cancel, &[4, 5]), None, "1 stays, and 3 of 5 decide");
    }

    #[test]
    fn a_cancel_that_makes_a_dead_newcomer_a_member_is_refused() {
        let joining = apply(&cluster(3), Change::Join(spec(4)));
        assert_eq!(refused(&joining, Change::Cancel, &[3, 4]), None, "4 has nothing yet, and goes");
        let some = joining.moving().find(|vnode| joining.replicas(*vnode, 3).pending.is_some()).expect("something moves to 4");
        let begun = apply(&joining, Change::MoveDone { vnodes: vec![some] });
        assert!(refused(&begun, Change::Cancel, &[3, 4]).expect("2 of 4 would decide").contains("nodes 3, 4 are down"));
        assert_eq!(refused(&begun, Change::Cancel, &[4]), None);
    }
}
