//! The first copy of a mirror: a backup of the source flows through a pipe into a restore.
//!
//! Two followers must not mix their bases. So a loader has a lease, which it renews by checking that the mirror still has its successor.

use super::pair::{Clusters, Pair};
use super::reports::{Progress, Reports};
use crate::backup::{self, Base, Contents, Extras, Origin, Tally};
use crate::feed::link::Failure;
use ringkv_config::command::moment;
use ringkv_feed::state::{Order, Refusal};
use ringkv_io::host;
use std::io::{self, Read};
use std::sync::atomic::Ordering;
use std::time::Duration;

const RENEW_EVERY: Duration = Duration::from_millis(100);
/// A loader first waits this long for the last writes of any previous one.
const LEASE: Duration = Duration::from_secs(3);
const CONTENTS: Contents<'_> = Contents { extras: Extras { users: false, settings: false }, quorum_keys: false, logged: &[] };

/// Sets `loading` to the successor of this base, once the mirror has begun it.
pub(super) fn take(pair: &mut Pair, replaces: bool, loading: &mut Option<u64>, reports: &Reports) -> Result<(), Failure> {
    let clusters = pair.clusters();
    let base = Base::begin(&clusters.other).map_err(Failure::Unavailable)?;
    *loading = None;
    let state = pair.own.order(Order::Load { base: base.origin.point, replaces })?.state;
    let (successor, percent, complete_ms) = (*loading.insert(state.successor), base.progress(), base.origin.point.id.ms());
    (clusters.screen.say)(&format!("taking a base of {}", moment::show(complete_ms)));
    host::sleep(LEASE);
    let (mut renewed_at, mut shown_at) = (None, host::mono());
    let mut renew = |bytes: u64| {
        if renewed_at.is_none_or(|at| host::mono().since(at) >= RENEW_EVERY) {
            renewed_at = Some(host::mono());
            if pair.own.status()?.state.successor != successor {
                return Err(Failure::Refused(Refusal::OtherMirror.to_string()));
            }
            let percent = percent.load(Ordering::Relaxed).min(99);
            reports.set(Progress { successor, complete_ms, percent });
            clusters.show(&mut shown_at, || format!("copied {percent} % of the base, {} MiB", bytes >> 20));
        }
        Ok(())
    };
    renew(0)?;
    let (tally, Origin { point, anchor, .. }) =
        backup::empty(&clusters.own).and_then(|()| copy(&clusters, base, &mut renew)).map_err(Failure::Unavailable)?;
    pair.own.order(Order::Anchor { successor, at: point.id, anchor })?;
    pair.own.order(Order::Loaded { successor })?;
    (clusters.screen.say)(&format!("the base is complete, with {} keys", tally.keys));
    Ok(())
}

/// It gets the number of bytes so far.
type Check<'a> = &'a mut dyn FnMut(u64) -> Result<(), Failure>;

fn copy(clusters: &Clusters, base: Base, check: Check<'_>) -> Result<(Tally, Origin), String> {
    let (pipe, mut out) = io::pipe().map_err(|error| format!("no pipe can be opened: {error}"))?;
    host::scope(|threads| {
        let saver = threads.spawn(move || complete(|miss| base.save(CONTENTS, &mut out, miss, clusters.screen.warn)));
        let mut from = Checked { pipe, bytes: 0, has_ended: false, check };
        let loaded = complete(|miss| backup::load_base(&clusters.own, CONTENTS, &mut from, miss));
        drop(from.pipe);
        let saved = saver.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        // The side that has closed the pipe knows the cause.
        if from.has_ended { saved.and_then(|saved| loaded.map(|_| saved)) } else { loaded.and(saved) }
    })
}

/// A base that lacks anything is no base.
fn complete<T>(work: impl FnOnce(&mut dyn FnMut(String)) -> Result<T, String>) -> Result<T, String> {
    let mut first = None;
    let done = work(&mut |why| _ = first.get_or_insert(why))?;
    first.map_or(Ok(done), Err)
}

struct Checked<'a> {
    pipe: io::PipeReader,
    bytes: u64,
    has_ended: bool,
    check: Check<'a>,
}

impl Read for Checked<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.pipe.read(buffer)?;
        (self.bytes, self.has_ended) = (self.bytes + len as u64, len == 0 && !buffer.is_empty());
        (self.check)(self.bytes).map(|()| len).map_err(|failure| io::Error::other(failure.to_string()))
    }
}
