//! The Rust clients of `scripts/bench.sh clients`. bench/suites/bench_clients.py starts the servers, and causes the faults.

mod cpu;
mod probe;

use std::time::Duration;

type Failure = Box<dyn std::error::Error + Send + Sync>;

const KEYS: usize = 1000;
const VALUE: &[u8] = &[b'x'; 100];

fn keys() -> Vec<Vec<u8>> {
    (0..KEYS).map(|number| format!("key:{number:012}").into_bytes()).collect()
}

fn config(address: &str) -> ringkv_client::ClientConfig {
    ringkv_client::ClientConfig::default().with_address(address)
}

fn block_on<T>(future: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(future)
}

fn main() -> Result<(), Failure> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["cpu", side, address, seconds, tasks] => cpu::run(side, address, Duration::try_from_secs_f64(seconds.parse()?)?, tasks.parse()?),
        ["probe", style, address, stop, data, operation] => probe::run(style, address, stop.as_ref(), data, operation == "put"),
        _ => Err("usage: cpu LEVEL|redis ADDRESS SECONDS TASKS, or probe blocking|tokio ADDRESS STOP_FILE DATA get|put".into()),
    }
}
