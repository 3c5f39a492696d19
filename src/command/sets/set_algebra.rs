//! What sorted sets, and plain ones among them, have in common: ZUNION, ZINTER, ZDIFF and the forms that store or only count it.

use crate::db::slices::{each, sorted};
use crate::db::{CommandError, Content, Db, Done, SYNTAX, Stored, WRONG_TYPE};
use crate::lists::positive;
use crate::sets::gathered::Gathered;
use crate::sets::sieve::{Input, Sieve};
use crate::sorted_sets::scored::by_score;
use crate::sorted_sets::{Scored, begin_members, put_member, store};
use crate::storage::collection::{Members, SortedSet};
use crate::strings::integer;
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

    /// The length and the index of each set, in the order in which they are used.
    fn inputs(&self, db: &mut Db<'_>, how: How) -> Result<Vec<(u64, usize)>, CommandError> {
        let mut inputs = Vec::with_capacity(self.keys.len());
        for (at, key) in self.keys.iter().enumerate() {
            inputs.push((open(db, key)?.len(), at));
        }
        // The order in which Redis adds scores up: sums of decimals depend on it.
        if how == How::Diff { Ok(inputs) } else { sorted(db, inputs, Ord::cmp) }
    }

    /// Shows the members of an intersection or a difference, until `show` says false.
    fn filter(&self, db: &mut Db<'_>, how: How, mut show: impl FnMut(&[u8], f64) -> Result<bool, CommandError>) -> Done {
        let inputs = self.inputs(db, how)?;
        let (first, mut sieve) = (open(db, &self.keys[inputs[0].1])?, Sieve::new());
        while sieve.next_page(db, &first, |score| self.weighted(score, inputs[0].1))? {
            for (_, at) in &inputs[1..] {
                let other = open(db, &self.keys[*at])?;
                sieve.sift(db, &other, |had, there| match how {
                    How::Diff => there.is_none().then_some(had),
                    _ => there.map(|there| self.aggregate.of(had, self.weighted(there, *at))),
                })?;
            }
            for (member, score) in sieve.members() {
                if !show(member, score)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// The members of the result, in no order.
    fn answer(&self, db: &mut Db<'_>, how: How) -> Result<Vec<Scored>, CommandError> {
        if how != How::Union {
            let (mut found, mut quota) = (Vec::new(), db.quota());
            self.filter(db, how, |member, score| {
                quota.hold(member.len())?;
                found.push((member.to_vec(), score));
                Ok(true)
            })?;
            return Ok(found);
        }
        let inputs = self.inputs(db, how)?;
        let mut found = Gathered::new(db, inputs.last().map_or(0, |(len, _)| *len));
        for (_, at) in inputs {
            open(db, &self.keys[at])?.walk(db, &mut |member, score| {
                let score = self.weighted(score, at);
                if let Some(had) = found.add(member, score)? {
                    *had = self.aggregate.of(*had, score);
                }
                Ok(true)
            })?;
        }
        Ok(found.into_members())
    }
}

fn open(db: &mut Db<'_>, key: &[u8]) -> Result<Input, CommandError> {
    if type_of(db, key)? == Some(CollectionType::Set) {
        return Members::set(db, key).map(Input::Plain);
    }
    Ok(Input::Sorted(SortedSet::open(db, key)?.map_or_else(SortedSet::empty, |(set, _)| set)))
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
    let mut found = 0;
    question.filter(db, How::Inter, |_, _| {
        found += 1;
        Ok(found != question.limit)
    })?;
    out.count(found);
    Ok(())
}
