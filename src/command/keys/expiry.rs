//! When keys expire, as commands say it.

use crate::db::{Class, CommandError, Db, Done};
use crate::strings::integer;
use ringkv_base::time::WallMs;
use ringkv_wire::resp::{Answer, Args};

/// How a time is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Seconds,
    Millis,
    /// Since 1970.
    AtSeconds,
    AtMillis,
}

impl Unit {
    pub(crate) const ALL: [Unit; 4] = [Unit::Seconds, Unit::Millis, Unit::AtSeconds, Unit::AtMillis];

    pub(crate) fn word(self) -> &'static str {
        match self {
            Unit::Seconds => "ex",
            Unit::Millis => "px",
            Unit::AtSeconds => "exat",
            Unit::AtMillis => "pxat",
        }
    }

    /// In milliseconds since 1970; none where a number does not hold it.
    pub(crate) fn at(self, now_ms: WallMs, time: i64) -> Option<i64> {
        let now_ms = i64::try_from(now_ms).ok()?;
        match self {
            Unit::Seconds => time.checked_mul(1000)?.checked_add(now_ms),
            Unit::Millis => time.checked_add(now_ms),
            Unit::AtSeconds => time.checked_mul(1000),
            Unit::AtMillis => Some(time),
        }
    }
}

pub(crate) fn invalid(name: &str) -> CommandError {
    format!("ERR invalid expire time in '{name}' command").into()
}

/// The deadline of a value that is being set: a time above 0.
pub(crate) fn deadline_of(now_ms: WallMs, unit: Unit, text: &[u8], name: &str) -> Result<WallMs, CommandError> {
    let time = integer(text)?;
    let at = unit.at(now_ms, time).filter(|at| time > 0 && *at > 0).ok_or_else(|| invalid(name))?;
    Ok(at as WallMs)
}

#[derive(Default)]
struct Conditions {
    none_yet: bool,
    any: bool,
    later: bool,
    earlier: bool,
}

impl Conditions {
    fn parse(args: Args<'_>) -> Result<Conditions, CommandError> {
        let mut asked = Conditions::default();
        for at in 3..args.len() {
            match () {
                () if args.is(at, "nx") => asked.none_yet = true,
                () if args.is(at, "xx") => asked.any = true,
                () if args.is(at, "gt") => asked.later = true,
                () if args.is(at, "lt") => asked.earlier = true,
                () => return Err(format!("ERR Unsupported option {}", args[at].escape_ascii()).into()),
            }
        }
        if asked.none_yet && (asked.any || asked.later || asked.earlier) {
            return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
        }
        if asked.later && asked.earlier {
            return Err("ERR GT and LT options at the same time are not compatible".into());
        }
        Ok(asked)
    }

    fn are_met(&self, had_ms: WallMs, new_ms: i64) -> bool {
        let (has, had_ms) = (had_ms != 0, had_ms as i64);
        !(self.none_yet && has || self.any && !has || self.later && (!has || new_ms <= had_ms) || self.earlier && has && new_ms >= had_ms)
    }
}

fn expire_by(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, unit: Unit, name: &str) -> Done {
    let asked = Conditions::parse(args)?;
    let at = unit.at(db.now_ms, integer(&args[2])?).ok_or_else(|| invalid(name))?;
    let key = &args[1];
    let Some(had_ms) = db.deadline(key)?.filter(|had_ms| asked.are_met(*had_ms, at)) else {
        out.int(0);
        return Ok(());
    };
    if at <= db.now_ms as i64 {
        db.remove(key)?;
        db.event(Class::Generic, "del", key);
    } else {
        if at as WallMs != had_ms {
            db.set_deadline(key, at as WallMs)?;
        }
        db.event(Class::Generic, "expire", key);
    }
    out.int(1);
    Ok(())
}

pub(crate) fn expire(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expire_by(db, args, out, Unit::Seconds, "expire")
}

pub(crate) fn pexpire(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expire_by(db, args, out, Unit::Millis, "pexpire")
}

pub(crate) fn expireat(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expire_by(db, args, out, Unit::AtSeconds, "expireat")
}

pub(crate) fn pexpireat(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    expire_by(db, args, out, Unit::AtMillis, "pexpireat")
}

fn tell(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, say: impl Fn(WallMs, WallMs) -> u64) -> Done {
    db.set_silent(true);
    out.int(match db.deadline(&args[1])? {
        None => -2,
        Some(0) => -1,
        Some(deadline_ms) => say(deadline_ms, db.now_ms) as i64,
    });
    Ok(())
}

pub(crate) fn ttl(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    tell(db, args, out, |deadline_ms, now_ms| (deadline_ms - now_ms + 500) / 1000)
}

pub(crate) fn pttl(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    tell(db, args, out, |deadline_ms, now_ms| deadline_ms - now_ms)
}

pub(crate) fn expiretime(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    tell(db, args, out, |deadline_ms, _| (deadline_ms + 500) / 1000)
}

pub fn pexpiretime(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    tell(db, args, out, |deadline_ms, _| deadline_ms)
}

pub(crate) fn persist(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let has_one = db.deadline(&args[1])?.is_some_and(|deadline_ms| deadline_ms != 0);
    if has_one {
        db.set_deadline(&args[1], 0)?;
        db.event(Class::Generic, "persist", &args[1]);
    }
    out.int(i64::from(has_one));
    Ok(())
}
