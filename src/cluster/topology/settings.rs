//! What the operator can change in a running cluster besides its nodes: the rates of background work, and the replicas of a namespace.
//!
//! A change of replicas is a move of every vnode that concerns one namespace. Meanwhile that has the factor `RF_CHANGING`: its owners are
//! the first `from` of each list, and its pending owners the first `to`. So rules M1 and M2 hold unchanged. All vnodes flip together.

use super::{Refused, Topology};
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::limits::{MOVE_BYTES_A_SECOND, REPAIR_BYTES_A_SECOND, RF_CHANGING, RFS, SCRUB_BYTES_A_SECOND};
use ringkv_base::record::NamespaceId;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A core takes over so many vnodes at a time. They share the rate of moves.
pub const MOVES_AT_ONCE: usize = 8;
/// The rates that can be set, in MiB a second.
pub const RATES_MIB: RangeInclusive<u64> = 1..=16_384;

/// Background work whose rate can be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Moves,
    Repair,
    Scrub,
}

impl Work {
    pub const ALL: [Work; 3] = [Work::Moves, Work::Repair, Work::Scrub];

    pub fn name(self) -> &'static str {
        ["moves", "repair", "scrub"][self as usize]
    }

    /// As in "scrub: 8 MiB/s a node".
    pub fn show(self, bytes_a_second: usize) -> String {
        format!("{}: {} MiB/s a {}", self.name(), bytes_a_second >> 20, if self == Work::Scrub { "node" } else { "core" })
    }
}

/// A change of a namespace's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resize {
    pub namespace: NamespaceId,
    pub from: u8,
    pub to: u8,
}

/// A node that has voted on a folder that was set back, and the epoch that has renewed it (`renewal`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fork {
    pub node: u64,
    pub epoch: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    /// By `Work`, in MiB a second; 0 is the default.
    rates_mib: [u64; 3],
    /// The namespaces whose replicas have changed. The table of namespaces keeps the number that each was created with.
    copies: BTreeMap<NamespaceId, u8>,
    pub resize: Option<Resize>,
    pub fork: Option<Fork>,
    /// See `Topology::founding`. It is 0 in a cluster that an older release has founded.
    pub founding: u64,
}

const NO_FORK: Fork = Fork { node: 0, epoch: 0 };

const NO_RESIZE: Resize = Resize { namespace: 0, from: 0, to: 0 };

impl Settings {
    /// Varints: the rates; a count, and as many namespaces with their replicas (1); the namespace, `from` (1) and `to` (1) of a resize,
    /// or zeros if only more follows; node and epoch of a fork, or zeros likewise; the name of the founding.
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let founding = Some(self.founding).filter(|name| *name != 0);
        let fork = self.fork.or(founding.and(Some(NO_FORK)));
        self.rates_mib.into_iter().chain([self.copies.len() as u64]).for_each(|number| put_varint(out, number));
        for (namespace, copies) in &self.copies {
            put_varint(out, u64::from(*namespace));
            out.push(*copies);
        }
        if let Some(Resize { namespace, from, to }) = self.resize.or(fork.and(Some(NO_RESIZE))) {
            put_varint(out, namespace.into());
            out.extend([from, to]);
        }
        fork.into_iter().flat_map(|fork| [fork.node, fork.epoch]).chain(founding).for_each(|number| put_varint(out, number));
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Settings, Malformed> {
        let namespace = |reader: &mut Reader<'_>| NamespaceId::try_from(reader.varint()?).map_err(|_| Malformed("number too large"));
        let rates_mib = [reader.varint()?, reader.varint()?, reader.varint()?];
        let copies = (0..reader.varint()?).map(|_| Ok((namespace(reader)?, reader.u8()?))).collect::<Result<_, Malformed>>()?;
        let resize =
            if reader.is_empty() { None } else { Some(Resize { namespace: namespace(reader)?, from: reader.u8()?, to: reader.u8()? }) };
        let fork = if reader.is_empty() { None } else { Some(Fork { node: reader.varint()?, epoch: reader.varint()? }) };
        let founding = if reader.is_empty() { 0 } else { reader.varint()? };
        let resize = resize.filter(|resize| *resize != NO_RESIZE || fork.is_none());
        Ok(Settings { rates_mib, copies, resize, fork: fork.filter(|fork| *fork != NO_FORK || founding == 0), founding })
    }
}

impl Topology {
    /// In bytes a second.
    pub fn rate(&self, work: Work) -> usize {
        match self.settings.rates_mib[work as usize] {
            0 => [MOVES_AT_ONCE * MOVE_BYTES_A_SECOND, REPAIR_BYTES_A_SECOND, SCRUB_BYTES_A_SECOND][work as usize],
            mib => (mib as usize) << 20,
        }
    }

    /// Whether an operator has chosen that rate.
    pub fn has_rate(&self, work: Work) -> bool {
        self.settings.rates_mib[work as usize] != 0
    }

    /// How many replicas a namespace has now that was created with `created`.
    #[inline]
    pub fn copies_of(&self, namespace: NamespaceId, created: usize) -> usize {
        self.settings.copies.get(&namespace).map_or(created, |copies| usize::from(*copies))
    }

    /// The same for `Topology::replicas`. It is `RF_CHANGING` during a resize.
    #[inline]
    pub fn factor_of(&self, namespace: NamespaceId, created: usize) -> usize {
        if self.resize().is_some_and(|it| it.namespace == namespace) { RF_CHANGING } else { self.copies_of(namespace, created) }
    }

    #[inline]
    pub fn resize(&self) -> Option<Resize> {
        self.settings.resize
    }

    /// The namespaces whose replicas have changed.
    pub fn resized(&self) -> impl Iterator<Item = NamespaceId> + '_ {
        self.settings.copies.keys().copied()
    }

    /// The factors for which a move may have something to take over.
    pub(super) fn moving_factors(&self) -> impl Iterator<Item = usize> + use<> {
        self.factors().chain(self.resize().map(|_| RF_CHANGING))
    }

    pub(super) fn set_rate(&mut self, work: Work, mib: Option<u64>) {
        self.settings.rates_mib[work as usize] = mib.map_or(0, |mib| mib.clamp(*RATES_MIB.start(), *RATES_MIB.end()));
    }

    /// `asked.from` is the number that the namespace was created with. The entries of `removed` namespaces go.
    pub(super) fn begin_resize(&mut self, asked: Resize, removed: &[NamespaceId]) -> Result<(), Refused> {
        let resize = Resize { from: self.copies_of(asked.namespace, asked.from.into()) as u8, ..asked };
        if !RFS.contains(&resize.to.into()) || !self.has_factor(resize.from.into()) {
            return Err(Refused::Node { why: "a namespace has 1, 3 or 5 replicas" });
        }
        if !self.partial.is_empty() {
            return Err(Refused::Node { why: "some vnodes lack copies; say ringkv cluster rebalance first" });
        }
        self.settings.copies.retain(|namespace, _| !removed.contains(namespace));
        if resize.from != resize.to {
            self.add_factor(resize.to.into())?;
            self.settings.resize = Some(resize);
            self.pending = (0..).zip(self.owners.iter().copied()).collect();
            self.since.fill(self.epoch);
        }
        Ok(())
    }

    /// Follows each flip.
    pub(super) fn end_resize(&mut self) -> Result<(), Refused> {
        match self.settings.resize.take() {
            Some(_) if !self.pending.is_empty() => return Err(Refused::MovePending { vnodes: self.pending.len() }),
            resize => self.settings.copies.extend(resize.map(|it| (it.namespace, it.to))),
        }
        Ok(())
    }

    pub(super) fn has_sound_settings(&self) -> bool {
        let Settings { rates_mib, copies, resize, fork, .. } = &self.settings;
        let mut factors = copies.values().copied().chain(resize.iter().flat_map(|it| [it.from, it.to]));
        rates_mib.iter().all(|mib| mib <= RATES_MIB.end())
            && factors.all(|rf| self.has_factor(rf.into()))
            && fork.is_none_or(|fork| fork.epoch <= self.epoch)
            && (resize.is_none() || self.pending.len() == self.owners.len())
    }
}
