//! SCAN and its kin: a part at a time, and where to go on.
//!
//! A cursor is a hash value, not an index, so a scan returns every element that exists throughout.

use crate::db::{CommandError, Db, Done, SYNTAX};
use crate::keys::glob::{self, fits};
use crate::keys::whole::type_word;
use crate::storage::collection::Members;
use crate::storage::tree::OwnedItem;
use crate::strings::integer;
use ringkv_base::record::CollectionType;
use ringkv_wire::resp::{Answer, Args};

const COUNT_DEFAULT: u64 = 10;
/// Elements that are copied at a time.
pub(crate) const PAGE_ELEMENTS: u64 = 64;
/// The same for keys, which have up to 32 KiB.
pub const PAGE_KEYS: usize = 512;
/// One SCAN ends after so many keys, or when it has found so many bytes, whatever its COUNT says.
const SCANNED_MAX: u64 = 100_000;
pub const SCANNED_BYTES_MAX: usize = 16 << 20;

/// What follows the cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanOptions {
    pub cursor: u64,
    pub count: u64,
    pub(crate) pattern: Option<Vec<u8>>,
    /// Only of keys: their type, in small letters.
    pub of_type: Option<Vec<u8>>,
    /// Only of hashes and sorted sets: no values or scores.
    pub only_fields: bool,
}

impl ScanOptions {
    /// `cursor_at`: the cursor's place among the arguments; 1 for SCAN itself.
    ///
    /// # Errors
    /// In the words of Redis.
    pub fn parse(args: Args<'_>, cursor_at: usize) -> Result<ScanOptions, CommandError> {
        let cursor = cursor_of(&args[cursor_at])?;
        let mut options = ScanOptions { cursor, count: COUNT_DEFAULT, pattern: None, of_type: None, only_fields: false };
        let mut at = cursor_at + 1;
        while at < args.len() {
            if args.is(0, "hscan") && args.is(at, "novalues") || args.is(0, "zscan") && args.is(at, "noscores") {
                options.only_fields = true;
                at += 1;
                continue;
            }
            let Some(value) = args.get(at + 1) else { return Err(SYNTAX.into()) };
            if args.is(at, "count") {
                options.count = u64::try_from(integer(value)?).ok().filter(|count| *count > 0).ok_or(SYNTAX)?;
            } else if args.is(at, "match") {
                glob::check(value)?;
                options.pattern = Some(value.to_vec()).filter(|pattern| pattern != b"*");
            } else if cursor_at == 1 && args.is(at, "type") {
                options.of_type = Some(value.to_ascii_lowercase());
            } else {
                return Err(SYNTAX.into());
            }
            at += 2;
        }
        Ok(options)
    }

    /// For the members of a key; where there are none, only the cursor is looked at.
    ///
    /// # Errors
    /// As `parse`.
    pub(crate) fn of_collection(args: Args<'_>, is_empty: bool) -> Result<ScanOptions, CommandError> {
        ScanOptions::parse(if is_empty { args.first(3) } else { args }, 2)
    }

    /// How many keys each page has that a SCAN reads.
    pub fn key_pages(&self) -> impl Iterator<Item = usize> + use<> {
        let count = self.count.min(SCANNED_MAX) as usize;
        (0..count).step_by(PAGE_KEYS).map(move |at| (count - at).min(PAGE_KEYS))
    }

    /// `collection`: none for a string.
    pub fn wants_type(&self, collection: Option<CollectionType>) -> bool {
        self.of_type.as_ref().is_none_or(|wanted| wanted.eq_ignore_ascii_case(type_word(collection).as_bytes()))
    }

    pub fn wants(&self, name: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| fits(pattern, name))
    }

    /// The same, and the match is paid from the command's slice.
    ///
    /// # Errors
    /// As `Db::work`.
    pub(crate) fn matches(&self, db: &mut Db<'_>, name: &[u8]) -> Result<bool, CommandError> {
        self.pattern.as_ref().map_or(Ok(true), |pattern| glob::matches(db, pattern, name))
    }

    /// Answers a scan of a collection. `read` gets a cursor and a count, adds about so many elements to a page, and gives the next cursor.
    ///
    /// # Errors
    /// Of `read`; the answer is too large.
    pub(crate) fn answer_pages(
        &self,
        db: &mut Db<'_>,
        with_values: bool,
        out: &mut Answer<'_>,
        mut read: impl FnMut(&mut Db<'_>, u64, u64, &mut Vec<OwnedItem>) -> Result<u64, CommandError>,
    ) -> Done {
        let (mut items, mut page, mut quota) = (Vec::new(), Vec::new(), db.quota());
        let mut part = Answer { out: &mut items, is_resp3: out.is_resp3 };
        let (mut cursor, mut left, mut found) = (self.cursor, self.count, 0);
        while left > 0 && part.out.len() < SCANNED_BYTES_MAX {
            cursor = read(db, cursor, left.min(PAGE_ELEMENTS), &mut page)?;
            left = if cursor == 0 { 0 } else { left.saturating_sub(page.len().max(1) as u64) };
            for (name, value) in page.drain(..) {
                if self.matches(db, &name)? {
                    for word in std::iter::once(name).chain(with_values.then_some(value)) {
                        quota.answer(word.len())?;
                        part.bulk(&word);
                        found += 1;
                    }
                }
            }
        }
        answer(out, cursor, found, &items);
        Ok(())
    }
}

/// Where a scan is to go on.
///
/// # Errors
/// It is no number.
pub fn cursor_of(text: &[u8]) -> Result<u64, CommandError> {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or_else(|| "ERR invalid cursor".into())
}

/// The answer to a scan: where to go on, and what was found.
pub fn answer(out: &mut Answer<'_>, next: u64, found: usize, items: &[u8]) {
    out.array(2);
    out.bulk(next.to_string().as_bytes());
    out.array(found);
    out.out.extend_from_slice(items);
}

/// HSCAN, with values, and SSCAN.
pub(crate) fn scan_members(db: &mut Db<'_>, members: &Members, args: Args<'_>, out: &mut Answer<'_>, with_values: bool) -> Done {
    let options = ScanOptions::of_collection(args, members.is_empty())?;
    options.answer_pages(db, with_values && !options.only_fields, out, |db, from, count, page| {
        members.scan(db, from, count, &mut |first, second| page.push((first.to_vec(), second.to_vec())))
    })
}
