//! All users. Nodes merge their tables user by user: the later change holds, and a deleted user leaves a mark.

use super::meter::Use;
use super::user::{User, words_of};
use super::{DEFAULT, NODE, UserId};
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::limits::{USERS_BYTES_MAX, USERS_MAX};
use ringkv_base::time::WallMs;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

const FORMAT: u8 = 1;
/// A mark is a version under a name. It is stored as a deleted user whose name begins with this, so older programs pass it on.
const MARK_PREFIX: &[u8] = b"\x01aclfile:";

/// The user `default` until somebody changes it.
static UNBOUNDED: LazyLock<Arc<User>> =
    LazyLock::new(|| Arc::new(User::new(b"default", false).with(words_of(b"on nopass role:admin"), false).expect("sound rules")));

/// The last change of a name. Of two the higher holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    version: u64,
    id: UserId,
    /// Empty: deleted.
    rules: Arc<[u8]>,
}

fn new_id(name: &[u8], version: u64) -> UserId {
    hash64_seeded(name, version).clamp(DEFAULT + 1, NODE - 1)
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct UserTable {
    changes: BTreeMap<Vec<u8>, Change>,
    users: BTreeMap<UserId, Arc<User>>,
    newest: u64,
    /// The node is new and waits for the users of its cluster. Nobody can log in.
    is_closed: bool,
}

impl UserTable {
    /// Nobody has made or changed a user.
    pub fn is_untouched(&self) -> bool {
        !self.is_closed && self.changes.len() == self.marks().count()
    }

    /// It has nothing to tell other nodes.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Refuses all logins until `open`.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    pub fn open(&mut self) {
        self.is_closed = false;
    }

    pub(super) fn marks(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let deleted = self.changes.iter().filter(|(_, change)| change.rules.is_empty());
        deleted.filter_map(|(name, change)| Some((name.strip_prefix(MARK_PREFIX)?, change.version)))
    }

    /// The version of a mark; 0: there is none.
    pub(super) fn mark(&self, name: &str) -> u64 {
        self.changes.get(&[MARK_PREFIX, name.as_bytes()].concat()).map_or(0, |change| change.version)
    }

    pub(super) fn raise_mark(&mut self, name: &str, version: u64) {
        if self.mark(name) < version {
            let name = [MARK_PREFIX, name.as_bytes()].concat();
            self.take(&name, Change { version, id: new_id(&name, version), rules: Arc::default() }, None);
        }
    }

    /// A version above all known ones.
    pub(super) fn next_version(&self, now_ms: WallMs) -> u64 {
        now_ms.max(self.newest.saturating_add(1))
    }

    #[inline]
    pub fn get(&self, id: UserId) -> Option<&Arc<User>> {
        self.users.get(&id).or_else(|| matches!(id, DEFAULT | NODE).then(|| &*UNBOUNDED))
    }

    pub fn named(&self, name: &[u8]) -> Option<(UserId, &Arc<User>)> {
        let id = if name == b"default" { DEFAULT } else { self.changes.get(name)?.id };
        self.get(id).map(|user| (id, user))
    }

    /// In the order of names.
    pub fn all(&self) -> Vec<&Arc<User>> {
        let names: BTreeSet<&[u8]> = self.changes.keys().map(Vec::as_slice).chain([&b"default"[..]]).collect();
        names.into_iter().filter_map(|name| Some(self.named(name)?.1)).collect()
    }

    /// The users whose requests need no check, in the order of their ids.
    pub fn unbounded(&self) -> Vec<UserId> {
        self.users.iter().filter(|(_, user)| user.selectors[0].is_unbounded()).map(|(id, _)| *id).collect()
    }

    /// The users that have limits.
    pub fn limited(&self) -> impl Iterator<Item = (UserId, Use)> {
        self.users.iter().map(|(id, user)| (*id, user.limits)).filter(|(_, limits)| *limits != Use::default())
    }

    /// A sentence for each user that differs from an earlier table. It shows no password and no hash.
    pub fn changes_since(&self, before: &UserTable) -> Vec<String> {
        let changed = self.changes.iter().filter(|(name, change)| before.changes.get(*name) != Some(change));
        let sentence = |name: &Vec<u8>| {
            let (old, new, shown) = (before.named(name), self.named(name), name.escape_ascii());
            let Some((_, user)) = new else { return old.map(|_| format!("delete the user {shown}")) };
            let passwords = if old.map_or(&[][..], |(_, old)| &old.hashes) == user.hashes { "" } else { ", with other passwords" };
            Some(format!("{} the user {shown}{passwords}: {}", if old.is_some() { "change" } else { "make" }, user.public_text()))
        };
        changed.filter_map(|(name, _)| sentence(name)).collect()
    }

    /// The user `default` needs no password, unless its port has a file with one.
    pub fn is_open(&self) -> bool {
        !self.is_closed && self.get(DEFAULT).is_some_and(|user| user.is_on && user.takes_any_password)
    }

    /// `by_file`: whether the password is that of the port's file, if it has one. For `default` such a file holds whatever the rules say
    /// about passwords, so that an aclfile with `nopass` does not open a node.
    pub fn log_in(&self, name: &[u8], password: &[u8], by_file: Option<bool>) -> Option<UserId> {
        let (id, user) = self.named(name).filter(|(_, user)| user.is_on && !self.is_closed)?;
        (by_file.filter(|_| id == DEFAULT).unwrap_or(user.takes_any_password) || user.has_password(password)).then_some(id)
    }

    fn take(&mut self, name: &[u8], change: Change, user: Option<Arc<User>>) {
        self.newest = self.newest.max(change.version);
        let id = change.id;
        self.changes.insert(name.to_vec(), change).iter().for_each(|old| drop(self.users.remove(&old.id)));
        self.users.extend(user.map(|user| (id, user)));
        if self.changes.len() - self.users.len() > USERS_MAX {
            let deleted = self.changes.iter().filter(|(_, change)| change.rules.is_empty());
            let oldest = deleted.min_by_key(|(_, change)| change.version).map(|(name, _)| name.clone());
            self.changes.remove(&oldest.unwrap_or_default());
        }
    }

    /// Makes, changes or deletes a user. A deleted `default` is as at the beginning. Call `check_size` afterwards.
    pub fn set(&mut self, name: &[u8], user: Option<User>, now_ms: WallMs) {
        let (known, version) = (self.named(name), self.next_version(now_ms));
        let rules = user.as_ref().map(User::text);
        if known.map(|(_, known)| known.text()) != rules {
            let id = known.map_or_else(|| new_id(name, version), |(id, _)| id);
            self.take(name, Change { version, id, rules: rules.unwrap_or_default().into() }, user.map(Arc::new));
        }
    }

    pub fn check_size(&self) -> Result<(), String> {
        let fits =
            self.users.len() <= USERS_MAX && self.changes.values().map(|change| change.rules.len()).sum::<usize>() <= USERS_BYTES_MAX;
        fits.then_some(()).ok_or_else(|| format!("There can be at most {USERS_MAX} users, with 1 MiB of rules together"))
    }

    /// Has the users of an aclfile, and no others.
    ///
    /// # Errors
    /// The number of the first wrong line, and why. Drop the table then.
    pub fn load(&mut self, text: &str, has_all_channels: bool, now_ms: WallMs) -> Result<(), String> {
        let mut names = BTreeSet::new();
        for (line, number) in text.lines().zip(1..) {
            let mut words = words_of(line.as_bytes());
            let name = match (words.next(), words.next()) {
                (None | Some([b'#', ..]), _) => continue,
                (Some(word), Some(name)) if word.eq_ignore_ascii_case(b"user") => name,
                _ => return Err(format!("line {number} should start with user keyword followed by the username")),
            };
            if !names.insert(name.to_vec()) {
                return Err(format!("line {number}: Duplicate user '{}' found", name.escape_ascii()));
            }
            let user = User::new(name, has_all_channels).with(words, has_all_channels).map_err(|why| format!("line {number}: {why}"))?;
            self.set(name, Some(user), now_ms);
        }
        let others: Vec<_> = self.users.values().map(|user| user.name.clone()).filter(|name| !names.contains(name)).collect();
        others.iter().for_each(|name| self.set(name, None, now_ms));
        self.check_size()
    }

    /// As it is stored and sent. Equal tables have equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        for (name, change) in &self.changes {
            put_bytes(&mut out, name);
            put_varint(&mut out, change.version);
            out.extend(change.id.to_le_bytes());
            put_bytes(&mut out, &change.rules);
        }
        out
    }

    /// Takes in what is newer in an encoded table.
    pub fn merge(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        let mut reader = Reader::new(bytes.strip_prefix(&[FORMAT]).ok_or(Malformed("unknown format of the users"))?);
        while !reader.is_empty() {
            let (name, change) = (reader.bytes()?, Change { version: reader.varint()?, id: reader.u64()?, rules: reader.bytes()?.into() });
            if self.changes.get(name).is_none_or(|known| *known < change) {
                let user = User::new(name, false).with(words_of(&change.rules), false).map_err(|_| Malformed("unknown rules of a user"))?;
                self.take(name, change.clone(), (!change.rules.is_empty()).then(|| Arc::new(user)));
            }
        }
        Ok(())
    }
}
