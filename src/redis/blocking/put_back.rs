//! Puts back what was taken for a client that went away before its answer could be sent.
//!
//! An answer waits until the log has what it shows. Redis has no such moment between taking and sending, so nothing may be lost in it.

use crate::Redis;
use ringkv_command::blocking::{return_members, return_to_back, return_to_front};
use ringkv_command::table::{Action, Command};
use ringkv_engine::EngineError;
use ringkv_keyspace::crossing::commands::Commands;
use ringkv_keyspace::crossing::messages::Wishes;
use ringkv_keyspace::database::DatabasePart;
use ringkv_keyspace::execution::program::Work;
use ringkv_keyspace::execution::unattended::Forwarded;
use ringkv_spread::locks::Mode;
use ringkv_wire::number::parse_i64;
use ringkv_wire::resp::{Args, OwnedArgs};
use std::rc::Rc;

/// Undoes a pop. What was moved, or given to a reader of a group, is not lost, and stays as it is.
///
/// # Errors
/// Of the disk.
pub(crate) async fn put_back(
    redis: &Redis,
    database: &Rc<DatabasePart>,
    (action, args): (Action, Args<'_>),
    answer: &[u8],
) -> Result<(), EngineError> {
    let Some((run, words)) = undo(action, args, answer) else { return Ok(()) };
    let mut job = Forwarded { number: database.number.get(), writes: true, ..Forwarded::default() };
    job.program.push(Work::Pure(run), words.args().iter());
    if database.run_forwarded(&job).await?.ends.is_empty() {
        let commands = Commands::one(database.number.get(), job.program.step(0));
        let ran = Box::pin(redis.crossing.run(&commands, Mode::Exclusive, Wishes::default())).await;
        ran.map_err(|stop| EngineError::Stopped(stop.text()))?;
    }
    Ok(())
}

/// The command that undoes one that answered this. Its name is not in the command table, so no limit refuses it.
fn undo(action: Action, args: Args<'_>, answer: &[u8]) -> Option<(Command, OwnedArgs)> {
    if !answer.starts_with(b"*") {
        return None;
    }
    let texts = texts(answer);
    let (key, taken) = texts.split_first()?;
    let mut words = OwnedArgs::default();
    let mut begin = |head: &[&[u8]]| head.iter().for_each(|word| words.push(word));
    let run: Command = match action {
        Action::Blpop | Action::Brpop | Action::Blmpop => {
            // The end stands behind the number of keys and the keys.
            let end = || args.get(1).and_then(parse_i64).and_then(|keys| usize::try_from(keys).ok()?.checked_add(2));
            let is_front = action == Action::Blpop || action == Action::Blmpop && end().is_some_and(|end| args.is(end, "left"));
            begin(&[b"push", key]);
            // The last one that was taken goes back first.
            taken.iter().rev().for_each(|value| words.push(value));
            if is_front { return_to_front } else { return_to_back }
        }
        Action::Bzpop => {
            begin(&[b"add", key, b"nx"]);
            for pair in taken.as_chunks::<2>().0 {
                words.push(pair[1]);
                words.push(pair[0]);
            }
            return_members
        }
        _ => return None,
    };
    Some((run, words))
}

/// The strings and scores of an answer, in their order.
fn texts(mut answer: &[u8]) -> Vec<&[u8]> {
    let mut texts = Vec::new();
    while let Some(end) = answer.windows(2).position(|pair| pair == b"\r\n") {
        let (line, rest) = (&answer[..end], &answer[end + 2..]);
        answer = rest;
        match line.split_first() {
            Some((b'$', len)) => {
                let len = parse_i64(len).and_then(|len| usize::try_from(len).ok()).unwrap_or(0);
                let Some((text, rest)) = rest.split_at_checked(len) else { return texts };
                texts.push(text);
                answer = rest.get(2..).unwrap_or_default();
            }
            Some((b',', score)) => texts.push(score),
            _ => {}
        }
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The words that undo a command.
    fn undone(asked: &str, answer: &str) -> Option<String> {
        let mut args = OwnedArgs::default();
        asked.split(' ').for_each(|word| args.push(word.as_bytes()));
        let (_, words) =
            undo(ringkv_command::table::words::row_of(args.args())?.action, args.args(), answer.replace(' ', "\r\n").as_bytes())?;
        Some(words.args().iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn what_was_taken_goes_back_in_its_order_and_what_was_moved_stays() {
        assert_eq!(undone("blpop q 0", "*2 $1 q $3 a*1 ").as_deref(), Some("push q a*1"));
        assert_eq!(undone("blmpop 1 q left count 2", "*2 $1 q *2 $1 a $1 b ").as_deref(), Some("push q b a"));
        assert_eq!(undone("bzpopmin z 0", "*3 $1 z $1 m $3 1.5 ").as_deref(), Some("add z nx 1.5 m"));
        assert_eq!(undone("bzmpop 1 z min", "*2 $1 z *2 *2 $1 m ,1 *2 $1 n ,inf ").as_deref(), Some("add z nx 1 m inf n"));
        assert_eq!(undone("blmove a b left right", "$1 x "), None);
        assert_eq!(undone("blpop q 0", "-WRONGTYPE no "), None);
    }
}
