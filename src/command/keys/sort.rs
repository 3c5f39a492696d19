//! SORT: the elements of a collection by their own value, or by what keys named after them have.

use crate::db::slices::{each, mapped, sorted};
use crate::db::{Class, CommandError, Content, Db, Done, SYNTAX, Stored, WRONG_TYPE};
use crate::effects::ELEMENTS_OF_EFFECT;
use crate::hashes::check_value;
use crate::storage::collection::{List, Members, SortedSet, score_bytes};
use crate::strings::integer;
use ringkv_base::limits::KEY_BYTES_MAX;
use ringkv_base::record::CollectionType;
use ringkv_feed::change::Found;
use ringkv_wire::number::parse_f64;
use ringkv_wire::resp::{Answer, Args};
use std::borrow::Cow;

/// Elements whose keys are loaded together.
const LOADED_AT_ONCE: usize = 256;

/// A key, or a field of a hash, named after an element: `weight_*`, `user_*->age`.
#[derive(Clone, Copy)]
struct Pattern<'a> {
    before: &'a [u8],
    behind: &'a [u8],
    field: Option<&'a [u8]>,
}

impl<'a> Pattern<'a> {
    /// None: it has no star, so it names nothing.
    fn parse(text: &'a [u8]) -> Option<Pattern<'a>> {
        let star = text.iter().position(|byte| *byte == b'*')?;
        let (before, behind) = (&text[..star], &text[star + 1..]);
        let arrow = behind.windows(2).position(|two| two == b"->").filter(|at| at + 2 < behind.len());
        Some(match arrow {
            Some(at) => Pattern { before, behind: &behind[..at], field: Some(&behind[at + 2..]) },
            None => Pattern { before, behind, field: None },
        })
    }

    /// None: no key is that long.
    fn key(&self, element: &[u8]) -> Option<Vec<u8>> {
        let parts = [self.before, element, self.behind];
        (parts.iter().map(|part| part.len()).sum::<usize>() <= KEY_BYTES_MAX).then(|| parts.concat())
    }

    /// Loads the keys of some elements together.
    fn want(&self, db: &mut Db<'_>, elements: &[Vec<u8>]) -> Done {
        db.work(1)?;
        let keys: Vec<Vec<u8>> = elements.iter().filter_map(|element| self.key(element)).collect();
        db.want(keys.iter().map(|key| &key[..]))
    }

    fn value(&self, db: &mut Db<'_>, element: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        let Some(key) = self.key(element) else { return Ok(None) };
        let (string, is_hash) = db.look_joined(&key, |stored| match stored {
            Some(Stored { content: Content::String(value), .. }) => (Some(value.to_vec()), false),
            Some(Stored { content: Content::Collection { of: CollectionType::Hash, .. }, .. }) => (None, true),
            _ => (None, false),
        })?;
        match self.field {
            None => Ok(string),
            Some(field) if is_hash => Members::hash(db, &key)?.get(db, field),
            Some(_) => Ok(None),
        }
    }
}

enum By<'a> {
    Element,
    /// It keeps the order that the collection has.
    Nothing,
    Pattern(Pattern<'a>),
}

enum Get<'a> {
    Element,
    Nothing,
    Pattern(Pattern<'a>),
}

struct Question<'a> {
    is_back: bool,
    is_text: bool,
    limit: Option<(i64, i64)>,
    by: By<'a>,
    gets: Vec<Get<'a>>,
    store: Option<&'a [u8]>,
}

impl<'a> Question<'a> {
    fn parse(args: Args<'a>, only_reads: bool) -> Result<Question<'a>, CommandError> {
        let mut question = Question { is_back: false, is_text: false, limit: None, by: By::Element, gets: Vec::new(), store: None };
        let mut at = 2;
        while at < args.len() {
            match (args.get(at + 1), args.get(at + 2)) {
                _ if args.is(at, "asc") => question.is_back = false,
                _ if args.is(at, "desc") => question.is_back = true,
                _ if args.is(at, "alpha") => question.is_text = true,
                (Some(start), Some(count)) if args.is(at, "limit") => {
                    question.limit = Some((integer(start)?, integer(count)?));
                    at += 2;
                }
                (Some(key), _) if args.is(at, "store") && !only_reads => {
                    question.store = Some(key);
                    at += 1;
                }
                (Some(text), _) if args.is(at, "by") => {
                    question.by = Pattern::parse(text).map_or(By::Nothing, By::Pattern);
                    at += 1;
                }
                (Some(text), _) if args.is(at, "get") => {
                    question.gets.push(match Pattern::parse(text) {
                        _ if text == b"#" => Get::Element,
                        Some(pattern) => Get::Pattern(pattern),
                        None => Get::Nothing,
                    });
                    at += 1;
                }
                _ => return Err(SYNTAX.into()),
            }
            at += 1;
        }
        Ok(question)
    }
}

/// The elements of a list, a set or a sorted set, in its order.
fn elements(db: &mut Db<'_>, key: &[u8]) -> Result<(Vec<Vec<u8>>, Option<CollectionType>), CommandError> {
    let of = db.look(key, |stored| match stored {
        None => Ok(None),
        Some(Stored { content: Content::Collection { of, .. }, .. }) => Ok(Some(of)),
        Some(_) => Err(CommandError::from(WRONG_TYPE)),
    })??;
    let elements = match of {
        None => Vec::new(),
        Some(CollectionType::List) => match List::open(db, key)? {
            Some((list, _)) => list.range(db, 0, list.len())?,
            None => Vec::new(),
        },
        Some(CollectionType::Set) => {
            let all = Members::set(db, key)?.all(db)?;
            mapped(db, all, |(member, _)| member)?
        }
        Some(CollectionType::SortedSet) => match SortedSet::open(db, key)? {
            Some((set, _)) => {
                let all = set.range(db, 0, set.len(), false)?;
                mapped(db, all, |(member, _)| member)?
            }
            None => Vec::new(),
        },
        Some(_) => return Err(WRONG_TYPE.into()),
    };
    Ok((elements, of))
}

/// A word as a number, as strtod reads it: none is zero, blanks may stand before it, and a zero byte ends it.
fn weight(text: &[u8]) -> Result<f64, CommandError> {
    let text = text.split(|byte| *byte == 0).next().unwrap_or_default().trim_ascii_start();
    if text.is_empty() {
        return Ok(0.0);
    }
    // Both zeros are one number.
    parse_f64(text).map(|number| number + 0.0).ok_or_else(|| "ERR One or more scores can't be converted into double".into())
}

fn arrange(db: &mut Db<'_>, mut elements: Vec<Vec<u8>>, question: &Question<'_>) -> Result<Vec<Vec<u8>>, CommandError> {
    // For each element its number, the text of its key, and its place.
    let (mut rows, mut quota) = (Vec::with_capacity(elements.len()), db.quota());
    for (at, element) in elements.iter().enumerate() {
        db.work(1)?;
        let value = match &question.by {
            By::Pattern(pattern) => {
                if at.is_multiple_of(LOADED_AT_ONCE) {
                    pattern.want(db, &elements[at..elements.len().min(at + LOADED_AT_ONCE)])?;
                }
                pattern.value(db, element)?.map(Cow::Owned)
            }
            _ => Some(Cow::Borrowed(&element[..])),
        };
        let number = if question.is_text { 0.0 } else { value.as_deref().map_or(Ok(0.0), weight)? };
        let text = value.filter(|_| question.is_text);
        quota.hold(text.as_ref().map_or(0, |text| text.len()))?;
        rows.push((score_bytes(number), text, at));
    }
    let rows = sorted(db, rows, |one, other| {
        let order = (one.0, &one.1).cmp(&(other.0, &other.1));
        let order = if question.is_text { order } else { order.then_with(|| elements[one.2].cmp(&elements[other.2])) };
        // Texts that are equal stay as they were.
        (if question.is_back { order.reverse() } else { order }).then(one.2.cmp(&other.2))
    })?;
    let places = mapped(db, rows, |(.., at)| at)?;
    mapped(db, places, |at| std::mem::take(&mut elements[at]))
}

fn run(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, only_reads: bool) -> Done {
    let mut question = Question::parse(args, only_reads)?;
    let (mut elements, of) = elements(db, &args[1])?;
    if matches!(question.by, By::Nothing) && of == Some(CollectionType::Set) && (question.store.is_some() || db.is_in_script) {
        // A set has no order that could be kept.
        (question.by, question.is_text) = (By::Element, true);
    }
    if !matches!(question.by, By::Nothing) {
        elements = arrange(db, elements, &question)?;
    } else if question.is_back && of == Some(CollectionType::SortedSet) {
        elements.reverse();
    }
    if let Some((start, count)) = question.limit {
        let start = usize::try_from(start).unwrap_or(0).min(elements.len());
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(elements.len() - start);
        elements = elements.split_off(start);
        elements.truncate(count);
    }
    let found = gather(db, elements, &question.gets)?;
    let Some(target) = question.store else {
        out.array(found.len());
        return each(db, found, |value| out.bulk_or_null(value.as_deref()));
    };
    found.iter().flatten().try_for_each(|value| check_value(value))?;
    let (had, len) = (db.exists(target)?, found.len());
    if db.is_recording() && (had || len > 0) {
        db.record_removal(target);
        for some in found.chunks(ELEMENTS_OF_EFFECT) {
            db.work(some.len() as u32 / 16)?;
            db.record_at(b"RPUSH", (target, Found::Unread), some.iter().map(|value| value.as_deref().unwrap_or_default()));
        }
    }
    db.building(target, |db| List::build(db, found.into_iter().map(Option::unwrap_or_default).collect()))?.replace(db, target)?;
    match (len == 0, had) {
        (false, _) => db.event(Class::List, "sortstore", target),
        (true, true) => db.event(Class::Generic, "del", target),
        (true, false) => {}
    }
    out.count(len);
    Ok(())
}

fn gather(db: &mut Db<'_>, elements: Vec<Vec<u8>>, gets: &[Get<'_>]) -> Result<Vec<Option<Vec<u8>>>, CommandError> {
    if gets.is_empty() {
        return Ok(elements.into_iter().map(Some).collect());
    }
    let (mut found, mut quota) = (Vec::new(), db.quota());
    for some in elements.chunks(LOADED_AT_ONCE) {
        for get in gets {
            if let Get::Pattern(pattern) = get {
                pattern.want(db, some)?;
            }
        }
        for (element, get) in some.iter().flat_map(|element| gets.iter().map(move |get| (element, get))) {
            db.work(1)?;
            let one = match get {
                Get::Element => Some(element.clone()),
                Get::Nothing => None,
                Get::Pattern(pattern) => pattern.value(db, element)?,
            };
            quota.answer(one.as_ref().map_or(0, Vec::len) + size_of::<Option<Vec<u8>>>())?;
            found.push(one);
        }
    }
    Ok(found)
}

pub(crate) fn sort(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run(db, args, out, false)
}

pub(crate) fn sort_ro(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    run(db, args, out, true)
}
