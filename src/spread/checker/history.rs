//! What clients asked and were answered, and the check of strict serializability.
//!
//! A key's final value gives the order of its writes. A command that saw n of them comes after write n and before write n + 1. It also
//! comes after all commands that were answered before it began. These constraints must have no cycle.

use super::{KEYS, Key, Name, Value, Violation};
use crate::map::place_of;
use std::ops::Range;

/// The values that a command saw, before its own writes.
pub(super) type Answer = Vec<(Key, Value)>;

#[derive(Clone)]
pub(super) enum Operation {
    /// Reads `keys`, and appends to the first `writes` of them. A script asks for one key at a time.
    Keys { keys: Vec<Key>, writes: usize, is_script: bool },
    /// Shows each key of a range once. Its values are a snapshot only with `stops_local`.
    Scan { range: Range<u64>, stops_local: bool },
    /// One change of the map.
    Move,
    /// One step of a source in a divided move, if the partition is one.
    Step,
}

impl Operation {
    pub(super) fn written(&self) -> &[Key] {
        match self {
            Operation::Keys { keys, writes, .. } => &keys[..*writes],
            _ => &[],
        }
    }

    pub(super) fn only_reads(&self) -> bool {
        self.written().is_empty() && !matches!(self, Operation::Move | Operation::Step)
    }
}

pub(super) struct Command {
    pub(super) operation: Operation,
    pub(super) partition: usize,
    /// A bit for each command that was answered before this one began.
    pub(super) after: u64,
    pub(super) answer: Option<Answer>,
}

pub(super) fn keys_in(range: &Range<u64>) -> impl Iterator<Item = Key> {
    (0..KEYS.len()).filter(|key| range.contains(&place_of(KEYS[*key])))
}

pub(super) fn check(commands: &[Command], values: &[Value]) -> Result<(), Violation> {
    for (key, value) in values.iter().enumerate() {
        let writers: Vec<Name> = (0..commands.len()).filter(|name| commands[*name].operation.written().contains(&key)).collect();
        if value.len() != writers.len() || !writers.iter().all(|name| value.contains(name)) {
            return Err(Violation::NotExactlyOnce);
        }
    }
    let mut after: Vec<u64> = commands.iter().map(|command| command.after).collect();
    for (name, Command { operation, answer, .. }) in commands.iter().enumerate() {
        let answer = answer.as_ref().expect("all commands have ended");
        let expected = match operation {
            Operation::Keys { keys, .. } => keys.clone(),
            Operation::Scan { range, .. } => keys_in(range).collect(),
            Operation::Move | Operation::Step => continue,
        };
        if answer.len() != expected.len() || !expected.iter().all(|key| answer.iter().any(|(shown, _)| shown == key)) {
            return Err(Violation::MisplacedKey);
        }
        for (key, seen) in answer {
            let next = values[*key].get(seen.len()).copied();
            if !values[*key].starts_with(seen) || (operation.written().contains(key) && next != Some(name)) {
                return Err(Violation::NotSerializable);
            }
            after[name] |= seen.last().map_or(0, |writer| 1 << writer);
            if let Some(next) = next
                && next != name
                && !matches!(operation, Operation::Scan { stops_local: false, .. })
            {
                after[next] |= 1 << name;
            }
        }
    }
    let mut ordered = 0u64;
    for _ in commands {
        let next = (0..commands.len()).find(|name| ordered & (1 << name) == 0 && after[*name] & !ordered == 0);
        ordered |= 1 << next.ok_or(Violation::NotSerializable)?;
    }
    Ok(())
}
