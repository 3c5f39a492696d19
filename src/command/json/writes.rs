//! The JSON commands that set, merge and delete values.

use super::super::db::{CommandError, Db, Done, SYNTAX};
use super::batch::Batch;
use super::document::{Document, NO_KEY, Old, TEXT_LAYOUT, notify, parse, store, text_head};
use super::reads::path_at;
use super::replies::wrong_arity;
use crate::db::slices::each;
use ringkv_json::edit::{Change, Edit, check_depth, merge as plan_merge, plan};
use ringkv_json::node::{Node, Reader};
use ringkv_json::number::Number;
use ringkv_json::path::{Ending, Path};
use ringkv_json::text::{Kind, entries};
use ringkv_json::{BYTES_OF_LOOKUP, NAME_BYTES_MAX, NAME_TOO_LONG};
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeSet;

const NOT_AT_ROOT: &str = "ERR new objects must be created at the root";
const NOT_STATIC: &str = "ERR wrong static path";
const OUT_OF_RANGE: &str = "ERR array index out of range";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Always,
    IfMissing,
    IfThere,
}

/// A client's JSON as canonical text, and how deeply it nests.
struct Value {
    text: Vec<u8>,
    depth: usize,
}

impl Value {
    fn parse(db: &mut Db<'_>, json: &[u8]) -> Result<Value, CommandError> {
        let mut text = Vec::new();
        parse(db, json, &mut text).map(|depth| Value { text, depth })
    }
}

fn is_root(path: &[u8]) -> bool {
    matches!(path, b"$" | b".")
}

fn check_format(name: &[u8]) -> Done {
    match name {
        b"JSON" | b"STRING" => Ok(()),
        b"BSON" => Err("ERR FORMAT BSON is not supported".into()),
        _ => Err("ERR wrong format".into()),
    }
}

/// The condition of JSON.SET, and the largest number that its option FPHA allows.
fn set_options(args: Args<'_>) -> Result<(Condition, Option<f64>), CommandError> {
    let (mut condition, mut float_max, mut words) = (Condition::Always, None, args.from(4).iter());
    while let Some(word) = words.next() {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let mut value = || words.next().ok_or_else(|| wrong_arity("json.set"));
        match condition {
            Condition::Always if is("nx") => condition = Condition::IfMissing,
            Condition::Always if is("xx") => condition = Condition::IfThere,
            _ if is("format") => check_format(value()?)?,
            _ if is("fpha") => {
                let (name, types) = (value()?, [("FP16", 65_504.0), ("BF16", 3.39e38), ("FP32", f32::MAX.into()), ("FP64", f64::MAX)]);
                let found = types.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
                float_max = Some(found.ok_or("ERR invalid FPHA type")?.1);
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok((condition, float_max))
}

/// Refuses a value in which an array of numbers has a double beyond `max`. FPHA has no other effect: numbers keep their precision.
fn check_floats(db: &mut Db<'_>, value: &[u8], max: f64) -> Done {
    let (mut are_numbers, mut is_beyond) = (Kind::of(value) == Kind::Array, false);
    for entry in entries(value, 0) {
        db.work(1 + (entry.value().len() / BYTES_OF_LOOKUP) as u32)?;
        match Number::of(&value[entry.value()]) {
            Some(number) => is_beyond |= matches!(number, Number::Float(float) if float.abs() > max),
            None => are_numbers = check_floats(db, &value[entry.value()], max).map(|()| false)?,
        }
    }
    if are_numbers && is_beyond { Err("ERR value out of range for the FPHA type".into()) } else { Ok(()) }
}

/// Plans the new member that a path without matches names, if its object exists.
fn plan_member(
    reader: &mut Reader<'_>,
    root: &Node,
    path: &Path,
    (text, depth): (&[u8], usize),
) -> ringkv_json::Result<Vec<Change<'static>>> {
    let name = match path.ending() {
        Ending::Member(name) if name.len() > NAME_BYTES_MAX => return Err(NAME_TOO_LONG.into()),
        Ending::Member(name) => name,
        Ending::Element => return Err(OUT_OF_RANGE.into()),
        Ending::Open => return Err(NOT_STATIC.into()),
    };
    let mut changes = Vec::new();
    if let Some(object) = reader.select_parents(root, path)?.pop().filter(|parent| parent.kind() == Kind::Object) {
        check_depth(&object, 1 + depth)?;
        plan(&mut changes, object, Edit::Add([b"{", name, b":", text, b"}"].concat().into()));
    }
    Ok(changes)
}

/// Plans JSON.SET below the root.
fn plan_set<'v>(
    db: &mut Db<'_>,
    document: &mut Document,
    path: &[u8],
    value: &'v Value,
    when: Condition,
) -> Result<Batch<'v>, CommandError> {
    let path = Path::parse(path)?;
    let changes = document.read(db, 0, |reader, root| {
        if when == Condition::IfMissing && path.ending() == Ending::Open {
            return Err(NOT_STATIC.into());
        }
        let (nodes, mut changes) = (reader.select(root, &path)?, Vec::new());
        if nodes.is_empty() && when != Condition::IfThere {
            return plan_member(reader, root, &path, (&value.text, value.depth));
        }
        for node in nodes.into_iter().filter(|_| when != Condition::IfMissing) {
            check_depth(&node, value.depth)?;
            plan(&mut changes, node, Edit::Replace(value.text.as_slice().into()));
        }
        Ok(changes)
    })?;
    Batch::new(db, document, changes)
}

/// Applies a batch, and notifies of it. Returns false if it is empty.
fn finish(db: &mut Db<'_>, key: &[u8], document: Document, batch: Batch<'_>, event: &'static str) -> Result<bool, CommandError> {
    if batch.is_empty() {
        return Ok(false);
    }
    batch.apply(db, key, document)?;
    notify(db, event, key);
    Ok(true)
}

fn ok_or_null(is_ok: bool, out: &mut Answer<'_>) {
    if is_ok { out.ok() } else { out.null() }
}

pub(crate) fn set(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, path, (condition, float_max)) = (&args[1], &args[2], set_options(args)?);
    let check = |db: &mut Db<'_>, text: &[u8]| float_max.map_or(Ok(()), |max| check_floats(db, text, max));
    if is_root(path) {
        let (old, head) = (Old::of(db, key)?, text_head(db, &args[3])?);
        check(db, &head[1..])?;
        let is_allowed = condition != if old.is_some() { Condition::IfMissing } else { Condition::IfThere };
        if is_allowed {
            store(db, key, old, head)?;
            notify(db, "json.set", key);
        }
        ok_or_null(is_allowed, out);
        return Ok(());
    }
    let (document, value) = (Document::open(db, key)?, Value::parse(db, &args[3])?);
    check(db, &value.text)?;
    let is_set = match document {
        Some(mut document) => {
            let batch = plan_set(db, &mut document, path, &value, condition)?;
            finish(db, key, document, batch, "json.set")?
        }
        None if condition == Condition::IfThere => false,
        None => return Err(NOT_AT_ROOT.into()),
    };
    ok_or_null(is_set, out);
    Ok(())
}

/// All triples are checked against the documents as they are before the command. Then they are applied in their order.
pub(crate) fn mset(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() % 3 != 1 {
        return Err(wrong_arity("json.mset"));
    }
    let triples = || (1..args.len()).step_by(3).map(|at| (&args[at], &args[at + 1], &args[at + 2]));
    db.want(triples().map(|(key, ..)| key))?;
    let (mut values, mut quota) = (Vec::new(), db.quota());
    for (key, path, json) in triples() {
        // A key of another type fails the whole command.
        Old::of(db, key)?;
        let value = Value::parse(db, json)?;
        quota.hold(value.text.len())?;
        if !is_root(path) {
            let mut document = Document::open(db, key)?.ok_or(NOT_AT_ROOT)?;
            plan_set(db, &mut document, path, &value, Condition::Always)?;
        }
        values.push(value);
    }
    let mut changed = BTreeSet::new();
    for ((key, path, _), value) in triples().zip(values) {
        let is_repeated = !changed.insert(key);
        if is_root(path) {
            let old = Old::of(db, key)?;
            store(db, key, old, [&[TEXT_LAYOUT][..], &value.text].concat())?;
            notify(db, "json.mset", key);
            continue;
        }
        let mut document = Document::open(db, key)?.ok_or(NOT_AT_ROOT)?;
        match plan_set(db, &mut document, path, &value, Condition::Always) {
            // An earlier triple has removed what the path matched.
            Err(CommandError::Reply(error)) if is_repeated && [NOT_STATIC, OUT_OF_RANGE].contains(&&*error) => {}
            batch => _ = finish(db, key, document, batch?, "json.mset")?,
        }
    }
    out.ok();
    Ok(())
}

pub(crate) fn merge(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    for at in (4..args.len()).step_by(2) {
        if !args.is(at, "format") {
            return Err(SYNTAX.into());
        }
        check_format(args.get(at + 1).ok_or_else(|| wrong_arity("json.merge"))?)?;
    }
    let key = &args[1];
    let Some(mut document) = Document::open(db, key)? else {
        let head = text_head(db, &args[3])?;
        store(db, key, None, is_root(&args[2]).then_some(head).ok_or(NOT_AT_ROOT)?)?;
        notify(db, "json.merge", key);
        out.ok();
        return Ok(());
    };
    let (Value { text, depth }, path) = (Value::parse(db, &args[3])?, Path::parse(&args[2])?);
    let patch = Node::root(text);
    let (changes, is_matched) = document.read(db, patch.text().len(), |reader, root| {
        let (targets, mut changes) = (reader.select(root, &path)?, Vec::new());
        if targets.is_empty() {
            return Ok((plan_member(reader, root, &path, (patch.text(), depth))?, false));
        }
        for target in targets {
            check_depth(&target, depth)?;
            plan_merge(reader, target, &patch, &mut changes)?;
        }
        Ok((changes, true))
    })?;
    let batch = Batch::new(db, &mut document, changes)?;
    ok_or_null(finish(db, key, document, batch, "json.merge")? || is_matched, out);
    Ok(())
}

/// JSON.DEL and JSON.FORGET. As in Redis, the key goes with the last entry of its root.
pub(crate) fn del(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, path) = (&args[1], path_at(args, 2));
    let Some(mut document) = Document::open(db, key)? else {
        out.count(0);
        return Ok(());
    };
    let (nodes, mut changes) = (document.select(db, path, |_, nodes| Ok(nodes))?, Vec::new());
    each(db, nodes, |node| plan(&mut changes, node, Edit::Remove))?;
    let batch = Batch::new(db, &mut document, changes)?;
    out.count(batch.len());
    let of_root = batch.len_at_depth(1) as u64;
    if is_root(path) || of_root > 0 && of_root == document.read(db, 0, |reader, root| reader.count(root))? {
        db.remove(key)?;
        notify(db, "json.del", key);
        return Ok(());
    }
    finish(db, key, document, batch, "json.del").map(drop)
}

pub(crate) fn clear(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 3 {
        return Err(wrong_arity("json.clear"));
    }
    let mut document = Document::open(db, &args[1])?.ok_or(NO_KEY)?;
    let changes = document.select(db, path_at(args, 2), |reader, nodes| {
        let mut changes = Vec::new();
        for node in nodes {
            reader.report(32)?;
            let empty: &[u8] = match node.kind() {
                Kind::Array if reader.count(&node)? > 0 => b"[]",
                Kind::Object if reader.count(&node)? > 0 => b"{}",
                Kind::Number if node.number().is_some_and(|number| number.as_f64() != 0.0) => b"0",
                _ => continue,
            };
            plan(&mut changes, node, Edit::Replace(empty.into()));
        }
        Ok(changes)
    })?;
    let batch = Batch::new(db, &mut document, changes)?;
    out.count(batch.len());
    finish(db, &args[1], document, batch, "json.clear").map(drop)
}
