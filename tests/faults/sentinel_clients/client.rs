//! redis-rs with its Sentinel client, for ../failover_sentinel.py. After an error, a program asks the Sentinels for a new connection.
//!
//! That client has no timeout for a Sentinel, and would wait for a frozen one for ever. So it runs on a thread, and the next attempt begins
//! with the next Sentinel.

use redis::sentinel::{SentinelClient, SentinelServerType};
use redis::{Commands, Connection, RedisResult};
use std::error::Error;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_millis(500);
const PAUSE: Duration = Duration::from_millis(50);

fn connect(sentinels: Vec<String>) -> RedisResult<Connection> {
    SentinelClient::build(sentinels, "mymaster".to_owned(), None, SentinelServerType::Master)?.get_connection()
}

/// Counts up until there is an error.
fn count(sentinels: Vec<String>, number: &mut u64) -> Result<(), Box<dyn Error>> {
    let (tell, connected) = mpsc::channel();
    thread::spawn(move || drop(tell.send(connect(sentinels))));
    let mut connection = connected.recv_timeout(TIMEOUT)??;
    connection.set_read_timeout(Some(TIMEOUT))?;
    loop {
        *number += 1;
        let _: u64 = connection.rpush("redis-rs", *number)?;
        println!("sent {number}");
        thread::sleep(PAUSE);
    }
}

fn main() {
    let listed = std::env::var("SENTINELS").expect("the script sets it");
    let mut sentinels: Vec<String> = listed.split(',').map(|address| format!("redis://{address}")).collect();
    let mut number = 0;
    while let Err(error) = count(sentinels.clone(), &mut number) {
        eprintln!("{error}");
        sentinels.rotate_left(1);
        thread::sleep(PAUSE);
    }
}
