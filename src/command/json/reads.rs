//! The JSON commands that only read. For JSONPath they answer a list with an entry for each match. For a legacy path they answer about
//! the first match, and each command has its own answer if there is none.

use super::super::db::{CommandError, Db, Done};
use super::arrays::{NO_ARRAY, index_of, nearest};
use super::document::{Document, NO_KEY, OTHER_TYPE, TEXT_LAYOUT, parse, see};
use super::replies::{Expander, FORMAT_IN_RESP2, Format, NO_PATH, Text, WRONG_FORMAT, answer_text, wrong_arity, wrong_kind};
use crate::db::slices::each;
use ringkv_json::layout::Layout;
use ringkv_json::node::{Children, Node, Reader};
use ringkv_json::path::{Path, is_legacy};
use ringkv_json::text::{Kind, quoted, type_name, unquoted};
use ringkv_wire::number::put_i64;
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeSet;

const NO_OBJECT: &str = "ERR Path does not exist or not an object";

/// The path at an argument's place. It is the legacy root if the argument is missing.
pub(super) fn path_at(args: Args<'_>, at: usize) -> &[u8] {
    args.get(at).unwrap_or(b".")
}

/// Answers JSON.GET of all of a small document from where its head lies. Returns false if the document is large.
fn get_small(db: &mut Db<'_>, key: &[u8], is_legacy: bool, out: &mut Answer<'_>) -> Result<bool, CommandError> {
    let is_answered = see(db, key, |head, _| {
        let [TEXT_LAYOUT, text @ ..] = head else { return false };
        if is_legacy {
            out.bulk(text);
        } else {
            out.out.push(b'$');
            put_i64(out.out, text.len() as i64 + 2);
            [b"\r\n[", text, b"]\r\n"].iter().for_each(|part| out.out.extend_from_slice(part));
        }
        true
    })?;
    if is_answered.is_none() {
        out.null();
    }
    Ok(is_answered.unwrap_or(true))
}

/// The paths and options of JSON.GET, which may come in any order.
fn get_options<'a>(args: Args<'a>, is_resp3: bool) -> Result<(Vec<&'a [u8]>, Layout<'a>, Format), CommandError> {
    let (mut paths, mut layout, mut format) = (Vec::new(), Layout::default(), Format::String);
    let mut words = args.from(2).iter();
    while let Some(word) = words.next() {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let mut value = || words.next().ok_or_else(|| wrong_arity("json.get"));
        match word {
            _ if is("indent") => layout.indent = value()?,
            _ if is("newline") => layout.newline = value()?,
            _ if is("space") => layout.space = value()?,
            _ if is("noescape") => {}
            _ if is("format") && !is_resp3 && paths.is_empty() => return Err(FORMAT_IN_RESP2.into()),
            _ if is("format") => format = Some(Format::named(value()?)?).filter(|format| *format != Format::Strings).ok_or(WRONG_FORMAT)?,
            path => paths.push(path),
        }
    }
    if paths.is_empty() {
        paths.push(b".");
    }
    Ok((paths, layout, if is_resp3 { format } else { Format::String }))
}

/// The matches of one of several paths. Redis passes over one that it cannot read.
fn select_leniently(reader: &mut Reader<'_>, root: &Node, path: &[u8]) -> ringkv_json::Result<Option<Vec<Node>>> {
    reader.report(ringkv_json::BYTES_OF_LOOKUP + 16 * path.len())?;
    Path::parse(path).ok().map(|path| reader.select(root, &path)).transpose()
}

pub(crate) fn get(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let path = path_at(args, 2);
    if args.len() <= 3 && matches!(path, b"$" | b".") && get_small(db, &args[1], path == b".", out)? {
        return Ok(());
    }
    let (paths, layout, format) = get_options(args, out.is_resp3)?;
    let Some(mut document) = Document::open(db, &args[1])? else { return null(out) };
    let mut quota = db.quota();
    if format != Format::String {
        out.array(paths.len());
        let mut expander = Expander { out, quota, format: Some(format), layout };
        return document.read(db, args.bytes(), |reader, root| {
            paths.iter().try_for_each(|path| {
                let nodes = select_leniently(reader, root, path)?.unwrap_or_default();
                expander.put_all(reader, &nodes)
            })
        });
    }
    let (mut text, are_legacy) = (Text { bytes: Vec::new(), quota: &mut quota }, paths.iter().all(|path| is_legacy(path)));
    match paths[..] {
        [path] => document.select(db, path, |reader, nodes| text.put_matches(reader, &nodes, are_legacy))?,
        _ => document.read(db, args.bytes(), |reader, root| {
            let mut seen = BTreeSet::new();
            text.put(b"{")?;
            for path in paths {
                let Some(nodes) = select_leniently(reader, root, path)?.filter(|_| seen.insert(path)) else { continue };
                text.put(&[if seen.len() > 1 { &b","[..] } else { b"" }, &quoted(path), b":"].concat())?;
                text.put_matches(reader, &nodes, are_legacy)?;
            }
            text.put(b"}")
        })?,
    }
    answer_text(db, text, layout, out)
}

fn null(out: &mut Answer<'_>) -> Done {
    out.null();
    Ok(())
}

pub(crate) fn mget(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (keys, path) = (args.first(args.len() - 1).from(1), Path::parse(&args[args.len() - 1]).ok());
    db.want(keys.iter())?;
    out.array(keys.len());
    let mut quota = db.quota();
    for key in keys.iter() {
        let document = Document::open(db, key).or_else(|error| if error == OTHER_TYPE.into() { Ok(None) } else { Err(error) })?;
        let mut text = Text { bytes: Vec::new(), quota: &mut quota };
        if let (Some(mut document), Some(path)) = (document, &path) {
            document.read(db, 0, |reader, root| match reader.select(root, path)? {
                nodes if nodes.is_empty() && path.is_legacy => Ok(()),
                nodes => text.put_matches(reader, &nodes, path.is_legacy),
            })?;
        }
        out.bulk_or_null(Some(&text.bytes[..]).filter(|text| !text.is_empty()));
    }
    Ok(())
}

/// What a command that reads values of one kind answers in the other cases. `None` is the null reply, and a text is an error.
struct Otherwise<'a> {
    /// The key is missing: with JSONPath, and with a legacy path.
    no_key: (Option<&'a str>, Option<&'a str>),
    /// A legacy path has no match, or its first one is of another kind.
    no_match: Option<&'a str>,
    other_kind: fn() -> String,
}

type Show<'s> = &'s mut dyn FnMut(&mut Reader<'_>, &Node, &mut Answer<'_>) -> ringkv_json::Result<()>;

/// Answers with `show` for the matches of a kind, and null for the others.
fn each_of_kind(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, kind: Kind, otherwise: Otherwise<'static>, show: Show<'_>) -> Done {
    let (path, refuse) =
        (path_at(args, 2), |error: Option<&'static str>, out: &mut Answer<'_>| error.map_or_else(|| null(out), |it| Err(it.into())));
    let Some(mut document) = Document::open(db, &args[1])? else {
        return refuse(if is_legacy(path) { otherwise.no_key.1 } else { otherwise.no_key.0 }, out);
    };
    document.select(db, path, |reader, nodes| match nodes.first() {
        _ if !is_legacy(path) => {
            out.array(nodes.len());
            nodes.iter().try_for_each(|node| if node.kind() == kind { show(reader, node, out) } else { Ok(null(out)?) })
        }
        Some(node) if node.kind() == kind => show(reader, node, out),
        Some(_) => Err((otherwise.other_kind)().into()),
        None => Ok(refuse(otherwise.no_match, out)?),
    })
}

fn put_count(reader: &mut Reader<'_>, node: &Node, out: &mut Answer<'_>) -> ringkv_json::Result<()> {
    reader.count(node).map(|count| out.count(count as usize))
}

pub(crate) fn strlen(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let otherwise = Otherwise { no_key: (Some(NO_KEY), None), no_match: Some(NO_PATH), other_kind: || wrong_kind("string") };
    each_of_kind(db, args, out, Kind::String, otherwise, &mut |reader, node, out| {
        reader.pay(node.text().len()).map(|()| out.count(unquoted(node.text()).len()))
    })
}

pub(crate) fn arrlen(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let otherwise = Otherwise { no_key: (Some(NO_KEY), None), no_match: Some(NO_PATH), other_kind: || NO_ARRAY.to_owned() };
    each_of_kind(db, args, out, Kind::Array, otherwise, &mut put_count)
}

pub(crate) fn objlen(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let otherwise = Otherwise { no_key: (Some(NO_OBJECT), None), no_match: None, other_kind: || wrong_kind("object") };
    each_of_kind(db, args, out, Kind::Object, otherwise, &mut put_count)
}

pub(crate) fn objkeys(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let otherwise = Otherwise { no_key: (Some(NO_KEY), None), no_match: None, other_kind: || NO_OBJECT.to_owned() };
    let mut quota = db.quota();
    each_of_kind(db, args, out, Kind::Object, otherwise, &mut |reader, node, out| {
        out.array(reader.count(node)? as usize);
        let mut members = Children::of(node);
        while let Some(member) = members.read(reader)? {
            quota.answer(member.name().len())?;
            out.bulk(&unquoted(member.name()));
        }
        Ok(())
    })
}

pub(crate) fn arrindex(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let bound = |at| args.get(at).map_or(Ok(0), index_of);
    let (start, stop) = (bound(4)?, bound(5)?);
    if args.len() > 6 {
        return Err(wrong_arity("json.arrindex"));
    }
    let mut wanted = Vec::new();
    parse(db, &args[3], &mut wanted)?;
    let wanted = Node::root(wanted);
    let otherwise = Otherwise { no_key: (Some(NO_PATH), Some(NO_PATH)), no_match: Some(NO_PATH), other_kind: || wrong_kind("array") };
    each_of_kind(db, args, out, Kind::Array, otherwise, &mut |reader, array, out| {
        let len = reader.count(array)? as i64;
        let start = nearest(start, len);
        let stop = if stop > 0 { stop.min(len) } else { len + stop };
        let (mut elements, mut found) = (Children::skipping(reader, array, start as u64)?, -1);
        for index in start..stop {
            if elements.read(reader)?.map_or(Ok(false), |element| reader.are_equal(&element, &wanted, true))? {
                found = index;
                break;
            }
        }
        out.int(found);
        Ok(())
    })
}

pub(crate) fn type_of(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (document, path) = (Document::open(db, &args[1])?, path_at(args, 2));
    let is_unreadable = is_legacy(path) && Path::parse(path).is_err();
    let nodes = document.filter(|_| !is_unreadable).map(|mut document| document.select(db, path, |_, nodes| Ok(nodes))).transpose()?;
    if out.is_resp3 {
        out.array(1);
    }
    match nodes {
        Some(nodes) if !is_legacy(path) => {
            out.array(nodes.len());
            each(db, nodes, |node| out.bulk(type_name(node.text()).as_bytes()))?;
        }
        nodes => out.bulk_or_null(nodes.unwrap_or_default().first().map(|node| type_name(node.text()).as_bytes())),
    }
    Ok(())
}

pub(crate) fn resp(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let Some(mut document) = Document::open(db, &args[1])? else { return null(out) };
    let (path, mut expander) = (path_at(args, 2), Expander { out, quota: db.quota(), format: None, layout: Layout::default() });
    document.select(db, path, |reader, nodes| match is_legacy(path) {
        true => expander.put(reader, nodes.first().ok_or(NO_PATH)?),
        false => expander.put_all(reader, &nodes),
    })
}

/// JSON.DEBUG MEMORY answers the length of a value's text.
pub(crate) fn memory(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let key = args.get(2).filter(|_| args.is(1, "memory")).ok_or("ERR unknown subcommand - try `JSON.DEBUG HELP`")?;
    let path = path_at(args, 3);
    let Some(mut document) = Document::open(db, key)? else {
        if is_legacy(path) {
            out.count(0)
        } else {
            out.array(0)
        }
        return Ok(());
    };
    document.select(db, path, |reader, nodes| {
        if is_legacy(path) {
            return reader.measure(nodes.first().ok_or(NO_PATH)?).map(|bytes| out.count(bytes));
        }
        out.array(nodes.len());
        nodes.iter().try_for_each(|node| reader.measure(node).map(|bytes| out.count(bytes)))
    })
}
