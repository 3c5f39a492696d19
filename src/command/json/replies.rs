//! JSON values as replies: as text, and as RESP arrays and maps.

use super::super::db::{CommandError, Db, Done};
use crate::db::quota::Quota;
use ringkv_json::Result;
use ringkv_json::layout::Layout;
use ringkv_json::node::{Children, Node, Reader};
use ringkv_json::number::Number;
use ringkv_json::text::{Kind, unquoted};
use ringkv_wire::resp::Answer;

pub(super) const NO_PATH: &str = "ERR Path does not exist";
pub(super) const WRONG_FORMAT: &str = "ERR wrong reply format";
pub(super) const FORMAT_IN_RESP2: &str = "ERR FORMAT argument is not supported on RESP2";

pub(super) fn wrong_kind(expected: &str) -> String {
    format!("WRONGTYPE wrong type of path value - expected {expected}")
}

pub(super) fn wrong_arity(command: &str) -> CommandError {
    format!("ERR wrong number of arguments for '{command}' command").into()
}

/// The option FORMAT of JSON.GET and JSON.ARRPOP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// One text with all values.
    String,
    /// A text for each value.
    Strings,
    /// Numbers, booleans and null as RESP3 values, and others as text.
    Expand1,
    /// RESP3 values throughout.
    Expand,
}

impl Format {
    pub(super) fn named(name: &[u8]) -> Result<Format> {
        Ok(match name {
            b"STRING" => Format::String,
            b"STRINGS" => Format::Strings,
            b"EXPAND1" => Format::Expand1,
            b"EXPAND" => Format::Expand,
            _ => return Err(WRONG_FORMAT.into()),
        })
    }
}

/// A text that is collected for a reply.
pub(super) struct Text<'q> {
    pub bytes: Vec<u8>,
    pub quota: &'q mut Quota,
}

impl Text<'_> {
    pub(super) fn put(&mut self, part: &[u8]) -> Result<()> {
        self.quota.value(part.len())?;
        self.bytes.extend_from_slice(part);
        Ok(())
    }

    /// Adds what a path has matched: the first value for a legacy path, or else an array of all.
    pub(super) fn put_matches(&mut self, reader: &mut Reader<'_>, nodes: &[Node], is_legacy: bool) -> Result<()> {
        if is_legacy {
            return reader.print(nodes.first().ok_or(NO_PATH)?, &mut |part| self.put(part));
        }
        self.put(b"[")?;
        for (at, node) in nodes.iter().enumerate() {
            self.put(if at > 0 { b"," } else { b"" })?;
            reader.print(node, &mut |part| self.put(part))?;
        }
        self.put(b"]")
    }
}

/// Answers a canonical text with a layout. `quota` has counted the canonical text.
pub(super) fn put_laid_out(
    text: &[u8],
    layout: Layout<'_>,
    quota: &mut Quota,
    work: ringkv_json::Work<'_>,
    out: &mut Answer<'_>,
) -> Result<()> {
    if layout.is_plain() {
        out.bulk(text);
        return Ok(());
    }
    let mut laid_out = Text { bytes: Vec::new(), quota };
    layout.apply(text, &mut |part| laid_out.put(part), work)?;
    out.bulk(&laid_out.bytes);
    Ok(())
}

/// Like `put_laid_out`, outside a `Reader`.
pub(super) fn answer_text(db: &mut Db<'_>, text: Text<'_>, layout: Layout<'_>, out: &mut Answer<'_>) -> Done {
    Ok(put_laid_out(&text.bytes, layout, text.quota, &mut |lookups| Ok(db.work(lookups)?), out)?)
}

pub(super) fn put_number(number: Number, out: &mut Answer<'_>) {
    match number.as_i64() {
        Some(integer) => out.int(integer),
        None => out.double(number.as_f64()),
    }
}

/// Writes values as RESP values.
pub(super) struct Expander<'e, 'o> {
    pub out: &'e mut Answer<'o>,
    pub quota: Quota,
    /// `None` is the form of JSON.RESP: an array or object is a RESP array that begins with `[` or `{`, and a boolean is a word.
    pub format: Option<Format>,
    pub layout: Layout<'e>,
}

impl Expander<'_, '_> {
    pub(super) fn put(&mut self, reader: &mut Reader<'_>, node: &Node) -> Result<()> {
        let (kind, is_true) = (node.kind(), node.text() == b"true");
        self.quota.answer(if kind.is_container() { 0 } else { node.text().len() })?;
        reader.report(node.text().len().max(32))?;
        match (kind, self.format) {
            (Kind::Null, _) => self.out.null(),
            (Kind::Boolean, None) => self.out.status(if is_true { "true" } else { "false" }),
            (Kind::Boolean, _) => self.out.out.extend_from_slice(if is_true { b"#t\r\n" } else { b"#f\r\n" }),
            (Kind::Number, _) => put_number(node.number().ok_or_else(super::super::db::damaged)?, self.out),
            (_, Some(Format::Expand1)) => {
                let mut text = Text { bytes: Vec::new(), quota: &mut self.quota };
                reader.print(node, &mut |part| text.put(part))?;
                let work = &mut |lookups| reader.report(lookups as usize * ringkv_json::BYTES_OF_LOOKUP);
                put_laid_out(&text.bytes, self.layout, text.quota, work, self.out)?;
            }
            (Kind::String, _) => self.out.bulk(&unquoted(node.text())),
            (Kind::Array | Kind::Object, _) => self.put_entries(reader, node)?,
        }
        Ok(())
    }

    fn put_entries(&mut self, reader: &mut Reader<'_>, node: &Node) -> Result<()> {
        let (is_object, count) = (node.kind() == Kind::Object, reader.count(node)? as usize);
        match (self.format, is_object) {
            (None, _) => {
                self.out.array(1 + if is_object { 2 * count } else { count });
                self.out.status(if is_object { "{" } else { "[" });
            }
            (_, true) => self.out.map(count),
            (_, false) => self.out.array(count),
        }
        let mut children = Children::of(node);
        while let Some(child) = children.read(reader)? {
            if is_object {
                self.quota.answer(child.name().len())?;
                self.out.bulk(&unquoted(child.name()));
            }
            self.put(reader, &child)?;
        }
        Ok(())
    }

    pub(super) fn put_all(&mut self, reader: &mut Reader<'_>, nodes: &[Node]) -> Result<()> {
        self.out.array(nodes.len());
        nodes.iter().try_for_each(|node| self.put(reader, node))
    }
}
