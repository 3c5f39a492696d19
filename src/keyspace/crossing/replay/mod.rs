//! A mirror replays the feed (F9). `ringkv_feed::window` plans the windows, and this file leads through them at the first host.
//!
//! 1. It logs a window together with the new position. Once that is synced, the window is *decided*.
//! 2. It sends the batches of a round to their hosts. Each commit of a batch stores a mark, and a host answers once that is synced.
//! 3. After the last round it deletes the window.
//!
//! Marks make step 2 idempotent. So after any failure the first host, or its next leader, sends all rounds again.
//!
//! | file | contents |
//! | --- | --- |
//! | `upload` | joining the fragments of a page |
//! | `shape` | what the planner asks of this cluster |
//! | `stored` | the position and the window on disk |
//! | `host` | the requests to hosts, and their answers |
//! | `runner` | running one batch in short commits |

mod host;
mod runner;
mod shape;
mod stored;
mod upload;

use super::Crossing;
use crate::execution::queue::TicketLock;
use ringkv_base::codec::Malformed;
use ringkv_base::time::Mono;
use ringkv_engine::Admission;
use ringkv_feed::Omitted;
use ringkv_feed::anchor::Anchor;
use ringkv_feed::id::Id;
use ringkv_feed::page::Page;
use ringkv_feed::state::{Order, Refusal, Role};
use ringkv_feed::window::{Bounds, RECLAIM_LAG_MS, Site, batches_of, plan};
use ringkv_io::executor::signal::all;
use ringkv_io::{Boxed, Class};
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_runtime::flow::receipt::Receipt;
use runner::Context;
use shape::Layout;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use stored::{Open, Progress};
use upload::Uploads;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A window that has failed is tried again after twice the last pause, up to this. A follower's next page tries it at once.
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// The horizon rises in steps of at least this, since each step is a record at every host.
const HORIZON_STEP_MS: u64 = 10_000;
/// The bound on a page lies between these. A batch is one message to its host.
const PAGE_BYTES: (usize, usize) = (64 << 20, 1000 << 20);
/// One page runs, and one may wait. A follower that gives up and repeats its page must not fill memory, or delay a promotion.
const PAGES_MAX: usize = 2;
/// `Order::Hold` ends by itself, since its tool may be killed.
const HOLD_MAX: Duration = Duration::from_secs(30);

/// What a host keeps in memory for this module.
#[derive(Default)]
pub(super) struct Replay {
    /// As it was logged last.
    progress: RefCell<Progress>,
    /// The last error, with the mirror that it concerns.
    trouble: RefCell<Option<(u64, String)>>,
    /// The mirror with this successor stops at this position, until this time.
    hold: Cell<(u64, Id, Mono)>,
    uploads: RefCell<Uploads>,
    /// Each page that waits or runs holds a clone.
    pages: Rc<()>,
    /// Requests for one site take turns.
    sites: RefCell<BTreeMap<Site, Rc<TicketLock>>>,
}

fn damaged(what: Malformed) -> String {
    format!("ERR the changes to replay are damaged: {what}")
}

impl Crossing {
    /// How far this mirror has decided to replay.
    pub fn mirror_position(&self) -> Id {
        let (state, progress) = (self.feed().state(), self.replay.progress.borrow());
        if progress.successor == state.successor { progress.position.max(state.base.id) } else { state.base.id }
    }

    /// `Status::anchor` and `Status::is_heir`.
    pub(super) fn heritage(&self) -> (Anchor, bool) {
        let (state, progress) = (self.feed().state(), self.replay.progress.borrow());
        let is_promoted = matches!(state.role, Role::Source | Role::Fenced);
        let is_current = progress.successor == if state.role == Role::Fenced { state.history } else { state.successor };
        // A forced promotion may have given up the last window.
        let has_anchor = is_current && (!is_promoted || progress.anchor.id <= state.parent.id);
        let is_heir = is_current && progress.is_heir || self.common.io.planted() == Some(Omitted::HandOver);
        (if has_anchor { progress.anchor } else { Anchor::default() }, is_heir)
    }

    /// The stored progress, unless that is of an earlier mirror.
    fn current_progress(&self) -> Progress {
        let (had, successor) = (self.replay.progress.borrow().clone(), self.feed().state().successor);
        let Progress { next_round, pieces, .. } = had;
        if had.successor == successor { had } else { Progress { successor, next_round, pieces, ..Progress::default() } }
    }

    /// Carries out the orders that change no state. The caller has the feed's turn, and has checked the order.
    pub(super) async fn order_replay(self: &Rc<Crossing>, order: Order) -> Result<(), String> {
        let next = match order {
            Order::Anchor { at, anchor, .. } => Progress { position: at, anchor, ..self.current_progress() },
            Order::Inherit { .. } => Progress { is_heir: true, ..self.current_progress() },
            Order::Hold { successor, upto } => {
                self.replay.hold.set((successor, upto, self.common.io.now().plus(HOLD_MAX)));
                return self.finish_window().await;
            }
            _ => return Ok(()),
        };
        self.log_progress(next, Admission::Always, &|_, _| ()).await.map_err(|error| self.feed_error(&error))?;
        self.sync_replay().await
    }

    /// Whether some changes up to the position may not have run yet. No group ends meanwhile, because its marks would be lost.
    pub fn has_open_window(&self) -> bool {
        let progress = self.replay.progress.borrow();
        progress.open.is_some() && self.check_mirror(progress.successor).is_ok()
    }

    /// Why replay does not get on.
    pub fn mirror_trouble(&self) -> Option<String> {
        self.replay.trouble.borrow().clone().filter(|(successor, _)| self.check_mirror(*successor).is_ok()).map(|(_, text)| text)
    }

    fn check_mirror(&self, successor: u64) -> Result<(), String> {
        match self.feed().state() {
            state if state.role != Role::Mirror => Err(Refusal::Role(state.role).to_string()),
            state if state.successor != successor => Err(Refusal::OtherMirror.to_string()),
            _ => Ok(()),
        }
    }

    /// FEED APPLY. After the last fragment of a page, it returns the position once all its changes have run.
    pub fn apply_fragment<'a>(
        self: &'a Rc<Crossing>,
        successor: u64,
        total: u64,
        offset: u64,
        bytes: &'a [u8],
    ) -> Boxed<'a, Result<Option<Id>, String>> {
        Box::pin(async move {
            let (io, total) = (&self.common.io, total as usize);
            self.feed().confirm().await.map_err(|error| self.feed_error(&error))?;
            self.check_mirror(successor)?;
            let bytes_max = (2 * self.common.admit.limits.written_bytes).clamp(PAGE_BYTES.0, PAGE_BYTES.1);
            if total > bytes_max {
                return Err(format!("ERR a page of {total} bytes is too large; this mirror takes {bytes_max} (see --memory)"));
            }
            if Rc::strong_count(&self.replay.pages) > PAGES_MAX {
                return Err("TRYAGAIN this mirror is still replaying earlier pages".to_owned());
            }
            io.expect_value(total);
            let Some(page) = self.replay.uploads.borrow_mut().add(total, offset as usize, bytes, io.now())? else { return Ok(None) };
            // The caller may give up, and a commit must not be dropped halfway.
            io.spawn(Class::Foreground, self.clone().apply_page(successor, page, self.replay.pages.clone())).await.map(Some)
        })
    }

    async fn apply_page(self: Rc<Crossing>, successor: u64, mut page: Page, _counted: Rc<()>) -> Result<Id, String> {
        let _lease = self.charge_replay(2 * page.rows.len());
        let _turn = self.feed_turn().await;
        self.check_mirror(successor)?;
        let state = self.feed().state();
        if state.is_pending || self.feed().has_lost() {
            return Err("TRYAGAIN the role of this cluster is changing".to_owned());
        }
        if page.history != state.base.history {
            return Err(Refusal::History(state.base.history).to_string());
        }
        self.finish_window().await?;
        if page.after != self.mirror_position() {
            return Err(Refusal::Position(self.mirror_position()).to_string());
        }
        let (held, upto, until) = self.replay.hold.get();
        if held == successor && page.end > upto.max(page.after) && self.common.io.now() < until {
            page.end = Some(upto).filter(|upto| *upto > page.after).ok_or("TRYAGAIN this mirror is being compared with its source")?;
        }
        self.noted(self.run_page(page).await)?;
        Ok(self.mirror_position())
    }

    async fn run_page(self: &Rc<Crossing>, mut page: Page) -> Result<(), String> {
        while page.after < page.end {
            let mut layout = Layout::new(&self.databases);
            let window = plan(page.changes(), &mut layout, Bounds::USUAL, self.databases.shared.seed)?;
            let (had, end) = (self.current_progress(), window.cut_after.unwrap_or(page.end));
            let anchor = had.anchor.within(&page, end);
            page.after = end;
            if page.after == page.end {
                page.rows = Vec::new();
            }
            let batches = batches_of(&window.bytes).map_err(damaged)?;
            // Hosts keep their marks even if the first group loses its data, so the numbers follow the clock.
            let first_round = had.next_round.max(self.common.engine.stamp(self.common.io.wall_ms()).hlc());
            let next = Progress {
                position: page.after,
                anchor,
                next_round: first_round + batches.last().map_or(0, |batch| batch.round + 1),
                open: Some(Open { first_round, time_ms: window.time_ms.min(page.after.ms()), names: layout.names }),
                pieces: 0,
                ..had
            };
            self.log_window(next, &window.bytes).await.map_err(|error| self.feed_error(&error))?;
            self.run_window(&window.bytes).await?;
        }
        Ok(())
    }

    /// Runs what is left of the decided window. The caller has the feed's turn.
    pub(super) fn finish_window(self: &Rc<Crossing>) -> Boxed<'_, Result<(), String>> {
        Box::pin(async move {
            if !self.has_open_window() {
                return Ok(());
            }
            let window = match self.read_window().await {
                Ok(window) => window,
                Err(error) => return self.noted(Err(self.feed_error(&error))),
            };
            let _lease = self.charge_replay(window.len());
            self.noted(self.run_window(&window).await)
        })
    }

    async fn run_window(self: &Rc<Crossing>, window: &[u8]) -> Result<(), String> {
        let Progress { successor, open, .. } = self.replay.progress.borrow().clone();
        let Open { first_round, time_ms, names, .. } = open.expect("a window is logged before it runs");
        self.sync_replay().await?;
        let context = Context { successor, first_round, swaps: self.databases.volumes().swaps(), names };
        for round in batches_of(window).map_err(damaged)?.chunk_by(|one, next| one.round == next.round) {
            let answers = all(round.iter().map(|batch| self.send_batch(&context, batch)).collect()).await;
            answers.into_iter().collect::<Result<(), String>>()?;
        }
        self.delete_window(time_ms).await.map_err(|error| self.feed_error(&error))
    }

    /// Also under `interval`: no other log may rely on a record that a crash can undo.
    async fn sync_replay(&self) -> Result<(), String> {
        let engine = &self.common.engine;
        engine.hurry();
        Receipt::of_all(engine).synced(engine).await.map_err(|error| self.feed_error(&error))
    }

    /// Counts bytes that exist already. They never fill the stage, because their holder waits for other work.
    fn charge_replay(&self, bytes: usize) -> Lease {
        let account = &self.common.admit.account;
        account.charge(Stage::Message, bytes.min(account.free(Stage::Message) / 2))
    }

    fn noted(&self, outcome: Result<(), String>) -> Result<(), String> {
        self.replay.trouble.replace(outcome.clone().err().map(|text| (self.feed().state().successor, text)));
        outcome
    }

    /// Starts the background work, once this host serves.
    pub(super) fn begin_replay(self: &Rc<Crossing>) {
        if self.databases.here() == 0 {
            drop(self.common.io.spawn(Class::Foreground, self.clone().keep_finishing()));
            drop(self.common.io.spawn(Class::Foreground, self.clone().keep_raising_horizon()));
        }
    }

    /// Finishes a window without a follower, and deletes one that was never decided or was given up.
    async fn keep_finishing(self: Rc<Crossing>) {
        let (io, mut pause) = (&self.common.io, LOOK_EVERY);
        let has_window = || self.replay.progress.borrow().has_window();
        while !self.common.is_ending() {
            let is_mirror = || self.feed().role() == Role::Mirror;
            self.feed().changed.until(|| is_mirror() || has_window() || !self.replay.uploads.borrow().is_empty()).await;
            self.replay.uploads.borrow_mut().drop_abandoned(io.now());
            if has_window() {
                let _turn = self.feed_turn().await;
                let is_done = self.finish_window().await.is_ok() && self.delete_window(0).await.is_ok();
                pause = if is_done { LOOK_EVERY } else { PAUSE_MAX.min(2 * pause) };
            }
            io.sleep(if has_window() { pause } else { LOOK_EVERY }).await;
        }
    }

    /// F8: lets all hosts reclaim what has expired well before the last window that has run.
    async fn keep_raising_horizon(self: Rc<Crossing>) {
        let mut told = (0, 0);
        while !self.common.is_ending() {
            self.feed().changed.until(|| self.feed().role() == Role::Mirror).await;
            let Progress { successor, replayed_ms, .. } = *self.replay.progress.borrow();
            let is_due = replayed_ms > RECLAIM_LAG_MS && (successor != told.0 || replayed_ms >= told.1 + HORIZON_STEP_MS);
            if is_due && self.check_mirror(successor).is_ok() && self.send_horizon(successor, replayed_ms - RECLAIM_LAG_MS).await {
                told = (successor, replayed_ms);
            }
            self.common.io.sleep(LOOK_EVERY).await;
        }
    }
}
