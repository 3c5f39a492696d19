//! A key as a backup keeps it: its siblings, members and fields, in pieces, without the names of replicas. Also facts about a key.

use super::commands::Done;
use super::edit::{Edit, EditError};
use super::share::Payload;
use super::siblings::beyond;
use super::state::{ITEM_BYTES, ItemName, SHARE_BYTES, Sort, WHOLE};
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{RF_MAX, SIBLINGS_MAX};
use ringkv_base::time::WallMs;
use ringkv_command::keys::scan::cursor_of;
use ringkv_wire::resp::{Answer, Args};
use std::collections::BTreeSet;

/// A piece ends when storing it takes so much.
const PIECE_BYTES: usize = 256 * 1024;
/// What a piece begins with. The first one of a key replaces what the key has.
pub const FIRST_PIECE: u8 = 1;
const LATER_PIECE: u8 = 2;
const DAMAGED: &str = "ERR this is no piece that EXPORT gave for such a namespace";

fn put_row(piece: &mut Vec<u8>, name: &ItemName, value: &[u8], deadline_ms: WallMs) {
    piece.push(name.sort as u8);
    put_bytes(piece, &name.bytes);
    put_bytes(piece, value);
    put_varint(piece, deadline_ms);
}

/// An item, its value and its deadline.
type Row<'a> = (ItemName, &'a [u8], WallMs);

/// Whether a piece is the first one, and its rows.
fn rows(piece: &[u8]) -> Result<(bool, Vec<Row<'_>>), EditError> {
    let (mut reader, mut rows) = (Reader::new(piece), Vec::new());
    let mark =
        reader.u8().ok().filter(|mark| [FIRST_PIECE, LATER_PIECE].contains(mark) && piece.len() <= 4 * PIECE_BYTES).ok_or(DAMAGED)?;
    while !reader.is_empty() {
        let mut row = || Ok::<_, Malformed>((ItemName::decode(reader.u8()?, reader.bytes()?)?, reader.bytes()?, reader.varint()?));
        rows.push(row().ok().filter(|(name, ..)| name.sort != Sort::Deadline).ok_or(DAMAGED)?);
    }
    Ok((mark == FIRST_PIECE, rows))
}

fn answer(out: &mut Answer<'_>, next: u64, piece: &[u8]) -> Done {
    out.array(2);
    out.int(next as i64);
    out.bulk_or_null(Some(piece).filter(|piece| piece.len() > 1));
    Ok(())
}

/// `EXPORT key cursor`: the next cursor, and a piece unless there is nothing.
pub(crate) fn export_types(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (cursor, deadline_ms) = (cursor_of(&args[2])?, edit.state.deadline_ms());
    let (mut piece, mut last) = (vec![if cursor == 0 { FIRST_PIECE } else { LATER_PIECE }], 0);
    for (rows, (name, packed)) in edit.state.live_from(cursor).enumerate() {
        let is_full = piece.len() + rows * (ITEM_BYTES + SHARE_BYTES + edit.writer.key.len()) > PIECE_BYTES;
        if std::mem::replace(&mut last, name.hash) != name.hash && is_full {
            return answer(out, name.hash, &piece);
        }
        put_row(&mut piece, name, &packed.item().value(edit.horizon()).unwrap_or_default(), deadline_ms);
    }
    answer(out, 0, &piece)
}

/// `IMPORT key piece`.
pub(crate) fn import_types(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (is_first, mut rows) = rows(&args[2])?;
    rows.retain(|(.., deadline_ms)| !(1..=edit.writer.now_ms).contains(deadline_ms));
    if let Some((.., deadline_ms)) = rows.first().filter(|_| is_first) {
        edit.clear_members()?;
        edit.remove(ItemName::value())?;
        edit.reset_deadline(*deadline_ms)?;
    }
    out.count(rows.len());
    rows.into_iter().try_for_each(|(name, bytes, _)| edit.set(name, Payload::Value { bytes, deadline_ms: 0 }))
}

/// As `export_types`, in one piece.
pub(crate) fn export_siblings(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut piece = vec![FIRST_PIECE];
    beyond(edit, &[]).iter().for_each(|sibling| put_row(&mut piece, &ItemName::value(), &sibling.bytes, sibling.deadline_ms));
    answer(out, 0, &piece)
}

/// As `import_types`. The siblings keep their order.
pub(crate) fn import_siblings(edit: &mut Edit<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    let mut entries = Vec::new();
    for (name, bytes, deadline_ms) in rows(&args[2])?.1 {
        let mut entry = edit.entry(Payload::Value { bytes, deadline_ms });
        entry.written_ms += entries.len() as u64;
        if name.sort != Sort::Value || entries.len() >= SIBLINGS_MAX * 2 * RF_MAX {
            return Err(DAMAGED.into());
        }
        entries.extend(Some(entry).filter(|entry| edit.horizon().shows(entry)));
    }
    out.count(entries.len());
    if entries.is_empty() { Ok(()) } else { edit.set_siblings(&entries) }
}

/// `CLOCK key`: how many replicas its version vectors name, how many cells and tombstones it has, its size, and a hash of its cells.
pub(crate) fn clock(edit: &mut Edit<'_>, _: Args<'_>, out: &mut Answer<'_>) -> Done {
    let (mut replicas, mut cells, mut tombstones, mut digest) = (BTreeSet::new(), 0, 0, 0);
    for (name, packed) in edit.state.range(&WHOLE) {
        replicas.extend(packed.item().seen().iter().map(|seen| seen.replica));
        for (replica, version, bytes) in &packed.shares {
            if bytes.is_empty() {
                tombstones += 1;
            } else {
                (cells, digest) = (cells + 1, hash64_seeded(bytes, digest ^ name.hash ^ replica ^ version.hlc()));
            }
        }
    }
    out.map(5);
    for (name, count) in [("replicas", replicas.len()), ("cells", cells), ("tombstones", tombstones), ("bytes", edit.state.bytes())] {
        out.bulk(name.as_bytes());
        out.count(count);
    }
    out.bulk(b"digest");
    out.bulk(format!("{digest:016x}").as_bytes());
    Ok(())
}
