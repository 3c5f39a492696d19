//! Replaces a connection that a NAT or a firewall has forgotten. Such a connection is silent, while a new one works.
//!
//! A connection is *stale* from an idle second until its next answer. A write that cannot be repeated waits for a ping there.

use super::links::{Purpose, Role};
use super::operation::{Guard, Owner, Wait};
use super::{LinkId, Router, Ticket};
use std::time::Duration;

pub(super) const IDLE: Duration = Duration::from_secs(1);
/// A silent connection gets a successor when it has heard nothing for this long.
const RENEW_AFTER: Duration = Duration::from_millis(250);
/// Behind more unanswered bytes, silence may be a slow network or a node that pushes back.
const UNANSWERED_BYTES_MAX: u64 = 64 * 1024;

impl Router {
    /// Whether a request must wait until the connection has answered. Then this sends a ping.
    pub(super) fn awaits_sign_of_life(&mut self, ticket: Ticket, id: LinkId) -> bool {
        let (operation, link) = (&self.operations[&ticket], &self.links[&id]);
        let is_repeatable = operation.is_repeatable() || operation.guard == Guard::CallId(None);
        let is_small = link.unanswered_bytes() + (operation.frame.len() as u64) < UNANSWERED_BYTES_MAX / 2;
        let waits = link.is_stale && !(is_repeatable && is_small) && self.config.retries > 0;
        if waits {
            self.ping(id);
        }
        waits
    }

    /// Opens a successor beside a silent connection, once.
    pub(super) fn renew(&mut self, id: LinkId) {
        let link = &self.links[&id];
        if link.has_successor || link.is_retired || link.unanswered_bytes() > UNANSWERED_BYTES_MAX || self.config.retries == 0 {
            return;
        }
        if self.now.since(link.heard_at) < RENEW_AFTER {
            return self.wake(link.heard_at.plus(RENEW_AFTER));
        }
        self.link(id).has_successor = self.dial_beside(link.seat, Role::Successor(id));
    }

    /// A successor has answered. If the old connection is still silent, it keeps only the writes that cannot be repeated.
    pub(super) fn succeed(&mut self, old: LinkId, new: LinkId) {
        let Some(link) = self.links.get_mut(&old).filter(|link| link.is_silent) else { return };
        let is_bound = |ticket| self.operations.get(&ticket).is_some_and(|operation| !operation.is_repeatable() || operation.is_spent);
        let mut moved = Vec::from_iter(link.flights.extract_if(|_, flight| !matches!(flight.purpose, Purpose::Try(it) if is_bound(it))));
        moved.sort_unstable_by_key(|(request, _)| *request);
        self.topology.slot(link.seat).into_iter().filter(|slot| **slot == Some(old)).for_each(|slot| *slot = Some(new));
        self.link(new).role = std::mem::replace(&mut link.role, Role::Seat);
        for (request, flight) in moved {
            let Some(ticket) = self.land(old, request, &flight) else { continue };
            let operation = self.operation(ticket);
            operation.is_in_doubt |= operation.writes();
            if operation.wait == Wait::Answer {
                self.counters.retries += u64::from(matches!(operation.owner, Owner::Program(_)));
                self.reschedule(ticket, Wait::Turn);
            }
        }
    }
}

impl super::Link {
    fn unanswered_bytes(&self) -> u64 {
        self.outbox.end() - self.answered_end
    }

    /// Call it before a request. Returns whether the connection is stale.
    #[inline]
    pub(super) fn note_use(&mut self, now: super::Mono) -> bool {
        self.is_stale |= now >= self.heard_at.plus(IDLE) && self.flights.is_empty() && self.owed_since.is_none();
        self.is_stale
    }
}
