//! Stores a value as JSON: `cargo run --features serde --example json` beside a node. Types that derive serde's traits work the same way.

use ringkv_client::{Client, ClientConfig, ClientError, Json};
use std::collections::BTreeMap;

type Cart = BTreeMap<String, u32>;

fn main() -> Result<(), ClientError> {
    let address = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7400".to_owned());
    let mut client = Client::connect(ClientConfig { addresses: vec![address], ..ClientConfig::default() })?;
    client.put_as("cart:1", Json(Cart::from([("tea".to_owned(), 2)])).encode()?)?;
    let Json(cart) = client.get_as::<Json<Cart>>("cart:1")?.unwrap_or_default();
    println!("{cart:?}");
    Ok(())
}
