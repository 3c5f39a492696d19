//! Small keys, many at a time: read in one transaction, compared with what the node has, and written in one step each.

use super::json::{ROUNDED, has_long_number};
use super::plan::{self, Kind};
use super::rights::{FORBIDDEN, forbids};
use super::{Fate, Import, Item};
use ringkv_base::limits::VALUE_BYTES_MAX;
use ringkv_command::migrate::piece::ITEM_BYTES_MAX;
use ringkv_command::rdb::{Plain, decode};
use ringkv_wire::reply::{Batch, Reply};
use std::collections::HashMap;

/// How far two deadlines may lie apart that were computed from a time to live.
const DEADLINE_SLACK_MS: u64 = 100;

/// A key as the source has it.
struct Found {
    item: Item,
    words: plan::Words,
    /// Of fields of a hash.
    times: plan::Times,
    /// 0: never.
    deadline_ms: u64,
}

/// The words of a hash as DUMP gives it, and when its fields expire; none: it has a form that is not known here.
fn dumped(payload: &[u8]) -> Option<(Reply, plan::Times)> {
    let Ok(Plain::Hash(fields)) = decode(payload) else { return None };
    let times = plan::times_of(fields.iter().map(|(field, _, at_ms)| (field.clone(), *at_ms)));
    Some((fields.into_iter().flat_map(|(field, value, _)| [Reply::Bulk(field), Reply::Bulk(value)]).collect(), times))
}

/// Whether a node's fields expire when these do, as it answered to `ask_times`.
fn are_same_times(words: &[Vec<u8>], times: &plan::Times, reply: &Reply) -> bool {
    let wanted: HashMap<&[u8], u64> = times.iter().flat_map(|(at_ms, fields)| fields.iter().map(|field| (&field[..], *at_ms))).collect();
    let wanted = words.iter().step_by(2).map(|field| Some(wanted.get(&field[..]).copied().unwrap_or(0)));
    plan::told_times(words, reply).is_ok_and(|told| told.into_iter().eq(wanted))
}

impl Import<'_> {
    /// Copies small keys; those that changed meanwhile go to `again`.
    pub(super) fn copy_group(&mut self, items: Vec<Item>, again: &mut Vec<Vec<u8>>) -> Result<(), String> {
        self.go_on()?;
        let mut found = self.read_group(items, again)?;
        let mut questions = Batch::default();
        let there = |found: &&Found| found.item.is_there;
        for Found { item, words, .. } in found.iter().filter(there) {
            self.ask_size(&mut questions, item);
            plan::compare(&mut questions, item.kind, &item.key, 0, words);
            if item.kind == Kind::Hash {
                plan::ask_times(&mut questions, &item.key, words);
            }
        }
        self.node.bytes_max = VALUE_BYTES_MAX;
        let answers = self.node.ask(&questions)?;
        let mut answers = answers.iter();
        let mut is_same = |found: &Found| {
            let (Some(deadline), Some(len), Some(elements)) = (answers.next(), answers.next(), answers.next()) else { return false };
            let times = if found.item.kind == Kind::Hash { answers.next() } else { None };
            times.is_none_or(|told| are_same_times(&found.words, &found.times, told))
                && self.is_same_deadline(deadline, found.deadline_ms)
                && self.is_same_len(&found.item, found.words.len(), len)
                && plan::is_same(found.item.kind, &found.words, elements)
        };
        let before = found.len();
        found.retain(|found| !(found.item.is_there && is_same(found)));
        self.tally.same += (before - found.len()) as u64;
        self.write_group(found)
    }

    /// Asks for value and deadline of each key.
    fn questions(&self, items: &[Item]) -> Batch {
        let mut batch = Batch::default();
        // A transaction of a Redis Cluster has keys of one slot only.
        for some in items.chunks(if self.is_of_cluster { 1 } else { items.len().max(1) }) {
            batch.add(&[b"MULTI"]);
            batch.add(&[b"TIME"]);
            for item in some {
                if item.kind == Kind::Hash && self.has_field_times {
                    // Value and deadlines of fields belong together.
                    batch.add(&[b"DUMP", &item.key]);
                } else {
                    plan::read_whole(&mut batch, item.kind, &item.key);
                }
                self.ask_deadline(&mut batch, &item.key);
            }
            batch.add(&[b"EXEC"]);
        }
        batch
    }

    /// Reads value and deadline of each key in one transaction, so that they belong together.
    fn read_group(&mut self, items: Vec<Item>, again: &mut Vec<Vec<u8>>) -> Result<Vec<Found>, String> {
        let batch = self.questions(&items);
        self.source.bytes_max = ITEM_BYTES_MAX;
        let (replies, mut values) = (self.source.ask(&batch)?, Vec::new());
        if replies.iter().any(forbids) {
            return self.read_alone(items, again);
        }
        for reply in replies {
            match reply {
                // It was queued.
                Reply::Status(_) => {}
                Reply::Array(replies) => {
                    let mut replies = replies.into_iter();
                    let now_ms = wall_ms(&replies.next().unwrap_or(Reply::Null));
                    while let (Some(value), Some(deadline)) = (replies.next(), replies.next()) {
                        values.push((value, self.deadline_ms(&deadline, now_ms)));
                    }
                }
                Reply::Error(why) => return Err(self.source.refused(&why)),
                _ => return Err("the source gave no sense".to_owned()),
            }
        }
        if values.len() != items.len() {
            return Err("the source gave no sense".to_owned());
        }
        let mut found = Vec::new();
        for (item, (value, deadline_ms)) in items.into_iter().zip(values) {
            self.source.check(std::slice::from_ref(&value))?;
            if matches!(&value, Reply::Bulk(text) if item.kind == Kind::Json && has_long_number(text)) {
                self.tally.doubt(self.tally.database, &item.key, ROUNDED);
            }
            let mut times = plan::Times::new();
            let value = match value {
                Reply::Bulk(payload) if item.kind == Kind::Hash => match dumped(&payload) {
                    Some((value, told)) => {
                        times = told;
                        value
                    }
                    None => {
                        let fate = self.copy_large(&item)?;
                        self.settle(item, fate, again);
                        continue;
                    }
                },
                value => value,
            };
            let fate = match (deadline_ms, value) {
                (None, _) | (_, Reply::Null) => Fate::Gone,
                // It has another type now, or has grown.
                (_, Reply::Error(_) | Reply::Long { .. }) => Fate::Changed,
                (Some(deadline_ms), value) => match plan::elements(item.kind, value) {
                    Ok(words) if words.iter().map(Vec::len).sum::<usize>() > VALUE_BYTES_MAX => self.copy_large(&item)?,
                    Ok(words) if item.kind == Kind::String || plan::cut(item.kind, &words).len() == 1 => {
                        found.push(Found { item, words, times, deadline_ms });
                        continue;
                    }
                    // It is empty, which means gone, or has grown.
                    Ok(words) if words.is_empty() => Fate::Gone,
                    Ok(_) => self.copy_large(&item)?,
                    Err(why) => Fate::Skipped(why),
                },
            };
            self.settle(item, fate, again);
        }
        Ok(found)
    }

    /// The user may not read one of these keys. Each is read by itself, so that the others are copied.
    fn read_alone(&mut self, items: Vec<Item>, again: &mut Vec<Vec<u8>>) -> Result<Vec<Found>, String> {
        if let [item] = &items[..] {
            self.tally.skip(&item.key, FORBIDDEN);
            return Ok(Vec::new());
        }
        let mut found = Vec::new();
        for item in items {
            found.extend(self.read_group(vec![item], again)?);
        }
        Ok(found)
    }

    fn write_group(&mut self, found: Vec<Found>) -> Result<(), String> {
        let mut batch = Batch::default();
        for Found { item, words, times, deadline_ms } in &found {
            plan::write_whole(&mut batch, item.kind, &item.key, (words, times), *deadline_ms);
        }
        let replies = self.node.ask(&batch)?;
        let mut rest = &replies[..];
        for Found { item, times, deadline_ms, .. } in found {
            let (mine, others) = rest.split_at(plan::replies_of_write(item.kind, &times, deadline_ms).min(rest.len()));
            rest = others;
            match self.node.refusal(mine)? {
                Some(why) => self.tally.skip(&item.key, &why),
                None => self.tally.copied(item.kind),
            }
        }
        Ok(())
    }

    /// Asks for deadline and length of a key.
    pub(super) fn ask_size(&self, batch: &mut Batch, item: &Item) {
        batch.add(&[b"PEXPIRETIME", &item.key]);
        batch.add(&[item.kind.length(), &item.key]);
    }

    /// Asks the source for a key's deadline.
    pub(super) fn ask_deadline(&self, batch: &mut Batch, key: &[u8]) {
        batch.add(&[if self.tells_deadlines { b"PEXPIRETIME" } else { &b"PTTL"[..] }, key]);
    }

    /// When the key expires, 0 for never; none: it is gone. `now_ms`: the source's clock at that moment.
    pub(super) fn deadline_ms(&self, reply: &Reply, now_ms: u64) -> Option<u64> {
        match reply {
            Reply::Int(-1) => Some(0),
            Reply::Int(ms) => u64::try_from(*ms).ok().map(|ms| if self.tells_deadlines { ms } else { now_ms + ms }),
            _ => None,
        }
    }

    /// Whether the node's deadline is the source's.
    pub(super) fn is_same_deadline(&self, here: &Reply, deadline_ms: u64) -> bool {
        let slack = if self.tells_deadlines { 0 } else { DEADLINE_SLACK_MS };
        match here {
            Reply::Int(-1) => deadline_ms == 0,
            Reply::Int(here) => deadline_ms != 0 && u64::try_from(*here).is_ok_and(|here| here.abs_diff(deadline_ms) <= slack),
            _ => false,
        }
    }

    /// Whether the node has as many elements as these words hold. The text of a string is compared itself.
    fn is_same_len(&self, item: &Item, words: usize, here: &Reply) -> bool {
        item.kind == Kind::String || *here == Reply::Int((words / item.kind.step()) as i64)
    }
}

/// From the answer to TIME.
pub(super) fn wall_ms(reply: &Reply) -> u64 {
    let Reply::Array(parts) = reply else { return 0 };
    let number = |at: usize| match parts.get(at) {
        Some(Reply::Bulk(text)) => std::str::from_utf8(text).ok().and_then(|text| text.parse::<u64>().ok()),
        _ => None,
    };
    number(0).unwrap_or(0).saturating_mul(1000) + number(1).unwrap_or(0) / 1000
}
