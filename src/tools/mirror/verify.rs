//! `ringkv mirror verify`. The mirror stops at the point of a cut of the source, for as long as it needs to take a cut of its own.

use super::pair::{Clusters, Pair, at_other, explain_need};
use crate::backup::{Base, Image, compare};
use crate::feed::link::Failure;
use ringkv_base::limits::CLOCK_SKEW_MS_MAX;
use ringkv_config::command::moment;
use ringkv_feed::id::Id;
use ringkv_feed::state::{Order, Role, Status};
use ringkv_feed::switch::Need;
use ringkv_io::host;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// A mirror that stands still for so long has no follower.
const STILL_MAX: Duration = Duration::from_secs(20);

fn refused<T>(why: &str) -> Result<T, Failure> {
    Err(Failure::Refused(why.to_owned()))
}

pub(super) fn run(clusters: &Clusters) -> Result<(), Failure> {
    let (screen, mut pair) = (clusters.screen, Pair::connect(clusters)?);
    let (own, other) = pair.look()?;
    if (own.state.role, own.state.base.history) != (Role::Mirror, other.state.history) {
        return refused("this cluster is no mirror of the other one; --host names the mirror");
    }
    match pair.other.read((own.state.point(own.position), own.anchor), Duration::ZERO) {
        Err(failure) if failure.is("FEEDFORK") => return refused(explain_need(Need::OtherHistory)),
        Err(failure) if !failure.is("FEEDENDED") => return Err(at_other(failure)),
        _ => {}
    }
    let successor = own.state.successor;
    let taken = take_both(&mut pair, successor, other.last);
    let released = pair.own.order(Order::Hold { successor, upto: Id::MAX });
    let (both, source_ms, mut shown_at) = (taken?, pair.other.status().map_err(at_other)?.now_ms, host::mono());
    let mut show = |percent| clusters.show(&mut shown_at, || format!("compared {percent} %"));
    let found = compare(both, source_ms.max(released?.now_ms) + 2 * CLOCK_SKEW_MS_MAX, &mut show).map_err(Failure::Refused)?;
    found.lines.iter().for_each(|line| (screen.say)(line));
    pair.clusters().warn_of_unlinked();
    if found.differing > 0 {
        let advice = "for a new base, run `mirror promote --rehearse`, `feed off` and `mirror follow --replace` here";
        return refused(&format!("the mirror differs from its source in at least {} things; {advice}", found.differing));
    }
    (screen.say)(&format!("the mirror equals its source, with {} keys at {}", found.keys, moment::show(source_ms)));
    Ok(())
}

/// Waits until the mirror has run all changes up to `goal`. It goes no further than `upto` from now on.
fn hold_at(pair: &mut Pair, successor: u64, (goal, upto): (Id, Id)) -> Result<Id, Failure> {
    let (mut seen, mut moved_at, mut shown_at) = (Id::default(), host::mono(), host::mono());
    loop {
        let Status { position, .. } = pair.own.order(Order::Hold { successor, upto })?;
        if position >= goal {
            return Ok(position);
        }
        if std::mem::replace(&mut seen, position) != position {
            moved_at = host::mono();
        } else if host::mono().since(moved_at) > STILL_MAX {
            return refused("the mirror is behind, and does not advance; start `ringkv mirror follow`");
        }
        pair.clusters().show(&mut shown_at, || format!("waiting for the mirror, which is at {}", moment::show(position.ms())));
        host::sleep(LOOK_EVERY);
    }
}

fn take_both(pair: &mut Pair, successor: u64, last: Id) -> Result<[Image; 2], Failure> {
    let clusters = pair.clusters();
    hold_at(pair, successor, (last, last))?;
    let base = Base::begin(&clusters.other).map_err(|why| at_other(Failure::Unavailable(why)))?;
    let (upto, anchor) = (base.origin.point.id, base.origin.anchor);
    let range = (if anchor.is_known() { anchor.id } else { upto }, upto);
    hold_at(pair, successor, range)?;
    // The status of the first order may show a window that began after it. This order waits for that one.
    hold_at(pair, successor, range)?;
    let mirror = Image::take(&clusters.own).map_err(Failure::Unavailable)?;
    if hold_at(pair, successor, range)? > upto {
        return refused("the mirror has gone on before its data was kept, perhaps through a failover; run this command again");
    }
    Ok([Image::of_base(base), mirror])
}
