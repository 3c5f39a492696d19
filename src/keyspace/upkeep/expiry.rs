//! Removes what is due in a database: fields of hashes that have expired, and the nodes of large collections that have. Nobody sees them
//! any more; here they give their room back, and clients hear of the fields.
//!
//! Both are listed under their deadlines (`Space::Times`, `Space::Ends`), in the order of time. So the first row tells whether anything is
//! due, however many there are. A few hundred fields go at once, between the commands of clients.

use crate::database::DatabasePart;
use crate::places::time_of;
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_command::hashes::field_expiry::{REMOVED_AT_ONCE, remove_expired};
use ringkv_command::storage::ends::{list_ended, remove_ended};
use ringkv_command::table::Command;
use ringkv_engine::EngineError;
use ringkv_io::Class;
use ringkv_io::executor::signal::race;
use ringkv_wire::resp::OwnedArgs;
use std::rc::Rc;
use std::time::Duration;

/// Clocks may be set.
const LOOK_EVERY: Duration = Duration::from_secs(60);
const AGAIN: Duration = Duration::from_secs(1);
/// After a slice or so many keys, so that others get on. The keys in between share a flush.
const PAUSE: Duration = Duration::from_millis(1);
const KEYS_AT_ONCE: usize = 16;
/// The least time between two passes. Otherwise a hash whose fields expire one by one would cost a flush for each.
const PASS_EVERY: Duration = Duration::from_millis(50);
/// Keys that are looked up together.
const PAGE: usize = 64;
/// Nodes stay so long after their deadline: whoever began to read them goes on, and a clock may be set back a little.
const NODES_STAY_MS: u64 = 5_000;
/// The row behind all others: every collection that expires is listed. Databases of earlier releases do not have it.
const ALL_LISTED: [u8; 8] = [0xff; 8];

/// A list of what is due.
struct List {
    space: Space,
    stay_ms: u64,
    /// Is given the key and its deadline.
    remove: Command,
}

const LISTS: [List; 2] = [
    List { space: Space::Times, stay_ms: 0, remove: remove_expired },
    List { space: Space::Ends, stay_ms: NODES_STAY_MS, remove: remove_ended },
];

impl List {
    /// Rows up to this time are due. A mirror removes no field by itself: the source's removal comes with the feed.
    fn due_until_ms(&self, database: &DatabasePart) -> Option<WallMs> {
        let shared = &database.shared;
        (self.space == Space::Ends || !shared.has_horizon()).then(|| shared.reclaim_ms().saturating_sub(self.stay_ms))
    }

    /// Removes what is due in a database by `now_ms`.
    async fn go_through(&self, database: &Rc<DatabasePart>, now_ms: WallMs) -> Result<(), EngineError> {
        let due = database.due(self.space);
        loop {
            let from_ms = due.from_ms.get();
            // What is written from here on says anew from where to look.
            due.from_ms.set(WallMs::MAX);
            let looked = self.look(database, from_ms, now_ms).await;
            if looked.is_err() {
                due.at(from_ms);
                return looked;
            }
            if due.from_ms.get() > now_ms || Some(due.from_ms.get()) > self.due_until_ms(database) {
                return Ok(());
            }
            database.io().sleep(PAUSE).await;
        }
    }

    /// Goes through a page of it.
    async fn look(&self, database: &Rc<DatabasePart>, from_ms: WallMs, now_ms: WallMs) -> Result<(), EngineError> {
        let due = database.due(self.space);
        let (rows, next) = database.page(self.space, database.token_at(from_ms), PAGE).await?;
        for (row, count) in rows.into_iter().zip(1_usize..) {
            let at_ms = time_of(&row.key);
            if at_ms > now_ms || Some(at_ms) > self.due_until_ms(database) {
                due.at(at_ms);
                return Ok(());
            }
            let key = row.key.get(8..).unwrap_or_default();
            let reply = run(database, self.remove, &[b"expired", key, at_ms.to_string().as_bytes()]).await?;
            // A hash keeps its row if more fields have this deadline. And a fence may have refused the command.
            if reply == format!(":{REMOVED_AT_ONCE}\r\n").as_bytes() || self.due_until_ms(database).is_none() {
                due.at(at_ms);
            }
            if count.is_multiple_of(KEYS_AT_ONCE) || database.io().slice_is_over() {
                database.io().sleep(PAUSE).await;
            }
        }
        next.inspect(|token| due.at(database.place_at(*token)));
        Ok(())
    }

    /// Keeps removing what is due, as long as the core lives.
    async fn keep_going(self, database: Rc<DatabasePart>) {
        let (due, io) = (database.due(self.space), database.io());
        while !database.shared.common.is_ending() {
            let now_ms = io.wall_ms().saturating_sub(self.stay_ms);
            let left = Duration::from_millis(due.from_ms.get().saturating_sub(now_ms));
            if left.is_zero() && Some(due.from_ms.get()) > self.due_until_ms(&database) {
                io.sleep(AGAIN).await;
            } else if left.is_zero() {
                // A disk that fails is told by those who ask for data.
                let outcome = self.go_through(&database, now_ms).await;
                io.sleep(if outcome.is_err() { AGAIN } else { PASS_EVERY }).await;
            } else {
                race(io.sleep(left.min(LOOK_EVERY)), due.sooner.wait()).await;
            }
        }
    }
}

async fn run(database: &Rc<DatabasePart>, command: Command, words: &[&[u8]]) -> Result<Vec<u8>, EngineError> {
    let mut args = OwnedArgs::default();
    words.iter().for_each(|word| args.push(word));
    database.run_for_node(command, &args).await
}

/// Lists the large collections that expire, in a database that an earlier release wrote.
async fn list_all(database: &Rc<DatabasePart>) -> Result<(), EngineError> {
    let mark = database.key(Space::Ends, &ALL_LISTED);
    if !database.has(Space::Nodes) || database.engine().read_value(mark, 0).await?.is_some() {
        return Ok(());
    }
    let mut from = Some(database.token_at(0));
    while let Some(token) = from {
        let (heads, next) = database.page(Space::Keys, token, PAGE).await?;
        for head in heads.iter().filter(|head| head.collection.is_some() && head.deadline_ms != 0) {
            run(database, list_ended, &[b"list", &head.key]).await?;
        }
        database.io().sleep(PAUSE).await;
        from = next;
    }
    database.commit_rows(false, |batch, version| batch.put_value(mark, b"", version, 0)).map(drop)
}

/// The same until it is done.
async fn keep_listing(database: Rc<DatabasePart>) {
    while !database.shared.common.is_ending() && list_all(&database).await.is_err() {
        database.io().sleep(AGAIN).await;
    }
}

/// Keeps removing what expires in a database, as long as its core lives.
pub(crate) fn begin(database: &Rc<DatabasePart>) {
    for list in LISTS {
        drop(database.io().spawn(Class::Background, list.keep_going(database.clone())));
    }
    if database.is_home() && !database.is_strict() {
        drop(database.io().spawn(Class::Background, keep_listing(database.clone())));
    }
}
