//! CONFIG. Core 0 decides about changes and tells them to the other cores, so that all have them in one order. It also keeps what is to
//! hold after a restart.

use crate::Redis;
use crate::client::Client;
use crate::cores::words::{Pairs, Question, Word};
use crate::pubsub::post::HOST;
use crate::settings::Source;
use ringkv_base::codec::{Malformed, Reader, put_bytes, put_varint};
use ringkv_base::record::NAMESPACE_SYSTEM;
use ringkv_command::db::SYNTAX;
use ringkv_command::keys::glob::{self, fits};
use ringkv_engine::{EngineError, KeyRef};
use ringkv_io::Class;
use ringkv_wire::resp::{Answer, Args};
use std::rc::Rc;
use std::sync::Arc;

/// Where kept settings lie: token 0 belongs to core 0 whatever the number of cores.
const KEPT: KeyRef<'static> = KeyRef { namespace: NAMESPACE_SYSTEM, token: 0, key: b"redis settings" };
/// The first number of what lies there.
const KEPT_FORMAT: u64 = 1;

fn encode(pairs: &Pairs) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, KEPT_FORMAT);
    put_varint(&mut out, pairs.len() as u64);
    for (name, text) in pairs {
        put_bytes(&mut out, name.as_bytes());
        put_bytes(&mut out, text.as_bytes());
    }
    out
}

fn decode(bytes: &[u8]) -> Result<Pairs, Malformed> {
    let mut reader = Reader::new(bytes);
    if reader.varint()? != KEPT_FORMAT {
        return Err(Malformed("unknown format of kept settings"));
    }
    let text = |reader: &mut Reader<'_>| Ok(String::from_utf8_lossy(reader.bytes()?).into_owned());
    (0..reader.varint()?).map(|_| Ok((text(&mut reader)?, text(&mut reader)?))).collect()
}

/// # Errors
/// Of the disk.
pub(crate) async fn config_command(redis: &Rc<Redis>, client: &Client, args: Args<'_>, answer: &mut Answer<'_>) -> Result<(), EngineError> {
    let refused = if args.is(1, "get") {
        follow_settings(redis);
        // All patterns together are bounded as one is.
        match glob::check(&args.from(2).iter().collect::<Vec<_>>().join(&b'*')) {
            Ok(()) => show_settings(redis, client, args.from(2), answer),
            Err(why) => answer.error(why),
        }
        return Ok(());
    } else if args.is(1, "set") && args.len().is_multiple_of(2) {
        let word = |at: usize| String::from_utf8_lossy(&args[at]).into_owned();
        let pairs = (2..args.len()).step_by(2).map(|at| (word(at), word(at + 1))).collect();
        let refused = redis.ask_core(0, Question::Configure(Arc::new(pairs))).await?.text;
        // The next leader is to have them, too.
        if refused.is_empty() && redis.databases.spans_nodes() {
            keep_settings(redis).await?;
            tell_nodes(redis).await;
        }
        refused
    } else if args.is(1, "resetstat") {
        redis.ask_everybody(Question::ResetStats).await?;
        Vec::new()
    } else if args.is(1, "rewrite") {
        redis.ask_core(0, Question::KeepSettings).await?.text
    } else {
        SYNTAX.into()
    };
    if refused.is_empty() {
        answer.ok();
    } else {
        // An error of another core's disk comes as an answer.
        answer.error(String::from_utf8_lossy(&refused).trim_start_matches('-').trim_end());
    }
    Ok(())
}

/// The first group's leader waits until all nodes that run have its settings.
async fn tell_nodes(redis: &Redis) {
    let Some((host, groups)) = redis.host().zip(redis.crossing.groups.as_ref()) else { return };
    let word = Word::Settings(redis.settings.shared(groups.leading.term).into());
    word.tell_others(&host.common);
    host.hear(HOST, word.clone());
    // The task belongs to the core, which outlives this leader.
    let telling = host.common.io.clone().spawn(Class::Foreground, async move {
        host.ask_nodes(Some(word), Question::Nothing).await;
        host.ask_others(Question::Nothing).await;
    });
    telling.await;
}

/// Any other node gets them with the routing table.
pub(crate) fn follow_settings(redis: &Redis) {
    if let Some(routing) = redis.lanes.as_ref().and_then(|lanes| lanes.watcher.routing()) {
        redis.settings.adopt(&routing.settings);
    }
}

fn show_settings(redis: &Redis, client: &Client, patterns: Args<'_>, answer: &mut Answer<'_>) {
    let patterns: Vec<Vec<u8>> = patterns.iter().map(<[u8]>::to_ascii_lowercase).collect();
    let mut found = redis.settings.shown(&redis.common.node);
    found.retain(|(name, _)| patterns.iter().any(|pattern| fits(pattern, name.as_bytes())));
    answer.map(found.len());
    for (name, value) in found {
        answer.bulk(name.as_bytes());
        let is_on = name == "cluster-enabled" && client.about.borrow().port.is_for_cluster_clients();
        answer.bulk(if is_on { b"yes" } else { value.as_bytes() });
    }
}

/// Core 0 changes settings here and tells the others.
fn tell_settings(redis: &Redis, pairs: &Arc<Pairs>) -> Result<(), String> {
    redis.settings.change(pairs, Source::Client)?;
    Word::Configure(pairs.clone()).tell_others(&redis.common);
    Ok(())
}

/// The same: the error, if there is one. When it is through, all cores have the settings.
pub(crate) async fn change_settings(redis: &Redis, pairs: &Arc<Pairs>) -> Vec<u8> {
    if let Err(text) = tell_settings(redis, pairs) {
        return text.into_bytes();
    }
    // Mail is read in order.
    redis.ask_others(Question::Nothing).await;
    Vec::new()
}

/// Core 0 keeps what clients have changed: the error, if there is one.
pub(crate) async fn keep_settings(redis: &Redis) -> Result<Vec<u8>, EngineError> {
    let (kept, lost) = redis.settings.changed();
    let mut batch = redis.common.engine.batch(true);
    batch.put_value(KEPT, &encode(&kept), redis.common.engine.stamp(redis.common.io.wall_ms()), 0);
    let stored = redis.shared.write_when_possible(|| redis.common.engine.write(&batch)).await;
    redis.common.engine.give_back(batch);
    redis.common.engine.wait_durable(stored?).await?;
    if lost.is_empty() {
        return Ok(Vec::new());
    }
    let why = "the node's flags or its configuration file say something else, which holds again after a restart";
    Ok(format!("ERR Rewriting config file: all is kept but {}: {why}", lost.join(", ")).into_bytes())
}

/// Another group keeps the settings of the first, with the records of this turn.
pub(crate) fn store_settings_beside(redis: &Redis) {
    let kept = encode(&redis.settings.changed().0);
    if redis.common.has_room_beside(kept.len()) {
        redis.common.store_beside(KEPT, Some(&kept));
    }
}

/// Takes up what was kept before the node ended. Core 0 does so before it serves.
///
/// # Errors
/// Of the disk.
pub(crate) async fn load_settings(redis: &Redis) -> Result<(), EngineError> {
    let Some(value) = redis.common.engine.read_value(KEPT, redis.common.io.wall_ms()).await? else { return Ok(()) };
    let kept = decode(&value.bytes).map_err(|error| EngineError::corrupt("the kept settings", 0, error))?;
    for pair in kept.into_iter().filter(|(name, _)| !redis.settings.is_given(name)) {
        // One that this version does not know has no effect. The other cores read this before any client comes to them.
        let _ = tell_settings(redis, &Arc::new(vec![pair]));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_kept_settings_stay_readable_and_other_formats_are_refused() {
        let pairs = vec![("maxmemory".to_owned(), "5".to_owned()), ("save".to_owned(), String::new())];
        let bytes = encode(&pairs);
        assert_eq!(bytes, b"\x01\x02\x09maxmemory\x015\x04save\x00", "as released versions read it");
        assert_eq!(decode(&bytes), Ok(pairs));
        assert!(decode(b"\x02\x00").is_err() && decode(b"\x01\xff\xff\xff\xff\x0f").is_err());
    }
}
