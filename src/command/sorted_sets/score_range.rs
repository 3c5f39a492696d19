//! Which members of a sorted set a command means: by rank, by score, or by bytes among equal scores. Each range becomes one of ranks.

use crate::db::{CommandError, Db, Done, SYNTAX, damaged};
use crate::sorted_sets::{Scored, begin_members, put_member};
use crate::storage::collection::{SortedSet, score_bytes};
use crate::strings::{integer, part};
use ringkv_wire::number::parse_f64;
use ringkv_wire::resp::{Answer, Args};
use std::ops::Range;

/// What a score takes in an answer, about.
const SCORE_TEXT_BYTES: usize = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Rank,
    Score,
    Bytes,
}

/// A border among the members.
#[derive(Clone, Debug, PartialEq)]
enum Border {
    Start,
    End,
    /// Before the members of this score, or behind them.
    Score {
        score: f64,
        behind: bool,
    },
    /// The same for a member.
    Member {
        member: Vec<u8>,
        behind: bool,
    },
}

impl Border {
    /// The place of `text` as a lower bound (`is_low`) or an upper one.
    fn parse(order: Order, text: &[u8], is_low: bool) -> Result<Border, CommandError> {
        let (sign, rest) = text.split_first().map_or((0, text), |(sign, rest)| (*sign, rest));
        if order == Order::Score {
            let (is_open, number) = if sign == b'(' { (true, rest) } else { (false, text) };
            // As C reads it: spaces before it do not matter, and nothing is 0.
            let number = number.trim_ascii_start();
            let score = if number.is_empty() { Some(0.0) } else { parse_f64(number) };
            let score = score.ok_or("ERR min or max is not a float")?;
            return Ok(Border::Score { score, behind: is_open == is_low });
        }
        match sign {
            b'-' if rest.is_empty() => Ok(Border::Start),
            b'+' if rest.is_empty() => Ok(Border::End),
            b'(' | b'[' => Ok(Border::Member { member: rest.to_vec(), behind: (sign == b'(') == is_low }),
            _ => Err("ERR min or max not valid string range item".into()),
        }
    }

    fn rank(&self, db: &mut Db<'_>, set: &SortedSet) -> Result<u64, CommandError> {
        match self {
            Border::Start => Ok(0),
            Border::End => Ok(set.len()),
            Border::Score { score, behind } => {
                let at = u64::from_be_bytes(score_bytes(*score)) + u64::from(*behind);
                set.rank_of(db, at, b"")
            }
            Border::Member { member, behind } => {
                let low = score_at(db, set, 0)?;
                if low != score_at(db, set, set.len().saturating_sub(1))? {
                    return rank_by_bytes(db, set, member, *behind);
                }
                let mut name = member.clone();
                if *behind {
                    name.push(0);
                }
                set.rank(db, low, &name)
            }
        }
    }
}

fn score_at(db: &mut Db<'_>, set: &SortedSet, rank: u64) -> Result<f64, CommandError> {
    Ok(set.range(db, rank, 1, false)?.first().map_or(0.0, |(_, score)| *score))
}

/// The rank of a member among members of different scores. As in Redis, this makes sense where the order by bytes is that by score.
fn rank_by_bytes(db: &mut Db<'_>, set: &SortedSet, member: &[u8], behind: bool) -> Result<u64, CommandError> {
    let (mut from, mut to) = (0, set.len());
    while from < to {
        let middle = from + (to - from) / 2;
        let found = set.range(db, middle, 1, false)?;
        let is_before = found.first().is_some_and(|(found, _)| found[..] < *member || behind && found[..] == *member);
        if is_before { from = middle + 1 } else { to = middle }
    }
    Ok(from)
}

/// A range as it was asked for.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Ranks {
    ByRank(i64, i64),
    Between(BorderPair),
}

/// From and to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BorderPair(Border, Border);

impl Ranks {
    pub(crate) fn parse(order: Order, min: &[u8], max: &[u8]) -> Result<Ranks, CommandError> {
        if order == Order::Rank {
            return Ok(Ranks::ByRank(integer(min)?, integer(max)?));
        }
        Ok(Ranks::Between(BorderPair(Border::parse(order, min, true)?, Border::parse(order, max, false)?)))
    }

    /// The ranks as they are in a set.
    pub(crate) fn of(&self, db: &mut Db<'_>, set: &SortedSet) -> Result<Range<u64>, CommandError> {
        match self {
            Ranks::ByRank(start, end) => {
                let part = part(set.len() as usize, *start, *end);
                Ok(part.start as u64..part.end as u64)
            }
            Ranks::Between(BorderPair(from, to)) => {
                let (from, to) = (from.rank(db, set)?, to.rank(db, set)?);
                Ok(from..to.max(from))
            }
        }
    }
}

/// ZRANGE and its kin.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Asked {
    ranks: Ranks,
    is_back: bool,
    /// So many are left out, and at most so many shown; all where it is negative.
    limit: Option<(i64, i64)>,
    pub with_scores: bool,
}

impl Asked {
    /// `at`: the place of the lower bound. `fixed`: what the command's name says already.
    pub(crate) fn parse(args: Args<'_>, at: usize, fixed: (Option<Order>, Option<bool>), is_stored: bool) -> Result<Asked, CommandError> {
        let ((mut order, mut is_back), mut limit, mut with_scores, mut next) = (fixed, None, false, at + 2);
        while next < args.len() {
            match () {
                () if !is_stored && args.is(next, "withscores") => with_scores = true,
                () if args.is(next, "limit") && next + 2 < args.len() => {
                    limit = Some((integer(&args[next + 1])?, integer(&args[next + 2])?));
                    next += 2;
                }
                () if is_back.is_none() && args.is(next, "rev") => is_back = Some(true),
                () if order.is_none() && args.is(next, "byscore") => order = Some(Order::Score),
                () if order.is_none() && args.is(next, "bylex") => order = Some(Order::Bytes),
                () => return Err(SYNTAX.into()),
            }
            next += 1;
        }
        let (order, is_back) = (order.unwrap_or(Order::Rank), is_back.unwrap_or(false));
        if limit.is_some_and(|(_, most)| most != -1) && order == Order::Rank {
            return Err("ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX".into());
        }
        if with_scores && order == Order::Bytes {
            return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX".into());
        }
        let (mut min, mut max) = (&args[at], &args[at + 1]);
        if is_back && order != Order::Rank {
            (min, max) = (max, min);
        }
        // By rank it may be said, and means nothing.
        let limit = limit.filter(|_| order != Order::Rank);
        Ok(Asked { ranks: Ranks::parse(order, min, max)?, is_back, limit, with_scores })
    }

    /// In the order that was asked for.
    pub(crate) fn members(&self, db: &mut Db<'_>, key: &[u8]) -> Result<Vec<Scored>, CommandError> {
        let Some((set, _)) = SortedSet::open(db, key)? else { return Ok(Vec::new()) };
        let (from, count) = self.span(db, &set)?;
        set.range(db, from, count, self.is_back)
    }

    /// Answers with the same members, without copying them first.
    pub(crate) fn answer(&self, db: &mut Db<'_>, key: &[u8], out: &mut Answer<'_>) -> Done {
        let Some((set, _)) = SortedSet::open(db, key)? else {
            out.array(0);
            return Ok(());
        };
        let (from, mut left) = self.span(db, &set)?;
        begin_members(out, left as usize, self.with_scores);
        if left > 0 {
            let mut quota = db.quota();
            set.walk(db, from, self.is_back, &mut |member, score| {
                quota.answer(member.len() + if self.with_scores { SCORE_TEXT_BYTES } else { 0 })?;
                put_member(out, member, self.with_scores.then_some(score));
                quota.pass_on(out);
                left -= 1;
                Ok(left > 0)
            })?;
        }
        if left == 0 { Ok(()) } else { Err(damaged()) }
    }

    /// The rank of the first member, and how many there are.
    fn span(&self, db: &mut Db<'_>, set: &SortedSet) -> Result<(u64, u64), CommandError> {
        let mut found = self.ranks.of(db, set)?;
        if self.is_back && matches!(self.ranks, Ranks::ByRank(..)) {
            // Ranks count from the other end.
            found = set.len() - found.end..set.len() - found.start;
        }
        let (skip, most) = self.limit.unwrap_or((0, -1));
        let skip = u64::try_from(skip).unwrap_or(u64::MAX).min(found.end - found.start);
        if self.is_back {
            found.end -= skip;
        } else {
            found.start += skip;
        }
        let count = (found.end - found.start).min(u64::try_from(most).unwrap_or(u64::MAX));
        Ok((if self.is_back { found.end.saturating_sub(1) } else { found.start }, count))
    }
}
