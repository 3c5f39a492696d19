//! `ringkv ns empty`. The namespace keeps its id and its options, so its clients go on working.

use super::calls::{Home, ask, run};
use super::{Namespace, TOGETHER_MAX, connect, plain, say};
use ringkv_client::ClientConfig;
use ringkv_wire::command::{Command, Condition, Delete, Level, LevelsAsked, WriteOptions};

/// `progress` is told of each so many keys.
const PROGRESS_KEYS: usize = 1_000_000;

/// Deletes every key that was acknowledged before the call. Keys that are put meanwhile may stay.
///
/// Errors: a sentence. Some keys may be left then, and the whole can be done again.
pub fn empty_namespace(config: &ClientConfig, name: &str, progress: &mut dyn FnMut(&str)) -> Result<(), String> {
    let (mut client, home, mut deleted) = (connect(config, name)?, Home::Namespace(name.to_owned()), 0);
    let (_, others) = Namespace::list(&mut client)?;
    let Some(Namespace { row, .. }) = others.iter().find(|it| it.row.name == name) else {
        return ask(&mut client, &home, &[b"flushdb"])?.map(drop).map_err(|error| format!("{home} cannot be emptied: {}", say(error)));
    };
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
