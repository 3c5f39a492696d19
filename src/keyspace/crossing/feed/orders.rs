//! At the first host: carries out the orders that change the feed's state (F6 and F10). `ringkv_feed::state` decides.

use super::{FeedRequest, Summaries, highest};
use crate::crossing::Crossing;
use crate::feed::Summary;
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_base::time::HLC_COUNTER_BITS;
use ringkv_cluster::groups::GroupId;
use ringkv_feed::Planted;
use ringkv_feed::anchor::border_above;
use ringkv_feed::state::{Facts, Order, Role, State, Status};
use ringkv_io::Boxed;
use std::rc::Rc;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(200);

impl Crossing {
    /// Returns when all hosts have the new state. After an error it may still take effect.
    pub fn feed_order(self: &Rc<Crossing>, order: Order) -> Boxed<'_, Result<Status, String>> {
        Box::pin(async move {
            let turn = self.feed_turn().await;
            let hosts = self.settle_feed().await?;
            let facts = self.facts_for(order, &hosts).await?;
            if let Some(next) = self.feed().state().after(order, facts).map_err(|refusal| refusal.to_string())? {
                self.allow_partitions().await.map_err(|error| self.feed_error(&error))?;
                self.decide_state(next).await?;
                self.settle_feed().await?;
            }
            self.order_replay(order).await?;
            drop(turn);
            self.feed_status().await
        })
    }

    async fn facts_for(self: &Rc<Crossing>, order: Order, hosts: &Summaries) -> Result<Facts, String> {
        let (io, state) = (&self.common.io, self.feed().state());
        let mut facts = Facts { random: io.random_u64(), clock: highest(hosts, |host| host.clock), ..Facts::default() };
        if state.role == Role::Mirror && matches!(order, Order::Promote { .. } | Order::Follow { .. } | Order::Load { .. }) {
            let may_give_up = matches!(order, Order::Promote { is_forced: true, .. } | Order::Load { .. });
            match self.finish_window().await {
                Err(why) if may_give_up && !why.starts_with("TRYAGAIN") && !why.starts_with("CLUSTERDOWN") => facts.is_torn = true,
                finished => finished?,
            }
        }
        facts.position = self.mirror_position();
        match order {
            Order::Load { .. } => {
                facts.has_data = self.ask_hosts(&self.feed_hosts(), FeedRequest::HasKeys).await?.into_values().any(|has: bool| has);
            }
            // New versions lie above those of the source, and no key comes back that had expired there.
            Order::Promote { .. } if state.role == Role::Mirror => {
                let (due_ms, now_ms) = (facts.position.ms() + 1, hosts.values().map(|host| host.now_ms).min().unwrap_or(0));
                io.sleep(Duration::from_millis(due_ms.saturating_sub(now_ms).min(2 * CLOCK_SKEW_MS_MAX))).await;
                facts.clock = facts.clock.max(due_ms << HLC_COUNTER_BITS);
            }
            _ => {}
        }
        Ok(Facts { clock: border_above(facts.clock, facts.random), ..facts })
    }

    /// The epoch follows the clock, so a first group that was set back uses none twice.
    async fn decide_state(&self, next: State) -> Result<(), String> {
        let (feed, had) = (self.feed(), self.feed().role());
        let next = State { epoch: next.epoch.max(feed.summary().clock), ..next };
        feed.when_possible(|| self.adopt_feed(next)).await.map_err(|error| self.feed_error(&error))?;
        self.confirm_feed().await?;
        if had != next.role {
            self.common.node.warn(&format!("the role of the change feed is now {}; it was {}", next.role.name(), had.name()));
        }
        Ok(())
    }

    pub(super) fn is_feed_unsettled(&self) -> bool {
        self.feed().state().is_pending || self.feed().has_lost()
    }

    /// Finishes the last order, and ends a history that has a gap. The caller has the turn.
    pub(super) async fn settle_feed(self: &Rc<Crossing>) -> Result<Summaries, String> {
        loop {
            let (hosts, state) = (self.survey().await?, self.feed().state());
            if state.is_pending {
                self.decide_state(state.settled(border_above(highest(&hosts, |host| host.clock), self.common.io.random_u64()))).await?;
            } else if self.feed().has_lost() {
                let facts = Facts { random: self.common.io.random_u64(), position: self.mirror_position(), ..Facts::default() };
                let Ok(Some(next)) = state.after(Order::Break, facts) else { continue };
                self.decide_state(next).await?;
                self.common.node.warn("the data was restored, lost or taken into a cluster, so the change feed begins a new history");
            } else {
                return Ok(hosts);
            }
        }
    }

    /// Does the same without a client, for instance after a failover.
    pub(super) async fn keep_settled(self: &Rc<Crossing>) {
        while !self.common.is_ending() {
            self.feed().changed.until(|| self.databases.here() == 0 && self.is_feed_unsettled()).await;
            self.common.io.sleep(RETRY).await;
            let _turn = self.feed_turn().await;
            // It tries again, and clients get the error.
            let _ = self.settle_feed().await;
        }
    }

    /// F5: a group that has retired may end once its rows are trimmed. The state keeps its last stamp.
    pub(in crate::crossing) async fn may_end(self: &Rc<Crossing>, group: GroupId) -> bool {
        if self.feed().state().epoch == 0 || self.feed().is_planted(Planted::EndsUnread) {
            return true;
        }
        let _turn = self.feed_turn().await;
        let (state, asked) = (self.feed().state(), self.ask_hosts::<Summary>(&[group], FeedRequest::Seal(0)).await);
        let Some(Summary { newest, bytes: 0, has_lost: false, .. }) = asked.ok().and_then(|mut all| all.remove(&group)) else {
            return false;
        };
        let raised = State { epoch: state.epoch + 1, floor: newest, ..state };
        !self.has_open_window() && (newest <= state.floor || self.decide_state(raised).await.is_ok())
    }
}
