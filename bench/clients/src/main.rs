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
    let span = |seconds: &str| Ok::<_, Failure>(Duration::try_from_secs_f64(seconds.parse()?)?);
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["cpu", library, address, seconds, tasks] => cpu::run(library, address, span(seconds)?, tasks.parse()?),
        ["probe", style, address, seconds, data, operation] => probe::run(style, address, span(seconds)?, data, operation == "put"),
        _ => Err("usage: cpu ringkv|redis ADDRESS SECONDS TASKS, or probe blocking|tokio ADDRESS SECONDS DATA get|put".into()),
    }
}
