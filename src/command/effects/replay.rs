//! Runs one effect as its source ran it (rule F8).

use crate::db::{Db, Done};
use crate::table::How;
use crate::table::words::row_of;
use ringkv_base::time::WallMs;
use ringkv_feed::change::{Found, Mark};
use ringkv_wire::resp::{Answer, Args};

/// An error shows at most so much of a key.
const SHOWN_BYTES_MAX: usize = 200;
/// The source has bounded the reply. This node may have less memory, and must still get the same result.
const QUOTA_BYTES: usize = 4 << 30;

impl Db<'_> {
    /// Removes the keys that were missing at the source.
    ///
    /// # Errors
    /// A key is missing that the source had.
    pub fn match_keys<'k>(&mut self, keys: impl Iterator<Item = (&'k [u8], Found)>) -> Done {
        for (key, found) in keys {
            match found {
                Found::Missing => _ = self.remove(key)?,
                Found::Present if !self.exists(key)? => {
                    let shown = key[..key.len().min(SHOWN_BYTES_MAX)].escape_ascii();
                    return Err(format!("the source had the key \"{shown}\", which is missing here").into());
                }
                Found::Present | Found::Unread => {}
            }
        }
        Ok(())
    }

    /// Runs an effect within this database, whatever its role. Nothing is recorded, and `out` stays as it is.
    ///
    /// # Errors
    /// `Retry`, or the data differs from that of the source. The caller must drop all writes.
    pub fn replay<'k>(&mut self, now_ms: WallMs, keys: impl Iterator<Item = (&'k [u8], Found)>, args: Args<'_>, out: &mut Vec<u8>) -> Done {
        let how = row_of(args).filter(|row| row.is_write && row.takes(args.len())).map(|row| row.how);
        let Some(How::Run(command) | How::WaitIf(command) | How::Between(command)) = how else {
            return Err("this release cannot replay that command".into());
        };
        self.work(1)?;
        self.pause_beside(args.span_bytes())?;
        self.writes.quota_bytes = self.writes.quota_bytes.max(QUOTA_BYTES);
        let at = out.len();
        let done = self.at_time(now_ms, |db| {
            db.match_keys(keys)?;
            db.run_unrecorded(command, args, &mut Answer { out, is_resp3: false })?;
            // DEL does not see a hash whose fields have all expired.
            if args.is(0, "del") && out[at..] == *b":0\r\n" && db.look_at_all(&args[1], |stored| stored.is_some())? {
                db.remove_expired_hash(&args[1])?;
            }
            Ok(())
        });
        out.truncate(at);
        done
    }

    /// The commit stores how far its batch has come.
    pub fn set_mark(&mut self, mark: Mark) {
        self.recorder().recorded.mark = Some(mark);
    }
}
