//! The functions that merge siblings, and the laws that such a function should keep.

use super::edit::Merger;
use super::item::number_of;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_wire::number::parse_f64;
use serde_json::Value;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// The names of the functions that every node has.
pub const BUILT_IN: [&str; 5] = ["max", "min", "longest", "union", "json"];

/// Merges values, the oldest first, with a built-in function, or with the Lua text that is stored under another name.
///
/// # Errors
/// A sentence: the values do not suit the function, or it failed or reached a bound.
pub fn merge(name: &str, stored: Option<&[u8]>, key: &[u8], values: &[&[u8]]) -> Result<Vec<u8>, String> {
    let merged = match (name, stored) {
        (_, Some(text)) => ringkv_script::merge::run(text, key, values)?,
        ("max", _) => extreme(values, Ordering::Greater)?,
        ("min", _) => extreme(values, Ordering::Less)?,
        ("longest", _) => values.iter().max_by_key(|value| (value.len(), **value)).map(|value| value.to_vec()).unwrap_or_default(),
        ("union", _) => union(values)?,
        ("json", _) => {
            let patched = values.iter().try_fold(None, |document, value| {
                json(value).map(|patch| Some(if let Some(document) = document { patched(document, patch) } else { patch }))
            });
            patched?.unwrap_or_default().to_string().into_bytes()
        }
        _ => return Err(format!("there is no merge function `{name}`")),
    };
    if merged.len() > CHUNK_BYTES { Err("the merged value is over 64 KiB".to_owned()) } else { Ok(merged) }
}

/// The highest or lowest number. Integers compare exactly, and two spellings of one number by their text.
fn extreme(values: &[&[u8]], wanted: Ordering) -> Result<Vec<u8>, String> {
    let mut best = None;
    for value in values {
        let text = value.trim_ascii();
        let number = parse_f64(text).filter(|number| !number.is_nan()).ok_or("a value is no number")?;
        let rank = (number, number_of(text).unwrap_or(number as i128), *value);
        if best.is_none_or(|best| rank.partial_cmp(&best) == Some(wanted)) {
            best = Some(rank);
        }
    }
    Ok(best.map(|(.., value)| value.to_vec()).unwrap_or_default())
}

fn json(value: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(value.strip_prefix("\u{feff}".as_bytes()).unwrap_or(value)).map_err(|why| format!("a value is no JSON: {why}"))
}

/// The elements of JSON arrays, each once, in the order of their texts.
fn union(values: &[&[u8]]) -> Result<Vec<u8>, String> {
    let mut all = BTreeSet::new();
    for value in values {
        all.extend(json(value)?.as_array().ok_or("a value is no JSON array")?.iter().map(Value::to_string));
    }
    Ok(format!("[{}]", all.into_iter().collect::<Vec<_>>().join(",")).into_bytes())
}

/// JSON Merge Patch, RFC 7396.
fn patched(document: Value, patch: Value) -> Value {
    let Value::Object(changes) = patch else { return patch };
    let mut fields = if let Value::Object(fields) = document { fields } else { serde_json::Map::new() };
    for (name, change) in changes {
        let old = fields.remove(&name).unwrap_or_default();
        if !change.is_null() {
            fields.insert(name, patched(old, change));
        }
    }
    Value::Object(fields)
}

/// A law, and the first examples that break it.
type Verdict = (&'static str, Option<String>);

/// Tries a function on all pairs and triples of examples. Replicas merge in any grouping, and may merge a value again.
///
/// # Errors
/// The function failed on some examples.
pub fn try_laws(merge: Merger<'_>, examples: &[&[u8]]) -> Result<[Verdict; 3], String> {
    let shown = |value: &[u8]| String::from_utf8_lossy(value).replace(char::is_control, " ");
    let list = |values: &[&[u8]]| values.iter().map(|value| shown(value)).collect::<Vec<_>>().join(" and ");
    let merge = |values: &[&[u8]]| merge(values).map_err(|why| format!("{} cannot be merged: {why}", list(values)));
    let mut verdicts: [Verdict; 3] = [("commutative", None), ("idempotent", None), ("associative", None)];
    let mut judge = |law: usize, values: &[&[u8]], one: &[u8], other: Vec<u8>, how: &str| {
        if one != other {
            verdicts[law].1.get_or_insert_with(|| format!("{} give {}, but {} {how}", list(values), shown(one), shown(&other)));
        }
    };
    for (a, b) in examples.iter().flat_map(|a| examples.iter().map(move |b| (*a, *b))) {
        let both = merge(&[a, b])?;
        judge(0, &[a, b], &both, merge(&[b, a])?, "in the other order");
        judge(1, &[a, b], &both, merge(&[&both, b])?, "when the second comes again");
        for c in examples {
            let all = merge(&[a, b, c])?;
            judge(2, &[a, b, c], &all, merge(&[&both, c])?, "when the first two are merged first");
            judge(2, &[a, b, c], &all, merge(&[a, &merge(&[b, c])?])?, "when the last two are merged first");
        }
    }
    Ok(verdicts)
}
