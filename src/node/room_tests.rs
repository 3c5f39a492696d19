//! Whole simulated nodes that are short of room: on their disks, or under `maxmemory`.

use super::refusals_tests::{REDIS, VNODES};
use super::simulated::Cluster;
use ringkv_base::prng::Prng;
use std::ops::Range;

impl Cluster {
    /// Sends lines over one connection, and returns the last answer.
    fn say_all(&mut self, lines: impl Iterator<Item = String>) -> String {
        self.talk(600, (1, REDIS), lines.map(|line| (line + "\r\n").into_bytes()).collect())
    }

    /// Sends a line for each number, which takes the place of `#`.
    fn say_each(&mut self, line: &str, numbers: Range<u32>) -> String {
        self.say_all(numbers.map(|number| line.replace('#', &number.to_string())))
    }

    /// Pushes jobs until the disks stay full.
    fn fill_queue(&mut self) {
        let (mut prng, mut refused) = (Prng::new(1), 0);
        while refused < 5 {
            let job: String = (0..1000).map(|_| format!("{:016x}", prng.below(u64::MAX))).collect();
            refused = if self.say(1, &format!("lpush jobs {job}")).starts_with("-OOM") { refused + 1 } else { 0 };
            self.pass(refused.min(1));
        }
    }
}

/// Lines, and a part of the last one's answer.
const REMOVALS: [(&str, &str); 14] = [
    ("rpop jobs", "job0"),
    ("brpop a b c d jobs 1", "job1"),
    ("blmove jobs taken right left 1", "job2"),
    ("lrem taken 1 job2", ":1"),
    ("multi; rpop jobs; hdel hash field1; srem set member1; exec", "job3\r\n:1\r\n:1"),
    ("multi; rpop jobs; hset hash a b; exec", "OOM"),
    ("eval \"redis.call('rpop', KEYS[1]) redis.call('lpush', KEYS[1], 1)\" 1 jobs", "OOM"),
    ("eval \"return redis.call('rpop', KEYS[1])\" 1 jobs", "job4"),
    ("bzpopmin board 1", "member0"),
    ("zremrangebyrank board 0 99", ":100"),
    ("xreadgroup group workers ada count 1 streams log >; xack log workers 1-0", ":1"),
    ("xtrim log maxlen 10", ":390"),
    ("del set", ":1"),
    ("hdel hash field2", ":1"),
];

#[test]
#[ignore = "full tier"]
fn a_queue_that_has_filled_the_disks_drains_also_under_new_leaders() {
    for mut cluster in [Cluster::healthy(), Cluster::spread(3, 1, VNODES)] {
        for line in ["lpush jobs job#", "hset hash field# value#", "sadd set member#", "zadd board # member#", "xadd log 1-# a b"] {
            cluster.say_each(line, 0..400);
        }
        cluster.say(1, "xgroup create log workers 0");
        let machines: Vec<_> = cluster.members().map(|id| cluster.node(id).machine).collect();
        machines.iter().for_each(|machine| cluster.world.set_capacity(*machine, cluster.world.disk_bytes(*machine) + (8 << 20)));
        cluster.fill_queue();
        for (lines, part) in REMOVALS {
            // The removals so far may have made room.
            if part == "OOM" {
                cluster.fill_queue();
            }
            let answer = cluster.say_all(lines.split("; ").map(str::to_owned));
            assert!(answer.contains(part), "{lines}: {answer}");
        }
        cluster.fill_queue();
        assert!(cluster.say(1, "lpush jobs more").contains("OOM"));
        machines.iter().for_each(|machine| cluster.world.kill(*machine));
        cluster.members().for_each(|id| cluster.restart(id));
        cluster.pass(15);
        assert_eq!(
            ["rpop jobs", "hlen hash", "ltrim jobs -2 -1"].map(|line| cluster.say(1, line)),
            ["$4\r\njob5\r\n", ":398\r\n", "+OK\r\n"]
        );
        cluster.await_answer("lpush jobs more", ":3");
    }
}

#[test]
#[ignore = "full tier"]
fn volatile_policies_keep_the_best_of_the_few_keys_with_deadlines() {
    for (policy, is_spread) in [("lru", false), ("lru", true), ("lfu", true), ("ttl", false), ("random", false)] {
        let mut cluster = if is_spread { Cluster::spread(3, 1, VNODES) } else { Cluster::healthy() };
        cluster.say(1, &format!("config set maxmemory 1gb maxmemory-policy volatile-{policy}"));
        let pairs: String = (0..100).map(|at| format!(" user:#:{at} {}", "v".repeat(200))).collect();
        cluster.say_each(&format!("mset{pairs}"), 0..40);
        // All keys with deadlines together are smaller than one step of eviction.
        cluster.say_each("set page:# v ex 5000", 0..120);
        cluster.say_each("set session:# v ex 9000", 0..10);
        cluster.say(1, "set ringkv-import:{1} v ex 1000");
        cluster.pass(3);
        let info = cluster.say(1, "info memory");
        let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("INFO has it");
        cluster.say(1, &format!("config set maxmemory {used}"));
        for from in (120..420).step_by(20) {
            cluster.pass(1);
            cluster.say_each("get session:#", 0..10);
            assert_eq!(cluster.say_each("set page:# v ex 5000", from..from + 20), "+OK\r\n");
        }
        let mut count = |stem: &str, keys: u32| {
            let answer = cluster.say(1, &format!("exists{}", (0..keys).map(|at| format!(" {stem}:{at}")).collect::<String>()));
            answer[1..].trim_end().parse::<u32>().expect("a count")
        };
        let (sessions, pages) = (count("session", 10), count("page", 420));
        assert!((sessions == 10 || policy == "random") && (80..200).contains(&pages), "{policy}: {sessions} sessions, {pages} pages");
        assert_eq!(cluster.say(1, "dbsize"), format!(":{}\r\n", 4001 + sessions + pages), "{policy}");
    }
}
