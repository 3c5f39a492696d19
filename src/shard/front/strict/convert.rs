//! Converts the strict namespaces of an earlier release (`earlier`). Their clients are refused meanwhile. A crash may come at any point.
//!
//! 1. Each core asks all nodes what they have of its vnodes. Nothing begins until all answer.
//! 2. The node with the newest log of a vnode applies all of it, as after an election. It writes each key to the namespace's database, with
//!    its version. Then it marks the vnode, durably, and so never writes its keys again.
//! 3. When all vnodes are marked, the table of namespaces changes. That ends the pause, and older programs cannot read it.
//! 4. Each core deletes the old data.

use super::earlier::{self, Holding, Partition};
use super::opening::are_open;
use crate::front::catalog::change_catalog;
use crate::front::own::OwnRequest;
use crate::front::shard::Shard;
use ringkv_base::checksum::hash64_seeded;
use ringkv_base::codec::{Malformed, Reader, put_varint};
use ringkv_base::record::{NamespaceId, core_of};
use ringkv_base::time::Mono;
use ringkv_cluster::raft::codec::{put_id, read_id};
use ringkv_command::db::Space;
use ringkv_command::migrate::dump_piece::{NO_CURSOR, dump_piece};
use ringkv_command::migrate::piece;
use ringkv_engine::store::scan::Head;
use ringkv_io::Class;
use ringkv_io::executor::signal::all;
use ringkv_keyspace::readers::reading::{Reading, Tried};
use ringkv_quorum::merging::failure::Failure;
use ringkv_runtime::errand::{Errand, HOLDINGS};
use ringkv_runtime::flow::receipt::Receipt;
use ringkv_runtime::namespaces::PAUSED;
use ringkv_runtime::ticket::Ticket;
use ringkv_wire::call::{Item, items};
use ringkv_wire::command::{Command, LevelsAsked, Request};
use ringkv_wire::peer::{Message, Refusal};
use ringkv_wire::resp::{Answer, OwnedArgs};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(250);
const ANSWER_MAX: Duration = Duration::from_secs(20);
/// The operator is told why it does not go on after so many looks.
const QUIET_LOOKS: u32 = 20;
/// Vnodes of one question, and vnodes that are converted at a time.
const ASKED_AT_ONCE: usize = 256;
const VNODES_AT_ONCE: usize = 16;
/// Keys of a vnode that are under way at a time, and their bytes.
const PAGE_KEYS: usize = 32;
const PAGE_BYTES: usize = 1 << 20;
/// A collection is sent in pieces of the first size. If the database refuses one, it is sent again in those of the next.
const PIECE_BYTES: [usize; 3] = [16 * 1024, 1024, 0];

fn partition(shard: &Shard, vnode: u32) -> Partition<'_> {
    Partition { engine: &shard.common.engine, vnode, vnodes: shard.common.node.vnodes }
}

/// Each core runs this until the table of namespaces says that all is converted.
pub(crate) async fn keep_converting(shard: Rc<Shard>) {
    let (common, strict) = (&shard.common, &shard.common.node.redis().strict);
    let mut open: Vec<u32> = (0..common.node.vnodes).filter(|vnode| core_of(*vnode, common.node.cores) == common.core()).collect();
    let (mut is_counted, mut troubles) = (false, 0);
    while !common.is_ending() {
        let table = common.namespaces();
        let stepped = if !table.is_paused() {
            // The old data stays if a namespace has got no volume.
            if table.has_strict() && (table.has_strict_without_volume() || earlier::delete_all(&common.engine).await.is_ok()) {
                return;
            }
            Ok(())
        } else if !open.is_empty() {
            convert_some(&shard, &mut open).await
        } else if !std::mem::replace(&mut is_counted, true) {
            strict.converted_cores.fetch_add(1, Ordering::AcqRel);
            continue;
        } else if common.core() == 0 && strict.converted_cores.load(Ordering::Acquire) == usize::from(common.node.cores) {
            let changed = change_catalog(&shard, common.deadline(0), &|table| Ok(table.converted())).await;
            changed.inspect(|()| common.node.warn("the strict namespaces are converted, and serve again"))
        } else {
            Ok(())
        };
        if let Err(failure) = stepped {
            troubles += 1;
            if troubles % (12 * QUIET_LOOKS) == QUIET_LOOKS && !common.is_ending() {
                common.node.warn(&format!("{PAUSED}: {}", failure.message));
            }
        }
        common.io.tick(LOOK_EVERY).await;
    }
}

/// What this core has of these vnodes. All that it shows is durable.
async fn own_holdings(shard: &Shard, vnodes: &[u32]) -> Result<Vec<Holding>, Failure> {
    let (mut holdings, engine) = (Vec::new(), &shard.common.engine);
    for some in vnodes.chunks(VNODES_AT_ONCE) {
        for holding in all(some.iter().map(async |vnode| partition(shard, *vnode).holding().await).collect()).await {
            holdings.push(holding?);
        }
    }
    if holdings.iter().any(|holding| holding.is_converted) {
        engine.hurry();
        Receipt::of_all(engine).synced(engine).await?;
    }
    Ok(holdings)
}

/// Asks one core of another node.
async fn ask_holdings(shard: &Shard, node: u64, vnodes: &[u32], deadline: Mono) -> Result<Vec<u8>, Failure> {
    let mut question = vec![HOLDINGS];
    vnodes.iter().for_each(|vnode| put_varint(&mut question, (*vnode).into()));
    let cluster = shard.cluster.as_ref().expect("a single node asks nobody");
    let answer = cluster.errand(node, vnodes.first().copied().unwrap_or(0), Errand::Partitions { bytes: &question }, deadline).await;
    answer.map_err(|_| format!("node {node} is down").into())
}

/// Answers that question.
pub(crate) fn on_errand(shard: &Rc<Shard>, ticket: Ticket, bytes: &[u8]) {
    let (common, mut vnodes) = (&shard.common, Vec::new());
    let mut reader = match bytes.split_first() {
        Some((&HOLDINGS, rest)) => Reader::new(rest),
        // The letters of groups get no answer.
        Some((0, _)) => return common.answer_frame(&ticket, Vec::new(), true),
        _ => return common.refuse_peer(&ticket, Refusal::NotReplica),
    };
    while let Ok(vnode) = reader.varint() {
        vnodes.push(vnode.min(u32::MAX.into()) as u32);
    }
    let is_here = |vnode: &u32| *vnode < common.node.vnodes && core_of(*vnode, common.node.cores) == common.core();
    if vnodes.len() > ASKED_AT_ONCE || !vnodes.iter().all(is_here) || !common.admit.begin() {
        return common.refuse_peer(&ticket, Refusal::NotReplica);
    }
    let shard = shard.clone();
    drop(common.io.spawn(Class::Replication, async move {
        let (holdings, table, mut bytes) = (own_holdings(&shard, &vnodes).await, shard.common.namespaces(), Vec::new());
        // After the pause this node may have deleted its data and its marks.
        let is_over = table.has_strict() && !table.is_paused();
        for holding in holdings.iter().flatten() {
            bytes.extend([u8::from(holding.is_converted || is_over), holding.is_whole.into()]);
            put_id(&mut bytes, holding.last);
        }
        match holdings {
            Ok(_) => shard.common.answer_peer(&ticket, Receipt::FULFILLED, Mono::default(), &Message::Errand { bytes: &bytes }),
            Err(_) => shard.common.refuse_peer(&ticket, Refusal::Stopped),
        }
        shard.common.admit.end();
    }));
}

/// For each vnode, the node with its greatest holding. Equal ones share the work.
async fn best_holders(shard: &Shard, vnodes: &[u32]) -> Result<BTreeMap<u32, (Holding, u64, u64)>, Failure> {
    let rank = |node: u64, vnode: u32, holding| (holding, hash64_seeded(&node.to_le_bytes(), vnode.into()), node);
    let mut best = BTreeMap::new();
    if let Some(cluster) = &shard.cluster {
        for node in cluster.topology().nodes().iter().map(|node| node.spec.id).filter(|node| *node != cluster.me) {
            let mut by_core: BTreeMap<Option<u16>, Vec<u32>> = BTreeMap::new();
            vnodes.iter().for_each(|vnode| by_core.entry(cluster.ring.core_of_vnode(node, *vnode)).or_default().push(*vnode));
            for some in by_core.values() {
                let answer = ask_holdings(shard, node, some, shard.common.io.now().plus(ANSWER_MAX)).await?;
                let reader = &mut Reader::new(&answer);
                for vnode in some {
                    let theirs = rank(node, *vnode, read_holding(reader).map_err(|what| what.0)?);
                    best.entry(*vnode).and_modify(|known| *known = theirs.max(*known)).or_insert(theirs);
                }
            }
        }
    }
    for (vnode, holding) in vnodes.iter().zip(own_holdings(shard, vnodes).await?) {
        let ours = rank(shard.redis.me(), *vnode, holding);
        best.entry(*vnode).and_modify(|known| *known = ours.max(*known)).or_insert(ours);
    }
    Ok(best)
}

fn read_holding(reader: &mut Reader<'_>) -> Result<Holding, Malformed> {
    let [is_converted, is_whole] = reader.array()?.map(|byte: u8| byte != 0);
    Ok(Holding { is_converted, is_whole, last: read_id(reader)? })
}

/// Converts those of the `open` vnodes that are this node's task, and drops from the list what any node has converted.
async fn convert_some(shard: &Rc<Shard>, open: &mut Vec<u32>) -> Result<(), Failure> {
    if shard.cluster.as_ref().is_some_and(|cluster| !cluster.topology().is_founded()) {
        return Err("the cluster waits for its founders".into());
    }
    for asked in open.clone().chunks(ASKED_AT_ONCE) {
        let best = best_holders(shard, asked).await?;
        shard.common.node.redis().strict.are_nodes_upgraded.store(true, Ordering::Release);
        let is_due = |(holding, ..): &(Holding, u64, u64)| !holding.is_converted && holding.last.index > 0;
        open.retain(|vnode| best.get(vnode).is_none_or(is_due));
        let ours: Vec<u32> = best.iter().filter(|(_, best)| is_due(best) && best.2 == shard.redis.me()).map(|(vnode, _)| *vnode).collect();
        if !ours.is_empty() && !are_open(shard) {
            return Err("their partitions have no leaders yet".into());
        }
        for some in ours.chunks(VNODES_AT_ONCE) {
            all(some.iter().map(|vnode| convert_vnode(shard, *vnode)).collect()).await.into_iter().collect::<Result<(), _>>()?;
        }
    }
    Ok(())
}

async fn convert_vnode(shard: &Rc<Shard>, vnode: u32) -> Result<(), Failure> {
    let (old, table) = (partition(shard, vnode), shard.common.namespaces());
    old.apply_log().await?;
    for namespace in table.volumes().map(|(_, row)| row.id) {
        let (keys, mut from) = (earlier::namespace_of(namespace, Space::Keys), Some(shard.common.first_token(vnode)));
        while let Some(token) = from {
            let (heads, next) = old.engine.scan_heads(keys, vnode, token, PAGE_KEYS, shard.now_ms()).await?;
            let at_once = (PAGE_BYTES / heads.iter().map(|head| head.bytes).max().unwrap_or(0).max(1)).max(1);
            for some in heads.chunks(at_once) {
                let sent = some.iter().map(async |head| Key { shard, old, namespace, head }.convert().await);
                all(sent.collect()).await.into_iter().collect::<Result<(), _>>()?;
            }
            from = next;
        }
    }
    Ok(old.mark_converted()?)
}

/// One key on its way. Sending it again replaces what has arrived.
struct Key<'a> {
    shard: &'a Rc<Shard>,
    old: Partition<'a>,
    namespace: NamespaceId,
    head: &'a Head,
}

impl Key<'_> {
    async fn convert(&self) -> Result<(), Failure> {
        let (key, clock, deadline) = (&self.head.key[..], self.head.version.hlc().to_string(), self.head.deadline_ms.to_string());
        if self.head.collection.is_none() {
            let value = self.old.engine.read_value(self.old.key(earlier::namespace_of(self.namespace, Space::Keys), key), 0).await?;
            let Some(value) = value else { return Ok(()) };
            return self.call(&[b"native-adopt", key, clock.as_bytes(), deadline.as_bytes(), &value.bytes]).await;
        }
        let mut sent = Ok(());
        for piece_bytes in PIECE_BYTES {
            sent = self.send_pieces(piece_bytes, deadline.as_bytes()).await;
            if sent.is_ok() {
                return self.call(&[b"native-adopt", key, clock.as_bytes()]).await;
            }
        }
        sent
    }

    async fn call(&self, words: &[&[u8]]) -> Result<(), Failure> {
        if !self.shard.common.namespaces().is_paused() {
            return Err("the pause is over".into());
        }
        let (command, mut refusal) = (Command::NamespaceCall { words: words.into() }, None);
        let request =
            Request { deadline_ms: ANSWER_MAX.as_millis() as u32, namespace: self.namespace, levels: LevelsAsked::default(), command };
        let asked = OwnRequest::begin(self.shard, &request);
        asked.items(|item| refusal = if let Item::Error(text) = item { Some(text.to_owned()) } else { None }).await?;
        refusal.map_or(Ok(()), |why| Err(format!("the key {} is refused: {why}", self.head.key.escape_ascii()).into()))
    }

    /// The nodes of two vnodes may have the same ids, so a collection is built anew from its elements.
    async fn send_pieces(&self, piece_bytes: usize, deadline: &[u8]) -> Result<(), Failure> {
        let (key, mut cursor, mut values) = (&self.head.key[..], NO_CURSOR.to_vec(), None::<u64>);
        loop {
            let dumped = self.dump(&cursor, piece_bytes).await?;
            let (next, piece) = match &items(&dumped).map_err(|error| error.what)?[..] {
                [Item::Array(_), Item::Bytes(next), _, chunks @ ..] => {
                    let chunks = chunks.iter().filter_map(|chunk| if let Item::Bytes(bytes) = chunk { Some(*bytes) } else { None });
                    (next.to_vec(), chunks.collect::<Vec<_>>().concat())
                }
                [Item::Error(why)] => return Err(format!("the key {} cannot be read: {why}", key.escape_ascii()).into()),
                // It has expired.
                _ => return Ok(()),
            };
            if !piece.is_empty() {
                let after = values.map(|values| values.to_string());
                let words: [&[u8]; 7] =
                    [b"restore-piece", key, deadline, &piece, b"absttl", b"after", after.as_deref().unwrap_or_default().as_bytes()];
                self.call(&words[..if after.is_some() { 7 } else { 5 }]).await?;
                // Only a list needs to know how many items came before.
                let (mut reader, values) = (Reader::new(&piece), values.get_or_insert(0));
                while let Ok(piece::Item::ListValue(_)) = piece::Item::read(&mut reader) {
                    *values += 1;
                }
            }
            if next == NO_CURSOR {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// The reply to `DUMP-PIECE`.
    async fn dump(&self, cursor: &[u8], piece_bytes: usize) -> Result<Vec<u8>, Failure> {
        let words: OwnedArgs = [b"dump-piece", &self.head.key[..], cursor, piece_bytes.to_string().as_bytes()].into_iter().collect();
        let locate = |space, key: &[u8]| {
            let key = self.old.key(earlier::namespace_of(self.namespace, space), key);
            Some((key.namespace, key.token))
        };
        let (mut reading, mut out, now_ms) = (Reading::new(self.old.engine, true), Vec::new(), self.shard.now_ms());
        loop {
            match reading
                .run(&locate, (now_ms, 0), &mut Answer { out: &mut out, is_resp3: true }, |db, out| dump_piece(db, words.args(), out))
            {
                Tried::Answered => return Ok(out),
                Tried::Missed => reading.load().await?,
                Tried::Declined => return Err(format!("a piece of the key {} is too large", self.head.key.escape_ascii()).into()),
            }
        }
    }
}
