//! F8's clock. A cluster that takes no writes has a *horizon*, which its engines log. Replay may need data that expires after it. So such
//! data is kept, moved and flushed like live data, although clients do not see it. Nothing is evicted meanwhile.

use crate::feed::Feed;
use crate::shared::Shared;
use ringkv_base::record::Version;
use ringkv_base::time::{WallMs, hlc_ms};
use ringkv_engine::Batch;
use ringkv_engine::store::scan::Head;
use ringkv_feed::state::{Role, State};
use ringkv_feed::window::RECLAIM_LAG_MS;

/// Adds the horizon for a new state to its record.
pub(crate) fn put_for_state(feed: &Feed, state: &State, batch: &mut Batch, version: Version) {
    let engine = &feed.common.engine;
    let horizon_ms = horizon_for(state, engine.horizon_ms(), feed.common.io.wall_ms());
    if horizon_ms != engine.horizon_ms() {
        engine.put_horizon(batch, horizon_ms, version);
    }
}

/// The horizon falls only for a new base, which replaces all data. Otherwise keys would come back whose nodes are gone.
fn horizon_for(state: &State, had_ms: Option<WallMs>, now_ms: WallMs) -> Option<WallMs> {
    // Stamps stay ahead for as long as a clock of the source once was.
    let behind_base_ms = state.base.id.ms().min(now_ms).saturating_sub(RECLAIM_LAG_MS);
    match state.role {
        Role::Off | Role::Source => None,
        // The heir takes writes only once its clocks have passed the fence.
        Role::Fenced => had_ms.or(Some(if state.until == 0 { now_ms } else { now_ms.min(hlc_ms(state.until)) })),
        Role::Loading => Some(behind_base_ms),
        Role::Mirror => had_ms.or(Some(behind_base_ms)),
    }
}

impl Shared {
    pub(crate) fn has_horizon(&self) -> bool {
        self.common.engine.horizon_ms().is_some()
    }

    /// Data that has expired by this time may be dropped.
    pub fn reclaim_ms(&self) -> WallMs {
        self.within_horizon(self.common.io.wall_ms())
    }

    /// Removes the keys that hosts have listed only because of their horizons. During a promotion some may still have one.
    pub(crate) fn hide_expired(&self, heads: &mut Vec<Head>) {
        if self.has_horizon() || self.feed.state().is_pending {
            heads.retain(|head| head.deadline_ms == 0 || head.deadline_ms > self.common.io.wall_ms());
        }
    }

    pub(crate) fn within_horizon(&self, now_ms: WallMs) -> WallMs {
        self.common.engine.horizon_ms().map_or(now_ms, |horizon_ms| horizon_ms.min(now_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_feed::id::Id;
    use ringkv_feed::state::Point;

    #[test]
    fn only_a_new_base_lowers_the_horizon() {
        let base = Point { history: 1, id: Id::of_stream(RECLAIM_LAG_MS + 5, 0) };
        let states = [Role::Source, Role::Fenced, Role::Loading, Role::Mirror].map(|role| State { role, base, ..State::default() });
        let now_ms = RECLAIM_LAG_MS + 90;
        assert_eq!(states.map(|state| horizon_for(&state, None, now_ms)), [None, Some(now_ms), Some(5), Some(5)]);
        assert_eq!(states.map(|state| horizon_for(&state, Some(70), now_ms)), [None, Some(70), Some(5), Some(70)]);
    }
}
