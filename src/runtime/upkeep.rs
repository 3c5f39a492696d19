//! How far a node is from having all its data: damage, scrub and repair. Nodes exchange this in their `vitals`. The status, the page and
//! the log all take their sentences from here.

use crate::vitals::Vitals;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_cluster::repair::plan::Arrears;
use ringkv_engine::Condition;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    /// It answers, but stores nothing: its disk is full or hangs, or a core has stopped.
    pub refuses_writes: bool,
    /// It refuses only those of a partition whose replica has stopped. Its cores still store those of quorum namespaces.
    pub has_sound_cores: bool,
    /// See `Condition`.
    pub damaged_tables: u64,
    pub waiting_tables: u64,
    pub lost_ranges: u64,
    pub first_lost: String,
    pub obstacle: Option<String>,
    pub scrub_percent: Option<u8>,
    pub arrears: Arrears,
    /// The nodes that must get a copy before a group that this node leads can change its voters.
    pub learners: BTreeSet<u64>,
}

impl Upkeep {
    pub(crate) fn new(
        (refuses_writes, has_sound_cores): (bool, bool),
        condition: Condition,
        arrears: Arrears,
        learners: BTreeSet<u64>,
    ) -> Upkeep {
        let Condition { damaged_tables, waiting_tables, lost_ranges, first_lost, obstacle, scrub_percent, .. } = condition;
        let first_lost = first_lost.map(|lost| lost.to_string()).unwrap_or_default();
        Upkeep {
            refuses_writes,
            has_sound_cores,
            damaged_tables,
            waiting_tables,
            lost_ranges,
            first_lost,
            obstacle,
            scrub_percent,
            arrears,
            learners,
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.extend([u8::from(self.refuses_writes) + u8::from(self.has_sound_cores), self.scrub_percent.unwrap_or(u8::MAX)]);
        put_bytes(out, self.first_lost.as_bytes());
        put_bytes(out, self.obstacle.as_deref().unwrap_or_default().as_bytes());
        let Arrears { oldest, unseen, owed } = &self.arrears;
        let counts = [self.damaged_tables, self.waiting_tables, self.lost_ranges, oldest.as_secs(), *unseen, owed.len() as u64];
        counts.into_iter().chain(owed.iter().flat_map(|(node, count)| [*node, *count])).for_each(|number| put_varint(out, number));
        put_varint(out, self.learners.len() as u64);
        self.learners.iter().for_each(|node| put_varint(out, *node));
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Upkeep, Malformed> {
        let text = |reader: &mut Reader<'_>| reader.bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        let refusal = reader.u8()?;
        Ok(Upkeep {
            refuses_writes: refusal > 0,
            has_sound_cores: refusal == 2,
            scrub_percent: Some(reader.u8()?).filter(|percent| *percent <= 100),
            first_lost: text(reader)?,
            obstacle: Some(text(reader)?).filter(|why| !why.is_empty()),
            damaged_tables: reader.varint()?,
            waiting_tables: reader.varint()?,
            lost_ranges: reader.varint()?,
            arrears: Arrears {
                oldest: Duration::from_secs(reader.varint()?),
                unseen: reader.varint()?,
                owed: (0..reader.varint()?).map(|_| Ok((reader.varint()?, reader.varint()?))).collect::<Result<_, Malformed>>()?,
            },
            learners: (0..if reader.is_empty() { 0 } else { reader.varint()? }).map(|_| reader.varint()).collect::<Result<_, _>>()?,
        })
    }

    pub fn is_damaged(&self) -> bool {
        self.waiting_tables > 0 || self.lost_ranges > 0
    }

    /// What is damaged now, and what happens about it. `who` names the node.
    pub fn damage(&self, who: &str) -> Option<(String, &str)> {
        let what = match self.lost_ranges {
            0 => return self.is_damaged().then(|| (format!("{who} has {} damaged tables", self.waiting_tables), "it rewrites them")),
            1 => format!("{who} has lost {} to damage", self.first_lost),
            all => format!("{who} has lost {all} ranges to damage, among them {}", self.first_lost),
        };
        Some((what, self.obstacle.as_deref().unwrap_or("it looks for another copy")))
    }

    /// Sentences about its scrub and its damage. There are none for a node that has always been sound.
    pub fn notes(&self, who: &str) -> impl Iterator<Item = String> + use<> {
        let scrub = self.scrub_percent.map(|percent| format!("{who} has scrubbed {percent} % of its tables"));
        let past = (self.damaged_tables > 0).then(|| format!("{who} has rewritten {} damaged tables since its start", self.damaged_tables));
        [scrub, self.damage(who).map(|(what, next)| format!("{what}: {next}")), past].into_iter().flatten()
    }
}

/// The comparisons that are left until a node has all that it missed while it was away. `None` if it has not told.
pub fn comparisons_left(node: u64, all: &BTreeMap<u64, Vitals>) -> Option<u64> {
    let owed = all.values().filter_map(|other| other.upkeep.as_ref()?.arrears.owed.get(&node).copied());
    Some(owed.fold(all.get(&node)?.upkeep.as_ref()?.arrears.unseen, u64::saturating_add))
}

/// The longest time for which two replicas of a vnode have not been compared.
pub fn oldest_unrepaired(all: &BTreeMap<u64, Vitals>) -> Option<Duration> {
    all.values().filter_map(|node| Some(node.upkeep.as_ref()?.arrears.oldest)).max()
}

/// Sentences about the nodes that are catching up.
pub fn catching_up(all: &BTreeMap<u64, Vitals>) -> impl Iterator<Item = String> + '_ {
    let behind = all.keys().filter_map(|node| Some((node, comparisons_left(*node, all).filter(|left| *left > 0)?)));
    behind.map(|(node, left)| format!("node {node} is catching up: {left} comparisons of replicas are left"))
}
