//! Deletes the data of removed namespaces. A node that was away does so when it learns of the removal. Hints and requests that were under
//! way may bring more data, so the check is repeated.

use ringkv_acl::NODE;
use ringkv_keyspace::parts::Parts;
use ringkv_keyspace::places::PLACES;
use ringkv_redis::Redis;
use ringkv_redis::session::call::run_apart;
use ringkv_runtime::Common;
use ringkv_spread::map::{Kind, Rule};
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Without a new removal, only one of so many looks checks the data.
const CHECK_EVERY: u32 = 60;
const FLUSH_MAX: Duration = Duration::from_secs(60);

/// Calls `delete` when `removed` has grown, until it succeeds, and then now and then.
async fn keep_checking<T>(common: &Common, removed: impl Fn() -> Vec<T>, delete: impl AsyncFn(T) -> Option<()>) {
    let mut deleted = 0;
    for look in (0..CHECK_EVERY).cycle().take_while(|_| !common.is_ending()) {
        let all = removed();
        if all.len() > deleted || look == 0 {
            deleted = 0;
            for one in all {
                deleted += usize::from(delete(one).await.is_some());
            }
        }
        common.io.tick(LOOK_EVERY).await;
    }
}

/// Each core runs this for its own engine.
pub(crate) async fn keep_voiding(common: Rc<Common>) {
    let void = async |namespace| {
        for vnode in (0..common.node.vnodes).filter(|_| common.engine.has_namespace(namespace)) {
            if common.engine.newest_version(namespace, vnode).is_some() {
                return common.engine.void_namespace(namespace).await.ok();
            }
            if common.io.slice_is_over() {
                common.io.yield_now().await;
            }
        }
        Some(())
    };
    let removed = || common.engine.namespaces().into_iter().filter(|id| common.namespaces().is_removed(*id)).collect();
    keep_checking(&common, removed, void).await;
}

/// Empties and gathers strict namespaces, so that their groups can end. It runs where `keep_opening` does.
pub(crate) async fn keep_emptying(redis: Rc<Redis>) {
    let empty = async |volume| {
        let is_empty = async || Some(redis.crossing.clone().page(volume, 0..PLACES, 1).await.ok()? == (Vec::new(), None));
        if !is_empty().await? {
            run_apart(&redis, (volume, NODE), redis.common.io.now().plus(FLUSH_MAX), &[&b"flushdb"[..]].into_iter().collect()).await?;
            is_empty().await?.then_some(())?;
        }
        redis.crossing.change(volume, Some(&Rule { kind: Kind::Home, prefix: Vec::new() }), false).await.ok()
    };
    if !redis.is_other_group() {
        keep_checking(&redis.common, || redis.common.node.redis().strict.removed_volumes(), empty).await;
    }
}
