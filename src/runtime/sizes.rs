//! The sizes of namespaces as all threads of a node know them, and the error of a namespace that has reached its limit.
//!
//! Each census (`ringkv_shard::front::census`) publishes what it has measured. Each other node tells the sum of its censuses. A key counts
//! at each of its replicas that is up, divided by their number. So the shares of all add up to one copy of the namespace.

use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::limits::NAMESPACES_MAX;
use ringkv_base::record::NamespaceId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

/// How the error of a namespace at its limit begins, on all ports.
pub const SIZE_REACHED: &str = "OOM size limit reached: ";

/// The error for a write to a namespace that has reached its limit.
#[cold]
pub fn size_refusal(name: &str, max_bytes: u64) -> String {
    let limit = ringkv_base::units::bytes(max_bytes as f64);
    format!(
        "{SIZE_REACHED}namespace {name} may hold {limit}. Reads and deletes go on. Delete keys, or raise the limit with \
         `ringkv namespace alter {name} --max-size SIZE`"
    )
}

/// The live keys and values that one census has found of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    pub held_bytes: u64,
    /// Its share of one copy.
    pub share_bytes: u64,
}

/// The message of `Errand::Sizes`, and its reply: the node's id varint, a count varint, and so many namespaces, each with its id varint and
/// the node's share varint. Then a count varint, and so many ids varint of namespaces to hurry. A later release may append more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SizeReport {
    pub node: u64,
    pub shares: BTreeMap<NamespaceId, u64>,
    /// See `Sizes::hurry`.
    pub hurried: BTreeSet<NamespaceId>,
}

impl SizeReport {
    pub fn encode(&self) -> Vec<u8> {
        let shares = self.shares.iter().flat_map(|(id, bytes)| [u64::from(*id), *bytes]);
        let hurried = [self.hurried.len() as u64].into_iter().chain(self.hurried.iter().map(|id| u64::from(*id)));
        let mut out = Vec::new();
        [self.node, self.shares.len() as u64].into_iter().chain(shares).chain(hurried).for_each(|number| put_varint(&mut out, number));
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<SizeReport, Malformed> {
        let reader = &mut Reader::new(bytes);
        let id = |reader: &mut Reader<'_>| NamespaceId::try_from(reader.varint()?).map_err(|_| Malformed("the id of a namespace"));
        // Censuses drop a removed namespace one after another, so a report may have more than the table.
        let count = |reader: &mut Reader<'_>| match reader.varint()? {
            count if count > 2 * NAMESPACES_MAX as u64 => Err(Malformed("too many namespaces")),
            count => Ok(0..count),
        };
        let node = reader.varint()?;
        let shares = count(reader)?.map(|_| Ok((id(reader)?, reader.varint()?))).collect::<Result<_, Malformed>>()?;
        Ok(SizeReport { node, shares, hurried: count(reader)?.map(|_| id(reader)).collect::<Result<_, Malformed>>()? })
    }
}

#[derive(Debug, Default)]
struct Known {
    /// By the number of the census.
    own: BTreeMap<u64, BTreeMap<NamespaceId, Measured>>,
    censuses_begun: u64,
    /// By node.
    others: BTreeMap<u64, BTreeMap<NamespaceId, u64>>,
    /// How often each namespace was hurried.
    hurries: BTreeMap<NamespaceId, u64>,
    /// What the other nodes have not been told yet.
    untold_hurries: BTreeSet<NamespaceId>,
    has_untold_sizes: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Sizes {
    known: Mutex<Known>,
    generation: AtomicU64,
}

impl Sizes {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().expect("nobody panics with it")
    }

    /// It rises whenever a size changes.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The number under which a new census publishes.
    pub fn begin_census(&self) -> u64 {
        let mut known = self.known();
        known.censuses_begun += 1;
        known.censuses_begun
    }

    /// Replaces all that a census has published. A census that ends publishes nothing.
    pub fn publish(&self, census: u64, measured: BTreeMap<NamespaceId, Measured>) {
        let mut known = self.known();
        if known.own.remove(&census).unwrap_or_default() != measured {
            known.has_untold_sizes = true;
            self.generation.fetch_add(1, Ordering::Release);
        }
        known.own.extend((!measured.is_empty()).then_some((census, measured)));
    }

    /// The bytes that this node has of a namespace. None: it is not measured yet.
    pub fn held_bytes(&self, namespace: NamespaceId) -> Option<u64> {
        self.known().own.values().filter_map(|all| Some(all.get(&namespace)?.held_bytes)).reduce(u64::saturating_add)
    }

    /// The bytes of one copy of the whole namespace.
    pub fn total_bytes(&self, namespace: NamespaceId) -> u64 {
        let known = self.known();
        let own = known.own.values().filter_map(|all| Some(all.get(&namespace)?.share_bytes));
        own.chain(known.others.values().filter_map(|all| all.get(&namespace).copied())).fold(0, u64::saturating_add)
    }

    /// Asks all censuses of the cluster to measure a namespace often for a moment, because it may soon cross its limit.
    pub fn hurry(&self, namespace: NamespaceId) {
        let mut known = self.known();
        *known.hurries.entry(namespace).or_default() += 1;
        known.untold_hurries.insert(namespace);
    }

    /// How often each namespace was hurried. Those that are not `is_limited` any more are forgotten.
    pub fn hurries(&self, is_limited: impl Fn(NamespaceId) -> bool) -> BTreeMap<NamespaceId, u64> {
        let mut known = self.known();
        known.hurries.retain(|id, _| is_limited(*id));
        known.untold_hurries.retain(|id| is_limited(*id));
        known.hurries.clone()
    }

    /// Whether the other nodes have yet to hear of something.
    pub fn has_news(&self) -> bool {
        let known = self.known();
        known.has_untold_sizes || !known.untold_hurries.is_empty()
    }

    /// The report of this node. One that `is_for_all` other nodes takes the news with it.
    pub fn report(&self, node: u64, is_for_all: bool) -> SizeReport {
        let (mut known, mut report) = (self.known(), SizeReport { node, ..SizeReport::default() });
        for (id, measured) in known.own.values().flatten() {
            *report.shares.entry(*id).or_default() += measured.share_bytes;
        }
        if is_for_all {
            (report.hurried, known.has_untold_sizes) = (std::mem::take(&mut known.untold_hurries), false);
        }
        report
    }

    /// Takes the report of another node.
    pub fn learn(&self, report: SizeReport) {
        let mut known = self.known();
        report.hurried.iter().for_each(|id| *known.hurries.entry(*id).or_default() += 1);
        known.others.insert(report.node, report.shares);
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Forgets the reports of all other nodes than these. The replicas that remain count their keys for them.
    pub fn keep_nodes(&self, is_kept: impl Fn(u64) -> bool) {
        if self.known().others.extract_if(.., |node, _| !is_kept(*node)).count() > 0 {
            self.generation.fetch_add(1, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_add_up_and_go_with_their_census_or_node() {
        let (here, there) = (Sizes::default(), Sizes::default());
        let measured = |held_bytes| BTreeMap::from([(7, Measured { held_bytes, share_bytes: held_bytes / 3 })]);
        let (first, second) = (here.begin_census(), here.begin_census());
        here.publish(first, measured(300));
        here.publish(second, measured(600));
        there.publish(there.begin_census(), measured(3000));
        there.hurry(7);
        assert!(there.report(2, false).hurried.is_empty() && there.has_news());
        here.learn(there.report(2, true));
        assert!(!there.has_news() && here.report(1, true).hurried.is_empty(), "a hurry is told once, and not passed on");
        assert_eq!((here.held_bytes(7), here.total_bytes(7), here.held_bytes(8)), (Some(900), 1300, None));
        assert_eq!((here.hurries(|_| true), here.hurries(|_| false)), ([(7, 1)].into(), [].into()));
        let generation = here.generation();
        here.publish(first, measured(300));
        assert!(here.generation() == generation && !here.has_news());
        here.keep_nodes(|node| node != 2);
        here.publish(second, BTreeMap::new());
        assert!(here.generation() == generation + 2 && here.total_bytes(7) == 100);
    }

    #[test]
    fn a_report_may_grow_and_a_cut_one_is_refused() {
        let report = SizeReport { node: 300, shares: [(1, 0), (70_000, u64::MAX)].into(), hurried: [70_000].into() };
        let bytes = report.encode();
        assert_eq!(SizeReport::decode(&[&bytes[..], b"more"].concat()), Ok(report));
        assert!((0..bytes.len()).all(|end| SizeReport::decode(&bytes[..end]).is_err()));
    }
}
