//! The rules of a cluster: which nodes own which keys, and how replicas agree. The crate does no I/O and reads no clock. Events and the
//! time go in as arguments, and actions come out. `ringkv-shard`, `ringkv-databases` and `ringkv-control` carry those out. So every rule
//! can be tested without an executor.
//!
//! The main types, in the order in which a node needs them:
//!
//! - [`gossip::Gossip`] tracks which nodes are alive. The control core calls `on_tick` and `on_datagram`, and sends what they produce.
//! - [`standing::Standing`] says whether the node's data folder may vote at all.
//! - [`topology::Topology`] maps each vnode to its replicas, at one epoch. It is immutable; `decide` agrees on the next one with Paxos.
//! - [`coordinator::put::Put`] and [`coordinator::get::Get`] are the state machines of one quorum request. A shard calls `start`, then an
//!   `on_*` method for each answer, until `is_over`. On each replica, [`replica::Replica`] accepts or refuses the request.
//! - [`raft::Group`] is one replica of a Raft group. Call `recover`; then for each event `propose` or `on_message`, `persist`, and
//!   `next_committed`. With `lease`, its leader answers reads from memory.
//!
//! | modules | background work |
//! | --- | --- |
//! | `hints` | hinted handoff |
//! | `merkle`, `repair`, `repair::plan`, `catch_up` | anti-entropy repair |
//! | `forget` | dropping tombstones |
//! | `founding`, `plan`, `takeover` | founding a cluster, and moving vnodes when nodes join or leave |
//! | `detector`, `pulse` | detecting slow nodes and silent links |
//!
//! This crate is internal to ringkv and has no stable API.

pub mod checks;
pub mod clock;
pub mod coordinator;
pub mod gossip;
pub mod groups;
pub mod liveness;
pub mod placement;
pub mod quorum;
pub mod raft;
pub mod repair;
pub mod replica;
pub mod standing;
pub mod topology;
