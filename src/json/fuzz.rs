//! Targets for a fuzzer. Each takes any bytes, and panics only if it finds a bug.

use super::Result;
use super::edit::{Change, Edit, rewrite};
use super::layout::Layout;
use super::node::{Node, Reader, Store};
use super::parse::parse;
use super::path::Path;

/// The store of a document without stubs. It adds up the work.
#[derive(Default)]
pub(crate) struct Inline(pub u64);

impl Store for Inline {
    fn work(&mut self, lookups: u32) -> Result<()> {
        self.0 += u64::from(lookups);
        Ok(())
    }

    fn count(&mut self, _: u64) -> Result<u64> {
        unreachable!("canonical text has no stubs")
    }

    fn member(&mut self, _: u64, _: &[u8]) -> Result<Option<(u64, Vec<u8>)>> {
        unreachable!("canonical text has no stubs")
    }

    fn element(&mut self, _: u64, _: u64) -> Result<Option<Vec<u8>>> {
        unreachable!("canonical text has no stubs")
    }

    fn walk(&mut self, _: u64, _: u64, _: &mut dyn FnMut(u64, &[u8]) -> bool) -> Result<()> {
        unreachable!("canonical text has no stubs")
    }
}

pub(crate) fn canonical(input: impl AsRef<[u8]>) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    parse(input.as_ref(), &mut out, &mut |_| Ok(())).map(|_| out)
}

/// The bytes are JSON. Its canonical text must come out again from itself, and from a layout of it.
pub fn text(bytes: &[u8]) {
    let Ok(text) = canonical(bytes) else { return };
    assert_eq!(canonical(&text).as_ref(), Ok(&text));
    let mut laid_out = Vec::new();
    let mut show = |part: &[u8]| {
        laid_out.extend_from_slice(part);
        Ok(())
    };
    assert_eq!(Layout { indent: b"\t", newline: b"\n", space: b" " }.apply(&text, &mut show, &mut |_| Ok(())), Ok(()));
    assert_eq!(canonical(laid_out), Ok(text));
}

/// The first line is a path, and the rest is a document. Each match must be canonical text, and so must the document without it.
pub fn path(bytes: &[u8]) {
    const CHECKED_MAX: usize = 16;
    let (path, document) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len()));
    let Ok(path) = Path::parse(path) else { return };
    let root = Node::root(canonical(document).unwrap_or_else(|_| br#"{"a":[1,2.5,"x",{"a":null}],"b":{"c":true}}"#.to_vec()));
    let found = Reader::new(&mut Inline::default(), root.text().len(), 1 << 20).select(&root, &path);
    for node in found.into_iter().flatten().filter(|node| node.depth > 0).take(CHECKED_MAX) {
        assert_eq!(canonical(node.text()).as_deref(), Ok(node.text()));
        let mut rest = Vec::new();
        rewrite(&[Change { node, edit: Edit::Remove, number: 0 }], &mut rest, &mut Vec::new());
        assert!(rest.len() < root.text().len() && canonical(&rest) == Ok(rest));
    }
}
