//! The level `each_quorum` during an upgrade. Older nodes understand neither a request nor a table of namespaces that names it.

use super::route::RequestFrame;
use super::shard::Shard;
use ringkv_base::limits::REGIONS_VERSION;
use ringkv_base::time::Mono;
use ringkv_io::Class;
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::answers::TOO_MANY_WAIT;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{ErrorCode, Level, LevelsAsked};
use ringkv_wire::native::Form;
use std::rc::Rc;

#[inline]
pub(super) fn is_named(levels: LevelsAsked) -> bool {
    levels.write == Some(Level::EACH_QUORUM) || levels.read == Some(Level::EACH_QUORUM)
}

pub(super) fn is_too_new(shard: &Shard) -> bool {
    shard.cluster.as_ref().is_some_and(|cluster| cluster.topology().version() < REGIONS_VERSION)
}

/// Fails unless all nodes know the level. A new cluster gets the time to decide its version.
pub(super) async fn await_upgrade(shard: &Shard, deadline: Mono) -> Result<(), Failure> {
    let is_known = shard.merging.await_version(REGIONS_VERSION, deadline).await;
    if is_known { Ok(()) } else { Err("the level each_quorum needs release 0.1.15 on all nodes".into()) }
}

/// Routes a request again after `await_upgrade`, or refuses it before it has any effect.
#[cold]
pub(super) fn hold(shard: &Rc<Shard>, ticket: Ticket, (form, body): (Form, &[u8]), deadline: Mono) {
    if !shard.common.admit.begin() {
        return shard.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
    }
    let (kept, shard, body) = (shard.common.keep(&ticket, body.len()), shard.clone(), body.to_vec());
    drop(shard.common.io.clone().spawn(Class::Foreground, async move {
        let upgraded = await_upgrade(&shard, deadline).await;
        drop(kept);
        shard.common.admit.end();
        match upgraded {
            Ok(()) => shard.handle_asked(ticket, &RequestFrame::new(form, &body)),
            Err(failure) => failure.tell(&shard.common, &ticket),
        }
    }));
}
