//! Which clients are disconnected while memory is short, and how the operator learns of slowed and disconnected clients.

use crate::conn::{Conn, STALLED_MAX};
use crate::flow::account::{Account, Stage};
use crate::node::NodeInfo;
use ringkv_base::metrics::{Meaning, Report, counter};
use ringkv_base::time::Mono;
use std::cell::Cell;
use std::cmp::Reverse;
use std::time::Duration;

/// A core logs each reason at most once in this time.
const LOG_PAUSE: Duration = Duration::from_secs(10);
/// A client that holds up only itself may stall this long. A slow reader shows progress only each time that its socket has half emptied.
const HANG_MAX: Duration = Duration::from_secs(15);
/// Stalled clients together may keep 1 / this of a stage for which others wait.
const STALLED_PART: usize = 8;
const HALVINGS_MAX: u32 = 4;

static CUT: Meaning = counter("connections_cut_total", "Connections ended because others waited for the bytes that they held.");
static CUT_BY_REASON: Meaning = counter("clients_cut_total", "Clients that were disconnected for their use of memory, by reason.");

/// Why a client is disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    OutputLimit,
    NotReading,
    NotSending,
    Backlog,
    MissedMessages,
}

/// The label and the log text of each `Cut`.
const CUTS: [(&str, &str); 5] = [
    ("output_limit", "it has passed its client-output-buffer-limit"),
    ("not_reading", "it has stopped reading"),
    ("not_sending", "its request or transaction has stalled, and others wait for its memory"),
    ("backlog", "messages fill the memory, and it has the most unread ones"),
    ("missed_messages", "it may have missed messages"),
];

/// Counts and logs the clients of a core that are slowed or disconnected.
#[derive(Default)]
pub struct Pressure {
    cuts: [Cell<u64>; CUTS.len()],
    /// How many checks in a row have disconnected stalled uploads, and when the last one did.
    upload_rounds: Cell<(u32, Mono)>,
    cuts_quiet_until: [Cell<Mono>; CUTS.len()],
    slowed_quiet_until: [Cell<Mono>; Stage::ALL.len()],
}

fn may_log(quiet_until: &Cell<Mono>, now: Mono) -> bool {
    let is_due = now >= quiet_until.get();
    if is_due {
        quiet_until.set(now.plus(LOG_PAUSE));
    }
    is_due
}

impl Pressure {
    /// How long an upload may stall while others wait. A frozen one shows only in its turn, so this halves while they keep coming.
    pub fn upload_patience(&self, now: Mono) -> Duration {
        STALLED_MAX / (1 << self.recent_upload_rounds(now))
    }

    fn recent_upload_rounds(&self, now: Mono) -> u32 {
        let (rounds, at) = self.upload_rounds.get();
        if now.since(at) <= STALLED_MAX { rounds } else { 0 }
    }

    fn note_stalled_upload(&self, now: Mono) {
        if self.upload_rounds.get().1 < now {
            self.upload_rounds.set((HALVINGS_MAX.min(self.recent_upload_rounds(now) + 1), now));
        }
    }

    /// Call it before the connection's output is dropped.
    pub fn note_cut(&self, node: &NodeInfo, now: Mono, conn: &Conn, why: Cut) {
        let (count, (_, text)) = (&self.cuts[why as usize], CUTS[why as usize]);
        count.update(|count| count + 1);
        if why == Cut::NotSending {
            self.note_stalled_upload(now);
        }
        if may_log(&self.cuts_quiet_until[why as usize], now) {
            node.warn(&format!("{} is disconnected: {text} ({} so far on this core)", conn.describe(), count.get()));
        }
    }

    /// Call it periodically. It logs a connection that waits for memory.
    pub fn note_if_slowed(&self, node: &NodeInfo, now: Mono, conn: &Conn) {
        if let Some(stage) = conn.slowed_by().filter(|stage| may_log(&self.slowed_quiet_until[*stage as usize], now)) {
            node.warn(&format!("{} is slowed: it waits for memory of the stage `{}`", conn.describe(), stage.name()));
        }
    }

    pub fn report(&self, report: &mut Report) {
        report.count(&CUT, &[], self.cuts.iter().map(Cell::get).sum());
        for ((reason, _), count) in CUTS.iter().zip(&self.cuts) {
            report.count(&CUT_BY_REASON, &[("reason", reason)], count.get());
        }
    }
}

/// Why each connection is to be disconnected now, if it is.
pub fn verdicts(account: &Account, conns: &[&Conn], now: Mono, upload_patience: Duration) -> Vec<Option<Cut>> {
    // A client that waits for its own unread replies would hang for ever.
    let hangs = |conn: &Conn| conn.slowed_by() == Some(Stage::Reply) && conn.replies.held() > 0 && conn.is_deaf_for(HANG_MAX, now);
    let mut verdicts = Vec::from_iter(conns.iter().map(|conn| hangs(conn).then_some(Cut::NotReading)));
    // Replies and messages can each take most of the pool, so each may be what the other lacks.
    let lacks_output = account.is_contended(Stage::Reply) || account.is_contended(Stage::Message);
    for (stage, is_short, why) in [
        (Stage::Request, account.is_contended(Stage::Request), Cut::NotSending),
        (Stage::Call, account.is_contended(Stage::Call), Cut::NotReading),
        (Stage::Reply, lacks_output, Cut::NotReading),
        (Stage::Message, lacks_output, Cut::NotReading),
        (Stage::Peer, lacks_output || account.is_contended(Stage::Peer), Cut::NotReading),
    ] {
        if is_short {
            for at in largest(conns.iter().map(|conn| conn.stalled_bytes(stage, now, upload_patience)), account.cap(stage) / STALLED_PART) {
                verdicts[at] = Some(why);
            }
        }
    }
    verdicts
}

/// The positions of the fewest sizes without which the sum is at most `kept_max`.
fn largest(sizes: impl Iterator<Item = usize>, kept_max: usize) -> Vec<usize> {
    let mut sizes = Vec::from_iter(sizes.enumerate().filter(|(_, size)| *size > 0));
    sizes.sort_by_key(|(_, size)| Reverse(*size));
    let mut kept = 0;
    while let Some((_, size)) = sizes.pop_if(|(_, size)| kept + *size <= kept_max) {
        kept += size;
    }
    sizes.into_iter().map(|(at, _)| at).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_stalled_clients_go_first_and_small_ones_stay() {
        assert_eq!(largest([5, 0, 90, 4, 30].into_iter(), 10), [2, 4]);
        assert!(largest([5, 0, 5].into_iter(), 10).is_empty());
    }

    #[test]
    fn patience_halves_while_frozen_uploads_keep_coming() {
        let (pressure, at) = (Pressure::default(), |second: u64| Mono(second * 1_000_000_000));
        let after_cut = |second| {
            pressure.note_stalled_upload(at(second));
            pressure.upload_patience(at(second)).as_millis()
        };
        assert_eq!([5, 5, 8, 10, 11, 12, 30].map(after_cut), [2_500, 2_500, 1_250, 625, 312, 312, 2_500]);
        assert_eq!(pressure.upload_patience(at(36)), STALLED_MAX);
    }

    #[test]
    fn a_reason_is_logged_once_in_ten_seconds() {
        let quiet_until = Cell::default();
        assert_eq!([1, 2, 10, 11].map(|second| may_log(&quiet_until, Mono(second * 1_000_000_000))), [true, false, false, true]);
    }
}
