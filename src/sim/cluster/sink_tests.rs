//! What a replica does for the sake of other regions, shown in one cluster.

use crate::checks::final_look::Quiet;
use crate::clients::writers::{Sort, call, read};
use crate::cluster::catch_up_tests::three_nodes;
use crate::cluster::shape::Shape;
use crate::cluster::{COMPARED, FaultSet, Run, Setup, VNODES, address};
use crate::conflicts::create_namespace;
use ringkv_base::record::{Body, Expiry, NAMESPACE_DEFAULT, Record, Version};
use ringkv_base::time::HLC_COUNTER_BITS;
use ringkv_client::{Answer, ClientError, Data};
use ringkv_regions::Planted;
use ringkv_regions::cell::Cell;
use ringkv_regions::ties::{Change, Member};
use ringkv_regions::wire::{Bytes, Wire};
use ringkv_regions::words::{Ask, Bundle, CELLS, Delivery, Description, Fate, PIECE_BYTES};
use ringkv_wire::command::{Command, Condition, Level, LevelsAsked, MultiPut, NamespaceChange, Put, PutItem, WriteOptions};
use std::sync::atomic::Ordering;
use std::time::Duration;

const LOADER: u64 = 7;

/// Talks to one node at one level.
pub(super) fn at<T: 'static>(run: &mut Run, node: usize, level: Level, talk: impl AsyncFnOnce(&mut Quiet) -> T + 'static) -> T {
    let node = address(run.nodes[node].machine);
    let talked = run.converse("a client", move |io| async move {
        let mut quiet = Quiet::open(io, node).await?;
        quiet.set_levels(LevelsAsked::both(level));
        Ok(talk(&mut quiet).await)
    });
    talked.unwrap()
}

/// A replica may have missed a link. Only a read that asks a majority would learn of that.
#[test]
#[ignore = "full tier"]
fn only_a_read_at_a_majority_stores_a_merged_value() {
    let (mut run, key) = (three_nodes(), (Sort::Merged, 0));
    create_namespace(&mut run, "merge:union", 3).unwrap();
    run.world.run_for(COMPARED);
    let ways = [(0, 1), (1, 0), (0, 2), (2, 0)].map(|(from, to)| (run.nodes[from].machine, run.nodes[to].machine));
    ways.iter().for_each(|(from, to)| run.world.cut(*from, *to));
    for node in 0..2 {
        at(&mut run, node, Level::One, async move |quiet| call(quiet, "set", key, &[&format!("[{node}]")]).await).unwrap();
    }
    ways.iter().for_each(|(from, to)| run.world.heal(*from, *to));
    run.world.run_for(Duration::from_secs(3));
    // Each merge takes a new dot, which shows in the context.
    let merges_again = |run: &mut Run, level| {
        let [first, second] = [(); 2].map(|()| at(run, 2, level, async move |quiet| read(quiet, key).await).unwrap());
        assert_eq!([&first.1, &second.1], [&[0, 1]; 2]);
        first.0 != second.0
    };
    assert!(merges_again(&mut run, Level::One));
    assert!(merges_again(&mut run, Level::Exactly(1)));
    assert!(!merges_again(&mut run, Level::Quorum));
    assert!(!merges_again(&mut run, Level::One));
}

pub(super) fn ask_cells<T: Wire>(run: &mut Run, node: usize, ask: &Ask) -> T {
    let bytes = ask.encode();
    let answer = at(run, node, Level::Quorum, async move |quiet| {
        let words = Vec::from_iter([CELLS, b""].into_iter().chain(bytes.chunks(PIECE_BYTES)));
        quiet.ask(0, Command::Catalog { words: words.into() }).await
    });
    let Ok(Ok(Answer::Called(called))) = answer else { panic!("cells are answered with {answer:?}") };
    let Ok(Data::Array(pieces)) = called.data() else { panic!("the answer is no array") };
    let bytes_of = |piece| if let Data::Bytes(bytes) = piece { bytes } else { panic!("a piece is {piece:?}") };
    T::decode(&Vec::from_iter(pieces.into_iter().flat_map(bytes_of))).unwrap()
}

/// Delivers one record for each key, and returns the keys that a majority does not hold.
fn deliver(run: &mut Run, keys: &[u8], record: Record<'_>) -> Vec<u8> {
    let mut cells = Vec::new();
    keys.iter().for_each(|key| Cell { key: &[*key], element: None, record }.put(&mut cells));
    let bundles = vec![Bundle { cells: Bytes(cells), ..Bundle::default() }];
    let delivery = Delivery { name: "newe".to_owned(), from: LOADER, to: 0, bundles, news: None };
    let fates: Vec<Fate> = ask_cells(run, 0, &Ask::Deliver { delivery });
    run.world.run_for(Duration::from_millis(500));
    keys.iter().zip(fates).filter(|(_, fate)| *fate != Fate::Held).map(|(key, _)| *key).collect()
}

/// A cluster with gossip, which alone raises its version. It has not done so yet.
fn new_cluster(planted: Option<Planted>) -> Run {
    let mut run = Run::of_shape(&Setup { faults: FaultSet::NONE, cores: Some(1), ..Setup::of(1, None) }, Shape::of(3));
    run.world.plant(planted);
    run.found_with(3, VNODES);
    run.late.is_over.store(true, Ordering::Relaxed);
    run.memory_bytes = Some(256 << 20);
    run.boot().unwrap();
    run
}

/// The namespace `newe` of a new cluster gets this change.
fn changed(planted: Option<Planted>, change: Change) -> (Run, Description) {
    let mut run = new_cluster(planted);
    run.await_version().unwrap();
    create_namespace(&mut run, "newest", 3).unwrap();
    run.world.run_for(COMPARED);
    let map = ask_cells(&mut run, 0, &Ask::Change { name: "newe".to_owned(), change });
    run.world.run_for(COMPARED);
    (run, map)
}

/// Node 1 of another region may stamp a put in the same millisecond.
#[test]
#[ignore = "full tier"]
fn a_version_names_its_region() {
    let regions = [None, Some(Planted::VersionWithoutRegion)].map(|planted| {
        let [first, own] = [0, 1].map(|region| Member { id: u64::from(region) + 1, region, name: format!("region{region}") });
        let (mut run, map) = changed(planted, Change::Join { own, realm: 1, others: vec![first] });
        let put = Put { key: b"key", value: b"value", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
        let answer = at(&mut run, 0, Level::Quorum, async move |quiet| quiet.ask(map.namespace, Command::Put(put)).await);
        let Ok(Ok(Answer::Done(version))) = answer else { panic!("the put is answered with {answer:?}") };
        version.region()
    });
    assert_eq!(regions, [1, 0]);
}

#[test]
#[ignore = "full tier"]
fn one_replica_confirms_no_cell() {
    let unconfirmed = [None, Some(Planted::ConfirmedByOne)].map(|planted| {
        let (mut run, map) = changed(planted, Change::Load { id: LOADER });
        (1..3).for_each(|node| run.kill(node));
        deliver(&mut run, &[0], Record::value(Version::put(map.now_ms << HLC_COUNTER_BITS, 1), b"value")).len()
    });
    assert_eq!(unconfirmed, [1, 0]);
}

/// A deadline takes a few bytes, but the replica reads its whole value and stores that again.
#[test]
#[ignore = "full tier"]
fn renewed_deadlines_of_large_values_are_taken_a_few_at_a_time() {
    let (mut run, map) = changed(None, Change::Load { id: LOADER });
    let written = Version::put(map.now_ms << HLC_COUNTER_BITS, 1);
    let expiry = Expiry { version: written, deadline_ms: map.now_ms + 600_000 };
    for (key, bytes) in (0..).zip([5_000_000, 1_500_000, 1_500_000, 1_500_000, 10]) {
        assert_eq!(deliver(&mut run, &[key], Record { expiry, ..Record::value(written, &vec![b'v'; bytes]) }).len(), 0);
    }
    // The last key is new, so its deadline needs no room.
    let (mut keys, expiry) = (vec![0, 1, 2, 3, 4, 5], Expiry { version: Version::put(written.hlc() + 1, 1), deadline_ms: 0 });
    for left in [&[1, 2, 3, 4, 5][..], &[3], &[]] {
        keys = deliver(&mut run, &keys, Record { version: Version::ZERO, body: Body::Silent, expiry });
        assert_eq!(keys, left);
    }
}

/// Each way to name the level: in writes, and as the default of a namespace. Returns the errors.
fn name_each_quorum(run: &mut Run) -> [Option<ClientError>; 4] {
    at(run, 0, Level::EACH_QUORUM, async |quiet| {
        let (write, levels) = (WriteOptions::default(), LevelsAsked::both(Level::EACH_QUORUM));
        let put = Put { key: b"key", value: b"value", ttl_ms: 0, condition: Condition::Always, write };
        let several = MultiPut { items: vec![PutItem { key: b"key", value: b"value", ttl_ms: 0 }].into(), write };
        let change = NamespaceChange { name: "default", default_ttl_ms: None, durability: None, compression: None, levels };
        let create = ["create", "everywhere", "crdt", "", "0", "sync", "none", "one,each_quorum", "3"].map(str::as_bytes);
        let mut error = async |command| quiet.ask(NAMESPACE_DEFAULT, command).await.unwrap().err();
        [
            error(Command::Put(put)).await,
            error(Command::MultiPut(several)).await,
            error(Command::NamespaceChange(change)).await,
            error(Command::Catalog { words: create[..].into() }).await,
        ]
    })
}

#[test]
#[ignore = "full tier"]
fn a_new_cluster_takes_each_quorum_at_once() {
    let mut run = new_cluster(None);
    let get = async |quiet: &mut Quiet| quiet.ask(NAMESPACE_DEFAULT, Command::Get { key: b"key" }).await.unwrap().err();
    // A node that is ready may still lack its links.
    assert!((0..500).any(|_| {
        run.world.run_for(Duration::from_millis(1));
        !matches!(at(&mut run, 0, Level::Quorum, get), Some(ClientError::Unavailable { .. }))
    }));
    let errors = name_each_quorum(&mut run);
    assert!(errors.iter().all(Option::is_none), "{errors:?}");
}
