//! What the archiver and `feed copy --namespace` share: their sink at the cluster, and the calls of their tap.

use super::link::Failure;
use crate::cells::{Caller, Cluster, Pool};
use ringkv_base::time::Mono;
use ringkv_io::host;
use ringkv_regions::tap::Tap;
use ringkv_regions::ties::{Change, NAME_BYTES_MAX, RENEW_EVERY_MS, Sink, SinkKind};
use ringkv_regions::words::{Ask, Description};
use std::time::Duration;

const RENEW_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// One reader's place at one namespace.
#[derive(Clone)]
pub(crate) struct Place {
    pub(crate) namespace: String,
    pub(crate) kind: SinkKind,
    pub(crate) key: u64,
    /// For people.
    pub(crate) name: String,
}

impl Place {
    /// A sink from before a restore of the cluster does not count.
    pub(crate) fn sink(&self, map: &Description) -> Option<Sink> {
        map.ties.of_kind(self.kind).find(|sink| sink.key == self.key && sink.lineage == map.lineage).cloned()
    }

    fn change(&self, change: Change) -> Ask {
        Ask::Change { name: self.namespace.clone(), change }
    }

    /// Adds the sink, or renews it.
    pub(crate) fn enrol(&self, caller: &mut Caller, owes_all: bool) -> Result<(Description, Sink), Failure> {
        let name = self.name[self.name.ceil_char_boundary(self.name.len().saturating_sub(NAME_BYTES_MAX))..].to_owned();
        let map = caller.ask_once(None, &self.change(Change::Enrol { kind: self.kind, key: self.key, name, owes_all }))?;
        let sink = self.sink(&map).ok_or_else(|| Failure::Unavailable("the node does not know the new sink yet".to_owned()))?;
        Ok((map, sink))
    }

    pub(crate) fn leave(&self, caller: &mut Caller, sink: &Sink) -> Result<(), Failure> {
        caller.ask_once::<Description>(None, &self.change(Change::Drop { id: sink.id })).map(drop)
    }
}

/// A tap with its connections. `ask` confirms the last harvest, so drop this if that is not stored.
pub(crate) struct Tapping {
    pub(crate) tap: Tap,
    pub(crate) place: Place,
    pub(crate) sink: Sink,
    pool: Pool,
    renew_at: Mono,
}

impl Tapping {
    pub(crate) fn new(cluster: &Cluster, place: Place, (map, sink): (Description, Sink)) -> Tapping {
        let (now, left_ms) = (host::mono(), RENEW_EVERY_MS.saturating_sub(map.now_ms.saturating_sub(sink.renewed_ms)));
        let (tap, renew_at) = (Tap::new(&place.namespace, map, sink.id, now), now.plus(Duration::from_millis(left_ms)));
        Tapping { tap, place, sink, pool: Pool::new(cluster, None), renew_at }
    }

    pub(crate) fn renew_if_due(&mut self, caller: &mut Caller) -> Result<(), Failure> {
        if host::mono() >= self.renew_at {
            self.renew_at = host::mono().plus(RENEW_AGAIN_AFTER);
            self.place.enrol(caller, true)?;
            self.renew_at = host::mono().plus(Duration::from_millis(RENEW_EVERY_MS));
        }
        Ok(())
    }

    pub(crate) fn ask(&mut self) {
        let mut calls = Vec::new();
        self.tap.source.poll(host::mono(), &mut calls);
        self.pool.send(calls);
    }

    /// Takes answers until all have come, or until this time. Later ones count for the next round.
    pub(crate) fn await_answers(&mut self, until: Mono) {
        loop {
            let is_last = !self.tap.source.is_asking() || host::mono() >= until;
            for (target, answer) in self.pool.wait(if is_last { host::mono() } else { until }) {
                self.tap.source.on_answer(host::mono(), target, answer);
            }
            if is_last {
                return;
            }
        }
    }

    /// Why the resolved point may be behind.
    pub(crate) fn obstacle(&mut self) -> String {
        match (self.tap.source.scans(), self.tap.source.trouble.take()) {
            (0, Some(why)) => why,
            (0, None) => "a replica has not answered yet, or the writes come faster than they are read".to_owned(),
            _ => "replicas scan their tables".to_owned(),
        }
    }
}
