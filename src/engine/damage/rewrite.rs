//! Writes a damaged table anew from its sound blocks. Filter, index, key blocks and deadlines follow from the entries, so damage in those
//! costs no key.

use super::lost::{LostRange, position_below, position_of};
use crate::format::block::{BlockCursor, BlockView};
use crate::format::manifest::{Edit, TableRecord};
use crate::format::table::{Bounds, Header};
use crate::format::{is_chunked, parse_place};
use crate::lsm::levels::TableRef;
use crate::lsm::tables::{Memory, NewTable, Output, Tables, cache_id, or_full, prefix_of};
use crate::offline::pieces::{Piece, TablePieces};
use crate::store::repair::TokenRange;
use crate::table::{Cause, Table, breathe};
use crate::{Engine, EngineError};
use ringkv_base::record::{Kind, NAMESPACE_SYSTEM, NamespaceId, Version};
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};
use std::rc::Rc;

/// A core stops when so many rewrites in a row meet new damage. Then its disk or its memory is failing.
const FAILURES_MAX: u32 = 5;
/// Beyond so many lost ranges, each further one takes its whole vnode.
const RANGES_MAX: usize = 4096;
/// So many lost namespaces fit into one edit of the manifest.
const NAMESPACES_MAX: u32 = 1 << 14;
/// And so many lost vnodes of namespaces.
const PAIRS_MAX: usize = 1 << 17;

/// The bad blocks of a table.
#[derive(Default)]
struct Holes {
    offsets: BTreeSet<u64>,
    /// The places that they may have had, in order.
    places: Vec<Range<Vec<u8>>>,
}

impl Holes {
    /// Reads all blocks. So a block counts as bad only if it fails again.
    async fn find(table: &TableRef<Table>) -> Result<Holes, EngineError> {
        let (mut holes, mut from, open) = (Holes::default(), table.start().to_vec(), &table.table);
        let mut iter = open.iter(&from, None).because(Cause::Mend);
        loop {
            let (offset, error) = match iter.advance().await {
                Ok(true) => {
                    breathe(&open.io).await;
                    continue;
                }
                Ok(false) => return Ok(holes),
                Err(error @ EngineError::Corrupt { offset, .. }) => (offset, error),
                Err(error) => return Err(error),
            };
            let Some(block) = open.index.block_at(offset).ok().flatten().filter(|block| holes.offsets.insert(block.offset)) else {
                return Err(error);
            };
            let separator = |number| open.index.separator(number).map_err(|what| open.corrupt(open.footer.index, what));
            let start = separator(block.number)?.unwrap_or_default().max(from);
            from = separator(block.number + 1)?.unwrap_or_else(|| [&table.record.last[..], &[0]].concat());
            let start = holes.places.pop_if(|before| before.end == start).map_or(start, |before| before.start);
            holes.places.push(start..from.clone());
            iter = open.iter(&from, None).because(Cause::Mend);
        }
    }

    /// The same for a table that does not open. Without its index, all behind the first bad block is one hole.
    async fn find_among(pieces: &TablePieces, record: &TableRecord, salt: u64) -> Holes {
        let (mut holes, mut walk, mut is_open) = (Holes::default(), pieces.blocks(salt), false);
        let mut from = (&record.first).max(&record.from).clone();
        while let Some(piece) = walk.next().await {
            let block = match piece {
                Piece::Block(block) => block,
                Piece::Lost { offset, .. } => {
                    holes.offsets.insert(offset);
                    is_open = true;
                    continue;
                }
            };
            if std::mem::take(&mut is_open) && from < block.first {
                holes.places.push(from.clone()..block.first);
            }
            if block.last == record.last {
                return holes;
            }
            from = from.max([&block.last[..], &[0]].concat());
        }
        holes.places.push(from..[&record.last[..], &[0]].concat());
        holes
    }

    /// All namespaces that the holes may touch. None: they are too many.
    fn namespaces(&self) -> Option<RangeInclusive<NamespaceId>> {
        let ((first, _), (last, _)) = (position_of(&self.places.first()?.start), position_below(&self.places.last()?.end));
        (last.saturating_sub(first) < NAMESPACES_MAX).then_some(first..=last)
    }

    /// Whether this is a piece of a large string that a hole cuts through. It is of no use, and would hide an older, whole string.
    fn cuts(&self, place: &[u8], cell: &[u8]) -> bool {
        let is_inside = |edge: &Vec<u8>| edge.len() > prefix_of(place).len() && edge.starts_with(prefix_of(place));
        (is_chunked(cell) || parse_place(place).is_ok_and(|place| place.kind == Kind::Chunk))
            && self.places.iter().any(|hole| is_inside(&hole.start) || is_inside(&hole.end))
    }
}

/// The edits that put new tables in the place of an old one.
fn replacing(old: &TableRecord, new: &[NewTable]) -> Vec<Edit> {
    let added = new.iter().map(|new| Edit::AddTable(TableRecord { parts: old.parts.clone(), ..new.record.clone() }));
    added.chain([Edit::RemoveTable(old.id)]).collect()
}

/// Adds an entry. A table is cut only if it grows beyond the usual size, as it may without its compression.
async fn add(tables: &Tables, output: &mut Output<'_>, place: &[u8], cell: &[u8]) -> Result<(), EngineError> {
    if output.is_above(2 * tables.config.table_bytes) {
        output.finish().await?;
    }
    output.add(place, cell).await?;
    output.set_small_writes(true);
    breathe(&tables.io).await;
    Ok(())
}

impl Tables {
    /// A table of the tree in which a reader has met damage.
    pub(crate) fn damaged(&self) -> Option<Rc<TableRef<Table>>> {
        let is_likely = self.config.care.is_some() && self.stats().has_met_damage.get();
        is_likely.then(|| self.tree().tables().find(|table| table.table.damage.get().is_some()).cloned()).flatten()
    }

    async fn copy_sound_blocks(&self, table: &TableRef<Table>, holes: &Holes, output: &mut Output<'_>) -> Result<(), EngineError> {
        let mut iter = table.table.iter(table.start(), None).because(Cause::Mend).without_blocks(holes.offsets.clone());
        while iter.advance().await? {
            if !holes.cuts(iter.place(), iter.cell()) {
                add(self, output, iter.place(), iter.cell()).await?;
            }
        }
        output.finish().await
    }
}

impl Tables {
    /// The ranges that this core loses with some blocks of a table. `held` are its vnodes that the table has, or may have.
    fn lost_with(&self, record: &TableRecord, holes: &Holes, held: impl Iterator<Item = Bounds>) -> Vec<LostRange> {
        let (state, mut lost) = (self.manifest().state(), Vec::new());
        for Bounds { namespace, vnode, greatest: newest, .. } in held {
            if record.start_of(vnode).is_none() || record.seqs.1 < state.vnodes.get(namespace, vnode).drop_seq {
                continue;
            }
            let whole = TokenRange::of_vnode(namespace, vnode, self.config.vnodes);
            let before = holes.places.partition_point(|hole| position_below(&hole.end) < (namespace, whole.first));
            for hole in holes.places[before..].iter().take_while(|hole| position_of(&hole.start) <= (namespace, whole.last)) {
                if state.lost.iter().len() + lost.len() >= RANGES_MAX {
                    lost.push(LostRange { tokens: whole, newest });
                    break;
                }
                let (_, first) = position_of(&hole.start).max((namespace, whole.first));
                let (_, last) = position_below(&hole.end).min((namespace, whole.last));
                lost.extend((first <= last).then_some(LostRange { tokens: TokenRange { namespace, first, last }, newest }));
            }
        }
        lost
    }

    /// The same for a table that no longer says which vnodes and versions it has. None: no other node could bring the ranges back.
    fn lost_by_manifest(&self, record: &TableRecord, holes: &Holes) -> Option<Vec<LostRange>> {
        let namespaces = holes.namespaces()?;
        if self.config.is_replica {
            let whole = |namespace| LostRange { tokens: TokenRange { namespace, first: 0, last: u64::MAX }, newest: Version::MAX };
            return Some(namespaces.map(whole).collect());
        }
        let vnodes = self.config.replicated_vnodes.as_ref().filter(|vnodes| vnodes.len() * namespaces.clone().count() <= PAIRS_MAX)?;
        let of = |namespace| vnodes.iter().map(move |&vnode| Bounds { namespace, vnode, least: Version::ZERO, greatest: Version::MAX });
        Some(self.lost_with(record, holes, namespaces.flat_map(of)))
    }
}

impl Engine {
    /// Replaces a damaged table. Only the merge loop calls this, so no merge has the table open. Returns false if it must be tried again.
    ///
    /// # Errors
    /// The core must stop.
    pub(crate) async fn rewrite(&self, table: Rc<TableRef<Table>>) -> Result<bool, EngineError> {
        let (core, failures) = (&self.core, &self.core.damage.failures);
        core.publish_damage();
        match core.noted(self.try_rewrite(&table).await.map_err(or_full)) {
            Ok(()) => failures.set(0),
            Err(EngineError::DiskFull | EngineError::Overloaded) => return Ok(false),
            Err(EngineError::Corrupt { .. }) if failures.replace(failures.get() + 1) < FAILURES_MAX => return Ok(false),
            Err(error) => return Err(error),
        }
        drop(table);
        core.publish_damage();
        core.tables.stats().damage_changed.raise();
        core.tables.reap().await.map(|()| true)
    }

    async fn try_rewrite(&self, table: &TableRef<Table>) -> Result<(), EngineError> {
        let (core, tables, record) = (&self.core, &self.core.tables, &table.record);
        let holes = Holes::find(table).await?;
        let lost = || tables.lost_with(record, &holes, table.table.properties().bounds.iter().filter(|bounds| core.owns(bounds.vnode)));
        let is_of_notes = |lost: &LostRange| lost.tokens.namespace == NAMESPACE_SYSTEM;
        let has_notes = lost().iter().any(is_of_notes) && self.store_notes().await?;
        let mut output = tables.output((record.level, record.run), record.seqs, record.entries);
        let copied = tables.copy_sound_blocks(table, &holes, &mut output).await;
        let _turn = tables.expiry().turn().await;
        // All its vnodes may have been made void meanwhile.
        if copied.is_err() || !tables.manifest().state().tables.contains_key(&record.id) {
            output.abandon().await;
            return copied;
        }
        let (new, mut lost) = (output.take(), lost());
        lost.retain(|lost| !(has_notes && is_of_notes(lost)));
        tables.stats().note_written(Cause::Mend, new.iter().map(|new| new.record.bytes).sum());
        let edits = replacing(record, &new).into_iter().chain(lost.iter().copied().map(Edit::Lost)).collect();
        tables.adopt(edits, new, tables.expiry().counted_ms_of([record.id].iter())).await?;
        if !lost.is_empty() {
            // A cached head would outlive the chunks that it names.
            core.cells.clear();
        }
        core.damage.losses.update(|losses| losses + u64::from(!lost.is_empty()));
        report(tables, table.table.damage.get().map_or("", String::as_str), &lost);
        Ok(())
    }
}

fn report(tables: &Tables, why: &str, lost: &[LostRange]) {
    let Some(care) = &tables.config.care else { return };
    care.book().damaged_tables += 1;
    care.say(match lost {
        [] => format!("damage in {why}; the table is rewritten, and no key is affected"),
        [only] => format!("damage in {why}; this node has lost its copy of {only}"),
        [first, more @ ..] => format!("damage in {why}; this node has lost its copy of {first}, and of {} more ranges", more.len()),
    });
}

/// At a start: replaces a table that does not open because of `why`. The next start removes the old file, which other cores may share.
///
/// # Errors
/// `why` if a block is bad, and so are the index, which finds the others, or the properties, which name its vnodes. A node
/// of a cluster goes on even then. Of the disk.
pub(crate) async fn rebuild(tables: &Tables, record: &TableRecord, why: EngineError) -> Result<Vec<NewTable>, EngineError> {
    let salt = Header::new(tables.manifest().identity(), cache_id(record.id)).salt;
    let Ok(pieces) = TablePieces::read(&tables.io, &tables.config.dir.join(record.id.file_name()), Some(salt)).await else {
        return Err(why);
    };
    let holes = Holes::find_among(&pieces, record, salt).await;
    let lost = match &pieces.properties {
        _ if holes.places.is_empty() => Vec::new(),
        Ok(properties) if pieces.index.is_ok() && pieces.salt(None) == Some(salt) => {
            tables.lost_with(record, &holes, properties.bounds.iter())
        }
        _ => match tables.lost_by_manifest(record, &holes) {
            Some(lost) => lost,
            None => return Err(why),
        },
    };
    // The node's own records have no other copy.
    if !tables.config.is_replica && lost.iter().any(|lost| lost.tokens.namespace == NAMESPACE_SYSTEM) {
        return Err(why);
    }
    let mut output = tables.output((record.level, record.run), record.seqs, record.entries);
    if !matches!(copy_pieces(tables, (&pieces, record, salt), &holes, &mut output).await, Ok(true)) {
        output.abandon().await;
        return Err(why);
    }
    let new = output.take();
    tables.manifest().commit(replacing(record, &new).into_iter().chain(lost.iter().copied().map(Edit::Lost)).collect(), |_| ()).await?;
    report(tables, &why.to_string(), &lost);
    Ok(new)
}

/// Returns whether this second reading has met the same bad blocks.
async fn copy_pieces(
    tables: &Tables,
    (pieces, record, salt): (&TablePieces, &TableRecord, u64),
    holes: &Holes,
    output: &mut Output<'_>,
) -> Result<bool, EngineError> {
    let (start, mut walk, mut bad) = ((&record.first).max(&record.from), pieces.blocks(salt), BTreeSet::new());
    while let Some(piece) = walk.next().await {
        let block = match piece {
            Piece::Block(block) => block,
            Piece::Lost { offset, .. } => {
                bad.insert(offset);
                continue;
            }
        };
        let corrupt = |what| EngineError::corrupt(&pieces.name, block.offset, what);
        let (view, mut cursor) = (BlockView::new(&block.content).map_err(corrupt)?, BlockCursor::default());
        while let Some(cell) = cursor.advance(&view).map_err(corrupt)? {
            if cursor.place >= *start && !holes.cuts(&cursor.place, &block.content[cell.clone()]) {
                add(tables, output, &cursor.place, &block.content[cell]).await?;
            }
        }
        if block.last == record.last {
            break;
        }
    }
    output.finish().await.map(|()| bad == holes.offsets)
}
