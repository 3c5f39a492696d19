//! Namespaces with a conflict policy in a backup: all siblings, members and fields of each key, in pieces that `EXPORT` gives.

use super::calls::{Home, Outcome, ask, data, is_transient, run};
use super::file::{Row, Writer};
use super::{Job, TOGETHER_MAX, cannot_write, say};
use ringkv_client::{Client, ClientError, Data};
use ringkv_conflict::export::FIRST_PIECE;
use std::collections::BTreeSet;

/// Keys that are read together. Each answer may have some hundred KiB.
const READ_TOGETHER: usize = 64;

pub(super) fn save(job: &mut Job<'_>, client: &mut Client, name: &str, keys: &[Vec<u8>], writer: &mut Writer<'_>) -> Result<(), String> {
    let home = Home::Namespace(name.to_owned());
    for some in keys.chunks(READ_TOGETHER) {
        let calls: Vec<_> = some.iter().map(|key| home.call(&[b"export", key, b"0"])).collect();
        for (key, first) in some.iter().zip(run(client, &calls, data)?) {
            match save_key(client, &home, key, first, writer)? {
                Ok(is_there) => job.tally.keys += u64::from(is_there),
                Err(error) if is_transient(&error) => return Err(format!("{}: {}", home.name(key), say(error))),
                Err(error) => job.leave_out(&home.name(key), say(error)),
            }
        }
    }
    Ok(())
}

/// Writes the pieces of a key, beginning with the answer to its first `EXPORT`. False: the key is gone.
fn save_key(client: &mut Client, home: &Home, key: &[u8], mut answer: Outcome, writer: &mut Writer<'_>) -> Result<Outcome<bool>, String> {
    let mut is_there = false;
    loop {
        let parts = match answer {
            Ok(Data::Array(parts)) => parts,
            Ok(_) => Vec::new(),
            Err(error) => return Ok(Err(error)),
        };
        let [Data::Number(next), piece] = &parts[..] else { return Ok(Err(ClientError::Protocol("it is no answer to EXPORT"))) };
        if let Data::Bytes(value) = piece {
            writer.key(Row { key, value, deadline_ms: 0 }).map_err(cannot_write)?;
            is_there = true;
        }
        if *next == 0 {
            return Ok(Ok(is_there));
        }
        answer = ask(client, home, &[b"export", key, next.to_string().as_bytes()])?;
    }
}

/// Puts keys back into one namespace.
pub(super) struct Importer {
    client: Client,
    home: Home,
    /// Keys of the current record that have failed or expired, so that their other pieces are skipped.
    skipped: BTreeSet<Vec<u8>>,
}

impl Importer {
    pub(super) fn new(client: Client, home: Home) -> Importer {
        Importer { client, home, skipped: BTreeSet::new() }
    }

    pub(super) fn add(&mut self, job: &mut Job<'_>, rows: &[Row<'_>]) -> Result<(), String> {
        // A first piece empties its key, so the others follow when it is done.
        let (first, later): (Vec<&Row<'_>>, Vec<_>) = rows.iter().partition(|row| row.value.first() == Some(&FIRST_PIECE));
        for some in first.chunks(TOGETHER_MAX) {
            let calls: Vec<_> = some.iter().map(|row| self.home.call(&[b"import", row.key, row.value])).collect();
            for (row, outcome) in some.iter().zip(run(&mut self.client, &calls, data)?) {
                match outcome {
                    Ok(Data::Number(0)) => job.tally.expired += 1,
                    Ok(_) => {
                        job.tally.keys += 1;
                        continue;
                    }
                    Err(error) => job.fail_quorum_key(&self.home.name(row.key), say(error)),
                }
                self.skipped.insert(row.key.to_vec());
            }
        }
        for row in later {
            if !self.skipped.contains(row.key)
                && let Err(error) = ask(&mut self.client, &self.home, &[b"import", row.key, row.value])?
            {
                job.fail_quorum_key(&format!("a part of {}", self.home.name(row.key)), say(error));
                job.tally.keys = job.tally.keys.saturating_sub(1);
                self.skipped.insert(row.key.to_vec());
            }
        }
        // Only the last key can have more pieces in the next record.
        self.skipped.retain(|key| rows.last().is_some_and(|row| row.key == key));
        Ok(())
    }
}
