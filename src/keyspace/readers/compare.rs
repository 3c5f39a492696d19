//! Compares the replicas of a group while clients write, a page at a time. Replicas with the same log must have the same rows.
//!
//! The replicas are read one after the other, and each must have all records that the one before it had. A write in between makes their
//! pages differ, so they are then read once more. A row differs for good if each replica shows both times what it showed before: a replica
//! that had it twice has had it all along, and another one was read in between.

pub use super::listing::Position;
use super::listing::{END, Page, Row, put_position};
use crate::places::namespace_of;
use ringkv_base::codec::put_varint;
use ringkv_base::limits::{COMPARE_READ_MS_MAX, VOLUMES};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_engine::Seq;
use ringkv_io::{Boxed, Io};
use ringkv_peers::nodes::{LISTING, Nodes};
use ringkv_peers::watcher::listed;
use std::collections::BTreeMap;
use std::time::Duration;

/// A row that expires within this time is left out, because some replicas may have reclaimed it.
const EXPIRES_SOON_MS: u64 = 10_000;

/// A row that is not the same on all replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The number of its database, or the volume of its strict namespace.
    pub number: u8,
    /// `None`: it is a part of a large collection.
    pub key: Option<Vec<u8>>,
    /// What differs on which nodes, in words.
    pub what: String,
}

/// The outcome for one page.
#[derive(Debug)]
pub struct Compared {
    pub keys: u64,
    pub differences: Vec<Difference>,
    /// Where the next page begins.
    pub next: Option<Position>,
}

/// What each replica shows of each row.
type Shown<'a> = BTreeMap<(Position, &'a [u8]), Vec<Option<&'a Row>>>;

/// Compares these replicas from a position on. The error is a node that gave no answer.
pub fn compare<'a>(io: &'a Io, nodes: &'a Nodes, replicas: &'a [u64], from: Position) -> Boxed<'a, Result<Compared, u64>> {
    Box::pin(async move {
        let mut last = 0;
        let first = read_all(io, nodes, replicas, from, &mut last).await?;
        let are_equal = judge(replicas, [&first, &first], 0).differences.is_empty();
        let second = if are_equal { first.clone() } else { read_all(io, nodes, replicas, from, &mut last).await? };
        Ok(judge(replicas, [&first, &second], io.wall_ms() + EXPIRES_SOON_MS))
    })
}

/// `last` is the newest record that any replica has shown.
async fn read_all(io: &Io, nodes: &Nodes, replicas: &[u64], from: Position, last: &mut Seq) -> Result<Vec<Page>, u64> {
    let mut pages = Vec::new();
    for node in replicas {
        let asked = async {
            let mut stream = nodes.open_for(*node, LISTING).await?;
            let question = |out: &mut Vec<u8>| {
                put_varint(out, *last);
                put_position(out, from);
            };
            stream.send(question).await?;
            Page::read(stream.receive().await?).ok().filter(|page| page.end > from)
        };
        let page = io.within(Duration::from_millis(COMPARE_READ_MS_MAX), asked).await.flatten().ok_or(*node)?;
        *last = page.last.max(*last);
        pages.push(page);
    }
    Ok(pages)
}

fn shown(pages: &[Page], end: Position) -> Shown<'_> {
    let mut shown = Shown::new();
    for (at, page) in pages.iter().enumerate() {
        for row in page.rows.iter().filter(|row| row.position < end) {
            shown.entry((row.position, &row.key)).or_insert_with(|| vec![None; pages.len()])[at] = Some(row);
        }
    }
    shown
}

/// Judges the rows that all pages of both rounds cover. It leaves out those that expire by `soon_ms`.
fn judge(replicas: &[u64], rounds: [&[Page]; 2], soon_ms: WallMs) -> Compared {
    let end = rounds.iter().flat_map(|pages| pages.iter().map(|page| page.end)).min().unwrap_or(END);
    let (first, second) = (shown(rounds[0], end), shown(rounds[1], end));
    let mut compared = Compared { keys: 0, differences: Vec::new(), next: (end < END).then_some(end) };
    for (place, before) in &first {
        let row = before.iter().flatten().next().expect("some replica shows it");
        let (is_key, after) = (is_of_keys(row), second.get(place));
        if before.iter().chain(after.into_iter().flatten()).flatten().any(|row| (1..=soon_ms).contains(&row.deadline_ms)) {
            continue;
        }
        compared.keys += u64::from(is_key);
        if let Some(what) = after.and_then(|after| lasting_difference(replicas, before, after)) {
            compared.differences.push(Difference { number: row.number, key: is_key.then(|| row.key.clone()), what });
        }
    }
    compared
}

fn is_of_keys(row: &Row) -> bool {
    (0..VOLUMES).any(|volume| namespace_of(volume, Space::Keys) == row.position.0)
}

/// Values are judged apart from deadlines, so that a key cannot hide behind its renewals.
fn lasting_difference(replicas: &[u64], before: &[Option<&Row>], after: &[Option<&Row>]) -> Option<String> {
    let values = |rows: &[Option<&Row>]| Vec::from_iter(rows.iter().map(|row| row.map(|row| row.value)));
    let others = |is_other: &dyn Fn(Option<&Row>) -> bool| {
        let mut nodes = Vec::from_iter(replicas.iter().zip(before).filter(|(_, row)| is_other(**row)).map(|(node, _)| *node));
        nodes.sort_unstable();
        (!nodes.is_empty()).then(|| format!("node{} {}", if nodes.len() > 1 { "s" } else { "" }, listed(nodes)))
    };
    let newest = before.iter().flatten().max_by_key(|row| row.value).filter(|_| values(before) == values(after))?;
    let absent = others(&|row| row.is_none()).map(|nodes| format!("absent on {nodes}"));
    let older = || others(&|row| row.is_some_and(|row| row.value != newest.value)).map(|nodes| format!("another value on {nodes}"));
    let deadline = || others(&|row| row.is_some_and(|row| row.deadline_ms != newest.deadline_ms)).filter(|_| before == after);
    absent.or_else(older).or_else(|| deadline().map(|nodes| format!("another deadline on {nodes}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::record::Version;

    /// A page for each replica, with a row of this version and deadline. Version 0 is no row.
    fn pages(rows: [(u64, WallMs); 3]) -> Vec<Page> {
        let position = (namespace_of(2, Space::Keys), 7);
        let row = |(version, deadline_ms)| Row { position, key: b"k".into(), number: 2, value: (Version::put(version, 0), 9), deadline_ms };
        rows.map(|it| Page { last: 1, end: END, rows: Vec::from_iter((it.0 > 0).then(|| row(it))) }).into()
    }

    fn verdict(first: [(u64, WallMs); 3], second: [(u64, WallMs); 3]) -> Option<String> {
        judge(&[4, 5, 6], [&pages(first), &pages(second)], 100).differences.pop().map(|difference| difference.what)
    }

    #[test]
    fn a_difference_that_lasts_is_named() {
        let lasting = |rows| verdict(rows, rows);
        assert_eq!(lasting([(1, 0), (1, 0), (1, 0)]), None);
        assert_eq!(lasting([(0, 0), (1, 0), (0, 0)]).unwrap(), "absent on nodes 4, 6");
        assert_eq!(lasting([(2, 0), (1, 0), (2, 0)]).unwrap(), "another value on node 5");
        assert_eq!(lasting([(1, 500), (1, 0), (1, 0)]).unwrap(), "another deadline on node 4");
        assert_eq!(verdict([(1, 500), (0, 0), (1, 600)], [(1, 700), (0, 0), (1, 800)]).unwrap(), "absent on node 5");
    }

    #[test]
    fn writes_and_expiry_between_the_reads_are_no_difference() {
        assert_eq!(verdict([(0, 0), (1, 0), (1, 0)], [(1, 0); 3]), None);
        assert_eq!(verdict([(1, 0), (2, 0), (3, 0)], [(4, 0), (5, 0), (6, 0)]), None);
        assert_eq!(verdict([(0, 0), (0, 0), (1, 0)], [(0, 0); 3]), None);
        assert_eq!(verdict([(1, 500), (1, 600), (1, 600)], [(1, 600); 3]), None);
        assert_eq!(verdict([(1, 50), (0, 0), (1, 50)], [(1, 50), (0, 0), (1, 50)]), None);
    }

    #[test]
    fn rows_behind_the_shortest_page_wait_for_the_next_one() {
        let mut pages = pages([(0, 0), (1, 0), (1, 0)]);
        pages[0].end = pages[1].rows[0].position;
        let compared = judge(&[4, 5, 6], [&pages, &pages], 0);
        assert_eq!((compared.keys, compared.differences, compared.next), (0, Vec::new(), Some(pages[0].end)));
    }
}
