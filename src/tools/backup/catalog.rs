//! The catalog of a cluster in a backup: its namespaces with their options and policies, its merge functions, and what the
//! port for Redis Cluster clients shows.

use super::calls::is_transient;
use super::file::Writer;
use super::{Job, Namespace, cannot_write, plain, say, show};
use ringkv_client::{Client, ClientConfig, ClientError, NamespaceChanges, NamespaceOptions, PolicyInfo};
use ringkv_wire::command::Command;
use std::time::Duration;

/// A new cluster of 0.1.15 takes about a second to raise its version. Until then it refuses the port's choice.
const VERSION_PAUSE: Duration = Duration::from_millis(250);
const VERSION_WAITS_MAX: u32 = 60;

/// Writes the port's choice, the further options of all namespaces, and all merge functions, also those that no namespace uses.
pub(super) fn save(job: &mut Job<'_>, client: &mut Client, writer: &mut Writer<'_>) -> Result<(), String> {
    // An empty name is database 0. The choice of a namespace that was removed would only disable the port of the restored cluster.
    let rows = client.namespaces().map_err(say)?;
    if let Some(name) =
        port_choice(client).map_err(say)?.filter(|name| name.is_empty() || rows.iter().any(|row| row.name.as_bytes() == name))
    {
        writer.port_choice(&name).map_err(cannot_write)?;
    }
    save_options(client, None, writer)?;
    match client.merge_functions() {
        Ok(functions) => {
            job.tally.merge_functions = functions.len() as u64;
            functions.iter().try_for_each(|(name, lua)| writer.merge_function(name, lua)).map_err(cannot_write)
        }
        Err(error) if is_transient(&error) => Err(format!("the merge functions: {}", say(error))),
        Err(error) => {
            job.leave_out("every merge function", say(error));
            Ok(())
        }
    }
}

/// Writes the options that a namespace's own record lacks: what its default time to live covers, and its limit of size.
pub(super) fn save_options(client: &mut Client, only: Option<&str>, writer: &mut Writer<'_>) -> Result<(), String> {
    let is_wanted = |name: &String| only.is_none_or(|only| name == only);
    let (mut covering, mut limits) = (client.ttl_covers_all().map_err(say)?, client.max_sizes().map_err(say)?);
    covering.retain(is_wanted);
    limits.retain(|name, _| is_wanted(name));
    writer.ttl_covers_all(&covering).and_then(|()| writer.max_sizes(&limits)).map_err(cannot_write)
}

/// `None` if the port has made no choice.
fn port_choice(client: &mut Client) -> Result<Option<Vec<u8>>, ClientError> {
    client.command(Command::Catalog { words: vec![&b"port"[..]].into() })?.to()
}

/// Gives the port the choice of the backup. A port that has made its own keeps that, because its clients rely on it.
pub(super) fn restore_port_choice(job: &mut Job<'_>, client: &mut Client, name: &[u8]) {
    // The backups of release 0.1.15 have this name if the port had made no choice.
    if name == b"OK" {
        return;
    }
    for waits in 0.. {
        match client.command(Command::Catalog { words: vec![b"port", name].into() }).map_err(say) {
            Ok(_) => return,
            Err(why) if why.contains("needs release") && waits < VERSION_WAITS_MAX => ringkv_io::host::sleep(VERSION_PAUSE),
            Err(why) => return job.fail("the Redis Cluster port's choice of keys", why),
        }
    }
}

/// Stores a merge function in place of one with the same name.
pub(super) fn restore_function(job: &mut Job<'_>, client: &mut Client, name: &str, lua: &[u8]) {
    let is_stored = client.merge_functions().is_ok_and(|all| all.iter().any(|(known, text)| known == name.as_bytes() && text == lua));
    let stored = if is_stored { Ok(()) } else { client.set_merge_function(name, Some(lua)).map_err(say) };
    match stored {
        Ok(()) => job.tally.merge_functions += 1,
        Err(why) => job.fail(&format!("the merge function {}", show(name.as_bytes())), why),
    }
}

/// A policy changes when a namespace is removed and made again. This removes the namespace of this name if it has another policy, and is
/// empty or `may_delete` says so. Only that removes a strict one, since replay may write to it at any time.
pub(crate) fn make_way(
    config: &ClientConfig,
    client: &mut Client,
    (name, policy): (&str, &str),
    may_delete: fn(&str) -> bool,
) -> Result<(), String> {
    let (strict, others) = Namespace::list(client)?;
    let Some(old) = strict.iter().chain(&others).find(|it| it.row.name == name) else { return Ok(()) };
    let has = old.policy.as_ref().map_or("newest", |it| &it.policy);
    if has != policy && (may_delete(has) || has != "strict" && plain::count_keys(config, &old.row, 1)? == 0) {
        client.namespace_remove(name).map_err(say)?;
    }
    Ok(())
}

/// Makes a namespace unless it is there. Errors: why its keys cannot be restored.
pub(super) fn make_namespace(
    client: &mut Client,
    name: &str,
    options: NamespaceOptions,
    policy: Option<&PolicyInfo>,
    ttl_covers_all: bool,
) -> Result<(), String> {
    if client.namespaces().map_err(say)?.iter().any(|row| row.name == name) {
        let policies = client.policies().map_err(say)?;
        let has = policies.iter().find(|found| found.namespace == name).map_or("newest", |found| &found.policy);
        let needs = policy.map_or(has, |policy| &policy.policy);
        return if has == needs { Ok(()) } else { Err(format!("it has the policy {has}, and its backup {}", show(needs.as_bytes()))) };
    }
    let made = match policy {
        // A strict namespace has as many replicas as the databases of its new cluster.
        Some(policy) if policy.policy == "strict" => {
            client.namespace_create_as(policy, NamespaceOptions { replicas: None, ..options }, ttl_covers_all)
        }
        Some(policy) => client.namespace_create_merging(policy, options),
        None => client.namespace_create_with(name, options).map(drop),
    };
    made.map_err(say)
}

/// Gives a namespace that was there before the options of its backup.
pub(super) fn restore_options(job: &mut Job<'_>, client: &mut Client, name: &str, options: NamespaceOptions) {
    let NamespaceOptions { default_ttl, durability, compression, levels, .. } = options;
    let wanted = (default_ttl, durability, compression, levels);
    let is_same =
        |row: &ringkv_client::NamespaceInfo| row.name == name && (row.default_ttl, row.durability, row.compression, row.levels) == wanted;
    if client.namespaces().is_ok_and(|rows| rows.iter().any(is_same)) {
        return;
    }
    let changes = NamespaceChanges { default_ttl: Some(default_ttl), durability: Some(durability), compression: Some(compression), levels };
    match client.namespace_alter_with(name, changes).map_err(say) {
        Ok(_) => job.tally.settings += 1,
        Err(why) => job.fail(&format!("the set of options of namespace {}", show(name.as_bytes())), why),
    }
}
