//! Waiting pops that are cancelled at any moment, right before or after their elements come.

use super::Checked;
use super::program::command;
use crate::clients::routed::Routed;
use ringkv_base::prng::Prng;
use ringkv_client::router::Options;
use ringkv_client::{Answer, Data};
use ringkv_io::Io;
use std::rc::Rc;
use std::time::Duration;

/// A pop, a push, a read, and what that finds.
const LIST: [&str; 3] = ["rpush @ a b c", "lrange @ 0 -1", "a b c"];
const SORTED: [&str; 3] = ["zadd @ 2.5 b 1 a 3 c", "zrange @ 0 -1", "a b c"];
const POPS: [(&str, [&str; 3]); 6] = [
    ("blpop none @ 0", LIST),
    ("BRPOP @ 0", LIST),
    ("blmpop 0 1 @ left count 2", LIST),
    ("blmpop 0 2 none @ RIGHT count 2", LIST),
    ("bzpopmax @ 0", SORTED),
    ("bzmpop 0 1 @ min count 2", SORTED),
];
/// More than a connection takes.
const CROWD: usize = 1100;
/// Far less than the waits' own deadline.
const ENDED_WITHIN: Duration = Duration::from_secs(5);

async fn ask(client: &Rc<Routed>, line: &str) -> Checked<Data> {
    client.ask(Options::default(), command(line, true)).await.and_then(Answer::data).map_err(|why| format!("`{line}`: {why}"))
}

async fn await_ends(io: &Io, client: &Routed) -> Checked {
    io.within(ENDED_WITHIN, client.idle()).await.ok_or("a cancelled wait goes on at its node".to_owned())
}

pub(super) async fn cancel(io: &Io, client: &Rc<Routed>, mut prng: Prng) -> Checked {
    let mut patient = Options::default();
    patient.deadline = Some(Duration::from_secs(300));
    if prng.one_in(2) {
        ask(client, "database spread 0").await?;
    }
    for (round, (pop, [push, read, expected])) in POPS.repeat(4).into_iter().enumerate() {
        let [pop, push, read] = [pop, push, read].map(|line| line.replace('@', &format!("jobs{round}")));
        let wait = client.begin(&patient, command(&pop, true));
        io.sleep(Duration::from_micros(prng.below(2) * prng.below(5_000))).await;
        if prng.one_in(2) {
            // The element is on its way, and the cancellation comes too late.
            client.begin(&patient, command(&push, true));
            client.cancel([wait]);
        } else {
            client.cancel([wait]);
            await_ends(io, client).await?;
            ask(client, &push).await?;
        }
        await_ends(io, client).await?;
        let found = ask(client, &read).await?.to::<Vec<String>>().map_err(|why| why.to_string())?.join(" ");
        if found != expected {
            return Err(format!("`{pop}` was cancelled, and of `{push}` there is `{found}`"));
        }
    }
    if prng.one_in(4) {
        let waits = Vec::from_iter((0..CROWD).map(|number| client.begin(&patient, command(&format!("blpop {{poll}}{number} 0"), true))));
        io.sleep(Duration::from_secs(2)).await;
        ask(client, "incr {poll}").await?;
        client.cancel(waits);
    }
    await_ends(io, client).await
}
