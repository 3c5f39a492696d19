//! Commands about a whole database or all of them: KEYS, SCAN, DBSIZE, RANDOMKEY and INFO.

use super::executor::{Carried, Executor, SessionError};
use crate::common::masters::SlotShare;
use crate::front::redis::server::info::{ask_info, in_cluster_mode};
use ringkv_command::db::CommandError;
use ringkv_command::scan::ScanOptions;
use ringkv_command::table::Server;
use ringkv_wire::resp::Args;

/// With a `share`, KEYS, SCAN and DBSIZE cover only that.
pub(super) async fn whole(executor: &mut Executor, what: Server, args: Args<'_>, share: Option<&SlotShare>) -> Carried {
    let (redis, database) = (executor.redis.clone(), executor.database.clone());
    match what {
        Server::Keys => database.keys(&args[1], share, &mut executor.output.answer()).await?,
        Server::Scan => match ScanOptions::parse(args, 1) {
            Ok(options) => database.scan_keys(&options, share, &mut executor.output.answer()).await?,
            Err(CommandError::Reply(text)) => executor.output.answer().error(&text),
            Err(CommandError::Retry) => {}
        },
        Server::Dbsize => match database.size(share).await {
            Some(size) => executor.output.answer().int(size.keys as i64),
            None => executor.output.answer().error("MISCONF the keys cannot be counted, because reads of the disk fail or hang"),
        },
        Server::Randomkey => {
            let key = database.random_key().await?;
            executor.output.answer().bulk_or_null(key.as_deref());
        }
        _ => {
            let text = ask_info(&redis, args.from(1)).await;
            let is_cluster = executor.client.about.borrow().port.is_for_cluster_clients();
            executor.output.answer().text(&if is_cluster { in_cluster_mode(&text) } else { text });
        }
    }
    executor.wait_for_all();
    if matches!(what, Server::Keys | Server::Scan | Server::Dbsize | Server::Randomkey) && executor.is_swapped() {
        // It may have read what others have written since then.
        executor.output.bytes.clear();
        return Err(SessionError::Swapped);
    }
    Ok(())
}
