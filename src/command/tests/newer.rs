//! Commands of Redis 8 and Valkey that compare before they write, or that delete entries of streams.

use super::*;

const DIALOGUE: &str = include_str!("../../../tests/vectors/redis_8.txt");

#[test]
fn they_answer_as_redis_does() {
    let mut memory = Memory::default();
    for (line, expected) in DIALOGUE.lines().filter_map(|line| line.split_once(" => ")) {
        let answer = memory.ask(line);
        assert!(expected.strip_suffix('…').map_or(answer == expected, |start| answer.starts_with(start)), "{line}: {answer}");
    }
    memory.check_nodes();
}

#[test]
fn deadlines_are_set_and_kept() {
    let mut memory = Memory::default();
    let steps =
        [("msetex 2 a 1 b 2 ex 100", ":100"), ("msetex 1 b 3 keepttl", ":100"), ("set b 4 ifeq 3 ex 7", ":7"), ("set b 5 ifeq 3", ":7")];
    for (line, left) in steps {
        memory.ask(line);
        assert_eq!(memory.ask("ttl b"), left, "after {line}");
    }
}

#[test]
fn every_second_word_of_msetex_is_a_key() {
    let places = |line: &str| {
        let args: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
        find(b"msetex").expect("a command").key_places(args.args())
    };
    assert_eq!(places("msetex 2 a 1 b 2 ex 5"), [2, 4]);
    assert_eq!(places("msetex 2 a 1 b"), [0; 0]);
}
