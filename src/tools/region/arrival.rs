//! Which namespaces two clusters share, and how far their writes have arrived (rule S6).

use super::{Region, progress_of, sink_of, with_sinks};
use crate::feed::link::Failure;
use ringkv_base::time::Mono;
use ringkv_config::command::moment;
use ringkv_io::host;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The namespaces that `from` and `to` have linked, each with the id of `to`. There are none if `from` refuses the question.
pub(crate) fn shared(from: &Region, to: &Region) -> Result<Vec<(String, u64)>, Failure> {
    let ours = match with_sinks(&mut from.cluster.caller(), None) {
        Err(Failure::Refused(_)) => return Ok(Vec::new()),
        found => found.map_err(|failure| from.blame(failure))?,
    };
    let (mut caller, mut found) = (to.cluster.caller(), Vec::new());
    for (name, map) in ours.into_iter().filter(|(_, map)| map.ties.regions().next().is_some()) {
        let theirs = to.describe(&mut caller, &name)?;
        found.extend(sink_of(&map, theirs.as_ref()).map(|sink| (name, sink.id)));
    }
    Ok(found)
}

/// Waits until these sinks have all that `from` has acknowledged by now. It gives up at `until`, and returns the first late namespace.
///
/// `show` gets the namespace that is waited for.
pub(crate) fn await_all<'a>(
    from: &Region,
    sinks: &'a [(String, u64)],
    until: Mono,
    show: &mut dyn FnMut(&str),
) -> Result<Option<&'a str>, Failure> {
    let (mut caller, mut moment_ms) = (from.cluster.caller(), None);
    for (name, sink) in sinks {
        loop {
            let Some(map) = from.describe(&mut caller, name)?.filter(|map| map.ties.sink(*sink).is_some()) else {
                return Err(Failure::Refused(format!("{name} was unlinked meanwhile")));
            };
            if progress_of(&map, *sink).resolved_ms > *moment_ms.get_or_insert(map.now_ms) {
                break;
            }
            if host::mono() >= until {
                return Ok(Some(name));
            }
            show(name);
            host::sleep(LOOK_EVERY);
        }
    }
    Ok(None)
}

/// A sentence for each region of each linked namespace: up to which time this cluster has its writes.
pub(crate) fn received(own: &Region) -> Result<Vec<String>, Failure> {
    let all = match with_sinks(&mut own.cluster.caller(), None) {
        Err(Failure::Refused(_)) => return Ok(Vec::new()),
        found => found?,
    };
    let lines = all.iter().flat_map(|(name, map)| {
        map.ties.regions().map(move |sink| match progress_of(map, sink.id).received_ms {
            0 => format!("it is not known up to which time the namespace {name} has the writes of {}", sink.name),
            ms => format!("the namespace {name} has the writes of {} up to {}", sink.name, moment::show(ms)),
        })
    });
    Ok(lines.collect())
}
