//! Each `Memory` replays its effects into a second one, with another seed, time and layout. Both must hold the same data.

use super::{Memory, Place};
use crate::db::{CommandError, Content, Db, Done, Keyspace, New, Space, Stored, Writes};
use crate::effects::{Mode, READONLY};
use crate::migrate::dump_piece::dump_piece;
use crate::migrate::piece::Item;
use crate::strings::long_strings::Text;
use ringkv_base::codec::Reader;
use ringkv_base::prng::Prng;
use ringkv_feed::change::{changes_of, check_row};
use ringkv_wire::reply::{self, Reply};
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::collections::{BTreeMap, BTreeSet};

const LATER_MS: u64 = 1 << 40;
/// A longer string is compared by its stored pieces.
const JOINED_BYTES_MAX: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Mirror {
    pub memory: Option<Box<Memory>>,
    /// A test has written without a command.
    pub is_off: bool,
    /// Of the last commit.
    pub row: Vec<u8>,
    commits: usize,
    /// The keys that either side has written since the last comparison.
    written: BTreeSet<Vec<u8>>,
}

impl Memory {
    /// Call it after `store`.
    pub(super) fn replay(&mut self, writes: &Writes) {
        let keys_of = |writes: &Writes| Vec::from_iter(writes.rows().iter().filter(|it| it.space == Space::Keys).map(|it| it.key.clone()));
        let mirror = &mut self.mirror;
        mirror.is_off |= writes.recorded().is_none() && !writes.is_empty();
        mirror.row = writes.recorded().map(|recorded| recorded.row.clone()).unwrap_or_default();
        if mirror.is_off || writes.is_empty() && mirror.row.is_empty() {
            return;
        }
        check_row(&mirror.row).unwrap();
        let memory = mirror.memory.get_or_insert_with(|| {
            let mirror = Mirror { is_off: true, ..Mirror::default() };
            Box::new(Memory { is_warm: true, ids: 1, passed_ms: LATER_MS, keeps_heads: !self.keeps_heads, mirror, ..Memory::default() })
        });
        memory.is_plain = self.is_plain;
        let written = memory.run_as(Some(Mode::Refuses(READONLY)), 77, |db| replay_row(db, &mirror.row).map(|()| keys_of(db.writes)));
        let written = written.unwrap_or_else(|error| panic!("{error:?}: {:.500}", shown(&mirror.row)));
        mirror.written.extend(written.into_iter().chain(keys_of(writes)));
        mirror.commits += 1;
        // Large collections take long to compare.
        if self.rows.len() < 32 && mirror.commits < 256 || mirror.commits.is_power_of_two() {
            self.check_mirror();
        }
    }

    pub(super) fn check_mirror(&mut self) {
        let Some(memory) = self.mirror.memory.as_ref().filter(|_| !self.mirror.is_off) else { return };
        for key in std::mem::take(&mut self.mirror.written) {
            let [here, there] = [&self.rows, &memory.rows].map(|rows| {
                value_of(&mut Db::new(&mut Rows(rows), &mut Writes::new(false, 0), &mut Prng::new(0), 1_000 + self.passed_ms), &key)
                    .unwrap()
            });
            assert!(here == there, "{} differs after {:.500}", key.escape_ascii(), shown(&self.mirror.row));
        }
    }
}

pub(super) fn replay_row(db: &mut Db<'_>, row: &[u8]) -> Done {
    let mut effects = changes_of(row).flat_map(|change| change.effects());
    effects.try_for_each(|effect| db.replay(effect.now_ms, effect.keys(), OwnedArgs::from_iter(effect.words()).args(), &mut Vec::new()))
}

/// The words of a row, with `; ` between effects and ` | ` between changes.
pub(super) fn shown(row: &[u8]) -> String {
    let changes = changes_of(row).map(|change| {
        let effects = change.effects().map(|effect| Vec::from_iter(effect.words().map(|word| word.escape_ascii().to_string())).join(" "));
        Vec::from_iter(effects).join("; ")
    });
    Vec::from_iter(changes).join(" | ")
}

/// The deadline and the items of a key, whatever its layout.
fn value_of(db: &mut Db<'_>, key: &[u8]) -> Result<(Option<u64>, Vec<Vec<u8>>), CommandError> {
    let (deadline_ms, mut items, mut cursor) = (db.deadline(key)?, Vec::new(), b"0".to_vec());
    if Text::or_empty(db, key).is_ok_and(|text| text.len <= JOINED_BYTES_MAX) {
        return Ok((deadline_ms, Vec::from_iter(db.string(key)?.map(|(value, _)| value))));
    }
    while items.is_empty() || cursor != b"0" {
        let (args, mut out) = (OwnedArgs::from_iter([&b"dump-piece"[..], key, &cursor, b"1000000"]), Vec::new());
        dump_piece(db, args.args(), &mut Answer { out: &mut out, is_resp3: false })?;
        let Ok(Reply::Array(parts)) = reply::read(&mut &out[..], usize::MAX) else { panic!("no piece") };
        let mut texts = parts.into_iter().filter_map(|part| if let Reply::Bulk(text) = part { Some(text) } else { None });
        cursor = texts.next().unwrap();
        let piece = Vec::from_iter(texts).concat();
        let mut reader = Reader::new(&piece);
        while !reader.is_empty() {
            let item = Item::read(&mut reader).unwrap();
            let mut bytes = if matches!(item, Item::ListValue(_)) { items.len().to_be_bytes().to_vec() } else { Vec::new() };
            item.put(&mut bytes);
            items.push(bytes);
        }
    }
    items.sort();
    Ok((deadline_ms, items))
}

/// Reads a `Memory` without counting.
struct Rows<'a>(&'a BTreeMap<Place, (New, u64)>);

impl Keyspace for Rows<'_> {
    fn look(&mut self, space: Space, key: &[u8], show: &mut dyn FnMut(Option<Stored<'_>>)) -> Done {
        show(self.0.get(&(space as u8, key.to_vec())).map(stored));
        Ok(())
    }

    fn new_id(&mut self) -> u64 {
        unreachable!("it only reads")
    }

    fn has_nodes(&self) -> bool {
        true
    }

    fn has_times(&self) -> bool {
        true
    }
}

pub(super) fn stored((new, deadline_ms): &(New, u64)) -> Stored<'_> {
    match new {
        New::String(bytes) => Stored { content: Content::String(bytes), deadline_ms: *deadline_ms },
        New::Collection(of, bytes) => Stored { content: Content::Collection { of: *of, bytes }, deadline_ms: *deadline_ms },
        New::Absent | New::Deadline | New::Parts => unreachable!("never stored"),
    }
}
