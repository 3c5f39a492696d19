//! Damaged collections: no command panics, `VERIFY-KEY` notices them, and `MEND-KEY` makes them usable.

use super::oracle::Oracle;
use super::reply::Reply;
use super::writer::{Command, Word, Writer, command};
use ringkv_base::prng::{Prng, seeds};
use ringkv_command::db::{New, Space};

const DAMAGED: [&str; 1] = ["ERR what is stored"];

fn ask(oracle: &mut Oracle, line: &str) -> Reply {
    oracle.run(&command(line))
}

/// Runs a write, and then puts the key's old head back.
fn lose_head_of(oracle: &mut Oracle, write: &str) {
    let place = (Space::Keys, Word::from("k"));
    let head = oracle.rows[&place].clone();
    ask(oracle, write);
    oracle.rows.insert(place, head);
}

#[test]
fn a_wrong_count_is_named_and_mended_and_never_shifts_replies() {
    for (add, lost, count, all, len) in [
        ("SADD k m#", "SADD k new", "SCARD k", "SMEMBERS k", 401),
        ("SADD k m#", "SREM k m7", "SCARD k", "SMEMBERS k", 399),
        ("HSET k f# v", "HSET k new v", "HLEN k", "HKEYS k", 401),
        ("ZADD k # m#", "ZADD k 7 new", "ZCARD k", "ZRANGE k 0 -1", 401),
        ("ZADD k # m#", "ZREM k m7", "ZCARD k", "ZRANGE k 0 -1", 399),
        ("RPUSH k a-rather-long-value-#", "LREM k 1 a-rather-long-value-99", "LLEN k", "LRANGE k 0 -1", 399),
        ("XADD k # f v", "XADD k 999 f v", "XLEN k", "XRANGE k - +", 401),
    ] {
        let oracle = &mut Oracle::new(1);
        (1..=400).for_each(|number| drop(ask(oracle, &add.replace('#', &number.to_string()))));
        assert_eq!(ask(oracle, "VERIFY-KEY k"), Reply::Null);
        lose_head_of(oracle, lost);
        assert_eq!(ask(oracle, count), Reply::Number(400));
        let shown = ask(oracle, all);
        assert!(matches!(shown, Reply::Array(_)) || shown.has_error(&DAMAGED), "{lost}: {shown:?}");
        let fault = ask(oracle, "VERIFY-KEY k");
        assert!(matches!(&fault, Reply::Bytes(text) if text.starts_with(b"it counts ")), "{lost}: {fault:?}");
        assert_eq!([ask(oracle, "MEND-KEY k"), ask(oracle, "VERIFY-KEY k")], [fault, Reply::Null], "{lost}");
        assert_eq!((ask(oracle, count), ask(oracle, all).items().len() as i64), (Reply::Number(len), len), "{lost}");
    }
}

#[test]
fn a_value_that_cannot_be_decoded_stays_until_it_is_deleted() {
    let oracle = &mut Oracle::new(1);
    ask(oracle, "SADD k member");
    let Some((New::Collection(_, head), _)) = oracle.rows.values_mut().next() else { panic!("a set is a collection") };
    head[0] = 0xFF;
    assert!(["SCARD k", "SADD k other", "MEND-KEY k"].iter().all(|line| ask(oracle, line).has_error(&DAMAGED)));
    assert_eq!(ask(oracle, "VERIFY-KEY k"), Reply::Bytes("it cannot be decoded".into()));
    assert_eq!(ask(oracle, "DEL k"), Reply::Number(1));
}

fn work(writer: &mut Writer, oracle: &mut Oracle, steps: u64) -> Vec<(Command, Reply)> {
    let mut replies = Vec::new();
    for _ in 0..steps {
        writer.pick_key();
        for words in writer.step(4, oracle).commands {
            let reply = oracle.run(&words);
            assert!(!reply.has_error(&["MALFORMED"]), "{reply:?}");
            replies.push((words, reply));
        }
    }
    replies
}

/// Heads fall back to an earlier state, while their nodes stay.
#[test]
#[ignore = "full tier"]
fn random_commands_survive_outdated_heads_and_mending_ends_all_faults() {
    let mut mended = 0;
    for seed in seeds(150) {
        let (writer, oracle) = (&mut Writer::new(0, Prng::new(seed)), &mut Oracle::new(1));
        for _ in 0..4 {
            work(writer, oracle, 100);
            let heads: Vec<_> = oracle.rows.clone().into_iter().filter(|((space, _), _)| *space == Space::Keys).collect();
            // Two keys must not come to share their nodes.
            if work(writer, oracle, 3).iter().all(|(words, _)| !words[0].starts_with(b"RENAME")) {
                oracle.rows.extend(heads.clone());
            }
            work(writer, &mut oracle.clone(), 60);
            for ((_, key), _) in heads {
                let fault = oracle.run(&["MEND-KEY".into(), key.clone()]);
                mended += u64::from(fault != Reply::Null);
                assert_eq!(oracle.run(&["VERIFY-KEY".into(), key]), Reply::Null, "seed {seed}, after {fault:?}");
            }
        }
    }
    assert!(seeds(150).count() < 150 || mended > 20, "only {mended} keys were damaged");
}
