//! The versions of keys, for commands that show them to clients. A version's hybrid clock is enough to tell two writes apart.

use crate::db::current::committed;
use crate::db::{CommandError, Content, Db, Done, New, Space, Stored, Write};

impl Db<'_> {
    /// The clock of the write that gave a key its value. It may be the commit that is still to come.
    ///
    /// # Errors
    /// `Retry`.
    pub fn clock_of(&mut self, key: &[u8]) -> Result<u64, CommandError> {
        if self.has_written(key) {
            return self.clock_of_commit();
        }
        loop {
            match self.keys.version_of(key) {
                Err(CommandError::Retry) => self.load()?,
                found => return found.map(|version| version.first_hlc()),
            }
        }
    }

    /// The clock that the commit of the buffered writes will have.
    pub(crate) fn clock_of_commit(&mut self) -> Result<u64, CommandError> {
        let stamp = match self.writes.stamp {
            Some(stamp) => stamp,
            None => *self.writes.stamp.insert(self.keys.stamp()?),
        };
        Ok(stamp.hlc())
    }

    /// The value that is written under a key gets this clock, as one that has only moved here. 0 changes nothing.
    pub fn keep_clock(&mut self, key: &[u8], clock: u64) {
        if clock > 0 {
            self.writes.clocks.insert(key.to_vec(), clock);
        }
    }

    /// Adds its value to each key of which only the deadline or some nodes were written. So every write gives a key a new version.
    ///
    /// # Errors
    /// `Retry`.
    pub fn write_whole(&mut self) -> Done {
        for at in 0..self.writes.rows.len() {
            if let Write { space: Space::Keys, key, new: New::Deadline | New::Parts, .. } = &self.writes.rows[at] {
                self.write_again(&key.clone())?;
            }
        }
        Ok(())
    }

    /// Like `write_whole`, but a key that had no deadline gets only its new one. So the writes do not depend on a value that may expire
    /// before they are stored.
    ///
    /// # Errors
    /// As `work`.
    pub fn write_expiring_whole(&mut self) -> Done {
        for at in 0..self.writes.rows.len() {
            let Write { space: Space::Keys, key, new: new @ (New::Deadline | New::Parts), .. } = &self.writes.rows[at] else { continue };
            let (key, mut needs_value) = (key.clone(), *new == New::Parts);
            self.work(1)?;
            while let Err(stop) = committed(self.keys, &key, &mut |had| needs_value |= had.is_some_and(|had| had.deadline_ms != 0)) {
                if stop != CommandError::Retry {
                    return Err(stop);
                }
                self.load()?;
            }
            if needs_value {
                self.write_again(&key)?;
            }
        }
        Ok(())
    }

    /// Whether another replica may have reclaimed a key's value, although it has not expired. See `Keyspace::reclaimed_ms`.
    pub(crate) fn may_be_reclaimed(&mut self, key: &[u8]) -> Result<bool, CommandError> {
        let (reclaimed_ms, mut deadline_ms) = (self.keys.reclaimed_ms(), 0);
        if reclaimed_ms <= self.now_ms {
            return Ok(false);
        }
        loop {
            match committed(self.keys, key, &mut |had| deadline_ms = had.map_or(0, |had| had.deadline_ms)) {
                Err(CommandError::Retry) => self.load()?,
                found => return found.map(|()| (1..=reclaimed_ms).contains(&deadline_ms)),
            }
        }
    }

    /// Writes a key with the value and the deadline that it has.
    pub(crate) fn write_again(&mut self, key: &[u8]) -> Done {
        // The command has seen the key, but a replayed one ran at an earlier time.
        let now_ms = std::mem::take(&mut self.now_ms);
        let found = self.look_in(Space::Keys, key, |stored| match stored {
            Some(Stored { content: Content::String(bytes), deadline_ms }) => (New::String(bytes.to_vec()), deadline_ms),
            Some(Stored { content: Content::Collection { of, bytes }, deadline_ms }) => (New::Collection(of, bytes.to_vec()), deadline_ms),
            None => (New::Absent, 0),
        });
        self.now_ms = now_ms;
        let (new, deadline_ms) = found?;
        self.writes.put(Write { space: Space::Keys, key: key.to_vec(), new, deadline_ms });
        Ok(())
    }

    /// Call it before a write whose clock must be new. Two writes of one commit have the same clock, and a client may have been shown that
    /// of the first.
    ///
    /// # Errors
    /// That is so. The commands of a pipeline then run one by one.
    pub(crate) fn keep_clocks_apart(&self, key: &[u8]) -> Done {
        if self.writes.stamp.is_some() && self.has_written(key) {
            return Err("ERR the transaction has shown the version of this key, and cannot write it again".into());
        }
        Ok(())
    }

    /// Lets a command that was sent as a read write. It starts again as a long command, which has the database's write lock.
    ///
    /// # Errors
    /// `Retry`.
    pub(crate) fn keep_writers_out(&mut self) -> Done {
        if self.keys.is_long() { Ok(()) } else { self.pause() }
    }

    fn has_written(&self, key: &[u8]) -> bool {
        matches!(self.writes.find(Space::Keys, key), Some(Write { new: New::Absent | New::String(_) | New::Collection(..), .. }))
    }
}
