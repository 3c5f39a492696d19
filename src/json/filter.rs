//! Evaluates the filters of paths as Redis does. A term stands for a list of values, and a comparison holds if it holds for any pair. So
//! nothing equals a missing value, and `!=` holds for it.

use super::Result;
use super::node::{Node, VISIT_WORK};
use super::number::Number;
use super::path::{Comparison, Term, Test};
use super::select::Selection;
use super::text::{Kind, unquoted};
use std::cmp::Ordering;
use std::rc::Rc;

/// The values of a term.
enum Values<'t> {
    Borrowed(&'t [Node]),
    Shared(Rc<[Node]>),
    Owned(Vec<Node>),
}

impl Values<'_> {
    fn of_count(count: usize) -> Self {
        Values::Owned(vec![Node::root(Number::Integer(count as i128).text())])
    }

    fn nodes(&self) -> &[Node] {
        match self {
            Values::Borrowed(nodes) => nodes,
            Values::Shared(nodes) => nodes,
            Values::Owned(nodes) => nodes,
        }
    }
}

/// The order of two scalars of one kind.
fn order(one: &Node, other: &Node) -> Option<Ordering> {
    match (one.kind(), other.kind()) {
        (Kind::Number, Kind::Number) => one.number()?.compare(other.number()?),
        (Kind::String, Kind::String) => Some(unquoted(one.text()).cmp(&unquoted(other.text()))),
        (Kind::Boolean, Kind::Boolean) | (Kind::Null, Kind::Null) => Some(one.text().cmp(other.text())),
        _ => None,
    }
}

impl Selection<'_, '_> {
    /// Whether a value passes a filter. The memory that this takes is free again afterwards.
    pub(crate) fn passes(&mut self, current: &Node, test: &Test) -> Result<bool> {
        let (left, kept) = (self.reader.memory_left, self.root_terms_bytes);
        let passes = self.holds(current, test)?;
        self.reader.memory_left = left.saturating_sub(self.root_terms_bytes - kept);
        Ok(passes)
    }

    fn holds(&mut self, current: &Node, test: &Test) -> Result<bool> {
        self.reader.pay(VISIT_WORK)?;
        match test {
            Test::Any(tests) | Test::All(tests) => {
                let decisive = matches!(test, Test::Any(_));
                for test in tests {
                    if self.holds(current, test)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Test::Not(test) => Ok(!self.holds(current, test)?),
            Test::Exists(term) => Ok(!self.values(current, term)?.nodes().is_empty()),
            Test::Compare(left, comparison, right) => {
                self.any_pair(current, (left, right), &|selection, one, other| selection.compare(one, *comparison, other))
            }
            Test::Matches { string, pattern, search } => self.any_pair(current, (string, pattern), &|selection, string, pattern| {
                let are_strings = string.kind() == Kind::String && pattern.kind() == Kind::String;
                Ok(are_strings && selection.patterns.matches(selection.reader, (pattern.text(), *search), string.text())?)
            }),
        }
    }

    fn any_pair(&mut self, current: &Node, terms: (&Term, &Term), holds: &dyn Fn(&mut Self, &Node, &Node) -> Result<bool>) -> Result<bool> {
        let (ones, others) = (self.values(current, terms.0)?, self.values(current, terms.1)?);
        if others.nodes().is_empty() {
            return Ok(false);
        }
        for one in ones.nodes() {
            for other in others.nodes() {
                self.reader.pay(VISIT_WORK)?;
                if holds(self, one, other)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn compare(&mut self, one: &Node, comparison: Comparison, other: &Node) -> Result<bool> {
        let is_wanted = match comparison {
            Comparison::Equal => return self.reader.are_equal(one, other, false),
            Comparison::Less => Ordering::is_lt,
            Comparison::LessOrEqual => Ordering::is_le,
            Comparison::Greater => Ordering::is_gt,
            Comparison::GreaterOrEqual => Ordering::is_ge,
        };
        self.reader.pay(one.text().len() + other.text().len())?;
        Ok(order(one, other).is_some_and(is_wanted))
    }

    fn values<'t>(&mut self, current: &'t Node, term: &'t Term) -> Result<Values<'t>> {
        let nothing = Values::Borrowed(&[]);
        Ok(match term {
            Term::Literal(node) => Values::Borrowed(std::slice::from_ref(node)),
            Term::Current(steps) if steps.is_empty() => Values::Borrowed(std::slice::from_ref(current)),
            Term::Current(steps) => Values::Owned(self.follow(current, steps)?),
            Term::Root(steps, number) => {
                if let Some(nodes) = &self.root_terms[*number] {
                    return Ok(Values::Shared(nodes.clone()));
                }
                let left = self.reader.memory_left;
                let nodes: Rc<[Node]> = self.follow(self.root, steps)?.into();
                self.root_terms_bytes += left - self.reader.memory_left;
                Values::Shared(self.root_terms[*number].insert(nodes).clone())
            }
            Term::Count(term) => Values::of_count(self.values(current, term)?.nodes().len()),
            Term::Value(term) => Some(self.values(current, term)?).filter(|values| values.nodes().len() == 1).unwrap_or(nothing),
            Term::Length(term) => match self.values(current, term)?.nodes() {
                [node] if node.kind().is_container() => Values::of_count(self.reader.count(node)? as usize),
                [node] if node.kind() == Kind::String => {
                    self.reader.pay(node.text().len())?;
                    Values::of_count(String::from_utf8_lossy(&unquoted(node.text())).chars().count())
                }
                _ => nothing,
            },
        })
    }
}
