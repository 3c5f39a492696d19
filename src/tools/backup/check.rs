//! `ringkv verify` of a backup: reads every record and every piece, without a cluster.

use super::cells::Counter;
use super::file::{Opened, Part, Record};
use super::restore::damaged;
use super::show;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_command::migrate::piece::Item;
use ringkv_conflict::export::FIRST_PIECE;
use std::io::Read;

/// The names of the strict namespaces in a file, or of the others.
pub fn namespaces_of(from: &mut dyn Read, is_strict: bool) -> Result<Vec<String>, String> {
    let (mut file, mut names, mut strict) = (Opened::new(from)?, Vec::new(), None);
    loop {
        match file.read()? {
            Record::Policy { policy, .. } => strict = policy.is_strict().then_some(policy.namespace),
            Record::Namespace { name, .. } if (strict.as_ref() == Some(&name)) == is_strict => names.push(name),
            Record::End { .. } => return Ok(names),
            _ => {}
        }
    }
}

/// Returns a line for each namespace and database.
///
/// # Errors
/// A sentence that says what is wrong with the file.
pub fn check(from: &mut dyn Read) -> Result<Vec<String>, String> {
    let (mut file, mut places) = (Opened::new(from)?, Vec::<(String, u64)>::new());
    let (mut rows_read, mut merging, mut is_merging) = (0, None, false);
    let mut counter = Counter::default();
    loop {
        let mut keys = 0;
        match file.read()? {
            Record::Policy { policy, .. } => merging = (!policy.is_strict()).then_some(policy.namespace),
            Record::Namespace { name, .. } => {
                (is_merging, counter) = (merging.as_ref() == Some(&name), Counter::default());
                places.push((format!("namespace {}", show(name.as_bytes())), 0));
            }
            Record::Database { number } => {
                is_merging = false;
                places.push((format!("database {number}"), 0));
            }
            Record::Rules(rules) => {
                places.last_mut().into_iter().for_each(|(name, _)| *name += &format!(", spread by {} rules", rules.len()))
            }
            Record::Keys(record) => {
                for row in record.rows().map_err(damaged)? {
                    rows_read += 1;
                    keys += u64::from(!is_merging || row.value.first() == Some(&FIRST_PIECE));
                }
            }
            Record::Pieces(record) => {
                for (part, row) in record.rows().map_err(damaged)? {
                    let mut items = Reader::new(row.value);
                    while !items.is_empty() {
                        Item::read(&mut items).map_err(damaged)?;
                    }
                    rows_read += 1;
                    keys += u64::from(matches!(part, Part::Whole | Part::Last));
                }
            }
            Record::Cells(record) => keys = record.cells().map_err(damaged)?.iter().map(|cell| counter.count(cell)).sum(),
            Record::End { rows } if rows == rows_read => {
                return Ok(places.iter().map(|(name, keys)| format!("{name}: {keys} keys")).collect());
            }
            Record::End { .. } => return Err(damaged(Malformed("keys are missing"))),
            Record::MergeFunction { .. }
            | Record::PortChoice(_)
            | Record::TtlCoversAll(_)
            | Record::MaxSizes(_)
            | Record::Libraries(_)
            | Record::Users(_)
            | Record::Settings(_) => {}
        }
        if keys > 0 {
            places.last_mut().ok_or_else(|| damaged(Malformed("keys of no namespace")))?.1 += keys;
        }
    }
}
