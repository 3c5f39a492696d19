//! What a leader has beside its group, for one term: the batches that are not applied yet, and their cells, which its commands see.

use super::row::Moment;
use ringkv_base::record::NamespaceId;
use ringkv_base::time::{Mono, WallMs};
use ringkv_cluster::lease::LeaseAcks;
use std::collections::{BTreeMap, VecDeque};

/// Encoded cells by namespace and key, each with the number of its batch; 0: it is applied.
#[derive(Default)]
pub(crate) struct Cells(BTreeMap<NamespaceId, BTreeMap<Vec<u8>, Numbered>>);
type Numbered = (u64, Vec<u8>);

impl Cells {
    pub(crate) fn get(&self, namespace: NamespaceId, key: &[u8]) -> Option<(u64, &[u8])> {
        self.0.get(&namespace)?.get(key).map(|(batch, cell)| (*batch, &cell[..]))
    }

    pub(crate) fn has(&self, namespace: NamespaceId) -> bool {
        self.0.contains_key(&namespace)
    }

    pub(crate) fn insert(&mut self, namespace: NamespaceId, key: Vec<u8>, batch: u64, cell: Vec<u8>) {
        self.0.entry(namespace).or_default().insert(key, (batch, cell));
    }
}

/// See the module. Batches have numbers from 1 on.
#[derive(Default)]
pub(crate) struct Lead {
    pub term: u64,
    pub cells: Cells,
    /// The batch that takes further rows; empty if there is none.
    open: Vec<u8>,
    /// How many batches were proposed, and how many of them are applied.
    proposed: u64,
    pub applied: u64,
    /// The indexes of those in between.
    indexes: VecDeque<u64>,
    /// Of the newest batch.
    pub moment: Moment,
    pub vouchers: LeaseAcks,
    /// Since when it hands the group over. It takes no more requests.
    pub handing_since: Option<Mono>,
    /// From when on there may be something to sweep.
    pub sweep_ms: WallMs,
}

impl Lead {
    pub(crate) fn new(term: u64) -> Lead {
        Lead { term, ..Lead::default() }
    }

    pub(crate) fn open_bytes(&self) -> usize {
        self.open.len()
    }

    /// Adds encoded rows to the open batch, and gives its number.
    pub(crate) fn add(&mut self, rows: &[u8], moment: Moment) -> u64 {
        self.open.resize(self.open.len().max(Moment::BYTES), 0);
        self.moment = self.moment.max(moment);
        self.open[..Moment::BYTES].copy_from_slice(&self.moment.to_bytes());
        self.open.extend_from_slice(rows);
        self.proposed + 1
    }

    /// The open batch becomes the entry at `index`.
    pub(crate) fn close(&mut self, index: u64) -> Vec<u8> {
        self.proposed += 1;
        self.indexes.push_back(index);
        std::mem::take(&mut self.open)
    }

    /// The number of the newest batch.
    pub(crate) fn newest(&self) -> u64 {
        self.proposed + u64::from(!self.open.is_empty())
    }

    /// The engine has all entries up to `index`.
    pub(crate) fn on_applied(&mut self, index: u64) {
        while self.indexes.front().is_some_and(|first| *first <= index) {
            self.indexes.pop_front();
            self.applied += 1;
        }
        let applied = self.applied;
        self.cells.0.retain(|_, cells| {
            cells.retain(|_, (batch, _)| *batch > applied);
            !cells.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_seen_until_its_newest_batch_is_applied() {
        let mut lead = Lead::new(3);
        for (key, index) in [(b"a", 10), (b"b", 12), (b"a", 13)] {
            let batch = lead.add(key, Moment { clock_ms: index << 56, ..Moment::default() });
            lead.cells.insert(7, key.to_vec(), batch, vec![index as u8]);
            assert_eq!((lead.newest(), &lead.close(index)[Moment::BYTES - 1..]), (batch, &[index as u8, key[0]][..]));
        }
        lead.on_applied(12);
        assert_eq!((lead.applied, lead.cells.get(7, b"a"), lead.cells.get(7, b"b")), (2, Some((3, &[13][..])), None));
        lead.on_applied(13);
        assert!(!lead.cells.has(7) && lead.applied == lead.newest());
    }
}
