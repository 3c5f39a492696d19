//! Changes around dead nodes, of several nodes, and of settings.

use super::settings::{Resize, Work};
use super::takeover::{all_takers, of_node};
use super::*;
use ringkv_base::prng::{Prng, seeds};

fn spec(id: u64) -> NodeSpec {
    NodeSpec { id, native: format!("n:{id}"), gossip: format!("g:{id}"), cores: 1, weight: 1, rack: (id % 3).to_string() }
}

/// Each topology also passes the codec.
fn apply(topology: &Topology, change: Change) -> Result<Topology, Refused> {
    let (next, mut bytes) = (topology.apply(&Proposal { cluster: 1, vnodes: 64, epoch: topology.epoch(), change })?, Vec::new());
    codec::encode(&next, &mut bytes);
    assert_eq!(codec::decode(&bytes).as_ref(), Ok(&next));
    Ok(next)
}

fn founded(nodes: u64) -> Topology {
    Topology::found(1, 64, (1..=nodes).map(spec).collect()).unwrap().founded().unwrap()
}

fn settled(topology: &Topology) -> Topology {
    apply(topology, Change::MoveDone { vnodes: topology.moving().collect() }).unwrap()
}

#[test]
fn no_change_moves_anything_to_a_dead_node_or_leaves_fewer_than_three_copies() {
    for seed in seeds(200) {
        let (mut prng, down) = (Prng::new(seed), vec![3, 6]);
        let before = founded(prng.between(6, 9)).with_factors([1, 5].into_iter().filter(|_| prng.one_in(2)));
        let changes = [
            Change::Leave { node: prng.between(1, 6) },
            Change::LeaveAll(down.clone()),
            Change::JoinAll(vec![spec(10), spec(11)]),
            Change::Replace { dead: 3, new: spec(12) },
            Change::Weight { node: prng.between(1, 6), weight: prng.below(5) as u32 },
        ];
        let change = prng.pick(&changes).unwrap().clone();
        let after = apply(&before, change.clone().around(Outage { down: down.clone(), has_singles: false })).unwrap();
        assert!(after.moving().flat_map(|vnode| all_takers(&after, vnode)).all(|node| !down.contains(&node)), "seed {seed}: {change:?}");
        let after = settled(&after);
        assert!((0..64).all(|vnode| after.replicas(vnode, 3).owners.len() == 3), "seed {seed}: {change:?}");
    }
}

#[test]
fn a_change_that_cannot_avoid_a_dead_node_is_refused() {
    let around = |change: Change, has_singles| {
        apply(&founded(4).with_factors([1].into_iter()), change.around(Outage { down: vec![4], has_singles }))
    };
    assert_eq!(around(Change::Leave { node: 1 }, false), Err(Refused::TakerDown { node: 4 }));
    assert_eq!(around(Change::Leave { node: 4 }, true), Err(Refused::OnlyCopyDown { node: 4 }));
    assert!(around(Change::Leave { node: 4 }, false).is_ok() && around(Change::Replace { dead: 4, new: spec(7) }, true).is_ok());
}

#[test]
fn every_new_majority_of_a_resized_namespace_meets_a_taker_or_every_old_majority() {
    for (from, to) in [(1, 3), (3, 5), (1, 5), (5, 3), (3, 1), (5, 1)] {
        let before = founded(6).with_factors([usize::from(from)].into_iter());
        let moving = apply(&before, Change::Copies(Resize { namespace: 2, from, to }, Vec::new())).unwrap();
        let replicas = moving.replicas(7, moving.factor_of(2, from.into()));
        assert_eq!((replicas.owners.len(), replicas.pending.unwrap().len()), (from.into(), to.into()));
        assert_eq!(all_takers(&moving, 7).len(), usize::from(if to > from { to - from } else { to }));
        assert!(moving.replicas(7, moving.factor_of(1, 3)).pending.is_none(), "other namespaces do not move");
        assert!(of_node(&moving, 1).iter().all(|(part, _)| usize::from(part.rf) == RF_CHANGING));
        assert!(apply(&moving, Change::MoveDone { vnodes: vec![7] }).is_err());
        assert_eq!(apply(&moving, Change::Cancel).unwrap().factor_of(2, from.into()), usize::from(from));
        assert_eq!(settled(&moving).factor_of(2, from.into()), usize::from(to));
    }
}

#[test]
fn a_rate_changes_during_a_move_and_is_written_as_people_do() {
    let moving = apply(&founded(4), Change::Leave { node: 1 }).unwrap();
    let slower = apply(&moving, Change::Rate(Work::Moves, Some(3))).unwrap();
    assert_eq!((slower.rate(Work::Moves), slower.moving().len()), (3 << 20, moving.moving().len()));
    assert_eq!(apply(&slower, Change::Rate(Work::Moves, None)).unwrap().rate(Work::Moves), moving.rate(Work::Moves));
    for text in ["2048", "2048MiB", "2 GB/s", "2g"] {
        assert_eq!(words::parse(&format!("rate scrub {text}")), Ok(words::Words::Change(words::Asked::Rate(Work::Scrub, Some(2048)))));
    }
    assert!(["", "0", "-1", "17g", "5kb", "99999999999999999999"].iter().all(|text| words::parse(&format!("rate scrub {text}")).is_err()));
}
