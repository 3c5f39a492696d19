//! Checks transactions that append to lists and read them for strict serializability (Kingsbury and Alvaro, "Elle", 2020).
//!
//! Each transaction appends its own number. The final lists give the order of the writes to each key. Every read and write then depends on
//! its neighbours in that order, and every transaction on those that were answered before it began. These dependencies have no cycle.

use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Seen {
    /// An append, and the length that it was answered with.
    Appended(Option<usize>),
    /// A read, and the last element if there was one.
    Last(Option<usize>),
}

#[derive(Default)]
pub(super) struct History {
    /// By number: what each did to which keys, and whether it was answered. It uses a key once.
    transactions: Vec<(Vec<(usize, Seen)>, bool)>,
    /// A transaction began (false) or was answered (true), in the order of time.
    events: Vec<(usize, bool)>,
}

impl History {
    /// Returns the number of a transaction that appends to these keys.
    pub(super) fn begin(&mut self, keys: impl Iterator<Item = usize>) -> usize {
        self.events.push((self.transactions.len(), false));
        self.transactions.push((keys.map(|key| (key, Seen::Appended(None))).collect(), false));
        self.transactions.len() - 1
    }

    pub(super) fn end(&mut self, number: usize, seen: Vec<(usize, Seen)>) {
        self.events.push((number, true));
        self.transactions[number] = (seen, true);
    }

    pub(super) fn answered(&self) -> usize {
        self.events.len() - self.transactions.len()
    }

    /// `lists` has the final value of each key.
    pub(super) fn check(&self, lists: &[Vec<usize>]) -> Result<(), String> {
        let mut positions = BTreeMap::new();
        for (key, list) in lists.iter().enumerate() {
            for (at, number) in list.iter().enumerate() {
                let appends =
                    |(seen, _): &(Vec<(usize, Seen)>, bool)| seen.iter().any(|(to, seen)| *to == key && matches!(seen, Seen::Appended(_)));
                if positions.insert((key, *number), at).is_some() || !self.transactions.get(*number).is_some_and(appends) {
                    return Err(format!("list {key} has transaction {number} once too often"));
                }
            }
        }
        let mut edges: Vec<(usize, usize)> = lists.iter().flat_map(|list| list.windows(2).map(|pair| (pair[0], pair[1]))).collect();
        for (number, (seen, is_answered)) in self.transactions.iter().enumerate() {
            let has_happened = *is_answered || seen.iter().any(|(key, _)| positions.contains_key(&(*key, number)));
            for (key, seen) in seen.iter().filter(|_| has_happened) {
                let position = |of: usize| positions.get(&(*key, of)).ok_or_else(|| format!("list {key} has lost transaction {of}"));
                match *seen {
                    Seen::Appended(len) if position(number).map(|at| len.is_some_and(|len| len != at + 1))? => {
                        return Err(format!("transaction {number} was told another place in list {key} than it has"));
                    }
                    Seen::Appended(_) => {}
                    Seen::Last(last) => {
                        edges.extend(last.map(|writer| (writer, number)));
                        let next = last.map(position).transpose()?.map_or(0, |at| at + 1);
                        edges.extend(lists[*key].get(next).map(|writer| (number, *writer)));
                    }
                }
            }
        }
        // Each event is a node, too, so that real time takes a linear number of edges.
        for (event, (number, is_answer)) in (self.transactions.len()..).zip(&self.events) {
            edges.extend([(event, event + 1), if *is_answer { (*number, event) } else { (event, *number) }]);
        }
        first_in_cycle(self.transactions.len() + self.events.len() + 1, edges).map_or(Ok(()), |number| {
            Err(format!("no serial order fits the transactions from {number} on: {:?}", self.transactions[number]))
        })
    }
}

/// The first node that lies on a cycle or behind one.
fn first_in_cycle(nodes: usize, edges: Vec<(usize, usize)>) -> Option<usize> {
    let (mut later, mut waits_for) = (vec![Vec::new(); nodes], vec![0; nodes]);
    for (from, to) in edges {
        later[from].push(to);
        waits_for[to] += 1;
    }
    let mut free: Vec<usize> = (0..nodes).filter(|node| waits_for[*node] == 0).collect();
    while let Some(node) = free.pop() {
        for next in &later[node] {
            waits_for[*next] -= 1;
            free.extend((waits_for[*next] == 0).then_some(*next));
        }
    }
    waits_for.iter().position(|count| *count > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_write_a_fractured_read_and_a_stale_read_are_found() {
        let check = |is_answered_first: bool, read: [Option<usize>; 2], lists: [Vec<usize>; 2]| {
            let mut history = History::default();
            let writer = history.begin(0..2);
            if is_answered_first {
                history.end(writer, vec![(0, Seen::Appended(Some(1))), (1, Seen::Appended(Some(1)))]);
            }
            let reader = history.begin(0..0);
            history.end(reader, read.map(Seen::Last).into_iter().enumerate().collect());
            history.check(&lists).is_ok()
        };
        assert!(check(true, [Some(0), Some(0)], [vec![0], vec![0]]) && check(false, [None, None], [vec![0], vec![0]]));
        assert!(!check(false, [None, None], [vec![0], vec![]]));
        assert!(!check(false, [Some(0), None], [vec![0], vec![0]]));
        assert!(!check(true, [None, None], [vec![0], vec![0]]));
    }
}
