//! Before a planned hand-over, the successor loads what is hot at the leader. The leader goes on serving meanwhile.
//!
//! The first frame has the leader's recent lookups, as a varint. They earn the successor its share of the memory. Each further frame is a
//! list of places (`ringkv_engine::store::warm`), which the successor answers with an empty frame. It ends the stream once its cache is
//! full.

use super::replica::Replica;
use ringkv_base::codec::{Reader, put_varint};
use ringkv_io::Class;
use ringkv_keyspace::databases::Databases;
use ringkv_keyspace::hot::HotPlaces;
use ringkv_peers::bridge::endpoint_of;
use ringkv_peers::nodes::WARM_UP;
use ringkv_peers::stream::Stream;

/// A list is sent once it has so many bytes.
const LIST_BYTES: usize = 8 * 1024;

/// The leader's side. `None`: it has ended early.
pub(crate) async fn send(replica: &Replica, databases: &Databases) -> Option<()> {
    let (io, nodes) = (&replica.io, &replica.setup.nodes);
    if replica.engine().stats().table_bytes == 0 {
        return None;
    }
    let mut hot = HotPlaces::default();
    let mut next_list = async || {
        let mut list = Vec::new();
        while list.len() < LIST_BYTES && hot.step(databases, &mut list) {
            if io.slice_is_over() {
                io.yield_now().await;
            }
        }
        list
    };
    let mut list = Some(next_list().await).filter(|list| !list.is_empty())?;
    let mut stream = nodes.open_for(replica.choose_successor()?, WARM_UP).await?;
    stream.send(|out| put_varint(out, replica.setup.resources.reads_of(endpoint_of(nodes.group())) as u64)).await?;
    while !list.is_empty() {
        stream.send(|out| out.append(&mut list)).await?;
        list = next_list().await;
        stream.receive().await?;
    }
    Some(())
}

/// The successor's side.
pub(crate) async fn receive(replica: &Replica, mut stream: Stream) -> Option<()> {
    let (engine, setup) = (replica.engine(), &replica.setup);
    replica.io.set_class(Class::Replication);
    let reads = Reader::new(stream.receive().await?).varint().ok()? as f64;
    let cache_bytes = setup.resources.expect_reads(endpoint_of(setup.nodes.group()), reads, engine.load().cache_bytes_max)?;
    engine.resize_caches(cache_bytes).await;
    let mut bytes = 0;
    // Each of the two caches has half.
    while bytes < cache_bytes / 2 && !replica.is_over() {
        bytes += engine.warm(stream.receive().await?).await?;
        stream.send(|_| ()).await?;
    }
    Some(())
}
