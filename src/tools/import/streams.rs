//! Streams: entries with their ids, the counters around them, and the groups of readers with what each consumer has not acknowledged.
//!
//! Consumers count as seen at the time of the import.

use super::large::Pace;
use super::{Fate, Import, Item, plan};
use ringkv_command::migrate::piece::{self, GroupHash, ITEM_BYTES_MAX, entry_fields};
use ringkv_command::streams::stream::Id;
use ringkv_command::streams::stream::producers::Idempotency;
use ringkv_io::host;
use ringkv_wire::reply::Reply;

/// Pending entries that are read together.
const PENDING_TOGETHER: usize = 1000;

/// What a server tells of a stream beside its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct About {
    last: Vec<u8>,
    /// Redis 7.0 and later tell these two.
    added: Option<i64>,
    max_deleted: Option<Vec<u8>>,
    groups: Vec<Group>,
    idempotency: Idempotency,
    /// How many idempotent ids it tracks. No command lists them.
    idempotent_ids: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Group {
    name: Vec<u8>,
    last: Vec<u8>,
    read: Option<i64>,
    consumers: Vec<Vec<u8>>,
}

/// A value from an answer of names and values.
fn value<'a>(reply: &'a Reply, name: &str) -> Option<&'a Reply> {
    let Reply::Array(words) = reply else { return None };
    words.as_chunks::<2>().0.iter().find_map(|pair| matches!(&pair[0], Reply::Bulk(found) if found == name.as_bytes()).then_some(&pair[1]))
}

pub(super) fn text(reply: &Reply, name: &str) -> Option<Vec<u8>> {
    match value(reply, name) {
        Some(Reply::Bulk(text)) => Some(text.clone()),
        _ => None,
    }
}

fn number(reply: &Reply, name: &str) -> Option<i64> {
    match value(reply, name) {
        Some(Reply::Int(number)) => Some(*number),
        _ => None,
    }
}

/// The IDMP settings and counters in an answer of XINFO STREAM.
fn idempotency_of(stream: &Reply) -> Option<Idempotency> {
    let count = |name: &str| u64::try_from(number(stream, name)?).ok();
    let (duration_s, messages_max) = (count("idmp-duration")?, count("idmp-maxsize")?);
    Some(Idempotency { duration_s, messages_max, added: count("iids-added")?, duplicates: count("iids-duplicates")? })
}

fn rows(reply: Reply) -> Vec<Reply> {
    if let Reply::Array(rows) = reply { rows } else { Vec::new() }
}

/// The words of an entry: its id, fields and values.
///
/// # Errors
/// A node would not take it.
fn entry_words(entry: &Reply) -> Result<Vec<&[u8]>, String> {
    let Reply::Array(parts) = entry else { return Err(NO_ENTRY.to_owned()) };
    let [Reply::Bulk(id), Reply::Array(fields)] = &parts[..] else { return Err(NO_ENTRY.to_owned()) };
    let mut words = vec![&id[..]];
    for field in fields {
        match field {
            Reply::Bulk(field) => words.push(field),
            Reply::Long { len, .. } => return Err(plan::too_long(plan::Kind::Stream, *len)),
            _ => return Err(NO_ENTRY.to_owned()),
        }
    }
    match words.iter().map(|word| word.len()).sum::<usize>() {
        bytes if bytes > ITEM_BYTES_MAX => Err(format!("an entry has {bytes} bytes, which is more than a node takes")),
        _ => Ok(words),
    }
}

const NO_ENTRY: &str = "the source gave no sense";

/// The id behind that of the last of these rows, each of which begins with its id; none: there is none.
fn behind(rows: &[Reply]) -> Option<String> {
    match rows.last() {
        Some(Reply::Array(parts)) => match parts.first() {
            Some(Reply::Bulk(id)) => Id::parse(id, 0)?.next().map(Id::text),
            _ => None,
        },
        _ => None,
    }
}

fn id_of(text: &[u8]) -> Result<Id, String> {
    Id::parse(text, 0).ok_or_else(|| NO_ENTRY.to_owned())
}

/// The counters, groups and consumers of a stream as a piece.
fn head_piece(about: &About, now_ms: u64) -> Result<Vec<u8>, String> {
    let (mut piece, count) = (Vec::new(), |told: Option<i64>| told.and_then(|count| u64::try_from(count).ok()));
    let max_deleted = about.max_deleted.as_deref().map_or(Ok(Id::default()), id_of)?;
    piece::Item::Counters { last: id_of(&about.last)?, max_deleted, added: count(about.added).unwrap_or(0) }.put(&mut piece);
    if about.idempotency != Idempotency::default() {
        piece::Item::Idempotency(about.idempotency).put(&mut piece);
    }
    for group in &about.groups {
        piece::Item::Group { name: &group.name, last: id_of(&group.last)?, read: count(group.read) }.put(&mut piece);
        for name in &group.consumers {
            piece::Item::Consumer { group: GroupHash::of(&group.name), name, seen_ms: now_ms, active_ms: 0 }.put(&mut piece);
        }
    }
    Ok(piece)
}

/// Rows of XPENDING as a piece.
fn pending_piece(group: GroupHash, rows: &[Reply], now_ms: u64) -> Result<Vec<u8>, String> {
    let mut piece = Vec::new();
    for row in rows {
        let Reply::Array(parts) = row else { return Err(NO_ENTRY.to_owned()) };
        let [Reply::Bulk(id), Reply::Bulk(consumer), Reply::Int(idle_ms), Reply::Int(times)] = &parts[..] else {
            return Err(NO_ENTRY.to_owned());
        };
        // An entry that XNACK gave back shows -1.
        let given_ms = u64::try_from(*idle_ms).map_or(0, |idle_ms| now_ms.saturating_sub(idle_ms));
        piece::Item::Pending { group, id: id_of(id)?, consumer, given_ms, times: u64::try_from(*times).unwrap_or(0) }.put(&mut piece);
    }
    Ok(piece)
}

/// A row of XPENDING without the time since, which never stands still.
fn without_time(rows: &[Reply]) -> Vec<Vec<&Reply>> {
    let parts = rows.iter().map(|row| if let Reply::Array(parts) = row { &parts[..] } else { &[] });
    parts.map(|parts| parts.iter().enumerate().filter(|(at, _)| *at != 2).map(|(_, part)| part).collect()).collect()
}

/// One of the two servers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Source,
    Node,
}

impl Import<'_> {
    /// Copies a stream to the temporary key.
    pub(super) fn copy_stream(&mut self, item: &Item) -> Result<Fate, String> {
        let Some(about) = self.about(End::Source, &item.key)? else { return Ok(Fate::Gone) };
        if let Some(why) = self.grow(&head_piece(&about, host::wall_ms())?)? {
            return Ok(Fate::Skipped(why));
        }
        let (mut from, mut pace) = (Some("-".to_owned()), Pace::of(item));
        while let Some(start) = from {
            self.go_on()?;
            let entries = self.entries(End::Source, &item.key, &start, pace.count)?;
            let mut piece = Vec::new();
            for entry in &entries {
                let words = match entry_words(entry) {
                    Ok(words) => words,
                    Err(why) => return Ok(Fate::Skipped(why)),
                };
                piece::Item::Entry { id: id_of(words[0])?, fields: &entry_fields(&words[1..]) }.put(&mut piece);
            }
            if let Some(why) = self.grow(&piece)? {
                return Ok(Fate::Skipped(why));
            }
            pace.saw(entries.len(), piece.len());
            from = behind(&entries);
        }
        for group in &about.groups {
            let mut from = Some("-".to_owned());
            while let Some(start) = from {
                self.go_on()?;
                let pending = self.pending(End::Source, &item.key, &group.name, &start)?;
                if let Some(why) = self.grow(&pending_piece(GroupHash::of(&group.name), &pending, host::wall_ms())?)? {
                    return Ok(Fate::Skipped(why));
                }
                from = behind(&pending);
            }
        }
        self.report_missing_ids(item, about.idempotent_ids);
        Ok(Fate::Copied)
    }

    fn report_missing_ids(&mut self, item: &Item, count: i64) {
        if count > 0 {
            let why = format!("{count} idempotent ids are left out, because no command lists them; an RDB file and --follow have them");
            self.tally.doubt(self.tally.database, &item.key, &why);
        }
    }

    /// Whether the node has the same stream. Its length is the same.
    pub(super) fn is_same_stream(&mut self, item: &Item) -> Result<bool, String> {
        let (there, mut here) = (self.about(End::Source, &item.key)?, self.about(End::Node, &item.key)?);
        let Some(there) = there else { return Ok(false) };
        let mut missing_ids = 0;
        if let Some(here) = &mut here {
            // Another copy would not bring them.
            missing_ids = there.idempotent_ids.saturating_sub(std::mem::replace(&mut here.idempotent_ids, there.idempotent_ids));
            // What an older server does not tell.
            here.added = here.added.filter(|_| there.added.is_some());
            here.max_deleted = here.max_deleted.take().filter(|_| there.max_deleted.is_some());
            here.groups.iter_mut().zip(&there.groups).for_each(|(here, there)| here.read = here.read.filter(|_| there.read.is_some()));
        }
        if here.as_ref() != Some(&there) {
            return Ok(false);
        }
        let (mut from, mut pace) = (Some("-".to_owned()), Pace::of(item));
        while let Some(start) = from {
            self.go_on()?;
            let entries = self.entries(End::Source, &item.key, &start, pace.count)?;
            if entries != self.entries(End::Node, &item.key, &start, pace.count)? {
                return Ok(false);
            }
            let bytes = entries.iter().filter_map(|entry| entry_words(entry).ok()).flatten().map(<[u8]>::len).sum();
            pace.saw(entries.len(), bytes);
            from = behind(&entries);
        }
        for group in &there.groups {
            let mut from = Some("-".to_owned());
            while let Some(start) = from {
                let (there, here) =
                    (self.pending(End::Source, &item.key, &group.name, &start)?, self.pending(End::Node, &item.key, &group.name, &start)?);
                if without_time(&there) != without_time(&here) {
                    return Ok(false);
                }
                from = behind(&there);
            }
        }
        self.report_missing_ids(item, missing_ids);
        Ok(true)
    }

    fn ask_end(&mut self, end: End, words: &[&[u8]]) -> Result<Reply, String> {
        let link = if end == End::Source { &mut self.source } else { &mut self.node };
        link.bytes_max = ITEM_BYTES_MAX;
        let reply = link.one(words)?;
        link.check(std::slice::from_ref(&reply))?;
        Ok(reply)
    }

    /// Entries from an id on.
    fn entries(&mut self, end: End, key: &[u8], from: &str, count: usize) -> Result<Vec<Reply>, String> {
        Ok(rows(self.ask_end(end, &[b"XRANGE", key, from.as_bytes(), b"+", b"COUNT", count.to_string().as_bytes()])?))
    }

    /// What a group has not acknowledged, from an id on.
    fn pending(&mut self, end: End, key: &[u8], group: &[u8], from: &str) -> Result<Vec<Reply>, String> {
        let count = PENDING_TOGETHER.to_string();
        Ok(rows(self.ask_end(end, &[b"XPENDING", key, group, from.as_bytes(), b"+", count.as_bytes()])?))
    }

    /// None: there is no such stream.
    fn about(&mut self, end: End, key: &[u8]) -> Result<Option<About>, String> {
        let stream = self.ask_end(end, &[b"XINFO", b"STREAM", key])?;
        let Some(last) = text(&stream, "last-generated-id") else { return Ok(None) };
        let mut groups = Vec::new();
        for group in rows(self.ask_end(end, &[b"XINFO", b"GROUPS", key])?) {
            let name = text(&group, "name").unwrap_or_default();
            let consumers = rows(self.ask_end(end, &[b"XINFO", b"CONSUMERS", key, &name])?);
            let owned = consumers.iter().filter_map(|consumer| number(consumer, "pending")).fold(0, i64::saturating_add);
            let mut consumers: Vec<Vec<u8>> = consumers.iter().filter_map(|consumer| text(consumer, "name")).collect();
            // Entries that XNACK gave back belong to the consumer without a name, which Redis does not list.
            consumers.extend((number(&group, "pending") > Some(owned)).then(Vec::new));
            consumers.sort();
            consumers.dedup();
            let last = text(&group, "last-delivered-id").unwrap_or_default();
            groups.push(Group { name, last, read: number(&group, "entries-read"), consumers });
        }
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        let idempotency = idempotency_of(&stream).unwrap_or_default();
        Ok(Some(About {
            last,
            added: number(&stream, "entries-added"),
            max_deleted: text(&stream, "max-deleted-entry-id"),
            groups,
            idempotency,
            idempotent_ids: number(&stream, "iids-tracked").unwrap_or(0),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(text.into())
    }

    #[test]
    fn counters_groups_and_what_is_pending_become_items() {
        let group = Group { name: b"g".into(), last: b"5-0".into(), read: Some(2), consumers: vec![b"ada".into()] };
        let about =
            About { last: b"7-1".into(), added: Some(9), max_deleted: Some(b"3-0".into()), groups: vec![group], ..About::default() };
        let (group, id) = (GroupHash::of(b"g"), |ms, seq| Id { ms, seq });
        let row = Reply::Array(vec![bulk("5-0"), bulk("ada"), Reply::Int(80), Reply::Int(3)]);
        let mut wanted = Vec::new();
        piece::Item::Counters { last: id(7, 1), max_deleted: id(3, 0), added: 9 }.put(&mut wanted);
        piece::Item::Group { name: b"g", last: id(5, 0), read: Some(2) }.put(&mut wanted);
        piece::Item::Consumer { group, name: b"ada", seen_ms: 100, active_ms: 0 }.put(&mut wanted);
        piece::Item::Pending { group, id: id(5, 0), consumer: b"ada", given_ms: 20, times: 3 }.put(&mut wanted);
        assert_eq!([head_piece(&about, 100).unwrap(), pending_piece(group, &[row], 100).unwrap()].concat(), wanted);
        assert!(pending_piece(group, &[Reply::Null], 100).is_err());
    }

    #[test]
    fn a_page_goes_on_behind_the_last_id() {
        let entry = |id: &str| Reply::Array(vec![bulk(id), Reply::Array(vec![bulk("f"), bulk("v")])]);
        assert_eq!(behind(&[entry("1-0"), entry("5-7")]).as_deref(), Some("5-8"));
        assert_eq!((behind(&[]), behind(&[entry(&Id::MAX.text())]), behind(&[Reply::Null])), (None, None, None));
        assert_eq!(entry_words(&entry("1-0")), Ok(vec![&b"1-0"[..], b"f", b"v"]));
        let long = Reply::Array(vec![bulk("1-0"), Reply::Array(vec![Reply::Long { head: Vec::new(), len: 2_000_000 }])]);
        assert!(entry_words(&long).unwrap_err().contains("2000000"));
    }
}
