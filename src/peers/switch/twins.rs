//! Two cores send the requests of both directions over one of their two links.
//!
//! Each has dialled the other. The incoming link of the same node and traffic is the *twin* of an outgoing one. If each core used its own
//! link, a turn would need two sends to the same node, and more messages would get a bare TCP acknowledgement.
//!
//! A stream lasts only while the link that its opener has dialled works. So a node that others refuse has no streams. Raft uses no twins:
//! a leader that others cannot dial must lose their replies at once, so that it resigns.

use super::{Carried, Carrying, Switch};
use crate::links::{At, Link};
use std::rc::Rc;

/// A dialler sends a ping with this frame id if the other side may open streams.
pub(super) const TAKES_STREAMS: u64 = 1;
/// Is set in the number of a stream that the dialled side has opened.
pub(super) const REVERSED: u64 = 1 << 63;

impl Carrying {
    /// Whether this core has opened the stream.
    pub(super) fn is_own(&self, stream: u64) -> bool {
        (stream >= REVERSED) == self.is_incoming
    }

    pub(super) fn has_own_streams(&self) -> bool {
        let outermost = if self.is_incoming { self.streams.last_key_value() } else { self.streams.first_key_value() };
        outermost.is_some_and(|(stream, _)| self.is_own(*stream))
    }
}

impl Switch {
    /// The indexes of the twins. A node with more cores than this one may have several.
    fn twins_of(&self, at: At) -> Vec<u32> {
        self.twins.borrow().range((at, 0)..=(at, u32::MAX)).map(|(_, index)| *index).collect()
    }

    /// The link for a new stream: the one with most streams, or else the one that the lower node has dialled. Both sides agree on that.
    pub(super) fn shared_link(&self, own: &Link) -> u32 {
        let (all, is_lower) = (self.carrying.borrow(), self.network.me() < own.at.node);
        let twins = self.twins_of(own.at).into_iter().filter(|twin| !all[twin].link.pulse.get().is_late());
        let rank = |index: &u32| all.get(index).map(|it| (it.streams.len(), it.is_incoming != is_lower));
        twins.chain([own.index]).max_by_key(rank).unwrap_or(own.index)
    }

    /// Ends some of this core's streams on the twins of a link that has failed.
    pub(super) fn reset_on_twins(self: &Rc<Switch>, at: At, ends: impl Fn(&Carried) -> bool) {
        for twin in self.twins_of(at) {
            let link = self.carrying.borrow()[&twin].link.clone();
            self.reset(&link, |stream, carried| stream >= REVERSED && ends(carried));
        }
    }

    pub(super) fn uses_twin(&self, at: At) -> bool {
        self.twins_of(at).iter().any(|twin| self.carrying.borrow()[twin].has_own_streams())
    }
}
