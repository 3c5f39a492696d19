//! What keys with a conflict policy need of the cluster: sending shares to their replicas, and errands to other nodes.

use crate::cluster::Cluster;
use crate::serving::requests::{Begin, BeginPut, Stored, Then, Waiting};
use ringkv_base::limits::PEER_FRAME_BYTES_MAX;
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::{Levels, Outcome, Roster};
use ringkv_conflict::state::ShareCell;
use ringkv_engine::KeyRef;
use ringkv_peers::links::At;
use ringkv_runtime::errand::Errand;
use ringkv_wire::command::Level;
use ringkv_wire::frame::FrameReader;
use ringkv_wire::peer::{Message, Refusal, decode};
use std::cell::RefCell;
use std::rc::Rc;
use std::task::Poll;

/// Shares of one command that are under way at a time.
const AT_ONCE: usize = 256;

impl Cluster {
    /// Sends shares that are durable here to all replicas, each as a put under its own version (C1). False: fewer than `level` of them
    /// have confirmed one.
    pub async fn spread(self: &Rc<Cluster>, key: KeyRef<'_>, cells: &[ShareCell], level: Level, deadline: Mono) -> bool {
        let what = Begin { namespace: key.namespace, token: key.token, key: key.key, levels: Levels::both(level), deadline };
        for some in cells.chunks(AT_ONCE) {
            let begin = |ShareCell { element, version, bytes }: &ShareCell| {
                let put = BeginPut::new(Stored::Share { element, bytes }, Some(*version));
                let waiting = Rc::<Waiting>::default();
                self.requests.begin_put(self, &what, put, Then::Wake(waiting.clone()));
                waiting
            };
            for waiting in some.iter().map(begin).collect::<Vec<_>>() {
                if !matches!(waiting.outcome().await, Outcome::Done { .. }) {
                    return false;
                }
            }
            if cells.len() > AT_ONCE {
                self.io.yield_now().await;
            }
        }
        true
    }

    /// Asks the core of another node that has a vnode.
    ///
    /// # Errors
    /// Why it did nothing. None: it has not answered, and may have done it.
    pub async fn errand(self: &Rc<Cluster>, node: u64, vnode: u32, errand: Errand<'_>, deadline: Mono) -> Result<Vec<u8>, Option<Refusal>> {
        let at = self.ring.core_of_vnode(node, vnode).map(|core| At { node, core }).filter(|at| self.link(*at).is_ok());
        let (at, bytes) = (at.ok_or(Refusal::Stopped)?, errand.encode());
        let answer = self.requests.ask(self, at, &Message::Errand { bytes: &bytes }, deadline).await.ok_or(None)?;
        let mut reader = FrameReader::new(PEER_FRAME_BYTES_MAX);
        let (head, message) = reader.feed(&answer).next().and_then(|frame| decode(&frame.ok()?).ok()).ok_or(None)?;
        if head.epoch > self.epoch() {
            self.fetch_topology(node);
        }
        match message {
            Message::Errand { bytes } => Ok(bytes.to_vec()),
            Message::Refused { why } => {
                if head.epoch < self.epoch() {
                    self.correct(node);
                }
                Err(Some(why))
            }
            _ => Err(None),
        }
    }
}

/// The replicas that have refused a read for good.
#[derive(Default)]
pub(crate) struct Refusers(RefCell<Vec<(u64, Refusal)>>);

impl Refusers {
    /// Takes the error of an errand. Returns whether it is final.
    pub(crate) fn note(&self, node: u64, why: Option<Refusal>) -> bool {
        let why = why.filter(|why| matches!(why, Refusal::Stopped | Refusal::DiskFull | Refusal::Damaged));
        self.0.borrow_mut().extend(why.map(|why| (node, why)));
        why.is_some()
    }

    /// The owners that are left to ask.
    ///
    /// # Errors
    /// They are too few for the level.
    pub(crate) fn others(&self, cluster: &Cluster, roster: &Roster, level: Level) -> Result<Vec<u64>, Outcome> {
        let refusers = self.0.borrow();
        let is_usable = |node| cluster.is_alive(node) && refusers.iter().all(|(refuser, _)| *refuser != node);
        let damaged = Vec::from_iter(refusers.iter().filter(|(_, why)| *why == Refusal::Damaged).map(|(node, _)| *node));
        let usable = || roster.owners().iter().copied().filter(|node| is_usable(*node)).collect();
        roster.lacks_readers(level, is_usable, &damaged).map_or_else(|| Ok(usable()), Err)
    }
}

/// The results of the first `need` futures that succeed. The others are dropped.
pub(crate) async fn first<T>(need: usize, futures: impl Iterator<Item = impl Future<Output = Option<T>>>) -> Option<Vec<T>> {
    let (mut running, mut results): (Vec<_>, _) = (futures.map(Box::pin).collect(), Vec::new());
    std::future::poll_fn(|context| {
        running
            .retain_mut(|future| results.len() < need && future.as_mut().poll(context).map(|result| results.extend(result)).is_pending());
        match results.len() {
            done if done >= need => Poll::Ready(Some(std::mem::take(&mut results))),
            done if done + running.len() < need => Poll::Ready(None),
            _ => Poll::Pending,
        }
    })
    .await
}
