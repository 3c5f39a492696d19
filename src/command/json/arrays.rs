//! The JSON commands that change arrays.

use super::super::db::{CommandError, Db, Done};
use super::document::{Document, parse};
use super::replies::{Expander, FORMAT_IN_RESP2, Format, WRONG_FORMAT, wrong_arity};
use super::update::Update;
use crate::db::slices::each;
use ringkv_json::edit::{Edit, check_depth};
use ringkv_json::layout::Layout;
use ringkv_json::node::Node;
use ringkv_json::path::is_legacy;
use ringkv_json::text::Kind;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Answer, Args};

pub(super) const NO_ARRAY: &str = "ERR Path does not exist or not an array";

pub(super) fn index_of(text: &[u8]) -> Result<i64, CommandError> {
    Ok(parse_i64(text).ok_or("ERR Couldn't parse as integer")?)
}

/// The index of the element that is nearest to `index`, which may count from the end. It is 0 in an empty array.
pub(super) fn nearest(index: i64, len: i64) -> i64 {
    (if index < 0 { len + index } else { index.min(len - 1) }).max(0)
}

/// Inserts the JSON values from argument `first` on before an index, or at the end.
fn insert(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, (first, index): (usize, Option<i64>), event: &'static str) -> Done {
    let (values, mut array, mut depth) = (args.from(first), Vec::new(), 0);
    if values.is_empty() {
        return Err(wrong_arity(event));
    }
    for json in values.iter() {
        array.push(if array.is_empty() { b'[' } else { b',' });
        depth = depth.max(1 + parse(db, json, &mut array)?);
        db.work(1)?;
    }
    array.push(b']');
    let update = Update { key: &args[1], path: &args[2], kind: Kind::Array, event };
    let (results, _) = update.run(db, |reader, node| {
        let len = reader.count(node)? as i64;
        let index = index.map_or(len, |index| if index < 0 { len + index } else { index });
        if !(0..=len).contains(&index) {
            return Err("ERR index out of bounds".into());
        }
        check_depth(node, depth)?;
        Ok((Some(Edit::Insert(index as u64, &array)), len as usize + values.len()))
    })?;
    update.answer(db, (results, NO_ARRAY), out, |len, out| out.count(len))
}

pub(crate) fn arrappend(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    insert(db, args, out, (3, None), "json.arrappend")
}

pub(crate) fn arrinsert(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    insert(db, args, out, (4, Some(index_of(&args[3])?)), "json.arrinsert")
}

pub(crate) fn arrtrim(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (start, stop) = (index_of(&args[3])?, index_of(&args[4])?);
    let update = Update { key: &args[1], path: &args[2], kind: Kind::Array, event: "json.arrtrim" };
    let (results, _) = update.run(db, |reader, node| {
        let len = reader.count(node)? as i64;
        let (first, last) = (nearest(start, len), nearest(stop, len));
        if len == 0 || start >= len || first > last {
            return Ok((Some(Edit::Replace(b"[]".into())), 0));
        }
        Ok((Some(Edit::Keep(first as u64..last as u64 + 1)), last + 1 - first))
    })?;
    update.answer(db, (results, NO_ARRAY), out, |len, out| out.int(len))
}

pub(crate) fn arrpop(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let has_format = args.is(2, "format") && args.len() > 3;
    let (format, at) = if has_format { (Format::named(&args[3])?, 4) } else { (Format::Strings, 2) };
    // Redis takes an index that is no integer for the last one.
    let (path, index) = (args.get(at).unwrap_or(b"."), args.get(at + 1).and_then(parse_i64).unwrap_or(-1));
    match format {
        Format::String => return Err(WRONG_FORMAT.into()),
        _ if has_format && !out.is_resp3 => return Err(FORMAT_IN_RESP2.into()),
        Format::Expand | Format::Expand1 if is_legacy(path) => return Err("ERR Legacy paths are supported only with FORMAT STRINGS".into()),
        _ => {}
    }
    let update = Update { key: &args[1], path, kind: Kind::Array, event: "json.arrpop" };
    let (mut results, popped) = update.run(db, |reader, node| {
        let len = reader.count(node)? as i64;
        Ok(((len > 0).then(|| Edit::Pop(nearest(index, len) as u64)), None))
    })?;
    each(db, popped, |(number, text)| results[number] = Some(Some(text)))?;
    if format == Format::Strings {
        return update.answer(db, (results, NO_ARRAY), out, |text, out| out.bulk_or_null(text.as_deref()));
    }
    out.array(results.len());
    let mut expander = Expander { out, quota: db.quota(), format: Some(format), layout: Layout::default() };
    results.into_iter().try_for_each(|text| {
        let root = Node::root(text.flatten().unwrap_or_else(|| b"null".to_vec()));
        Document { root, trees: None, deadline_ms: 0 }.read(db, 0, |reader, root| expander.put(reader, root))
    })
}
