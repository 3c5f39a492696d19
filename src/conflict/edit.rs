//! What one command changes: new shares of its replica, all under one dot. It reads the key as it was before the command.

use super::item::Horizon;
use super::share::{Dot, Entry, Payload, RESET, Replaced, ReplicaName, Share};
use super::state::{ITEM_BYTES, ItemName, SHARE_BYTES, ShareCell, State, WHOLE};
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::limits::{CHUNK_BYTES, MERGING_KEY_BYTES_MAX, MERGING_MEMBER_BYTES_MAX, MERGING_WRITE_BYTES_MAX};
use ringkv_base::record::Version;
use ringkv_base::time::WallMs;
use ringkv_command::db::CommandError;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A large key is emptied in steps that store about so much.
const CLEARED_BYTES: usize = 128 * 1024;

/// Bugs that the simulator must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Planted {
    /// A value has its replica's version vector and no dot, so it replaces all that the replica took before.
    PlainVersionVectors,
    /// A write takes the dot of the one before.
    DotUsedTwice,
    /// A removal takes all that is older by the clock.
    RemoveTakesUnseen,
}

ringkv_base::plantable!(pub(crate) Planted);

/// Why a command has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EditError {
    /// The client's mistake, in the words of Redis. Nothing is stored.
    Refused(Cow<'static, str>),
    /// A bound is reached. Nothing is stored.
    TooLarge(&'static str),
    /// Store what it has changed, and run it again.
    Again,
}

impl From<&'static str> for EditError {
    fn from(text: &'static str) -> EditError {
        EditError::Refused(text.into())
    }
}

impl From<CommandError> for EditError {
    fn from(stop: CommandError) -> EditError {
        match stop {
            CommandError::Reply(text) => EditError::Refused(text),
            CommandError::Retry => EditError::Again,
        }
    }
}

/// Merges values that are given from the oldest to the newest, or says why it cannot.
pub type Merger<'a> = &'a dyn Fn(&[&[u8]]) -> Result<Vec<u8>, String>;

/// Where and when a command runs.
#[derive(Clone, Copy)]
pub struct Writer<'a> {
    pub key: &'a [u8],
    /// Tells this namespace from all others. Contexts are bound to it.
    pub realm: u64,
    pub replica: ReplicaName,
    /// Above all versions that the replica has given or stored.
    pub version: Version,
    pub now_ms: WallMs,
    /// 0: none.
    pub default_ttl_ms: u64,
    pub merger: Option<Merger<'a>>,
    /// The shard takes it from `Io::planted`, so it is always `None` in a serving node.
    pub planted: Option<Planted>,
}

/// What a command found beside its answer.
#[derive(Clone, Debug, Default)]
pub struct Found {
    /// Of the value that it read.
    pub dot: Dot,
    pub deadline_ms: WallMs,
    pub siblings: usize,
    /// Entries of the key's version vector.
    pub replicas: usize,
    /// Why siblings were not merged.
    pub merge_error: Option<String>,
}

/// The changes of one command to one key. The command runs on it, and `cells` then returns what to store.
pub struct Edit<'a> {
    pub(super) state: &'a State,
    pub(super) writer: Writer<'a>,
    pub found: Found,
    changes: BTreeMap<ItemName, Vec<u8>>,
    /// Shares of the value under names of their own.
    apart: Vec<Vec<u8>>,
    bytes: usize,
}

impl<'a> Edit<'a> {
    pub fn new(state: &'a mut State, writer: Writer<'a>) -> Edit<'a> {
        state.settle(writer.now_ms);
        Edit { state, writer, found: Found::default(), changes: BTreeMap::new(), apart: Vec::new(), bytes: 0 }
    }

    /// The cells to store.
    pub fn cells(self) -> Vec<ShareCell> {
        let Writer { replica, version, .. } = self.writer;
        let own = self.changes.into_iter().map(|(name, bytes)| (name.element(replica), bytes));
        let apart = self.apart.into_iter().map(|bytes| (ItemName::value().element(hash64_seeded(&bytes, replica)), bytes));
        apart.chain(own).map(|(element, bytes)| ShareCell { element, version, bytes }).collect()
    }

    pub(super) fn horizon(&self) -> Horizon {
        self.state.horizon(self.writer.now_ms)
    }

    /// The time of this command's writes. It is not before any other of the key, whatever the clocks say.
    fn written_ms(&self) -> WallMs {
        self.writer.now_ms.max(self.state.newest_ms()).max(self.horizon().expired_ms)
    }

    /// A new write.
    pub(super) fn entry<'p>(&self, payload: Payload<'p>) -> Entry<'p> {
        Entry { dot: self.writer.version.hlc(), written_ms: self.written_ms(), payload }
    }

    pub(super) fn has_changed(&self, name: &ItemName) -> bool {
        self.changes.contains_key(name)
    }

    /// Adds entries in place of the writes that `read` covers. Others stay beside them.
    pub(super) fn write(&mut self, name: ItemName, read: &[Replaced], entries: &[Entry<'_>]) -> Result<(), EditError> {
        let mut share = self.state.item(&name).kept(self.writer.replica, self.horizon());
        let reused = share.entries.last().map(|last| last.dot).filter(|_| Planted::DotUsedTwice.is_in(self.writer.planted));
        for replaced in read {
            match replaced.replica == self.writer.replica {
                true => share.entries.retain(|entry| entry.dot > replaced.up_to),
                false => share.replace(*replaced),
            }
        }
        // A repeated put adds no sibling.
        share.entries.retain(|old| entries.iter().all(|new| new.payload != old.payload));
        if Planted::PlainVersionVectors.is_in(self.writer.planted) {
            share.entries.clear();
        }
        share.entries.extend(entries.iter().map(|entry| Entry { dot: reused.unwrap_or(entry.dot), ..*entry }));
        self.store(name, &share)
    }

    /// Replaces all that is known of an item.
    pub(super) fn set(&mut self, name: ItemName, payload: Payload<'_>) -> Result<(), EditError> {
        let seen = self.state.item(&name).seen();
        self.write(name, &seen, &[self.entry(payload)])
    }

    /// Replaces all siblings with these. They may have come from several replicas and not fit into one share. Then each of the others
    /// gets a name that never writes again.
    pub(super) fn set_siblings(&mut self, entries: &[Entry<'_>]) -> Result<(), EditError> {
        let seen = self.state.item(&ItemName::value()).seen();
        let (mut shares, mut share) = (Vec::new(), Share::default());
        let Err(too_large) = self.write(ItemName::value(), &seen, entries) else { return Ok(()) };
        for entry in entries {
            share.entries.push(*entry);
            if share.encode().len() > CHUNK_BYTES {
                let last = share.entries.split_off(share.entries.len() - 1);
                shares.push(std::mem::replace(&mut share, Share { entries: last, replaced: Vec::new() }).encode());
            }
        }
        shares.push(share.encode());
        if shares.iter().any(|bytes| bytes.len() > CHUNK_BYTES) {
            return Err(too_large);
        }
        self.apart = shares;
        self.write(ItemName::value(), &seen, &[])
    }

    /// Removes all that is known of an item. It does so again where that is removed already, since other replicas may not know.
    pub(super) fn remove(&mut self, name: ItemName) -> Result<(), EditError> {
        let mut seen = self.state.item(&name).seen();
        if Planted::RemoveTakesUnseen.is_in(self.writer.planted) {
            let all = self.state.range(&WHOLE).flat_map(|(_, packed)| &packed.shares);
            seen = all.map(|(replica, ..)| Replaced { replica: *replica, up_to: self.writer.version.hlc(), total: 0 }).collect();
        }
        if seen.is_empty() { Ok(()) } else { self.write(name, &seen, &[]) }
    }

    /// Adds to this replica's count.
    pub(super) fn add(&mut self, name: ItemName, by: i128) -> Result<(), EditError> {
        let mut share = self.state.item(&name).kept(self.writer.replica, self.horizon());
        let mut count = Payload::Count { since: self.writer.version.hlc(), total: by };
        share.entries.retain(|entry| {
            let Payload::Count { since, total } = entry.payload else { return true };
            count = Payload::Count { since, total: total.wrapping_add(by) };
            false
        });
        share.entries.push(self.entry(count));
        self.store(name, &share)
    }

    pub(super) fn end_full_step(&self) -> Result<(), EditError> {
        if self.bytes > CLEARED_BYTES { Err(EditError::Again) } else { Ok(()) }
    }

    /// Removes all members, fields and elements.
    pub(super) fn clear_members(&mut self) -> Result<(), EditError> {
        for (name, _) in self.state.live_from(1) {
            self.end_full_step()?;
            self.remove(name.clone())?;
        }
        Ok(())
    }

    /// Gives the whole key a deadline; 0: it never expires, whatever concurrent deadlines say.
    pub(super) fn set_deadline(&mut self, at_ms: WallMs) -> Result<(), EditError> {
        // What was written by a clock that is ahead expires, too.
        let earliest_ms = self.written_ms().saturating_add(1);
        self.write_deadline(if at_ms == 0 { 0 } else { at_ms.max(earliest_ms) })
    }

    /// The key's content is replaced or deleted. The new content gets this deadline. With 0 it has none, also if another replica has an
    /// older one that is not known here.
    pub(super) fn reset_deadline(&mut self, at_ms: WallMs) -> Result<(), EditError> {
        if at_ms == 0 { self.write_deadline(RESET) } else { self.set_deadline(at_ms) }
    }

    /// Prepares a write that keeps the key's deadline. An absent key gets `new_ms` instead of the deadline of its last life.
    pub(super) fn keep_deadline(&mut self, new_ms: WallMs) -> Result<(), EditError> {
        if self.state.sort().is_some() {
            return self.state.older_deadline_ms().map_or(Ok(()), |at_ms| self.set_deadline(at_ms));
        }
        if new_ms == 0 && self.state.deadline_ms() == 0 { Ok(()) } else { self.reset_deadline(new_ms) }
    }

    fn write_deadline(&mut self, at_ms: WallMs) -> Result<(), EditError> {
        self.set(ItemName::deadline(), Payload::Deadline { at_ms, past_ms: self.horizon().expired_ms })
    }

    /// The deadline of what is written without one.
    pub(super) fn default_deadline_ms(&self) -> WallMs {
        if self.writer.default_ttl_ms == 0 { 0 } else { self.writer.now_ms.saturating_add(self.writer.default_ttl_ms) }
    }

    fn store(&mut self, name: ItemName, share: &Share<'_>) -> Result<(), EditError> {
        let bytes = share.encode();
        self.bytes += ITEM_BYTES + SHARE_BYTES + self.writer.key.len() + name.bytes.len() + bytes.len();
        let may_grow = name.hash != 0 && !share.entries.is_empty();
        Err(EditError::TooLarge(match () {
            () if name.bytes.len() > MERGING_MEMBER_BYTES_MAX => "a member or field of this namespace has at most 16 KiB",
            () if bytes.len() > CHUNK_BYTES => "a value of this namespace, with its siblings from the same replica, is below 64 KiB",
            () if self.bytes > MERGING_WRITE_BYTES_MAX => "one command of this namespace stores at most 4 MiB, some 20,000 members",
            () if may_grow && self.state.bytes() + self.bytes > MERGING_KEY_BYTES_MAX => {
                "a key of this namespace holds at most 32 MiB, some 170,000 members; removed ones count until they are forgotten"
            }
            () => {
                self.changes.insert(name, bytes);
                return Ok(());
            }
        }))
    }
}
