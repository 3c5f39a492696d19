//! Long strings and large JSON documents of a server that is copied once. A string is read range by range, and its zeros are not sent.

use super::json::{ROUNDED, has_long_number};
use super::plan::{self, Kind, PIECE_BYTES};
use super::rights::{FORBIDDEN, forbids};
use super::{Fate, Import, Item};
use ringkv_base::limits::STRING_BYTES_MAX;
use ringkv_command::migrate::piece::{self, ITEM_BYTES_MAX, slices};
use ringkv_wire::reply::{Batch, Reply};

/// The requests for the parts of a value of `len` bytes, each with the offset of its part. A document is one part.
fn requests(item: &Item, len: u64) -> impl Iterator<Item = (u64, Batch)> {
    (0..if item.kind == Kind::Json { 1 } else { len }).step_by(PIECE_BYTES).map(|offset| {
        let (mut batch, range) = (Batch::default(), [offset, offset + PIECE_BYTES as u64 - 1].map(|at| at.to_string()));
        match item.kind {
            Kind::Json => plan::read_whole(&mut batch, item.kind, &item.key),
            _ => batch.add(&[b"GETRANGE", &item.key, range[0].as_bytes(), range[1].as_bytes()]),
        }
        (offset, batch)
    })
}

impl Import<'_> {
    /// Copies a watched string or document to the temporary key.
    pub(super) fn copy_long_value(&mut self, item: &Item) -> Result<Fate, String> {
        let len = self.len_at_source(item)?;
        if len > STRING_BYTES_MAX as u64 {
            return Ok(Fate::Skipped(plan::too_long(item.kind, len)));
        }
        let mut piece = Vec::new();
        for (offset, request) in requests(item, len) {
            match (self.part(&request)?, item.kind) {
                (Reply::Bulk(text), Kind::Json) => {
                    if has_long_number(&text) {
                        self.tally.doubt(self.tally.database, &item.key, ROUNDED);
                    }
                    piece::Item::Json(&text).put(&mut piece);
                }
                (Reply::Bulk(part), _) => {
                    let length = (offset == 0).then_some((0, &[][..]));
                    for (offset, bytes) in length.into_iter().chain(slices(offset, &part)) {
                        piece::Item::Slice { len, offset, bytes }.put(&mut piece);
                    }
                }
                (reply, _) if forbids(&reply) => return Ok(Fate::Skipped(FORBIDDEN.to_owned())),
                (Reply::Long { len, .. }, _) => return Ok(Fate::Skipped(plan::too_long(item.kind, len))),
                (Reply::Error(why), _) => return Ok(Fate::Skipped(self.source.refused(&why))),
                _ => return Ok(Fate::Gone),
            }
            if let Some(why) = self.grow(&piece)? {
                return Ok(Fate::Skipped(why));
            }
            piece.clear();
        }
        // An empty string has no parts: it has changed since its length was read.
        Ok(if len == 0 { Fate::Changed } else { Fate::Copied })
    }

    /// Whether the node has the same string or document. Its length is the same.
    pub(super) fn is_same_long_value(&mut self, item: &Item) -> Result<bool, String> {
        self.node.bytes_max = ITEM_BYTES_MAX;
        for (_, request) in requests(item, self.len_at_source(item)?) {
            let there = self.part(&request)?;
            if !matches!(there, Reply::Bulk(_)) || self.node.ask(&request)? != [there] {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// 0: the key is gone, or has another type.
    fn len_at_source(&mut self, item: &Item) -> Result<u64, String> {
        Ok(if let Reply::Int(len @ 0..) = self.source.one(&[item.kind.length(), &item.key])? { len as u64 } else { 0 })
    }

    fn part(&mut self, request: &Batch) -> Result<Reply, String> {
        self.go_on()?;
        self.source.bytes_max = ITEM_BYTES_MAX;
        let mut replies = self.source.ask(request)?;
        if !replies.iter().any(forbids) {
            self.source.check(&replies)?;
        }
        Ok(replies.pop().unwrap_or(Reply::Null))
    }
}
