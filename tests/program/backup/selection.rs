//! Parts of a backup, its rules for spreading, and its check without a node.

use super::failures::two_nodes;
use super::{Keys, word, word_with};
use crate::common::run;
use crate::common::typed::Typed;

#[test]
fn a_restore_takes_one_database_or_a_pattern_and_puts_it_elsewhere() {
    let (from, into, file, _folder) = two_nodes();
    Keys::of_database(&from, 0).lines(&format!("mset user:1 a user:2 b cart:1 c; rpush user:log{}", " x".repeat(3_000)));
    Keys::of_database(&from, 1).lines("set user:3 d");
    from.client().put(b"user:4", b"e").expect("it is stored");
    assert_eq!(word(&from, "backup", &file).code, 0);
    let said = word_with(&into, "restore", &file, &["--database", "0", "--into", "7", "--match", "user:*"]);
    assert!(said.code == 0 && said.err.contains("restored 3 keys"), "{said:?}");
    let mut client = Typed::connect(into.redis);
    client.dialogue("dbsize -> :0; select 1 -> +OK; dbsize -> :0; select 7 -> +OK; dbsize -> :3; llen user:log -> :3000");
    assert!(word_with(&into, "restore", &file, &["--match", "user:[34]"]).err.contains("restored 2 keys"));
    let said = word_with(&into, "restore", &file, &["--database", "9"]);
    assert!(said.code == 1 && said.err.contains("has no database 9"), "{said:?}");
}

#[test]
fn rules_come_back_to_an_empty_database_and_to_another_on_request() {
    let (from, into, file, _folder) = two_nodes();
    let database = |port: u16, line: &str| run(&format!("database {line} --port {port}").split(' ').collect::<Vec<_>>()).out;
    let rules = |port, number| database(port, &format!("show {number}")).lines().filter(|it| it.starts_with("rule")).collect::<String>();
    for line in ["spread 0", "together 0 cart:", "gather 0 lock:"] {
        database(from.native.port(), line);
    }
    Keys::of_database(&into, 1).lines("set own 1");
    assert_eq!((word(&from, "backup", &file).code, word(&into, "restore", &file).code), (0, 0));
    let saved = rules(from.native.port(), 0);
    assert!(saved.contains("gather 'lock:'") && rules(into.native.port(), 0) == saved, "{saved}");
    assert!(word_with(&into, "restore", &file, &["--database", "0", "--into", "1"]).err.contains("database 1 is not spread"));
    assert_eq!(rules(into.native.port(), 1), "");
    assert_eq!(word_with(&into, "restore", &file, &["--database", "0", "--into", "1", "--settings"]).code, 0);
    assert_eq!(rules(into.native.port(), 1), saved);
}

#[test]
fn verify_lists_a_backup_and_refuses_a_cut_or_damaged_one() {
    let file = format!("{}/tests/vectors/backup_v7.bin", env!("CARGO_MANIFEST_DIR"));
    let said = run(&["verify", &file]);
    assert!(said.code == 0 && said.out.contains("database 3: 6 keys") && said.out.contains("namespace carts: 1 keys"), "{said:?}");
    let bytes = std::fs::read(&file).expect("it is there");
    for at in (16..bytes.len()).step_by(7) {
        let mut damaged = bytes.clone();
        damaged[at] ^= 4;
        assert!([&bytes[..at], &damaged].into_iter().all(|mut bytes| ringkv::backup::check(&mut bytes).is_err()), "{at}");
    }
    assert_eq!(run(&["verify", "-"]).code, 1);
}
