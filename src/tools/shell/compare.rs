//! `ringkv database compare`: compares the replicas of each partition, and names the keys that differ.

use super::{Failure, Screen, say, write};
use ringkv_base::limits::{COMPARE_READ_MS_MAX, RF_MAX};
use ringkv_client::{Answer, Client, FromData};
use ringkv_wire::command::Command;
use std::time::Duration;

/// The node may wait so long for a page. It reads each replica twice, one after the other.
pub(super) const PAGE_MAX: Duration = Duration::from_millis(2 * RF_MAX as u64 * COMPARE_READ_MS_MAX);
/// A node that gives no answer so many times in a row is left out. It may be changing its role.
const TRIES: u32 = 5;

#[derive(Default)]
struct Tally {
    keys: u64,
    differing: u64,
    /// Partitions of which some replica was not compared.
    incomplete: u64,
}

fn ask<T: FromData>(client: &mut Client, words: &[&str]) -> Result<T, Failure> {
    let words: Vec<&[u8]> = ["compare"].iter().chain(words).map(|word| word.as_bytes()).collect();
    client.command(Command::Catalog { words: words.into() }).and_then(Answer::to).map_err(say)
}

/// Prints a line for each difference, and for each replica that is left out. Returns the sums.
pub(super) fn run(client: &mut Client, out: &mut Screen<'_>) -> Result<String, Failure> {
    let (partitions, mut tally) = (ask::<Vec<Vec<String>>>(client, &[])?, Tally::default());
    for (partition, nodes) in partitions.iter().filter_map(|row| row.split_first()) {
        compare_partition(client, partition, nodes.to_vec(), &mut tally, out)?;
    }
    let Tally { keys, differing, incomplete } = tally;
    let sums = format!("{keys} keys compared, {differing} differ");
    match (differing, incomplete) {
        (0, 0) => Ok(sums),
        (_, 0) => Err(sums),
        _ => Err(format!("{sums}; {incomplete} of {} partitions have a replica that was not compared", partitions.len())),
    }
}

fn compare_partition(
    client: &mut Client,
    partition: &str,
    mut nodes: Vec<String>,
    tally: &mut Tally,
    out: &mut Screen<'_>,
) -> Result<(), Failure> {
    let (mut cursor, mut tries, owners) = (String::new(), 0, nodes.len());
    while !nodes.is_empty() {
        let words = Vec::from_iter([partition, &cursor].into_iter().chain(nodes.iter().map(String::as_str)));
        match &ask::<Vec<String>>(client, &words)?[..] {
            [_] if tries + 1 < TRIES => tries += 1,
            [silent] if nodes.contains(silent) => {
                let why = "it is down or far behind";
                write(out.out, format!("partition {partition}: node {silent} is not compared: {why}\n").as_bytes())?;
                nodes.retain(|node| node != silent);
            }
            [next, keys, lines @ ..] => {
                lines.iter().try_for_each(|line| write(out.out, format!("{line}\n").as_bytes()))?;
                tally.keys += keys.parse().unwrap_or(0);
                tally.differing += lines.len() as u64;
                if next.is_empty() {
                    break;
                }
                (cursor, tries) = (next.clone(), 0);
            }
            other => return Err(format!("the node answers {other:?}")),
        }
    }
    tally.incomplete += u64::from(nodes.len() < owners.max(1));
    Ok(())
}
