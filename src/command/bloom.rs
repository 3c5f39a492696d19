//! The commands of Bloom filters, `BF.*`, with the replies and error texts of Redis 8. `filter` says how one is stored.

mod filter;
mod layer;

use super::db::{Class, CommandError, Db, Done, WRONG_TYPE};
use crate::storage::ends::Roots;
use crate::storage::pieces::Pieces;
pub(crate) use filter::{BAD_DATA, Filter};
use filter::{CAPACITY_MAX, EXPANSION_MAX, Options, RATE_MAX};
use layer::Hashed;
use ringkv_wire::number::{parse_f64, parse_i64};
use ringkv_wire::resp::{Answer, Args};

const NOT_FOUND: &str = "ERR not found";
/// The most bytes of one reply of BF.SCANDUMP.
const CHUNK_BYTES_MAX: usize = 1 << 20;
/// When the block of an item is on disk, those of so many further items are loaded with it.
const ITEMS_AHEAD: usize = 64;

/// The roots of the filter's trees.
pub(crate) fn roots(head: &[u8]) -> Result<Roots, CommandError> {
    Ok(Vec::from_iter(Filter::decode(head)?.pieces().and_then(Pieces::root)))
}

/// Copies a filter with all its nodes, and returns the head of the copy.
pub(crate) fn copied(db: &mut Db<'_>, head: &[u8]) -> Result<Vec<u8>, CommandError> {
    Ok(Filter::decode(head)?.copied(db)?.encode())
}

/// About the bytes of the filter's nodes, for MEMORY USAGE.
pub(crate) fn node_bytes(head: &[u8]) -> Result<u64, CommandError> {
    Ok(Filter::decode(head)?.pieces().map_or(0, Pieces::stored_bytes))
}

fn existing(db: &mut Db<'_>, key: &[u8]) -> Result<Filter, CommandError> {
    Filter::open(db, key)?.ok_or_else(|| NOT_FOUND.into())
}

fn wrong_arity(name: &str) -> CommandError {
    format!("ERR wrong number of arguments for '{name}' command").into()
}

fn checked_rate(rate: f64) -> Option<f64> {
    (rate > 0.0 && rate < 1.0).then_some(rate.min(RATE_MAX))
}

fn within(number: i64, min: u64, max: u64) -> Option<u64> {
    u64::try_from(number).ok().filter(|number| (min..=max).contains(number))
}

/// `BF.RESERVE key rate capacity [EXPANSION expansion] [NONSCALING]`. Redis ignores other words.
pub(crate) fn reserve(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 7 {
        return Err(wrong_arity("bf.reserve"));
    }
    let rate = parse_f64(&args[2]).filter(|rate| !rate.is_nan()).ok_or("ERR bad error rate")?;
    let rate = checked_rate(rate).ok_or("ERR error rate must be in the range (0.000000, 1.000000)")?;
    let capacity = parse_i64(&args[3]).ok_or("ERR bad capacity")?;
    let capacity = within(capacity, 1, CAPACITY_MAX).ok_or("ERR capacity must be in the range [1, 1073741824]")?;
    let place = |word: &str| (4..args.len()).find(|at| args.is(*at, word));
    let expansion = match (place("expansion"), place("nonscaling")) {
        (None, None) => Options::DEFAULT.expansion,
        (None, Some(_)) => 0,
        (Some(at), nonscaling) => {
            let expansion = parse_i64(args.get(at + 1).ok_or("ERR no expansion")?).ok_or("ERR bad expansion")?;
            if expansion != 0 && nonscaling.is_some() {
                return Err("Nonscaling filters cannot expand".into());
            }
            within(expansion, 0, EXPANSION_MAX).ok_or("ERR expansion must be in the range [0, 32768]")?
        }
    };
    if Filter::open(db, &args[1])?.is_some() {
        return Err("ERR item exists".into());
    }
    Filter::new(db, Options { rate, capacity, expansion })?.save(db, &args[1])?;
    db.event(Class::Module, "bf.reserve", &args[1]);
    out.ok();
    Ok(())
}

fn open_or_new(db: &mut Db<'_>, key: &[u8], options: Options) -> Result<Filter, CommandError> {
    Filter::open(db, key)?.map_or_else(|| Filter::new(db, options), Ok)
}

pub(crate) fn add(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut filter = open_or_new(db, &args[1], Options::DEFAULT)?;
    let is_new = filter.add(db, Hashed::of(&args[2]))??;
    if is_new {
        filter.save(db, &args[1])?;
        db.event(Class::Module, "bf.add", &args[1]);
    }
    out.boolean(is_new);
    Ok(())
}

pub(crate) fn madd(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let filter = open_or_new(db, &args[1], Options::DEFAULT)?;
    add_all(db, &args[1], filter, args.from(2), out)
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR rate] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item...`. Redis tells the options
/// apart by their first letters.
pub(crate) fn insert(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut options, mut creates, mut scales) = (Options::DEFAULT, true, true);
    let word = |at: usize| args.get(at).ok_or_else(|| wrong_arity("bf.insert"));
    let mut at = 2;
    loop {
        let option = word(at)?;
        let letters = [0, 1, 2].map(|at| option.get(at).map_or(0, u8::to_ascii_lowercase));
        at += usize::from(matches!(letters[0], b'c' | b'e'));
        let number = |min, max| word(at).map(|word| parse_i64(word).and_then(|number| within(number, min, max)));
        match letters {
            [b'i', ..] => break,
            [b'c', ..] => options.capacity = number(1, CAPACITY_MAX)?.ok_or("Bad capacity")?,
            [b'e', b'r', _] => options.rate = parse_f64(word(at)?).and_then(checked_rate).ok_or("Bad error rate")?,
            [b'e', ..] => options.expansion = number(0, EXPANSION_MAX)?.ok_or("Bad expansion")?,
            [b'n', _, b'c'] => creates = false,
            [b'n', ..] => scales = false,
            _ => return Err("Unknown argument received".into()),
        }
        db.work(1)?;
        at += 1;
    }
    word(at + 1)?;
    let options = Options { expansion: if scales { options.expansion } else { 0 }, ..options };
    let filter = if creates { open_or_new(db, &args[1], options)? } else { existing(db, &args[1])? };
    add_all(db, &args[1], filter, args.from(at + 1), out)
}

/// The reply ends with an error at the first item that the filter has no room for. The items before it stay.
fn add_all(db: &mut Db<'_>, key: &[u8], mut filter: Filter, items: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (begun, had, mut count) = (out.out.len(), filter.items, 0);
    for item in items.iter() {
        count += 1;
        match filter.add(db, Hashed::of(item)).inspect_err(|stop| look_ahead(db, &filter, stop, items.from(count)))? {
            Ok(is_new) => out.boolean(is_new),
            Err(why) => {
                out.error(why);
                break;
            }
        }
    }
    out.array_from(begun, count);
    if filter.items > had {
        filter.save(db, key)?;
        db.event(Class::Module, "bf.add", key);
    }
    Ok(())
}

/// If the command must start again, asks for the blocks of its next items too.
fn look_ahead(db: &mut Db<'_>, filter: &Filter, stop: &CommandError, items: Args<'_>) {
    if *stop == CommandError::Retry {
        items.iter().take(ITEMS_AHEAD).for_each(|item| drop(filter.contains(db, Hashed::of(item))));
    }
}

pub(crate) fn exists(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    // As in Redis, a key of another type has no items.
    let filter = match Filter::open(db, &args[1]) {
        Err(CommandError::Reply(why)) if why == WRONG_TYPE => None,
        other => other?,
    };
    for at in 2..args.len() {
        let found = filter.as_ref().map_or(Ok(false), |filter| {
            filter.contains(db, Hashed::of(&args[at])).inspect_err(|stop| look_ahead(db, filter, stop, args.from(at + 1)))
        });
        out.boolean(found?);
    }
    Ok(())
}

pub(crate) fn mexists(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.array(args.len() - 2);
    exists(db, args, out)
}

pub(crate) fn card(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    out.int(Filter::open(db, &args[1])?.map_or(0, |filter| filter.items as i64));
    Ok(())
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
pub(crate) fn info(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 3 {
        return Err(wrong_arity("bf.info"));
    }
    let filter = existing(db, &args[1])?;
    let mut facts = vec![
        ("capacity", "Capacity", Some(filter.capacity())),
        ("size", "Size", Some((filter.len() + filter.description().len()) as u64)),
        ("filters", "Number of filters", Some(filter.layers.len() as u64)),
        ("items", "Number of items inserted", Some(filter.items)),
        ("expansion", "Expansion rate", Some(filter.options.expansion).filter(|expansion| *expansion > 0)),
    ];
    facts.retain(|(word, ..)| args.len() == 2 || args.is(2, word));
    if facts.is_empty() {
        return Err("Invalid information value".into());
    }
    let has_names = args.len() == 2 || out.is_resp3;
    if has_names {
        out.map(facts.len())
    } else {
        out.array(1)
    }
    for (_, name, value) in facts {
        if has_names {
            out.status(name);
        }
        match value {
            Some(value) => out.int(value as i64),
            None => out.null(),
        }
    }
    Ok(())
}

pub(crate) fn debug(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let filter = existing(db, &args[1])?;
    out.array(1 + filter.layers.len());
    out.bulk(format!("size:{}", filter.items).as_bytes());
    let mut left = filter.items;
    for (at, layer) in filter.layers.iter().enumerate() {
        let (bytes, hashes, capacity) = (layer.bytes(), layer.hashes, filter.options.capacity_of(at));
        let (bits, size, ratio) = (8 * bytes, left.min(capacity), six_digits(filter.options.rate_of(at)));
        out.bulk(
            format!("bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} size:{size} ratio:{ratio}").as_bytes(),
        );
        left -= size;
    }
    Ok(())
}

/// A number below 1 as `%g` of C prints it.
fn six_digits(number: f64) -> String {
    let rounded: f64 = format!("{number:.5e}").parse().unwrap_or(number);
    match format!("{rounded:e}").split_once("e-") {
        Some((digits, exponent)) if rounded < 1e-4 => format!("{digits}e-{exponent:0>2}"),
        _ => rounded.to_string(),
    }
}

/// `BF.SCANDUMP key iterator`. Iterator 0 gives the description. Any other is one more than an offset, and its chunk is the next run of
/// stored bytes. The iterator of the reply marks the chunk's end, so that holes need no chunk.
pub(crate) fn scandump(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let filter = existing(db, &args[1])?;
    let (mut next, mut chunk) = (0, Vec::new());
    match parse_i64(&args[2]).ok_or("Second argument must be numeric")? {
        ..0 => {}
        0 => (next, chunk) = (1, filter.description()),
        iterator => filter.each(db, iterator as usize - 1..filter.len(), &mut |offset, bytes| {
            let is_taken = chunk.is_empty() || offset + 1 == next && chunk.len() + bytes.len() <= CHUNK_BYTES_MAX;
            if is_taken {
                chunk.extend_from_slice(bytes);
                next = offset + bytes.len() + 1;
            }
            Ok(is_taken)
        })?,
    }
    out.array(2);
    out.count(next);
    out.bulk(&chunk);
    Ok(())
}

/// `BF.LOADCHUNK key iterator chunk` takes a reply of BF.SCANDUMP.
pub(crate) fn loadchunk(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (key, chunk) = (&args[1], &args[3]);
    let iterator = parse_i64(&args[2]).ok_or("ERR Second argument must be numeric")?;
    let filter = match Filter::open(db, key)? {
        None if iterator == 1 => Filter::described(chunk)?,
        None => return Err(NOT_FOUND.into()),
        Some(mut filter) => {
            let start = usize::try_from(iterator).ok().filter(|end| *end >= chunk.len().max(1)).ok_or(BAD_DATA)? - chunk.len();
            let offset = start.checked_sub(1).filter(|offset| *offset < filter.len()).ok_or("ERR invalid offset - no link found")?;
            if chunk.len() > filter.len() - offset {
                return Err("ERR invalid chunk - Too big for current filter".into());
            }
            filter.write(db, offset, chunk)?;
            filter
        }
    };
    filter.save(db, key)?;
    db.event(Class::Module, "bf.loadchunk", key);
    out.ok();
    Ok(())
}
