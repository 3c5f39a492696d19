//! What sorted sets, and plain ones among them, have in common: ZUNION, ZINTER, ZDIFF and the forms that store or only count it.

use super::collection::{Members, SortedSet};
use super::db::{CommandError, Content, Db, Done, SYNTAX, Stored, WRONG_TYPE};
use super::gathered::Gathered;
use super::lists::positive;
use super::members::WALKED_A_LOOKUP;
use super::scored::{Show, by_score};
use super::slices::{each, mapped, sorted};
use super::sorted_sets::{Scored, begin_members, put_member, store};
use super::strings::integer;
use ringkv_base::record::CollectionType;
use ringkv_wire::number::parse_f64;
use ringkv_wire::resp::{Answer, Args};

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
    /// The sum of the weights of the sets that have the member.
    Count,
}

impl Aggregate {
    fn of(self, one: f64, other: f64) -> f64 {
        match self {
            // Infinities of both signs are nothing together.
            Aggregate::Sum | Aggregate::Count => not_nan(one + other),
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
    fn parse(db: &mut Db<'_>, args: Args<'a>, at: usize, (how, form): (How, Form), name: &str) -> Result<Question<'a>, CommandError> {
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
                    let all = [("sum", Aggregate::Sum), ("min", Aggregate::Min), ("max", Aggregate::Max), ("count", Aggregate::Count)];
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

    /// What a score of the set at this place adds to the result.
    fn weighted(&self, score: f64, at: usize) -> f64 {
        if self.aggregate == Aggregate::Count { self.weights[at] } else { not_nan(score * self.weights[at]) }
    }

    /// The members of the result, in no order.
    fn answer(&self, db: &mut Db<'_>, how: How) -> Result<Vec<Scored>, CommandError> {
        let mut inputs = Vec::with_capacity(self.keys.len());
        for (at, key) in self.keys.iter().enumerate() {
            inputs.push((Input::open(db, key)?.len(), at));
        }
        if how != How::Diff {
            // The order in which Redis adds scores up: sums of decimals depend on it.
            inputs = sorted(db, inputs, Ord::cmp)?;
        }
        let (gathered, filters) = inputs.split_at(if how == How::Union { inputs.len() } else { 1 });
        let mut found = Gathered::new(db);
        for (_, at) in gathered {
            Input::open(db, &self.keys[*at])?.walk(db, &mut |member, score| {
                let score = self.weighted(score, *at);
                if let Some(had) = found.add(member, score)? {
                    *had = self.aggregate.of(*had, score);
                }
                Ok(true)
            })?;
        }
        // None: the member is not in the result.
        let mut scores = mapped(db, found.members(), |(_, score)| Some(*score))?;
        for (_, at) in filters {
            let others = Input::open(db, &self.keys[*at])?.scores_of(db, &found)?;
            each(db, scores.iter_mut().zip(others), |(had, other)| {
                *had = match how {
                    How::Diff => had.filter(|_| other.is_none()),
                    _ => had.zip(other).map(|(had, other)| self.aggregate.of(had, self.weighted(other, *at))),
                };
            })?;
        }
        let mut result = Vec::new();
        each(db, found.into_members().into_iter().zip(scores), |((member, _), score)| result.extend(score.map(|score| (member, score))))?;
        Ok(result)
    }
}

/// A set that a command names. Each member of a plain set has the score 1.
enum Input {
    Plain(Members),
    Sorted(SortedSet),
}

impl Input {
    fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Input, CommandError> {
        if type_of(db, key)? == Some(CollectionType::Set) {
            return Members::set(db, key).map(Input::Plain);
        }
        Ok(Input::Sorted(SortedSet::open(db, key)?.map_or_else(SortedSet::empty, |(set, _)| set)))
    }

    fn len(&self) -> u64 {
        match self {
            Input::Plain(set) => set.len(),
            Input::Sorted(set) => set.len(),
        }
    }

    fn walk(&self, db: &mut Db<'_>, show: &mut Show<'_>) -> Done {
        match self {
            Input::Plain(set) => set.walk(db, &mut |member, _| show(member, 1.0)),
            Input::Sorted(set) => set.walk(db, 0, false, show),
        }
    }

    /// The score that each of these members has here.
    fn scores_of(&self, db: &mut Db<'_>, wanted: &Gathered) -> Result<Vec<Option<f64>>, CommandError> {
        let mut scores = vec![None; wanted.members().len()];
        if self.len() <= WALKED_A_LOOKUP * scores.len() as u64 {
            self.walk(db, &mut |member, score| {
                if let Some(at) = wanted.place(member) {
                    scores[at] = Some(score);
                }
                Ok(true)
            })?;
            return Ok(scores);
        }
        for ((member, _), score) in wanted.members().iter().zip(&mut scores) {
            *score = match self {
                Input::Plain(set) => set.get(db, member)?.map(|_| 1.0),
                Input::Sorted(set) => set.score(db, member)?,
            };
        }
        Ok(scores)
    }
}

/// Whether a key has a set or a sorted set; none: it has nothing.
fn type_of(db: &mut Db<'_>, key: &[u8]) -> Result<Option<CollectionType>, CommandError> {
    db.look(key, |stored| match stored {
        None => Ok(None),
        Some(Stored { content: Content::Collection { of: of @ (CollectionType::Set | CollectionType::SortedSet), .. }, .. }) => {
            Ok(Some(of))
        }
        Some(_) => Err(CommandError::from(WRONG_TYPE)),
    })?
}

fn show(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, how: How, name: &str) -> Done {
    let question = Question::parse(db, args, 1, (how, Form::Shown), name)?;
    let found = question.answer(db, how)?;
    let found = sorted(db, found, by_score)?;
    begin_members(out, found.len(), question.with_scores);
    each(db, found, |(member, score)| put_member(out, &member, question.with_scores.then_some(score)))
}

fn keep(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>, how: How, name: &'static str) -> Done {
    let found = Question::parse(db, args, 2, (how, Form::Stored), name)?.answer(db, how)?;
    out.count(found.len());
    store(db, &args[1], found, name)
}

pub(crate) fn zunion(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, How::Union, "zunion")
}

pub(crate) fn zinter(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, How::Inter, "zinter")
}

pub(crate) fn zdiff(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    show(db, args, out, How::Diff, "zdiff")
}

pub(crate) fn zunionstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    keep(db, args, out, How::Union, "zunionstore")
}

pub(crate) fn zinterstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    keep(db, args, out, How::Inter, "zinterstore")
}

pub(crate) fn zdiffstore(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    keep(db, args, out, How::Diff, "zdiffstore")
}

pub(crate) fn zintercard(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let question = Question::parse(db, args, 1, (How::Inter, Form::Counted), "zintercard")?;
    let found = question.answer(db, How::Inter)?.len();
    out.count(if question.limit > 0 { found.min(question.limit) } else { found });
    Ok(())
}
