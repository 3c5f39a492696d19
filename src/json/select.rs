//! Finds the values that a path matches. Each step turns a list of nodes into the next list, in the order of the document.

use super::Result;
use super::node::{Children, Node, Reader};
use super::path::{Path, Selector, Step};
use super::pattern::Patterns;
use super::text::Kind;
use std::rc::Rc;

/// One evaluation of a path.
pub(crate) struct Selection<'r, 's> {
    pub reader: &'r mut Reader<'s>,
    pub root: &'r Node,
    /// What the paths from `$` in filters match. Each is evaluated once.
    pub root_terms: Vec<Option<Rc<[Node]>>>,
    /// The memory of those.
    pub root_terms_bytes: usize,
    pub patterns: Patterns,
}

impl Reader<'_> {
    /// The values that a path matches. A value may be among them more than once.
    ///
    /// # Errors
    /// The path needs too much work or memory, or the store has failed.
    pub fn select(&mut self, root: &Node, path: &Path) -> Result<Vec<Node>> {
        self.select_steps(root, path, &path.steps)
    }

    /// The values that a path matches without its last step.
    ///
    /// # Errors
    /// As `select`.
    pub fn select_parents(&mut self, root: &Node, path: &Path) -> Result<Vec<Node>> {
        self.select_steps(root, path, &path.steps[..path.steps.len().saturating_sub(1)])
    }

    fn select_steps(&mut self, root: &Node, path: &Path, steps: &[Step]) -> Result<Vec<Node>> {
        let root_terms = vec![None; path.root_terms];
        Selection { reader: self, root, root_terms, root_terms_bytes: 0, patterns: Patterns::default() }.follow(root, steps)
    }
}

/// An index that may count from the end. As in Redis, one that lies before the array means its first element.
fn from_start(index: i64, len: i64) -> i64 {
    if index < 0 { (len + index).max(0) } else { index }
}

/// The indexes of a slice (RFC 9535, 2.3.4.2.2).
fn slice(start: Option<i64>, end: Option<i64>, step: i64, len: i64) -> impl Iterator<Item = u64> {
    let (low, high) = if step < 0 { (-1, len - 1) } else { (0, len) };
    let bound = |index: i64| (if index < 0 { len + index } else { index }).clamp(low, high);
    let (first, last) = if step < 0 { (high, low) } else { (low, high) };
    let (first, last) = (start.map_or(first, bound), end.map_or(last, bound));
    let indexes = std::iter::successors(Some(first), move |index| index.checked_add(step));
    indexes.take_while(move |index| step > 0 && *index < last || step < 0 && *index > last).map(|index| index as u64)
}

impl Selection<'_, '_> {
    pub(crate) fn follow(&mut self, from: &Node, steps: &[Step]) -> Result<Vec<Node>> {
        let (mut nodes, mut found) = (vec![from.clone()], Vec::new());
        for step in steps {
            for node in nodes.drain(..) {
                self.apply(&node, &step.selector, &mut found)?;
                if step.is_deep {
                    self.apply_below(&node, &step.selector, &mut found)?;
                }
            }
            std::mem::swap(&mut nodes, &mut found);
            if nodes.is_empty() {
                break;
            }
        }
        Ok(nodes)
    }

    /// Applies a selector to all descendants of a node, each before its own.
    fn apply_below(&mut self, node: &Node, selector: &Selector, found: &mut Vec<Node>) -> Result<()> {
        let mut open = vec![Children::of(node)];
        while let Some(children) = open.last_mut() {
            match children.read(self.reader)? {
                Some(child) if child.kind().is_container() => {
                    self.apply(&child, selector, found)?;
                    open.push(Children::of(&child));
                }
                Some(_) => {}
                None => drop(open.pop()),
            }
        }
        Ok(())
    }

    fn apply(&mut self, node: &Node, selector: &Selector, found: &mut Vec<Node>) -> Result<()> {
        let child = match selector {
            Selector::Name(name) => self.reader.member(node, name)?,
            Selector::Index(_) | Selector::Slice { .. } if node.kind() != Kind::Array => return self.reader.pay(super::node::VISIT_WORK),
            Selector::Index(index) => {
                let len = if *index < 0 { self.reader.count(node)? } else { 0 };
                self.reader.element(node, from_start(*index, len as i64) as u64)?
            }
            Selector::Slice { start, end, step } => {
                let indexes = slice(*start, *end, *step, self.reader.count(node)? as i64);
                return if *step == 1 { self.run(node, indexes, found) } else { self.elements(node, indexes, found) };
            }
            Selector::All | Selector::Filter(_) => return self.children(node, selector, found),
            Selector::Union(selectors) => return selectors.iter().try_for_each(|selector| self.apply(node, selector, found)),
        };
        child.map_or(Ok(()), |child| self.reader.keep(found, child))
    }

    fn children(&mut self, node: &Node, selector: &Selector, found: &mut Vec<Node>) -> Result<()> {
        let mut children = Children::of(node);
        while let Some(child) = children.read(self.reader)? {
            if let Selector::Filter(test) = selector
                && !self.passes(&child, test)?
            {
                continue;
            }
            self.reader.keep(found, child)?;
        }
        Ok(())
    }

    /// Like `elements`, for indexes that follow each other.
    fn run(&mut self, array: &Node, indexes: impl Iterator<Item = u64>, found: &mut Vec<Node>) -> Result<()> {
        let mut indexes = indexes.peekable();
        let mut children = Children::skipping(self.reader, array, indexes.peek().copied().unwrap_or(0))?;
        indexes.try_for_each(|_| children.read(self.reader)?.map_or(Ok(()), |element| self.reader.keep(found, element)))
    }

    fn elements(&mut self, array: &Node, indexes: impl Iterator<Item = u64>, found: &mut Vec<Node>) -> Result<()> {
        // A text is scanned once, and not for each index.
        let (mut inline, mut children) = (Vec::new(), Children::of(array));
        while array.id().is_none()
            && let Some(child) = children.read(self.reader)?
        {
            inline.push(child);
        }
        for index in indexes {
            let element = if array.id().is_some() { self.reader.element(array, index)? } else { inline.get(index as usize).cloned() };
            element.map_or(Ok(()), |element| self.reader.keep(found, element))?;
        }
        Ok(())
    }
}
