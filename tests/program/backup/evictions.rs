//! A restore into a cache: other keys make room, and a restored key that is evicted gives exit code 1.

use super::failures::two_nodes;
use super::{Keys, word};
use ringkv::client::Data;

#[test]
fn a_restore_fails_only_if_its_own_keys_are_evicted() {
    let (from, into, file, _folder) = two_nodes();
    let (mut original, mut restored) = (Keys::of_database(&from, 2), Keys::of_database(&into, 2));
    (0..20).for_each(|_| _ = original.lines(&format!("rpush orders{}", format!(" {}", "x".repeat(100)).repeat(500))));
    assert_eq!(word(&from, "backup", &file).code, 0);

    restored.lines("config set maxmemory 2mb maxmemory-policy volatile-ttl");
    (0..50).for_each(|at| _ = restored.lines(&format!("set page:{at} {} ex 90000", "p".repeat(50_000))));
    let said = word(&into, "restore", &file);
    assert_eq!((said.code, restored.lines("llen orders")), (0, Data::Number(10_000)), "{said:?}");

    // The last write passes the limit, and no other client writes after it.
    original.lines(&format!("flushall; set large {}", "x".repeat(200_000)));
    let file = file + "2";
    assert_eq!(word(&from, "backup", &file).code, 0);
    restored.lines("flushall; config set maxmemory 100kb maxmemory-policy allkeys-lru");
    let said = word(&into, "restore", &file);
    assert!(said.code == 1 && said.err.contains("large of database 2 is not restored: it was evicted"), "{said:?}");
}
