//! KEYS, SCAN, DBSIZE, RANDOMKEY and FLUSHDB as scripts have them. They see what the script has written.

use crate::db::{Db, Done, Listed, SYNTAX};
use crate::keys::glob;
use crate::keys::scan::{PAGE_KEYS, SCANNED_BYTES_MAX, ScanOptions, answer as put_scan};
use ringkv_base::record::{CollectionType, SLOT_BITS};
use ringkv_wire::resp::{Answer, Args};

/// The word of a key's type.
pub(crate) fn type_word(collection: Option<CollectionType>) -> &'static str {
    match collection {
        None | Some(CollectionType::String) => "string",
        Some(CollectionType::Hash) => "hash",
        Some(CollectionType::Set) => "set",
        Some(CollectionType::SortedSet) => "zset",
        Some(CollectionType::List) => "list",
        Some(CollectionType::Stream) => "stream",
        Some(CollectionType::Json) => "ReJSON-RL",
        Some(CollectionType::Bloom) => "MBbloom--",
    }
}

fn each(db: &mut Db<'_>, show: &mut dyn FnMut(&mut Db<'_>, Listed) -> Done) -> Done {
    let mut from = Some(0);
    while let Some(place) = from {
        let page = db.page(place, PAGE_KEYS)?;
        page.keys.into_iter().try_for_each(|listed| show(db, listed))?;
        from = page.next;
    }
    db.written().into_iter().try_for_each(|listed| show(db, listed))
}

fn is_seen(db: &Db<'_>, key: Option<&[u8]>) -> bool {
    db.gate.as_ref().is_none_or(|gate| gate.sees(key))
}

pub(crate) fn keys(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    glob::check(&args[1])?;
    let (at, mut count, mut quota) = (out.out.len(), 0, db.quota());
    each(db, &mut |db, listed| {
        if is_seen(db, Some(&listed.key)) && glob::matches(db, &args[1], &listed.key)? {
            quota.answer(listed.key.len())?;
            out.bulk(&listed.key);
            count += 1;
        }
        Ok(())
    })?;
    out.array_from(at, count);
    Ok(())
}

/// What the script has written comes with the first page. A cursor is the place of a key, so a user who may not see all keys gets his own
/// in one page.
pub(crate) fn scan(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let options = ScanOptions::parse(args, 1)?;
    let mut written = if options.cursor == 0 { db.written() } else { Vec::new() };
    let (mut items, mut found, mut quota) = (Vec::new(), 0, db.quota());
    let mut part = Answer { out: &mut items, is_resp3: false };
    let mut from = Some(options.cursor);
    let sees_all = is_seen(db, None);
    for limit in options.key_pages().chain(std::iter::repeat(PAGE_KEYS).take_while(|_| !sees_all)) {
        let Some(place) = from.filter(|_| !sees_all || part.out.len() < SCANNED_BYTES_MAX) else { break };
        let page = db.page(place, limit)?;
        for listed in page.keys.into_iter().chain(written.drain(..)) {
            if options.wants_type(listed.collection) && is_seen(db, Some(&listed.key)) && options.matches(db, &listed.key)? {
                quota.answer(listed.key.len())?;
                part.bulk(&listed.key);
                found += 1;
            }
        }
        from = page.next;
    }
    put_scan(out, from.unwrap_or(0), found, &items);
    Ok(())
}

pub(crate) fn dbsize(db: &mut Db<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut count = 0;
    each(db, &mut |_, _| {
        count += 1;
        Ok(())
    })?;
    out.count(count);
    Ok(())
}

pub(crate) fn randomkey(db: &mut Db<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    let drawn = db.random.next_u64() >> SLOT_BITS;
    let mut found = db.written();
    for first in [drawn, 0] {
        let (mut from, mut has_found) = (Some(first), false);
        while let Some(place) = from.filter(|_| !has_found) {
            let page = db.page(place, 16)?;
            has_found = !page.keys.is_empty();
            found.extend(page.keys);
            from = page.next;
        }
        if has_found {
            break;
        }
    }
    out.bulk_or_null(db.random.pick(&found).map(|listed| &listed.key[..]));
    Ok(())
}

pub(crate) fn flushdb(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    if args.len() > 2 || args.len() == 2 && !args.is(1, "sync") && !args.is(1, "async") {
        return Err(SYNTAX.into());
    }
    each(db, &mut |db, listed| db.remove(&listed.key).map(drop))?;
    out.ok();
    Ok(())
}
