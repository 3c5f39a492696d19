//! What a cluster remembers of its aclfiles, so that an old file undoes no later change.
//!
//! The table of users has a mark for each text that was loaded or saved, and one for the last `ACL SAVE`. Marks have versions, and nodes
//! merge them with the users.

use super::table::UserTable;
use ringkv_base::checksum::hash64;
use ringkv_base::time::WallMs;

const SAVE_MARK: &str = "save";
/// The version of a file that a node has, but has not loaded.
const UNLOADED: u64 = 1;
/// The time at which a founder loads its first file. It is before every change of the cluster, whatever the clocks say.
pub const FOUNDING_MS: WallMs = UNLOADED + 1;

/// Identifies the text of an aclfile.
pub fn file_hash(text: &str) -> u64 {
    hash64(text.as_bytes())
}

fn mark_of(hash: u64) -> String {
    format!("{hash:016x}")
}

impl UserTable {
    /// The users as an aclfile has them.
    ///
    /// # Errors
    /// They are not valid UTF-8.
    pub fn text(&self) -> Result<String, &'static str> {
        let lines = self.all().iter().flat_map(|user| [user.line(), b"\n".to_vec()]).flatten().collect();
        String::from_utf8(lines).map_err(|_| "a name or pattern is no text in UTF-8, so no file can hold it")
    }

    /// Whether loading this text would change a user.
    pub fn differs_from(&self, text: &str, has_all_channels: bool) -> bool {
        let mut loaded = UserTable::default();
        loaded.load(text, has_all_channels, 0).is_err() || loaded.text() != self.text()
    }

    /// Whether a file gives any user a limit.
    pub fn has_limits_in(text: &str) -> bool {
        let mut loaded = UserTable::default();
        loaded.load(text, false, 0).is_ok() && loaded.limited().next().is_some()
    }

    /// As `load`. The text becomes the cluster's newest file.
    pub fn load_file(&mut self, text: &str, has_all_channels: bool, now_ms: WallMs) -> Result<(), String> {
        self.load(text, has_all_channels, now_ms)?;
        self.note_file(file_hash(text), self.next_version(now_ms));
        Ok(())
    }

    /// Notes that a file has the users of this version.
    pub fn note_file(&mut self, hash: u64, version: u64) {
        self.raise_mark(&mark_of(hash), version);
    }

    /// Notes that a node has this file, without loading it.
    pub fn note_unloaded_file(&mut self, hash: u64) {
        self.note_file(hash, UNLOADED);
    }

    /// Whether some node has had this file.
    pub fn knows_file(&self, hash: u64) -> bool {
        self.mark(&mark_of(hash)) > 0
    }

    /// Asks every node to write its file.
    pub fn note_save(&mut self, now_ms: WallMs) {
        self.raise_mark(SAVE_MARK, self.next_version(now_ms));
    }

    /// The version of the last `ACL SAVE`, if this file is older.
    pub fn save_missed_by(&self, hash: u64) -> Option<u64> {
        Some(self.mark(SAVE_MARK)).filter(|saved| *saved > self.mark(&mark_of(hash)))
    }

    /// Whether another file was loaded or saved after this one. Of two files that were never loaded, each may be the older one.
    pub fn is_file_outdated(&self, hash: u64) -> bool {
        let (own, version) = (mark_of(hash), self.mark(&mark_of(hash)));
        self.marks().any(|(name, other)| name != own.as_bytes() && (other > version || version <= UNLOADED))
    }
}
