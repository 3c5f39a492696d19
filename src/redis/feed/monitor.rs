//! Gathers the `Overview`. While the feed is on, each node fetches it from the first host, so any node's page shows it.
//!
//! The first host probes the other hosts in a task. So it answers in time even if a group has no leader, and calls the feed stalled.

use super::overview::Overview;
use super::reports::Reports;
use super::words_of;
use crate::Redis;
use crate::cores::changes::Changes;
use ringkv_base::metrics::Report;
use ringkv_base::time::{Mono, WallMs};
use ringkv_engine::{EngineError, KeyRef};
use ringkv_feed::id::Id;
use ringkv_feed::state::{Refusal, Role, Status};
use ringkv_io::executor::signal::Signal;
use ringkv_io::{Class, within};
use ringkv_keyspace::execution::run::storage_error;
use ringkv_keyspace::messages::coded::Coded;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// How often a node fetches the overview, and the first host probes.
pub(super) const EVERY: Duration = Duration::from_secs(2);
/// A request that is open for longer counts as a stall.
const LATE_AFTER: Duration = Duration::from_secs(2);

/// The newest result of a request that runs in the background.
#[derive(Default)]
struct Sampled<T> {
    value: RefCell<T>,
    is_running: Cell<bool>,
    began: Cell<Option<Mono>>,
    /// When the first request after the last success began.
    open_since: Cell<Option<Mono>>,
    ended: Signal,
}

impl<T> Sampled<T> {
    /// Whether the caller is to make a request now, and then call `end`.
    fn begin(&self, now: Mono, age_max: Duration) -> bool {
        let is_due = !self.is_running.get() && self.began.get().is_none_or(|began| now.since(began) >= age_max);
        if is_due {
            self.is_running.set(true);
            self.began.set(Some(now));
            self.open_since.update(|since| since.or(Some(now)));
        }
        is_due
    }

    fn end(&self, value: Option<T>) {
        if let Some(value) = value {
            self.value.replace(value);
            self.open_since.set(None);
        }
        self.is_running.set(false);
        self.ended.raise();
    }

    /// Waits for the running request, until that is late.
    async fn wait(&self, redis: &Redis) {
        if let Some(since) = self.open_since.get() {
            within(&redis.common.io, since.plus(LATE_AFTER), self.ended.until(|| !self.is_running.get())).await;
        }
    }

    fn late_ms(&self, now: Mono) -> u64 {
        self.open_since.get().map(|since| now.since(since)).filter(|open| *open >= LATE_AFTER).unwrap_or_default().as_millis() as u64
    }
}

#[derive(Default)]
pub(super) struct Monitor {
    /// What this core has fetched.
    overview: Sampled<Option<Overview>>,
    /// The rest is used at the first host only.
    status: Sampled<Status>,
    /// None until they are loaded.
    reports: RefCell<Option<Reports>>,
    /// The stored reports, with the feed's bytes and the mirror's position at that time.
    stored: RefCell<(Reports, (u64, Id))>,
    storing: Changes,
}

impl Redis {
    fn refresh_feed(self: &Rc<Redis>, age_max: Duration) {
        if !self.has_feed() {
            self.feed.monitor.overview.value.take();
        } else if self.feed.monitor.overview.begin(self.common.io.now(), age_max) {
            let redis = self.clone();
            drop(self.common.io.spawn(Class::Foreground, async move {
                let reply = redis.ask_feed(words_of("feed overview")).await;
                redis.feed.monitor.overview.end(reply.ok().and_then(|bytes| Overview::decode(&bytes).ok()).map(Some));
            }));
        }
    }

    /// Brings `feed_overview` up to date, if that is possible in time.
    pub(crate) async fn fetch_feed_overview(self: &Rc<Redis>) {
        self.refresh_feed(Duration::ZERO);
        self.feed.monitor.overview.wait(self).await;
    }

    /// While the first host does not answer, the last overview grows older. None: the feed is on, and nothing else is known yet.
    pub(crate) fn feed_overview(&self) -> Option<Overview> {
        if !self.has_feed() {
            return Some(Overview::default());
        }
        let sampled = &self.feed.monitor.overview;
        let (mut overview, late_ms) = (sampled.value.borrow().clone()?, sampled.late_ms(self.common.io.now()));
        overview.stalled_ms += late_ms;
        overview.status.now_ms += late_ms;
        Some(overview)
    }

    /// Adds the metrics of the feed, and fetches newer ones for the next call. One core of each node calls it.
    pub fn report_feed(self: &Rc<Redis>, report: &mut Report) {
        self.refresh_feed(EVERY);
        if let Some(overview) = self.feed_overview() {
            overview.report(report);
        }
    }
}

/// At the first host. The range and the size of the feed are at most `age_max` old, unless it is stalled.
pub(super) async fn overview(redis: &Rc<Redis>, age_max: Duration) -> Result<Overview, String> {
    let (monitor, io, state) = (&redis.feed.monitor, &redis.common.io, redis.shared.feed.state());
    if state.role == Role::Off {
        return Ok(Overview::default());
    }
    let age_max = if monitor.status.value.borrow().state == state { age_max } else { Duration::ZERO };
    // A probe that is under way may be older than the caller's last write.
    monitor.status.wait(redis).await;
    if monitor.status.begin(io.now(), age_max) {
        let redis = redis.clone();
        drop(io.spawn(Class::Foreground, async move {
            let status = redis.crossing.feed_status().await.ok();
            // A tool may have fallen silent. After a failure, the next probe tries again.
            let _ = store_reports(&redis).await;
            redis.feed.monitor.status.end(status);
        }));
    }
    monitor.status.wait(redis).await;
    let reports = with_reports(redis, |reports| reports.shown(state.role)).await?;
    let status = Status { state, position: redis.crossing.mirror_position(), now_ms: io.wall_ms(), ..*monitor.status.value.borrow() };
    Ok(Overview { status, stalled_ms: monitor.status.late_ms(io.now()), trouble: redis.crossing.mirror_trouble(), reports })
}

async fn with_reports<R>(redis: &Redis, look: impl FnOnce(&mut Reports) -> R) -> Result<R, String> {
    let (monitor, mut loaded) = (&redis.feed.monitor, Reports::default());
    if monitor.reports.borrow().is_none() {
        let value = redis.common.engine.read_value(reports_key(redis), redis.common.io.wall_ms()).await;
        loaded = value.map_err(|error| storage_error(&error))?.and_then(|value| Reports::decode(&value.bytes).ok()).unwrap_or_default();
    }
    let (mut reports, state) = (monitor.reports.borrow_mut(), redis.shared.feed.state());
    let reports = reports.get_or_insert_with(|| {
        monitor.stored.borrow_mut().0.clone_from(&loaded);
        loaded
    });
    reports.set_history(if matches!(state.role, Role::Loading | Role::Mirror) { state.base.history } else { state.history });
    Ok(look(reports))
}

/// At the first host. A new name is durable when this returns.
pub(super) async fn change_reports(
    redis: &Redis,
    change: impl FnOnce(&mut Reports, WallMs) -> Result<(), &'static str>,
) -> Result<(), String> {
    if redis.shared.feed.state().epoch == 0 {
        return Err(Refusal::Off.to_string());
    }
    with_reports(redis, |reports| change(reports, redis.common.io.wall_ms())).await??;
    store_reports(redis).await.map_err(|error| storage_error(&error))
}

fn reports_key(redis: &Redis) -> KeyRef<'static> {
    redis.shared.feed.key(0, b"reports")
}

/// Stores them if that is due.
async fn store_reports(redis: &Redis) -> Result<(), EngineError> {
    let (monitor, engine) = (&redis.feed.monitor, &redis.common.engine);
    let _turn = monitor.storing.turn().await;
    let (data, now_ms) = ((monitor.status.value.borrow().bytes, redis.crossing.mirror_position()), redis.common.io.wall_ms());
    let is_due = |reports: &&Reports| {
        let (stored, stored_data) = &*monitor.stored.borrow();
        reports.is_due(stored, *stored_data != data, now_ms)
    };
    let Some(reports) = monitor.reports.borrow().as_ref().filter(is_due).cloned() else { return Ok(()) };
    let mut batch = engine.batch(true);
    batch.put_value(reports_key(redis), &reports.encoded(), engine.stamp(now_ms), 0);
    let written = redis.shared.write_when_possible(|| engine.write(&batch)).await;
    engine.give_back(batch);
    engine.wait_synced(written?).await?;
    monitor.stored.replace((reports, data));
    Ok(())
}
