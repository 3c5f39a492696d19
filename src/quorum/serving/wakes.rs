//! When each request in flight wants its next tick. A look at all of them costs by their number now, and not by the most there ever were.

use ringkv_base::time::Mono;

const NONE: u32 = u32::MAX;

#[derive(Default)]
pub(crate) struct Wakes {
    /// Times, and their slots. They have no order.
    times: Vec<(Mono, u32)>,
    /// For each slot, its place in `times`.
    places: Vec<u32>,
}

impl Wakes {
    #[inline]
    pub(crate) fn set(&mut self, slot: u32, time: Mono) {
        if self.places.len() <= slot as usize {
            self.places.resize(slot as usize + 1, NONE);
        }
        match self.places[slot as usize] {
            NONE => {
                self.places[slot as usize] = self.times.len() as u32;
                self.times.push((time, slot));
            }
            place => self.times[place as usize].0 = time,
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, slot: u32) {
        let Some(place) = self.places.get_mut(slot as usize).map(|place| std::mem::replace(place, NONE)).filter(|it| *it != NONE) else {
            return;
        };
        self.times.swap_remove(place as usize);
        if let Some((_, moved)) = self.times.get(place as usize) {
            self.places[*moved as usize] = place;
        }
    }

    /// The slots whose time has come, in rising order.
    pub(crate) fn due(&self, now: Mono) -> Vec<u32> {
        let mut due = Vec::from_iter(self.times.iter().filter(|(time, _)| *time <= now).map(|(_, slot)| *slot));
        due.sort_unstable();
        due
    }

    pub(crate) fn earliest(&self) -> Option<Mono> {
        self.times.iter().map(|(time, _)| *time).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::prng::Prng;
    use std::collections::BTreeMap;

    #[test]
    fn it_answers_as_a_map_would_and_looks_only_at_slots_in_use() {
        let (mut prng, mut wakes, mut model) = (Prng::new(1), Wakes::default(), BTreeMap::new());
        for _ in 0..2000 {
            let (slot, time) = (prng.below(40) as u32, Mono(prng.below(100)));
            if prng.one_in(2) {
                wakes.set(slot, time);
                model.insert(slot, time);
            } else {
                wakes.remove(slot);
                model.remove(&slot);
            }
            assert_eq!(wakes.due(time), Vec::from_iter(model.iter().filter(|(_, at)| **at <= time).map(|(slot, _)| *slot)));
            assert_eq!((wakes.earliest(), wakes.times.len()), (model.values().min().copied(), model.len()));
        }
    }
}
