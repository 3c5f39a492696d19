//! Which keys the port for Redis Cluster clients shows. A flag says it, or else the choice in the table of namespaces.
//!
//! The port makes that choice for its first client: the oldest strict namespace, or else database 0 if it is spread. The client is served
//! only when the choice is stored. So no namespace that is created or removed later switches the port to other keys.

use crate::Redis;
use ringkv_runtime::namespaces::{PAUSED, PortChoice};

const NOT_STORED: &str = "TRYAGAIN the port's choice of keys is not stored yet; that needs a majority of the nodes";

/// What the port would choose now. `None` if it has nothing to choose from, or needs no choice.
pub fn first_choice(redis: &Redis) -> Option<PortChoice> {
    let is_spread = match redis.first_watcher() {
        Some(watcher) => watcher.routing().is_some_and(|routing| routing.map(0).is_some()),
        None => redis.databases.volumes().of(0).is_some_and(|volume| !redis.databases.map(volume).is_plain()),
    };
    choice_if(redis, is_spread)
}

/// The same, given whether database 0 is spread.
fn choice_if(redis: &Redis, is_spread: bool) -> Option<PortChoice> {
    let (plan, table) = (redis.common.node.redis(), redis.common.namespaces());
    if by_flags(redis).is_some() || table.port_choice().is_some() {
        return None;
    }
    match table.strict(None) {
        Some(oldest) => Some(PortChoice::Namespace(oldest.name.clone())),
        None => (is_spread && !plan.is_merging(0)).then_some(PortChoice::FirstDatabase),
    }
}

/// Stores the first choice, if there is one to make.
pub(crate) async fn store(redis: &Redis) {
    let mut choice = first_choice(redis);
    // A script may have spread database 0 just before it connects.
    if let Some(watcher) = redis.first_watcher().filter(|_| choice != choice_if(redis, true)) {
        let is_spread = watcher.ask_routing().await.is_some_and(|routing| routing.map(0).is_some());
        choice = choice_if(redis, is_spread).or_else(|| first_choice(redis));
    }
    if let Some(choice) = choice {
        redis.node().choose_for_port(choice).await;
    }
}

/// The database or strict namespace that the port shows. The error is the reply to a command.
pub(crate) fn shown_database(redis: &Redis) -> Result<u8, String> {
    if let Some(shown) = by_flags(redis) {
        return shown;
    }
    let first = first_choice(redis);
    if first.is_some() && !redis.common.namespaces().is_paused() {
        return Err(NOT_STORED.to_owned());
    }
    match first.or_else(|| redis.common.namespaces().port_choice().cloned()) {
        Some(PortChoice::Namespace(name)) => volume_of(redis, &name),
        Some(PortChoice::FirstDatabase) if !redis.common.node.redis().is_merging(0) => Ok(0),
        Some(PortChoice::FirstDatabase) => Err("CLUSTERDOWN a namespace stands behind database 0: see --redis-cluster-database".to_owned()),
        None => Err("CLUSTERDOWN there is no strict namespace, and database 0 is not spread: ringkv database spread 0".to_owned()),
    }
}

fn by_flags(redis: &Redis) -> Option<Result<u8, String>> {
    let plan = redis.common.node.redis();
    match (plan.slots.database, &plan.slots.namespace) {
        (Some(number), _) if plan.is_merging(number) => Some(Err(format!("CLUSTERDOWN a namespace stands behind database {number}"))),
        (Some(number), _) => Some(Ok(number)),
        (None, name) => name.as_ref().map(|name| volume_of(redis, name)),
    }
}

fn volume_of(redis: &Redis, name: &str) -> Result<u8, String> {
    let table = redis.common.namespaces();
    match table.strict(Some(name)).and_then(|row| table.volume_of(row.id)) {
        Some(_) if table.is_paused() => Err(format!("TRYAGAIN {PAUSED}")),
        Some(volume) => Ok(volume),
        None => Err(format!("CLUSTERDOWN there is no strict namespace yet: ringkv namespace create {name} --strict")),
    }
}
