//! `ringkv region unlink`. The own cluster changes first, since the other regions may be gone for good.

use super::{Region, refused, with_sinks};
use crate::cells::Caller;
use crate::feed::link::Failure;
use crate::local::Screen;
use ringkv_client::ClientConfig;
use ringkv_regions::ties::{Change, Sink, SinkKind, Ties};
use ringkv_regions::words::{Ask, Description};
use std::collections::BTreeMap;

fn drop_sink(caller: &mut Caller, namespace: &str, id: u64) -> Result<(), Failure> {
    caller.ask::<Description>(None, &Ask::Change { name: namespace.to_owned(), change: Change::Drop { id } }).map(drop)
}

/// The other regions, which are reached by their names.
struct Others<'a> {
    login: &'a ClientConfig,
    /// A region that has not answered is not waited for again in the next namespace.
    silent: BTreeMap<String, Failure>,
}

impl Others<'_> {
    /// Drops these sinks at a region, unless a stranger has its address.
    fn tell(&mut self, region: &Sink, namespace: &str, ids: &[u64]) -> Result<(), Failure> {
        if let Some(failure) = self.silent.get(&region.name) {
            return Err(failure.clone());
        }
        let mut caller = Region::new(&self.login.clone().with_address(&region.name)).cluster.caller();
        let map: Description = match caller.ask_once(None, &Ask::Describe { name: namespace.to_owned() }) {
            Err(failure @ Failure::Unavailable(_)) => return Err(self.silent.entry(region.name.clone()).or_insert(failure).clone()),
            outcome => outcome?,
        };
        if map.ties.own.id != region.id {
            return refused("another cluster has its address, or it has joined anew");
        }
        ids.iter().filter(|id| map.ties.sink(**id).is_some()).try_for_each(|id| drop_sink(&mut caller, namespace, *id))
    }

    /// Each region is linked to all, so all must drop the one that leaves. Returns whether the remaining ones have.
    fn part_from(&mut self, leaving: &Sink, (namespace, ties): (&str, &Ties), screen: Screen) -> bool {
        let (mut is_complete, mut staying) = (true, vec![ties.own.id]);
        for region in ties.regions().filter(|region| region.id != leaving.id) {
            staying.push(region.id);
            if let Err(why) = self.tell(region, namespace, &[leaving.id]) {
                (screen.warn)(&format!("{namespace}: {} was not told: {why}; run this command there, too", region.name));
                is_complete = false;
            }
        }
        if let Err(why) = self.tell(leaving, namespace, &staying) {
            (screen.warn)(&format!("{namespace}: {} was not told: {why}; if it returns, unlink or link it there", leaving.name));
        }
        is_complete
    }
}

/// `login` is that of the other regions.
pub(super) fn run(own: &Region, login: &ClientConfig, name: &str, only: Option<&str>, screen: Screen) -> Result<(), Failure> {
    // One number may mean different regions in different namespaces.
    let has_number = |sink: &Sink| only.is_some() && sink.kind == SinkKind::Region && sink.region.to_string() == name;
    let is_meant = |sink: &&Sink| sink.name == name || format!("{:016x}", sink.id) == name || has_number(sink);
    let mut caller = own.cluster.caller();
    let (all, mut found) = (with_sinks(&mut caller, only)?, Vec::new());
    for (namespace, map) in &all {
        match Vec::from_iter(map.ties.sinks.iter().filter(is_meant))[..] {
            [] => {}
            [sink] => found.push((namespace, &map.ties, sink)),
            _ => return refused(format!("{namespace} has several of that name; use the id that `ringkv region status` shows")),
        }
    }
    if found.is_empty() {
        return refused(format!("nothing is linked as {}; see `ringkv region status`. A number needs --namespace", name.escape_debug()));
    }
    let (mut others, mut is_complete) = (Others { login, silent: BTreeMap::new() }, true);
    for (namespace, ties, sink) in found {
        drop_sink(&mut caller, namespace, sink.id)?;
        (screen.say)(&format!("{namespace}: the {} {} is unlinked", sink.kind.name(), sink.name));
        if sink.kind == SinkKind::Region {
            is_complete &= others.part_from(sink, (namespace, ties), screen);
        }
    }
    if is_complete { Ok(()) } else { refused("some regions still have the link; no region purges tombstones until all agree") }
}
