//! Reads a file as an import does, without a node. Fuzzers and tests call it.

use super::deadlines::Deadlines;
use super::input::{Fault, Input};
use super::json::{self, Dialect};
use super::rewrite::Rewriter;
use super::snapshot::{Record, Snapshot, is_snapshot};
use ringkv_base::limits::REDIS_REQUEST_BYTES_MAX;
use ringkv_command::table;
use ringkv_wire::resp::OwnedArgs;

/// Reads an RDB file, an AOF, or both one after the other. Returns the number of keys and commands.
///
/// # Errors
/// What an import would say of the file.
pub fn file(bytes: &[u8]) -> Result<u64, String> {
    read(&mut Input::new(bytes), is_snapshot(bytes)).map_err(|fault| fault.to_string())
}

fn read(input: &mut Input<&[u8]>, has_snapshot: bool) -> Result<u64, Fault> {
    let mut count = 0;
    if has_snapshot {
        let mut snapshot = Snapshot::open(input)?;
        loop {
            match snapshot.next()? {
                Record::Key(key) => _ = snapshot.value(&key, &mut |_| Ok(()))?,
                Record::End => break,
                _ => continue,
            }
            count += 1;
        }
    }
    let (mut words, mut deadlines) = (OwnedArgs::default(), Deadlines::new());
    while input.fill().map_err(Fault::Read)? {
        let offset = input.offset();
        let fits = input.command(&mut words, REDIS_REQUEST_BYTES_MAX).map_err(|error| input.fault(error, offset))?;
        if let Some(row) = words.args().get(0).and_then(table::find).filter(|row| fits && row.takes(words.len())) {
            Rewriter { deadlines: &mut deadlines, database: 0, now_ms: 1 << 40 }.rewrite(row.name, words.args());
            json::replay(Dialect::Unknown, row.name, words.args());
            count += 1;
        }
    }
    Ok(count)
}
