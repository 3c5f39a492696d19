//! Nodes start, link, run and are set back, without any I/O.

use super::*;
use ringkv_base::prng::{Prng, seeds};

struct Node {
    id: u64,
    disk: Option<Vec<u8>>,
    standing: Standing,
}

impl Node {
    fn new(id: u64, name: u64) -> Node {
        let mut node = Node { id, disk: None, standing: Standing::default() };
        node.start_as(name, 0, true);
        node
    }

    fn start(&mut self, name: u64) {
        self.start_as(name, 0, false);
    }

    fn start_as(&mut self, name: u64, restores: u16, is_empty: bool) {
        let stored = self.disk.as_ref().map(|bytes| Record::decode(bytes).unwrap());
        self.standing = Standing::begin(stored, Start { node: self.id, name, restores, generation: 1, is_empty, planted: None });
        assert!(self.standing.is_due() && self.standing.introduction(0).is_none(), "nobody hears of a life before it is durable");
        self.store();
    }

    fn store(&mut self) {
        let record = self.standing.next_record(&[0, 1, 2, 3]);
        self.disk = Some(record.encode());
        self.standing.on_stored(record);
        assert!(!self.standing.is_due());
    }

    fn tell(&self, other: &mut Node) {
        let lives = encode_lives(&self.standing.testimony(|_| true).unwrap_or_default());
        other.standing.hear(&decode_lives(&lives).unwrap(), |_| true);
    }

    fn is_refused(&self) -> bool {
        self.standing.set_back().is_some()
    }
}

/// Returns whether the link may be used.
fn link(one: &mut Node, two: &mut Node) -> bool {
    let Some((first, second)) = one.standing.introduction(two.id).zip(two.standing.introduction(one.id)) else { return false };
    let has_passed = two.standing.check(&first) & one.standing.check(&second);
    let has_met = has_passed && one.standing.meet(second[0], &first) && two.standing.meet(first[0], &second);
    one.store();
    two.store();
    has_met && one.standing.has_stored(&second[0]) && two.standing.has_stored(&first[0])
}

/// Node 1 is on a copy that lacks a life which node 2 has met. It has not started yet.
fn set_back() -> (Node, Node) {
    let (mut one, mut two) = (Node::new(1, 10), Node::new(2, 20));
    let copy = one.disk.clone();
    one.start(11);
    assert!(link(&mut one, &mut two));
    one.disk = copy;
    two.start(21);
    (one, two)
}

#[test]
fn no_number_of_starts_mends_a_chain() {
    for starts in 1..5 {
        let (mut one, mut two) = set_back();
        for name in 12..12 + starts {
            one.start(name);
            (0..10).for_each(|_| one.store());
        }
        assert!(!link(&mut one, &mut two) && !two.is_refused());
        assert_eq!(one.standing.set_back(), Some(SetBack { served: Served::Never }));
        one.start(30);
        assert!(one.is_refused(), "the refusal outlasts a start");
    }
}

#[test]
fn a_copy_of_a_running_node_is_refused_once_a_later_position_was_told() {
    let (mut one, mut two) = (Node::new(1, 10), Node::new(2, 20));
    assert!(link(&mut one, &mut two));
    let copy = one.disk.clone();
    one.store();
    one.tell(&mut two);
    one.disk = copy;
    one.start(11);
    assert!(!link(&mut one, &mut two) && one.is_refused());
}

#[test]
fn a_witness_tells_others_and_is_not_talked_out_of_what_it_has_met() {
    let ((mut one, mut two), mut three) = (set_back(), Node::new(3, 30));
    two.tell(&mut three);
    one.start(12);
    assert!(!link(&mut one, &mut three) && one.is_refused());

    let ((mut one, mut two_again), mut three) = (set_back(), Node::new(3, 30));
    one.start(12);
    (0..10).for_each(|_| one.store());
    assert!(link(&mut one, &mut three), "node 3 never met the lost life");
    three.tell(&mut two_again);
    two_again.tell(&mut one);
    assert_eq!(one.standing.set_back(), Some(SetBack { served: Served::WithPeers }));
    assert!(!link(&mut one, &mut two));
}

#[test]
fn the_alarm_outlasts_starts_until_all_members_have_checked_the_folder() {
    let ((mut one, mut two), mut three) = (set_back(), Node::new(3, 30));
    one.start(12);
    assert!(link(&mut one, &mut three));
    one.start(13);
    assert!(!link(&mut one, &mut two));
    one.start(14);
    assert_eq!(one.standing.set_back(), Some(SetBack { served: Served::WithPeers }));

    let mut nodes = [0, 1, 2, 3].map(|id| Node::new(id, 10 * id + 1));
    let [first, others @ ..] = &mut nodes;
    assert!(others.iter_mut().all(|other| link(first, other)));
    let copy = first.disk.clone();
    first.start(2);
    assert!(link(first, &mut others[0]));
    first.disk = copy;
    first.start(3);
    assert!(!link(first, &mut others[0]));
    assert_eq!(first.standing.set_back(), Some(SetBack { served: Served::Never }));
}

#[test]
fn a_link_waits_for_the_witness_to_store_the_life() {
    let (one, mut two) = (Node::new(1, 10), Node::new(2, 20));
    let life = one.standing.introduction(2).unwrap()[0];
    assert!(two.standing.meet(life, &[]) && two.standing.is_due() && !two.standing.has_stored(&life));
    two.store();
    assert!(two.standing.has_stored(&life));
    let clone = Life { moment: Moment { name: 11, ..life.moment }, ..life };
    assert!(!two.standing.meet(clone, &[]), "it was not checked against the life that came first");
}

#[test]
fn a_new_node_under_an_old_id_and_a_restored_cluster_begin_anew() {
    let (_, mut two) = set_back();
    assert!(link(&mut Node::new(1, 15), &mut two));

    let (mut one, mut two) = set_back();
    one.start(12);
    assert!(!link(&mut one, &mut two));
    one.start_as(13, 1, false);
    two.start_as(22, 1, false);
    assert!(link(&mut one, &mut two));
}

#[test]
fn data_without_a_chain_is_refused_by_a_witness_of_any_folder() {
    let (mut one, mut two) = set_back();
    one.disk = None;
    one.start(12);
    assert!(!link(&mut one, &mut two) && one.is_refused());
}

#[test]
fn the_record_stays_within_its_bound_and_a_witness_of_a_dropped_life_proves_nothing() {
    let (mut one, mut two) = (Node::new(1, 10), Node::new(2, 20));
    assert!(link(&mut one, &mut two));
    (0..=CHAIN_MAX as u64).for_each(|number| one.start(100 + number));
    for node in [3, 4] {
        let lives = Vec::from_iter((0..FOLDERS_MAX as u64).map(|folder| Life { node, folder, moment: Moment { position: 1, name: 1 } }));
        one.standing.hear(&lives, |_| true);
    }
    let logs =
        (0..CORES_MAX as u16).flat_map(|core| [Log::Core(core), Log::Manifest(core)]).chain((0..VNODES_DEFAULT as u16).map(Log::Replica));
    logs.for_each(|log| one.standing.note_log(log, 1));
    one.store();
    assert_eq!(one.disk.as_ref().unwrap().len(), RECORD_BYTES_MAX);
    assert!(one.standing.check(&two.standing.introduction(1).unwrap()));
}

/// Node 0 may be set back once. Until then nobody is refused. Afterwards it never links with a node that met a life which it has lost.
#[test]
fn only_a_folder_that_was_set_back_is_refused_and_every_witness_refuses_it() {
    for seed in seeds(2000) {
        let mut prng = Prng::new(seed);
        let mut nodes = Vec::from_iter((0..4).map(|id| Node::new(id, prng.next_u64())));
        let (mut copy, mut witnesses, mut is_set_back) = (None, Vec::new(), false);
        for _ in 0..100 {
            let (first, step) = (prng.below(4) as usize, 1 + prng.below(3) as usize);
            let [one, two] = nodes.get_disjoint_mut([first, (first + step) % 4]).unwrap();
            match prng.below(8) {
                0 => one.start(prng.next_u64()),
                1 => one.store(),
                2 | 3 => one.tell(two),
                4 if one.id == 0 && !is_set_back => {
                    let before = copy.replace(one.disk.clone());
                    is_set_back = before.is_some();
                    one.disk = before.unwrap_or(one.disk.take());
                    one.start(prng.next_u64());
                }
                _ if link(one, two) && one.id.min(two.id) == 0 => {
                    let other = one.id + two.id;
                    assert!(!is_set_back || !witnesses.contains(&other), "seed {seed}");
                    witnesses.extend((copy.is_some() && !is_set_back).then_some(other));
                }
                _ => {}
            }
            assert!(nodes.iter().all(|node| !node.is_refused() || node.id == 0 && is_set_back), "seed {seed}");
        }
    }
}

#[test]
fn a_log_must_reach_what_was_noted_until_it_is_forgotten_or_the_cores_change() {
    let (mut node, logs) = (Node::new(1, 10), [Log::Core(0), Log::Replica(0), Log::Replica(300)]);
    logs.iter().for_each(|log| node.standing.note_log(*log, 7));
    node.store();
    node.start(11);
    assert!(logs.iter().all(|log| node.standing.lacks_records(*log, ending_at(6)) && !node.standing.lacks_records(*log, ending_at(7))));
    assert!(!node.standing.forget_log(Log::Replica(300)));
    node.store();
    assert!(node.standing.forget_log(Log::Replica(300)));
    let stored = Record::decode(&node.disk.unwrap()).ok();
    let standing = Standing::begin(stored, Start { node: 1, name: 12, restores: 0, generation: 2, is_empty: false, planted: None });
    assert_eq!(logs.map(|log| standing.lacks_records(log, ending_at(0))), [false, true, false]);
}

#[test]
fn the_logs_of_earlier_cores_are_checked_and_an_earlier_layout_is_refused() {
    let mut node = Node::new(1, 10);
    node.standing.note_log(Log::Core(1), 7);
    let record = node.standing.next_record(&[]);
    let has_had_more = |restores, generation, last| record.has_had_more(restores, generation, Log::Core(1), ending_at(last));
    assert!(has_had_more(0, 1, 6) && !has_had_more(0, 1, 7));
    assert!(has_had_more(0, 0, 7), "the layout was set back");
    assert!(!has_had_more(0, 2, 0), "a crash came between the move and the next record");
    assert!(!has_had_more(1, 0, 0), "a restore sets all back on purpose");
}

fn ending_at(last: u64) -> Found {
    Found { last, life: None }
}

#[test]
fn a_longer_log_of_another_folder_or_of_a_clone_is_refused() {
    let (log, mut node) = (Log::Replica(0), Node::new(1, 10));
    let is_refused = |node: &Node, life| node.standing.lacks_records(log, Found { last: 99, life });
    let (own, before_healing) = (node.standing.life(), Node::new(1, 20).standing.life());
    assert!(!is_refused(&node, before_healing), "a restore begins a new record beside the old logs");
    node.standing.note_log(log, 7);
    node.store();
    let mut clone = Node { id: 1, disk: node.disk.clone(), standing: Standing::default() };
    clone.start(30);
    node.start(11);
    assert_eq!([own, before_healing, clone.standing.life()].map(|life| is_refused(&node, life)), [false, true, true]);
    (0..CHAIN_MAX as u64).for_each(|name| node.start(100 + name));
    assert!(!is_refused(&node, own), "many starts have ended before they opened the log");
}
