//! The shell client's words about siblings, conflict policies and merge functions.

use super::{Failure, namespace_lines, say, value_of};
use ringkv_base::limits::MERGE_FUNCTION_BYTES_MAX;
use ringkv_client::{Client, Context, NamespaceOptions, PolicyInfo};
use ringkv_config::{Conflicts, MergeTest, Namespaces};
use ringkv_conflict::merge::{BUILT_IN, merge, try_laws};
use ringkv_io::host::read_text;

pub(super) fn run(client: &mut Client, word: &Conflicts) -> Result<String, Failure> {
    let name = match word {
        Conflicts::Siblings { key } => {
            let found = client.siblings(key).map_err(say)?;
            let line = |value: &Vec<u8>| match std::str::from_utf8(value) {
                Ok(text) if !text.contains(char::is_control) => text.to_owned(),
                _ => value.escape_ascii().to_string(),
            };
            return Ok(std::iter::once(found.context.0).chain(found.values.iter().map(line)).collect::<Vec<_>>().join("\n"));
        }
        Conflicts::Resolve { key, context, value, ttl } => {
            let done = match value {
                Some(value) => client.resolve(key, &Context(context.clone()), &value_of(value)?, *ttl),
                None => client.delete_read(key, &Context(context.clone())),
            };
            return done.map(|()| "OK".to_owned()).map_err(say);
        }
        Conflicts::Functions => {
            let stored = client.merge_functions().map_err(say)?.into_iter().map(|(name, _)| name.escape_ascii().to_string());
            return Ok(BUILT_IN.iter().map(|name| format!("{name} (built in)")).chain(stored).collect::<Vec<_>>().join("\n"));
        }
        Conflicts::Function { name, file } => {
            let lua = file.as_deref().map(|file| read_text(file, MERGE_FUNCTION_BYTES_MAX)).transpose()?;
            return client.set_merge_function(name, lua.as_deref().map(str::as_bytes)).map(|()| "OK".to_owned()).map_err(say);
        }
        Conflicts::Database { name, number } => client.set_redis_database(name, *number).map(|()| name),
        Conflicts::Create { namespace, policy, redis_database } => {
            let &Namespaces::Create { ref name, ttl, durability, compression, levels, replicas } = namespace else {
                return Err("only a new namespace gets a policy".to_owned());
            };
            let policy = PolicyInfo { namespace: name.clone(), policy: policy.clone(), redis_database: *redis_database };
            let options = NamespaceOptions { default_ttl: ttl.unwrap_or_default(), durability, compression, levels, replicas };
            client.namespace_create_merging(&policy, options).map(|()| name)
        }
    };
    let (name, mut rows) = (name.map_err(say)?, client.namespaces().map_err(say)?);
    rows.retain(|row| row.name == *name);
    namespace_lines(client, &rows)
}

/// `ringkv merge test`: a line for each law.
///
/// Errors: the function fails, or breaks a law that it needs.
pub fn test_merge(test: &MergeTest, print: &dyn Fn(&str)) -> Result<(), Failure> {
    let name = test.function.to_string_lossy();
    let lua = (!BUILT_IN.contains(&&*name)).then(|| read_text(&test.function, MERGE_FUNCTION_BYTES_MAX)).transpose()?;
    let examples: Vec<&[u8]> = test.examples.iter().map(String::as_bytes).collect();
    let verdicts = try_laws(&|values| merge(&name, lua.as_deref().map(str::as_bytes), b"example", values), &examples)?;
    for (law, broken) in &verdicts {
        print(&broken.as_ref().map_or(format!("{law}: yes"), |how| format!("{law}: no; {how}")));
    }
    match verdicts.iter().any(|(_, broken)| broken.is_some()) {
        true => Err("replicas will agree, but their value depends on when they hear of each other".to_owned()),
        false => Ok(()),
    }
}
