//! ringkv: a distributed key-value store for Linux with one pinned thread a core. This page shows how the code is divided and what happens
//! to a request. `docs/code.md` says which file has which feature.
//!
//! # Rooms
//!
//! | room | what it has | imports |
//! | --- | --- | --- |
//! | [`base`] | time, random numbers, the record model (places, versions, cells, their join), checksums, codecs | nothing of ours |
//! | [`limits`] | every bound, with its reason | base |
//! | [`wire`] | the vocabulary of clients (`command`), frames, the native encoding, messages between nodes | base, limits |
//! | [`tls`] | sessions and certificates, without sockets; rooms that have sockets import it | base |
//! | [`client`] | the native client: its protocol without I/O, and a blocking and a tokio client over it | base, limits, wire |
//! | [`cluster`] | decisions about ring, members, topology, replicas, repair and moves, without I/O | base, limits, wire |
//! | [`io`] | everything outside the process: operations, an executor, and drivers for io_uring, epoll and simulation | base, limits |
//! | [`engine`] | storage of one core: WAL, memtable, tables, compaction, recovery; `format`: every byte on disk | base, limits, io |
//! | [`command`] | what each Redis command means: pure functions of what they see; how collections are stored | base, limits, wire |
//! | [`script`] | Lua scripts, as EVAL runs them | base, limits, wire, command |
//! | [`acl`] | users and their rules, without I/O | base, limits, wire, command |
//! | [`conflict`] | siblings, merge functions and CRDTs: what concurrent writes leave, without I/O | base, limits, wire, command, script |
//! | [`shard`] | one core of a node: sessions, commands, mail to other cores and nodes; does what `cluster` says | all above but client |
//! | [`strict`] | the databases of a cluster: their replicas, and which of them serves | all above but client |
//! | [`control`] | the control core, on glommio: the admin port and gossip's sockets | base, limits, wire, cluster, io |
//! | [`node`], [`config`], [`shell`] | the process: threads, flags, the shell client | what they start |
//! | [`local`] | `ringkv local`: a cluster of processes on one machine | base, wire, io, config, client |
//! | [`backup`] | `ringkv backup` and `restore`: all data into a file and back, through the client | base, limits, wire, client, command |
//! | [`import`] | `ringkv import`: the databases of a Redis server into a node | base, limits, wire, io, command, config, local, client |
//! | [`verify`], [`probe`] | `ringkv verify` and `inspect`, `ringkv probe` | what they start |
//! | [`sim`] | whole nodes and clusters in one thread from a seed, under a checker | everything |
//!
//! `tests/style.rs` checks the imports.
//!
//! # The life of a GET
//!
//! 1. The client hashes the key to a token. The token gives the vnode, and the vnode gives the node and core. The client writes a frame on
//!    its connection to that core.
//! 2. `io::uring` receives the bytes into a ring buffer. `shard::front::session` cuts them into frames in place.
//! 3. `shard::front::route` checks the frame. If another core owns the key, the frame goes there through `shard::common::mailbox`.
//! 4. `shard::front::execute` looks into memory: the cell cache, the memtables, cached blocks of tables. A hit is encoded straight into the
//!    connection's outgoing bytes, without an await. `shard::common::conn` sends all answers of a turn with one operation.
//! 5. If memory does not have the key, `shard::front::perform` starts a task. It reads one block of one table (`engine::table`), then
//!    answers.
//! 6. If the value is not on disk yet, the answer is the value before it (`engine::busy`), or waits in `shard::flow::commits`. Nobody sees
//!    what a power loss could take back.
//!
//! # The life of a PUT
//!
//! 1. to 3. are those of a GET.
//! 4. `shard::front::execute` stamps a version (`base::time::HybridClock`). `engine` appends a record to the WAL's buffer and puts the cell
//!    into the memtable. Nothing is read first.
//! 5. The WAL writes one group at a time, which is durable when the write completes. What arrives meanwhile is the next group.
//! 6. `shard::flow::commits` then answers all writes of the group in one pass.
//! 7. Later a full memtable becomes a table, and compaction merges tables, in the background and in slices.
//!
//! # In a cluster
//!
//! From step 4 on, `shard::replica::quorum` hands the command to a coordinator (`cluster::coordinator`, carried out by
//! `shard::replica::coordinate`). It asks the key's replicas over links between cores (`shard::replica::peers`), and each replica answers
//! from its engine (`shard::replica::replicate`). A GET at ONE of a key that the node has itself goes on as above. A request to a strict
//! namespace goes to the leader of its vnode instead (`shard::partitions`).

pub use ringkv_base as base;
pub use ringkv_base::limits;
pub use ringkv_wire as wire;

#[cfg(feature = "client")]
pub use {ringkv_client as client, ringkv_tls as tls};

// The server's modules. They are internal, and may change in any release.
#[cfg(feature = "server")]
#[doc(hidden)]
pub use {
    ringkv_acl as acl, ringkv_cluster as cluster, ringkv_command as command, ringkv_config as config, ringkv_conflict as conflict,
    ringkv_control as control, ringkv_databases as databases, ringkv_databases as strict, ringkv_engine as engine, ringkv_io as io,
    ringkv_node as node, ringkv_script as script, ringkv_shard as shard, ringkv_sim as sim,
    ringkv_tools::{backup, import, local, probe, shell, verify},
};
