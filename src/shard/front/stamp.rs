//! `Command::Stamp`: the first round of a put by itself (P1). A client that has the version before it sends the write can repeat the write
//! at any node, even if the first one never answers.

use super::own::OwnRequest;
use super::perform::tell_trouble;
use super::shard::Shard;
use ringkv_base::record::{Version, token_of};
use ringkv_io::Class;
use ringkv_runtime::answers::TOO_MANY_WAIT;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::command::{Command, ErrorCode, Reply, Request};
use ringkv_wire::native::{Form, decode_request};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Answers with a version, and stores nothing. In a cluster any core can do that for any key.
pub(super) fn serve(shard: &Rc<Shard>, ticket: Ticket, request: &Request<'_>, (form, body): (Form, &[u8])) {
    if let Some(cluster) = &shard.cluster {
        let deadline = shard.common.deadline(request.deadline_ms);
        if cluster.refuses(&ticket, request, deadline) {
            return;
        }
        if let Command::Stamp { keys } = &request.command
            && let [key] = keys[..]
            && cluster.clock.may_stamp()
        {
            return cluster.coordinate_stamp(ticket, request, key, deadline);
        }
    }
    if !shard.common.admit.begin() {
        return shard.common.fail(&ticket, ErrorCode::Overloaded, TOO_MANY_WAIT);
    }
    let (kept, shard, body) = (shard.common.keep(&ticket, body.len()), shard.clone(), body.to_vec());
    drop(shard.common.io.clone().spawn(Class::Foreground, async move {
        let (_kept, request) = (kept, decode_request(form, &body).expect("decoded once before"));
        let Command::Stamp { keys } = &request.command else { unreachable!("only stamps are routed here") };
        if let Some(version) = version_for(&shard, &ticket, &request, keys).await {
            shard.common.answer(&ticket, &Reply::Done { version });
        }
        shard.common.admit.end();
    }));
}

/// One version for writes of these keys. Returns `None`, after answering with the error, if there is none.
pub(super) async fn version_for(shard: &Rc<Shard>, ticket: &Ticket, request: &Request<'_>, keys: &[&[u8]]) -> Option<Version> {
    if let Some(cluster) = &shard.cluster {
        let stamped = cluster.quorum_stamp(request, keys, shard.common.deadline(request.deadline_ms)).await;
        return stamped.map_err(|trouble| tell_trouble(shard, ticket, trouble)).ok();
    }
    // Each core has its own clock. The version must be above what the keys' cores have given, or the write would lose to an earlier one.
    let mut others = BTreeMap::from_iter(keys.iter().map(|key| (shard.common.owner(token_of(key)), *key)));
    others.remove(&shard.common.core());
    let ask = |key| OwnRequest::begin(shard, &Request { command: Command::Stamp { keys: vec![key].into() }, ..*request });
    for asked in Vec::from_iter(others.into_values().map(ask)) {
        let observed = asked.replies(|reply| {
            if let Reply::Done { version } = reply {
                shard.common.engine.observe(version);
            }
        });
        observed.await.map_err(|failure| failure.tell(&shard.common, ticket)).ok()?;
    }
    let version = shard.common.engine.stamp(shard.common.io.wall_ms());
    if !matches!(&request.command, Command::MultiPut(put) if put.write.announce) {
        return Some(version);
    }
    let told = shard.common.engine.make_ceiling_durable(version).await;
    told.map_err(|error| shard.common.fail_by_engine(ticket, &error)).ok().map(|()| version)
}
