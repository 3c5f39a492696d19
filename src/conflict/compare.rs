//! How two replicas find what differs in one key (C3). The asker sends sums of ranges of items. The other answers for each that it has the
//! same, or with its shares, or that they are too many. Then the asker divides that range and asks again.

use super::state::{ShareCell, State};
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::record::Version;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Ranges in one question.
pub const RANGES_MAX: usize = 1024;
/// A range with more items is divided into so many.
const FAN_OUT: u64 = 64;
/// An answer lists no further range when it has so much.
const ANSWER_BYTES: usize = 256 * 1024;

const SAME: u8 = 0;
const LISTED: u8 = 1;
const TOO_MANY: u8 = 2;
const NO_ROOM: u8 = 3;

/// Appends the question about some ranges.
pub fn ask(state: &State, ranges: &[RangeInclusive<u64>], out: &mut Vec<u8>) {
    for range in ranges {
        put_varint(out, *range.start());
        put_varint(out, *range.end());
        out.extend(state.sum(range).to_le_bytes());
    }
}

/// The other replica's side.
pub fn answer(state: &State, question: &[u8]) -> Result<Vec<u8>, Malformed> {
    let (mut reader, mut out) = (Reader::new(question), Vec::new());
    for _ in 0..RANGES_MAX {
        if reader.is_empty() {
            break;
        }
        let range = reader.varint()?..=reader.varint()?;
        if state.sum(&range) == reader.u64()? {
            out.push(SAME);
        } else if out.len() > ANSWER_BYTES {
            out.push(NO_ROOM);
        } else if range.start() < range.end() && is_large(state, &range) {
            out.push(TOO_MANY);
        } else {
            out.push(LISTED);
            for cell in state.cells(&range) {
                put_bytes(&mut out, &cell.element);
                out.extend(cell.version.to_bytes());
                put_bytes(&mut out, &cell.bytes);
            }
            put_bytes(&mut out, b"");
        }
    }
    reader.end().map(|()| out)
}

fn is_large(state: &State, range: &RangeInclusive<u64>) -> bool {
    let mut bytes = 0;
    state.range(range).enumerate().any(|(before, (name, packed))| {
        bytes += packed.shares.iter().map(|(.., share)| name.bytes.len() + share.len()).sum::<usize>();
        before as u64 >= FAN_OUT || before > 0 && bytes > ANSWER_BYTES
    })
}

/// What an answer shows.
#[derive(Debug, Default)]
pub struct Differences {
    /// Shares that the asker lacks, and those that the other lacks.
    pub theirs: Vec<ShareCell>,
    pub ours: Vec<ShareCell>,
    /// Ranges to ask about next.
    pub open: Vec<RangeInclusive<u64>>,
    /// For each range, whether both had the same.
    pub same: Vec<bool>,
}

/// The asker reads the answer about these ranges.
pub fn differences(state: &State, ranges: &[RangeInclusive<u64>], answer: &[u8]) -> Result<Differences, Malformed> {
    let (mut reader, mut found) = (Reader::new(answer), Differences::default());
    for range in ranges {
        let verdict = reader.u8()?;
        found.same.push(verdict == SAME);
        match verdict {
            SAME => {}
            NO_ROOM => found.open.push(range.clone()),
            TOO_MANY => {
                let step = (range.end() - range.start()) / FAN_OUT + 1;
                found.open.extend(range.clone().step_by(step as usize).map(|first| first..=(first + step - 1).min(*range.end())));
            }
            LISTED => {
                let mut listed = BTreeMap::new();
                while let element @ [_, ..] = reader.bytes()? {
                    let (version, bytes) = (Version::from_bytes(reader.array()?), reader.bytes()?.to_vec());
                    listed.insert(element, version);
                    found.theirs.extend(Some(ShareCell { element: element.to_vec(), version, bytes }).filter(|cell| state.lacks(cell)));
                }
                let is_newer = |cell: &ShareCell| cell.version > listed.get(&cell.element[..]).copied().unwrap_or(state.floor());
                found.ours.extend(state.cells(range).filter(is_newer));
            }
            _ => return Err(Malformed("unknown answer about a range")),
        }
    }
    reader.end().map(|()| found)
}
