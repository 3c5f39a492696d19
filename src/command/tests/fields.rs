//! The order of small hashes and sets, fields that expire, and collections that are built at once.

use super::*;
use crate::storage::members::due_of;
use crate::storage::tree::OwnedItem;

/// The hashes that the background would find, with their deadlines.
fn listed(memory: &Memory) -> Vec<(u64, Vec<u8>)> {
    let rows = memory.rows.keys().filter(|(space, _)| *space == Space::Times as u8);
    rows.map(|(_, key)| (u64::from_be_bytes(*key.first_chunk().unwrap()), key[8..].to_vec())).collect()
}

/// Each hash with fields that expire is listed once, under its earliest deadline.
fn check_list(memory: &Memory) {
    let mut wanted = Vec::new();
    for ((space, key), (new, _)) in &memory.rows {
        if let (0, New::Collection(of, bytes)) = (*space, new) {
            wanted.extend(Some((due_of(*of, bytes).1, key.clone())).filter(|(at_ms, _)| *at_ms != 0));
        }
    }
    wanted.sort();
    assert_eq!(listed(memory), wanted);
}

#[test]
#[ignore = "full tier"]
fn small_hashes_and_sets_keep_their_order() {
    for (seed, of, fields) in [(1, CollectionType::Hash, 126), (2, CollectionType::Hash, 40), (3, CollectionType::Set, 126)] {
        let (mut memory, mut prng, mut model) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(seed), Vec::<OwnedItem>::new());
        for step in 0..3_000u64 {
            let removes = if step % 1_000 < 700 { prng.one_in(6) } else { !prng.one_in(6) };
            let field = format!("{}-field", prng.below(fields)).into_bytes();
            let value = if of == CollectionType::Set { Vec::new() } else { vec![b'v'; prng.below(64) as usize] };
            let all = memory.run(step, |db| {
                let mut hash = if of == CollectionType::Set { Members::set(db, b"h")? } else { Members::hash(db, b"h")? };
                _ = if removes { hash.remove(db, &field)? } else { hash.put(db, &field, &value)? };
                let all = hash.all(db)?;
                let mut page = 0;
                let whole = hash.scan(db, 0, 10, &mut |_, _| page += 1)?;
                assert_eq!((page, whole), (all.len(), 0), "a scan shows all in one page");
                hash.save(db, b"h")?;
                Ok(all)
            });
            match (model.iter().position(|(other, _)| *other == field), removes) {
                (Some(at), true) => drop(model.remove(at)),
                (Some(at), false) => model[at].1 = value,
                (None, true) => {}
                (None, false) => model.push((field, value)),
            }
            assert!(all.unwrap() == model, "step {step}");
        }
        memory.check_nodes();
    }
}

#[test]
fn sets_of_whole_numbers_are_sorted_until_something_else_comes() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    let mut prng = Prng::new(4);
    let mut numbers: Vec<i64> = (0..120).map(|_| prng.next_u64() as i64).collect();
    for number in &numbers {
        memory.ask(&format!("sadd s {number}"));
    }
    numbers.sort_unstable();
    let shown = |words: &[String]| {
        format!("*{} {}", words.len(), words.iter().map(|word| format!("${} {word}", word.len())).collect::<Vec<_>>().join(" "))
    };
    let mut words: Vec<String> = numbers.iter().map(i64::to_string).collect();
    assert_eq!(memory.ask("smembers s"), shown(&words));
    words.extend(["x".to_owned(), "0".to_owned()]);
    memory.ask("sadd s x 0");
    assert_eq!(memory.ask("smembers s"), shown(&words));
    assert_eq!((memory.ask("sadd t 3 1 2"), memory.ask("smembers t")), (":3".to_owned(), "*3 $1 1 $1 2 $1 3".to_owned()));
}

#[test]
fn commands_for_fields_that_expire_answer_as_redis_does() {
    for filler in [0, 3_000] {
        let mut memory = Memory::default();
        let more: String = (0..filler).map(|at| format!(" more{at} x")).collect();
        memory.ask(&format!("hset h a 1 b 2 c 3{more}"));
        let dialogue = [
            ("hexpire h 100 fields 2 a none", "*2 :1 :-2"),
            ("httl h fields 3 a b none", "*3 :100 :-1 :-2"),
            ("hpttl h fields 1 a", "*1 :100000"),
            ("hexpiretime h fields 1 a", "*1 :101"),
            ("hpexpiretime h fields 1 a", "*1 :101000"),
            ("hexpire h 100 nx fields 1 a", "*1 :0"),
            ("hexpire h 100 xx fields 1 b", "*1 :0"),
            ("hexpire h 50 gt fields 2 a b", "*2 :0 :0"),
            ("hexpire h 200 lt fields 2 a b", "*2 :0 :1"),
            ("hpersist h fields 3 b c none", "*3 :1 :-1 :-2"),
            ("hincrby h a 4", ":5"),
            ("httl h fields 1 a", "*1 :100"),
            ("hset h a 7", ":0"),
            ("httl h fields 1 a", "*1 :-1"),
            ("hpexpireat h 1000 fields 1 c", "*1 :2"),
            ("hexists h c", ":0"),
            ("hexpire none 1 fields 1 a", "*1 :-2"),
            ("hexpire h 1 fields 0 a", "ERR Parameter `numFields` should be greater than 0"),
            ("hexpire h 1 fields 2 a", "ERR The `numfields` parameter must match the number of arguments"),
            ("hexpire h 1 a b c", "ERR Mandatory argument FIELDS is missing or not at the right position"),
            ("hexpire h -1 fields 1 a", "ERR invalid expire time, must be >= 0"),
            ("hexpire h 9223372036854775807 fields 1 a", "ERR invalid expire time in 'hexpire' command"),
            ("httl h fields x a", "ERR Number of fields must be a positive integer"),
            ("hpexpire h 10 fields 1 a", "*1 :1"),
        ];
        for (line, expected) in dialogue {
            assert_eq!(memory.ask(line), expected, "{line}");
            check_list(&memory);
        }
        assert_eq!(memory.ask("hlen h"), format!(":{}", 2 + filler));
        memory.passed_ms = 10;
        let dialogue =
            [("hget h a", "$-1"), ("hexists h a", ":0"), ("hstrlen h a", ":0"), ("httl h fields 1 a", "*1 :-2"), ("hdel h a", ":0")];
        for (line, expected) in dialogue {
            assert_eq!(memory.ask(line), expected, "{line}");
        }
        assert_eq!(memory.ask("hlen h"), format!(":{}", 1 + filler));
        assert_eq!(memory.ask("hsetnx h a new"), ":1");
        assert_eq!(memory.ask("httl h fields 1 a"), "*1 :-1");
        check_list(&memory);
        memory.check_nodes();
    }
}

#[test]
fn a_hash_is_gone_with_its_last_field() {
    for fields in [2, 2_000] {
        let mut memory = Memory { is_warm: true, ..Memory::default() };
        let pairs: String = (0..fields).map(|at| format!(" f{at} x")).collect();
        let names: String = (0..fields).map(|at| format!(" f{at}")).collect();
        for key in ["h", "i", "j", "k"] {
            memory.ask(&format!("hset {key}{pairs}"));
            memory.ask(&format!("hpexpire {key} 5 fields {fields}{names}"));
        }
        assert_eq!((memory.ask("rename i l"), memory.ask("copy l m")), ("+OK".to_owned(), ":1".to_owned()));
        check_list(&memory);
        memory.passed_ms = 5;
        let dialogue =
            [("exists h l m", ":0"), ("type h", "+none"), ("hgetall h", "*0"), ("hlen h", ":0"), ("get h", "$-1"), ("lpush j a", ":1")];
        for (line, expected) in dialogue {
            assert_eq!(memory.ask(line), expected, "{line}");
        }
        assert_eq!((memory.ask("hset k f0 new"), memory.ask("hgetall k")), (":1".to_owned(), "*2 $2 f0 $3 new".to_owned()));
        check_list(&memory);
        // As the background does it.
        while let Some((at_ms, key)) = listed(&memory).first().cloned() {
            let mut words = OwnedArgs::default();
            [&b"x"[..], &key, at_ms.to_string().as_bytes()].into_iter().for_each(|word| words.push(word));
            let run = |db: &mut Db<'_>| {
                crate::hashes::field_expiry::remove_expired(db, words.args(), &mut Answer { out: &mut Vec::new(), is_resp3: false })
            };
            memory.run(1, run).unwrap();
            check_list(&memory);
        }
        let left: Vec<&Vec<u8>> = memory.rows.keys().filter(|(space, _)| *space == 0).map(|(_, key)| key).collect();
        assert_eq!(left, [b"j", b"k"]);
        memory.check_nodes();
    }
}

#[test]
fn fields_expire_at_their_millisecond_at_any_size() {
    for (seed, fields) in [(1, 30), (2, 900)] {
        let (mut memory, mut prng, mut model) = (Memory { is_warm: true, ..Memory::default() }, Prng::new(seed), BTreeMap::new());
        for step in 0..3_000u64 {
            let (what, number, field) = (prng.below(12), prng.below(300), format!("f{}", prng.below(fields)));
            let now_ms = 1_000 + memory.passed_ms;
            model.retain(|_, (_, at_ms): &mut (u64, u64)| *at_ms == 0 || *at_ms > now_ms);
            match what {
                0..5 => {
                    let is_new = model.insert(field.clone(), (number, 0)).is_none();
                    assert_eq!(memory.ask(&format!("hset h {field} {number}")), format!(":{}", u8::from(is_new)));
                }
                5..9 => {
                    let found = model.get_mut(&field).map(|(_, at_ms)| *at_ms = now_ms + number + 1);
                    assert_eq!(
                        memory.ask(&format!("hpexpire h {} fields 1 {field}", number + 1)),
                        if found.is_some() { "*1 :1" } else { "*1 :-2" }
                    );
                }
                9 => {
                    let found = model.remove(&field).is_some();
                    assert_eq!(memory.ask(&format!("hdel h {field}")), format!(":{}", u8::from(found)));
                }
                10 => memory.passed_ms += prng.below(20),
                _ => {
                    let had = model.get(&field).copied();
                    let shown = had.map_or("$-1".to_owned(), |(value, _)| format!("${} {value}", value.to_string().len()));
                    assert_eq!(memory.ask(&format!("hget h {field}")), shown);
                }
            }
            if step % 100 == 0 {
                let now_ms = 1_000 + memory.passed_ms;
                model.retain(|_, (_, at_ms): &mut (u64, u64)| *at_ms == 0 || *at_ms > now_ms);
                let all = memory.run(0, |db| Members::hash(db, b"h")?.all(db)).unwrap();
                let all: BTreeMap<String, u64> = all
                    .into_iter()
                    .map(|(field, value)| (String::from_utf8(field).unwrap(), String::from_utf8(value).unwrap().parse().unwrap()))
                    .collect();
                assert!(all.iter().eq(model.iter().map(|(field, (value, _))| (field, value))));
                assert_eq!(memory.ask("hlen h"), format!(":{}", model.len()));
                check_list(&memory);
            }
        }
        memory.check_nodes();
    }
}

#[test]
#[ignore = "full tier"]
fn members_are_drawn_fairly() {
    for members in [40, 300, 1_000] {
        let mut memory = Memory { is_warm: true, ..Memory::default() };
        memory.ask(&format!("sadd s {}", (0..members).map(|at| format!("member:{at}")).collect::<Vec<_>>().join(" ")));
        let draws = 60 * members;
        let drawn = memory.run(7, |db| {
            let (set, mut drawn) = (Members::set(db, b"s")?, BTreeMap::<Vec<u8>, u64>::new());
            for _ in 0..draws {
                *drawn.entry(set.any(db)?.0).or_default() += 1;
            }
            Ok(drawn)
        });
        let drawn = drawn.unwrap();
        // Chi-squared, which has about as many as there are members, with a deviation of the root of twice that.
        let chi: f64 = drawn.values().map(|count| (*count as f64 - 60.0).powi(2) / 60.0).sum();
        let (members, chi) = (members as f64, chi + 60.0 * (members - drawn.len()) as f64);
        assert!(chi < members + 6.0 * (2.0 * members).sqrt(), "{chi} for {members}");
    }
}

#[test]
fn what_is_built_at_once_is_as_if_it_had_grown() {
    for count in [5, 200, 5_000] {
        let mut memory = Memory { is_warm: true, ..Memory::default() };
        let names: Vec<Vec<u8>> = (0..count).map(|at| format!("name {at}").into_bytes()).collect();
        let scored: Vec<(Vec<u8>, f64)> = names.iter().enumerate().map(|(at, name)| (name.clone(), (at % 7) as f64)).collect();
        memory
            .run(0, |db| {
                let pairs = names.iter().map(|name| (name.clone(), name.clone())).collect();
                Members::build(db, CollectionType::Hash, pairs)?.replace(db, b"h")?;
                List::build(db, names.clone())?.replace(db, b"l")?;
                SortedSet::build(db, scored.clone())?.replace(db, b"z")
            })
            .unwrap();
        memory.check_nodes();
        let mut sorted = scored.clone();
        sorted.sort_by(|one, other| one.1.total_cmp(&other.1).then_with(|| one.0.cmp(&other.0)));
        memory
            .run(1, |db| {
                let hash = Members::hash(db, b"h")?;
                for name in &names {
                    assert_eq!(hash.get(db, name)?.as_ref(), Some(name));
                }
                let (list, _) = List::open(db, b"l")?.unwrap();
                assert_eq!(list.range(db, 0, list.len())?, names);
                let (set, _) = SortedSet::open(db, b"z")?.unwrap();
                assert_eq!(set.range(db, 0, set.len(), false)?, sorted);
                for (member, score) in &scored {
                    assert_eq!(set.score(db, member)?, Some(*score));
                }
                Ok(())
            })
            .unwrap();
        // They go on to change as others do.
        for at in (0..count).rev() {
            memory.ask(&format!("zadd z {at} more{at}"));
            memory.ask("lpop l");
            memory
                .run(2, |db| {
                    let mut hash = Members::hash(db, b"h")?;
                    hash.remove(db, &names[at])?;
                    hash.save(db, b"h")
                })
                .unwrap();
        }
        memory.check_nodes();
        assert_eq!(memory.ask("exists h l"), ":0");
    }
}

#[test]
fn the_bytes_of_hashes_of_earlier_programs_are_read() {
    let mut memory = Memory { is_warm: true, ..Memory::default() };
    // The layout, the height, how many there are, and each field and value behind its length.
    let hash = |bytes: &[u8]| (New::Collection(CollectionType::Hash, bytes.to_vec()), 0);
    memory.mirror.is_off = true;
    memory.rows.insert((0, b"small".to_vec()), hash(b"\x01\x00\x02\x01b\x012\x01a\x011"));
    // The number of the highest node, and nothing behind it.
    memory.rows.insert((0, b"large".to_vec()), hash(b"\x01\x01\x02\0\0\0\0\0\0\0\x09"));
    memory.rows.insert((Space::Nodes as u8, 9u64.to_be_bytes().to_vec()), (New::String(b"\x01b\x012\x01a\x011".to_vec()), 0));
    for key in ["small", "large"] {
        assert_eq!(memory.ask(&format!("hgetall {key}")), "*4 $1 b $1 2 $1 a $1 1");
        assert_eq!((memory.ask(&format!("hset {key} c 3")), memory.ask(&format!("hlen {key}"))), (":1".to_owned(), ":3".to_owned()));
    }
    // Those with fields that expire have a layout of their own: when it is gone, the earliest deadline, and the fields by deadline.
    assert_eq!((memory.ask("hset h a 1 b 2"), memory.ask("hpexpire h 500 fields 1 a")), (":2".to_owned(), "*1 :1".to_owned()));
    let New::Collection(_, bytes) = &memory.rows[&(0, b"h".to_vec())].0 else { panic!("no hash") };
    assert_eq!(bytes[..], b"\x02\0\xDC\x0B\x0E\x01\x0C\0\x01\x09\xC0\x97\x70\0\0\0\0\0a\0\x02\x01a\x011\x01b\x012"[..]);
}
