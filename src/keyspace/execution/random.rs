//! RANDOMKEY. Keys lie in the order of their hashes, so the neighbours of a random place are random keys. One seek serves several calls.

use crate::database::{DatabasePart, Undrawn};
use crate::execution::run::Attempt;
use crate::places::{PLACES, place_of};
use ringkv_base::time::Mono;
use ringkv_command::db::Keyspace;
use ringkv_command::db::current::committed;
use ringkv_command::keys::scan::PAGE_KEYS;
use ringkv_engine::EngineError;
use ringkv_engine::store::scan::Head;
use std::time::Duration;

/// A key is drawn among so many neighbours. With one, it would be as likely as the gap before it is wide.
const NEIGHBOURS: usize = 16;
/// Later calls draw among the others for this long.
const KEPT: Duration = Duration::from_millis(100);

impl DatabasePart {
    /// # Errors
    /// Of the disk.
    pub async fn random_key(&self) -> Result<Option<Vec<u8>>, EngineError> {
        if let Some(key) = self.next_undrawn() {
            return Ok(Some(key));
        }
        let mut heads = Box::pin(self.neighbours_of(place_of(&self.io().random_u64().to_le_bytes()))).await?;
        // Fewer are all keys, and would come in turn. A strict namespace is ordered by slot, so its neighbours share tags.
        let until = if heads.len() < NEIGHBOURS || self.is_strict() { Mono(0) } else { self.io().now().plus(KEPT) };
        let key = self.draw(&mut heads);
        self.undrawn.replace(Undrawn { heads, until });
        Ok(key)
    }

    fn draw(&self, heads: &mut Vec<Head>) -> Option<Vec<u8>> {
        Some(heads.swap_remove((self.io().random_u64() as usize).checked_rem(heads.len())?).key)
    }

    /// Draws a key that is left from the last seek. None unless memory shows that it still exists.
    fn next_undrawn(&self) -> Option<Vec<u8>> {
        if self.io().now() >= self.undrawn.borrow().until || self.needs_locks() {
            return None;
        }
        let (key, attempt, mut exists) = (self.draw(&mut self.undrawn.borrow_mut().heads)?, Attempt::new(self), false);
        let mut view = attempt.view(self, None);
        view.set_silent(true);
        committed(&mut view, &key, &mut |seen| exists = seen.is_some_and(|it| it.deadline_ms == 0 || it.deadline_ms > attempt.now_ms))
            .ok()?;
        exists.then_some(key)
    }

    /// The keys behind a place. The first key follows the last one.
    async fn neighbours_of(&self, place: u64) -> Result<Vec<Head>, EngineError> {
        let (mut found, mut limit) = (Vec::new(), NEIGHBOURS);
        for places in [place..PLACES, 0..place] {
            let mut next = (!places.is_empty() && found.len() < NEIGHBOURS).then_some(places.start);
            while let Some(from) = next {
                let (heads, behind) = self.keys_within(from..places.end, limit).await?;
                found.extend(heads.into_iter().take(NEIGHBOURS - found.len()));
                if behind.is_some() && !found.is_empty() {
                    return Ok(found);
                }
                // A page without a live key is followed by larger ones.
                (next, limit) = (behind, PAGE_KEYS.min(2 * limit));
            }
        }
        Ok(found)
    }
}
