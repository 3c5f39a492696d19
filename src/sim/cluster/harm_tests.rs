//! Each harm comes to each kind of file, while its node runs and while it is down.

use super::cancel_tests::ask_first_node;
use super::hardships::Keys;
use super::losses::create;
use super::two_copies::{Roles, WITNESSED};
use super::{COMPARED, Run, STUCK, VNODES, address};
use crate::checks::final_look::Quiet;
use crate::clients::workload::FIRST_NAMESPACE;
use crate::cluster::air::Air;
use crate::faults::harm::{Disk, Harm, is_log, is_table};
use crate::faults::rot::ACCEPTED;
use ringkv_base::limits::{BLOCK_BYTES, RF_DEFAULT};
use ringkv_base::prng::{Prng, seeds};
use ringkv_client::Answer;
use ringkv_wire::command::{Command, Condition, Put, WriteOptions};
use std::path::Path;
use std::time::Duration;

const HARMED: usize = 1;
const DATA: &str = "/data0/";

/// Three nodes with tables, logs and hints of both kinds of data.
fn filled(seed: u64) -> (Run, Keys) {
    let mut run = Run::without_faults(seed, None, 3, 1);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    run.boot_with_groups();
    let node = address(run.nodes[HARMED].machine);
    let space = run.converse("making a namespace", async move |io| create(&io, node, RF_DEFAULT).await).unwrap();
    let mut keys = Keys { space, known: vec![None; space.keys as usize] };
    run.world.run_for(COMPARED);
    for _ in 0..8 {
        ask_first_node(&run, "eval return(redis.call('rpush','list',string.rep('x',50000))) 0");
    }
    run.fall(2, false);
    (0..3).for_each(|_| run.write_at(node, &mut keys, &[]).unwrap());
    run.world.run_for(Duration::from_millis(1_100));
    (run, keys)
}

/// The run fails unless the node becomes sound, or refuses with the place and the remedy. No key may be wrong in either case.
fn outcome(seed: u64, kind: &str, harm: Harm, is_down: bool) -> Result<(), String> {
    let ((mut run, keys), prng) = (filled(seed), &mut Prng::new(seed));
    let world = run.world.clone();
    let disk = Disk { world: &world, machine: run.nodes[HARMED].machine };
    if is_down {
        run.fall(HARMED, true);
    }
    let Some(path) = disk.kinds(DATA).get(kind).map(|paths| disk.pick(paths, prng).clone()) else { return Ok(()) };
    if !disk.harm(&path, harm, prng) {
        return Ok(());
    }
    run.note_harm(HARMED, path, harm);
    let until = world.now().plus(STUCK);
    while run.rotten_node().is_some() && !run.has_failed() && world.now() < until {
        world.run_for(Duration::from_millis(50));
        run.look_after_nodes();
    }
    if !run.has_failed() {
        match run.rotten_node() {
            Some(node) => run.fail(format!("it is not mended: {:?}", run.care(node).map(|care| care.condition()))),
            None => run.await_replicas(&keys).unwrap_or_else(|why| run.fail(why)),
        }
    }
    let outcome = run.finish();
    outcome.failures.first().map_or(Ok(()), |why| Err(format!("seed {seed}, {kind}, {harm:?}, down: {is_down}: {why}")))
}

fn assert_survived(harm: Harm) {
    for seed in seeds(1) {
        let (run, _) = filled(seed);
        let kinds = Disk { world: &run.world, machine: run.nodes[HARMED].machine }.kinds(DATA);
        run.finish();
        let cases = kinds.keys().filter(|kind| harm == Harm::Gone || !kind.ends_with('/')).flat_map(|kind| [(kind, false), (kind, true)]);
        let failures = Vec::from_iter(cases.filter_map(|(kind, is_down)| outcome(seed, kind, harm, is_down).err()));
        assert!(failures.is_empty(), "{}", failures.join("\n"));
    }
}

#[test]
#[ignore = "full tier"]
fn any_file_has_wrong_bytes() {
    assert_survived(Harm::WrongBytes);
}

#[test]
#[ignore = "full tier"]
fn any_file_has_bad_sectors() {
    assert_survived(Harm::BadSectors);
}

#[test]
#[ignore = "full tier"]
fn any_file_is_cut_short() {
    assert_survived(Harm::CutShort);
}

#[test]
#[ignore = "full tier"]
fn any_file_or_folder_is_gone() {
    assert_survived(Harm::Gone);
}

/// The parts are from before writes that have only one other copy. If the node has healed since, they are also of another folder.
/// Returns whether the node has found damage that it cannot mend.
fn set_back(kinds: &[&str], has_healed: bool, restarts: bool) -> bool {
    let (mut run, _) = filled(1);
    let roles = Roles { absent: 2, harmed: HARMED, other: 0, is_replaced: false, pause: Duration::from_secs(1) };
    run.calm();
    if has_healed {
        run.start_operator();
        run.play_set_back(&roles, false).unwrap();
    } else if restarts {
        run.fall(HARMED, false);
        run.world.remember_disk(run.nodes[HARMED].machine);
        run.calm();
        run.start_operator();
    }
    let played = run.play_two_copies(&roles, |run, node| {
        run.fall(node, false);
        let world = run.world.clone();
        let disk = Disk { world: &world, machine: run.nodes[node].machine };
        for kind in kinds {
            let newest = disk.kinds(DATA).get(*kind).and_then(|paths| disk.newest(paths).cloned());
            if let Some(path) = newest.filter(|path| disk.harm(path, Harm::SetBack, &mut Prng::new(1))) {
                run.note_harm(node, path, Harm::SetBack);
            }
        }
    });
    let outcome = run.finish();
    assert_eq!(played.err().as_ref().or(outcome.failures.first()), None, "{kinds:?}, healed: {has_healed}");
    outcome.timeline.iter().any(|line| line.contains("stop this node, and say"))
}

#[test]
#[ignore = "full tier"]
fn any_file_or_folder_is_set_back() {
    let (run, _) = filled(1);
    let kinds = Disk { world: &run.world, machine: run.nodes[HARMED].machine }.kinds(DATA);
    run.finish();
    for has_healed in [false, true] {
        let refused = Vec::from_iter(kinds.keys().filter(|kind| set_back(&[kind], has_healed, false)));
        assert!(!refused.is_empty() && refused.len() < kinds.len(), "healed: {has_healed}, refused: {refused:?}");
    }
}

/// Only the log of the databases shows that the node has run since.
#[test]
#[ignore = "full tier"]
fn a_node_stops_if_all_but_its_replicas_is_from_before_its_last_start() {
    assert!(set_back(&["g-s/", "tables/", "STANDING"], false, true));
}

/// A move writes most of a large vnode straight into tables, so no log has those keys.
#[test]
#[ignore = "full tier"]
fn a_manifest_from_before_a_move_is_refused_at_each_start_and_with_other_cores() {
    let mut run = Run::without_faults(1, None, 4, 1);
    run.found_with(3, VNODES);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    run.carry_gossip();
    (0..4).for_each(|node| run.start(node));
    assert!(run.await_ready());
    let (world, machine, first) = (run.world.clone(), run.nodes[3].machine, address(run.nodes[0].machine));
    let fill = async move |io| {
        let (mut quiet, value, write) = (Quiet::open(io, first).await?, &[7; 20_000][..], WriteOptions::default());
        for key in (0..450).map(|number| format!("{{{}}}{number}", number % 3).into_bytes()) {
            quiet
                .insist(FIRST_NAMESPACE, || Command::Put(Put { key: &key, value, ttl_ms: 0, condition: Condition::Always, write }))
                .await?;
        }
        Ok(())
    };
    run.converse("writing", fill).unwrap();
    world.remember_disk(machine);
    let manifest = world.tree(machine).into_keys().find(|path| path.starts_with("/data0/g1-s0/MANIFEST")).unwrap();
    run.look_at_operator();
    run.start_operator();
    run.order_join(3);
    run.await_moves().unwrap();
    run.fall(3, false);
    for path in [&manifest, "/data0/g1-s0/CURRENT", "/data0/tables"] {
        world.put_back(machine, Path::new(path)).unwrap();
    }
    run.note_harm(3, manifest, Harm::SetBack);
    for cores in [2, 1, 1] {
        run.outcome.timeline.clear();
        run.nodes[3].cores = cores;
        run.start(3);
        world.run_for(COMPARED);
        run.look_after_nodes();
        assert!(run.outcome.timeline.iter().any(|line| line.contains("its log was longer")), "{cores}: {:#?}", run.outcome.timeline);
    }
    world.end();
}

/// `LOG-END` does not have these writes yet, and `STANDING` has. With other cores, the node begins new logs.
#[test]
#[ignore = "full tier"]
fn a_log_that_is_damaged_in_its_last_tenth_of_a_second_is_refused() {
    for (folder, cores) in [("/data0/g1-s0/", 1), ("/data0/g1-s0/", 2), ("/data0/databases/", 1)] {
        let (mut run, keys) = filled(1);
        let (world, machine, began) = (run.world.clone(), run.nodes[HARMED].machine, run.world.now());
        let (namespace, node) = (keys.space.namespace, address(machine));
        if folder.contains("databases") {
            ask_first_node(&run, "set key value");
        } else {
            let put = Put { key: b"last", value: b"value", ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
            run.converse("a put", async move |io| Quiet::open(io, node).await?.insist(namespace, || Command::Put(put.clone())).await)
                .unwrap();
        }
        world.run_for(WITNESSED);
        run.fall(HARMED, true);
        for path in world.tree(machine).into_keys().filter(|path| path.starts_with(folder) && is_log(path)) {
            for (_, block) in world.written_blocks(machine, Path::new(&path)).into_iter().filter(|(written, _)| *written >= began) {
                world.rot(machine, Path::new(&path), block * BLOCK_BYTES as u64).unwrap();
                run.note_harm(HARMED, path.clone(), Harm::WrongBytes);
            }
        }
        run.nodes[HARMED].cores = cores;
        run.start(HARMED);
        world.run_for(COMPARED);
        run.look_after_nodes();
        let outcome = run.finish();
        assert!(outcome.timeline.iter().any(|line| line.contains("its log was longer")), "{folder}: {:#?}", outcome.timeline);
        assert_eq!(outcome.failures, [""; 0]);
    }
}

/// The string lies in several tables. Its head survives, and the node with the other copy leaves a cluster of three.
#[test]
#[ignore = "full tier"]
fn a_large_string_that_has_lost_chunks_for_good_is_deleted_when_the_loss_is_accepted() {
    let mut run = Run::without_faults(1, None, 3, 1);
    run.air = Some(Air::draw(&run.world, &mut run.prng, false));
    run.air.iter().for_each(Air::clear);
    run.boot().unwrap();
    run.world.run_for(COMPARED);
    run.fall(0, false);
    let ([absent, other], mut value) = ([0, 2].map(|node| address(run.nodes[node].machine)), vec![0; 400_000]);
    run.prng.fill(&mut value);
    let put = run.converse("a put", async move |io| {
        let put = Put { key: b"large", value: &value, ttl_ms: 0, condition: Condition::Always, write: WriteOptions::default() };
        Quiet::open(io, other).await?.insist(FIRST_NAMESPACE, || Command::Put(put.clone())).await
    });
    put.unwrap();
    run.world.run_for(COMPARED);
    run.bury(2);
    let machine = run.nodes[HARMED].machine;
    let last = run.world.tree(machine).into_keys().rfind(|path| is_table(path)).unwrap();
    run.world.cut_file(machine, Path::new(&last), 0).unwrap();
    run.note_harm(HARMED, last, Harm::CutShort);
    run.calm();
    run.await_moves().unwrap();
    assert!(run.outcome.faults.contains_key(ACCEPTED), "the one sound owner of two proves nothing");
    let is_absent = run.converse("a get", async move |io| {
        let answer = Quiet::open(io, absent).await?.ask(FIRST_NAMESPACE, Command::Get { key: b"large" }).await?;
        Ok(matches!(answer, Ok(Answer::Absent)))
    });
    assert_eq!(is_absent, Ok(true));
}
