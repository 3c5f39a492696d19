//! What this node remembers of the others over a restart: how far each had got (`cluster::gossip::past`). A node whose data folder was set
//! back while the whole cluster stood still is known by that.

use crate::cluster::Cluster;
use ringkv_base::codec::{Malformed, Reader};
use ringkv_base::record::NAMESPACE_SYSTEM;
use ringkv_base::time::WallMs;
use ringkv_cluster::liveness::registry::{Marks, MemberRegistry};
use ringkv_engine::{Batch, Engine, EngineError, KeyRef, Seq};
use ringkv_io::Class;
use ringkv_runtime::plan::ClusterPlan;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Beside the topology, on core 0.
const KEY: KeyRef<'static> = KeyRef { namespace: NAMESPACE_SYSTEM, token: 0, key: b"marks" };
const STORE_EVERY: Duration = Duration::from_secs(2);

fn encode(marks: &Marks) -> Vec<u8> {
    marks.iter().flat_map(|(node, mark)| [node.to_le_bytes(), mark.to_le_bytes()]).flatten().collect()
}

fn decode(bytes: &[u8]) -> Result<Marks, Malformed> {
    let mut reader = Reader::new(bytes);
    let mut marks = Marks::new();
    while !reader.is_empty() {
        marks.push((reader.u64()?, reader.u64()?));
    }
    Ok(marks)
}

/// Hands gossip what was stored.
///
/// # Errors
/// Of the disk; `Corrupt`.
pub async fn load(engine: &Engine, plan: &ClusterPlan, now_ms: WallMs) -> Result<(), EngineError> {
    let Some(registry) = &plan.registry else { return Ok(()) };
    let stored = engine.read_value(KEY, now_ms).await?;
    let marks = stored.map_or_else(|| Ok(Marks::new()), |value| decode(&value.bytes));
    registry.remember(marks.map_err(|error| EngineError::corrupt("what is remembered of other nodes", 0, error))?);
    Ok(())
}

/// Durable with what is written next. The wall clock has no part in it: it may be ahead, and must not carry the engine's clock along.
fn store(engine: &Engine, marks: &Marks) -> Result<Seq, EngineError> {
    let mut batch = Batch::new(false);
    batch.put_value(KEY, &encode(marks), engine.next_version(), 0);
    engine.write(&batch)
}

/// Stores it again and again, on core 0.
pub fn start(cluster: &Rc<Cluster>, registry: &Arc<MemberRegistry>) {
    let (cluster, registry) = (cluster.clone(), registry.clone());
    drop(cluster.io.clone().spawn(Class::Background, async move {
        let mut stored = Marks::new();
        while !cluster.is_closing() {
            cluster.io.sleep(STORE_EVERY).await;
            let marks = registry.marks();
            if marks == stored || cluster.is_closing() {
                continue;
            }
            // Where the disk takes nothing now, the next try is soon enough.
            if store(&cluster.engine, &marks).is_ok() {
                stored = marks;
            }
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringkv_base::time::hlc_ms;
    use ringkv_engine::EngineConfig;
    use ringkv_engine::folder::recover::{NodeConfig, NodeStore};
    use ringkv_io::sim::{Faults, World};
    use std::path::Path;

    #[test]
    fn marks_come_back_and_damage_is_noticed() {
        let marks = vec![(1, 1_700_000_000_000), (u64::MAX, 5)];
        assert_eq!(decode(&encode(&marks)), Ok(marks.clone()));
        assert!(decode(&encode(&marks)[1..]).is_err() && decode(&[]).is_ok_and(|none| none.is_empty()));
    }

    #[test]
    fn storing_marks_leaves_the_engines_clock_where_it_is() {
        let world = World::new(1);
        let machine = world.add_machine(Faults::default());
        world.run_task(machine, Duration::from_secs(10), |io| async move {
            let node = NodeConfig { cores: 1, vnodes: 4, identity: None, core_of: |_, _| 0 };
            let folder = NodeStore::open(&io, Path::new("/data"), node).await.unwrap();
            let (engine, _) = Engine::open(&io, &folder, EngineConfig::new(0, 2 << 20, 7)).await.unwrap();
            folder.commit(&io).await.unwrap();
            for marks in [vec![(2, 5)], vec![(2, 6)]] {
                engine.wait_durable(store(&engine, &marks).unwrap()).await.unwrap();
                let stored = engine.read_value(KEY, io.wall_ms()).await.unwrap().expect("just stored");
                assert_eq!(decode(&stored.bytes), Ok(marks));
            }
            assert!(hlc_ms(engine.clock()) < io.wall_ms() / 2, "the wall clock may be hours ahead");
        });
    }
}
