//! Rule S1: the sinks of a namespace. They stand in the table of namespaces, so each change is a decision of the cluster.

use crate::wire::{wire_enum, wire_struct};
use ringkv_base::checksum::hash64;
use ringkv_base::record::Version;
use ringkv_base::time::{WallMs, hlc_ms};

/// Each one costs every write some memory and CPU.
pub const SINKS_MAX: usize = 16;
pub const NAME_BYTES_MAX: usize = 200;
/// An archive or a consumer is dropped when it has not renewed its place for this long.
pub const SILENCE_MS: u64 = 24 * 3_600_000;
pub const RENEW_EVERY_MS: u64 = 3_600_000;
/// The low bits of a fence name the regions that have agreed on it.
const STAMP_MASK: u64 = (1 << 47) - 1;

wire_enum! {
    #[derive(Copy, Default)]
    SinkKind {
        #[default]
        0 Region,
        1 Archive,
        2 Consumer,
        /// A restore. Nothing is owed to it. It may store old cells, and meanwhile nothing is forgotten.
        3 Loader,
    }
}

impl SinkKind {
    pub fn name(self) -> &'static str {
        match self {
            SinkKind::Region => "region",
            SinkKind::Archive => "archive",
            SinkKind::Consumer => "consumer",
            SinkKind::Loader => "restore",
        }
    }
}

wire_struct! {
    /// One region's copy of a namespace.
    Member {
        /// Random. It is new each time the region joins, and so tells a region from a stranger at its address (T12).
        id: u64,
        /// The number in its versions (S2).
        region: u16,
        /// For people.
        name: String,
    }
}

wire_struct! {
    Sink {
        kind: SinkKind,
        /// Of a region, those of its `Member`.
        id: u64,
        region: u16,
        name: String,
        /// What an archiver or a consumer finds its sink by.
        key: u64,
        /// It gets the cells from before `since_ms` too. Otherwise it may get some.
        owes_all: bool,
        /// The cluster's `lineage` when the sink was made. After a restore or `cluster lost`, the sink has data that the cluster may lack.
        lineage: u64,
        /// Of an archive or a consumer, it is 0 until a second `Enrol`. A decision may take effect long after it was proposed, so only
        /// that one knows a time at which the cluster had the sink.
        since_ms: WallMs,
        renewed_ms: WallMs,
    }
}

wire_struct! {
    Ties {
        /// The id is 0 until the first link.
        own: Member,
        /// Contexts of conflict policies are bound to it, so they hold in all regions.
        realm: u64,
        sinks: Vec<Sink>,
    }
}

wire_enum! {
    Change {
        /// Adds regions to a namespace that has the data. `without` has the former ids of regions that join anew.
        0 Link { own: Member, realm: u64, others: Vec<Member>, without: Vec<u64> },
        /// Makes the namespace anew, empty and linked. Old cells of the others would lie below its floors.
        1 Join { own: Member, realm: u64, others: Vec<Member> },
        /// Removes a sink of any kind.
        2 Drop { id: u64 },
        /// Adds an archive or a consumer, or renews it.
        3 Enrol { kind: SinkKind, key: u64, name: String, owes_all: bool },
        /// Makes the namespace anew for a restore, unless that restore has done so.
        4 Load { id: u64 },
        /// Removes the sinks of `Ties::silent`.
        5 DropSilent,
    }
}

/// What a change needs to know of its cluster.
#[derive(Clone, Copy, Debug)]
pub struct Occasion {
    pub lineage: u64,
    pub now_ms: WallMs,
    pub random: u64,
}

impl Sink {
    pub fn member(&self) -> Member {
        Member { id: self.id, region: self.region, name: self.name.clone() }
    }
}

/// The regions that have agreed on a fence or a floor. It is 0 for one of a namespace without links.
pub fn stamp_of(mark: Version) -> u64 {
    mark.0 as u64 & STAMP_MASK
}

impl Ties {
    pub fn sink(&self, id: u64) -> Option<&Sink> {
        self.sinks.iter().find(|sink| sink.id == id)
    }

    pub fn of_kind(&self, kind: SinkKind) -> impl Iterator<Item = &Sink> {
        self.sinks.iter().filter(move |sink| sink.kind == kind)
    }

    pub fn regions(&self) -> impl Iterator<Item = &Sink> {
        self.of_kind(SinkKind::Region)
    }

    /// The same in all regions that have the same members, and 0 without links. Regions agree only on fences that have it.
    pub fn stamp(&self) -> u64 {
        let hash = |id: u64| hash64(&id.to_le_bytes());
        let others = self.regions().map(|sink| hash(sink.id)).reduce(u64::wrapping_add);
        others.map_or(0, |others| (others.wrapping_add(hash(self.own.id)) & STAMP_MASK).max(1))
    }

    /// Rule S5: from which version on a replica owes its cells if it knows only its floor.
    pub fn mark(&self, sink: &Sink, floor: Version) -> Version {
        let is_drained = match sink.kind {
            SinkKind::Region => stamp_of(floor) == self.stamp(),
            _ => !sink.owes_all || (1..hlc_ms(floor.hlc())).contains(&sink.since_ms),
        };
        if is_drained { floor } else { Version::ZERO }
    }

    /// Rule S9: whether this region tidies the shares that `region` has written. The lowest one takes those of regions that have left.
    pub fn tidies(&self, region: u16) -> bool {
        region == self.own.region || self.regions().all(|sink| sink.region != region && sink.region > self.own.region)
    }

    /// The ties after a change, and whether the namespace is made anew for it. The error is a sentence for the operator.
    pub fn changed(&self, change: &Change, occasion: Occasion) -> Result<(Ties, bool), &'static str> {
        let Occasion { lineage, now_ms, random } = occasion;
        let new = Sink { lineage, since_ms: now_ms, renewed_ms: now_ms, ..Sink::default() };
        let (mut ties, mut is_anew) = (self.clone(), false);
        match change {
            Change::Join { own, .. } if own.id == self.own.id => {}
            Change::Join { own, realm, others } => {
                (ties, is_anew) = (Ties { own: own.clone(), realm: *realm, sinks: Vec::new() }, true);
                ties.link(others, &new)?;
            }
            Change::Link { own, .. } if self.own.region != own.region || ![0, own.id].contains(&self.own.id) => {
                return Err("the namespace was linked meanwhile; try again");
            }
            Change::Link { own, realm, others, without } => {
                ties.sinks.retain(|sink| !without.contains(&sink.id));
                (ties.own, ties.realm) = (own.clone(), *realm);
                ties.link(others, &new)?;
            }
            Change::Drop { id } => ties.sinks.retain(|sink| sink.id != *id),
            Change::DropSilent => ties.sinks.retain(|sink| self.silent(now_ms).all(|silent| silent.id != sink.id)),
            Change::Enrol { kind: kind @ (SinkKind::Archive | SinkKind::Consumer), key, name, owes_all } => {
                let is_it = |sink: &Sink| (sink.kind, sink.key) == (*kind, *key);
                ties.sinks.retain(|sink| !is_it(sink) || sink.lineage == lineage);
                match ties.sinks.iter_mut().find(|sink| is_it(sink)) {
                    Some(sink) => (sink.since_ms, sink.renewed_ms) = (if sink.since_ms == 0 { now_ms } else { sink.since_ms }, now_ms),
                    None => ties.sinks.push(Sink {
                        kind: *kind,
                        id: random,
                        key: *key,
                        name: name.clone(),
                        owes_all: *owes_all,
                        since_ms: 0,
                        ..new
                    }),
                }
            }
            Change::Enrol { .. } => return Err("only archives and consumers enrol"),
            Change::Load { id } if self.sink(*id).is_some() => {}
            Change::Load { .. } if self.regions().next().is_some() => return Err(LINKED),
            Change::Load { id } => {
                let loader = Sink { kind: SinkKind::Loader, id: *id, name: "restore".to_owned(), ..new };
                (ties, is_anew) = (Ties { sinks: vec![loader], ..Ties::default() }, true);
            }
        }
        ties.check().map(|()| (ties, is_anew))
    }

    fn link(&mut self, others: &[Member], new: &Sink) -> Result<(), &'static str> {
        if self.of_kind(SinkKind::Loader).next().is_some() {
            return Err("a restore of the namespace has not ended");
        }
        for Member { id, region, name } in others {
            if self.sink(*id).is_none() {
                self.sinks.push(Sink { id: *id, region: *region, name: name.clone(), owes_all: true, ..new.clone() });
            }
        }
        Ok(())
    }

    fn check(&self) -> Result<(), &'static str> {
        let is_name = |name: &String| name.len() <= NAME_BYTES_MAX && !name.contains(char::is_control);
        let is_unique =
            |sink: &Sink| sink.region != self.own.region && self.regions().filter(|other| other.region == sink.region).count() == 1;
        match () {
            () if self.sinks.len() > SINKS_MAX => Err("a namespace has at most 16 regions, archives and consumers"),
            () if !self.sinks.iter().map(|sink| &sink.name).chain([&self.own.name]).all(is_name) => {
                Err("the name of a sink has at most 200 bytes, and no control characters")
            }
            () if !self.regions().all(is_unique) => Err("another region has joined meanwhile; try again"),
            () => Ok(()),
        }
    }

    /// The archives and consumers that have been silent for too long.
    pub fn silent(&self, now_ms: WallMs) -> impl Iterator<Item = &Sink> {
        let readers = self.of_kind(SinkKind::Archive).chain(self.of_kind(SinkKind::Consumer));
        readers.filter(move |sink| now_ms.saturating_sub(sink.renewed_ms) > SILENCE_MS)
    }
}

pub const LINKED: &str = "the namespace is linked to other regions, which would undo a restore; see `ringkv region unlink`";
