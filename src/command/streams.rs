//! Streams: entries that many readers read at their own pace.

pub(crate) mod deletes;
pub(crate) mod groups;
pub(crate) mod idempotent;
pub mod stream;

use super::db::{Class, CommandError, Db, Done, SYNTAX};
use super::strings::integer;
use crate::db::quota::Quota;
use crate::effects::words_of;
use crate::streams::deletes::References;
use crate::streams::idempotent::{Sender, record};
use crate::streams::stream::{BAD_ID, Id, Stream, entry_of, fields_of};
use ringkv_wire::resp::{Answer, Args};
use std::iter::once;

pub const FEED_IS_READ_ONLY: &str = "ERR __feed__ is the change feed. It takes only XREAD, XRANGE and XINFO STREAM, outside transactions \
                                     and scripts. For consumer groups, see `ringkv feed copy`";

pub fn id(text: &[u8], seq: u64) -> Result<Id, CommandError> {
    Id::parse(text, seq).ok_or_else(|| BAD_ID.into())
}

/// What XADD and XTRIM drop.
#[derive(Clone, Copy, Debug, Default)]
struct Trim {
    len_max: Option<u64>,
    id_min: Option<Id>,
    /// At most so many at a time. 0 means no limit.
    limit: Option<u64>,
    is_rough: bool,
    references: Option<References>,
}

impl Trim {
    /// Reads one option at `at`: `MAXLEN|MINID [=|~] threshold`, `LIMIT count` or `KEEPREF|DELREF|ACKED`. Returns the place behind it.
    fn parse(&mut self, args: Args<'_>, at: usize) -> Result<Option<usize>, CommandError> {
        if let Some(named) = References::named(args, at).filter(|_| self.references.is_none()) {
            self.references = Some(named);
            return Ok(Some(at + 1));
        }
        if args.is(at, "limit") {
            let limit = integer(args.get(at + 1).ok_or(SYNTAX)?)?;
            self.limit = Some(u64::try_from(limit).map_err(|_| "ERR The LIMIT argument must be >= 0.")?);
            return Ok(Some(at + 2));
        }
        let is_len = args.is(at, "maxlen");
        if !is_len && !args.is(at, "minid") {
            return Ok(None);
        }
        let has_more = at + 2 < args.len();
        self.is_rough = has_more && args.is(at + 1, "~");
        let at = at + 1 + usize::from(self.is_rough || has_more && args.is(at + 1, "="));
        let text = args.get(at).ok_or(SYNTAX)?;
        if self.has_threshold() {
            return Err("ERR syntax error, MAXLEN and MINID options at the same time are not compatible".into());
        }
        if is_len {
            self.len_max = Some(match integer(text)? {
                len if len < 0 => return Err("ERR The MAXLEN argument must be >= 0.".into()),
                len => len as u64,
            });
        } else {
            self.id_min = Some(id(text, 0)?);
        }
        Ok(Some(at + 1))
    }

    fn has_threshold(&self) -> bool {
        self.len_max.is_some() || self.id_min.is_some()
    }

    /// Call it after the last option.
    fn check(&self) -> Done {
        match self.limit {
            Some(1..) if !self.has_threshold() => {
                Err("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy".into())
            }
            Some(_) if !self.is_rough => Err("ERR syntax error, LIMIT cannot be used without the special ~ option".into()),
            _ => Ok(()),
        }
    }

    fn apply(&self, db: &mut Db<'_>, stream: &mut Stream) -> Result<u64, CommandError> {
        let mut count = self.len_max.map_or(0, |most| stream.entries.len().saturating_sub(most));
        if let Some(id) = self.id_min {
            count = stream.entries.rank(db, &id.bytes())?;
        }
        let count = count.min(self.limit.filter(|limit| *limit > 0).unwrap_or(u64::MAX));
        let (mut gone, mut kept) = (0, 0);
        while gone < count {
            if let Some(references @ (References::Delete | References::Acked)) = self.references {
                let Some(id) = stream.id_at(db, kept)?.filter(|id| self.id_min.is_none_or(|id_min| *id < id_min)) else { break };
                if references.release(db, stream, id)?.is_none() {
                    // A group that has not read this entry needs all later ones, too.
                    if stream.groups.iter().any(|group| group.last < id) {
                        break;
                    }
                    kept += 1;
                    continue;
                }
            }
            stream.entries.remove_at(db, kept)?;
            gone += 1;
        }
        Ok(gone)
    }

    /// The options of an exact trim that removes the same entries. `len` is the number of those that are left.
    fn exact<'w>(&self, len: &'w str) -> impl Iterator<Item = &'w [u8]> + Clone + use<'w> {
        let references = match self.references {
            Some(References::Delete) => Some("DELREF"),
            Some(References::Acked) => Some("ACKED"),
            Some(References::Keep) | None => None,
        };
        ["MAXLEN", "=", len].into_iter().chain(references).map(str::as_bytes)
    }
}

const ZERO_ID: &str = "ERR The ID specified in XADD must be greater than 0-0";

/// The id that XADD asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Any,
    InMillisecond(u64),
    Exactly(Id),
}

impl Wanted {
    fn parse(text: &[u8]) -> Result<Wanted, CommandError> {
        match text {
            b"*" => Ok(Wanted::Any),
            [ms @ .., b'-', b'*'] => Ok(Wanted::InMillisecond(Id::part(ms).ok_or(BAD_ID)?)),
            _ => id(text, 0).map(Wanted::Exactly),
        }
    }

    fn behind(self, last: Id, now_ms: u64) -> Result<Id, CommandError> {
        let new = match self {
            Wanted::InMillisecond(ms) if ms > last.ms => Id { ms, seq: 0 },
            Wanted::InMillisecond(ms) => last.next().filter(|next| next.ms == ms).unwrap_or(last),
            Wanted::Any if now_ms > last.ms => Id { ms: now_ms, seq: 0 },
            Wanted::Any => last.next().ok_or("ERR The stream has exhausted the last possible ID, unable to add more items")?,
            Wanted::Exactly(id) => id,
        };
        if new > last { Ok(new) } else { Err("ERR The ID specified in XADD is equal or smaller than the target stream top item".into()) }
    }
}

pub(crate) fn xadd(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut trim, mut sender, mut at, mut makes) = (Trim::default(), Sender::default(), 2, true);
    loop {
        if args.is(at, "nomkstream") {
            (makes, at) = (false, at + 1);
        } else if let Some(next) = trim.parse(args, at)? {
            at = next;
        } else if let Some(next) = sender.parse(args, at)? {
            at = next;
        } else {
            break;
        }
    }
    let (wanted, fields) = (args.get(at).map_or(Ok(Wanted::Any), Wanted::parse)?, args.from(at + 1));
    if sender.message().is_some() && !sender.is_replayed && wanted != Wanted::Any {
        return Err("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs".into());
    }
    trim.check()?;
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err("ERR wrong number of arguments for 'xadd' command".into());
    }
    let entry = entry_of(|| fields.iter())?;
    if wanted == Wanted::Exactly(Id::default()) {
        return Err(ZERO_ID.into());
    }
    let found = Stream::open(db, &args[1])?;
    if found.is_none() && !makes {
        out.null();
        return Ok(());
    }
    let (mut stream, deadline_ms) = found.unwrap_or_else(|| (Stream::empty(), 0));
    sender.name_by_content(db, fields)?;
    if let Some(message) = sender.message() {
        let producers = stream.producers_mut();
        let known = producers.find(db, message)?;
        if wanted == Wanted::Any && (known.is_some() || sender.is_replayed) {
            producers.about.duplicates = producers.about.duplicates.saturating_add(1);
            out.bulk_or_null(known.map(Id::text).as_ref().map(String::as_bytes));
            stream.save(db, &args[1], deadline_ms)?;
            db.record(b"XADD", once(&args[1]).chain(sender.as_replayed()).chain(words_of(args.from(at))));
            return Ok(());
        }
    }
    let new = wanted.behind(stream.last, db.now_ms)?;
    if let Some(producers) = &mut stream.producers {
        producers.remove_some_expired(db)?;
    }
    if let Some(message) = sender.message() {
        record(db, &mut stream, message, new)?;
    }
    stream.entries.append(db, &new.bytes(), &entry)?;
    (stream.last, stream.added) = (new, stream.added.saturating_add(1));
    let trimmed = trim.apply(db, &mut stream)?;
    stream.save(db, &args[1], deadline_ms)?;
    db.event(Class::Stream, "xadd", &args[1]);
    if trimmed > 0 {
        db.event(Class::Stream, "xtrim", &args[1]);
    }
    let id = new.text();
    if db.is_recording() {
        let len = (trimmed > 0).then(|| stream.entries.len().to_string());
        let options = sender.as_replayed().chain(len.iter().flat_map(|len| trim.exact(len)));
        db.record(b"XADD", once(&args[1]).chain(options).chain([id.as_bytes()]).chain(words_of(fields)));
    }
    out.bulk(id.as_bytes());
    Ok(())
}

pub(crate) fn xlen(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.int(Stream::open(db, &args[1])?.map_or(0, |(stream, _)| stream.entries.len() as i64));
    Ok(())
}

pub(crate) fn put_entry(out: &mut Answer<'_>, quota: &mut Quota, id: Id, entry: &[u8]) -> Done {
    put_entry_with(out, quota, id, entry, &[])
}

/// An entry with some numbers behind its fields.
pub(crate) fn put_entry_with(out: &mut Answer<'_>, quota: &mut Quota, id: Id, entry: &[u8], numbers: &[u64]) -> Done {
    let (words, before) = (fields_of(entry)?, out.out.len());
    out.array(2 + numbers.len());
    out.bulk(id.text().as_bytes());
    out.array(words.len());
    words.into_iter().for_each(|word| out.bulk(word));
    numbers.iter().for_each(|number| out.int(i64::try_from(*number).unwrap_or(i64::MAX)));
    quota.answer(out.out.len() - before)
}

/// An end of a range: `-`, `+`, an id, or `(` before one that is left out.
pub fn border(text: &[u8], is_low: bool) -> Result<Id, CommandError> {
    match text {
        b"-" => Ok(Id::default()),
        b"+" => Ok(Id::MAX),
        [b'(', rest @ ..] => {
            let id = id(rest, if is_low { 0 } else { u64::MAX })?;
            let next = if is_low { id.next() } else { id.before() };
            next.ok_or_else(|| format!("ERR invalid {} ID for the interval", if is_low { "start" } else { "end" }).into())
        }
        _ => id(text, if is_low { 0 } else { u64::MAX }),
    }
}

fn range(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, is_back: bool) -> Done {
    let (low, high) = if is_back { (&args[3], &args[2]) } else { (&args[2], &args[3]) };
    let range = (border(low, true)?, border(high, false)?);
    let most = match args.len() {
        4 => u64::MAX,
        6 if args.is(4, "count") => u64::try_from(integer(&args[5])?).unwrap_or(0),
        _ => return Err(SYNTAX.into()),
    };
    let Some((stream, _)) = Stream::open(db, &args[1])? else {
        out.array(0);
        return Ok(());
    };
    if most == 0 {
        out.null_array();
        return Ok(());
    }
    let (at, mut count, mut quota) = (out.out.len(), 0, db.quota());
    if quota.is_streamed() {
        // The header leaves first, so the entries are counted first.
        stream.each(db, range, is_back, &mut |_, _| {
            count += 1;
            Ok(count < most)
        })?;
        out.array(std::mem::take(&mut count) as usize);
    }
    stream.each(db, range, is_back, &mut |id, entry| {
        put_entry(out, &mut quota, id, entry)?;
        quota.pass_on(out);
        count += 1;
        Ok(count < most)
    })?;
    if !quota.is_streamed() {
        out.array_from(at, count as usize);
    }
    Ok(())
}

pub(crate) fn xrange(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    range(db, args, out, false)
}

pub(crate) fn xrevrange(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    range(db, args, out, true)
}

pub(crate) fn xdel(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let Some((mut stream, deadline_ms)) = Stream::open(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let ids: Result<Vec<Id>, CommandError> = args.from(2).iter().map(|text| id(text, 0)).collect();
    let ids = ids?;
    let mut gone = 0;
    for id in ids {
        if stream.entries.remove(db, &id.bytes())?.is_some() {
            gone += 1;
            stream.max_deleted = stream.max_deleted.max(id);
        }
    }
    if gone > 0 {
        stream.save(db, &args[1], deadline_ms)?;
        db.event(Class::Stream, "xdel", &args[1]);
    }
    out.int(gone);
    Ok(())
}

pub(crate) fn xtrim(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut trim, mut at) = (Trim::default(), 2);
    while at < args.len() {
        at = trim.parse(args, at)?.ok_or(SYNTAX)?;
    }
    trim.check()?;
    let Some((mut stream, deadline_ms)) = Stream::open(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let gone = trim.apply(db, &mut stream)?;
    if gone > 0 {
        stream.save(db, &args[1], deadline_ms)?;
        db.record(b"XTRIM", once(&args[1]).chain(trim.exact(&stream.entries.len().to_string())));
        db.event(Class::Stream, "xtrim", &args[1]);
    }
    out.int(gone as i64);
    Ok(())
}

pub(crate) fn xsetid(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let last = id(&args[2], 0)?;
    let (mut added, mut max_deleted, mut at) = (None, None, 3);
    while at < args.len() {
        let value = args.get(at + 1).ok_or(SYNTAX)?;
        match () {
            () if args.is(at, "entriesadded") => {
                added = Some(u64::try_from(integer(value)?).map_err(|_| "ERR entries_added must be positive")?)
            }
            () if args.is(at, "maxdeletedid") => max_deleted = Some(id(value, 0)?),
            () => return Err(SYNTAX.into()),
        }
        at += 2;
    }
    if max_deleted.is_some_and(|deleted| last < deleted) {
        return Err("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id".into());
    }
    let (mut stream, deadline_ms) = Stream::open(db, &args[1])?.ok_or(super::db::NO_SUCH_KEY)?;
    if last < stream.max_deleted {
        return Err("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id".into());
    }
    let mut top = Id::default();
    stream.each(db, (Id::default(), Id::MAX), true, &mut |id, _| {
        top = id;
        Ok(false)
    })?;
    if last < top {
        return Err("ERR The ID specified in XSETID is smaller than the target stream top item".into());
    }
    if added.is_some_and(|added| added < stream.entries.len()) {
        return Err("ERR The entries_added specified in XSETID is smaller than the target stream length".into());
    }
    stream.last = last;
    stream.added = added.unwrap_or(stream.added);
    stream.max_deleted = max_deleted.unwrap_or(stream.max_deleted);
    stream.save(db, &args[1], deadline_ms)?;
    db.event(Class::Stream, "xsetid", &args[1]);
    out.ok();
    Ok(())
}

/// What XREAD and XREADGROUP say before their streams.
pub struct Reading<'a> {
    pub count: u64,
    /// Group and consumer.
    pub group: Option<(&'a [u8], &'a [u8])>,
    pub(crate) keeps_none: bool,
    /// CLAIM: pending entries that are idle for so long come before new ones.
    pub claim_ms: Option<u64>,
    /// The place of BLOCK.
    pub(crate) block_at: Option<usize>,
    pub keys: Args<'a>,
    pub ids: Args<'a>,
}

impl<'a> Reading<'a> {
    pub fn parse(args: Args<'a>) -> Result<Reading<'a>, CommandError> {
        let none = args.first(0);
        let mut reading =
            Reading { count: u64::MAX, group: None, keeps_none: false, claim_ms: None, block_at: None, keys: none, ids: none };
        let mut at = 1;
        while at < args.len() {
            let has_more = at + 1 < args.len();
            match () {
                () if args.is(at, "block") && has_more => (reading.block_at, at) = (Some(at), at + 1),
                () if args.is(at, "count") && has_more => {
                    let count = integer(&args[at + 1])?;
                    reading.count = u64::try_from(count).ok().filter(|count| *count > 0).unwrap_or(u64::MAX);
                    at += 1;
                }
                () if args.is(at, "group") && at + 2 < args.len() => {
                    reading.group = args.get(at + 1).zip(args.get(at + 2));
                    at += 2;
                }
                () if args.is(at, "claim") && has_more => {
                    if !args.is(0, "xreadgroup") {
                        return Err("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.".into());
                    }
                    let idle_ms = integer(&args[at + 1]).map_err(|_| "ERR min-idle-time is not an integer or out of range")?;
                    reading.claim_ms = Some(u64::try_from(idle_ms).map_err(|_| "ERR min-idle-time must be a positive integer")?);
                    at += 1;
                }
                () if args.is(at, "noack") => reading.keeps_none = true,
                () if args.is(at, "streams") && has_more => {
                    let rest = args.from(at + 1);
                    if !rest.len().is_multiple_of(2) {
                        let (name, sign) = if args.is(0, "xreadgroup") { ("xreadgroup", '>') } else { ("xread", '$') };
                        return Err(format!(
                            "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{sign}' must be specified."
                        )
                        .into());
                    }
                    (reading.keys, reading.ids) = (rest.first(rest.len() / 2), rest.from(rest.len() / 2));
                    return Ok(reading);
                }
                () => return Err(SYNTAX.into()),
            }
            at += 1;
        }
        Err(SYNTAX.into())
    }
}

/// What XREAD is to read lies behind this id: the one that was given, or the stream's last one for `$`, or the one before that for `+`.
fn start(db: &mut Db<'_>, stream: Option<&Stream>, after: &[u8]) -> Result<Id, CommandError> {
    match (after, stream) {
        (b"$" | b"+", None) => Ok(Id::default()),
        (b"$", Some(stream)) => Ok(stream.last),
        (b"+", Some(stream)) => {
            let mut last = stream.last;
            stream.each(db, (Id::default(), Id::MAX), true, &mut |id, _| {
                last = id;
                Ok(false)
            })?;
            Ok(last.before().unwrap_or_default())
        }
        (b">", _) => Err("ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.".into()),
        _ => id(after, 0),
    }
}

pub(crate) fn xread(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let reading = Reading::parse(args)?;
    db.want(reading.keys.iter())?;
    let (at, mut streams, mut quota) = (out.out.len(), 0, db.quota());
    for (key, after) in reading.keys.iter().zip(reading.ids.iter()) {
        let found = Stream::open(db, key)?.map(|(stream, _)| stream);
        let from = start(db, found.as_ref(), after)?.next();
        let (Some(stream), Some(from)) = (found, from) else { continue };
        if stream.last < from {
            continue;
        }
        let (here, mut entries, mut count) = (out.out.len(), 0, 0);
        stream.each(db, (from, Id::MAX), false, &mut |id, entry| {
            put_entry(out, &mut quota, id, entry)?;
            (entries, count) = (entries + 1, count + 1);
            Ok(count < reading.count)
        })?;
        if entries > 0 {
            out.array_from(here, entries);
            name_stream(out, here, key);
            streams += 1;
        }
    }
    finish(out, at, streams);
    Ok(())
}

/// Puts a stream's key before what was written of it: as a pair in RESP2, as a key of a map in RESP3.
pub fn name_stream(out: &mut Answer<'_>, at: usize, key: &[u8]) {
    let mut head = Vec::new();
    let mut before = Answer { out: &mut head, is_resp3: out.is_resp3 };
    if !before.is_resp3 {
        before.array(2);
    }
    before.bulk(key);
    out.out.splice(at..at, head);
}

pub fn finish(out: &mut Answer<'_>, at: usize, streams: usize) {
    match (streams, out.is_resp3) {
        (0, _) => out.null_array(),
        (_, true) => out.map_from(at, streams),
        (_, false) => out.array_from(at, streams),
    }
}

/// For a reader that will wait: the ids that it gave, with those that `$` and `+` mean in their places.
pub fn last_ids(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let reading = Reading::parse(args)?;
    out.array(reading.ids.len());
    for (key, after) in reading.keys.iter().zip(reading.ids.iter()) {
        if matches!(after, b"$" | b"+") {
            let stream = Stream::open(db, key)?.map(|(stream, _)| stream);
            out.bulk(start(db, stream.as_ref(), after)?.text().as_bytes());
        } else {
            out.bulk(after);
        }
    }
    Ok(())
}

/// Redis counts the end of a wait in milliseconds since 1970, as a signed number.
pub const WAIT_SECONDS_MAX: f64 = 9.223_37e15;

/// How long XREAD and XREADGROUP wait, in seconds; none: they do not.
pub fn wait_seconds(args: Args<'_>) -> Result<Option<f64>, &'static str> {
    let end = (1..args.len()).find(|at| args.is(*at, "streams")).unwrap_or(args.len());
    let Some(at) = (1..end).find(|at| args.is(*at, "block")) else { return Ok(None) };
    let ms = args.get(at + 1).and_then(ringkv_wire::number::parse_i64).ok_or("ERR timeout is not an integer or out of range")?;
    match ms as f64 / 1000.0 {
        seconds if seconds < 0.0 => Err("ERR timeout is negative"),
        seconds if seconds > WAIT_SECONDS_MAX => Err("ERR timeout is out of range"),
        seconds => Ok(Some(seconds)),
    }
}
