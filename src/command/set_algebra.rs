//! What sorted sets, and plain ones among them, have in common: ZUNION, ZINTER, ZDIFF and the forms that store or only count it.

use super::collection::{Members, SortedSet, score_bytes};
use super::db::{Content, Db, Done, SYNTAX, Stop, Stored, WRONG_TYPE};
use super::lists::positive;
use super::sorted_sets::{Scored, put_members, store};
use super::strings::integer;
use crate::base::record::CollectionType;
use crate::wire::number::parse_f64;
use crate::wire::resp::{Answer, Args};
use std::collections::HashMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum How {
    Union,
    Inter,
    Diff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            // Infinities of both signs are nothing together.
            Aggregate::Sum => not_nan(one + other),
            Aggregate::Min => one.min(other),
            Aggregate::Max => one.max(other),
        }
    }
}

fn not_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

struct Question<'a> {
    keys: Args<'a>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

/// What a command may say behind its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Shown,
    Stored,
    Counted,
}

impl<'a> Question<'a> {
    fn parse(db: &mut Db<'_>, args: Args<'a>, at: usize, (how, form): (How, Form), name: &str) -> Result<Question<'a>, Stop> {
        let count = integer(&args[at])?;
        if count < 1 {
            return Err(format!("ERR at least 1 input key is needed for '{name}' command").into());
        }
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        if count > args.len() - at - 1 {
            return Err(SYNTAX.into());
        }
        let keys = args.from(at + 1).first(count);
        db.want(keys.iter())?;
        for key in keys.iter() {
            type_of(db, key)?;
        }
        let mut question = Question { keys, weights: vec![1.0; count], aggregate: Aggregate::Sum, with_scores: false, limit: 0 };
        let mut next = at + 1 + count;
        while next < args.len() {
            let left = args.len() - next - 1;
            match () {
                () if how != How::Diff && form != Form::Counted && args.is(next, "weights") && left >= count => {
                    for (weight, text) in question.weights.iter_mut().zip(args.from(next + 1).iter()) {
                        *weight = parse_f64(text).ok_or("ERR weight value is not a float")?;
                    }
                    next += count;
                }
                () if how != How::Diff && form != Form::Counted && args.is(next, "aggregate") && left >= 1 => {
                    let all = [("sum", Aggregate::Sum), ("min", Aggregate::Min), ("max", Aggregate::Max)];
                    let named = all.into_iter().find(|(word, _)| args.is(next + 1, word));
                    question.aggregate = named.ok_or(SYNTAX)?.1;
                    next += 1;
                }
                () if form == Form::Shown && args.is(next, "withscores") => question.with_scores = true,
                () if form == Form::Counted && args.is(next, "limit") && left >= 1 => {
                    question.limit = positive(&args[next + 1], "ERR LIMIT can't be negative")? as usize;
                    next += 1;
                }
                () => return Err(SYNTAX.into()),
            }
            next += 1;
        }
        Ok(question)
    }

    fn answer(&self, db: &mut Db<'_>, how: How) -> Result<Vec<Scored>, Stop> {
        db.want(self.keys.iter())?;
        let mut sets = Vec::new();
        for (key, weight) in self.keys.iter().zip(&self.weights) {
            let members = members_of(db, key)?;
            sets.push(members.into_iter().map(|(member, score)| (member, not_nan(score * weight))).collect::<HashMap<_, _>>());
        }
        if how != How::Diff {
            // The order in which Redis adds scores up: sums of decimals depend on it.
            sets.sort_by_key(HashMap::len);
        }
        let mut found = sets.remove(0);
        for other in sets {
            match how {
                How::Union => {
                    for (member, score) in other {
                        found.entry(member).and_modify(|had| *had = self.aggregate.of(*had, score)).or_insert(score);
                    }
                }
                How::Inter => found.retain(|member, had| {
                    other.get(member).is_some_and(|score| {
                        *had = self.aggregate.of(*had, *score);
                        true
                    })
                }),
                How::Diff => found.retain(|member, _| !other.contains_key(member)),
            }
        }
        let mut found: Vec<Scored> = found.into_iter().collect();
        // Both zeros are the same score.
        found.sort_by(|one, other| (score_bytes(one.1), &one.0).cmp(&(score_bytes(other.1), &other.0)));
        Ok(found)
    }
}

/// Whether a key has a set or a sorted set; none: it has nothing.
fn type_of(db: &mut Db<'_>, key: &[u8]) -> Result<Option<CollectionType>, Stop> {
    db.look(key, |stored| match stored {
        None => Ok(None),
        Some(Stored { content: Content::Collection { of: of @ (CollectionType::Set | CollectionType::SortedSet), .. }, .. }) => {
            Ok(Some(of))
        }
        Some(_) => Err(Stop::from(WRONG_TYPE)),
    })?
}

/// The members of a plain set count 1 each.
fn members_of(db: &mut Db<'_>, key: &[u8]) -> Result<Vec<Scored>, Stop> {
    match type_of(db, key)? {
        None => Ok(Vec::new()),
        Some(CollectionType::Set) => Ok(Members::set(db, key)?.all(db)?.into_iter().map(|(member, _)| (member, 1.0)).collect()),
        Some(_) => SortedSet::open(db, key)?.map_or(Ok(Vec::new()), |(set, _)| set.range(db, 0, set.len(), false)),
    }
}

fn show(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, how: How, name: &str) -> Done {
    let question = Question::parse(db, args, 1, (how, Form::Shown), name)?;
    let found = question.answer(db, how)?;
    put_members(out, &found, question.with_scores);
    Ok(())
}

fn keep(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, how: How, name: &'static str) -> Done {
    let found = Question::parse(db, args, 2, (how, Form::Stored), name)?.answer(db, how)?;
    store(db, &args[1], &found, name)?;
    out.count(found.len());
    Ok(())
}

pub fn zunion(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, How::Union, "zunion")
}

pub fn zinter(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, How::Inter, "zinter")
}

pub fn zdiff(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, How::Diff, "zdiff")
}

pub fn zunionstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    keep(db, args, out, How::Union, "zunionstore")
}

pub fn zinterstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    keep(db, args, out, How::Inter, "zinterstore")
}

pub fn zdiffstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    keep(db, args, out, How::Diff, "zdiffstore")
}

pub fn zintercard(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let question = Question::parse(db, args, 1, (How::Inter, Form::Counted), "zintercard")?;
    let found = question.answer(db, How::Inter)?.len();
    out.count(if question.limit > 0 { found.min(question.limit) } else { found });
    Ok(())
}
