//! Commands about a whole database or all of them: KEYS, SCAN, DBSIZE, RANDOMKEY, INFO, FLUSHDB and FLUSHALL.

use super::executor::{Carried, Executor, SessionError};
use crate::flow::receipt::Receipt;
use crate::front::redis::serve::serve_all_waiters;
use crate::front::redis::server::info::ask_info;
use crate::front::redis::words::Question;
use ringkv_command::db::{CommandError, SYNTAX};
use ringkv_command::scan::ScanOptions;
use ringkv_command::table::Server;
use ringkv_wire::resp::Args;

pub(super) async fn whole(executor: &mut Executor, what: Server, args: Args<'_>) -> Carried {
    let (redis, database) = (executor.redis.clone(), executor.database.clone());
    match what {
        Server::Keys => database.keys(&args[1], &mut executor.output.answer()).await?,
        Server::Scan => match ScanOptions::parse(args, 1) {
            Ok(options) => database.scan_keys(&options, &mut executor.output.answer()).await?,
            Err(CommandError::Reply(text)) => executor.output.answer().error(&text),
            Err(CommandError::Retry) => {}
        },
        Server::Dbsize => match database.size().await {
            Some(size) => executor.output.answer().int(size.keys as i64),
            None => executor.output.answer().error("MISCONF the keys cannot be counted, because reads of the disk fail or hang"),
        },
        Server::Randomkey => {
            let key = database.random_key().await?;
            executor.output.answer().bulk_or_null(key.as_deref());
        }
        Server::Info => {
            let text = ask_info(&redis, args.from(1)).await;
            executor.output.answer().text(&text);
        }
        _ => {
            if args.len() > 2 || args.len() == 2 && !args.is(1, "sync") && !args.is(1, "async") {
                executor.output.answer().error(SYNTAX);
                return Ok(());
            }
            let emptied = if what == Server::Flushall {
                redis.ask_cores(Question::Flush).await.map(|_| Receipt::FULFILLED)
            } else {
                let _alone = executor.take_alone().await?;
                database.empty().await
            };
            // When all is gone: whoever reads before that keeps what is void then.
            redis.tracking.void_all();
            executor.output.depend_on(emptied?);
            if what == Server::Flushdb {
                serve_all_waiters(&redis, &database);
            }
            executor.output.answer().ok();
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
