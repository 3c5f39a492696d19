//! Hashes that stay in their key's cell up to some KiB answer as those that get nodes early.

use super::Memory;
use crate::db::{New, Space};
use ringkv_base::prng::Prng;

fn wide() -> Memory {
    Memory { is_warm: true, keeps_heads: true, ..Memory::default() }
}

fn nodes(memory: &Memory) -> usize {
    memory.rows.keys().filter(|(space, _)| *space == Space::Nodes as u8).count()
}

fn command(prng: &mut Prng) -> String {
    // Each stays below the bounds of a wide hash, or crosses one of them now and then.
    let (key, fields, bytes) = [("few", 12, 64), ("many", 80, 30), ("long", 75, 64), ("huge", 100, 64)][prng.below(4) as usize];
    let (field, other) = (format!("f{}", prng.below(fields)), format!("f{}", prng.below(fields)));
    let value = ["v", "w"][prng.below(2) as usize].repeat([1, bytes, bytes, 1 + prng.below(bytes)][prng.below(4) as usize] as usize);
    match prng.below(24) {
        0..3 => format!("hdel {key} {field}"),
        3 => format!("hget {key} {field}"),
        4 => format!("hgetall {key}"),
        5 => format!("hmget {key} {field} {other}"),
        6 => format!("hset {key} {field} {value} {other} 7"),
        7 => format!("hsetnx {key} {field} 12"),
        8..10 => format!("hincrby {key} {field} {}", prng.below(2) * 95),
        10 => format!("hscan {key} 0"),
        11 if prng.one_in(30) => format!("del {key}"),
        12 if prng.one_in(30) => format!("hexpire {key} 500 fields 1 {field}"),
        13 if prng.one_in(10) => format!("expire {key} 900"),
        14 => format!("ttl {key}"),
        15 => format!("hlen {key}"),
        _ => format!("hset {key} {field} {value}"),
    }
}

#[test]
fn a_wide_hash_gives_no_other_answer_wherever_it_is_changed_next() {
    let (mut wide, mut narrow, mut prng) = (wide(), Memory { is_warm: true, ..Memory::default() }, Prng::new(4));
    for at in 0..12_000 {
        // Now and then it lies in a cluster.
        wide.keeps_heads = at % 1_000 < 900;
        let line = command(&mut prng);
        assert_eq!(wide.ask(&line), narrow.ask(&line), "{at}: {line}");
        if at % 500 == 0 {
            wide.check_nodes();
        }
    }
    assert!(wide.collections < narrow.collections, "{} and {} were written", wide.collections, narrow.collections);
}

#[test]
fn a_hash_gets_nodes_beyond_64_fields_or_4_kib_and_is_changed_in_place_until_then() {
    for (bytes, fields) in [(20, 64), (100, 38), (1_000, 4)] {
        let mut memory = wide();
        let set = |memory: &mut Memory, at: usize| assert_eq!(memory.ask(&format!("hset h f{at:03} {}", "v".repeat(bytes))), ":1");
        (0..fields).for_each(|at| set(&mut memory, at));
        assert_eq!(nodes(&memory), 0, "{fields} fields of {bytes} bytes");
        assert!(memory.collections <= 1 + 256 / bytes, "it was written {} times", memory.collections);
        let New::Collection(_, held) = &memory.rows[&(Space::Keys as u8, b"h".to_vec())].0 else { panic!("no hash") };
        assert_eq!(held[..3], [1, 0, fields as u8], "as every program stores a hash without nodes");
        set(&mut memory, fields);
        assert!(nodes(&memory) > 2);
        assert_eq!(memory.ask("hlen h"), format!(":{}", fields + 1));
    }
}
