//! One cluster whose namespace is linked. The tests play the other region, and keep some nodes from hearing of the link (S1 to S9).

use super::sink_tests::{ask_cells, at};
use crate::checks::final_look::Quiet;
use crate::cluster::air::Air;
use crate::cluster::{COMPARED, Run, STUCK, VNODES, address};
use crate::conflicts::create_namespace;
use ringkv_base::record::{NamespaceId, Record, Version, token_of, vnode_of};
use ringkv_base::time::HLC_COUNTER_BITS;
use ringkv_client::{Answer, ClientError};
use ringkv_io::Class;
use ringkv_regions::Planted;
use ringkv_regions::cell::Cell;
use ringkv_regions::ties::{Change, Member, SinkKind};
use ringkv_regions::wire::{Bytes, Wire};
use ringkv_regions::words::{Ask, BATCH_BYTES_MAX, Batch, Bundle, CELLS, Delivery, Description, Fate, News, Notice, Take};
use ringkv_wire::command::{Command, Condition, Level, Put, WriteOptions};
use std::time::Duration;

const NAMESPACE: NamespaceId = 2;
const KEY: &[u8] = b"key";
/// The ids of this region and of the other one.
const OWN: u64 = 6;
const OTHER: u64 = 7;
const STEP: Duration = Duration::from_millis(20);

/// Starts the founders and `spares` nodes that are no members, all at once. `prepare` changes the run before that.
fn cluster(founders: usize, spares: usize, prepare: impl FnOnce(&mut Run)) -> Run {
    let mut run = Run::without_faults(1, None, founders + spares, 1);
    run.found_with(founders, VNODES);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    prepare(&mut run);
    run.carry_gossip();
    (0..founders + spares).for_each(|node| run.start(node));
    assert!(run.await_ready());
    run.start_operator();
    run.await_version().unwrap();
    run
}

/// Makes the namespace, and returns as soon as `last` knows it. A node that is no member asks for the next table two seconds later.
fn create(run: &mut Run, policy: &'static str, last: usize) {
    create_namespace(run, policy, 3).unwrap();
    let list = async |quiet: &mut Quiet| quiet.ask(0, Command::NamespaceList).await;
    let until = run.world.now().plus(STUCK);
    while !matches!(at(run, last, Level::One, list), Ok(Ok(Answer::Namespaces(rows))) if rows.iter().any(|row| row.id == NAMESPACE)) {
        assert!(run.world.now() < until, "the node does not hear of the namespace");
        run.world.run_for(STEP);
    }
}

fn members() -> (Member, Vec<Member>) {
    (Member { id: OWN, region: 0, name: "east".to_owned() }, vec![Member { id: OTHER, region: 1, name: "west".to_owned() }])
}

fn describe(run: &mut Run, node: usize, name: &str) -> Description {
    ask_cells(run, node, &Ask::Describe { name: name.to_owned() })
}

fn knows_link(run: &mut Run, node: usize, name: &str) -> bool {
    describe(run, node, name).ties.sink(OTHER).is_some()
}

/// Links a namespace at the first node. It does not wait for the answer, which a slow member would delay.
fn link(run: &mut Run, name: &str) {
    let ((own, others), realm) = (members(), describe(run, 0, name).realm);
    let bytes = Ask::Change { name: name.to_owned(), change: Change::Link { own, realm, others, without: Vec::new() } }.encode();
    let (first, io) = (address(run.nodes[0].machine), run.add_user());
    drop(io.clone().spawn(Class::Foreground, async move {
        let mut quiet = Quiet::open(io, first).await.unwrap();
        _ = quiet.ask(0, Command::Catalog { words: vec![CELLS, b"", &bytes].into() }).await;
    }));
    run.world.run_for(5 * STEP);
    assert!(knows_link(run, 0, name));
}

/// Delivers from the other region. A majority must hold the record of `KEY`, if there is one.
fn deliver(run: &mut Run, record: Option<(Record<'_>, Version)>, news: Option<News>) {
    let bundles = Vec::from_iter(record.map(|(record, fence)| {
        let mut cells = Vec::new();
        Cell { key: KEY, element: None, record }.put(&mut cells);
        Bundle { fence, is_offer: false, cells: Bytes(cells) }
    }));
    let delivery = Delivery { name: "newe".to_owned(), from: OTHER, to: OWN, bundles, news };
    let fates: Vec<Fate> = ask_cells(run, 0, &Ask::Deliver { delivery });
    assert_eq!(fates, Vec::from_iter(record.map(|_| Fate::Held)));
}

fn put(run: &mut Run, node: usize, level: Level, ttl_ms: u64) -> Result<Answer, ClientError> {
    at(run, node, level, async move |quiet| {
        quiet.set_patience(Duration::from_millis(300));
        let put = Put { key: KEY, value: b"value", ttl_ms, condition: Condition::Always, write: WriteOptions::default() };
        quiet.ask(NAMESPACE, Command::Put(put)).await.unwrap()
    })
}

/// No shipper runs, so the other region never has the write.
#[test]
#[ignore = "full tier"]
fn a_write_at_each_quorum_waits_although_its_coordinator_has_not_heard_of_the_link() {
    let mut run = cluster(3, 1, |_| {});
    create(&mut run, "newest", 3);
    assert!(matches!(put(&mut run, 3, Level::EACH_QUORUM, 0), Ok(Answer::Done(_))));
    link(&mut run, "newe");
    let answer = put(&mut run, 3, Level::EACH_QUORUM, 0);
    assert!(!knows_link(&mut run, 3, "newe"));
    assert!(matches!(answer, Err(ClientError::Unknown { .. })), "{answer:?}");
}

#[test]
#[ignore = "full tier"]
fn a_new_owner_takes_over_only_when_it_knows_the_link() {
    let mut run = cluster(3, 1, |_| {});
    create(&mut run, "newest", 3);
    // All nodes have started together, so the members have compared their tables by then, too.
    run.world.run_for(Duration::from_millis(300));
    link(&mut run, "newe");
    run.order_join(3);
    let owns_any = |run: &Run| {
        let known = run.operator.known();
        known.index_of(4).is_some_and(|at| (0..VNODES).any(|vnode| known.replicas(vnode, 3).owners.contains(&at)))
    };
    run.world.run_until(STUCK, || run.operator.known().index_of(4).is_some());
    assert!(!knows_link(&mut run, 3, "newe"), "the move begins before the newcomer hears of the link");
    run.world.run_until(STUCK, || owns_any(&run));
    assert!(owns_any(&run) && knows_link(&mut run, 3, "newe"));
}

/// Sends a command with one member to many sets, so that each replica leads the tidying of some.
fn change_sets(run: &mut Run, node: usize, command: &'static str) {
    at(run, node, Level::Quorum, async move |quiet| {
        for key in (0..24_u8).map(|number| [number]) {
            let call = Command::NamespaceCall { words: vec![command.as_bytes(), &key, b"member"].into() };
            quiet.ask(NAMESPACE, call).await.unwrap().unwrap();
        }
    });
}

/// The third node's disk hangs, so it cannot store the table with the link. Without a link, it tidies meanwhile.
#[test]
#[ignore = "full tier"]
fn a_replica_that_has_not_heard_of_the_link_tidies_nothing() {
    for is_linked in [false, true] {
        let mut run = cluster(3, 0, |run| run.pace.lag_ms = 500);
        create(&mut run, "crdt", 2);
        change_sets(&mut run, 0, "sadd");
        run.world.run_for(COMPARED);
        change_sets(&mut run, 1, "srem");
        run.world.run_for(STEP);
        run.world.faults(run.nodes[2].machine, |faults| faults.disk_hangs = true);
        assert_eq!(run.figure(2, "conflict_tidied_total"), 0);
        if is_linked {
            link(&mut run, "crdt");
        }
        run.world.run_for(Duration::from_secs(3));
        assert!(!knows_link(&mut run, 2, "crdt"));
        assert_eq!(run.figure(2, "conflict_tidied_total") == 0, is_linked);
    }
}

/// The value expires in the memtable, and the log still has it.
#[test]
fn a_deadline_that_is_renewed_too_late_has_the_same_effect_after_a_crash() {
    let mut run = cluster(1, 0, |_| {});
    create(&mut run, "newest", 0);
    link(&mut run, "newe");
    let Ok(Answer::Done(written)) = put(&mut run, 0, Level::Quorum, 100) else { panic!("the put fails") };
    run.world.run_for(Duration::from_secs(5));
    let renewal = Record::expire(Version::put(written.hlc() + 1, 1).in_region(1), 0);
    deliver(&mut run, Some((renewal, Version::ZERO)), None);
    let get = |run: &mut Run| match at(run, 0, Level::Quorum, async |quiet| quiet.ask(NAMESPACE, Command::Get { key: KEY }).await) {
        Ok(Ok(Answer::Value(found))) => Some(found.value),
        Ok(Ok(Answer::Absent)) => None,
        other => panic!("a get is answered with {other:?}"),
    };
    let before = get(&mut run);
    run.kill(0);
    run.start(0);
    assert!(run.await_ready());
    assert_eq!(get(&mut run), before);
}

/// Confirms a sink's last batch of the only node, and takes the next one.
fn take(run: &mut Run, (namespace, sink): (NamespaceId, u64), last: &mut Batch) {
    let claims = Vec::from_iter(last.parcels.drain(..).map(|parcel| parcel.claim));
    let take = Take { namespace, sink, bytes_max: BATCH_BYTES_MAX, life: last.life, claims, ..Take::default() };
    *last = ask_cells(run, 0, &Ask::Take { take });
}

/// A cell below the fence arrives after this region is drained. Returns how many floors rise before the archive takes it, and after.
fn floors_around_a_late_cell(planted: Option<Planted>) -> [u64; 2] {
    let mut run = cluster(1, 0, |run| {
        (run.pace.lag_ms, run.pace.dwell) = (2_000, Duration::ZERO);
        run.world.plant(planted);
    });
    create(&mut run, "newest", 0);
    let mut change = |change| ask_cells::<Description>(&mut run, 0, &Ask::Change { name: "newe".to_owned(), change });
    let (own, others) = members();
    // A namespace that joins is new, so it has no floors.
    change(Change::Join { own, realm: 1, others });
    let map = change(Change::Enrol { kind: SinkKind::Archive, key: 1, name: "archive".to_owned(), owes_all: true });
    let [region, archive] = [OTHER, map.ties.of_kind(SinkKind::Archive).next().unwrap().id].map(|sink| (map.namespace, sink));
    let (mut shipped, mut archived, vnode) = (Batch::default(), Batch::default(), vnode_of(token_of(KEY), VNODES));
    let news = |run: &Run, notices| {
        let now_ms = run.world.wall_ms(run.nodes[0].machine);
        Some(News { resolved_ms: now_ms, passed_ms: now_ms, notices, ..News::default() })
    };
    // The session that is used has just begun, and all floors of other namespaces have risen before it.
    let (from, until, mut seen) = (run.world.now().plus(COMPARED), run.world.now().plus(STUCK), None::<Notice>);
    let notice = loop {
        assert!(run.world.now() < until, "the vnode is never drained");
        take(&mut run, region, &mut shipped);
        take(&mut run, archive, &mut archived);
        let drained = shipped.notices.iter().copied().find(|notice| notice.vnode == vnode && notice.is_drained);
        if let Some(notice) = drained.filter(|notice| seen.replace(*notice) != Some(*notice) && run.world.now() >= from) {
            break notice;
        }
        let news = news(&run, Vec::new());
        deliver(&mut run, None, news);
        run.world.run_for(STEP);
    };
    let without_floor = run.figure(0, "forget_vnodes_without_floor");
    let late = Record::value(Version::put(notice.fence.hlc() - (1 << HLC_COUNTER_BITS), 1).in_region(1), b"late");
    deliver(&mut run, Some((late, notice.fence)), None);
    let news = news(&run, vec![notice]);
    deliver(&mut run, None, news);
    [0, 2].map(|takes| {
        (0..takes).for_each(|_| take(&mut run, archive, &mut archived));
        run.world.run_for(Duration::from_millis(500));
        without_floor - run.figure(0, "forget_vnodes_without_floor")
    })
}

#[test]
fn a_floor_waits_until_the_archive_has_a_cell_that_came_below_the_fence() {
    assert_eq!(floors_around_a_late_cell(None), [0, 1]);
    assert_eq!(floors_around_a_late_cell(Some(Planted::FloorBeforeArchives)), [1, 1]);
}
