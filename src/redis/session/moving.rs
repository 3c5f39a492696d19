//! How a client comes to another database: it says SELECT, or SWAPDB gives its number to another one. Where that lies on another core, the
//! connection moves there, with what its client has begun.

use super::Session;
use super::blocking::Restart;
use super::executor::{Carried, CommandRunner};
use super::output::End;
use super::transaction::Queued;
use crate::client::{Client, Wants};
use crate::cores::words::{Question, SwapQuestion};
use crate::swap::find_database;
use ringkv_base::limits::DATABASES;
use ringkv_command::db::NOT_INTEGER;
use ringkv_command::strings::integer;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;

/// What goes along with a connection beside `About`.
pub(super) struct SessionState {
    again: Option<Restart>,
    queue: Option<Queued>,
    wants: Wants,
    is_no_evict: bool,
    is_no_touch: bool,
}

impl SessionState {
    /// Of a client that has said nothing yet.
    pub(crate) fn none() -> SessionState {
        SessionState { again: None, queue: None, wants: Wants::All, is_no_evict: false, is_no_touch: false }
    }
}

/// Whether a command is about the client's database. A connection does not move for others: a subscriber would miss messages.
pub(super) fn needs_database(row: &CommandSpec) -> bool {
    use Server::{Dbsize, Debug, Exec, Flushdb, Keys, Migrate, NativeScan, Randomkey, Scan, Watch};
    let How::Own(what) = row.how else { return true };
    matches!(what, Dbsize | Debug | Exec | Flushdb | Keys | Migrate | NativeScan | Randomkey | Scan | Watch)
}

impl Session {
    pub(super) fn pack(self, client: &Client) -> SessionState {
        SessionState {
            again: self.blocking.again,
            queue: self.transaction.queue,
            wants: client.wants.get(),
            is_no_evict: client.tally.is_no_evict.get(),
            is_no_touch: client.tally.is_no_touch.get(),
        }
    }

    pub(super) fn unpack(&mut self, session_state: SessionState) {
        self.blocking.again = session_state.again;
        self.transaction.queue = session_state.queue;
        let (client, queue) = (&self.client, self.transaction.queue.as_ref());
        client.queued.set(queue.map(Queued::len));
        client.tally.queue_bytes.set(queue.map_or(0, Queued::bytes));
        client.wants.set(session_state.wants);
        client.tally.is_no_evict.set(session_state.is_no_evict);
        client.tally.is_no_touch.set(session_state.is_no_touch);
    }

    /// Gives the session the database that its client has now, before a command that needs it. False: another core has it, where the
    /// command goes with the connection.
    pub(super) async fn follow_swap(&mut self, args: Args<'_>) -> bool {
        self.executor.output.give();
        let (redis, number) = (self.redis.clone(), self.client.about.borrow().database);
        match find_database(&redis, number).await {
            Ok(database) => {
                self.executor.database = database;
                true
            }
            Err(core) => {
                self.blocking.begin_anew(args);
                self.leave_for(core);
                false
            }
        }
    }

    pub(super) fn select(&mut self, args: Args<'_>) {
        match integer(&args[1]) {
            Err(_) => self.answer().error(NOT_INTEGER),
            Ok(number) if !(0..i64::from(DATABASES)).contains(&number) => self.answer().error("ERR DB index is out of range"),
            Ok(number) => {
                self.answer().ok();
                self.go_to(number as u8);
            }
        }
    }

    /// Works with another database from now on: here, or on the core that has it.
    pub(super) fn go_to(&mut self, number: u8) {
        self.client.about.borrow_mut().database = number;
        match self.redis.database_of_session(number) {
            Some(database) => self.executor.database = database.clone(),
            None => self.leave_for(self.redis.databases.core_of(number)),
        }
    }

    fn leave_for(&mut self, core: u16) {
        self.client.about.borrow_mut().has_lost_watch |= !self.transaction.watched.is_empty();
        self.executor.output.end = Some(End::Moves(usize::from(core)));
    }
}

pub(super) async fn swap_databases(executor: &mut CommandRunner, args: Args<'_>) -> Carried {
    let numbers = match numbers_of(args) {
        Ok(numbers) => numbers,
        Err(text) => {
            executor.output.answer().error(text);
            return Ok(());
        }
    };
    executor.output.give();
    let redis = executor.redis.clone();
    let told = redis.ask_core(0, Question::Swap(SwapQuestion::Swap(numbers.0, numbers.1))).await?.text;
    if told.is_empty() {
        executor.output.answer().ok();
    } else {
        // An error of core 0's disk.
        executor.output.bytes.extend_from_slice(&told);
    }
    Ok(())
}

/// The databases that SWAPDB names.
fn numbers_of(args: Args<'_>) -> Result<(u8, u8), &'static str> {
    let number = |text: &[u8]| parse_i64(text).and_then(|number| i32::try_from(number).ok());
    let one = number(&args[1]).ok_or("ERR invalid first DB index")?;
    let other = number(&args[2]).ok_or("ERR invalid second DB index")?;
    let database = |number: i32| u8::try_from(number).ok().filter(|number| *number < DATABASES).ok_or("ERR DB index is out of range");
    Ok((database(one)?, database(other)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_wire::resp::OwnedArgs;

    #[test]
    fn swapdb_takes_two_databases_and_says_as_redis_what_is_wrong() {
        let numbers = |line: &str| {
            let mut args = OwnedArgs::default();
            line.split(' ').for_each(|word| args.push(word.as_bytes()));
            numbers_of(args.args())
        };
        assert_eq!(numbers("swapdb 0 15"), Ok((0, 15)));
        assert_eq!(numbers("swapdb a b"), Err("ERR invalid first DB index"));
        assert_eq!(numbers("swapdb 99 5000000000"), Err("ERR invalid second DB index"));
        assert_eq!(numbers("swapdb 0 16"), Err("ERR DB index is out of range"));
        assert_eq!(numbers("swapdb -1 0"), Err("ERR DB index is out of range"));
    }
}
