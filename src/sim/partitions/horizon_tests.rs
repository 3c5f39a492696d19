//! A mirror replays changes that are two days old (F8). All their deadlines have passed by its own clock.

use super::directed::Directed;
use ringkv_feed::change::{Found, Kind, Target, begin_change, end_change, put_effect};
use ringkv_feed::id::Id;
use ringkv_feed::page::{Page, Row};
use ringkv_feed::state::Status;

const HISTORY: u64 = 7;
const BASE_MS: u64 = 1_703_894_400_000;
const MINUTE_MS: u64 = 60_000;
const NODES: usize = 6;

struct Mirror {
    cluster: Directed,
    successor: String,
    /// The changes that are sent next.
    page: Page,
}

impl Mirror {
    fn new() -> Mirror {
        let base = Id::of_stream(BASE_MS, 0);
        let page = Page { history: HISTORY, after: base, end: base, ..Page::default() };
        let mut mirror = Mirror { cluster: Directed::in_racks(), successor: String::new(), page };
        mirror.cluster.pass(10);
        let reply = mirror.send(&format!("feed load {HISTORY:016x} {base}"), None);
        let status = Status::decode(reply.splitn(2, |byte| *byte == b'\n').last().unwrap());
        mirror.successor = format!("{:016x}", status.unwrap_or_else(|_| panic!("{}", reply.escape_ascii())).state.successor);
        assert!(mirror.ask(&format!("feed loaded {}", mirror.successor)).starts_with('$'));
        mirror
    }

    fn send(&self, line: &str, last: Option<Vec<u8>>) -> Vec<u8> {
        let words = line.split(' ').map(Vec::from).chain(last).collect();
        let task = self.cluster.connect(0, async move |talk, _| {
            talk.send(&[words]).await;
            talk.receive(1).await
        });
        self.cluster.finish(60, &task).expect("a node answers").concat()
    }

    fn ask(&self, line: &str) -> String {
        String::from_utf8_lossy(&self.send(line, None)).trim_end().to_owned()
    }

    fn figure(&self, name: &str) -> u64 {
        self.ask("info").lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).unwrap()
    }

    /// Adds a change, so many minutes after the base. `found` is about its first argument, if that is a key.
    fn add(&mut self, minute: u64, found: Option<Found>, line: &str) {
        let (mut bytes, now_ms, words) = (Vec::new(), BASE_MS + minute * MINUTE_MS, line.split(' ').map(str::as_bytes));
        let (begun, key) = (begin_change(&mut bytes), words.clone().nth(1).zip(found));
        put_effect(&mut bytes, (Kind::Command, Target::Database(0), now_ms), key.into_iter(), words);
        end_change(&mut bytes, begun);
        self.page.end = Id::end_of(Id::of_stream(now_ms, 0).stamp.max(self.page.end.stamp + 1));
        Row { stamp: self.page.end.stamp, host: 0, bytes: &bytes }.put(&mut self.page.rows);
    }

    /// A key that lives for the first minute. Its last elements are edits in place.
    fn add_expiring(&mut self, command: &str, key: &str) {
        let pair = |number: usize| format!(" {number} {number:060}");
        self.add(0, Some(Found::Missing), &format!("{command} {key}{}", (0..198).map(pair).collect::<String>()));
        self.add(0, Some(Found::Present), &format!("PEXPIRE {key} {MINUTE_MS}"));
        for number in 198..200 {
            self.apply();
            self.add(0, Some(Found::Present), &format!("{command} {key}{}", pair(number)));
        }
    }

    fn try_apply(&self) -> String {
        let bytes = self.page.encode();
        String::from_utf8(self.send(&format!("feed apply {} {} 0", self.successor, bytes.len()), Some(bytes))).unwrap()
    }

    fn apply(&mut self) {
        let reply = self.try_apply();
        assert!(reply.starts_with('$') && reply.ends_with(&format!("\n{}\r\n", self.page.end)), "{reply}");
        (self.page.after, self.page.rows) = (self.page.end, Vec::new());
    }
}

#[test]
#[ignore = "full tier"]
fn expired_keys_stay_for_replay_through_merges_restarts_and_moves() {
    let mut mirror = Mirror::new();
    assert_eq!(mirror.ask("config set maxmemory 100000 maxmemory-policy allkeys-random"), "+OK");
    let kinds = [("RPUSH", "llen", ":400"), ("HSET", "hlen", ":200"), ("ZADD", "zcard", ":200")];
    let keys: Vec<_> = (0..9).map(|number| (format!("k{number}"), kinds[number % 3])).collect();
    keys.iter().for_each(|(key, (command, ..))| mirror.add_expiring(command, key));
    mirror.add(0, Some(Found::Present), &format!("HPEXPIRE k1 {MINUTE_MS} FIELDS 1 5"));
    for number in 0..400 {
        mirror.add(0, Some(Found::Unread), &format!("SET filler{number} {number:02000}"));
    }
    mirror.apply();
    mirror.cluster.pass(8);
    (0..NODES).for_each(|node| mirror.cluster.kill(node));
    (0..NODES).for_each(|node| mirror.cluster.run.start(node));
    mirror.cluster.pass(15);
    assert!(mirror.try_apply().starts_with('$'), "the position has stayed");
    assert_eq!(mirror.ask("database spread 0"), "+OK");
    mirror.cluster.pass(15);
    assert_eq!(["exists k0 k1 k2", "keys k*", "dbsize"].map(|line| mirror.ask(line)), [":0", "*0", ":400"]);

    keys.iter().for_each(|(key, _)| mirror.add(0, Some(Found::Present), &format!("PERSIST {key}")));
    mirror.add(0, Some(Found::Present), "HPERSIST k1 FIELDS 1 5");
    mirror.apply();
    for (key, (_, count, wanted)) in &keys {
        assert_eq!(mirror.ask(&format!("{count} {key}")), *wanted, "{key}");
        assert!(mirror.ask(&format!("dump {key}")).starts_with('$'), "all nodes of {key} are there");
    }
    assert_eq!(mirror.ask("dbsize"), ":409");
    assert!(mirror.ask(&format!("feed promote {}", mirror.successor)).starts_with('$'));
    mirror.cluster.pass(5);
    assert!(mirror.figure("evicted_keys") > 0);
}

#[test]
#[ignore = "full tier"]
fn nodes_are_reclaimed_ten_minutes_behind_the_position_and_after_a_promotion() {
    let mut mirror = Mirror::new();
    ["early", "late"].into_iter().for_each(|key| mirror.add_expiring("RPUSH", key));
    mirror.add(0, Some(Found::Present), &format!("PEXPIRE late {}", 30 * MINUTE_MS));
    let [before, behind] = [10, 12].map(|minute| {
        mirror.add(minute, Some(Found::Unread), "SET clock 1");
        mirror.apply();
        mirror.cluster.pass(8);
        mirror.figure("lazyfreed_objects")
    });
    assert!(before == 0 && behind > 0, "{before}, {behind}");
    assert!(mirror.ask(&format!("feed promote {}", mirror.successor)).starts_with('$'));
    mirror.cluster.pass(4);
    assert_eq!(mirror.figure("lazyfreed_objects"), 2 * behind);
}

#[test]
#[ignore = "full tier"]
fn a_swap_waits_for_a_gather_and_a_flush_removes_expired_keys() {
    let mut mirror = Mirror::new();
    assert_eq!(mirror.ask("database spread 1"), "+OK");
    mirror.cluster.pass(5);
    mirror.add(0, None, "SWAPDB 0 1");
    assert!(mirror.try_apply().contains("ringkv database gather 1"));
    assert_eq!(mirror.ask("database gather 1"), "+OK");
    mirror.cluster.pass(5);
    mirror.add(0, Some(Found::Unread), &format!("SET key 1 PX {MINUTE_MS}"));
    mirror.add(0, None, "FLUSHDB");
    mirror.apply();
    mirror.add(0, Some(Found::Present), "PERSIST key");
    assert!(mirror.try_apply().starts_with("-DIVERGED "));
    assert!(mirror.ask(&format!("feed promote {}", mirror.successor)).starts_with("-DIVERGED "));
    assert!(mirror.ask(&format!("feed promote {} force", mirror.successor)).starts_with('$'));
    assert_eq!(mirror.ask("incr key"), ":1");
}
