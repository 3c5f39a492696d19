//! Properties of the plans for random feeds.

use super::*;
use crate::change::{Found, put_effect};
use ringkv_base::prng::Prng;

/// So many partitions, and no namespace.
struct Modulo(u16);

impl Shape for Modulo {
    type Error = Id;

    fn volume_of(&mut self, id: Id, effect: &Effect<'_>) -> Result<u8, Id> {
        if let Target::Database(number) = effect.target { Ok(number) } else { Err(id) }
    }

    fn partition_of(&self, _: u8, key: &[u8]) -> u16 {
        u16::from(key[0]) % self.0
    }
}

/// Each byte of `keys` is a key.
fn effect(kind: Kind, target: Target<'_>, keys: &[u8], words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_effect(&mut bytes, (kind, target, 7), keys.chunks(1).map(|key| (key, Found::Present)), words.iter().copied());
    bytes
}

fn write(keys: &[u8]) -> Vec<u8> {
    effect(Kind::Command, Target::Database(0), keys, &[b"DEL"])
}

fn numbered(feed: &[Vec<u8>]) -> impl Iterator<Item = (Id, Change<'_>)> {
    feed.iter().zip(0..).map(|(bytes, stamp)| (Id { stamp, host: 0, index: 0 }, Change(bytes)))
}

fn random_change(prng: &mut Prng) -> Vec<u8> {
    let (keys, target) = ([prng.below(9) as u8, prng.below(9) as u8], Target::Database(prng.below(2) as u8));
    match prng.below(100) {
        0 => effect(Kind::Command, target, b"", &[b"SWAPDB", b"0", b"1"]),
        1 => [write(&keys), effect(Kind::Command, target, b"", &[b"FLUSHDB"])].concat(),
        2..6 => effect(Kind::Expired, target, &keys[..1], &[b"EXPIRED"]),
        6..10 => effect(Kind::Command, Target::Database(0), &keys[..1], &[b"MOVE", &keys[..1], b"1"]),
        10..20 => write(&keys),
        20..30 => [write(&keys[1..]), effect(Kind::Command, target, &keys[..1], &[b"DEL"])].concat(),
        _ => effect(Kind::Command, target, &keys[..1], &[b"SET", &vec![0; prng.below(90) as usize]]),
    }
}

/// Checks one window, and returns the ids in it.
fn check(window: &Window, shape: &Modulo, bounds: Bounds) -> Vec<Id> {
    let (batches, mut last_uses, mut all) = (batches_of(&window.bytes).unwrap(), BTreeMap::new(), Vec::new());
    assert!(batches.is_sorted_by(|one, next| (one.round, one.site) < (next.round, next.site)), "a site has one batch in a round");
    for batch in batches {
        for (id, change) in batch.changes().unwrap() {
            for (target, key) in keys_of(change) {
                if let Some((earlier, round, site)) = last_uses.insert((target, key), (id, batch.round, batch.site)) {
                    assert!(earlier <= id && (round < batch.round || site == batch.site), "the changes of a key keep their order");
                }
                let is_at_home = |volume| target == Target::Database(volume) && shape.partition_of(volume, key) == batch.site.partition;
                assert!(batch.site.volume().is_none_or(is_at_home));
            }
            assert_eq!(batch.site == Site::SERVER, keys_of(change).count() == 0);
            all.push((id, change));
        }
    }
    let have_keys = all.iter().flat_map(|(_, change)| change.effects()).all(|effect| effect.keys().count() > 0);
    let bytes: usize = all.iter().map(|(_, change)| change.0.len()).sum();
    assert!(all.len() == 1 || have_keys && all.len() <= bounds.changes && bytes <= bounds.bytes);
    all.sort_by_key(|(id, _)| *id);
    all.into_iter().map(|(id, _)| id).collect()
}

#[test]
fn each_change_is_planned_once_and_those_of_one_key_keep_their_order() {
    for seed in 0..150 {
        let prng = &mut Prng::new(seed);
        let feed: Vec<_> = (0..150).map(|_| random_change(prng)).collect();
        let bounds = Bounds { changes: 1 + prng.below(90) as usize, bytes: prng.below(5000) as usize, pulled: prng.below(5) as usize };
        let (mut shape, mut planned, mut from) = (Modulo(1 + prng.below(4) as u16), Vec::new(), Some(0));
        while let Some(first) = from {
            let window = plan(numbered(&feed).skip(first), &mut shape, bounds, seed).unwrap();
            planned.extend(check(&window, &shape, bounds));
            from = window.cut_after.map(|id| id.stamp as usize + 1);
        }
        let wanted = numbered(&feed).filter(|(_, change)| change.effects().any(|effect| effect.kind == Kind::Command));
        assert_eq!(planned, wanted.map(|(id, _)| id).collect::<Vec<_>>(), "seed {seed}");
    }
}

#[test]
fn a_crossing_change_of_a_hot_key_pulls_few_others_along() {
    let mut feed = vec![write(&[0]); 3000];
    feed[1000] = write(&[0, 1]);
    let window = plan(numbered(&feed), &mut Modulo(2), Bounds::USUAL, 0).unwrap();
    let sizes: Vec<_> = batches_of(&window.bytes).unwrap().iter().map(|batch| (batch.site, batch.changes().unwrap().len())).collect();
    assert_eq!(sizes, [(Site::of_part(0, 0), 1000), (Site::CROSSING, 129), (Site::of_part(0, 0), 1871)]);
}

#[test]
fn a_window_ends_before_a_refused_change_and_its_bytes_stay_readable() {
    let feed = [write(&[1]), effect(Kind::Command, Target::Namespace(b"bank"), b"k", &[b"DEL"])];
    let window = plan(numbered(&feed), &mut Modulo(2), Bounds::USUAL, 0).unwrap();
    let bytes = [&[0, 1, 0, 0, 0, 15, 0, 0, 0, 0, 0, 0, 0, 0, 0, 12][..], &feed[0]].concat();
    assert_eq!(window, Window { cut_after: Some(Id::default()), time_ms: 7, bytes });
    assert!((1..window.bytes.len()).all(|len| batches_of(&window.bytes[..len]).is_err()));
    assert_eq!(plan(numbered(&feed).skip(1), &mut Modulo(2), Bounds::USUAL, 0).map_err(|id| id.stamp), Err(1));
}
