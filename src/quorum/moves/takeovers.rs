//! The vnodes that a core takes over, and what it has promised of the next topology. `moves` carries them on.

use crate::moves::progress::Progress;
use ringkv_base::record::NamespaceId;
use ringkv_cluster::repair::forget::Marks;
use ringkv_cluster::topology::decide::{Accepted, Acceptor, Register};
use ringkv_cluster::topology::takeover::{Part, Stage, TakeOver};
use ringkv_wire::peer::Refusal;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

pub(crate) const CHASES_MAX: u32 = 80;
/// A vnode, and a replication factor.
pub(crate) type OwnedVnode = (u32, u8);

/// One core's.
#[derive(Default)]
pub struct Moves {
    /// Core 0's.
    pub(crate) acceptor: RefCell<Acceptor>,
    pub(crate) takes: RefCell<BTreeMap<OwnedVnode, TakeOver>>,
    /// Who may have a newer topology, and how often it was asked.
    pub(crate) chase: Cell<Option<(u64, u32)>>,
    /// What this core has of vnodes that are none of the node's is to be looked for.
    pub(crate) to_tidy: Cell<bool>,
    pub progress: Progress,
}

impl Moves {
    /// What was promised and accepted before.
    pub fn set_register(&self, register: Register) {
        *self.acceptor.borrow_mut() = Acceptor::new(register);
    }

    /// This node has said yes to what follows an epoch.
    pub(crate) fn has_accepted(&self, epoch: u64) -> bool {
        self.acceptor.borrow().has_accepted(epoch)
    }

    /// What this node has said yes to, and under which ballot.
    pub(crate) fn accepted(&self, epoch: u64) -> Option<Accepted> {
        self.acceptor.borrow().accepted(epoch).cloned()
    }

    /// Cells of the vnode are taken and shown, for namespaces with `rf` replicas; false while the node has yet to learn what the old
    /// owners may have forgotten.
    pub fn is_open(&self, vnode: u32, rf: usize) -> bool {
        let takes = self.takes.borrow();
        takes.is_empty() || takes.get(&(vnode, rf as u8)).is_none_or(TakeOver::is_open)
    }

    /// What the old owners of a vnode that is being taken over have told of a namespace, which has `rf` replicas: what a coordinator sends
    /// is judged by it. A majority of them has; before that nothing is taken, and this is an error.
    pub fn told(&self, epoch: u64, vnode: u32, namespace: NamespaceId, rf: usize) -> Result<Marks, Refusal> {
        let takes = self.takes.borrow();
        match takes.get(&(vnode, rf as u8)) {
            None => Ok(Marks::default()),
            Some(take) if !take.is_open() => Err(Refusal::Behind { epoch }),
            Some(take) => Ok(take.marks(namespace)),
        }
    }

    /// The vnode is being taken over, and not all is here yet.
    pub(crate) fn is_joining(&self, vnode: u32, rf: usize) -> bool {
        self.takes.borrow().get(&(vnode, rf as u8)).is_some_and(|take| take.stage() < Stage::Joined)
    }

    /// Parts of vnodes that this core has yet to take over, and those that it has and that have yet to flip.
    pub fn progress(&self) -> (usize, usize) {
        let takes = self.takes.borrow();
        let over = takes.values().filter(|take| take.stage() == Stage::Over).count();
        (takes.len() - over, over)
    }

    /// A node may have a newer topology.
    pub(crate) fn chase(&self, node: u64) {
        if self.chase.get().is_none() {
            self.chase.set(Some((node, 0)));
        }
    }

    /// A topology came.
    pub(crate) fn chased(&self) {
        self.chase.set(None);
    }

    pub(crate) fn with<R>(&self, part: Part, look: impl FnOnce(&mut TakeOver) -> R) -> Option<R> {
        let mut takes = self.takes.borrow_mut();
        takes.get_mut(&place_of(part)).filter(|take| take.part() == part).map(look)
    }

    pub(crate) fn at_stage(&self, stage: Stage) -> Vec<Part> {
        self.takes.borrow().values().filter(|take| take.stage() == stage).map(TakeOver::part).collect()
    }
}

pub(crate) fn place_of(part: Part) -> OwnedVnode {
    (part.of.vnode, part.rf)
}
