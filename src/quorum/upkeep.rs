//! What a core of a cluster does beside answering, for as long as it lives.

use super::cluster::Cluster;
use crate::metadata::decisions;
use crate::metadata::stored_routing;
use crate::metadata::{announce, bridge};
use crate::repair::{catch_up, forget};
use crate::serving::peers;
use crate::serving::replicate::serve_proven;
use crate::{health, moves, regions, repair};
use ringkv_io::Class;
use std::rc::Rc;

/// Begins all of it.
pub fn begin(cluster: &Rc<Cluster>) {
    let io = &cluster.io;
    let weak = Rc::downgrade(cluster);
    let serve_own_link = move |socket| {
        let Some(ours) = weak.upgrade() else { return };
        drop(ours.io.clone().spawn(Class::Foreground, async move { serve_proven(&ours, socket, ours.me, Vec::new()).await }));
    };
    if let Some(peers) = &cluster.peers {
        peers.on_own_link.get_or_init(|| Box::new(serve_own_link));
    }
    let ours = cluster.clone();
    drop(io.spawn(Class::Foreground, async move { ours.requests.keep_time(&ours).await }));
    drop(io.spawn(Class::Foreground, peers::watch(cluster.clone())));
    let ours = cluster.clone();
    drop(io.spawn(Class::Replication, async move { ours.handoff.keep_sending(&ours).await }));
    let ours = cluster.clone();
    drop(io.spawn(Class::Background, async move { ours.handoff.keep_tidy(&ours).await }));
    let ours = cluster.clone();
    drop(io.spawn(Class::Foreground, async move { ours.clock.keep_ceiling().await }));
    drop(io.spawn(Class::Foreground, crate::metadata::logs::keep_noting_log(cluster.clone())));
    if cluster.engine.doubts_wall_clock() {
        let ours = cluster.clone();
        drop(io.spawn(Class::Foreground, async move { ours.clock.keep_trusted_time().await }));
    }
    cluster.engine.keep_versions();
    repair::start(cluster);
    regions::start(cluster);
    catch_up::start(cluster);
    moves::start(cluster);
    forget::start(cluster);
    if cluster.core() == 0 {
        if let Some(peers) = &cluster.peers {
            drop(io.spawn(Class::Foreground, bridge::keep_publishing(cluster.clone(), peers.bridge.clone())));
            drop(io.spawn(Class::Foreground, health::keep_watching(cluster.clone(), peers.watcher.clone())));
            drop(io.spawn(Class::Foreground, stored_routing::keep(cluster.clone(), peers.watcher.clone())));
            if let Some(registry) = &cluster.registry {
                drop(io.spawn(Class::Foreground, announce::keep_fetching(cluster.clone(), registry.clone())));
            }
        }
        let ours = cluster.clone();
        drop(io.spawn(Class::Background, async move { decisions::compare_with_all(&ours).await }));
    }
}
