//! How a client comes to another database: it says SELECT, or SWAPDB gives its number to another one. If that lies on another core, the
//! connection must move there.

use super::executor::CommandRunner;
use crate::cores::words::{Question, SwapQuestion};
use crate::session::output::End;
use crate::session::responder::{Carried, Responder};
use crate::swap::find_database;
use ringkv_base::limits::DATABASES;
use ringkv_command::db::NOT_INTEGER;
use ringkv_command::strings::integer;
use ringkv_command::table::{CommandSpec, How, Server};
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::Args;

/// Whether a command is about the client's database. A connection does not move for others: a subscriber would miss messages.
pub(crate) fn needs_database(row: &CommandSpec) -> bool {
    use Server::{Dbsize, Debug, Exec, Flushdb, Keys, Migrate, NativeScan, Randomkey, Scan, Watch};
    let How::Own(what) = row.how else { return true };
    matches!(what, Dbsize | Debug | Exec | Flushdb | Keys | Migrate | NativeScan | Randomkey | Scan | Watch)
}

impl Responder {
    /// SELECT. Returns the client's new number.
    pub(crate) fn select(&mut self, args: Args<'_>) -> Option<u8> {
        let number = integer(&args[1]).inspect_err(|_| self.answer().error(NOT_INTEGER)).ok()?;
        let Some(number) = u8::try_from(number).ok().filter(|number| *number < DATABASES) else {
            self.answer().error("ERR DB index is out of range");
            return None;
        };
        self.answer().ok();
        self.client.about.borrow_mut().database = number;
        Some(number)
    }
}

impl CommandRunner<'_> {
    /// Selects the database that the client has now. False: another core has it, so the connection moves there.
    pub(crate) async fn follow_swap(&mut self) -> bool {
        self.output.give();
        let number = self.client.about.borrow().database;
        find_database(&self.redis, number).await.map(|database| *self.database = database).map_err(|core| self.leave_for(core)).is_ok()
    }

    /// Works with another database from now on: here, or on the core that has it.
    pub(crate) fn go_to(&mut self, number: u8) {
        self.client.about.borrow_mut().database = number;
        match self.responder.redis.databases.get(number) {
            Some(database) => *self.database = database.clone(),
            None => self.leave_for(self.redis.databases.core_of(number)),
        }
    }

    fn leave_for(&mut self, core: u16) {
        self.client.about.borrow_mut().has_lost_watch |= !self.client.tally.watched.borrow().is_empty();
        self.output.end = Some(End::Moves(usize::from(core)));
    }
}

pub(crate) async fn swap_databases(responder: &mut Responder, args: Args<'_>) -> Carried {
    let numbers = match numbers_of(args) {
        Ok(numbers) => numbers,
        Err(text) => {
            responder.output.answer().error(text);
            return Ok(());
        }
    };
    responder.output.give();
    let redis = responder.redis.clone();
    let told = redis.ask_core(0, Question::Swap(SwapQuestion::Swap(numbers.0, numbers.1))).await?.text;
    if told.is_empty() {
        responder.output.answer().ok();
    } else {
        // An error of core 0's disk.
        responder.output.bytes.extend_from_slice(&told);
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
