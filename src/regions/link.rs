//! Rule S1: which changes link some clusters. The tool reads all of them, asks for a plan, and carries it out in order.
//!
//! *Founders* keep their data, and *joiners* start empty. Founders change first, so they owe all to a joiner before it takes a write. A
//! plan that was cut short is completed by the next one.

use crate::ties::{Change, Member, Sink};
use crate::words::Description;

/// One cluster's namespace.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// For people: the address that the operator gave.
    pub name: String,
    pub map: Description,
    /// It has no cell, or the operator gives its cells up.
    pub may_be_replaced: bool,
    /// The operator wants it to join anew, whatever it is now.
    pub must_join: bool,
}

impl Candidate {
    /// It has links, and has neither been restored nor lost data since they were made.
    fn is_member(&self) -> bool {
        let mut regions = self.map.ties.regions().peekable();
        !self.must_join && regions.peek().is_some() && regions.all(|sink| sink.lineage == self.map.lineage)
    }

    fn was(&self, sink: &Sink) -> bool {
        sink.id == self.map.ties.own.id || sink.name == self.name
    }
}

fn check_shapes(all: &[Candidate]) -> Result<(), String> {
    let [first, others @ ..] = all else { return Err("name at least two regions".to_owned()) };
    for (at, other) in others.iter().enumerate() {
        let (ours, theirs) = (&first.map, &other.map);
        if ours.vnodes.len() != theirs.vnodes.len() {
            let counts = format!("{} has {} vnodes, and {} has {}", first.name, ours.vnodes.len(), other.name, theirs.vnodes.len());
            return Err(format!("{counts}; regions need the same number"));
        }
        if ours.policy != theirs.policy {
            return Err(format!("the policy is {} at {}, and {} at {}", ours.policy, first.name, theirs.policy, other.name));
        }
        if let Some(same) = all[..=at].iter().find(|known| known.map.cluster == theirs.cluster) {
            return Err(format!("{} and {} are the same cluster, or one is a copy of the other", same.name, other.name));
        }
    }
    Ok(())
}

/// The candidates that keep their data: the largest group of members that name each other, or else the one with data.
fn founders(all: &[Candidate]) -> Vec<usize> {
    let names = |a: usize, b: usize| all[a].map.ties.sink(all[b].map.ties.own.id).is_some();
    let members = Vec::from_iter((0..all.len()).filter(|at| all[*at].is_member()));
    let group = |&a: &usize| Vec::from_iter(members.iter().copied().filter(|&b| a == b || names(a, b) && names(b, a)));
    let has_data = |group: &Vec<usize>| group.iter().any(|at| !all[*at].may_be_replaced);
    let loners = (0..all.len()).filter(|at| !all[*at].must_join && all[*at].map.ties.regions().next().is_none()).map(|at| vec![at]);
    members.iter().map(group).chain(loners).rev().max_by_key(|group| (has_data(group), group.len())).unwrap_or_default()
}

/// The changes, each with the index of its cluster. There are none if all are linked. The error is a sentence for the operator.
pub fn plan(all: &[Candidate], mut random: impl FnMut() -> u64) -> Result<Vec<(usize, Change)>, String> {
    check_shapes(all)?;
    let founders = founders(all);
    let Some(first) = founders.first().map(|at| &all[*at]) else {
        return Err("no region can keep its data; run `ringkv region unlink` at the one that should".to_owned());
    };
    let joiners = Vec::from_iter((0..all.len()).filter(|at| !founders.contains(at)));
    if let Some(full) = joiners.iter().map(|at| &all[*at]).find(|joiner| !joiner.may_be_replaced) {
        let advice = "a region joins empty: run the command there with --replace, which deletes that region's data of the namespace";
        return Err(format!("both {} and {} have data; {advice}", first.name, full.name));
    }
    let known = || founders.iter().flat_map(|at| all[*at].map.ties.regions());
    let mut region = known().map(|sink| sink.region).chain(founders.iter().map(|at| all[*at].map.ties.own.region)).max().unwrap_or(0);
    let mut members = Vec::new();
    for (at, Candidate { name, map, .. }) in all.iter().enumerate() {
        let own = &map.ties.own;
        members.push(match founders.contains(&at) {
            true if own.id != 0 => own.clone(),
            true => Member { id: random().max(1), region: own.region, name: name.clone() },
            false => {
                region = region.checked_add(1).ok_or("the numbers of regions are used up")?;
                Member { id: random().max(1), region, name: name.clone() }
            }
        });
    }
    let is_gone = |sink: &&Sink| members.iter().all(|member| member.id != sink.id);
    if let Some(absent) = known().filter(is_gone).find(|sink| !joiners.iter().any(|at| all[*at].was(sink))) {
        return Err(format!("the namespace is also linked to {}; name that region too, or unlink it", absent.name));
    }
    let (realm, mut changes) = (first.map.realm, Vec::new());
    for &at in founders.iter().chain(&joiners) {
        let (own, ties) = (members[at].clone(), &all[at].map.ties);
        let others = Vec::from_iter(members.iter().filter(|member| member.id != own.id).cloned());
        if joiners.contains(&at) {
            changes.push((at, Change::Join { own, realm, others }));
            continue;
        }
        let without = Vec::from_iter(ties.regions().filter(is_gone).map(|sink| sink.id));
        if !without.is_empty() || others.iter().any(|other| ties.sink(other.id).is_none()) {
            changes.push((at, Change::Link { own, realm, others, without }));
        }
    }
    Ok(changes)
}
