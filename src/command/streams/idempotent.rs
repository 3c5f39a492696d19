//! Idempotent producers of streams: the options IDMP and IDMPAUTO of XADD, XCFGSET and XIDMPRECORD. `stream::producers` stores them.

use crate::db::{CommandError, Db, Done, NO_SUCH_KEY, SYNTAX};
use crate::streams::stream::producers::{DURATION_S_MAX, MESSAGES_MAX, Message};
use crate::streams::stream::{BAD_ID, Id, Stream};
use crate::strings::integer;
use ringkv_wire::resp::{Answer, Args};
use std::borrow::Cow;
use xxhash_rust::xxh3::Xxh3Default;

/// What XADD says about its producer.
#[derive(Default)]
pub(crate) struct Sender<'a> {
    producer: Option<&'a [u8]>,
    /// IDMPAUTO leaves it empty until `name_by_content`.
    name: Cow<'a, [u8]>,
    /// REPLAYED: the command comes from the log of Redis, which has decided already. It has an id if it added an entry, and else `*`.
    pub is_replayed: bool,
}

impl<'a> Sender<'a> {
    /// Reads one option at `at`, and returns the place behind it.
    pub(crate) fn parse(&mut self, args: Args<'a>, at: usize) -> Result<Option<usize>, CommandError> {
        let (option, producer, name) = match (args.get(at + 1), args.get(at + 2)) {
            (Some(producer), Some(name)) if args.is(at, "idmp") => ("IDMP", producer, Some(name)),
            (Some(producer), _) if args.is(at, "idmpauto") => ("IDMPAUTO", producer, None),
            _ => return Ok(None),
        };
        if self.producer.replace(producer).is_some() {
            return Err("ERR syntax error, IDMP/IDMPAUTO specified multiple times".into());
        }
        if producer.is_empty() {
            return Err(format!("ERR syntax error, {option} requires a non-empty producer ID").into());
        }
        if name.is_some_and(<[u8]>::is_empty) {
            return Err("ERR syntax error, IDMP requires a non-empty idempotent ID".into());
        }
        self.name = name.unwrap_or_default().into();
        Message { producer, name: &self.name }.check()?;
        let next = at + 2 + usize::from(name.is_some());
        self.is_replayed = args.is(next, "replayed");
        Ok(Some(next + usize::from(self.is_replayed)))
    }

    /// Names a message of IDMPAUTO by its fields and values, whatever their order. Redis computes the same 16 bytes, so a duplicate is
    /// still found after an import.
    pub(crate) fn name_by_content(&mut self, db: &mut Db<'_>, fields: Args<'_>) -> Done {
        if self.producer.is_none() || !self.name.is_empty() {
            return Ok(());
        }
        let (mut low_sum, mut high_sum, mut xor) = (0_u64, 0_u64, 0_u128);
        for at in (0..fields.len()).step_by(2) {
            db.work(1)?;
            let mut hasher = Xxh3Default::new();
            for part in [&fields[at], &(fields[at].len() as u64).to_le_bytes(), &fields[at + 1]] {
                hasher.update(part);
            }
            let hash = hasher.digest128();
            (low_sum, high_sum, xor) = (low_sum.wrapping_add(hash as u64), high_sum.wrapping_add((hash >> 64) as u64), xor ^ hash);
        }
        let halves = [low_sum ^ ((xor >> 64) as u64).rotate_left(1), high_sum ^ (xor as u64).rotate_left(1)];
        self.name = halves.map(u64::to_le_bytes).concat().into();
        Ok(())
    }

    /// The options with which XADD repeats this decision.
    pub(crate) fn as_replayed(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.message().into_iter().flat_map(|Message { producer, name }| [&b"IDMP"[..], producer, name, b"REPLAYED"])
    }

    pub(crate) fn message(&self) -> Option<Message<'_>> {
        self.producer.map(|producer| Message { producer, name: &self.name })
    }
}

/// Remembers and counts the message of a new entry.
pub(crate) fn record(db: &mut Db<'_>, stream: &mut Stream, message: Message<'_>, id: Id) -> Done {
    let producers = stream.producers_mut();
    producers.about.added = producers.about.added.saturating_add(1);
    producers.remember(db, message, id)
}

pub(crate) fn xcfgset(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut stream, deadline_ms) = Stream::open(db, &args[1])?.ok_or(NO_SUCH_KEY)?;
    if args.len() == 2 {
        return Err("ERR At least one parameter must be specified".into());
    }
    let (mut duration_s, mut messages_max) = (None, None);
    for at in (2..args.len()).step_by(2) {
        let text = args.get(at + 1).ok_or(SYNTAX)?;
        let (setting, name, most, unit) = match () {
            () if args.is(at, "idmp-duration") => (&mut duration_s, "IDMP-DURATION", DURATION_S_MAX, "seconds"),
            () if args.is(at, "idmp-maxsize") => (&mut messages_max, "IDMP-MAXSIZE", MESSAGES_MAX, "entries"),
            () => return Err(SYNTAX.into()),
        };
        if setting.is_some() {
            return Err(format!("ERR {name} specified multiple times").into());
        }
        let value = u64::try_from(integer(text)?).ok().filter(|value| (1..=most).contains(value));
        *setting = Some(value.ok_or_else(|| format!("ERR {name} must be between 1 and {most} {unit}"))?);
    }
    let producers = stream.producers_mut();
    let had = producers.about;
    producers.about.duration_s = duration_s.unwrap_or(had.duration_s);
    producers.about.messages_max = messages_max.unwrap_or(had.messages_max);
    if producers.about != had {
        producers.forget_all(db);
    }
    out.ok();
    stream.save(db, &args[1], deadline_ms)
}

/// Names the message of an entry that exists. Redis writes this command into a rewritten AOF.
pub(crate) fn xidmprecord(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (message, id) = (Message { producer: &args[2], name: &args[3] }, Id::parse(&args[4], 0).ok_or(BAD_ID)?);
    if message.producer.is_empty() {
        return Err("ERR producer ID must be non-empty".into());
    }
    if message.name.is_empty() {
        return Err("ERR idempotent ID must be non-empty".into());
    }
    message.check()?;
    let (mut stream, deadline_ms) = Stream::open(db, &args[1])?.ok_or(NO_SUCH_KEY)?;
    if stream.entries.see(db, &id.bytes(), |entry| entry.is_none())? {
        return Err("ERR No such message in stream".into());
    }
    match stream.producers_mut().find(db, message)? {
        Some(known) if known == id => {}
        Some(_) => return Err("ERR IID already exists for this producer with a different stream ID".into()),
        None => {
            record(db, &mut stream, message, id)?;
            stream.save(db, &args[1], deadline_ms)?;
        }
    }
    out.ok();
    Ok(())
}
