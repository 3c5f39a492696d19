//! A partition's log: the decided state, and batches that a successor may lose.

use super::history::Answer;
use super::{KEYS, Key, Name, PARTITIONS, Value};
use crate::line::{Fence, GuestRecord};
use crate::locks::Owner;
use crate::map::KeyMap;
use std::collections::{BTreeMap, VecDeque};

#[derive(Clone)]
pub(super) struct Row {
    pub(super) owner: Owner,
    pub(super) writes: Vec<Change>,
}

#[derive(Clone)]
pub(super) enum Change {
    Value(Key, Option<Value>),
    Map(KeyMap),
    /// For a planted bug.
    MapUnmerged(KeyMap),
    Note(Name, Answer),
    Row {
        host: usize,
        number: u64,
        row: Row,
    },
    Delivered {
        host: usize,
        number: u64,
    },
    Fence {
        host: usize,
        fence: Fence,
    },
    Mark {
        coordinator: usize,
        number: u64,
    },
    Guest {
        coordinator: usize,
        is_guest: bool,
    },
}

#[derive(Clone)]
pub(super) struct State {
    pub(super) map: KeyMap,
    /// Every key exists from the start, so `None` means that it lies elsewhere.
    pub(super) values: [Option<Value>; KEYS.len()],
    pub(super) notes: BTreeMap<Name, Answer>,
    pub(super) rows: [BTreeMap<u64, Row>; PARTITIONS],
    pub(super) last_row_number: u64,
    pub(super) fences: [Option<Fence>; PARTITIONS],
    pub(super) guests: [GuestRecord; PARTITIONS],
}

impl State {
    pub(super) fn new(partition: usize, map: KeyMap) -> State {
        State {
            values: KEYS.map(|key| (usize::from(map.owner(key)) == partition).then(Vec::new)),
            map,
            notes: BTreeMap::new(),
            rows: Default::default(),
            last_row_number: 0,
            fences: Default::default(),
            guests: Default::default(),
        }
    }

    pub(super) fn owner(&self, key: Key) -> usize {
        usize::from(self.map.owner(KEYS[key]))
    }

    fn apply(&mut self, batch: &[Change]) {
        for change in batch.iter().cloned() {
            match change {
                Change::Value(key, value) => self.values[key] = value,
                Change::Map(map) => self.map = self.map.merged(&map),
                Change::MapUnmerged(map) => self.map = map,
                Change::Note(name, answer) => drop(self.notes.insert(name, answer)),
                Change::Row { host, number, row } => {
                    self.rows[host].insert(number, row);
                    self.last_row_number = number;
                }
                Change::Delivered { host, number } => drop(self.rows[host].remove(&number)),
                Change::Fence { host, fence } => self.fences[host] = Some(fence),
                Change::Mark { coordinator, number } => self.guests[coordinator].mark = number,
                Change::Guest { coordinator, is_guest } => self.guests[coordinator].is_guest = is_guest,
            }
        }
    }
}

pub(super) struct Log {
    /// The state after all batches.
    pub(super) state: State,
    pub(super) decided: u64,
    /// The position of each key's last change.
    pub(super) changed_at: [u64; KEYS.len()],
    pub(super) decided_state: State,
    undecided: VecDeque<Vec<Change>>,
}

impl Log {
    pub(super) fn new(state: State) -> Log {
        Log { decided_state: state.clone(), state, decided: 0, changed_at: [0; KEYS.len()], undecided: VecDeque::new() }
    }

    pub(super) fn last(&self) -> u64 {
        self.decided + self.undecided.len() as u64
    }

    pub(super) fn append(&mut self, batch: Vec<Change>) {
        for change in &batch {
            if let Change::Value(key, _) = change {
                self.changed_at[*key] = self.last() + 1;
            }
        }
        self.state.apply(&batch);
        self.undecided.push_back(batch);
    }

    pub(super) fn decide_one(&mut self) {
        if let Some(batch) = self.undecided.pop_front() {
            self.decided_state.apply(&batch);
            self.decided += 1;
        }
    }

    /// What a successor has if the log survives up to `position`.
    pub(super) fn state_at(&self, position: u64) -> State {
        let mut state = self.decided_state.clone();
        for batch in self.undecided.iter().take((position - self.decided) as usize) {
            state.apply(batch);
        }
        state
    }
}
