//! A node that was alone becomes the first of a cluster: its databases move from the cores' engines into the folder of a replica.
//!
//! Nothing is copied. All cores put a snapshot into `databases.new`, then drop what they have of the databases, and the folder is renamed.
//! The snapshot's `LAYOUT` says that the first step is complete, so a start after a crash goes on with the second.

use ringkv_base::limits::is_of_database;
use ringkv_base::limits::{CORES_MAX, DATABASES};
use ringkv_engine::EngineError;
use ringkv_engine::folder::recover::{exists, remove_all};
use ringkv_engine::format::layout::LAYOUT;
use ringkv_keyspace::places::volume_of;
use ringkv_peers::bridge::{ADOPTED_FOLDER, DATABASES_FOLDER, DatabasesBridge};
use ringkv_quorum::cluster::Cluster;
use ringkv_runtime::plan::{Plan, StartFailure};
use std::sync::atomic::Ordering;
use std::time::Duration;

const STAGING_FOLDER: &str = "databases.new";
const NOT_ALONE: &str = "the data folder holds databases of a node by itself, and the cluster has its own: start the node without the \
                         cluster's flags, copy them with `ringkv import`, and remove them with FLUSHALL";

/// Every core calls this before it serves.
///
/// # Errors
/// The cluster has other nodes or databases already; of the disk.
pub(crate) async fn adopt_databases(cluster: &Cluster, bridge: &DatabasesBridge, plan: &Plan) -> Result<(), StartFailure> {
    let (io, engine, is_first) = (&cluster.io, &cluster.engine, cluster.core() == 0);
    let (staging, target) = (plan.data.join(STAGING_FOLDER), plan.data.join(DATABASES_FOLDER));
    let copy = staging.join(ADOPTED_FOLDER);
    // The homes of the databases, and the partitions of spread ones.
    let partitions = if engine.has_partitions() { CORES_MAX as u32 } else { DATABASES.into() };
    let vnodes: Vec<u32> = (0..partitions.min(cluster.node.vnodes)).collect();
    let namespaces: Vec<_> = engine.namespaces().into_iter().filter(|namespace| is_of_database(*namespace)).collect();
    if cluster.topology().nodes().len() > 1 || exists(io, &target).await? {
        for namespace in namespaces.into_iter().filter(|namespace| volume_of(*namespace).is_some()) {
            for vnode in &vnodes {
                if has_keys(cluster, namespace, *vnode).await? {
                    return Err(StartFailure::Contradiction(NOT_ALONE.to_owned()));
                }
            }
        }
        return Ok(());
    }
    let is_copied = exists(io, &copy.join(LAYOUT)).await?;
    bridge.adopting.fetch_add(usize::from(is_copied || !namespaces.is_empty()), Ordering::AcqRel);
    let mut steps = 0;
    let mut all_cores = async || {
        steps += usize::from(plan.cores);
        bridge.adoption_steps.fetch_add(1, Ordering::AcqRel);
        while bridge.adoption_steps.load(Ordering::Acquire) < steps {
            if plan.stop.load(Ordering::Acquire) {
                return Err(StartFailure::Stopped);
            }
            io.sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    };
    all_cores().await?;
    if bridge.adopting.load(Ordering::Acquire) == 0 {
        return Ok(());
    }
    if !is_copied {
        if is_first {
            remove_all(io, &staging).await?;
            io.make_durable_dir(&staging).await.map_err(EngineError::from)?;
            io.make_durable_dir(&copy).await.map_err(EngineError::from)?;
        }
        all_cores().await?;
        engine.snapshot(&copy).await?;
        all_cores().await?;
        if is_first {
            cluster.node.store.replica_layout(io, &copy).await?;
        }
        all_cores().await?;
    }
    engine.void_vnodes(&vnodes, |namespace, _| is_of_database(namespace), 0).await?;
    all_cores().await?;
    if is_first {
        io.rename(&staging, &target).await.map_err(EngineError::from)?;
        io.sync_dir(&plan.data).await.map_err(EngineError::from)?;
    }
    Ok(())
}

/// Whether this core has a live key there.
async fn has_keys(cluster: &Cluster, namespace: u32, vnode: u32) -> Result<bool, EngineError> {
    let first = u64::from(vnode) << (64 - cluster.node.vnodes.trailing_zeros());
    let mut from = (cluster.node.store.owner(vnode) == cluster.core()).then_some(first);
    while let Some(token) = from {
        let (heads, next) = cluster.engine.scan_heads(namespace, vnode, token, 256, cluster.io.wall_ms()).await?;
        if !heads.is_empty() {
            return Ok(true);
        }
        from = next;
    }
    Ok(false)
}
