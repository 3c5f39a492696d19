//! `ringkv ns empty`. Clients go on working, since the namespace keeps its options and the id that they know.

use super::calls::{Home, ask, data, run, says};
use super::{Namespace, TOGETHER_MAX, connect, plain, say};
use ringkv_client::{ClientConfig, ClientError, NamespaceInfo};
use ringkv_wire::call::NEEDS_DELETES;
use ringkv_wire::command::{Command, Condition, Delete, ErrorCode, Level, LevelsAsked, WriteOptions};
use std::time::Duration;

/// `progress` is told of each so many keys.
const PROGRESS_KEYS: usize = 1_000_000;
/// The node may wait for silent nodes several times, and must still tell which ones do not know the decision.
const DECISION_MAX: Duration = Duration::from_secs(30);

/// Deletes every key that was acknowledged before the call. Keys that are put meanwhile may stay.
///
/// Errors: a sentence. Some keys may be left then, and the whole can be done again.
pub fn empty_namespace(config: &ClientConfig, name: &str, progress: &mut dyn FnMut(&str)) -> Result<(), String> {
    let (mut client, home) = (connect(config, name)?, Home::Namespace(name.to_owned()));
    let (_, others) = Namespace::list(&mut client)?;
    let Some(Namespace { row, .. }) = others.iter().find(|it| it.row.name == name) else {
        return ask(&mut client, &home, &[b"flushdb"])?.map(drop).map_err(|error| format!("{home} cannot be emptied: {}", say(error)));
    };
    let mut patient = connect(&ClientConfig { request_timeout: config.request_timeout.max(DECISION_MAX), ..config.clone() }, name)?;
    match patient.command(Command::Catalog { words: vec![b"empty", name.as_bytes()].into() }).and_then(data) {
        Ok(_) => Ok(()),
        // A node of 0.1.15 refuses the words, or the user who sends them. Each delete is checked against the user's rights.
        Err(ClientError::Failed { code: ErrorCode::BadRequest | ErrorCode::Unauthorized, .. }) => delete_each_key(config, row, progress),
        Err(error) if says(&error, NEEDS_DELETES) => delete_each_key(config, row, progress),
        Err(error) => Err(format!("{home}: {}", say(error))),
    }
}

fn delete_each_key(config: &ClientConfig, row: &NamespaceInfo, progress: &mut dyn FnMut(&str)) -> Result<(), String> {
    let (home, mut deleted) = (Home::Namespace(row.name.clone()), 0);
    plain::need_all_keys(config, row)?;
    // A key that was put at `one` may be on any single replica.
    let levels = config.levels.or(LevelsAsked { read: Some(Level::All), write: None });
    plain::each_key(&ClientConfig { levels, ..config.clone() }, row, &mut |client, keys| {
        for some in keys.chunks(TOGETHER_MAX) {
            let deletes =
                some.iter().map(|key| Command::Delete(Delete { key, condition: Condition::Always, write: WriteOptions::default() }));
            for (key, outcome) in some.iter().zip(run(client, &Vec::from_iter(deletes), Ok)?) {
                outcome.map_err(|error| format!("{} is not deleted: {}", home.name(key), say(error)))?;
                deleted += 1;
                if deleted % PROGRESS_KEYS == 0 {
                    progress(&format!("{deleted} keys are deleted"));
                }
            }
        }
        Ok(())
    })
}
