//! Replicas without a network: their answers, the laws of the join, and random histories against a model that keeps every write.

use super::commands::find;
use super::edit::{Edit, EditError, Merger, Writer};
use super::merge::{merge, try_laws};
use super::policy::Policy;
use super::share::Share;
use super::state::{ShareCell, State, WHOLE};
use super::{compare, tidy};
use ringkv_base::prng::{Prng, seeds};
use ringkv_base::record::Version;
use ringkv_wire::call::{Item, items};
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::collections::BTreeSet;

/// Three replicas of one key.
struct Three {
    states: [State; 3],
    policy: Policy,
    lua: Option<&'static str>,
    now_ms: u64,
    /// Every cell that was written.
    written: Vec<ShareCell>,
}

fn take(state: &mut State, cells: &[ShareCell]) {
    cells.iter().for_each(|cell| state.join(&cell.element, cell.version, &cell.bytes).unwrap());
}

impl Three {
    fn new(policy: &str) -> Three {
        Three { states: Default::default(), policy: policy.parse().unwrap(), lua: None, now_ms: 1_000_000, written: Vec::new() }
    }

    fn stamp(&mut self) -> Version {
        self.now_ms += 1;
        Version::put(self.now_ms << 16, 0)
    }

    fn run(&mut self, at: usize, words: &[&[u8]]) -> Result<Vec<Vec<u8>>, EditError> {
        let (args, version): (OwnedArgs, _) = (words.iter().copied().collect(), self.stamp());
        let name = if let Policy::Merge(name) = &self.policy { name.clone() } else { String::new() };
        let lua = self.lua;
        let merger = |values: &[&[u8]]| merge(&name, lua.map(str::as_bytes), b"k", values);
        let merger = (!name.is_empty()).then_some(&merger as Merger<'_>);
        let (key, replica, now_ms) = (words[1], at as u64 + 1, self.now_ms);
        let writer = Writer { key, realm: 7, replica, version, now_ms, default_ttl_ms: 0, merger, planted: None };
        let (mut edit, mut out) = (Edit::new(&mut self.states[at], writer), Vec::new());
        let done = find(&self.policy, args.args())?.1(&mut edit, args.args(), &mut Answer { out: &mut out, is_resp3: true });
        if done != Err(EditError::Again) {
            done.clone()?;
        }
        let cells = edit.cells();
        take(&mut self.states[at], &cells);
        self.written.extend(cells);
        if done.is_err() {
            return self.run(at, words);
        }
        let word = |item| match item {
            Item::Bytes(bytes) => Some(bytes.to_vec()),
            Item::Number(number) => Some(number.to_string().into_bytes()),
            _ => None,
        };
        Ok(items(&out).unwrap().into_iter().filter_map(word).collect())
    }

    /// The words of the answer, or of the refusal.
    fn ask(&mut self, at: usize, line: &str) -> String {
        match self.run(at, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>()) {
            Ok(words) => String::from_utf8(words.join(&b' ')).unwrap(),
            Err(error) => format!("{error:?}"),
        }
    }

    /// The context and the values.
    fn read(&mut self, at: usize) -> (String, String) {
        let answer = self.ask(at, "siblings k") + " ";
        answer.split_once(' ').map(|(context, values)| (context.to_owned(), values.trim().to_owned())).unwrap()
    }

    /// One replica gets what another has. Gives the bytes of the answers.
    fn pull(&mut self, to: usize, from: usize) -> usize {
        let (mut open, mut bytes) = (vec![WHOLE], 0);
        while !open.is_empty() {
            let (ranges, mut question) = (open.split_off(open.len().saturating_sub(compare::RANGES_MAX)), Vec::new());
            compare::ask(&self.states[to], &ranges, &mut question);
            let answer = compare::answer(&self.states[from], &question).unwrap();
            let found = compare::differences(&self.states[to], &ranges, &answer).unwrap();
            assert!(found.ours.iter().all(|cell| self.states[from].lacks(cell)));
            take(&mut self.states[to], &found.theirs);
            open.extend(found.open);
            bytes += answer.len();
        }
        bytes
    }

    fn heal(&mut self) {
        [(0, 1), (0, 2), (1, 0), (2, 0)].into_iter().for_each(|(to, from)| _ = self.pull(to, from));
    }

    /// One replica tidies what all have alike. The others do not hear of it yet.
    fn tidy(&mut self, at: usize) {
        let version = self.stamp();
        let (mut rewrites, _) = tidy::plan(&self.states[at], 0, version, self.now_ms, None);
        let is_same = |range: &_| self.states.iter().all(|state| state.sum(range) == self.states[at].sum(range));
        rewrites.retain(|rewrite| is_same(&rewrite.range) && is_same(&(0..=0)));
        for rewrite in rewrites {
            take(&mut self.states[at], &rewrite.cells);
            self.written.extend(rewrite.cells);
        }
    }

    fn assert_all_is_forgotten(&mut self) {
        for _ in 0..5 {
            self.heal();
            self.tidy(0);
        }
        let floor = self.stamp();
        self.states[0].forget(floor);
        assert_eq!((self.states[0].items(), self.states[0].bytes(), self.states[0].sum(&WHOLE)), (0, 0, 0), "{:?}", self.states[0]);
    }

    /// Lines of `replica command -> answer`, and `heal`.
    fn play(&mut self, script: &str) {
        for line in script.split(';').map(str::trim) {
            match line.split_once(" ->") {
                Some((asked, answer)) => assert_eq!(self.ask(asked[..1].parse().unwrap(), &asked[2..]), answer.trim(), "{line}"),
                None if line == "heal" => self.heal(),
                None => self.now_ms += line.strip_prefix("wait ").unwrap().parse::<u64>().unwrap(),
            }
        }
    }
}

#[test]
fn types_merge_as_the_manual_says() {
    for script in [
        "0 incrby k 5 -> 5; 1 decr k -> -1; heal; 2 get k -> 4",
        "0 incrby k 5 -> 5; heal; 1 del k -> 1; 0 incr k -> 6; heal; 2 get k -> 1",
        "0 set k 10 -> OK; 1 incr k -> 1; heal; 2 get k -> 11; 0 set k text -> OK; 1 incr k -> 12; heal; 1 get k -> text",
        "0 incrby k 9223372036854775807 -> 9223372036854775807; 1 incr k -> 1; heal; 0 get k -> 9223372036854775808",
        "0 sadd k a a -> 1; heal; 1 srem k a a -> 1; 0 sadd k a -> 0; heal; 1 smembers k -> a; 1 srem k a -> 1; heal; 0 type k -> none",
        "0 hset k f 1 -> 1; 1 hset k f 2 g 3 -> 2; 2 hincrby k g 4 -> 4; heal; 0 hmget k f g -> 2 7; 0 hlen k -> 2",
        "0 sadd k a -> 1; 1 hset k f 1 -> 1; heal; 0 type k -> hash; 0 set k v -> OK; heal; 1 get k -> v",
        "0 sadd k a -> 1; heal; 0 expire k 10 -> 1; 1 expire k 20 -> 1; heal; 0 ttl k -> 20; wait 20000; 0 exists k -> 0; \
         0 sadd k b -> 1; 0 ttl k -> -1; 0 expire k 50 -> 1; 0 persist k -> 1; heal; 1 smembers k -> b",
        "0 incr k -> 1; 0 expire k 1 -> 1; wait 1000; 0 incr k -> 1; 0 expire k 9 -> 1; 0 del k -> 1; 0 incr k -> 1; 0 ttl k -> -1",
        "0 sadd k a -> 1; 0 expire k 9 -> 1; 0 srem k a -> 1; 0 sadd k a -> 1; 0 ttl k -> -1; 0 setex k 5 v -> OK; 0 ttl k -> 5",
        "0 rpush k a b -> 2; 1 rpush k c d -> 2; 2 lpush k y x -> 2; heal; 1 lrange k 0 -1 -> x y a b c d; 0 type k -> list",
        "0 rpush k a b -> 2; heal; 0 lpop k -> a; 1 lpop k -> a; 2 rpush k c -> 3; 0 del k -> 1; heal; 1 lrange k 0 -1 -> c",
        "0 multi 3 rpush k a 3 expire k 9 -> 1 1; heal; 1 ttl k -> 9; wait 9000; 1 rpush k b -> 1; 1 lindex k 0 -> b; 1 ttl k -> -1",
        "0 set k a nx px 9000 -> OK; 0 setnx k b -> 0; 1 set k c xx ->; 1 setnx k d -> 1; heal; 0 getdel k -> d; 0 exists k -> 0",
        "0 set k a -> OK; 0 getex k ex 9 -> a; 0 getex k -> a; 0 ttl k -> 9; 0 getex k persist -> a; 0 ttl k -> -1",
        "0 hsetnx k f a -> 1; 0 hsetnx k f b -> 0; 1 hsetnx k f c -> 1; heal; 0 hget k f -> c",
    ] {
        let mut three = Three::new("crdt");
        three.play(script);
        three.heal();
        three.ask(1, "pexpire k 5");
        three.now_ms += 5_000;
        three.assert_all_is_forgotten();
    }
    for line in ["append k v", "blpop k 0", "set k v get", "expire k 5 gt", "multi 2 incr k 3 expire other 5", "multi 2 lpop k 2 persist k"]
    {
        assert!(Three::new("crdt").ask(0, line).contains("strict data"), "{line}");
    }
}

#[test]
fn a_deadline_does_not_hold_for_a_newer_write_that_replaces_the_key() {
    for script in [
        "0 set k trial ex 5 -> OK; 1 set k paid -> OK; heal; 2 ttl k -> -1; wait 9000; 2 get k -> paid",
        "0 set k old -> OK; heal; 0 expire k 5 -> 1; 1 set k new -> OK; wait 9000; heal; 0 get k -> new",
        "0 set k trial ex 5 -> OK; 1 set k paid -> OK; 1 set k more keepttl -> OK; heal; wait 9000; 2 get k -> more",
        "0 set k trial ex 5 -> OK; 1 setex k 50 paid -> OK; heal; wait 9000; 2 get k -> paid",
        "0 set k v -> OK; heal; 0 expire k 5 -> 1; 1 persist k -> 0; heal; wait 9000; 2 get k -> v",
        "0 incr k -> 1; heal; 0 expire k 5 -> 1; 1 del k -> 1; 1 incrby k 7 -> 7; heal; wait 9000; 2 get k -> 7",
        // What the deadline was meant for still expires.
        "0 sadd k a -> 1; 0 expire k 5 -> 1; 1 set k v -> OK; heal; 2 type k -> set; wait 9000; 2 get k -> v",
        "0 sadd k a -> 1; 0 expire k 5 -> 1; 1 del k -> 0; 1 sadd k b -> 1; heal; 2 scard k -> 2; wait 9000; 2 smembers k -> b",
        "0 set k v ex 5 -> OK; 1 del k -> 0; heal; 2 ttl k -> 5; wait 9000; 2 exists k -> 0",
        "0 set k 1 ex 5 -> OK; 1 del k -> 0; heal; 2 incr k -> 2; 2 ttl k -> 5; wait 9000; 2 exists k -> 0",
        // A newer deadline holds, and so does one against a write that only adds.
        "0 set k old -> OK; 1 set k new ex 5 -> OK; heal; 2 ttl k -> 5; wait 9000; 2 exists k -> 0",
        "0 set k a ex 50 -> OK; 1 set k b -> OK; 2 set k c ex 5 -> OK; heal; 0 ttl k -> 5; wait 9000; 0 exists k -> 0",
        "0 set k 1 ex 5 -> OK; 1 incr k -> 1; heal; wait 9000; 2 exists k -> 0",
    ] {
        let mut three = Three::new("crdt");
        three.play(script);
        three.heal();
        three.ask(1, "del k");
        three.assert_all_is_forgotten();
    }
    let (mut source, mut three) = (Three::new("crdt"), Three::new("crdt"));
    source.play("0 set k restored -> OK");
    three.play("0 set k v ex 5 -> OK");
    three.run(1, &[b"import", b"k", &source.run(0, &[b"export", b"k", b"0"]).unwrap()[1]]).unwrap();
    three.play("heal; wait 9000; 2 get k -> restored");
}

/// Tidying sends its cells one by one, so each of them alone must leave the key as it is.
#[test]
fn tidying_concurrent_deadlines_never_changes_what_a_key_shows() {
    for seed in seeds(300) {
        let (mut three, mut prng) = (Three::new("crdt"), Prng::new(seed));
        for number in 0..8 {
            let (at, seconds) = (prng.below(3) as usize, prng.between(1, 9));
            let lines = [format!("set k {number}"), format!("setex k {seconds} {number}"), format!("expire k {seconds}")];
            let others = ["persist k", "del k", "incr k"].map(str::to_owned);
            three.ask(at, prng.pick(&[lines, others].concat()).unwrap());
            three.pull(prng.below(3) as usize, prng.below(6).min(2) as usize);
            three.now_ms += prng.below(2_000);
        }
        three.now_ms += 20_000;
        three.heal();
        let shown = three.ask(0, "get k");
        for _ in 0..4 {
            let (before, known) = (three.states[1].clone(), three.written.len());
            three.tidy(0);
            for cell in three.written.split_off(known) {
                three.states[1] = before.clone();
                take(&mut three.states[1], &[cell]);
                assert_eq!(three.ask(1, "get k"), shown, "seed {seed}");
            }
            three.heal();
        }
    }
}

#[test]
fn a_thousand_writers_leave_a_clock_of_three_entries_and_few_siblings() {
    let mut three = Three::new("siblings");
    let mut contexts = [String::new(), String::new()];
    for writer in 0..1000 {
        assert_eq!(three.ask(writer % 3, &format!("resolve k {} v{writer}", contexts[writer % 2])), "OK");
        three.heal();
        contexts[writer % 2] = three.read(0).0;
    }
    assert_eq!(three.read(1).1, "v998 v999");
    assert!(three.ask(2, "clock k").starts_with("replicas 3 cells 3 "));
    assert!(three.ask(0, &format!("resolve other {} v", contexts[0])).contains("not read from this key"));
}

#[test]
fn bounds_refuse_a_write_and_leave_a_way_out() {
    let mut three = Three::new("siblings");
    (0..100).for_each(|number| assert_eq!(three.ask(0, &format!("set k {number}")), "OK"));
    assert!(three.ask(0, "set k more").starts_with("TooLarge") && three.ask(0, "set k 5") == "OK");
    let (context, large) = (three.read(0).0, "x".repeat(60_000));
    assert!(three.ask(0, &format!("resolve k {context} {large}{large}")).starts_with("TooLarge"));
    three.play(&format!("0 resolve k {context} a{large} -> OK; 1 set k c{large} -> OK; 2 set k b{large} -> OK; heal"));
    // Together they are more than one replica takes, and a backup of them comes back.
    let (piece, mut restored) = (three.run(0, &[b"export", b"k", b"0"]).unwrap().remove(1), Three::new("siblings"));
    (0..2).for_each(|_| _ = restored.run(0, &[b"import", b"k", &piece]).unwrap());
    assert!(restored.read(0).1 == three.read(0).1);
}

#[test]
fn a_large_set_is_compared_by_its_differences_and_deleted_in_steps() {
    let mut three = Three::new("crdt");
    let members: Vec<String> = (0..10_000).map(|number| number.to_string()).collect();
    three.play(&format!("0 sadd k {} -> 10000; heal; 0 sadd k new -> 1", members.join(" ")));
    assert!(three.pull(1, 0) < 2_000);
    let (mut restored, mut cursor) = (Three::new("crdt"), b"0".to_vec());
    while cursor != b"0" || restored.written.is_empty() {
        let answer = three.run(1, &[b"export", b"k", &cursor]).unwrap();
        restored.run(0, &[b"import", b"k", &answer[1]]).unwrap();
        cursor = answer[0].clone();
    }
    restored.play("0 scard k -> 10001");
    three.play("2 del k -> 1; heal; 1 smembers k -> new");
}

#[test]
fn functions_merge_siblings_and_an_error_leaves_them() {
    Three::new("merge:max").play("0 set k 9 -> OK; 1 set k 10 -> OK; heal; 2 get k -> 10; 2 set k 3 -> OK; heal; 0 get k -> 10");
    Three::new("merge:json")
        .play(r#"0 set k {"a":1.10,"b":{"c":2}} -> OK; 1 set k {"b":{"c":null,"d":3}} -> OK; heal; 0 get k -> {"a":1.10,"b":{"d":3}}"#);
    for (lua, values) in [
        ("return KEY .. table.concat(VALUES, '+')", "ka+b"),
        ("return cjson.encode(VALUES)", r#"["a","b"]"#),
        ("return cjson.decode(VALUES[1])", "a b"),
        ("while true do end", "a b"),
        ("local s = 'x' while true do s = s .. s end", "a b"),
        ("return string.rep('x', 65536)", "a b"),
        ("return {}", "a b"),
        ("return math.random()", "a b"),
    ] {
        let mut three = Three { lua: Some(lua), ..Three::new("merge:own") };
        three.play("0 set k a -> OK; 1 set k b -> OK; heal");
        let (context, read) = three.read(2);
        assert_eq!(read, values, "{lua}");
        three.play(&format!("0 resolve k {context} c -> OK; heal"));
        assert_eq!(three.read(1).1, "c", "{lua}");
    }
}

#[test]
fn built_in_functions_keep_the_laws_and_a_sum_does_not() {
    let mut prng = Prng::new(1);
    for name in ["max", "min", "longest", "union"].repeat(10) {
        let mut example = |_| match (name, prng.below(3), prng.below(12)) {
            ("union", one, other) => format!("[{other}, \"{one}\"]"),
            (_, 0, number) => format!("{number}.0"),
            (_, 1, number) => format!("{}", (1 << 60) + number),
            (_, _, number) => format!("{}", number as i64 - 3),
        };
        let examples: Vec<String> = (0..4).map(&mut example).collect();
        let verdicts = try_laws(&|values| merge(name, None, b"k", values), &examples.iter().map(String::as_bytes).collect::<Vec<_>>());
        assert_eq!(verdicts.unwrap().map(|(_, broken)| broken), [None, None, None], "{name}");
    }
    let sum = b"local sum = 0 for _, value in ipairs(VALUES) do sum = sum + value end return sum";
    let verdicts = try_laws(&|values| merge("sum", Some(sum), b"k", values), &[b"1", b"2"]).unwrap();
    assert_eq!(verdicts.map(|(_, broken)| broken.is_some()), [false, true, false]);
}

/// A replica that remembers every write by its number, and which of them are removed.
#[derive(Clone, Default)]
struct Model {
    known: BTreeSet<u64>,
    removed: BTreeSet<u64>,
}

/// A random history of siblings, a set or a hash of counters. Write number n is about member n % 3, and adds n.
fn history(seed: u64) -> Three {
    let (mut prng, kind) = (Prng::new(seed), seed % 3);
    let mut three = Three::new(if kind == 0 { "siblings" } else { "crdt" });
    let (mut models, mut read) = (vec![Model::default(); 3], (String::new(), BTreeSet::new()));
    for number in 1..90 {
        let (at, other, member) = (prng.below(3) as usize, prng.below(3) as usize, number % 3);
        let Model { known, removed } = models[other].clone();
        let model = &mut models[at];
        match (prng.below(9), kind) {
            (0..=3, _) => {
                three.pull(at, other);
                model.known.extend(known);
                model.removed.extend(removed);
            }
            (4, _) => three.tidy(at),
            (5, 0) => read = (three.read(at).0, model.known.union(&model.removed).copied().collect()),
            (5, _) => {
                three.ask(at, &format!("{} k {member}", ["srem", "hdel"][kind as usize - 1]));
                model.removed.extend(model.known.iter().filter(|write| *write % 3 == member));
            }
            _ => {
                let lines = [format!("resolve k {} {number}", read.0), format!("sadd k {member}"), format!("hincrby k {member} {number}")];
                three.ask(at, &lines[kind as usize]);
                model.known.insert(number);
                model.removed.extend(&read.1);
            }
        }
        let live: Vec<u64> = model.known.difference(&model.removed).copied().collect();
        let sum: u64 = live.iter().filter(|write| *write % 3 == member).sum();
        let (shown, expected) = match kind {
            0 => (three.read(at).1, live.iter().map(u64::to_string).collect::<Vec<_>>().join(" ")),
            1 => (three.ask(at, &format!("sismember k {member}")), sum.min(1).to_string()),
            _ => (three.ask(at, &format!("hget k {member}")), if sum == 0 { String::new() } else { sum.to_string() }),
        };
        assert_eq!(shown, expected, "seed {seed}, write {number}");
    }
    three
}

#[test]
fn random_histories_show_what_a_model_shows_and_leave_nothing_when_deleted() {
    for seed in seeds(300) {
        let mut three = history(seed);
        three.heal();
        three.ask(2, "del k");
        three.assert_all_is_forgotten();
    }
}

/// In the model an element is the number of its push, which is negative on the left. Replicas show what they know, in that order.
#[test]
fn random_histories_of_a_list_keep_all_pushes_in_one_order() {
    let text = |list: &[i64]| Vec::from_iter(list.iter().map(i64::to_string)).join(" ");
    for seed in seeds(300) {
        let (mut prng, mut three, mut models) = (Prng::new(seed), Three::new("crdt"), vec![[BTreeSet::new(), BTreeSet::new()]; 3]);
        for number in 1..90_i64 {
            let (at, other) = (prng.below(3) as usize, prng.below(3) as usize);
            let (theirs, [known, removed]) = (models[other].clone(), &mut models[at]);
            let list = Vec::from_iter(known.difference(removed).copied());
            let (line, taken) = match prng.below(12) {
                0..=2 => {
                    three.pull(at, other);
                    [known, removed].into_iter().zip(theirs).for_each(|(own, theirs)| own.extend(theirs));
                    three.tidy(at);
                    continue;
                }
                3 => ("lpop k 2".to_owned(), list.iter().take(2).copied().collect()),
                4 => ("rpop k".to_owned(), Vec::from_iter(list.last().copied())),
                5 => ("ltrim k 1 5".to_owned(), list.iter().take(1).chain(list.iter().skip(6)).copied().collect()),
                6 => (format!("lrem k 0 {}", list.get(1).unwrap_or(&0)), Vec::from_iter(list.get(1).copied())),
                side => {
                    let (name, element) = if side % 2 == 0 { ("lpush", -number) } else { ("rpush", number) };
                    known.insert(element);
                    (format!("{name} k {element}"), Vec::new())
                }
            };
            let answer = three.ask(at, &line);
            assert!(!line.contains("pop") || answer == text(&taken), "seed {seed}: {line} gives {answer}");
            removed.extend(taken);
            assert_eq!(three.ask(at, "lrange k 0 -1"), text(&Vec::from_iter(known.difference(removed).copied())), "seed {seed}: {line}");
        }
        three.heal();
        let [known, removed] = [0, 1].map(|set| BTreeSet::from_iter(models.iter().flat_map(|model| model[set].iter().copied())));
        let left = text(&Vec::from_iter(&known - &removed));
        assert!((0..3).all(|at| three.ask(at, "lrange k 0 -1") == left), "seed {seed}");
        three.ask(2, "del k");
        three.assert_all_is_forgotten();
    }
}

#[test]
fn a_long_list_is_trimmed_in_steps_and_keeps_its_ends_through_a_restore() {
    let (mut three, mut restored) = (Three::new("crdt"), Three::new("crdt"));
    let elements = Vec::from_iter((0..3000).map(|number| number.to_string())).join(" ");
    three.play(&format!("wait 9000; 0 rpush k {elements} -> 3000; 0 ltrim k 0 1999 -> OK; 0 ltrim k 1000 -1 -> OK; 0 ltrim k -2 -1 -> OK"));
    three.play("0 lpush k b -> 3");
    restored.run(0, &[b"import", b"k", &three.run(0, &[b"export", b"k", b"0"]).unwrap()[1]]).unwrap();
    restored.play("0 rpush k z -> 4; 0 lpush k a -> 5; 0 lrange k 0 -1 -> a b 1998 1999 z");
}

#[test]
fn the_join_is_commutative_associative_and_idempotent() {
    let cells = |state: &State| state.cells(&WHOLE).collect::<Vec<_>>();
    let facts = |state: State| (cells(&state), state.sum(&WHOLE), state.bytes(), state.sort().map(|sort| state.count(sort)));
    let join = |one: &State, other: &State| {
        let mut both = one.clone();
        take(&mut both, &cells(other));
        both
    };
    for seed in seeds(90) {
        let (written, mut prng) = (history(seed).written, Prng::new(seed));
        let [a, b, c] = [(); 3].map(|()| {
            let mut state = State::default();
            take(&mut state, &(0..12).map(|_| prng.pick(&written).unwrap().clone()).collect::<Vec<_>>());
            state
        });
        assert_eq!(facts(join(&a, &b)), facts(join(&b, &a)));
        assert_eq!(facts(join(&join(&a, &b), &c)), facts(join(&a, &join(&b, &c))));
        assert_eq!(join(&a, &a), a);
    }
}

#[test]
fn damaged_bytes_are_refused_or_read_and_never_panic() {
    for seed in seeds(60) {
        let (mut three, mut prng) = (history(seed), Prng::new(seed));
        for mut cell in three.written.clone() {
            assert_eq!(Share::decode(&cell.bytes).unwrap().encode(), cell.bytes);
            let at = prng.below(cell.bytes.len().max(1) as u64) as usize;
            cell.bytes.iter_mut().skip(at).take(2).for_each(|byte| *byte = prng.next_u64() as u8);
            let version = three.stamp();
            assert_eq!(three.states[0].join(&cell.element, version, &cell.bytes).is_ok(), Share::decode(&cell.bytes).is_ok());
            let _ = (compare::answer(&three.states[0], &cell.bytes), compare::differences(&three.states[0], &[WHOLE], &cell.bytes));
            let _ = (three.run(0, &[b"import", b"k", &cell.bytes]), three.run(0, &[b"resolve", b"k", &cell.bytes]));
            three.run(0, &[b"export", b"k", b"0"]).unwrap();
        }
    }
}

#[test]
fn the_bytes_of_a_share_are_frozen() {
    let mut three = Three::new("crdt");
    three.play("0 decrby k 3 -> -3; heal; 1 set k v px 5 -> OK");
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let cells: Vec<String> = three.written.iter().map(|cell| format!("{} {}", hex(&cell.element), hex(&cell.bytes))).collect();
    let frozen = [
        "010000000000000001 0101000041420f000000c1843d01000041420f0000000500",
        "000000000000000002 0101000042420f000000c2843d02c7843d00",
        "010000000000000002 0101000042420f000000c2843d000001760100000000000000000041420f0000000500",
    ];
    assert_eq!(cells, frozen);
}
