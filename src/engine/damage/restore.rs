//! What the owner of an engine needs to end a loss. It notes `losses`, lists and reads what is left with `Cause::Mend`, stores what other
//! replicas have, and calls `end_loss`.

use super::LostRange;
use crate::format::manifest::Edit;
use crate::format::{parse_place, put_cell, unescape};
use crate::store::Core;
use crate::store::read::read_chunks;
use crate::store::repair::TokenRange;
use crate::table::Cause;
use crate::{Engine, EngineError, KeyRef};
use ringkv_base::record::{Body, NamespaceId, Record, vnode_of};
use ringkv_io::Boxed;
use ringkv_io::executor::signal::Signal;
use std::time::Duration;

/// A leader first rewrites the damaged table, to learn what it has lost. That may find no room.
const SUCCESSOR_WAIT_MAX: Duration = Duration::from_secs(5);
const SUCCESSOR_LOOK_EVERY: Duration = Duration::from_millis(20);
const NO_OTHER_COPY: &str = "this node has no other copy, and refuses those keys; ringkv cluster accept-loss serves what is left of them";

impl Core {
    /// Tells the node's `Care` what is damaged now.
    pub(super) fn publish_damage(&self) {
        let (Some(seat), tree) = (&self.damage.seat, self.tables.tree()) else { return };
        let has_ended = seat.with(|row| {
            let had_losses = row.lost_ranges > 0;
            row.waiting_tables = tree.tables().filter(|table| table.table.damage.get().is_some()).count() as u64;
            (row.lost_ranges, row.first_lost) = (tree.lost.iter().len() as u64, tree.lost.iter().next());
            if tree.lost.is_empty() {
                (row.obstacle, row.is_loss_accepted) = (None, false);
            }
            had_losses && tree.lost.is_empty()
        });
        if has_ended {
            seat.care.say(format!("core {} serves all its keys again", self.config.core));
        }
    }
}

impl Engine {
    #[inline]
    pub fn has_lost_ranges(&self) -> bool {
        !self.core.tables.tree().lost.is_empty()
    }

    /// Whether a range is lost, or a table waits for its rewrite.
    pub fn has_damage(&self) -> bool {
        self.has_lost_ranges() || self.core.tables.damaged().is_some()
    }

    pub fn lost_ranges(&self) -> Vec<LostRange> {
        self.core.tables.tree().lost.iter().collect()
    }

    /// The first lost range that overlaps some tokens.
    pub fn first_lost_in(&self, tokens: TokenRange) -> Option<LostRange> {
        self.core.tables.tree().lost.overlapping(tokens).next()
    }

    pub fn has_lost_in(&self, namespace: NamespaceId, vnode: u32) -> bool {
        self.has_lost_ranges() && self.first_lost_in(TokenRange::of_vnode(namespace, vnode, self.core.store.vnodes())).is_some()
    }

    /// It rises with each new loss.
    pub fn losses(&self) -> u64 {
        self.core.damage.losses.get()
    }

    /// Raised when damage is met, and when a range is lost.
    pub fn damage_changed(&self) -> &Signal {
        &self.core.tables.stats().damage_changed
    }

    /// Says in the status and in the log why the lost ranges stay, and what helps.
    pub fn set_obstacle(&self, obstacle: Option<&str>) {
        let (Some(seat), obstacle) = (&self.core.damage.seat, obstacle.filter(|_| self.has_lost_ranges())) else { return };
        let before = seat.with(|row| std::mem::replace(&mut row.obstacle, obstacle.map(str::to_owned)));
        if let Some(obstacle) = obstacle.filter(|_| before.as_deref() != obstacle) {
            seat.care.say(format!("damage is not mended: {obstacle}"));
        }
    }

    /// Whether `set_obstacle` has named one.
    pub fn has_obstacle(&self) -> bool {
        self.core.damage.seat.as_ref().is_some_and(|seat| seat.with(|row| row.obstacle.is_some()))
    }

    /// For a leader whose read has failed. If it has lost keys it hands over, which ends the caller's task, and its successor gets the
    /// request. So this returns only if nobody takes over. It returns true if the damage has ended, and the read can be tried again.
    pub fn await_successor<'a>(&'a self, error: &'a EngineError) -> Boxed<'a, bool> {
        Box::pin(async move {
            let (io, is_open) = (&self.core.io, || self.has_damage() && !self.has_obstacle());
            let (waits, until) = (error.is_damage() && self.has_journal() && is_open(), io.now().plus(SUCCESSOR_WAIT_MAX));
            while waits && is_open() && io.now() < until {
                io.sleep(SUCCESSOR_LOOK_EVERY).await;
            }
            waits && !self.has_damage()
        })
    }

    /// Whether the operator has said `Care::accept_loss` since the last call.
    pub fn take_acceptance(&self) -> bool {
        self.core.damage.seat.as_ref().is_some_and(|seat| seat.with(|row| std::mem::take(&mut row.is_loss_accepted)))
    }

    /// Serves these tokens again. What was stored for them must be durable.
    ///
    /// # Errors
    /// `Superseded` if `losses` is not the present count; as `Manifest::commit`.
    pub fn end_loss(&self, tokens: Vec<TokenRange>, losses: u64) -> Boxed<'_, Result<(), EngineError>> {
        Box::pin(async move {
            let core = &self.core;
            let _turn = core.tables.expiry().turn().await;
            if losses != self.losses() {
                return Err(EngineError::Superseded);
            }
            core.checked(core.tables.adopt(tokens.into_iter().map(Edit::Found).collect(), Vec::new(), 0).await)?;
            core.publish_damage();
            Ok(())
        })
    }

    /// Ends the losses of the vnodes that are meant, without bringing anything back.
    ///
    /// # Errors
    /// As `Manifest::commit`.
    pub async fn give_up_losses(&self, is_meant: impl Fn(NamespaceId, u32) -> bool) -> Result<(), EngineError> {
        loop {
            let lost = self.lost_ranges().into_iter().map(|lost| lost.tokens);
            let meant = Vec::from_iter(lost.filter(|lost| is_meant(lost.namespace, vnode_of(lost.first, self.core.store.vnodes()))));
            if meant.is_empty() {
                return Ok(());
            }
            match self.end_loss(meant, self.losses()).await {
                Err(EngineError::Superseded) => {}
                ended => return ended,
            }
        }
    }

    /// A lone node waits for its operator. The owners of other engines do this themselves.
    pub(super) async fn look_at_losses(&self) {
        if self.has_lost_ranges() && !self.has_journal() && self.core.config.begun_is_over_ms.is_none() {
            self.set_obstacle(Some(NO_OTHER_COPY));
            if self.take_acceptance() {
                // After a failure the status still names the loss.
                drop(self.give_up_losses(|_, _| true).await);
            }
        }
    }

    /// The encoded cell at a place, even in a lost range. A large string comes in one piece, or not at all. The cell is durable.
    ///
    /// # Errors
    /// It is no place; as `read`.
    pub fn read_remains<'a>(&'a self, place: &'a [u8]) -> Boxed<'a, Result<Option<Vec<u8>>, EngineError>> {
        Box::pin(async move {
            let parsed = parse_place(place).map_err(|what| EngineError::corrupt("a place that was asked for", 0, what))?;
            let read = async |place: Vec<u8>| self.core.read_place_for(&place, Cause::Mend).await;
            let (head, mut encoded) = (read(place.to_vec()).await?, Vec::new());
            match head.cell() {
                Some(cell @ Record { version, body: Body::Chunked { len }, .. }) => {
                    let key = KeyRef { namespace: parsed.namespace, token: parsed.token, key: &unescape(parsed.escaped_key) };
                    match read_chunks(&self.core.io, key, version, len as usize, read).await? {
                        Some(bytes) => put_cell(&mut encoded, &Record { body: Body::Bytes(&bytes), ..cell }),
                        None if cell.is_expired(self.core.io.wall_ms()) => put_cell(&mut encoded, &cell.remnant()),
                        None => return Ok(None),
                    }
                }
                Some(cell) => put_cell(&mut encoded, &cell),
                None => return Ok(None),
            }
            self.wait_durable(head.settled).await.map(|()| Some(encoded))
        })
    }
}
