//! What core 0 does to the data folder before it is opened: it takes the order to found a cluster (I5), or empties the folder to heal (I4).
//!
//! A node heals in three steps, and a crash may come between any two:
//!
//! 1. A member has `Change::Renew` decided, and the node stores that topology in the file `HEAL`. It then starts again.
//! 2. `prepare` moves the old data into `set-back-EPOCH`. It may have the last copy of a write at `one`, so only the operator removes it.
//! 3. The node stores the topology as a new node does, and `end_healing` removes the file. The usual move brings the data.

use ringkv_base::codec::{Reader, put_bytes};
use ringkv_base::limits::BLOCK_BYTES;
use ringkv_cluster::coordinator::Planted;
use ringkv_cluster::topology::{FOUNDING_EPOCH, Topology, codec};
use ringkv_engine::EngineError;
use ringkv_engine::folder::recover::exists;
use ringkv_engine::folder::set_aside::{SET_BACK, set_aside};
use ringkv_engine::format::Identity;
use ringkv_engine::format::layout::LAYOUT;
use ringkv_engine::in_place::STANDING;
use ringkv_io::Io;
use ringkv_io::driver::op::OpenHow;
use ringkv_peers::bridge::group_in;
use ringkv_runtime::plan::{ClusterPlan, StartFailure};
use std::io::ErrorKind;
use std::path::Path;

/// The file in an empty data folder that orders an only founder to begin a cluster.
pub const ORDER: &str = "FOUND";
const HEAL: &str = "HEAL";
const HEAL_NEW: &str = "HEAL.new";

/// An only founder cannot tell a new cluster from a lost disk, and has nobody to ask. So its operator says it, by a file that counts once.
///
/// # Errors
/// `NeedsOrder`; of the disk.
pub async fn take_order(io: &Io, data: &Path, founding: &Topology, node: u64) -> Result<(), StartFailure> {
    let is_only_founder = founding.epoch() == FOUNDING_EPOCH && founding.has_only(node);
    let is_needed = is_only_founder && io.planted() != Some(Planted::FoundsWithoutOrder) && !exists(io, &data.join(LAYOUT)).await?;
    // An order that stayed would count when the other files are gone.
    if !is_needed && !exists(io, &data.join(ORDER)).await? {
        return Ok(());
    }
    match io.remove(&data.join(ORDER)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Err(StartFailure::NeedsOrder { node, order: data.join(ORDER) }),
        removed => Ok(removed.map_err(EngineError::from)?),
    }
}

/// Returns the topology that a node which heals begins with.
///
/// # Errors
/// As `take_order`; damage.
pub async fn prepare(io: &Io, data: &Path, plan: &ClusterPlan) -> Result<Option<Topology>, StartFailure> {
    take_order(io, data, &plan.founding, plan.node).await?;
    let Some(topology) = read_renewal(io, data).await? else { return Ok(None) };
    let (aside, identity) =
        (data.join(format!("{SET_BACK}{}", topology.epoch())), Identity { cluster: topology.cluster(), node: plan.node });
    // The folder of a replica has a suffix while it is made or removed.
    set_aside(io, data, &aside, identity, &|name| name == STANDING || name.split('.').next().and_then(group_in).is_some()).await?;
    (plan.warn)(&format!("this node has moved its old data to {}, and fetches its vnodes from the other nodes", aside.display()));
    Ok(Some(topology))
}

async fn read_renewal(io: &Io, data: &Path) -> Result<Option<Topology>, EngineError> {
    if !exists(io, &data.join(HEAL)).await? {
        return Ok(None);
    }
    let file = io.open(&data.join(HEAL), OpenHow::Read).await?;
    let bytes = io.read(&file, 0, (io.size(&file).await? as usize).next_multiple_of(BLOCK_BYTES)).await?;
    let topology = Reader::new(&bytes).bytes().map_err(codec::DecodeError::from).and_then(codec::decode);
    topology.map(Some).map_err(|error| EngineError::Corrupt { file: HEAL.to_owned(), offset: 0, what: error.to_string() })
}

/// Step 1: the encoded topology, behind its length.
pub(super) async fn store_renewal(io: &Io, data: &Path, topology: &[u8]) -> Result<(), EngineError> {
    let (new, mut bytes) = (data.join(HEAL_NEW), Vec::new());
    put_bytes(&mut bytes, topology);
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    if exists(io, &new).await? {
        io.remove(&new).await?;
    }
    let (file, mut buf) = (io.open(&new, OpenHow::Create).await?, io.buf(bytes.len()));
    buf.copy_from_slice(&bytes);
    io.write(&file, 0, buf, true).await?;
    io.sync(&file).await?;
    io.rename(&new, &data.join(HEAL)).await?;
    Ok(io.sync_dir(data).await?)
}

/// Step 3.
///
/// # Errors
/// Of the disk.
pub async fn end_healing(io: &Io, data: &Path) -> Result<(), EngineError> {
    io.remove(&data.join(HEAL)).await?;
    Ok(io.sync_dir(data).await?)
}
