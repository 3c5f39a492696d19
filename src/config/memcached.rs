//! The settings of the memcached port.

use super::{Refusal, Settings};
use ringkv_base::limits::DATABASES;
use ringkv_io::SocketAddr;

/// Redis programs rarely use the last database, so `flush_all` does not delete their keys.
const DATABASE_DEFAULT: u8 = DATABASES - 1;

/// The port's address and its database. `others` are the node's other ports, with the names of their settings.
pub(super) fn resolve(
    said: &Settings,
    native: SocketAddr,
    others: &[(&str, Option<SocketAddr>)],
) -> Result<(Option<SocketAddr>, u8), Refusal> {
    let database = said.memcached_database.unwrap_or(DATABASE_DEFAULT);
    if database >= DATABASES {
        return Err(Refusal::config(format!("memcached-database must be 0 to {DATABASE_DEFAULT}, and {database} is not")));
    }
    let Some(port) = said.memcached_port else {
        let why = "memcached-database needs a memcached-port";
        return if said.memcached_database.is_some() { Err(Refusal::config(why)) } else { Ok((None, database)) };
    };
    match others.iter().find(|(_, other)| port != 0 && other.is_some_and(|other| other.port() == port)) {
        Some((name, _)) => Err(Refusal::config(format!("{name} and memcached-port are both {port}; give them different ones"))),
        None => Ok((Some(SocketAddr::new(native.ip(), port)), database)),
    }
}
