//! Turns a command of an AOF or a replication stream into those that a node gets.
//!
//! A server logs only commands that had an effect, so conditions on keys are dropped. Deadlines become absolute, and go through
//! `deadlines`. Options that only a replica of Redis accepts are dropped, too.

use super::deadlines::{Deadlines, Place, SHIFT_MS};
use super::target::Change;
use ringkv_base::time::WallMs;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;
use std::ops::Range;

/// HPEXPIREAT with GT or LT, for fields whose deadlines may be held. Valkey logs it with the fields that it has left unchanged.
const EXPIRE_FIELDS_IF: &str = "local shift, wanted, is_later = tonumber(ARGV[1]), tonumber(ARGV[2]), ARGV[3] == 'gt'
for at = 5, #ARGV do
  local had = redis.call('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, ARGV[at])[1]
  if had >= shift then had = had - shift elseif had < 0 then had = math.huge end
  if wanted ~= had and (wanted > had) == is_later then redis.call('HPEXPIREAT', KEYS[1], ARGV[4], 'FIELDS', 1, ARGV[at]) end
end";

pub(super) struct Rewriter<'d> {
    pub deadlines: &'d mut Deadlines,
    pub database: u8,
    pub now_ms: WallMs,
}

pub(super) fn unchanged(args: Args<'_>) -> Change {
    Change::of(&args.iter().collect::<Vec<_>>())
}

impl Rewriter<'_> {
    /// `name` is that of the command's row, whose arity the words have.
    pub(super) fn rewrite(&mut self, name: &str, args: Args<'_>) -> Vec<Change> {
        let rewritten = match name {
            "set" if args.len() > 3 => self.set(args.from(1).first(2), args.from(3)),
            "msetex" => self.msetex(args),
            "setex" => self.set_with_time(args, b"ex"),
            "psetex" => self.set_with_time(args, b"px"),
            "expire" => self.expire(args, b"ex"),
            "pexpire" => self.expire(args, b"px"),
            "expireat" => self.expire(args, b"exat"),
            "pexpireat" => self.expire(args, b"pxat"),
            "restore" | "restore-asking" => self.restore(args),
            "hpexpireat" => self.fields(args, Some(2), 1),
            "hsetex" => self.fields(args, None, 2),
            "xadd" | "xtrim" => Some(vec![without_replica_options(args)]),
            "del" | "unlink" => {
                args.from(1).iter().for_each(|key| self.deadlines.delete(&Place::of_key(self.database, key)));
                None
            }
            "rename" | "renamenx" | "copy" => {
                self.deadlines.carry(&Place::of_key(self.database, &args[1]), &Place::of_key(self.database, &args[2]), name == "copy");
                None
            }
            _ => None,
        };
        rewritten.unwrap_or_else(|| vec![unchanged(args)])
    }

    /// A time in one of the units of SET, as a deadline. None: the unit or the number is none.
    fn deadline_ms(&self, unit: &[u8], time: &[u8]) -> Option<WallMs> {
        let (scale, from_ms) = match &unit.to_ascii_lowercase()[..] {
            b"ex" => (1000, self.now_ms),
            b"px" => (1, self.now_ms),
            b"exat" => (1000, 0),
            b"pxat" => (1, 0),
            _ => return None,
        };
        Some(parse_i64(time)?.saturating_mul(scale).saturating_add(from_ms as i64).max(1) as u64)
    }

    fn stored(&mut self, key: &[u8], at_ms: WallMs) -> Vec<u8> {
        self.deadlines.note(Place::of_key(self.database, key), at_ms, self.now_ms).to_string().into_bytes()
    }

    /// Keys and values, with the options of SET.
    fn set(&mut self, pairs: Args<'_>, options: Args<'_>) -> Option<Vec<Change>> {
        let (mut at, mut at_ms, mut keeps_deadline) = (0, None, false);
        while at < options.len() {
            if ["nx", "xx", "get", "keepttl"].iter().any(|word| options.is(at, word)) {
                keeps_deadline |= options.is(at, "keepttl");
                at += 1;
                continue;
            }
            if !["ifeq", "ifne", "ifdeq", "ifdne"].iter().any(|word| options.is(at, word)) {
                at_ms = Some(self.deadline_ms(&options[at], options.get(at + 1)?)?);
            }
            at += 2;
        }
        let set = |pair: usize| match (&pairs[2 * pair], &pairs[2 * pair + 1], at_ms) {
            (key, value, Some(at_ms)) => Change::of(&[b"SET", key, value, b"PXAT", &self.stored(key, at_ms)]),
            (key, value, None) if keeps_deadline => Change::of(&[b"SET", key, value, b"KEEPTTL"]),
            (key, value, None) => Change::of(&[b"SET", key, value]),
        };
        Some((0..pairs.len() / 2).map(set).collect())
    }

    fn msetex(&mut self, args: Args<'_>) -> Option<Vec<Change>> {
        let words = usize::try_from(parse_i64(&args[1])?).ok()?.checked_mul(2).filter(|words| *words <= args.len() - 2)?;
        self.set(args.from(2).first(words), args.from(2 + words))
    }

    fn set_with_time(&mut self, args: Args<'_>, unit: &[u8]) -> Option<Vec<Change>> {
        let at_ms = self.deadline_ms(unit, &args[2])?;
        Some(vec![Change::of(&[b"SET", &args[1], &args[3], b"PXAT", &self.stored(&args[1], at_ms)])])
    }

    fn expire(&mut self, args: Args<'_>, unit: &[u8]) -> Option<Vec<Change>> {
        let at_ms = self.deadline_ms(unit, &args[2])?;
        Some(vec![Change::of(&[b"PEXPIREAT", &args[1], &self.stored(&args[1], at_ms)])])
    }

    fn restore(&mut self, args: Args<'_>) -> Option<Vec<Change>> {
        let unit: &[u8] = if (4..args.len()).any(|at| args.is(at, "absttl")) { b"pxat" } else { b"px" };
        let at_ms = if parse_i64(&args[2])? == 0 { 0 } else { self.deadline_ms(unit, &args[2])? };
        Some(vec![Change::of(&[b"RESTORE", &args[1], &self.stored(&args[1], at_ms), &args[3], b"REPLACE", b"ABSTTL"])])
    }

    /// HPEXPIREAT, whose deadline stands at `time_at`, or HSETEX with PXAT. `step`: the words of each field.
    fn fields(&mut self, args: Args<'_>, mut time_at: Option<usize>, step: usize) -> Option<Vec<Change>> {
        let (mut at, mut fields): (usize, Option<Range<usize>>) = (time_at.map_or(2, |at| at + 1), None);
        let mut condition = None;
        while at < args.len() {
            if step == 1 && ["nx", "xx", "gt", "lt"].iter().any(|word| args.is(at, word)) {
                (condition, at) = (Some(args[at].to_ascii_lowercase()), at + 1);
            } else if args.is(at, "fields") {
                let words = usize::try_from(parse_i64(args.get(at + 1)?)?).ok()?.checked_mul(step)?;
                let end = words.checked_add(at + 2).filter(|end| *end <= args.len())?;
                (fields, at) = (Some(at + 2..end), end);
            } else {
                time_at = args.is(at, "pxat").then_some(at + 1).or(time_at);
                at += 1;
            }
        }
        let (at_ms, key) = (self.deadline_ms(b"pxat", args.get(time_at?)?)?, Place::of_key(self.database, &args[1]));
        // A full index holds only some of the fields.
        let mut groups: Vec<(WallMs, Vec<&[u8]>)> = Vec::new();
        for at in fields?.step_by(step) {
            let stored_ms = self.deadlines.note(key.with_field(&args[at]), at_ms, self.now_ms);
            if condition.is_some() {
                self.deadlines.doubt(key.with_field(&args[at]));
            }
            if groups.last().is_none_or(|(last_ms, _)| *last_ms != stored_ms) {
                groups.push((stored_ms, Vec::new()));
            }
            groups.last_mut()?.1.extend(args.from(at).first(step).iter());
        }
        let change = |(stored_ms, words): (WallMs, Vec<&[u8]>)| {
            let (time, count) = (stored_ms.to_string(), (words.len() / step).to_string());
            let (key, time, count) = (&args[1], time.as_bytes(), count.as_bytes());
            let (shift, wanted) = (SHIFT_MS.to_string(), at_ms.to_string());
            let head: &[&[u8]] = match condition.as_deref() {
                None if step == 2 => &[b"HSETEX", key, b"PXAT", time, b"FIELDS", count],
                None => &[b"HPEXPIREAT", key, time, b"FIELDS", count],
                Some(word @ (b"nx" | b"xx")) => &[b"HPEXPIREAT", key, time, word, b"FIELDS", count],
                Some(word) => &[b"EVAL", EXPIRE_FIELDS_IF.as_bytes(), b"1", key, shift.as_bytes(), wanted.as_bytes(), word, time],
            };
            Change::of(&[head, &words].concat())
        };
        Some(groups.into_iter().map(change).collect())
    }
}

/// XADD or XTRIM. The source has made its trimming exact, so LIMIT means nothing. KEEPREF is the default. The source has also decided
/// whether an entry with IDMP is a duplicate, and REPLAYED tells the node so.
fn without_replica_options(args: Args<'_>) -> Change {
    let (mut words, mut at): (Vec<&[u8]>, usize) = (args.first(2).iter().collect(), 2);
    while at < args.len() {
        let (len, is_kept) = match &args[at].to_ascii_lowercase()[..] {
            b"maxlen" | b"minid" => (2 + usize::from(args.is(at + 1, "=") || args.is(at + 1, "~")), true),
            b"nomkstream" | b"delref" | b"acked" => (1, true),
            b"keepref" => (1, false),
            b"limit" => (2, false),
            b"idmpauto" => (2, true),
            b"idmp" => (3, true),
            _ => (args.len() - at, true),
        };
        words.extend(args.from(at).first(len).iter().filter(|_| is_kept));
        if args.is(at, "idmp") || args.is(at, "idmpauto") {
            words.push(b"REPLAYED");
        }
        at += len;
    }
    Change::of(&words)
}
