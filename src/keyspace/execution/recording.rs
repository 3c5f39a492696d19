//! Sets up the recorder of a run, by the cluster's role in the change feed (rules F1 and F10).

use crate::database::DatabasePart;
use crate::execution::view::Guard;
use crate::shared::Shared;
use ringkv_command::db::Writes;
use ringkv_command::effects::{Mode, READONLY, Recorder};
use ringkv_feed::state::Role;

const UNKNOWN_NAME: &str = "TRYAGAIN this node does not know the namespace yet";

impl Shared {
    /// Prepares a recorder for the commands of clients in one database. The number of a strict namespace is its volume.
    pub(crate) fn aim(&self, recorder: &mut Recorder, role: Role, number: u8) {
        let strict = &self.common.node.redis().strict;
        recorder.number = number;
        recorder.namespace = strict.name_of(number);
        recorder.mode = match role {
            Role::Off | Role::Source => Mode::Source,
            Role::Fenced if self.feed.is_planted(ringkv_feed::Planted::IgnoresFence) => Mode::Source,
            Role::Fenced | Role::Mirror => Mode::Refuses(READONLY),
            Role::Loading => Mode::Loading(self.reclaim_ms()),
        };
        if recorder.namespace.as_ref().is_some_and(String::is_empty) {
            recorder.namespace = strict.former_name_of(number);
            // A removed namespace is emptied in any role. If its name has a new owner, `record_new_namespace` has the effect.
            if role != Role::Source || recorder.namespace.is_none() {
                recorder.mode = if strict.removed_volumes().contains(&number) { Mode::Silent } else { Mode::Refuses(UNKNOWN_NAME) };
            }
        }
    }
}

impl DatabasePart {
    #[inline(always)]
    pub(super) fn begin_recording(&self, writes: &mut Writes, guard: Guard) {
        if self.shared.feed.role() != Role::Off {
            self.add_recorder(writes, guard);
        }
    }

    #[inline(never)]
    fn add_recorder(&self, writes: &mut Writes, guard: Guard) {
        let (recorder, role) = (writes.recorder.insert(Box::default()), self.shared.feed.role());
        self.shared.aim(recorder, role, self.number.get());
        if guard != Guard::Owner {
            let is_named = !self.is_strict() || recorder.namespace.is_some();
            recorder.mode = if is_named && matches!(role, Role::Source | Role::Fenced) { Mode::Upkeep } else { Mode::Silent };
        } else if role == Role::Source && self.is_strict() && self.map().epoch == 0 {
            // Its first writes must follow the effect of `record_new_namespace`.
            let removed = self.shared.common.node.redis().strict.removed_volumes();
            if !removed.is_empty() && !removed.contains(&self.volume) {
                recorder.mode = Mode::Refuses(UNKNOWN_NAME);
            }
        }
    }
}
