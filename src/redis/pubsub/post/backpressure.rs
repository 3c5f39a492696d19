//! The two tasks that drive a core's window (`window`). One requests acknowledgements, and one reports a congestion while it lasts.

use super::Post;
use crate::Redis;
use crate::cores::words::Word;
use ringkv_base::limits::{CONNECTION_OUT_BYTES_FREE, STALLED_MS_MAX};
use ringkv_io::Class;
use ringkv_runtime::pressure::Cut;
use std::rc::Rc;
use std::time::Duration;

/// How often a congested core checks that its subscribers make progress.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// By then the account has disconnected the clients that do not read.
const DEADLOCK_AFTER: Duration = Duration::from_millis(2 * STALLED_MS_MAX);

impl Redis {
    /// Starts the tasks that are needed now.
    pub(super) fn start_backpressure(self: &Rc<Redis>) {
        let (flow, io) = (&self.post.own_flow, &self.common.io);
        if flow.window().needs_ack() && !flow.awaits_ack.replace(true) {
            drop(io.spawn(Class::Foreground, self.clone().request_acks()));
        }
        if flow.shortage().is_some() && !flow.is_congested.get() {
            self.report_congestion(true);
            drop(io.spawn(Class::Foreground, self.clone().watch_congestion()));
        }
    }

    async fn request_acks(self: Rc<Redis>) {
        while self.post.own_flow.window().needs_ack() {
            self.await_acks().await;
        }
        self.post.own_flow.awaits_ack.set(false);
    }

    async fn watch_congestion(self: Rc<Redis>) {
        let (flow, io) = (&self.post.own_flow, &self.common.io);
        let mut progress_at = io.now();
        while let Some(stage) = flow.shortage().filter(|_| !self.common.is_ending()) {
            let unread = flow.unread();
            io.within(CHECK_EVERY, flow.await_room(stage)).await;
            if flow.unread() < unread {
                progress_at = io.now();
                flow.changed.raise();
            } else if io.now().since(progress_at) > DEADLOCK_AFTER {
                self.break_deadlock();
            }
            io.yield_now().await;
        }
        self.report_congestion(false);
        flow.changed.raise();
    }

    /// A subscriber's messages wait behind its running command, which may itself wait for the congestion to end.
    fn break_deadlock(&self) {
        let mut stuck = self.clients.all();
        stuck.retain(|client| client.conn.is_listening() && client.conn.held_bytes.get() > CONNECTION_OUT_BYTES_FREE);
        if let Some(largest) = stuck.iter().max_by_key(|client| client.conn.held_bytes.get()) {
            largest.cut_for(Cut::Backlog);
        }
    }

    fn report_congestion(&self, is_congested: bool) {
        self.post.own_flow.is_congested.set(is_congested);
        Word::Congested(is_congested).tell_others(&self.common);
        self.set_congested(self.common.core().into(), is_congested);
    }

    /// Notes the state of a core or a visitor. Other nodes learn whether any core of this one is congested.
    pub(crate) fn set_congested(&self, receiver: usize, is_congested: bool) {
        self.post.own_flow.update(|window| window.set_congested(receiver, is_congested));
        if !Post::is_visitor(receiver) {
            self.post.visits.send(&self.post.congestion_frame());
        }
    }
}
