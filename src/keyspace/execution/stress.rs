//! What stress mode (`ringkv_command::db::stress`) does to a database between two commands.

use crate::database::DatabasePart;
use ringkv_command::db::stress::{self, Path};
use ringkv_io::Class;

impl DatabasePart {
    /// Drops caches and starts flushes, as a node that is short of memory does. Merges follow from the flushes.
    #[cold]
    pub(crate) fn shake(&self) {
        stress::redraw_cache();
        if stress::happens(Path::CachesDropped) {
            self.engine().drop_caches();
        }
        if stress::happens(Path::PartsDropped) {
            self.shared.kept.borrow_mut().drop_closed();
        }
        if !self.engine().is_behind() && stress::happens(Path::Flushed) {
            let engine = self.engine().clone();
            drop(self.io().spawn(Class::Foreground, async move { drop(engine.flush().await) }));
        }
    }
}
