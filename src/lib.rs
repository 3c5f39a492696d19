//! ringkv: a distributed key-value store for Linux with one pinned thread a core.
//!
//! This crate has the program. Rust programs that talk to a node use the crate `ringkv-client`, or this one with only the feature `client`
//! or `tokio`. A program that follows the client's manual keeps working. All other modules are internal.
//!
//! Each folder of `src/` is a crate. `docs/code.md` has their map, and says which file has which feature. In short:
//!
//! | crates | what they have |
//! | --- | --- |
//! | [`base`], [`wire`], `tls`, `client` | records, limits and protocols; the client |
//! | `io`, `engine` | the executor and its drivers; the storage of one core |
//! | `cluster`, `command`, `script`, `acl`, `conflict` | rules without I/O: replication, Redis commands, Lua, users, CRDTs |
//! | `peers`, `runtime`, `quorum`, `keyspace` | links between nodes; what a core shares; plain values; Redis databases |
//! | `redis`, `shard`, `databases` | the Redis port; one core of a node; the replicated databases of a cluster |
//! | `config`, `control`, `node`, `tools`, `sim` | flags, the admin port, the process, the other commands, the simulator |
//!
//! # The life of a GET
//!
//! 1. The client hashes the key to a token. The token gives the vnode, and the vnode gives the node and core. The client writes a frame on
//!    its connection to that core.
//! 2. `io::uring` receives the bytes into a ring buffer. `shard::front::session` cuts them into frames in place.
//! 3. `shard::front::route` checks the frame. If another core owns the key, the frame goes there through `ringkv_runtime::mailbox`.
//! 4. `shard::front::execute` looks into memory: the cell cache, the memtables, cached blocks of tables. A hit is encoded straight into the
//!    connection's outgoing bytes, without an await. `ringkv_runtime::conn` sends all answers of a turn with one operation.
//! 5. If memory does not have the key, `shard::front::perform` starts a task. It reads one block of one table (`engine::table`), then
//!    answers.
//! 6. If the value is not on disk yet, the answer is the value before it (`engine::busy`), or waits in `ringkv_runtime::flow::commits`.
//!    Nobody sees what a power loss could take back.
//!
//! # The life of a PUT
//!
//! 1. to 3. are those of a GET.
//! 4. `shard::front::execute` stamps a version (`base::time::HybridClock`). `engine` appends a record to the WAL's buffer and puts the cell
//!    into the memtable. Nothing is read first.
//! 5. The WAL writes one group at a time, which is durable when the write completes. What arrives meanwhile is the next group.
//! 6. `ringkv_runtime::flow::commits` then answers all writes of the group in one pass.
//! 7. Later a full memtable becomes a table, and compaction merges tables, in the background and in slices.
//!
//! # In a cluster
//!
//! From step 4 on, `ringkv_quorum::serving::quorum` hands the command to a coordinator (`cluster::coordinator`, carried out by
//! `ringkv_quorum::serving::coordinate`). It asks the key's replicas over links between cores (`ringkv_quorum::serving::peers`), and each
//! replica answers from its engine (`ringkv_quorum::serving::replicate`). A GET at ONE of a key that the node has itself goes on as above.
//! A request to a strict namespace goes to the leader of its partition instead (`shard::front::strict`).

pub use ringkv_base as base;
pub use ringkv_wire as wire;

#[cfg(feature = "client")]
pub use {ringkv_client as client, ringkv_tls as tls};

// The server's modules. They are internal, and may change in any release.
#[cfg(feature = "server")]
#[doc(hidden)]
pub use {
    ringkv_acl as acl, ringkv_cluster as cluster, ringkv_command as command, ringkv_config as config, ringkv_conflict as conflict,
    ringkv_control as control, ringkv_databases as databases, ringkv_engine as engine, ringkv_io as io, ringkv_json as json,
    ringkv_node as node, ringkv_script as script, ringkv_shard as shard,
    ringkv_tools::{archive, backup, config as config_files, export, import, local, probe, shell, verify},
};
