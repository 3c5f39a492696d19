//! Gets and puts at `quorum` in a plain namespace, while one replica is frozen, killed or stutters.

use super::directed::Directed;
use super::native::Native;
use ringkv_base::record::Version;
use ringkv_wire::command::{Command, Condition, Put, WriteOptions};
use ringkv_wire::routes::Seat;
use std::time::Duration;

const GETS: usize = 600;
const PAUSE: Duration = Duration::from_millis(300);

fn put(value: &[u8], version: Option<Version>) -> Command<'_> {
    Command::Put(Put { key: b"k", value, ttl_ms: 0, condition: Condition::Always, write: WriteOptions { version, announce: false } })
}

fn stamp(client: &mut Native<'_>) -> Option<Version> {
    Some(client.ask(1, Command::Stamp { keys: vec![&b"k"[..]].into() }).version.unwrap())
}

/// Node 1 is nearer to node 0 than node 2 is, so it is asked first.
fn cluster() -> Directed {
    let cluster = Directed::unused();
    for (node, net_us) in [50, 50, 100].into_iter().enumerate() {
        cluster
            .run
            .world
            .faults(cluster.machine(node), |it| (it.net_us, it.net_jitter_us, it.slow_one_in, it.pause_one_in) = (net_us, 20, 0, 0));
    }
    assert_eq!(Native::open(&cluster, Seat::default()).ask(1, put(b"v", None)).text, "done");
    cluster
}

/// Sends a get to node 0 every 10 ms. Returns their p99, and checks the longest. `before` gets the number of each.
fn p99_of_gets(cluster: &Directed, mut before: impl FnMut(usize)) -> Duration {
    let (mut client, world, mut sent) = (Native::open(cluster, Seat::default()), &cluster.run.world, Vec::new());
    for number in 0..GETS {
        world.run_for(Duration::from_millis(10));
        before(number);
        sent.push((client.queue(1, Command::Get { key: b"k" }, None), world.now()));
        client.flush();
    }
    let mut times = Vec::new();
    for (number, at) in sent {
        let heard = client.answer(number);
        assert_eq!(heard.text, "v");
        times.push(heard.at.since(at));
    }
    times.sort();
    assert!(times[GETS - 1] <= Duration::from_millis(100));
    times[GETS * 99 / 100]
}

#[test]
#[ignore = "full tier"]
fn one_sick_replica_does_not_slow_a_healthy_coordinator() {
    for fault in ["stutters", "frozen", "killed"] {
        let cluster = cluster();
        let (world, sick, lookups) = (&cluster.run.world, cluster.machine(1), || cluster.total("peeks_total"));
        cluster.pass(2);
        let (before, healthy) = (lookups(), p99_of_gets(&cluster, |_| {}));
        cluster.pass(2);
        let reads = (lookups() - before) as usize;
        assert!((2 * GETS..=2 * GETS + GETS / 50).contains(&reads), "{reads} reads at replicas");
        let (mut writer, mut puts) = (Native::open(&cluster, Seat::default()), 0);
        let p99 = p99_of_gets(&cluster, |number| {
            match (fault, number) {
                ("stutters", _) if number % 50 == 0 => world.freeze(sick, PAUSE),
                ("frozen", 0) => world.freeze(sick, 100 * PAUSE),
                ("killed", 0) => world.kill(sick),
                _ => {}
            }
            if number % 100 == 1 {
                let (began, version) = (world.now(), stamp(&mut writer));
                puts += usize::from(writer.ask(1, put(b"v", version)).text == "done" && world.now().since(began) < PAUSE / 3);
            }
        });
        assert!(p99 <= 5 * healthy && puts == GETS / 100, "{fault}: {p99:?} against {healthy:?}, {puts} quick puts");
    }
}

#[test]
#[ignore = "full tier"]
fn a_stamped_put_does_not_return_when_its_first_coordinator_wakes() {
    let cluster = cluster();
    let [mut first, mut second] = [0, 1].map(|node| Native::open(&cluster, Seat { node, core: 0 }));
    // Without a stamp it does return, which shows that the test reaches the danger.
    for (version, left) in [(stamp(&mut first), "new"), (None, "old")] {
        cluster.run.world.freeze(cluster.machine(0), PAUSE);
        let late = first.queue(1, put(b"old", version), None);
        first.flush();
        assert_eq!([second.ask(1, put(b"old", version)).text, second.ask(1, put(b"new", None)).text], ["done"; 2]);
        assert_eq!(first.answer(late).text, "done");
        assert_eq!(second.ask(1, Command::Get { key: b"k" }).text, left);
    }
}
