//! One command at a replica of its key. Reading the key, stamping and storing happen in one turn, so a share is never made from an old one.

use super::Merging;
use super::failure::Failure;
use super::sync::Work;
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_base::record::{NamespaceId, Version};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::{self, Levels};
use ringkv_conflict::commands::{Reads, Run, find};
use ringkv_conflict::edit::{Edit, EditError, Found, Merger, Planted, Writer};
use ringkv_conflict::merge::merge;
use ringkv_conflict::policy::Policy;
use ringkv_conflict::state::ShareCell;
use ringkv_engine::KeyRef;
use ringkv_io::executor::signal::{Either, either};
use ringkv_io::within;
use ringkv_runtime::flow::budget::Reservation;
use ringkv_runtime::flow::pace;
use ringkv_runtime::namespaces::NamespaceTable;
use ringkv_wire::command::{ErrorCode, Level};
use ringkv_wire::resp::{Answer, Args};
use std::pin::pin;

/// What a command came to.
pub(super) struct Ran {
    /// In RESP3.
    pub answer: Vec<u8>,
    pub found: Found,
    pub version: Version,
    /// For a large answer.
    pub reservation: Option<Reservation>,
    cells: Vec<ShareCell>,
    is_over: bool,
}

impl Merging {
    /// Runs a command whose key this core has.
    pub(super) async fn run(&self, key: KeyRef<'_>, args: Args<'_>, levels: Levels, deadline: Mono) -> Result<Ran, Failure> {
        let table = self.namespaces();
        let (row, run) = find(&table.get(key.namespace).ok_or("no namespace of that number")?.policy, args)?;
        let prepare = async {
            let open = self.keys.open(self, key).await?;
            open.was_used.set(true);
            if let Some(cluster) = self.cluster.as_ref().filter(|_| row.reads != Reads::Nothing && levels.read != Level::One) {
                let ranges = row.ranges(args, &open.state.borrow());
                Box::pin(self.sync(cluster, Work { key, open: &open, deadline }, &ranges, levels.read)).await?;
            }
            Ok::<_, Failure>(open)
        };
        // Commands prepare side by side while they stand in line. Those at ONE do not stand behind those that wait for other nodes.
        let (mut turn, mut prepare) = (pin!(self.order.lock(key.token ^ u64::from(levels.read == Level::One))), pin!(prepare));
        let (open, turn) = match either(&mut turn, &mut prepare).await {
            Either::One(turn) => (prepare.await?, turn),
            Either::Other(open) => (open?, turn.await),
        };
        let (work, mut turn, mut has_written) = (Work { key, open: &open, deadline }, Some(turn), false);
        loop {
            let admitted = if row.is_write { self.admit_write(work, levels.write, args.bytes()).await } else { Ok(()) };
            let ran = admitted.and_then(|()| self.step(&table, work, (run, row.is_write), (args, levels.read)));
            let ran = ran.map_err(|failure| if has_written { Failure::unknown() } else { failure })?;
            has_written |= row.is_write && !ran.cells.is_empty();
            turn.take_if(|_| ran.is_over);
            self.settle(work).await.map_err(|failure| if has_written { Failure::unknown() } else { failure })?;
            // A merged value that a read has written back is at as many replicas as the siblings that it replaces.
            if let Some(cluster) = &self.cluster
                && !cluster.spread(key, &ran.cells, if row.is_write { levels.write } else { levels.read }, deadline).await
            {
                return Err(if row.is_write { Failure::unknown() } else { Failure::late() });
            }
            // C6: the new owners may have tidied this replica's share without asking it, and then hold a newer version without this write.
            if has_written && self.check_tenure(key, &open).is_err() {
                return Err(Failure::unknown());
            }
            if let Some(cluster) = self.cluster.as_ref().filter(|it| ran.is_over && row.is_write && it.awaits_regions(levels.write))
                && !Box::pin(cluster.reach_regions(key.namespace, key.token, deadline)).await
            {
                return Err(Failure::unknown());
            }
            if ran.is_over {
                return Ok(ran);
            }
        }
    }

    /// A new version for shares of a namespace (S2).
    pub(super) fn stamp(&self, namespace: NamespaceId) -> Version {
        let region = self.cluster.as_ref().and_then(|cluster| cluster.sinks.region(namespace));
        self.engine.stamp(self.now_ms()).in_region(region.unwrap_or(0))
    }

    /// Waits until merges keep up and stamps may be given. Refuses a write that cannot reach its level.
    async fn admit_write(&self, work: Work<'_>, level: Level, bytes: usize) -> Result<(), Failure> {
        let cost = pace::cost(bytes, 1);
        if !self.may_write(cost) {
            Box::pin(within(&self.io, work.deadline, self.pace.join(cost, self.io.now(), &self.engine).come())).await;
        }
        let lacking = match (&self.cluster, level) {
            (Some(cluster), _) => {
                if !cluster.clock.has_compared() {
                    Box::pin(cluster.clock.stamps_are_safe()).await?;
                }
                cluster.clock.why_not_stamp().map_or(Ok(()), Err)?;
                cluster.ring.roster(work.key.namespace, work.key.token).lacks_writers(level, |node| cluster.is_alive(node))
            }
            (None, Level::Exactly(need @ 2..)) if level != Level::EACH_QUORUM => Some((need.into(), 1)),
            (None, _) => None,
        };
        lacking.map_or(Ok(()), |lacking| Err(Failure::unavailable(lacking)))?;
        if self.io.now() < work.deadline { Ok(()) } else { Err(Failure::late()) }
    }

    /// Runs the command on the key as it is now, and stores its shares here.
    fn step(
        &self,
        table: &NamespaceTable,
        work: Work<'_>,
        (run, is_write): (Run, bool),
        (args, read): (Args<'_>, Level),
    ) -> Result<Ran, Failure> {
        let Work { key, open, .. } = work;
        self.check_tenure(key, open)?;
        let namespace = table.get(key.namespace).expect("the command was found by it");
        let function = if let Policy::Merge(name) = &namespace.policy { name.as_str() } else { "" };
        let merger = |values: &[&[u8]]| merge(function, table.functions().get(function).map(Vec::as_slice), key.key, values);
        let (now_ms, mut answer) = (self.now_ms(), Vec::new());
        let may_write = is_write || !function.is_empty();
        let version = if may_write { self.stamp(key.namespace) } else { Version::ZERO };
        // Nodes of two regions may have the same id, and so may the node whose shares a restore brings.
        let apart = namespace.ties.as_ref().map_or(0, |ties| ties.own.id ^ u64::from(key.namespace).rotate_left(32));
        // A folder that was set back lacks the newest shares of its usual name, and would replace them (C2).
        let life = self.cluster.as_ref().filter(|_| may_write).and_then(|cluster| cluster.standing.lock().doubted_life()).unwrap_or(0);
        let writer = Writer {
            key: key.key,
            realm: namespace.realm(),
            replica: hash64_seeded(&(self.node.node_id ^ apart ^ life).to_le_bytes(), open.tenure.incarnation),
            version,
            now_ms,
            default_ttl_ms: namespace.default_ttl_ms,
            merger: (!function.is_empty()).then_some(&merger as Merger<'_>),
            planted: self.planted(),
        };
        let mut state = open.state.borrow_mut();
        let mut edit = Edit::new(&mut state, writer);
        let done = run(&mut edit, args, &mut Answer { out: &mut answer, is_resp3: true });
        let may_store = is_write || may_write && self.may_write_back(key, read);
        let (found, cells) = (std::mem::take(&mut edit.found), if may_store { edit.cells() } else { Vec::new() });
        self.figures.note(self.io.now(), (&namespace.name, key.key), &found, state.bytes(), |line| self.node.warn(line));
        drop(state);
        let is_over = done != Err(EditError::Again);
        done.or_else(|error| if is_over { Err(error) } else { Ok(()) })?;
        let busy = || Failure::new(ErrorCode::Overloaded, "too many large answers are under way");
        let reservation = (answer.len() > CHUNK_BYTES).then(|| self.large.try_take(answer.len()).ok_or_else(busy)).transpose()?;
        let cells = match self.store(work, &cells) {
            Ok(()) => cells,
            // A read goes on without its write-back. Its dot is never given again, so a context may name it.
            Err(failure) if !is_write && failure.code == ErrorCode::DiskFull => Vec::new(),
            Err(failure) => return Err(failure),
        };
        Ok(Ran { answer, found, version: Version::put(version.hlc(), 0), reservation, cells, is_over })
    }

    /// Whether a read may store the value that it has merged. In a linked namespace that would outlive a delete in another region. This
    /// replica may have missed the link, but then a majority has refused its read (S9).
    fn may_write_back(&self, key: KeyRef<'_>, level: Level) -> bool {
        let roster = self.cluster.as_ref().map(|cluster| cluster.ring.roster(key.namespace, key.token));
        !self.is_linked(key.namespace) && roster.is_none_or(|roster| 2 * roster.readers(level) > roster.owners().len())
    }

    fn planted(&self) -> Option<Planted> {
        match self.cluster.as_ref()?.planted.filter(|_| cfg!(debug_assertions))? {
            coordinator::Planted::PlainVersionVectors => Some(Planted::PlainVersionVectors),
            coordinator::Planted::DotUsedTwice => Some(Planted::DotUsedTwice),
            coordinator::Planted::RemoveTakesUnseen => Some(Planted::RemoveTakesUnseen),
            _ => None,
        }
    }
}
