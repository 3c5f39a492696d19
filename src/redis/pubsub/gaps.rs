//! What happens to clients that may have missed a push message, because a leader or a stream to another node was lost.
//!
//! A tracking client is told to empty its cache, which replaces any lost invalidation. RESP cannot tell a subscriber or a monitor of a
//! gap, so those are disconnected.

use crate::Redis;
use crate::client::{About, Port};
use crate::cores::words::Word;
use crate::pubsub::tracking::CHANNEL;
use ringkv_runtime::pressure::Cut;

/// Whether a client has subscribed to anything but its invalidations.
fn expects_messages(about: &About) -> bool {
    let gets_invalidations = about.is_target || about.tracking.is_some();
    !about.patterns.is_empty() || !about.shard_channels.is_empty() || about.channels.iter().any(|it| it != CHANNEL || !gets_invalidations)
}

impl Redis {
    /// This core may have missed words of another node. The gateway has then missed messages for all cores.
    pub(crate) fn on_stream_gap(&self) {
        if self.post.is_gateway() {
            for core in self.common.other_cores() {
                Word::Missed.send(&self.common, core);
            }
        }
        self.on_gap(self.post.is_gateway());
    }

    /// This core may have missed invalidations and lines of MONITOR, and `with_messages` also Pub/Sub messages.
    pub(crate) fn on_gap(&self, with_messages: bool) {
        self.cut_listeners(|about| about.is_monitor || with_messages && expects_messages(about));
        self.tracking.invalidate_after_gap();
    }

    /// This node reaches no leader. Its listeners may find one through another node.
    pub(crate) fn on_isolation(&self) {
        self.cut_listeners(|_| true);
        self.on_stream_gap();
    }

    fn cut_listeners(&self, is_affected: impl Fn(&About) -> bool) {
        for client in self.clients.all() {
            if client.conn.is_listening() && client.about.borrow().port != Port::Sentinel && is_affected(&client.about.borrow()) {
                client.cut_for(Cut::MissedMessages);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{Mode, Topic};
    use ringkv_base::time::Mono;

    #[test]
    fn only_a_client_that_gets_nothing_but_invalidations_survives_a_gap() {
        let plain = About::new(1, ([127, 0, 0, 1], 1).into(), Mono(0));
        let tracker = About { tracking: Some(Mode::default()), ..plain.clone() };
        let target = About { is_target: true, ..plain.clone() };
        let is_cut_with = |about: &About, kind, name: &[u8]| {
            let mut about = about.clone();
            about.names(kind).insert(name.to_vec());
            expects_messages(&about)
        };
        assert_eq!([&plain, &tracker, &target].map(|about| is_cut_with(about, Topic::Channel, CHANNEL)), [true, false, false]);
        assert_eq!(Topic::ALL.map(|kind| is_cut_with(&tracker, kind, b"news")), [true, true, true, false]);
    }
}
