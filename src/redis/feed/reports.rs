//! What archivers and followers have last reported, and when that is worth storing. Pure.
//!
//! The list is stored so that a dead tool is still missed after a failover. Tools report every second, but an idle cluster logs nothing.

use ringkv_base::time::WallMs;
use ringkv_feed::state::{MISSING_ARCHIVE, Role};
use ringkv_keyspace::messages::coded::{coded_enum, coded_struct};

const REPORTS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 200;
/// A tool that is silent for so long may be dead, so its last figures are stored.
const SILENT_MS: u64 = 15_000;
/// While the data changes, new figures are stored this often.
const STORE_EVERY_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Archive,
    Mirror,
}

impl Kind {
    pub(super) const ALL: [Kind; 2] = [Kind::Archive, Kind::Mirror];

    pub(super) fn name(self) -> &'static str {
        ["archive", "mirror"][self as usize]
    }

    pub(super) fn parse(word: &[u8]) -> Result<Kind, &'static str> {
        Kind::ALL.into_iter().find(|kind| word.eq_ignore_ascii_case(kind.name().as_bytes())).ok_or("ERR the kind is ARCHIVE or MIRROR")
    }
}

/// Times are those of the source. 0: unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Figures {
    /// The first moment that an archive can restore.
    pub oldest_ms: WallMs,
    /// The archive or the mirror has all writes before this time.
    pub newest_ms: WallMs,
    /// Below 100 while a base is copied.
    pub progress_percent: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ToolReport {
    pub kind: Kind,
    pub name: String,
    pub figures: Figures,
    /// When it first reported.
    pub begun_ms: WallMs,
    pub heard_ms: WallMs,
}

impl ToolReport {
    /// How far it is behind. An archive without a base lacks all since its first report.
    pub(super) fn lag_ms(&self, now_ms: WallMs) -> u64 {
        now_ms.saturating_sub(if self.figures.newest_ms == 0 { self.begun_ms } else { self.figures.newest_ms })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Reports {
    pub all: Vec<ToolReport>,
    /// The history that the mirrors among them follow.
    history: u64,
}

coded_enum!(Kind { 0 => Archive, 1 => Mirror });
coded_struct!(Figures { oldest_ms, newest_ms, progress_percent });
coded_struct!(ToolReport { kind, name, figures, begun_ms, heard_ms });
coded_struct!(Reports { all, history });

/// A name as one value in a line of INFO. A long one keeps its end.
fn plain_name(name: &[u8]) -> String {
    let plain = |byte: &u8| if byte.is_ascii_graphic() && !b",=".contains(byte) { char::from(*byte) } else { '_' };
    name[name.len().saturating_sub(NAME_BYTES_MAX)..].iter().map(plain).collect()
}

impl Reports {
    /// A switch or a promotion begins another history, and the followers of the old one are not missed.
    pub(super) fn set_history(&mut self, history: u64) {
        if std::mem::replace(&mut self.history, history) != history {
            self.all.retain(|report| report.kind != Kind::Mirror);
        }
    }

    /// A mirror has no archive, so it raises no alert about one.
    pub(super) fn shown(&self, role: Role) -> Vec<ToolReport> {
        let has_archives = matches!(role, Role::Source | Role::Fenced);
        self.all.iter().filter(|report| has_archives || report.kind != Kind::Archive).cloned().collect()
    }

    fn position(&self, kind: Kind, name: &str) -> Option<usize> {
        self.all.iter().position(|report| report.kind == kind && report.name == name)
    }

    pub(super) fn add(&mut self, kind: Kind, name: &[u8], mut figures: Figures, now_ms: WallMs) -> Result<(), &'static str> {
        let name = plain_name(name);
        if kind == Kind::Archive && name != MISSING_ARCHIVE {
            self.all.retain(|report| report.name != MISSING_ARCHIVE);
        }
        let Some(at) = self.position(kind, &name) else {
            if self.all.len() == REPORTS_MAX {
                return Err("ERR the feed lists at most 32 archives and mirrors; remove one with `ringkv feed forget`");
            }
            self.all.push(ToolReport { kind, name, figures, begun_ms: now_ms, heard_ms: now_ms });
            return Ok(());
        };
        let report = &mut self.all[at];
        for (new, old) in [(&mut figures.oldest_ms, report.figures.oldest_ms), (&mut figures.newest_ms, report.figures.newest_ms)] {
            *new = if *new == 0 { old } else { *new };
        }
        (report.figures, report.heard_ms) = (figures, now_ms);
        Ok(())
    }

    pub(super) fn forget(&mut self, kind: Kind, name: &[u8]) -> Result<(), &'static str> {
        self.all.remove(self.position(kind, &plain_name(name)).ok_or("ERR nothing has reported under this name; see FEED STATUS")?);
        Ok(())
    }

    /// Whether this is to replace `stored`. `has_changes`: the data has changed since that was stored.
    pub(super) fn is_due(&self, stored: &Reports, has_changes: bool, now_ms: WallMs) -> bool {
        let essence = |it: &ToolReport| (it.kind, it.figures.oldest_ms == 0, it.figures.newest_ms == 0, it.figures.progress_percent == 100);
        let differs = |(new, old): (&ToolReport, &ToolReport)| {
            (&new.name, essence(new)) != (&old.name, essence(old))
                || new.kind == Kind::Mirror && self.history != stored.history
                || new != old && (now_ms >= new.heard_ms + SILENT_MS || has_changes && now_ms >= old.heard_ms + STORE_EVERY_MS)
        };
        self.all.len() != stored.all.len() || self.all.iter().zip(&stored.all).any(differs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_keyspace::messages::coded::{Coded, try_damaged};

    fn at(newest_ms: WallMs) -> Figures {
        Figures { oldest_ms: 1, newest_ms, progress_percent: 100 }
    }

    /// An archiver reports for ten minutes, and is silent for ten more.
    fn stores(has_changes: bool) -> usize {
        let (mut reports, mut stored, mut count) = (Reports::default(), Reports::default(), 0);
        for now_ms in (1..=1200).map(|second| second * 1000) {
            if now_ms <= 600_000 {
                reports.add(Kind::Archive, b"s3://a", at(now_ms), now_ms).unwrap();
            }
            if reports.is_due(&stored, has_changes, now_ms) {
                (stored, count) = (reports.clone(), count + 1);
            }
        }
        assert_eq!(stored.all[0].lag_ms(700_000), 100_000);
        count
    }

    #[test]
    fn an_idle_cluster_stores_only_the_first_and_the_last_report() {
        assert_eq!([false, true].map(stores), [2, 11]);
    }

    #[test]
    fn an_archive_ages_until_it_can_be_restored() {
        let mut reports = Reports::default();
        reports.add(Kind::Archive, MISSING_ARCHIVE.as_bytes(), at(0), 1).unwrap();
        assert_eq!([Role::Mirror, Role::Source].map(|role| reports.shown(role).len()), [0, 1]);
        for now_ms in 10..100 {
            reports.add(Kind::Archive, b"a", Figures { progress_percent: now_ms % 7, ..Figures::default() }, now_ms).unwrap();
        }
        assert_eq!(Vec::from_iter(reports.all.iter().map(|report| report.lag_ms(100))), [90]);
    }

    #[test]
    fn the_list_is_bounded_and_mirrors_end_with_their_history() {
        let mut reports = Reports::default();
        reports.add(Kind::Archive, b"a,b\n", at(5), 9).unwrap();
        reports.add(Kind::Archive, b"a,b\n", at(0), 10).unwrap();
        try_damaged::<Reports>(&reports.encoded());
        let added = (0..99).filter(|name| reports.add(Kind::Mirror, format!("{name:999}").as_bytes(), at(5), 9).is_ok());
        assert_eq!(added.count(), REPORTS_MAX - 1);
        assert!(reports.encoded().len() < 8000);
        reports.set_history(7);
        assert_eq!((reports.all.len(), reports.all[0].figures), (1, at(5)));
        assert_eq!([0, 1].map(|_| reports.forget(Kind::Archive, b"a_b_").is_ok()), [true, false]);
    }
}
