//! A directed test for each planted bug of moves (rules M1 and M2). Each step names the nodes that reach each other. Their messages arrive
//! at once and in order, and all others are lost.

use super::*;

const ALL: &[usize] = &[0, 1, 2, 3];

/// The key's vnode moves from `old` to `new`. The owners `a` and `b` stay.
struct Roles {
    old: usize,
    a: usize,
    b: usize,
    new: usize,
}

impl World {
    /// Runs until every request has ended. No hint is replayed, and no client retries.
    fn settle(&mut self, among: &[usize]) {
        for _ in 0..=DEADLINE_MS + 1 {
            while let Some((_, event)) = self.events.pop_first() {
                match event {
                    Event::Deliver { to: node, .. } | Event::Learn { node, .. } if among.contains(&node) => self.on(event),
                    Event::Synced { .. } | Event::Answer { .. } | Event::Flip => self.on(event),
                    _ => {}
                }
            }
            self.now += MS;
            if let Some(&request) = self.nodes[among[0]].requests.keys().next() {
                self.wake(among[0], request);
            }
        }
    }

    fn step(&mut self, event: Event, among: &[usize]) {
        self.on(event);
        self.settle(among);
    }

    /// The first of the nodes coordinates.
    fn ask(&mut self, did: Did, among: &[usize]) {
        let op = self.history.len();
        self.history.push(Op { began: self.now, ended: None, did });
        self.clients[0] = Client { op, ..Client::default() };
        self.begin_at(among[0], 0, op);
        self.settle(among);
    }
}

/// Plays the steps without and with the bug. The last gets ask `new` and `b`.
fn assert_breaks(bug: Planted, promise: &str, steps: fn(&mut World, Roles)) {
    let verdict = |seed, planted| {
        let mut world = World::without_faults(Prng::new(seed), 4, Change::Join(spec(4)), planted);
        world.now = FAULTS_END_MS * MS;
        let moving = world.newest.apply(&proposal(&world.newest, world.change.clone())).unwrap();
        let pending = moving.replicas(world.vnode, RF).pending.unwrap();
        let old = usize::from((0..3).find(|owner| !pending.contains(owner)).unwrap());
        let (a, b, new) = ((old + 1) % 3, (old + 2) % 3, 3);
        steps(&mut world, Roles { old, a, b, new });
        assert_eq!(world.newest.epoch(), 3, "the move has not ended");
        world.ended = true;
        for _ in 0..CLIENTS {
            world.ask(Did::Got(0), &[new, b]);
        }
        world.check().map(drop)
    };
    for seed in seeds(1) {
        assert_eq!(verdict(seed, None), Ok(()));
        let why = verdict(seed, Some(bug)).unwrap_err();
        assert!(why.contains(promise), "{why}");
    }
}

#[test]
fn pending_not_in_quorum_loses_an_acknowledged_put() {
    assert_breaks(Planted::PendingNotInQuorum, "was acknowledged, and a last get shows", |world, Roles { old, a, .. }| {
        world.step(Event::Change, ALL);
        world.step(Event::TakeOver, ALL);
        // The new owner has copied the vnode, and the flip comes after this put.
        world.ask(Did::Put(1), &[old, a]);
        world.step(Event::TakeOver, ALL);
    });
}

#[test]
fn old_epoch_served_lets_a_get_miss_a_put() {
    assert_breaks(Planted::OldEpochObeyed, "not linearizable", |world, Roles { old, a, b, new }| {
        world.step(Event::Change, &[new, a, b]);
        world.step(Event::TakeOver, &[new, a, b]);
        // This coordinator has not heard of the move.
        world.ask(Did::Put(1), &[old, a]);
        world.step(Event::TakeOver, ALL);
        world.ask(Did::Got(0), &[new, b]);
        // This get repairs the key, so only the history shows the bug.
        world.ask(Did::Got(0), &[new, a]);
    });
}

#[test]
fn flip_after_one_source_loses_an_acknowledged_put() {
    assert_breaks(Planted::FlipAfterOneSource, "was acknowledged, and a last get shows", |world, Roles { old, a, b, new }| {
        world.ask(Did::Put(1), &[old, a]);
        world.step(Event::Change, ALL);
        // The first source is the owner that has missed the put.
        for among in [&[new, b], ALL, ALL] {
            world.step(Event::TakeOver, among);
        }
    });
}
