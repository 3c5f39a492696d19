//! Namespaces with a conflict policy in a backup: all siblings, members and fields of each key, in pieces.

use super::file::{Row, Writer};
use super::{TOGETHER_MAX, cannot_write, say};
use crate::client::{Answer, Client, ClientError, Data, NamespaceOptions, PolicyInfo};
use crate::conflict::export::FIRST_PIECE;
use crate::wire::command::Command;

/// Keys that are read together. Each answer may have some hundred KiB.
const READ_TOGETHER: usize = 64;

fn call<'a>(words: [&'a [u8]; 3]) -> Command<'a> {
    Command::NamespaceCall { words: words.to_vec().into() }
}

/// Runs calls that can be repeated, together; one that fails once more by itself.
fn run(client: &mut Client, calls: &[[&[u8]; 3]]) -> Result<Vec<Data>, String> {
    let mut pipeline = client.pipeline();
    calls.iter().for_each(|words| _ = pipeline.add(call(*words)));
    let outcomes = pipeline.run().into_iter().zip(calls).map(|(outcome, words)| {
        let answer = outcome.or_else(|_| client.command(call(*words)));
        let data = answer.and_then(|answer| if let Answer::Called(called) = answer { called.data() } else { Ok(Data::Null) });
        data.map_err(|why| format!("{}: {why}", words[1].escape_ascii()))
    });
    outcomes.collect()
}

/// Writes the policy that goes before a namespace.
pub(super) fn save_policy(client: &mut Client, policy: &PolicyInfo, writer: &mut Writer<'_>) -> Result<(), String> {
    let (functions, name) = (client.merge_functions().map_err(say)?, policy.policy.strip_prefix("merge:").unwrap_or_default());
    let lua = functions.into_iter().find(|(stored, _)| stored == name.as_bytes()).map(|(_, lua)| lua).unwrap_or_default();
    writer.policy(policy, &lua).map_err(cannot_write)
}

/// Gives how many rows it wrote beyond one for each key.
pub(super) fn save(client: &mut Client, keys: &[Vec<u8>], writer: &mut Writer<'_>) -> Result<u64, String> {
    let mut later_pieces = 0;
    for some in keys.chunks(READ_TOGETHER) {
        let first = run(client, &some.iter().map(|key| [b"export", &key[..], b"0"]).collect::<Vec<_>>())?;
        for (key, mut answer) in some.iter().zip(first) {
            loop {
                let parts = if let Data::Array(parts) = answer { parts } else { Vec::new() };
                let [Data::Number(next), piece] = &parts[..] else { return Err("the node's answer to EXPORT makes no sense".to_owned()) };
                if let Data::Bytes(value) = piece {
                    writer.key(Row { key, value, deadline_ms: 0 }).map_err(cannot_write)?;
                    later_pieces += u64::from(value.first() != Some(&FIRST_PIECE));
                }
                if *next == 0 {
                    break;
                }
                answer = run(client, &[[b"export", key, next.to_string().as_bytes()]])?.remove(0);
            }
        }
    }
    Ok(later_pieces)
}

/// Gives how many keys have come back, and how many had expired.
pub(super) fn restore(client: &mut Client, rows: &[Row<'_>]) -> Result<(u64, u64), String> {
    // A first piece empties its key, so the others follow when it is done.
    let (first, later): (Vec<_>, Vec<_>) =
        rows.iter().map(|row| [b"import", row.key, row.value]).partition(|words| words[2].first() == Some(&FIRST_PIECE));
    let mut expired = 0;
    for some in first.chunks(TOGETHER_MAX) {
        expired += run(client, some)?.iter().filter(|stored| **stored == Data::Number(0)).count() as u64;
    }
    later.chunks(1).try_for_each(|one| run(client, one).map(drop))?;
    Ok((first.len() as u64 - expired, expired))
}

/// Makes the namespace, and stores its function unless there is one of that name.
pub(super) fn make(client: &mut Client, (policy, lua): &(PolicyInfo, Vec<u8>), options: NamespaceOptions) -> Result<(), ClientError> {
    if let Some(name) = policy.policy.strip_prefix("merge:").filter(|_| !lua.is_empty())
        && client.merge_functions()?.iter().all(|(stored, _)| stored != name.as_bytes())
    {
        client.set_merge_function(name, Some(lua))?;
    }
    client.namespace_create_merging(policy, options)
}
