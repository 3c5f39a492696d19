//! Reads several keys for a task, each from its own replicas. Small values are read together. Large ones take turns (rule O1), and are
//! read only when the task comes to them.

use super::requests::{Begin, Then, Waiting};
use crate::cluster::Cluster;
use ringkv_base::record::{NamespaceId, token_of};
use ringkv_base::time::Mono;
use ringkv_cluster::coordinator::{Levels, Outcome};
use ringkv_io::within;
use ringkv_runtime::flow::account::{Lease, Stage};
use ringkv_wire::peer::OwnedCell;
use std::collections::VecDeque;
use std::rc::Rc;

/// What the read of one key has found. `None` is absent.
type OneKey = Result<Option<OwnedCell>, Outcome>;

/// The results of `Cluster::quorum_cells`, in the order of the keys.
pub struct Cells<'a> {
    cluster: &'a Rc<Cluster>,
    namespace: NamespaceId,
    levels: Levels,
    deadline: Mono,
    is_alone: bool,
    found: VecDeque<(&'a [u8], OneKey)>,
    /// It pays for the last result, if that was read by itself.
    pub room: Option<Lease>,
}

impl Cluster {
    /// Reads these keys at once, as far as their values are small.
    pub async fn quorum_cells<'a>(
        self: &'a Rc<Cluster>,
        namespace: NamespaceId,
        keys: &[&'a [u8]],
        levels: Levels,
        deadline: Mono,
    ) -> Cells<'a> {
        let mut cells = Cells { cluster: self, namespace, levels, deadline, is_alone: keys.len() == 1, found: VecDeque::new(), room: None };
        for (key, waiting) in Vec::from_iter(keys.iter().map(|key| (*key, cells.begin(key, None)))) {
            cells.found.push_back((key, result_of(&waiting).await));
        }
        cells
    }

    /// Waits until a get may gather a value of this size. None: the deadline has passed.
    pub(crate) async fn room_to_gather(&self, bytes: usize, deadline: Mono) -> Option<Lease> {
        self.io.expect_value(bytes);
        within(&self.io, deadline, self.admit.account.reserve(Stage::Load, bytes)).await
    }
}

impl Cells<'_> {
    /// The cell of the next key.
    ///
    /// # Errors
    /// How its read has ended.
    ///
    /// # Panics
    /// If no key is left.
    pub async fn next_cell(&mut self) -> OneKey {
        let (key, mut found) = self.found.pop_front().expect("a result for each key");
        // A replica refuses reads whose values together overflow its queue.
        if !self.is_alone && matches!(found, Err(Outcome::Unavailable { .. })) {
            found = result_of(&self.begin(key, None)).await;
        }
        self.room = None;
        while let Err(Outcome::TooLarge { bytes }) = found {
            let room = self.cluster.room_to_gather(bytes, self.deadline).await.ok_or(Outcome::TooLarge { bytes })?;
            let waiting = self.begin(key, Some(room));
            found = result_of(&waiting).await;
            self.room = waiting.gathered.take();
        }
        found
    }

    fn begin(&self, key: &[u8], room: Option<Lease>) -> Rc<Waiting> {
        let (waiting, &Cells { cluster, namespace, levels, deadline, .. }) = (Rc::<Waiting>::default(), self);
        let what = Begin { namespace, token: token_of(key), key, levels, deadline };
        cluster.requests.begin_get(cluster, &what, Then::Wake(waiting.clone()), room);
        waiting
    }
}

async fn result_of(waiting: &Waiting) -> OneKey {
    match waiting.outcome().await {
        Outcome::Read => Ok(waiting.take_cell()),
        other => Err(other),
    }
}
