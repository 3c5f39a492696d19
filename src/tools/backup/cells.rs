//! Quorum namespaces as cells, with their versions and tombstones: into the base of an archive, and from an archive into a cluster (S10).

use super::file::{Opened, Record as FileRecord, Writer};
use super::restore::damaged;
use super::{Job, cannot_write, show};
use crate::cells::{Caller, Cluster};
use crate::feed::link::Failure;
use ringkv_base::record::core_of;
use ringkv_base::record::{Body, Record, Token, join, token_of};
use ringkv_base::time::Mono;
use ringkv_io::host;
use ringkv_regions::cell::{Cell, cells_of};
use ringkv_regions::ties::{Change, LINKED};
use ringkv_regions::wire::Bytes;
use ringkv_regions::words::{Ask, Bundle, DELIVERY_BYTES, Delivery, Description, Fate, Page, Spot};
use std::collections::BTreeMap;
use std::io::Read;
use std::time::Duration;

/// Both directions give up after this time without progress. A failover or a restart takes less.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// A node that has failed is not asked for this long, unless a majority needs it.
const SHUNNED_FOR: Duration = Duration::from_secs(30);

type Order<'a> = (Token, &'a [u8], u8, &'a [u8]);

fn order_of(spot: &Spot) -> Order<'_> {
    (token_of(&spot.key.0), &spot.key.0, spot.kind, &spot.element.0)
}

/// Joins the pages of some replicas, as far as all of them reach. That is the second result, or `None` for the end of the vnode.
fn join_pages(pages: &[Page]) -> Result<(Vec<Cell<'_>>, Option<Spot>), String> {
    let last = pages.iter().filter_map(|page| page.last.as_ref()).min_by_key(|spot| order_of(spot));
    let mut joined = BTreeMap::<Order<'_>, Cell<'_>>::new();
    for page in pages {
        let cells = cells_of(&page.cells.0).map_err(|why| format!("a node's page cannot be read: {why}"))?;
        for cell in cells.into_iter().filter(|cell| last.is_none_or(|last| cell.order() <= order_of(last))) {
            joined.entry(cell.order()).and_modify(|known| known.record = join(known.record, cell.record)).or_insert(cell);
        }
    }
    Ok((joined.into_values().collect(), last.cloned()))
}

struct Lister<'a> {
    name: &'a str,
    cluster: Cluster,
    map: Description,
    /// For each node: its connection, and until when it is shunned.
    nodes: BTreeMap<u64, (Caller, Mono)>,
}

impl Lister<'_> {
    /// A majority has every acknowledged write. The others are asked too, since a write may be on its way to a majority.
    fn try_pages(&mut self, vnode: u32, after: &Option<Spot>, asks_all: bool) -> Result<Vec<Page>, String> {
        let Description { namespace, epoch, nodes, vnodes, .. } = &self.map;
        let (ask, mut pages) = (Ask::List { namespace: *namespace, epoch: *epoch, vnode, after: after.clone() }, Vec::new());
        let (owners, mut trouble) = (vnodes.get(vnode as usize).map_or(&[][..], |seats| &seats.owners), String::new());
        for node in owners.iter().filter_map(|seat| nodes.get(usize::from(*seat))).filter(|node| node.cores > 0) {
            let (caller, shunned) = self.nodes.entry(node.id).or_insert_with(|| (self.cluster.caller(), Mono::default()));
            if asks_all || host::mono() >= *shunned {
                match caller.ask_once(Some((node.id, core_of(vnode, node.cores))), &ask) {
                    Ok(page) => pages.push(page),
                    Err(why) => (trouble, *shunned) = (format!("node {}: {why}", node.id), host::mono().plus(SHUNNED_FOR)),
                }
            }
        }
        if pages.len() > owners.len() / 2 { Ok(pages) } else { Err(format!("vnode {vnode} lacks a majority; {trouble}")) }
    }

    fn pages(&mut self, vnode: u32, after: &Option<Spot>) -> Result<Vec<Page>, String> {
        let (began, mut outcome) = (host::mono(), self.try_pages(vnode, after, false));
        while outcome.is_err() && host::mono().since(began) < PATIENCE {
            host::sleep(RETRY_AFTER);
            let map = self.cluster.caller().describe(self.name)?.filter(|map| map.namespace == self.map.namespace);
            self.map = map.ok_or("it was removed meanwhile")?;
            self.nodes.values_mut().for_each(|(_, shunned)| *shunned = Mono::default());
            outcome = self.try_pages(vnode, after, true);
        }
        outcome
    }
}

/// Writes all cells of a namespace.
pub(super) fn save(job: &mut Job<'_>, name: &str, writer: &mut Writer<'_>) -> Result<(), String> {
    let (cluster, named) = (Cluster::new(job.config), |why: String| format!("namespace {}: {why}", show(name.as_bytes())));
    let map = cluster.caller().describe(name)?.ok_or_else(|| named("it was removed meanwhile".to_owned()))?;
    let (vnodes, mut counter) = (map.vnodes.len() as u32, Counter::default());
    let mut lister = Lister { name, cluster, map, nodes: BTreeMap::new() };
    for vnode in 0..vnodes {
        let mut after = None;
        loop {
            let pages = lister.pages(vnode, &after).map_err(named)?;
            let (cells, last) = join_pages(&pages).map_err(named)?;
            for cell in &cells {
                job.tally.keys += counter.count(cell);
                writer.cell(cell).map_err(cannot_write)?;
            }
            match last {
                None => break,
                last if last == after => return Err(named("a node's page does not advance".to_owned())),
                last => after = last,
            }
        }
    }
    Ok(())
}

/// Counts the keys that have more than tombstones, among cells in their order.
#[derive(Default)]
pub(super) struct Counter(Option<Vec<u8>>);

impl Counter {
    pub(super) fn count(&mut self, cell: &Cell<'_>) -> u64 {
        let is_new = matches!(cell.record, Record { body: Body::Bytes(_), .. }) && self.0.as_deref() != Some(cell.key);
        if is_new {
            self.0 = Some(cell.key.to_vec());
        }
        is_new.into()
    }
}

/// Shows the cells of a base, each with its namespace.
pub fn each_cell(from: &mut dyn Read, show: &mut dyn FnMut(&str, Cell<'_>) -> Result<(), String>) -> Result<(), String> {
    let (mut file, mut namespace) = (Opened::new(from)?, String::new());
    loop {
        match file.read()? {
            FileRecord::Namespace { name, .. } => namespace = name,
            FileRecord::Cells(record) => record.cells().map_err(damaged)?.into_iter().try_for_each(|cell| show(&namespace, cell))?,
            FileRecord::End { .. } => return Ok(()),
            _ => {}
        }
    }
}

/// Refuses a namespace that a restore cannot make anew.
pub(crate) fn check_unlinked(caller: &mut Caller, name: &str) -> Result<(), String> {
    match caller.describe(name) {
        Ok(Some(map)) if map.ties.regions().next().is_some() => Err(format!("{}: {LINKED}", show(name.as_bytes()))),
        Err(Failure::Unavailable(why)) => Err(why),
        // A strict namespace of this name is refused here, and gives way later.
        Err(Failure::Refused(why))
            if !caller.client()?.policies().is_ok_and(|all| all.iter().any(|it| it.namespace == name && it.is_strict())) =>
        {
            Err(format!("namespace {} cannot take cells: {why}", show(name.as_bytes())))
        }
        _ => Ok(()),
    }
}

/// Fills one namespace. It takes cells in any order.
pub(crate) struct CellLoader {
    name: String,
    id: u64,
    unsent: Vec<u8>,
    pub(crate) cells: u64,
}

impl CellLoader {
    /// Makes the namespace anew, without any key.
    pub(crate) fn begin(caller: &mut Caller, name: &str) -> Result<CellLoader, String> {
        let loader = CellLoader { name: name.to_owned(), id: host::random_u64().max(1), unsent: Vec::new(), cells: 0 };
        loader.change(caller, Change::Load { id: loader.id }).map(|()| loader)
    }

    fn failure(&self, why: impl std::fmt::Display) -> String {
        format!("namespace {} cannot be restored: {why}", show(self.name.as_bytes()))
    }

    fn change(&self, caller: &mut Caller, change: Change) -> Result<(), String> {
        caller.ask::<Description>(None, &Ask::Change { name: self.name.clone(), change }).map(drop).map_err(|why| self.failure(why))
    }

    pub(crate) fn add(&mut self, caller: &mut Caller, cell: Cell<'_>) -> Result<(), String> {
        // `bytes` leaves out the version of the deadline.
        if self.unsent.len() + cell.bytes() + 32 > DELIVERY_BYTES {
            self.flush(caller)?;
        }
        cell.put(&mut self.unsent);
        self.cells += 1;
        Ok(())
    }

    /// Nodes learn of the loader a moment after it begins, so refusals are repeated too.
    fn flush(&mut self, caller: &mut Caller) -> Result<(), String> {
        let mut advanced = host::mono();
        while !self.unsent.is_empty() {
            let bundles = vec![Bundle { cells: Bytes(self.unsent.clone()), ..Bundle::default() }];
            let delivery = Delivery { name: self.name.clone(), from: self.id, to: 0, bundles, news: None };
            let (cells, mut left) = (cells_of(&self.unsent).map_err(|why| self.failure(why))?, Vec::new());
            let why = match caller.ask_once::<Vec<Fate>>(None, &Ask::Deliver { delivery }) {
                Ok(fates) if fates.len() == cells.len() => {
                    cells.iter().zip(fates).filter(|(_, fate)| *fate != Fate::Held).for_each(|(cell, _)| cell.put(&mut left));
                    advanced = if left.len() < self.unsent.len() { host::mono() } else { advanced };
                    self.unsent = left;
                    "a majority of its replicas does not store its cells".to_owned()
                }
                Ok(_) => "the node's answer does not fit the cells".to_owned(),
                Err(why) => why.to_string(),
            };
            match self.unsent.is_empty() {
                true => {}
                false if host::mono().since(advanced) >= PATIENCE => return Err(self.failure(why)),
                false => host::sleep(RETRY_AFTER),
            }
        }
        Ok(())
    }

    pub(crate) fn end(&mut self, caller: &mut Caller) -> Result<(), String> {
        self.flush(caller)?;
        self.change(caller, Change::Drop { id: self.id })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;
    use ringkv_base::record::Version;

    #[test]
    fn pages_of_any_length_join_to_the_newest_cell_of_each_key() {
        let (mut prng, keys) = (Prng::new(101), Vec::from_iter((0..40_u8).map(|key| [key])));
        for _ in 0..50 {
            let (mut replicas, mut newest) = ([const { Vec::<Cell<'_>>::new() }; 3], BTreeMap::new());
            for (key, replica) in keys.iter().flat_map(|key| [(key, 0), (key, 1), (key, 2)]) {
                let version = Version::put(prng.between(1, 1000), replica as u16);
                let record = if prng.one_in(3) { Record::tombstone(version) } else { Record::value(version, key) };
                let cell = Cell { key, element: None, record };
                if !prng.one_in(3) {
                    replicas[replica].push(cell);
                    newest.entry(cell.order()).and_modify(|it: &mut Version| *it = version.max(*it)).or_insert(version);
                }
            }
            replicas.iter_mut().for_each(|cells| cells.sort_by_key(Cell::order));
            let (mut after, mut found) = (None::<Spot>, Vec::new());
            while after.is_some() || found.is_empty() {
                let pages = replicas.each_ref().map(|cells| {
                    let rest = Vec::from_iter(cells.iter().filter(|cell| after.as_ref().is_none_or(|it| cell.order() > order_of(it))));
                    let (count, mut page) = (prng.between(1, 9) as usize, Page::default());
                    rest.iter().take(count).for_each(|cell| cell.put(&mut page.cells.0));
                    Page { last: rest.get(count - 1).map(|cell| Spot { key: Bytes(cell.key.to_vec()), ..Spot::default() }), ..page }
                });
                let (cells, last) = join_pages(&pages).unwrap();
                found.extend(cells.iter().map(|cell| cell.record.version));
                after = last;
            }
            assert_eq!(found, Vec::from_iter(newest.into_values()));
        }
    }
}
