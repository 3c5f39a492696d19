//! The key patterns of a selector. They hang in a tree by the text that they begin with, so a key meets only those that can fit it.

use super::commands::{READ, WRITE};
use ringkv_command::keys::glob::fits;

#[derive(Clone, Debug, Default)]
struct Node {
    /// The bytes that all keys below it have next.
    text: Vec<u8>,
    /// By the first byte of their text.
    children: Vec<(u8, usize)>,
    /// The patterns whose plain beginning ends here, and whether a star is all that follows.
    patterns: Vec<(usize, bool)>,
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct Patterns {
    /// Each with what it allows, in the order in which they were given.
    pub list: Vec<(Vec<u8>, u8)>,
    nodes: Vec<Node>,
}

impl Default for Patterns {
    fn default() -> Patterns {
        Patterns { list: Vec::new(), nodes: vec![Node::default()] }
    }
}

impl Patterns {
    pub(crate) fn add(&mut self, pattern: &[u8], access: u8) {
        let (mut plain, wild) = pattern.split_at(pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len()));
        let mut at = 0;
        while let Some(&first) = plain.first() {
            let new = self.nodes.len();
            let Some(&(_, child)) = self.nodes[at].children.iter().find(|(byte, _)| *byte == first) else {
                self.nodes[at].children.push((first, new));
                self.nodes.push(Node { text: plain.to_vec(), ..Node::default() });
                continue;
            };
            let shared = self.nodes[child].text.iter().zip(plain).take_while(|(one, other)| one == other).count();
            if let Some(&next) = self.nodes[child].text.get(shared) {
                let upper =
                    Node { text: self.nodes[child].text.drain(..shared).collect(), children: vec![(next, new)], patterns: Vec::new() };
                let lower = std::mem::replace(&mut self.nodes[child], upper);
                self.nodes.push(lower);
            }
            (at, plain) = (child, &plain[shared..]);
        }
        match self.nodes[at].patterns.iter().find(|(known, _)| self.list[*known].0 == pattern) {
            Some((known, _)) => self.list[*known].1 |= access,
            None => {
                self.nodes[at].patterns.push((self.list.len(), wild == b"*"));
                self.list.push((pattern.to_vec(), access));
            }
        }
    }

    /// Whether one pattern fits the key and allows all of `access`.
    #[inline]
    pub(crate) fn allow(&self, key: &[u8], access: u8) -> bool {
        let (mut node, mut rest) = (&self.nodes[0], key);
        let allows = |(at, takes_any): &(usize, bool)| self.list[*at].1 & access == access && (*takes_any || fits(&self.list[*at].0, key));
        while !node.patterns.iter().any(allows) {
            let Some((_, child)) = node.children.iter().find(|(byte, _)| Some(byte) == rest.first()) else { return false };
            node = &self.nodes[*child];
            if node.text.len() > rest.len() || node.text.iter().zip(rest).any(|(one, other)| one != other) {
                return false;
            }
            rest = &rest[node.text.len()..];
        }
        true
    }

    /// The same for every key.
    pub(crate) fn allow_all(&self, access: u8) -> bool {
        self.nodes[0].patterns.iter().any(|(at, takes_any)| *takes_any && self.list[*at].1 & access == access)
    }

    pub(crate) fn rules(&self) -> Vec<Vec<u8>> {
        let rule = |(pattern, access): &(Vec<u8>, u8)| match *access {
            READ => [b"%R~", &pattern[..]].concat(),
            WRITE => [b"%W~", &pattern[..]].concat(),
            _ => [b"~", &pattern[..]].concat(),
        };
        if self.allow_all(READ | WRITE) { vec![b"~*".to_vec()] } else { self.list.iter().map(rule).collect() }
    }
}
