//! What Redis clients of a spread database notice when its groups lose their majority.

use super::directed::Directed;
use crate::checks::final_look::Quiet;
use crate::cluster::address;
use crate::cluster::orders::send;
use crate::databases::{REDIS_PORT, Talk, lines};
use ringkv_io::SocketAddr;
use ringkv_io::executor::signal::all;
use ringkv_io::sim::World;
use std::time::Duration;

const CLIENTS: usize = 16;

/// The node still takes the silent leaders for alive when the clients come.
#[test]
#[ignore = "full tier"]
fn a_client_stays_connected_when_the_groups_of_its_database_go_down() {
    let mut cluster = Directed::new(3, 1);
    let node = SocketAddr::new(World::ip(cluster.machine(0)), REDIS_PORT);
    let spread = move |io| async move {
        let talk = Talk::open(&io, node).await.ok_or("no connection")?;
        talk.ask(&lines(&["set key 1", "database spread 0"])).await.ok_or("no answer")?;
        Ok(())
    };
    cluster.run.converse("spreading", spread).unwrap();
    cluster.pass(5);
    for other in [1, 2] {
        cluster.run.world.cut(cluster.machine(0), cluster.machine(other));
        cluster.run.world.cut(cluster.machine(other), cluster.machine(0));
    }
    let ask = move |io| async move {
        let client = async || {
            let talk = Talk::open(&io, node).await?;
            io.sleep(Duration::from_secs(10)).await;
            talk.ask(&lines(&["get key", "get key"])).await
        };
        for answers in all((0..CLIENTS).map(|_| client()).collect()).await {
            let answers = answers.ok_or("a client was disconnected")?;
            assert!(answers.iter().all(|answer| answer[0].starts_with("-CLUSTERDOWN")), "{answers:?}");
        }
        Ok(())
    };
    cluster.run.converse("asking", ask).unwrap();
}

/// No node that is up has heard the dead one's release. The cluster's version stands for it.
#[test]
#[ignore = "full tier"]
fn a_namespace_is_removed_after_all_others_have_restarted_beside_a_dead_node() {
    let mut cluster = Directed::in_racks();
    (0..6).for_each(|node| cluster.kill(node));
    (0..5).for_each(|node| cluster.run.start(node));
    cluster.pass(5);
    let node = address(cluster.machine(0));
    let remove =
        move |io| async move { send(&mut Quiet::open(io, node).await?, "ns remove stri").await?.map(drop).map_err(|why| why.to_string()) };
    cluster.run.converse("removing", remove).unwrap();
}
