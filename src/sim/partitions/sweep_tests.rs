//! The sweep removes the tree nodes of deleted collections.

use super::directed::Directed;
use crate::databases::{Talk, lines};
use std::time::Duration;

/// The first group's ids name it from the start of a spread on. For a few milliseconds it has still written nothing.
#[test]
#[ignore = "full tier"]
fn a_collection_that_is_the_first_write_of_its_group_is_swept() {
    let are_swept = [1, 4, 8].map(|delay_ms| {
        let cluster = Directed::unused();
        let node = cluster.redis_port(0);
        let freed = cluster.spawn(async move |io| {
            let (operator, client) = (Talk::open(&io, node).await?, Talk::open(&io, node).await?);
            client.ask(&lines(&["select 1", "exists list"])).await?;
            operator.send(&lines(&["database spread 0"])).await;
            io.sleep(Duration::from_millis(delay_ms)).await;
            client.ask(&lines(&[&format!("rpush list{}", format!(" {:0100}", 0).repeat(30))])).await?;
            client.ask(&lines(&["del list"])).await?;
            io.sleep(Duration::from_secs(3)).await;
            let text = client.ask(&lines(&["info memory"])).await?.concat().concat();
            text.lines().find_map(|line| line.strip_prefix("lazyfreed_objects:"))?.parse::<u64>().ok()
        });
        cluster.await_client(&freed) > 0
    });
    assert_eq!(are_swept, [true; 3]);
}
