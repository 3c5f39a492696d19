//! Rule X4: a crossing command commits with one record in its coordinator's log.

use super::Crossing;
use super::delivery::Slot;
use super::messages::{Delivery, Pair, Request};
use super::share::{Prepared, Share};
use super::transaction::{Outcome, Stop, Transaction};
use crate::feed::append::Entry;
use crate::figures::Count;
use crate::places::PLACES;
use crate::places::Part;
use crate::shared::BEHIND_PAUSE;
use ringkv_base::record::Version;
use ringkv_engine::{Admission, Batch, EngineError, Seq};
use ringkv_feed::Planted;
use ringkv_feed::change::Recorded;
use ringkv_feed::state::Role;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::locks::{Mode, Owner};
use ringkv_spread::map::{KeyMap, Order};
use ringkv_wire::command::Durability;
use std::ops::Range;
use std::rc::Rc;

/// How a commit is logged.
pub(super) struct Terms<'a> {
    pub admission: Admission,
    durability: Durability,
    entry: Option<Entry<'a>>,
}

/// A row for the feed, or a mirror's mark, needs a commit record. Emptying then goes through the outbox.
fn needs_record(recorded: Option<&Recorded>) -> bool {
    recorded.is_some_and(|recorded| !Entry::of(recorded).is_empty())
}

impl Transaction {
    /// Stores the writes of a job. `by` is the id of its client. The reply may be sent once the receipt is fulfilled.
    pub async fn commit(&mut self, Outcome { mut shares, sections, ran, recorded }: Outcome, by: u64) -> Result<Receipt, Stop> {
        let shared = self.crossing.databases.shared.clone();
        self.check_locks()?;
        shares.retain_mut(|share| {
            share.is_emptied &= self.visit(share.part).has_data;
            self.mode == Mode::Exclusive && (share.is_emptied || share.has_writes())
        });
        let receipt = if !shares.is_empty() || self.mode == Mode::Exclusive && needs_record(recorded.as_ref()) {
            let only_removes = sections.iter().all(|section| section.writes.only_removes);
            Box::pin(self.store_recorded(shares, by, only_removes, recorded.as_ref())).await?
        } else if self.durability() == Durability::Sync {
            self.seen
        } else {
            Receipt::FULFILLED
        };
        // The keys that it has only read are free at once, and their next writers come after all of this.
        shared.exposed.update(|exposed| exposed.and(receipt));
        if let Some((first, observer)) = sections.first().zip(shared.observer()) {
            shared.figures.ran(&ran, &first.writes);
            sections.iter().for_each(|section| observer.announced(section.volume, &section.writes, receipt));
        }
        Ok(receipt)
    }

    /// For writes that change nothing for clients, such as a move.
    pub(super) async fn store(&mut self, shares: Vec<Share>, by: u64, only_removes: bool) -> Result<Receipt, Stop> {
        self.store_recorded(shares, by, only_removes, Some(&Recorded::default())).await
    }

    /// A command that began while the feed was off has recorded nothing, and starts again.
    fn check_commit(&self, is_recorded: bool) -> Result<(), Stop> {
        if is_recorded || self.crossing.feed().role() == Role::Off { self.check_locks() } else { Err(Stop::Again) }
    }

    async fn store_recorded(
        &mut self,
        mut shares: Vec<Share>,
        by: u64,
        only_removes: bool,
        recorded: Option<&Recorded>,
    ) -> Result<Receipt, Stop> {
        self.check_commit(recorded.is_some())?;
        let (crossing, durability) = (self.crossing.clone(), self.durability());
        let engine = &crossing.common.engine;
        let (shared, bytes) = (&crossing.databases.shared, shares.iter().map(Share::record_bytes).sum::<usize>());
        let may_be_large = |share: &Share| share.map.is_none() && shared.has_large_values(share.part.volume);
        let is_large = bytes > shared.commit_bytes_max() && shares.iter().all(may_be_large);
        // A delivery cannot be refused, so what a host would refuse is refused now.
        let fits = if is_large { bytes <= crate::shared::CROSSING_BYTES_MAX } else { crossing.fits_records(&shares, bytes) };
        if !fits {
            return Err(Stop::TooLarge);
        }
        let is_disk_full = self.visited.iter().any(|visited| visited.is_disk_full);
        let admission = Share::admission(&shares, only_removes);
        if is_disk_full && admission == Admission::Data {
            return Err(Stop::Failed(EngineError::DiskFull));
        }
        // Emptying one part is atomic by itself. A full disk may have no room for outbox rows. A cluster has none until a database is
        // spread, because its other nodes may run an older program.
        let only_empties = !shares.iter().any(Share::has_writes);
        let is_near = crossing.groups.is_none() || shares.iter().all(|share| crossing.databases.is_here(share.part.partition));
        let has_no_outbox = engine.has_journal() && !engine.has_partitions();

        if !needs_record(recorded) && (has_no_outbox || is_near && only_empties && (shares.len() == 1 || is_disk_full)) {
            for share in shares.iter_mut().filter(|share| share.is_emptied) {
                Box::pin(crossing.ask(share.part, Request::Empty)).await?;
                share.is_emptied = false;
            }
            if only_empties {
                self.release();
                return Ok(Receipt::of_all(engine));
            }
        }
        let (own, mut posted): (Vec<_>, Vec<_>) =
            shares.into_iter().partition(|share| crossing.databases.is_here(share.part.partition) && !share.is_emptied && !is_large);
        if !posted.is_empty() || own.iter().any(|share| share.map.is_some()) {
            crossing.allow_partitions().await?;
        }
        posted.sort_by_key(|share| share.part);
        let sizes: Vec<(Part, usize)> = posted.iter().map(|share| (share.part, share.record_bytes())).collect();
        let (own, terms) = (crossing.prepare(own), crossing.terms_of(recorded, bytes, admission, durability).await?);
        let (seq, version) = if is_large {
            Box::pin(self.log_in_parcels(posted, by, &terms)).await?
        } else {
            let rows = posted.chunk_by(|one, next| one.part.partition == next.part.partition);
            let rows: Vec<Delivery> = rows.map(|shares| row_of(self.owner, by, shares)).collect();
            drop(posted);
            crossing.log_when_possible(&own, (&rows, &mut []), &terms, &|| self.check_commit(recorded.is_some())).await?
        };
        // A session checks `maxmemory` at its own part, which must ask again even if all of its writes go elsewhere.
        for (to, bytes) in sizes.iter().filter(|(to, _)| shared.has_limit(to.volume)) {
            crossing.databases.parts_of(to.volume).for_each(|part| part.room.add_written(*bytes as u64));
        }
        // These hosts free the locks when they have stored their rows.
        self.visited.retain(|visited| !sizes.iter().any(|(to, _)| *to == visited.part));
        self.release();
        let receipt = crossing.common.receipt(seq, durability);
        crossing.stored(&own, (seq, version), by, receipt);
        Ok(receipt)
    }

    /// Commits shares that one record cannot hold.
    async fn log_in_parcels(&self, mut shares: Vec<Share>, by: u64, terms: &Terms<'_>) -> Result<(Seq, Version), Stop> {
        let (crossing, mut rows) = (&self.crossing, Vec::new());
        while let Some(host) = shares.first().map(|share| share.part.partition) {
            let (line, some) =
                (Pair { coordinator: self.owner.coordinator, host }, shares.extract_if(.., |share| share.part.partition == host));
            rows.push(crossing.row_in_parcels(line, (Some(self.owner), by), some.collect()).await);
        }
        let mut ahead = crossing.log_ahead(&rows, terms.admission).await?;
        crossing.log_when_possible(&[], (&rows, &mut ahead.slots), terms, &|| self.check_commit(terms.entry.is_some())).await
    }
}

/// The outbox row for shares of one partition. It gets its number when it is logged.
fn row_of(owner: Owner, by: u64, shares: &[Share]) -> Delivery {
    let mut bytes = Vec::with_capacity(1024);
    shares.iter().for_each(|share| share.encode(&mut bytes));
    let line = Pair { coordinator: owner.coordinator, host: shares[0].part.partition };
    Delivery { line, number: 0, owner: Some(owner), by, bytes: bytes.into() }
}

impl Crossing {
    /// Whether this log and those of the hosts take shares of so many bytes whole. A Raft entry takes less than a record of the engine.
    fn fits_records(&self, shares: &[Share], bytes: usize) -> bool {
        let far_bytes = shares.iter().filter(|share| !self.databases.is_here(share.part.partition)).map(Share::record_bytes);
        let is_refused = || matches!(self.common.log_admits(far_bytes.sum()), Err(EngineError::TooLarge));
        bytes <= self.databases.shared.commit_bytes_max() || bytes <= self.common.engine.record_bytes_max() && !is_refused()
    }

    /// From now on older programs refuse the folder.
    pub(super) async fn allow_partitions(&self) -> Result<(), EngineError> {
        while !self.common.engine.has_partitions() {
            self.common.engine.allow_partitions().await?;
            self.common.io.sleep(BEHIND_PAUSE).await;
        }
        Ok(())
    }

    pub(super) fn prepare(&self, shares: Vec<Share>) -> Vec<Prepared> {
        let now_ms = self.common.io.wall_ms().max(self.common.engine.reclaimed_elsewhere_ms());
        let prepared = |mut share: Share| {
            let writes = share.take_writes(now_ms, self.databases.shared.seed);
            (share, writes)
        };
        shares.into_iter().map(prepared).collect()
    }

    /// A row for the feed is logged ahead, unless it fits beside so many bytes.
    pub(super) async fn terms_of<'a>(
        &self,
        recorded: Option<&'a Recorded>,
        bytes: usize,
        admission: Admission,
        durability: Durability,
    ) -> Result<Terms<'a>, EngineError> {
        let entry = match recorded {
            Some(recorded) => Some(self.databases.shared.entry_of(recorded, bytes, admission).await?),
            None => None,
        };
        Ok(Terms { admission, durability, entry })
    }

    /// Logs a commit, and posts its rows. `ahead` has the pieces of each row that is in parcels. `check` runs right before the commit.
    pub(super) async fn log_when_possible(
        self: &Rc<Crossing>,
        own: &[Prepared],
        (rows, ahead): (&[Delivery], &mut [Vec<Slot>]),
        terms: &Terms<'_>,
        check: &dyn Fn() -> Result<(), Stop>,
    ) -> Result<(Seq, Version), Stop> {
        loop {
            if !rows.is_empty() && !self.lines.has_room() {
                Box::pin(self.wait_for_lines()).await.map_err(Stop::Refused)?;
            }
            check()?;
            match self.log(own, (rows, ahead), terms) {
                Err(EngineError::Overloaded) if !self.common.is_ending() => self.common.io.sleep(BEHIND_PAUSE).await,
                logged => return Ok(logged?),
            }
        }
    }

    fn log(
        self: &Rc<Crossing>,
        own: &[Prepared],
        (rows, ahead): (&[Delivery], &mut [Vec<Slot>]),
        &Terms { admission, durability, ref entry }: &Terms<'_>,
    ) -> Result<(Seq, Version), EngineError> {
        let is_urgent = !rows.is_empty() || durability == Durability::Sync;
        // F2: the stamp lies below the numbers of the rows, which raise the clocks of their hosts.
        let stamp = || entry.as_ref().map(|entry| self.feed().stamp(entry).map(|stamp| (entry, stamp))).transpose();
        let mut stamped = stamp()?;
        // Rows for two partitions of one group share an outbox, so each has a number of its own.
        let numbered = |row: &Delivery| Delivery { number: self.common.engine.stamp(self.common.io.wall_ms()).hlc(), ..row.clone() };
        let (rows, mut slots) = (rows.iter().map(numbered).collect::<Vec<_>>(), Vec::with_capacity(rows.len()));
        if stamped.is_some() && self.feed().is_planted(Planted::StampAfterNumbers) {
            stamped = stamp()?;
        }
        let logged = self.write(own, is_urgent, |batch, version| {
            if let Some((entry, stamp)) = stamped {
                self.feed().put(batch, entry, stamp);
            }
            slots.extend(rows.iter().enumerate().map(|(at, row)| match ahead.get(at) {
                Some(pieces) => self.put_list_of_pieces(batch, row, pieces, version),
                None => self.put_row(batch, row, version),
            }));
            batch.admit_as(admission);
        });
        if let Some((entry, stamp)) = stamped.filter(|_| logged.is_ok()) {
            self.feed().stored(entry, stamp);
        }
        for (at, (row, mut slots)) in rows.into_iter().zip(slots).enumerate() {
            match logged {
                Ok((seq, _)) => {
                    slots.extend(ahead.get_mut(at).map(std::mem::take).unwrap_or_default());
                    self.post(row, slots, seq);
                }
                Err(_) => self.lines.free_slots(slots),
            }
        }
        logged.inspect(|_| self.delete_acknowledged())
    }

    /// Logs one record with the writes of shares, and what `add` puts into it.
    pub(super) fn write(
        &self,
        shares: &[Prepared],
        is_urgent: bool,
        add: impl FnOnce(&mut Batch, Version),
    ) -> Result<(Seq, Version), EngineError> {
        let engine = &self.common.engine;
        shares.iter().for_each(|(share, writes)| self.databases.part(share.part).observe_clocks(writes));
        let (mut batch, version) = (engine.batch(is_urgent), engine.stamp(self.common.io.wall_ms()));
        for (share, writes) in shares {
            self.databases.part(share.part).put_share(&mut batch, writes, version);
            if let Some(map) = &share.map {
                self.put_map(&mut batch, share.part, map, version);
            }
        }
        add(&mut batch, version);
        // It is empty if the feed was turned off under a command that has only a row.
        let written = if batch.is_empty() { Ok(engine.last()) } else { engine.write_stamped(&batch) };
        engine.give_back(batch);
        Ok((written?, version))
    }

    /// Updates the parts after `write`, and then tells their clients. Blocked ones are served at once, if the locks are free.
    pub(super) fn stored(&self, shares: &[Prepared], (seq, version): (Seq, Version), by: u64, receipt: Receipt) {
        let observer = self.databases.shared.observer();
        for (share, writes) in shares {
            let database = self.databases.part(share.part);
            database.stored_share(writes, version, seq);
            let Some(map) = &share.map else { continue };
            let map = Rc::new(database.map().merged(map));
            let places = changed_places(&database.map(), &map);
            self.databases.learn_map(database.volume, &map);
            database.set_map(map);
            database.watchers.touch_places(&places);
            if let Some(observer) = &observer {
                observer.moved(database, &places);
            }
        }
        self.tell_delivered(shares, by, receipt);
    }

    pub(super) fn tell_delivered(&self, shares: &[Prepared], by: u64, receipt: Receipt) {
        let shared = &self.databases.shared;
        // A key that only moves has not changed.
        for (share, writes) in shares.iter().filter(|(share, _)| share.map.is_none()) {
            let database = self.databases.part(share.part);
            shared.figures.add(Count::Changes, writes.keys() as u64);
            database.keep_room();
            if let Some(observer) = shared.observer() {
                observer.delivered(database, writes, by, receipt);
            }
        }
    }
}

/// The places whose keys may have another owner in the next map. All count when a move begins, because sessions then route otherwise.
fn changed_places(had: &KeyMap, next: &KeyMap) -> Range<u64> {
    // Watches and cached keys are listed by hash, so their places in another order are not known.
    if had.is_moving() && had.order == Order::Hash { had.changed_in(next) } else { 0..PLACES }
}
