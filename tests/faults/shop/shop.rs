//! A small shop on the Rust client: `shop ADDRESS STOP_FILE`. ../applications.py describes its work and its output.

use ringkv_client::{Batch, Client, ClientConfig, ClientError, Level};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const PRODUCTS: u64 = 6;
const ACTIONS: [&str; 8] = ["reprice", "price", "visit", "visits", "sell", "sales", "order", "ship"];
static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);

struct Shop {
    client: Client,
    strict: Client,
    opened: Instant,
}

fn number_of(value: Option<Vec<u8>>) -> u64 {
    value.map_or(0, |digits| String::from_utf8_lossy(&digits).parse().expect("the shop stores numbers"))
}

impl Shop {
    fn open(address: &str, opened: Instant) -> Result<Shop, ClientError> {
        let config = ClientConfig::default().with_address(address);
        let strict = Client::connect(ClientConfig { namespace: "visits".into(), ..config.clone() })?;
        Ok(Shop { client: Client::connect(config)?, strict, opened })
    }

    fn act(&mut self, action: &str, product: u64, number: u64) -> Result<u64, ClientError> {
        let (key, orders) = (format!("rust:{product}"), format!("rust:orders:{product}"));
        match action {
            "reprice" => self.client.put(key.as_bytes(), number.to_string().as_bytes()).map(|_| number),
            "price" => Ok(number_of(self.client.with_level(Level::Quorum).get(key.as_bytes())?.map(|found| found.value))),
            "visit" => self.strict.types().call("incr", &[&key])?.to(),
            "visits" => Ok(number_of(self.strict.get(key.as_bytes())?.map(|found| found.value))),
            "sell" => {
                let mut sale = Batch::new();
                sale.add("incr", &[&key]);
                sale.add("incr", &[&format!("rust:invoices:{product}")]);
                let mut counts = self.client.database(0).transaction(&sale)?;
                assert_eq!(counts[0], counts[1], "each sale has one invoice");
                counts.remove(0).to()
            }
            "sales" => self.client.database(0).get(key.as_bytes()).map(number_of),
            "order" => self.client.database(0).call("rpush", &[&orders, &number]).map(|_| number),
            _ => {
                let shipped = self.client.database(0).call("lmove", &[&orders, &format!("rust:shipped:{product}"), &"left", &"right"])?;
                Ok(shipped.to::<Option<u64>>()?.unwrap_or(0))
            }
        }
    }

    fn work(&mut self, stop_file: &Path) {
        while !stop_file.exists() {
            let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
            let (action, product) = (ACTIONS[number as usize / 2 % ACTIONS.len()], number / 16 % PRODUCTS);
            let began = self.opened.elapsed().as_secs_f64();
            let (value, outcome) = match self.act(action, product, number) {
                Ok(value) => (value, "answered".to_owned()),
                Err(ClientError::Unknown { .. }) => (number, "unknown".to_owned()),
                Err(error) => (number, format!("refused: {error}")),
            };
            println!("{action} {product} {began} {} {value} {outcome}", self.opened.elapsed().as_secs_f64());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

fn main() -> Result<(), ClientError> {
    let (words, opened): (Vec<String>, _) = (std::env::args().collect(), Instant::now());
    std::thread::scope(|threads| {
        for _ in 0..4 {
            let (mut shop, stop_file) = (Shop::open(&words[1], opened)?, Path::new(&words[2]));
            threads.spawn(move || shop.work(stop_file));
        }
        Ok(())
    })
}
