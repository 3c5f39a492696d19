//! The routing table, the command table, transactions and call ids.

use crate::call_id::CallId;
use crate::command::{Call, Command, Level, LevelsAsked, Request};
use crate::commands::{CommandInfo, Commands, Extent, KeySpec};
use crate::frame::FrameReader;
use crate::key_map::{KeyMap, Kind, Layout, PLACES, Rule};
use crate::native::{decode_request, encode_request};
use crate::routes::{NamespaceKind, Partition, RouteNamespace, RouteNode, Routes, Seat};
use crate::{fuzz, transaction};
use ringkv_base::checksum::hash64;

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

fn routes() -> Routes {
    let layout = Layout::plain(0).with_rule(Rule { kind: Kind::Spread, prefix: Vec::new() }, vec![300]).unwrap();
    let (map, seats) = (KeyMap::plain(0).begin(layout), vec![Seat { node: 0, core: 1 }, Seat { node: 1, core: 0 }]);
    let strict = RouteNamespace { database: Some(1), map: Some(map.advanced(PLACES)), ..RouteNamespace::new(2, NamespaceKind::Strict, 3) };
    Routes {
        epoch: 7,
        takes_call_ids: true,
        nodes: vec![RouteNode::new(5, "a", 7400, 2), RouteNode { rack: "east".into(), is_alive: false, ..RouteNode::new(9, "b", 1, 1) }],
        vnodes: vec![vec![0, 1], vec![1, 0]],
        namespaces: vec![RouteNamespace::new(1, NamespaceKind::Plain, 3), strict],
        databases: vec![map.advanced(PLACES / 2), KeyMap::plain(1)],
        partitions: vec![Partition::new(0, seats.clone()), Partition { term: 4, leader: Some(seats[1]), ..Partition::new(300, seats) }],
    }
}

fn commands() -> Commands {
    let command =
        |name, keyword: &str, first, extent| CommandInfo::new(name, vec![KeySpec { keyword: keyword.into(), first, extent, step: 1 }]);
    Commands::new(vec![
        command("xread", "STREAMS", 1, Extent::Share(2)),
        command("eval", "", 2, Extent::Counted),
        CommandInfo { may_block: true, ..command("blpop", "", 1, Extent::AllBut(1)) },
        CommandInfo { only_reads: true, ..command("xinfo|stream", "", 2, Extent::Words(1)) },
        CommandInfo { has_subcommands: true, ..CommandInfo::new("xinfo", Vec::new()) },
    ])
}

#[test]
fn routes_name_replicas_and_partitions() {
    let read = Routes::decode(&[&routes().encode()[..], b"a later field"].concat()).unwrap();
    assert_eq!(read, routes());
    assert_eq!([read.replicas(1, 1), read.replicas(9, 1), read.replicas(1, 2)], [&[1, 0][..], &[1], &[]]);
    assert_eq!(read.partition_in_database(1, None).unwrap().id, 300, "home has no leader");
    assert_eq!((read.partition_in_namespace(1, None), read.partition_in_database(2, None)), (None, None));
    for key in (0..50u8).map(|byte| [byte]) {
        assert_eq!(read.partition_in_database(0, Some(&key)).unwrap().id, read.databases[0].owner(&key));
    }
}

#[test]
fn the_keys_of_a_command_are_found() {
    let table = Commands::decode(&commands().encode()).unwrap();
    assert_eq!(table, commands());
    for (line, keys) in [
        ("XREAD count 1 streams a b 0 0", "ab"),
        ("eval x 1 a b", "a"),
        ("eval x 3 a b", ""),
        ("blpop a b 0", "ab"),
        ("XINFO Stream a", "a"),
    ] {
        assert_eq!(Vec::from_iter(table.find(&words(line)).unwrap().keys(&words(line))).concat(), keys.as_bytes(), "{line}");
    }
    assert_eq!((table.find(&[]), table.find(&[&[b'x'; 100]])), (None, None));
}

#[test]
fn a_transaction_has_only_whole_commands() {
    assert_eq!(transaction::split(&words("multi 3 set a 1 1 ping")).unwrap(), [words("set a 1"), words("ping")]);
    for line in ["multi 0", "multi -1 a", "multi 2 get", "multi get a", "multi 1 ping 1", "multi 9223372036854775807 a"] {
        assert!(transaction::split(&words(line)).is_err(), "{line}");
    }
}

#[test]
fn a_call_id_leaves_the_request_readable() {
    let command = Command::Call(Call { database: 3, words: words("incr a").into() });
    let request = Request { deadline_ms: 9, namespace: 0, levels: LevelsAsked::both(Level::All), command };
    let (id, mut out) = (CallId { slot: u128::MAX - 1, sequence: 2, partition: 300, issued_ms: 4 }, vec![7; 3]);
    encode_request(&mut out, 1, &request);
    id.attach(&mut out, 3);
    let mut reader = FrameReader::new(1000);
    let frame = reader.feed(&out[3..]).next().unwrap().unwrap();
    assert_eq!((decode_request(&frame, frame.body), CallId::of(frame.flags, frame.body)), (Ok(request), Ok(Some(id))));
}

#[test]
fn damaged_tables_and_transactions_do_no_harm() {
    for sample in [routes().encode(), commands().encode(), b"multi 3 set a 1 2 get a".to_vec()] {
        for seed in 0..1500u64 {
            let mut bytes = sample.clone();
            for round in 0..=seed % 3 {
                let random = hash64(&(seed * 3 + round).to_le_bytes());
                bytes[(random >> 16) as usize % sample.len()] = random as u8 >> (random >> 8 & 7);
            }
            fuzz::routing(&bytes);
        }
        (0..sample.len()).for_each(|len| fuzz::routing(&sample[..len]));
    }
}
