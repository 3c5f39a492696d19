//! Turns the flags of `ringkv namespace` into a request of the shell client.

use super::{Conflicts, Namespaces, NsVerb, Refusal, TargetFlags, Word};

pub(super) fn namespaces(verb: NsVerb, json: &mut bool) -> Result<(TargetFlags, Word), Refusal> {
    let (NsVerb::Create { name, max_size: Some(bytes), .. } | NsVerb::Alter { name, max_size: Some(bytes), .. }) = &verb else {
        return namespaces_without_size(verb, json);
    };
    let (name, bytes) = (name.clone(), *bytes);
    let (target, first) = match verb {
        NsVerb::Alter {
            ttl: None,
            replicas: None,
            redis_database: None,
            durability: None,
            compression: None,
            levels: None,
            target,
            ..
        } => (target, None),
        verb => namespaces_without_size(verb, json).map(|(target, word)| (target, Some(Box::new(word))))?,
    };
    Ok((target, Word::MaxSize { name, bytes, first }))
}

fn namespaces_without_size(verb: NsVerb, json: &mut bool) -> Result<(TargetFlags, Word), Refusal> {
    let (target, word) = match verb {
        NsVerb::Remove { yes: false, .. } => {
            return Err(Refusal::config("ns remove deletes all keys of the namespace for good; add --yes"));
        }
        NsVerb::Remove { name, target, .. } => (target, Namespaces::Remove { name }),
        NsVerb::Empty { yes: false, .. } => return Err(Refusal::config("ns empty deletes all keys of the namespace for good; add --yes")),
        NsVerb::Empty { name, target, .. } => (target, Namespaces::Empty { name }),
        NsVerb::Alter { name, replicas: Some(_), .. } if name.is_empty() || name.contains(char::is_whitespace) => {
            return Err(Refusal::config("the name of a namespace is one word"));
        }
        NsVerb::Alter { name, replicas: Some(replicas), target, .. } => {
            return Ok((target, Word::Cluster { words: format!("replicas {replicas} {name}") }));
        }
        NsVerb::List(target) => (target.split(json), Namespaces::List),
        NsVerb::Create { name, ttl, durability, compression, levels, replicas, on_conflict, strict, redis_database, target, .. } => {
            let namespace = Namespaces::Create { name, ttl, durability, compression, levels: levels.unwrap_or_default(), replicas };
            let Some(policy) = on_conflict.or(strict.then(|| "strict".to_owned())) else {
                return Ok((target, Word::Namespaces(namespace)));
            };
            return Ok((target, Word::Conflicts(Conflicts::Create { namespace, policy, redis_database })));
        }
        NsVerb::Alter { name, redis_database: Some(text), target, .. } => {
            let number = (text != "none").then(|| text.parse()).transpose();
            let number = number.map_err(|_| Refusal::config("redis-database is a number from 0 to 15, or none"))?;
            return Ok((target, Word::Conflicts(Conflicts::Database { name, number })));
        }
        NsVerb::Alter { ttl: None, durability: None, compression: None, levels: None, .. } => {
            return Err(Refusal::config(
                "ns alter changes nothing without --ttl, --replicas, --max-size, --durability, --compression or --default-level",
            ));
        }
        NsVerb::Alter { name, ttl, durability, compression, levels, target, .. } => {
            let (ttl, levels) = (ttl.map(|change| change.0), levels.unwrap_or_default());
            (target, Namespaces::Alter { name, ttl, durability, compression, levels })
        }
    };
    Ok((target, Word::Namespaces(word)))
}
