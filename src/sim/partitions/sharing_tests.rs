//! Many clients of one node that send single commands: shared jobs, and waves.

use super::directed::{Directed, keys};
use crate::databases::{lines, pipeline};
use ringkv_io::Task;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

const SHARED: &str = "redis_commands_shared_total";

/// Sends each command over a connection of its own, all at one moment.
pub(super) fn send_together(cluster: &Directed, commands: &[String]) -> Vec<Task<Option<String>>> {
    let at = cluster.run.world.now().plus(Duration::from_millis(20));
    let start = |command: String| {
        cluster.connect(0, async move |talk, io| {
            io.sleep_until(at).await;
            Some(talk.ask(&lines(&[&command])).await?.concat().join(" "))
        })
    };
    let clients = commands.iter().cloned().map(start).collect();
    cluster.run.world.run_for(Duration::from_millis(150));
    clients
}

/// An empty reply is one that has not come.
pub(super) fn replies(clients: &[Task<Option<String>>]) -> Vec<String> {
    clients.iter().map(|client| client.take_result().flatten().unwrap_or_default()).collect()
}

/// Commands for each key, which stands in the place of `@`.
fn for_each_key(commands: &[&str]) -> Vec<String> {
    keys().iter().flat_map(|key| commands.iter().map(|command| command.replace('@', key))).collect()
}

#[test]
#[ignore = "full tier"]
fn each_client_gets_its_own_reply_or_error() {
    let cluster = Directed::steady();
    send_together(&cluster, &for_each_key(&["set @ @"]));
    let commands = ["get @", "incr @", "mget @ k0 k1", "eval return(ARGV[1]) 1 @ @", "eval return(redis.call('get','@')) 0", "incr @n"];
    let wanted = ["@", "-ERR value is not an integer or out of range", "@ k0 k1", "@", "@", ":1"];
    let clients = send_together(&cluster, &for_each_key(&commands));
    cluster.pass(1);
    assert_eq!(replies(&clients), for_each_key(&wanted));
    assert!(cluster.run.figure(0, SHARED) > 3 * keys().len() as u64);
}

#[test]
#[ignore = "full tier"]
fn a_locked_key_holds_up_only_its_own_client() {
    let cluster = Directed::steady();
    let script = "eval return(redis.call('incr',KEYS[1])) 1";
    send_together(&cluster, &for_each_key(&[&format!("{script} @")]));
    let lock_all = [format!("mset {}", for_each_key(&["@ 5"]).join(" "))];
    send_together(&cluster, &lock_all);
    cluster.run.world.cut(cluster.machine(2), cluster.machine(0));
    send_together(&cluster, &lock_all);
    let free = replies(&send_together(&cluster, &for_each_key(&["incr {@}a"])));
    assert!(free.contains(&":1".to_owned()));
    let clients = send_together(&cluster, &for_each_key(&["incr @", "incr {@}b", &format!("{script} @"), &format!("{script} {{@}}c")]));
    for (got, free) in replies(&clients).chunks(4).zip(&free) {
        assert_eq!([&got[1], &got[3]], [free, free]);
    }
    assert!(clients.chunks(4).any(|four| !four[0].is_done() && four[1].is_done()), "no key was locked");
}

#[test]
fn an_uncommitted_write_holds_up_only_its_own_readers() {
    let cluster = Directed::steady();
    send_together(&cluster, &for_each_key(&["set {@}old @"]));
    (0..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |faults| faults.disk_hangs = true));
    send_together(&cluster, &for_each_key(&["rpush @ new"]));
    let clients = send_together(&cluster, &for_each_key(&["llen @", "get {@}old"]));
    assert_eq!(replies(&clients), for_each_key(&["", "@"]));
    (0..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |faults| faults.disk_hangs = false));
    cluster.pass(2);
    assert_eq!(replies(&clients), for_each_key(&[":1", ""]));
}

#[test]
#[ignore = "full tier"]
fn a_read_beside_an_uncommitted_write_misses_no_acknowledged_edit() {
    let cluster = Directed::steady();
    let ask = |command: &str| replies(&send_together(&cluster, &[command.to_owned()])).remove(0);
    let hang = |hangs| (0..3).for_each(|node| cluster.run.world.faults(cluster.machine(node), |faults| faults.disk_hangs = hangs));
    let elements = vec!["x".repeat(100); 100].join(" ");
    // The first large collection turns edits in place on.
    ask(&format!("rpush {{l}} {elements}"));
    for (at, last) in ["del @", "set @ text", "pexpire @ 900000", "rename @ {l}other"].into_iter().enumerate() {
        let ask = |command: &str| ask(&command.replace('@', &format!("{{l}}{at}")));
        cluster.pass(3);
        // After two waits, the engine keeps the last durable cell of the key.
        hang(true);
        assert_eq!(["rpush @ a", "llen @", "llen @"].map(ask), [""; 3]);
        hang(false);
        cluster.pass(3);
        assert_eq!([&format!("rpush @ {elements}"), "rpush @ b", "rpush @ c"].map(ask), [":101", ":102", ":103"]);
        hang(true);
        ask(last);
        let length = ask("llen @");
        assert!(["", ":103"].contains(&length.as_str()), "{last}: {length}");
        hang(false);
    }
}

#[test]
#[ignore = "full tier"]
fn the_writes_of_a_wave_run_once_when_a_leader_is_killed() {
    let mut cluster = Directed::steady();
    for victim in [1, 2] {
        let is_killed = Rc::new(Cell::new(false));
        let start = |(key, form): (String, &'static str)| {
            let (is_killed, mut rounds_after) = (is_killed.clone(), 0);
            cluster.connect(0, async move |talk, _| {
                for round in 0.. {
                    let commands = form.replace('@', &format!("{key}.{victim}.{}", round % 5));
                    let replies = talk.ask(&pipeline(&commands)).await?;
                    assert_eq!(replies.concat().pop(), Some(format!(":{}", round / 5 + 1)));
                    rounds_after += u32::from(is_killed.get());
                    if rounds_after == 30 {
                        break;
                    }
                }
                Some(())
            })
        };
        let forms = ["incr @", "multi; incr @; exec", "incr @", "incr other@; incr @", "multi; incr other@; incr @; exec"];
        let clients = Vec::from_iter(keys().into_iter().zip(forms.into_iter().cycle()).map(start));
        let before = cluster.run.figure(0, "redis_waves_total");
        cluster.await_that("writes leave in waves", |it| it.run.figure(0, "redis_waves_total") > before);
        assert!(!clients.iter().any(Task::is_done));
        cluster.kill(victim);
        is_killed.set(true);
        cluster.await_that("all have written", |_| clients.iter().all(Task::is_done));
        assert!(clients.iter().all(|client| client.take_result() == Some(Some(()))), "a client was disconnected");
        cluster.run.start(victim);
        cluster.pass(6);
    }
    assert!(cluster.run.figure(0, "redis_jobs_repeated_total") >= 2);
}
