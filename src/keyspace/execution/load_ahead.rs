//! Reads the cold keys of a job's next commands into the cache, all together. The commands then run from memory.

use crate::database::DatabasePart;
use crate::messages::forwarded::Forwarded;
use ringkv_base::limits::CHUNK_BYTES;
use ringkv_command::db::Space;
use ringkv_io::Boxed;
use ringkv_io::executor::signal::all;

/// So many keys are looked at, or half as many if the job only reads. More reads at once would hold up those of other clients.
const KEYS_MAX: usize = 8;

impl DatabasePart {
    /// `at` is the first row of the unit that has missed a key. Later commands count only if they are the same as that one, since others
    /// may write without reading. A read that fails is left to its command.
    pub fn load_ahead<'a>(&'a self, job: &'a Forwarded, at: usize) -> Boxed<'a, ()> {
        Box::pin(async move {
            let (engine, admit, mut keys) = (self.engine(), &self.shared.common.admit, Vec::new());
            let keys_max = if job.writes { KEYS_MAX } else { KEYS_MAX / 2 }.min(admit.reads_at_once(CHUNK_BYTES));
            for next in (at..job.rows.len()).take(2 * KEYS_MAX).filter(|next| std::ptr::eq(job.rows[*next], job.rows[at])) {
                job.program.step(next).for_each_key(|key| {
                    if keys.len() < keys_max && self.owns(key) {
                        keys.push(self.key(Space::Keys, key));
                    }
                });
            }
            let _permit = admit.read(CHUNK_BYTES * keys.len()).await;
            all(keys.into_iter().map(|key| engine.read(key)).collect()).await;
        })
    }
}
