//! Measures one part of a database, for `maxmemory` or for the limit of a strict namespace.
//!
//! The engine follows the bytes of keys and nodes as they are written (`ringkv_engine::space::usage`). This module corrects that in two
//! ways. It adds the edits that only memory and change rows have. And it leaves out nodes that no key owns: those of collections that were
//! deleted, have expired or have moved, and those of commands that have not committed.

use crate::collections::kept::Whole;
use crate::collections::sweep::{TreeWalk, leftovers};
use crate::database::DatabasePart;
use crate::places::time_of;
use ringkv_base::record::{Body, Record};
use ringkv_base::time::WallMs;
use ringkv_command::db::Space;
use ringkv_command::roots_of;
use ringkv_command::storage::ends::listed_roots;
use ringkv_engine::EngineError;
use ringkv_engine::space::usage::Usage;
use ringkv_engine::store::scan::Head;
use ringkv_io::Class;
use std::rc::Rc;
use std::time::Duration;

/// A size holds this long if nothing is written. Keys may expire meanwhile.
const SIZE_HOLDS: Duration = Duration::from_millis(20);
const PAGE_ROWS: usize = 1024;

impl DatabasePart {
    /// The engine's figures for this part, once enough of it is counted.
    pub(crate) async fn usage(self: &Rc<DatabasePart>) -> Rc<Usage> {
        let gauge = &self.room.gauge;
        let follow = || self.engine().follow_usage(&[Space::Keys, Space::Nodes].map(|space| self.namespace(space)), self.vnode);
        let usage = gauge.usage.borrow_mut().get_or_insert_with(follow).clone();
        if !usage.is_counted() && self.has_storage() && gauge.written_in_count.get().is_none() {
            gauge.written_in_count.set(Some(0));
            drop(self.io().spawn(Class::Foreground, self.clone().count_rows()));
        }
        while self.room.awaits_count(self.limit()) {
            gauge.is_awaited.set(true);
            gauge.progress.wait().await;
        }
        usage
    }

    /// Counts until that is done or the disk fails. After a failure the size stays too low, and the next measurement tries again.
    async fn count_rows(self: Rc<DatabasePart>) {
        let gauge = &self.room.gauge;
        let uncounted = || gauge.usage.borrow().clone().filter(|usage| !usage.is_counted() && !self.shared.common.is_ending());
        while let Some(usage) = uncounted() {
            let (engine, class) = (self.engine().clone(), if gauge.is_awaited.take() { Class::Foreground } else { Class::Background });
            if self.io().spawn(class, async move { engine.count_page(&usage).await }).await.is_err() {
                break;
            }
            gauge.progress.raise();
            self.io().yield_now().await;
        }
        gauge.written_in_count.set(None);
        gauge.ended_before_ms.set(0);
        gauge.last.take();
        self.room.is_known.set(false);
        gauge.progress.raise();
    }

    /// The bytes of this part's keys and values.
    pub(crate) async fn own_bytes(self: &Rc<DatabasePart>) -> Result<u64, EngineError> {
        let (gauge, limit, io) = (&self.room.gauge, self.limit().bytes_max, self.io());
        let write_mark = || (self.engine().last(), gauge.bulk_writes.get());
        if let Some((bytes, ..)) = gauge.last.get().filter(|(_, at, mark)| *mark == write_mark() && io.now().since(*at) < SIZE_HOLDS) {
            return Ok(bytes);
        }
        self.usage().await.renew_for(limit, io.wall_ms());
        let usage = self.usage().await;
        self.add_edits(&usage).await;
        let (at, mark, now_ms) = (io.now(), write_mark(), io.wall_ms());
        let mut bytes = usage.bytes(limit, now_ms);
        if self.has(Space::Nodes) && self.has_storage() {
            let (deleted, unfinished) = self.weigh_leftovers(&usage).await?;
            let expired = self.doom_expired(&usage, now_ms).await?;
            // The sweep may have removed nodes before they were weighed, and a command may have built more.
            bytes = bytes.saturating_sub(deleted + expired).min(usage.bytes(limit, now_ms)).saturating_sub(unfinished);
        }
        gauge.last.set(usage.is_counted().then_some((bytes, at, mark)));
        Ok(bytes)
    }

    async fn add_edits(&self, usage: &Usage) {
        for from in (0..).step_by(PAGE_ROWS).take_while(|from| *from < self.ring.borrow().open().len()) {
            for part in self.shared.kept.borrow().open_parts(self.ring.borrow().open(), from..from + PAGE_ROWS) {
                let now_ms = self.io().wall_ms();
                match part {
                    Whole::Node(id, bytes) => usage.set(self.key(Space::Nodes, &id.to_be_bytes()), bytes.len(), 0, now_ms),
                    Whole::Head(head) => usage.set(self.key(Space::Keys, head.key), head.bytes.len(), head.deadline_ms, now_ms),
                }
            }
            if self.io().slice_is_over() {
                self.io().yield_now().await;
            }
        }
    }

    /// What the nodes of these trees add to the size. If they `are_doomed`, they add nothing afterwards.
    async fn weigh_trees(&self, usage: &Usage, roots: Vec<(u64, u8)>, are_doomed: bool) -> Result<u64, EngineError> {
        let (mut walk, mut bytes) = (TreeWalk::new(roots), 0);
        while let Some(id) = walk.next(self).await?.map(u64::to_be_bytes) {
            bytes += usage.weight(self.key(Space::Nodes, &id));
            if are_doomed {
                usage.doom(self.key(Space::Nodes, &id));
            }
        }
        Ok(bytes)
    }

    /// The bytes of the trees that wait for the sweep, and of those that a running command may still commit.
    async fn weigh_leftovers(&self, usage: &Usage) -> Result<(u64, u64), EngineError> {
        let (mut deleted, mut unfinished, mut from) = (0, 0, Some(self.token_at(0)));
        while let Some(token) = from {
            let page = leftovers(self, token, PAGE_ROWS).await?;
            deleted += self.weigh_trees(usage, page.finished, true).await?;
            unfinished += self.weigh_trees(usage, page.unfinished, false).await?;
            from = page.next;
        }
        Ok((deleted, unfinished))
    }

    /// Stops counting the nodes of collections that have expired. Returns their bytes.
    async fn doom_expired(&self, usage: &Usage, now_ms: WallMs) -> Result<u64, EngineError> {
        let (ended_before_ms, was_counted) = (&self.room.gauge.ended_before_ms, usage.is_counted());
        let (mut bytes, mut from) = (0, Some(self.token_at(if was_counted { ended_before_ms.get() } else { 0 })));
        let roots = |head: Head, cell: &Record<'_>| match cell.body {
            Body::Bytes(listed) if time_of(&head.key) <= now_ms => listed_roots(listed).unwrap_or_default(),
            _ => Vec::new(),
        };
        while let Some(token) = from.filter(|token| self.place_at(*token) <= now_ms) {
            let (rows, next) = self.engine().scan_cells((self.namespace(Space::Ends), self.vnode), token, PAGE_ROWS, now_ms, roots).await?;
            bytes += self.weigh_trees(usage, rows.concat(), true).await?;
            from = next;
        }
        ended_before_ms.set(if was_counted { now_ms } else { 0 });
        Ok(bytes)
    }

    /// What a key adds to the size, with its nodes.
    pub(crate) async fn weigh_key(&self, usage: &Usage, head: &Head) -> Result<u64, EngineError> {
        let Some(of) = head.collection else { return Ok(head.bytes as u64) };
        let open = self.shared.kept.borrow().open_head(self.index, &head.key).map(|open| (open.bytes.len(), roots_of(of, open.bytes)));
        let (bytes, roots) = match open {
            Some((bytes, roots)) => (ringkv_engine::space::usage::ROW_BYTES + head.key.len() + bytes, roots),
            None if !self.has(Space::Nodes) => return Ok(head.bytes as u64),
            None => match self.engine().read(self.key(Space::Keys, &head.key)).await?.cell() {
                Some(Record { body: Body::Collection { of, context, .. }, .. }) => (head.bytes, roots_of(of, context)),
                _ => return Ok(head.bytes as u64),
            },
        };
        Ok(bytes as u64 + self.weigh_trees(usage, roots.unwrap_or_default(), false).await?)
    }
}
