//! `--json` of the commands whose replies have fields. Scripts rely on these names: add new ones, and change none.

use ringkv_client::{Client, ClientError, NamespaceInfo};
use ringkv_conflict::merge::BUILT_IN;
use ringkv_wire::command::Compression;
use serde_json::{Value, json};

pub(super) fn namespaces(client: &mut Client) -> Result<Value, ClientError> {
    let (policies, covering, max_sizes) = (client.policies()?, client.ttl_covers_all()?, client.max_sizes()?);
    let namespace = |row: &NamespaceInfo| {
        let policy = policies.iter().find(|policy| policy.namespace == row.name);
        let is_strict = policy.is_some_and(|policy| policy.is_strict());
        json!({
            "name": row.name,
            "id": row.id,
            "default_ttl_ms": (!row.default_ttl.is_zero()).then_some(row.default_ttl.as_millis() as u64),
            "durability": row.durability.to_string(),
            "compression": match row.compression {
                Compression::None => "none",
                Compression::Lz4 => "lz4",
            },
            "level": row.levels.to_string(),
            "replicas": row.replicas,
            "strict": is_strict,
            "ttl_covers": if is_strict && !covering.contains(&row.name) { "puts" } else { "all" },
            "on_conflict": (!is_strict).then(|| policy.map_or("newest", |policy| &policy.policy)),
            "redis_database": policy.and_then(|policy| policy.redis_database),
            "max_size_bytes": max_sizes.get(&row.name),
        })
    };
    Ok(json!({ "namespaces": Value::from_iter(client.namespaces()?.iter().map(namespace)) }))
}

pub(super) fn merge_functions(client: &mut Client) -> Result<Value, ClientError> {
    let built_in = BUILT_IN.iter().map(|name| json!({ "name": name, "built_in": true }));
    let stored =
        client.merge_functions()?.into_iter().map(|(name, _)| json!({ "name": String::from_utf8_lossy(&name), "built_in": false }));
    Ok(json!({ "functions": Value::from_iter(built_in.chain(stored)) }))
}

/// The values of the lines `name:value` with this name. A name may have a number behind it, as in `core 3:`.
fn fields<'a>(text: &'a str, wanted: &'a str) -> impl Iterator<Item = (Option<u64>, &'a str)> {
    text.lines().filter_map(move |line| {
        let (name, value) = line.split_once(':')?;
        let (name, id) = name.split_once(' ').unwrap_or((name, ""));
        (name == wanted).then(|| (id.parse().ok(), value.trim()))
    })
}

fn values<'a>(text: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    fields(text, name).map(|(_, value)| value)
}

/// From the reply to `DATABASE SHOW`.
pub(super) fn databases(text: &str) -> Value {
    let count = |value: &str| value.split(' ').next()?.parse::<u64>().ok();
    let partition = |(id, keys): (Option<u64>, &str)| json!({ "id": id, "keys": count(keys) });
    // The node escapes quotes within a prefix.
    let rule = |value: &str| json!({ "kind": value.split(' ').next(), "prefix": value.split('\'').nth(1) });
    let crossing = |value: &str| json!({ "commands": count(value), "prefix": value.split('\'').nth(1) });
    let database = |text: &str| {
        json!({
            "database": values(text, "database").find_map(count),
            "state": values(text, "state").next(),
            "progress_percent": values(text, "progress").find_map(|percent| percent.parse::<f64>().ok()),
            "trouble": values(text, "trouble").next(),
            "partitions": Value::from_iter(fields(text, "partition").chain(fields(text, "core")).map(partition)),
            "rules": Value::from_iter(values(text, "rule").map(rule)),
            "crossings": Value::from_iter(values(text, "crossing").map(crossing)),
            "suggestions": Value::from_iter(values(text, "suggestion")),
        })
    };
    json!({ "databases": Value::from_iter(text.split_terminator("\n\n").map(database)) })
}

/// From the lines of `ringkv snapshot`.
pub(super) fn snapshot(text: &str) -> Value {
    let folders = fields(text, "node").chain(fields(text, "folder")).map(|(node, path)| json!({ "node": node, "path": path }));
    json!({
        "snapshot": values(text, "snapshot").next(),
        "folders": Value::from_iter(folders),
        "removed": Value::from_iter(values(text, "removed")),
        "notes": Value::from_iter(values(text, "note")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_have_numbers_and_lists() {
        let text = "database: 0\nstate: moving\nprogress: 12.5\npartition 0: 7 keys\npartition 300: no answer\nrule: together 'a:b'\n\
                    crossing: 9 commands on ''\n\ndatabase: 3\nstate: gathered\ncore 1: 0 keys\n";
        let shown = &databases(text)["databases"];
        let first = json!({
            "database": 0, "state": "moving", "progress_percent": 12.5, "trouble": null, "suggestions": [],
            "partitions": [{ "id": 0, "keys": 7 }, { "id": 300, "keys": null }],
            "rules": [{ "kind": "together", "prefix": "a:b" }],
            "crossings": [{ "commands": 9, "prefix": "" }],
        });
        assert_eq!((&shown[0], &shown[1]["partitions"], &shown[2]), (&first, &json!([{ "id": 1, "keys": 0 }]), &Value::Null));
    }
}
