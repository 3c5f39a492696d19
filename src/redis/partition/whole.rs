//! Commands about a whole database: KEYS, SCAN, DBSIZE and RANDOMKEY.

use super::executor::CommandRunner;
use crate::client::ALL_NODES;
use crate::routing::slot_map::NO_MAP;
use crate::session::responder::{Carried, SessionError};
use ringkv_base::limits::SCAN_ENTRIES_MAX;
use ringkv_base::record::CollectionType;
use ringkv_command::db::{CommandError, NOT_INTEGER};
use ringkv_command::keys::scan::ScanOptions;
use ringkv_command::table::Server;
use ringkv_keyspace::execution::whole::Viewer;
use ringkv_keyspace::places::PLACES;
use ringkv_peers::masters::Masters;
use ringkv_runtime::replies::remaining;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;

/// For a client of Redis Cluster, KEYS, SCAN and DBSIZE cover only the slots of the node that it has called.
pub(crate) async fn whole(executor: &mut CommandRunner<'_>, what: Server, args: Args<'_>) -> Carried {
    let (redis, database, mut share) = (executor.redis.clone(), executor.database.clone(), None);
    let node = executor.client.about.borrow().port.slots_node().filter(|node| *node != ALL_NODES);
    if let (Server::Keys | Server::Scan | Server::Dbsize, Some(node), Some(groups)) = (what, node, &redis.crossing.groups) {
        let Some(masters) = Masters::of(&groups.watcher, database.number.get()).await else {
            executor.answer().error(NO_MAP);
            return Ok(());
        };
        let share = share.insert(masters.share_of(node));
        if what == Server::Scan
            && let Ok(options) = ScanOptions::parse(args, 1)
        {
            redis.partition.scans.borrow_mut().note(share, options.cursor, redis.common.io.now());
        }
    }
    let share = share.as_ref();
    let viewer = Viewer { user: executor.user(), share };
    executor.output.give();
    match what {
        Server::Keys => database.keys(&args[1], viewer, &mut executor.output.answer()).await?,
        Server::Scan => match ScanOptions::parse(args, 1) {
            Ok(options) => database.scan_keys(&options, viewer, &mut executor.output.answer()).await?,
            Err(CommandError::Reply(text)) => executor.output.answer().error(&text),
            Err(CommandError::Retry) => {}
        },
        Server::NativeScan => native_scan(executor, args).await?,
        Server::Dbsize => match database.size(share).await? {
            Some(size) => executor.output.answer().int(size.keys as i64),
            None => executor.output.answer().error("MISCONF the keys cannot be counted, because reads of the disk fail or hang"),
        },
        _ => {
            let key = database.random_key().await?;
            executor.output.answer().bulk_or_null(key.as_deref());
        }
    }
    executor.wait_for_all();
    if executor.is_swapped() {
        // It may have read what others have written since then.
        executor.output.bytes.clear();
        return Err(SessionError::Swapped);
    }
    Ok(())
}

/// `NATIVE-SCAN from end limit` lists the keys at some places. The reply has the next place or 0, and then for each key its name, its
/// clock, its milliseconds to live, and 1 if it is a string.
async fn native_scan(executor: &mut CommandRunner<'_>, args: Args<'_>) -> Carried {
    let number = |at: usize| parse_i64(&args[at]).and_then(|number| u64::try_from(number).ok()).filter(|number| *number <= PLACES);
    let Some(((from, end), limit)) = number(1).zip(number(2)).zip(number(3)).filter(|((from, end), limit)| from < end && *limit > 0) else {
        executor.output.answer().error(NOT_INTEGER);
        return Ok(());
    };
    let (heads, next) = executor.database.clone().keys_within(from..end, SCAN_ENTRIES_MAX.min(limit as usize)).await?;
    let (now_ms, mut answer) = (executor.redis.common.io.wall_ms(), executor.output.answer());
    answer.array(1 + 4 * heads.len());
    answer.int(next.unwrap_or(0) as i64);
    for head in heads {
        answer.bulk(&head.key);
        let left_ms = remaining(head.deadline_ms, now_ms).unwrap_or(0);
        let is_string = matches!(head.collection, None | Some(CollectionType::String));
        [head.version.first_hlc(), left_ms, is_string.into()].into_iter().for_each(|number| answer.int(number as i64));
    }
    Ok(())
}
