//! What subscribers of the Sentinel port hear: `+switch-master`, `+sdown` and `-sdown`, in the words of Redis Sentinel.
//!
//! These channels are apart from those of the Redis port. No client can publish to them.

use super::{Instance, View};
use crate::Redis;
use crate::client::{Client, Port};
use ringkv_command::keys::glob::fits;
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_wire::resp::Answer;
use std::rc::Rc;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(20);

type Event = (&'static str, String);

/// What subscribers were told last.
#[derive(Default)]
struct Told {
    master: Option<Instance>,
}

impl Told {
    /// The events that lead to `view`. The master changes only when there is a leader, so one failover is one `+switch-master`.
    ///
    /// `was_stand_in`: clients were sent to this node meanwhile. They must move even if the old leader stays, because no event would tell
    /// them of this node's death.
    fn update(&mut self, name: &str, view: &View, was_stand_in: bool) -> Vec<Event> {
        let Ok(master) = &view.master else { return Vec::new() };
        let mut events = Vec::new();
        if let Some(old) = &mut self.master
            && view.others.iter().any(|it| it.node == old.node && it.is_up != old.is_up)
        {
            old.is_up = !old.is_up;
            events.push((if old.is_up { "-sdown" } else { "+sdown" }, format!("master {name} {} {}", old.host, old.redis)));
        }
        if view.leader.is_some() {
            let named = [self.master.replace(master.clone()), was_stand_in.then(|| view.me.clone())];
            if let Some(old) = named.iter().flatten().find(|old| (&old.host, old.redis) != (&master.host, master.redis)) {
                events.push(("+switch-master", format!("{name} {} {} {} {}", old.host, old.redis, master.host, master.redis)));
            }
        }
        events
    }
}

/// Runs on core 0 of a cluster's node, until the core closes.
pub(crate) async fn keep_telling(redis: Rc<Redis>) {
    let (mut told, mut had_master) = (Told::default(), false);
    while !redis.common.is_closing() {
        let view = View::of(&redis, redis.common.node.listen_ip());
        let was_stand_in = view.leader.is_some() && redis.port.is_stand_in.take();
        let events = told.update(&redis.common.node.redis().sentinel.name, &view, was_stand_in);
        if !events.is_empty() {
            subscribers(&redis).for_each(|client| tell(&client, &events));
        }
        // A node that is cut off learns of no failover. Its subscribers must look for another Sentinel.
        if std::mem::replace(&mut had_master, view.master.is_ok()) && !had_master {
            subscribers(&redis).for_each(|client| client.end());
        }
        redis.common.io.sleep(LOOK_EVERY).await;
    }
}

fn subscribers(redis: &Redis) -> impl Iterator<Item = Rc<Client>> {
    redis.clients.all().into_iter().filter(|client| client.about.borrow().port == Port::Sentinel && client.is_subscribed())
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The view of node 1, while node `silent` does not answer.
    fn view(leader: Option<u64>, silent: u64) -> View {
        let node = |node| Instance { node, host: format!("db{node}"), redis: 6379, sentinel: 26379, is_up: node != silent };
        View { me: node(1), others: vec![node(2), node(3)], master: Ok(node(leader.unwrap_or(1))), leader, term: 1, quorum: 2, usable: 2 }
    }

    #[test]
    fn subscribers_hear_only_of_the_master_and_leave_a_stand_in() {
        let mut told = Told::default();
        for (view, was_stand_in, wanted) in [
            (view(Some(2), 0), false, ""),
            (view(Some(2), 3), false, ""),
            (view(None, 2), false, "+sdown master m db2 6379"),
            (view(Some(2), 0), true, "-sdown master m db2 6379; +switch-master m db1 6379 db2 6379"),
            (view(Some(3), 0), true, "+switch-master m db2 6379 db3 6379"),
        ] {
            let heard: Vec<_> = told.update("m", &view, was_stand_in).iter().map(|(channel, text)| format!("{channel} {text}")).collect();
            assert_eq!(heard.join("; "), wanted);
        }
    }
}
