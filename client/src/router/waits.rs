//! Calls that wait for data, such as `BLPOP`.
//!
//! They take at most half of a connection's room, and get further connections beyond that. A cancelled one stays open until the node has
//! ended it. If it has taken an element by then, the router puts that back.

use super::links::{Purpose, Role};
use super::operation::{Cost, Owner, Wait};
use super::{LinkId, Options, Router, Ticket};
use crate::answer::Answer;
use crate::request::IN_FLIGHT_MAX;
use ringkv_wire::call::CANCEL;
use ringkv_wire::command::{Call, Command};

type Word = Vec<u8>;

/// A waiting call that takes elements out of a database.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Pop {
    pub database: u8,
    /// The command that puts them back.
    inverse: &'static str,
    is_multiple: bool,
}

impl Pop {
    #[inline]
    pub fn of(command: &Command<'_>) -> Option<Pop> {
        let Command::Call(Call { database, words }) = command else { return None };
        let name = words.first().filter(|name| matches!(name.first(), Some(b'b' | b'B')))?.to_ascii_lowercase();
        let side = || words.get(3..)?.get(std::str::from_utf8(words[2]).ok()?.parse::<usize>().ok()?);
        let inverse = match &name[..] {
            b"blpop" => "lpush",
            b"blmpop" if side()?.eq_ignore_ascii_case(b"left") => "lpush",
            b"brpop" | b"blmpop" => "rpush",
            b"bzpopmin" | b"bzpopmax" | b"bzmpop" => "zadd",
            _ => return None,
        };
        Some(Pop { database: (*database).try_into().ok()?, inverse, is_multiple: name.ends_with(b"mpop") })
    }

    /// The words that put the elements of its answer back where they were. `None`: it has taken nothing.
    pub fn undo(self, answer: Answer) -> Option<Vec<Word>> {
        let scored = |members: Vec<(Word, Word)>| {
            // A member that was added again keeps its new score.
            [b"nx".to_vec()].into_iter().chain(members.into_iter().flat_map(|(member, score)| [score, member])).collect()
        };
        let taken: Result<(Word, Vec<Word>), _> = match (self.inverse, self.is_multiple) {
            ("zadd", false) => answer.to().map(|(key, member, score)| (key, scored(vec![(member, score)]))),
            ("zadd", true) => answer.to().map(|(key, members)| (key, scored(members))),
            (_, false) => answer.to().map(|(key, value)| (key, vec![value])),
            (_, true) => answer.to().map(|(key, values): (_, Vec<_>)| (key, values.into_iter().rev().collect())),
        };
        taken.ok().map(|(key, rest)| [self.inverse.into(), key].into_iter().chain(rest).collect())
    }
}

impl Router {
    pub(super) fn has_room_for_waits(&self, id: LinkId) -> bool {
        self.links.get(&id).is_none_or(|link| link.flights.len() + link.queue.len() < IN_FLIGHT_MAX / 2) || self.config.single_connection
    }

    /// The chosen connection, or another one to its seat. `None`: one is being opened.
    pub(super) fn link_for_wait(&mut self, chosen: LinkId) -> Option<LinkId> {
        if self.has_room_for_waits(chosen) {
            return Some(chosen);
        }
        let seat = self.links[&chosen].seat;
        let others = self.links.iter().filter(|(_, link)| link.seat == seat && link.role == Role::Waits && !link.is_retired);
        match others.filter(|(id, _)| self.has_room_for_waits(**id)).min_by_key(|(id, _)| **id) {
            Some((id, link)) => link.dial.is_none().then_some(*id),
            None => {
                self.dial_beside(seat, Role::Waits);
                None
            }
        }
    }

    pub(super) fn cancel_one(&mut self, ticket: Ticket) {
        let is_out = |it: &&mut super::Operation| it.cost == Cost::Blocking && !it.flights.is_empty();
        let Some(operation) = self.operations.get_mut(&ticket).filter(is_out) else {
            self.remove(ticket, None);
            return;
        };
        (operation.owner, operation.wait, operation.is_spent, operation.retries) = (Owner::Cancelled, Wait::Answer, true, u32::MAX);
        if let Some(lane) = operation.lane.take() {
            self.leave_lane(lane, ticket, true);
        }
        self.ask_to_end(ticket);
        let again_at = self.now.plus(self.pace.late());
        for (link, request) in self.operations[&ticket].flights.clone() {
            self.link(link).flights.entry(request).and_modify(|flight| flight.check_at = flight.check_at.min(again_at));
        }
        self.wake(again_at);
    }

    /// Tells the node to end a cancelled wait. The timers repeat this, since the call may not have begun to wait yet.
    pub(super) fn ask_to_end(&mut self, ticket: Ticket) {
        let operation = &self.operations[&ticket];
        let Some(Command::Call(Call { database, .. })) = operation.request().map(|request| request.command) else { return };
        for (link, request) in operation.flights.clone() {
            let words: [&[u8]; 2] = [CANCEL, &request.to_le_bytes()];
            self.ask_once(link, Purpose::Cancel(ticket), Command::Call(Call { database, words: words[..].into() }));
        }
    }

    /// Puts back what a call has taken whose caller is gone.
    pub(crate) fn put_back(&mut self, pop: Pop, answer: Answer) {
        if let Some(words) = pop.undo(answer) {
            self.start(Owner::Nobody, &Options::default(), crate::data::call(Some(pop.database), &words), None);
        }
    }
}
