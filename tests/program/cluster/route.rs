//! A client's state stays with its connection, wherever its keys lie.

use super::spread::spread_cluster;
use crate::common::cluster::{Cluster, NODES};
use crate::common::dialogue::{answer, answers, is_refusal, without_election};
use crate::common::typed::Typed;
use crate::common::{PATIENCE, becomes, eventually};
use std::collections::BTreeSet;

type Scene = Result<(), String>;

fn connect(cluster: &Cluster, at: usize) -> Typed {
    Typed::connect(cluster.node(at % NODES).redis)
}

/// A node's port for Redis Cluster refuses until that node has heard of the spread.
fn spread_on_all_ports() -> Cluster {
    let cluster = spread_cluster();
    for at in 0..NODES {
        eventually(|| match Typed::connect(cluster.node(at).slots).try_ask("pubsub numpat") {
            got if is_refusal(&got) || got.starts_with("-TRYAGAIN the port") => Err(got),
            _ => Ok(()),
        });
    }
    cluster
}

/// Compares the whole reply. In `wanted`, `…` stands for any text. An empty line takes the next message.
fn expect(client: &mut Typed, line: &str, wanted: &str) -> Scene {
    let got = if line.is_empty() { client.try_answer() } else { client.try_ask(line) };
    let is_right = match wanted.split('…').collect::<Vec<_>>()[..] {
        [head, ref inner @ .., tail] => got.starts_with(head) && inner.iter().all(|part| got.contains(part)) && got.ends_with(tail),
        _ => got == wanted,
    };
    if is_right { Ok(()) } else { Err(format!("{line:.80}: wanted {wanted:?}, got {got:.300}")) }
}

fn messages_keep_their_order(cluster: &Cluster, round: u32) -> Scene {
    let (mut subscriber, channel) = (connect(cluster, 0), format!("news{round}"));
    expect(&mut subscriber, &format!("subscribe {channel}"), &format!("[subscribe {channel} :1]"))?;
    let mut pool: Vec<_> = (0..NODES).map(|at| connect(cluster, at)).collect();
    for at in 0..60 {
        let script = format!("eval \"redis.call('incr',KEYS[1]) return redis.call('publish','{channel}',{at})\" 1 n{at}");
        expect(&mut pool[at % NODES], &if at % 2 == 0 { format!("publish {channel} {at}") } else { script }, ":1")?;
    }
    (0..60).try_for_each(|at| expect(&mut subscriber, "", &format!("[message {channel} {at}]")))?;
    for (at, client) in pool.iter_mut().enumerate() {
        expect(client, &format!("pubsub numsub {channel}"), &format!("[{channel} :1]"))?;
        let own = format!("[{channel} :{}]", u8::from(at == 0));
        expect(&mut Typed::connect(cluster.node(at).slots), &format!("pubsub numsub {channel}"), &own)?;
    }
    Ok(())
}

fn only_a_writer_ends_a_watch(cluster: &Cluster, _: u32) -> Scene {
    let (mut client, mut other) = (connect(cluster, 0), connect(cluster, 1));
    for at in 0..12 {
        expect(&mut client, &format!("watch w{at}"), "+OK")?;
        expect(&mut client, &format!("watch v{at}"), "+OK")?;
        expect(&mut client, &format!("*3\r\n$3\r\nset\r\n$4\r\nblob\r\n$400000\r\n{}", "v".repeat(400_000)), "+OK")?;
        expect(&mut client, "script exists none", "[:0]")?;
        expect(&mut other, &format!("set {}{at} 1", if at % 2 == 0 { "u" } else { "v" }), "+OK")?;
        expect(&mut client, "multi", "+OK")?;
        ["set x 1", "echo between", "get x"].iter().try_for_each(|line| expect(&mut client, line, "+QUEUED"))?;
        expect(&mut client, "exec", if at % 2 == 0 { "[+OK between 1]" } else { "*-1" })?;
    }
    Ok(())
}

fn the_worker_that_has_waited_longest_gets_the_job(cluster: &Cluster, round: u32) -> Scene {
    let (queues, mut producer) = (["a", "b", "c", "d", "e", "f"].map(|name| format!("{name}{round}")), connect(cluster, 0));
    let mut workers: Vec<_> = (0..6).map(|at| connect(cluster, at)).collect();
    for (at, worker) in workers.iter_mut().enumerate() {
        let id = worker.try_ask("client id").replace(':', "");
        worker.send(&format!("brpop {} 20", [&queues[at..], &queues[..at]].concat().join(" ")));
        becomes(PATIENCE, || producer.try_ask(&format!("client list id {id}")).contains("flags=b"))
            .then_some(())
            .ok_or("it does not block")?;
    }
    for (at, worker) in workers.iter_mut().enumerate() {
        expect(&mut producer, &format!("lpush {} job{at}", queues[5 - at]), ":1")?;
        expect(worker, "", &format!("[{} job{at}]", queues[5 - at]))?;
    }
    Ok(())
}

fn commands_about_the_server_see_all_partitions(cluster: &Cluster, round: u32) -> Scene {
    let (mut monitor, mut client, mut cache) = (connect(cluster, 0), connect(cluster, 1), Typed::connect_resp3(cluster.node(2).redis));
    expect(&mut cache, "config set slowlog-log-slower-than 0", "+OK")?;
    expect(&mut cache, "config resetstat", "+OK")?;
    expect(&mut cache, "client tracking on", "+OK")?;
    (0..12).for_each(|at| drop(cache.try_ask(&format!("get s{round}.{at}"))));
    expect(&mut monitor, "monitor", "+OK")?;
    for at in 0..12 {
        expect(&mut client, &format!("append s{round}.{at} x"), ":1")?;
        expect(&mut monitor, "", "+… [0 127.0.0.1:…")?;
        expect(&mut client, "slowlog get 1", &format!("[[… [append s{round}.{at} x] …]]"))?;
        expect(&mut cache, "", &format!("[invalidate [s{round}.{at}]]"))?;
    }
    expect(&mut client, "info commandstats", "…cmdstat_append:calls=12,…")?;
    expect(&mut client, "config set slowlog-log-slower-than 10000", "+OK")
}

fn a_command_that_fails_spoils_no_other_in_its_batch(cluster: &Cluster, round: u32) -> Scene {
    let mut clients: Vec<_> = (0..24).map(|at| connect(cluster, at)).collect();
    for turn in 0..10 {
        for (at, client) in clients.iter_mut().enumerate() {
            let first = if at == turn { "board".to_owned() } else { format!("own{round}.{at}") };
            client.send(&format!("eval \"redis.call('incr',KEYS[1]) return redis.call('incr',KEYS[2])\" 2 {first} total{round}"));
        }
        clients.iter_mut().enumerate().try_for_each(|(at, client)| expect(client, "", if at == turn { "-WRONGTYPE …" } else { ":…" }))?;
    }
    expect(&mut clients[0], &format!("mget total{round} own{round}.0 own{round}.23"), "[230 9 10]")
}

#[test]
fn a_spread_cluster_behaves_as_one_server() {
    let cluster = spread_on_all_ports();
    for scene in [
        messages_keep_their_order,
        only_a_writer_ends_a_watch,
        the_worker_that_has_waited_longest_gets_the_job,
        commands_about_the_server_see_all_partitions,
        a_command_that_fails_spoils_no_other_in_its_batch,
    ] {
        without_election(&cluster, |round| scene(&cluster, round));
    }
}

#[test]
fn after_readonly_a_node_answers_from_its_own_replicas_also_when_it_is_alone() {
    let mut cluster = spread_on_all_ports();
    let pairs: String = (0..300).map(|at| format!(" field{at} {at:0>40}")).collect();
    let reads: Vec<_> = (0..9).flat_map(|at| [format!("hgetall h{at}"), format!("lrange l{at} 0 -1"), format!("get key:{at}")]).collect();
    let mut reader = connect(&cluster, 0);
    reader.dialogue("readonly -> +OK");
    // The small edits are stored as change rows. The second round comes when the replicas have their indexes.
    for round in 0..2 {
        for at in 0..9 {
            let fill = [format!("hset h{at}{pairs}"), format!("rpush l{at}{pairs}")].into_iter().filter(|_| round == 0);
            let edits = (0..8).flat_map(|edit| [format!("hset h{at} field{edit} {round}"), format!("lset l{at} {edit} {round}")]);
            fill.chain(edits).for_each(|line| drop(answer(cluster.node(1), &line)));
        }
        for line in &reads {
            let wanted = answer(cluster.node(1), line);
            assert!(becomes(PATIENCE, || reader.ask(line) == wanted), "{line}");
        }
    }
    let wanted: Vec<_> = reads.iter().map(|line| answer(cluster.node(1), line)).collect();
    // The data is in tables from here on.
    cluster.snapshot(0, "flushed");
    answers(cluster.node(0), &[("ping", "+PONG")]);
    // After elections one node may lead all partitions, until it hands them back.
    eventually(|| {
        let slots = Typed::connect(cluster.node(0).slots).ask("cluster slots");
        let ports: BTreeSet<_> = slots.split("127.0.0.1 ").skip(1).map(|rest| rest.split(' ').next()).collect();
        if ports.len() > NODES { Ok(()) } else { Err(slots.clone()) }
    });
    (1..NODES).for_each(|at| cluster.kill(at));
    for (line, wanted) in reads.iter().zip(wanted) {
        assert_eq!(eventually(|| Some(reader.ask(line)).filter(|got| !is_refusal(got)).ok_or(line)), wanted, "{line}");
    }
    assert!(becomes(PATIENCE, || connect(&cluster, 0).try_ask("ping").starts_with("-CLUSTERDOWN")));
    reader.dialogue("get key:1 -> 1; readwrite -> +OK; get key:1 -> -CLUSTERDOWN");
}
