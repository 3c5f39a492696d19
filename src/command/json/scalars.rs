//! The JSON commands that change numbers, booleans and strings.

use super::super::db::{CommandError, Db, Done, damaged};
use super::replies::{put_number, wrong_kind};
use super::update::Update;
use crate::db::slices::each;
use ringkv_json::edit::Edit;
use ringkv_json::number::{Number, Operation};
use ringkv_json::parse::parse;
use ringkv_json::path::is_legacy;
use ringkv_json::text::{Kind, inside, unquoted};
use ringkv_json::{STRING_BYTES_MAX, STRING_TOO_LONG};
use ringkv_wire::resp::{Answer, Args};

/// The canonical text of an operand, or why it is not JSON. Redis reports that only if the path matches a value of the right kind.
fn operand(db: &mut Db<'_>, json: &[u8]) -> Result<ringkv_json::Result<Vec<u8>>, CommandError> {
    let (mut text, mut stopped) = (Vec::new(), Ok(()));
    let parsed = parse(json, &mut text, &mut |lookups| {
        stopped = db.work(lookups);
        Ok(stopped.clone()?)
    });
    stopped.map(|()| parsed.map(|_| text))
}

fn calculate(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, operation: Operation, event: &'static str) -> Done {
    let other = operand(db, &args[3])?.and_then(|text| Ok(Number::of(&text).ok_or("ERR bad input number")?));
    let update = Update { key: &args[1], path: &args[2], kind: Kind::Number, event };
    let (results, _) = update.run(db, |_, node| {
        let is_element = node.depth > 0 && node.name().is_empty();
        let result = node.number().ok_or_else(damaged)?.apply(operation, other.clone()?, is_element)?;
        Ok((Some(Edit::Replace(result.text().into())), result))
    })?;
    if out.is_resp3 {
        // RESP3 has a list for a legacy path, too.
        return Update { path: b"$", ..update }.answer(db, (results, ""), out, put_number);
    }
    if is_legacy(update.path) {
        return update
            .answer(db, (results, "ERR Path does not exist or does not contains a number"), out, |last, out| out.bulk(&last.text()));
    }
    let mut text = Vec::with_capacity(32);
    text.push(b'[');
    each(db, results, |result| {
        text.extend_from_slice(if text.len() > 1 { b"," } else { b"" });
        match result {
            Some(number) => number.put(&mut text),
            None => text.extend_from_slice(b"null"),
        }
    })?;
    text.push(b']');
    out.bulk(&text);
    Ok(())
}

pub(crate) fn numincrby(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    calculate(db, args, out, Operation::Add, "json.numincrby")
}

pub(crate) fn nummultby(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    calculate(db, args, out, Operation::Multiply, "json.nummultby")
}

pub(crate) fn numpowby(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    calculate(db, args, out, Operation::Power, "json.numpowby")
}

pub(crate) fn toggle(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let word = |is_true: bool| if is_true { &b"true"[..] } else { b"false" };
    let update = Update { key: &args[1], path: &args[2], kind: Kind::Boolean, event: "json.toggle" };
    let (results, _) = update.run(db, |_, node| {
        let is_true = node.text() != b"true";
        Ok((Some(Edit::Replace(word(is_true).into())), is_true))
    })?;
    update.answer(db, (results, "ERR Path does not exist or not a bool"), out, |is_true, out| match is_legacy(update.path) {
        true => out.bulk(word(is_true)),
        false => out.int(is_true.into()),
    })
}

pub(crate) fn strappend(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (path, json) = args.get(3).map_or((&b"."[..], &args[2]), |json| (&args[2], json));
    let more =
        operand(db, json)?.and_then(|text| if Kind::of(&text) == Kind::String { Ok(text) } else { Err(wrong_kind("string").into()) });
    let update = Update { key: &args[1], path, kind: Kind::String, event: "json.strappend" };
    let (results, _) = update.run(db, |reader, node| {
        let (old, more) = (inside(node.text()), inside(more.as_ref().map_err(Clone::clone)?));
        if old.len() + more.len() + 2 > STRING_BYTES_MAX {
            return Err(STRING_TOO_LONG.into());
        }
        reader.hold(old.len() + more.len())?;
        reader.report(old.len() + more.len())?;
        let new = [b"\"", old, more, b"\""].concat();
        let len = unquoted(&new).len();
        Ok((Some(Edit::Replace(new.into())), len))
    })?;
    update.answer(db, (results, "ERR Path does not exist or not a string"), out, |len, out| out.count(len))
}
