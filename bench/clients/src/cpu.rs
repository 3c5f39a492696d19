//! Prints the microseconds of this process's CPU for a get, with the kernel's share. Both libraries have their default settings.

use crate::{Failure, KEYS, VALUE, block_on, config, keys};
use redis::cluster::ClusterClient;
use redis::{AsyncCommands, Commands};
use ringkv_client::ClientConfig;
use rustix::time::{ClockId, clock_gettime};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{LocalSet, spawn_local};

/// Opens all connections.
const WARM_UP: Duration = Duration::from_millis(300);

type Found = Result<Option<Vec<u8>>, Failure>;

fn cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

/// Runs a task for each getter. Returns how many gets they made.
async fn count<G: AsyncFnMut(&[u8]) -> Found + 'static>(getters: &mut Vec<G>, span: Duration) -> Result<usize, Failure> {
    let (keys, until, stride) = (Rc::new(keys()), Instant::now() + span, KEYS / getters.len());
    let mut tasks = Vec::new();
    for (number, mut get) in getters.drain(..).enumerate() {
        let keys = keys.clone();
        tasks.push(spawn_local(async move {
            let mut gets = 0;
            while Instant::now() < until {
                assert_eq!(get(&keys[(number * stride + gets) % KEYS]).await?.as_deref(), Some(VALUE));
                gets += 1;
            }
            Ok::<_, Failure>((get, gets))
        }));
    }
    let mut total = 0;
    for task in tasks {
        let (get, gets) = task.await??;
        getters.push(get);
        total += gets;
    }
    Ok(total)
}

async fn measure(mut getters: Vec<impl AsyncFnMut(&[u8]) -> Found + 'static>, span: Duration) -> Result<(), Failure> {
    count(&mut getters, WARM_UP).await?;
    let before = cpu_us();
    let gets = count(&mut getters, span).await?;
    println!("{}", (cpu_us() - before) / gets as f64);
    Ok(())
}

/// `side` is `redis`, or a level of ringkv. No tasks means the blocking client. Its loop never yields to the runtime.
pub fn run(side: &str, address: &str, span: Duration, tasks: usize) -> Result<(), Failure> {
    let redis = || ClusterClient::new([format!("redis://{address}")]);
    block_on(LocalSet::new().run_until(async {
        match (side, tasks) {
            ("redis", 0) => {
                let mut client = redis()?.get_connection()?;
                measure(vec![async move |key: &[u8]| Ok(client.get(key)?)], span).await
            }
            ("redis", _) => {
                let mut client = redis()?.get_async_connection().await?;
                measure(vec![async move |key: &[u8]| Ok(client.get(key).await?); tasks], span).await
            }
            (level, 0) => {
                let mut client = ringkv_client::Client::connect(ClientConfig { levels: level.parse()?, ..config(address) })?;
                measure(vec![async move |key: &[u8]| Ok(client.get(key)?.map(|found| found.value))], span).await
            }
            (level, _) => {
                let client = ringkv_client::tokio::Client::connect(ClientConfig { levels: level.parse()?, ..config(address) }).await?;
                measure(vec![async move |key: &[u8]| Ok(client.get(key).await?.map(|found| found.value)); tasks], span).await
            }
        }
    }))
}
