//! The common course of the commands that change each match of one kind, such as each number.

use super::super::db::{CommandError, Db, Done};
use super::batch::Batch;
use super::document::{Document, NO_KEY, notify};
use crate::db::slices::each;
use ringkv_json::edit::{Change, Edit, Popped};
use ringkv_json::node::{Node, Reader};
use ringkv_json::path::is_legacy;
use ringkv_json::text::Kind;
use ringkv_wire::resp::Answer;

pub(super) struct Update<'a> {
    pub key: &'a [u8],
    pub path: &'a [u8],
    /// The kind of the values that it changes.
    pub kind: Kind,
    /// The name of its keyspace notification.
    pub event: &'static str,
}

/// What a command does to a value, if anything, and its result for the reply.
pub(super) type Decided<'e, R> = ringkv_json::Result<(Option<Edit<'e>>, R)>;

impl Update<'_> {
    /// Asks `decide` about each match of the right kind, and then applies all edits. Returns a result for each of those matches, and `None`
    /// for the others. The texts of pops have the numbers of their matches.
    pub(super) fn run<'e, R>(
        &self,
        db: &mut Db<'_>,
        mut decide: impl FnMut(&mut Reader<'_>, &Node) -> Decided<'e, R>,
    ) -> Result<(Vec<Option<R>>, Popped), CommandError> {
        let mut document = Document::open(db, self.key)?.ok_or(NO_KEY)?;
        let (mut results, mut changes) = (Vec::new(), Vec::new());
        document.select(db, self.path, |reader, nodes| {
            for node in nodes {
                reader.report(ringkv_json::BYTES_OF_LOOKUP / 4)?;
                let decided = (node.kind() == self.kind).then(|| decide(reader, &node)).transpose()?;
                let (edit, result) = decided.unzip();
                changes.extend(edit.flatten().map(|edit| Change { node, edit, number: results.len() }));
                results.push(result);
            }
            Ok(())
        })?;
        let batch = Batch::new(db, &mut document, changes)?;
        let is_changed = !batch.is_empty();
        let popped = batch.apply(db, self.key, document)?;
        if is_changed {
            notify(db, self.event, self.key);
        }
        Ok((results, popped))
    }

    /// Answers all results for JSONPath. For a legacy path it answers the last one, or the error `none`.
    pub(super) fn answer<R>(
        &self,
        db: &mut Db<'_>,
        (results, none): (Vec<Option<R>>, &'static str),
        out: &mut Answer<'_>,
        put: impl Fn(R, &mut Answer<'_>),
    ) -> Done {
        if is_legacy(self.path) {
            return results.into_iter().flatten().last().map(|last| put(last, out)).ok_or(none.into());
        }
        out.array(results.len());
        each(db, results, |result| match result {
            Some(result) => put(result, out),
            None => out.null(),
        })
    }
}
