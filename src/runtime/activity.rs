//! What the Redis clients of a node have done lately, for the operator's page: slow commands, and hot keys with their clients.
//!
//! Hot keys are found in a sample of the requests, by Space-Saving (Metwally, Agrawal and El Abbadi, 2005). Old samples fade.

use std::cmp::Reverse;

const KEYS_MAX: usize = 64;
const CLIENTS_MAX: usize = 8;

/// The most frequent of many things.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frequent<T, D>(Vec<Counted<T, D>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counted<T, D> {
    pub thing: T,
    /// It was seen at least so often.
    pub count: u64,
    /// How many samples have shown it. A single one may have much weight by chance.
    pub samples: u64,
    /// The weight of the thing that it has replaced.
    inherited: u64,
    pub details: D,
}

impl<T, D> Default for Frequent<T, D> {
    fn default() -> Self {
        Frequent(Vec::new())
    }
}

impl<T: PartialEq, D: Default> Frequent<T, D> {
    fn add(&mut self, thing: T, (count, samples): (u64, u64), len_max: usize) -> &mut D {
        let at = self.0.iter().position(|known| known.thing == thing).unwrap_or_else(|| {
            let weights = self.0.iter().map(|known| known.count + known.inherited).zip(0..);
            let lightest = weights.min().filter(|_| self.0.len() >= len_max).inspect(|(_, at)| drop(self.0.swap_remove(*at)));
            self.0.push(Counted {
                thing,
                count: 0,
                samples: 0,
                inherited: lightest.map_or(0, |(weight, _)| weight),
                details: D::default(),
            });
            self.0.len() - 1
        });
        self.0[at].count += count;
        self.0[at].samples += samples;
        &mut self.0[at].details
    }

    fn halve(&mut self) {
        self.0.retain_mut(|known| {
            (known.count, known.inherited) = (known.count / 2, known.inherited / 2);
            known.count > 0
        });
    }

    /// The most frequent one comes first.
    pub fn sorted(&self) -> Vec<&Counted<T, D>> {
        let mut all: Vec<_> = self.0.iter().collect();
        all.sort_by_key(|known| Reverse(known.count));
        all
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowCommand {
    pub at_s: u64,
    pub us: u64,
    /// Its name and its first key. The page shows no values.
    pub words: Vec<u8>,
    pub client: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// The newest comes first.
    pub slow: Vec<SlowCommand>,
    /// Each key with its database, and its clients.
    pub keys: Frequent<(u8, Vec<u8>), Frequent<String, ()>>,
    /// The weight of all samples.
    pub uses: u64,
}

impl Activity {
    pub fn note_use(&mut self, key: (u8, Vec<u8>), client: String, weight: u64) {
        self.keys.add(key, (weight, 1), KEYS_MAX).add(client, (weight, 1), CLIENTS_MAX);
        self.uses += weight;
    }

    pub fn fade(&mut self) {
        self.keys.halve();
        self.keys.0.iter_mut().for_each(|key| key.details.halve());
        self.uses /= 2;
    }

    /// Adds that of another core.
    pub fn add(&mut self, other: &Activity) {
        self.slow.extend_from_slice(&other.slow);
        self.uses += other.uses;
        for key in &other.keys.0 {
            let clients = self.keys.add(key.thing.clone(), (key.count, key.samples), usize::MAX);
            key.details.0.iter().for_each(|client| *clients.add(client.thing.clone(), (client.count, client.samples), usize::MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_stands_out_among_many_cold_ones_and_fades() {
        let mut activity = Activity::default();
        for at in 0..10_000_u32 {
            let key = if at > 5_000 && at % 10 == 0 { b"hot".to_vec() } else { at.to_le_bytes().to_vec() };
            activity.note_use((0, key), format!("client {}", at % 10), 1);
        }
        let keys = activity.keys.sorted();
        assert_eq!((keys.len(), &keys[0].thing.1[..], keys[1].samples), (KEYS_MAX, &b"hot"[..], 1));
        assert!(keys[0].count > 480 && keys[0].details.sorted()[0].thing == "client 0");
        (0..9).for_each(|_| activity.fade());
        assert!(activity.keys.sorted().is_empty());
    }
}
