//! The node's side of `ringkv database compare`. `ringkv_keyspace::readers::compare` has the rules.
//!
//! | words of `catalog` | answer |
//! | --- | --- |
//! | `compare` | for each partition: its number, and the nodes that own it |
//! | `compare PARTITION CURSOR NODE...` | the next cursor, empty at the end; the keys compared; a line for each difference |
//!
//! The first cursor is empty. If a node gives no answer, the reply is only its id.

use super::shard::Shard;
use ringkv_base::limits::{DATABASES, RF_MAX};
use ringkv_cluster::groups::{FIRST, GroupId};
use ringkv_keyspace::readers::compare::{Compared, Difference, Position, compare};
use ringkv_quorum::merging::failure::Failure;
use ringkv_wire::command::ErrorCode;
use ringkv_wire::resp::Answer;
use std::str::FromStr;

fn number<T: FromStr>(word: &[u8]) -> Result<T, Failure> {
    let parsed = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok());
    parsed.ok_or_else(|| Failure::new(ErrorCode::BadRequest, "compare takes a partition, a cursor and the ids of nodes"))
}

fn position(cursor: &[u8]) -> Result<Position, Failure> {
    let mut parts = cursor.splitn(2, |byte| *byte == b':');
    if cursor.is_empty() { Ok((0, 0)) } else { Ok((number(parts.next().unwrap_or_default())?, number(parts.next().unwrap_or_default())?)) }
}

fn line(shard: &Shard, Difference { number, key, what }: &Difference) -> String {
    let table = shard.common.namespaces();
    let home = match table.volumes().find(|(volume, _)| volume == number) {
        _ if *number < DATABASES => format!("database {number}"),
        Some((_, row)) => format!("namespace {}", row.name),
        None => "a removed namespace".to_owned(),
    };
    let row = key.as_ref().map_or_else(|| "a part of a large value".to_owned(), |key| format!("key \"{}\"", key.escape_ascii()));
    format!("{home}, {row}: {what}")
}

pub(super) async fn answer(shard: &Shard, words: &[&[u8]], out: &mut Answer<'_>) -> Result<(), Failure> {
    let watcher = &shard.peers().ok_or("this node is in no cluster with databases, so they have no replicas to compare")?.watcher;
    let routing = watcher.routing().ok_or("this node does not know the partitions yet; see ringkv cluster partitions")?;
    let groups = Vec::from_iter([FIRST].into_iter().chain(routing.groups.iter().copied().filter(|group| *group != FIRST)));
    let [group, cursor, replicas @ ..] = words else {
        out.array(groups.len());
        for group in groups {
            let owners = watcher.of(group).nodes.placement().map(|placement| placement.owners.clone()).unwrap_or_default();
            out.array(1 + owners.len());
            [group.into()].into_iter().chain(owners).for_each(|number: u64| out.bulk(number.to_string().as_bytes()));
        }
        return Ok(());
    };
    let (group, from): (GroupId, _) = (number(group)?, position(cursor)?);
    let replicas = replicas.iter().take(RF_MAX).map(|node| number(node)).collect::<Result<Vec<u64>, _>>()?;
    if !groups.contains(&group) {
        return Err(format!("partition {group} has ended meanwhile").into());
    }
    match compare(&shard.common.io, &watcher.of(group).nodes, &replicas, from).await {
        Ok(Compared { keys, differences, next }) => {
            out.array(2 + differences.len());
            out.bulk(next.map(|(namespace, token)| format!("{namespace}:{token}")).unwrap_or_default().as_bytes());
            out.bulk(keys.to_string().as_bytes());
            differences.iter().for_each(|difference| out.bulk(line(shard, difference).as_bytes()));
        }
        Err(silent) => {
            out.array(1);
            out.bulk(silent.to_string().as_bytes());
        }
    }
    Ok(())
}
