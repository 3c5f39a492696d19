//! Sends one kind of request at a fixed rate, until a file appears. Prints `ready`, and then its latencies, errors and counters as JSON.

use crate::{Failure, VALUE, block_on, config, keys};
use ringkv_client::{ClientConfig, ClientError, Counters};
use std::path::Path;
use std::time::{Duration, Instant};

const READ_INTERVAL: Duration = Duration::from_millis(5);
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// These requests open the connections, and are not timed.
const WARM_UP_KEYS: usize = 100;

#[derive(Default)]
struct Report {
    /// Each includes the time for which earlier requests held it up. Otherwise a long stall would count as one slow request.
    latencies: Vec<Duration>,
    longest: Duration,
    errors: usize,
}

impl Report {
    fn print(mut self, counters: &Counters) {
        self.latencies.sort();
        let p99 = self.latencies.get(self.latencies.len() * 99 / 100).copied().unwrap_or_default();
        let (p99_ms, longest_ms) = (p99.as_secs_f64() * 1e3, self.longest.as_secs_f64() * 1e3);
        let counters: String = counters.named().map(|(name, count)| format!(r#", "{name}": {count}"#)).collect();
        println!(r#"{{"p99_ms": {p99_ms}, "longest_ms": {longest_ms}, "errors": {}{counters}}}"#, self.errors);
    }
}

async fn pace(stop: &Path, interval: Duration, mut send: impl AsyncFnMut(&[u8]) -> Result<(), ClientError>) -> Result<Report, Failure> {
    let (keys, mut report) = (keys(), Report::default());
    for key in &keys[..WARM_UP_KEYS] {
        send(key).await?;
    }
    println!("ready");
    let mut due = Instant::now();
    for key in keys.iter().cycle().take_while(|_| !stop.exists()) {
        due += interval;
        let backlog = due.elapsed();
        if backlog.is_zero() {
            tokio::time::sleep_until(due.into()).await;
        }
        let began = Instant::now();
        if let Err(error) = send(key).await {
            eprintln!("{error}");
            report.errors += 1;
        }
        report.longest = report.longest.max(began.elapsed());
        report.latencies.push(backlog + began.elapsed());
    }
    Ok(report)
}

/// `data` is `database` for database 0, or the name of a namespace.
pub fn run(style: &str, address: &str, stop: &Path, data: &str, is_write: bool) -> Result<(), Failure> {
    let (is_database, interval) = (data == "database", if is_write { WRITE_INTERVAL } else { READ_INTERVAL });
    let config = ClientConfig { namespace: if is_database { "default" } else { data }.into(), ..config(address) };
    block_on(async {
        if style == "blocking" {
            let mut client = ringkv_client::Client::connect(config)?;
            let send = async |key: &[u8]| match (is_database, is_write) {
                (true, true) => client.database(0).set(key, VALUE),
                (true, false) => client.database(0).get(key).map(drop),
                (false, true) => client.put(key, VALUE).map(drop),
                (false, false) => client.get(key).map(drop),
            };
            pace(stop, interval, send).await?.print(&client.counters());
        } else {
            let client = ringkv_client::tokio::Client::connect(config).await?;
            let send = async |key: &[u8]| match (is_database, is_write) {
                (true, true) => client.database(0).set(key, VALUE).await,
                (true, false) => client.database(0).get(key).await.map(drop),
                (false, true) => client.put(key, VALUE).await.map(drop),
                (false, false) => client.get(key).await.map(drop),
            };
            pace(stop, interval, send).await?.print(&client.counters());
        }
        Ok(())
    })
}
