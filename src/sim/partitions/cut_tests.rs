//! A cut is one moment of all partitions.

use super::directed::{Directed, keys};
use crate::databases::{Talk, lines};
use ringkv_base::limits::DATABASES;
use ringkv_keyspace::leading::Planted;
use std::time::Duration;

const CUTS: usize = 10;

/// The rounds whose values a new cut has.
async fn rounds_in_a_cut(talk: &Talk) -> Option<Vec<String>> {
    let ask = async |words: String| talk.ask(&lines(&[&format!("cut {words}")])).await?.pop();
    let begun = ask("begin".to_owned()).await?;
    let (id, mut rows) = (&begun[0][1..], String::new());
    for part in begun[1..begun.len() - usize::from(DATABASES)].chunks(4) {
        rows += &ask(format!("read {id} {} {} 0", &part[2][1..], &part[3][1..])).await?.concat();
    }
    ask(format!("end {id}")).await?;
    Some(rows.split("round-").skip(1).map(|rest| rest[..6].to_owned()).collect())
}

/// One client gives all keys the number of a round, again and again. One host is far away. Returns how many cuts mix two rounds.
fn torn_cuts(planted: Option<Planted>) -> usize {
    let cluster = Directed::steady();
    cluster.run.world.plant(planted);
    cluster.run.world.faults(cluster.machine(2), |faults| faults.net_us = 2_000);
    let node = cluster.redis_port(0);
    drop(cluster.spawn(async move |io| {
        let talk = Talk::open(&io, node).await?;
        for round in 0..1_000_000 {
            let pairs: Vec<String> = keys().iter().map(|key| format!("{key} round-{round:06}")).collect();
            talk.ask(&lines(&[&format!("mset {}", pairs.join(" "))])).await?;
        }
        Some(())
    }));
    cluster.pass(1);
    let reader = cluster.spawn(async move |io| {
        let (talk, mut torn) = (Talk::open(&io, node).await?, 0);
        for number in 0..CUTS as u64 {
            // So the cuts meet each phase of a round.
            io.sleep(Duration::from_millis(20 + number)).await;
            let rounds = rounds_in_a_cut(&talk).await?;
            assert_eq!(rounds.len(), keys().len());
            torn += usize::from(rounds.iter().any(|round| *round != rounds[0]));
        }
        Some(torn)
    });
    cluster.await_that("all cuts are read", |_| reader.is_done());
    reader.take_result().flatten().expect("no connection ends")
}

#[test]
fn a_cut_has_all_of_a_crossing_command_or_nothing() {
    assert_eq!(torn_cuts(None), 0);
    assert!(torn_cuts(Some(Planted::CutsWithoutHold)) > 0, "the planted bug goes unnoticed");
}
