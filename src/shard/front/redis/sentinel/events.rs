//! What subscribers of the Sentinel port hear: `+switch-master`, `+slave`, `+sdown` and `-sdown`, in the words of Redis Sentinel.
//!
//! These channels are apart from those of the Redis port. No client can publish to them.

use super::{Instance, View};
use crate::flow::receipt::Receipt;
use crate::front::redis::client::{Client, Port};
use crate::front::shard::Shard;
use ringkv_command::glob::fits;
use ringkv_wire::resp::Answer;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(20);

type Event = (&'static str, String);

/// What subscribers were told last.
#[derive(Default)]
struct Told {
    master: Option<Instance>,
    down: BTreeSet<u64>,
}

impl Told {
    /// The events that lead to `view`. The master changes only when there is a leader, so one failover is one `+switch-master`.
    fn update(&mut self, name: &str, view: &View) -> Vec<Event> {
        let Ok(master) = &view.master else { return Vec::new() };
        let mut events = Vec::new();
        let down = view.others.iter().filter(|it| it.redis != 0 && !it.is_up).map(|it| it.node).collect();
        let was_down = std::mem::replace(&mut self.down, down);
        if let Some(old) = &self.master {
            for it in view.others.iter().filter(|it| was_down.contains(&it.node) != self.down.contains(&it.node)) {
                events.push((if it.is_up { "-sdown" } else { "+sdown" }, describe(name, it, old)));
            }
        }
        if view.leader.is_some()
            && let Some(old) = self.master.replace(master.clone())
            && (&old.host, old.redis) != (&master.host, master.redis)
        {
            events.push(("+switch-master", format!("{name} {} {} {} {}", old.host, old.redis, master.host, master.redis)));
            events.extend(view.replicas().map(|it| ("+slave", describe(name, it, master))));
        }
        events
    }
}

/// Sentinel's "instance details".
fn describe(name: &str, Instance { node, host, redis, .. }: &Instance, master: &Instance) -> String {
    if *node == master.node {
        format!("master {name} {host} {redis}")
    } else {
        format!("slave {host}:{redis} {host} {redis} @ {name} {} {}", master.host, master.redis)
    }
}

/// Runs on core 0 of a cluster's node, until the shard closes.
pub(crate) async fn keep_telling(shard: Rc<Shard>) {
    let (mut told, mut had_master) = (Told::default(), false);
    while !shard.common.is_closing() {
        let view = View::of(&shard, shard.common.node.listen_ip());
        let events = told.update(&shard.common.node.redis().sentinel.name, &view);
        if !events.is_empty() {
            subscribers(&shard).for_each(|client| tell(&client, &events));
        }
        // A node that is cut off learns of no failover. Its subscribers must look for another Sentinel.
        if std::mem::replace(&mut had_master, view.master.is_ok()) && !had_master {
            subscribers(&shard).for_each(|client| client.end());
        }
        shard.common.io.sleep(LOOK_EVERY).await;
    }
}

fn subscribers(shard: &Shard) -> impl Iterator<Item = Rc<Client>> {
    shard.redis.clients.all().into_iter().filter(|client| client.about.borrow().port == Port::Sentinel && client.is_subscribed())
}

fn tell(client: &Rc<Client>, events: &[Event]) {
    let mut out = Vec::new();
    {
        let about = client.about.borrow();
        let mut answer = Answer { out: &mut out, is_resp3: about.is_resp3 };
        let mut say = |words: &[&[u8]]| {
            answer.push(words.len());
            words.iter().for_each(|word| answer.bulk(word));
        };
        for (channel, text) in events.iter().map(|(channel, text)| (channel.as_bytes(), text.as_bytes())) {
            if about.channels.contains(channel) {
                say(&[b"message", channel, text]);
            }
            for pattern in about.patterns.iter().filter(|pattern| fits(pattern, channel)) {
                say(&[b"pmessage", pattern, channel, text]);
            }
        }
    }
    if !out.is_empty() {
        client.push(Receipt::FULFILLED, &mut out);
    }
}
