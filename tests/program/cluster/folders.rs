//! Data folders that are not the newest of their nodes.

use super::{databases, is_settled, partitions};
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::{answer, answers, tool_words};
use crate::common::{BINARY, Node, PATIENCE, becomes, eventually, run};
use ringkv::config::exit;
use ringkv::wire::command::Level;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

#[test]
fn a_copy_of_a_nodes_data_is_refused_unless_all_are_set_back() {
    let mut cluster = Cluster::start();
    let mut clients = cluster.clients(Level::Quorum);
    (0..50u32).for_each(|key| _ = clients[0].put(&key.to_le_bytes(), b"kept").expect("a put"));
    databases::fill(cluster.node(0));
    partitions::fill(cluster.node(0));
    // Snapshots are never of one moment.
    for at in 0..NODES {
        cluster.snapshot(at, "monday");
        partitions::is_filled(cluster.node(0));
    }
    (0..50u32).for_each(|key| _ = clients[0].put(&key.to_le_bytes(), b"later").expect("a put"));
    for at in 0..NODES {
        cluster.kill(at);
        let (data, copy) = (cluster.data(at), cluster.folder.path().join(format!("copy{at}")));
        fs::rename(data.join("snapshots").join("monday"), &copy).expect("a snapshot is a folder");
        fs::remove_dir_all(&data).and_then(|()| fs::rename(&copy, &data)).expect("it takes the folder's place");
    }
    let ended = cluster.refused(1, &[]);
    assert!(ended.code == exit::CONFIG && ended.err.contains("is a copy") && ended.err.contains("--restored"), "{ended:?}");
    for at in 0..NODES {
        cluster.nodes[at] = Some(cluster.launch(at, &["--restored"]));
    }
    cluster.is_whole_again();
    let mut client = cluster.client(2, Level::Quorum);
    assert!((0..50u32).all(|key| client.get(&key.to_le_bytes()).expect("a get").is_some_and(|found| found.value == b"kept")));
    databases::is_filled(cluster.node(2));
    partitions::is_filled(cluster.node(2));
    partitions::are_equal(&cluster);
    // It is the node's own from now on.
    cluster.kill(1);
    let (data, older) = (cluster.data(1), cluster.folder.path().join("older"));
    copy(&data, &older);
    cluster.restart(1);
    cluster.is_whole_again();
    // A node of a restored cluster heals like any other.
    cluster.kill(1);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&older, &data)).expect("the older one takes its place");
    cluster.restart(1);
    let mut asked = cluster.client(1, Level::One);
    assert!(becomes(PATIENCE, || is_settled(&mut asked, NODES)));
    databases::is_filled(cluster.node(1));
}

pub(super) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a folder can be made");
    for entry in fs::read_dir(from).expect("a folder can be read").map(|entry| entry.expect("an entry")) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy(&from, &to) } else { _ = fs::copy(&from, &to).expect("a file can be copied") }
    }
}

#[test]
fn a_data_folder_that_is_not_the_newest_of_its_node_heals_and_so_does_the_newest_after_that() {
    let mut cluster = Cluster::start();
    let mut client = cluster.client(0, Level::All);
    client.put(b"key", b"old").expect("a put");
    cluster.kill(2);
    let (data, older) = (cluster.data(2), cluster.folder.path().join("older"));
    copy(&data, &older);
    cluster.restart(2);
    cluster.is_whole_again();
    client.put(b"key", b"new").expect("a put");
    databases::fill(cluster.node(0));
    partitions::fill(cluster.node(0));
    cluster.kill(2);
    let newest = cluster.folder.path().join("newest");
    fs::rename(&data, &newest).expect("the newest is put away");
    for folder in [older, newest] {
        fs::rename(&folder, &data).expect("it takes the folder's place");
        cluster.restart(2);
        let mut asked = cluster.client(2, Level::One);
        assert!(becomes(PATIENCE, || is_settled(&mut asked, NODES)));
        let names = Vec::from_iter(fs::read_dir(&data).expect("the data folder").map(|entry| entry.expect("an entry").file_name()));
        assert!(names.iter().any(|name| name.to_string_lossy().starts_with("set-back-")) && !data.join("HEAL").exists(), "{names:?}");
        assert_eq!(cluster.client(2, Level::One).get(b"key").expect("a get").expect("the key").value, b"new");
        databases::is_filled(cluster.node(2));
        partitions::are_equal(&cluster);
        cluster.kill(2);
        fs::remove_dir_all(&data).expect("the folder can be removed");
    }
}

#[test]
fn a_folder_that_was_set_back_while_no_node_ran_is_found_out_when_the_others_come() {
    let mut cluster = Cluster::start();
    cluster.kill(2);
    let (data, older) = (cluster.data(2), cluster.folder.path().join("older"));
    copy(&data, &older);
    cluster.restart(2);
    cluster.is_whole_again();
    cluster.client(0, Level::All).put(b"key", b"new").expect("a put");
    (0..NODES).rev().for_each(|at| cluster.kill(at));
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&older, &data)).expect("the older one takes its place");
    // A start without witnesses does not make the folder the newest.
    cluster.launch(2, &[]).kill();
    let alone = cluster.launch(2, &[]);
    cluster.restart(0);
    let ended = alone.ends();
    let says = ["not the newest", "Each start tries", "ringkv cluster replace 3 NEW", "--restored"].iter().all(|it| ended.err.contains(it));
    assert!(ended.code == exit::FAILED && says, "it cannot heal while a node is down: {ended:?}");
    cluster.kill(0);
    assert!(cluster.refused(2, &[]).err.contains("not the newest"), "the refusal outlasts its witness");
}

#[test]
fn a_folder_of_an_earlier_founding_of_the_same_list_gets_no_link() {
    let mut cluster = Cluster::start();
    cluster.client(0, Level::Quorum).put(b"key", b"old").expect("a put");
    (0..NODES).for_each(|at| cluster.kill(at));
    let (data, earlier) = (cluster.data(2), cluster.folder.path().join("earlier"));
    copy(&data, &earlier);
    (0..NODES).for_each(|at| fs::remove_dir_all(cluster.data(at)).expect("a folder can be removed"));
    let mut cluster = cluster.found();
    cluster.kill(2);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&earlier, &data)).expect("the earlier one takes its place");
    cluster.restart(2);
    let has_said = |at: usize| cluster.node(at).said().contains("belongs to another founding");
    assert!(becomes(PATIENCE, || has_said(0) && has_said(2)), "{}", cluster.said());
    assert_eq!(cluster.client(0, Level::Quorum).get(b"key").expect("two nodes are a quorum"), None);
}

/// Both others have a bad block, since either may lead. It lies in the header, so it costs no key.
#[test]
fn a_replica_takes_no_copy_with_a_bad_block() {
    let mut cluster = Cluster::start();
    databases::fill(cluster.node(0));
    cluster.kill(2);
    let (data, older) = (cluster.data(2), cluster.folder.path().join("older"));
    copy(&data, &older);
    cluster.restart(2);
    cluster.is_whole_again();
    cluster.kill(2);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&older, &data)).expect("the older one takes its place");
    for at in 0..2 {
        // A snapshot writes the tables.
        cluster.snapshot(at, "flushed");
        for table in tables_of_databases(&cluster.data(at)) {
            File::options().write(true).open(table).and_then(|file| file.write_all_at(&[0xA5; 8], 16)).expect("a table can be written");
        }
    }
    cluster.restart(2);
    let mut asked = cluster.client(2, Level::One);
    assert!(becomes(PATIENCE, || is_settled(&mut asked, NODES)), "{}", cluster.said());
    assert!(cluster.node(2).said().contains("is damaged: "), "{}", cluster.said());
    databases::is_filled(cluster.node(2));
}

#[test]
fn a_leader_that_has_lost_keys_waits_for_the_sound_replica() {
    lose_keys_at_the_leader(Cluster::start(), &[2]);
}

/// The leader and its successor are no majority, so they can commit nothing.
#[test]
fn a_leader_that_has_lost_keys_gives_way_although_it_cannot_hand_over() {
    let cluster = Cluster::plan(5, &[]).found();
    tool_words(cluster.node(0), &["cluster", "replicas", "5"]);
    let mut asked = cluster.client(0, Level::One);
    assert!(becomes(PATIENCE, || is_settled(&mut asked, 5)), "{}", cluster.said());
    lose_keys_at_the_leader(cluster, &[3, 4]);
}

/// The first node leads those that are `behind`, and finds a bad block. Then the second node returns with all keys.
fn lose_keys_at_the_leader(mut cluster: Cluster, behind: &[usize]) {
    let (last, others) = (behind[behind.len() - 1], 2 * behind.len());
    answers(cluster.node(0), &[("set mark 1", "+OK"), (&format!("wait {others} 0"), &format!(":{others}"))]);
    behind.iter().for_each(|at| cluster.kill(*at));
    databases::fill(cluster.node(0));
    flush(&cluster, 0);
    (0..behind[0]).rev().for_each(|at| cluster.kill(at));
    damage_tables(&cluster.data(0));
    [0].iter().chain(behind).for_each(|at| cluster.restart(*at));
    assert!(becomes(PATIENCE, || cluster.node(0).said().contains("need the copy of node")), "{}", cluster.said());
    let is_sound = |cluster: &Cluster, at: usize| {
        let said = cluster.node(last).run(&["cluster", "damage"]);
        [said.out, said.err].concat().contains(&format!("node {} knows of no damage", at + 1))
    };
    assert!(is_sound(&cluster, last), "{}", cluster.said());
    cluster.restart(1);
    assert!(becomes(PATIENCE, || cluster.node(1).said().contains("node 2 leads") && is_sound(&cluster, 0)), "{}", cluster.said());
    databases::is_filled(cluster.node(last));
}

#[test]
fn a_replica_that_is_behind_keeps_its_tables_when_the_others_accept_a_loss() {
    let mut cluster = Cluster::start();
    answers(cluster.node(0), &[("set mark 1", "+OK"), ("wait 2 0", ":2")]);
    cluster.kill(2);
    databases::fill(cluster.node(0));
    answers(cluster.node(0), &[("set mark 2", "+OK"), ("wait 1 0", ":1")]);
    (0..2).for_each(|at| flush(&cluster, at));
    (0..2).for_each(|at| cluster.kill(at));
    (0..2).for_each(|at| damage_tables(&cluster.data(at)));
    (0..NODES).for_each(|at| cluster.restart(at));
    let kept = || {
        fs::read_dir(cluster.data(2)).expect("a folder").flatten().find(|it| it.file_name().as_encoded_bytes().starts_with(b"set-back-"))
    };
    let ask = |word| {
        let said = cluster.node(0).run(&["cluster", word]);
        [said.out, said.err].concat()
    };
    assert!(becomes(PATIENCE, || ask("scrub").matches("reads all").count() == NODES), "{}", cluster.said());
    assert!(becomes(PATIENCE, || ask("damage").contains("accept-loss")), "{}", cluster.said());
    assert!(kept().is_none());
    let is_sound = || ask("damage").matches("knows of no damage").count() == NODES;
    assert!(becomes(PATIENCE, || ask("accept-loss").contains("node") && is_sound()), "{}", cluster.said());
    assert!(kept().is_some_and(|kept| kept.path().join("databases/START").exists()), "{}", cluster.said());
}

#[test]
fn a_replica_whose_tables_alone_are_set_back_stops() {
    let mut cluster = Cluster::start();
    let (root, older) = (cluster.data(1).join("databases"), cluster.folder.path().join("older"));
    answers(cluster.node(0), &[("set mark 1", "+OK"), ("wait 2 0", ":2")]);
    cluster.kill(1);
    let mut entries = fs::read_dir(&root).expect("a folder").map(|entry| entry.expect("an entry"));
    let tables = entries.find(|entry| entry.file_name().as_encoded_bytes().starts_with(b"data-")).expect("it has data").path();
    copy(&tables, &older);
    cluster.restart(1);
    answers(cluster.node(0), &[("set mark 2", "+OK"), ("wait 2 0", ":2")]);
    flush(&cluster, 1);
    cluster.kill(1);
    fs::remove_dir_all(&tables).and_then(|()| fs::rename(&older, &tables)).expect("the older ones take their place");
    assert_eq!(run(&["verify", cluster.data(1).to_str().expect("a path of UTF-8")]).code, exit::DATA_DAMAGED);
    cluster.restart(1);
    assert!(becomes(PATIENCE, || cluster.node(1).said().contains("they are older than its log")), "{}", cluster.said());
    answers(cluster.node(1), &[("get mark", "2")]);
    let said = cluster.node(0).run(&["cluster", "damage"]).out;
    assert!(said.contains("node 2: the replica of the databases has stopped") && !said.contains("node 2 knows of no"), "{said}");
    // Its cores still serve the quorum namespaces, and the status knows that.
    let mut client = cluster.client(0, Level::Quorum);
    (0..50u32).for_each(|key| _ = client.put(&key.to_le_bytes(), b"value").expect("a put"));
    cluster.kill(2);
    eventually(|| {
        let said = cluster.node(0).run(&["cluster", "status"]).out;
        let is_right = said.contains("refuses some writes") && said.contains("no leader:") && !said.contains("of namespace default");
        if is_right { Ok(()) } else { Err(said) }
    });
}

/// A snapshot writes the tables. Once `START` says so, a restart leaves the replica no entries for those that are behind.
fn flush(cluster: &Cluster, at: usize) {
    let start = || fs::read(cluster.data(at).join("databases/START")).expect("a replica has that file");
    let before = start();
    cluster.snapshot(at, &format!("flushed{at}"));
    assert!(becomes(PATIENCE, || start() != before), "{}", cluster.said());
}

fn damage_tables(data: &Path) {
    for table in tables_of_databases(data) {
        let middle = fs::metadata(&table).expect("a table has a size").len() / 2;
        File::options().write(true).open(table).and_then(|file| file.write_all_at(&[0xA5; 8], middle)).expect("a table can be written");
    }
}

fn tables_of_databases(data: &Path) -> Vec<PathBuf> {
    let list = |folder: &Path| fs::read_dir(folder).into_iter().flatten().map(|entry| entry.expect("an entry").path());
    list(&data.join("databases")).flat_map(|folder| list(&folder.join("tables"))).collect()
}

/// Each side starts so many times, and writes so often after each start. Both elect their first leader in the same term.
#[test]
fn replicas_become_equal_again_after_a_folder_has_voted_without_a_witness() {
    for [(lost_starts, lost_writes), (starts, later_writes)] in [[(1, 5), (1, 9)], [(1, 5), (2, 1)], [(2, 5), (1, 5)]] {
        let mut cluster = Cluster::start();
        partitions::fill(cluster.node(0));
        let write =
            |cluster: &Cluster, at, value: u32| (0..value).for_each(|_| _ = answer(cluster.node(at), &format!("incrby key {value}")));
        [2, 1, 0].into_iter().for_each(|at| cluster.kill(at));
        let (data, older) = (cluster.data(1), cluster.folder.path().join("older"));
        copy(&data, &older);
        for _ in 0..lost_starts {
            [0, 1].into_iter().for_each(|at| cluster.restart(at));
            write(&cluster, 0, lost_writes);
            [1, 0].into_iter().for_each(|at| cluster.kill(at));
        }
        fs::remove_dir_all(&data).and_then(|()| fs::rename(&older, &data)).expect("the older one takes its place");
        for _ in 0..starts {
            [2, 1].into_iter().for_each(|at| cluster.restart(at));
            write(&cluster, 2, later_writes);
            [2, 1].into_iter().for_each(|at| cluster.kill(at));
        }
        [0, 2].into_iter().for_each(|at| cluster.restart(at));
        for mut client in [0, 2].map(|at| cluster.client(at, Level::Quorum)) {
            eventually(|| client.put(b"linked", b""));
        }
        cluster.restart(1);
        let mut asked = cluster.client(1, Level::One);
        assert!(becomes(PATIENCE, || is_settled(&mut asked, NODES)), "{}", cluster.said());
        assert!(cluster.said().contains("clients may have missed those writes"), "{}", cluster.said());
        answers(cluster.node(1), &[("wait 2 0", ":2")]);
        tool_words(cluster.node(1), &["database", "compare"]);
        answers(cluster.node(1), &[("set key new", "+OK")]);
        partitions::is_filled(cluster.node(1));
    }
}

#[test]
fn a_counter_keeps_both_histories_of_a_folder_that_has_voted_without_a_witness() {
    let mut cluster = Cluster::start();
    tool_words(cluster.node(0), &["namespace", "create", "likes", "--on-conflict", "crdt", "--default-level", "quorum"]);
    let count = |cluster: &Cluster, at: usize, by| {
        let mut client = cluster.node(at).client_of("likes");
        eventually(|| client.types().get(b"count"));
        client.types().incr(b"count", by).expect("two nodes run")
    };
    (0..NODES).for_each(|at| _ = count(&cluster, at, 0));
    [2, 1].into_iter().for_each(|at| cluster.kill(at));
    let (data, older) = (cluster.data(1), cluster.folder.path().join("older"));
    copy(&data, &older);
    cluster.restart(1);
    count(&cluster, 1, 10);
    [1, 0].into_iter().for_each(|at| cluster.kill(at));
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&older, &data)).expect("the older one takes its place");
    [2, 1].into_iter().for_each(|at| cluster.restart(at));
    assert_eq!(count(&cluster, 1, 100), 100);
    cluster.kill(1);
    cluster.restart(0);
    assert_eq!(count(&cluster, 0, 0), 110);
}

#[test]
fn an_only_founder_that_has_lost_the_files_of_its_first_core_is_refused() {
    let mut cluster = Cluster::plan(1, &[]).found();
    cluster.client(0, Level::Quorum).put(b"key", b"value").expect("a put");
    let stopped = cluster.nodes[0].take().expect("it runs").stop();
    assert_eq!(stopped.code, exit::CLEAN, "{stopped:?}");
    for folder in ["g1-s0", "tables"].map(|name| cluster.data(0).join(name)) {
        fs::remove_dir_all(&folder).and_then(|()| fs::create_dir(&folder)).expect("its files are lost");
    }
    for _ in 0..2 {
        let ended = cluster.refused(0, &[]);
        assert!(ended.code == exit::DATA_DAMAGED && ended.err.contains("its log was longer"), "{ended:?}");
    }
}

#[test]
fn a_table_with_the_bytes_of_an_older_one_is_damage() {
    let mut cluster = Cluster::start();
    for value in [b"old", b"new"] {
        cluster.client(0, Level::All).put(b"key", value).expect("a put");
        cluster.snapshot(0, "flushed");
    }
    cluster.kill(0);
    let tables = fs::read_dir(cluster.data(0).join("tables")).expect("a folder").map(|entry| entry.expect("an entry").path());
    let mut tables = Vec::from_iter(tables);
    tables.sort();
    let [.., older, newer] = &tables[..] else { panic!("{tables:?}") };
    fs::copy(older, newer).expect("a table can be written");
    match cluster.try_launch(BINARY, 0, &[]) {
        Ok(node) => assert!(becomes(PATIENCE, || node.said().contains("under another's name")), "{}", node.said()),
        // The table may have had the node's own records.
        Err(ended) => assert_eq!(ended.code, exit::DATA_DAMAGED, "{ended:?}"),
    }
}

#[test]
fn an_only_founder_begins_a_cluster_once_for_each_order() {
    let mut cluster = Cluster::plan(1, &[]).found();
    cluster.kill(0);
    let order = cluster.data(0).join("FOUND");
    assert!(!order.exists());
    fs::write(&order, "").expect("an order that the next start does not need");
    cluster.restart(0);
    cluster.kill(0);
    assert!(!order.exists());
    fs::remove_dir_all(cluster.data(0)).expect("its disk is lost");
    for _ in 0..2 {
        let ended = cluster.refused(0, &[]);
        assert!(ended.code == exit::CONFIG && ended.err.contains("FOUND") && ended.err.contains("cluster replace 1 NEW"), "{ended:?}");
    }
}

#[test]
fn a_lost_founder_that_began_anew_as_a_single_node_ends_when_its_cluster_calls() {
    let mut cluster = Cluster::plan(1, &[]).found();
    (1..NODES).for_each(|at| cluster.restart(at));
    assert!(becomes(PATIENCE, || is_settled(&mut cluster.client(0, Level::Quorum), NODES)), "{}", cluster.said());
    eventually(|| cluster.client(0, Level::All).put(b"key", b"value"));
    cluster.kill(0);
    fs::remove_dir_all(cluster.data(0)).expect("its disk is lost");
    assert_eq!(Node::start(&cluster.data(0), &["--vnodes", "128"]).stop().code, exit::CLEAN);
    for _ in 0..2 {
        let ended = cluster.try_launch(BINARY, 0, &[]).map_or_else(|ended| ended, Node::ends);
        let says = ["clients may have missed those writes", "ringkv cluster replace 1 NEW"].iter().all(|it| ended.err.contains(it));
        assert!(ended.code == exit::CONFIG && says, "{ended:?}");
    }
    assert!(eventually(|| cluster.client(1, Level::Quorum).get(b"key")).is_some());
}

#[test]
fn a_single_node_grows_although_founders_of_a_longer_list_wait_for_it() {
    let mut cluster = Cluster::plan(2, &[]);
    assert_eq!(Node::start(&cluster.data(0), &[]).stop().code, exit::CLEAN);
    cluster.restart(1);
    cluster.founders = 1;
    cluster.restart(0);
    assert!(becomes(PATIENCE, || cluster.node(0).said().contains("were both founded with the same list")), "{}", cluster.said());
    eventually(|| cluster.client(0, Level::Quorum).put(b"key", b"value"));
}

#[test]
fn an_ordered_founding_ends_until_the_cluster_that_counts_on_it_is_stopped() {
    let mut cluster = Cluster::plan(2, &[]).found();
    cluster.kill(0);
    let data = cluster.data(0);
    fs::remove_dir_all(&data).and_then(|()| fs::create_dir(&data)).and_then(|()| fs::write(data.join("FOUND"), "")).expect("an order");
    cluster.founders = 1;
    let ended = cluster.try_launch(BINARY, 0, &[]).map_or_else(|ended| ended, Node::ends);
    assert!(ended.code == exit::CONFIG && ended.err.contains("stop its node 2 and start this one again"), "{ended:?}");
    cluster.kill(1);
    cluster.restart(0);
    eventually(|| cluster.client(0, Level::Quorum).put(b"key", b"value"));
}
