//! The state of the feed as operators see it: the lines of `FEED STATUS` and INFO, and metrics. Pure.

use super::reports::{Figures, Kind, ToolReport};
use ringkv_base::codec::Reader;
use ringkv_base::metrics::{Meaning, Report, gauge};
use ringkv_feed::state::{Role, Status};
use ringkv_keyspace::messages::coded::{Coded, Decoded};

static ROLE: Meaning = gauge("feed_role", "1, with the role as its label: off, source, fenced, loading or mirror.");
static BYTES: Meaning = gauge("feed_bytes", "Bytes of the changes that the feed keeps, without copies on replicas.");
static RETAINED: Meaning = gauge("feed_retained_seconds", "How far back the change feed reaches.");
static STALLED: Meaning = gauge("feed_stalled_seconds", "How long the change feed has been out of reach; 0 while it works.");
static STOPPED: Meaning = gauge("feed_mirror_stopped", "1 while this mirror cannot replay a change, with the reason as its label.");
static MIRROR_LAG: Meaning = gauge("feed_mirror_lag_seconds", "How far a mirror is behind its source.");
static ARCHIVE_AGE: Meaning = gauge("feed_archive_age_seconds", "The age of the newest moment that an archive can restore.");
static OLDEST: Meaning = gauge("feed_archive_oldest_timestamp_seconds", "The first moment that an archive can restore, since 1970.");
static NEWEST: Meaning = gauge("feed_archive_newest_timestamp_seconds", "The last moment that an archive can restore, since 1970.");
static ARCHIVE_PROGRESS: Meaning = gauge("feed_archive_progress_ratio", "How much of a base an archiver has copied, while it does.");
static MIRROR_PROGRESS: Meaning = gauge("feed_mirror_progress_ratio", "How much of its base a mirror has got, while it loads.");

/// The default is a feed that is off.
#[derive(Clone, Debug, Default)]
pub(crate) struct Overview {
    pub(super) status: Status,
    pub(super) stalled_ms: u64,
    /// Why a mirror has stopped.
    pub(super) trouble: Option<String>,
    pub(super) reports: Vec<ToolReport>,
}

impl Coded for Overview {
    fn put(&self, out: &mut Vec<u8>) {
        (self.status.encode(), self.stalled_ms).put(out);
        self.trouble.put(out);
        self.reports.put(out);
    }

    fn read(reader: &mut Reader<'_>) -> Decoded<Overview> {
        let (status, stalled_ms) = <(Vec<u8>, u64)>::read(reader)?;
        Ok(Overview { status: Status::decode(&status)?, stalled_ms, trouble: Coded::read(reader)?, reports: Coded::read(reader)? })
    }
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

impl Overview {
    /// None: it has no feed of its own, or the first host does not know its range yet.
    fn retained_ms(&self) -> Option<u64> {
        let Status { state, first, now_ms, .. } = self.status;
        (state.history != 0 && first.ms() != 0).then(|| now_ms.saturating_sub(first.ms()))
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &ToolReport> {
        self.reports.iter().filter(move |report| report.kind == kind)
    }

    pub(crate) fn text(&self, line_end: &str) -> String {
        let Status { state, first, last, position, bytes, now_ms, .. } = self.status;
        let mut lines = vec![format!("role:{}", state.role.name())];
        if state.role != Role::Off {
            lines.extend([format!("keep_seconds:{}", state.keep_ms / 1000), format!("keep_bytes:{}", state.keep_bytes)]);
            lines.push(format!("stalled_seconds:{}", self.stalled_ms / 1000));
        }
        if let Some(retained_ms) = self.retained_ms() {
            lines.extend([format!("history:{:016x}", state.history), format!("first_id:{first}"), format!("last_id:{last}")]);
            lines.extend([format!("retained_seconds:{}", retained_ms / 1000), format!("bytes:{bytes}")]);
        }
        if matches!(state.role, Role::Loading | Role::Mirror) {
            lines.extend([format!("source_history:{:016x}", state.base.history), format!("position:{position}")]);
        }
        lines.extend(self.trouble.iter().map(|why| format!("trouble:{}", why.replace(['\r', '\n'], " "))));
        for (at, report) in Kind::ALL.into_iter().flat_map(|kind| self.of_kind(kind).enumerate()) {
            let ToolReport { kind, name, figures: Figures { oldest_ms, newest_ms, progress_percent }, heard_ms, .. } = report;
            let (lag_ms, silent_ms) = (report.lag_ms(now_ms), now_ms.saturating_sub(*heard_ms));
            let range = if *kind == Kind::Archive { format!(",oldest_ms={oldest_ms},newest_ms={newest_ms}") } else { String::new() };
            let kind = kind.name();
            lines.push(format!("{kind}{at}:name={name},lag_ms={lag_ms},silent_ms={silent_ms},progress_percent={progress_percent}{range}"));
        }
        lines.iter().flat_map(|line| ["feed_", line, line_end]).collect()
    }

    pub(super) fn report(&self, report: &mut Report) {
        let Status { state, position, bytes, now_ms, .. } = self.status;
        report.count(&ROLE, &[("role", state.role.name())], 1);
        report.count(&BYTES, &[], bytes);
        report.count(&RETAINED, &[], self.retained_ms().unwrap_or(0) / 1000);
        report.count(&STALLED, &[], self.stalled_ms / 1000);
        if let Some(why) = &self.trouble {
            report.count(&STOPPED, &[("why", why)], 1);
        }
        if state.role == Role::Mirror && self.of_kind(Kind::Mirror).next().is_none() {
            report.number(&MIRROR_LAG, &[("name", "this cluster")], seconds(now_ms.saturating_sub(position.ms())));
        }
        for tool in &self.reports {
            let (labels, Figures { oldest_ms, newest_ms, progress_percent }) = ([("name", &*tool.name)], tool.figures);
            let (lag, progress) = match tool.kind {
                Kind::Archive => (&ARCHIVE_AGE, &ARCHIVE_PROGRESS),
                Kind::Mirror => (&MIRROR_LAG, &MIRROR_PROGRESS),
            };
            report.number(lag, &labels, seconds(tool.lag_ms(now_ms)));
            if progress_percent < 100 {
                report.number(progress, &labels, progress_percent as f64 / 100.0);
            }
            if tool.kind == Kind::Archive && oldest_ms != 0 {
                report.number(&OLDEST, &labels, seconds(oldest_ms));
                report.number(&NEWEST, &labels, seconds(newest_ms));
            }
        }
    }
}
