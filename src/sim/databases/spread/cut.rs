//! Takes a cut and reads it. The history counts it as one transaction that reads all lists, so it must be a state of that time.

use super::{Client, FILLING, JOBS, LISTS, STEADY, TROUBLES};
use crate::databases::appends::Seen;
use crate::databases::{encoded, lines, strings};
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::limits::DATABASES;
use ringkv_command::migrate::piece::Item;
use ringkv_command::migrate::rows::read_row;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(10);

/// The key of each item in the rows, with its value if it belongs to a list.
fn items_of(rows: &[u8]) -> Result<Vec<(String, Option<usize>)>, Malformed> {
    let (mut rows, mut all) = (Reader::new(rows), Vec::new());
    while !rows.is_empty() {
        let (_, row) = read_row(&mut rows)?;
        let mut items = Reader::new(row.value);
        while !items.is_empty() {
            let value =
                if let Item::ListValue(value) = Item::read(&mut items)? { String::from_utf8_lossy(value).parse().ok() } else { None };
            all.push((String::from_utf8_lossy(row.key).into_owned(), value));
        }
    }
    Ok(all)
}

impl Client {
    /// The bytes and the strings of the answer to `CUT`. Only a cluster may lose a cut, or fail to take one.
    async fn ask_cut(&self, words: &str) -> Option<(Vec<u8>, Vec<String>)> {
        let bytes = self.talk.exchange(&encoded(&lines(&[&format!("cut {words}")])), 1, Some(PATIENCE)).await?;
        let mut found = Vec::new();
        strings(&bytes, &mut 0, &mut found)?;
        if bytes[0] == b'-' {
            let is_trouble = TROUBLES.iter().chain(&["-BUSY", "-NOCUT"]).any(|code| found[0].starts_with(code));
            return self.expect(is_trouble && self.shared.is_in_cluster, || format!("cut {words} got {found:?}")).and(None);
        }
        Some((bytes, found))
    }

    pub(super) async fn audit_cut(&mut self) -> Option<()> {
        let number = self.shared.history.borrow_mut().begin(std::iter::empty());
        let (_, begun) = self.ask_cut("begin").await?;
        let (id, mut rows) = (&begun[0][1..], Vec::new());
        for part in begun[1..begun.len() - usize::from(DATABASES)].chunks(4) {
            for piece in 0.. {
                let (bytes, _) = self.ask_cut(&format!("read {id} {} {} {piece}", &part[2][1..], &part[3][1..])).await?;
                match &bytes[bytes.iter().position(|byte| *byte == b'\n')? + 1..bytes.len() - 2] {
                    [] => break,
                    more => rows.extend_from_slice(more),
                }
            }
        }
        let items = items_of(&rows).unwrap_or_default();
        let count = |is_it: &dyn Fn(&str) -> bool| items.iter().filter(|(key, _)| is_it(key)).count();
        let fillings: Vec<&str> = items.iter().filter_map(|(key, _)| Some(key.split_once(':')?.0)).collect();
        let counts = [
            count(&|key| key == "a" || key == "b"),
            count(&|key| key.starts_with('s')),
            count(&|key| key.starts_with('q')),
            fillings.len(),
        ];
        let is_whole = counts == [STEADY, STEADY, JOBS - 1, FILLING] && fillings.iter().all(|filling| *filling == fillings[0]);
        self.expect(is_whole, || format!("a cut has {counts:?} members, steady keys, jobs and keys of the fillings {fillings:?}"))?;
        let last = |list| (list, Seen::Last(items.iter().rfind(|(key, _)| *key == format!("l{list}")).and_then(|(_, value)| *value)));
        self.shared.history.borrow_mut().end(number, (0..LISTS).map(last).collect());
        self.shared.cuts.update(|cuts| cuts + 1);
        self.ask_cut(&format!("end {id}")).await.map(drop)
    }
}
