//! What one try of a crossing command knows: the values that hosts have returned, and those that it still wants.
//!
//! A node does not name its key. So each fetched head and branch tells in which part its children lie. Ids are unique: see `ids`.
//! The nodes of the coordinator's own partition are read in place.

use super::heavy_keys::{COMMAND_KEYS_MAX, HEAVY_BYTES_MIN, HeavyKeys};
use super::hints::{ELEMENT_BYTES_MAX, ELEMENTS_MAX, Extent, Hints};
use super::hot_nodes::{HOT_BYTES_MAX, HotNodes, USED_MAX};
use super::messages::{Value, Values};
use crate::database::DatabasePart;
use crate::databases::Databases;
use crate::execution::run::Attempt;
use crate::places::{Part, VolumeSet};
use hashbrown::HashTable;
use ringkv_base::bytes::is_same;
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::map::{Map, Seeded};
use ringkv_base::record::CollectionType;
use ringkv_command::db::{CommandError, Content, Done, Keyspace, Page, Stored};
use ringkv_command::roots_of;
use ringkv_command::sorted_sets::lift::index_of;
use ringkv_command::storage::tree::child_ids;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_spread::locks::Mode;
use ringkv_spread::map::KeyMap;
use ringkv_wire::resp::OwnedArgs;
use std::collections::{BTreeSet, VecDeque};
use std::hint::select_unpredictable;
use std::rc::Rc;

/// Keys and nodes that are asked for in one round.
const WANTED_AT_ONCE: usize = 1024;
/// When a value is fetched again, so many of those behind it come along.
const READ_AHEAD: usize = 256;
/// There is room for so many keys from the start.
const USUAL_KEYS: usize = 14;
/// The list of nodes grows by the children of at most so many branches at once.
const BRANCHES_EXPECTED_MAX: usize = 32;

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Unknown,
    Wanted,
    /// The index of its reply in `Fetched::replies`, and that of its row there.
    Here(u32, u32),
    /// A node of the own partition, whose children are listed.
    InPlace,
}

struct Key {
    hash: u64,
    part: Part,
    state: State,
    extent: Extent,
    /// The length of its string, if the host has left that out.
    omitted: Option<u32>,
    /// How many commands name it, and how many bytes of its nodes have come.
    uses: u32,
    node_bytes: u32,
}

/// The part of this core whose nodes are read in place. Its locks keep them from changing.
struct OwnPart {
    database: Rc<DatabasePart>,
    attempt: Attempt,
}

struct Node {
    part: Part,
    height: u8,
    /// The index of the key that it was found under.
    key: Option<u32>,
    state: State,
}

/// What one part is asked for.
pub(super) struct Wanted {
    pub part: Part,
    pub keys: Vec<u32>,
    pub nodes: Vec<u64>,
    pub hints: Hints,
}

/// Why a command cannot go on in this try.
pub(super) enum Need {
    /// It needs all keys of these volumes. To empty them it must keep readers out, too.
    Whole { volumes: VolumeSet, empties: bool },
    /// The order of this sorted set is only in its host's memory.
    Order(Part, Vec<u8>),
    /// It writes more than a commit holds.
    Less,
}

pub(super) struct Fetched {
    databases: Rc<Databases>,
    /// The map by which this try finds the keys of each volume.
    maps: Vec<(u8, Rc<KeyMap>)>,
    names: OwnedArgs,
    keys: Vec<Key>,
    index: HashTable<u32>,
    /// The key behind the last one that was looked up. Commands mostly use their keys in the order in which they name them.
    next: u32,
    nodes: Map<u64, Node>,
    /// The keys of sorted sets, by the id of their rank index.
    indexed: Vec<(u64, u32)>,
    wanted_keys: VecDeque<u32>,
    wanted_nodes: VecDeque<u64>,
    /// The elements that commands name, and the index of each one's key.
    elements: OwnedArgs,
    element_keys: Vec<u32>,
    /// The mode of the locks, if nodes may be read in place.
    pub in_place: Option<Mode>,
    own: Option<Box<OwnPart>>,
    /// The receipt of the nodes that were read in place.
    pub seen: Receipt,
    replies: Vec<(Vec<Value>, Vec<u8>)>,
    /// The bytes of `replies`.
    pub bytes: usize,
    pub with_versions: bool,
    pub wants_functions: bool,
    /// A key that is wanted counts as missing meanwhile: see `batch`.
    pub guesses: bool,
    /// See `Keyspace::has_named_keys`. The commands of a script may name any.
    pub has_named_keys: bool,
    /// The first nodes that commands have looked at, and the keys for which some were guessed.
    used_nodes: Vec<u64>,
    guessed_keys: Vec<u32>,
    pub need: Option<Need>,
    /// The command needs more than one slice.
    pub is_long: bool,
    /// The volume, first place and length of a page of keys that the command waits for.
    pub wanted_page: Option<(u8, u64, usize)>,
    pub page: Option<Page>,
    /// The part that gets the nodes that are stored ahead.
    pub builds_in: Option<Part>,
}

impl Fetched {
    pub(super) fn new(databases: &Rc<Databases>, with_versions: bool) -> Fetched {
        Fetched {
            databases: databases.clone(),
            maps: Vec::new(),
            names: OwnedArgs::with_capacity(USUAL_KEYS, 32 * USUAL_KEYS),
            keys: Vec::with_capacity(USUAL_KEYS),
            index: HashTable::with_capacity(USUAL_KEYS),
            next: 0,
            nodes: Map::with_hasher(Seeded(databases.shared.seed)),
            indexed: Vec::new(),
            wanted_keys: VecDeque::with_capacity(USUAL_KEYS),
            wanted_nodes: VecDeque::new(),
            elements: OwnedArgs::default(),
            element_keys: Vec::new(),
            in_place: None,
            own: None,
            seen: Receipt::FULFILLED,
            replies: Vec::new(),
            bytes: 0,
            with_versions,
            wants_functions: false,
            guesses: false,
            has_named_keys: false,
            used_nodes: Vec::new(),
            guessed_keys: Vec::new(),
            need: None,
            is_long: false,
            wanted_page: None,
            page: None,
            builds_in: None,
        }
    }

    pub(super) fn map(&mut self, volume: u8) -> &Rc<KeyMap> {
        let at = self.maps.iter().position(|(known, _)| *known == volume).unwrap_or_else(|| {
            self.maps.push((volume, self.databases.map(volume)));
            self.maps.len() - 1
        });
        &self.maps[at].1
    }

    /// Makes room for so many keys.
    pub(super) fn expect(&mut self, count: usize) {
        self.keys.reserve(count);
        self.wanted_keys.reserve(count);
        self.index.reserve(count, |at| self.keys[*at as usize].hash);
    }

    pub(super) fn names(&self) -> &OwnedArgs {
        &self.names
    }

    /// The index of a key, which is added if it is new.
    #[inline]
    fn find(&mut self, volume: u8, name: &[u8]) -> usize {
        if (self.next as usize) < self.keys.len() && self.is_at(self.next, volume, name) {
            self.next += 1;
            return self.next as usize - 1;
        }
        if self.next > 0 && self.is_at(self.next - 1, volume, name) { self.next as usize - 1 } else { self.search(volume, name) }
    }

    #[inline(always)]
    fn is_at(&self, at: u32, volume: u8, name: &[u8]) -> bool {
        is_same(&self.names.args()[at as usize], name) && self.keys[at as usize].part.volume == volume
    }

    /// The same for a key that is not expected.
    fn search(&mut self, volume: u8, name: &[u8]) -> usize {
        let hash = hash64_seeded(name, self.databases.shared.seed);
        if let Some(at) = self.index.find(hash, |at| self.is_at(*at, volume, name)) {
            self.next = at + 1;
            return *at as usize;
        }
        let (at, part) = (self.keys.len(), Part { partition: self.map(volume).owner(name), volume });
        self.names.push(name);
        self.next = at as u32 + 1;
        self.keys.push(Key { hash, part, state: State::Unknown, extent: Extent::Metadata, omitted: None, uses: 0, node_bytes: 0 });
        self.index.insert_unique(hash, at as u32, |at| self.keys[*at as usize].hash);
        at
    }

    /// The part of a key that the command has looked at, and so has locked.
    pub(super) fn part_of_locked(&mut self, volume: u8, name: &[u8]) -> Part {
        let known = self.keys.len();
        let at = self.find(volume, name);
        assert!(at < known, "a command looks at a key before it writes it");
        self.keys[at].part
    }

    /// The next round fetches so much of a key, and the nodes that lead to an element of it.
    pub(super) fn want(&mut self, volume: u8, name: &[u8], extent: Extent, element: Option<&[u8]>) {
        let at = self.search(volume, name);
        self.request(at, extent);
        self.keys[at].uses += 1;
        if let Some(element) = element.filter(|element| element.len() <= ELEMENT_BYTES_MAX && self.element_keys.len() < ELEMENTS_MAX)
            && !self.databases.is_here(self.keys[at].part.partition)
        {
            self.elements.push(element);
            self.element_keys.push(at as u32);
        }
    }

    #[inline]
    fn request(&mut self, at: usize, extent: Extent) {
        let key = &mut self.keys[at];
        key.extent = key.extent.max(extent);
        if key.omitted.is_some() && extent > Extent::Metadata && matches!(key.state, State::Here(..)) {
            key.state = State::Unknown;
        }
        if matches!(key.state, State::Unknown) {
            let behind = self.keys[at..].iter_mut().zip(at as u32..).take(READ_AHEAD);
            for (key, at) in behind.take_while(|(key, _)| matches!(key.state, State::Unknown)) {
                key.state = State::Wanted;
                self.wanted_keys.push_back(at);
            }
        }
    }

    #[inline(always)]
    fn value_of(&self, state: State) -> Option<(&Value, Option<&[u8]>)> {
        let State::Here(reply, row) = state else { return None };
        let (rows, bytes) = &self.replies[reply as usize];
        Some((&rows[row as usize], rows[row as usize].bytes_in(bytes)))
    }

    #[inline]
    fn value_at(&self, at: usize) -> Option<(&Value, Option<Stored<'_>>)> {
        let (value, bytes) = self.value_of(self.keys[at].state)?;
        let stored = bytes.map(|bytes| Stored {
            content: value.collection.map_or(Content::String(bytes), |of| Content::Collection { of, bytes }),
            deadline_ms: value.deadline_ms,
        });
        Some((value, stored))
    }

    /// The value of a key. If that is not here, it is wanted from now on.
    pub(super) fn key(&mut self, volume: u8, name: &[u8]) -> Option<(&Value, Option<Stored<'_>>)> {
        let at = self.find(volume, name);
        self.request(at, Extent::Value);
        self.value_at(at)
    }

    /// The same for a command, which may get a guess. With `Extent::Metadata`, a string may come empty, with its length beside it.
    #[inline]
    pub(super) fn lookup(&mut self, volume: u8, name: &[u8], extent: Extent) -> Option<(Option<Stored<'_>>, Option<u32>)> {
        let at = self.find(volume, name);
        // A script that tests a key often reads it next.
        self.request(at, if self.keys[at].uses == 0 { Extent::Value } else { extent });
        let omitted = self.keys[at].omitted;
        let guess = (self.guesses && omitted.is_none()).then_some(None);
        Some((self.value_at(at).map(|(_, stored)| stored).or(guess)?, omitted))
    }

    /// Shows a node, or wants it. One that no fetched parent names does not exist.
    pub(super) fn node(&mut self, id: u64, show: &mut dyn FnMut(Option<&[u8]>)) -> Done {
        let is_guessed = |node: &Node| node.key.is_some_and(|at| self.keys[at as usize].extent == Extent::Value);
        if self.used_nodes.len() < USED_MAX && self.nodes.get(&id).is_some_and(is_guessed) && !self.used_nodes.contains(&id) {
            self.used_nodes.push(id);
        }
        if self.own.is_some() && self.show_in_place(id, show).is_some() {
            return Ok(());
        }
        let Some(node) = self.nodes.get_mut(&id) else {
            show(None);
            return Ok(());
        };
        if matches!(node.state, State::Unknown | State::InPlace) {
            node.state = State::Wanted;
            self.wanted_nodes.push_back(id);
        }
        let state = node.state;
        show(self.value_of(state).ok_or(CommandError::Retry)?.1);
        Ok(())
    }

    /// None: the node lies in another part, or on disk.
    fn show_in_place(&mut self, id: u64, show: &mut dyn FnMut(Option<&[u8]>)) -> Option<()> {
        let (is_reader, own) = (self.in_place == Some(Mode::Shared), self.own.as_ref()?);
        let (part, node, mut children) = (own.database.part(), self.nodes.get_mut(&id), Vec::new());
        node.as_ref().map_or(is_reader, |node| node.part == part && matches!(node.state, State::Unknown | State::InPlace)).then_some(())?;
        let branch = node.filter(|node| node.height > 1 && matches!(node.state, State::Unknown));
        let mut view = own.attempt.view(&own.database, None);
        let shown = view.node(id, &mut |bytes| {
            if let Some(bytes) = bytes.filter(|_| branch.is_some()) {
                children = child_ids(bytes).unwrap_or_default();
            }
            show(bytes);
        });
        self.seen = self.seen.and(view.seen);
        if shown.is_err() {
            self.add_nodes(part, None, [(id, 1)]);
        } else if let Some(branch) = branch {
            branch.state = State::InPlace;
            let (key, height) = (branch.key, branch.height);
            if self.nodes.capacity() < self.nodes.len() + children.len() {
                // Each command on this key may list another branch.
                let commands = key.map_or(1, |at| self.keys[at as usize].uses as usize);
                self.nodes.reserve(children.len() * commands.clamp(1, BRANCHES_EXPECTED_MAX));
            }
            self.add_nodes(part, key, children.into_iter().map(|child| (child, height - 1)));
        }
        shown.ok()
    }

    pub(super) fn prefetch_nodes(&self, ids: &[u64]) {
        if let Some(own) = &self.own {
            own.attempt.view(&own.database, None).prefetch_nodes(ids);
        }
    }

    /// The part and the height of a stored node.
    pub(super) fn home_of(&self, id: u64) -> Option<(Part, u8)> {
        self.nodes.get(&id).map(|node| (node.part, node.height))
    }

    pub(super) fn add_nodes(&mut self, part: Part, key: Option<u32>, nodes: impl IntoIterator<Item = (u64, u8)>) {
        for (id, height) in nodes {
            let node = self.nodes.entry(id).or_insert(Node { part, height, key, state: State::Unknown });
            debug_assert_eq!(node.part.partition, part.partition, "no two partitions give the same id");
        }
    }

    /// Only writes need to know where each node lies. For a reader, all nodes that are not listed lie in the own part.
    fn add_roots(&mut self, part: Part, key: u32, roots: Vec<(u64, u8)>) {
        if !roots.is_empty() && self.own.is_none() && self.in_place.is_some() && self.databases.is_here(part.partition) {
            let database = self.databases.part(part).clone();
            self.own = Some(Box::new(OwnPart { attempt: Attempt::new(&database), database }));
        }
        if self.unlisted_part() != Some(part) {
            self.add_nodes(part, Some(key), roots);
        }
    }

    fn unlisted_part(&self) -> Option<Part> {
        self.own.as_ref().filter(|_| self.in_place == Some(Mode::Shared)).map(|own| own.database.part())
    }

    /// The part and the key of the sorted set that has a rank index.
    pub(super) fn set_with_index(&self, index_id: u64) -> Option<(Part, Vec<u8>)> {
        let at = self.indexed.iter().find(|(known, _)| *known == index_id)?.1 as usize;
        Some((self.keys[at].part, self.names.args()[at].to_vec()))
    }

    pub(super) fn wants_more(&self) -> bool {
        !self.wanted_keys.is_empty() || !self.wanted_nodes.is_empty()
    }

    /// Whether a command has missed something since the last fetch.
    pub(super) fn lacks_any(&self) -> bool {
        self.wants_more() || self.wants_functions
    }

    /// Takes what the next round asks for.
    pub(super) fn next_round(&mut self, hot: &HotNodes) -> Vec<Wanted> {
        #[inline(always)]
        fn of(round: &mut Vec<Wanted>, part: Part, keys: usize) -> &mut Wanted {
            // The parts of keys are random, so a search that stops early would be mispredicted.
            let is_it = |wanted: &Wanted| (wanted.part.partition == part.partition) & (wanted.part.volume == part.volume);
            let at = round.iter().enumerate().fold(round.len(), |found, (at, wanted)| select_unpredictable(is_it(wanted), at, found));
            if at == round.len() {
                let hints = Hints { extents: Vec::with_capacity(keys), ..Hints::default() };
                round.push(Wanted { part, keys: Vec::with_capacity(keys), nodes: Vec::new(), hints });
            }
            &mut round[at]
        }
        let (mut round, count) = (Vec::new(), self.wanted_keys.len().min(WANTED_AT_ONCE));
        for id in self.wanted_nodes.drain(..self.wanted_nodes.len().min(WANTED_AT_ONCE)) {
            of(&mut round, self.nodes[&id].part, 0).nodes.push(id);
        }
        // Guesses come last, because a reply may end early.
        for at in self.wanted_keys.drain(..count) {
            let key = &self.keys[at as usize];
            let wanted = of(&mut round, key.part, count / 2);
            wanted.keys.push(at);
            let is_here = key.extent == Extent::Tree && self.in_place.is_some() && self.databases.is_here(key.part.partition);
            wanted.hints.extents.push(if is_here { Extent::Value } else { key.extent });
            if key.extent == Extent::Value && !hot.of(key.hash).is_empty() && self.guessed_keys.len() < USED_MAX {
                wanted.nodes.extend(hot.of(key.hash).iter().filter(|id| !self.nodes.contains_key(*id)));
                self.guessed_keys.push(at);
            }
        }
        for (at, element) in self.element_keys.drain(..).zip(std::mem::take(&mut self.elements).args().iter()) {
            if let Some(wanted) = round.iter_mut().find(|wanted| wanted.part == self.keys[at as usize].part)
                && let Ok(position) = wanted.keys.binary_search(&at)
            {
                wanted.hints.elements.push(element);
                wanted.hints.element_keys.push(position as u32);
            }
        }
        round
    }

    /// Remembers the nodes that the commands have used.
    pub(super) fn note_used(&self, hot: &mut HotNodes) {
        let key_of = |id: &u64| match &self.nodes[id] {
            // A guessed leaf is taken only behind its parent.
            Node { key, state: State::InPlace, .. } => *key,
            Node { key, state, .. } => self.value_of(*state)?.1.filter(|bytes| bytes.len() <= HOT_BYTES_MAX).and(*key),
        };
        let keys: BTreeSet<u32> = self.used_nodes.iter().filter_map(key_of).chain(self.guessed_keys.iter().copied()).collect();
        for at in keys {
            hot.set(self.keys[at as usize].hash, self.used_nodes.iter().copied().filter(|id| key_of(id) == Some(at)));
        }
    }

    /// Records remote keys whose nodes were most of what one of the commands has fetched, and much longer than its reply.
    pub(super) fn record_heavy(&self, heavy: &mut HeavyKeys, commands: usize, reply_bytes: usize) {
        let bytes_min = (HEAVY_BYTES_MIN + 2 * reply_bytes / commands).max(self.bytes / commands / 2);
        for (at, key) in
            self.keys.iter().enumerate().take_while(|_| !self.nodes.is_empty() && self.keys.len() <= COMMAND_KEYS_MAX * commands)
        {
            let Some(bytes) = key.node_bytes.checked_div(key.uses).map(|bytes| bytes as usize) else { continue };
            if bytes > bytes_min && !self.databases.is_here(key.part.partition) {
                heavy.record(&self.names.args()[at], bytes);
            }
        }
    }

    /// Takes a reply. What it lacks is wanted again when a command looks at it.
    pub(super) fn add(&mut self, wanted: &Wanted, Values { mut rows, bytes, hinted, .. }: Values) {
        let (reply, asked) = (self.replies.len() as u32, rows.len());
        for (row, at) in wanted.keys.iter().enumerate() {
            let value = rows.get(row);
            self.has_named_keys &= value.is_some();
            // A damaged head or branch gets its error from the command that decodes it.
            if let Some((of, head)) = value.as_ref().and_then(|value| value.collection.zip(value.bytes_in(&bytes))) {
                self.add_roots(wanted.part, *at, roots_of(of, head).unwrap_or_default());
                if of == CollectionType::SortedSet {
                    self.indexed.extend(index_of(head).map(|index_id| (index_id, *at)));
                }
            }
            self.keys[*at as usize].state = value.map_or(State::Unknown, |_| State::Here(reply, row as u32));
            self.keys[*at as usize].omitted = None;
        }
        for (at, len) in hinted.omitted.into_iter().filter_map(|(position, len)| Some((wanted.keys.get(position as usize)?, len))) {
            self.keys[*at as usize].omitted = Some(len);
        }
        rows.extend(hinted.nodes.iter().map(|(_, place)| Value { bytes: Some(place.clone()), ..Value::default() }));
        let more = hinted.nodes.iter().zip(asked..).map(|((id, _), row)| (id, row, rows.get(row)));
        self.nodes.reserve(hinted.nodes.len());
        for (id, row, value) in wanted.nodes.iter().zip(wanted.keys.len()..).map(|(id, row)| (id, row, rows[..asked].get(row))).chain(more)
        {
            // A guessed node that no locked key has may have changed since.
            let Some(&Node { height, key, .. }) = self.nodes.get(id).filter(|node| node.part == wanted.part) else { continue };
            if let Some(branch) = value.as_ref().filter(|_| height > 1).and_then(|value| value.bytes_in(&bytes)) {
                self.add_nodes(wanted.part, key, child_ids(branch).unwrap_or_default().into_iter().map(|child| (child, height - 1)));
            }
            if let Some((at, place)) = key.zip(value.as_ref().and_then(|value| value.bytes.as_ref())) {
                let sum = &mut self.keys[at as usize].node_bytes;
                *sum = sum.saturating_add(place.len() as u32);
            }
            self.nodes.get_mut(id).expect("it was wanted").state = value.map_or(State::Unknown, |_| State::Here(reply, row as u32));
        }
        self.bytes += bytes.len();
        self.replies.push((rows, bytes));
    }

    /// Frees the values. Their keys stay locked, so they can be fetched again.
    pub(super) fn drop_values(&mut self) {
        let states = self.keys.iter_mut().map(|key| &mut key.state).chain(self.nodes.values_mut().map(|node| &mut node.state));
        states.filter(|state| matches!(state, State::Here(..))).for_each(|state| *state = State::Unknown);
        self.has_named_keys = false;
        self.replies.clear();
        self.bytes = 0;
    }
}
