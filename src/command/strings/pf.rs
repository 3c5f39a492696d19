//! Counting different elements: PFADD and its kin. See `hyperloglog` for what is counted with.

use crate::db::{Class, CommandError, Content, Db, Done, Stored};
use crate::strings::hyperloglog::{HyperLogLog, Union, estimate, has_counted};
use ringkv_base::time::WallMs;
use ringkv_wire::resp::{Answer, Args};

/// What it costs to go through all registers, and to count an element, in lookups.
const REGISTERS_COST: u32 = 128;
const ELEMENT_COST: u32 = 4;
/// To go through so many bytes costs as much as a lookup.
const BYTES_OF_LOOKUP: usize = 512;
/// PFADD with so few bytes first looks whether it changes anything. Mostly it does not, and then it copies no registers.
const LOOKED_BYTES_MAX: usize = 256;
/// Rounds and elements of PFSELFTEST: a millisecond or two.
const TEST_ROUNDS: u8 = 4;
const TEST_ELEMENTS: u64 = 2_000;

/// With when it expires; none: there is no such key.
fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Option<(HyperLogLog, WallMs)>, CommandError> {
    let found = db.string(key)?;
    found.map(|(bytes, deadline_ms)| Ok((HyperLogLog::of(bytes)?, deadline_ms))).transpose()
}

fn save(db: &mut Db<'_>, key: &[u8], mut counter: HyperLogLog, deadline_ms: WallMs) -> Done {
    counter.outdate();
    db.change_string(key, counter.into_bytes(), deadline_ms)?;
    db.event(Class::String, "pfadd", key);
    Ok(())
}

pub(crate) fn pfadd(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let has_all = |stored: Option<Stored<'_>>| match stored {
        Some(Stored { content: Content::String(bytes), .. }) => args.from(2).iter().all(|element| has_counted(bytes, element)),
        _ => false,
    };
    if args.len() > 2 && args.len() + args.span_bytes() <= LOOKED_BYTES_MAX && db.look(&args[1], has_all)? {
        out.int(0);
        return Ok(());
    }
    let found = open(db, &args[1])?;
    let mut is_changed = found.is_none();
    let (mut counter, deadline_ms) = found.unwrap_or_else(|| (HyperLogLog::default(), 0));
    for element in args.from(2).iter() {
        db.work(ELEMENT_COST + ((counter.searched_bytes() + element.len()) / BYTES_OF_LOOKUP) as u32)?;
        is_changed |= counter.add(element)?;
    }
    if is_changed {
        save(db, &args[1], counter, deadline_ms)?;
    }
    out.int(i64::from(is_changed));
    Ok(())
}

/// The union of some keys, and whether one of them is dense.
fn union(db: &mut Db<'_>, keys: Args<'_>) -> Result<(Union, bool), CommandError> {
    db.want_named(keys.iter())?;
    let (mut union, mut is_dense) = (Union::new(), false);
    for key in keys.iter() {
        let add = |stored: Stored<'_>| matches!(stored.content, Content::String(bytes) if union.add_dense(bytes));
        let Some(is_added) = db.look(key, |stored| stored.map(add))? else { continue };
        db.work(REGISTERS_COST)?;
        if is_added {
            is_dense = true;
        } else if let Some((counter, _)) = open(db, key)? {
            is_dense |= counter.is_dense();
            union.add(&counter)?;
        }
    }
    Ok((union, is_dense))
}

pub(crate) fn pfcount(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 2 {
        out.int(union(db, args.from(1))?.0.estimate() as i64);
        return Ok(());
    }
    let Some((mut counter, deadline_ms)) = open(db, &args[1])? else {
        out.int(0);
        return Ok(());
    };
    let (count, is_new) = counter.count()?;
    if is_new && !db.is_read_only() {
        // The next one need not count.
        db.change_string(&args[1], counter.into_bytes(), deadline_ms)?;
    }
    out.int(count as i64);
    Ok(())
}

pub(crate) fn pfmerge(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (union, is_dense) = union(db, args.from(1))?;
    let (mut counter, deadline_ms) = open(db, &args[1])?.unwrap_or_else(|| (HyperLogLog::default(), 0));
    if is_dense {
        counter.replace_registers(union.to_dense());
    } else {
        counter.merge(&union.to_dense())?;
    }
    save(db, &args[1], counter, deadline_ms)?;
    out.ok();
    Ok(())
}

pub(crate) fn pfdebug(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut counter, deadline_ms) = open(db, &args[2])?.ok_or("ERR The specified key does not exist")?;
    let mut is_changed = false;
    match () {
        () if args.is(1, "getreg") => {
            is_changed = counter.make_dense()?;
            let registers = counter.registers()?;
            out.array(registers.len());
            registers.into_iter().for_each(|value| out.int(i64::from(value)));
        }
        () if args.is(1, "decode") && counter.is_dense() => return Err("ERR HLL encoding is not sparse".into()),
        () if args.is(1, "decode") => out.bulk(counter.runs_text().as_bytes()),
        () if args.is(1, "encoding") => out.status(if counter.is_dense() { "dense" } else { "sparse" }),
        () if args.is(1, "todense") => {
            is_changed = counter.make_dense()?;
            out.int(i64::from(is_changed));
        }
        () => return Err(format!("ERR Unknown PFDEBUG subcommand '{}'", args[1].escape_ascii()).into()),
    }
    if is_changed {
        db.set_string(&args[2], counter.into_bytes(), deadline_ms)?;
    }
    Ok(())
}

/// Tries whether registers keep what they are given, and whether both forms count right.
pub(crate) fn pfselftest(db: &mut Db<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut counter = HyperLogLog::default();
    counter.make_dense()?;
    let mut expected = counter.registers()?;
    for _ in 0..TEST_ROUNDS {
        db.work(4 * REGISTERS_COST)?;
        for (index, value) in expected.iter_mut().enumerate() {
            *value = (*value).max(db.random.below(64) as u8);
            counter.raise(index, *value)?;
        }
        if counter.registers()? != expected {
            return Err("ERR TESTFAILED A register does not keep its value".into());
        }
    }
    let (mut sparse, mut dense, seed) = (HyperLogLog::default(), HyperLogLog::default(), db.random.next_u64());
    dense.make_dense()?;
    for count in 1..=TEST_ELEMENTS {
        db.work(ELEMENT_COST)?;
        let element = (count ^ seed).to_le_bytes();
        if sparse.add(&element)? != dense.add(&element)? {
            return Err("ERR TESTFAILED dense/sparse disagree".into());
        }
    }
    let estimate = estimate(&dense.registers()?);
    // Six times the standard error, 1.04 / sqrt(16384).
    if estimate.abs_diff(TEST_ELEMENTS) > TEST_ELEMENTS / 20 {
        return Err(format!("ERR TESTFAILED Too big error. card:{TEST_ELEMENTS} estimate:{estimate}").into());
    }
    out.ok();
    Ok(())
}
