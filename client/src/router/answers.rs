//! What follows from an answer or a failed try: a result, another try, or new routes.

use super::links::{Flight, Purpose};
use super::operation::{Guard, Owner, Wait};
use super::topology::{Seat, Target};
use super::{LinkId, Options, Pop, Router, Ticket};
use crate::answer::{Answer, ClientError, OwnedValue, ServerInfo};
use crate::core::{NEWS, error_of, stranger};
use crate::request::{Outcome, UNEXPECTED, gone};
use ringkv_wire::command::{Command, ErrorCode, Reply};
use ringkv_wire::commands::Commands;
use ringkv_wire::frame::{FLAG_FORWARDED, Frame};
use ringkv_wire::native::decode_reply;
use ringkv_wire::routes::{self, Routes};
use std::time::Duration;

/// The time between two requests for routes: when they seem stale, and otherwise.
const REFRESH_MIN: Duration = Duration::from_millis(100);
const REFRESH_MAX: Duration = Duration::from_secs(5);
const OTHER_WRITE: &str = "this is the version of the key's value, and a version repeats only the same write; for compare-and-set use the \
                           condition if-version, which needs a strict namespace in a cluster";

/// Whether an error of Redis is about the state of a node, and not a result of the command.
fn is_refusal(text: &str) -> bool {
    matches!(text.split(' ').next(), Some("CLUSTERDOWN" | "TRYAGAIN" | "BUSY" | "LOADING" | "OOM" | "MISCONF" | "NOPERM" | "NOREPLICAS"))
}

/// Whether another node may do better. A node that is cut off from the others gives these errors.
fn is_local(error: &ClientError) -> bool {
    match error {
        ClientError::Failed { code: ErrorCode::Failed, message } => message.starts_with("CLUSTERDOWN") || message.starts_with("TRYAGAIN"),
        // A new namespace reaches the nodes one by one.
        ClientError::Failed { code: ErrorCode::NoSuchNamespace, .. } => true,
        ClientError::Failed { code, .. } => matches!(code, ErrorCode::ShuttingDown | ErrorCode::Stopped | ErrorCode::DeadlinePassed),
        other => matches!(other, ClientError::Unavailable { .. }),
    }
}

impl Router {
    pub(super) fn take_bytes(&mut self, id: LinkId, bytes: &[u8]) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let Some(mut reader) = link.reader.take() else { return };
        (link.heard_at, link.owed_since, link.pinged_at, link.is_silent) = (self.now, None, None, false);
        (link.is_stale, link.has_successor) = (false, false);
        if link.dial.is_none() {
            let node = link.seat.node;
            self.mark_up(node);
        }
        for frame in reader.feed(bytes) {
            match frame {
                Ok(frame) => self.take_frame(id, &frame),
                Err(error) => self.close(id, gone(ClientError::Protocol(stranger(&error)))),
            }
        }
        let Some(link) = self.links.get_mut(&id) else { return };
        reader.release();
        link.reader = Some(reader);
        self.drain_queue(id);
        self.close_if_spent(id);
    }

    fn take_frame(&mut self, id: LinkId, frame: &Frame<'_>) {
        let Some(link) = self.links.get_mut(&id) else { return };
        let reply = decode_reply(frame.kind, frame.body);
        let Some(mut flight) = link.flights.remove(&frame.id) else {
            if frame.id == NEWS
                && let Some(Ok(news)) = reply.ok().as_ref().and_then(Answer::of).map(ServerInfo::of_hello)
            {
                self.topology.take_hello(news);
                self.topology_changed();
            }
            return;
        };
        link.answered_end = link.answered_end.max(flight.end);
        flight.was_forwarded |= frame.flags & FLAG_FORWARDED != 0;
        let outcome = match reply {
            Ok(Reply::Announced { version }) => {
                if let Purpose::Try(ticket) = flight.purpose
                    && let Some(operation) = self.operations.get_mut(&ticket).filter(|operation| operation.writes())
                {
                    operation.learn_version(version);
                }
                link.flights.insert(frame.id, flight);
                return;
            }
            Ok(Reply::Value(found)) => Ok(Answer::Value(OwnedValue::of(&found, self.spare_values.take()))),
            Ok(Reply::NotMet { present }) => Err(ClientError::NotMet { present }),
            Ok(Reply::Error(error)) => Err(error_of(&error, None)),
            Ok(reply) => Answer::of(&reply).ok_or(UNEXPECTED),
            Err(error) => Err(ClientError::Protocol(error.what)),
        };
        let outcome = match (flight.parts.take(), outcome) {
            (Some(mut all), Ok(part)) => {
                all.extend(part);
                Ok(*all)
            }
            (_, outcome) => outcome,
        };
        let seat = link.seat;
        match (outcome, flight.purpose) {
            (Ok(parts), _) if frame.more() => _ = link.flights.insert(frame.id, Flight { parts: Some(Box::new(parts)), ..flight }),
            (outcome, Purpose::Hello) => self.greeted(id, outcome),
            (outcome, Purpose::Names) => self.take_numbers(id, frame.id, outcome),
            (outcome, purpose) => {
                let ticket = self.land(id, frame.id, &flight);
                // Without a waiting program, the answer may have lain unread.
                if flight.is_quick && (ticket.is_some() || purpose == Purpose::Ping && !self.operations.is_empty()) {
                    self.pace.note_answer(flight.sent_at, self.now);
                }
                if let Some(ticket) = ticket {
                    self.answered(ticket, seat, flight.was_forwarded, outcome);
                }
            }
        }
    }

    /// Ends a try. Returns its operation, if that still waits for it.
    pub(super) fn land(&mut self, link: LinkId, request: u64, flight: &Flight) -> Option<Ticket> {
        let Purpose::Try(ticket) = flight.purpose else { return None };
        let flights = &mut self.operations.get_mut(&ticket)?.flights;
        flights.remove(flights.iter().position(|open| *open == (link, request))?);
        Some(ticket)
    }

    fn answered(&mut self, ticket: Ticket, seat: Seat, was_forwarded: bool, outcome: Outcome) {
        let operation = self.operation(ticket);
        let is_repeated = operation.writes() && (operation.is_in_doubt || !operation.flights.is_empty());
        match outcome {
            Ok(Answer::Done(version)) if operation.stamp.is_some() => self.take_stamp(ticket, version),
            Ok(Answer::Value(stored)) if operation.stamp.is_some() && operation.has_version_of(&stored) => {
                self.fail(ticket, ClientError::Failed { code: ErrorCode::BadRequest, message: OTHER_WRITE.to_owned() });
            }
            // The write may be possible where its check is not.
            Err(_) if operation.stamp.is_some() && operation.guard != Guard::Version(None) => self.begin_write(ticket),
            // The write itself gets the proper error.
            Ok(_) | Err(ClientError::Failed { code: ErrorCode::Failed | ErrorCode::BadRequest | ErrorCode::TooLarge, .. })
                if operation.stamp.is_some() =>
            {
                self.begin_write(ticket);
            }
            Ok(Answer::Called(called)) if operation.writes() && called.error().is_some_and(|text| text.starts_with("UNKNOWN ")) => {
                self.try_failed(ticket, seat.node, ClientError::Unknown { version: None });
            }
            Ok(Answer::Called(called)) if is_repeated && called.error().is_some_and(is_refusal) => {
                self.try_failed(ticket, seat.node, called.data().err().unwrap_or(UNEXPECTED));
            }
            Err(error @ ClientError::Protocol(_)) => self.unanswered(ticket, seat.node, true, error),
            // With a call id, the leader repeats the first try's verdict on the condition.
            Err(error) if !matches!((&error, operation.guard), (ClientError::NotMet { .. }, Guard::CallId(Some(_)))) => {
                self.try_failed(ticket, seat.node, error);
            }
            outcome => {
                if let Some(lane) = operation.lane {
                    self.keep_lane_at(lane, seat);
                }
                self.note_route(ticket, seat, was_forwarded);
                self.finish(ticket, outcome);
            }
        }
    }

    /// Counts a hop, and learns from the node that has answered in place of others.
    fn note_route(&mut self, ticket: Ticket, seat: Seat, was_forwarded: bool) {
        let operation = &self.operations[&ticket];
        let (is_hop, is_stale) = match operation.target {
            _ if operation.direct == Some(seat) => (false, false),
            Target::Vnode { .. } => (!self.topology.seats(operation.target).contains(&seat), false),
            Target::Leader(_) => (false, self.topology.seats(operation.target).first() != Some(&seat)),
            _ => (false, false),
        };
        self.counters.hops += u64::from(is_hop || was_forwarded);
        if is_stale || was_forwarded {
            self.topology.refresh.wanted_from = Some(seat.node);
        }
        // A stamp that was only overtaken is judged by the timers, as a read is. Under load that happens to every node.
        for failed in operation.failed_nodes.iter().filter(|failed| **failed != seat.node && operation.error.is_some()) {
            if let Some(node) = self.topology.nodes.get_mut(failed) {
                node.health.avoid(self.now);
            }
        }
    }

    /// At level `one`, the node may not know the lane's last write. Then its clock must pass that version first.
    fn take_stamp(&mut self, ticket: Ticket, version: crate::Version) {
        if self.operations[&ticket].lane.is_some_and(|lane| version <= self.lanes[&lane].version) {
            let until = self.backoff(1);
            return self.reschedule(ticket, Wait::Backoff(until));
        }
        self.operation(ticket).learn_version(version);
        self.begin_write(ticket);
    }

    /// The stamp is over, and the write follows.
    fn begin_write(&mut self, ticket: Ticket) {
        let operation = self.operations.get_mut(&ticket).expect("the operation is open");
        let late = operation.flights.drain(..).filter_map(|(link, _)| Some(self.links.get(&link)?.seat.node));
        operation.failed_nodes.extend(late);
        if let Some(stamp) = operation.stamp.take() {
            self.spare_frames.put(stamp);
        }
        self.reschedule(ticket, Wait::Turn);
    }

    /// A try will get no answer.
    pub(super) fn unanswered(&mut self, ticket: Ticket, node: u64, may_arrive: bool, why: ClientError) {
        let is_unknown = may_arrive && self.operations[&ticket].writes();
        self.try_failed(ticket, node, if is_unknown { ClientError::Unknown { version: None } } else { why });
    }

    pub(super) fn try_failed(&mut self, ticket: Ticket, node: u64, error: ClientError) {
        let (now, is_cluster, retries_max) = (self.now, self.topology.is_cluster, self.config.retries);
        let is_removed = error.why() == crate::Cause::NoSuchNamespace && self.forget_number(ticket);
        let operation = self.operations.get_mut(&ticket).expect("the operation is open");
        event!(debug, parent: &operation.span, node, error = error.kind(), "try failed");
        let (is_unknown, is_overload) =
            (matches!(error, ClientError::Unknown { .. }), matches!(error, ClientError::Failed { code: ErrorCode::Overloaded, .. }));
        operation.is_in_doubt |= is_unknown && operation.writes();
        if let (ClientError::Unknown { version: Some(version) }, true) = (&error, operation.writes()) {
            operation.learn_version(*version);
        }
        let has_one_seat = matches!(operation.target, Target::Leader(_) | Target::Only(_));
        let is_new_failure = !(operation.failed_nodes.contains(&node) || is_overload && has_one_seat);
        operation.failed_nodes.extend(is_new_failure.then_some(node));
        operation.error = Some(Box::new(error.clone()));
        if matches!(operation.target, Target::Leader(_)) {
            self.topology.refresh.wanted_from.get_or_insert(self.topology.home);
        }
        let is_movable = is_cluster && !matches!(operation.target, Target::Only(_));
        // A coordinator with a full disk may be unable to stamp a write that the other replicas would take.
        let is_full = matches!(error, ClientError::Failed { code: ErrorCode::DiskFull, .. }) && is_new_failure && !has_one_seat;
        let is_transient = is_unknown || is_overload || is_removed || error.is_harmless() || is_movable && (is_full || is_local(&error));
        let is_safe = operation.is_repeatable() || !operation.is_in_doubt;
        let may_retry = is_transient && is_safe && operation.retries < retries_max && now < operation.give_up_at;
        let may_retry = may_retry && (!is_overload || self.pace.pay_for_overload());
        operation.is_spent = !may_retry;
        let operation = &self.operations[&ticket];
        let has_hope = operation.flights.iter().any(|(link, _)| !self.is_link_down(*link) || !may_retry && operation.writes());
        if has_hope || operation.wait != Wait::Answer {
            return;
        }
        if !may_retry {
            return self.fail(ticket, error);
        }
        self.counters.backoffs += u64::from(is_overload);
        self.retry(ticket, is_overload || !is_cluster || !is_new_failure);
    }

    fn retry(&mut self, ticket: Ticket, pauses: bool) {
        let operation = self.operations.get_mut(&ticket).expect("the operation is open");
        if !operation.is_in_doubt && operation.flights.is_empty() {
            self.call_ids.release(&mut operation.guard);
        }
        operation.retries += 1;
        self.pace.note_retry();
        self.counters.retries += u64::from(matches!(operation.owner, Owner::Program(_)));
        let attempt = operation.retries;
        let wait = if pauses { Wait::Backoff(self.backoff(attempt)) } else { Wait::Turn };
        self.reschedule(ticket, wait);
    }

    /// Ends an operation that gets no further try.
    pub(super) fn give_up(&mut self, ticket: Ticket) {
        let operation = &self.operations[&ticket];
        let error = operation.error.as_deref().cloned().unwrap_or_else(|| match (operation.wait, &self.seeds.error) {
            (Wait::Room(_), _) if !operation.has_deadline => ClientError::Full,
            (wait, _) if wait != Wait::Connection && self.is_connected() => ClientError::TimedOut,
            (_, Some(ClientError::Disconnected(why))) => gone(format!("no connection in time: {why}")),
            _ => gone("no connection in time"),
        });
        self.fail(ticket, error);
    }

    pub(super) fn fail(&mut self, ticket: Ticket, last: ClientError) {
        self.finish(ticket, Err(self.operations[&ticket].final_error(last)));
    }

    fn finish(&mut self, ticket: Ticket, outcome: Outcome) {
        event!(trace, parent: &self.operations[&ticket].span, error = outcome.as_ref().err().map(ClientError::kind), "finished");
        let operation = &self.operations[&ticket];
        let node = operation.first_node;
        if operation.owner == Owner::Cancelled
            && let (Some(pop), Ok(answer)) = (operation.request().and_then(|request| Pop::of(&request.command)), &outcome)
        {
            self.put_back(pop, answer.clone());
        }
        match self.remove(ticket, Some(&outcome)) {
            Some(Owner::Program(tag)) => {
                self.counters.errors += u64::from(outcome.is_err());
                if let Ok(Answer::Namespaces(rows)) = &outcome {
                    self.topology.take_levels(rows);
                }
                self.finished.push_back((tag, node, outcome));
            }
            Some(owner @ (Owner::Routes | Owner::Commands)) => self.take_table(owner, outcome),
            _ => {}
        }
    }

    /// Asks for routes if they are old or seem stale. An idle client asks for nothing.
    pub(super) fn refresh_if_due(&mut self) {
        let refresh = &mut self.topology.refresh;
        let period = if refresh.wanted_from.is_some() { REFRESH_MIN } else { REFRESH_MAX };
        if !self.topology.follows_ring || refresh.open > 0 || refresh.asked_at.is_some_and(|at| self.now < at.plus(period)) {
            return;
        }
        refresh.asked_at = Some(self.now);
        let (node, digest) = (refresh.wanted_from.take().unwrap_or(self.topology.home), refresh.digest.to_le_bytes());
        let words: [&[u8]; 2] = [b"routes", &digest];
        self.fetch(Owner::Routes, node, &words[..1 + usize::from(self.topology.routes.is_some())]);
        if self.topology.commands.is_none() {
            self.fetch(Owner::Commands, node, &[b"commands"]);
        }
    }

    fn fetch(&mut self, owner: Owner, node: u64, words: &[&[u8]]) {
        let options = Options { deadline: Some(self.config.connect_timeout), ..Options::default() };
        let ticket = self.start(owner, &options, Command::Catalog { words: words.into() }, None);
        self.operation(ticket).target = Target::Any(node);
        self.topology.refresh.open += 1;
    }

    /// Without a table, routing goes on with what it has.
    fn take_table(&mut self, owner: Owner, outcome: Outcome) {
        self.topology.refresh.open -= 1;
        if owner == Owner::Commands {
            self.topology.commands = outcome.and_then(Answer::to::<Vec<u8>>).ok().and_then(|table| Commands::decode(&table).ok());
        } else if let Ok((wall_ms, table)) = outcome.and_then(Answer::to::<(u64, Option<Vec<u8>>)>) {
            self.call_ids.note_clock(wall_ms, self.topology.refresh.asked_at.unwrap_or(self.now), self.now);
            if let Some((Ok(routes), digest)) = table.map(|table| (Routes::decode(&table), routes::digest(&table))) {
                event!(debug, epoch = routes.epoch, "new routes");
                self.topology.take_routes(routes, digest);
            }
        }
        if self.topology.refresh.open == 0 {
            self.status.get_or_insert(Ok(()));
        }
        self.retire_links();
    }
}
